use berth_model::host::Liveness;
use berth_model::testing::host_uid;
use berth_model::{Incarnation, Revision};

use super::*;
use crate::Body;
use crate::history::{Query, list_changes, verify_chain};
use crate::record::{decode_snapshot, encode_snapshot};
use crate::settings::SettingsCommand;
use crate::testing::{World, create_project_command};

const DAY: Millis = Millis::seconds(86_400);

/// As after a hundred thousand further changes.
fn displace_history(cluster: &mut Cluster) {
    cluster.history.seal_block();
    for block in cluster.history.evict_blocks(0, 0) {
        cluster.move_to_audit(&block);
    }
}

fn by_accounts(cluster: &Cluster) -> Vec<(Revision, String)> {
    let (records, _) = list_changes(cluster, &Query { is_audit: true, ..Query::default() }, 1000).unwrap();
    records.into_iter().map(|record| (record.revision, record.name.to_string())).collect()
}

fn world() -> World {
    let mut world = World::with_pools();
    world.apply_ok(create_project_command("shop", []));
    world.set_liveness(host_uid(1), Liveness::Lost);
    world
}

#[test]
fn changes_of_accounts_outlive_the_history_a_restart_and_a_restore() {
    let mut world = world();
    let before = by_accounts(&world.cluster);
    assert_eq!(before[0].1, "shop");
    displace_history(&mut world.cluster);
    assert_eq!(list_changes(&world.cluster, &Query::default(), 1000).unwrap().0, []);
    assert_eq!(world.cluster.audit.len(), before.len() as u64);
    world.cluster.audit.seal_block();
    world.apply_ok(create_project_command("later", []));
    let restored = crate::restore::start_next_incarnation(&world.cluster, world.now, 0, Incarnation::default());
    for cluster in [world.cluster, restored] {
        let read = decode_snapshot(&encode_snapshot(&cluster).unwrap()).unwrap();
        assert_eq!(by_accounts(&read)[1..], before);
        assert_eq!(read.audit, cluster.audit);
        verify_chain(&read, None).unwrap();
    }
}

#[test]
fn missing_record_breaks_the_chain_and_the_digest() {
    let mut world = world();
    displace_history(&mut world.cluster);
    world.cluster.audit.unsealed_records.pop_front();
    verify_chain(&world.cluster, None).unwrap_err();
    decode_snapshot(&encode_snapshot(&world.cluster).unwrap()).unwrap_err();
}

#[test]
fn earlier_cluster_version_has_none() {
    let mut world = World::with_pools_at(3);
    displace_history(&mut world.cluster);
    assert_eq!(world.cluster.audit, History::default());
}

#[test]
fn records_expire_only_by_confirmed_time() {
    let mut world = world();
    world.apply_ok(SettingsCommand::SetAuditRetention(Millis(30 * DAY.0)).into());
    displace_history(&mut world.cluster);
    world.cluster.audit.seal_block();
    world.apply_ok(Body::CheckTime { now: world.now, is_steady: true });
    for (jump, stays) in [(28, true), (2, false)] {
        world.now = world.now.plus(Millis(jump * DAY.0));
        for _ in 0..=24 {
            assert!(!world.cluster.audit.is_empty());
            world.apply_ok(Body::CheckTime { now: world.now, is_steady: true });
            world.now = world.now.plus(Millis(DAY.0 / 24));
        }
        assert_eq!(!world.cluster.audit.is_empty(), stays);
    }
    assert_eq!(decode_snapshot(&encode_snapshot(&world.cluster).unwrap()).unwrap(), world.cluster);
}
