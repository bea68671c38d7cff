//! Manifests of the kinds that have no file of their own.

use std::collections::BTreeMap;
use std::net::IpAddr;

use berth_model::Bytes;
use berth_model::project::QuotaResource;
use berth_proto::v1;
use berth_view::network::ProviderView;
use berth_view::pool::{PoolSpecView, StorageClassSpecView, StorageClassStatusView};
use berth_view::spec::{
    AsText, BudgetSpec, ByteAmount, GuestClusterSpec, GuestSettings, MigrationPolicySpec, Numa, Pages, ProtectionWord,
    Shape, Smt, Tuning,
};
use serde::{Deserialize, Serialize};

use super::{Ignored, Metadata, manifests};

manifests! {
    /// A project with its quota.
    ProjectManifest {
        /// Limits by resource, each as a number or, for memory and storage, as an amount of bytes.
        #[serde(default)]
        quota: Option<BTreeMap<String, ByteAmount>>,
        /// For new VMs whose disks allow it.
        #[serde(default)]
        default_protection: Option<ProtectionWord>,
        #[serde(rename = "usage")]
        _usage: Ignored,
    }
    /// A named set of rights.
    RoleManifest {
        rights: Vec<String>,
        #[serde(rename = "builtIn")]
        _built_in: Ignored,
    }
    /// A person or program with its roles.
    AccountManifest {
        /// Each as `role@project`, or `role` for the whole cluster.
        #[serde(default)]
        roles: Option<Vec<String>>,
        #[serde(rename = "logins")]
        _logins: Ignored,
    }
    /// A named size of VMs.
    InstanceTypeManifest {
        spec: InstanceTypeSpec,
        #[serde(rename = "builtIn")]
        _built_in: Ignored,
    }
    /// Named defaults for CPUs, memory and guest settings.
    PreferenceManifest {
        spec: PreferenceSpec,
        #[serde(rename = "builtIn")]
        _built_in: Ignored,
    }
    /// A place for disks or backups.
    PoolManifest {
        spec: PoolSpecView,
        #[serde(rename = "status")]
        _status: Ignored,
    }
    /// A name by which users choose a pool.
    StorageClassManifest {
        spec: StorageClassSpecView,
        #[serde(default)]
        status: StorageClassStatusView,
    }
    /// An image, from which disks are created.
    ImageManifest {
        spec: ImageSpec,
        #[serde(rename = "status")]
        _status: Ignored,
    }
    /// A network of a project.
    NetworkManifest {
        #[serde(default)]
        spec: NetworkSpec,
        #[serde(rename = "status")]
        _status: Ignored,
    }
    /// A secret. Its content is in one of the two fields, and is never exported; without it, the secret must exist.
    SecretManifest {
        /// Content of the secret, as text.
        data: Option<String>,
        /// Content of the secret, in Base64.
        binary_data: Option<String>,
        #[serde(rename = "size")]
        _size: Ignored,
    }
    /// A Kubernetes cluster in VMs.
    GuestClusterManifest {
        spec: GuestClusterSpec,
        #[serde(rename = "status")]
        _status: Ignored,
    }
    /// Settings for the migrations of a group of VMs.
    MigrationPolicyManifest {
        spec: MigrationPolicySpec,
    }
    /// Limits how many VMs of a group are disturbed at once.
    BudgetManifest {
        spec: BudgetSpec,
        #[serde(rename = "status")]
        _status: Ignored,
    }
    /// A disk that exists independently of VMs.
    VolumeManifest {
        spec: VolumeSpec,
        #[serde(rename = "status")]
        _status: Ignored,
    }
}

#[derive(Deserialize, Serialize, Debug)]
#[serde(deny_unknown_fields)]
pub(crate) struct InstanceTypeSpec {
    pub(crate) cpus: u32,
    pub(crate) memory: ByteAmount,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) device: Option<berth_view::spec::Device>,
}

/// The settings of [`Tuning`], beside those of the guest.
#[derive(Deserialize, Debug, Default)]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
pub(crate) struct PreferenceSpec {
    pages: Option<Pages>,
    smt: Option<Smt>,
    numa: Option<Numa>,
    dedicated_emulator: Option<bool>,
    dedicated_iothreads: Option<u32>,
    cpu_shape: Option<Shape>,
    max_cpus: Option<u32>,
    max_memory: Option<AsText<Bytes>>,
    guest: GuestSettings,
    pub(crate) protection: Option<ProtectionWord>,
}

impl PreferenceSpec {
    pub(crate) fn into_tuning_and_guest(self) -> (Tuning, GuestSettings) {
        let Self {
            pages,
            smt,
            numa,
            dedicated_emulator,
            dedicated_iothreads,
            cpu_shape,
            max_cpus,
            max_memory,
            guest,
            protection: _,
        } = self;
        let tuning =
            Tuning { pages, smt, numa, dedicated_emulator, dedicated_iothreads, cpu_shape, max_cpus, max_memory };
        (tuning, guest)
    }
}

/// A source to import, or a file that a host has.
#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct ImageSpec {
    pub(crate) sha256: Option<String>,
    pub(crate) virtual_size: Option<ByteAmount>,
    pub(crate) url: Option<String>,
    #[serde(default)]
    pub(crate) mirrors: Vec<String>,
    pub(crate) registry: Option<String>,
    pub(crate) checksum: Option<String>,
    pub(crate) secret: Option<String>,
    #[serde(default, rename = "private")]
    pub(crate) is_private: bool,
}

impl ImageSpec {
    /// Checks that the fields describe one source.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        let Self { sha256, virtual_size, url, mirrors, registry, checksum, secret, is_private: _ } = self;
        if [url, registry, sha256].into_iter().flatten().count() != 1 {
            Err("it needs exactly one of url, registry and sha256")
        } else if sha256.is_some() != virtual_size.is_some() {
            Err("sha256 and virtualSize are only valid together")
        } else if url.is_none() && !mirrors.is_empty() {
            Err("mirrors are only valid with url")
        } else if sha256.is_some() && (checksum.is_some() || secret.is_some()) {
            Err("checksum and secret are only valid with url or registry")
        } else {
            Ok(())
        }
    }
}

#[derive(Deserialize, Serialize, Debug, Default)]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
pub(crate) struct NetworkSpec {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) v4: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) v6: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) dns_upstreams: Option<Vec<IpAddr>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) dns_search: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) mtu: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) encrypted: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) routed: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) provider: Option<ProviderView>,
}

#[derive(Deserialize, Serialize, Debug, Default)]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
pub(crate) struct VolumeSpec {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) size: Option<ByteAmount>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) image: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) image_sha256: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) storage_class: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) iops_limit: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) bandwidth_limit: Option<ByteAmount>,
}

impl VolumeManifest {
    /// The request that creates the volume in this project.
    pub(crate) fn into_request(self, project: String) -> v1::CreateVolumeRequest {
        let Self { metadata, spec, .. } = self;
        v1::CreateVolumeRequest {
            project,
            name: metadata.name.to_string(),
            labels: metadata.labels,
            annotations: metadata.annotations,
            storage_class: spec.storage_class.unwrap_or_default(),
            spec: Some(v1::VolumeSpec {
                size_bytes: spec.size.map_or(0, u64::from),
                image: spec.image.unwrap_or_default(),
                iops_limit: spec.iops_limit,
                bandwidth_limit_bytes: spec.bandwidth_limit.map(u64::from),
                ..v1::VolumeSpec::default()
            }),
            ..v1::CreateVolumeRequest::default()
        }
    }
}

impl ProjectManifest {
    /// The quota by the names of the API, each in the unit of its resource; `None` if the manifest leaves it as it is.
    pub(crate) fn quota(&self) -> Result<Option<BTreeMap<String, u64>>, String> {
        let one = |(name, ByteAmount(Bytes(limit))): (&String, &ByteAmount)| {
            let resource: QuotaResource = name.parse().map_err(|error| format!("quota: {error}"))?;
            Ok((resource.to_string(), *limit))
        };
        self.quota.as_ref().map(|quota| quota.iter().map(one).collect()).transpose()
    }
}
