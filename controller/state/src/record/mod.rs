//! Stored formats of the replicated state: log entries, snapshots, the history, and the bytes for the digest.
//!
//! A record is a [`berth_frame`] frame around the bytes of a layout. A new field is an extension of its layout
//! ([`berth_stored`]), which is used only when the cluster version guarantees that every member can read it. An unknown
//! kind, version or tag is an error that halts the member (invariant: Unknown records halt).

mod batch;
mod history;
pub(crate) mod layout;
mod object;
mod seed_data;
mod snapshot;
mod values;
mod wording;

use std::io;

use berth_frame::FrameError;
use berth_stored::{DecodeError, StoredForm};
use serde::de::DeserializeOwned;

pub use batch::{decode_batch, decode_command_answers, encode_batch, encode_command_answers};
pub(crate) use history::{decode_history, encode_history};
pub(crate) use object::{NetworkWithLink, ObjectLayout, VolumeWithStorage};
pub use seed_data::{decode_seed_data, encode_seed_data};
pub use snapshot::{decode_snapshot, encode_snapshot, read_snapshot, write_snapshot};
pub(crate) use values::{
    encode_answered_request, encode_orphan_placement, encode_other_state, encode_pools_on_host, encode_proposal,
    rejection_number,
};

use crate::cluster::Cluster;
use crate::storage::SavedBackup;

/// Version of all records except the head of a snapshot and later log entries. Extensions do not change it.
pub(crate) const VERSION: u16 = 1;

/// Kinds of records, apart from those of objects in [`crate::kinds`]. The numbers never change.
mod kind {
    pub(super) const BATCH: u16 = 0x0101;
    pub(super) const ANSWERS: u16 = 0x0102;
    pub(super) const SNAPSHOT_HEAD: u16 = 0x0201;
    pub(super) const SNAPSHOT_REQUEST: u16 = 0x0206;
    pub(super) const SNAPSHOT_HISTORY_BLOCK: u16 = 0x0207;
    pub(super) const SNAPSHOT_HISTORY_RECORD: u16 = 0x0208;
    pub(super) const SNAPSHOT_ORPHAN_PLACEMENT: u16 = 0x0209;
    pub(super) const SNAPSHOT_PROPOSAL: u16 = 0x020b;
    pub(super) const SNAPSHOT_ACCESS_LOG: u16 = 0x0213;
    pub(super) const SNAPSHOT_POOLS_ON_HOST: u16 = 0x0219;
    pub(super) const SNAPSHOT_AUDIT_START: u16 = 0x0236;
    pub(super) const SNAPSHOT_AUDIT_BLOCK: u16 = 0x0237;
    pub(super) const SNAPSHOT_AUDIT_RECORD: u16 = 0x0238;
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

/// The record in the description of a backup, which has the frame.
pub fn encode_saved_backup(saved: SavedBackup) -> Vec<u8> {
    berth_stored::encode::<layout::backup::SavedBackup, _>(saved)
}

pub fn decode_saved_backup(bytes: &[u8]) -> Result<SavedBackup, DecodeError> {
    berth_stored::decode::<layout::backup::SavedBackup, _>(bytes)
}

/// Rejects a cluster version that this program does not support.
fn check_cluster_version(cluster_version: u32) -> Result<(), RecordError> {
    let max_supported = Cluster::NEWEST_VERSION;
    if cluster_version > max_supported {
        return Err(RecordError::UnsupportedClusterVersion { cluster_version, max_supported });
    }
    Ok(())
}

fn invalid_body(kind: u16, error: &DecodeError) -> RecordError {
    FrameError::InvalidBody { kind, reason: error.to_string() }.into()
}

/// Decodes the body of a record of this kind in the layout `F`.
fn decode_record<F: StoredForm<M> + DeserializeOwned, M>(kind: u16, body: &[u8]) -> Result<M, RecordError> {
    berth_stored::decode::<F, M>(body).map_err(|error| invalid_body(kind, &error))
}

#[cfg(test)]
mod tests;
#[cfg(test)]
pub(crate) use tests::samples::commands::every_body;
