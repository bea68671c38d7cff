//! Tests of capacity questions on small clusters.

use berth_model::testing::{MachineShape, host_uid, vm_spec, vm_uid};
use berth_model::vm::{Performance, Tuning};
use berth_state::testing::World;
use berth_state::{Body, HostPatch, Precondition};

use super::*;
use crate::testing::create_vm_request;

/// Two hosts of four cores each, and a VM of two CPUs on the first.
fn world() -> World {
    let mut world = World::new();
    let h1 = world.add_host(1, MachineShape::with_cores(4).inventory());
    world.add_host(2, MachineShape::with_cores(4).inventory());
    let vm = world.add_vm(1, vm_spec(2, Bytes::mib(128)));
    world.assign(vm, h1, [0, 1], 0);
    world
}

fn cordon(world: &mut World, number: u128) {
    let patch = Box::new(HostPatch { cordoned: Some(true), ..HostPatch::default() });
    world.apply_ok(Body::UpdateHost { host: host_uid(number), patch, expect: Precondition::default() });
}

#[test]
fn capacity_counts_vms_per_host_for_any_image() {
    let view = Arc::new(world().cluster);
    let (found, explanation) = count_capacity(&view, &create_vm_request("x")).unwrap();
    let hosts: Vec<_> = found.count_by_host.iter().map(|(name, count)| (name.as_str(), *count)).collect();
    assert_eq!((found.total, hosts), (3, vec![("h1", 1), ("h2", 2)]));
    assert!(explanation.is_none());
    let any = CreateVm { image: String::new(), disk_size: None, ..create_vm_request("") };
    assert_eq!(count_capacity(&view, &any).unwrap().0.total, 3);
    let unknown = CreateVm { image: "nobody".into(), ..create_vm_request("") };
    assert_eq!(count_capacity(&view, &unknown).unwrap_err().code, "BE-1005");
}

#[test]
fn zero_capacity_includes_reason_of_each_host() {
    let mut world = world();
    cordon(&mut world, 2);
    let view = Arc::new(world.cluster);
    let (found, explanation) = count_capacity(&view, &CreateVm { cpus: Some(3), ..create_vm_request("x") }).unwrap();
    let rules: Vec<_> =
        explanation.unwrap().hosts.iter().map(|(_, result)| result.as_ref().unwrap_err().api_name()).collect();
    assert_eq!((found.total, rules), (0, vec!["Threads", "Cordoned"]));
}

#[test]
fn host_detail_shows_thread_owners_and_closed_reason() {
    let mut world = world();
    cordon(&mut world, 1);
    let view = world.cluster;
    let mut all: Vec<&Arc<Host>> = view.hosts.values().collect();
    all.sort_by(|a, b| a.meta.name.cmp(&b.meta.name));
    let details = host_details(&view, all);
    assert_eq!(details[0].closed_reason.as_deref(), Some("it is cordoned"));
    assert_eq!(details[1].closed_reason, None);
    let label = "default/vm-1".to_owned();
    let expected = [(ThreadId(0), (ThreadRole::Vcpu, label.clone())), (ThreadId(1), (ThreadRole::Vcpu, label))];
    assert_eq!(details[0].threads, BTreeMap::from(expected));
    assert!(details[1].threads.is_empty());
}

#[test]
fn threads_of_evicted_vms_stay_reserved() {
    let mut world = world();
    world.set_liveness(host_uid(1), Liveness::Lost);
    world.apply_ok(Body::ConfirmDead { host: host_uid(1), expect: Precondition::default() });
    let view = world.cluster;
    let details = host_details(&view, [&view.hosts[&host_uid(1)]]);
    let parts: Vec<_> = details[0].threads.values().map(|(part, label)| (*part, label.as_str())).collect();
    assert_eq!(parts, [(ThreadRole::Held, "default/vm-1"), (ThreadRole::Held, "default/vm-1")]);
    assert_eq!(details[0].closed_reason.as_deref(), Some("it is Lost: it sends no heartbeats"));
}

#[test]
fn host_loss_lists_unschedulable_vms() {
    let mut world = world();
    let big = world.add_vm(2, vm_spec(4, Bytes::mib(128)));
    world.assign(big, host_uid(2), [0, 1, 2, 3], 0);
    let found = simulate_host_losses(&world.cluster);
    let stranded: Vec<_> = found.iter().map(|loss| (loss.name.as_str(), loss.unschedulable.clone())).collect();
    assert_eq!(stranded, [("h1", vec![vm_uid(1)]), ("h2", vec![vm_uid(2)])]);
}

#[test]
fn pending_vm_gets_smallest_change() {
    let mut world = world();
    let spec = berth_model::vm::VmSpec {
        performance: Performance::High,
        tuning: Tuning::of(Performance::High),
        ..vm_spec(8, Bytes::mib(128))
    };
    let vm = world.add_vm(2, spec);
    let view = world.cluster;
    let found = explain_placement(&view, &view.vms[&vm]);
    let fields: Vec<_> = found.smallest_change.iter().flatten().map(changed_field).collect();
    assert_eq!(fields, ["cpus"]);
    assert_eq!(found.hosts.len(), 2);
}
