//! Bytes of the leader's checks of the time, and of what depends on them.

use berth_model::Millis;
use berth_model::testing::NOW;

use super::assert_golden;
use crate::failover::FailoverCommand;
use crate::history::StoredObject;
use crate::record::{decode_batch, encode_batch, encode_other_state, read_snapshot, write_snapshot};
use crate::testing::{World, actor_for, create_project_command};
use crate::{Batch, Body, Cluster, Command};

const GOLDEN: &str = include_str!("../golden/cluster-4-time.hex");

#[test]
fn time_golden_bytes() {
    let mut world = World::with_failover();
    let body = Body::CheckTime { now: NOW.minus(Millis::seconds(3600)), is_steady: true };
    assert_eq!(body.required_cluster_version(), 4);
    world.apply_ok(body.clone());
    world.apply_ok(create_project_command("shop", []));
    world.apply_ok(FailoverCommand::Suspend { duration: Some(Millis(5)) }.into());
    let commands = vec![Command { request: None, actor: actor_for(&world.cluster, &body), body }];
    let batch = Batch { proposed_at: NOW, commands };
    let bytes = encode_batch(&batch).unwrap();
    assert_eq!(decode_batch(&bytes).unwrap(), batch);
    let project = StoredObject::Project(Box::new(world.cluster.projects["shop"].as_ref().clone()));
    let settings = StoredObject::ClusterMobility(Box::new(world.cluster.mobility.settings.as_deref().unwrap().clone()));
    let values = encode_other_state(&Cluster { time: world.cluster.time, ..Cluster::default() });
    let written =
        [("CheckTime", bytes), ("project", project.encode()), ("settings", settings.encode()), ("values", values)];
    assert_golden("cluster-4-time.hex", GOLDEN, &written.map(|(label, bytes)| (label.to_owned(), bytes)));
    let mut snapshot = Vec::new();
    write_snapshot(&world.cluster, &mut snapshot).unwrap();
    assert_eq!(read_snapshot(&mut &snapshot[..]).unwrap(), world.cluster);
}
