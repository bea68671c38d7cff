//! The duty that compares each backup pool with the state: when it is new, at the start of a term, and from time to time.

use std::collections::BTreeMap;

use berth_model::storage::BackupAnswer;
use berth_model::{HostUid, Millis, Uid};

use super::duty::{Duty, Step};
use super::request::Proposed;
use crate::backups::{Next, Scan, host_after};
use crate::ports::CallError;

/// A scan takes two requests for each volume, which may cost money.
const INTERVAL: Millis = Millis::seconds(6 * 3600);
/// For a pool into which another cluster writes.
const READ_ONLY_INTERVAL: Millis = Millis::seconds(600);
/// Each failure in a row adds this to the pause before the next scan.
const RETRY_DELAY: Millis = Millis::seconds(10);

/// All by the UID of the pool.
#[derive(Default)]
pub(super) struct BackupLists {
    /// None between two scans.
    scans: BTreeMap<Uid, Option<(HostUid, Scan)>>,
    failures: BTreeMap<Uid, usize>,
}

pub(super) enum Event {
    Due,
    Answered(Result<BackupAnswer, CallError>),
    Proposed(Proposed),
}

impl Duty for BackupLists {
    type Event = (Uid, Event);

    fn look(&mut self, step: &mut Step<'_, Self::Event>) {
        let view = step.view;
        let listed = view.pools().filter(|pool| pool.spec.kind.is_for_backups() && pool.copy_source().is_none());
        for pool in listed.filter(|_| view.has_storage_recovery()) {
            let failures = self.failures.get(&pool.meta.uid).copied().unwrap_or_default();
            if !self.scans.contains_key(&pool.meta.uid)
                && let Some(host) = host_after(view, pool, failures)
            {
                self.advance(host, Scan::new(view, pool), step);
            }
        }
    }

    fn handle(&mut self, (uid, event): Self::Event, step: &mut Step<'_, Self::Event>) {
        let exists = step.view.pools().any(|pool| pool.meta.uid == uid);
        let Some((host, mut scan)) = self.scans.remove(&uid).flatten().filter(|_| exists) else {
            return step.look_again();
        };
        match event {
            Event::Due => {}
            Event::Answered(Ok(answer)) => scan.receive(step.view, answer),
            Event::Answered(Err(error)) => return self.retry_later(&scan, &error, step),
            Event::Proposed(Err(error)) => return self.retry_later(&scan, &error, step),
            Event::Proposed(Ok(answers)) => {
                for rejection in answers.into_iter().filter_map(|answer| answer.result.err()) {
                    tracing::info!(pool = %scan.pool.meta.name, "a backup is left for the next scan: {rejection}");
                }
            }
        }
        self.advance(host, scan, step);
    }
}

impl BackupLists {
    fn advance(&mut self, host: HostUid, mut scan: Scan, step: &mut Step<'_, (Uid, Event)>) {
        let uid = scan.pool.meta.uid;
        match scan.advance(step.view, step.services.seal()) {
            Next::Call(action) => {
                step.call_backup_pool(host, &scan.pool.meta.name, action, move |answer| (uid, Event::Answered(answer)));
            }
            Next::Propose(command) => step.propose(vec![command], move |result| (uid, Event::Proposed(result))),
            Next::Done => {
                self.failures.remove(&uid);
                self.scans.insert(uid, None);
                return step
                    .after(if scan.pool.is_only_read() { READ_ONLY_INTERVAL } else { INTERVAL }, (uid, Event::Due));
            }
        }
        self.scans.insert(uid, Some((host, scan)));
    }

    fn retry_later(&mut self, scan: &Scan, error: &dyn std::fmt::Display, step: &mut Step<'_, (Uid, Event)>) {
        let uid = scan.pool.meta.uid;
        tracing::warn!(pool = %scan.pool.meta.name, "cannot compare the list of backups with the pool: {error}");
        let failures = self.failures.entry(uid).or_default();
        *failures += 1;
        self.scans.insert(uid, None);
        step.after(Millis(RETRY_DELAY.0 * *failures as u64).min(INTERVAL), (uid, Event::Due));
    }
}
