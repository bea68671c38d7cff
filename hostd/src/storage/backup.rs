//! Writes, restores and deletes backups.
//!
//! Each backup starts a dirty bitmap in its volume, named after it. The next one reads only the blocks in the bitmap of its
//! parent. That bitmap stays until the backup after it, so a failed backup does not make the next one a full one. Each pool has
//! its own parent. In Ceph, snapshots take the place of the bitmaps.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use berth_backup::{
    Access, BackupId, Changes, Control, Credentials, Export, HttpSettings, Key, Location, NbdServer, Parent,
    Repository, SuspectChunks, TargetContent,
};
use berth_hoststorage::disk::{Content, Disk};
use berth_libvirt::backup::{BITMAP_PREFIX, BackupDisk};
use berth_libvirt::killpoint::reached;
use berth_model::session::UserData;
use berth_model::storage::{
    BackupAccess, BackupAction, BackupAnswer, BackupCall, BackupCheck, CopiedDisk, CopyMethod, CopyTask, DiskLocation,
    JobResult, PoolAccess, PoolCopyTask, PoolKind, PoolRef, Provenance, SnapshotConsistency,
};
use berth_model::{Bytes, Millis, Uid, VmUid};

use super::copy::full_copy;
use super::outcome::{Result, failure, require};
use super::tasks::{Entry, Tasks};
use super::{POLL_INTERVAL, guest_export, lock};

/// A backup of a running guest ends before its scratch files fill their pool, which would pause the guest.
const MIN_SCRATCH_SPACE: Bytes = Bytes::mib(32);

/// One disk that is ready to be read.
struct Input<'a> {
    export: &'a Export,
    /// Since the parent.
    changes: Option<Changes>,
    firmware: Option<&'a [u8]>,
}

impl Tasks {
    pub(super) fn repository(
        &self,
        pool: &PoolRef,
        secret: Option<&UserData>,
        access: &BackupAccess,
    ) -> Result<Repository> {
        open_repository(pool, secret, access, self.config.images.http_settings(), self.suspect_chunks.clone())
    }

    pub(super) fn open_backup(&self, entry: &Entry, location: &DiskLocation) -> Result<(Repository, BackupId)> {
        let series = location.file.series.ok_or_else(|| failure!("the backup names no volume"))?.0;
        Ok((
            self.repository(&location.pool, entry.task().secret.as_ref(), &entry.task().access)?,
            BackupId { series, backup: location.file.id },
        ))
    }

    pub(super) fn delete_backup(&self, entry: &Entry, location: &DiskLocation) -> Result<()> {
        let (repository, id) = self.open_backup(entry, location)?;
        Ok(repository.delete(id, &entry.monitor.is_cancelled)?)
    }

    /// Returns the backups that are known to be damaged, each with the reason. Blocks.
    pub fn check_backups(&self, check: &BackupCheck) -> Result<BTreeMap<Uid, String>> {
        let BackupCheck { pool, secret, access, series, backups } = check;
        Ok(self.repository(pool, secret.as_ref(), access)?.find_damage(series.0, backups)?)
    }

    /// Executes a call of the leader in a backup pool. Blocks the thread until the pool has answered.
    pub fn call_backup_pool(&self, call: &BackupCall) -> Result<BackupAnswer> {
        let BackupCall { pool, secret, access, action } = call;
        let (repository, mut answer) = (self.repository(pool, secret.as_ref(), access)?, BackupAnswer::default());
        match action {
            BackupAction::List { after } => (answer.listed, answer.next) = repository.list(*after)?,
            BackupAction::Read { disks, with_seed } => answer.found = repository.read(disks, *with_seed)?,
            BackupAction::Describe(description) => repository.write_description(description)?,
            BackupAction::Measure(disks) => (answer.data_bytes, answer.bytes_per_second) = repository.measure(disks)?,
            BackupAction::SaveState(part) => repository.save_state(part)?,
            BackupAction::Etcd(cluster, action) => answer.files = repository.run_etcd_action(*cluster, action)?,
        }
        Ok(answer)
    }

    pub(super) fn copy_pool(&self, entry: &Entry, copy: &PoolCopyTask) -> Result<()> {
        /// A leader asks every two seconds. The next one may have chosen another host.
        const MAX_SILENCE: Duration = Duration::from_secs(15);
        let pool_lock = self.guest_lock(VmUid(copy.target.uid));
        let _guard = lock(&pool_lock);
        let (task, started) = (entry.task(), Instant::now());
        let source = self.repository(&copy.source, task.secret.as_ref(), &task.access)?;
        let access = BackupAccess { access: PoolAccess::Own, ..task.access };
        let target = self.repository(&copy.target, copy.target_secret.as_ref(), &access)?;
        let progress = |done, _| {
            entry.monitor.report("copying", done, None);
            keep_rate(entry, started, done, copy.bandwidth);
            if entry.silence() > MAX_SILENCE {
                entry.monitor.cancel();
            }
        };
        let control = Control { cancel: &entry.monitor.is_cancelled, progress: &progress };
        Ok(target.follow(&source, copy.now, copy.keeps_deleted, control)?)
    }

    /// Goes on after a damaged disk, so that the next backup repairs all of them.
    pub(super) fn verify_backup(&self, entry: &Entry, disks: &[DiskLocation], bandwidth: Option<Bytes>) -> Result<()> {
        let mut result = Ok(());
        for disk in disks {
            let ((repository, id), started) = (self.open_backup(entry, disk)?, Instant::now());
            let progress = |done, total| {
                entry.monitor.report("verifying", done, Some(total));
                keep_rate(entry, started, done, bandwidth);
            };
            let verified = repository.verify(id, Control { cancel: &entry.monitor.is_cancelled, progress: &progress });
            result = result.and(verified);
        }
        Ok(result?)
    }

    /// Restores a backup into the disk that `create` makes for its size. Returns its firmware state.
    pub(super) fn restore(
        &self,
        entry: &Entry,
        backup: &DiskLocation,
        content: TargetContent,
        create: impl FnOnce(Bytes) -> Result<Content>,
    ) -> Result<Option<Vec<u8>>> {
        let (repository, id) = self.open_backup(entry, backup)?;
        let description = repository.describe(id)?;
        let server = NbdServer::start(&create(description.size)?.options, &self.nbd_socket(entry)?, Access::ReadWrite)?;
        let progress = |done, total| {
            entry.monitor.report("restoring", done, Some(total));
            reached("backup: restoring");
        };
        repository.restore(
            id,
            Some(description.sha256),
            server.export(),
            content,
            Control { cancel: &entry.monitor.is_cancelled, progress: &progress },
        )?;
        server.stop()?;
        Ok(description.attachment)
    }

    /// Each attempt writes all disks again, so that they are of one moment.
    pub(super) fn back_up(
        &self,
        entry: &Entry,
        vm: Option<VmUid>,
        freeze: Millis,
        copies: &[CopyTask],
    ) -> Result<JobResult> {
        let attached = self.attached_disks(entry, vm)?;
        let (mut results, mut live, mut requests) = (vec![None; copies.len()], Vec::new(), Vec::new());
        let (mut live_in_ceph, mut contents) = (Vec::new(), Vec::new());
        for (copy, result) in copies.iter().zip(&mut results) {
            let location = copy
                .source
                .as_ref()
                .filter(|source| !source.pool.kind.is_for_backups())
                .ok_or_else(|| failure!("only a disk can be backed up"))?;
            if copy.from.is_some() {
                let (content, firmware) = self.stage_from_peer(entry, location)?;
                *result = Some(self.back_up_offline(entry, copy, &content, None, firmware.as_deref())?);
                continue;
            }
            let source = self.open_source(entry, location, copy.source_volume.is_none())?;
            let firmware = self.firmware_of(vm, copy, &source)?;
            let (bitmap, parent_bitmap) = (bitmap_name(copy.target.file.id), copy.parent.map(bitmap_name));
            let other_bitmaps: Vec<_> = copy.backup.other_parents.iter().copied().map(bitmap_name).collect();
            let written = super::layers::find_attached(&attached, &source)?.filter(|disk| !disk.is_read_only);
            if let Some(ceph) = source.pool.as_ceph() {
                let parents: Vec<_> = copy.parent.iter().chain(&copy.backup.other_parents).copied().collect();
                ceph.keep_only_backup_snapshots(location.file.id, &parents)?;
                if written.is_some() {
                    live_in_ceph.push((copy, source, firmware, result));
                    continue;
                }
                // A full Ceph takes no snapshot. Then all of the disk itself is read.
                if let Ok(content) = take_snapshot(copy, &source) {
                    reached("backup: started");
                    *result = Some(self.back_up_snapshot(entry, copy, &source, &content, firmware.as_deref())?);
                    continue;
                }
            }
            if let Some(disk) = written {
                let scratch_file = source.scratch_path();
                let _ = std::fs::remove_file(&scratch_file); // exists only after a power cut
                requests.push(BackupDisk { disk: disk.clone(), scratch_file, bitmap, parent_bitmap, other_bitmaps });
                live.push((copy, source, firmware, result));
                continue;
            }
            let content = source.content()?;
            // A disk that takes no bitmap, because its pool is full or a guest reads it, still gets its backup.
            let has_parent = copy.source_volume.is_some()
                && !source.is_device()
                && source.start_bitmap(&bitmap, parent_bitmap.as_deref(), &other_bitmaps).unwrap_or(false);
            reached("backup: started");
            let _lock = source.exclude_writers()?;
            *result = Some(self.back_up_offline(
                entry,
                copy,
                &content,
                parent_bitmap.filter(|_| has_parent).map(Changes::Bitmap),
                firmware.as_deref(),
            )?);
        }
        let consistency = match vm.filter(|_| !live.is_empty() || !live_in_ceph.is_empty()) {
            None => SnapshotConsistency::Offline,
            Some(vm) => self.with_guest(vm, |guest| {
                guest.note(|interference| {
                    interference.scratch_files.extend(requests.iter().map(|disk| disk.scratch_file.clone()));
                })?;
                let (exports, consistency) = guest.freeze_for(freeze, |guest| {
                    // Only QEMU can capture several disks at one moment while the guest runs.
                    if !live_in_ceph.is_empty() && live_in_ceph.len() + live.len() > 1 {
                        guest.pause()?;
                    }
                    contents = live_in_ceph
                        .iter()
                        .map(|(copy, source, ..)| take_snapshot(copy, source))
                        .collect::<Result<_>>()?;
                    Ok(if requests.is_empty() {
                        Vec::new()
                    } else {
                        self.storage.libvirt.begin_backup(vm, requests)?
                    })
                })?;
                reached("backup: started");
                guest.resume()?;
                let (sources, outputs): (Vec<_>, Vec<_>) =
                    live.into_iter().map(|(copy, source, firmware, result)| (source, (copy, firmware, result))).unzip();
                for ((copy, firmware, result), export) in outputs.into_iter().zip(exports) {
                    let input = Input {
                        export: &guest_export::for_client(&self.storage, vm, &export),
                        changes: export.bitmap.map(Changes::Bitmap),
                        firmware: firmware.as_deref(),
                    };
                    *result = Some(self.write_backup(entry, copy, input, &sources)?);
                }
                Ok(consistency)
            })?,
        };
        for ((copy, source, firmware, result), content) in live_in_ceph.into_iter().zip(contents) {
            *result = Some(self.back_up_snapshot(entry, copy, &source, &content, firmware.as_deref())?);
        }
        let result = self
            .store_result(entry, JobResult::Copied { disks: results.into_iter().flatten().collect(), consistency })?;
        reached("backup: recorded");
        Ok(result)
    }

    fn back_up_snapshot(
        &self,
        entry: &Entry,
        copy: &CopyTask,
        source: &Disk,
        content: &Content,
        firmware: Option<&[u8]>,
    ) -> Result<CopiedDisk> {
        let changes = match source.pool.as_ceph().zip(copy.parent).filter(|_| !copy.backup.is_full) {
            Some((ceph, parent)) => {
                ceph.changes_between(source.location.file.id, parent, copy.target.file.id, &entry.monitor)?
            }
            None => None,
        };
        self.back_up_offline(entry, copy, content, changes.map(Changes::Ranges), firmware)
    }

    fn back_up_offline(
        &self,
        entry: &Entry,
        copy: &CopyTask,
        content: &Content,
        changes: Option<Changes>,
        firmware: Option<&[u8]>,
    ) -> Result<CopiedDisk> {
        let bitmap = if let Some(Changes::Bitmap(name)) = &changes { Some(name.as_str()) } else { None };
        let server = NbdServer::start(&content.options, &self.nbd_socket(entry)?, Access::ReadOnly { bitmap })?;
        let written = self.write_backup(entry, copy, Input { export: server.export(), changes, firmware }, &[])?;
        server.stop()?;
        Ok(written)
    }

    /// `live_disks` have scratch files in the meantime.
    fn write_backup(
        &self,
        entry: &Entry,
        copy: &CopyTask,
        input: Input<'_>,
        live_disks: &[Disk],
    ) -> Result<CopiedDisk> {
        let (repository, id) = self.open_backup(entry, &copy.target)?;
        let parent = copy.parent.zip(input.changes).map(|(backup, changes)| Parent { backup, changes });
        let parent = parent.filter(|_| !copy.backup.is_full);
        let (is_full, started) = (AtomicBool::new(false), Instant::now());
        let progress = |done, total| {
            entry.monitor.report("backing up", done, Some(total));
            reached("backup: writing");
            keep_rate(entry, started, done, copy.backup.bandwidth);
            if live_disks.iter().any(lacks_scratch_space) {
                is_full.store(true, Ordering::Relaxed);
                entry.monitor.cancel();
            }
        };
        let summary = repository.backup(
            id,
            input.export,
            parent.as_ref(),
            input.firmware,
            Control { cancel: &entry.monitor.is_cancelled, progress: &progress },
        );
        require!(
            !is_full.into_inner(),
            "no space is left for what the guest overwrites during the backup; free some space, or stop the VM"
        );
        let summary = summary?;
        reached("backup: written");
        let provenance = match (summary.incremental, copy.parent, parent) {
            (true, ..) => Provenance {
                method: CopyMethod::Incremental,
                reason: format!("{} were read for the changes since the previous backup", summary.read),
            },
            (false, ..) if copy.backup.is_full => full_copy("a full backup was requested".into()),
            (false, None, _) => full_copy("it is the first backup of the volume in this pool".into()),
            (false, Some(_), None) => {
                full_copy("the changes since the previous backup are unknown, as after a crash, move or restore".into())
            }
            (false, Some(_), Some(_)) => {
                full_copy("the previous backup is missing, is damaged or does not fit the volume".into())
            }
        };
        Ok(CopiedDisk { provenance, stored: summary.stored })
    }

    pub(super) fn nbd_socket(&self, entry: &Entry) -> Result<PathBuf> {
        Ok(entry.create_work_dir(&self.config.run_dir)?.join("nbd"))
    }
}

/// Waits until `done` bytes are within the limit per second.
fn keep_rate(entry: &Entry, started: Instant, done: u64, bandwidth: Option<Bytes>) {
    let Some(millis) = bandwidth.and_then(|limit| done.saturating_mul(1000).checked_div(limit.0)) else { return };
    while started.elapsed() < Duration::from_millis(millis) && entry.monitor.check().is_ok() {
        std::thread::sleep(POLL_INTERVAL);
    }
}

pub(super) fn lacks_scratch_space(disk: &Disk) -> bool {
    disk.pool.directory().free_bytes().is_ok_and(|free| free < MIN_SCRATCH_SPACE.0)
}

fn take_snapshot(copy: &CopyTask, source: &Disk) -> Result<Content> {
    let ceph = source.pool.as_ceph().ok_or_else(|| failure!("the disk is not in Ceph"))?;
    Ok(ceph.take_backup_snapshot(source.location.file.id, copy.target.file.id)?)
}

fn bitmap_name(backup: Uid) -> String {
    format!("{BITMAP_PREFIX}{backup}")
}

pub(super) fn open_repository(
    pool: &PoolRef,
    secret: Option<&UserData>,
    access: &BackupAccess,
    http: HttpSettings,
    suspects: SuspectChunks,
) -> Result<Repository> {
    let location = match pool.kind.clone() {
        PoolKind::BackupDirectory { path } => Location::Directory(path.into()),
        PoolKind::S3 { url, region, secret: name } => {
            let secret = secret
                .ok_or_else(|| failure!("the secret {} of pool {} is missing; create it", name.name, pool.name))?;
            Location::S3 { url, region, credentials: Credentials::parse(&secret.0)?, http }
        }
        PoolKind::Local
        | PoolKind::Directory { .. }
        | PoolKind::SharedDirectory { .. }
        | PoolKind::LvmThin { .. }
        | PoolKind::SharedLvm { .. }
        | PoolKind::Rbd(_)
        | PoolKind::Block { .. } => return Err(failure!("pool {} holds no backups", pool.name)),
    };
    let repository = match access.access {
        PoolAccess::Own | PoolAccess::TakeOver => Repository::new(location, pool.uid).with_era(access.era),
        PoolAccess::ReadOnly => Repository::read_only(location, suspects),
    };
    Ok(repository.with_key(access.key.as_ref().map(|key| Key::parse(&key.0)).transpose()?))
}
