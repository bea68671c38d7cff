//! Decides whether a VM that is down is started. Hosts use this function, and so does everything that explains the
//! state of a VM.
//!
//! The run strategy determines what follows the end of a run. Requested runs are counted: a restart requests one more,
//! and so does a start of a VM that would otherwise stay down. So a repeated request starts nothing twice.

use serde::{Deserialize, Serialize};

use super::{Observed, RunStrategy, StopReason};
use crate::Timestamp;

/// Last requests of operators about the runs of a VM, besides its run strategy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Power {
    /// The VM was stopped: it does not run until it is started again. The run strategy is kept.
    pub off: bool,
    /// Power off without waiting for the guest.
    pub forced: bool,
    /// The CPUs are paused. If the VM is down, it is not started.
    pub paused: bool,
    /// Number of resume requests.
    pub resume_count: u64,
    /// Number of reset requests.
    pub reset_count: u64,
}

impl Power {
    /// Run strategy that applies now: `Halted` if the VM was stopped.
    pub const fn effective_run_strategy(self, run: RunStrategy) -> RunStrategy {
        if self.off { RunStrategy::Halted } else { run }
    }
}

/// End of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RunEnd {
    pub reason: StopReason,
    /// By the host's clock.
    pub at: Timestamp,
}

/// What is known about the runs of a VM.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RunHistory {
    /// Number of the last requested run that was started.
    pub last_started_run: u64,
    /// Whether any run may have started.
    pub has_started: bool,
    /// Why the VM is down. None if it runs, or was never started.
    pub stop_reason: Option<StopReason>,
}

impl RunHistory {
    /// What a host's report says about the runs of a VM.
    #[expect(clippy::match_same_arms, reason = "never started and still starting are different states")]
    pub const fn from_observed(observed: &Observed) -> Self {
        let (started, ended) = match observed.state {
            super::DomainState::Stopped(StopReason::NeverStarted) => (false, None),
            // An earlier run, under another run strategy, may have ended before.
            super::DomainState::Stopped(StopReason::StartFailed) => {
                (observed.last_end.is_some(), Some(StopReason::StartFailed))
            }
            super::DomainState::Stopped(reason) => (true, Some(reason)),
            super::DomainState::Panicked => (true, Some(StopReason::Panicked)),
            super::DomainState::Starting => (false, None),
            super::DomainState::Running | super::DomainState::Paused | super::DomainState::Stopping => (true, None),
        };
        Self { last_started_run: observed.restart_count, has_started: started, stop_reason: ended }
    }
}

/// Why a VM that is down is not started.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NotStartedReason {
    /// It must not run.
    Halted,
    /// It was not started yet, and waits for that.
    NotRequested,
    /// Its run has ended, and its run strategy requires no other one.
    Finished(StopReason),
}

/// Whether a VM that is down must be started. `requested` is the number of requested runs.
///
/// # Errors
///
/// Why it stays down.
#[expect(clippy::match_same_arms, reason = "the arms are grouped by run strategy")]
pub const fn should_start(run: RunStrategy, requested: u64, past: RunHistory) -> Result<(), NotStartedReason> {
    let is_requested = requested > past.last_started_run;
    match (run, past.stop_reason) {
        (RunStrategy::Halted, _) => Err(NotStartedReason::Halted),
        (RunStrategy::Always, _) => Ok(()),
        (RunStrategy::RerunOnFailure, Some(StopReason::GuestShutdown)) if !is_requested => {
            Err(NotStartedReason::Finished(StopReason::GuestShutdown))
        }
        (RunStrategy::RerunOnFailure, _) => Ok(()),
        (RunStrategy::Manual, _) if is_requested => Ok(()),
        (RunStrategy::Manual, Some(reason)) => Err(NotStartedReason::Finished(reason)),
        (RunStrategy::Manual, None) => Err(NotStartedReason::NotRequested),
        (RunStrategy::Once, _) if !past.has_started => Ok(()),
        (RunStrategy::Once, Some(reason)) => Err(NotStartedReason::Finished(reason)),
        (RunStrategy::Once, None) => Err(NotStartedReason::Finished(StopReason::Unknown)),
    }
}

#[cfg(test)]
mod tests {
    use StopReason::{Asked, Crashed, GuestShutdown, StartFailed, Unknown};

    use super::super::DomainState;
    use super::*;

    fn finished_run(done: u64, reason: StopReason) -> RunHistory {
        RunHistory { last_started_run: done, has_started: true, stop_reason: Some(reason) }
    }

    const NEVER_STARTED: RunHistory = RunHistory { last_started_run: 0, has_started: false, stop_reason: None };

    #[test]
    fn always_starts_and_halted_never_does() {
        for past in [NEVER_STARTED, finished_run(0, GuestShutdown), finished_run(3, Crashed), finished_run(0, Asked)] {
            assert_eq!(should_start(RunStrategy::Always, 0, past), Ok(()));
            assert_eq!(should_start(RunStrategy::Halted, 9, past), Err(NotStartedReason::Halted));
        }
    }

    #[test]
    fn rerun_on_failure_rests_only_after_clean_shutdown() {
        let run = RunStrategy::RerunOnFailure;
        assert_eq!(should_start(run, 0, NEVER_STARTED), Ok(()));
        for failure in [Crashed, Unknown, StartFailed, Asked] {
            assert_eq!(should_start(run, 0, finished_run(0, failure)), Ok(()), "{failure:?}");
        }
        assert_eq!(
            should_start(run, 0, finished_run(0, GuestShutdown)),
            Err(NotStartedReason::Finished(GuestShutdown))
        );
        assert_eq!(should_start(run, 1, finished_run(0, GuestShutdown)), Ok(()));
        assert_eq!(
            should_start(run, 1, finished_run(1, GuestShutdown)),
            Err(NotStartedReason::Finished(GuestShutdown))
        );
    }

    #[test]
    fn manual_runs_once_for_each_start() {
        let run = RunStrategy::Manual;
        assert_eq!(should_start(run, 0, NEVER_STARTED), Err(NotStartedReason::NotRequested));
        assert_eq!(should_start(run, 1, NEVER_STARTED), Ok(()));
        assert_eq!(
            should_start(
                run,
                1,
                RunHistory { last_started_run: 0, has_started: false, stop_reason: Some(StartFailed) }
            ),
            Ok(())
        );
        for end in [GuestShutdown, Crashed, Unknown] {
            assert_eq!(should_start(run, 1, finished_run(1, end)), Err(NotStartedReason::Finished(end)), "{end:?}");
            assert_eq!(should_start(run, 2, finished_run(1, end)), Ok(()), "{end:?}");
        }
    }

    #[test]
    fn once_runs_at_most_once() {
        let run = RunStrategy::Once;
        assert_eq!(should_start(run, 0, NEVER_STARTED), Ok(()));
        assert_eq!(
            should_start(
                run,
                0,
                RunHistory { last_started_run: 0, has_started: false, stop_reason: Some(StartFailed) }
            ),
            Ok(())
        );
        for end in [GuestShutdown, Crashed, Unknown, Asked] {
            assert_eq!(should_start(run, 5, finished_run(0, end)), Err(NotStartedReason::Finished(end)), "{end:?}");
        }
        let unknown = RunHistory { last_started_run: 0, has_started: true, stop_reason: None };
        assert_eq!(should_start(run, 0, unknown), Err(NotStartedReason::Finished(Unknown)));
    }

    #[test]
    fn failed_start_keeps_earlier_run_end() {
        let mut observed = Observed {
            epoch: crate::Epoch(1),
            state: DomainState::Stopped(StartFailed),
            accelerator: None,
            restart_count: 0,
            reset_count: 0,
            plug_count: 0,
            plugged: Vec::new(),
            failures: 1,
            last_end: None,
            trouble: None,
            degraded: Vec::new(),
            addresses: Vec::new(),
            since: Timestamp::default(),
            machine: None,
            has_old_qemu: false,
        };
        assert_eq!(should_start(RunStrategy::Once, 0, RunHistory::from_observed(&observed)), Ok(()));
        observed.last_end = Some(RunEnd { reason: Asked, at: Timestamp::default() });
        assert_eq!(
            should_start(RunStrategy::Once, 0, RunHistory::from_observed(&observed)),
            Err(NotStartedReason::Finished(StartFailed))
        );
    }
}
