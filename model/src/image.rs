//! Images: names for files on hosts, which are identified by their digest.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{Bytes, Meta, Name};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a SHA-256 digest is 64 hexadecimal digits, not {0:?}")]
pub struct DigestError(pub String);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Sha256Digest(pub [u8; 32]);

impl Sha256Digest {
    /// Formats the whole digest at once. It is in every record of a VM, and formatting it byte by byte took a tenth of
    /// the time of `apply`.
    fn write_hex<'a>(&self, text: &'a mut [u8; 64]) -> &'a str {
        const HEX_DIGITS: &[u8; 16] = b"0123456789abcdef";
        for (pair, byte) in text.chunks_exact_mut(2).zip(self.0) {
            pair[0] = HEX_DIGITS[usize::from(byte >> 4)];
            pair[1] = HEX_DIGITS[usize::from(byte & 15)];
        }
        std::str::from_utf8(text).expect("hexadecimal digits are ASCII")
    }
}

impl fmt::Display for Sha256Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.write_hex(&mut [0; 64]))
    }
}

impl fmt::Debug for Sha256Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Sha256Digest {
    type Err = DigestError;

    fn from_str(text: &str) -> Result<Self, DigestError> {
        let refuse = || DigestError(text.chars().take(80).collect());
        if text.len() != 64 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(refuse());
        }
        let mut bytes = [0; 32];
        for (at, byte) in bytes.iter_mut().enumerate() {
            *byte = u8::from_str_radix(&text[2 * at..2 * at + 2], 16).map_err(|_| refuse())?;
        }
        Ok(Self(bytes))
    }
}

impl Serialize for Sha256Digest {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.write_hex(&mut [0; 64]))
    }
}

impl<'de> Deserialize<'de> for Sha256Digest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = std::borrow::Cow::<'de, str>::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ImageSpec {
    /// Digest of the file. Every host that uses the image needs a file with this name and content.
    pub sha256: Sha256Digest,
    /// Size of the disk in the guest.
    pub virtual_size: Bytes,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Image {
    /// `meta.project` is the default one, unless it has [`Image::PRIVATE_LABEL`].
    pub meta: Meta,
    pub spec: ImageSpec,
}

impl Image {
    /// Label of an image, or of its import, that belongs to `meta.project`. The labels of an image never change.
    pub const PRIVATE_LABEL: &str = "berth.dev/private";
    /// The value of that label for a DataVolume or a container disk. The image is removed when no disk uses it.
    pub const PRIVATE_BY_LEADER: &str = "true";
    /// The value for a disk of an imported VM. The image is removed when no disk uses it.
    pub const PRIVATE_BY_OPERATOR: &str = "operator";
    /// The value for an image that stays until somebody deletes it; since cluster version 4.
    pub const PRIVATE_KEPT: &str = "project";

    /// The project to which an image or its import belongs; none if it belongs to the cluster.
    pub fn owner(meta: &Meta) -> Option<&Name> {
        meta.labels.contains_key(Self::PRIVATE_LABEL).then_some(&meta.project)
    }

    /// Whether these are the labels of a private image that stays until somebody deletes it.
    pub fn is_kept(labels: &BTreeMap<String, String>) -> bool {
        labels.get(Self::PRIVATE_LABEL).is_some_and(|value| value == Self::PRIVATE_KEPT)
    }

    /// Whether these are the labels of an image that the Kubernetes API has imported.
    pub fn is_by_leader(labels: &BTreeMap<String, String>) -> bool {
        labels.get(Self::PRIVATE_LABEL).is_some_and(|value| value == Self::PRIVATE_BY_LEADER)
    }

    /// Whether a disk was made from this image, possibly before a refresh gave it another file.
    pub fn is_origin_of(&self, used: &ImageRef) -> bool {
        used.name == self.meta.name && (used.sha256 == self.spec.sha256 || self.meta.generation.0 > 1)
    }
}

/// The image of a VM, stored by value. If its name later stands for another image, existing VMs do not change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ImageRef {
    /// Name in the request.
    #[serde(deserialize_with = "Name::deserialize_with_dots")]
    pub name: Name,
    pub sha256: Sha256Digest,
    /// Size of the disk in the guest.
    pub virtual_size: Bytes,
}

impl ImageRef {
    /// Stands for the image of a blank boot disk, because the stored layout of a VM always has one.
    pub fn none() -> Self {
        let name = "blank".parse().expect("a lower-case word is a name");
        Self { name, sha256: Sha256Digest([0; 32]), virtual_size: Bytes(0) }
    }
}

/// Result of a host's check of an image file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ImageOnHost {
    /// Digest and header are correct.
    Verified {
        /// From the header of the file.
        virtual_size: Bytes,
    },
    /// The file exists, but must not be used.
    Refused {
        /// For example another digest, a backing file, or a `json:` name.
        reason: String,
    },
}
