//! The spec of a guest cluster in manifests and output.
//!
//! What is not set leaves the decision to the cluster, or an existing guest cluster as it is: a field that somebody forgot must
//! not replace or remove nodes.

use std::collections::BTreeMap;

use berth_model::Bytes;
use berth_model::guest_cluster::NodePool;
use berth_proto::v1;
use serde::{Deserialize, Serialize};

use super::{ByteAmount, EtcdBackupSpec, KubeadmSpec, PerformanceTemplate, RulesSpec};

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct GuestClusterSpec {
    pub image: String,
    #[serde(default)]
    pub control_plane: NodePoolSpec,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workers: Option<Vec<NodePoolSpec>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_subnet: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod_subnet: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service_subnet: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dns_servers: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address_pool: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api_address: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cloud_controller: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub storage_classes: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_exporter: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub images: Option<BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub addons: Option<Vec<AddonSpec>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ssh_keys: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slow: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replace_after_seconds: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain_timeout_seconds: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kubeadm: Option<KubeadmSpec>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd_backups: Option<EtcdBackupSpec>,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct NodePoolSpec {
    /// None for the control plane, and for the pool `workers`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// A new pool without it has one node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instance_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpus: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<ByteAmount>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub performance: Option<PerformanceTemplate>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_size: Option<ByteAmount>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub storage_class: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rules: Option<RulesSpec>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub labels: Option<BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub taints: Option<Vec<String>>,
    /// The autoscaler sets `count` between these. A maximum of 0 ends that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max: Option<u32>,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct AddonSpec {
    pub name: String,
    /// Never exported. Without it, the add-on keeps its text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub manifests: Option<String>,
}

impl GuestClusterSpec {
    /// This spec, with the settings of `current` for all that it leaves out. A list of workers names all pools that stay.
    #[must_use]
    pub fn or(self, current: Self) -> Self {
        let pools = current.workers.clone().unwrap_or_default();
        let or_namesake = |pool: NodePoolSpec| match pools.iter().find(|other| other.name() == pool.name()) {
            Some(namesake) => pool.or(namesake.clone()),
            None => pool,
        };
        Self {
            image: self.image,
            control_plane: self.control_plane.or(current.control_plane),
            workers: self.workers.map(|own| own.into_iter().map(or_namesake).collect()).or(current.workers),
            node_subnet: self.node_subnet.or(current.node_subnet),
            pod_subnet: self.pod_subnet.or(current.pod_subnet),
            service_subnet: self.service_subnet.or(current.service_subnet),
            dns_servers: self.dns_servers.or(current.dns_servers),
            address_pool: self.address_pool,
            api_address: self.api_address.or(current.api_address),
            cloud_controller: self.cloud_controller.or(current.cloud_controller),
            storage_classes: self.storage_classes.or(current.storage_classes),
            node_exporter: self.node_exporter.or(current.node_exporter),
            images: self.images.or(current.images),
            addons: self.addons.or(current.addons),
            ssh_keys: self.ssh_keys.or(current.ssh_keys),
            slow: self.slow.or(current.slow),
            replace_after_seconds: self.replace_after_seconds.or(current.replace_after_seconds),
            drain_timeout_seconds: self.drain_timeout_seconds.or(current.drain_timeout_seconds),
            kubeadm: match (self.kubeadm, current.kubeadm) {
                (Some(own), Some(current)) => Some(own.or(current)),
                (own, current) => own.or(current),
            },
            etcd_backups: match (self.etcd_backups, current.etcd_backups) {
                (Some(own), Some(current)) => Some(own.or(&current)),
                (own, current) => own.or(current),
            },
        }
    }
}

impl NodePoolSpec {
    /// The name of a pool of workers.
    pub fn name(&self) -> &str {
        self.name.as_deref().unwrap_or(NodePool::DEFAULT_WORKERS)
    }

    fn or(self, current: Self) -> Self {
        // An instance type and a size of its own replace each other.
        let keeps_size = self.instance_type.is_none() || self.instance_type == current.instance_type;
        let keeps_type = self.cpus.is_none_or(|own| Some(own) == current.cpus)
            && self.memory.is_none_or(|own| Some(own) == current.memory);
        Self {
            name: current.name,
            count: self.count.or(current.count),
            instance_type: self.instance_type.or_else(|| current.instance_type.filter(|_| keeps_type)),
            cpus: self.cpus.or_else(|| current.cpus.filter(|_| keeps_size)),
            memory: self.memory.or_else(|| current.memory.filter(|_| keeps_size)),
            performance: self.performance.or(current.performance),
            disk_size: self.disk_size.or(current.disk_size),
            storage_class: self.storage_class.or(current.storage_class),
            rules: self.rules.or(current.rules),
            labels: self.labels.or(current.labels),
            taints: self.taints.or(current.taints),
            min: self.min.or_else(|| current.min.filter(|_| self.max != Some(0))),
            max: self.max.or(current.max),
        }
    }
}

pub(super) fn unless_empty<T: Default + PartialEq>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}

impl From<v1::GuestClusterSpec> for GuestClusterSpec {
    fn from(wire: v1::GuestClusterSpec) -> Self {
        let v1::GuestClusterSpec {
            image,
            control_plane,
            workers,
            node_subnet,
            pod_subnet,
            service_subnet,
            dns_servers,
            address_pool,
            api_address,
            cloud_controller,
            storage_classes,
            node_exporter,
            images,
            addons,
            ssh_keys,
            slow,
            replace_after_ms,
            drain_timeout_ms,
            kubeadm,
            etcd_backups,
        } = wire;
        Self {
            image,
            control_plane: NodePoolSpec { name: None, ..control_plane.unwrap_or_default().into() },
            workers: Some(workers.into_iter().map(Into::into).collect()),
            node_subnet: unless_empty(node_subnet),
            pod_subnet: unless_empty(pod_subnet),
            service_subnet: unless_empty(service_subnet),
            dns_servers: unless_empty(dns_servers),
            address_pool: unless_empty(address_pool),
            api_address: unless_empty(api_address),
            cloud_controller,
            storage_classes: unless_empty(storage_classes),
            node_exporter: Some(node_exporter),
            images: unless_empty(images),
            addons: unless_empty(
                addons.into_iter().map(|addon| AddonSpec { name: addon.name, manifests: None }).collect(),
            ),
            ssh_keys: unless_empty(ssh_keys),
            slow,
            replace_after_seconds: replace_after_ms.map(|millis| millis / 1000),
            drain_timeout_seconds: drain_timeout_ms.map(|millis| millis / 1000),
            kubeadm: kubeadm.map(KubeadmSpec::from).and_then(unless_empty),
            etcd_backups: etcd_backups.map(EtcdBackupSpec::from).and_then(unless_empty),
        }
    }
}

impl From<GuestClusterSpec> for v1::GuestClusterSpec {
    fn from(spec: GuestClusterSpec) -> Self {
        let GuestClusterSpec {
            image,
            control_plane,
            workers,
            node_subnet,
            pod_subnet,
            service_subnet,
            dns_servers,
            address_pool,
            api_address,
            cloud_controller,
            storage_classes,
            node_exporter,
            images,
            addons,
            ssh_keys,
            slow,
            replace_after_seconds,
            drain_timeout_seconds,
            kubeadm,
            etcd_backups,
        } = spec;
        let addon =
            |AddonSpec { name, manifests }| v1::Addon { name, manifests: manifests.unwrap_or_default().into_bytes() };
        Self {
            image,
            control_plane: Some(control_plane.into()),
            workers: workers.into_iter().flatten().map(Into::into).collect(),
            node_subnet: node_subnet.unwrap_or_default(),
            pod_subnet: pod_subnet.unwrap_or_default(),
            service_subnet: service_subnet.unwrap_or_default(),
            dns_servers: dns_servers.unwrap_or_default(),
            address_pool: address_pool.unwrap_or_default(),
            api_address: api_address.unwrap_or_default(),
            cloud_controller,
            storage_classes: storage_classes.unwrap_or_default(),
            node_exporter: node_exporter.unwrap_or_default(),
            images: images.unwrap_or_default(),
            addons: addons.into_iter().flatten().map(addon).collect(),
            ssh_keys: ssh_keys.unwrap_or_default(),
            slow,
            replace_after_ms: replace_after_seconds.map(|seconds| seconds.saturating_mul(1000)),
            drain_timeout_ms: drain_timeout_seconds.map(|seconds| seconds.saturating_mul(1000)),
            kubeadm: kubeadm.map(Into::into),
            etcd_backups: etcd_backups.map(Into::into),
        }
    }
}

impl From<v1::NodePool> for NodePoolSpec {
    fn from(wire: v1::NodePool) -> Self {
        let template = match wire.performance() {
            v1::Performance::Unspecified => None,
            v1::Performance::High => Some(PerformanceTemplate::High),
            v1::Performance::Standard => Some(PerformanceTemplate::Standard),
            v1::Performance::Density => Some(PerformanceTemplate::Density),
        };
        let v1::NodePool {
            name,
            count,
            instance_type,
            cpus,
            memory_bytes,
            performance: _,
            disk_size_bytes,
            storage_class,
            rules,
            labels,
            taints,
            range,
        } = wire;
        let range = range.filter(|range| *range != v1::NodeRange::default());
        Self {
            name: unless_empty(name),
            count: Some(count),
            instance_type: unless_empty(instance_type),
            cpus,
            memory: memory_bytes.map(|bytes| ByteAmount(Bytes(bytes))),
            performance: template,
            disk_size: disk_size_bytes.map(|bytes| ByteAmount(Bytes(bytes))),
            storage_class: unless_empty(storage_class),
            rules: rules.and_then(RulesSpec::from_wire).and_then(unless_empty),
            labels: unless_empty(labels),
            taints: unless_empty(taints),
            min: range.map(|range| range.min),
            max: range.map(|range| range.max),
        }
    }
}

impl From<NodePoolSpec> for v1::NodePool {
    fn from(spec: NodePoolSpec) -> Self {
        let NodePoolSpec {
            name,
            count,
            instance_type,
            cpus,
            memory,
            performance,
            disk_size,
            storage_class,
            rules,
            labels,
            taints,
            min,
            max,
        } = spec;
        Self {
            name: name.unwrap_or_default(),
            count: count.unwrap_or(1),
            instance_type: instance_type.unwrap_or_default(),
            cpus,
            memory_bytes: memory.map(Into::into),
            performance: performance.map_or(v1::Performance::Unspecified, Into::into).into(),
            disk_size_bytes: disk_size.map(Into::into),
            storage_class: storage_class.unwrap_or_default(),
            rules: rules.map(Into::into),
            labels: labels.unwrap_or_default(),
            taints: taints.unwrap_or_default(),
            range: min.or(max).map(|_| v1::NodeRange { min: min.unwrap_or_default(), max: max.unwrap_or_default() }),
        }
    }
}
