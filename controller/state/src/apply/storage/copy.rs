//! Plans the copies of a job: the host that writes them, and a new file for each.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use berth_model::host::{Host, Inventory, Liveness};
use berth_model::image::Sha256Digest;
use berth_model::storage::{DiskCopy, DiskFile, Job, Pool, PoolKind};
use berth_model::volume::Volume;
use berth_model::{Bytes, HostUid, Name, VolumeUid};

use super::{derive_uid, pool, refused};
use crate::apply::vm::find_undeleted_vm;
use crate::claims::{self, Operation};
use crate::{Cluster, Precondition, Rejection};

/// A copy that has no file yet.
pub(super) struct CopyRequest {
    pub(super) source: Option<DiskFile>,
    pub(super) source_volume: Option<VolumeUid>,
    pub(super) target_volume: Option<VolumeUid>,
    pub(super) pool: Name,
    pub(super) size: Bytes,
    /// Without a source: the image to fill it with.
    pub(super) image: Option<Sha256Digest>,
}

impl CopyRequest {
    /// A copy of a file within its pool.
    pub(super) fn of(source: DiskFile, source_volume: Option<VolumeUid>) -> Self {
        let (pool, size) = (source.pool.clone(), source.size);
        Self { source: Some(source), source_volume, target_volume: None, pool, size, image: None }
    }
}

/// Checks that nothing but its VM may be using a volume, and notes that VM in the job. Returns the volume's file.
pub(super) fn claim(cluster: &Cluster, job: &mut Job, volume: &Volume) -> Result<Option<DiskFile>, Rejection> {
    // The same answer as for a missing volume, so that other projects stay invisible.
    if volume.meta.project != job.meta.project {
        return Err(super::not_found("volume", cluster.volume_label(volume)));
    }
    claim_in_any_project(cluster, job, volume)
}

pub(super) fn claim_in_any_project(
    cluster: &Cluster,
    job: &mut Job,
    volume: &Volume,
) -> Result<Option<DiskFile>, Rejection> {
    let label = cluster.volume_label(volume);
    claims::check(cluster.claim_on_volume(volume.uid()), Operation::Job)?;
    if let Some(reason) = cluster.describe_stale_writer(volume) {
        return Err(refused(reason));
    }
    if let Some(holder) = volume.holder {
        let vm = find_undeleted_vm(cluster, holder, Precondition::default())?;
        claims::check(cluster.claims_on_vm(holder), Operation::Job)?;
        if vm.detaching.iter().any(|device| device.key().volume() == Some(volume.uid())) {
            return Err(refused(format!("VM {} has not released volume {label} yet", vm.meta.name)));
        }
        if job.vm.is_some_and(|other| other != holder) {
            return Err(refused(format!("volume {label} belongs to VM {} by now; detach it first", vm.meta.name)));
        }
        (job.vm, job.vm_host) = (Some(holder), vm.assignment.as_ref().map(|assignment| assignment.host));
    }
    Ok(cluster.volume_file(volume))
}

/// Gives a job its copies and, unless it has one, its host: that of its VM, that of its sources, or the least busy.
pub(super) fn plan(cluster: &Cluster, job: &mut Job, requests: Vec<CopyRequest>) -> Result<(), Rejection> {
    let sources = || requests.iter().filter_map(|request| request.source.as_ref());
    for host in sources().filter_map(|file| file.host).chain(job.vm_host) {
        find_working_host(cluster, host)?;
    }
    let host = job.host.or(job.vm_host).or_else(|| sources().find_map(|file| file.host));
    let mut needs: BTreeMap<&Name, Bytes> = BTreeMap::new();
    // A source takes no space, but the host must have its pool to read it.
    needs.extend(sources().filter(|file| file.host.is_none() || file.host == host).map(|file| (&file.pool, Bytes(0))));
    for request in &requests {
        let sum = needs.entry(&request.pool).or_default();
        *sum = sum.saturating_add(request.size);
    }
    let host = if sources().any(|file| file.layers.is_some()) {
        choose_host_for_layers(cluster, host, &needs)?
    } else {
        choose_host(cluster, host, &needs)?
    };
    job.host = Some(host);
    for (number, request) in requests.into_iter().enumerate() {
        let CopyRequest { source, source_volume, target_volume, pool: name, size, image } = request;
        let pool = pool::find(cluster, &name)?;
        let kind = &pool.spec.kind;
        // A copy can stay an overlay on the same image only if both pools have overlays.
        let image = match &source {
            Some(source) if kind.has_overlays() && pool::find(cluster, &source.pool)?.spec.kind.has_overlays() => {
                source.image
            }
            Some(_) => None,
            None => image,
        };
        let target = DiskFile {
            pool: name,
            host: (!kind.is_shared()).then_some(host),
            // A name that no other file ever had, so that the job overwrites nothing.
            id: derive_uid(job.meta.uid, "file", number),
            device: allocate_device(cluster, job, pool, host, size)?,
            series: source_volume.filter(|_| kind.is_for_backups()),
            size,
            image,
            is_created_on_use: false,
            layers: None,
        };
        job.copies.push(DiskCopy { source, source_volume, target, target_volume });
    }
    super::layers::plan(cluster, job, host)
}

fn find_working_host(cluster: &Cluster, uid: HostUid) -> Result<&Host, Rejection> {
    let host =
        cluster.hosts.get(&uid).ok_or_else(|| refused("the data is on a host that was removed from the cluster"))?;
    claims::check(cluster.claims_on_host(host), Operation::Job)?;
    if cluster.runs_tasks(host) {
        Ok(host)
    } else if host.liveness == Liveness::Alive {
        Err(refused(format!(
            "host {} runs no storage jobs: its daemon is of release 0.1, or the leader cannot reach its port",
            host.meta.name
        )))
    } else {
        Err(refused(format!("host {} sends no heartbeats", host.meta.name)))
    }
}

/// A host that has these pools with this much capacity left: the given one, or the one with the fewest jobs.
pub(super) fn choose_host(
    cluster: &Cluster,
    given: Option<HostUid>,
    needs: &BTreeMap<&Name, Bytes>,
) -> Result<HostUid, Rejection> {
    let check = |host: &Host| {
        for (name, size) in needs {
            let checked = cluster.check_pool(pool::find(cluster, name)?, host, *size);
            checked.map_err(|obstacle| refused(format!("host {} {obstacle}", host.meta.name)))?;
        }
        Ok(host.uid())
    };
    if let Some(host) = given {
        return check(find_working_host(cluster, host)?);
    }
    let job_counts = &cluster.storage.index.job_counts;
    let is_free =
        |host: &&Host| cluster.runs_tasks(host) && claims::check(cluster.claims_on_host(host), Operation::Job).is_ok();
    let mut hosts: Vec<&Host> = cluster.hosts.values().map(AsRef::as_ref).filter(is_free).collect();
    // Hosts that have the pools come first, so that a refusal names a lack of space rather than a missing mount.
    let lacks_pool = |host: &Host| {
        needs.keys().filter_map(|name| cluster.pool(name)).any(|pool| cluster.pool_space(pool, host).is_err())
    };
    hosts.sort_by_cached_key(|host| {
        (
            lacks_pool(host),
            host.spec.cordoned,
            job_counts.get(&host.uid()),
            Reverse(host.inventory.pool.free),
            &host.meta.name,
        )
    });
    let first = hosts.first().ok_or_else(|| refused("no host that runs storage jobs is alive"))?;
    hosts.iter().find_map(|host| check(host).ok()).map_or_else(|| check(first), Ok)
}

/// Like [`choose_host`], for a task that hosts of earlier releases cannot do.
pub(super) fn choose_upgraded_host(
    cluster: &Cluster,
    needs: &BTreeMap<&Name, Bytes>,
    is_able: fn(&Inventory) -> bool,
    task: &str,
) -> Result<HostUid, Rejection> {
    let best = choose_host(cluster, None, needs)?;
    let hosts = cluster.hosts.get(&best).into_iter().chain(cluster.hosts.values());
    hosts
        .filter(|host| is_able(&host.inventory))
        .find_map(|host| choose_host(cluster, Some(host.uid()), needs).ok())
        .ok_or_else(|| refused(format!("no host can {task}; upgrade berth-hostd")))
}

/// Like [`choose_host`], for a task that opens a disk with layers.
pub(super) fn choose_host_for_layers(
    cluster: &Cluster,
    given: Option<HostUid>,
    needs: &BTreeMap<&Name, Bytes>,
) -> Result<HostUid, Rejection> {
    const TASK: &str = "open disks with layers";
    let Some(host) = given else { return choose_upgraded_host(cluster, needs, Inventory::has_release_0_4, TASK) };
    let host = find_working_host(cluster, host)?;
    if !host.inventory.has_release_0_4() {
        return Err(refused(format!("host {} cannot {TASK}; upgrade berth-hostd", host.meta.name)));
    }
    choose_host(cluster, given, needs)
}

/// In a block pool: the smallest free LUN that is large enough.
fn allocate_device(
    cluster: &Cluster,
    job: &Job,
    pool: &Pool,
    host: HostUid,
    size: Bytes,
) -> Result<Option<String>, Rejection> {
    let PoolKind::Block { devices } = &pool.spec.kind else { return Ok(None) };
    // This job is not stored yet, so the LUNs of its earlier copies are added here.
    let used: BTreeSet<_> = job.files().flat_map(|file| &file.device).chain(&pool.witness_lun).collect();
    let free = cluster.free_luns(devices).filter(|device| !used.contains(device));
    let sized = free.filter_map(|device| Some((cluster.device_size(pool, host, device)?, device)));
    match sized.filter(|(capacity, _)| *capacity >= size).min() {
        Some((_, device)) => Ok(Some(device.clone())),
        None => Err(refused(format!("pool {} has no free LUN of at least {size}", pool.meta.name))),
    }
}

/// Checks that the class and the pool of a volume permit this larger size.
pub(in crate::apply) fn check_growth(cluster: &Cluster, volume: &Volume, size: Bytes) -> Result<(), Rejection> {
    let more = size.saturating_sub(volume.spec.size);
    if more == Bytes(0) {
        return Ok(());
    }
    claims::check(cluster.claim_on_volume(volume.uid()), Operation::DiskChange)?;
    if let Some(class) = volume.storage.class.as_ref().filter(|class| cluster.storage.classes.contains_key(*class)) {
        pool::class_for(cluster, class, size)?;
    }
    let pool = pool::find(cluster, volume.storage.pool_name())?;
    let too_large = |reason| Rejection::VolumeOperationRejected {
        name: cluster.volume_label(volume),
        action: format!("made {size} large"),
        reason,
    };
    if let Some(host) = volume.host.and_then(|host| cluster.hosts.get(&host)) {
        cluster
            .check_pool(pool, host, more)
            .map_err(|obstacle| too_large(format!("host {} {obstacle}", host.meta.name)))?;
    } else if pool.spec.kind.is_shared() {
        let tree = volume.storage.tree.filter(|_| pool.spec.kind.is_group());
        let layers = 1 + tree.map_or(0, |tree| cluster.snapshots_in_tree(tree).count()) as u64;
        let host =
            choose_host(cluster, None, &BTreeMap::from([(&pool.meta.name, Bytes(more.0.saturating_mul(layers)))]))?;
        if let Some(device) = &volume.storage.device
            && cluster.device_size(pool, host, device).is_none_or(|capacity| capacity < size)
        {
            return Err(too_large(format!("its LUN {device} is smaller; grow the LUN first")));
        }
    }
    Ok(())
}
