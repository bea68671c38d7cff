//! Storage format of the ledger.
//!
//! A stored [`LedgerRecord`] is a [`berth_frame`] frame around the bytes of a layout. A new field is an extension of its
//! layout ([`berth_stored`]). An unknown kind, version or tag stops the daemon, because the unreadable record may be the
//! one that forbids an older placement (invariant: Unknown records halt).

mod layout;

use berth_frame::FrameError;
use berth_model::network::Link;
use berth_model::session::DesiredNic;
use berth_model::{BootId, ClusterId, HostUid, Incarnation, Term, Uid, VmUid};
use berth_stored::StoredForm;
use serde::de::DeserializeOwned;

use crate::ledger::{LedgerEntry, LedgerRecord};

const VERSION: u16 = 1;
/// A record of version 1 that contains a VM, and the link of each NIC's network. Only VMs in networks of cluster version 2
/// need it, so release 0.1 can read the ledger until the cluster version is raised.
const VERSION_WITH_LINKS: u16 = 2;

type WithLinks = (Vec<u8>, Vec<berth_stored::layout::network::Link>);
type StoredCluster = (ClusterId, (Incarnation, Term));
type StoredJournal = (VmUid, layout::VmJournal);

/// Record kinds. A number never changes its meaning.
mod kind {
    pub(super) const HOST: u16 = 0x0301;
    pub(super) const BOOT: u16 = 0x0302;
    pub(super) const CLUSTER: u16 = 0x0303;
    pub(super) const ENTRY: u16 = 0x0304;
    pub(super) const ENTRY_REMOVED: u16 = 0x0305;
    pub(super) const JOURNAL: u16 = 0x0306;
    pub(super) const ORPHANED: u16 = 0x0307;
    pub(super) const UNORPHANED: u16 = 0x0308;
    pub(super) const MIGRATION: u16 = 0x0309;
    pub(super) const MIGRATION_FORGOTTEN: u16 = 0x030a;
}

/// Why a record of the ledger could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// The frame or its body is damaged or truncated.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// A kind or version that this program does not know.
    #[error(
        "unknown record of kind {kind:#06x} version {version}: a newer version of this program wrote it; \
         start the version that wrote it"
    )]
    UnknownRecord { kind: u16, version: u16 },
}

impl RecordError {
    /// Whether the bytes end before the record does. This is normal for the last record of a killed daemon.
    pub const fn is_truncated(&self) -> bool {
        matches!(self, Self::Frame(FrameError::Truncated { .. }))
    }
}

/// Encodes a record in the oldest version that can represent it.
pub fn encode(mut record: LedgerRecord) -> Result<Vec<u8>, RecordError> {
    let links: Vec<Link> = nics_of(&mut record).iter().map(|nic| nic.network.spec.link.clone()).collect();
    let (kind, body) = encode_without_links(record);
    if links.iter().all(|link| *link == Link::default()) {
        return Ok(berth_frame::encode(kind, VERSION, &body)?);
    }
    Ok(berth_frame::encode(kind, VERSION_WITH_LINKS, &berth_stored::encode::<WithLinks, _>((body, links)))?)
}

/// Decodes the record at the start of `bytes`, and returns its length in bytes.
pub fn decode(bytes: &[u8]) -> Result<(LedgerRecord, usize), RecordError> {
    let framed = berth_frame::decode(bytes)?;
    let record = match (framed.header.kind, framed.header.version) {
        (kind, VERSION) => decode_without_links(kind, framed.body)?,
        (kind @ (kind::ENTRY | kind::ORPHANED), VERSION_WITH_LINKS) => {
            let (body, links): (Vec<u8>, Vec<Link>) = decode_body::<WithLinks, _>(kind, framed.body)?;
            let mut record = decode_without_links(kind, &body)?;
            for (nic, link) in nics_of(&mut record).iter_mut().zip(links) {
                nic.network.spec.link = link;
            }
            record
        }
        (kind, version) => return Err(RecordError::UnknownRecord { kind, version }),
    };
    Ok((record, bytes.len() - framed.rest.len()))
}

fn nics_of(record: &mut LedgerRecord) -> &mut [DesiredNic] {
    match record {
        LedgerRecord::Entry(LedgerEntry::Present(vm)) | LedgerRecord::Orphaned(vm) => &mut vm.placed.nics,
        _ => &mut [],
    }
}

/// Kind and body of a record of version 1.
fn encode_without_links(record: LedgerRecord) -> (u16, Vec<u8>) {
    use berth_stored::encode;
    match record {
        LedgerRecord::Host(host) => (kind::HOST, encode::<HostUid, _>(host)),
        LedgerRecord::Boot(boot) => (kind::BOOT, encode::<BootId, _>(boot)),
        LedgerRecord::Cluster { cluster, incarnation, term } => {
            (kind::CLUSTER, encode::<StoredCluster, _>((cluster, (incarnation, term))))
        }
        LedgerRecord::Entry(entry) => (kind::ENTRY, encode::<layout::LedgerEntry, _>(entry)),
        LedgerRecord::EntryRemoved(vm) => (kind::ENTRY_REMOVED, encode::<VmUid, _>(vm)),
        LedgerRecord::Journal(vm, journal) => (kind::JOURNAL, encode::<StoredJournal, _>((vm, journal))),
        LedgerRecord::Orphaned(vm) => (kind::ORPHANED, encode::<layout::FlatDesiredVm, _>(*vm)),
        LedgerRecord::Unorphaned(vm) => (kind::UNORPHANED, encode::<VmUid, _>(vm)),
        LedgerRecord::Migration(journal) => (kind::MIGRATION, encode::<layout::MigrationJournal, _>(*journal)),
        LedgerRecord::MigrationForgotten(migration) => (kind::MIGRATION_FORGOTTEN, encode::<Uid, _>(migration)),
    }
}

fn decode_without_links(kind: u16, body: &[u8]) -> Result<LedgerRecord, RecordError> {
    Ok(match kind {
        kind::HOST => LedgerRecord::Host(decode_body::<HostUid, _>(kind, body)?),
        kind::BOOT => LedgerRecord::Boot(decode_body::<BootId, _>(kind, body)?),
        kind::CLUSTER => {
            let (cluster, (incarnation, term)) = decode_body::<StoredCluster, _>(kind, body)?;
            LedgerRecord::Cluster { cluster, incarnation, term }
        }
        kind::ENTRY => LedgerRecord::Entry(decode_body::<layout::LedgerEntry, _>(kind, body)?),
        kind::ENTRY_REMOVED => LedgerRecord::EntryRemoved(decode_body::<VmUid, _>(kind, body)?),
        kind::JOURNAL => {
            let (vm, journal) = decode_body::<StoredJournal, _>(kind, body)?;
            LedgerRecord::Journal(vm, journal)
        }
        kind::ORPHANED => LedgerRecord::Orphaned(Box::new(decode_body::<layout::FlatDesiredVm, _>(kind, body)?)),
        kind::UNORPHANED => LedgerRecord::Unorphaned(decode_body::<VmUid, _>(kind, body)?),
        kind::MIGRATION => LedgerRecord::Migration(Box::new(decode_body::<layout::MigrationJournal, _>(kind, body)?)),
        kind::MIGRATION_FORGOTTEN => LedgerRecord::MigrationForgotten(decode_body::<Uid, _>(kind, body)?),
        _ => return Err(RecordError::UnknownRecord { kind, version: VERSION }),
    })
}

fn decode_body<F: StoredForm<M> + DeserializeOwned, M>(kind: u16, body: &[u8]) -> Result<M, FrameError> {
    berth_stored::decode::<F, M>(body).map_err(|error| FrameError::InvalidBody { kind, reason: error.to_string() })
}

#[cfg(test)]
mod tests;
