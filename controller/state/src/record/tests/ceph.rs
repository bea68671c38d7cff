//! Bytes of Ceph and its commands.

use berth_model::ceph::{CephReport, DiskProgress};
use berth_model::testing::{NOW, host_uid, name, operator_actor};

use super::assert_golden;
use crate::ceph::CephCommand;
use crate::history::StoredObject;
use crate::record::{decode_batch, encode_batch};
use crate::testing::World;
use crate::testing::ceph::{add_disk, added, ceph_spec, disk_uid, init_ceph, note, remove_disk};
use crate::{Batch, Command, Precondition};

const GOLDEN: &str = include_str!("../golden/cluster-3-ceph.hex");

#[test]
fn ceph_golden_bytes() {
    let ceph = World::with_ceph().ceph().clone();
    let progress =
        [DiskProgress::Waits("a".into()), DiskProgress::Refused("b".into()), added(1), DiskProgress::Removed];
    let report = CephReport {
        problem: "c".into(),
        disks: progress.map(|progress| (disk_uid(1), progress)).to_vec(),
        health: Some(ceph.health.clone()),
        has_created_pool: true,
        forgotten_monitors: vec![name("h5")],
        objections: vec![(disk_uid(2), Some("d".into()))],
        ..CephReport::default()
    };
    let add_monitor = CephCommand::AddMonitor { host: host_uid(4), expect: Precondition::default() }.into();
    let mut written = vec![("ceph".to_owned(), StoredObject::Ceph(Box::new(ceph)).encode())];
    for body in [init_ceph(ceph_spec()), add_monitor, add_disk(1, 1), remove_disk(1), note(1, report)] {
        let label = body.name().to_owned();
        let batch =
            Batch { proposed_at: NOW, commands: vec![Command { request: None, actor: operator_actor(), body }] };
        let bytes = encode_batch(&batch).unwrap();
        assert_eq!(decode_batch(&bytes).unwrap(), batch);
        written.push((label, bytes));
    }
    assert_golden("cluster-3-ceph.hex", GOLDEN, &written);
}
