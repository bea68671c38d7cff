//! Hosts.

use std::collections::BTreeMap;

use berth_model::host::{ThreadId, ThreadSet};
use berth_model::{Bytes, Timestamp};
use berth_proto::v1;
use serde::Serialize;

use super::capacity::thread_role_name;
use super::failover::HostFailoverView;
use super::{
    API_VERSION, ConditionView, DrainView, MetaView, accelerator_name, enum_name, page_size_name, serialize_bytes,
    serialize_optional_bytes, serialize_time,
};

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct HostView {
    api_version: &'static str,
    kind: &'static str,
    pub metadata: MetaView,
    pub spec: HostSpecView,
    pub status: HostStatusView,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct HostSpecView {
    pub cordoned: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub zone: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub rack: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// In the form `key=value:effect`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub taints: Vec<String>,
    pub cpu_overcommit_percent: u32,
    pub memory_overcommit_percent: u32,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct HostStatusView {
    pub liveness: String,
    #[serde(serialize_with = "serialize_time")]
    pub liveness_since: Timestamp,
    pub address: String,
    pub boot: String,
    pub vms: u32,
    pub accelerator: AcceleratorView,
    pub versions: Vec<String>,
    /// Guest features that not every host supports: UEFI, Secure Boot, TPM.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub guest_support: Vec<&'static str>,
    pub shared_machine: bool,
    pub reserve: String,
    pub threads: Vec<ThreadView>,
    pub hugepages: Vec<HugepagesView>,
    pub ordinary_memory: OrdinaryMemoryView,
    pub pool: PoolView,
    /// Thousandths of a CPU thread.
    pub shared_cpu_booked: u64,
    /// Thousandths of a CPU thread.
    pub shared_cpu_total: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<DeviceView>,
    pub images: Vec<HostImageView>,
    pub orphans: Vec<OrphanView>,
    /// Placements that were ended without a report of this host.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub evictions: Vec<EvictionView>,
    /// None: it cannot migrate VMs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub machines: Option<MachinesView>,
    /// On the network for migrations, if it has one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub migration_address: String,
    /// Its last drain. The API reports it as an object of its own, so only a client that has asked for it fills it in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain: Option<DrainView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failover: Option<HostFailoverView>,
    pub conditions: Vec<ConditionView>,
}

/// The virtual hardware that a host offers.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct MachinesView {
    /// The machine types that the host offers, newest first.
    pub machine_types: Vec<String>,
    /// The CPU models that the host offers, best first.
    pub cpu_models: Vec<String>,
    pub host_cpu: String,
    pub cpu_features: Vec<String>,
    pub can_compress: bool,
}

impl From<v1::MachineSupport> for MachinesView {
    fn from(wire: v1::MachineSupport) -> Self {
        let v1::MachineSupport {
            machine_types,
            cpu_models,
            host_cpu,
            cpu_features,
            can_compress,
            base_models: _,
            guest_features: _,
        } = wire;
        Self { machine_types, cpu_models, host_cpu, cpu_features, can_compress }
    }
}

/// A PCI device that VMs can use.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct DeviceView {
    pub address: String,
    pub kind: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub iommu_group: Option<u32>,
    /// Address of the physical function, if this is a virtual function.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub physical: String,
    /// VM that uses the device, as `project/name`; empty if it is free.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub vm: String,
}

/// A placement that was ended without a report of the host, because it was fenced or confirmed dead.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct EvictionView {
    pub vm: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub called: String,
    pub epoch: u64,
    pub threads: String,
    pub with_disk: bool,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct AcceleratorView {
    pub name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed_step: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase", tag = "use")]
pub enum ThreadUse {
    /// Booked for a virtual CPU.
    Booked {
        /// The VM that has the thread, as `project/name`.
        vm: String,
        /// Index of the virtual CPU.
        vcpu: u32,
    },
    /// Used by a VM in another way: `dedicated` to QEMU's threads, kept `idle`, or `held` by an orphan or an ended placement.
    Taken {
        /// `project/name`; may be empty.
        vm: String,
        /// `dedicated`, `idle` or `held`.
        how: String,
    },
    /// Reserved for the host itself.
    Reserved,
    Free,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct ThreadView {
    pub id: u32,
    pub core: u32,
    pub socket: u32,
    pub node: u32,
    #[serde(flatten)]
    pub used: ThreadUse,
}

/// Hugepages of one size on one NUMA node.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct HugepagesView {
    pub node: u32,
    pub page_size: String,
    pub total: u64,
    pub booked: u64,
}

/// Memory that is not hugepages.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct OrdinaryMemoryView {
    #[serde(serialize_with = "serialize_bytes")]
    pub total: Bytes,
    #[serde(serialize_with = "serialize_bytes")]
    pub booked: Bytes,
}

/// The space that a host has for volumes.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct PoolView {
    #[serde(serialize_with = "serialize_bytes")]
    pub capacity: Bytes,
    /// Sum of the sizes of the volumes.
    #[serde(serialize_with = "serialize_bytes")]
    pub booked: Bytes,
    /// Free space when the host last checked.
    #[serde(serialize_with = "serialize_bytes")]
    pub free: Bytes,
}

impl PoolView {
    const fn new(wire: v1::Pool, booked: u64) -> Self {
        Self { capacity: Bytes(wire.capacity_bytes), booked: Bytes(booked), free: Bytes(wire.free_bytes) }
    }
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct HostImageView {
    pub sha256: String,
    #[serde(serialize_with = "serialize_optional_bytes", skip_serializing_if = "Option::is_none")]
    pub virtual_size: Option<Bytes>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
}

/// A domain that Berth created and the cluster does not know.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct OrphanView {
    pub vm: String,
    pub called: String,
    pub running: bool,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct OrphanOnHost {
    pub host: String,
    pub vm: String,
    pub called: String,
    pub running: bool,
    /// Whether the host still has its spec and resources, so that it can be adopted.
    pub adoptable: bool,
    pub cpus: u32,
    pub memory_bytes: u64,
}

impl HostView {
    /// Number of threads: total, reserved for the host, booked, free.
    pub fn thread_counts(&self) -> (usize, usize, usize, usize) {
        let count = |requested: fn(&ThreadUse) -> bool| {
            self.status.threads.iter().filter(|thread| requested(&thread.used)).count()
        };
        (
            self.status.threads.len(),
            count(|used| matches!(used, ThreadUse::Reserved)),
            count(|used| matches!(used, ThreadUse::Booked { .. } | ThreadUse::Taken { .. })),
            count(|used| matches!(used, ThreadUse::Free)),
        )
    }
}

/// Uses the same names as manifests.
fn guest_support(wire: v1::GuestSupport) -> Vec<&'static str> {
    let v1::GuestSupport { uefi, secure_boot, tpm, virtiofs } = wire;
    let words = [(uefi, "uefi"), (secure_boot, "secure-boot"), (tpm, "tpm"), (virtiofs, "virtiofs")];
    words.into_iter().filter(|(is_there, _)| *is_there).map(|(_, word)| word).collect()
}

impl From<v1::Host> for HostView {
    fn from(wire: v1::Host) -> Self {
        let v1::Host {
            meta,
            cordoned,
            address,
            boot,
            liveness,
            liveness_since_ms,
            inventory,
            conditions,
            images,
            orphans,
            r#use: used,
            holdings: _,
            zone,
            rack,
            groups,
            taints,
            overcommit,
            evictions,
            failover,
        } = wire;
        let v1::Inventory {
            topology,
            reserve,
            memory: _,
            hugepages: _,
            accelerator: report,
            versions,
            overlap,
            devices: pci,
            guests,
            pool,
            machines,
            migration_address,
        } = inventory.unwrap_or_default();
        let v1::Overcommit { cpu_percent, memory_percent } = overcommit.unwrap_or_default();
        let v1::HostUse {
            threads_total: _,
            threads_reserved: _,
            threads_booked: _,
            booked,
            hugepages,
            ordinary_bytes_total,
            ordinary_bytes_booked,
            vms,
            shared_cpu_booked,
            shared_cpu_total,
            devices_total: _,
            devices: given,
            volume_bytes_booked,
        } = used.unwrap_or_default();
        let v1::AcceleratorReport { accelerator: kind, failed_step, detail } = report.unwrap_or_default();
        Self {
            api_version: API_VERSION,
            kind: "Host",
            metadata: meta.into(),
            spec: HostSpecView {
                cordoned,
                zone,
                rack,
                groups,
                taints: taints.into_iter().map(format_taint).collect(),
                cpu_overcommit_percent: cpu_percent,
                memory_overcommit_percent: memory_percent,
            },
            status: HostStatusView {
                liveness: enum_name::<v1::Liveness>(liveness),
                liveness_since: Timestamp::from_millis(liveness_since_ms),
                address,
                boot,
                vms,
                accelerator: AcceleratorView { name: accelerator_name(kind), failed_step, detail },
                guest_support: guest_support(guests.unwrap_or_default()),
                versions,
                shared_machine: overlap,
                threads: to_thread_views(topology.unwrap_or_default(), &reserve, booked),
                reserve,
                hugepages: hugepages
                    .into_iter()
                    .map(|v1::HugepageUse { node, page, total, booked }| HugepagesView {
                        node,
                        page_size: page_size_name(page),
                        total,
                        booked,
                    })
                    .collect(),
                ordinary_memory: OrdinaryMemoryView {
                    total: Bytes(ordinary_bytes_total),
                    booked: Bytes(ordinary_bytes_booked),
                },
                pool: PoolView::new(pool.unwrap_or_default(), volume_bytes_booked),
                shared_cpu_booked,
                shared_cpu_total,
                devices: pci.into_iter().map(|one| to_device_view(one, &given)).collect(),
                images: images.into_iter().map(|(sha256, found)| to_image_view(sha256, found)).collect(),
                orphans: orphans
                    .into_iter()
                    .map(|v1::Orphan { vm, called, running, .. }| OrphanView { vm, called, running })
                    .collect(),
                evictions: evictions
                    .into_iter()
                    // An eviction of a deleted volume's file is not a VM that may still run.
                    .filter(|one| one.volumes != [one.vm.as_str()])
                    .map(|v1::Eviction { vm, called, incarnation: _, epoch, threads, with_disk, volumes: _ }| {
                        EvictionView { vm, called, epoch, threads, with_disk }
                    })
                    .collect(),
                machines: machines.map(Into::into),
                migration_address: migration_address.unwrap_or_default(),
                drain: None,
                failover: failover.map(Into::into),
                conditions: conditions.into_iter().map(Into::into).collect(),
            },
        }
    }
}

fn format_taint(wire: v1::Taint) -> String {
    let effect = enum_name::<v1::TaintEffect>(wire.effect);
    let v1::Taint { key, value, effect: _ } = wire;
    if value.is_empty() { format!("{key}:{effect}") } else { format!("{key}={value}:{effect}") }
}

fn to_device_view(wire: v1::PciDevice, given: &[v1::BookedDevice]) -> DeviceView {
    let v1::PciDevice { address, kind, node, iommu_group, physical } = wire;
    let holder = given.iter().find(|one| one.device == address);
    let vm = holder.map(|one| if one.called.is_empty() { one.vm.clone() } else { one.called.clone() });
    DeviceView { address, kind, node, iommu_group, physical, vm: vm.unwrap_or_default() }
}

/// A thread that is both booked and reserved is shown as booked, because that is unexpected.
fn to_thread_views(topology: v1::Topology, reserve: &str, booked: Vec<v1::BookedThread>) -> Vec<ThreadView> {
    let reserve: ThreadSet = reserve.parse().unwrap_or_default();
    let mut holders: BTreeMap<u32, v1::BookedThread> =
        booked.into_iter().map(|holder| (holder.thread, holder)).collect();
    topology
        .threads
        .into_iter()
        .map(|v1::Thread { id, core, socket, node, cache: _ }| {
            let used = match holders.remove(&id) {
                Some(holder) if matches!(holder.role(), v1::ThreadRole::Vcpu | v1::ThreadRole::Unspecified) => {
                    ThreadUse::Booked { vm: holder.called, vcpu: holder.vcpu }
                }
                Some(holder) => ThreadUse::Taken { how: thread_role_name(holder.role), vm: holder.called },
                None if reserve.contains(ThreadId(id)) => ThreadUse::Reserved,
                None => ThreadUse::Free,
            };
            ThreadView { id, core, socket, node, used }
        })
        .collect()
}

fn to_image_view(sha256: String, wire: v1::ImageOnHost) -> HostImageView {
    use v1::image_on_host::Found;
    let (virtual_size, refused) = match wire.found {
        Some(Found::VerifiedVirtualSizeBytes(size)) => (Some(Bytes(size)), None),
        Some(Found::Refused(reason)) => (None, Some(reason)),
        None => (None, Some("the controller did not report the result of the check".into())),
    };
    HostImageView { sha256, virtual_size, refused }
}
