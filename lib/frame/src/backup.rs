//! Writes and reads backup files: a header that describes the backup, the state in pieces with checksums, and an end
//! record that proves that the file is complete.
//!
//! ```text
//! head record      cluster, revision, time and creator of the backup, numbers of objects, IDs of the required keys
//! piece record …   a part of the state, with its checksum
//! end record       expected number of pieces and bytes, and the checksum of the whole state
//! ```
//!
//! Different programs may write and read the file: the command line verifies a backup without decoding its state. A
//! reader uses only bytes whose checksum it has verified, and rejects a file without an end record.

use std::io::{self, Read, Write};

use serde::{Deserialize, Serialize};

use crate::{FrameError, HEADER_BYTES, decode, decode_body, encode, encode_value};

mod kind {
    pub(super) const HEADER: u16 = 0x0401;
    pub(super) const PIECE: u16 = 0x0402;
    pub(super) const END: u16 = 0x04ff;
}

const VERSION: u16 = 1;

/// Size of a piece in bytes; small enough that damage is found early.
const PIECE_BYTES: usize = 1 << 20;

/// Describes a backup. Frozen: a new field needs a new version.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Header {
    /// ID of the cluster.
    pub cluster: String,
    /// Incarnation of the cluster: how often it had been restored.
    pub incarnation: u64,
    /// The cluster version, which decides the stored formats.
    pub cluster_version: u32,
    /// Revision of the state.
    pub revision: u64,
    /// Time of the backup in milliseconds since 1970, by the clock of the member that made it.
    pub made_at_ms: u64,
    /// Name of the member that made the backup.
    pub made_by: String,
    /// Program version of that member.
    pub program: String,
    pub vms: u64,
    pub hosts: u64,
    pub images: u64,
    /// Number of changes in the history.
    pub history: u64,
    /// IDs of the keys that decrypt the secrets in the state; the keys themselves are not in the backup.
    pub key_ids: Vec<String>,
    /// Digest of the state, the same that members compare.
    pub digest: [u8; 32],
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct EndRecord {
    pieces: u64,
    bytes: u64,
    crc32: u32,
}

/// Writes a backup; the state is written through its implementation of [`Write`].
pub struct Writer<W: Write> {
    out: W,
    piece: Vec<u8>,
    pieces: u64,
    bytes: u64,
    hasher: crc32fast::Hasher,
}

impl<W: Write> std::fmt::Debug for Writer<W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Writer").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

impl<W: Write> Writer<W> {
    /// Writes the header of a backup.
    ///
    /// # Errors
    /// Those of `out`.
    pub fn new(mut out: W, head: &Header) -> io::Result<Self> {
        out.write_all(&encode_value(kind::HEADER, VERSION, head).map_err(io::Error::other)?)?;
        Ok(Self { out, piece: Vec::new(), pieces: 0, bytes: 0, hasher: crc32fast::Hasher::new() })
    }

    /// Writes the end record; without it the file is incomplete.
    ///
    /// # Errors
    /// Those of `out`.
    pub fn finish(mut self) -> io::Result<W> {
        self.write_piece()?;
        let end = EndRecord { pieces: self.pieces, bytes: self.bytes, crc32: self.hasher.finalize() };
        self.out.write_all(&encode_value(kind::END, VERSION, &end).map_err(io::Error::other)?)?;
        self.out.flush()?;
        Ok(self.out)
    }

    fn write_piece(&mut self) -> io::Result<()> {
        if self.piece.is_empty() {
            return Ok(());
        }
        self.out.write_all(&encode(kind::PIECE, VERSION, &self.piece).map_err(io::Error::other)?)?;
        self.hasher.update(&self.piece);
        self.bytes += self.piece.len() as u64;
        self.pieces += 1;
        self.piece.clear();
        Ok(())
    }
}

impl<W: Write> Write for Writer<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(PIECE_BYTES - self.piece.len());
        self.piece.extend_from_slice(&bytes[..taken]);
        if self.piece.len() == PIECE_BYTES {
            self.write_piece()?;
        }
        Ok(taken)
    }

    /// Does nothing: a piece is written when it is full, because flushes in between would create many small ones.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads a backup: first the header, then the state through [`Read`].
///
/// Every returned byte was verified by a checksum. The end of the stream is reported only if the end record is correct
/// and nothing follows it. Any damage is an error that names its position.
#[derive(Debug)]
pub struct Reader<R: Read> {
    source: R,
    header: Header,
    piece: Vec<u8>,
    read_offset: usize,
    pieces: u64,
    bytes: u64,
    hasher: crc32fast::Hasher,
    is_finished: bool,
}

impl<R: Read> Reader<R> {
    /// Reads the header of a backup.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidData`] if the file is not a backup or its header is damaged; those of `source`.
    pub fn open(mut from: R) -> io::Result<Self> {
        let (found, body) = read_record(&mut from, "its header")?;
        if found != kind::HEADER {
            return Err(invalid_data(
                "its header",
                "this is a record of another kind; check that the file is a Berth backup",
            ));
        }
        let head = decode_body(kind::HEADER, &body).map_err(|error| invalid_data("its header", error))?;
        Ok(Self {
            source: from,
            header: head,
            piece: Vec::new(),
            read_offset: 0,
            pieces: 0,
            bytes: 0,
            hasher: crc32fast::Hasher::new(),
            is_finished: false,
        })
    }

    /// The header of the backup.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Verifies the whole file; returns its header and the size of the state in bytes.
    ///
    /// # Errors
    /// Those of reading the state.
    pub fn verify(mut self) -> io::Result<(Header, u64)> {
        while self.advance()? {}
        Ok((self.header, self.bytes))
    }

    /// Reads the next record; returns `false` at the end.
    fn advance(&mut self) -> io::Result<bool> {
        if self.is_finished {
            return Ok(false);
        }
        let place = format!("piece {}", self.pieces);
        let (found, body) = read_record(&mut self.source, &place)?;
        match found {
            kind::PIECE => {
                self.hasher.update(&body);
                self.bytes += body.len() as u64;
                self.pieces += 1;
                self.piece = body;
                self.read_offset = 0;
                Ok(true)
            }
            kind::END => {
                let end: EndRecord = decode_body(kind::END, &body).map_err(|error| invalid_data("its end", error))?;
                let found = EndRecord { pieces: self.pieces, bytes: self.bytes, crc32: self.hasher.clone().finalize() };
                if end != found {
                    return Err(invalid_data(
                        "its end",
                        format!(
                            "the end record declares {} pieces, {} bytes and checksum {:08x}, but the file contains {} \
                             pieces, {} bytes and checksum {:08x}",
                            end.pieces, end.bytes, end.crc32, found.pieces, found.bytes, found.crc32
                        ),
                    ));
                }
                if self.source.read(&mut [0])? != 0 {
                    return Err(invalid_data("its end", "unexpected data follows it"));
                }
                self.is_finished = true;
                Ok(false)
            }
            other => Err(invalid_data(&place, format!("a record of unknown kind {other:#06x}"))),
        }
    }
}

impl<R: Read> Read for Reader<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.read_offset == self.piece.len() {
            if !self.advance()? {
                return Ok(0);
            }
        }
        let taken = into.len().min(self.piece.len() - self.read_offset);
        into[..taken].copy_from_slice(&self.piece[self.read_offset..self.read_offset + taken]);
        self.read_offset += taken;
        Ok(taken)
    }
}

fn invalid_data(place: &str, reason: impl std::fmt::Display) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("the backup is damaged, or the file is not a backup: at {place}: {reason}"),
    )
}

/// Reads the kind and body of the next record.
fn read_record(from: &mut impl Read, place: &str) -> io::Result<(u16, Vec<u8>)> {
    let mut bytes = Vec::new();
    let mut desired = HEADER_BYTES;
    loop {
        let missing = (desired - bytes.len()) as u64;
        from.take(missing).read_to_end(&mut bytes)?;
        match decode(&bytes) {
            Ok(record)
                if record.header.version != VERSION
                    && matches!(record.header.kind, kind::HEADER | kind::PIECE | kind::END) =>
            {
                let message = format!(
                    "the backup has format version {}, but this program supports only version {VERSION}; use a newer \
                     release of this program",
                    record.header.version
                );
                return Err(io::Error::new(io::ErrorKind::InvalidData, message));
            }
            Ok(record) => {
                let found = record.header.kind;
                return Ok((found, bytes.split_off(HEADER_BYTES)));
            }
            Err(FrameError::Truncated { needed, .. }) if bytes.len() == desired && needed > desired => desired = needed,
            Err(error) => return Err(invalid_data(place, error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn header() -> Header {
        Header { cluster: "lab".into(), revision: 300, key_ids: vec!["k1".into()], ..Header::default() }
    }

    fn write_backup(state: &[u8]) -> Vec<u8> {
        let mut writer = Writer::new(Vec::new(), &header()).unwrap();
        writer.write_all(state).unwrap();
        writer.finish().unwrap()
    }

    fn read_backup(bytes: &[u8]) -> io::Result<Vec<u8>> {
        let mut reader = Reader::open(bytes)?;
        let mut state = Vec::new();
        reader.read_to_end(&mut state)?;
        Ok(state)
    }

    #[test]
    fn backup_roundtrips_across_piece_boundaries() {
        for length in [0, 1, PIECE_BYTES, PIECE_BYTES + 1, 3 * PIECE_BYTES] {
            let state: Vec<u8> = (0..length).map(|at| u8::try_from(at % 251).unwrap()).collect();
            let bytes = write_backup(&state);
            assert!(read_backup(&bytes).unwrap() == state, "{length}");
            let (found, counted) = Reader::open(&*bytes).unwrap().verify().unwrap();
            assert_eq!((found, counted), (header(), length as u64));
        }
    }

    #[test]
    fn backup_format_version_1_is_unchanged() {
        let hex = write_backup(b"state").iter().fold(String::new(), |hex, byte| hex + &format!("{byte:02x}"));
        assert_eq!(hex, include_str!("backup/v1.hex").trim());
    }

    #[test]
    fn truncated_or_extended_backup_is_rejected() {
        let bytes = write_backup(b"state");
        let end = bytes.len() - (HEADER_BYTES + 7);
        assert!(decode(&bytes[end..]).is_ok(), "the end record is where the test expects it");
        assert!(read_backup(&bytes[..end]).is_err());
        assert!(read_backup(&[&bytes[..], b"x"].concat()).is_err());
        assert!(read_backup(b"").is_err() && read_backup(b"not a backup at all").is_err());
    }

    #[test]
    fn missing_or_reordered_piece_is_detected() {
        let (one, two) = (encode(kind::PIECE, VERSION, b"one").unwrap(), encode(kind::PIECE, VERSION, b"two").unwrap());
        let head = encode_value(kind::HEADER, VERSION, &header()).unwrap();
        let end = EndRecord { pieces: 2, bytes: 6, crc32: crate::crc32(b"onetwo") };
        let end = encode_value(kind::END, VERSION, &end).unwrap();
        let with = |pieces: &[&[u8]]| read_backup(&[&head[..], &pieces.concat(), &end].concat());
        assert_eq!(with(&[&one, &two]).unwrap(), b"onetwo");
        assert!(with(&[&two, &one]).is_err() && with(&[&one]).is_err() && with(&[&one, &two, &two]).is_err());
    }

    proptest! {
        #[test]
        fn flipped_bit_or_truncation_is_detected(at in any::<prop::sample::Index>(), cut in any::<prop::sample::Index>()) {
            let bytes = write_backup(&[7; 300]);
            let mut flipped = bytes.clone();
            let bit = at.index(bytes.len() * 8);
            flipped[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(read_backup(&flipped).is_err());
            prop_assert!(read_backup(&bytes[..cut.index(bytes.len())]).is_err());
        }
    }
}
