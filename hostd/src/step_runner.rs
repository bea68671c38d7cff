//! Executes steps on a few threads, in the order in which the agent has asked for them.
//!
//! A thread takes the next step itself. One pinned VM causes a step for each shared-CPU VM of the host, and waking a thread
//! takes about as long as such a step.

use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use berth_host::agent::{Input, StepResult};
use berth_host::backend::{Backend, BackendError};
use berth_host::clock::BootTime;
use berth_host::migration::MigrationAction;
use berth_host::step::{self, Step};
use berth_model::VmUid;
use tokio::sync::mpsc;

use crate::clock::now;
use crate::metrics::DaemonMetrics;

/// Maximum number of steps that run at the same time; each VM has at most one. By default, libvirt processes five calls
/// of a connection at a time. One is left for scans.
const MAX_CONCURRENT_STEPS: usize = 4;
/// A step that has run for this long may hang in a pool or a QEMU, and no longer counts.
const OVERDUE_AFTER: Duration = Duration::from_secs(20);
/// Libvirt has 20 threads, which further steps would only wait for.
const MAX_OVERDUE_STEPS: usize = 12;

#[derive(Debug)]
pub(crate) struct StepRunner<B> {
    backend: Arc<B>,
    results: mpsc::Sender<Input>,
    metrics: DaemonMetrics,
    queue: Mutex<Queue>,
}

#[derive(Debug, Default)]
struct Queue {
    /// Each with the time from which it must not start.
    waiting: VecDeque<(Step, Option<BootTime>)>,
    threads: usize,
    /// When the step of each thread began.
    running: BTreeMap<VmUid, Instant>,
    /// Whether a task looks for overdue steps.
    is_watched: bool,
}

impl Queue {
    fn thread_limit(&self) -> usize {
        let overdue = self.running.values().filter(|began_at| began_at.elapsed() >= OVERDUE_AFTER);
        MAX_CONCURRENT_STEPS + overdue.take(MAX_OVERDUE_STEPS).count()
    }
}

impl<B: Backend> StepRunner<B> {
    pub(crate) fn new(backend: Arc<B>, results: mpsc::Sender<Input>, metrics: DaemonMetrics) -> Arc<Self> {
        Arc::new(Self { backend, results, metrics, queue: Mutex::default() })
    }

    /// Does not block. The agent gets [`Input::Executed`]. Must be called within a tokio runtime.
    pub(crate) fn start(self: &Arc<Self>, step: Step, start_deadline: Option<BootTime>) {
        if is_guest_paused_for(&step) {
            let runner = Arc::clone(self);
            tokio::task::spawn_blocking(move || runner.run(&step, start_deadline));
            return;
        }
        let mut queue = self.queue();
        queue.waiting.push_back((step, start_deadline));
        if !self.add_thread(&mut queue) && !std::mem::replace(&mut queue.is_watched, true) {
            berth_telemetry::tasks::spawn("overdue steps", Arc::clone(self).replace_overdue_threads());
        }
    }

    /// Returns whether the limit allows it.
    fn add_thread(self: &Arc<Self>, queue: &mut Queue) -> bool {
        let is_allowed = queue.threads < queue.thread_limit();
        if is_allowed {
            queue.threads += 1;
            let runner = Arc::clone(self);
            tokio::task::spawn_blocking(move || runner.work());
        }
        is_allowed
    }

    async fn replace_overdue_threads(self: Arc<Self>) {
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let mut queue = self.queue();
            queue.is_watched = !queue.waiting.is_empty();
            if !queue.is_watched {
                return;
            }
            self.add_thread(&mut queue);
        }
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn work(&self) {
        while let Some((step, start_deadline)) = self.next_step() {
            if !self.run(&step, start_deadline) {
                return;
            }
        }
    }

    /// Returns whether the agent still takes results.
    fn run(&self, step: &Step, start_deadline: Option<BootTime>) -> bool {
        let started = Instant::now();
        let outcome = catch_panic(|| self.execute(step, start_deadline)).unwrap_or_else(StepResult::Failed);
        let result = match &outcome {
            StepResult::Done => "done",
            StepResult::Failed(_) => "failed",
            StepResult::Expired => "lapsed",
        };
        self.queue().running.remove(&step.vm());
        self.metrics.record_step(step.name(), result, started.elapsed());
        self.results.blocking_send(Input::Executed(step.vm(), outcome)).is_ok()
    }

    /// After `None`, the calling thread no longer counts.
    fn next_step(&self) -> Option<(Step, Option<BootTime>)> {
        let mut queue = self.queue();
        let next = if queue.threads > queue.thread_limit() { None } else { queue.waiting.pop_front() };
        queue.running.extend(next.as_ref().map(|(step, _)| (step.vm(), Instant::now())));
        queue.threads -= usize::from(next.is_none());
        next
    }

    fn execute(&self, step: &Step, start_deadline: Option<BootTime>) -> Result<StepResult, BackendError> {
        let (vm, name) = (step.vm(), step.name());
        if step::has_lease_expired(start_deadline, now().boot) {
            tracing::info!(vm.id = %vm, step = name, "step not started: the start lease expired while it waited");
            return Ok(StepResult::Expired);
        }
        tracing::info!(vm.id = %vm, step = name, "step started");
        self.backend.execute(step).map(|()| StepResult::Done)
    }
}

/// Such a step does not wait in the queue. The limits on migrations keep them few.
fn is_guest_paused_for(step: &Step) -> bool {
    let Step::Migration { action, .. } = step else { return false };
    matches!(
        **action,
        MigrationAction::Finish { .. } | MigrationAction::Stay { .. } | MigrationAction::AskForPromise { .. }
    )
}

/// The agent waits for the result of each call of the backend, so a panic must give one too.
pub(crate) fn catch_panic<T>(call: impl FnOnce() -> Result<T, BackendError>) -> Result<T, BackendError> {
    catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|_| {
        let message = "BE-9001: the host daemon panicked, which is a bug; see its log".into();
        Err(BackendError::Unreachable { target: "the host".into(), message })
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use berth_host::backend::ObservedDomain;
    use berth_host::expected_nics::NicChanges;
    use berth_model::VmUid;
    use berth_model::testing::vm_uid;

    use super::*;

    /// A pause ends when as many as may run at once are running; a forced stop panics.
    struct Blocking {
        all_running: Barrier,
        running: AtomicUsize,
        most_running: AtomicUsize,
    }

    impl Backend for Blocking {
        fn execute(&self, step: &Step) -> Result<(), BackendError> {
            assert!(!matches!(step, Step::ForceOff(_)), "on purpose");
            self.most_running.fetch_max(self.running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            self.all_running.wait();
            self.running.fetch_sub(1, Ordering::SeqCst);
            Ok(())
        }

        fn scan(&self) -> Result<Vec<ObservedDomain>, BackendError> {
            unreachable!()
        }

        fn update_expected_nics(&self, _: NicChanges) {}

        fn sync_taps(&self) -> Result<(), BackendError> {
            unreachable!()
        }

        fn has_leftovers(&self, _: VmUid) -> Result<bool, BackendError> {
            unreachable!()
        }
    }

    #[tokio::test]
    async fn four_steps_run_at_once_also_after_panics() {
        let all_running = Barrier::new(MAX_CONCURRENT_STEPS);
        let backend = Arc::new(Blocking { all_running, running: 0.into(), most_running: 0.into() });
        let (sender, mut results) = mpsc::channel(64);
        let runner = StepRunner::new(Arc::clone(&backend), sender, DaemonMetrics::default());
        let mut run = async |step: fn(VmUid) -> Step, start_deadline| {
            (1..=20).for_each(|number| runner.start(step(vm_uid(number)), start_deadline));
            let mut outcomes = Vec::new();
            while outcomes.len() < 20 {
                let Some(Input::Executed(_, outcome)) = results.recv().await else { panic!("no result") };
                outcomes.push(outcome);
            }
            outcomes
        };
        let is_panic =
            |outcome: &_| matches!(outcome, StepResult::Failed(reason) if reason.to_string().contains("BE-9001"));
        assert!(run(Step::ForceOff, None).await.iter().all(is_panic));
        assert!(run(Step::Pause, Some(now().boot)).await.iter().all(|outcome| matches!(outcome, StepResult::Expired)));
        assert!(run(Step::Pause, None).await.iter().all(|outcome| matches!(outcome, StepResult::Done)));
        assert_eq!(backend.most_running.load(Ordering::SeqCst), MAX_CONCURRENT_STEPS);
    }
}
