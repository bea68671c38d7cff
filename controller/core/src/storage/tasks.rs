//! Turns a job into work for a host.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use berth_model::host::{Host, Liveness};
use berth_model::storage::{
    BackupOptions, CopyMode, CopyTask, DiskCopy, DiskFile, DiskLocation, DiskOwner, Job, JobAction, JobResult,
    MergeTask, Peer, SnapshotConsistency, Work,
};
use berth_model::vm::GuestSupport;
use berth_model::{Bytes, HostUid, Millis, Name, Uid};
use berth_state::Cluster;
use berth_state::restore::may_be_complete_in_original;
use berth_state::storage::PackedSnapshot;

use super::text::limit_text;

/// The host that works on a job, and its work; none while the job must wait. `peer` permits the first host to read a
/// disk from the second.
pub(crate) fn job_task<'a>(
    view: &'a Cluster,
    job: &Job,
    peer: impl Fn(&Host, &Host, &DiskLocation) -> Option<Peer>,
) -> Option<(&'a Host, Work)> {
    let host: &Host = match view.host_of_job(job) {
        Some(host) => view.hosts.get(&host).filter(|host| view.runs_tasks(host))?,
        None if job.is_stream() => return None,
        None => host_for_file(view, job.files().next()?)?,
    };
    if waits_for_series(view, job) || view.waits_for_layers(job) {
        return None;
    }
    let (vm, revision) = (job.vm.filter(|_| job.vm_host == job.host), job.meta.revision);
    let mode = match &job.action {
        JobAction::Import { request, .. } => {
            let (source, checksum) = (request.source.clone(), request.checksum.clone());
            let hosts = view.hosts.values().filter_map(|host| Some(host.address.parse::<SocketAddr>().ok()?.ip()));
            let management_subnets = view.reserved_subnets.iter().copied().chain(hosts.map(Into::into)).collect();
            return Some((host, Work::Import { source, checksum, management_subnets }));
        }
        JobAction::Delete { file } if view.is_file_of_evicted_domain(file) => return None,
        JobAction::Delete { file } => return Some((host, Work::Delete(view.locate(file)?))),
        JobAction::Merge { removed, kept, needs_guest, volume: _ } => {
            let removed = removed.iter().filter(|file| !may_be_complete_in_original(view, file));
            let removed = removed.map(|file| view.locate(file)).collect::<Option<_>>()?;
            return Some((
                host,
                Work::Merge(MergeTask { vm, removed, kept: kept.clone(), needs_guest: *needs_guest, revision }),
            ));
        }
        JobAction::Stream { .. } if job.is_cancelled => return None,
        JobAction::Stream { volumes } => {
            let disk_of = |volume| view.locate(&view.volume_file(view.volumes.get(volume)?)?);
            let disks = volumes.iter().map(|(volume, backup)| disk_of(volume).zip(view.locate(backup)));
            return Some((host, Work::Stream { vm: job.vm?, disks: disks.collect::<Option<_>>()? }));
        }
        JobAction::Verify => {
            let backup = view.snapshot_of_job(job)?;
            let disks = backup.files().map(|file| view.locate(&file)).collect::<Option<_>>()?;
            return Some((host, Work::Verify { disks, bandwidth: bandwidth_of(view, backup) }));
        }
        JobAction::Snapshot { freeze } => CopyMode::PointInTime { freeze: *freeze },
        JobAction::Fill { .. } => CopyMode::PointInTime { freeze: Job::DEFAULT_FREEZE },
        JobAction::Restore => CopyMode::PointInTime { freeze: Millis(0) },
        JobAction::Move { .. } | JobAction::MoveVm => CopyMode::Move,
    };
    let incarnation = view.info?.incarnation;
    let copy_task = |copy: &DiskCopy| {
        let source = match &copy.source {
            Some(file) => Some(view.locate(file)?),
            None => None,
        };
        let remote =
            source.as_ref().and_then(|source| Some((source, source.file.host.filter(|uid| *uid != host.uid())?)));
        // A job whose source host was removed is cancelled, and reads nothing.
        let from = match remote.and_then(|(source, uid)| Some((source, view.hosts.get(&uid)?))) {
            Some((source, owner)) => Some(peer(host, owner, source)?),
            None => None,
        };
        let mut parents = latest_backups(view, job, &copy.target);
        let backup = view.snapshot_of_job(job).filter(|_| copy.target.series.is_some());
        Some(CopyTask {
            source,
            source_volume: copy.source_volume,
            from,
            target: view.locate(&copy.target)?,
            is_snapshot: copy.target_volume.is_none(),
            parent: parents.remove(&copy.target.pool),
            backup: BackupOptions {
                is_full: backup.is_some_and(|backup| backup.unpack().facts.is_full),
                other_parents: parents.into_values().collect(),
                bandwidth: backup.and_then(|backup| bandwidth_of(view, backup)),
            },
            owner: copy.target_volume.map(|volume| DiskOwner { volume, incarnation, revision }),
            options: job.options,
            revision,
            replaced: replaced_disk(view, job, copy),
        })
    };
    let copies = job.copies.iter().map(copy_task).collect::<Option<_>>()?;
    Some((host, Work::Copy { vm, mode, copies }))
}

/// What the old host of a VM must do before the VM is moved.
pub(crate) fn firmware_task<'a>(view: &'a Cluster, job: &Job) -> Option<(&'a Host, Work)> {
    let vm = view.vms.get(&job.vm.filter(|_| job.action == JobAction::MoveVm && !job.is_cancelled)?)?;
    let disk = view.locate(&view.volume_file(&view.boot_disk(vm))?)?;
    let host = view.hosts.get(&job.vm_host?)?;
    // While it had the pool, the host has copied each change of UEFI variables and TPM state there.
    let firmware = GuestSupport::required_by(&vm.spec.guest);
    let is_complete =
        !firmware.uefi && !firmware.tpm || disk.pool.kind.shares_sidecars() && host.inventory.has_release_0_3();
    let cannot_help = host.liveness == Liveness::Lost
        || view.pool(&disk.pool.name).is_some_and(|pool| view.pool_space(pool, host).is_err());
    if cannot_help && is_complete && job.copies.is_empty() && disk.file.host.is_none() {
        return None;
    }
    Some((host, Work::SaveFirmware { vm: vm.uid(), disk }))
}

/// A host that can open a file now, preferably one that has its image. The backups of each volume have their own first
/// choice, so that all hosts share the removals.
pub(crate) fn host_for_file<'a>(view: &'a Cluster, file: &DiskFile) -> Option<&'a Host> {
    let pool = view.pool(&file.pool)?;
    let can_open = |host: &&Host| {
        file.host.is_none_or(|uid| uid == host.uid())
            && view.runs_tasks(host)
            && view.pool_space(pool, host).is_ok()
            && (file.layers.is_none() || host.inventory.has_release_0_4())
    };
    let lacks_image = |host: &&Host| file.image.is_some_and(|image| !host.images.contains_key(&image));
    let first = file.host.unwrap_or_else(|| HostUid(file.series.map_or_else(|| Uid::from_bits(0), |series| series.0)));
    let able =
        || view.hosts.range(first..).chain(view.hosts.range(..first)).map(|(_, host)| host.as_ref()).filter(can_open);
    able().find(|host| !lacks_image(host)).or_else(|| able().next())
}

/// The backups of a volume share their data, and a removal must not take what a running backup relies on. So jobs that
/// write to one series run in their order. Cancelling a job gives it a later revision, but it keeps its turn.
fn waits_for_series(view: &Cluster, job: &Job) -> bool {
    let series_of = |job: &Job| -> Vec<_> {
        let written = job
            .files()
            .filter(|file| !job.is_stream() && job.copies.iter().all(|copy| copy.source.as_ref() != Some(file)));
        written.filter_map(|file| Some((file.pool.clone(), file.series?))).collect()
    };
    let (own, turn) = (series_of(job), |job: &Job| (!job.is_cancelled, job.meta.revision));
    let mut others = own.iter().flat_map(|(_, series)| view.jobs_in_series(*series));
    others.any(|other| turn(other) < turn(job) && series_of(other).iter().any(|series| own.contains(series)))
}

fn replaced_disk(view: &Cluster, job: &Job, copy: &DiskCopy) -> Option<Uid> {
    let volume = view.volume(copy.target_volume.filter(|_| job.action == JobAction::Restore)?)?;
    view.volume_file(&volume).filter(|file| file.is_created_on_use).map(|file| file.id)
}

/// For each pool: the ID of the latest backup in the series of `target`.
fn latest_backups(view: &Cluster, job: &Job, target: &DiskFile) -> BTreeMap<Name, Uid> {
    let of_volume = target.series.into_iter().flat_map(|series| view.snapshots_of_volume(series));
    let mut ready: Vec<_> =
        of_volume.filter(|backup| backup.is_written() && *backup.project() == job.meta.project).collect();
    // The revision alone would put an old backup last that was verified since.
    ready.sort_by_key(|backup| (backup.created_at, backup.revision));
    let same_series = ready.into_iter().flat_map(PackedSnapshot::files).filter(|file| file.series == target.series);
    same_series.map(|file| (file.pool, file.id)).collect()
}

fn bandwidth_of(view: &Cluster, backup: &PackedSnapshot) -> Option<Bytes> {
    let schedule = backup.schedule()?;
    view.pool(backup.backup_pool()?)?.backups.schedules.get(schedule)?.bandwidth
}

/// Limits what a host can put into the log with the result of a job.
pub(crate) fn limit_result(job: &Job, mut result: JobResult) -> JobResult {
    match &mut result {
        JobResult::Done => {}
        JobResult::Failed { message } => limit_text(message),
        JobResult::Imported(image) => limit_text(&mut image.source_format),
        JobResult::Copied { disks, consistency } => {
            disks.truncate(if let JobAction::Merge { kept, .. } = &job.action { kept.len() } else { job.copies.len() });
            for disk in disks {
                limit_text(&mut disk.provenance.reason);
            }
            if let SnapshotConsistency::Crash { reason } = consistency {
                limit_text(reason);
            }
        }
    }
    result
}
