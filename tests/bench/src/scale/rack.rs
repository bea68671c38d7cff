//! The loss of a rack. Simulated hosts have neither keepers nor pools, so its VMs have disposable disks, and BMCs fence its hosts.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use berth_proto::v1;
use berth_proto::v1::failover_service_client::FailoverServiceClient;
use berth_proto::v1::host_service_client::HostServiceClient;
use berth_proto::v1::secret_service_client::SecretServiceClient;
use berth_proto::v1::vm_service_client::VmServiceClient;
use berth_proto::v1::watch_vms_event::Event;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::UPDATES;
use super::bmcs::Bmcs;
use crate::fleet::Fleet;
use crate::load;

const SECRET: &str = "bmc";
/// Time limit from the death of the rack until all its VMs run again.
const RECOVERY: Duration = Duration::from_secs(300);

pub(super) struct Recovery {
    pub(super) vms: u64,
    /// From the first eviction until the last VM runs on another host.
    pub(super) elapsed: Duration,
}

/// Protects the VMs of these hosts, kills the fleet that runs the hosts, and waits until the VMs run again.
pub(super) async fn lose(channel: &Channel, fleet: Fleet, hosts: &BTreeSet<String>) -> Result<Recovery> {
    enable_failover(channel, hosts).await?;
    let (lost, revision) = protect_vms(channel, hosts).await?;
    let vms = lost.len() as u64;
    ensure!(vms > 0, "the rack has no VMs");
    drop(fleet);
    let mut progress = Progress { client: VmServiceClient::new(channel.clone()), hosts, lost, evicted_at: None };
    let ended = timeout(RECOVERY, progress.follow(revision)).await;
    let Progress { lost, evicted_at, .. } = progress;
    ended.with_context(|| format!("{} of {vms} VMs did not come back, such as {:?}", lost.len(), lost.first()))??;
    Ok(Recovery { vms, elapsed: evicted_at.context("no VM was evicted")?.elapsed() })
}

struct Progress<'a> {
    client: VmServiceClient<Channel>,
    hosts: &'a BTreeSet<String>,
    /// The VMs that do not run yet.
    lost: BTreeSet<String>,
    evicted_at: Option<Instant>,
}

impl Progress<'_> {
    async fn follow(&mut self, mut revision: u64) -> Result<(), Status> {
        loop {
            match self.watch(revision).await {
                // A large rack causes more events at once than a controller keeps.
                Err(status) if status.code() == Code::OutOfRange => revision = self.read_again().await?,
                ended => return ended,
            }
            if self.lost.is_empty() {
                return Ok(());
            }
        }
    }

    async fn watch(&mut self, revision: u64) -> Result<(), Status> {
        let request = v1::WatchVmsRequest { from_revision: Some(revision), ..v1::WatchVmsRequest::default() };
        let mut events = self.client.watch_vms(request).await?.into_inner();
        while !self.lost.is_empty() {
            let message = events.message().await?.ok_or_else(|| Status::aborted("the watch has ended"))?;
            if let Some(Event::Modified(vm)) = message.event {
                self.note(vm);
            }
        }
        Ok(())
    }

    /// Returns the revision from which a watch misses nothing.
    async fn read_again(&mut self) -> Result<u64, Status> {
        let (client, consistency, mut oldest) = (self.client.clone(), v1::Consistency::Stale.into(), u64::MAX);
        let read = async |name| {
            client.clone().get_vm(v1::GetVmRequest { consistency, name, ..v1::GetVmRequest::default() }).await
        };
        let mut answers = stream::iter(self.lost.clone()).map(read).buffer_unordered(UPDATES);
        while let Some(answer) = answers.try_next().await? {
            oldest = oldest.min(answer.get_ref().revision);
            self.note(answer.into_inner().vm.unwrap_or_default());
        }
        Ok(oldest)
    }

    fn note(&mut self, vm: v1::Vm) {
        let (name, status) = (vm.meta.unwrap_or_default().name, vm.status.unwrap_or_default());
        if self.lost.contains(&name) && !self.hosts.contains(&status.host_name) {
            self.evicted_at.get_or_insert_with(Instant::now);
            if status.phase() == v1::VmPhase::Running {
                self.lost.remove(&name);
            }
        }
    }
}

async fn enable_failover(channel: &Channel, hosts: &BTreeSet<String>) -> Result<()> {
    let bmcs = Bmcs::start(hosts.len())?;
    let secret = v1::CreateSecretRequest {
        write: Some(load::write()),
        name: SECRET.to_owned(),
        data: "bench:bench".into(),
        ..v1::CreateSecretRequest::default()
    };
    SecretServiceClient::new(channel.clone()).create_secret(secret).await?;
    let mut failover = FailoverServiceClient::new(channel.clone());
    for host in hosts {
        let request = v1::GetHostRequest { name: host.clone(), ..v1::GetHostRequest::default() };
        let found = HostServiceClient::new(channel.clone()).get_host(request).await?.into_inner().host;
        let machine = found.and_then(|host| host.failover).context("the answer contains no host")?.machine_uuid;
        let (url, secret, fingerprint) = (bmcs.url(&machine), SECRET.to_owned(), bmcs.fingerprint.clone());
        let write = Some(load::write());
        failover.set_bmc(v1::SetBmcRequest { write, host: host.clone(), url, secret, fingerprint }).await?;
    }
    for host in hosts {
        let request = v1::GetBmcRequest { host: host.clone(), wait_ms: 30_000, ..v1::GetBmcRequest::default() };
        let bmc = failover.get_bmc(request).await?.into_inner().bmc.unwrap_or_default();
        ensure!(bmc.check() == v1::BmcCheck::Verified, "the BMC of {host} is not verified: {}", bmc.failure);
    }
    let settings = v1::UpdateFailoverSettingsRequest {
        write: Some(load::write()),
        mode: v1::FailoverMode::Bmc.into(),
        // Hosts that fall silent together would get ten minutes to boot.
        boot_time_ms: Some(0),
        ..v1::UpdateFailoverSettingsRequest::default()
    };
    failover.update_failover_settings(settings).await?;
    Ok(())
}

/// Returns the names of the VMs, and the revision at which all are protected.
async fn protect_vms(channel: &Channel, hosts: &BTreeSet<String>) -> Result<(BTreeSet<String>, u64)> {
    let mut client = VmServiceClient::new(channel.clone());
    let (mut names, mut page_token) = (BTreeSet::new(), String::new());
    loop {
        let page =
            client.list_vms(v1::ListVmsRequest { page_token, ..v1::ListVmsRequest::default() }).await?.into_inner();
        for vm in page.vms() {
            let vm = vm?;
            if hosts.contains(&vm.status.unwrap_or_default().host_name) {
                names.insert(vm.meta.unwrap_or_default().name);
            }
        }
        page_token = page.next_page_token;
        if page_token.is_empty() {
            break;
        }
    }
    let mobility = v1::VmMobility { protection: v1::Protection::Disposable.into(), ..v1::VmMobility::default() };
    let protect = async |name: &String| {
        let request = v1::UpdateVmRequest {
            write: Some(load::write()),
            name: name.clone(),
            spec: Some(v1::VmSpec { mobility: Some(mobility), ..v1::VmSpec::default() }),
            fields: vec!["mobility.protection".to_owned()],
            ..v1::UpdateVmRequest::default()
        };
        anyhow::Ok(client.clone().update_vm(request).await?.into_inner().revision)
    };
    let revisions: Vec<u64> = stream::iter(&names).map(protect).buffer_unordered(UPDATES).try_collect().await?;
    Ok((names, revisions.into_iter().max().unwrap_or_default()))
}
