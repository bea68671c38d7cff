//! Chooses, injects and ends faults.
//!
//! Each round injects every kind of fault once, in random order, so that a long run covers all of them. Between two
//! faults the cluster is healthy for a while; a change of the leader during this time is an error.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use berth_linearizability::Timestamp;
use berth_proto::v1;
use berth_rng::Rng;

use super::Plan;
use super::cluster::{Cluster, RECOVERY_TIMEOUT};
use super::leaders::{LeaderMonitor, timestamp_since};
use crate::request;

/// A kind of fault.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum FaultKind {
    /// The leader is killed with SIGKILL, and restarted.
    KillLeader,
    /// A member is paused with SIGSTOP, and resumed.
    PauseMember,
    /// Members cannot reach each other.
    Partition,
    /// Packets between members are lost in one direction.
    OneWayPartition,
    /// Each fsync of a member is slow.
    SlowDisk,
    /// A member's disk is full for some time.
    FullDisk,
    /// A member's clock jumps, and jumps back.
    ClockStep,
    /// All members are stopped and restarted, one after the other.
    RollingRestart,
}

impl FaultKind {
    pub const ALL: [Self; 8] = [
        Self::KillLeader,
        Self::PauseMember,
        Self::Partition,
        Self::OneWayPartition,
        Self::SlowDisk,
        Self::FullDisk,
        Self::ClockStep,
        Self::RollingRestart,
    ];
}

impl FromStr for FaultKind {
    type Err = String;

    /// Parses the displayed name; hyphens may replace spaces.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let expected = text.replace('-', " ");
        let names = Self::ALL.map(|kind| (kind, kind.to_string().replace('-', " ")));
        let found = names.iter().find(|(_, name)| *name == expected);
        found.map(|(kind, _)| *kind).ok_or_else(|| {
            let known = names.map(|(_, name)| name.replace(' ', "-"));
            format!("unknown fault; the faults are {}", known.join(", "))
        })
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::KillLeader => "leader killed",
            Self::PauseMember => "frozen",
            Self::Partition => "partition",
            Self::OneWayPartition => "one-way partition",
            Self::SlowDisk => "slow disk",
            Self::FullDisk => "full disk",
            Self::ClockStep => "clock step",
            Self::RollingRestart => "rolling restart",
        })
    }
}

/// A fault that was injected, until the cluster had recovered.
#[derive(Clone, Debug)]
pub(super) struct FaultWindow {
    pub(super) kind: FaultKind,
    /// Details, such as the affected member.
    pub(super) details: String,
    pub(super) started_at: Timestamp,
    /// When the fault was removed.
    pub(super) ended_at: Timestamp,
    /// When the cluster had recovered.
    pub(super) recovered_at: Timestamp,
    /// Why the fault had no effect, if it had none.
    pub(super) no_effect_reason: Option<String>,
    /// What the test had to do because the cluster did not recover by itself.
    pub(super) manual_recovery: Option<String>,
}

/// Milliseconds without a fault before the next one.
const MS_BETWEEN_FAULTS: std::ops::Range<u64> = 2500..4500;
/// How long a member may take to notice that its disk is full.
const FULL_DISK_DETECTION_TIMEOUT: Duration = Duration::from_secs(90);
/// How much longer than planned a fault may last while no operation is answered. Several elections fit into it.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// Injects faults until the time is over, enough operations have completed, and every kind was injected.
pub(super) async fn run(
    cluster: &Arc<Cluster>,
    plan: &Plan,
    leaders: &LeaderMonitor,
    started_at: Instant,
    completed: impl Fn() -> usize + Sync,
) -> Vec<FaultWindow> {
    let mut rng = Rng::for_purpose(plan.seed, u64::MAX);
    let mut windows: Vec<FaultWindow> = Vec::new();
    let mut round: Vec<FaultKind> = Vec::new();
    let from = Instant::now();
    loop {
        tokio::time::sleep(Duration::from_millis(rng.within(MS_BETWEEN_FAULTS))).await;
        let every_kind = plan.kinds.iter().all(|kind| windows.iter().any(|window| window.kind == *kind));
        let (took, done) = (from.elapsed(), completed());
        let enough = took >= plan.duration && done >= plan.min_operations;
        if every_kind && (enough || took >= plan.duration * 2) {
            return windows;
        }
        if round.is_empty() {
            round.clone_from(&plan.kinds);
            rng.shuffle(&mut round);
        }
        let kind = round.pop().expect("a plan has at least one kind of fault");
        let is_first_of_kind = windows.iter().all(|window| window.kind != kind);
        let mut nemesis =
            Nemesis { cluster, rng: &mut rng, leaders, started_at, completed: &completed, is_first_of_kind };
        let mut window = nemesis.inject(kind).await;
        cluster.wait_until_recovered().await;
        window.recovered_at = timestamp_since(started_at);
        print_window(&window, done);
        windows.push(window);
    }
}

fn print_window(window: &FaultWindow, done: usize) {
    let seconds = |from: Timestamp, to: Timestamp| Duration::from_nanos(to.saturating_sub(from)).as_secs_f32();
    let FaultWindow {
        kind,
        details: what,
        started_at,
        ended_at: ended,
        recovered_at: healed,
        no_effect_reason: missed,
        manual_recovery: helped,
    } = window;
    let (lasted, healing) = (seconds(*started_at, *ended), seconds(*ended, *healed));
    println!(
        "{:>6.1} s  {kind:<17}  {what}; lasted {lasted:.1} s, recovered after {healing:.1} s; {done} operations before it{}{}",
        seconds(0, *started_at),
        missed.as_ref().map_or_default(|reason| format!("; NO EFFECT: {reason}")),
        helped.as_ref().map_or_default(|how| format!("; MANUAL RECOVERY: {how}")),
    );
}

struct Nemesis<'a> {
    cluster: &'a Arc<Cluster>,
    rng: &'a mut Rng,
    leaders: &'a LeaderMonitor,
    started_at: Instant,
    /// Number of operations with a response so far.
    completed: &'a (dyn Fn() -> usize + Sync),
    is_first_of_kind: bool,
}

impl Nemesis<'_> {
    /// The last known leader, or a random member if none is known.
    fn known_leader_or_random(&mut self) -> String {
        let place = *self.leaders.current_leader().borrow();
        let place = place.unwrap_or_else(|| self.rng.index(self.cluster.members().len()));
        self.cluster.members()[place].clone()
    }

    /// A random member. Usually the leader, because most faults have the greatest effect there.
    fn victim(&mut self) -> String {
        if self.rng.chance(60) { self.known_leader_or_random() } else { self.rng.pick(self.cluster.members()).clone() }
    }

    fn others(&self, member: &str) -> Vec<String> {
        self.cluster.members().iter().filter(|other| *other != member).cloned().collect()
    }

    fn describe(&self, member: &str) -> String {
        let leads = self.leaders.current_leader().borrow().is_some_and(|place| self.cluster.members()[place] == member);
        format!("{member}{}", if leads { ", the leader" } else { "" })
    }

    async fn sleep_random_ms(&mut self, range: std::ops::Range<u64>) {
        tokio::time::sleep(Duration::from_millis(self.rng.within(range))).await;
    }

    /// Lets a fault last for a random time, which may be shorter than an election. The check needs an answered operation during each
    /// kind of fault, so the first of its kind lasts until there is one.
    async fn keep_fault_ms(&mut self, range: std::ops::Range<u64>) {
        self.sleep_random_ms(range).await;
        let (before, deadline) = ((self.completed)(), Instant::now() + ANSWER_TIMEOUT);
        while self.is_first_of_kind && (self.completed)() == before && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Runs blocking work on another thread.
    async fn run_blocking(&self, act: impl FnOnce(&Cluster) + Send + 'static) {
        let cluster = Arc::clone(self.cluster);
        let done = tokio::task::spawn_blocking(move || act(&cluster)).await;
        if let Err(error) = done {
            std::panic::resume_unwind(error.into_panic());
        }
    }

    async fn inject(&mut self, kind: FaultKind) -> FaultWindow {
        let started_at = timestamp_since(self.started_at);
        let mut missed = None;
        let mut helped = None;
        let what = match kind {
            FaultKind::KillLeader => self.kill_leader().await,
            FaultKind::PauseMember => self.pause_member().await,
            FaultKind::Partition => self.partition().await,
            FaultKind::OneWayPartition => self.one_way_partition().await,
            FaultKind::SlowDisk => {
                missed = (!self.cluster.supports_fsync_delay())
                    .then(|| "this build of the controllers cannot delay fsync".to_owned());
                self.slow_disk().await
            }
            FaultKind::FullDisk => {
                let outcome = self.full_disk().await;
                (missed, helped) = (outcome.no_effect_reason, outcome.manual_recovery);
                outcome.details
            }
            FaultKind::ClockStep => {
                let (what, reason) = self.step_clock().await;
                missed = reason;
                what
            }
            FaultKind::RollingRestart => self.rolling_restart().await,
        };
        let ended = timestamp_since(self.started_at);
        FaultWindow {
            kind,
            details: what,
            started_at,
            ended_at: ended,
            recovered_at: ended,
            no_effect_reason: missed,
            manual_recovery: helped,
        }
    }

    async fn kill_leader(&mut self) -> String {
        let leader = self.known_leader_or_random();
        let what = self.describe(&leader);
        let killed = leader.clone();
        self.run_blocking(move |cluster| cluster.kill(&killed)).await;
        self.keep_fault_ms(1500..4000).await;
        self.run_blocking(move |cluster| cluster.start(&leader)).await;
        what
    }

    async fn pause_member(&mut self) -> String {
        let member = self.victim();
        let what = self.describe(&member);
        self.cluster.pause(&member);
        self.keep_fault_ms(2000..6000).await;
        self.cluster.resume(&member);
        what
    }

    async fn partition(&mut self) -> String {
        let member = self.victim();
        let mut others = self.others(&member);
        let whole = self.rng.chance(70);
        if !whole {
            // Cut only one link; the third member reaches both.
            others.remove(self.rng.index(others.len()));
        }
        let what = format!("{} from {}", self.describe(&member), others.join(" and "));
        self.block_packets(&member, &others, [true, true]).await;
        self.keep_fault_ms(3000..6500).await;
        self.run_blocking(Cluster::unblock_packets).await;
        what
    }

    async fn one_way_partition(&mut self) -> String {
        let member = self.victim();
        let others = self.others(&member);
        let can_send = self.rng.chance(50);
        let how = if can_send { "can send but not receive" } else { "can receive but not send" };
        let what = format!("{} {how}", self.describe(&member));
        self.block_packets(&member, &others, [!can_send, can_send]).await;
        self.keep_fault_ms(3000..6500).await;
        self.run_blocking(Cluster::unblock_packets).await;
        what
    }

    /// Blocks packets from a member to others, packets from others to it, or both.
    async fn block_packets(&self, member: &str, others: &[String], [sent, received]: [bool; 2]) {
        let (member, others) = (member.to_owned(), others.to_owned());
        self.run_blocking(move |cluster| {
            for other in &others {
                if sent {
                    cluster.block_packets(&member, other);
                }
                if received {
                    cluster.block_packets(other, &member);
                }
            }
        })
        .await;
    }

    async fn slow_disk(&mut self) -> String {
        let member = self.victim();
        let delay = Duration::from_millis(*self.rng.pick(&[50, 200, 500, 1000]));
        let what = format!("{}, each fsync delayed by {} ms", self.describe(&member), delay.as_millis());
        self.cluster.set_fsync_delay(&member, delay);
        self.keep_fault_ms(3000..6500).await;
        self.cluster.set_fsync_delay(&member, Duration::ZERO);
        what
    }

    async fn full_disk(&mut self) -> FullDiskOutcome {
        let member = self.victim();
        let mut what = format!("{}, {} MB in use", self.describe(&member), self.cluster.used_disk_mb(&member));
        let filled = member.clone();
        self.run_blocking(move |cluster| cluster.fill_disk(&filled)).await;
        let noticed = self.wait_for_disk_error(&member).await;
        self.keep_fault_ms(1500..3000).await;
        let emptied = member.clone();
        self.run_blocking(move |cluster| cluster.remove_ballast(&emptied)).await;
        let missed = match noticed {
            Some((said, after)) => {
                what = format!("{what}; noticed after {:.1} s: it {said}", after.as_secs_f32());
                None
            }
            None => Some(format!("not noticed within {} s", FULL_DISK_DETECTION_TIMEOUT.as_secs())),
        };
        let mut helped = None;
        if !self.cluster.wait_until_healthy(&member, RECOVERY_TIMEOUT).await {
            let was = if self.cluster.is_running(&member) { "did not recover" } else { "had ended" };
            helped = Some(format!("{member} {was} and was restarted"));
            let again = member.clone();
            self.run_blocking(move |cluster| {
                if cluster.is_running(&again) {
                    cluster.kill(&again);
                }
                cluster.start(&again);
            })
            .await;
        }
        FullDiskOutcome { details: what, no_effect_reason: missed, manual_recovery: helped }
    }

    /// Waits until a member stops or reports an error because of its full disk; returns what it did and after which
    /// time.
    ///
    /// A member allocates disk space in advance, so small writes would not fail for a long time. Therefore this creates
    /// some large VMs.
    async fn wait_for_disk_error(&mut self, member: &str) -> Option<(String, Duration)> {
        let from = Instant::now();
        let apis = self.cluster.connect_to_members(Duration::from_secs(2));
        let mut made = Vec::new();
        let mut noticed = None;
        while from.elapsed() < FULL_DISK_DETECTION_TIMEOUT {
            if !self.cluster.is_running(member) {
                noticed = Some(("ended".to_owned(), from.elapsed()));
                break;
            }
            if let Ok(output) = self.cluster.last_error(member).await
                && !output.is_empty()
            {
                noticed = Some((format!("reported {output:?}"), from.elapsed()));
                break;
            }
            let name = format!("large-{}", request::new_id());
            // Any member will do; a single one may have no leader or no disk space.
            let _ = self.rng.pick(&apis).send(large_vm_request(&name)).await;
            made.push(name);
        }
        for name in made {
            // Errors are expected: some VMs were not created, and some members may be unavailable.
            let _ = self.rng.pick(&apis).send(request::delete_vm(&name)).await;
        }
        noticed
    }

    async fn step_clock(&mut self) -> (String, Option<String>) {
        let member = self.victim();
        // Certificates are valid from five minutes before they were issued. With a clock further in the past, none
        // would be valid, which is correct and not an error of the log.
        let ahead = match self.rng.index(4) {
            0 => -i64::try_from(self.rng.within(1..240)).expect("the number is small"),
            1 => i64::try_from(self.rng.within(1..60)).expect("the number is small"),
            2 => i64::try_from(self.rng.within(60..7200)).expect("the number is small"),
            _ => -1,
        };
        let what = format!("{} by {ahead:+} s and back", self.describe(&member));
        let missed =
            (!self.cluster.has_adjustable_clock(&member)).then(|| "it does not use the adjustable clock".to_owned());
        self.cluster.set_clock(&member, ahead);
        self.keep_fault_ms(4000..7000).await;
        self.cluster.set_clock(&member, 0);
        // The library reads the file once a second.
        self.sleep_random_ms(1200..1500).await;
        (what, missed)
    }

    async fn rolling_restart(&mut self) -> String {
        let mut members = self.cluster.members().to_vec();
        self.rng.shuffle(&mut members);
        for member in &members {
            let restarted = member.clone();
            self.run_blocking(move |cluster| {
                cluster.stop(&restarted);
                cluster.start(&restarted);
            })
            .await;
            // Like an operator, restart the next member only when this one has recovered.
            let back = self.cluster.wait_until_healthy(member, RECOVERY_TIMEOUT).await;
            assert!(back, "{member} did not recover from a restart");
        }
        members.join(", ")
    }
}

/// A halted VM with a large user data document.
fn large_vm_request(name: &str) -> v1::CreateVmRequest {
    let mut request = request::create_vm(name);
    let spec = request.spec.as_mut().expect("a VM request has a spec");
    spec.run_strategy = v1::RunStrategy::Halted.into();
    spec.user_data = Some(vec![b'#'; 200 << 10]);
    request
}

struct FullDiskOutcome {
    details: String,
    no_effect_reason: Option<String>,
    manual_recovery: Option<String>,
}
