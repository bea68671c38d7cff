//! Hosts by the virtual hardware that they offer. A large cluster has few kinds, and each new VM is compared with all.

use std::sync::Arc;

use berth_model::HostUid;
use berth_model::host::Host;
use berth_model::vm::{Accelerator, MachineSupport};
use imbl::{OrdMap, OrdSet};

use crate::Cluster;
use crate::table::update_sets;

/// With whether the daemon is of release 0.4 or later.
type Kind = Arc<(MachineSupport, Accelerator, bool)>;

#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct HostsByKind(OrdMap<Kind, OrdSet<HostUid>>);

impl HostsByKind {
    pub(crate) fn update(&mut self, before: Option<&Host>, after: Option<&Host>) {
        let entry = |host: &Host| {
            let (machines, accelerator, is_current) = kind_of(host);
            (Arc::new((machines.clone(), accelerator, is_current)), host.uid())
        };
        if before.map(kind_of) != after.map(kind_of) {
            update_sets(&mut self.0, before.map(entry), after.map(entry));
        }
    }
}

fn kind_of(Host { inventory, .. }: &Host) -> (&MachineSupport, Accelerator, bool) {
    (&inventory.machines, inventory.accelerator.accelerator, inventory.has_release_0_4())
}

impl Cluster {
    /// The hosts of each kind, in the order of their UIDs. They have the same machines and accelerator, and all or none of
    /// them has release 0.4.
    pub fn hosts_by_kind(&self) -> impl Iterator<Item = impl Iterator<Item = &Host>> {
        let kinds = self.hosts_by_kind.0.values();
        kinds.map(|hosts| hosts.iter().filter_map(|host| self.hosts.get(host)).map(AsRef::as_ref))
    }

    pub fn hosts_before_release_0_4(&self) -> impl Iterator<Item = &Host> {
        self.hosts_by_kind().flat_map(|hosts| hosts.take_while(|host| !host.inventory.has_release_0_4()))
    }
}
