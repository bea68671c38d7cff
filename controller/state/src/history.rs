//! History: who changed what, and every object at earlier revisions. There is one record for each revision, and at
//! least the last hundred thousand are kept.
//!
//! A record does not contain the object, but the difference that leads from its bytes back to those before the change.
//! An object at an earlier revision is found by going back from the current one. So a small change takes little space,
//! and newer records never need those that were dropped.
//!
//! ```text
//!   now ◀─ record 41 ─ record 40 ─ … ─ record 7        object at 20: now, without 41 … 21
//!          └ open, as written ┘ └ sealed blocks, compressed ┘
//! ```
//!
//! New records are collected in an open block. A full block is compressed and sealed, and all clones and snapshots of
//! the state share it. What is dropped depends only on counts and uncompressed size. So it is the same on every member,
//! whatever library compressed it. Secrets are not in the history: a record shows only that there was user data, and
//! the ID of its key.

mod audit;
mod chain;
mod changes;
mod query;

use std::sync::Arc;

use berth_model::{Actor, Name, RequestId, Revision, Timestamp, Uid};
use imbl::Vector;

use crate::cluster::Cluster;
use crate::command::Command;
use crate::digest;
use crate::kinds::ObjectRef;
use crate::outcome::Change;
use crate::record::{self, RecordError};

pub use crate::kinds::{ObjectKind, StoredObject};
pub use chain::{ChainError, Link, ParseLinkError, VerifiedChain, verify_links};
pub use changes::{HostChange, ObjectChange, VmChange, host_changes, vm_changes};
pub use query::{HistoryError, ObjectKey, PastObject, Query, list_changes, object_at, verify_chain};

/// Difference that leads from an object back to its previous version.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReverseDiff {
    /// Revision of the previous version.
    pub previous_revision: Revision,
    /// Version of the records that defines the layout of the bytes.
    pub record_version: u16,
    /// Number of bytes at the beginning that did not change.
    pub unchanged_prefix_bytes: u32,
    /// Number of bytes at the end that did not change.
    pub unchanged_suffix_bytes: u32,
    /// Previous bytes between them.
    pub replaced_bytes: Vec<u8>,
}

/// One change of one object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangeRecord {
    /// Each change has a revision of its own.
    pub revision: Revision,
    /// Entry time of the change.
    pub changed_at: Timestamp,
    pub actor: Actor,
    /// ID of the client's request, if there was one.
    pub request: Option<RequestId>,
    pub command: String,
    pub kind: ObjectKind,
    pub project: Name,
    pub name: Name,
    pub uid: Uid,
    /// Whether the object exists after the change.
    pub exists_after: bool,
    /// None if the object did not exist before.
    pub reverse_diff: Option<ReverseDiff>,
}

/// Sealed block of records. Immutable and shared.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Block {
    pub(crate) record_count: u64,
    pub(crate) first_revision: Revision,
    pub(crate) last_revision: Revision,
    /// Uncompressed size of the records.
    pub(crate) uncompressed_bytes: u64,
    /// The encoded records, compressed with zstd.
    pub(crate) compressed: Vec<u8>,
    /// Link of the last record.
    pub(crate) last_link: Link,
}

impl Block {
    pub(crate) fn unpack(&self) -> Result<Vec<ChangeRecord>, RecordError> {
        let broken = |reason: String| {
            RecordError::Incomplete(format!("history from revision {}: {reason}", self.first_revision))
        };
        let size = usize::try_from(self.uncompressed_bytes).map_err(|error| broken(error.to_string()))?;
        let raw = zstd::bulk::decompress(&self.compressed, size).map_err(|error| broken(error.to_string()))?;
        record::decode_history(&raw)
    }
}

/// The history of the replicated state. Cloning is cheap.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct History {
    pub(crate) blocks: Vector<Arc<Block>>,
    /// Records that are not sealed yet, each encoded separately.
    pub(crate) unsealed_records: Vector<(Revision, Arc<[u8]>)>,
    pub(crate) unsealed_bytes: u64,
    pub(crate) record_count: u64,
    pub(crate) uncompressed_bytes: u64,
    /// All changes after this revision are known.
    pub(crate) complete_after: Revision,
    /// Link of the last record that was dropped.
    pub(crate) base_link: Link,
    /// Link of the last record.
    pub(crate) head_link: Link,
}

/// Level 1 takes a third of the time of the default level, and saves almost as much.
const COMPRESSION_LEVEL: i32 = 1;

impl History {
    /// Minimum number of records, unless they exceed [`History::MAX_BYTES`].
    pub const MIN_RECORDS: u64 = 100_000;
    /// Maximum size of all records before compression.
    pub const MAX_BYTES: u64 = 128 << 20;
    /// Maximum number of records in a block.
    const MAX_BLOCK_RECORDS: usize = 256;
    /// A block is sealed when it reaches this size. Its last record may exceed it.
    const TARGET_BLOCK_BYTES: u64 = 1 << 20;

    /// A history that starts after this revision, and continues the chain at `last_link`.
    pub(crate) fn starting_after(revision: Revision, link: Link) -> Self {
        Self { complete_after: revision, base_link: link, head_link: link, ..Self::default() }
    }

    /// Oldest revision at which objects can still be shown.
    pub fn oldest_revision(&self) -> Revision {
        self.complete_after
    }

    pub fn len(&self) -> u64 {
        self.record_count
    }

    pub fn is_empty(&self) -> bool {
        self.record_count == 0
    }

    /// Uncompressed size in bytes.
    pub fn uncompressed_bytes(&self) -> u64 {
        self.uncompressed_bytes
    }

    /// Memory use in bytes. Less than [`History::uncompressed_bytes`], and different on each member.
    pub fn memory_bytes(&self) -> u64 {
        self.blocks.iter().map(|block| block.compressed.len() as u64).sum::<u64>() + self.unsealed_bytes
    }

    /// Returns the blocks that this displaces.
    pub(crate) fn push(&mut self, record: &ChangeRecord) -> Vec<Arc<Block>> {
        if self.append(record) { self.evict_blocks(Self::MIN_RECORDS, Self::MAX_BYTES) } else { Vec::new() }
    }

    /// Returns whether this has sealed a block.
    fn append(&mut self, record: &ChangeRecord) -> bool {
        self.append_encoded(record.revision, record::encode_history(record).into());
        let is_full =
            self.unsealed_records.len() >= Self::MAX_BLOCK_RECORDS || self.unsealed_bytes >= Self::TARGET_BLOCK_BYTES;
        if is_full {
            self.seal_block();
        }
        is_full
    }

    /// Adds a record to the open block. The sums saturate, because a damaged snapshot may claim any size.
    pub(crate) fn append_encoded(&mut self, revision: Revision, encoded: Arc<[u8]>) {
        let length = encoded.len() as u64;
        self.head_link = self.head_link.next_link(&encoded);
        self.unsealed_records.push_back((revision, encoded));
        self.unsealed_bytes = self.unsealed_bytes.saturating_add(length);
        self.uncompressed_bytes = self.uncompressed_bytes.saturating_add(length);
        self.record_count = self.record_count.saturating_add(1);
    }

    /// Adds the next block of a snapshot.
    pub(crate) fn restore_block(&mut self, block: Block) {
        self.head_link = block.last_link;
        self.record_count = self.record_count.saturating_add(block.record_count);
        self.uncompressed_bytes = self.uncompressed_bytes.saturating_add(block.uncompressed_bytes);
        self.blocks.push_back(Arc::new(block));
    }

    pub(crate) fn seal_block(&mut self) {
        let (Some((first, _)), Some((last, _))) = (self.unsealed_records.front(), self.unsealed_records.back()) else {
            return;
        };
        let (first, last) = (*first, *last);
        let mut raw = Vec::with_capacity(usize::try_from(self.unsealed_bytes).unwrap_or_default());
        self.unsealed_records.iter().for_each(|(_, encoded)| raw.extend_from_slice(encoded));
        let mut compressed =
            zstd::bulk::compress(&raw, COMPRESSION_LEVEL).expect("compressing from memory to memory cannot fail");
        // It was allocated for data that cannot be compressed.
        compressed.shrink_to_fit();
        let records = self.unsealed_records.len() as u64;
        self.blocks.push_back(Arc::new(Block {
            record_count: records,
            first_revision: first,
            last_revision: last,
            uncompressed_bytes: self.unsealed_bytes,
            compressed,
            last_link: self.head_link,
        }));
        self.unsealed_records.clear();
        self.unsealed_bytes = 0;
    }

    /// Drops the oldest blocks beyond these limits. The limit of bytes has priority: then fewer records are kept.
    fn evict_blocks(&mut self, records: u64, bytes: u64) -> Vec<Arc<Block>> {
        let mut dropped = Vec::new();
        while let Some(oldest) = self.blocks.front() {
            if self.record_count - oldest.record_count < records && self.uncompressed_bytes <= bytes {
                break;
            }
            dropped.extend(self.drop_oldest_block());
        }
        dropped
    }

    fn drop_oldest_block(&mut self) -> Option<Arc<Block>> {
        let oldest = self.blocks.pop_front()?;
        self.record_count -= oldest.record_count;
        self.uncompressed_bytes -= oldest.uncompressed_bytes;
        self.complete_after = oldest.last_revision;
        self.base_link = oldest.last_link;
        Some(oldest)
    }
}

impl ObjectRef<'_> {
    /// Encoded object without its revision and its secrets, so that two versions differ in few bytes.
    pub(crate) fn encode_body(self) -> Vec<u8> {
        let mut object = self.to_stored_object();
        object.meta_mut().revision = Revision::default();
        object.redact();
        object.encode()
    }
}

/// Reverses [`ObjectRef::encode_body`], as far as that is possible.
pub(crate) fn decode_body(kind: ObjectKind, body: &[u8]) -> Result<StoredObject, RecordError> {
    if kind == ObjectKind::Kube {
        return Err(RecordError::Incomplete("the history does not keep the bodies of Kubernetes objects".into()));
    }
    StoredObject::decode(kind, body)
        .map_err(|error| RecordError::Incomplete(format!("cannot read an object in the history: {error}")))
}

/// Updates everything that depends on changed objects: the digest, the usage of projects, and the history.
pub(crate) fn update_derived_state(cluster: &mut Cluster, command: &Command, at: Timestamp, changes: &[Change]) {
    for change in changes {
        let (before, after) = change.object.before_and_after();
        let (old, new) = (before.map(ObjectRef::encode_body), after.map(ObjectRef::encode_body));
        if let (Some(object), Some(body)) = (before, &old) {
            digest::remove_object(&mut cluster.digest_sum, object, body);
        }
        if let (Some(object), Some(body)) = (after, &new) {
            digest::add_object(&mut cluster.digest_sum, object, body);
        }
        digest::replace_sealed_value(&mut cluster.digest_sum, before, after);
        cluster.update_usage(before, after);
        let Some(object) = after.or(before) else { continue };
        let reverse_diff = before
            .zip(old)
            .map(|(before, old)| diff_to_previous(before.meta().revision, &old, new.as_deref().unwrap_or(&[])));
        let meta = object.meta();
        let displaced = cluster.history.push(&ChangeRecord {
            revision: change.revision,
            changed_at: at,
            actor: command.actor.clone(),
            request: command.request.map(|(id, _)| id),
            command: command.body.name().to_owned(),
            kind: object.kind(),
            project: meta.project.clone(),
            name: meta.name.clone(),
            uid: meta.uid,
            exists_after: after.is_some(),
            reverse_diff,
        });
        for block in displaced {
            cluster.move_to_audit(&block);
        }
    }
}

/// Difference from `new` back to `old`: everything between their common beginning and their common end.
fn diff_to_previous(revision: Revision, old: &[u8], new: &[u8]) -> ReverseDiff {
    let front = old.iter().zip(new).take_while(|(a, b)| a == b).count();
    let back = old[front..].iter().rev().zip(new[front..].iter().rev()).take_while(|(a, b)| a == b).count();
    let length = |bytes: usize| u32::try_from(bytes).expect("a log entry, and so an object, is far below 4 GiB");
    ReverseDiff {
        previous_revision: revision,
        record_version: record::VERSION,
        unchanged_prefix_bytes: length(front),
        unchanged_suffix_bytes: length(back),
        replaced_bytes: old[front..old.len() - back].to_vec(),
    }
}

impl ReverseDiff {
    /// Returns the previous bytes, given the current ones.
    fn apply_to(&self, new: &[u8]) -> Option<Vec<u8>> {
        let (front, back) = (self.unchanged_prefix_bytes as usize, self.unchanged_suffix_bytes as usize);
        let head = new.get(..front)?;
        let tail = new.get(new.len().checked_sub(back).filter(|start| *start >= front)?..)?;
        Some([head, &self.replaced_bytes, tail].concat())
    }
}

#[cfg(test)]
mod tests;
