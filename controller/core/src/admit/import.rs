//! Admission of image imports. Hosts check the addresses that a source resolves to.

use std::collections::BTreeMap;

use berth_model::image::Image;
use berth_model::storage::{Checksum, ImageImport, ImageSource, JobAction, SecretRef};
use berth_model::vm::VmSpec;
use berth_model::{Bytes, Name, Uid};
use berth_state::storage::{NewObject, StorageCommand};
use berth_state::{Body, Cluster, Rejection};

use super::fields::{check_labels, parse_image_name, parse_project, truncated};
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
    /// Whether an existing image is downloaded again from its source.
    pub is_refresh: bool,
    /// The project to which the image belongs; empty: the cluster.
    pub private_project: String,
    /// Whether a private image stays when no disk uses it.
    pub is_kept: bool,
}

const MAX_URLS: usize = 16;
/// Signed URLs have up to about 2,000.
const MAX_URL_BYTES: usize = 8192;
const MAX_REFERENCE_BYTES: usize = 512;

pub fn import_image(view: &Cluster, request: &ImportImage, random: u128) -> Result<Body, Error> {
    let ImportImage {
        name,
        labels,
        urls,
        registry,
        upload_size,
        checksum,
        secret,
        is_refresh,
        private_project,
        is_kept,
    } = request;
    let name = parse_image_name(name)?;
    check_labels("labels", labels, 63)?;
    let invalid = |message: String| Error::invalid("BE-1061", message);
    let checksum = (!checksum.is_empty()).then(|| checksum.parse::<Checksum>()).transpose();
    let checksum = match checksum.map_err(|error| invalid(format!("checksum: {error}")))? {
        Some(Checksum::File(url)) => Some(Checksum::File(parse_url("checksum", &url)?)),
        checksum => checksum,
    };
    let mut image = NewObject::new(Uid::from_bits(random), Name::default_project(), name);
    if *is_refresh {
        let others = ImportImage { name: String::new(), checksum: String::new(), is_refresh: false, ..request.clone() };
        if others != ImportImage::default() {
            return Err(invalid("a refresh takes only the name of the image and a checksum".into()));
        }
        return refresh(view, image, checksum);
    }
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
    image.labels.clone_from(labels);
    if !private_project.is_empty() {
        image.project = parse_project(private_project)?;
        if !view.projects.contains_key(&image.project) {
            return Err(Rejection::NotFound { kind: "project".into(), name: image.project.to_string() }.into());
        }
        if *is_kept {
            check_project_images(view, "ImportImage for a project")?;
        }
        let value = if *is_kept { Image::PRIVATE_KEPT } else { Image::PRIVATE_BY_OPERATOR };
        image.labels.insert(Image::PRIVATE_LABEL.into(), value.into());
    } else if *is_kept {
        return Err(invalid("keep is only valid with private_project".into()));
    } else {
        check_is_not_kept(labels)?;
    }
    let request = ImageImport { source, checksum, secret: parse_secret(view, secret)? };
    check_checksum_file(&request)?;
    Ok(StorageCommand::ImportImage { image, request, is_refresh: false }.into())
}

pub(super) fn check_project_images(view: &Cluster, command: &str) -> Result<(), Rejection> {
    if view.has_project_images() {
        return Ok(());
    }
    Err(Rejection::NeedsClusterVersion {
        command: command.into(),
        required_version: Cluster::PROJECT_IMAGES_VERSION,
        current_version: view.info.map_or(0, |info| info.version),
    })
}

/// The label counts the image against a quota, so a request for an image of the cluster must not have it.
pub(super) fn check_is_not_kept(labels: &BTreeMap<String, String>) -> Result<(), Error> {
    if Image::is_kept(labels) {
        return Err(Error::invalid("BE-1061", format!("the label {} is set by the cluster", Image::PRIVATE_LABEL))
            .hint("for an image of a project, import it with --private or spec.private"));
    }
    Ok(())
}

fn refresh(view: &Cluster, mut image: NewObject, checksum: Option<Checksum>) -> Result<Body, Error> {
    let name = image.name.as_str();
    let existing =
        view.images.get(name).ok_or_else(|| Rejection::NotFound { kind: "image".into(), name: name.into() })?;
    if Image::owner(&existing.meta).is_some() && !Image::is_kept(&existing.meta.labels) {
        return Err(Error::invalid(
            "BE-1061",
            format!("image {name} was imported for a disk, and cannot be refreshed"),
        ));
    }
    let mut request = match view.import_of_image(name).map(|job| &job.action) {
        Some(JobAction::Import { request, .. }) if !matches!(request.source, ImageSource::Upload { .. }) => {
            request.clone()
        }
        _ => {
            return Err(Error::invalid("BE-1061", format!("image {name} was not downloaded from a URL or a registry"))
                .hint("create another image from the new file"));
        }
    };
    request.checksum = checksum.or(request.checksum);
    check_checksum_file(&request)?;
    image.project = existing.meta.project.clone();
    image.labels.clone_from(&existing.meta.labels);
    Ok(StorageCommand::ImportImage { image, request, is_refresh: true }.into())
}

/// Only a URL has a file name that can be looked up.
fn check_checksum_file(request: &ImageImport) -> Result<(), Error> {
    if matches!(request.checksum, Some(Checksum::File(_))) && !matches!(request.source, ImageSource::Urls(_)) {
        return Err(Error::invalid("BE-1061", "the URL of a checksum file is only for an image from a URL")
            .hint("give the checksum itself"));
    }
    Ok(())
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
