//! API service for receivers, single sign-on, and the retention of the audit log.

use berth_control::settings::{self, invalid};
use berth_control::{Caller, Environment as _, admit};
use berth_model::access::Right;
use berth_model::login::SingleSignOn;
use berth_model::problem::{Message, MessageContent};
use berth_model::session::UserData;
use berth_model::settings::{Receiver, Settings};
use berth_model::storage::SecretRef;
use berth_model::{Millis, Name, Timestamp, Uid};
use berth_proto::status::to_status;
use berth_proto::v1;
use berth_proto::v1::settings_service_server::SettingsService;
use berth_state::settings::SettingsCommand;
use berth_state::{Cluster, Rejection};
use tonic::{Code, Request, Response, Status};

use super::{ServiceContext, caller, error, problem, session};
use crate::environment::SystemEnvironment;
use crate::oidc_login::provider_of;

type Answer = Result<Response<v1::SettingsAnswer>, Status>;

pub(super) struct Service(pub(super) ServiceContext);

fn receiver_to_wire(view: &Cluster, name: &Name, receiver: &Receiver) -> v1::Receiver {
    let log = view.notifications.as_ref();
    let delivery = log.and_then(|log| log.deliveries.get(name)).cloned().unwrap_or_default();
    v1::Receiver {
        name: name.to_string(),
        spec: Some(receiver.clone().into()),
        delivered_at_ms: delivery.delivered_at.unwrap_or_default().as_millis(),
        failure: delivery.failure,
        waiting: log.and_then(|log| log.waiting_for(name, receiver).len().try_into().ok()).unwrap_or(0),
    }
}

fn to_wire(view: &Cluster) -> v1::SettingsAnswer {
    v1::SettingsAnswer {
        receivers: view.receivers().map(|(name, receiver)| receiver_to_wire(view, name, receiver)).collect(),
        single_sign_on: view.single_sign_on().cloned().map(Into::into),
        audit_retention_ms: view.audit_retention().0,
        audit_begins_at_ms: view.audit_begins_at().map(Timestamp::as_millis),
        audit_used_percent: view.audit_used_percent(),
        revision: view.revision.0,
        ..v1::SettingsAnswer::default()
    }
}

impl Service {
    /// Before a secret is opened or a server is called for the command.
    fn authorise(&self, caller: &Caller, command: &SettingsCommand) -> Result<(), Status> {
        let (view, body) = (self.0.cluster_handle.applied_state(), command.clone().into());
        let allowed = berth_state::apply::check_required_version(&view, &body)
            .and_then(|()| berth_state::may_ask(&view, &caller.actor, &body));
        allowed.map_err(|rejection| error::status(rejection.into()))
    }

    /// A dry run accepts one that the same manifest will create.
    fn secret(&self, name: Option<&SecretRef>, is_dry_run: bool) -> Result<Option<UserData>, Status> {
        let view = self.0.cluster_handle.applied_state();
        let name = name.filter(|secret| !is_dry_run || view.secret(&secret.project, &secret.name).is_some());
        self.0.cluster_handle.secret_of_setting(&view, name).map_err(error::status)
    }

    async fn commit(
        &self,
        caller: &Caller,
        write: Option<&v1::Write>,
        command: &SettingsCommand,
    ) -> Result<v1::SettingsAnswer, Status> {
        let done = self.0.cluster_handle.change_settings(caller, &caller::target(write, "", ""), command).await;
        Ok(to_wire(&done.map_err(error::status)?.view))
    }

    async fn check_provider(&self, provider: &SingleSignOn, is_dry_run: bool) -> Result<Vec<String>, Status> {
        let secret = self.secret(provider.client_secret.as_ref(), is_dry_run)?;
        let public = self.secret(provider.device_client_secret.as_ref(), is_dry_run)?;
        let client = provider_of(provider).map_err(|reason| error::status(invalid(reason.to_string())))?;
        let mut warnings =
            Vec::from_iter(client.fetch_keys().await.err().map(|reason| format!("nobody can log in now: {reason}")));
        if provider.client_secret.is_some() && provider.device_client_id.is_empty() {
            warnings.push("only browsers can log in, because the command line has no client of its own".into());
        }
        if secret.zip(public).is_some_and(|(secret, public)| secret.0 == public.0) {
            warnings.push("both clients have the same secret, which everybody who reaches the cluster can read".into());
        }
        Ok(warnings)
    }
}

impl SettingsService for Service {
    async fn get_settings(&self, request: Request<v1::GetSettingsRequest>) -> Answer {
        let (reader, _) = caller::parse_read_request(&self.0, request).await?;
        Ok(Response::new(to_wire(reader.authorise_cluster_wide(Right::ClusterUpdate).map_err(error::status)?)))
    }

    async fn put_receiver(&self, request: Request<v1::PutReceiverRequest>) -> Answer {
        caller::authorise_cluster_wide(&self.0, &request, Right::ClusterUpdate).await?;
        let (caller, request_id, request) = caller::parse_write_request("PutReceiver", request)?;
        let name = admit::parse_name("receiver name", &request.name).map_err(error::status)?;
        let receiver =
            Receiver::try_from(request.spec.unwrap_or_default()).map_err(|reason| error::malformed(&reason))?;
        settings::check_receiver(&receiver).map_err(error::status)?;
        let command = SettingsCommand::PutReceiver { name, receiver: receiver.clone() };
        self.authorise(&caller, &command)?;
        let secret = self.secret(receiver.secret.as_ref(), request.dry_run)?;
        berth_notify::check(&receiver, secret.as_ref().map(|secret| &secret.0[..]))
            .map_err(|reason| error::status(invalid(format!("{reason:#}"))))?;
        let view = self.0.cluster_handle.applied_state();
        let changed = view.receiver(&request.name) != Some(&receiver);
        let answer = if request.dry_run {
            to_wire(&view)
        } else {
            self.commit(&caller, request.write.as_ref(), &command).await?
        };
        Ok(Response::new(v1::SettingsAnswer { request_id, changed, ..answer }))
    }

    async fn delete_receiver(&self, request: Request<v1::DeleteReceiverRequest>) -> Answer {
        caller::authorise_cluster_wide(&self.0, &request, Right::ClusterUpdate).await?;
        let (caller, request_id, request) = caller::parse_write_request("DeleteReceiver", request)?;
        let name = admit::parse_name("receiver name", &request.name).map_err(error::status)?;
        let answer = self.commit(&caller, request.write.as_ref(), &SettingsCommand::DeleteReceiver { name }).await?;
        Ok(Response::new(v1::SettingsAnswer { request_id, changed: true, ..answer }))
    }

    async fn test_receiver(
        &self,
        request: Request<v1::TestReceiverRequest>,
    ) -> Result<Response<v1::TestReceiverResponse>, Status> {
        caller::authorise_cluster_wide(&self.0, &request, Right::ClusterUpdate).await?;
        let name = admit::parse_name("receiver name", &request.get_ref().name).map_err(error::status)?;
        let view = self.0.cluster_handle.applied_state();
        let missing = || error::status(Rejection::NotFound { kind: "receiver".into(), name: name.to_string() }.into());
        let receiver = view.receiver(name.as_str()).ok_or_else(missing)?;
        let message = Message {
            id: Uid::from_bits(SystemEnvironment.random()).to_string(),
            cluster: self.0.credentials.identity().cluster().to_owned(),
            at: self.0.cluster_handle.now(),
            content: MessageContent::Test,
        };
        problem::send(receiver, self.secret(receiver.secret.as_ref(), false)?, &message).await.map_err(|reason| {
            let message =
                format!("receiver {name} took no message from controller {}: {reason}", self.0.own_member.name);
            to_status(Code::FailedPrecondition, "BE-2170", message, None)
        })?;
        Ok(Response::new(v1::TestReceiverResponse {}))
    }

    async fn configure_audit(&self, request: Request<v1::ConfigureAuditRequest>) -> Answer {
        caller::authorise_cluster_wide(&self.0, &request, Right::ClusterUpdate).await?;
        let retention = Millis(request.get_ref().retention_ms);
        if !Settings::AUDIT_RETENTIONS.contains(&retention) {
            return Err(error::status(invalid("the retention of the audit log must be from 30d to 3660d")));
        }
        session::authorise_credential(&self.0, &request, &request.get_ref().confirmation).await?;
        let (caller, request_id, request) = caller::parse_write_request("ConfigureAudit", request)?;
        let changed = self.0.cluster_handle.applied_state().audit_retention() != retention;
        let answer =
            self.commit(&caller, request.write.as_ref(), &SettingsCommand::SetAuditRetention(retention)).await?;
        Ok(Response::new(v1::SettingsAnswer { request_id, changed, ..answer }))
    }

    async fn configure_single_sign_on(&self, request: Request<v1::ConfigureSingleSignOnRequest>) -> Answer {
        caller::authorise_cluster_wide(&self.0, &request, Right::ClusterUpdate).await?;
        let wish = request.get_ref();
        let provider =
            wish.spec.clone().map(SingleSignOn::try_from).transpose().map_err(|reason| error::malformed(&reason))?;
        let provider = provider.map(settings::complete_provider).transpose().map_err(error::status)?;
        let view = self.0.cluster_handle.applied_state();
        let changed = view.single_sign_on() != provider.as_ref();
        // A program with a token may apply a manifest that leaves it as it is.
        let writes = changed && !wish.dry_run;
        if writes {
            session::authorise_credential(&self.0, &request, &wish.confirmation).await?;
        }
        let (caller, request_id, request) = caller::parse_write_request("ConfigureSingleSignOn", request)?;
        let command = SettingsCommand::SetSingleSignOn(provider.clone().map(Box::new));
        self.authorise(&caller, &command)?;
        let warnings = match provider.filter(|_| changed) {
            Some(provider) => self.check_provider(&provider, request.dry_run).await?,
            None => Vec::new(),
        };
        let answer =
            if writes { self.commit(&caller, request.write.as_ref(), &command).await? } else { to_wire(&view) };
        Ok(Response::new(v1::SettingsAnswer { request_id, warnings, changed, ..answer }))
    }
}
