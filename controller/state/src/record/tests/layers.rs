//! Snapshots as layers.

use berth_model::testing::{NOW, name, operator_actor};
use berth_model::{Bytes, Millis, Name, VolumeUid, storage as model};

use super::assert_golden;
use crate::history::StoredObject;
use crate::record::layout::storage::{Job, Snapshot, VolumeStorage};
use crate::record::{decode_batch, encode_batch};
use crate::storage::{BackupCommand, BackupRef, Recreation, RestoredParts, SnapshotSource, StorageCommand};
use crate::testing::World;
use crate::testing::storage::{
    create_snapshot, daily_schedule, delete_snapshot, merge_layers, new_object, put_schedule,
};
use crate::{Batch, Body, Command, Precondition};

const GOLDEN: &str = include_str!("../golden/cluster-4-layers.hex");

#[test]
fn layers_golden_bytes() {
    let ((mut world, vm), project) = (World::with_vm_on_current_hosts(), Name::default_project());
    let create: Body = StorageCommand::CreateSnapshot {
        snapshot: new_object("s"),
        source: SnapshotSource::Vm(vm),
        pool: None,
        freeze: Millis(0),
        with_memory: true,
    }
    .into();
    world.apply_ok(create.clone());
    world.finish_jobs(true);
    let snapshot = model::Snapshot::clone(&world.cluster.snapshot(&project, &name("s")).unwrap());
    world.apply_ok(delete_snapshot("s"));
    world.apply_ok(merge_layers(vm.0));

    let restore = |parts| {
        StorageCommand::RestoreSnapshot {
            job: vm.0,
            project: project.clone(),
            name: name("s"),
            expect: Precondition::default(),
            parts,
        }
        .into()
    };
    let bodies = [
        create,
        merge_layers(vm.0),
        restore(RestoredParts::DisksAndMemory),
        restore(RestoredParts::Only(vec![VolumeUid(vm.0)])),
    ];
    assert!(bodies.iter().all(|body| body.required_cluster_version() == 4));
    let batch = Batch {
        proposed_at: NOW,
        commands: bodies.map(|body| Command { request: None, actor: operator_actor(), body }).into(),
    };
    assert_eq!(decode_batch(&encode_batch(&batch).unwrap()).unwrap(), batch);
    let samples = [
        ("Commands", encode_batch(&batch).unwrap()),
        ("Snapshot", berth_stored::encode::<Snapshot, _>(snapshot)),
        ("Volume", berth_stored::encode::<VolumeStorage, _>(world.cluster.volumes[&VolumeUid(vm.0)].storage.clone())),
        ("SnapshotJob", berth_stored::encode::<Job, _>(world.job("s").clone())),
        ("MergeJob", berth_stored::encode::<Job, _>(world.job("merge").clone())),
    ];
    assert_golden("cluster-4-layers.hex", GOLDEN, &samples.map(|(title, bytes)| (title.into(), bytes)));
}

#[test]
fn restores_golden_bytes() {
    let (mut world, vm) = World::with_vm_on_current_hosts();
    world.apply_ok(create_snapshot("b", SnapshotSource::Vm(vm), Some("vault")));
    let mut backup = model::Snapshot::clone(&world.cluster.snapshot(&Name::default_project(), &name("b")).unwrap());
    backup.facts.excluded = vec![name("scratch")];
    let (volume, settings) = (
        VolumeUid(vm.0),
        model::CopySettings { source: name("near"), keeps_deleted: Millis(1), bandwidth: Some(Bytes(2)) },
    );
    let recreation = Recreation {
        job: vm.0,
        backup: BackupRef::of(&backup),
        project: name("p"),
        vm: None,
        volumes: Vec::new(),
        host: None,
        is_instant: true,
    };
    let retention = model::Retention { yearly: 3, ..Default::default() };
    let bodies: [Body; 5] = [
        BackupCommand::SetCopy { pool: name("far"), settings: Some(settings.clone()) }.into(),
        BackupCommand::NoteCopy { pool: vm.0, began_at: NOW, failure: "away".into() }.into(),
        BackupCommand::Exclude { volume, is_excluded: true, expect: Precondition::default() }.into(),
        BackupCommand::Recreate(Box::new(recreation)).into(),
        put_schedule(model::BackupSchedule { retention, ..daily_schedule() }),
    ];
    assert!(bodies.iter().all(|body| body.required_cluster_version() == 4));
    let batch = Batch {
        proposed_at: NOW,
        commands: bodies.map(|body| Command { request: None, actor: operator_actor(), body }).into(),
    };
    assert_eq!(decode_batch(&encode_batch(&batch).unwrap()).unwrap(), batch);
    let mut pool = world.cluster.pool(&name("vault")).unwrap().clone();
    pool.backups.copy = Some(model::PoolCopy { settings, complete_at: Some(NOW), failure: "away".into() });
    let action = model::JobAction::Stream { volumes: vec![(volume, backup.disks[0].file.clone())] };
    let options = model::CopyOptions { is_instant: true, ..Default::default() };
    let samples = [
        ("Commands", encode_batch(&batch).unwrap()),
        ("Backup", berth_stored::encode::<Snapshot, _>(backup)),
        ("Pool", StoredObject::Pool(Box::new(pool)).encode()),
        ("Job", berth_stored::encode::<Job, _>(model::Job { action, options, ..world.job("b").clone() })),
    ];
    let golden = include_str!("../golden/cluster-4-restores.hex");
    assert_golden("cluster-4-restores.hex", golden, &samples.map(|(title, bytes)| (title.into(), bytes)));
}
