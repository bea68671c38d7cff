//! Books the target of a queued migration: threads, pages, and a new file for each local disk.

use berth_model::mobility::{Migration, MigrationState, MigrationTarget, MovedDisk};
use berth_model::storage::{DiskFile, InTree};
use berth_model::vm::{Resources, Vm};
use berth_model::{Epoch, HostUid, Uid};

use super::{find, refused};
use crate::apply::storage::derive_uid;
use crate::apply::vm::{check_host_takes, find_undeleted_vm};
use crate::{Change, Cluster, Outcome, Precondition, Rejection};

/// The planner may have read an older state, so everything is checked again (invariant: No double booking).
pub(super) fn book(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: Uid,
    (host, resources): (HostUid, &Resources),
    file_ids_from: Uid,
) -> Result<Outcome, Rejection> {
    let migration = find(cluster, uid)?;
    if migration.state != MigrationState::Queued || migration.requested_host.is_some_and(|wanted| wanted != host) {
        return Err(Rejection::PlanOutdated);
    }
    let vm = find_undeleted_vm(cluster, migration.vm, Precondition::default())?;
    let target =
        cluster.hosts.get(&host).ok_or_else(|| Rejection::NotFound { kind: "host".into(), name: host.to_string() })?;
    let reason = cluster
        .migration_obstacle(&vm)
        .or_else(|| cluster.migration_delay(&vm))
        .or_else(|| cluster.migration_limit_reason(migration.source, Some(host)))
        .or_else(|| Some(format!("host {} {}", target.meta.name, cluster.migration_target_obstacle(&vm, target)?)));
    if let Some(reason) = reason {
        return Err(refused(&vm, reason));
    }
    check_host_takes(cluster, &vm, target, resources)?;
    let mut settings = cluster.migration_settings(&vm);
    let can_compress = |host| cluster.hosts.get(&host).is_some_and(|host| host.inventory.machines.can_compress);
    settings.compression &= can_compress(migration.source) && can_compress(host);
    let at = cluster.last_entry_time;
    let booked = Migration {
        // The VM may have grown while the migration was queued.
        source_resources: vm.assignment.as_ref().expect("a VM without an obstacle is placed").resources.clone(),
        target: Some(MigrationTarget { host, epoch: Epoch(cluster.revision.next().0), resources: resources.clone() }),
        settings,
        disks: plan_disks(cluster, &vm, host, derive_uid(file_ids_from, uid.as_str(), 0)),
        state: MigrationState::Booked,
        state_since: at,
        started_at: Some(at),
        message: String::new(),
        ..migration
    };
    cluster.put_migration(changes, booked);
    Ok(Outcome::Migration(uid))
}

/// Gives each local disk a file in the same pool of the target, under a name that no file ever had (invariant: Jobs write
/// only new files).
fn plan_disks(cluster: &Cluster, vm: &Vm, host: HostUid, seed: Uid) -> Vec<MovedDisk> {
    let local = cluster.disk_files_of(vm).filter(|(_, file)| file.host.is_some());
    let mut disks = Vec::new();
    for (number, (volume, source)) in local.enumerate() {
        // Without overlays, the image only filled the disk when it was created, and is copied with it.
        let has_overlays = cluster.pool(&source.pool).is_some_and(|pool| pool.spec.kind.has_overlays());
        let id = derive_uid(seed, "file", number);
        let carried = cluster.hosts.get(&host).and_then(|host| cluster.carried_snapshots(&source, &source.pool, host));
        let target = DiskFile {
            host: Some(host),
            id,
            layers: carried.map(|_| InTree::disk(id)),
            image: source.image.filter(|_| has_overlays),
            is_created_on_use: false,
            ..source.clone()
        };
        disks.push(MovedDisk { volume, source, target });
    }
    disks
}
