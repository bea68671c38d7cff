//! Golden files for pools, classes, snapshots and jobs, with every variant of their enums.

use berth_model::image::ImageSpec;
use berth_model::storage::{
    Checksum, CopiedDisk, CopyMethod, ImageImport, ImageSource, ImportedImage, JobResult, PoolKind, PoolOnHost,
    PoolSpec, Provenance, SecretRef, SnapshotConsistency, StorageClassSpec,
};
use berth_model::testing::{NOW, digest, host_uid, name, operator_actor, vm_spec, vm_uid, volume_uid};
use berth_model::vm::{DomainState, RunStrategy, StopReason, VmSpec};
use berth_model::volume::IoLimits;
use berth_model::{Bytes, Name, Revision, VolumeUid};

use super::{assert_golden, parse_golden, split_records};
use crate::kinds::{ObjectKind, StoredObject};
use crate::record::{
    decode_batch, decode_command_answers, decode_snapshot, encode_batch, encode_command_answers, encode_snapshot,
};
use crate::storage::{
    BootContent, BootDisk, PresentDisk, RestoredParts, SnapshotSource, StorageCommand, VolumeContent,
};
use crate::testing::World;
use crate::testing::storage::{create_snapshot, create_volume_in, move_volume, new_object};
use crate::{Batch, Body, Command, CommandAnswer, Outcome, Precondition, Rejection};

const GOLDEN_BATCHES: &str = include_str!("../golden/v2-storage-batches.hex");
const GOLDEN_ANSWERS: &str = include_str!("../golden/v2-storage-answers.hex");
const GOLDEN_SNAPSHOT: &str = include_str!("../golden/v3-storage-snapshot.hex");
const GOLDEN_RECOVERY: &str = include_str!("../golden/cluster-3-storage.hex");

fn class_spec() -> StorageClassSpec {
    let limits = IoLimits { iops: Some(100), bandwidth: Some(Bytes::mib(1)) };
    StorageClassSpec { pool: name("nfs"), is_default: true, max_size: Some(Bytes::gib(5)), limits }
}

fn import(object_name: &str, source: ImageSource, checksum: Option<Checksum>) -> StorageCommand {
    let secret = Some(SecretRef { project: name("shop"), name: name("keys") });
    StorageCommand::ImportImage {
        image: new_object(object_name),
        request: ImageImport { source, checksum, secret },
        is_refresh: false,
    }
}

fn every_command() -> Vec<Body> {
    let (expect, job, host) = (Precondition { revision: Some(Revision(7)) }, new_object("job").uid, host_uid(1));
    let (project, vm, volume) = (name("shop"), vm_uid(1), volume_uid(2));
    let secret = SecretRef { project: project.clone(), name: name("keys") };
    let pools = [
        PoolKind::Local,
        PoolKind::Directory { path: "/srv/a".into() },
        PoolKind::SharedDirectory { path: "/mnt/b".into() },
        PoolKind::LvmThin { volume_group: "group".into(), thin_pool: "thin".into() },
        PoolKind::Block { devices: vec!["lun".into()] },
        PoolKind::BackupDirectory { path: "/mnt/c".into() },
        PoolKind::S3 { url: "https://s3.example/bucket".into(), region: "north".into(), secret },
    ]
    .map(|kind| StorageCommand::CreatePool {
        pool: new_object("pool"),
        spec: PoolSpec { kind, overcommit_percent: 150, preallocates: false, server: None },
    });
    let vms = [BootContent::Image, BootContent::Volume(volume), BootContent::Vm(vm), BootContent::Snapshot(name("s"))]
        .map(|content| StorageCommand::CreateVm {
            vm: new_object("web"),
            spec: Box::new(vm_spec(1, Bytes::mib(64))),
            boot: BootDisk { content, class: Some(name("small")), is_retained: true },
        });
    let copied = |consistency| {
        let methods = [
            CopyMethod::Blank,
            CopyMethod::Overlay,
            CopyMethod::Reflink,
            CopyMethod::FullCopy,
            CopyMethod::Incremental,
        ];
        let disk = |method| CopiedDisk { provenance: Provenance { method, reason: "why".into() }, stored: Bytes(9) };
        JobResult::Copied { disks: methods.map(disk).into(), consistency }
    };
    let results = [
        JobResult::Done,
        JobResult::Imported(ImportedImage {
            spec: ImageSpec { sha256: digest(3), virtual_size: Bytes::mib(3) },
            source_sha256: digest(4),
            source_size: Bytes::mib(4),
            source_format: "vmdk, xz".into(),
        }),
        copied(SnapshotConsistency::Offline),
        copied(SnapshotConsistency::Frozen),
        copied(SnapshotConsistency::Crash { reason: "no agent".into() }),
        JobResult::Failed { message: "full".into() },
    ]
    .map(|result| StorageCommand::FinishJob { job, host, result });
    let others = [
        StorageCommand::UpdatePool {
            name: name("p"),
            overcommit_percent: Some(200),
            add_devices: vec!["lun".into()],
            expect,
        },
        StorageCommand::DeletePool { name: name("p"), expect },
        StorageCommand::NotePools { host, pools: vec![(job, PoolOnHost::Unavailable { reason: "no marker".into() })] },
        StorageCommand::CreateClass { class: new_object("small"), spec: class_spec() },
        StorageCommand::SetDefaultClass { name: name("small"), is_default: true, expect },
        StorageCommand::DeleteClass { name: name("small"), expect },
        import("a", ImageSource::Urls(vec!["http://a".into()]), Some(Checksum::Sha256("ab".into()))),
        import("b", ImageSource::Registry("r/b:1".into()), Some(Checksum::Sha512("cd".into()))),
        import("c", ImageSource::Upload { size: Bytes(5) }, None),
        StorageCommand::ProtectVolume { volume, is_protected: true, expect },
        StorageCommand::MoveVolume { job, volume, class: Some(name("small")), host: Some(host), expect },
        StorageCommand::MoveVm { job, vm, host, expect },
        StorageCommand::RestoreSnapshot {
            job,
            project: project.clone(),
            name: name("s"),
            expect,
            parts: RestoredParts::Disks,
        },
        StorageCommand::DeleteSnapshot { project, name: name("s"), expect },
        StorageCommand::CancelJob { job },
    ];
    let contents =
        [VolumeContent::Spec, VolumeContent::Volume(volume), VolumeContent::Snapshot { name: name("s"), volume }];
    let snapshots = [SnapshotSource::Volume(volume), SnapshotSource::Vm(vm)];
    (pools.into_iter().chain(vms).chain(results).chain(others).map(Body::from))
        .chain(contents.map(|content| create_volume_in(1, "small", content)))
        .chain(snapshots.map(|source| create_snapshot("s", source, Some("vault"))))
        .collect()
}

/// A state with a job of every kind.
fn world_with_all_jobs() -> World {
    let (mut world, expect) = (World::with_pools_at(3), Precondition::default());
    let vm = world.add_vm(1, VmSpec { run: RunStrategy::Halted, ..vm_spec(1, Bytes::mib(64)) });
    world.assign(vm, host_uid(1), [2], 0);
    world.report_vm_state(1, vm, DomainState::Stopped(StopReason::NeverStarted));
    let (job, project) = (new_object("restore").uid, Name::default_project());
    for body in [
        create_volume_in(2, "san", VolumeContent::Spec),
        move_volume("move", volume_uid(2), "fast"),
        create_snapshot("backup", SnapshotSource::Vm(vm), Some("vault")),
        StorageCommand::RestoreSnapshot { job, project, name: name("backup"), expect, parts: RestoredParts::Disks }
            .into(),
        StorageCommand::ProtectVolume { volume: VolumeUid(vm.0), is_protected: true, expect }.into(),
        StorageCommand::MoveVm { job: new_object("move-vm").uid, vm, host: host_uid(2), expect }.into(),
    ] {
        world.apply_ok(body);
        world.finish_jobs(true);
    }
    world.apply_ok(StorageCommand::CreateClass { class: new_object("small"), spec: class_spec() }.into());
    world.apply_ok(import("upload", ImageSource::Upload { size: Bytes(5) }, None).into());
    world
}

#[test]
fn storage_commands_golden_bytes() {
    let batch =
        |body| Batch { proposed_at: NOW, commands: vec![Command { request: None, actor: operator_actor(), body }] };
    let batches: Vec<_> = every_command().into_iter().map(batch).collect();
    let written: Vec<_> =
        batches.iter().map(|batch| (batch.commands[0].body.name().to_owned(), encode_batch(batch).unwrap())).collect();
    assert_golden("v2-storage-batches.hex", GOLDEN_BATCHES, &written);
    for (batch, (name, bytes)) in batches.iter().zip(parse_golden(GOLDEN_BATCHES)) {
        assert_eq!(&decode_batch(&bytes).unwrap(), batch, "{name}");
    }
}

#[test]
fn storage_answers_golden_bytes() {
    let job = new_object("job").uid;
    let answers = [
        Ok(Outcome::Job(job)),
        Err(Rejection::StorageRefused { reason: "why".into() }),
        Err(Rejection::JobRunning { job, description: "what".into() }),
    ]
    .map(|result| CommandAnswer { revision: Revision(7), result });
    assert_golden(
        "v2-storage-answers.hex",
        GOLDEN_ANSWERS,
        &[("All".into(), encode_command_answers(&answers).unwrap())],
    );
    for (_, bytes) in parse_golden(GOLDEN_ANSWERS) {
        assert_eq!(decode_command_answers(&bytes).unwrap(), answers);
    }
}

#[test]
fn storage_snapshot_golden_bytes() {
    let mut cluster = world_with_all_jobs().cluster;
    cluster.info.as_mut().unwrap().version = 2;
    cluster.time = crate::time::TimeRecord::default();
    assert_golden("v3-storage-snapshot.hex", GOLDEN_SNAPSHOT, &split_records(&encode_snapshot(&cluster).unwrap()));
    let stored: Vec<u8> = parse_golden(GOLDEN_SNAPSHOT).flat_map(|(_, bytes)| bytes).collect();
    assert!(decode_snapshot(&stored).unwrap() == cluster);
}

#[test]
fn cluster_version_3_golden_bytes() {
    let mut world = world_with_all_jobs();
    let (project, object_name, expect) = (Name::default_project(), name("backup"), Precondition::default());
    let backup = |world: &World| (*world.cluster.snapshot(&project, &object_name).unwrap()).clone();
    let file = backup(&world).disks[0].file.id;
    let damage = Some("rot".into());
    let note = Body::from(StorageCommand::NoteDamage {
        project: project.clone(),
        name: object_name.clone(),
        file,
        damage,
        expect,
    });
    world.apply_ok(note.clone());
    let disk = PresentDisk {
        volume: volume_uid(2),
        expect,
        pool: name("san"),
        host: Some(host_uid(1)),
        id: file,
        device: Some("lun".into()),
        is_standalone: true,
        provenance: Some(Provenance { method: CopyMethod::FullCopy, reason: "why".into() }),
        tree: None,
        needed_backup: None,
    };
    let bodies = [note, StorageCommand::AdoptDisks { disks: vec![disk] }.into()];
    assert!(bodies.iter().all(|body| body.required_cluster_version() == 3));
    let batch = Batch {
        proposed_at: NOW,
        commands: bodies.map(|body| Command { request: None, actor: operator_actor(), body }).into(),
    };
    let (batch_bytes, mut backup_bytes) =
        (encode_batch(&batch).unwrap(), StoredObject::Snapshot(Box::new(backup(&world))).encode());
    let written = [("Batch".into(), batch_bytes.clone()), ("DamagedBackup".into(), backup_bytes.clone())];
    assert_golden("cluster-3-storage.hex", GOLDEN_RECOVERY, &written);
    assert_eq!(decode_batch(&batch_bytes).unwrap(), batch);
    assert!(decode_snapshot(&encode_snapshot(&world.cluster).unwrap()).unwrap() == world.cluster);
    backup_bytes.extend([0xcf, 0x0f, 0, 1, 1]);
    let unknown = berth_stored::DecodeError::UnknownTag { tag: 1999 };
    assert_eq!(StoredObject::decode(ObjectKind::Snapshot, &backup_bytes), Err(unknown));
}
