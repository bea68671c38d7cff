//! Whether this member takes part in the cluster, for everything that must stop while it does not.

use std::time::Duration;

use berth_raft::{Handle, ServiceState};
use berth_telemetry::supervisor::LoopMonitor;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Why this member does not take part in the cluster; `None` while it does.
pub(crate) type HealthReceiver = watch::Receiver<Option<String>>;

/// How often the log is checked: faster than an operator reacts, and rarely enough for a busy log.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Follows the state of the log until the program stops, and tells the watchdog that this loop is running.
pub(crate) fn watch_log_health(log: Handle, shutdown: CancellationToken, monitor: LoopMonitor) -> HealthReceiver {
    let (sender, receiver) = watch::channel(unavailable_reason(&log.status().state));
    berth_telemetry::tasks::spawn("health of the log", async move {
        let mut every = tokio::time::interval(CHECK_INTERVAL);
        loop {
            tokio::select! {
                () = shutdown.cancelled() => return,
                _ = every.tick() => {}
            }
            monitor.tick();
            let now = unavailable_reason(&log.status().state);
            sender.send_if_modified(|current| {
                let differs = *current != now;
                if differs {
                    match (&now, &current) {
                        (Some(reason), _) => {
                            tracing::error!("this controller does not take part in the cluster: {reason}");
                        }
                        (None, _) => tracing::info!("this controller takes part in the cluster again"),
                    }
                    *current = now;
                }
                differs
            });
        }
    });
    receiver
}

/// The reason as a text; `None` while the member takes part.
pub(crate) fn unavailable_reason(state: &ServiceState) -> Option<String> {
    match state {
        ServiceState::Running => None,
        ServiceState::Stopped => Some("this controller is shutting down".into()),
        ServiceState::Failed(reason) | ServiceState::Excluded(reason) => Some(reason.clone()),
    }
}
