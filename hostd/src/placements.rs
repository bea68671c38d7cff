//! Which VMs are placed on this host, for the parts of the daemon that work beside the agent.

use std::collections::HashMap;
use std::net::IpAddr;

use berth_host::ledger::LedgerEntry;
use berth_host::priority::Priority;
use berth_model::mobility::{MigrationRole, MigrationState};
use berth_model::session::{DesiredNic, DesiredVm};
use berth_model::vm::Qos;
use berth_model::{Bytes, Name, PageSize, Stamp, VmUid};

/// The VMs that should exist on this host.
pub type Placements = HashMap<VmUid, Placement>;

/// A VM that should exist on this host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Placement {
    /// Identifies the placement; a ticket for an earlier one is rejected.
    pub stamp: Stamp,
    pub project: Name,
    pub name: Name,
    /// Number of CPU threads that only this VM uses.
    pub exclusive_threads: usize,
    /// Where the guest can be reached from this host.
    pub addresses: Vec<GuestAddress>,
    /// Whether the guest still runs on the source of its migration, so that a QEMU process here says nothing about it.
    pub is_arriving: bool,
    pub entitlement: Entitlement,
}

/// What a VM may claim when the host has too little for all.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Entitlement {
    pub priority: Priority,
    /// Guest memory on ordinary pages, and how much of it is booked.
    pub memory: Bytes,
    pub booked_memory: Bytes,
    pub is_burstable: bool,
    /// Libvirt changes nothing of a domain while it migrates.
    pub is_migrating: bool,
}

impl Entitlement {
    fn of(desired: &DesiredVm) -> Self {
        let vm = &desired.placed;

        Self {
            priority: Priority::of(vm),
            memory: if vm.tuning.pages == PageSize::Small { vm.memory } else { Bytes(0) },
            booked_memory: vm.resources.ordinary_memory(),
            is_burstable: vm.performance.qos() == Qos::Burstable,
            is_migrating: desired.migration.is_some(),
        }
    }
}

impl Placement {
    /// The placement of a ledger entry; none if the VM should not exist.
    pub(crate) fn of(entry: &LedgerEntry) -> Option<Self> {
        match entry {
            LedgerEntry::Present(desired) => {
                let vm = &desired.placed;
                Some(Self {
                    stamp: desired.stamp,
                    project: vm.project.clone(),
                    name: vm.name.clone(),
                    exclusive_threads: vm.resources.exclusive_threads().count(),
                    addresses: vm.nics.iter().flat_map(GuestAddress::of).collect(),
                    is_arriving: is_arriving(entry),
                    entitlement: Entitlement::of(desired),
                })
            }
            LedgerEntry::Absent(_) => None,
        }
    }
}

/// Whether the guest still runs on the source of its migration; see [`Placement::is_arriving`].
pub(crate) fn is_arriving(entry: &LedgerEntry) -> bool {
    entry.order().is_some_and(|order| order.role == MigrationRole::Target && order.state != MigrationState::Switched)
}

/// An address of a guest, as the cluster assigned it. What the guest itself claims does not count.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GuestAddress {
    /// The bridge of the NIC's network.
    pub bridge: String,
    pub address: IpAddr,
}

impl GuestAddress {
    /// The IPv4 and the IPv6 address of a NIC. The host has no way into a provider network.
    fn of(nic: &DesiredNic) -> impl Iterator<Item = Self> {
        let device = berth_hostnet::bridge_name(nic.network.number);
        nic.address
            .assigned()
            .filter(|_| nic.network.spec.is_overlay())
            .map(move |address| Self { bridge: device.clone(), address })
    }
}
