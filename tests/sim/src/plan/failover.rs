//! Derives a history of failover from a seed. Independent faults would rarely keep a host from both the leader and its pool
//! for a whole lease, so most come in incidents.

use berth_model::Millis;
use berth_model::failover::{FailoverMode, FailoverSettings, FailoverTimes, FenceProof, OutageSettings, Protection};
use berth_rng::Rng;

use super::{Fault, FaultKind, Plan};

/// By then, all VMs run and all keepers are armed.
pub(crate) const SETUP_END: u64 = 8000;
pub(crate) const SHARED_POOLS: [&str; 2] = ["nfs", "nfs2"];
const LOCAL_POOL: &str = "local";

/// How the BMC of a host behaves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BmcKind {
    Honest,
    Slow,
    /// It passes its first check, and then answers nothing.
    Silent,
    /// It accepts requests, which have no effect.
    Deaf,
    /// The operator has given the address of the next host's BMC.
    Foreign,
}

/// The cluster of a history of failover.
#[derive(Clone, Debug)]
pub(crate) struct Setup {
    pub(crate) settings: FailoverSettings,
    /// Each with the pool of its boot disk.
    pub(crate) vms: Vec<(Protection, &'static str)>,
    /// The kind of BMC of each host, if it has one.
    pub(crate) bmcs: Vec<Option<BmcKind>>,
    /// Without it, only the planned faults occur, exactly at their times.
    pub(crate) has_aimed_faults: bool,
    /// The host whose loss is all that happens, and its time. Its VMs must have new hosts within the worst case.
    pub(crate) single_loss: Option<(usize, u64)>,
    pub(crate) equipment: super::site::Equipment,
    /// Whether the number of each VM is its rank in a start order, with a delay of three seconds.
    pub(crate) has_start_order: bool,
    /// Whether a daemon that starts again knows only an address where no controller is.
    pub(crate) forgets_controllers: bool,
    /// When the operator shuts the cluster down.
    pub(crate) shutdown_at: Option<u64>,
}

/// What keeps a host from the leader, with its relative frequency.
const LEADER_TROUBLES: [(FaultKind, u64); 7] = [
    (FaultKind::HostDisconnected, 10),
    (FaultKind::UplinkCut, 4),
    (FaultKind::DownlinkCut, 4),
    (FaultKind::LeaderStranded, 5),
    (FaultKind::LeaderFrozen, 1),
    (FaultKind::AllControllersCrash, 1),
    (FaultKind::SlowNetwork, 1),
];
/// What keeps a host from counting.
const COUNT_TROUBLES: [(FaultKind, u64); 7] = [
    (FaultKind::PoolCut, 8),
    (FaultKind::PoolHung, 8),
    (FaultKind::PoolFails, 2),
    (FaultKind::SecondPoolCut, 1),
    (FaultKind::SlowPool, 4),
    (FaultKind::KeeperKilled, 1),
    (FaultKind::KeeperStalled, 1),
];

pub(super) fn plan(seed: u64) -> Plan {
    let mut rng = Rng::new(seed);
    let hosts = 3 + usize::from(rng.chance(25));
    let mut setup = draw_setup(&mut rng, hosts);
    let worst_case =
        FailoverTimes { lease: setup.settings.lease }.worst_case_total(FenceProof::Lease, setup.settings.bmc_wait()).0;
    let (host, at) = (rng.index(hosts), SETUP_END + rng.within(0..3000));
    let (mut faults, mut request_times) = (Vec::new(), Vec::new());
    let mut end = at + worst_case + 100;
    if rng.chance(12) {
        (setup.single_loss, setup.has_aimed_faults) = (Some((host, at)), false);
        let kinds: [&[FaultKind]; 3] =
            [&[FaultKind::PowerCut], &[FaultKind::HostFrozen], &[FaultKind::HostDisconnected, FaultKind::PoolHung]];
        faults.extend(rng.pick(&kinds).iter().map(|kind| Fault::on_host(*kind, host, at, end - at)));
    } else {
        end += rng.within(0..8000);
        setup.shutdown_at = rng.chance(4).then(|| rng.within(SETUP_END..end));
        add_incident(&mut rng, &mut faults, host, at, end);
        if rng.chance(25) {
            let (other, later) = (rng.index(hosts), at + rng.within(0..10_000));
            add_incident(&mut rng, &mut faults, other, later, end);
        }
        for _ in 0..rng.within(0..4) {
            let (kind, starts_at) = (rng.pick_weighted(&FaultKind::OF_FAILOVER), rng.within(SETUP_END..end - 2000));
            let duration = kind.draw_duration(&mut rng).min(end - starts_at);
            faults.push(Fault { starts_at, duration, kind, target_selector: rng.next_u64(), aim: None });
        }
        for _ in 0..rng.within(0..6) {
            // Half of the requests are under way when the incident begins.
            let times = if rng.chance(50) { at - 2500..at + 200 } else { SETUP_END..end };
            request_times.push(rng.within(times));
        }
    }
    vary_returns(&mut Rng::for_purpose(seed, 1), &mut faults);
    Plan { request_times, ..Plan::of_failover(rng, setup, faults, end) }
}

fn vary_returns(rng: &mut Rng, faults: &mut [Fault]) {
    for fault in faults {
        if fault.kind == FaultKind::PowerCut && rng.chance(30) {
            fault.kind = FaultKind::Reinstalled;
        } else if fault.kind == FaultKind::HostDisconnected && rng.chance(10) {
            fault.kind = FaultKind::CertificateExpired;
        }
    }
}

fn draw_setup(rng: &mut Rng, hosts: usize) -> Setup {
    let settings = FailoverSettings {
        mode: if rng.chance(85) { FailoverMode::Lease } else { FailoverMode::Bmc },
        lease: Millis::seconds(rng.pick_weighted(&[(12, 92), (15, 5), (30, 3)])),
        max_fenced: rng.chance(50).then_some(3),
        outages: OutageSettings {
            bmc_wait: rng.chance(30).then(|| Millis::seconds(rng.within(5..12))),
            boot_time: rng.chance(50).then(|| Millis::seconds(rng.within(0..20))),
            powers_on: rng.chance(30),
            pool_wait: rng.chance(50).then(|| Millis::seconds(10)),
        },
        ..FailoverSettings::default()
    };
    let [first, second] = SHARED_POOLS;
    let vms = [
        ((Protection::On, first), 10),
        ((Protection::On, second), 2),
        ((Protection::Disposable, LOCAL_POOL), 3),
        ((Protection::Off, first), 2),
        ((Protection::Off, LOCAL_POOL), 1),
    ];
    let bmcs = [BmcKind::Honest, BmcKind::Honest, BmcKind::Slow, BmcKind::Silent, BmcKind::Deaf, BmcKind::Foreign];
    let has_bmcs = settings.mode == FailoverMode::Bmc || rng.chance(25);
    Setup {
        equipment: super::site::Equipment::default(),
        settings,
        vms: (0..hosts + rng.index(2)).map(|_| rng.pick_weighted(&vms)).collect(),
        bmcs: (0..hosts).map(|_| has_bmcs.then(|| *rng.pick(&bmcs))).collect(),
        has_aimed_faults: true,
        single_loss: None,
        has_start_order: rng.chance(15),
        forgets_controllers: false,
        shutdown_at: None,
    }
}

fn add_incident(rng: &mut Rng, faults: &mut Vec<Fault>, host: usize, at: u64, end: u64) {
    let (of_leader, of_count) = (rng.pick_weighted(&LEADER_TROUBLES), rng.pick_weighted(&COUNT_TROUBLES));
    let kinds = match rng.within(0..100) {
        0..12 => vec![FaultKind::PowerCut],
        12..22 => vec![FaultKind::HostFrozen],
        22..27 => vec![of_leader],
        27..36 => vec![of_count],
        _ => vec![of_leader, of_count],
    };
    for kind in kinds {
        let starts_at = if rng.chance(60) { at } else { at + rng.within(0..5000) };
        let duration = if rng.chance(70) { end - starts_at } else { rng.within(1000..end - starts_at) };
        faults.push(Fault::on_host(kind, host, starts_at, duration));
    }
}

impl Plan {
    /// A history without requests.
    pub(crate) fn of_failover(mut rng: Rng, setup: Setup, faults: Vec<Fault>, faults_end_at: u64) -> Self {
        Self {
            hosts: setup.bmcs.len(),
            vms: setup.vms.len(),
            network_latency: rng.pick(&[1..3, 1..10, 5..30]).clone(),
            commit_latency: rng.pick(&[1..8, 5..30, 5..120]).clone(),
            disk_latency: 2..20,
            request_times: Vec::new(),
            storage_request_times: Vec::new(),
            mobility_request_times: Vec::new(),
            faults,
            faults_end_at,
            failover: Some(setup),
            side_rng: rng.fork(),
            rng,
        }
    }
}
