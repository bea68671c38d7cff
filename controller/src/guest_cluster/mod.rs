//! Does for the leader what touches the Kubernetes of a guest cluster: keys, user data, and calls to its API and to its etcd.
//!
//! Nothing is stored here, and no connection outlives a call, so any leader can continue where another has stopped.

mod addons;
mod apply;
mod backups;
mod client;
mod console;
mod etcd;
mod keys;
mod kubeadm;
mod nodes;
mod rights;
mod system;
#[cfg(test)]
mod tests;
mod user_data;

use std::net::SocketAddr;
use std::time::Duration;

use async_trait::async_trait;
use berth_control::guest_cluster::{BackupOrder, BootFacts, GuestAccess, GuestAction, GuestPort, NodeConsole, Survey};
use berth_model::guest_cluster::{API_PORT, EtcdBackup, GuestCluster, GuestNode};
use berth_model::session::UserData;
use berth_model::storage::EtcdAction;
use berth_model::vm::Vm;
use berth_model::{Name, Timestamp, Uid, VmUid};
use berth_pki::IssuedCertificate;
use tokio::io::DuplexStream;

pub(crate) use backups::{list as list_backups, verify as verify_backup};
use client::{Client, Server};
use keys::Keys;
pub(crate) use keys::kubeconfig;
pub(crate) use nodes::labels as node_labels;

use crate::environment::now;

/// The name by which guest clusters call any controller. Controllers have it in their certificates while there is a guest
/// cluster, so that a client can try one address after the other.
pub(crate) const CONTROLLERS_NAME: &str = "controllers.berth.internal";

/// Starts the provider ID of a Node, which ends with its name.
pub(crate) const PROVIDER_PREFIX: &str = "kubevirt://";

/// Time for a call that makes a few requests.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Time to apply all add-ons, which can be hundreds of objects.
const APPLY_TIMEOUT: Duration = Duration::from_secs(200);
/// Time to send a backup of the largest size that etcd supports, 8 GiB, at 8 MiB/s.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1024);
/// Emulated nodes get so many times as long.
const SLOW_FACTOR: u32 = 6;

/// What guest clusters run on. Errors are clauses.
#[async_trait]
pub(crate) trait Infrastructure: Send + Sync + 'static {
    /// Connects to a TCP port of a VM.
    async fn connect(&self, vm: VmUid, port: u16) -> Result<DuplexStream, String>;

    /// The end of what a VM has written to its console since it started.
    async fn read_console(&self, vm: VmUid) -> Result<Vec<u8>, String>;

    /// The zone of the VM's host.
    fn zone_of(&self, vm: VmUid) -> Option<Name>;

    /// The API addresses of all controllers, in ascending order.
    fn controller_endpoints(&self) -> Vec<SocketAddr>;

    /// The certificate authorities of the controllers, in PEM.
    fn controller_authorities(&self) -> Option<String>;

    fn autoscaler_certificate(&self, name: &str) -> Result<IssuedCertificate, String>;

    /// What the quota of a project leaves; none without one.
    fn free_storage(&self, project: &Name) -> Option<berth_model::Bytes>;

    /// By the present state, not by that of the call.
    fn is_being_restored(&self, cluster: &GuestCluster) -> bool;

    /// Has a host execute the action on the backups of this guest cluster. Returns the files that it has read.
    async fn call_pool(&self, pool: &Name, cluster: Uid, action: EtcdAction) -> Result<Vec<UserData>, String>;
}

pub(crate) struct Port<I>(pub(crate) I);

/// What the parts of one call share.
struct Call<'a> {
    infrastructure: &'a dyn Infrastructure,
    cluster: &'a GuestCluster,
    keys: Keys,
}

impl<'a> Call<'a> {
    fn new(infrastructure: &'a dyn Infrastructure, access: &'a GuestAccess) -> Result<Self, String> {
        Ok(Self { infrastructure, cluster: &access.cluster, keys: Keys::parse(&access.keys.0)? })
    }

    /// Ends `work` after `limit`, or later if the nodes are slow.
    async fn within<T>(&self, limit: Duration, work: impl Future<Output = Result<T, String>>) -> Result<T, String> {
        let limit = if self.cluster.spec.is_slow { limit * SLOW_FACTOR } else { limit };
        let late = |_| format!("the control plane has not answered within {} seconds", limit.as_secs());
        tokio::time::timeout(limit, work).await.map_err(late)?
    }

    async fn api_server(&self, vm: VmUid) -> Result<Client, String> {
        let server = Server { title: "the API server", name: "kubernetes", port: API_PORT };
        Client::connect(self.infrastructure, vm, server, self.keys.api_client(now())?).await
    }

    async fn survey(&self, server: VmUid) -> Result<Survey, String> {
        let mut api = self.api_server(server).await?;
        let identity = read_identity(&mut api).await?;
        let nodes = nodes::survey(&mut api).await?;
        let (mut unready_addons, is_one_missing) = addons::unready(&mut api, self.cluster).await?;
        let behind = system::outdated(&mut api, self.cluster).await?;
        unready_addons.extend(behind.iter().map(|update| format!("{} gets the image {}", update.name, update.image)));
        let (members, oldest_etcd) = etcd::members(self, server).await?;
        let are_addons_outdated = is_one_missing || !behind.is_empty();
        Ok(Survey { identity, nodes, members, unready_addons, are_addons_outdated, oldest_etcd })
    }

    async fn act(&self, server: VmUid, action: &GuestAction) -> Result<(), String> {
        let api = self.api_server(server);
        match action {
            GuestAction::Admit(node) => nodes::admit(self, &mut api.await?, node).await,
            GuestAction::Welcome(node) => nodes::welcome(self, &mut api.await?, node).await,
            GuestAction::Drain(name) => nodes::drain(self, &mut api.await?, name).await,
            GuestAction::Forget(name) => nodes::forget(self, &mut api.await?, name).await,
            GuestAction::RemoveMember(id) => etcd::remove_member(self, server, *id).await,
            GuestAction::ApplyAddons { files, access } => addons::apply(self, &mut api.await?, files, access).await,
            GuestAction::BindHolders => rights::bind_holders(&mut api.await?, self.cluster).await,
        }
    }
}

/// Kubernetes reads this from a majority of etcd.
async fn read_identity(api: &mut Client) -> Result<String, String> {
    let namespace = api.get("/api/v1/namespaces/kube-system").await?;
    let identity = namespace.as_ref().and_then(|namespace| namespace["metadata"]["uid"].as_str());
    Ok(identity.ok_or("the API server is starting")?.to_owned())
}

#[async_trait]
impl<I: Infrastructure> GuestPort for Port<I> {
    fn make_keys(&self, _: &GuestCluster, now: Timestamp) -> Result<Vec<u8>, String> {
        Keys::generate(now)?.to_bytes()
    }

    fn user_data(&self, access: &GuestAccess, node: &GuestNode, facts: &BootFacts) -> Result<Vec<u8>, String> {
        Ok(user_data::render(&access.cluster, &Keys::parse(&access.keys.0)?, node, facts)?.into_bytes())
    }

    fn controller_endpoints(&self) -> Vec<SocketAddr> {
        self.0.controller_endpoints()
    }

    async fn survey(&self, access: &GuestAccess, server: &Vm) -> Result<Survey, String> {
        let call = Call::new(&self.0, access)?;
        call.within(CALL_TIMEOUT, Box::pin(call.survey(server.uid()))).await
    }

    async fn act(&self, access: &GuestAccess, server: &Vm, action: &GuestAction) -> Result<(), String> {
        let call = Call::new(&self.0, access)?;
        let limit = if matches!(action, GuestAction::ApplyAddons { .. }) { APPLY_TIMEOUT } else { CALL_TIMEOUT };
        call.within(limit, Box::pin(call.act(server.uid(), action))).await
    }

    async fn read_console(&self, vm: &Vm) -> Result<NodeConsole, String> {
        let read = tokio::time::timeout(CALL_TIMEOUT, self.0.read_console(vm.uid())).await;
        Ok(console::parse(&read.map_err(|_| "its host does not send the console")??))
    }

    async fn back_up(&self, access: &GuestAccess, server: &Vm, order: &BackupOrder) -> Result<EtcdBackup, String> {
        let call = Call::new(&self.0, access)?;
        call.within(TRANSFER_TIMEOUT, Box::pin(backups::back_up(&call, server.uid(), order))).await
    }

    async fn deliver(&self, access: &GuestAccess, founder: &Vm, backup: &EtcdBackup) -> Result<(), String> {
        let call = Call::new(&self.0, access)?;
        call.within(TRANSFER_TIMEOUT, Box::pin(backups::deliver(&call, founder.uid(), backup))).await
    }
}
