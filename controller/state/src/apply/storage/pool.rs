//! Commands about pools and storage classes.

use std::collections::BTreeMap;

use berth_model::image::Sha256Digest;
use berth_model::storage::{
    GroupChange, ImageInPool, Pool, PoolBackups, PoolKind, PoolOnHost, PoolServer, PoolSpec, StorageClass,
    StorageClassSpec, VolumeGroup,
};
use berth_model::{Bytes, HostUid, Name, Uid};

use super::{check_revision, not_found, refused};
use crate::storage::NewObject;
use crate::{Change, Cluster, Outcome, Precondition, Rejection};

/// Every host checks every pool again and again.
const MAX_POOLS: usize = 64;
const MAX_CLASSES: usize = 256;
/// Every host reports the size of every LUN.
const MAX_DEVICES: usize = 256;

pub(super) fn find<'a>(cluster: &'a Cluster, name: &Name) -> Result<&'a Pool, Rejection> {
    cluster.pool(name).ok_or_else(|| not_found("pool", name))
}

/// The settings of a class that permits a volume of this size.
pub(super) fn class_for(cluster: &Cluster, name: &Name, size: Bytes) -> Result<StorageClassSpec, Rejection> {
    let class = cluster.class_spec(name).ok_or_else(|| not_found("storage class", name))?;
    match class.max_size {
        Some(max) if size > max => {
            Err(refused(format!("storage class {name} permits volumes of up to {max}, not {size}")))
        }
        _ => Ok(class),
    }
}

fn check_count(name: &Name, items: &str, count: usize, max: usize) -> Result<(), Rejection> {
    if count <= max {
        return Ok(());
    }
    Err(refused(format!("with {name} there would be {count} {items}, but at most {max} are allowed")))
}

/// Rejects storage that another pool has too, because it would be booked twice.
fn check_exclusive(cluster: &Cluster, pool: &Pool) -> Result<(), Rejection> {
    let places = |kind: &PoolKind| match kind {
        PoolKind::Local => Vec::new(),
        PoolKind::Directory { path } | PoolKind::SharedDirectory { path } | PoolKind::BackupDirectory { path } => {
            vec![path.clone()]
        }
        PoolKind::LvmThin { volume_group, thin_pool } => vec![format!("{volume_group}/{thin_pool}")],
        PoolKind::Block { devices } | PoolKind::SharedLvm { devices } => devices.clone(),
        PoolKind::S3 { url, .. } => vec![url.clone()],
        PoolKind::Rbd(ceph) => ceph.monitors.iter().map(|monitor| format!("{} at {monitor}", ceph.pool)).collect(),
    };
    let own = places(&pool.spec.kind);
    check_count(&pool.meta.name, "LUNs in one pool", own.len(), MAX_DEVICES)?;
    for other in cluster.pools().filter(|other| other.meta.name != pool.meta.name) {
        if let (Some(PoolServer::Nfs { export, .. }), Some(PoolServer::Nfs { export: taken, .. })) =
            (&pool.spec.server, &other.spec.server)
            && export == taken
        {
            return Err(refused(format!("{export} belongs to pool {}", other.meta.name)));
        }
        if let Some(place) = places(&other.spec.kind).iter().find(|place| own.contains(place)) {
            return Err(refused(format!("{place} belongs to pool {}", other.meta.name)));
        }
    }
    Ok(())
}

pub(super) fn create(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    new: &NewObject,
    spec: &PoolSpec,
) -> Result<Outcome, Rejection> {
    if cluster.pool(&new.name).is_some() {
        return Err(Rejection::NameTaken { kind: "pool".into(), name: new.name.to_string() });
    }
    check_count(&new.name, "pools", cluster.pools().count() + 1, MAX_POOLS)?;
    let mut pool = Pool {
        group: VolumeGroup::default(),
        meta: new.to_meta(cluster.last_entry_time),
        spec: spec.clone(),
        is_initialised: false,
        witness_lun: None,
        backups: PoolBackups::default(),
        images: BTreeMap::new(),
    };
    add_to_group(&mut pool, spec.kind.luns());
    check_exclusive(cluster, &pool)?;
    cluster.set_pool(changes, &new.name, Some(pool));
    Ok(Outcome::Done)
}

pub(super) fn update(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    name: &Name,
    overcommit_percent: Option<u32>,
    add_devices: &[String],
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let before = find(cluster, name)?;
    check_revision("pool", name, before.meta.revision, expect)?;
    let mut pool = before.clone();
    pool.spec.overcommit_percent = overcommit_percent.unwrap_or(pool.spec.overcommit_percent);
    match &mut pool.spec.kind {
        PoolKind::Block { devices } | PoolKind::SharedLvm { devices } => {
            devices.extend_from_slice(add_devices);
            devices.sort();
            devices.dedup();
        }
        _ if add_devices.is_empty() => {}
        kind => return Err(refused(format!("pool {name} is of the kind {}, which has no LUNs", kind.name()))),
    }
    if pool.spec.kind.is_group() && pool.spec.overcommit_percent > 100 {
        return Err(refused(format!("pool {name} gives each disk all its space, so it cannot book more than 100 %")));
    }
    add_to_group(&mut pool, add_devices);
    store_if_changed(cluster, changes, pool)
}

fn add_to_group(pool: &mut Pool, devices: &[String]) {
    for change in devices.iter().cloned().map(GroupChange::AddLun) {
        if pool.spec.kind.is_group() && !pool.group.changes.contains(&change) {
            pool.group.changes.push(change);
        }
    }
}

pub(super) fn set_monitors(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    name: &Name,
    monitors: &[String],
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let mut pool = find(cluster, name)?.clone();
    check_revision("pool", name, pool.meta.revision, expect)?;
    let PoolKind::Rbd(ceph) = &mut pool.spec.kind else {
        return Err(refused(format!("pool {name} is of the kind {}, which has no monitors", pool.spec.kind.name())));
    };
    ceph.monitors = monitors.to_vec();
    store_if_changed(cluster, changes, pool)
}

fn store_if_changed(cluster: &mut Cluster, changes: &mut Vec<Change>, mut pool: Pool) -> Result<Outcome, Rejection> {
    check_exclusive(cluster, &pool)?;
    let name = pool.meta.name.clone();
    if pool != *find(cluster, &name)? {
        pool.meta.generation = pool.meta.generation.next();
        cluster.set_pool(changes, &name, Some(pool));
    }
    Ok(Outcome::Done)
}

pub(super) fn delete(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    name: &Name,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let pool = find(cluster, name)?;
    check_revision("pool", name, pool.meta.revision, expect)?;
    crate::apply::failover::check_no_slots(cluster, name)?;
    if pool.spec.kind == PoolKind::Local {
        return Err(Rejection::BuiltIn { kind: "pool".into(), name: name.to_string() });
    }
    let storage = &cluster.storage;
    let classes = storage.classes.values().filter(|class| class.spec.pool == *name);
    let volumes = cluster.volumes.values().filter(|volume| volume.storage.pool_name() == name);
    let snapshots = storage.snapshots.values().filter(|snapshot| snapshot.volumes().any(|(_, _, pool)| pool == name));
    let jobs = cluster.running_jobs().filter(|job| job.files().any(|file| file.pool == *name));
    let guests = cluster.guest_clusters_by_name(None, None).filter(|guest| {
        guest.spec.etcd_backups.as_ref().is_some_and(|backups| backups.pool == *name)
            || guest.requests.restore.as_ref().is_some_and(|backup| backup.pool == *name)
    });
    let copies = cluster.pools().filter(|other| other.copy_source() == Some(name));
    let user = (volumes
        .map(|volume| format!("volume {} of project {}", cluster.volume_label(volume), volume.meta.project)))
    .chain(snapshots.map(|snapshot| format!("snapshot {} of project {}", snapshot.name, snapshot.project())))
    .chain(copies.map(|copy| format!("its copy {}", copy.meta.name)))
    .chain(classes.map(|class| format!("storage class {}", class.meta.name)))
    .chain(guests.map(|guest| format!("guest cluster {} of project {}", guest.meta.name, guest.meta.project)))
    .chain(jobs.map(|job| format!("job {} ({})", job.meta.uid, job.description)))
    .next();
    if let Some(user) = user {
        return Err(refused(format!("pool {name} cannot be deleted: {user} uses it")));
    }
    // Its LUNs could go to another pool while a host still writes to them.
    let group = &pool.group;
    let has_disks =
        group.changes.iter().any(|change| !matches!(change, GroupChange::AddLun(_))) || group.retired_in.is_some();
    let is_reachable = || cluster.hosts.values().any(|host| cluster.pool_space(pool, host).is_ok());
    if group.turn.is_some() || has_disks && is_reachable() {
        let reason = cluster
            .group_obstacle(pool)
            .unwrap_or_else(|| "a host is changing or erasing its volumes; try again".into());
        return Err(refused(format!("pool {name} cannot be deleted yet: {reason}")));
    }
    cluster.set_pool(changes, name, None);
    Ok(Outcome::Done)
}

pub(super) fn store_probes(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    host: HostUid,
    pools: &[(Uid, PoolOnHost)],
) -> Result<Outcome, Rejection> {
    if !cluster.hosts.contains_key(&host) {
        return Err(not_found("host", host));
    }
    cluster.set_pools_on_host(host, pools.to_vec());
    super::group::note_user(cluster, changes, host);
    let is_ready = |pool: &Pool| matches!(cluster.pool_on_host(pool, host), Some(PoolOnHost::Ready { .. }));
    let initialised: Vec<Pool> =
        cluster.pools().filter(|pool| !pool.is_initialised && is_ready(pool)).cloned().collect();
    for pool in initialised {
        cluster.set_pool(changes, &pool.meta.name.clone(), Some(Pool { is_initialised: true, ..pool }));
    }
    Ok(Outcome::Done)
}

/// By UID, because a later pool of the same name has other files.
pub(super) fn store_images(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: Uid,
    images: &[(Sha256Digest, Option<ImageInPool>)],
) -> Result<Outcome, Rejection> {
    let before = cluster.pools().find(|pool| pool.meta.uid == uid).ok_or_else(|| not_found("pool", uid))?;
    let mut pool = before.clone();
    for (digest, state) in images {
        match state {
            Some(state) => pool.images.insert(*digest, state.clone()),
            None => pool.images.remove(digest),
        };
    }
    if pool != *before {
        cluster.set_pool(changes, &pool.meta.name.clone(), Some(pool));
    }
    Ok(Outcome::Done)
}

pub(super) fn create_class(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    new: &NewObject,
    spec: &StorageClassSpec,
) -> Result<Outcome, Rejection> {
    if cluster.storage.classes.contains_key(&new.name) {
        return Err(Rejection::NameTaken { kind: "storage class".into(), name: new.name.to_string() });
    }
    check_count(&new.name, "storage classes", cluster.storage.classes.len() + 1, MAX_CLASSES)?;
    if find(cluster, &spec.pool)?.spec.kind.is_for_backups() {
        return Err(refused(format!("pool {} stores backups, and no volumes", spec.pool)));
    }
    put_class(cluster, changes, StorageClass { meta: new.to_meta(cluster.last_entry_time), spec: spec.clone() });
    Ok(Outcome::Done)
}

/// Stores a class. If it is the default, the previous default no longer is.
fn put_class(cluster: &mut Cluster, changes: &mut Vec<Change>, class: StorageClass) {
    if let Some(name) = cluster.default_class().filter(|_| class.spec.is_default).cloned() {
        let mut previous = StorageClass::clone(&cluster.storage.classes[&name]);
        previous.spec.is_default = false;
        cluster.set_class(changes, &name, Some(previous));
    }
    cluster.set_class(changes, &class.meta.name.clone(), Some(class));
}

fn find_class(cluster: &Cluster, name: &Name, expect: Precondition) -> Result<StorageClass, Rejection> {
    let class = cluster.storage.classes.get(name).ok_or_else(|| not_found("storage class", name))?;
    check_revision("storage class", name, class.meta.revision, expect)?;
    Ok(StorageClass::clone(class))
}

pub(super) fn set_default_class(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    name: &Name,
    is_default: bool,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let mut class = find_class(cluster, name, expect)?;
    if class.spec.is_default != is_default {
        class.spec.is_default = is_default;
        put_class(cluster, changes, class);
    }
    Ok(Outcome::Done)
}

pub(super) fn delete_class(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    name: &Name,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    find_class(cluster, name, expect)?;
    cluster.set_class(changes, name, None);
    Ok(Outcome::Done)
}
