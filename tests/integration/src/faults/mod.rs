//! Injects random faults into a real cluster under load, and checks what its clients saw.
//!
//! Three controllers with default settings run in network namespaces, each with its own small disk and an adjustable clock.
//! Clients read and change labels of a few VMs through every member; each label is a register. In an order that depends
//! on a seed, members are killed, paused, partitioned in one or both directions, slowed down, restarted, and get full
//! disks and wrong clocks. The results must be linearizable: for each key, a single register must explain all
//! responses. A request that timed out may or may not have been executed.
//!
//! | file | purpose |
//! |---|---|
//! | `cluster.rs` | the three members, with a method for each fault |
//! | `nemesis.rs` | chooses, injects and ends faults |
//! | `load.rs` | the clients |
//! | `leaders.rs` | records the leader of each term |
//! | `check.rs` | checks the results and reports them |

mod check;
mod cluster;
mod leaders;
mod load;
mod nemesis;

use std::sync::Arc;
use std::time::{Duration, Instant};

pub use check::Report;
pub use cluster::Cluster;
pub use nemesis::FaultKind;

use leaders::LeaderMonitor;
use load::Load;

/// Parameters of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Seed for all random decisions.
    pub seed: u64,
    /// How long faults are injected.
    pub duration: Duration,
    /// Minimum number of completed operations. A slow machine takes up to twice as long to reach it.
    pub min_operations: usize,
    /// Kinds of faults to inject.
    pub kinds: Vec<FaultKind>,
    /// Number of registers, each a label of its own VM.
    pub keys: usize,
    /// Number of clients, each with one operation at a time.
    pub clients: usize,
}

impl Plan {
    /// A plan with every kind of fault and at least 20,000 operations on 20 keys.
    pub fn new(seed: u64, lasting: Duration) -> Self {
        Self { seed, duration: lasting, min_operations: 20_000, kinds: FaultKind::ALL.to_vec(), keys: 20, clients: 24 }
    }
}

/// Returns a random seed.
pub fn fresh_seed() -> u64 {
    let id = uuid::Uuid::new_v4().as_u64_pair();
    // Short enough to type.
    id.0 >> 40
}

/// Executes a plan and checks the results.
///
/// # Panics
/// When the cluster does not recover between two faults.
pub async fn run(cluster: &Arc<Cluster>, plan: &Plan) -> Report {
    let started = Instant::now();
    let leaders = LeaderMonitor::start(cluster, started);
    let load = Load::start(cluster, plan, leaders.current_leader(), started).await;
    let windows = nemesis::run(cluster, plan, &leaders, started, || load.completed()).await;
    let history = load.finish(cluster).await;
    cluster.wait_for_identical_lists().await;
    let terms = leaders.finish().await;
    check::check_history(plan, &windows, history, &terms)
}
