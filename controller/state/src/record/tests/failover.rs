//! Bytes of the commands about failover, and of the objects that they change.

use berth_model::failover::{
    Bmc, BmcCheck, CapacityReserve, FailoverMode, FailoverReport, FailoverSettings, FenceDelay, FenceProof,
    KeeperStatus, Protection,
};
use berth_model::session::Report;
use berth_model::storage::SecretRef;
use berth_model::testing::{NOW, host_uid, name, operator_actor};
use berth_model::{Millis, Revision};

use super::assert_golden;
use crate::failover::FailoverCommand;
use crate::history::StoredObject;
use crate::record::{decode_batch, encode_batch, read_snapshot, write_snapshot};
use crate::testing::{World, report_host_command};
use crate::{Batch, Body, Command, Precondition};

const GOLDEN: &str = include_str!("../golden/cluster-3-failover.hex");

fn commands() -> Vec<Body> {
    let (host, expect) = (host_uid(1), Precondition::default());
    let secret = SecretRef { project: name("default"), name: name("bmc") };
    let bmc = Bmc { url: "ipmi://192.0.2.1".into(), secret, fingerprint: Some("ab".into()) };
    let reserve = CapacityReserve::Hosts(2);
    let settings =
        FailoverSettings { mode: FailoverMode::Bmc, max_fenced: Some(3), reserve, ..FailoverSettings::default() };
    let keeper = Some(KeeperStatus::Unable { reason: "no watchdog".into() });
    let failover = Some(FailoverReport { keeper, machine_uuid: Some("m".into()) });
    let commands = [
        FailoverCommand::Configure { settings, expect },
        FailoverCommand::Suspend { duration: Some(Millis(5)) },
        FailoverCommand::SetBmc { host, bmc: Some(bmc.clone()), expect },
        FailoverCommand::SetWitnessLun { pool: name("san"), device: Some("lun-1".into()), expect },
        FailoverCommand::SetProjectDefault { project: name("default"), protection: Protection::Disposable, expect },
        FailoverCommand::EndSuspension { until: NOW },
        FailoverCommand::UpdateGuard { host },
        FailoverCommand::NoteBmc { host, bmc, check: BmcCheck::Failed { reason: "it is silent".into() } },
        FailoverCommand::NoteDelay { host, delay: FenceDelay::NoWitness },
        FailoverCommand::Fence { host },
        FailoverCommand::CompleteFence { host, fence: Revision(9), proof: FenceProof::Bmc },
    ];
    commands
        .into_iter()
        .map(Body::from)
        .chain([report_host_command(1, Report { failover, ..Report::default() })])
        .collect()
}

#[test]
fn failover_golden_bytes() {
    let mut written = Vec::new();
    for body in commands() {
        let label = body.name().to_owned();
        assert_eq!(body.required_cluster_version(), 3, "{label}");
        let batch =
            Batch { proposed_at: NOW, commands: vec![Command { request: None, actor: operator_actor(), body }] };
        let bytes = encode_batch(&batch).unwrap();
        assert_eq!(decode_batch(&bytes).unwrap(), batch);
        written.push((label, bytes));
    }
    let mut world = World::with_failover();
    world.add_protected_vm(1, Protection::On, "nfs", 1);
    world.arm(1);
    world.begin_fence(1, FenceProof::Lease);
    for body in commands().drain(3..5) {
        world.apply_ok(body);
    }
    let cluster = &world.cluster;
    let objects = [
        StoredObject::Host(Box::new(cluster.hosts[&host_uid(1)].as_ref().clone())),
        StoredObject::Pool(Box::new(cluster.pool(&name("san")).unwrap().clone())),
        StoredObject::Project(Box::new(cluster.projects["default"].as_ref().clone())),
    ];
    written.extend(objects.map(|object| (object.meta().name.to_string(), object.encode())));
    assert_golden("cluster-3-failover.hex", GOLDEN, &written);
    let mut snapshot = Vec::new();
    write_snapshot(cluster, &mut snapshot).unwrap();
    assert_eq!(&read_snapshot(&mut &snapshot[..]).unwrap(), cluster);
}

#[test]
fn other_machine_needs_cluster_version_4() {
    let boot = berth_model::BootId("b".into());
    let machine = berth_model::host::OtherMachine { address: "a".into(), boot, machine_uuid: None, is_copy: true };
    let body = Body::from(FailoverCommand::NoteOtherMachine { host: host_uid(1), machine: Some(machine.clone()) });
    assert_eq!(body.required_cluster_version(), 4);
    let command = Command { request: None, actor: berth_model::Actor::leader(), body: body.clone() };
    let batch = Batch { proposed_at: NOW, commands: vec![command] };
    let bytes = encode_batch(&batch).unwrap();
    assert!(bytes.ends_with(&[1, 1, b'a', 1, b'b', 0, 1]), "{bytes:?}");
    assert_eq!(decode_batch(&bytes).unwrap(), batch);

    let mut world = World::with_version(4);
    world.add_host(1, berth_model::testing::MachineShape::with_cores(2).inventory());
    world.apply_ok(body);
    let mut snapshot = Vec::new();
    write_snapshot(&world.cluster, &mut snapshot).unwrap();
    let read = read_snapshot(&mut &snapshot[..]).unwrap();
    assert_eq!(read.hosts[&host_uid(1)].failover.other_machine, Some(machine));
}
