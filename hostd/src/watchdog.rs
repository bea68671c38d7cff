//! Feeds the machine's hardware watchdog while the daemon's main loop is running.
//!
//! The watchdog resets a machine that hangs, or whose daemon has not run for the configured time, and with it all VMs. So
//! it is armed only if an operator configured it, and every regular stop disarms it.

use std::io;
use std::sync::Arc;

use berth_hostsys::watchdog::Watchdog;
use berth_model::Timestamp;
use berth_model::condition::Condition;
use berth_telemetry::supervisor::{self, LoopMonitor};
use tokio::task::JoinHandle;

use crate::config;
use crate::facts::condition;

/// An armed watchdog and the task that feeds it.
pub(crate) struct ArmedWatchdog {
    watchdog: Arc<Watchdog>,
    feeder_task: JoinHandle<()>,
}

impl ArmedWatchdog {
    /// Disarms the watchdog, because the daemon stops as requested.
    pub(crate) async fn disarm(self) {
        self.feeder_task.abort();
        let _ = self.feeder_task.await;
        let stopped = Arc::into_inner(self.watchdog).expect("only the feeding task shared it").disarm();
        if let Err(error) = stopped {
            tracing::error!(%error, "cannot disarm the watchdog; it may reset this machine before the daemon restarts");
        }
    }
}

/// Arms the watchdog and feeds it while the monitored loop is running. The result is a condition of the host.
///
/// Must be called within a tokio runtime.
pub(crate) fn arm(
    config: &config::Watchdog,
    pulse: LoopMonitor,
    since: Timestamp,
) -> (Option<ArmedWatchdog>, Condition) {
    let armed = Watchdog::arm(&config.device, config.timeout()).and_then(check_watchdog_timeout);
    let condition = watchdog_condition(config, &armed, since);
    let armed = armed.ok().map(|watchdog| {
        let watchdog = Arc::new(watchdog);
        let device = Arc::clone(&watchdog);
        let feed = move || {
            if let Err(error) = device.feed() {
                tracing::error!(%error, "cannot feed the watchdog; it may reset this machine");
            }
        };
        let feeding = berth_telemetry::tasks::spawn(
            "watchdog",
            supervisor::feed_while_running(watchdog.timeout(), vec![("agent", pulse)], feed),
        );
        ArmedWatchdog { watchdog, feeder_task: feeding }
    });
    (armed, condition)
}

/// Rejects a watchdog whose timeout is too short: it would reset the machine while the daemon is idle. Some hardware
/// supports only shorter timeouts than requested.
fn check_watchdog_timeout(watchdog: Watchdog) -> io::Result<Watchdog> {
    let (timeout_seconds, min) = (watchdog.timeout().as_secs(), config::Watchdog::MIN_TIMEOUT_SECONDS);
    if timeout_seconds >= min.into() {
        return Ok(watchdog);
    }
    watchdog.disarm()?;
    Err(io::Error::new(
        io::ErrorKind::Unsupported,
        format!("its timeout is {timeout_seconds} s; at least {min} s are needed"),
    ))
}

fn watchdog_condition(config: &config::Watchdog, armed: &io::Result<Watchdog>, since: Timestamp) -> Condition {
    let device = config.device.display();
    let (reason, message) = match armed {
        Ok(watchdog) => {
            let seconds = watchdog.timeout().as_secs();
            let message = format!(
                "{device} resets this machine if berth-hostd has not run for {seconds} s; a regular stop of the daemon \
                 disarms it"
            );
            ("Armed", message)
        }
        Err(error) => {
            let advice = match error.kind() {
                io::ErrorKind::NotFound => "load the watchdog's driver, or correct or remove [watchdog] in hostd.toml",
                io::ErrorKind::ResourceBusy => {
                    "another program uses it, perhaps systemd: see RuntimeWatchdogSec in /etc/systemd/system.conf"
                }
                io::ErrorKind::Unsupported => "use another watchdog, or remove [watchdog] from hostd.toml",
                io::ErrorKind::InvalidInput => "it may not support this timeout: lower timeout_seconds in hostd.toml",
                _ => "see the kernel log",
            };
            ("NotArmed", format!("{device} cannot be armed: {error}; {advice}"))
        }
    };
    condition("WatchdogArmed", armed.is_ok(), reason, message, since)
}

#[cfg(test)]
mod tests {
    use berth_model::ConditionStatus;

    use super::*;

    #[tokio::test]
    async fn missing_watchdog_is_reported() {
        let config = config::Watchdog { device: "/dev/no-such-watchdog".into(), timeout_seconds: 60 };
        let (armed, condition) = arm(&config, LoopMonitor::default(), Timestamp::default());
        assert!(armed.is_none());
        assert_eq!((condition.status, condition.reason.as_str()), (ConditionStatus::False, "NotArmed"));
        assert!(
            condition.message.contains("/dev/no-such-watchdog") && condition.message.contains("driver"),
            "{}",
            condition.message
        );
    }
}
