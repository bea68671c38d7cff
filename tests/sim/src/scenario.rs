//! Histories of failover that a test describes: one protected VM on each host, and only the listed faults.

use std::ops::Range;

use berth_model::failover::{FailoverSettings, Protection};
use berth_rng::Rng;

use crate::history::{self, Outcome, Scope, Variant};
pub use crate::plan::FaultKind;
pub use crate::plan::failover::BmcKind;
use crate::plan::failover::{SETUP_END, SHARED_POOLS, Setup};
use crate::plan::{Fault, Plan};

#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "tests combine them freely")]
pub struct Scenario {
    pub hosts: usize,
    pub settings: FailoverSettings,
    /// Of the first host.
    pub bmc: Option<BmcKind>,
    /// Each with its host, and its time in seconds after the VMs run. Faults of controllers choose their own victim.
    pub faults: Vec<(FaultKind, usize, Range<u64>)>,
    /// Whether the VM of the first host must have another one within the worst case, counted from second 0.
    pub is_timed: bool,
    /// Whether the VMs have the ranks 0, 1, 2 of a start order, and a delay of three seconds.
    pub has_start_order: bool,
    /// Whether the operator shuts the cluster down at second 0.
    pub shuts_down: bool,
    /// Whether the controllers have moved when a host comes back.
    pub forgets_controllers: bool,
}

impl Scenario {
    /// The seed determines only the latencies. With `BERTH_VERBOSE`, it prints every event.
    pub fn run(&self, seed: u64) -> Outcome {
        let setup = Setup {
            equipment: crate::plan::site::Equipment::default(),
            settings: self.settings,
            vms: vec![(Protection::On, SHARED_POOLS[0]); self.hosts],
            bmcs: (0..self.hosts).map(|host| self.bmc.filter(|_| host == 0)).collect(),
            has_aimed_faults: false,
            single_loss: self.is_timed.then_some((0, SETUP_END)),
            has_start_order: self.has_start_order,
            forgets_controllers: self.forgets_controllers,
            shutdown_at: self.shuts_down.then_some(SETUP_END),
        };
        let to_fault = |(kind, host, seconds): &(FaultKind, usize, Range<u64>)| {
            Fault::on_host(*kind, *host, SETUP_END + seconds.start * 1000, (seconds.end - seconds.start) * 1000)
        };
        let faults: Vec<_> = self.faults.iter().map(to_fault).collect();
        let end = faults.iter().map(|fault| fault.starts_at + fault.duration).max().unwrap_or(SETUP_END);
        let plan = Plan::of_failover(Rng::new(seed), setup, faults, end);
        history::run_plan(
            seed,
            plan,
            Variant { scope: Scope::Failover, injected_bug: None },
            std::env::var_os("BERTH_VERBOSE").is_some(),
        )
    }
}
