//! Volumes, and volumes that are attached to VMs.

use berth_model::Bytes;
use berth_proto::v1;
use serde::Serialize;

use super::job::ProvenanceView;
use super::{API_VERSION, JobView, MetaView, enum_name, serialize_bytes, serialize_optional_bytes};

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct VolumeView {
    api_version: &'static str,
    kind: &'static str,
    pub metadata: MetaView,
    pub spec: VolumeSpecView,
    pub status: VolumeStatusView,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct VolumeSpecView {
    #[serde(serialize_with = "serialize_bytes")]
    pub size: Bytes,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub image: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub image_sha256: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub storage_class: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub iops_limit: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "serialize_optional_bytes")]
    pub bandwidth_limit: Option<Bytes>,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct VolumeStatusView {
    pub phase: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub host: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub vm: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub pool: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub shared: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub device: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub boot_disk: bool,
    /// For a boot disk: whether it stays when its VM is deleted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub delete_protected: bool,
    #[serde(flatten)]
    pub provenance: Option<ProvenanceView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job: Option<Box<JobView>>,
}

impl VolumeView {
    /// The name by which commands find it.
    pub fn name(&self) -> String {
        if self.status.boot_disk { format!("vm/{}", self.status.vm) } else { self.metadata.name.clone() }
    }
}

impl From<v1::VolumeSpec> for VolumeSpecView {
    fn from(wire: v1::VolumeSpec) -> Self {
        let v1::VolumeSpec {
            size_bytes,
            image,
            image_sha256,
            image_virtual_size_bytes: _,
            iops_limit,
            bandwidth_limit_bytes,
        } = wire;
        let bandwidth_limit = bandwidth_limit_bytes.map(Bytes);
        Self { size: Bytes(size_bytes), image, image_sha256, storage_class: String::new(), iops_limit, bandwidth_limit }
    }
}

impl From<v1::Volume> for VolumeView {
    fn from(wire: v1::Volume) -> Self {
        let v1::Volume {
            meta,
            spec,
            host,
            vm,
            phase,
            pool,
            storage_class,
            shared,
            device,
            boot_disk,
            delete_protected,
            provenance,
            job,
        } = wire;
        Self {
            api_version: API_VERSION,
            kind: "Volume",
            metadata: meta.into(),
            spec: VolumeSpecView { storage_class, ..spec.unwrap_or_default().into() },
            status: VolumeStatusView {
                phase: enum_name::<v1::VolumePhase>(phase),
                host,
                vm,
                pool,
                shared,
                device,
                boot_disk,
                delete_protected,
                provenance: provenance.map(Into::into),
                job: job.map(|job| Box::new(job.into())),
            },
        }
    }
}

/// A volume that is attached to a VM.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct DiskView {
    pub name: String,
    /// UID of the volume, which is the default for the serial number of the disk in the guest.
    pub volume: String,
    pub bus: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub serial: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,
    #[serde(serialize_with = "serialize_bytes")]
    pub size: Bytes,
}

impl From<v1::Disk> for DiskView {
    fn from(wire: v1::Disk) -> Self {
        let v1::Disk { name, bus, read_only, volume, spec, serial } = wire;
        let bus = enum_name::<v1::DiskBus>(bus).to_lowercase();
        Self { name, volume, bus, serial, read_only, size: Bytes(spec.unwrap_or_default().size_bytes) }
    }
}
