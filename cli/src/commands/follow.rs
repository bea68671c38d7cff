//! Waits for work that the cluster continues without this program: jobs, migrations and drains.

use std::time::Duration;

use crate::exit::ExitStatus;
use crate::failure::Failure;

/// Prevents a tight loop if a controller answers early.
pub(super) const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs `following` until it ends, the time is over or the user interrupts it. The failure then says that the cluster
/// continues to do `work`, and has the `hint`.
pub(super) async fn until_interrupted<T>(
    following: impl Future<Output = Result<T, Failure>>,
    timeout: Option<Duration>,
    work: &str,
    hint: String,
) -> Result<T, Failure> {
    let limit = timeout.unwrap_or(Duration::MAX);
    let (status, cause) = tokio::select! {
        result = Box::pin(following) => return result,
        () = tokio::time::sleep(limit) => (ExitStatus::Failed, format!("timed out after {} s", limit.as_secs_f32())),
        _ = tokio::signal::ctrl_c() => (ExitStatus::Interrupted, "interrupted".to_owned()),
    };
    Err(Failure::new(status, format!("{cause}; the cluster continues to {work}")).hint(hint))
}
