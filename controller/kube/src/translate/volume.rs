//! Translates DataVolumes and PersistentVolumeClaims, which both stand for one volume of Berth.

use berth_control::admit::{self, ImportImage};
use berth_model::volume::VolumeSpec;
use berth_model::{Bytes, Name};
use berth_state::Cluster;
use serde_json::Value;

use super::disks::CLUSTER_IMAGES;
use super::unsupported;
use crate::json::Json as _;
use crate::quantity;
use crate::resource::Resource;
use crate::status::{Result, Status};

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ImageSource {
    /// The name of an image of the cluster.
    Cluster(String),
    Download(Box<Download>),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Download {
    /// Without its name and its credentials.
    pub(crate) request: ImportImage,
    pub(crate) headers: Vec<String>,
    /// The name of a Secret; may be empty.
    pub(crate) secret: String,
}

#[derive(Debug)]
pub(crate) enum Content {
    Blank,
    Image(ImageSource),
    /// Without a namespace, a volume in the same one.
    Copy {
        namespace: Option<Name>,
        name: Name,
    },
}

#[derive(Debug)]
pub(crate) struct VolumeRequest {
    pub(crate) content: Content,
    /// None: the size of the source.
    pub(crate) size: Option<Bytes>,
    /// Empty means the default.
    pub(crate) class: String,
}

impl ImageSource {
    pub(super) fn registry(reference: &str, secret: &str, field: &str) -> Result<Self> {
        match reference.trim_start_matches("docker://").strip_prefix(CLUSTER_IMAGES) {
            Some(name) => Ok(Self::Cluster(parse_name(name, field)?.to_string())),
            None => Self::download(
                ImportImage { registry: reference.into(), ..ImportImage::default() },
                Vec::new(),
                secret,
                field,
            ),
        }
    }

    fn download(request: ImportImage, headers: Vec<String>, secret: &str, field: &str) -> Result<Self> {
        // The import starts later. Admitting it against an empty cluster tells the client now if its source is
        // invalid.
        let named = ImportImage { name: "image".into(), ..request.clone() };
        admit::import_image(&Cluster::default(), &named, 0).map_err(|error| Status::invalid(field, error))?;
        Ok(Self::Download(Box::new(Download { request, headers, secret: secret.into() })))
    }
}

fn parse_name(text: &str, field: &str) -> Result<Name> {
    text.parse().map_err(|error| Status::invalid(field, error))
}

/// The part of a DataVolume's spec that describes its claim.
pub(crate) fn claim_spec(spec: &Value) -> &Value {
    spec.get("storage").unwrap_or_else(|| &spec["pvc"])
}

/// The size in the spec of a claim, rounded up to whole sectors.
pub(crate) fn requested_size(spec: &Value) -> Option<Bytes> {
    let size = quantity::parse(&spec["resources"]["requests"]["storage"]).filter(|size| *size > 0)?;
    Some(Bytes(size.next_multiple_of(VolumeSpec::SIZE_ALIGNMENT.0)))
}

pub(crate) fn claim(spec: &Value, field: &str) -> Result<VolumeRequest> {
    request(spec, None, field)
}

pub(crate) fn data_volume(spec: &Value, field: &str) -> Result<VolumeRequest> {
    if spec["storage"].is_null() == spec["pvc"].is_null() {
        return Err(Status::invalid(field, "it must have either storage or pvc"));
    }
    if !["", "kubevirt"].contains(&spec["contentType"].text()) {
        return Err(unsupported(&format!("{field}.contentType"), &spec["contentType"], "kubevirt"));
    }
    let claim_field = format!("{field}.{}", if spec["pvc"].is_null() { "storage" } else { "pvc" });
    let (field, mut sources) = (format!("{field}.source"), spec["source"].entries());
    let content = match (sources.next().map(|(kind, source)| (kind.as_str(), source)), sources.next()) {
        (None, _) if !data_source(claim_spec(spec)).is_null() => None,
        (Some(("blank", _)), None) => Some(Content::Blank),
        (Some(("pvc", source)), None) => Some(copy(source, &field)?),
        (Some(("registry", source)), None) => {
            Some(Content::Image(ImageSource::registry(source["url"].text(), source["secretRef"].text(), &field)?))
        }
        (Some(("http", source)), None) => {
            let (urls, checksum) = (vec![source["url"].text().to_owned()], source["checksum"].text().to_owned());
            let (request, headers) =
                (ImportImage { urls, checksum, ..ImportImage::default() }, source["extraHeaders"].texts());
            Some(Content::Image(ImageSource::download(
                request,
                headers.map(str::to_owned).collect(),
                source["secretRef"].text(),
                &field,
            )?))
        }
        _ => return Err(Status::invalid(&field, "it must have exactly one of blank, http, registry and pvc")),
    };
    request(claim_spec(spec), content, &claim_field)
}

fn data_source(claim: &Value) -> &Value {
    claim.get("dataSourceRef").unwrap_or_else(|| &claim["dataSource"])
}

fn copy(source: &Value, field: &str) -> Result<Content> {
    let namespace = Some(source["namespace"].text()).filter(|namespace| !namespace.is_empty());
    let namespace = namespace.map(|namespace| parse_name(namespace, field)).transpose()?;
    Ok(Content::Copy { namespace, name: parse_name(source["name"].text(), field)? })
}

fn request(claim: &Value, content: Option<Content>, field: &str) -> Result<VolumeRequest> {
    let (source, source_field) = (data_source(claim), format!("{field}.dataSourceRef"));
    let content = match content {
        Some(content) => content,
        None if source.is_null() => Content::Blank,
        None if source["kind"] == Resource::Claim.kind() => copy(source, &source_field)?,
        None => return Err(unsupported(&source_field, &source["kind"], Resource::Claim.kind())),
    };
    if let Some(name) = ["selector", "volumeName"].into_iter().find(|name| !claim[name].is_blank()) {
        return Err(Status::invalid(
            &format!("{field}.{name}"),
            "Berth creates a volume for each claim, and binds no existing ones",
        ));
    }
    let size = requested_size(claim);
    if size.is_none() && matches!(content, Content::Blank) {
        return Err(Status::required(&format!("{field}.resources.requests.storage")));
    }
    Ok(VolumeRequest { content, size, class: claim["storageClassName"].text().to_owned() })
}
