//! Runs [`Backend::sync_taps`], one call at a time. All requests during a call are met by one further call.

use std::future::pending;
use std::sync::Arc;

use berth_host::backend::{Backend, BackendError};
use berth_model::{Condition, ConditionStatus};
use tokio::task::{JoinHandle, spawn_blocking};

use crate::clock::now;
use crate::step_runner::catch_panic;

#[derive(Debug)]
pub(crate) struct TapSync<B> {
    backend: Arc<B>,
    running: Option<JoinHandle<Result<(), BackendError>>>,
    is_waiting: bool,
}

impl<B: Backend> TapSync<B> {
    pub(crate) const fn new(backend: Arc<B>) -> Self {
        Self { backend, running: None, is_waiting: false }
    }

    /// Does not block. Must be called within a tokio runtime.
    pub(crate) fn request(&mut self) {
        self.is_waiting = self.running.is_some();
        self.running.get_or_insert_with(|| {
            let backend = Arc::clone(&self.backend);
            spawn_blocking(move || catch_panic(|| backend.sync_taps()))
        });
    }

    /// Whether a request waits for the end of an earlier call.
    pub(crate) const fn is_waiting(&self) -> bool {
        self.is_waiting
    }

    /// Waits for the end of a call, and returns the condition `NetworksReady` of the host. It can be cancelled.
    pub(crate) async fn finished(&mut self) -> Condition {
        let Some(running) = &mut self.running else { return pending().await };
        let joined = running.await;
        self.running = None;
        // This fails only if the runtime shuts down.
        let Ok(result) = joined else { return pending().await };
        if self.is_waiting {
            self.request();
        }
        let (status, reason, message) = match result {
            Ok(()) => (ConditionStatus::True, "Programmed", "the networks of all guests are configured".to_owned()),
            Err(error @ BackendError::Unreachable { .. }) => {
                (ConditionStatus::Unknown, "Unreachable", error.to_string())
            }
            Err(error @ BackendError::Failed { reason, .. }) => (ConditionStatus::False, reason, error.to_string()),
        };
        Condition { kind: "NetworksReady".into(), status, reason: reason.into(), message, since: now().wall }
    }
}

#[cfg(test)]
mod tests {
    use berth_host::backend::ObservedDomain;
    use berth_host::expected_nics::NicChanges;
    use berth_host::step::Step;
    use berth_model::VmUid;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// Its first call panics.
    #[derive(Default)]
    struct Counting(AtomicUsize);

    impl Backend for Counting {
        fn sync_taps(&self) -> Result<(), BackendError> {
            assert!(self.0.fetch_add(1, Ordering::SeqCst) > 0, "on purpose");
            Ok(())
        }

        fn scan(&self) -> Result<Vec<ObservedDomain>, BackendError> {
            unreachable!()
        }

        fn execute(&self, _: &Step) -> Result<(), BackendError> {
            unreachable!()
        }

        fn update_expected_nics(&self, _: NicChanges) {}

        fn has_leftovers(&self, _: VmUid) -> Result<bool, BackendError> {
            unreachable!()
        }
    }

    #[tokio::test]
    async fn requests_during_a_call_cause_one_more() {
        let backend = Arc::new(Counting::default());
        let mut taps = TapSync::new(Arc::clone(&backend));
        (0..10).for_each(|_| taps.request());
        assert!(taps.is_waiting());
        assert_eq!((taps.finished().await.status, taps.is_waiting()), (ConditionStatus::Unknown, false));
        assert_eq!(taps.finished().await.status, ConditionStatus::True);
        assert_eq!((backend.0.load(Ordering::SeqCst), taps.running.is_none()), (2, true));
    }
}
