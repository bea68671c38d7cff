//! Jobs that give way, drains that leave stopped VMs, and the owners of a cordon.

use berth_model::Uid;
use berth_model::host::CordonOwner;
use berth_model::storage::{CopyOptions, Job};
use berth_model::testing::{self, MachineShape, NOW, operator_actor, vm_uid};

use super::assert_golden;
use crate::history::StoredObject;
use crate::record::{decode_batch, encode_batch};
use crate::storage::{SnapshotSource, StorageCommand, VolumeContent};
use crate::testing::World;
use crate::testing::storage::{create_snapshot, create_volume_in};
use crate::{Batch, Body, Command};

const GOLDEN: &str = include_str!("../golden/cluster-4-claims.hex");

fn job_that_gave_way() -> Job {
    let mut world = World::with_pools();
    world.apply_ok(create_volume_in(1, "nfs", VolumeContent::Spec));
    world.apply_ok(create_snapshot("s", SnapshotSource::Volume(testing::volume_uid(1)), None));
    Job { copies: Vec::new(), options: CopyOptions::default(), gave_way_to: "drain".into(), ..world.job("s").clone() }
}

#[test]
fn claims_golden_bytes() {
    let body = Body::from(StorageCommand::GiveWay { job: Uid::from_bits(1), to: "drain".into() });
    assert_eq!(body.required_cluster_version(), 4);
    let batch = Batch { proposed_at: NOW, commands: vec![Command { request: None, actor: operator_actor(), body }] };
    let bytes = encode_batch(&batch).unwrap();
    assert_eq!(decode_batch(&bytes).unwrap(), batch);

    let [StoredObject::Drain(mut drain), _] = super::drains::objects() else { panic!("the first is a drain") };
    (drain.given_up, drain.has_let_go) = (vec![(vm_uid(2), "no host has room".into())], true);
    let mut host = testing::host(1, MachineShape::with_cores(2).inventory());
    host.spec.cordoned_by = [CordonOwner::Operator, CordonOwner::Rollout, CordonOwner::Shutdown].into();
    let written = [
        ("GiveWay", bytes),
        ("drain", StoredObject::Drain(drain).encode()),
        ("host", StoredObject::Host(Box::new(host)).encode()),
        ("job", StoredObject::Job(Box::new(job_that_gave_way())).encode()),
    ];
    assert_golden("cluster-4-claims.hex", GOLDEN, &written.map(|(label, bytes)| (label.to_owned(), bytes)));
}
