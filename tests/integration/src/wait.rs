//! Polling with a timeout.

use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Polls `look` until it returns `Ok`; returns the value and the time it took. An `Err` describes the current state.
///
/// # Panics
/// When the time is over, with the last error.
pub async fn wait_until<T>(
    what: &str,
    timeout: Duration,
    mut look: impl AsyncFnMut() -> Result<T, String>,
) -> (T, Duration) {
    let started = Instant::now();
    loop {
        let instead = match look().await {
            Ok(observed) => return (observed, started.elapsed()),
            Err(instead) => instead,
        };
        assert!(
            started.elapsed() < timeout,
            "timed out after {} s waiting until {what}; last state: {instead}",
            timeout.as_secs_f32()
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Prints a measured duration; the test runner shows the output of passed tests.
pub fn print_duration(what: &str, took: Duration) {
    println!("figure: {what}: {:.2} s", took.as_secs_f64());
}
