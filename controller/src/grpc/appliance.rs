//! API service for the networks and system disks of appliances. The machines decide; a controller checks rights, and logs changes.

use berth_control::{Environment as _, admit};
use berth_model::Uid;
use berth_model::access::Right;
use berth_pki::{ExpectedPeer, Role};
use berth_proto::status::to_status;
use berth_proto::v1;
use berth_proto::v1::appliance_order::Change;
use berth_proto::v1::appliance_service_server::ApplianceService;
use berth_proto::v1::host_system_service_client::HostSystemServiceClient;
use berth_proto::v1::peer_service_client::PeerServiceClient;
use berth_update::appliance::refusal;
use tonic::{Code, Request, Response, Status};

use super::{ServiceContext, auth, caller, cluster, error, host};
use crate::access_log::AccessLogEntry;
use crate::environment::SystemEnvironment;

/// Several of the largest frames.
const PADDING_BYTES: usize = 32 << 10;
const MAX_SETTINGS_BYTES: usize = 16 << 10;
const MAX_WORD_BYTES: usize = 255;

type Answer = Result<Response<v1::Appliance>, Status>;

pub(super) struct Service(pub(super) ServiceContext);

/// Uses a new connection, which proves that the machine can be reached now.
async fn send(context: &ServiceContext, name: &str, order: v1::ApplianceOrder) -> Answer {
    let unreachable = |_| to_status(Code::Unavailable, "BE-6032", format!("{name} cannot be reached"), None);
    let view = context.cluster_handle.applied_state();
    let answer = match admit::find_host(&view, &host::target(None, name.to_owned())) {
        Ok(host) => {
            let channel = context.peers.connect_host(&host.address, name).await.map_err(unreachable)?;
            HostSystemServiceClient::new(channel).order_appliance(order).await
        }
        Err(no_host) => {
            let (members, _) = cluster::query_members(context, &context.raft_handle.status()).await;
            let member = members.iter().find(|member| member.name == name).ok_or_else(|| error::status(no_host))?;
            let expected = ExpectedPeer::with_name(Role::Controller, name);
            let channel = context.peers.connect(&member.api_address, expected).await.map_err(unreachable)?;
            PeerServiceClient::new(channel).order_appliance(order).await
        }
    };
    answer.map_err(|status| match status.code() {
        Code::Unimplemented => refusal(format!("{name} needs a newer release")),
        _ => status,
    })
}

impl Service {
    /// Whether client, majority and appliance are all this machine.
    fn stays_inside<T>(&self, request: &Request<T>, name: &str) -> bool {
        let client =
            request.extensions().get::<auth::ConnectionInfo>().map(|info| info.client_address.ip().to_canonical());
        self.0.own_member.name == name
            && self.0.raft_handle.status().members.len() == 1
            && client.is_some_and(|address| std::net::UdpSocket::bind((address, 0)).is_ok())
    }

    async fn change<T: Sync>(&self, request: &Request<T>, change: Change) -> Answer {
        let actor = caller::authorise_cluster_wide(&self.0, request, Right::ClusterUpdate).await?;
        let (view, mut order) = (self.0.cluster_handle.applied_state(), v1::ApplianceOrder::default());
        let (method, name, subject) = match &change {
            Change::Configure(wish) if wish.settings.len() > MAX_SETTINGS_BYTES => {
                return Err(refusal(format!("the settings are longer than {} KiB", MAX_SETTINGS_BYTES >> 10)));
            }
            Change::Configure(wish) if wish.dry_run => ("ConfigureAppliance", &wish.name, "dry run".to_owned()),
            Change::Configure(v1::ConfigureApplianceRequest { name, .. })
            | Change::Confirm(v1::ConfirmApplianceRequest { name, .. })
                if self.stays_inside(request, name) =>
            {
                return Err(refusal(format!(
                    "only a call from another machine can prove that {name} is still reached"
                )));
            }
            Change::Configure(_) if view.updates.is_active() => {
                return Err(refusal("a rollout is updating the machines; pause or cancel it first"));
            }
            Change::Configure(wish) => ("ConfigureAppliance", &wish.name, format!("trial {}", wish.trial_id)),
            Change::Confirm(wish) => {
                order.padding = vec![0; PADDING_BYTES];
                ("ConfirmAppliance", &wish.name, format!("trial {}", wish.trial_id))
            }
            Change::ReplaceDisk(wish) => {
                for pool in view.pools() {
                    order.luns.extend_from_slice(pool.spec.kind.luns());
                }
                ("ReplaceSystemDisk", &wish.name, wish.device.clone())
            }
        };
        if name.len().max(subject.len()) > MAX_WORD_BYTES {
            return Err(refusal(format!("names and paths have at most {MAX_WORD_BYTES} bytes")));
        }
        let entry = AccessLogEntry {
            actor: actor.to_string(),
            from: auth::client_address(request),
            method: format!("ApplianceService/{method}"),
            about: format!("{name}: {subject}"),
            ..AccessLogEntry::default()
        };
        // A task of its own, so that a client which hangs up cannot change a machine without an entry in the log.
        let (context, name) = (self.0.clone(), name.clone());
        let task = tokio::spawn(async move {
            let answer = send(&context, &name, v1::ApplianceOrder { change: Some(change), ..order }).await;
            let outcome = match &answer {
                Ok(_) => "ok",
                Err(status) if status.code() == Code::FailedPrecondition => "BE-6031",
                Err(_) => "BE-6032",
            };
            context.access_log.record(AccessLogEntry { outcome: outcome.into(), ..entry });
            answer
        });
        task.await.map_err(|failed| error::internal("cannot change the machine", &failed))?
    }
}

impl ApplianceService for Service {
    async fn get_appliance(&self, request: Request<v1::GetApplianceRequest>) -> Answer {
        caller::authorise_cluster_wide(&self.0, &request, Right::ClusterRead).await?;
        send(&self.0, &request.get_ref().name, v1::ApplianceOrder::default()).await
    }

    async fn configure_appliance(&self, request: Request<v1::ConfigureApplianceRequest>) -> Answer {
        let mut wish = request.get_ref().clone();
        if wish.trial_id.is_empty() {
            wish.trial_id = Uid::from_bits(SystemEnvironment.random()).to_string();
        }
        self.change(&request, Change::Configure(wish)).await
    }

    async fn confirm_appliance(&self, request: Request<v1::ConfirmApplianceRequest>) -> Answer {
        self.change(&request, Change::Confirm(request.get_ref().clone())).await
    }

    async fn replace_system_disk(&self, request: Request<v1::ReplaceSystemDiskRequest>) -> Answer {
        self.change(&request, Change::ReplaceDisk(request.get_ref().clone())).await
    }
}
