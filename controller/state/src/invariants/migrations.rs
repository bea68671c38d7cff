//! Checks that migrations agree with their VMs, volumes and hosts.

use berth_model::VolumeUid;
use berth_model::mobility::{Migration, MigrationState};

use crate::cluster::Cluster;
use crate::mobility::{MigrationIndex, second_booking};

pub(super) fn check(cluster: &Cluster, broken: &mut Vec<String>) {
    let mobility = &cluster.mobility;
    let mut index = MigrationIndex::default();
    for (uid, migration) in &mobility.migrations {
        index.add(migration);
        if !migration.state.has_ended()
            && let Err(problem) = check_active(cluster, migration)
        {
            broken.push(format!("migration {uid} is {}, but {problem}", migration.state));
        }
    }
    if index != mobility.index {
        broken.push("the indices of migrations differ from the migrations".into());
    }
    let is_unused = mobility.migrations.is_empty() && mobility.policies.is_empty() && mobility.settings.is_none();
    if !is_unused && !cluster.has_migrations() {
        broken.push("there are migrations or settings for them below cluster version 3".into());
    }
}

fn check_active(cluster: &Cluster, migration: &Migration) -> Result<(), &'static str> {
    let require = |holds: bool, problem| if holds { Ok(()) } else { Err(problem) };
    let is_last = cluster.last_migration(migration.vm).is_some_and(|last| last.meta.uid == migration.meta.uid);
    require(is_last, "its VM has a later migration")?;
    let vm = cluster.vms.get(&migration.vm).ok_or("its VM does not exist")?;
    let assignment = vm.assignment.as_ref().ok_or("its VM is not placed")?;
    let is_switched = migration.state == MigrationState::Switched;
    require(is_switched || !vm.meta.is_deleting(), "its VM is being deleted")?;
    let placement = match &migration.target {
        Some(target) if is_switched => (target.host, target.epoch),
        Some(_) | None => (migration.source, migration.source_epoch),
    };
    require((assignment.host, assignment.epoch) == placement, "its VM has another placement")?;
    let Some(target) = &migration.target else {
        return require(migration.state == MigrationState::Queued, "it has no target");
    };
    let has_two_hosts = target.host != migration.source
        && cluster.hosts.contains_key(&target.host)
        && cluster.hosts.contains_key(&migration.source);
    require(has_two_hosts, "it does not have two hosts")?;
    let is_evicted = |(host, _)| cluster.has_unconfirmed_eviction(host, migration.vm);
    require(!second_booking(migration).is_some_and(is_evicted), "its second host has an eviction of the VM")?;
    require(cluster.job_of_volume(VolumeUid(migration.vm.0)).is_none(), "a job works on its disks")?;
    let local = cluster.disk_files_of(vm).filter(|(_, file)| file.host.is_some());
    let expected = migration.disks.iter().map(|disk| {
        let file = if is_switched { &disk.target } else { &disk.source };
        (disk.volume, file.clone())
    });
    require(local.eq(expected), "the local volumes of its VM have other files")
}
