//! Notifications to systemd: when the program is ready, stopping, or still running.
//!
//! A watchdog that is notified by a timer only proves that timers work. Here each main loop counts its iterations, and the
//! watchdog is notified while all of them advance; a program that hangs is restarted. Without systemd, nothing of this has an
//! effect.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use sd_notify::NotifyState;

/// Counts the iterations of one main loop, which must have one at least every [`LoopMonitor::MAX_TICK_INTERVAL`].
#[derive(Clone, Debug, Default)]
pub struct LoopMonitor(Arc<AtomicU64>);

impl LoopMonitor {
    /// How often a loop that has nothing to do must still count an iteration.
    pub const MAX_TICK_INTERVAL: Duration = Duration::from_secs(5);

    /// Counts one iteration of the loop.
    pub fn tick(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn count(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Notifies systemd that the program is ready. From now on its watchdog, if there is one, is notified for as long as all these
/// loops run.
///
/// Must be called within a tokio runtime.
pub fn notify_ready(loops: Vec<(&'static str, LoopMonitor)>) {
    notify_systemd(NotifyState::Ready);
    if let Some(timeout) = sd_notify::watchdog_enabled() {
        crate::tasks::spawn(
            "systemd watchdog",
            feed_while_running(timeout, loops, || notify_systemd(NotifyState::Watchdog)),
        );
    }
}

/// Why systemd did not start a unit.
#[derive(Debug, thiserror::Error)]
#[error("cannot start {unit}: {reason}; 'journalctl -u {unit}' shows its log")]
pub struct StartUnitError {
    unit: String,
    reason: String,
}

/// Starts a unit now and at each boot, and waits until it is ready if `wait` is set. A running one continues. Returns false if this machine does not run
/// systemd or has no such unit.
///
/// # Errors
/// If the unit cannot be enabled, or fails to start.
pub fn start_unit(unit: &str, wait: bool) -> Result<bool, StartUnitError> {
    let systemctl =
        |arguments: &[&str]| Command::new("systemctl").args(arguments).arg(unit).stdin(Stdio::null()).output();
    let is_known = Path::new("/run/systemd/system").is_dir()
        && systemctl(&["cat", "--quiet"]).is_ok_and(|output| output.status.success());
    if !is_known {
        return Ok(false);
    }
    let start: &[&str] = if wait { &["start"] } else { &["start", "--no-block"] };
    for arguments in [&["enable", "--quiet"], start] {
        let reason = match systemctl(arguments) {
            Ok(output) if output.status.success() => continue,
            Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            Err(error) => error.to_string(),
        };
        return Err(StartUnitError { unit: unit.to_owned(), reason });
    }
    Ok(true)
}

/// Whether systemd is shutting down or rebooting this machine.
pub fn is_machine_shutting_down() -> bool {
    let mut query = Command::new("systemctl");
    query.arg("is-system-running").stdin(Stdio::null());
    Path::new("/run/systemd/system").is_dir()
        && query.output().is_ok_and(|output| output.stdout.trim_ascii() == b"stopping")
}

/// Has the machine switch itself off in a few seconds. A daemon may not do that, so it leaves a file that a unit waits for.
///
/// # Errors
/// If Berth's own unit does not run this program, or the file cannot be written.
pub fn request_power_off() -> Result<(), String> {
    let path =
        std::env::var_os("BERTH_POWER_OFF_FILE").ok_or("its daemon is not run by the unit of Berth's package")?;
    std::fs::write(&path, "").map_err(|error| format!("cannot write {}: {error}", path.display()))
}

/// Tells systemd that the program needs at least this time to stop.
pub fn extend_stop_timeout(time: Duration) {
    notify_systemd(NotifyState::ExtendTimeoutUsec(u32::try_from(time.as_micros()).unwrap_or(u32::MAX)));
}

/// Notifies systemd that the program is shutting down.
pub fn notify_stopping() {
    notify_systemd(NotifyState::Stopping);
}

/// Calls `feed` twice within the `timeout` of the watchdog, for as long as all these loops run. Never returns.
pub async fn feed_while_running(timeout: Duration, loops: Vec<(&'static str, LoopMonitor)>, mut feed: impl FnMut()) {
    let mut interval = tokio::time::interval(timeout / 2);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut last_counts: Vec<Option<u64>> = vec![None; loops.len()];
    loop {
        interval.tick().await;
        let mut are_all_running = true;
        for ((name, monitor), last_count) in loops.iter().zip(&mut last_counts) {
            let now = monitor.count();
            if last_count.replace(now) == Some(now) {
                are_all_running = false;
                tracing::error!(
                    loop_name = name,
                    "a main loop is stuck, so the watchdog is not notified; if this continues, systemd restarts this \
                     program, or a hardware watchdog resets this machine"
                );
            }
        }
        if are_all_running {
            feed();
        }
    }
}

fn notify_systemd(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot notify systemd");
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write as _};
    use std::os::unix::net::UnixDatagram;
    use std::process::{Command, Stdio};

    use super::*;

    const CHILD_ENV_VAR: &str = "BERTH_TELEMETRY_SUPERVISED_CHILD";

    /// The child process: its only loop runs until it reads a line, after which the watchdog must not be notified.
    fn run_as_child() {
        crate::init_logging(crate::LogFormat::Text, "error").unwrap();
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let monitor = LoopMonitor::default();
        let ticking = monitor.clone();
        let main_loop = runtime.spawn(async move {
            loop {
                ticking.tick();
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        });
        runtime.block_on(async { notify_ready(vec![("agent", monitor)]) });
        let mut line = String::new();
        std::io::stdin().read_line(&mut line).unwrap();
        main_loop.abort();
        std::io::stdin().read_line(&mut line).unwrap();
        notify_stopping();
    }

    #[test]
    fn watchdog_is_notified_only_while_loops_run() {
        if std::env::var_os(CHILD_ENV_VAR).is_some() {
            return run_as_child();
        }
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        let receive = || {
            let mut buffer = [0; 256];
            let length = socket.recv(&mut buffer).unwrap();
            String::from_utf8_lossy(&buffer[..length]).trim().to_owned()
        };
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "--nocapture"])
            .arg("supervisor::tests::watchdog_is_notified_only_while_loops_run")
            .env(CHILD_ENV_VAR, "1")
            .env("NOTIFY_SOCKET", &path)
            .env("WATCHDOG_USEC", "400000")
            .env_remove("WATCHDOG_PID")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        assert_eq!(receive(), "READY=1");
        assert_eq!([receive(), receive()], ["WATCHDOG=1", "WATCHDOG=1"]);

        let mut input = child.stdin.take().unwrap();
        input.write_all(b"stop the loop\n").unwrap();
        let mut lines = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
        let reports_stuck_loop = |line: &String| line.contains("a main loop is stuck") && line.contains("agent");
        assert!(lines.any(|line| reports_stuck_loop(&line)));
        // The socket still has the notifications from before the loop stopped; none may follow.
        socket.set_nonblocking(true).unwrap();
        let mut buffer = [0; 256];
        while socket.recv(&mut buffer).is_ok() {}
        socket.set_nonblocking(false).unwrap();
        assert!(lines.any(|line| reports_stuck_loop(&line)), "the loop was checked again");
        input.write_all(b"end\n").unwrap();
        assert_eq!(receive(), "STOPPING=1");
        assert!(child.wait().unwrap().success());
    }
}
