//! Images.

use berth_model::Bytes;
use berth_model::image::Image;
use berth_proto::v1;
use serde::Serialize;

use super::{API_VERSION, JobView, MetaView, serialize_bytes};

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ImageView {
    api_version: &'static str,
    kind: &'static str,
    pub metadata: MetaView,
    pub spec: ImageSpecView,
    pub status: ImageStatusView,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ImageSpecView {
    /// Empty until the import has succeeded.
    pub sha256: String,
    #[serde(serialize_with = "serialize_bytes")]
    pub virtual_size: Bytes,
    /// Whether it belongs to `metadata.project`, and not to the cluster.
    #[serde(rename = "private", skip_serializing_if = "std::ops::Not::not")]
    pub is_private: bool,
}

impl ImageView {
    /// The project to which it belongs; none if it belongs to the cluster.
    pub fn owner(&self) -> Option<&str> {
        self.spec.is_private.then_some(self.metadata.project.as_str())
    }
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct ImageStatusView {
    pub copies: Vec<ImageCopyView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub import: Option<Box<JobView>>,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct ImageCopyView {
    pub host: String,
    /// Why the host rejects the file; `None` if it is verified.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
}

impl From<v1::Image> for ImageView {
    fn from(wire: v1::Image) -> Self {
        use v1::image_on_host::Found;
        let v1::Image { meta, spec, copies, import_job } = wire;
        let v1::ImageSpec { sha256, virtual_size_bytes } = spec.unwrap_or_default();
        let copies = copies.into_iter().map(|v1::ImageCopy { host, found }| ImageCopyView {
            host,
            refused: match found.and_then(|found| found.found) {
                Some(Found::VerifiedVirtualSizeBytes(_)) => None,
                Some(Found::Refused(reason)) => Some(reason),
                None => Some("the controller did not report the result of the check".into()),
            },
        });
        let metadata = MetaView::from(meta);
        let is_private = metadata.labels.contains_key(Image::PRIVATE_LABEL);
        Self {
            api_version: API_VERSION,
            kind: "Image",
            metadata,
            spec: ImageSpecView { sha256, virtual_size: Bytes(virtual_size_bytes), is_private },
            status: ImageStatusView { copies: copies.collect(), import: import_job.map(|job| Box::new(job.into())) },
        }
    }
}
