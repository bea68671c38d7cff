//! API service for updates of the whole cluster.

use std::collections::BTreeSet;
use std::sync::Arc;

use berth_control::admit::parse_name;
use berth_control::update::{self, RenewalCheck, RolloutTarget, SettingsChange, Survey};
use berth_control::{Answer, Error};
use berth_model::access::Right;
use berth_model::host::Liveness;
use berth_model::update::{Rollout, RolloutState, compare_versions};
use berth_model::{Actor, Millis, Timestamp};
use berth_proto::v1;
use berth_proto::v1::update_service_server::UpdateService;
use berth_state::Cluster;
use berth_state::updates::RolloutAction;
use tonic::{Request, Response, Status};

use super::{ServiceContext, caller, error, placement, update_port};

const MAX_LISTED_VMS: usize = 100;

type UpdatesResult = Result<Response<v1::UpdatesAnswer>, Status>;

pub(super) struct Service(pub(super) ServiceContext);

impl Service {
    async fn survey(&self) -> Survey {
        let view = self.0.cluster_handle.applied_state();
        let alive = view.hosts.values().filter(|host| host.liveness == Liveness::Alive).cloned().collect();
        update_port::survey(&self.0, alive).await
    }
}

impl UpdateService for Service {
    async fn get_updates(&self, request: Request<v1::GetUpdatesRequest>) -> UpdatesResult {
        let (reader, _) = caller::parse_read_request(&self.0, request).await?;
        let view = reader.authorise_cluster_wide(Right::ClusterRead).map_err(error::status)?;
        Ok(Response::new(describe(view, reader.actor())))
    }

    async fn configure_updates(&self, request: Request<v1::ConfigureUpdatesRequest>) -> UpdatesResult {
        let (caller, id, request) = caller::parse_write_request("ConfigureUpdates", request)?;
        let v1::UpdateSettings {
            source,
            key,
            proxy,
            channel,
            automatic,
            window,
            batch_size,
            machine_timeout_ms,
            renew_vms,
        } = request.settings.unwrap_or_default();
        let change = SettingsChange {
            source,
            key,
            default_key: berth_update::install::trusted_key().unwrap_or_default(),
            proxy,
            channel,
            is_automatic: automatic,
            window,
            batch_size,
            machine_timeout: machine_timeout_ms.map(Millis),
            renews_vms: renew_vms,
        };
        let target = caller::target(request.write.as_ref(), "", "updates");
        answer(self.0.cluster_handle.configure_updates(&caller, &target, &change).await, &caller.actor, id)
    }

    async fn plan_rollout(
        &self,
        request: Request<v1::PlanRolloutRequest>,
    ) -> Result<Response<v1::RolloutPlan>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        // It calls every host, so it needs more than the right to read.
        let view = Arc::clone(reader.authorise_cluster_wide(Right::ClusterUpdate).map_err(error::status)?);
        let survey = self.survey().await;
        let plan = update::plan(&view, &survey, &to_target(request.target)).map_err(error::status)?;
        let now = survey.time().unwrap_or_else(crate::environment::now);
        let opening = view.updates.spec().window.and_then(|window| window.next_opening(now));
        let to_wire = move || v1::RolloutPlan {
            duration_ms: plan.duration(&view).0,
            warnings: plan.warnings(&view, &survey),
            machines: plan.machines.iter().map(Into::into).collect(),
            version: plan.version,
            window_opens_at_ms: opening.map(Timestamp::as_millis),
        };
        placement::run_blocking(to_wire).await.map(Response::new)
    }

    async fn start_rollout(&self, request: Request<v1::StartRolloutRequest>) -> UpdatesResult {
        caller::authorise_cluster_wide(&self.0, &request, Right::ClusterUpdate).await?;
        let (caller, id, request) = caller::parse_write_request("StartRollout", request)?;
        let (target, survey) = (to_target(request.target), self.survey().await);
        answer(self.0.cluster_handle.start_rollout(&caller, &target, &survey, request.now).await, &caller.actor, id)
    }

    async fn steer_rollout(&self, request: Request<v1::SteerRolloutRequest>) -> UpdatesResult {
        let (caller, id, request) = caller::parse_write_request("SteerRollout", request)?;
        let action = match request.action() {
            v1::RolloutAction::Unspecified => return Err(error::missing("action")),
            v1::RolloutAction::Resume => {
                let skip = request.skip.iter().map(|name| parse_name("machine", name)).collect::<Result<_, _>>();
                RolloutAction::Resume { skip: skip.map_err(error::status)?, ignores_window: request.now }
            }
            _ if request.now || !request.skip.is_empty() => {
                return Err(error::status(Error::invalid("BE-1160", "skip and now are only for resuming a rollout")));
            }
            v1::RolloutAction::Pause => RolloutAction::Pause,
            v1::RolloutAction::Cancel => RolloutAction::Cancel,
            v1::RolloutAction::Rollback => RolloutAction::RollBack,
        };
        let target = caller::target(request.write.as_ref(), "", "rollout");
        answer(self.0.cluster_handle.steer_rollout(&caller, &target, &action).await, &caller.actor, id)
    }
}

fn to_target(wire: Option<v1::RolloutTarget>) -> RolloutTarget {
    let v1::RolloutTarget { version, packages, machines } = wire.unwrap_or_default();
    RolloutTarget { version, is_for_packages: packages, machines }
}

fn answer(done: Result<Answer, Error>, actor: &Actor, request_id: String) -> UpdatesResult {
    let done = done.map_err(error::status)?;
    Ok(Response::new(v1::UpdatesAnswer { request_id, revision: done.revision.0, ..describe(&done.view, actor) }))
}

fn describe(view: &Cluster, actor: &Actor) -> v1::UpdatesAnswer {
    let settings = view.updates.settings.as_ref();
    let outdated: Vec<_> = view.vms.values().filter(|vm| vm.has_old_qemu()).collect();
    let visible = outdated.iter().filter(|vm| view.authorise(actor, Right::VmRead, Some(&vm.meta.project)).is_ok());
    let mut check = RenewalCheck::new(view, crate::environment::now());
    let listed = visible.take(MAX_LISTED_VMS).map(|vm| v1::OutdatedVm {
        project: vm.meta.project.to_string(),
        name: vm.meta.name.to_string(),
        reason: check.reason(vm),
    });
    v1::UpdatesAnswer {
        settings: Some(view.updates.spec().into()),
        checking: settings.is_some_and(|settings| !settings.is_checked),
        problem: settings.map_or_default(|settings| settings.found.problem.clone()),
        available: update::available_version(view).unwrap_or_default().into(),
        versions: known_versions(view),
        rollout: view.updates.rollout.as_ref().map(|rollout| rollout_to_wire(view, rollout)),
        outdated_vm_count: u32::try_from(outdated.len()).unwrap_or(u32::MAX),
        outdated_vms: listed.collect(),
        revision: view.revision.0,
        request_id: String::new(),
    }
}

fn known_versions(view: &Cluster) -> Vec<v1::KnownVersion> {
    let (hosts, channel) = (update::host_versions(view), view.updates.spec().channel);
    let settings = view.updates.settings.as_ref().filter(|settings| !settings.spec.source.is_empty());
    let found = settings.map_or_default(|settings| settings.found.clone());
    let published = found.index.releases.iter().map(|release| release.version.as_str());
    let mut versions = Vec::from_iter(published.chain(hosts.keys().copied()).collect::<BTreeSet<_>>());
    versions.sort_by(|a, b| compare_versions(b, a));
    if let Some(oldest) = versions.iter().rposition(|version| hosts.contains_key(version)) {
        versions.truncate(oldest + 1);
    }
    let to_wire = |version: &str| {
        let release = found.index.release(version);
        v1::KnownVersion {
            version: version.into(),
            offered: found.offered.iter().any(|offered| offered == version),
            offered_from_ms: release.and_then(|release| Some(channel.offers_from(release)?.as_millis())),
            withdrawn: release.is_some_and(|release| release.is_withdrawn),
            hosts: hosts.get(version).copied().unwrap_or_default(),
        }
    };
    versions.into_iter().map(to_wire).collect()
}

fn rollout_to_wire(view: &Cluster, rollout: &Rollout) -> v1::Rollout {
    let mut wire = v1::Rollout::from(rollout);
    wire.machines = view.updates.machines.values().map(|machine| machine.as_ref().into()).collect();
    wire.can_roll_back = view.rollback_obstacle(rollout).is_none();
    let stands_still = matches!(rollout.state, RolloutState::Paused | RolloutState::Failed);
    wire.can_resume = stands_still && view.updates.withdrawal(rollout).is_none();
    let waiting = view.updates.current_batch().into_iter().find(|machine| !machine.message.is_empty());
    if let Some(machine) = waiting.filter(|_| rollout.state == RolloutState::Running && rollout.message.is_empty()) {
        wire.message = format!("{}: {}", machine.meta.name, machine.message);
    }
    wire
}
