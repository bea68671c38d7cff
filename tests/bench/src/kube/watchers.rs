//! Measures the resident memory that watches of VirtualMachines cost a controller, each with its own TLS connection.
//!
//! Each kind of watcher gets its own follower, so that it cannot reuse memory that the other kind has freed.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use super::client::{self, Events};
use crate::cluster::{Cluster, Keys, MEMBERS, Member, System};
use crate::report::{Better, Report};
use crate::scale::drive::Drive;
use crate::{load, rounds, usage, wire};

/// One caller may have 1,024 calls open on a controller.
const WATCHERS: u32 = 1000;
/// Number of events that each reading watcher receives.
const EVENTS: u64 = 20;
/// Number of connections that are opened concurrently.
const OPENING: usize = 16;
/// Bytes that a watcher accepts before it must read: the default of HTTP/2.
const WINDOW_BYTES: u32 = 65_535;
/// The allocator returns freed memory within ten seconds. Until then, watches could reuse it without being counted.
const DECAY: Duration = Duration::from_secs(11);
/// Time limit until all watchers have their events.
const PATIENCE: Duration = Duration::from_secs(60);
const VMS: &str = "/apis/kubevirt.io/v1/virtualmachines";

pub(super) async fn run(dir: &Path, keys: &Keys, vms: u64, report: &mut Report) -> Result<()> {
    let (_, most_files) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, most_files, most_files).context("cannot raise the limit of open files")?;
    let mut cluster = Cluster::start(System::Controller, dir, keys).await?;
    rounds::image(&mut cluster, keys).await?;
    let (leader, _) = cluster.settled().await?;
    report.progress(format_args!("creating {vms} halted VMs"));
    let mut drive = Drive::new(&cluster.members[leader].api.to_string(), keys);
    drive.create_all(0..vms, load::vm).await?;
    cluster.settled().await?;
    sleep(DECAY).await;

    let member = &cluster.members[(leader + 1) % MEMBERS];
    let path = client::watch_path(&wire::channel(&member.api.to_string(), &keys.client), VMS).await?;
    let before = usage::memory(member.pid()?)?;
    let mut reading = open_all(member, keys, &path).await?;
    drive.create_all(vms..vms + EVENTS, load::vm).await?;
    let received = try_join_all(reading.iter_mut().map(|(_, events)| receive(events, EVENTS)));
    timeout(PATIENCE, received).await.context("a watcher did not get all events")??;
    record(report, "reading", before, usage::memory(member.pid()?)?);
    drop(reading);

    // These ask for all existing VMs and stop reading after the first, so the controller is left with the rest.
    let member = &cluster.members[(leader + 2) % MEMBERS];
    let before = usage::memory(member.pid()?)?;
    let mut stalled = open_all(member, keys, &format!("{VMS}?watch=true")).await?;
    let received = try_join_all(stalled.iter_mut().map(|(_, events)| receive(events, 1)));
    timeout(PATIENCE, received).await.context("a watcher did not get its first event")??;
    timeout(PATIENCE, until_idle(member.pid()?)).await.context("stalled watchers keep the controller busy")??;
    record(report, "stalled", before, usage::memory(member.pid()?)?);
    drop(stalled);
    cluster.discard().await
}

async fn open_all(member: &Member, keys: &Keys, path: &str) -> Result<Vec<(Channel, Events)>> {
    let open = async |_| {
        let endpoint = wire::endpoint().initial_stream_window_size(WINDOW_BYTES);
        let channel = wire::channel_with(&endpoint, &member.api.to_string(), &keys.client);
        let events = Events::open(&channel, path).await?;
        anyhow::Ok((channel, events))
    };
    stream::iter(0..WATCHERS).map(open).buffer_unordered(OPENING).try_collect().await
}

async fn receive(events: &mut Events, count: u64) -> Result<()> {
    for _ in 0..count {
        let event = events.next().await?;
        ensure!(event.starts_with(br#"{"type":"ADDED""#), "unexpected event: {}", String::from_utf8_lossy(&event));
    }
    Ok(())
}

/// Waits until a process uses less than a fifth of a core.
async fn until_idle(pid: u32) -> Result<()> {
    const INTERVAL: Duration = Duration::from_millis(500);
    loop {
        let before = usage::of_process(pid)?;
        sleep(INTERVAL).await;
        if usage::of_process(pid)?.since(before).cpu_s < INTERVAL.as_secs_f64() / 5.0 {
            return Ok(());
        }
    }
}

fn record(report: &mut Report, kind: &str, before: u64, after: u64) {
    #[expect(clippy::cast_precision_loss, reason = "memory stays far below 2^52 bytes")]
    let [before, after] = [before, after].map(|bytes| bytes as f64);
    let mib = f64::from(1 << 20);
    report.progress(format_args!("{WATCHERS} {kind} watchers: from {:.1} to {:.1} MiB", before / mib, after / mib));
    let each = (after - before) / f64::from(WATCHERS);
    report.metric(format!("rss_bytes_per_{kind}_watcher"), each, "bytes", Better::Lower);
}
