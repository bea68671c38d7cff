//! The settings for kubeadm and the backups of a guest cluster, in manifests and output. What is not set stays as it is.

use std::collections::BTreeMap;

use berth_proto::v1;
use serde::{Deserialize, Serialize};

use super::guest_cluster::unless_empty;

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct KubeadmSpec {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api_names: Option<Vec<String>>,
    /// By `COMPONENT/NAME`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub flags: Option<BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub files: Option<Vec<ControlPlaneFileSpec>>,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct ControlPlaneFileSpec {
    pub name: String,
    /// Never exported. Without it, the file keeps its text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct EtcdBackupSpec {
    /// Empty ends the backups.
    pub pool: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub every_seconds: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_last: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_daily: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_weekly: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_monthly: Option<u32>,
}

impl KubeadmSpec {
    pub(super) fn or(self, current: Self) -> Self {
        Self {
            api_names: self.api_names.or(current.api_names),
            flags: self.flags.or(current.flags),
            files: self.files.or(current.files),
        }
    }
}

impl EtcdBackupSpec {
    pub(super) fn or(self, current: &Self) -> Self {
        if self.pool.is_empty() {
            return self;
        }
        Self {
            pool: self.pool,
            every_seconds: self.every_seconds.or(current.every_seconds),
            keep_last: self.keep_last.or(current.keep_last),
            keep_daily: self.keep_daily.or(current.keep_daily),
            keep_weekly: self.keep_weekly.or(current.keep_weekly),
            keep_monthly: self.keep_monthly.or(current.keep_monthly),
        }
    }
}

impl From<v1::KubeadmSettings> for KubeadmSpec {
    fn from(v1::KubeadmSettings { api_names, flags, files }: v1::KubeadmSettings) -> Self {
        let mut files: Vec<_> =
            files.into_iter().map(|file| ControlPlaneFileSpec { name: file.name, text: None }).collect();
        files.sort_by(|a, b| a.name.cmp(&b.name));
        Self { api_names: unless_empty(api_names), flags: unless_empty(flags), files: unless_empty(files) }
    }
}

impl From<KubeadmSpec> for v1::KubeadmSettings {
    fn from(KubeadmSpec { api_names, flags, files }: KubeadmSpec) -> Self {
        let file = |ControlPlaneFileSpec { name, text }| v1::ControlPlaneFile {
            name,
            text: text.unwrap_or_default().into_bytes(),
        };
        let files = files.into_iter().flatten().map(file).collect();
        Self { api_names: api_names.unwrap_or_default(), flags: flags.unwrap_or_default(), files }
    }
}

impl From<v1::EtcdBackupSpec> for EtcdBackupSpec {
    fn from(v1::EtcdBackupSpec { pool, every_ms, retention }: v1::EtcdBackupSpec) -> Self {
        let v1::BackupRetention { last, daily, weekly, monthly, yearly: _ } = retention.unwrap_or_default();
        let [keep_last, keep_daily, keep_weekly, keep_monthly] = [last, daily, weekly, monthly].map(unless_empty);
        Self {
            pool,
            every_seconds: every_ms.map(|millis| millis / 1000),
            keep_last,
            keep_daily,
            keep_weekly,
            keep_monthly,
        }
    }
}

impl From<EtcdBackupSpec> for v1::EtcdBackupSpec {
    fn from(spec: EtcdBackupSpec) -> Self {
        let EtcdBackupSpec { pool, every_seconds, keep_last, keep_daily, keep_weekly, keep_monthly } = spec;
        let [last, daily, weekly, monthly] =
            [keep_last, keep_daily, keep_weekly, keep_monthly].map(Option::unwrap_or_default);
        let retention = unless_empty(v1::BackupRetention { last, daily, weekly, monthly, yearly: None });
        Self { pool, every_ms: every_seconds.map(|seconds| seconds.saturating_mul(1000)), retention }
    }
}
