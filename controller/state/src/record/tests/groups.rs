//! Volume groups, and the servers of pools.

use berth_model::storage::{GroupChange, Pool, PoolKind, PoolServer, PoolSpec, Turn, VolumeGroup};
use berth_model::testing::{NOW, host_uid, operator_actor};
use berth_model::{BootId, Bytes, Revision, Uid};

use super::assert_golden;
use crate::record::layout::storage::Pool as StoredPool;
use crate::record::{decode_batch, encode_batch};
use crate::storage::{GroupCommand, StorageCommand};
use crate::testing::storage::new_object;
use crate::{Batch, Body, Command};

#[test]
fn groups_golden_bytes() {
    let ([job, tree, name], size, number, host) = ([1, 2, 3].map(Uid::from_bits), Bytes(4), Revision(5), host_uid(6));
    let change = GroupChange::AddLun("lun".into());
    let group = VolumeGroup {
        changes: vec![
            GroupChange::Create { job, tree, name, layer: Some(number), size },
            GroupChange::Grow { tree, size },
            GroupChange::Retire { tree, names: vec![name], before: number },
            GroupChange::Remove(number),
        ],
        turn: Some(Turn { number, host, boot: BootId("boot".into()), change: change.clone() }),
        may_have_unknown_turn: true,
        users: [host].into(),
        retired_in: Some(Revision(7)),
        failure: "full".into(),
    };
    let pool = Pool { group, ..Pool::local().clone() };
    let record = berth_stored::encode::<StoredPool, _>(pool.clone());
    assert_eq!(berth_stored::decode::<StoredPool, Pool>(&record).unwrap(), pool);

    let turns = [
        GroupCommand::BeginTurn { host, change },
        GroupCommand::EndTurn { number, failure: Some("full".into()) },
        GroupCommand::EndUnknownTurn,
        GroupCommand::NoteErased(number),
        GroupCommand::NoteFailure("open".into()),
        GroupCommand::DropLun("lun".into()),
    ]
    .map(|command| StorageCommand::Group { pool: name, command });
    let pools = [
        (PoolKind::SharedLvm { devices: vec!["lun".into()] }, None),
        (PoolKind::Block { devices: Vec::new() }, PoolServer::iscsi(&["san".into()], "iqn.a").ok()),
        (PoolKind::SharedDirectory { path: "/mnt/a".into() }, PoolServer::nfs("nas:/a", "vers=4").ok()),
    ]
    .map(|(kind, server)| StorageCommand::CreatePool {
        pool: new_object("a"),
        spec: PoolSpec { kind, server, ..pool.spec },
    });
    let bodies =
        turns.into_iter().chain(pools).map(Body::from).inspect(|body| assert_eq!(body.required_cluster_version(), 4));
    let batch = Batch {
        proposed_at: NOW,
        commands: bodies.map(|body| Command { request: None, actor: operator_actor(), body }).collect(),
    };
    let bytes = encode_batch(&batch).unwrap();
    assert_eq!(decode_batch(&bytes).unwrap(), batch);
    assert_golden(
        "cluster-4-groups.hex",
        include_str!("../golden/cluster-4-groups.hex"),
        &[("Commands".into(), bytes), ("Pool".into(), record)],
    );
}
