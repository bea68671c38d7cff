//! Expected checksums, and the hashing of a source.
//!
//! SHA-256 is computed even if a SHA-512 is expected, because the result records it as the digest of the source.

use std::fmt::{self, Write as _};
use std::str::FromStr;

use berth_model::image::Sha256Digest;
use ring::digest::{Context, SHA256, SHA512};

use crate::ImportError;

/// A SHA-256 or SHA-512 digest, written as `sha256:HEX`, `sha512:HEX` or only the digits.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Checksum {
    /// 64 or 128 digits in lower case.
    hex: String,
}

impl FromStr for Checksum {
    type Err = ImportError;

    fn from_str(text: &str) -> Result<Self, ImportError> {
        let text = text.trim().to_ascii_lowercase();
        let (algorithm, hex) = text.split_once(':').unwrap_or(("", &text));
        let has_length = matches!((algorithm, hex.len()), ("" | "sha256", 64) | ("" | "sha512", 128));
        if !has_length || !hex.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return Err(ImportError::Source(
                "a digest must be sha256: with 64 hexadecimal digits, or sha512: with 128".to_owned(),
            ));
        }
        Ok(Self { hex: hex.to_owned() })
    }
}

impl fmt::Display for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sha{}:{}", self.hex.len() * 4, self.hex)
    }
}

/// Computes SHA-256, and compares the data with a checksum if there is one.
pub(crate) struct Hasher {
    sha256: Context,
    sha512: Option<Context>,
    expected: Option<Checksum>,
}

impl Hasher {
    pub(crate) fn new(expected: Option<&Checksum>) -> Self {
        let sha512 = expected.filter(|checksum| checksum.hex.len() == 128).map(|_| Context::new(&SHA512));
        Self { sha256: Context::new(&SHA256), sha512, expected: expected.cloned() }
    }

    pub(crate) fn digest(data: &[u8], expected: Option<&Checksum>) -> Result<Sha256Digest, ImportError> {
        let mut hasher = Self::new(expected);
        hasher.update(data);
        hasher.finish()
    }

    pub(crate) fn update(&mut self, data: &[u8]) {
        self.sha256.update(data);
        if let Some(sha512) = &mut self.sha512 {
            sha512.update(data);
        }
    }

    pub(crate) fn finish(self) -> Result<Sha256Digest, ImportError> {
        let sha256 = self.sha256.finish();
        let mut hex = String::new();
        for byte in self.sha512.map_or(sha256, Context::finish).as_ref() {
            write!(hex, "{byte:02x}").expect("writing to a string cannot fail");
        }
        match self.expected {
            Some(expected) if expected.hex != hex => Err(ImportError::Checksum { expected, actual: Checksum { hex } }),
            _ => Ok(Sha256Digest(sha256.as_ref().try_into().expect("SHA-256 has 32 bytes"))),
        }
    }
}
