//! Stored formats of the replicated state: frozen encodings, with one module for each version.
//!
//! A record is a [`berth_frame`] frame with a postcard body. Golden tests fix its bytes (invariant: Stored formats are
//! frozen). A new field needs a new version of the record, which is written only when the cluster version guarantees
//! that every member can read it. `docs/formats.md` lists the versions. An unknown kind or version is an error that
//! halts the member (invariant: Unknown records halt).

mod batch_v2;
mod extension;
mod kube;
mod network;
mod seed_data;
mod storage;
mod stored;
mod v1;
mod v2;
mod wording;

use std::io::{self, Read, Write};

use berth_frame::FrameError;
use berth_model::access::{Account, Role};
use berth_model::credential::{Authority, Token};
use berth_model::host::Host;
use berth_model::image::Image;
use berth_model::instancetype::{InstanceType, Preference};
use berth_model::network::Network;
use berth_model::placement::Proposal;
use berth_model::project::Project;
use berth_model::secret::Secret;
use berth_model::session::PlacedVm;
use berth_model::vm::Vm;
use berth_model::{HostUid, RequestId};

pub(crate) use kube::encode_kube_object;
pub(crate) use network::encode_network_object;
pub use seed_data::{decode_seed_data, encode_seed_data};
pub(crate) use storage::{
    encode_class, encode_disk_snapshot, encode_job, encode_pool, encode_pools_on_host, encode_volume,
};

use crate::cluster::Cluster;
use crate::command::{Batch, Body};
use crate::history::{self, ObjectKind, StoredObject};
use crate::outcome::CommandAnswer;
use crate::requests::AnsweredRequest;

/// Kinds of records. The numbers never change.
mod kind {
    pub(super) const BATCH: u16 = 0x0101;
    pub(super) const ANSWERS: u16 = 0x0102;
    pub(super) const SNAPSHOT_HEAD: u16 = 0x0201;
    pub(super) const SNAPSHOT_VM: u16 = 0x0202;
    pub(super) const SNAPSHOT_HOST: u16 = 0x0203;
    pub(super) const SNAPSHOT_IMAGE: u16 = 0x0204;
    pub(super) const SNAPSHOT_INSTANCE_TYPE: u16 = 0x0205;
    pub(super) const SNAPSHOT_REQUEST: u16 = 0x0206;
    pub(super) const SNAPSHOT_HISTORY_BLOCK: u16 = 0x0207;
    pub(super) const SNAPSHOT_HISTORY_RECORD: u16 = 0x0208;
    pub(super) const SNAPSHOT_ORPHAN_PLACEMENT: u16 = 0x0209;
    pub(super) const SNAPSHOT_PREFERENCE: u16 = 0x020a;
    pub(super) const SNAPSHOT_PROPOSAL: u16 = 0x020b;
    pub(super) const SNAPSHOT_NETWORK: u16 = 0x020c;
    pub(super) const SNAPSHOT_VOLUME: u16 = 0x020d;
    pub(super) const SNAPSHOT_PROJECT: u16 = 0x020e;
    pub(super) const SNAPSHOT_ACCOUNT: u16 = 0x020f;
    pub(super) const SNAPSHOT_ROLE: u16 = 0x0210;
    pub(super) const SNAPSHOT_TOKEN: u16 = 0x0211;
    pub(super) const SNAPSHOT_AUTHORITY: u16 = 0x0212;
    pub(super) const SNAPSHOT_ACCESS_LOG: u16 = 0x0213;
    pub(super) const SNAPSHOT_SECRET: u16 = 0x0214;
    pub(super) const SNAPSHOT_POOL: u16 = 0x0215;
    pub(super) const SNAPSHOT_STORAGE_CLASS: u16 = 0x0216;
    pub(super) const SNAPSHOT_DISK_SNAPSHOT: u16 = 0x0217;
    pub(super) const SNAPSHOT_JOB: u16 = 0x0218;
    pub(super) const SNAPSHOT_POOLS_ON_HOST: u16 = 0x0219;
    pub(super) const SNAPSHOT_KUBE_OBJECT: u16 = 0x021a;
    pub(super) const SNAPSHOT_NETWORK_OBJECT: u16 = 0x021b;
    pub(super) const SNAPSHOT_END: u16 = 0x02ff;
    /// Within an encrypted value.
    pub(super) const SEED_DATA: u16 = 0x0501;
}

/// Why a record could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// The frame is damaged, or has another kind or version.
    #[error("cannot read a record of the replicated state; do not delete it: a newer release may have written it")]
    Frame(#[from] FrameError),
    /// The kind or version is unknown to this program.
    #[error("unknown record kind {kind:#06x}, version {version}: a newer release wrote it")]
    UnknownRecord { kind: u16, version: u16 },
    /// The cluster version is higher than this program supports.
    #[error(
        "the cluster has version {cluster_version}, but this program supports only versions up to {max_supported}: install the release \
        that the other controllers run"
    )]
    UnsupportedClusterVersion {
        cluster_version: u32,
        /// Newest version that this program supports.
        max_supported: u32,
    },
    /// A snapshot or the history has missing or inconsistent records.
    #[error("stored data of the replicated state is incomplete or damaged: {0}")]
    Incomplete(String),
    #[error("cannot read or write a snapshot of the replicated state")]
    Io(#[from] io::Error),
}

/// Rejects a cluster version that this program does not support.
fn check_cluster_version(cluster: u32) -> Result<(), RecordError> {
    let known = Cluster::NEWEST_VERSION;
    if cluster > known {
        Err(RecordError::UnsupportedClusterVersion { cluster_version: cluster, max_supported: known })
    } else {
        Ok(())
    }
}

/// Encodes a log entry, in the oldest version that can represent it.
pub fn encode_batch(batch: &Batch) -> Result<Vec<u8>, RecordError> {
    if batch_v2::is_needed(batch) { batch_v2::encode(batch) } else { v1::encode_batch(batch) }
}

/// Decodes a log entry of any version.
pub fn decode_batch(bytes: &[u8]) -> Result<Batch, RecordError> {
    let batch = match v1::decode_batch(bytes) {
        Err(RecordError::Frame(FrameError::UnexpectedRecord {
            kind: kind::BATCH, version: batch_v2::VERSION, ..
        })) => batch_v2::decode(bytes),
        read => read,
    }?;
    for command in &batch.commands {
        if let Body::RaiseClusterVersion { version } | Body::Bootstrap { version, .. } = command.body {
            check_cluster_version(version)?;
        }
    }
    Ok(batch)
}

/// Encodes the answers to a log entry, for the member that proposed it.
pub fn encode_command_answers(answers: &[CommandAnswer]) -> Result<Vec<u8>, RecordError> {
    v1::encode_command_answers(answers)
}

pub fn decode_command_answers(bytes: &[u8]) -> Result<Vec<CommandAnswer>, RecordError> {
    v1::decode_command_answers(bytes)
}

/// Writes the whole state, with one record for each object.
pub fn write_snapshot(cluster: &Cluster, out: &mut dyn Write) -> Result<(), RecordError> {
    v2::write_snapshot(cluster, out)
}

/// Reads the whole state until the end of `from`, and builds its indices.
pub fn read_snapshot(from: &mut dyn Read) -> Result<Cluster, RecordError> {
    let Some(head) = read_next_record(from)? else {
        return Err(RecordError::Incomplete("the snapshot is empty".into()));
    };
    let (mut cluster, stored) = match (head.kind, head.version) {
        (kind::SNAPSHOT_HEAD, v2::VERSION | v2::CLUSTER_V2_RECORD_VERSION) => v2::read_snapshot_head(&head.body)?,
        (kind, version) => return Err(RecordError::UnknownRecord { kind, version }),
    };
    if let Some(info) = cluster.info {
        check_cluster_version(info.version)?;
    }
    let mut records = 0;
    loop {
        let Some(record) = read_next_record(from)? else {
            return Err(RecordError::Incomplete(format!(
                "the snapshot ends after {records} records without an end record"
            )));
        };
        if record.version != v1::VERSION {
            return Err(RecordError::UnknownRecord { kind: record.kind, version: record.version });
        }
        if record.kind == kind::SNAPSHOT_END {
            let counted = v1::decode_snapshot_end(&record.body)?;
            if counted != records {
                return Err(RecordError::Incomplete(format!(
                    "the snapshot is damaged: it should have {counted} records, but has {records}"
                )));
            }
            if read_next_record(from)?.is_some() {
                return Err(RecordError::Incomplete("the snapshot is damaged: it has more data after its end".into()));
            }
            break;
        }
        if record.kind == kind::SNAPSHOT_KUBE_OBJECT {
            kube::insert_object(&mut cluster, &record.body)?;
        } else if record.kind == kind::SNAPSHOT_NETWORK_OBJECT {
            network::insert_object(&mut cluster, &record.body)?;
        } else if !v2::insert_v2_record(&mut cluster, record.kind, &record.body)?
            && !storage::insert_object(&mut cluster, record.kind, &record.body)?
        {
            v1::insert_object(&mut cluster, record.kind, &record.body)?;
        }
        records += 1;
    }
    cluster.digest_sum = cluster.recompute_digest();
    cluster.usage = cluster.recount_usage();
    let found = cluster.digest();
    if stored != found {
        return Err(RecordError::Incomplete(format!(
            "the digest of the state is {found}, but the snapshot was written with {stored}"
        )));
    }
    Ok(cluster)
}

struct StreamRecord {
    kind: u16,
    version: u16,
    body: Vec<u8>,
}

/// Next record of a stream; none at its end.
fn read_next_record(from: &mut dyn Read) -> Result<Option<StreamRecord>, RecordError> {
    let mut bytes = Vec::new();
    let mut wanted = berth_frame::HEADER_BYTES;
    loop {
        let had = bytes.len();
        from.take((wanted - had) as u64).read_to_end(&mut bytes)?;
        if bytes.is_empty() {
            return Ok(None);
        }
        match berth_frame::decode(&bytes) {
            Ok(record) => {
                let berth_frame::Header { kind, version, .. } = record.header;
                return Ok(Some(StreamRecord { kind, version, body: bytes.split_off(berth_frame::HEADER_BYTES) }));
            }
            Err(FrameError::Truncated { needed, .. }) if needed > wanted && bytes.len() == wanted => wanted = needed,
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

/// Layout of the encoded objects in the history.
pub(crate) const HISTORY_RECORD_VERSION: u16 = v1::VERSION;

pub(crate) fn encode_history(record: &history::ChangeRecord) -> Vec<u8> {
    v1::encode_history(record)
}

pub(crate) fn decode_history(bytes: &[u8]) -> Result<Vec<history::ChangeRecord>, RecordError> {
    v1::decode_history(bytes)
}

pub(crate) fn encode_vm(vm: Vm) -> Vec<u8> {
    v1::encode_vm(vm)
}

pub(crate) fn encode_host(host: Host) -> Vec<u8> {
    v1::encode_host(host)
}

pub(crate) fn encode_image(image: Image) -> Vec<u8> {
    v1::encode_image(image)
}

pub(crate) fn encode_instance_type(instance_type: InstanceType) -> Vec<u8> {
    v1::encode_instance_type(instance_type)
}

pub(crate) fn encode_preference(preference: Preference) -> Vec<u8> {
    v1::encode_preference(preference)
}

pub(crate) fn encode_network(network: Network) -> Vec<u8> {
    v1::encode_network(network)
}

pub(crate) fn encode_project(project: Project) -> Vec<u8> {
    v1::encode_project(project)
}

pub(crate) fn encode_account(account: Account) -> Vec<u8> {
    v1::encode_account(account)
}

pub(crate) fn encode_role(role: Role) -> Vec<u8> {
    v1::encode_role(role)
}

pub(crate) fn encode_token(token: Token) -> Vec<u8> {
    v1::encode_token(token)
}

pub(crate) fn encode_authority(authority: Authority) -> Vec<u8> {
    v1::encode_authority(authority)
}

pub(crate) fn encode_secret(secret: Secret) -> Vec<u8> {
    v1::encode_secret(secret)
}

/// Bytes of a proposal for the digest.
pub(crate) fn encode_proposal(proposal: &Proposal) -> Vec<u8> {
    v1::encode_proposal(proposal)
}

pub(crate) fn decode_body(kind: ObjectKind, body: &[u8]) -> Result<StoredObject, RecordError> {
    v1::decode_body(kind, body)
}

/// Encoded orphan placement, for snapshots and the digest.
pub(crate) fn encode_orphan_placement(host: HostUid, held: &PlacedVm) -> Vec<u8> {
    v1::encode_orphan_placement(host, held)
}

/// Bytes of a remembered request for the digest.
pub(crate) fn encode_answered_request(id: RequestId, held: &AnsweredRequest) -> Vec<u8> {
    v1::encode_answered_request(id, held)
}

/// Bytes for the digest of everything except objects and requests.
pub(crate) fn encode_other_state(cluster: &Cluster) -> Vec<u8> {
    v1::encode_other_state(cluster)
}

#[cfg(test)]
mod tests;
#[cfg(test)]
pub(crate) use tests::samples::every_body;
