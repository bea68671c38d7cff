//! Connects the state machine to openraft: applies committed entries, and creates and installs snapshots.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::stream::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::watch;

use crate::machine::{DynStateMachine, Entry, SnapshotEncoder};
use crate::snapshot::{Snapshot, SnapshotFile, SnapshotStore};
use crate::store::log::run_blocking_io;
use crate::store::panic_message;
use crate::types::{LogId, Payload, SnapshotMeta, StoredMembership, Types};

pub(crate) type Raft = openraft::Raft<Types, StateMachineDriver>;

/// Maximum number of entries per call of the state machine: enough to share the cost of a call, and few enough that the
/// first result does not wait long for the last one.
const MAX_ENTRIES_PER_BATCH: usize = 256;

/// From this total size on, a batch usually keeps a state machine busy for several milliseconds. A member that catches
/// up applies only such batches.
const BLOCKING_BATCH_BYTES: usize = 32 * 1024;

/// The state machine, and what the log must know about its state.
pub(crate) struct StateMachineDriver {
    state_machine: Box<dyn DynStateMachine>,
    applied: Option<LogId>,
    membership: StoredMembership,
    snapshots: Arc<SnapshotStore>,
    applied_sender: watch::Sender<Option<u64>>,
    failure: Arc<OnceLock<String>>,
}

impl StateMachineDriver {
    /// Wraps a state machine that has the state that `meta` describes, or its initial state.
    pub(crate) fn new(
        machine: Box<dyn DynStateMachine>,
        meta: Option<SnapshotMeta>,
        snapshots: Arc<SnapshotStore>,
    ) -> Self {
        let SnapshotMeta { last_log_id, last_membership } = meta.unwrap_or_default();
        let applied_sender = watch::Sender::new(last_log_id.map(|id| id.index));
        Self {
            state_machine: machine,
            applied: last_log_id,
            membership: last_membership,
            snapshots,
            applied_sender,
            failure: Arc::default(),
        }
    }

    /// Watches the index of the last applied entry.
    pub(crate) fn watch_applied_index(&self) -> watch::Receiver<Option<u64>> {
        self.applied_sender.subscribe()
    }

    /// Is set when the state machine fails, so that reopening the member would not help.
    pub(crate) fn failure(&self) -> Arc<OnceLock<String>> {
        Arc::clone(&self.failure)
    }

    fn mark_failed(&self, reason: String) -> io::Error {
        self.failure.get_or_init(|| reason.clone());
        io::Error::other(reason)
    }

    fn publish_applied(&self) {
        self.applied_sender.send_replace(self.applied.map(|id| id.index));
    }

    /// Applies proposals. If the state machine panics or returns the wrong number of results, only the member stops,
    /// not the process.
    fn apply_entries(&mut self, entries: &[Entry]) -> io::Result<Vec<Bytes>> {
        if entries.is_empty() {
            return Ok(Vec::new());
        }
        let range = || format!("{} to {}", entries[0].index, entries[entries.len() - 1].index);
        let answers = match catch_unwind(AssertUnwindSafe(|| self.state_machine.apply(entries))) {
            Ok(answers) => answers,
            Err(panic) => {
                let message = panic_message(panic.as_ref());
                return Err(self
                    .mark_failed(format!("the state machine panicked while applying entries {}: {message}", range())));
            }
        };
        if answers.len() == entries.len() {
            return Ok(answers);
        }
        let (got, desired) = (answers.len(), entries.len());
        Err(self.mark_failed(format!("the state machine returned {got} results for the {desired} entries {}", range())))
    }
}

impl RaftStateMachine<Types> for StateMachineDriver {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        let mut batches = entries.try_chunks(MAX_ENTRIES_PER_BATCH);
        while let Some(batch) = batches.try_next().await.map_err(|error| error.1)? {
            let mut proposals = Vec::with_capacity(batch.len());
            let mut responders = Vec::with_capacity(batch.len());
            let mut applied = self.applied;
            let mut membership = None;
            for (entry, responder) in batch {
                let id = entry.log_id;
                applied = Some(id);
                let is_proposal = match entry.payload {
                    EntryPayload::Normal(Payload(payload)) => {
                        proposals.push(Entry { index: id.index, term: id.leader_id.term, payload });
                        true
                    }
                    EntryPayload::Membership(members) => {
                        membership = Some(StoredMembership::new(Some(id), members));
                        false
                    }
                    EntryPayload::Blank => false,
                };
                responders.push((is_proposal, responder));
            }
            let payload_bytes: usize = proposals.iter().map(|entry| entry.payload.len()).sum();
            let answers = if payload_bytes < BLOCKING_BATCH_BYTES {
                self.apply_entries(&proposals)
            } else {
                run_blocking(|| self.apply_entries(&proposals))
            };
            let mut answers = answers?.into_iter();
            let count = |number| u64::try_from(number).unwrap_or(u64::MAX);
            let last = applied.map_or(0, |id| id.index);
            self.snapshots.trigger.record_applied(last, count(responders.len()), count(payload_bytes));
            self.applied = applied;
            self.publish_applied();
            if let Some(membership) = membership {
                self.membership = membership;
            }
            for (is_proposal, responder) in responders {
                let answer = if is_proposal { answers.next() } else { None };
                if let Some(responder) = responder {
                    responder.send(answer.unwrap_or_default());
                }
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let meta = SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() };
        self.snapshots.trigger.snapshot_started();
        SnapshotBuilder {
            encoder: Some(self.state_machine.snapshot_encoder()),
            meta,
            snapshots: Arc::clone(&self.snapshots),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotFile) -> Result<(), io::Error> {
        let store = Arc::clone(&self.snapshots);
        let announced = meta.clone();
        let file = run_blocking_io(move || store.install(&announced, &snapshot)).await?;
        let restore = || file.restore(|from| self.state_machine.restore(from));
        let restored = run_blocking(|| catch_unwind(AssertUnwindSafe(restore)));
        restored.unwrap_or_else(|panic| Err(panic_message(panic.as_ref()).into())).map_err(|error| {
            self.mark_failed(format!("the state machine cannot load the received snapshot: {error}"))
        })?;
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.publish_applied();
        self.snapshots.trigger.snapshot_started();
        self.snapshots.trigger.snapshot_ended();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        Ok(self.snapshots.current())
    }
}

/// Runs long work while other threads take over the tasks of this one, so that votes and heartbeats are still answered.
///
/// The log does this for large batches. A state machine does it for small entries that may cause much work.
pub fn run_blocking<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        // A simulation has only one thread.
        _ => work(),
    }
}

/// Writes a snapshot while the state machine continues to apply entries.
pub(crate) struct SnapshotBuilder {
    /// `None` after the snapshot was written.
    encoder: Option<SnapshotEncoder>,
    meta: SnapshotMeta,
    snapshots: Arc<SnapshotStore>,
}

impl RaftSnapshotBuilder<Types> for SnapshotBuilder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let encoder = self.encoder.take().ok_or_else(|| io::Error::other("a snapshot can be written only once"))?;
        let meta = self.meta.clone();
        let snapshots = Arc::clone(&self.snapshots);
        let written = run_blocking_io(move || snapshots.write(&meta, encoder)).await;
        self.snapshots.trigger.snapshot_ended();
        written
    }
}
