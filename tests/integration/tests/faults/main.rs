//! Checks that a cluster stays linearizable while faults are injected.
//!
//! `BERTH_FAULTS_SECONDS` sets the duration, and `BERTH_FAULTS_SEED` repeats a run.

use std::sync::Arc;
use std::time::Duration;

use berth_integration::faults::{self, Cluster, FaultKind, Plan};

fn env_number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} must be a number, not {text:?}")))
}

fn plan(seconds: u64) -> Plan {
    let seed = env_number("BERTH_FAULTS_SEED").unwrap_or_else(faults::fresh_seed);
    println!("repeat with: BERTH_FAULTS_SEED={seed} ./x test -- cluster_stays_linearizable");
    Plan::new(seed, Duration::from_secs(env_number("BERTH_FAULTS_SECONDS").unwrap_or(seconds)))
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_stays_linearizable_under_faults() {
    // Long enough to inject each fault once, with as many operations as a busy machine can complete. `./x soak raft`
    // runs for half an hour.
    let plan = Plan { min_operations: 5000, ..plan(70) };
    let cluster = Arc::new(Cluster::up().await);
    let report = faults::run(&cluster, &plan).await;
    println!("{report}");
    report.assert_no_failures(&plan);
}

/// Checks that the checker finds errors: here members answer reads from their own state, without asking the leader.
#[tokio::test(flavor = "multi_thread")]
async fn stale_reads_are_detected() {
    let kinds = vec![FaultKind::Partition, FaultKind::OneWayPartition];
    let plan = Plan { kinds, min_operations: 1000, ..Plan::new(3_317_895, Duration::from_secs(20)) };
    let cluster = Arc::new(Cluster::up_with_stale_reads().await);
    let report = faults::run(&cluster, &plan).await;
    println!("{report}\n  found: {}", report.not_linearizable.first().map_or("nothing", |first| first));
    let stale = report.not_linearizable.iter().filter(|found| found.contains("nothing explains Read"));
    assert!(stale.count() > 0, "stale reads were not detected: {report}");
}
