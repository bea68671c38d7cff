//! Snapshots as layers.

use berth_model::testing::{NOW, name, operator_actor};
use berth_model::{Millis, Name, VolumeUid, storage as model};

use super::assert_golden;
use crate::record::layout::storage::{Job, Snapshot, VolumeStorage};
use crate::record::{decode_batch, encode_batch};
use crate::storage::{RestoredParts, SnapshotSource, StorageCommand};
use crate::testing::World;
use crate::testing::storage::{delete_snapshot, merge_layers, new_object};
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
    let snapshot = model::Snapshot::clone(world.cluster.snapshot(&project, &name("s")).unwrap());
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
