//! Version 2 of a snapshot. Besides the objects, it contains the digest, the checkpoints and the history. Golden tests
//! fix the bytes.

use std::io::Write;
use std::sync::Arc;

use berth_model::{Revision, Timestamp};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::{RecordError, kind, v1};
use crate::cluster::Cluster;
use crate::digest::{Checkpoint, Digest};
use crate::history::{Block, History, Link};
use crate::requests::IdempotencyCache;

pub(super) const VERSION: u16 = 2;
/// The same layout for a cluster at version 2 or higher. Members of release 0.1 halt at this number.
pub(super) const CLUSTER_V2_RECORD_VERSION: u16 = 3;

/// First record of a snapshot.
#[derive(Debug, Serialize, Deserialize)]
struct SnapshotHead {
    info: Option<v1::Info>,
    revision: Revision,
    last_at: Timestamp,
    request_horizon: Timestamp,
    next_request: u64,
    next_network: u32,
    reserved: Vec<IpNet>,
    /// Digest of the state, which is checked after reading.
    digest: [u64; 4],
    checkpoints: Vec<StoredCheckpoint>,
    history_after: Revision,
    history_root: [u8; 32],
}

#[derive(Debug, Serialize, Deserialize)]
struct StoredCheckpoint {
    number: u64,
    revision: Revision,
    digest: [u64; 4],
}

/// Sealed block of the history.
#[derive(Debug, Serialize, Deserialize)]
struct HistoryBlock {
    records: u64,
    first: Revision,
    last: Revision,
    bytes: u64,
    /// Records, compressed with zstd.
    packed: Vec<u8>,
    link: [u8; 32],
}

/// Record of the history that is not in a sealed block yet.
#[derive(Debug, Serialize, Deserialize)]
struct UnsealedHistoryRecord {
    revision: Revision,
    record: Vec<u8>,
}

pub(super) fn write_snapshot(cluster: &Cluster, out: &mut dyn Write) -> Result<(), RecordError> {
    let checkpoint =
        |held: &Checkpoint| StoredCheckpoint { number: held.number, revision: held.revision, digest: held.digest.0 };
    let head = SnapshotHead {
        info: v1::info_to_stored(cluster.info),
        revision: cluster.revision,
        last_at: cluster.last_entry_time,
        request_horizon: cluster.idempotency_cache.horizon,
        next_request: cluster.idempotency_cache.next_sequence,
        next_network: cluster.next_network_number,
        reserved: cluster.reserved_subnets.iter().copied().collect(),
        digest: cluster.digest().0,
        checkpoints: cluster.checkpoints.iter().map(checkpoint).collect(),
        history_after: cluster.history.complete_after,
        history_root: cluster.history.base_link.0,
    };
    let is_raised = cluster.info.is_some_and(|info| info.version > 1);
    let version = if is_raised { CLUSTER_V2_RECORD_VERSION } else { VERSION };
    out.write_all(&berth_frame::encode_value(kind::SNAPSHOT_HEAD, version, &head)?)?;
    let mut written = v1::write_objects(cluster, out)? + super::storage::write_objects(cluster, out)?;
    written += super::kube::write_objects(cluster, out)? + super::network::write_objects(cluster, out)?;
    for ((host, _), holding) in &cluster.orphan_placements {
        let body = v1::encode_orphan_placement(*host, holding);
        out.write_all(&berth_frame::encode(kind::SNAPSHOT_ORPHAN_PLACEMENT, v1::VERSION, &body)?)?;
        written += 1;
    }
    for block in &cluster.history.blocks {
        let Block {
            record_count: records,
            first_revision: first,
            last_revision: last,
            uncompressed_bytes: bytes,
            compressed: packed,
            last_link: link,
        } = &**block;
        let (packed, link) = (packed.clone(), link.0);
        let frozen = HistoryBlock { records: *records, first: *first, last: *last, bytes: *bytes, packed, link };
        out.write_all(&berth_frame::encode_value(kind::SNAPSHOT_HISTORY_BLOCK, v1::VERSION, &frozen)?)?;
        written += 1;
    }
    for (revision, record) in &cluster.history.unsealed_records {
        let frozen = UnsealedHistoryRecord { revision: *revision, record: record.to_vec() };
        out.write_all(&berth_frame::encode_value(kind::SNAPSHOT_HISTORY_RECORD, v1::VERSION, &frozen)?)?;
        written += 1;
    }
    out.write_all(&v1::encode_snapshot_end(written)?)?;
    Ok(())
}

/// Returns the state without its objects, and the digest that it must have with them.
pub(super) fn read_snapshot_head(body: &[u8]) -> Result<(Cluster, Digest), RecordError> {
    let head: SnapshotHead = berth_frame::decode_body(kind::SNAPSHOT_HEAD, body)?;
    let checkpoint = |held: StoredCheckpoint| Checkpoint {
        number: held.number,
        revision: held.revision,
        digest: Digest(held.digest),
    };
    let cluster = Cluster {
        info: v1::info_into_model(head.info),
        revision: head.revision,
        last_entry_time: head.last_at,
        idempotency_cache: IdempotencyCache {
            horizon: head.request_horizon,
            next_sequence: head.next_request,
            ..IdempotencyCache::default()
        },
        next_network_number: head.next_network,
        reserved_subnets: head.reserved.into(),
        checkpoints: head.checkpoints.into_iter().map(checkpoint).collect(),
        history: History::starting_after(head.history_after, Link(head.history_root)),
        ..Cluster::default()
    };
    Ok((cluster, Digest(head.digest)))
}

/// Inserts a part of the history; returns false if the record is something else.
pub(super) fn insert_v2_record(cluster: &mut Cluster, record_kind: u16, body: &[u8]) -> Result<bool, RecordError> {
    let history = &mut cluster.history;
    match record_kind {
        kind::SNAPSHOT_ORPHAN_PLACEMENT => {
            let (host, holding) = v1::decode_orphan_placement(body)?;
            cluster.orphan_placements.insert((host, holding.vm), Arc::new(holding));
        }
        kind::SNAPSHOT_HISTORY_BLOCK => {
            let frozen: HistoryBlock = berth_frame::decode_body(record_kind, body)?;
            let HistoryBlock { records, first, last, bytes, packed, link } = frozen;
            let link = Link(link);
            history.head_link = link;
            history.record_count = history.record_count.saturating_add(records);
            history.uncompressed_bytes = history.uncompressed_bytes.saturating_add(bytes);
            history.blocks.push_back(Arc::new(Block {
                record_count: records,
                first_revision: first,
                last_revision: last,
                uncompressed_bytes: bytes,
                compressed: packed,
                last_link: link,
            }));
        }
        kind::SNAPSHOT_HISTORY_RECORD => {
            let UnsealedHistoryRecord { revision, record } = berth_frame::decode_body(record_kind, body)?;
            let length = record.len() as u64;
            history.head_link = history.head_link.next_link(&record);
            history.record_count += 1;
            history.uncompressed_bytes = history.uncompressed_bytes.saturating_add(length);
            history.unsealed_bytes = history.unsealed_bytes.saturating_add(length);
            history.unsealed_records.push_back((revision, record.into()));
        }
        _ => return Ok(false),
    }
    Ok(true)
}
