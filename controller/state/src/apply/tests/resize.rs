//! A placed VM grows on its host, and the additional resources are booked first.

use berth_model::testing::{MachineShape, name, vm_spec};
use berth_model::vm::{DomainState, Performance, Resources, RunStrategy, StopReason, Tuning, VmSpec};
use berth_model::{Bytes, HostUid, VmUid};

use crate::command::{Body, Precondition};
use crate::ledger::Shortage;
use crate::outcome::Rejection;
use crate::testing::World;

/// A host with four threads and a shared-CPU VM with one CPU, which can grow to six.
fn world_with_resizable_vm() -> (World, HostUid, VmUid) {
    let mut world = World::new();
    let host = world.add_host(1, MachineShape::with_cores(4).inventory());
    let tuning = Tuning { max_cpus: 6, max_memory: Bytes::mib(64 + 1024), ..Tuning::of(Performance::Standard) };
    let vm = world.add_vm(1, VmSpec { performance: Performance::Standard, tuning, ..vm_spec(1, Bytes::mib(64)) });
    let resources = Resources { shared_cpu: 1000, ..world.resources_on_host(vm, host, [], 0) };
    world.apply_ok(world.assign_command(vm, host, resources));
    (world, host, vm)
}

fn set_size(world: &World, vm: VmUid, cpus: u32, memory: Bytes) -> Body {
    let spec = VmSpec { cpus, memory, ..world.current_vm(vm).spec.clone() };
    Body::SetSpec { vm, spec: Box::new(spec), expect: Precondition::default() }
}

#[test]
fn resize_books_resources_and_keeps_epoch() {
    let (mut world, host, vm) = world_with_resizable_vm();
    let epoch = world.current_assignment(vm).epoch;
    world.apply_ok(set_size(&world, vm, 2, Bytes::mib(64 + 256)));
    let booked = &world.cluster.bookings[&host];
    let overhead = world.current_vm(vm).spec.memory_overhead();
    assert_eq!((booked.shared_cpu(), booked.ordinary_memory()), (2000, Bytes::mib(320).saturating_add(overhead)));
    assert_eq!(world.current_assignment(vm).epoch, epoch);
}

#[test]
fn resize_is_limited_and_never_shrinks() {
    let (mut world, _, vm) = world_with_resizable_vm();
    let too_many = world.apply_rejected(set_size(&world, vm, 5, Bytes::mib(64)));
    assert!(matches!(too_many, Rejection::DoesNotFit(Shortage::Shared { wanted: 5000, .. })), "{too_many:?}");
    for (cpus, memory, reason) in [
        (7, 64, "its maximum is 6 CPUs"),
        (1, 64 + 2048, "1088MiB of memory"),
        (1, 64 + 100, "in steps of 128MiB"),
        (1, 32, "can only be increased"),
    ] {
        let refused = world.apply_rejected(set_size(&world, vm, cpus, Bytes::mib(memory))).to_string();
        assert!(refused.contains(reason), "{refused}");
    }
}

fn resize_vm(world: &World, vm: VmUid, change: impl FnOnce(&mut VmSpec), resources: Resources) -> Body {
    let mut spec = world.current_vm(vm).spec.clone();
    change(&mut spec);
    let resources = Box::new(resources);
    Body::ResizeVm { vm, spec: Box::new(spec), resources, expect: Precondition::default() }
}

#[test]
fn stopped_vm_takes_any_size_and_keeps_its_host() {
    let mut world = World::new();
    world.apply_ok(Body::RaiseClusterVersion { version: 2 });
    let host = world.add_host(1, MachineShape::with_cores(4).inventory());
    let vm = world.add_vm(1, vm_spec(1, Bytes::mib(64)));
    let epoch = world.assign(vm, host, [1], 0);
    let larger = |spec: &mut VmSpec| (spec.cpus, spec.disk_size) = (2, Bytes::gib(9));
    let spec = VmSpec { cpus: 2, ..world.current_vm(vm).spec.clone() };
    let resources = Resources { overhead: spec.memory_overhead(), ..world.resources_on_host(vm, host, [1, 2], 0) };
    let running = world.apply_rejected(resize_vm(&world, vm, larger, resources.clone())).to_string();
    assert!(running.contains("stop it first"), "{running}");
    world.apply_ok(Body::SetRun { vm, run: RunStrategy::Halted, expect: Precondition::default() });
    let unconfirmed = world.apply_rejected(resize_vm(&world, vm, larger, resources.clone())).to_string();
    assert!(unconfirmed.contains("not yet confirmed"), "{unconfirmed}");
    world.report_vm_state(1, vm, DomainState::Stopped(StopReason::NeverStarted));
    world.apply_ok(resize_vm(&world, vm, larger, resources.clone()));
    assert_eq!((world.current_assignment(vm).epoch, &world.current_assignment(vm).resources), (epoch, &resources));
    assert_eq!(world.current_vm(vm).spec.disk_size, Bytes::gib(9));

    let smaller = |spec: &mut VmSpec| spec.disk_size = Bytes::gib(1);
    let refused = world.apply_rejected(resize_vm(&world, vm, smaller, resources.clone())).to_string();
    assert!(refused.contains("cannot become smaller"), "{refused}");
    let other = world.add_vm(2, vm_spec(1, Bytes::mib(64)));
    world.assign(other, host, [3], 0);
    let taken = Resources { vcpus: world.resources_on_host(vm, host, [1, 3], 0).vcpus, ..resources };
    assert!(matches!(world.apply_rejected(resize_vm(&world, vm, |_| {}, taken)), Rejection::DoesNotFit(_)));
}

/// A host may be carrying out a start that was withdrawn since its last report. Another VM would get the same threads.
#[test]
fn withdrawn_start_keeps_its_resources_until_the_host_confirms_the_stop() {
    const STOPPED: DomainState = DomainState::Stopped(StopReason::Asked);
    let mut world = World::new();
    world.apply_ok(Body::RaiseClusterVersion { version: 2 });
    let host = world.add_host(1, MachineShape::with_cores(4).inventory());
    let vm = world.add_vm(1, VmSpec { run: RunStrategy::Halted, ..vm_spec(2, Bytes::mib(64)) });
    world.assign(vm, host, [1, 2], 0);
    let one_cpu = VmSpec { cpus: 1, ..world.current_vm(vm).spec.clone() };
    let resources = Resources { overhead: one_cpu.memory_overhead(), ..world.resources_on_host(vm, host, [1], 0) };
    let smaller = |world: &World| resize_vm(world, vm, |spec| spec.cpus = 1, resources.clone());
    let rename = |object_name: &str| Body::RenameVm { vm, name: name(object_name), expect: Precondition::default() };

    // It was not to run since it was placed, so no report is needed.
    world.apply_ok(rename("db-1"));
    world.report_vm_state(1, vm, STOPPED);
    for run in [RunStrategy::Always, RunStrategy::Halted, RunStrategy::Manual] {
        world.apply_ok(Body::SetRun { vm, run, expect: Precondition::default() });
    }
    for change in [smaller(&world), rename("db-2")] {
        let refused = world.apply_rejected(change).to_string();
        assert!(refused.contains("not yet confirmed"), "{refused}");
    }
    world.report_vm_state(1, vm, STOPPED);
    world.apply_ok(smaller(&world));
    world.apply_ok(rename("db-2"));
}
