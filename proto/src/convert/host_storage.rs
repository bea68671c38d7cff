//! Conversions of disk locations, tasks and pool probes, which controllers send to hosts.

use std::fmt::Display;
use std::str::FromStr;

use berth_model::host::StoragePool;
use berth_model::image::ImageSpec;
use berth_model::session::UserData;
use berth_model::storage::{
    BackupAccess, BackupCheck, BackupOptions, CopiedDisk, CopyMethod, CopyMode, CopyOptions, CopyTask, ImageSource,
    ImportedImage, JobResult, LockRelease, MergeTask, Peer, PoolCapabilities, PoolKind, PoolOnHost, PoolProbe, PoolRef,
    PoolServer, Progress, Provenance, RbdPool, SecretRef, ShareProof, SnapshotConsistency, Task, TaskStatus, Work,
};
use berth_model::{Bytes, Millis, Revision};

use super::{ConvertError, convert_each, convert_optional, convert_required, each_to_wire, parse_each, parse_field};
use crate::v1;
use crate::v1::host_copied::Consistency;
use crate::v1::host_copy::Mode;
use crate::v1::host_import::Source;
use crate::v1::host_pool_probe::{Proof, Server};
use crate::v1::host_pool_ref::Kind;
use crate::v1::host_pool_state::State;
use crate::v1::host_task::Work as WireWork;
use crate::v1::host_task_status::Status;

const NO_DETAILS: v1::HostNoDetails = v1::HostNoDetails {};

pub(super) fn to_text(value: Option<impl ToString>) -> Option<String> {
    value.map(|value| value.to_string())
}

fn to_names(items: &[impl ToString]) -> v1::HostNames {
    v1::HostNames { items: items.iter().map(ToString::to_string).collect() }
}

pub(super) fn parse_optional<T: FromStr<Err: Display>>(
    text: Option<String>,
    field: &str,
) -> Result<Option<T>, ConvertError> {
    text.map(|text| parse_field(&text, field)).transpose()
}

fn required<T>(value: Option<T>, field: &str) -> Result<T, ConvertError> {
    value.ok_or_else(|| ConvertError::missing(field))
}

impl From<&PoolRef> for v1::HostPoolRef {
    fn from(pool: &PoolRef) -> Self {
        let PoolRef { uid, name, kind, preallocates } = pool;
        let kind = match kind.clone() {
            PoolKind::Local => Kind::Local(NO_DETAILS),
            PoolKind::Directory { path } => Kind::Directory(path),
            PoolKind::SharedDirectory { path } => Kind::SharedDirectory(path),
            PoolKind::LvmThin { volume_group, thin_pool } => {
                Kind::LvmThin(v1::HostThinPool { volume_group, thin_pool })
            }
            PoolKind::SharedLvm { devices } => Kind::SharedLvm(v1::HostNames { items: devices }),
            PoolKind::Block { devices } => Kind::Block(v1::HostNames { items: devices }),
            PoolKind::BackupDirectory { path } => Kind::BackupDirectory(path),
            PoolKind::Rbd(RbdPool { monitors, pool, user, secret }) => Kind::Rbd(v1::HostRbdPool {
                monitors,
                pool,
                user,
                secret_project: secret.project.to_string(),
                secret_name: secret.name.to_string(),
            }),
            PoolKind::S3 { url, region, secret: SecretRef { project, name } } => Kind::S3(v1::HostBucket {
                url,
                region,
                secret_project: project.to_string(),
                secret_name: name.to_string(),
            }),
        };
        Self { uid: uid.to_string(), name: name.to_string(), kind: Some(kind), preallocates: *preallocates }
    }
}

impl TryFrom<v1::HostPoolRef> for PoolRef {
    type Error = ConvertError;

    fn try_from(wire: v1::HostPoolRef) -> Result<Self, ConvertError> {
        let v1::HostPoolRef { uid, name, kind, preallocates } = wire;
        let kind = match required(kind, "kind")? {
            Kind::Local(_) => PoolKind::Local,
            Kind::Directory(path) => PoolKind::Directory { path },
            Kind::SharedDirectory(path) => PoolKind::SharedDirectory { path },
            Kind::LvmThin(v1::HostThinPool { volume_group, thin_pool }) => {
                PoolKind::LvmThin { volume_group, thin_pool }
            }
            Kind::SharedLvm(names) => PoolKind::SharedLvm { devices: names.items },
            Kind::Block(names) => PoolKind::Block { devices: names.items },
            Kind::BackupDirectory(path) => PoolKind::BackupDirectory { path },
            Kind::Rbd(v1::HostRbdPool { monitors, pool, user, secret_project, secret_name }) => {
                let project = parse_field(&secret_project, "rbd.secret_project")?;
                let name = parse_field(&secret_name, "rbd.secret_name")?;
                PoolKind::Rbd(RbdPool { monitors, pool, user, secret: SecretRef { project, name } })
            }
            Kind::S3(v1::HostBucket { url, region, secret_project, secret_name }) => {
                let project = parse_field(&secret_project, "s3.secret_project")?;
                let name = parse_field(&secret_name, "s3.secret_name")?;
                PoolKind::S3 { url, region, secret: SecretRef { project, name } }
            }
        };
        Ok(Self { uid: parse_field(&uid, "uid")?, name: parse_field(&name, "name")?, kind, preallocates })
    }
}

impl From<&Peer> for v1::HostPeer {
    fn from(peer: &Peer) -> Self {
        let Peer { name, address, ticket } = peer.clone();
        Self { name: name.to_string(), address, ticket }
    }
}

impl TryFrom<v1::HostPeer> for Peer {
    type Error = ConvertError;

    fn try_from(wire: v1::HostPeer) -> Result<Self, ConvertError> {
        let v1::HostPeer { name, address, ticket } = wire;
        Ok(Self { name: parse_field(&name, "name")?, address, ticket })
    }
}

impl From<&CopyTask> for v1::HostDiskCopy {
    fn from(copy: &CopyTask) -> Self {
        let CopyTask {
            source,
            source_volume,
            from,
            target,
            parent,
            is_snapshot,
            owner,
            replaced,
            backup,
            options,
            revision,
        } = copy;
        let CopyOptions { with_memory, is_quick, is_instant } = *options;
        let BackupOptions { is_full, other_parents, bandwidth } = backup;
        Self {
            source: source.as_ref().map(Into::into),
            source_volume: to_text(*source_volume),
            from: from.as_ref().map(Into::into),
            target: Some(target.into()),
            parent: to_text(*parent),
            is_snapshot: *is_snapshot,
            owner: owner.as_ref().map(Into::into),
            replaced: to_text(*replaced),
            is_full: *is_full,
            with_memory,
            is_quick,
            is_instant,
            revision: revision.0,
            other_parents: to_names(other_parents).items,
            bandwidth_bytes: bandwidth.map(|bytes| bytes.0),
        }
    }
}

impl TryFrom<v1::HostDiskCopy> for CopyTask {
    type Error = ConvertError;

    fn try_from(wire: v1::HostDiskCopy) -> Result<Self, ConvertError> {
        let v1::HostDiskCopy {
            source,
            source_volume,
            from,
            target,
            parent,
            is_snapshot,
            owner,
            replaced,
            is_full,
            other_parents,
            bandwidth_bytes,
            with_memory,
            is_quick,
            is_instant,
            revision,
        } = wire;
        Ok(Self {
            source: convert_optional(source, "source")?,
            source_volume: parse_optional(source_volume, "source_volume")?,
            from: convert_optional(from, "from")?,
            target: convert_required(target, "target")?,
            parent: parse_optional(parent, "parent")?,
            is_snapshot,
            owner: convert_optional(owner, "owner")?,
            replaced: parse_optional(replaced, "replaced")?,
            options: CopyOptions { with_memory, is_quick, is_instant },
            revision: Revision(revision),
            backup: BackupOptions {
                is_full,
                other_parents: parse_each(&other_parents, "other_parents")?,
                bandwidth: bandwidth_bytes.map(Bytes),
            },
        })
    }
}

impl From<&BackupCheck> for v1::HostBackupCheck {
    fn from(check: &BackupCheck) -> Self {
        let BackupCheck { pool, secret, series, backups, access } = check;
        Self {
            pool: Some(pool.into()),
            secret: secret.as_ref().map(|data| data.0.clone()),
            access: Some(access.into()),
            series: series.to_string(),
            backups: to_names(backups).items,
        }
    }
}

impl TryFrom<v1::HostBackupCheck> for BackupCheck {
    type Error = ConvertError;

    fn try_from(wire: v1::HostBackupCheck) -> Result<Self, ConvertError> {
        let v1::HostBackupCheck { pool, secret, series, backups, access } = wire;
        Ok(Self {
            pool: convert_required(pool, "pool")?,
            secret: secret.map(UserData),
            access: access.unwrap_or_default().try_into()?,
            series: parse_field(&series, "series")?,
            backups: parse_each(&backups, "backups")?,
        })
    }
}

impl From<&Task> for v1::HostTask {
    fn from(task: &Task) -> Self {
        let Task { id, work, secret, access, is_cancelled } = task;
        let work = match work {
            Work::Import { source, checksum, management_subnets } => WireWork::Import(v1::HostImport {
                source: Some(match source {
                    ImageSource::Urls(urls) => Source::Urls(to_names(urls)),
                    ImageSource::Registry(reference) => Source::Registry(reference.clone()),
                    ImageSource::Upload { size } => Source::UploadBytes(size.0),
                }),
                checksum: to_text(checksum.as_ref()),
                management_subnets: to_names(management_subnets).items,
            }),
            Work::FetchImage { digest, from } => {
                WireWork::FetchImage(v1::HostFetchImage { sha256: digest.to_string(), from: Some(from.into()) })
            }
            Work::RemoveImages(digests) => WireWork::RemoveImages(to_names(digests)),
            Work::SaveFirmware { vm, disk } => {
                WireWork::SaveFirmware(v1::HostSaveFirmware { vm: vm.to_string(), disk: Some(disk.into()) })
            }
            Work::Copy { vm, mode, copies } => WireWork::Copy(v1::HostCopy {
                vm: to_text(*vm),
                mode: Some(match mode {
                    CopyMode::PointInTime { freeze } => Mode::FreezeMs(freeze.0),
                    CopyMode::Move => Mode::Switch(NO_DETAILS),
                }),
                copies: each_to_wire(copies),
            }),
            Work::Delete(disk) => WireWork::Delete(disk.into()),
            Work::Merge(MergeTask { vm, removed, kept, revision, needs_guest }) => WireWork::Merge(v1::HostMerge {
                vm: to_text(*vm),
                removed: each_to_wire(removed),
                kept: to_names(kept).items,
                needs_guest: *needs_guest,
                revision: revision.0,
            }),
            Work::Stream { vm, disks } => {
                let (disks, backups) = disks.iter().map(|(disk, backup)| (disk.into(), backup.into())).unzip();
                WireWork::Stream(v1::HostStream { vm: vm.to_string(), disks, backups })
            }
            Work::Group { pool, boot, work } => WireWork::Group(super::host_group::to_wire(pool, boot, work)),
            Work::CopyPool(copy) => WireWork::CopyPool(copy.into()),
            Work::ReadFiles { disks, path, is_listing } => WireWork::ReadFiles(v1::HostReadFiles {
                disks: each_to_wire(disks),
                path: path.clone(),
                is_listing: *is_listing,
            }),
            Work::Export(disk) => WireWork::Export(disk.into()),
            Work::PoolImages { pool, work } => WireWork::PoolImages(super::pool_images::to_wire(pool, work)),
            Work::Verify { disks, bandwidth } => WireWork::Verify(v1::HostVerify {
                disks: each_to_wire(disks),
                bandwidth_bytes: bandwidth.map(|bytes| bytes.0),
            }),
        };
        let secret = secret.as_ref().map(|data| data.0.clone());
        Self { id: id.to_string(), secret, access: Some(access.into()), is_cancelled: *is_cancelled, work: Some(work) }
    }
}

impl TryFrom<v1::HostTask> for Task {
    type Error = ConvertError;

    fn try_from(wire: v1::HostTask) -> Result<Self, ConvertError> {
        let v1::HostTask { id, secret, access, is_cancelled, work } = wire;
        let work = match required(work, "work")? {
            WireWork::Import(v1::HostImport { source, checksum, management_subnets }) => Work::Import {
                source: match required(source, "import.source")? {
                    Source::Urls(urls) => ImageSource::Urls(urls.items),
                    Source::Registry(reference) => ImageSource::Registry(reference),
                    Source::UploadBytes(size) => ImageSource::Upload { size: Bytes(size) },
                },
                checksum: parse_optional(checksum, "import.checksum")?,
                management_subnets: parse_each(&management_subnets, "import.management_subnets")?,
            },
            WireWork::FetchImage(v1::HostFetchImage { sha256, from }) => Work::FetchImage {
                digest: parse_field(&sha256, "fetch_image.sha256")?,
                from: convert_required(from, "fetch_image.from")?,
            },
            WireWork::RemoveImages(digests) => Work::RemoveImages(parse_each(&digests.items, "remove_images")?),
            WireWork::SaveFirmware(v1::HostSaveFirmware { vm, disk }) => Work::SaveFirmware {
                vm: parse_field(&vm, "save_firmware.vm")?,
                disk: convert_required(disk, "save_firmware.disk")?,
            },
            WireWork::Copy(v1::HostCopy { vm, mode, copies }) => Work::Copy {
                vm: parse_optional(vm, "copy.vm")?,
                mode: match required(mode, "copy.mode")? {
                    Mode::FreezeMs(freeze) => CopyMode::PointInTime { freeze: Millis(freeze) },
                    Mode::Switch(_) => CopyMode::Move,
                },
                copies: convert_each(copies, "copy.copies")?,
            },
            WireWork::Delete(disk) => Work::Delete(convert_required(Some(disk), "delete")?),
            WireWork::Merge(v1::HostMerge { vm, removed, kept, revision, needs_guest }) => Work::Merge(MergeTask {
                vm: parse_optional(vm, "merge.vm")?,
                removed: convert_each(removed, "merge.removed")?,
                kept: parse_each(&kept, "merge.kept")?,
                needs_guest,
                revision: Revision(revision),
            }),
            WireWork::Stream(v1::HostStream { vm, disks, backups }) => {
                if disks.len() != backups.len() {
                    return Err(ConvertError::new("stream.backups", "does not match the disks"));
                }
                let disks: Vec<_> = convert_each(disks, "stream.disks")?;
                let backups: Vec<_> = convert_each(backups, "stream.backups")?;
                Work::Stream { vm: parse_field(&vm, "stream.vm")?, disks: disks.into_iter().zip(backups).collect() }
            }
            WireWork::Group(task) => super::host_group::from_wire(task)?,
            WireWork::CopyPool(copy) => Work::CopyPool(copy.try_into()?),
            WireWork::ReadFiles(v1::HostReadFiles { disks, path, is_listing }) => {
                Work::ReadFiles { disks: convert_each(disks, "read_files.disks")?, path, is_listing }
            }
            WireWork::Export(disk) => Work::Export(convert_required(Some(disk), "export")?),
            WireWork::PoolImages(work) => super::pool_images::from_wire(work)?,
            WireWork::Verify(v1::HostVerify { disks, bandwidth_bytes }) => {
                Work::Verify { disks: convert_each(disks, "verify.disks")?, bandwidth: bandwidth_bytes.map(Bytes) }
            }
        };
        Ok(Self {
            id: parse_field(&id, "id")?,
            work,
            secret: secret.map(UserData),
            access: access.unwrap_or_default().try_into()?,
            is_cancelled,
        })
    }
}

impl From<&CopiedDisk> for v1::HostCopiedDisk {
    fn from(disk: &CopiedDisk) -> Self {
        let CopiedDisk { provenance: Provenance { method, reason }, stored } = disk;
        Self { method: method.name().into(), reason: reason.clone(), stored_bytes: stored.0 }
    }
}

impl TryFrom<v1::HostCopiedDisk> for CopiedDisk {
    type Error = ConvertError;

    fn try_from(wire: v1::HostCopiedDisk) -> Result<Self, ConvertError> {
        let v1::HostCopiedDisk { method, reason, stored_bytes } = wire;
        let methods = [
            CopyMethod::Blank,
            CopyMethod::Overlay,
            CopyMethod::Reflink,
            CopyMethod::FullCopy,
            CopyMethod::Incremental,
            CopyMethod::Layer,
        ];
        let existing = methods.into_iter().find(|existing| existing.name() == method);
        let method = existing.ok_or_else(|| ConvertError::new("method", "is unknown"))?;
        Ok(Self { provenance: Provenance { method, reason }, stored: Bytes(stored_bytes) })
    }
}

impl From<&TaskStatus> for v1::HostTaskStatus {
    fn from(status: &TaskStatus) -> Self {
        let status = match status.clone() {
            TaskStatus::Running(Progress { phase, done, total, bytes_per_second }) => {
                Status::Running(v1::HostProgress {
                    phase,
                    done_bytes: done.0,
                    total_bytes: total.map(|total| total.0),
                    bytes_per_second,
                })
            }
            TaskStatus::Ended(JobResult::Done) => Status::Done(NO_DETAILS),
            TaskStatus::Ended(JobResult::Imported(ImportedImage {
                spec,
                source_sha256,
                source_size,
                source_format,
            })) => Status::Imported(v1::HostImported {
                sha256: spec.sha256.to_string(),
                virtual_size_bytes: spec.virtual_size.0,
                source_sha256: source_sha256.to_string(),
                source_size_bytes: source_size.0,
                source_format,
            }),
            TaskStatus::Ended(JobResult::Copied { disks, consistency }) => Status::Copied(v1::HostCopied {
                disks: each_to_wire(&disks),
                consistency: Some(match consistency {
                    SnapshotConsistency::Offline => Consistency::Offline(NO_DETAILS),
                    SnapshotConsistency::Frozen => Consistency::Frozen(NO_DETAILS),
                    SnapshotConsistency::Crash { reason } => Consistency::Crash(reason),
                }),
            }),
            TaskStatus::Ended(JobResult::Failed { message }) => Status::Failed(message),
        };
        Self { status: Some(status) }
    }
}

impl TryFrom<v1::HostTaskStatus> for TaskStatus {
    type Error = ConvertError;

    fn try_from(wire: v1::HostTaskStatus) -> Result<Self, ConvertError> {
        let v1::HostTaskStatus { status } = wire;
        Ok(match required(status, "status")? {
            Status::Running(v1::HostProgress { phase, done_bytes, total_bytes, bytes_per_second }) => {
                Self::Running(Progress {
                    phase,
                    done: Bytes(done_bytes),
                    total: total_bytes.map(Bytes),
                    bytes_per_second,
                })
            }
            Status::Done(_) => Self::Ended(JobResult::Done),
            Status::Imported(v1::HostImported {
                sha256,
                virtual_size_bytes,
                source_sha256,
                source_size_bytes,
                source_format,
            }) => Self::Ended(JobResult::Imported(ImportedImage {
                spec: ImageSpec {
                    sha256: parse_field(&sha256, "imported.sha256")?,
                    virtual_size: Bytes(virtual_size_bytes),
                },
                source_sha256: parse_field(&source_sha256, "imported.source_sha256")?,
                source_size: Bytes(source_size_bytes),
                source_format,
            })),
            Status::Copied(v1::HostCopied { disks, consistency }) => Self::Ended(JobResult::Copied {
                disks: convert_each(disks, "copied.disks")?,
                consistency: match required(consistency, "copied.consistency")? {
                    Consistency::Offline(_) => SnapshotConsistency::Offline,
                    Consistency::Frozen(_) => SnapshotConsistency::Frozen,
                    Consistency::Crash(reason) => SnapshotConsistency::Crash { reason },
                },
            }),
            Status::Failed(message) => Self::Ended(JobResult::Failed { message }),
        })
    }
}

impl From<&PoolProbe> for v1::HostPoolProbe {
    fn from(probe: &PoolProbe) -> Self {
        let PoolProbe { pool, may_initialise, proof, secret, access, server } = probe;
        let server = server.clone().map(|server| match server {
            PoolServer::Nfs { export, options } => Server::Nfs(v1::HostNfsServer { export, options }),
            PoolServer::Iscsi { portals, target } => Server::Iscsi(v1::HostIscsiServer { portals, target }),
        });
        let proof = proof.map(|proof| match proof {
            ShareProof::Write(value) => Proof::Write(value.to_string()),
            ShareProof::Expect(value) => Proof::Expect(value.to_string()),
        });
        let secret = secret.as_ref().map(|data| data.0.clone());
        // A host of release 0.2 would claim the location, and write backups into it that are not encrypted.
        let is_plain = *access == BackupAccess { era: access.era, ..BackupAccess::default() };
        Self {
            pool: Some(pool.into()),
            may_initialise: *may_initialise && is_plain,
            may_initialise_with_access: *may_initialise && !is_plain,
            server,
            access: Some(access.into()),
            secret,
            proof,
        }
    }
}

impl TryFrom<v1::HostPoolProbe> for PoolProbe {
    type Error = ConvertError;

    fn try_from(wire: v1::HostPoolProbe) -> Result<Self, ConvertError> {
        let v1::HostPoolProbe { pool, may_initialise, secret, proof, access, may_initialise_with_access, server } =
            wire;
        let server = server.map(|server| match server {
            Server::Nfs(v1::HostNfsServer { export, options }) => PoolServer::Nfs { export, options },
            Server::Iscsi(v1::HostIscsiServer { portals, target }) => PoolServer::Iscsi { portals, target },
        });
        let proof = match proof {
            None => None,
            Some(Proof::Write(value)) => Some(ShareProof::Write(parse_field(&value, "write")?)),
            Some(Proof::Expect(value)) => Some(ShareProof::Expect(parse_field(&value, "expect")?)),
        };
        Ok(Self {
            pool: convert_required(pool, "pool")?,
            may_initialise: may_initialise || may_initialise_with_access,
            server,
            access: access.unwrap_or_default().try_into()?,
            proof,
            secret: secret.map(UserData),
        })
    }
}

impl From<&PoolOnHost> for v1::HostPoolState {
    fn from(pool: &PoolOnHost) -> Self {
        let state = match pool.clone() {
            PoolOnHost::Ready { space: StoragePool { capacity, free }, capabilities, devices } => {
                let PoolCapabilities { file_system, reflink, thin, direct_io, health, locks } = capabilities;
                let locks = match locks {
                    LockRelease::AtOnce => v1::LockRelease::Unspecified,
                    LockRelease::AfterLease => v1::LockRelease::AfterLease,
                    LockRelease::WhenHostReturns => v1::LockRelease::WhenHostReturns,
                };
                let devices =
                    devices.into_iter().map(|(name, size)| v1::HostLun { name, size_bytes: size.0 }).collect();
                State::Ready(v1::HostReadyPool {
                    capacity_bytes: capacity.0,
                    free_bytes: free.0,
                    file_system,
                    reflink,
                    thin,
                    direct_io,
                    health,
                    devices,
                    locks: locks.into(),
                })
            }
            PoolOnHost::Unavailable { reason } => State::Unavailable(reason),
        };
        Self { state: Some(state) }
    }
}

impl TryFrom<v1::HostPoolState> for PoolOnHost {
    type Error = ConvertError;

    fn try_from(wire: v1::HostPoolState) -> Result<Self, ConvertError> {
        let v1::HostPoolState { state } = wire;
        Ok(match required(state, "state")? {
            State::Ready(v1::HostReadyPool {
                capacity_bytes,
                free_bytes,
                file_system,
                reflink,
                thin,
                direct_io,
                health,
                devices,
                locks,
            }) => Self::Ready {
                space: StoragePool { capacity: Bytes(capacity_bytes), free: Bytes(free_bytes) },
                capabilities: PoolCapabilities {
                    file_system,
                    reflink,
                    thin,
                    direct_io,
                    health,
                    locks: match v1::LockRelease::try_from(locks).unwrap_or_default() {
                        v1::LockRelease::Unspecified => LockRelease::AtOnce,
                        v1::LockRelease::AfterLease => LockRelease::AfterLease,
                        v1::LockRelease::WhenHostReturns => LockRelease::WhenHostReturns,
                    },
                },
                devices: devices.into_iter().map(|lun| (lun.name, Bytes(lun.size_bytes))).collect(),
            },
            State::Unavailable(reason) => Self::Unavailable { reason },
        })
    }
}
