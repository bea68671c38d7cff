//! Backup files: their header, and how a state is written to them and read again.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};

use berth_frame::backup::{Header, Reader, Writer};
use berth_model::Timestamp;

use crate::Cluster;
use crate::record::{self, RecordError};

#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("the file is damaged, or is not a backup")]
    Damaged(#[from] RecordError),
    #[error("the state in the backup does not match the digest in its header")]
    DigestMismatch,
}

/// Header for a backup of this state.
pub fn header(view: &Cluster, member: &str, now: Timestamp) -> Header {
    let info = view.info;
    let keys: BTreeSet<_> = view.sealed_values().map(|(_, sealed)| &sealed.key_id).collect();
    Header {
        cluster: info.map_or_default(|info| info.id.to_string()),
        incarnation: info.map_or_default(|info| info.incarnation.0),
        cluster_version: info.map_or_default(|info| info.version),
        revision: view.revision.0,
        made_at_ms: now.as_millis(),
        made_by: member.to_owned(),
        program: env!("CARGO_PKG_VERSION").to_owned(),
        vms: view.vms.len() as u64,
        hosts: view.hosts.len() as u64,
        images: view.images.len() as u64,
        history: view.history.len(),
        key_ids: keys.into_iter().cloned().collect(),
        digest: view.digest().to_bytes(),
    }
}

pub fn write<W: Write>(out: W, head: &Header, view: &Cluster) -> io::Result<W> {
    let mut writer = Writer::new(out, head)?;
    record::write_snapshot(view, &mut writer).map_err(io::Error::other)?;
    writer.finish()
}

/// Reads a whole backup, and checks the digest of its state.
pub fn read<R: Read>(from: R) -> Result<(Header, Cluster), BackupError> {
    let mut reader = Reader::open(from).map_err(RecordError::from)?;
    let head = reader.header().clone();
    let cluster = record::read_snapshot(&mut reader)?;
    if cluster.digest().to_bytes() == head.digest { Ok((head, cluster)) } else { Err(BackupError::DigestMismatch) }
}
