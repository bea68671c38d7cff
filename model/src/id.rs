//! Identifiers: opaque, typed, and never reused.
//!
//! A [`Uid`] has at most 20 characters, because it is also the serial number of disks in guests, and virtio-blk allows
//! 20 bytes. The programs generate UIDs from 96 random bits; this crate only prints and parses them.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdError {
    #[error("an ID has 1 to {limit} characters, this has {length}")]
    Length { length: usize, limit: usize },
    #[error("an ID holds only a-z, 0-9 and '-', not {0:?}")]
    Character(char),
    #[error("a request ID is a UUID of version 7, such as 0192f0c1-2c5e-7d4a-8f00-0123456789ab")]
    NotUuidV7,
}

/// An opaque identifier of 1 to 20 characters `a-z0-9-`, unique forever among objects of its kind.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Uid {
    /// Text, padded with zeros.
    bytes: [u8; Uid::MAX_LENGTH],
    length: u8,
}

impl Uid {
    /// Maximum length: the size of a virtio-blk serial number.
    pub const MAX_LENGTH: usize = 20;
    const ALPHABET: &'static [u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";

    /// Returns the UID of 20 characters for 96 bits: five bits per character, most significant first.
    ///
    /// The caller provides the random bits.
    pub fn from_bits(bits: u128) -> Self {
        let mut bytes = [0; Self::MAX_LENGTH];
        for (position, byte) in bytes.iter_mut().enumerate() {
            let shift = 5 * (Self::MAX_LENGTH - 1 - position);
            *byte = Self::ALPHABET[((bits >> shift) & 31) as usize];
        }
        Self { bytes, length: 20 }
    }

    /// The bits from which [`Uid::from_bits`] makes this UID; none if it was not made that way.
    pub fn to_bits(self) -> Option<u128> {
        let digit = |byte: &u8| Self::ALPHABET.iter().position(|letter| letter == byte);
        self.bytes.iter().try_fold(0, |bits, byte| Some(bits << 5 | digit(byte)? as u128))
    }

    /// Two numbers that sort like the text. Large maps are searched by UID all the time, and numbers are compared
    /// without a function call.
    #[inline]
    fn sort_key(&self) -> (u128, u32) {
        let [first @ .., a, b, c, d] = self.bytes;
        (u128::from_be_bytes(first), u32::from_be_bytes([a, b, c, d]))
    }

    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.bytes[..usize::from(self.length)]).expect("a uid is ASCII by construction")
    }
}

impl Ord for Uid {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        self.sort_key().cmp(&other.sort_key())
    }
}

impl PartialOrd for Uid {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl FromStr for Uid {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        if text.is_empty() || text.len() > Self::MAX_LENGTH {
            return Err(IdError::Length { length: text.chars().count(), limit: Self::MAX_LENGTH });
        }
        if let Some(invalid) = text.chars().find(|c| !matches!(c, 'a'..='z' | '0'..='9' | '-')) {
            return Err(IdError::Character(invalid));
        }
        let mut bytes = [0; Self::MAX_LENGTH];
        bytes[..text.len()].copy_from_slice(text.as_bytes());
        Ok(Self { bytes, length: u8::try_from(text.len()).expect("a UID has at most 20 bytes") })
    }
}

impl fmt::Display for Uid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for Uid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Serialize for Uid {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for Uid {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = std::borrow::Cow::<'de, str>::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

macro_rules! uid_kinds {
    ($($(#[$doc:meta])* $name:ident;)*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub Uid);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self.0)
            }
        }

        impl FromStr for $name {
            type Err = IdError;
            fn from_str(text: &str) -> Result<Self, IdError> {
                text.parse().map(Self)
            }
        }
    )*};
}

uid_kinds! {
    /// A cluster, from its bootstrap to its end.
    ClusterId;
    /// A host. Its daemon generates the UID at its first start, and keeps it in its ledger.
    HostUid;
    ImageUid;
    NetworkUid;
    VmUid;
    VolumeUid;
}

/// One boot of a machine, from `/proc/sys/kernel/random/boot_id`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct BootId(pub String);

impl fmt::Display for BootId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// ID of a client's request, so that sending it again does not execute it again (invariant: Idempotent requests).
///
/// It is a UUID of version 7. Its first 48 bits are the client's clock in milliseconds, which shows whether the ID is
/// older than the remembered requests.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RequestId(u128);

impl RequestId {
    /// Accepts the 128 bits of a UUID of version 7.
    pub fn from_u128(bits: u128) -> Result<Self, IdError> {
        let version = (bits >> 76) & 0xf;
        let variant = (bits >> 62) & 0x3;
        if version == 7 && variant == 2 { Ok(Self(bits)) } else { Err(IdError::NotUuidV7) }
    }

    /// Returns an ID for this time with 74 random bits, which the caller provides.
    pub fn from_parts(at: crate::Timestamp, random: u128) -> Self {
        let time = u128::from(at.as_millis() & 0xffff_ffff_ffff) << 80;
        let high = ((random >> 62) & 0xfff) << 64;
        let low = random & ((1 << 62) - 1);
        Self(time | (7 << 76) | high | (2 << 62) | low)
    }

    /// The ID under which a controller proposes this request again. Always the same, and far from the IDs of a client
    /// that counts.
    #[must_use]
    pub fn for_next_attempt(self) -> Self {
        const LOW_BITS: u128 = (1 << 62) - 1;
        const STEP: u128 = 0x1e37_79b9_7f4a_7c15;
        Self((self.0 & !LOW_BITS) | (self.0.wrapping_add(STEP) & LOW_BITS))
    }

    pub fn as_u128(self) -> u128 {
        self.0
    }

    /// Creation time, by the client's clock.
    pub fn created_at(self) -> crate::Timestamp {
        crate::Timestamp::from_millis((self.0 >> 80) as u64)
    }
}

impl FromStr for RequestId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        let shape_holds = text.len() == 36
            && text.bytes().enumerate().all(|(at, byte)| match at {
                8 | 13 | 18 | 23 => byte == b'-',
                _ => byte.is_ascii_hexdigit(),
            });
        if !shape_holds {
            return Err(IdError::NotUuidV7);
        }
        let digits: String = text.chars().filter(|c| *c != '-').collect();
        let bits = u128::from_str_radix(&digits, 16).map_err(|_| IdError::NotUuidV7)?;
        Self::from_u128(bits)
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bits = self.0;
        write!(
            f,
            "{:08x}-{:04x}-{:04x}-{:04x}-{:012x}",
            (bits >> 96) & 0xffff_ffff,
            (bits >> 80) & 0xffff,
            (bits >> 64) & 0xffff,
            (bits >> 48) & 0xffff,
            bits & 0xffff_ffff_ffff
        )
    }
}

impl fmt::Debug for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn uid_roundtrips(bits in any::<u128>()) {
            let uid = Uid::from_bits(bits);
            prop_assert_eq!(uid.as_str().len(), 20);
            prop_assert_eq!(uid.to_string().parse::<Uid>().unwrap(), uid);
        }

        #[test]
        fn uids_sort_like_their_text(one in "[ab0-]{1,20}", other in "[ab0-]{1,20}") {
            prop_assert_eq!(one.parse::<Uid>().unwrap().cmp(&other.parse::<Uid>().unwrap()), one.cmp(&other));
        }

        #[test]
        fn request_id_roundtrips_with_its_time(at in 0..1_u64 << 48, random in any::<u128>()) {
            let id = RequestId::from_parts(crate::Timestamp::from_millis(at), random);
            prop_assert_eq!(id.created_at().as_millis(), at);
            prop_assert_eq!(id.to_string().parse::<RequestId>().unwrap(), id);
        }

        #[test]
        fn parsing_ids_never_panics(text in ".{0,50}") {
            let _ = text.parse::<Uid>();
            let _ = text.parse::<RequestId>();
        }
    }

    #[test]
    fn uid_longer_than_disk_serial_is_rejected() {
        assert!(matches!("a".repeat(21).parse::<Uid>(), Err(IdError::Length { length: 21, limit: 20 })));
    }

    #[test]
    fn other_uuid_version_is_rejected() {
        assert_eq!("f81d4fae-7dec-41d0-a765-00a0c91e6bf6".parse::<RequestId>(), Err(IdError::NotUuidV7));
    }
}
