//! Admission of image imports. Hosts check the addresses that a source resolves to.

use std::collections::BTreeMap;

use berth_model::storage::{Checksum, ImageImport, ImageSource, SecretRef};
use berth_model::vm::VmSpec;
use berth_model::{Bytes, Name, Uid};
use berth_state::storage::{NewObject, StorageCommand};
use berth_state::{Body, Cluster};

use super::fields::{check_labels, parse_name, truncated};
use super::find::{Target, find_secret};
use crate::error::Error;

/// Request to import an image from one of three kinds of source; not validated.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ImportImage {
    pub name: String,
    pub labels: BTreeMap<String, String>,
    /// An address, followed by mirrors.
    pub urls: Vec<String>,
    pub registry: String,
    /// Size of an upload in bytes.
    pub upload_size: u64,
    pub checksum: String,
    /// `PROJECT/NAME`, or a name in the default project.
    pub secret: String,
}

const MAX_URLS: usize = 16;
/// Signed URLs have up to about 2,000.
const MAX_URL_BYTES: usize = 8192;
const MAX_REFERENCE_BYTES: usize = 512;

pub fn import_image(view: &Cluster, request: &ImportImage, random: u128) -> Result<Body, Error> {
    let ImportImage { name, labels, urls, registry, upload_size, checksum, secret } = request;
    let name = parse_name("image name", name)?;
    check_labels("labels", labels, 63)?;
    let invalid = |message: String| Error::invalid("BE-1061", message);
    let checksum = (!checksum.is_empty()).then(|| checksum.parse::<Checksum>()).transpose();
    let checksum = checksum.map_err(|error| invalid(format!("checksum: {error}")))?;
    let source = match (urls.len(), registry.trim().trim_start_matches("docker://"), Bytes(*upload_size)) {
        (1..=MAX_URLS, "", Bytes(0)) => {
            ImageSource::Urls(urls.iter().map(|url| parse_url("url", url)).collect::<Result<_, _>>()?)
        }
        (count @ 1.., "", Bytes(0)) => {
            return Err(invalid(format!("{count} URLs are given, at most {MAX_URLS} are allowed")));
        }
        (0, "", size @ Bytes(1..)) if size > VmSpec::MAX_DISK_SIZE => {
            return Err(invalid(format!(
                "an upload of {size} is larger than the largest disk, {}",
                VmSpec::MAX_DISK_SIZE
            )));
        }
        // Only the checksum shows that a continued upload is of the same file.
        (0, "", Bytes(1..)) if checksum.is_none() => return Err(invalid("an upload needs a checksum".into())),
        (0, "", size @ Bytes(1..)) => ImageSource::Upload { size },
        (0, reference, Bytes(0)) if !reference.is_empty() => {
            let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "._-/:@[]".contains(letter);
            if reference.len() > MAX_REFERENCE_BYTES || !reference.chars().all(is_plain) {
                return Err(invalid(format!("registry {:?} is not of the form SERVER/NAME:TAG", truncated(reference))));
            }
            ImageSource::Registry(reference.into())
        }
        _ => {
            return Err(invalid("give exactly one source: URLs, a container disk, or a file that is not empty".into()));
        }
    };
    let image =
        NewObject { labels: labels.clone(), ..NewObject::new(Uid::from_bits(random), Name::default_project(), name) };
    let request = ImageImport { source, checksum, secret: parse_secret(view, secret)? };
    Ok(StorageCommand::ImportImage { image, request }.into())
}

pub(super) fn parse_url(field: &str, text: &str) -> Result<String, Error> {
    let invalid = |problem: &str| Error::invalid("BE-1061", format!("{field} {problem}"));
    if text.len() > MAX_URL_BYTES {
        return Err(invalid(&format!("has {} bytes, at most {MAX_URL_BYTES} are allowed", text.len())));
    }
    let (scheme, rest) = text.trim().split_once("://").unwrap_or_default();
    let (scheme, server) = (scheme.to_ascii_lowercase(), rest.split(['/', '?', '#']).next().unwrap_or_default());
    if server.contains('@') {
        return Err(invalid("contains a user name or password, which every account could read")
            .hint("store the credentials with 'berth secret create', and name that secret"));
    }
    if !matches!(scheme.as_str(), "http" | "https") || server.is_empty() || rest.contains(char::is_control) {
        return Err(invalid(&format!("{:?} is not an address that begins with https:// or http://", truncated(text))));
    }
    Ok(format!("{scheme}://{}", rest.replace(' ', "%20")))
}

/// Finds a secret by `PROJECT/NAME` or `NAME`; none for an empty text.
pub(super) fn parse_secret(view: &Cluster, text: &str) -> Result<Option<SecretRef>, Error> {
    if text.is_empty() {
        return Ok(None);
    }
    let (project, name) = text.split_once('/').unwrap_or(("", text));
    let secret = find_secret(view, &Target::named(project, name))?;
    Ok(Some(SecretRef { project: secret.meta.project.clone(), name: secret.meta.name.clone() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_is_read_as_people_paste_it() {
        assert_eq!(parse_url("url", " HTTPS://files.example/a b.img\r\n").unwrap(), "https://files.example/a%20b.img");
        for text in ["file:///etc/passwd", "files.example/a.img", "https:///a", "https://a.example/\r\nHost: b"] {
            assert!(parse_url("url", text).is_err(), "{text}");
        }
    }

    #[test]
    fn password_in_url_is_rejected_and_not_repeated() {
        let error = parse_url("url", "https://ada:sesame@files.example/a.img").unwrap_err();
        assert!(error.message.contains("password") && !error.message.contains("sesame"), "{error}");
    }
}
