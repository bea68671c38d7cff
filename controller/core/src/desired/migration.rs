//! The entries of a migrating VM, which is in the desired sets of two hosts (decision 19).

use berth_model::HostUid;
use berth_model::mobility::{Migration, MigrationOrder, MigrationPeer, MigrationRole, MigrationState};
use berth_model::vm::Vm;
use berth_state::Cluster;

use super::{ChangedVms, Placement};

/// The placement of a VM on the host of its migration that it is not assigned to: the target before the switch, and the
/// source after it.
pub(super) fn second_placement<'a>(view: &'a Cluster, vm: &Vm, host: HostUid) -> Option<Placement<'a>> {
    let migration = view.active_migration(vm.uid()).filter(|migration| migration.state.is_under_way())?;
    let target = migration.target.as_ref()?;
    if migration.state == MigrationState::Switched {
        return (migration.source == host).then(|| Placement {
            host,
            epoch: migration.source_epoch,
            resources: &migration.source_resources,
            storage: view.departing_vm_storage(vm, migration),
        });
    }
    (target.host == host).then(|| Placement {
        host,
        epoch: target.epoch,
        resources: &target.resources,
        storage: view.arriving_vm_storage(vm, migration),
    })
}

/// What a host must know of the migration of a VM, if it has a part in it now.
pub(super) fn build_order(view: &Cluster, vm: &Vm, host: HostUid) -> Option<MigrationOrder> {
    let migration = view.active_migration(vm.uid())?;
    let target = migration.target.as_ref()?.host;
    let (role, peer) = if host == migration.source {
        (MigrationRole::Source, target)
    } else if host == target && migration.state.is_under_way() {
        (MigrationRole::Target, migration.source)
    } else {
        return None;
    };
    let (own, other) = (view.hosts.get(&host)?, view.hosts.get(&peer)?);
    let address = match (&own.inventory.migration_address, &other.inventory.migration_address) {
        (Some(_), Some(address)) => address,
        (None, _) | (_, None) => &other.address,
    };
    Some(MigrationOrder {
        migration: migration.meta.uid,
        role,
        state: migration.state,
        peer: MigrationPeer { host: peer, name: other.meta.name.clone(), address: address.clone() },
        method: migration.method,
        settings: migration.settings,
        local_disks: migration.disks.iter().map(|disk| disk.volume).collect(),
        running_since: vm.observed.as_ref().map_or(migration.meta.created_at, |observed| observed.since),
        is_source_outdated: migration.is_source_outdated,
    })
}

/// Whether the hosts of a migration must hear of its change. They have reported the figures themselves.
pub(super) fn concerns_hosts(before: Option<&Migration>, after: Option<&Migration>) -> bool {
    let ordered = |migration: Option<&Migration>| {
        let migration = migration.filter(|migration| migration.target.is_some() && !migration.state.has_ended())?;
        Some((migration.state, migration.method, migration.settings, migration.is_source_outdated))
    };
    ordered(before) != ordered(after)
}

/// Source and target, each with the VM. No host knows of a migration without a target.
pub(super) fn both_hosts(migration: &Migration) -> impl Iterator<Item = (HostUid, ChangedVms)> + use<> {
    let vm = migration.vm;
    let hosts = migration.target.as_ref().map(|target| [migration.source, target.host]);
    hosts.into_iter().flatten().map(move |host| (host, ChangedVms::Some([vm].into())))
}
