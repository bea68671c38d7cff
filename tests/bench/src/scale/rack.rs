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
    let (mut lost, revision) = protect_vms(channel, hosts).await?;
    let vms = lost.len() as u64;
    ensure!(vms > 0, "the rack has no VMs");
    let request = v1::WatchVmsRequest { from_revision: Some(revision), ..v1::WatchVmsRequest::default() };
    let mut events = VmServiceClient::new(channel.clone()).watch_vms(request).await?.into_inner();
    drop(fleet);
    let mut evicted_at = None;
    let recovery = async {
        while !lost.is_empty() {
            let Some(Event::Modified(vm)) = events.message().await?.context("the watch has ended")?.event else {
                continue;
            };
            let (name, status) = (vm.meta.unwrap_or_default().name, vm.status.unwrap_or_default());
            if lost.contains(&name) && !hosts.contains(&status.host_name) {
                evicted_at.get_or_insert_with(Instant::now);
                if status.phase() == v1::VmPhase::Running {
                    lost.remove(&name);
                }
            }
        }
        anyhow::Ok(())
    };
    let ended = timeout(RECOVERY, recovery).await;
    ended.with_context(|| format!("{} of {vms} VMs did not come back, such as {:?}", lost.len(), lost.first()))??;
    Ok(Recovery { vms, elapsed: evicted_at.context("no VM was evicted")?.elapsed() })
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
