//! Where the data of an image comes from.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Checksum;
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
    fn source_is_shown_without_its_signature() {
        let source = ImageSource::Urls(vec!["https://files.example/a.img?signature=secret".into()]);
        assert_eq!(source.to_string(), "https://files.example/a.img");
    }
}
