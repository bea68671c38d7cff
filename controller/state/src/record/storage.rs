//! Records of pools, classes, snapshots and jobs, since cluster version 2. Golden tests fix the bytes.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;

use berth_model::image::Sha256Digest;
use berth_model::volume::Volume;
use berth_model::{Bytes, HostUid, Millis, Name, Timestamp, Uid, VmUid, VolumeUid, storage as model};
use serde::{Deserialize, Serialize};

use super::stored::{StoredForm, stored_enum, stored_struct};
use super::v1::{self, Expect, ImageSpec, IoLimits, Meta, VmSpec, VolumeSpec, to_postcard};
use super::{RecordError, extension, kind};
use crate::{Cluster, storage as command};

stored_enum! {
    PoolKind = model::PoolKind {
        Local,
        Directory { path: String },
        SharedDirectory { path: String },
        LvmThin { volume_group: String, thin_pool: String },
        Block { devices: Vec<String> },
        BackupDirectory { path: String },
        S3 { url: String, region: String, secret: SecretRef },
    }
    PoolOnHost = model::PoolOnHost {
        Ready { space: v1::Pool, capabilities: PoolCapabilities, devices: Vec<(String, Bytes)> },
        Unavailable { reason: String },
    }
    CopyMethod = model::CopyMethod { Blank, Overlay, Reflink, FullCopy, Incremental }
    ImageSource = model::ImageSource { Urls(urls: Vec<String>), Registry(reference: String), Upload { size: Bytes } }
    Checksum = model::Checksum { Sha256(digits: String), Sha512(digits: String) }
    Consistency = model::SnapshotConsistency { Offline, Frozen, Crash { reason: String } }
    JobAction = model::JobAction {
        Import { image: Name, request: ImageImport, download: Uid },
        Fill { new_vm: Option<VmUid> },
        Snapshot { freeze: Millis },
        Restore,
        Move { class: Option<Name> },
        MoveVm,
        Delete { file: DiskFile },
    }
    JobResult = model::JobResult {
        Done,
        Imported(image: ImportedImage),
        Copied { disks: Vec<CopiedDisk>, consistency: Consistency },
        Failed { message: String },
    }
    VolumeContent = command::VolumeContent { Spec, Volume(volume: VolumeUid), Snapshot { name: Name, volume: VolumeUid } }
    BootContent = command::BootContent { Image, Volume(volume: VolumeUid), Vm(vm: VmUid), Snapshot(name: Name) }
    SnapshotSource = command::SnapshotSource { Volume(volume: VolumeUid), Vm(vm: VmUid) }
    Command = command::StorageCommand {
        CreatePool { pool: NewObject, spec: PoolSpec },
        UpdatePool { name: Name, overcommit_percent: Option<u32>, add_devices: Vec<String>, expect: Expect },
        DeletePool { name: Name, expect: Expect },
        NotePools { host: HostUid, pools: Vec<(Uid, PoolOnHost)> },
        CreateClass { class: NewObject, spec: StorageClassSpec },
        SetDefaultClass { name: Name, is_default: bool, expect: Expect },
        DeleteClass { name: Name, expect: Expect },
        ImportImage { image: NewObject, request: ImageImport },
        CreateVolume { volume: NewObject, spec: VolumeSpec, class: Option<Name>, content: VolumeContent },
        CreateVm { vm: NewObject, spec: BoxedVmSpec, boot: BootDisk },
        ProtectVolume { volume: VolumeUid, is_protected: bool, expect: Expect },
        MoveVolume { job: Uid, volume: VolumeUid, class: Option<Name>, host: Option<HostUid>, expect: Expect },
        MoveVm { job: Uid, vm: VmUid, host: HostUid, expect: Expect },
        CreateSnapshot { snapshot: NewObject, source: SnapshotSource, pool: Option<Name>, freeze: Millis },
        RestoreSnapshot { job: Uid, project: Name, name: Name, expect: Expect },
        DeleteSnapshot { project: Name, name: Name, expect: Expect },
        CancelJob { job: Uid },
        FinishJob { job: Uid, host: HostUid, result: JobResult },
        // Only since cluster version 3.
        NoteDamage { project: Name, name: Name, file: Uid, damage: Option<String>, expect: Expect },
        AdoptDisks { disks: Vec<PresentDisk> },
    }
}

stored_struct! {
    SecretRef = model::SecretRef { project: Name, name: Name }
    PoolSpec = model::PoolSpec { kind: PoolKind, overcommit_percent: u32 }
    Pool = model::Pool { meta: Meta, spec: PoolSpec, is_initialised: bool }
    PoolCapabilities = model::PoolCapabilities { file_system: String, reflink: bool, thin: bool, direct_io: bool }
    StorageClassSpec = model::StorageClassSpec { pool: Name, is_default: bool, max_size: Option<Bytes>, limits: IoLimits }
    StorageClass = model::StorageClass { meta: Meta, spec: StorageClassSpec }
    DiskFile = model::DiskFile {
        pool: Name,
        host: Option<HostUid>,
        id: Uid,
        device: Option<String>,
        series: Option<VolumeUid>,
        size: Bytes,
        image: Option<Sha256Digest>,
        is_created_on_use: bool,
    }
    Provenance = model::Provenance { method: CopyMethod, reason: String }
    VolumeStorage = model::VolumeStorage {
        pool: Option<Name>,
        class: Option<Name>,
        file: Option<Uid>,
        device: Option<String>,
        is_standalone: bool,
        provenance: Option<Provenance>,
        is_retained: bool,
        next_host: Option<HostUid>,
    }
    ImageImport = model::ImageImport { source: ImageSource, checksum: Option<Checksum>, secret: Option<SecretRef> }
    ImportedImage = model::ImportedImage {
        spec: ImageSpec, source_sha256: Sha256Digest, source_size: Bytes, source_format: String,
    }
    SnapshotVm = model::SnapshotVm { uid: VmUid, name: Name, spec: VmSpec }
    SnapshotDisk = model::SnapshotDisk {
        volume: VolumeUid, name: Name, spec: VolumeSpec, file: DiskFile, stored: Bytes, provenance: Option<Provenance>,
    }
    DiskCopy = model::DiskCopy {
        source: Option<DiskFile>, source_volume: Option<VolumeUid>, target: DiskFile, target_volume: Option<VolumeUid>,
    }
    CopiedDisk = model::CopiedDisk { provenance: Provenance, stored: Bytes }
    Job = model::Job {
        meta: Meta,
        action: JobAction,
        description: String,
        host: Option<HostUid>,
        vm: Option<VmUid>,
        vm_host: Option<HostUid>,
        snapshot: Option<Name>,
        copies: Vec<DiskCopy>,
        is_cancelled: bool,
        end: Option<(Timestamp, JobResult)>,
    }
    NewObject = command::NewObject {
        uid: Uid, project: Name, name: Name, labels: BTreeMap<String, String>, annotations: BTreeMap<String, String>,
    }
    BootDisk = command::BootDisk { content: BootContent, class: Option<Name>, is_retained: bool }
    PresentDisk = command::PresentDisk {
        volume: VolumeUid,
        expect: Expect,
        pool: Name,
        host: Option<HostUid>,
        id: Uid,
        device: Option<String>,
        is_standalone: bool,
        provenance: Option<Provenance>,
    }
}

/// Followed by [`SnapshotExtension`]s.
#[derive(Debug, Serialize, Deserialize)]
struct Snapshot {
    meta: Meta,
    vm: Option<SnapshotVm>,
    disks: Vec<SnapshotDisk>,
    consistency: Option<Consistency>,
}

#[derive(Debug, Serialize, Deserialize)]
enum SnapshotExtension {
    /// Since cluster version 3.
    Damage(BTreeMap<Uid, String>),
}

/// Stored like the spec itself; the box keeps the other commands small.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct BoxedVmSpec(Box<VmSpec>);

impl StoredForm<berth_model::vm::VmSpec> for BoxedVmSpec {
    fn to_stored(spec: berth_model::vm::VmSpec) -> Self {
        Self(Box::new(StoredForm::to_stored(spec)))
    }
    fn into_model(self) -> berth_model::vm::VmSpec {
        (*self.0).into_model()
    }
}

pub(crate) fn encode_pool(pool: model::Pool) -> Vec<u8> {
    to_postcard(&Pool::to_stored(pool))
}

pub(crate) fn encode_class(class: model::StorageClass) -> Vec<u8> {
    to_postcard(&StorageClass::to_stored(class))
}

pub(crate) fn encode_disk_snapshot(snapshot: model::Snapshot) -> Vec<u8> {
    let model::Snapshot { meta, vm, disks, consistency, damage } = snapshot;
    let frozen = Snapshot {
        meta: StoredForm::to_stored(meta),
        vm: StoredForm::to_stored(vm),
        disks: StoredForm::to_stored(disks),
        consistency: StoredForm::to_stored(consistency),
    };
    extension::encode(&frozen, (!damage.is_empty()).then_some(SnapshotExtension::Damage(damage)))
}

pub(super) fn decode_disk_snapshot(bytes: &[u8]) -> Result<model::Snapshot, RecordError> {
    let (Snapshot { meta, vm, disks, consistency }, extensions) =
        extension::decode(kind::SNAPSHOT_DISK_SNAPSHOT, bytes)?;
    let mut snapshot = model::Snapshot {
        meta: meta.into_model(),
        vm: vm.into_model(),
        disks: disks.into_model(),
        consistency: consistency.into_model(),
        damage: BTreeMap::new(),
    };
    for extension in extensions {
        match extension {
            SnapshotExtension::Damage(damage) => snapshot.damage = damage,
        }
    }
    Ok(snapshot)
}

pub(crate) fn encode_job(job: model::Job) -> Vec<u8> {
    to_postcard(&Job::to_stored(job))
}

pub(crate) fn encode_pools_on_host(host: HostUid, pools: &[(Uid, model::PoolOnHost)]) -> Vec<u8> {
    to_postcard(&(host, Vec::<(Uid, PoolOnHost)>::to_stored(pools.to_vec())))
}

/// The layout of release 0.1, followed by where the volume is stored unless that is the default.
pub(crate) fn encode_volume(mut volume: Volume) -> Vec<u8> {
    let storage = std::mem::take(&mut volume.storage);
    let mut bytes = to_postcard(&v1::Volume::to_stored(volume));
    if storage != model::VolumeStorage::default() {
        bytes.extend(to_postcard(&VolumeStorage::to_stored(storage)));
    }
    bytes
}

pub(super) fn decode_volume(bytes: &[u8]) -> Result<Volume, RecordError> {
    let (first, rest) = postcard::take_from_bytes::<v1::Volume>(bytes)
        .map_err(|error| RecordError::Incomplete(format!("cannot read a volume: {error}")))?;
    let mut volume: Volume = first.into_model();
    if !rest.is_empty() {
        volume.storage = berth_frame::decode_body::<VolumeStorage>(kind::SNAPSHOT_VOLUME, rest)?.into_model();
    }
    Ok(volume)
}

/// Writes these objects into a snapshot of the state, and returns the number of records.
pub(super) fn write_objects(cluster: &Cluster, out: &mut dyn Write) -> Result<u64, RecordError> {
    let storage = &cluster.storage;
    let records = (storage.pools.values().map(|pool| (kind::SNAPSHOT_POOL, encode_pool((**pool).clone()))))
        .chain(storage.classes.values().map(|class| (kind::SNAPSHOT_STORAGE_CLASS, encode_class((**class).clone()))))
        .chain(
            storage
                .snapshots
                .values()
                .map(|disks| (kind::SNAPSHOT_DISK_SNAPSHOT, encode_disk_snapshot((**disks).clone()))),
        )
        .chain(storage.jobs.values().map(|job| (kind::SNAPSHOT_JOB, encode_job((**job).clone()))))
        .chain(
            storage
                .pools_on_hosts
                .iter()
                .map(|(host, pools)| (kind::SNAPSHOT_POOLS_ON_HOST, encode_pools_on_host(*host, pools))),
        );
    let mut count = 0;
    for (kind, body) in records {
        out.write_all(&berth_frame::encode(kind, v1::VERSION, &body)?)?;
        count += 1;
    }
    Ok(count)
}

/// Inserts one of these objects from a snapshot of the state; returns false if the record is something else.
pub(super) fn insert_object(cluster: &mut Cluster, record_kind: u16, body: &[u8]) -> Result<bool, RecordError> {
    let storage = &mut cluster.storage;
    match record_kind {
        kind::SNAPSHOT_POOL => {
            let pool: model::Pool = berth_frame::decode_body::<Pool>(record_kind, body)?.into_model();
            storage.pools.insert(pool.meta.name.clone(), Arc::new(pool));
        }
        kind::SNAPSHOT_STORAGE_CLASS => {
            let class: model::StorageClass = berth_frame::decode_body::<StorageClass>(record_kind, body)?.into_model();
            storage.classes.insert(class.meta.name.clone(), Arc::new(class));
        }
        kind::SNAPSHOT_DISK_SNAPSHOT => {
            let snapshot = decode_disk_snapshot(body)?;
            storage.index.update_snapshot(None, Some(&snapshot));
            storage.snapshots.insert((snapshot.meta.project.clone(), snapshot.meta.name.clone()), Arc::new(snapshot));
        }
        kind::SNAPSHOT_JOB => {
            let job: model::Job = berth_frame::decode_body::<Job>(record_kind, body)?.into_model();
            storage.index.update_job(None, Some(&job));
            storage.jobs.insert(job.meta.uid, Arc::new(job));
        }
        kind::SNAPSHOT_POOLS_ON_HOST => {
            let (host, pools): (HostUid, Vec<(Uid, PoolOnHost)>) = berth_frame::decode_body(record_kind, body)?;
            storage.pools_on_hosts.insert(host, Arc::new(pools.into_model()));
        }
        _ => return Ok(false),
    }
    Ok(true)
}
