//! Snapshots: a head, one record for each object and other value, and an end with the number of records between them.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::sync::Arc;

use berth_frame::FrameError;
use berth_model::Revision;
use berth_model::session::PlacedVm;
use berth_stored::{FIRST_CLUSTER_VERSION, encode, stored_as_is, stored_struct};
use serde::{Deserialize, Serialize};

use super::layout::{Tags, access, placement};
use super::object::{decode_network_in_snapshot, encode_network_in_snapshot};
use super::values::{self, SingleValues, StoredOrphanPlacement, StoredPoolsOnHost, StoredRequest, StoredSingleValues};
use super::{RecordError, VERSION, check_cluster_version, decode_record, invalid_body, kind};
use crate::cluster::Cluster;
use crate::digest::{Checkpoint, Digest};
use crate::history::{Block, History, Link};
use crate::kinds::{ObjectKind, ObjectRef, SharedObject, StoredObject};

/// Version of the head at cluster version 1.
const HEAD_VERSION: u16 = 2;
/// The same layout at a higher cluster version. Members of release 0.1 halt at this number.
const RAISED_HEAD_VERSION: u16 = 3;

/// The kinds of records in the order in which releases 0.1 and 0.2 write them; later kinds follow. Networks are first,
/// because NICs and load balancers take addresses from them when they are read.
const RELEASED_ORDER: [u16; 26] = [
    0x020c, 0x0202, 0x0203, 0x0204, 0x0205, 0x020a, 0x020e, 0x020f, 0x0210, 0x0211, 0x0212, 0x0213, 0x0214, 0x020d,
    0x020b, 0x0206, 0x0215, 0x0216, 0x0217, 0x0218, 0x0219, 0x021a, 0x021b, 0x0209, 0x0207, 0x0208,
];

/// What the head has after the single values.
#[derive(Debug)]
struct Verification {
    /// Digest of the state, which is checked after reading.
    digest: Digest,
    checkpoints: Vec<Checkpoint>,
    history_after: Revision,
    history_root: Link,
}

/// Layout of a link of the history.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StoredLink([u8; 32]);

impl berth_stored::StoredForm<Link> for StoredLink {
    fn to_stored(link: Link, _: &mut berth_stored::ExtensionWriter) -> Self {
        Self(link.0)
    }
    fn into_model(self, _: &mut berth_stored::ExtensionReader) -> Link {
        Link(self.0)
    }
    fn required_version(_: &Link) -> u32 {
        FIRST_CLUSTER_VERSION
    }
}

stored_as_is!(Digest);

stored_struct! {
    StoredVerification = Verification {
        digest: Digest, checkpoints: Vec<StoredCheckpoint>, history_after: Revision, history_root: StoredLink,
    }
    StoredCheckpoint = Checkpoint { number: u64, revision: Revision, digest: Digest }
    StoredBlock = Block {
        record_count: u64,
        first_revision: Revision,
        last_revision: Revision,
        uncompressed_bytes: u64,
        compressed: Vec<u8>,
        last_link: StoredLink,
    }
}

type StoredHead = (StoredSingleValues, StoredVerification);
/// The last record that the audit log has dropped.
type StoredAuditStart = (Revision, StoredLink);
type StoredAccessLog = (String, access::AccessLogHead);
/// A record of the history that is not in a sealed block yet.
type StoredHistoryRecord = (Revision, Vec<u8>);

/// The bodies of all records of one kind. They are encoded while they are written, so a snapshot needs little memory.
type Section<'a> = (u16, Box<dyn Iterator<Item = Vec<u8>> + 'a>);

/// Writes the whole state, with one record for each object.
pub fn write_snapshot(cluster: &Cluster, out: &mut dyn Write) -> Result<(), RecordError> {
    let verification = Verification {
        digest: cluster.digest(),
        checkpoints: cluster.checkpoints.iter().copied().collect(),
        history_after: cluster.history.complete_after,
        history_root: cluster.history.base_link,
    };
    let head = encode::<StoredHead, _>((SingleValues::of(cluster), verification));
    let is_raised = cluster.info.is_some_and(|info| info.version > FIRST_CLUSTER_VERSION);
    let head_version = if is_raised { RAISED_HEAD_VERSION } else { HEAD_VERSION };
    out.write_all(&berth_frame::encode(kind::SNAPSHOT_HEAD, head_version, &head)?)?;
    let mut sections: Vec<_> = object_sections(cluster).chain(value_sections(cluster)).collect();
    sections.sort_by_key(|(kind, _)| RELEASED_ORDER.iter().position(|released| released == kind).unwrap_or(usize::MAX));
    let mut count = 0_u64;
    for (kind, bodies) in sections {
        for body in bodies {
            out.write_all(&berth_frame::encode(kind, VERSION, &body)?)?;
            count += 1;
        }
    }
    Ok(out.write_all(&berth_frame::encode_value(kind::SNAPSHOT_END, VERSION, &count)?)?)
}

fn section<'a>(kind: u16, bodies: impl Iterator<Item = Vec<u8>> + 'a) -> Section<'a> {
    (kind, Box::new(bodies))
}

fn object_sections(cluster: &Cluster) -> impl Iterator<Item = Section<'_>> {
    let encode_object = move |object: SharedObject| match object.to_ref() {
        ObjectRef::Network(network) => {
            encode_network_in_snapshot(network.clone(), cluster.next_addresses.get(&network.uid()).copied())
        }
        other => other.to_stored_object().encode(),
    };
    cluster.objects_by_record_kind().into_iter().map(move |(kind, objects)| section(kind, objects.map(encode_object)))
}

fn value_sections(cluster: &Cluster) -> Vec<Section<'_>> {
    let access_logs =
        cluster.access_log_heads.iter().map(|(member, head)| encode::<StoredAccessLog, _>((member.clone(), *head)));
    let proposals = cluster.move_proposals.iter().map(|proposal| values::encode_proposal(proposal));
    let requests = cluster.idempotency_cache.iter().map(|(id, request)| values::encode_answered_request(id, request));
    let pools = cluster.storage.pools_on_hosts.iter().map(|(host, pools)| values::encode_pools_on_host(*host, pools));
    let orphans = cluster
        .orphan_placements
        .iter()
        .map(|((host, _), placement)| values::encode_orphan_placement(*host, placement));
    let audit = &cluster.audit;
    let audit_start = (audit.base_link != Link::default())
        .then(|| encode::<StoredAuditStart, _>((audit.complete_after, audit.base_link)));
    vec![
        section(kind::SNAPSHOT_ACCESS_LOG, access_logs),
        section(kind::SNAPSHOT_PROPOSAL, proposals),
        section(kind::SNAPSHOT_REQUEST, requests),
        section(kind::SNAPSHOT_POOLS_ON_HOST, pools),
        section(kind::SNAPSHOT_ORPHAN_PLACEMENT, orphans),
        section(kind::SNAPSHOT_HISTORY_BLOCK, encode_blocks(&cluster.history)),
        section(kind::SNAPSHOT_HISTORY_RECORD, encode_unsealed(&cluster.history)),
        section(kind::SNAPSHOT_AUDIT_START, audit_start.into_iter()),
        section(kind::SNAPSHOT_AUDIT_BLOCK, encode_blocks(audit)),
        section(kind::SNAPSHOT_AUDIT_RECORD, encode_unsealed(audit)),
    ]
}

fn encode_blocks(history: &History) -> impl Iterator<Item = Vec<u8>> {
    history.blocks.iter().map(|block| encode::<StoredBlock, _>(Block::clone(block)))
}

fn encode_unsealed(history: &History) -> impl Iterator<Item = Vec<u8>> {
    history
        .unsealed_records
        .iter()
        .map(|(revision, record)| encode::<StoredHistoryRecord, _>((*revision, record.to_vec())))
}

/// Reads the whole state until the end of `from`, and builds its indices.
pub fn read_snapshot(from: &mut dyn Read) -> Result<Cluster, RecordError> {
    let (mut cluster, stored_digest) = read_head(from)?;
    let object_kinds: BTreeMap<_, _> = ObjectKind::all().into_iter().map(|kind| (kind.record_kind(), kind)).collect();
    let mut count = 0;
    let expected_count: u64 = loop {
        let Some(StreamRecord { kind, version, body }) = read_next_record(from)? else {
            return Err(RecordError::Incomplete(format!(
                "the snapshot ends after {count} records without an end record"
            )));
        };
        if version != VERSION {
            return Err(RecordError::UnknownRecord { kind, version });
        }
        match object_kinds.get(&kind) {
            Some(object_kind) => insert_object(&mut cluster, *object_kind, &body)?,
            None if kind == kind::SNAPSHOT_END => break berth_frame::decode_body(kind, &body)?,
            None => insert_value(&mut cluster, kind, &body)?,
        }
        count += 1;
    };
    if expected_count != count {
        return Err(RecordError::Incomplete(format!(
            "the snapshot is damaged: it should have {expected_count} records, but has {count}"
        )));
    }
    if read_next_record(from)?.is_some() {
        return Err(RecordError::Incomplete("the snapshot is damaged: it has more data after its end".into()));
    }
    cluster.digest_sum = cluster.recompute_digest();
    cluster.usage = cluster.recount_usage();
    let digest = cluster.digest();
    if digest != stored_digest {
        return Err(RecordError::Incomplete(format!(
            "the digest of the state is {digest}, but the snapshot was written with {stored_digest}"
        )));
    }
    Ok(cluster)
}

/// Returns the state without its objects, and the digest that it must have with them.
fn read_head(from: &mut dyn Read) -> Result<(Cluster, Digest), RecordError> {
    let Some(StreamRecord { kind, version, body }) = read_next_record(from)? else {
        return Err(RecordError::Incomplete("the snapshot is empty".into()));
    };
    if !matches!((kind, version), (kind::SNAPSHOT_HEAD, HEAD_VERSION | RAISED_HEAD_VERSION)) {
        return Err(RecordError::UnknownRecord { kind, version });
    }
    let (values, verification) = decode_record::<StoredHead, (SingleValues, Verification)>(kind, &body)?;
    let Verification { digest, checkpoints, history_after, history_root } = verification;
    let history = History::starting_after(history_after, history_root);
    let cluster = Cluster { checkpoints: checkpoints.into(), history, ..values.into_cluster() };
    if let Some(info) = cluster.info {
        check_cluster_version(info.version)?;
    }
    Ok((cluster, digest))
}

fn insert_object(cluster: &mut Cluster, kind: ObjectKind, body: &[u8]) -> Result<(), RecordError> {
    let invalid = |error| invalid_body(kind.record_kind(), &error);
    let object = if kind == ObjectKind::Network {
        let (network, next_address) = decode_network_in_snapshot(body).map_err(invalid)?;
        cluster.next_addresses.extend(next_address.map(|address| (network.uid(), address)));
        StoredObject::Network(Box::new(network))
    } else {
        StoredObject::decode(kind, body).map_err(invalid)?
    };
    cluster.insert_stored_object(object);
    Ok(())
}

fn insert_value(cluster: &mut Cluster, kind: u16, body: &[u8]) -> Result<(), RecordError> {
    match kind {
        kind::SNAPSHOT_ACCESS_LOG => {
            let (member, head) = decode_record::<StoredAccessLog, _>(kind, body)?;
            cluster.access_log_heads.insert(member, head);
        }
        kind::SNAPSHOT_PROPOSAL => {
            cluster.move_proposals.push_back(Arc::new(decode_record::<placement::Proposal, _>(kind, body)?));
        }
        kind::SNAPSHOT_REQUEST => {
            let (id, request) = decode_record::<StoredRequest, _>(kind, body)?;
            cluster.idempotency_cache.restore_entry(id, request);
        }
        kind::SNAPSHOT_POOLS_ON_HOST => {
            let (host, pools) = decode_record::<StoredPoolsOnHost, _>(kind, body)?;
            cluster.storage.pools_on_hosts.insert(host, Arc::new(pools));
        }
        kind::SNAPSHOT_ORPHAN_PLACEMENT => {
            let (host, placement): (_, PlacedVm) = decode_record::<StoredOrphanPlacement, _>(kind, body)?;
            cluster.index_orphan(host, &placement);
            cluster.orphan_placements.insert((host, placement.vm), Arc::new(placement));
        }
        kind::SNAPSHOT_HISTORY_BLOCK => cluster.history.restore_block(decode_record::<StoredBlock, _>(kind, body)?),
        kind::SNAPSHOT_AUDIT_START => {
            let (revision, link) = decode_record::<StoredAuditStart, _>(kind, body)?;
            cluster.audit = History::starting_after(revision, link);
        }
        kind::SNAPSHOT_AUDIT_BLOCK => cluster.audit.restore_block(decode_record::<StoredBlock, _>(kind, body)?),
        kind::SNAPSHOT_HISTORY_RECORD | kind::SNAPSHOT_AUDIT_RECORD => {
            let (revision, record): (_, Vec<u8>) = decode_record::<StoredHistoryRecord, _>(kind, body)?;
            let history = if kind == kind::SNAPSHOT_AUDIT_RECORD { &mut cluster.audit } else { &mut cluster.history };
            history.append_encoded(revision, record.into());
        }
        _ => return Err(RecordError::UnknownRecord { kind, version: VERSION }),
    }
    Ok(())
}

struct StreamRecord {
    kind: u16,
    version: u16,
    body: Vec<u8>,
}

/// Next record of a stream; none at its end.
fn read_next_record(from: &mut dyn Read) -> Result<Option<StreamRecord>, RecordError> {
    let mut bytes = Vec::new();
    let mut length = berth_frame::HEADER_BYTES;
    loop {
        let available = bytes.len();
        from.take((length - available) as u64).read_to_end(&mut bytes)?;
        if bytes.is_empty() {
            return Ok(None);
        }
        match berth_frame::decode(&bytes) {
            Ok(record) => {
                let berth_frame::Header { kind, version, .. } = record.header;
                return Ok(Some(StreamRecord { kind, version, body: bytes.split_off(berth_frame::HEADER_BYTES) }));
            }
            Err(FrameError::Truncated { needed, .. }) if needed > length && bytes.len() == length => length = needed,
            Err(error) => return Err(error.into()),
        }
    }
}

/// Like [`write_snapshot`], but into memory.
pub fn encode_snapshot(cluster: &Cluster) -> Result<Vec<u8>, RecordError> {
    let mut bytes = Vec::new();
    write_snapshot(cluster, &mut bytes)?;
    Ok(bytes)
}

/// Like [`read_snapshot`], but from memory.
pub fn decode_snapshot(mut bytes: &[u8]) -> Result<Cluster, RecordError> {
    read_snapshot(&mut bytes)
}
