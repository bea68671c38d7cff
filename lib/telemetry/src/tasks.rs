//! Supervises the long-lived tasks and threads of a daemon: if one of them fails, the process ends.
//!
//! A daemon that has lost a task looks healthy and does only a part of its job. Restarting the task alone could leave what it
//! shares with others half changed. The daemons survive `kill -9` at any moment, and systemd starts them again, so exiting is
//! the one way of recovery that is always tested.
//!
//! A task that serves one request or connection is not supervised: its panic fails only that request, so that no client can
//! stop a daemon.

use std::future::Future;

use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;

/// Exit code after the failure of a task; `EX_SOFTWARE` of sysexits.h.
pub const EXIT_TASK_FAILED: i32 = 70;

/// Names a task that panics at its start, in development builds.
const FAILING_TASK_VARIABLE: &str = "BERTH_TEST_FAILING_TASK";

/// Ends the process if it is dropped by a panic. A long-lived thread holds one for as long as it runs.
#[derive(Debug)]
#[must_use = "it has an effect only while it is held"]
pub struct ExitOnPanic {
    name: &'static str,
}

impl ExitOnPanic {
    pub fn new(name: &'static str) -> Self {
        let guard = Self { name };
        let must_fail = cfg!(debug_assertions) && std::env::var(FAILING_TASK_VARIABLE).is_ok_and(|task| task == name);
        assert!(!must_fail, "{FAILING_TASK_VARIABLE} names this task");
        guard
    }
}

impl Drop for ExitOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            exit(self.name, "panicked");
        }
    }
}

/// Starts a task that may end, but must not panic.
pub fn spawn<T: Send + 'static>(name: &'static str, task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(run(name, Box::pin(task)))
}

/// Starts a task that must neither panic nor end before `stop` is cancelled.
pub fn spawn_until<T: Send + 'static>(
    stop: &CancellationToken,
    name: &'static str,
    task: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    tokio::spawn(run_until(stop.clone(), name, Box::pin(task)))
}

/// Tasks that have nothing to finish at a shutdown: they are aborted when this is dropped.
#[derive(Debug)]
pub struct Tasks {
    running: JoinSet<()>,
    stop: CancellationToken,
}

impl Tasks {
    pub fn until(stop: &CancellationToken) -> Self {
        Self { running: JoinSet::new(), stop: stop.clone() }
    }

    /// Starts a task that must neither panic nor end before these are stopped, like [`spawn_until`].
    pub fn spawn_endless(&mut self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.running.spawn(run_until(self.stop.clone(), name, Box::pin(task)));
    }

    /// Starts a task that may end, but must not panic, like [`spawn`].
    pub fn spawn(&mut self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.running.spawn(run(name, Box::pin(task)));
    }
}

/// Callers box the task, because this future would otherwise hold it twice.
async fn run<T>(name: &'static str, task: impl Future<Output = T>) -> T {
    let _guard = ExitOnPanic::new(name);
    task.await
}

async fn run_until<T>(stop: CancellationToken, name: &'static str, task: impl Future<Output = T>) -> T {
    let output = run(name, task).await;
    if !stop.is_cancelled() {
        exit(name, "ended");
    }
    output
}

#[expect(clippy::exit, reason = "an orderly shutdown may need the task that has failed")]
fn exit(name: &str, what_happened: &str) -> ! {
    tracing::error!(
        "BE-9001: the task {name:?} {what_happened} unexpectedly; exiting, so that systemd restarts this daemon"
    );
    std::process::exit(EXIT_TASK_FAILED)
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::process::Command;

    use super::*;

    const CASE_VARIABLE: &str = "BERTH_TELEMETRY_TASKS_CASE";

    async fn run_case(case: &str) {
        let stop = CancellationToken::new();
        match case {
            "task panics" => spawn("worker", async { panic!("planted") }).await.unwrap(),
            "endless task ends" => spawn_until(&stop, "worker", ready(())).await.unwrap(),
            "task of a set ends" => {
                let mut tasks = Tasks::until(&stop);
                tasks.spawn_endless("worker", ready(()));
                tasks.running.join_next().await;
            }
            "thread panics" => {
                let work = || {
                    let _guard = ExitOnPanic::new("worker");
                    panic!("planted");
                };
                drop(std::thread::spawn(work).join());
            }
            _ => unreachable!(),
        }
    }

    #[tokio::test]
    async fn failed_task_ends_the_process() {
        // Exit codes are visible only from outside, so this test starts itself as a child process.
        if let Ok(case) = std::env::var(CASE_VARIABLE) {
            crate::init_logging(crate::LogFormat::Text, "error").unwrap();
            return run_case(&case).await;
        }
        for case in ["task panics", "endless task ends", "task of a set ends", "thread panics"] {
            let mut child = Command::new(std::env::current_exe().unwrap());
            child.args(["--exact", "--nocapture", "tasks::tests::failed_task_ends_the_process"]);
            let output = child.env(CASE_VARIABLE, case).output().unwrap();
            let log = String::from_utf8_lossy(&output.stderr);
            assert_eq!(output.status.code(), Some(EXIT_TASK_FAILED), "{case}: {log}");
            assert!(log.contains("BE-9001: the task \"worker\""), "{case}: {log}");
        }
    }

    #[tokio::test]
    async fn expected_ends_leave_the_process_running() {
        assert_eq!(spawn("finite", ready(7)).await.unwrap(), 7);

        let stop = CancellationToken::new();
        let aborted = spawn_until(&stop, "aborted", pending::<()>());
        tokio::task::yield_now().await;
        aborted.abort();
        assert!(aborted.await.unwrap_err().is_cancelled());

        let stopped = spawn_until(&stop, "stopped", stop.clone().cancelled_owned());
        stop.cancel();
        stopped.await.unwrap();
    }
}
