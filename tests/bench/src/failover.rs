//! Measures how long writes fail after the leader was killed with `kill -9`.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;
use tokio::task::JoinSet;
use tokio::time::{interval, sleep, timeout};
use tonic::transport::Channel;

use crate::cluster::{Cluster, MEMBERS, System};
use crate::raft::Bench;
use crate::report::{Better, Series};
use crate::wire;
use crate::wire::proto::etcdserverpb::PutRequest;
use crate::wire::proto::etcdserverpb::kv_client::KvClient;

/// Interval of write attempts, alternately to the surviving members and without waiting for earlier attempts. A member that has
/// not noticed the failure may forward a write to the dead leader, so a single attempt would measure its timeout.
const TRY_EVERY: Duration = Duration::from_millis(10);

/// Time limits of one attempt and of all attempts.
const PATIENCE: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(60));

/// Pause before the next kill, and its increase after each kill, so that the kills occur in all phases of the
/// heartbeat interval.
const PAUSE: (Duration, Duration) = (Duration::from_millis(500), Duration::from_millis(17));

pub(crate) async fn run(bench: &mut Bench) -> Result<()> {
    for system in [System::Berth, System::Etcd] {
        let gaps = kills(bench, system).await?;
        bench.report.progress(format_args!("{} leaders of {} killed: {gaps:.2} s", bench.kills, system.name()));
        if system == System::Berth {
            bench.report.metric("failover_s_p50", gaps.median(), "s", Better::Lower);
            bench.report.metric("failover_s_max", gaps.max(), "s", Better::Lower);
        } else {
            bench.report.metric("etcd_failover_s_max", gaps.max(), "s", Better::Lower);
        }
    }
    Ok(())
}

async fn kills(bench: &mut Bench, system: System) -> Result<Series> {
    let keys = bench.keys.clone();
    let mut cluster = Cluster::start(system, &bench.folder.join("failover"), &keys).await?;
    let mut gaps = Vec::new();
    for (kill, extra) in (1..=bench.kills).zip(0..) {
        let (_, term) = cluster.settled().await?;
        sleep(PAUSE.0 + PAUSE.1 * extra).await;
        let (leader, term_now) = cluster.settled().await?;
        if system == System::Berth {
            bench.leader_changes += term_now.saturating_sub(term);
        }
        let mut survivors = Vec::new();
        for member in (0..MEMBERS).filter(|&member| member != leader) {
            let mut client = KvClient::new(wire::channel(&cluster.members[member].api.to_string(), &keys.client));
            // Connect first, so that the handshake is not measured.
            client.put(request()).await.with_context(|| format!("a follower of {} rejected a write", system.name()))?;
            survivors.push(client);
        }
        let killed = cluster.kill(leader).await?;
        let gap = next_write(&survivors, killed).await;
        let gap = gap.with_context(|| format!("{} did not recover from kill {kill}", system.name()))?;
        bench
            .report
            .progress(format_args!("kill {kill} of {}: next write acknowledged after {gap:.2} s", system.name()));
        gaps.push(gap);
        cluster.spawn(leader)?;
    }
    cluster.discard().await?;
    Ok(gaps.into_iter().collect())
}

fn request() -> PutRequest {
    PutRequest { key: Bytes::from_static(b"failover"), value: Bytes::from_static(&[7; 256]) }
}

/// Returns the seconds from the kill until a later write is acknowledged.
async fn next_write(survivors: &[KvClient<Channel>], killed: Instant) -> Result<f64> {
    let mut ticks = interval(TRY_EVERY);
    let mut tries = JoinSet::new();
    let mut turns = survivors.iter().cycle();
    let acknowledged = async {
        loop {
            tokio::select! {
                _ = ticks.tick() => {
                    let mut client = turns.next().expect("two members survive").clone();
                    tries.spawn(async move {
                        let answer = timeout(PATIENCE.0, client.put(request())).await;
                        matches!(answer, Ok(Ok(_))).then(|| killed.elapsed())
                    });
                }
                Some(Ok(Some(gap))) = tries.join_next() => return gap,
            }
        }
    };
    let gap = timeout(PATIENCE.1, acknowledged).await.context("no write was acknowledged within a minute")?;
    Ok(gap.as_secs_f64())
}
