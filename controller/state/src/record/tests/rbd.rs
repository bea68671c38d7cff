//! Commands about pools in Ceph.

use berth_model::host::StoragePool;
use berth_model::storage::{PoolCapabilities, PoolKind, PoolOnHost, PoolSpec, RbdPool, SecretRef};
use berth_model::testing::{NOW, host_uid, name, operator_actor};

use super::assert_golden;
use crate::record::{decode_batch, encode_batch};
use crate::storage::{NewObject, StorageCommand};
use crate::{Batch, Body, Command, Precondition};

const GOLDEN: &str = include_str!("../golden/cluster-3-rbd.hex");

#[test]
fn rbd_golden_bytes() {
    let (uid, monitors) = ("pool".parse().unwrap(), vec!["mon:3300".to_owned()]);
    let secret = SecretRef { project: name("default"), name: name("key") };
    let kind = PoolKind::Rbd(RbdPool { monitors: monitors.clone(), pool: "vms".into(), user: "berth".into(), secret });
    let capabilities = PoolCapabilities { health: "HEALTH_OK".into(), ..PoolCapabilities::default() };
    let state = PoolOnHost::Ready { space: StoragePool::default(), capabilities, devices: Vec::new() };
    let mut written = Vec::new();
    for command in [
        StorageCommand::CreatePool {
            pool: NewObject::new(uid, name("default"), name("ceph")),
            spec: PoolSpec { kind, overcommit_percent: 400, preallocates: false, server: None },
        },
        StorageCommand::SetMonitors { name: name("ceph"), monitors, expect: Precondition::default() },
        StorageCommand::NotePools { host: host_uid(1), pools: vec![(uid, state)] },
    ] {
        let body = Body::from(command);
        let label = body.name().to_owned();
        assert_eq!(body.required_cluster_version(), 3, "{label}");
        let batch =
            Batch { proposed_at: NOW, commands: vec![Command { request: None, actor: operator_actor(), body }] };
        let bytes = encode_batch(&batch).unwrap();
        assert_eq!(decode_batch(&bytes).unwrap(), batch);
        written.push((label, bytes));
    }
    assert_golden("cluster-3-rbd.hex", GOLDEN, &written);
}
