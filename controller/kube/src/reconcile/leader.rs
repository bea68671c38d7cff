//! Runs [`advance`] while this controller leads, for the objects that wait and for those that a change concerns.

use std::collections::BTreeSet;
use std::time::Duration;

use berth_model::Revision;
use berth_model::kube::KubeKey;
use berth_state::Cluster;
use futures::{StreamExt as _, stream};
use tokio::time::{Instant, sleep, timeout};

use super::{Mode, advance, image};
use crate::source::Source;
use crate::status::Result;
use crate::{Api, show};

/// Pause after each round, so that a busy cluster's changes are seen in batches. It is longer after a long round.
const BATCH_DELAY: Duration = Duration::from_millis(20);
/// A round also starts without a change, because a failed import is tried again after some time.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
const LEADERSHIP_INTERVAL: Duration = Duration::from_millis(200);
const CLEAN_UP_INTERVAL: Duration = Duration::from_secs(30);
/// Transactions that wait for the log at the same time share its syncs.
const MAX_PENDING_COMMITS: usize = 16;

impl Api {
    /// Does the work that no request waits for, until it is aborted.
    pub async fn run(self) {
        let mut states = self.control.state_changes();
        let (mut position, mut retries, mut next_clean_up) = (None, Vec::new(), Instant::now());
        loop {
            self.pinned_views.drop_expired();
            let view = std::sync::Arc::clone(&states.borrow_and_update());
            if !self.control.leadership().is_leader || !view.has_storage_jobs() {
                position = None;
                sleep(LEADERSHIP_INTERVAL).await;
                continue;
            }
            let began = Instant::now();
            let concerned = position.and_then(|position| self.concerned(&view, position).ok());
            let mut keys = concerned.unwrap_or_else(|| view.kube.all().map(|stored| stored.key()).collect());
            keys.extend(view.kube.unsettled().cloned().chain(retries));
            position = Some(view.revision);
            let attempts =
                stream::iter(keys).map(|key| self.advance_and_commit(key)).buffer_unordered(MAX_PENDING_COMMITS);
            retries = attempts.filter_map(std::future::ready).collect().await;
            if began >= next_clean_up {
                next_clean_up = began + CLEAN_UP_INTERVAL;
                let mut draft = self.control.draft(&self.control.applied_state());
                image::clean_up(&mut draft);
                if !draft.is_empty() {
                    // What fails is found again next time.
                    drop(self.control.commit(&mut draft).await);
                }
            }
            sleep(began.elapsed().clamp(BATCH_DELAY, Duration::from_secs(1))).await;
            if matches!(timeout(IDLE_INTERVAL, states.changed()).await, Ok(Err(_))) {
                return;
            }
        }
    }

    /// The objects that may have become garbage since a revision. Fails if that is too long ago.
    fn concerned(&self, view: &Cluster, mut position: Revision) -> Result<BTreeSet<KubeKey>> {
        let mut keys = BTreeSet::new();
        while position < view.revision && view.kube.all().next().is_some() {
            let (entries, reached) = self.journal.after(position, |_| true)?;
            for entry in &entries {
                keys.extend(entry.after.iter().flat_map(Source::stored_objects).map(|stored| stored.key()));
                for uid in entry.before.iter().filter(|_| view.kube.has_dependents()).flat_map(show::uids) {
                    keys.extend(view.kube.dependents(uid.as_str()).map(|dependent| dependent.key()));
                }
            }
            if entries.is_empty() {
                break;
            }
            position = reached;
        }
        Ok(keys)
    }

    /// Returns the key if it must be tried again.
    async fn advance_and_commit(&self, key: KubeKey) -> Option<KubeKey> {
        tokio::task::consume_budget().await;
        let mut draft = self.control.draft(&self.control.applied_state());
        let is_done = match advance(&mut draft, &key, Mode::Background) {
            Ok(()) => draft.is_empty() || matches!(self.control.commit(&mut draft).await, Ok(Some(_))),
            Err(status) => {
                tracing::debug!("cannot reconcile {key}, retrying: {}", status.message);
                false
            }
        };
        (!is_done).then_some(key)
    }
}
