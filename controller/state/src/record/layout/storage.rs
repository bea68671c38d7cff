//! Layouts of volumes, pools, storage classes, snapshots and jobs, and of the commands about them.

use std::collections::BTreeMap;

use berth_model as model;
use berth_model::image::Sha256Digest;
use berth_model::{BootId, Bytes, HostUid, Millis, Name, Revision, Timestamp, Uid, VmUid, VolumeUid};
use berth_stored::layout::vm::{IoLimits, VolumeSpec};
use berth_stored::{stored_enum, stored_struct};

use super::Tags;
use super::backup::{BackupCommand, BackupFacts, PoolBackups};
use super::catalog::ImageSpec;
use super::host::StoragePool;
use super::meta::{Meta, Precondition};
use super::vm::VmSpec;

stored_enum! {
    LockRelease = model::storage::LockRelease { AtOnce, AfterLease, WhenHostReturns }
    PoolKind = model::storage::PoolKind {
        Local,
        Directory { path: String },
        SharedDirectory { path: String },
        LvmThin { volume_group: String, thin_pool: String },
        Block { devices: Vec<String> },
        BackupDirectory { path: String },
        S3 { url: String, region: String, secret: SecretRef },
        #[since(3)] Rbd(pool: RbdPool),
        #[since(4)] SharedLvm { devices: Vec<String> },
    }
    PoolServer = model::storage::PoolServer {
        Nfs { export: String, options: String }, Iscsi { portals: Vec<String>, target: String },
    }
    GroupChange = model::storage::GroupChange {
        AddLun(device: String),
        Create { job: Uid, tree: Uid, name: Uid, layer: Option<Revision>, size: Bytes },
        Grow { tree: Uid, size: Bytes },
        Retire { tree: Uid, names: Vec<Uid>, before: Revision },
        Remove(up_to: Revision),
    }
    GroupCommand = crate::storage::GroupCommand {
        BeginTurn { host: HostUid, change: GroupChange },
        EndTurn { number: Revision, failure: Option<String> },
        EndUnknownTurn,
        NoteErased(up_to: Revision),
        NoteFailure(message: String),
        DropLun(device: String),
    }
    PoolOnHost = model::storage::PoolOnHost {
        Ready { space: StoragePool, capabilities: PoolCapabilities, devices: Vec<(String, Bytes)> },
        Unavailable { reason: String },
    }
    ImageInPool = model::storage::ImageInPool { Stored, Failed { reason: String }, Unsupported }
    CopyMethod = model::storage::CopyMethod { Blank, Overlay, Reflink, FullCopy, Incremental, #[since(4)] Layer }
    ImageSource = model::storage::ImageSource {
        Urls(urls: Vec<String>), Registry(reference: String), Upload { size: Bytes },
    }
    Checksum = model::storage::Checksum {
        Sha256(digits: String),
        Sha512(digits: String),
        #[since(3)] Md5(digits: String),
        #[since(3)] Sha1(digits: String),
        #[since(3)] Sha384(digits: String),
        #[since(3)] File(url: String),
    }
    SnapshotConsistency = model::storage::SnapshotConsistency { Offline, Frozen, Crash { reason: String } }
    JobAction = model::storage::JobAction {
        Import { image: Name, request: ImageImport, download: Uid },
        Fill { new_vm: Option<VmUid> },
        Snapshot { freeze: Millis },
        Restore,
        Move { class: Option<Name> },
        MoveVm,
        Delete { file: DiskFile },
        #[since(3)] Verify,
        #[since(4)] Merge { removed: Vec<DiskFile>, kept: Vec<Uid>, volume: Option<VolumeUid>, needs_guest: bool },
        #[since(4)] Stream { volumes: Vec<(VolumeUid, DiskFile)> },
    }
    JobResult = model::storage::JobResult {
        Done,
        Imported(image: ImportedImage),
        Copied { disks: Vec<CopiedDisk>, consistency: SnapshotConsistency },
        Failed { message: String },
    }
    VolumeRole = model::storage::VolumeRole { Plain, UnusedCopy, OrdinaryBootDisk, FormerBootDisk(vm: VmUid) }
    VolumeContent = crate::storage::VolumeContent {
        Spec, Volume(volume: VolumeUid), Snapshot { name: Name, volume: VolumeUid },
    }
    BootContent = crate::storage::BootContent { Image, Volume(volume: VolumeUid), Vm(vm: VmUid), Snapshot(name: Name) }
    RestoredParts = crate::storage::RestoredParts { Disks, DisksAndMemory, Only(volumes: Vec<VolumeUid>) }
    SnapshotSource = crate::storage::SnapshotSource { Volume(volume: VolumeUid), Vm(vm: VmUid) }
    StorageCommand = crate::storage::StorageCommand {
        CreatePool { pool: NewObject, spec: PoolSpec },
        UpdatePool { name: Name, overcommit_percent: Option<u32>, add_devices: Vec<String>, expect: Precondition },
        DeletePool { name: Name, expect: Precondition },
        NotePools { host: HostUid, pools: Vec<(Uid, PoolOnHost)> },
        CreateClass { class: NewObject, spec: StorageClassSpec },
        SetDefaultClass { name: Name, is_default: bool, expect: Precondition },
        DeleteClass { name: Name, expect: Precondition },
        ImportImage { image: NewObject, request: ImageImport; #[tag(1300, since = 3)] is_refresh: bool },
        CreateVolume { volume: NewObject, spec: VolumeSpec, class: Option<Name>, content: VolumeContent },
        CreateVm { vm: NewObject, spec: Box<VmSpec>, boot: BootDisk },
        ProtectVolume { volume: VolumeUid, is_protected: bool, expect: Precondition },
        MoveVolume { job: Uid, volume: VolumeUid, class: Option<Name>, host: Option<HostUid>, expect: Precondition },
        MoveVm { job: Uid, vm: VmUid, host: HostUid, expect: Precondition },
        CreateSnapshot {
            snapshot: NewObject, source: SnapshotSource, pool: Option<Name>, freeze: Millis;
            #[tag(1672, since = 4)] with_memory: bool,
        },
        RestoreSnapshot {
            job: Uid, project: Name, name: Name, expect: Precondition;
            #[tag(1673, since = 4)] parts: RestoredParts,
        },
        DeleteSnapshot { project: Name, name: Name, expect: Precondition },
        CancelJob { job: Uid },
        FinishJob { job: Uid, host: HostUid, result: JobResult },
        #[since(3)] NoteDamage { project: Name, name: Name, file: Uid, damage: Option<String>, expect: Precondition },
        #[since(3)] AdoptDisks { disks: Vec<PresentDisk> },
        #[since(3)] Backup(command: Box<BackupCommand>),
        #[since(3)] SetMonitors { name: Name, monitors: Vec<String>, expect: Precondition },
        #[since(4)] NotePoolImages { pool: Uid, images: Vec<(Sha256Digest, Option<ImageInPool>)> },
        #[since(4)] GiveWay { job: Uid, to: String },
        #[since(4)] MergeLayers { job: Uid, tree: Uid },
        #[since(4)] Group { pool: Uid, command: GroupCommand },
    }
}

stored_struct! {
    SecretRef = model::storage::SecretRef { project: Name, name: Name }
    RbdPool = model::storage::RbdPool { monitors: Vec<String>, pool: String, user: String, secret: SecretRef }
    PoolSpec = model::storage::PoolSpec {
        kind: PoolKind, overcommit_percent: u32;
        #[tag(1600, since = 4)] preallocates: bool,
        #[tag(1683, since = 4)] server: Option<PoolServer>,
    }
    Turn = model::storage::Turn { number: Revision, host: HostUid, boot: BootId, change: GroupChange }
    VolumeGroup = model::storage::VolumeGroup {
        changes: Vec<GroupChange>,
        turn: Option<Turn>,
        may_have_unknown_turn: bool,
        users: Vec<HostUid>,
        retired_in: Option<Revision>,
        failure: String,
    }
    Pool = model::storage::Pool {
        meta: Meta, spec: PoolSpec, is_initialised: bool;
        #[tag(1013, since = 3)] witness_lun: Option<String>,
        #[tag(1015, since = 3)] backups: PoolBackups,
        #[tag(1520, since = 4)] images: BTreeMap<Sha256Digest, ImageInPool>,
        #[tag(1684, since = 4)] group: VolumeGroup,
    }
    PoolCapabilities = model::storage::PoolCapabilities {
        file_system: String, reflink: bool, thin: bool, direct_io: bool;
        #[tag(1400, since = 3)] health: String,
        #[tag(1636, since = 4)] locks: LockRelease,
    }
    StorageClassSpec = model::storage::StorageClassSpec {
        pool: Name, is_default: bool, max_size: Option<Bytes>, limits: IoLimits,
    }
    StorageClass = model::storage::StorageClass { meta: Meta, spec: StorageClassSpec }
    DiskFile = model::storage::DiskFile {
        pool: Name,
        host: Option<HostUid>,
        id: Uid,
        device: Option<String>,
        series: Option<VolumeUid>,
        size: Bytes,
        image: Option<Sha256Digest>,
        is_created_on_use: bool;
        #[tag(1674, since = 4)] layers: Option<InTree>,
    }
    InTree = model::storage::InTree { tree: Uid, is_snapshot: bool }
    CopyOptions = model::storage::CopyOptions { with_memory: bool, is_quick: bool, is_instant: bool }
    Provenance = model::storage::Provenance { method: CopyMethod, reason: String }
    VolumeStorage = model::storage::VolumeStorage {
        pool: Option<Name>,
        class: Option<Name>,
        file: Option<Uid>,
        device: Option<String>,
        is_standalone: bool,
        provenance: Option<Provenance>,
        is_retained: bool,
        next_host: Option<HostUid>;
        #[tag(1621, since = 4)] role: VolumeRole,
        #[tag(1675, since = 4)] tree: Option<Uid>,
    }
    ImageImport = model::storage::ImageImport {
        source: ImageSource, checksum: Option<Checksum>, secret: Option<SecretRef>,
    }
    ImportedImage = model::storage::ImportedImage {
        spec: ImageSpec, source_sha256: Sha256Digest, source_size: Bytes, source_format: String,
    }
    SnapshotVm = model::storage::SnapshotVm {
        uid: VmUid, name: Name, spec: VmSpec;
        #[tag(1676, since = 4)] has_memory: bool,
    }
    SnapshotDisk = model::storage::SnapshotDisk {
        volume: VolumeUid, name: Name, spec: VolumeSpec, file: DiskFile, stored: Bytes, provenance: Option<Provenance>,
    }
    DiskCopy = model::storage::DiskCopy {
        source: Option<DiskFile>, source_volume: Option<VolumeUid>, target: DiskFile, target_volume: Option<VolumeUid>,
    }
    CopiedDisk = model::storage::CopiedDisk { provenance: Provenance, stored: Bytes }
    Job = model::storage::Job {
        meta: Meta,
        action: JobAction,
        description: String,
        host: Option<HostUid>,
        vm: Option<VmUid>,
        vm_host: Option<HostUid>,
        snapshot: Option<Name>,
        copies: Vec<DiskCopy>,
        is_cancelled: bool,
        end: Option<(Timestamp, JobResult)>;
        #[tag(1623, since = 4)] gave_way_to: String,
        #[tag(1677, since = 4)] options: CopyOptions,
    }
    NewObject = crate::storage::NewObject {
        uid: Uid, project: Name, name: Name, labels: BTreeMap<String, String>, annotations: BTreeMap<String, String>,
    }
    BootDisk = crate::storage::BootDisk { content: BootContent, class: Option<Name>, is_retained: bool }
    PresentDisk = crate::storage::PresentDisk {
        volume: VolumeUid,
        expect: Precondition,
        pool: Name,
        host: Option<HostUid>,
        id: Uid,
        device: Option<String>,
        is_standalone: bool,
        provenance: Option<Provenance>;
        #[tag(1678, since = 4)] tree: Option<Uid>,
        #[tag(1685, since = 4)] needed_backup: Option<DiskFile>,
    }
    // Where it is stored follows the frozen bytes: see `VolumeWithStorage`.
    #[omit(storage)]
    Volume = model::volume::Volume { meta: Meta, spec: VolumeSpec, host: Option<HostUid>, holder: Option<VmUid> }
    Snapshot = model::storage::Snapshot {
        meta: Meta, vm: Option<SnapshotVm>, disks: Vec<SnapshotDisk>, consistency: Option<SnapshotConsistency>;
        #[tag(1000, since = 3)] damage: BTreeMap<Uid, String>,
        #[tag(1016, since = 3)] facts: BackupFacts,
    }
}
