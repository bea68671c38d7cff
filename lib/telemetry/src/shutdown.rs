//! Shutdown: the first signal stops the program in order, the second one immediately.

use std::future::Future;
use std::io;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// Returns a token that is cancelled by the first SIGTERM or SIGINT. A second signal ends the process immediately. Its exit
/// code is then 128 plus the number of the signal, as in a shell.
///
/// Must be called within a tokio runtime, once, before anything starts that must be shut down in order.
pub fn shutdown_signal() -> io::Result<CancellationToken> {
    let mut signals =
        Signals { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? };
    let token = CancellationToken::new();
    let cancelled = token.clone();
    tokio::spawn(async move {
        let (name, _) = signals.next().await;
        tracing::info!(signal = name, "shutting down; a second signal exits immediately");
        cancelled.cancel();
        let (name, number) = signals.next().await;
        tracing::warn!(signal = name, "exiting immediately");
        #[expect(clippy::exit, reason = "whoever signals twice does not want to wait for an orderly end")]
        std::process::exit(128 + number);
    });
    Ok(token)
}

struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    async fn next(&mut self) -> (&'static str, i32) {
        tokio::select! {
            _ = self.terminate.recv() => ("SIGTERM", SignalKind::terminate().as_raw_value()),
            _ = self.interrupt.recv() => ("SIGINT", SignalKind::interrupt().as_raw_value()),
        }
    }
}

/// How a call of [`drain`] ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DrainResult {
    /// All work was finished.
    Finished,
    /// The deadline passed, and the remaining work was dropped.
    Abandoned,
}

/// Waits for `work`, which is what is still in progress at a shutdown, for at most `deadline`. Then it drops what is not
/// finished.
pub async fn drain(what: &str, deadline: Duration, work: impl Future<Output = ()>) -> DrainResult {
    if tokio::time::timeout(deadline, work).await.is_ok() {
        tracing::debug!(what, "drained");
        DrainResult::Finished
    } else {
        tracing::warn!(what, deadline_seconds = deadline.as_secs_f32(), "work did not finish in time; abandoning it");
        DrainResult::Abandoned
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::process::{Command, Stdio};

    use nix::sys::signal::{Signal, kill};
    use nix::unistd::Pid;

    use super::*;

    const CHILD_ENV_VAR: &str = "BERTH_TELEMETRY_TEST_CHILD";

    /// The child process: prints when it listens and when it stops, and never ends by itself.
    fn run_as_child() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let token = shutdown_signal().unwrap();
            println!("listening");
            token.cancelled().await;
            println!("stopping");
            std::future::pending::<()>().await;
        });
    }

    #[test]
    fn second_signal_exits_immediately() {
        // Exit codes are visible only from outside, so this test starts itself as a child process.
        if std::env::var_os(CHILD_ENV_VAR).is_some() {
            return run_as_child();
        }
        for (first, second, code) in [(Signal::SIGTERM, Signal::SIGINT, 130), (Signal::SIGINT, Signal::SIGTERM, 143)] {
            let mut child = Command::new(std::env::current_exe().unwrap())
                .args(["--exact", "--nocapture"])
                .arg("shutdown::tests::second_signal_exits_immediately")
                .env(CHILD_ENV_VAR, "1")
                .stdout(Stdio::piped())
                .spawn()
                .unwrap();
            let id = Pid::from_raw(child.id().try_into().unwrap());
            let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
            assert!(lines.any(|line| line.ends_with("listening")));
            kill(id, first).unwrap();
            assert!(lines.any(|line| line.ends_with("stopping")));
            assert_eq!(child.try_wait().unwrap(), None, "still running after one signal");
            kill(id, second).unwrap();
            assert_eq!(child.wait().unwrap().code(), Some(code));
        }
    }

    #[tokio::test]
    async fn drain_ends_with_work_or_deadline() {
        let ready = std::future::ready(());
        assert_eq!(drain("calls", Duration::from_secs(600), ready).await, DrainResult::Finished);
        let endless = std::future::pending();
        assert_eq!(drain("calls", Duration::from_millis(10), endless).await, DrainResult::Abandoned);
    }
}
