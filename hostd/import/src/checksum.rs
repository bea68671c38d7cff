//! Compares a source with its expected checksum.

use berth_interchange::checksums;
use berth_model::image::Sha256Digest;

use crate::{Checksum, ImportError};

/// Computes SHA-256, and compares the data with a checksum if there is one.
pub(crate) struct Hasher {
    state: checksums::Hasher,
    expected: Option<Checksum>,
}

impl Hasher {
    pub(crate) fn new(expected: Option<&Checksum>) -> Self {
        Self { state: checksums::Hasher::new(expected), expected: expected.cloned() }
    }

    pub(crate) fn digest(data: &[u8], expected: Option<&Checksum>) -> Result<Sha256Digest, ImportError> {
        let mut hasher = Self::new(expected);
        hasher.update(data);
        hasher.finish()
    }

    pub(crate) fn update(&mut self, data: &[u8]) {
        self.state.update(data);
    }

    pub(crate) fn finish(self) -> Result<Sha256Digest, ImportError> {
        let (sha256, actual) = self.state.finish();
        match self.expected {
            Some(expected) if expected != actual => Err(ImportError::Checksum { expected, actual }),
            _ => Ok(sha256),
        }
    }
}

/// The digest by which a registry names a manifest or a layer.
pub(crate) fn parse_digest(text: &str) -> Result<Checksum, ImportError> {
    text.parse().ok().filter(Checksum::is_strong).ok_or_else(|| {
        ImportError::Source("a digest must be sha256: with 64 hexadecimal digits, or sha512: with 128".to_owned())
    })
}
