//! Where the data of an image comes from.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::image::{ImageSpec, Sha256Digest};
use crate::{Bytes, Name};

/// A secret with credentials for a server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SecretRef {
    pub project: Name,
    pub name: Name,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ImageSource {
    /// An HTTP or HTTPS address, followed by mirrors that have the same file.
    Urls(Vec<String>),
    /// A container disk, such as `registry.example/disks/debian:13`.
    Registry(String),
    /// A file that a client sends.
    Upload { size: Bytes },
}

impl fmt::Display for ImageSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // Without the query, which is the credential of a signed URL.
            Self::Urls(urls) => f.write_str(urls.first().and_then(|url| url.split('?').next()).unwrap_or_default()),
            Self::Registry(reference) => f.write_str(reference),
            Self::Upload { size } => write!(f, "upload of {size}"),
        }
    }
}

/// Checksum of a file as it is downloaded, in lower-case hexadecimal digits.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Checksum {
    Sha256(String),
    Sha512(String),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a checksum is a SHA-256 of 64 or a SHA-512 of 128 hexadecimal digits, not {0:?}")]
pub struct ChecksumError(String);

impl FromStr for Checksum {
    type Err = ChecksumError;

    /// Also accepts `sha256:…`, and a line of `sha256sum` with the file name.
    fn from_str(text: &str) -> Result<Self, ChecksumError> {
        let word = text.split_whitespace().next().unwrap_or_default().to_ascii_lowercase();
        let (algorithm, digits) = word.split_once(':').unwrap_or(("", &word));
        match (algorithm, digits.len(), digits.bytes().all(|byte| byte.is_ascii_hexdigit())) {
            ("" | "sha256", 64, true) => Ok(Self::Sha256(digits.into())),
            ("" | "sha512", 128, true) => Ok(Self::Sha512(digits.into())),
            _ => Err(ChecksumError(text.chars().take(140).collect())),
        }
    }
}

impl fmt::Display for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sha256(digits) => write!(f, "sha256:{digits}"),
            Self::Sha512(digits) => write!(f, "sha512:{digits}"),
        }
    }
}

/// Request to import an image. Equal requests that run at the same time share one download.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ImageImport {
    pub source: ImageSource,
    pub checksum: Option<Checksum>,
    /// Contains extra headers, or the credentials for a registry.
    pub secret: Option<SecretRef>,
}

/// Result of an import.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ImportedImage {
    /// The file as it was converted.
    pub spec: ImageSpec,
    /// Digest of the file as it was received.
    pub source_sha256: Sha256Digest,
    pub source_size: Bytes,
    /// For people, such as `vmdk, xz`.
    pub source_format: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_is_read_as_people_paste_it() {
        let digits = "ab".repeat(32);
        for text in [digits.clone(), format!("SHA256:{}", digits.to_uppercase()), format!(" {digits}  disk.img\r\n")] {
            assert_eq!(text.parse(), Ok(Checksum::Sha256(digits.clone())), "{text}");
        }
        assert_eq!(digits.repeat(2).parse(), Ok(Checksum::Sha512(digits.repeat(2))));
        for text in [String::new(), "ab".repeat(16), format!("sha512:{digits}"), "xy".repeat(32)] {
            assert!(text.parse::<Checksum>().is_err(), "{text}");
        }
    }

    #[test]
    fn source_is_shown_without_its_signature() {
        let source = ImageSource::Urls(vec!["https://files.example/a.img?signature=secret".into()]);
        assert_eq!(source.to_string(), "https://files.example/a.img");
    }
}
