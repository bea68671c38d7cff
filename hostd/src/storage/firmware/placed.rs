//! What the follower needs to know from the agent and from scans.

use std::collections::BTreeMap;

use berth_host::agent::Agent;
use berth_host::backend::ObservedDomain;
use berth_host::clock::{BootTime, Now};
use berth_host::ledger::LedgerEntry;
use berth_model::storage::DiskLocation;
use berth_model::vm::DomainState;
use berth_model::{Stamp, VmUid, VolumeUid};

use crate::placements::is_arriving;

/// The VMs with UEFI or a TPM that are placed on this host, without those that still run on the source of their migration.
#[derive(Clone, Debug, Default)]
pub(crate) struct PlacedVms {
    pub(super) vms: BTreeMap<VmUid, (Stamp, BootDisk)>,
    /// Until then, none of them can be given to another host.
    pub(super) lease_expiry: Option<BootTime>,
}

#[derive(Clone, Debug)]
pub(super) enum BootDisk {
    /// No leader has told this daemon.
    Unknown,
    Shared(Box<DiskLocation>),
    Elsewhere,
}

impl PlacedVms {
    pub(crate) fn of(agent: &Agent, now: Now) -> Self {
        let mut vms = BTreeMap::new();
        for (vm, entry) in agent.ledger().entries_with_firmware_state() {
            let LedgerEntry::Present(desired) = entry else { continue };
            if is_arriving(entry) {
                continue;
            }
            let boot_disk = match agent.storage(*vm).map(|storage| storage.locations.get(&VolumeUid(vm.0))) {
                None => BootDisk::Unknown,
                Some(Some(location)) if location.pool.kind.shares_sidecars() => {
                    BootDisk::Shared(Box::new(location.clone()))
                }
                Some(_) => BootDisk::Elsewhere,
            };
            vms.insert(*vm, (desired.stamp, boot_disk));
        }
        Self { vms, lease_expiry: agent.start_lease_expiry(now) }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum GuestState {
    Running,
    /// It has a QEMU, which may never have run it.
    Paused,
    /// It has not arrived yet, or has left.
    HeldByMigration,
    /// Also without a domain.
    Stopped,
}

impl GuestState {
    pub(crate) const fn of(domain: &ObservedDomain) -> Self {
        match domain.state {
            _ if domain.is_held_by_migration => Self::HeldByMigration,
            DomainState::Running | DomainState::Stopping => Self::Running,
            DomainState::Starting | DomainState::Paused | DomainState::Panicked => Self::Paused,
            DomainState::Stopped(_) => Self::Stopped,
        }
    }

    pub(super) const fn is_alive(self) -> bool {
        matches!(self, Self::Running | Self::Paused)
    }
}
