//! Derives a night at a site from a seed: few faults, so that most of the time the cluster has no excuse for waiting.

use berth_model::Millis;
use berth_model::failover::{FailoverMode, FailoverSettings, Protection};
use berth_rng::Rng;

use super::failover::{SETUP_END, SHARED_POOLS, Setup};
use super::{Fault, FaultKind, Plan};

const HOSTS: usize = 4;
/// The first two VMs have the rule to share a host.
pub(crate) const TIED_VMS: usize = 2;
pub(crate) const TIED_LABEL: &str = "tied";

const FAULTS: [(FaultKind, u64); 10] = [
    (FaultKind::GuestCrash, 30),
    (FaultKind::GuestShutdown, 6),
    (FaultKind::GuestPanic, 3),
    (FaultKind::PowerCut, 8),
    (FaultKind::LeaderCrash, 4),
    (FaultKind::DaemonKilled, 4),
    (FaultKind::HostDisconnected, 2),
    (FaultKind::LostAnswers, 2),
    (FaultKind::PoolFails, 1),
    (FaultKind::Restore, 1),
];

/// What only some sites have, because it costs time.
#[derive(Clone, Copy, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "a site has each or not")]
pub(crate) struct Equipment {
    pub(crate) has_ceph: bool,
    /// The VMs have NICs, and are the endpoints of a load balancer.
    pub(crate) has_balancer: bool,
    pub(crate) has_guest_cluster: bool,
    pub(crate) has_receiver: bool,
    /// The first shared pool is a volume group.
    pub(crate) has_lun: bool,
    pub(crate) has_second_site: bool,
}

pub(super) fn plan(seed: u64) -> Plan {
    let mut rng = Rng::new(seed);
    let shared = SHARED_POOLS[0];
    let kinds = [
        ((Protection::On, shared), 4),
        ((Protection::Off, shared), 2),
        ((Protection::Off, "local"), 3),
        ((Protection::Disposable, "local"), 1),
    ];
    let mut vms = vec![(Protection::On, shared); TIED_VMS];
    vms.extend((0..6).map(|_| rng.pick_weighted(&kinds)));
    let settings =
        FailoverSettings { mode: FailoverMode::Lease, lease: Millis::seconds(12), ..FailoverSettings::default() };
    let has_balancer = rng.chance(30);
    let equipment = Equipment {
        has_ceph: rng.chance(30),
        has_balancer,
        has_guest_cluster: has_balancer && rng.chance(50),
        has_receiver: seed.is_multiple_of(4),
        has_lun: seed % 3 == 1,
        has_second_site: seed % 5 == 2,
    };
    let setup = Setup {
        settings,
        vms,
        bmcs: vec![None; HOSTS],
        has_aimed_faults: false,
        single_loss: None,
        has_start_order: false,
        forgets_controllers: false,
        shutdown_at: None,
        equipment,
    };
    let end = rng.within(120_000..200_000);
    let mut faults = Vec::new();
    for _ in 0..rng.within(3..12) {
        let (kind, starts_at) = (rng.pick_weighted(&FAULTS), rng.within(SETUP_END..end - 2000));
        // The operator of the simulation adopts or removes orphans at random, which no etcd survives.
        if kind == FaultKind::Restore && equipment.has_guest_cluster {
            continue;
        }
        let duration = kind.draw_duration(&mut rng).min(end - starts_at);
        faults.push(Fault { starts_at, duration, kind, target_selector: rng.next_u64(), aim: None });
    }
    let request_times = (0..rng.within(15..60)).map(|_| rng.within(SETUP_END..end)).collect();
    Plan { request_times, ..Plan::of_failover(rng, setup, faults, end) }
}
