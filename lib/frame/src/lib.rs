//! Encodes and decodes the frame of stored records: magic, kind, version, length and checksum around a body.
//!
//! Every log entry, snapshot record and ledger record that Berth stores or sends has this frame, so that a reader can
//! distinguish damaged, unknown and truncated records. The checksum covers the header as well as the body: otherwise a
//! flipped bit in the length or version could cause an intact body to be decoded incorrectly.
//!
//! ```text
//! offset  0        4      6         8        12       16
//!         | magic  | kind | version | length | crc32  | body …
//!         | "BRTH" | u16  | u16     | u32    | u32    | length bytes
//! ```
//!
//! All numbers are little-endian. The checksum is CRC-32 (IEEE) over the first twelve bytes and the body. The caller
//! defines the body; the `*_value` functions encode it with [postcard](https://docs.rs/postcard).

pub mod backup;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The first four bytes of every record.
pub const MAGIC: [u8; 4] = *b"BRTH";

/// Size of the header in bytes.
pub const HEADER_BYTES: usize = 16;

/// Maximum size of a body in bytes. Far above every record that we write (the largest are snapshot chunks), and low
/// enough that a damaged length cannot make a reader allocate all memory.
pub const MAX_BODY_BYTES: usize = 64 * 1024 * 1024;

/// The header of a record, without magic and checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    /// Type of the record; the crate that writes the record assigns the numbers.
    pub kind: u16,
    /// Version of the frozen layout of the body.
    pub version: u16,
    /// Size of the body in bytes.
    pub length: u32,
}

/// A record at the beginning of a buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record<'a> {
    /// Kind, version and length.
    pub header: Header,
    /// The body, whose checksum was verified.
    pub body: &'a [u8],
    /// The bytes after the record.
    pub rest: &'a [u8],
}

/// Why a record cannot be decoded or encoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The buffer ends before the record does.
    #[error("the record is truncated: it has {available} bytes and needs at least {needed}")]
    Truncated {
        /// Size of the buffer in bytes.
        available: usize,
        /// Minimum number of bytes to continue: the header, or the whole record if its length is known.
        needed: usize,
    },
    /// The first four bytes are not [`MAGIC`].
    #[error("this is not a Berth record: it starts with {found:02x?}, not with \"BRTH\"")]
    BadMagic { found: [u8; 4] },
    /// The length is above [`MAX_BODY_BYTES`].
    #[error("the record's body of {length} bytes is longer than the limit of {MAX_BODY_BYTES} bytes")]
    TooLong {
        /// Actual or declared size of the body in bytes.
        length: usize,
    },
    /// The checksum does not match the header and body.
    #[error("the record is damaged: the stored checksum is {stored:08x}, the computed one is {computed:08x}")]
    ChecksumMismatch {
        /// The checksum in the header.
        stored: u32,
        /// The checksum of the bytes that were read.
        computed: u32,
    },
    /// An intact record of another kind, or of a version that this program does not support.
    #[error(
        "found a record of kind {kind:#06x} version {version}, expected kind {expected_kind:#06x} version {expected_version}"
    )]
    UnexpectedRecord { kind: u16, version: u16, expected_kind: u16, expected_version: u16 },
    /// Bytes follow after a single record.
    #[error("{extra} unexpected bytes follow the record")]
    TrailingBytes {
        /// Number of additional bytes.
        extra: usize,
    },
    /// The checksum is correct, but the body does not match the layout of its kind and version.
    #[error("the body of a record of kind {kind:#06x} is invalid: {reason}")]
    InvalidBody {
        kind: u16,
        /// The error of the codec.
        reason: String,
    },
}

/// Encodes a body as a record.
///
/// # Errors
/// [`FrameError::TooLong`] if the body is above [`MAX_BODY_BYTES`].
pub fn encode(kind: u16, version: u16, body: &[u8]) -> Result<Vec<u8>, FrameError> {
    let mut bytes = Vec::with_capacity(HEADER_BYTES + body.len());
    bytes.extend_from_slice(&[0; HEADER_BYTES]);
    bytes.extend_from_slice(body);
    write_header(kind, version, &mut bytes)?;
    Ok(bytes)
}

/// Writes the header into the first [`HEADER_BYTES`] of `record`, whose remaining bytes are the body. This avoids a
/// copy of the body.
///
/// # Errors
/// [`FrameError::TooLong`] if the body is above [`MAX_BODY_BYTES`].
///
/// # Panics
/// If `record` is shorter than a header.
pub fn write_header(kind: u16, version: u16, record: &mut [u8]) -> Result<(), FrameError> {
    let (header, body) =
        record.split_first_chunk_mut::<HEADER_BYTES>().expect("the caller reserves space for the header");
    let too_long = || FrameError::TooLong { length: body.len() };
    if body.len() > MAX_BODY_BYTES {
        return Err(too_long());
    }
    let length = u32::try_from(body.len()).map_err(|_| too_long())?;
    header[..4].copy_from_slice(&MAGIC);
    header[4..6].copy_from_slice(&kind.to_le_bytes());
    header[6..8].copy_from_slice(&version.to_le_bytes());
    header[8..12].copy_from_slice(&length.to_le_bytes());
    let checksum = checksum(&header[..HEADER_BYTES - 4], body);
    header[12..].copy_from_slice(&checksum.to_le_bytes());
    Ok(())
}

/// Decodes the record at the beginning of `bytes`.
///
/// # Errors
/// [`FrameError::Truncated`], [`FrameError::BadMagic`], [`FrameError::TooLong`] or [`FrameError::ChecksumMismatch`].
pub fn decode(bytes: &[u8]) -> Result<Record<'_>, FrameError> {
    let truncated = |needed| FrameError::Truncated { available: bytes.len(), needed };
    let (header, after) = bytes.split_first_chunk::<HEADER_BYTES>().ok_or_else(|| truncated(HEADER_BYTES))?;
    let [m0, m1, m2, m3, k0, k1, v0, v1, l0, l1, l2, l3, c0, c1, c2, c3] = *header;
    let magic = [m0, m1, m2, m3];
    if magic != MAGIC {
        return Err(FrameError::BadMagic { found: magic });
    }
    let parsed = Header {
        kind: u16::from_le_bytes([k0, k1]),
        version: u16::from_le_bytes([v0, v1]),
        length: u32::from_le_bytes([l0, l1, l2, l3]),
    };
    let length = usize::try_from(parsed.length).unwrap_or(usize::MAX);
    if length > MAX_BODY_BYTES {
        return Err(FrameError::TooLong { length });
    }
    let (body, rest) = after.split_at_checked(length).ok_or_else(|| truncated(HEADER_BYTES + length))?;
    let stored = u32::from_le_bytes([c0, c1, c2, c3]);
    let computed = checksum(&header[..HEADER_BYTES - 4], body);
    if stored != computed {
        return Err(FrameError::ChecksumMismatch { stored, computed });
    }
    Ok(Record { header: parsed, body, rest })
}

/// Decodes a single record, and checks its kind and version.
///
/// # Errors
/// Those of [`decode`], [`FrameError::UnexpectedRecord`] and [`FrameError::TrailingBytes`].
pub fn decode_exact(expected_kind: u16, expected_version: u16, bytes: &[u8]) -> Result<&[u8], FrameError> {
    let Record { header: Header { kind, version, length: _ }, body, rest } = decode(bytes)?;
    if (kind, version) != (expected_kind, expected_version) {
        return Err(FrameError::UnexpectedRecord { kind, version, expected_kind, expected_version });
    }
    if !rest.is_empty() {
        return Err(FrameError::TrailingBytes { extra: rest.len() });
    }
    Ok(body)
}

/// Encodes a value with postcard as a record.
///
/// # Errors
/// [`FrameError::InvalidBody`] if the value cannot be encoded, [`FrameError::TooLong`] as in [`encode`].
pub fn encode_value<T: Serialize + ?Sized>(kind: u16, version: u16, value: &T) -> Result<Vec<u8>, FrameError> {
    // Most records fit, and need not be moved while they grow.
    let mut bytes = Vec::with_capacity(512);
    encode_value_into(kind, version, value, &mut bytes)?;
    Ok(bytes)
}

/// Like [`encode_value`], but appends to a buffer, which is unchanged after an error.
///
/// # Errors
/// Those of [`encode_value`].
pub fn encode_value_into<T: Serialize + ?Sized>(
    kind: u16,
    version: u16,
    value: &T,
    buffer: &mut Vec<u8>,
) -> Result<(), FrameError> {
    let start = buffer.len();
    buffer.extend_from_slice(&[0; HEADER_BYTES]);
    let encoded = postcard::to_io(value, &mut *buffer)
        .map(drop)
        .map_err(|error| FrameError::InvalidBody { kind, reason: format!("it cannot be encoded: {error}") })
        .and_then(|()| write_header(kind, version, &mut buffer[start..]));
    if encoded.is_err() {
        buffer.truncate(start);
    }
    encoded
}

/// Decodes the value in a single record.
///
/// # Errors
/// Those of [`decode_exact`], and [`FrameError::InvalidBody`] if the body is not exactly one value of this type.
pub fn decode_value<T: DeserializeOwned>(kind: u16, version: u16, bytes: &[u8]) -> Result<T, FrameError> {
    decode_body(kind, decode_exact(kind, version, bytes)?)
}

/// Decodes the value in a body that [`decode`] returned, for readers that check kind and version themselves.
///
/// # Errors
/// [`FrameError::InvalidBody`] if the body is not exactly one value of this type.
pub fn decode_body<T: DeserializeOwned>(kind: u16, body: &[u8]) -> Result<T, FrameError> {
    let (value, rest) =
        postcard::take_from_bytes(body).map_err(|error| FrameError::InvalidBody { kind, reason: error.to_string() })?;
    if rest.is_empty() {
        Ok(value)
    } else {
        Err(FrameError::InvalidBody { kind, reason: format!("{} bytes follow the value", rest.len()) })
    }
}

/// CRC-32 (IEEE), as used in the frame, for callers that need a checksum over several records.
pub fn crc32(bytes: &[u8]) -> u32 {
    crc32fast::hash(bytes)
}

/// Continues a [`crc32`]: `before` is the checksum of the preceding bytes.
pub fn crc32_continued(before: u32, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(before);
    hasher.update(bytes);
    hasher.finalize()
}

fn checksum(header: &[u8], body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(header);
    hasher.update(body);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn record_encoding_is_stable() {
        let bytes = encode(0x0102, 3, b"berth").unwrap();
        assert_eq!(
            bytes,
            [
                b'B', b'R', b'T', b'H', 0x02, 0x01, 3, 0, 5, 0, 0, 0, 0xcf, 0x91, 0xa0, 0xe1, b'b', b'e', b'r', b't',
                b'h'
            ]
        );
    }

    #[test]
    fn value_encoding_is_stable() {
        let bytes = encode_value(1, 1, &("one", 300_u32, None::<u8>)).unwrap();
        assert_eq!(bytes[HEADER_BYTES..], [3, b'o', b'n', b'e', 0xac, 0x02, 0]);
        assert_eq!(decode_value::<(String, u32, Option<u8>)>(1, 1, &bytes).unwrap(), ("one".to_owned(), 300, None));
    }

    #[test]
    fn checksum_can_be_computed_incrementally() {
        assert_eq!(crc32_continued(crc32_continued(crc32(b""), b"one"), b"two"), crc32(b"onetwo"));
    }

    #[test]
    fn foreign_file_differs_from_damaged_record() {
        assert_eq!(decode(b"SQLite format 3\0 and more"), Err(FrameError::BadMagic { found: *b"SQLi" }));
        let mut bytes = encode(1, 1, b"body").unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        assert!(matches!(decode(&bytes), Err(FrameError::ChecksumMismatch { .. })));
    }

    #[test]
    fn length_above_limit_is_rejected() {
        let mut bytes = encode(1, 1, b"body").unwrap();
        bytes[8..12].copy_from_slice(&u32::MAX.to_le_bytes());
        assert!(matches!(decode(&bytes), Err(FrameError::TooLong { .. })));
        assert!(matches!(encode(1, 1, &vec![0; MAX_BODY_BYTES + 1]), Err(FrameError::TooLong { .. })));
    }

    #[test]
    fn other_kind_or_version_is_reported_as_unknown() {
        let bytes = encode_value(7, 1, &1_u8).unwrap();
        assert!(matches!(
            decode_value::<u8>(8, 1, &bytes),
            Err(FrameError::UnexpectedRecord { kind: 7, expected_kind: 8, .. })
        ));
        assert!(matches!(decode_value::<u8>(7, 2, &bytes), Err(FrameError::UnexpectedRecord { version: 1, .. })));
    }

    #[test]
    fn trailing_bytes_are_rejected() {
        let mut bytes = encode(7, 1, &[1, 2]).unwrap();
        assert!(matches!(decode_value::<u8>(7, 1, &bytes), Err(FrameError::InvalidBody { .. })));
        bytes.push(0);
        assert_eq!(decode_exact(7, 1, &bytes), Err(FrameError::TrailingBytes { extra: 1 }));
    }

    #[test]
    fn flipped_bit_is_detected() {
        let good = encode_value(0x0101, 1, &("a record", vec![1_u64, 2, 3])).unwrap();
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(decode_exact(0x0101, 1, &bad).is_err(), "flipped bit {bit} went unnoticed");
        }
    }

    #[test]
    fn truncated_record_is_reported_as_truncated() {
        let good = encode(1, 1, b"some body").unwrap();
        for length in 0..good.len() {
            assert!(matches!(decode(&good[..length]), Err(FrameError::Truncated { .. })), "cut at {length}");
        }
    }

    proptest! {
        #[test]
        fn record_roundtrips(kind: u16, version: u16, body: Vec<u8>, rest: Vec<u8>) {
            let mut bytes = encode(kind, version, &body).unwrap();
            bytes.extend_from_slice(&rest);
            let record = decode(&bytes).unwrap();
            prop_assert_eq!(record.header.kind, kind);
            prop_assert_eq!(record.header.version, version);
            prop_assert_eq!(record.body, &body[..]);
            prop_assert_eq!(record.rest, &rest[..]);
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes: Vec<u8>) {
            let _ = decode(&bytes);
        }
    }
}
