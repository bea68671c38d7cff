//! API service for problems and silences, and the leader's way to receivers.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use berth_control::leader::NotifyPort;
use berth_control::problems::{self, Kind, MAX_OF_KIND};
use berth_control::{Caller, Consistency, settings};
use berth_model::Millis;
use berth_model::access::Right;
use berth_model::problem::{Message, Problem};
use berth_model::session::UserData;
use berth_model::settings::{Receiver, Silence};
use berth_proto::v1;
use berth_proto::v1::problem_service_server::ProblemService;
use berth_state::settings::SettingsCommand;
use tonic::{Request, Response, Status};

use super::{ServiceContext, caller, cluster, error};

/// A list is kept so many times as long as it took, so that many open consoles cost a small share of a CPU.
const KEPT_FOR: u32 = 20;
const OBSERVATIONS_KEPT_FOR: Duration = Duration::from_secs(2);
/// Without a leader, the state of this member is the best that there is.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Cache {
    /// Until when `observed` is fresh. Whoever renews it holds this lock.
    observing: tokio::sync::Mutex<Option<Instant>>,
    observed: Mutex<Vec<Problem>>,
    list: Mutex<Option<(Instant, Arc<[Problem]>)>>,
}

#[derive(Clone)]
pub(crate) struct Problems(pub(crate) ServiceContext);

pub(super) async fn send(receiver: &Receiver, secret: Option<UserData>, message: &Message) -> Result<(), String> {
    let sent = berth_notify::send(receiver, secret.as_ref().map(|secret| &secret.0[..]), message).await;
    sent.map_err(|reason| berth_text::terminal::excerpt(&format!("{reason:#}"), 300))
}

#[tonic::async_trait]
impl NotifyPort for Problems {
    async fn observe(&self) -> Vec<Problem> {
        cluster::observe_problems(&self.0).await
    }

    async fn send(&self, receiver: &Receiver, secret: Option<UserData>, message: &Message) -> Result<(), String> {
        send(receiver, secret, message)
            .await
            .inspect_err(|reason| tracing::warn!(id = message.id, "cannot send a message: {reason}"))
    }
}

impl Problems {
    async fn renew_observations(self) {
        let cache = &self.0.problems;
        let mut fresh_until = cache.observing.lock().await;
        if fresh_until.is_none_or(|until| until <= Instant::now()) {
            let observed = self.observe().await;
            *cache.observed.lock().unwrap_or_else(PoisonError::into_inner) = observed;
            *fresh_until = Some(Instant::now() + OBSERVATIONS_KEPT_FOR);
        }
    }

    fn list(&self) -> Arc<[Problem]> {
        let (cache, control) = (&self.0.problems, &self.0.cluster_handle);
        let mut cached = cache.list.lock().unwrap_or_else(PoisonError::into_inner);
        let started = Instant::now();
        if let Some((_, list)) = cached.as_ref().filter(|(until, _)| started < *until) {
            return Arc::clone(list);
        }
        let observed = cache.observed.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let list: Arc<[Problem]> = problems::find(&control.applied_state(), observed, control.now()).into();
        *cached = Some((started + started.elapsed() * KEPT_FOR, Arc::clone(&list)));
        list
    }

    /// A scrape cannot wait, so it has the problems of controllers as of the scrape before.
    pub(crate) fn for_metrics(&self) -> Arc<[Problem]> {
        tokio::spawn(self.clone().renew_observations());
        self.list()
    }

    async fn commit(
        &self,
        (caller, request_id): (Caller, String),
        write: Option<v1::Write>,
        command: SettingsCommand,
    ) -> Result<Response<v1::SilenceAnswer>, Status> {
        let done =
            self.0.cluster_handle.change_settings(&caller, &caller::target(write.as_ref(), "", ""), &command).await;
        Ok(Response::new(v1::SilenceAnswer { revision: done.map_err(error::status)?.revision.0, request_id }))
    }
}

impl ProblemService for Problems {
    async fn list_problems(
        &self,
        request: Request<v1::ListProblemsRequest>,
    ) -> Result<Response<v1::ListProblemsResponse>, Status> {
        let (control, actor, wish) = (&self.0.cluster_handle, caller::actor(&request)?, request.get_ref());
        let barrier = tokio::time::timeout(BARRIER_TIMEOUT, control.view(Consistency::Linearizable));
        drop(tokio::join!(barrier, self.clone().renew_observations()));
        let (reader, now) = (control.reader(actor, Consistency::Stale).await.map_err(error::status)?, control.now());
        let (view, service) = (reader.authorise_any_role().map_err(error::status)?, self.clone());
        let all = tokio::task::spawn_blocking(move || service.list()).await;
        let all = all.map_err(|failed| error::internal("cannot list the problems", &failed))?;
        let is_wanted = |problem: &&Problem| {
            (wish.object_kind.is_empty() || wish.object_kind == problem.object_kind)
                && (wish.object.is_empty() || wish.object == problem.object)
                && problems::may_read(&reader, problem)
        };
        let mut answer = v1::ListProblemsResponse {
            silences: view
                .silences(now)
                .filter(|_| reader.allows(Right::HostRead, None))
                .cloned()
                .map(Into::into)
                .collect(),
            kinds: Kind::ALL.iter().map(|kind| kind.name().into()).collect(),
            revision: view.revision.0,
            ..v1::ListProblemsResponse::default()
        };
        for alike in all.iter().filter(is_wanted).collect::<Vec<_>>().chunk_by(|one, next| one.kind == next.kind) {
            let (quiet, loud): (Vec<&Problem>, Vec<_>) =
                alike.iter().partition(|own| problems::is_silenced(view, own, now));
            for (position, problem) in loud.iter().chain(&quiet).take(MAX_OF_KIND).enumerate() {
                answer
                    .problems
                    .push(v1::Problem { silenced: position >= loud.len(), ..Problem::clone(problem).into() });
            }
            let v1::Problem { kind, severity, object_kind, .. } = alike[0].clone().into();
            let [count, silenced] = [loud, quiet].map(|list| u32::try_from(list.len()).unwrap_or(u32::MAX));
            answer.counts.push(v1::ProblemCount { kind, severity, object_kind, count, silenced });
        }
        Ok(Response::new(answer))
    }

    async fn put_silence(
        &self,
        request: Request<v1::PutSilenceRequest>,
    ) -> Result<Response<v1::SilenceAnswer>, Status> {
        caller::authorise_cluster_wide(&self.0, &request, Right::HostUpdate).await?;
        let (caller, id, request) = caller::parse_write_request("PutSilence", request)?;
        let v1::PutSilenceRequest { write, kind, object, lasting_seconds, comment } = request;
        let (kind, now) = (settings::parse_kind(&kind).map_err(error::status)?, self.0.cluster_handle.now());
        let until = now.plus(Millis(lasting_seconds.saturating_mul(1000)));
        let silence = Silence { kind, object, until, comment, author: caller.actor.name.clone() };
        settings::check_silence(&silence, now).map_err(error::status)?;
        self.commit((caller, id), write, SettingsCommand::PutSilence(silence)).await
    }

    async fn delete_silence(
        &self,
        request: Request<v1::DeleteSilenceRequest>,
    ) -> Result<Response<v1::SilenceAnswer>, Status> {
        let (caller, id, v1::DeleteSilenceRequest { write, kind, object }) =
            caller::parse_write_request("DeleteSilence", request)?;
        let kind = settings::parse_kind(&kind).map_err(error::status)?;
        self.commit((caller, id), write, SettingsCommand::DeleteSilence { kind, object }).await
    }
}
