//! Gives the leader the way to the nodes of guest clusters that `berth vm port-forward` and `berth vm console` take.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use async_trait::async_trait;
use berth_control::backups::MAX_POOL_ATTEMPTS;
use berth_control::ports::Hosts as _;
use berth_model::guest_cluster::GuestCluster;
use berth_model::project::QuotaResource;
use berth_model::session::UserData;
use berth_model::storage::EtcdAction;
use berth_model::{Actor, Bytes, Name, Uid, VmUid};
use berth_pki::IssuedCertificate;
use berth_proto::v1;
use berth_proto::v1::attach_input::Input;
use berth_proto::v1::attach_output::Output;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio_util::sync::CancellationToken;

use super::{ServiceContext, access};
use crate::authority;
use crate::guest_cluster::Infrastructure;

/// The most that one message to a host may carry.
const PIECE_BYTES: usize = 64 << 10;
/// More than a boot writes after cloud-init's first command.
const CONSOLE_BYTES: usize = 128 << 10;
const RESOLVE_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(crate) struct GuestInfrastructure {
    context: ServiceContext,
    /// The last known addresses of the controllers that are configured by name.
    resolved: Arc<RwLock<BTreeMap<String, Vec<SocketAddr>>>>,
}

impl GuestInfrastructure {
    pub(crate) fn new(context: ServiceContext) -> Self {
        Self { context, resolved: Arc::default() }
    }

    /// Runs on every member, so that a new leader knows the addresses at once: a duty cannot wait for a resolver.
    pub(crate) async fn resolve_controllers(self) {
        loop {
            for name in self.controller_addresses().filter(|address| address.parse::<SocketAddr>().is_err()) {
                let Ok(found) = tokio::net::lookup_host(name.clone()).await else { continue };
                self.resolved.write().unwrap_or_else(PoisonError::into_inner).insert(name, found.collect());
            }
            tokio::time::sleep(RESOLVE_INTERVAL).await;
        }
    }

    fn controller_addresses(&self) -> std::vec::IntoIter<String> {
        let members = self.context.raft_handle.status().members;
        members.into_iter().map(|member| member.member.api_addr).collect::<Vec<_>>().into_iter()
    }

    async fn open(
        &self,
        vm: VmUid,
        door: v1::door::Door,
        input: impl Stream<Item = Input> + Send + 'static,
    ) -> Result<BoxStream<'static, Vec<u8>>, String> {
        let vm = self.context.cluster_handle.applied_state().vms.get(&vm).cloned().ok_or("its VM does not exist")?;
        let target = v1::AttachTarget {
            project: vm.meta.project.to_string(),
            name: vm.meta.name.to_string(),
            expected_uid: Some(vm.meta.uid.to_string()),
            door: Some(v1::Door { door: Some(door) }),
        };
        let clause = |status: tonic::Status| status.message().to_owned();
        let service = access::Service(self.context.clone());
        let mut output = service.open(Actor::leader(), String::new(), target, input).await.map_err(clause)?;
        // The first message says that the door is open.
        output.next().await.ok_or("its host has closed the stream")?.map_err(clause)?;
        let data = stream::unfold(output, |mut output| async move {
            match output.next().await?.ok()?.output? {
                Output::Data(data) => Some((data, output)),
                Output::Lost(_) => Some((Vec::new(), output)),
                _ => None,
            }
        });
        Ok(data.boxed())
    }
}

#[async_trait]
impl Infrastructure for GuestInfrastructure {
    async fn connect(&self, vm: VmUid, port: u16) -> Result<DuplexStream, String> {
        let (near, far) = tokio::io::duplex(PIECE_BYTES);
        let ((reader, mut writer), closed) = (tokio::io::split(far), CancellationToken::new());
        let input = stream::unfold((reader, closed.clone().drop_guard()), |(mut reader, guard)| async move {
            let mut piece = vec![0; PIECE_BYTES];
            let count = reader.read(&mut piece).await.ok().filter(|count| *count > 0)?;
            piece.truncate(count);
            Some((Input::Data(piece), (reader, guard)))
        });
        let mut output = self.open(vm, v1::door::Door::Port(v1::PortDoor { port: port.into() }), input).await?;
        // It ends when the caller drops its end, even if the guest never closes.
        tokio::spawn(async move {
            while let Some(Some(data)) = closed.run_until_cancelled(output.next()).await {
                if writer.write_all(&data).await.is_err() {
                    break;
                }
            }
            // Shutting down a pipe in memory cannot fail.
            let _ = writer.shutdown().await;
        });
        Ok(near)
    }

    async fn read_console(&self, vm: VmUid) -> Result<Vec<u8>, String> {
        let door = v1::ConsoleDoor {
            start: v1::ConsoleStart::Run.into(),
            read_only: true,
            log: true,
            ..v1::ConsoleDoor::default()
        };
        let (_keep_open, closed) = futures::channel::oneshot::channel::<()>();
        let mut output = self.open(vm, v1::door::Door::Console(door), stream::pending().take_until(closed)).await?;
        let mut end = Vec::new();
        while let Some(data) = output.next().await {
            end.extend(data);
            end.drain(..end.len().saturating_sub(CONSOLE_BYTES));
        }
        Ok(end)
    }

    fn zone_of(&self, vm: VmUid) -> Option<Name> {
        let view = self.context.cluster_handle.applied_state();
        view.hosts.get(&view.vms.get(&vm)?.assignment.as_ref()?.host)?.spec.zone.clone()
    }

    fn controller_endpoints(&self) -> Vec<SocketAddr> {
        let resolved = self.resolved.read().unwrap_or_else(PoisonError::into_inner);
        let endpoints_of = |address: String| match address.parse() {
            Ok(endpoint) => vec![endpoint],
            Err(_) => resolved.get(&address).cloned().unwrap_or_default(),
        };
        let mut endpoints: Vec<_> = self.controller_addresses().flat_map(endpoints_of).collect();
        endpoints.sort_unstable();
        endpoints.dedup();
        endpoints
    }

    fn controller_authorities(&self) -> Option<String> {
        self.context.cluster_handle.applied_state().authority.as_ref()?.trusted_certificates()
    }

    fn autoscaler_certificate(&self, name: &str) -> Result<IssuedCertificate, String> {
        authority::issue_to_autoscaler(&self.context.cluster_handle, name)
            .map_err(|error| format!("the autoscaler gets no certificate: {error}"))
    }

    fn free_storage(&self, project: &Name) -> Option<Bytes> {
        let view = self.context.cluster_handle.applied_state();
        let quota = *view.projects.get(project)?.quota.get(&QuotaResource::Storage)?;
        Some(Bytes(quota.saturating_sub(view.usage(project).amount_of(QuotaResource::Storage))))
    }

    fn is_being_restored(&self, cluster: &GuestCluster) -> bool {
        let view = self.context.cluster_handle.applied_state();
        view.guest_cluster(&cluster.meta.project, &cluster.meta.name).is_some_and(|now| now.requests.restore.is_some())
    }

    async fn call_pool(&self, pool: &Name, cluster: Uid, action: EtcdAction) -> Result<Vec<UserData>, String> {
        let (call, hosts) =
            self.context.cluster_handle.etcd_backup_call(pool, cluster, action).map_err(|error| error.message)?;
        let mut problem = format!(
            "no host can use the pool {pool} for this; see 'berth pool show {pool}', and upgrade hosts below 0.4"
        );
        for host in hosts.iter().take(MAX_POOL_ATTEMPTS) {
            match self.context.hosts.call_backup_pool(host, &call).await {
                Ok(answer) => return Ok(answer.files),
                Err(error) => problem = format!("pool {pool}: {error}"),
            }
        }
        Err(problem)
    }
}
