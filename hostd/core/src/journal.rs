//! What the host remembers about one VM across restarts of its daemon: how its runs began and ended.
//!
//! The journal is derived from scans and results of steps; it never causes a step by itself. A crash is counted once,
//! because the journal knows that the domain was running before, even if the daemon was down in between.

use berth_model::vm::{DomainState, RunEnd, RunHistory, StopReason};
use berth_model::{Epoch, Millis, Stamp, Timestamp};

use crate::backend::ObservedDomain;
use crate::clock::{BootTime, Now};

/// Delay before the first repeated start.
const INITIAL_BACKOFF: Millis = Millis::seconds(1);
/// Longest delay: short enough that a VM recovers soon after someone has fixed the cause.
const MAX_BACKOFF: Millis = Millis::seconds(300);
/// After a run of this length, earlier failures are forgotten.
const FAILURE_RESET_UPTIME: Millis = Millis::seconds(600);

/// State of the domain when it was last seen.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum RunState {
    /// It was never seen running.
    #[default]
    Never,
    /// It was running or paused.
    Running {
        /// Wall clock, for display.
        since: Timestamp,
        /// Boot clock of the current boot; `None` if unknown.
        since_boot_time: Option<BootTime>,
    },
    Stopped {
        reason: StopReason,
        /// Wall clock, for display.
        since: Timestamp,
    },
}

/// What is remembered about one VM.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VmJournal {
    /// Restart count of the last run that was started.
    pub last_restart_count: u64,
    /// Count of the last executed resume request.
    pub last_resume_count: u64,
    /// Count of the last executed reset request.
    pub last_reset_count: u64,
    /// Whether any run may have begun.
    pub may_have_run: bool,
    /// Consecutive starts that failed or ended in a crash.
    pub failures: u32,
    /// No start before this time.
    pub next_try: Option<BootTime>,
    pub run_state: RunState,
    /// End of the last finished run; kept while the next one lasts.
    pub last_end: Option<RunEnd>,
    /// Stamp of the `Absent` entry for which the VM was found gone.
    pub gone_stamp: Option<Stamp>,
    /// The epoch with which an aborted migration has returned the VM. Its domain has an older one, but the same resources.
    pub returned_epoch: Option<Epoch>,
}

/// Delay after `failures` consecutive failures: one second, doubled each time, at most five minutes.
pub fn backoff(failures: u32) -> Millis {
    let doublings = failures.saturating_sub(1).min(20);
    Millis((INITIAL_BACKOFF.0 << doublings).min(MAX_BACKOFF.0))
}

impl VmJournal {
    /// Processes a scan. `was_requested` tells whether this host itself was stopping the domain.
    #[must_use]
    pub fn after_scan(mut self, observed: Option<&ObservedDomain>, was_requested: bool, now: Now) -> Self {
        let ended = match observed {
            Some(ObservedDomain { state: DomainState::Stopped(reason), .. }) => *reason,
            Some(ObservedDomain { state: DomainState::Panicked, .. }) => StopReason::Panicked,
            None => StopReason::Unknown,
            Some(domain) => {
                let fresh = RunState::Running {
                    since: domain.state_since.unwrap_or(now.wall),
                    since_boot_time: Some(now.boot),
                };
                match &mut self.run_state {
                    RunState::Running { since_boot_time: from, .. } => {
                        from.get_or_insert(now.boot);
                    }
                    RunState::Never | RunState::Stopped { .. } => self.run_state = fresh,
                }
                self.last_restart_count = self.last_restart_count.max(domain.metadata.restart_count);
                self.may_have_run = true;
                self.next_try = None;
                self.gone_stamp = None;
                self.reset_after_long_run(now);
                return self;
            }
        };
        if let Some(domain) = observed {
            self.gone_stamp = None;
            self.record_missed_run(domain, ended);
            // A definition without a remembered run may have run.
            self.may_have_run |= matches!(self.run_state, RunState::Never);
        }
        if matches!(self.run_state, RunState::Running { .. }) {
            self.reset_after_long_run(now);
            let reason = if was_requested && ended != StopReason::Panicked { StopReason::Asked } else { ended };
            let since = observed.and_then(|domain| domain.state_since).unwrap_or(now.wall);
            self.run_state = RunState::Stopped { reason, since };
            self.last_end = Some(RunEnd { reason, at: since });
            match reason {
                StopReason::Crashed | StopReason::Panicked => self.record_failure(now),
                // A guest that shuts down right after every boot must not keep the host busy.
                StopReason::GuestShutdown => self.next_try = Some(now.boot.plus(INITIAL_BACKOFF)),
                StopReason::NeverStarted | StopReason::Asked | StopReason::StartFailed | StopReason::Unknown => {}
            }
        }
        self
    }

    /// Records a run that no scan showed, if the domain proves it.
    fn record_missed_run(&mut self, domain: &ObservedDomain, ended: StopReason) {
        // An older copy of the ledger may lack the start that succeeded after these failures.
        let knows_only_failures = !self.may_have_run && matches!(self.run_state, RunState::Stopped { .. });
        let ran = match ended {
            StopReason::GuestShutdown | StopReason::Crashed | StopReason::Panicked => true,
            // A failed start leaves a definition too, but not a verified one.
            StopReason::NeverStarted | StopReason::Asked | StopReason::StartFailed | StopReason::Unknown => {
                knows_only_failures && domain.is_verified
            }
        };
        let is_changed = match self.run_state {
            RunState::Never => true,
            RunState::Running { .. } => false,
            // This is a new run of which only the end was seen. The end of the earlier run is already known.
            RunState::Stopped { reason, .. } => {
                knows_only_failures
                    || domain.metadata.restart_count > self.last_restart_count
                    || (ended == StopReason::Panicked && reason != ended)
            }
        };
        if ran {
            self.last_restart_count = self.last_restart_count.max(domain.metadata.restart_count);
        }
        if ran && is_changed {
            self.may_have_run = true;
            self.run_state = RunState::Running { since: domain.state_since.unwrap_or_default(), since_boot_time: None };
        }
    }

    pub const fn run_history(&self) -> RunHistory {
        let ended = match self.run_state {
            RunState::Never | RunState::Running { .. } => None,
            RunState::Stopped { reason, .. } => Some(reason),
        };
        RunHistory { last_started_run: self.last_restart_count, has_started: self.may_have_run, stop_reason: ended }
    }

    /// Call this after a successful start.
    #[must_use]
    pub fn after_start(mut self, restart_count: u64, now: Now) -> Self {
        self.run_state = RunState::Running { since: now.wall, since_boot_time: Some(now.boot) };
        self.may_have_run = true;
        self.last_restart_count = self.last_restart_count.max(restart_count);
        self.next_try = None;
        self.returned_epoch = None;
        self
    }

    /// Call this when a guest that has run `since` then on another host has continued here, or was lost in the attempt.
    #[must_use]
    pub fn after_arrival(mut self, since: Timestamp, observed: Option<&ObservedDomain>, now: Now) -> Self {
        self.run_state = RunState::Running { since, since_boot_time: Some(now.boot) };
        self.may_have_run = true;
        let has_continued = |domain: &ObservedDomain| {
            domain.state.is_active() || domain.state == DomainState::Stopped(StopReason::GuestShutdown)
        };
        if observed.is_some_and(has_continued) {
            return self.after_scan(observed, false, now);
        }
        self.run_state = RunState::Stopped { reason: StopReason::Crashed, since: now.wall };
        self.last_end = Some(RunEnd { reason: StopReason::Crashed, at: now.wall });
        self
    }

    /// Call this after a failed start or preparation.
    #[must_use]
    pub fn after_failed_start(mut self, now: Now) -> Self {
        self.record_failure(now);
        self.run_state = RunState::Stopped { reason: StopReason::StartFailed, since: now.wall };
        self
    }

    /// Call this before the start of a VM that runs at most once.
    #[must_use]
    pub fn before_single_run_start(mut self) -> Self {
        self.may_have_run = true;
        if matches!(self.run_state, RunState::Stopped { reason: StopReason::StartFailed, .. }) {
            // The result of this attempt may never be known, so the earlier failure must not stay as the last state.
            self.run_state = RunState::Never;
        }
        self
    }

    /// Call this when such a start did certainly not happen.
    #[must_use]
    pub fn after_cancelled_start(mut self, now: Now) -> Self {
        self.may_have_run = false;
        if matches!(self.run_state, RunState::Never) {
            self.run_state = RunState::Stopped { reason: StopReason::StartFailed, since: now.wall };
        }
        self
    }

    /// Call this after a new request (start, restart, other placement): earlier failures must not delay it.
    #[must_use]
    pub fn reset_failures(mut self) -> Self {
        self.failures = 0;
        self.next_try = None;
        self
    }

    /// Call this after a reboot of the machine: nothing runs, and times of the previous boot clock are invalid.
    #[must_use]
    pub fn after_reboot(mut self, now: Now) -> Self {
        self.next_try = None;
        if matches!(self.run_state, RunState::Running { .. }) {
            self.run_state = RunState::Stopped { reason: StopReason::Unknown, since: now.wall };
            self.last_end = Some(RunEnd { reason: StopReason::Unknown, at: now.wall });
        }
        self
    }

    fn record_failure(&mut self, now: Now) {
        self.failures = self.failures.saturating_add(1);
        self.next_try = Some(now.boot.plus(backoff(self.failures)));
    }

    fn reset_after_long_run(&mut self, now: Now) {
        if let RunState::Running { since_boot_time: Some(from), .. } = self.run_state
            && now.boot.since(from) >= FAILURE_RESET_UPTIME
        {
            self.failures = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use berth_model::vm::Accelerator;

    use super::*;
    use crate::step::DomainMetadata;

    fn now_at_seconds(seconds: u64) -> Now {
        Now { boot: BootTime::from_millis(seconds * 1000), wall: Timestamp::from_millis(1_000_000 + seconds * 1000) }
    }

    fn observed_domain(state: DomainState) -> ObservedDomain {
        ObservedDomain {
            metadata: DomainMetadata {
                cluster: "lab".parse().unwrap(),
                vm: "vm1".parse().unwrap(),
                project: "default".parse().unwrap(),
                name: "web".parse().unwrap(),
                stamp: Stamp::default(),
                restart_count: 3,
                boot_file: None,
            },
            state,
            accelerator: Accelerator::Tcg,
            state_since: None,
            cpus: 1,
            memory: berth_model::Bytes::mib(64),
            affinity: None,
            pinned_threads: berth_model::host::ThreadSet::default(),
            cds: Vec::new(),
            devices: vec![],
            is_verified: true,
            is_held_by_migration: false,
            tap_indexes: [].into(),
            departure: None,
            cancelled_migrations: Vec::new(),
            degraded: vec![],
            machine: None,
            has_old_qemu: false,
            qemu: crate::backend::QemuState::Answers,
            live_settings: crate::device::LiveSettings::default(),
        }
    }

    #[test]
    fn backoff_doubles_from_one_second_to_five_minutes() {
        let pauses: Vec<_> = [1, 2, 3, 8, 9, 10, 1000].into_iter().map(|failures| backoff(failures).0 / 1000).collect();
        assert_eq!(pauses, [1, 2, 4, 128, 256, 300, 300]);
    }

    #[test]
    fn one_scan_shows_the_end_of_a_run_newer_than_the_journal() {
        let down = observed_domain(DomainState::Stopped(StopReason::GuestShutdown));
        let older = VmJournal::default().after_start(2, now_at_seconds(0));
        let observed = older.after_scan(Some(&down), false, now_at_seconds(1));
        assert_eq!(observed.last_restart_count, 3);
        assert_eq!(observed.clone().after_scan(Some(&down), false, now_at_seconds(2)), observed);
    }

    #[test]
    fn domain_proves_a_run_after_failed_starts() {
        let failed = VmJournal { last_restart_count: 3, ..VmJournal::default() }.after_failed_start(now_at_seconds(0));
        for (reason, is_verified) in [(StopReason::Unknown, true), (StopReason::GuestShutdown, false)] {
            let down = ObservedDomain { is_verified, ..observed_domain(DomainState::Stopped(reason)) };
            let after = failed.clone().after_scan(Some(&down), false, now_at_seconds(1));
            let history = RunHistory { last_started_run: 3, has_started: true, stop_reason: Some(reason) };
            assert_eq!(after.run_history(), history);
            assert_eq!(after.clone().after_scan(Some(&down), false, now_at_seconds(2)), after);
        }
    }

    #[test]
    fn definition_of_a_failed_start_is_no_run() {
        let failed = VmJournal::default().after_failed_start(now_at_seconds(0));
        for reason in [StopReason::StartFailed, StopReason::Unknown] {
            let down = ObservedDomain { is_verified: false, ..observed_domain(DomainState::Stopped(reason)) };
            assert_eq!(failed.clone().after_scan(Some(&down), false, now_at_seconds(1)), failed);
        }
    }

    #[test]
    fn repeated_scans_count_a_crash_once() {
        let down = observed_domain(DomainState::Stopped(StopReason::Crashed));
        let running =
            VmJournal::default().after_scan(Some(&observed_domain(DomainState::Running)), false, now_at_seconds(0));
        assert_eq!(running.last_restart_count, 3);
        let once = running.after_scan(Some(&down), false, now_at_seconds(5));
        let twice = once.clone().after_scan(Some(&down), false, now_at_seconds(6));
        assert_eq!((once.failures, once.next_try), (1, Some(now_at_seconds(6).boot)));
        assert_eq!(once, twice);
    }

    #[test]
    fn long_run_resets_failure_count() {
        let mut journal = VmJournal::default();
        for _ in 0..4 {
            journal = journal.after_failed_start(now_at_seconds(0));
        }
        assert_eq!(journal.failures, 4);
        let short = journal.clone().after_start(0, now_at_seconds(10)).after_scan(None, false, now_at_seconds(600));
        assert_eq!(short.failures, 4);
        let down = observed_domain(DomainState::Stopped(StopReason::Crashed));
        let long = journal.after_start(0, now_at_seconds(10)).after_scan(Some(&down), false, now_at_seconds(611));
        assert_eq!((long.failures, long.next_try), (1, Some(now_at_seconds(612).boot)), "only the new crash counts");
    }

    #[test]
    fn requested_stop_is_not_a_failure() {
        let down = observed_domain(DomainState::Stopped(StopReason::GuestShutdown));
        let journal =
            VmJournal::default().after_start(0, now_at_seconds(0)).after_scan(Some(&down), true, now_at_seconds(5));
        assert_eq!(journal.run_state, RunState::Stopped { reason: StopReason::Asked, since: now_at_seconds(5).wall });
        assert_eq!((journal.failures, journal.next_try), (0, None));
    }

    #[test]
    fn host_reboot_is_not_a_guest_crash() {
        let journal = VmJournal::default().after_start(3, now_at_seconds(0)).after_reboot(now_at_seconds(9));
        let down = observed_domain(DomainState::Stopped(StopReason::Crashed));
        let after = journal.after_scan(Some(&down), false, now_at_seconds(10));
        assert_eq!(after.failures, 0);
        assert_eq!(after.run_state, RunState::Stopped { reason: StopReason::Unknown, since: now_at_seconds(9).wall });
    }
}
