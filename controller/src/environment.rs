//! The system's clock and random numbers.

use std::sync::LazyLock;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use berth_control::Environment;
use berth_control::liveness::TimeScale;
use berth_model::{Millis, Timestamp};

#[derive(Debug, Clone, Copy)]
pub(crate) struct SystemEnvironment;

/// Wall-clock time; a clock before 1970 counts as 1970.
pub(crate) fn now() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp::from_millis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

impl Environment for SystemEnvironment {
    fn now(&self) -> Timestamp {
        now()
    }

    fn uptime(&self) -> Millis {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        Millis(u64::try_from(START.elapsed().as_millis()).unwrap_or(u64::MAX))
    }

    fn time_scale(&self) -> TimeScale {
        // A shorter lease or timeout is no setting for production, so only development builds obey the lab.
        let percent = std::env::var("BERTH_TEST_LIVENESS_PERCENT").ok().filter(|_| cfg!(debug_assertions));
        percent.and_then(|percent| percent.parse().ok()).map_or_default(|percent| TimeScale { percent })
    }

    fn random(&self) -> u128 {
        // Two UUIDs, because six bits of each are fixed.
        let (a, b) = (uuid::Uuid::new_v4().as_u128(), uuid::Uuid::new_v4().as_u128());
        a ^ b.rotate_left(64)
    }
}
