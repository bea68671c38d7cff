//! Derives from a seed the cluster, the times of requests, and the faults. This is a pure function of the seed.

pub(crate) mod failover;
pub(crate) mod site;

use std::ops::Range;

use berth_model::VmUid;
use berth_rng::Rng;

use crate::history::Scope;

/// Parameters of one history. All times are in milliseconds of virtual time.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) hosts: usize,
    /// Number of VMs that clients try to maintain.
    pub(crate) vms: usize,
    /// Latency of a message, one way.
    pub(crate) network_latency: Range<u64>,
    /// Time from a proposal to its commit.
    pub(crate) commit_latency: Range<u64>,
    /// Time until a host's ledger is synced to disk.
    pub(crate) disk_latency: Range<u64>,
    /// Times of client requests.
    pub(crate) request_times: Vec<u64>,
    /// Times of further requests, about storage and policies.
    pub(crate) storage_request_times: Vec<u64>,
    /// Times of further requests, about migrations and drains.
    pub(crate) mobility_request_times: Vec<u64>,
    /// Faults, sorted by time.
    pub(crate) faults: Vec<Fault>,
    /// Time at which all faults end.
    pub(crate) faults_end_at: u64,
    /// Present with [`Scope::Failover`], whose requests are about failover.
    pub(crate) failover: Option<failover::Setup>,
    /// Random numbers for all decisions during the run.
    pub(crate) rng: Rng,
    /// Random numbers for storage, networks and the duties of leaders.
    pub(crate) side_rng: Rng,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Fault {
    pub(crate) starts_at: u64,
    pub(crate) duration: u64,
    pub(crate) kind: FaultKind,
    /// Selects the affected controller or host, modulo their number.
    pub(crate) target_selector: u64,
    /// Replaces the random choice of a host and a guest.
    pub(crate) aim: Option<Aim>,
}

impl Fault {
    pub(crate) const fn on_host(kind: FaultKind, host: usize, starts_at: u64, duration: u64) -> Self {
        Self { starts_at, duration, kind, target_selector: host as u64, aim: Some(Aim { host, vm: None }) }
    }
}

/// A host, and perhaps one of its guests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Aim {
    pub(crate) host: usize,
    pub(crate) vm: Option<VmUid>,
}

/// Kind of a fault.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FaultKind {
    /// The leader crashes and restarts.
    LeaderCrash,
    /// The leader is disconnected from the other controllers, but not from hosts.
    LeaderIsolated,
    /// A follower crashes and restarts.
    FollowerCrash,
    /// All controllers crash and restart.
    AllControllersCrash,
    /// The leader transfers leadership to another controller.
    Transfer,
    /// Proposers do not receive the results of their proposals; most proposals are committed later.
    LostAnswers,
    /// A controller applies committed entries with a long delay.
    SlowMember,
    /// A controller lacks the key to decrypt secrets.
    KeyMissing,
    /// The wall clock of a controller is wrong, or those of all machines.
    ClockStep,
    /// A host is disconnected from all controllers.
    HostDisconnected,
    /// Messages from a host to the controllers are lost.
    UplinkCut,
    /// Messages from the controllers to a host are lost.
    DownlinkCut,
    /// Messages to and from a host are delayed.
    SlowNetwork,
    /// A host daemon is killed and restarted.
    DaemonKilled,
    /// A host daemon is killed and restarted without its data; later the data is restored.
    LedgerMissing,
    /// A host loses power for a while.
    PowerCut,
    /// A host loses power and returns with fewer threads and less memory; later it has all of them again.
    CapacityReduced,
    /// A host's disk is slow.
    SlowDisk,
    /// A host reports that its guests need more memory than it has.
    MemoryShort,
    /// libvirt on a host is down; guests keep running.
    LibvirtDown,
    /// libvirt on a host loses some domains and their guests.
    DomainsLost,
    /// libvirt on a host sends no events.
    EventsLost,
    /// Steps on a host fail, with or without an effect.
    StepsFail,
    GuestCrash,
    /// A guest shuts itself down.
    GuestShutdown,
    /// A guest's kernel panics.
    GuestPanic,
    /// The guests of a host ignore shutdown requests.
    ShutdownIgnored,
    /// A second host with the same name connects.
    DuplicateHost,
    /// All controllers are restored from an older backup.
    Restore,
    /// A controller from before a restore is started again at the address of another one.
    ZombieController,
    /// A host cannot reach other hosts.
    PeerLinkCut,
    /// The leader's process stops, and later goes on as if nothing had happened.
    LeaderFrozen,
    /// Like [`Self::LeaderIsolated`], but the leader does not notice it, and keeps one host.
    LeaderStranded,
    /// Daemon and keeper of a host stop. Its guests and its watchdog go on.
    HostFrozen,
    /// The keeper of a host dies, and is started again later.
    KeeperKilled,
    KeeperStalled,
    /// A host's accesses to the shared pools wait.
    PoolCut,
    /// The same, and its QEMUs cannot be killed.
    PoolHung,
    /// A host's accesses to the shared pools fail at once.
    PoolFails,
    /// A host's accesses to one of two shared pools wait.
    SecondPoolCut,
    /// A host's accesses to the shared pools take up to 15 s.
    SlowPool,
    /// Nobody accepts a host's certificate, until the operator recalls the host.
    CertificateExpired,
    /// A host is off, and then joins under its name with an empty disk.
    Reinstalled,
}

impl FaultKind {
    /// All kinds, with their relative frequency.
    pub(crate) const ALL: [(Self, u64); 30] = [
        (Self::LeaderCrash, 10),
        (Self::LeaderIsolated, 10),
        (Self::FollowerCrash, 5),
        (Self::AllControllersCrash, 3),
        (Self::Transfer, 6),
        (Self::LostAnswers, 10),
        (Self::SlowMember, 8),
        (Self::KeyMissing, 5),
        (Self::ClockStep, 4),
        (Self::HostDisconnected, 8),
        (Self::UplinkCut, 6),
        (Self::DownlinkCut, 6),
        (Self::SlowNetwork, 6),
        (Self::DaemonKilled, 10),
        (Self::LedgerMissing, 3),
        (Self::PowerCut, 6),
        (Self::CapacityReduced, 5),
        (Self::SlowDisk, 2),
        (Self::MemoryShort, 2),
        (Self::LibvirtDown, 8),
        (Self::DomainsLost, 4),
        (Self::EventsLost, 4),
        (Self::StepsFail, 6),
        (Self::GuestCrash, 8),
        (Self::GuestShutdown, 8),
        (Self::GuestPanic, 4),
        (Self::ShutdownIgnored, 4),
        (Self::DuplicateHost, 2),
        (Self::Restore, 3),
        (Self::ZombieController, 0),
    ];

    /// The kinds that are aimed at migrations, with their relative frequency.
    pub(crate) const AIMED: [(Self, u64); 19] = [
        (Self::LeaderCrash, 8),
        (Self::LeaderIsolated, 8),
        (Self::AllControllersCrash, 8),
        (Self::LostAnswers, 3),
        (Self::HostDisconnected, 8),
        (Self::UplinkCut, 8),
        (Self::DownlinkCut, 8),
        (Self::PeerLinkCut, 10),
        (Self::SlowNetwork, 4),
        (Self::DaemonKilled, 12),
        (Self::LedgerMissing, 1),
        (Self::PowerCut, 8),
        (Self::SlowDisk, 4),
        (Self::LibvirtDown, 8),
        (Self::StepsFail, 4),
        (Self::GuestCrash, 8),
        (Self::GuestShutdown, 2),
        (Self::GuestPanic, 1),
        (Self::Restore, 2),
    ];

    /// The kinds that hit histories of failover at random times and at the steps of a fence, with their relative frequency.
    pub(crate) const OF_FAILOVER: [(Self, u64); 26] = [
        (Self::LeaderCrash, 10),
        (Self::LeaderIsolated, 5),
        (Self::LeaderFrozen, 5),
        (Self::LeaderStranded, 3),
        (Self::AllControllersCrash, 2),
        (Self::Transfer, 6),
        (Self::LostAnswers, 5),
        (Self::SlowMember, 2),
        (Self::ClockStep, 4),
        (Self::Restore, 5),
        (Self::HostDisconnected, 4),
        (Self::UplinkCut, 3),
        (Self::DownlinkCut, 3),
        (Self::SlowNetwork, 3),
        (Self::DaemonKilled, 8),
        (Self::LedgerMissing, 1),
        (Self::LibvirtDown, 2),
        (Self::PowerCut, 4),
        (Self::HostFrozen, 3),
        (Self::KeeperKilled, 6),
        (Self::KeeperStalled, 8),
        (Self::PoolCut, 4),
        (Self::PoolHung, 2),
        (Self::PoolFails, 2),
        (Self::SecondPoolCut, 1),
        (Self::SlowPool, 10),
    ];

    /// Name in traces and tables.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::LeaderCrash => "leader crash",
            Self::LeaderIsolated => "leader isolated",
            Self::FollowerCrash => "follower crash",
            Self::AllControllersCrash => "all controllers crash",
            Self::Transfer => "leader transfer",
            Self::LostAnswers => "lost answers",
            Self::SlowMember => "slow member",
            Self::KeyMissing => "key missing",
            Self::ClockStep => "clock step",
            Self::HostDisconnected => "host disconnected",
            Self::UplinkCut => "uplink cut",
            Self::DownlinkCut => "downlink cut",
            Self::SlowNetwork => "slow network",
            Self::DaemonKilled => "daemon killed",
            Self::LedgerMissing => "ledger missing",
            Self::PowerCut => "power cut",
            Self::CapacityReduced => "capacity reduced",
            Self::SlowDisk => "slow disk",
            Self::MemoryShort => "memory short",
            Self::LibvirtDown => "libvirt down",
            Self::DomainsLost => "domains lost",
            Self::EventsLost => "events lost",
            Self::StepsFail => "steps fail",
            Self::GuestCrash => "guest crash",
            Self::GuestShutdown => "guest shutdown",
            Self::GuestPanic => "guest panic",
            Self::ShutdownIgnored => "shutdown ignored",
            Self::DuplicateHost => "duplicate host",
            Self::Restore => "restore",
            Self::ZombieController => "zombie controller",
            Self::PeerLinkCut => "peer link cut",
            Self::LeaderFrozen => "leader frozen",
            Self::LeaderStranded => "leader stranded",
            Self::HostFrozen => "host frozen",
            Self::KeeperKilled => "keeper killed",
            Self::KeeperStalled => "keeper stalled",
            Self::PoolCut => "pool cut",
            Self::PoolHung => "pool hung",
            Self::PoolFails => "pool fails",
            Self::SecondPoolCut => "second pool cut",
            Self::SlowPool => "slow pool",
            Self::CertificateExpired => "certificate expired",
            Self::Reinstalled => "reinstalled",
        }
    }

    /// Whether the cluster recovers from it without an operator.
    pub(crate) const fn heals_by_itself(self) -> bool {
        !matches!(
            self,
            Self::DuplicateHost | Self::Restore | Self::ZombieController | Self::LedgerMissing | Self::ClockStep
        )
    }

    /// Draws the duration of one fault.
    pub(crate) fn draw_duration(self, rng: &mut Rng) -> u64 {
        rng.within(self.duration_range())
    }

    /// Range of the duration.
    const fn duration_range(self) -> Range<u64> {
        match self {
            Self::LeaderCrash | Self::FollowerCrash | Self::HostFrozen => 200..8000,
            Self::LeaderIsolated | Self::SlowMember => 1000..9000,
            Self::AllControllersCrash => 500..30_000,
            Self::Transfer
            | Self::DaemonKilled
            | Self::GuestCrash
            | Self::GuestShutdown
            | Self::GuestPanic
            | Self::DomainsLost
            | Self::Restore => 1..2,
            Self::LostAnswers => 200..4000,
            Self::KeyMissing | Self::ClockStep | Self::EventsLost | Self::StepsFail | Self::ShutdownIgnored => {
                2000..20_000
            }
            Self::HostDisconnected | Self::UplinkCut | Self::DownlinkCut => 500..25_000,
            // Some are long enough for a source to give up.
            Self::PeerLinkCut => 500..35_000,
            Self::SlowNetwork | Self::SlowDisk | Self::MemoryShort => 2000..15_000,
            Self::LedgerMissing | Self::CapacityReduced | Self::DuplicateHost => 3000..25_000,
            // Some are long enough for an operator to confirm the host dead.
            Self::PowerCut => 1000..45_000,
            Self::LibvirtDown => 500..12_000,
            Self::ZombieController => 10_000..20_000,
            // Most are shorter than the shortest timeout of the watchdog.
            Self::KeeperKilled | Self::KeeperStalled => 50..3500,
            Self::LeaderFrozen
            | Self::LeaderStranded
            | Self::PoolCut
            | Self::PoolHung
            | Self::PoolFails
            | Self::SecondPoolCut
            | Self::CertificateExpired
            | Self::Reinstalled
            | Self::SlowPool => 1000..20_000,
        }
    }
}

/// Minimum number of events (client requests and faults) of a history.
pub(crate) const MIN_EVENTS: usize = 300;

/// Many of these are rejected; some twenty jobs remain.
const STORAGE_REQUESTS: usize = 120;
/// About half of these lead to a migration.
const MOBILITY_REQUESTS: usize = 24;

/// With [`Scope::Migrations`]: the number of VMs, and of the requests about VMs and about storage.
const SHORT_HISTORY_VMS: usize = 5;
const SHORT_HISTORY_REQUESTS: usize = 20;
const SHORT_HISTORY_STORAGE_REQUESTS: usize = 12;

impl Plan {
    /// Derives the history of a seed.
    pub(crate) fn new(seed: u64, scope: Scope) -> Self {
        if scope == Scope::Failover {
            return failover::plan(seed);
        }
        if scope == Scope::Site {
            return site::plan(seed);
        }
        let (mut rng, is_short) = (Rng::new(seed), scope == Scope::Migrations);
        let faults_end_at = rng.within(if is_short { 25_000..45_000 } else { 50_000..90_000 });
        let mut faults = Vec::new();
        // In 4 % of the histories, two hosts with the same name start together.
        if rng.chance(4) {
            faults.push(Fault {
                starts_at: 0,
                duration: 20_000,
                kind: FaultKind::DuplicateHost,
                target_selector: rng.next_u64(),
                aim: None,
            });
        }
        // In 6 % of the histories, the first leader does not receive the result of the first entry.
        if rng.chance(6) {
            faults.push(Fault {
                starts_at: 0,
                duration: 3000,
                kind: FaultKind::LostAnswers,
                target_selector: 0,
                aim: None,
            });
        }
        // One history in four begins with a fault, before the cluster has an ID and knows any host.
        let mut at = if rng.chance(25) { rng.within(0..1500) } else { rng.within(4000..12_000) };
        while at < faults_end_at - 2000 {
            let kind = rng.pick_weighted(&FaultKind::ALL);
            let duration = rng.within(kind.duration_range()).min(faults_end_at - at);
            faults.push(Fault { starts_at: at, duration, kind, target_selector: rng.next_u64(), aim: None });
            // A short history gets most of its faults from its migrations.
            at += rng.within(if is_short { 3000..20_000 } else { 300..9000 });
        }
        // In most histories with a restore, an old controller is started again later.
        let restored = faults.iter().find(|fault| fault.kind == FaultKind::Restore).map(|fault| fault.starts_at);
        if let Some(restored) = restored.filter(|restored| restored + 32_000 < faults_end_at)
            && rng.chance(70)
        {
            let (kind, target_selector) = (FaultKind::ZombieController, rng.next_u64());
            let at = rng.within(restored + 12_000..faults_end_at - 15_000);
            faults.push(Fault {
                starts_at: at,
                duration: rng.within(kind.duration_range()).min(faults_end_at - at),
                kind,
                target_selector,
                aim: None,
            });
        }
        faults.sort_by_key(|fault| fault.starts_at);
        let operations = if is_short { SHORT_HISTORY_REQUESTS } else { MIN_EVENTS + rng.index(60) };
        let mut operations: Vec<_> = (0..operations).map(|_| rng.within(50..faults_end_at)).collect();
        // Some requests come before the cluster has its ID.
        operations.extend((0..3).map(|_| rng.within(2..40)));
        operations.sort_unstable();
        let network = rng.try_pick(&[(1, 3), (1, 10), (5, 30), (1, 60)]).copied().expect("the list is not empty");
        let commit = rng.try_pick(&[(1, 8), (5, 30), (5, 120)]).copied().expect("the list is not empty");
        let disk = rng.try_pick(&[(1, 5), (2, 20), (5, 100)]).copied().expect("the list is not empty");
        let mut side_rng = Rng::for_purpose(seed, 1);
        let mut draw_times = |count| (0..count).map(|_| side_rng.within(2000..faults_end_at)).collect();
        let storage_request_times =
            draw_times(if is_short { SHORT_HISTORY_STORAGE_REQUESTS } else { STORAGE_REQUESTS });
        let mobility_request_times = if scope == Scope::Vms { Vec::new() } else { draw_times(MOBILITY_REQUESTS) };
        Self {
            hosts: if is_short { 3 } else { 3 + rng.index(3) },
            vms: if is_short { SHORT_HISTORY_VMS } else { 20 + rng.index(10) },
            network_latency: network.0..network.1,
            commit_latency: commit.0..commit.1,
            disk_latency: disk.0..disk.1,
            request_times: operations,
            storage_request_times,
            mobility_request_times,
            faults,
            faults_end_at,
            failover: None,
            rng: rng.fork(),
            side_rng,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn histories_have_enough_events_and_faults() {
        for seed in 0..500 {
            let plan = Plan::new(seed, Scope::Everything);
            assert!(plan.hosts >= 3 && plan.vms >= 20);
            assert!(plan.request_times.len() + plan.faults.len() >= MIN_EVENTS);
            let kinds: BTreeSet<_> = plan.faults.iter().map(|fault| fault.kind).collect();
            assert!(plan.faults.len() >= 4 && kinds.len() >= 2, "seed {seed}: {:?}", plan.faults);
        }
    }
}
