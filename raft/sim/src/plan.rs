//! The plan of a simulation: cluster, clients and faults. A pure function of the seed.

use std::ops::Range;

use berth_rng::Rng;

/// The plan of one simulated cluster. Times are in milliseconds of simulated time.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    pub(crate) member_count: u64,
    pub(crate) client_count: u64,
    pub(crate) key_count: u8,
    /// Pause of a client between two requests.
    pub(crate) think_time: Range<u64>,
    /// One-way latency between two hosts.
    pub(crate) network_latency: Range<u64>,
    /// Time from a write to the end of its barrier, in microseconds.
    pub(crate) disk_latency: Range<u64>,
    pub(crate) entries_between_snapshots: u64,
    pub(crate) log_entries_kept: u64,
    pub(crate) faults: Vec<Fault>,
    /// Time at which all faults are removed.
    pub(crate) faults_end_at: u64,
    /// Time at which the clients stop.
    pub(crate) clients_stop_at: u64,
    /// Random numbers for decisions during the run.
    pub(crate) rng: Rng,
}

/// A fault to inject.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Fault {
    pub(crate) starts_at: u64,
    pub(crate) duration_ms: u64,
    pub(crate) kind: FaultKind,
    pub(crate) target: Target,
}

/// The member that a fault affects.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Target {
    /// The current leader, or the first member if there is none.
    Leader,
    /// The follower with this position in the member list.
    Follower(u64),
}

/// The kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FaultKind {
    /// One member loses power, preferably while it has unsynced data, and restarts.
    Crash,
    /// All members lose power at the same time.
    Blackout,
    /// One member is shut down cleanly and restarted.
    Restart,
    /// One member is disconnected from all others.
    Isolate,
    /// One follower is disconnected so long that it needs a snapshot to catch up.
    IsolateUntilSnapshot,
    /// Two members are disconnected from each other, but not from the rest.
    PartitionPair,
    /// One member receives messages, but its own are lost.
    DropOutgoing,
    /// One member sends messages, but receives none.
    DropIncoming,
    /// Messages between two members are held back and later delivered all at once.
    HoldMessages,
    /// Messages between two members are delayed.
    Delay,
    /// Links drop some messages.
    Loss,
    /// One member's disk is slow.
    SlowDisk,
    /// The disk of one member fails, and the member must be restarted.
    BrokenDisk,
    /// The leader transfers its leadership.
    Transfer,
    /// A member is added and becomes a voter.
    Grow,
    /// A member is removed.
    Shrink,
    /// A member dies permanently, and a new one replaces it.
    Replace,
    /// A newly elected leader is disconnected, and the other members of its majority lose power: a member that has lost
    /// its vote can then vote twice in one term.
    CrashVotersAfterElection,
}

impl FaultKind {
    /// All kinds with their relative frequency.
    const ALL: [(Self, u64); 18] = [
        (Self::Crash, 18),
        (Self::Blackout, 6),
        (Self::Restart, 6),
        (Self::Isolate, 12),
        (Self::IsolateUntilSnapshot, 6),
        (Self::PartitionPair, 6),
        (Self::DropOutgoing, 5),
        (Self::DropIncoming, 5),
        (Self::HoldMessages, 5),
        (Self::Delay, 5),
        (Self::Loss, 5),
        (Self::SlowDisk, 5),
        (Self::BrokenDisk, 4),
        (Self::Transfer, 6),
        (Self::CrashVotersAfterElection, 6),
        (Self::Grow, 8),
        (Self::Shrink, 8),
        (Self::Replace, 5),
    ];

    /// Name in traces and totals.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Crash => "crash",
            Self::Blackout => "blackout",
            Self::Restart => "restart",
            Self::Isolate => "isolate",
            Self::IsolateUntilSnapshot => "lag",
            Self::PartitionPair => "split",
            Self::DropOutgoing => "mute",
            Self::DropIncoming => "deaf",
            Self::HoldMessages => "hold",
            Self::Delay => "delay",
            Self::Loss => "loss",
            Self::SlowDisk => "slow disk",
            Self::BrokenDisk => "broken disk",
            Self::Transfer => "transfer",
            Self::CrashVotersAfterElection => "succession",
            Self::Grow => "grow",
            Self::Shrink => "shrink",
            Self::Replace => "replace",
        }
    }

    /// Range of the duration in milliseconds.
    pub(crate) fn duration_range(self) -> Range<u64> {
        match self {
            Self::Crash => 20..2000,
            Self::Blackout | Self::Restart => 20..1000,
            Self::Isolate | Self::PartitionPair | Self::DropOutgoing | Self::DropIncoming => 300..3000,
            Self::IsolateUntilSnapshot => 2500..4500,
            Self::HoldMessages => 200..2500,
            Self::Delay | Self::Loss | Self::SlowDisk => 500..3000,
            Self::BrokenDisk => 200..2000,
            Self::Transfer | Self::Grow => 1..2,
            Self::Shrink | Self::Replace => 1..2000,
            Self::CrashVotersAfterElection => 2000..4000,
        }
    }
}

/// What must have occurred in a long enough run: all kinds of faults, and two of their effects.
pub(crate) fn expected_faults() -> impl Iterator<Item = &'static str> {
    let provoked = ["lost unsynced", "snapshot installed"];
    FaultKind::ALL.into_iter().map(|(kind, _)| kind.name()).chain(provoked)
}

impl Plan {
    /// Creates the plan of a seed.
    pub(crate) fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let heal = 8000;
        let mut faults = Vec::new();
        let mut at = rng.within(1000..1600);
        while at < heal - 1000 {
            let kind = random_fault_kind(&mut rng);
            let target = if rng.chance(45) { Target::Leader } else { Target::Follower(rng.within(0..4)) };
            faults.push(Fault { starts_at: at, duration_ms: rng.within(kind.duration_range()), kind, target });
            at += rng.within(50..1200);
        }
        let network = *rng.pick(&[(1, 3), (1, 10), (5, 20), (1, 40)]);
        let disk = *rng.pick(&[(100, 1000), (1000, 5000), (1000, 20_000), (5000, 40_000)]);
        let entries_between = rng.within(15..80);
        Self {
            member_count: if rng.chance(25) { 5 } else { 3 },
            client_count: rng.within(3..7),
            key_count: if rng.chance(50) { 1 } else { 3 },
            think_time: 5..rng.within(20..100),
            network_latency: network.0..network.1,
            disk_latency: disk.0..disk.1,
            entries_between_snapshots: entries_between,
            log_entries_kept: rng.within(0..entries_between),
            faults,
            faults_end_at: heal,
            clients_stop_at: heal + 1000,
            rng: rng.fork(),
        }
    }
}

fn random_fault_kind(rng: &mut Rng) -> FaultKind {
    let mut left = rng.within(0..FaultKind::ALL.iter().map(|(_, weight)| weight).sum());
    for (kind, weight) in FaultKind::ALL {
        if left < weight {
            return kind;
        }
        left -= weight;
    }
    FaultKind::Crash
}
