//! Pools and storage classes. Manifests use the same specs, so that output can be applied.

use std::collections::BTreeMap;

use berth_model::storage::PoolServer;
use berth_model::{Bytes, Timestamp};
use berth_proto::v1;
use serde::{Deserialize, Serialize};

use super::{API_VERSION, MetaView};
use crate::spec::{ByteAmount, Interval, POOL_KINDS, ScheduleSpec};

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct PoolView {
    api_version: &'static str,
    kind: &'static str,
    pub metadata: MetaView,
    pub spec: PoolSpecView,
    pub status: PoolStatusView,
}

#[derive(Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct PoolSpecView {
    pub kind: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub thin_pool: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nfs: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nfs_options: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub portals: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ceph_pool: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub monitors: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ceph_user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub overcommit_percent: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preallocate: Option<bool>,
    /// One of `devices`. In a manifest, an empty text means none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub witness: Option<String>,
    /// How the cluster uses the location of another one: `read-only` or `take-over`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access: Option<String>,
    /// Name of a secret.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// In a manifest, none leaves them as they are.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedules: Option<Vec<ScheduleSpec>>,
    /// In a manifest, none leaves a copy as it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copy: Option<CopySpecView>,
}

/// How a backup pool follows another one.
#[derive(Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct CopySpecView {
    pub of: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_deleted: Option<Interval>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bandwidth: Option<ByteAmount>,
}

impl CopySpecView {
    /// With the present values for those that it does not name.
    #[must_use]
    pub fn or(self, present: Option<&Self>) -> Self {
        let keep_deleted = self.keep_deleted.or_else(|| present?.keep_deleted);
        Self { keep_deleted, bandwidth: self.bandwidth.or_else(|| present?.bandwidth), ..self }
    }
}

impl From<CopySpecView> for v1::PoolCopySettings {
    fn from(CopySpecView { of, keep_deleted, bandwidth }: CopySpecView) -> Self {
        Self {
            source: of,
            keep_deleted_ms: keep_deleted.map(|span| span.0),
            bandwidth_bytes: bandwidth.map_or(0, u64::from),
        }
    }
}

impl From<v1::PoolCopySettings> for CopySpecView {
    fn from(v1::PoolCopySettings { source, keep_deleted_ms, bandwidth_bytes }: v1::PoolCopySettings) -> Self {
        let bandwidth = (bandwidth_bytes > 0).then_some(ByteAmount(Bytes(bandwidth_bytes)));
        Self { of: source, keep_deleted: keep_deleted_ms.map(Interval), bandwidth }
    }
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct PoolStatusView {
    pub shared: bool,
    pub ready_hosts: u32,
    /// What Ceph says about itself, why a bucket frees no space, or what a volume group waits for.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub health: String,
    #[serde(flatten)]
    pub space: Option<SpaceView>,
    /// Empty in a list of pools.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<PoolHostView>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub being_read: bool,
    /// Whether a restored cluster only reads it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub withheld: bool,
    /// When the cluster's state was last saved, by the name of the schedule.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub state_saved_at: BTreeMap<String, String>,
    /// Why it does not have these images of its disks yet, by digest.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub missing_images: BTreeMap<String, String>,
    /// A copy has everything that its source had at this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copy_complete_at: Option<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub copy_failure: String,
}

#[derive(Serialize, Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpaceView {
    /// 0 if the store does not report it.
    #[serde(rename = "capacityBytes")]
    pub capacity: u64,
    #[serde(rename = "freeBytes")]
    pub free: u64,
    #[serde(rename = "bookedBytes")]
    pub booked: u64,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct PoolHostView {
    pub host: String,
    pub ready: bool,
    pub checked: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
    #[serde(flatten)]
    pub space: Option<SpaceView>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub file_system: String,
    pub capabilities: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<LunView>,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct LunView {
    pub name: String,
    pub size: ByteAmount,
}

impl PoolSpecView {
    pub fn location(&self) -> Option<&str> {
        self.path.as_deref().or(self.thin_pool.as_deref()).or(self.url.as_deref()).or(self.ceph_pool.as_deref())
    }

    pub fn is_for_backups(&self) -> bool {
        matches!(self.kind.as_str(), "backup-directory" | "s3")
    }

    /// Whether it names a server, which a controller of release 0.3 would ignore.
    pub const fn has_server(&self) -> bool {
        self.nfs.is_some() || self.target.is_some()
    }

    /// Spells its server as the cluster does, which explains an invalid one.
    pub fn normalise_server(&mut self) {
        let text = |value: &Option<String>| value.clone().unwrap_or_default();
        if let Ok(PoolServer::Nfs { export, options }) = PoolServer::nfs(&text(&self.nfs), &text(&self.nfs_options)) {
            (self.nfs, self.nfs_options) = (Some(export), Some(options).filter(|options| !options.is_empty()));
        }
        if let Ok(PoolServer::Iscsi { portals, target }) = PoolServer::iscsi(&self.portals, &text(&self.target)) {
            (self.portals, self.target) = (portals, Some(target));
        }
    }

    /// Whether it has settings that a controller of release 0.2 would ignore.
    pub const fn has_newer_settings(&self) -> bool {
        self.witness.is_some() || self.access.is_some() || self.key.is_some() || self.schedules.is_some()
    }

    /// Checks that the settings fit the kind. Messages name fields of a manifest, or else options.
    pub fn to_wire(&self, is_manifest: bool) -> Result<v1::StoragePoolSpec, String> {
        let Self {
            kind,
            path,
            thin_pool,
            devices,
            ceph_pool,
            monitors,
            ceph_user,
            url,
            region,
            secret,
            overcommit_percent,
            preallocate,
            witness,
            access,
            key,
            schedules,
            copy,
            nfs,
            nfs_options,
            portals,
            target,
        } = self.clone();
        let is_for_backups = self.is_for_backups();
        if !POOL_KINDS.contains(&kind.as_str()) {
            return Err(format!("the kind is one of {}, not {kind:?}", POOL_KINDS.join(", ")));
        }
        let preallocate = preallocate.unwrap_or_default();
        let has_luns = matches!(kind.as_str(), "block" | "shared-lvm");
        let has_nfs = kind.ends_with("-directory") && (nfs.is_some() || nfs_options.is_some());
        let has_iscsi = has_luns && (target.is_some() || !portals.is_empty());
        let settings = [
            ("nfs", "--nfs", nfs.is_some(), has_nfs),
            ("nfsOptions", "--nfs-options", nfs_options.is_some(), has_nfs && nfs_options.is_some()),
            ("portals", "--portal", !portals.is_empty(), has_iscsi),
            ("target", "--target", target.is_some(), has_iscsi),
            ("path", "--path", path.is_some(), kind.ends_with("directory") && (!has_nfs || path.is_some())),
            ("thinPool", "--thin-pool", thin_pool.is_some(), kind == "lvm-thin"),
            ("devices", "--device", !devices.is_empty(), has_luns),
            ("url", "--url", url.is_some(), kind == "s3"),
            ("secret", "--secret", secret.is_some(), kind == "s3" || kind == "rbd"),
            ("cephPool", "--ceph-pool", ceph_pool.is_some(), kind == "rbd"),
            ("monitors", "--monitor", !monitors.is_empty(), kind == "rbd"),
            ("cephUser", "--ceph-user", ceph_user.is_some(), kind == "rbd" && ceph_user.is_some()),
            ("region", "--region", region.is_some(), kind == "s3" && region.is_some()),
            (
                "preallocate",
                "--preallocate",
                preallocate,
                preallocate && kind.ends_with("directory") && !is_for_backups,
            ),
            ("witness", "--witness", witness.is_some(), kind == "block" && witness.is_some()),
            ("access", "--read-only or --take-over", access.is_some(), is_for_backups && access.is_some()),
            ("key", "--key-secret", key.is_some(), is_for_backups && key.is_some()),
            ("copy", "--copy-of", copy.is_some(), is_for_backups && copy.is_some()),
            ("schedules", "schedules", schedules.is_some(), is_for_backups && schedules.is_some()),
        ];
        if let Some((field, option, is_set, _)) =
            settings.into_iter().find(|(.., is_set, is_needed)| is_set != is_needed)
        {
            let name = if is_manifest { field } else { option };
            return Err(format!("a pool of the kind {kind} {} {name}", if is_set { "takes no" } else { "needs" }));
        }
        Ok(v1::StoragePoolSpec {
            kind,
            location: self.location().unwrap_or_default().to_owned(),
            devices,
            monitors,
            user: ceph_user.unwrap_or_default(),
            nfs: nfs.unwrap_or_default(),
            nfs_options: nfs_options.unwrap_or_default(),
            portals,
            target: target.unwrap_or_default(),
            region: region.unwrap_or_default(),
            secret: secret.unwrap_or_default(),
            overcommit_percent: overcommit_percent.unwrap_or_default(),
            preallocate,
            witness_lun: witness.unwrap_or_default(),
            access: access.unwrap_or_default(),
            key: key.unwrap_or_default(),
            copy: copy.map(Into::into),
            schedules: schedules.into_iter().flatten().map(Into::into).collect(),
        })
    }
}

impl From<v1::StoragePoolSpec> for PoolSpecView {
    fn from(wire: v1::StoragePoolSpec) -> Self {
        let v1::StoragePoolSpec {
            kind,
            location,
            devices,
            region,
            secret,
            overcommit_percent,
            witness_lun,
            access,
            key,
            schedules,
            copy,
            monitors,
            user,
            preallocate,
            nfs,
            nfs_options,
            portals,
            target,
        } = wire;
        let [location, region, secret, witness, access, key, ceph_user, nfs, nfs_options, target] =
            [location, region, secret, witness_lun, access, key, user, nfs, nfs_options, target]
                .map(|text| Some(text).filter(|text| !text.is_empty()));
        let (path, thin_pool, url, ceph_pool) = match kind.as_str() {
            "lvm-thin" => (None, location, None, None),
            "s3" => (None, None, location, None),
            "rbd" => (None, None, None, location),
            _ => (location, None, None, None),
        };
        Self {
            kind,
            path,
            thin_pool,
            devices,
            ceph_pool,
            monitors,
            ceph_user,
            url,
            region,
            secret,
            nfs,
            nfs_options,
            portals,
            target,
            overcommit_percent: Some(overcommit_percent),
            preallocate: preallocate.then_some(true),
            witness,
            access,
            key,
            copy: copy.map(Into::into),
            schedules: (!schedules.is_empty()).then(|| schedules.into_iter().map(Into::into).collect()),
        }
    }
}

impl From<v1::PoolSpace> for SpaceView {
    fn from(v1::PoolSpace { capacity_bytes, free_bytes, booked_bytes }: v1::PoolSpace) -> Self {
        Self { capacity: capacity_bytes, free: free_bytes, booked: booked_bytes }
    }
}

impl From<v1::PoolHost> for PoolHostView {
    fn from(wire: v1::PoolHost) -> Self {
        let v1::PoolHost { host, ready, checked, reason, space, file_system, capabilities, devices } = wire;
        let to_lun = |v1::PoolDevice { name, size_bytes }| LunView { name, size: ByteAmount(Bytes(size_bytes)) };
        let (space, devices) = (space.map(Into::into), devices.into_iter().map(to_lun).collect());
        Self { host, ready, checked, reason, space, file_system, capabilities, devices }
    }
}

impl From<v1::StoragePool> for PoolView {
    fn from(wire: v1::StoragePool) -> Self {
        let v1::StoragePool {
            meta,
            spec,
            shared,
            ready_hosts,
            space,
            hosts,
            being_read,
            state_saved_at_ms,
            health,
            withheld,
            missing_images,
            copy_complete_at_ms,
            copy_failure,
        } = wire;
        let missing_images = missing_images.into_iter().map(|image| (image.sha256, image.reason)).collect();
        let state_saved_at =
            state_saved_at_ms.into_iter().map(|(name, at)| (name, Timestamp::from_millis(at).to_string())).collect();
        let (space, hosts) = (space.map(Into::into), hosts.into_iter().map(Into::into).collect());
        Self {
            api_version: API_VERSION,
            kind: "Pool",
            metadata: meta.into(),
            spec: spec.unwrap_or_default().into(),
            status: PoolStatusView {
                copy_complete_at: copy_complete_at_ms.map(|at| Timestamp::from_millis(at).to_string()),
                copy_failure,
                shared,
                ready_hosts,
                health,
                space,
                hosts,
                being_read,
                withheld,
                state_saved_at,
                missing_images,
            },
        }
    }
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct StorageClassView {
    api_version: &'static str,
    kind: &'static str,
    pub metadata: MetaView,
    pub spec: StorageClassSpecView,
    pub status: StorageClassStatusView,
}

#[derive(Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct StorageClassSpecView {
    pub pool: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_size: Option<ByteAmount>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub iops_limit: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bandwidth_limit: Option<ByteAmount>,
}

#[derive(Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(default)]
pub struct StorageClassStatusView {
    /// Whether this is a pool that no class names.
    pub implicit: bool,
}

impl From<StorageClassSpecView> for v1::StorageClassSpec {
    fn from(spec: StorageClassSpecView) -> Self {
        let StorageClassSpecView { pool, default, max_size, iops_limit, bandwidth_limit } = spec;
        let [max_size_bytes, bandwidth_limit_bytes] =
            [max_size, bandwidth_limit].map(|amount| amount.map(|ByteAmount(Bytes(bytes))| bytes));
        Self { pool, is_default: default.unwrap_or_default(), max_size_bytes, iops_limit, bandwidth_limit_bytes }
    }
}

impl From<v1::StorageClass> for StorageClassView {
    fn from(v1::StorageClass { meta, spec, implicit }: v1::StorageClass) -> Self {
        let v1::StorageClassSpec { pool, is_default, max_size_bytes, iops_limit, bandwidth_limit_bytes } =
            spec.unwrap_or_default();
        let [max_size, bandwidth_limit] =
            [max_size_bytes, bandwidth_limit_bytes].map(|bytes| bytes.map(Bytes).map(ByteAmount));
        Self {
            api_version: API_VERSION,
            kind: "StorageClass",
            metadata: meta.into(),
            spec: StorageClassSpecView { pool, default: Some(is_default), max_size, iops_limit, bandwidth_limit },
            status: StorageClassStatusView { implicit },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_must_fit_the_kind_of_pool() {
        let empty = PoolSpecView { kind: "lvm-thin".into(), overcommit_percent: Some(200), ..PoolSpecView::default() };
        assert_eq!(empty.to_wire(false).unwrap_err(), "a pool of the kind lvm-thin needs --thin-pool");
        let complete = PoolSpecView { thin_pool: Some("vg0/vms".into()), ..empty };
        assert_eq!(PoolSpecView::from(complete.to_wire(false).unwrap()), complete);
        let mixed = PoolSpecView { region: Some("north".into()), ..complete };
        assert_eq!(mixed.to_wire(true).unwrap_err(), "a pool of the kind lvm-thin takes no region");
    }
}
