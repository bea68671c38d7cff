//! Storage format of the ledger: frozen encodings, with one module for each version.
//!
//! A stored [`LedgerRecord`] is a [`berth_frame`] frame around a postcard body of a struct in `vN`. Golden tests fix its bytes: a
//! new field needs a new version, and old versions stay readable forever. An unknown kind or version stops the daemon,
//! because the unreadable record may be the one that forbids an older placement (invariant: Unknown records halt).

mod stored;
mod v1;
mod v2;

use berth_frame::FrameError;

use crate::ledger::LedgerRecord;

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
pub fn encode(record: LedgerRecord) -> Result<Vec<u8>, RecordError> {
    v2::encode(record)
}

/// Decodes the record at the start of `bytes`, and returns its length in bytes.
pub fn decode(bytes: &[u8]) -> Result<(LedgerRecord, usize), RecordError> {
    let framed = berth_frame::decode(bytes)?;
    let taken = bytes.len() - framed.rest.len();
    let record = match framed.header.version {
        v1::VERSION => v1::decode(framed.header.kind, framed.body)?,
        v2::VERSION if matches!(framed.header.kind, kind::ENTRY | kind::ORPHANED) => {
            v2::decode(framed.header.kind, framed.body)?
        }
        version => return Err(RecordError::UnknownRecord { kind: framed.header.kind, version }),
    };
    Ok((record, taken))
}

#[cfg(test)]
mod tests;
