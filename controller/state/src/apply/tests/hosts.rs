//! Reports of hosts, and which of them count.

use std::collections::BTreeMap;

use berth_model::host::{Liveness, Orphan, ThreadId};
use berth_model::image::ImageOnHost;
use berth_model::session::{Report, VmReport};
use berth_model::testing::{IMAGE_SIZE, MachineShape, digest, full_report, host_uid, name, observed, vm_spec, vm_uid};
use berth_model::vm::DomainState;
use berth_model::{BootId, Bytes, Condition, ConditionStatus, Epoch, HostUid, Timestamp, VmUid};

use crate::command::Body;
use crate::outcome::{Outcome, Rejection};
use crate::testing::{World, host_facts, report_host_command};

fn delta_report() -> Report {
    Report { number: 2, ..Report::default() }
}

fn vm_running_report(vm: VmUid, epoch: Epoch) -> Report {
    Report { vms: vec![(vm, VmReport::Seen(observed(epoch, DomainState::Running)))], ..delta_report() }
}

fn world_with_placed_vm() -> (World, VmUid, HostUid, Epoch) {
    let mut world = World::new();
    let host = world.add_host(1, MachineShape::with_cores(4).inventory());
    let vm = world.add_vm(1, vm_spec(1, Bytes::mib(64)));
    let epoch = world.assign(vm, host, [0], 0);
    (world, vm, host, epoch)
}

#[test]
fn first_report_must_have_an_inventory() {
    let mut world = World::new();
    let refused = world.apply_rejected(report_host_command(1, delta_report()));
    assert_eq!(refused, Rejection::NotFound { kind: "host".into(), name: host_uid(1).to_string() });
    let outcome = world.apply(report_host_command(1, full_report(MachineShape::with_cores(4).inventory())));
    assert_eq!(outcome, Ok(Outcome::Host(host_uid(1))));
    let host = world.cluster.host_by_name(&name("h1")).unwrap();
    assert_eq!((host.liveness, host.address.as_str()), (Liveness::Alive, "10.0.0.1:7443"));
    assert_eq!(host.images[&digest(1)], ImageOnHost::Verified { virtual_size: IMAGE_SIZE });
}

#[test]
fn unchanged_report_draws_no_revision() {
    let (mut world, vm, _, epoch) = world_with_placed_vm();
    world.apply_ok(report_host_command(1, vm_running_report(vm, epoch)));
    let before = world.cluster.revision;
    world.apply_ok(report_host_command(1, vm_running_report(vm, epoch)));
    world.apply_ok(report_host_command(1, delta_report()));
    assert_eq!(world.cluster.revision, before);
}

#[test]
fn duplicate_host_name_is_rejected() {
    let mut world = World::new();
    world.add_host(1, MachineShape::with_cores(4).inventory());
    let mut other_host = host_facts(2);
    other_host.name = name("h1");
    let report = Box::new(full_report(MachineShape::with_cores(4).inventory()));
    let refused = world.apply_rejected(Body::ReportHost { facts: other_host, report });
    assert_eq!(refused, Rejection::HostNameTaken { name: name("h1"), owner: host_uid(1) });
}

#[test]
fn renamed_host_keeps_its_vms() {
    let (mut world, vm, host, _) = world_with_placed_vm();
    let mut renamed = host_facts(1);
    (renamed.name, renamed.address, renamed.boot_id) = (name("big"), "10.0.0.9:7443".into(), BootId("boot-2".into()));
    world.apply_ok(Body::ReportHost { facts: renamed, report: Box::new(delta_report()) });
    assert!(world.cluster.host_by_name(&name("h1")).is_none());
    let stored = world.cluster.host_by_name(&name("big")).unwrap();
    assert_eq!((stored.uid(), stored.address.as_str(), &stored.boot.0[..]), (host, "10.0.0.9:7443", "boot-2"));
    assert_eq!(world.current_assignment(vm).host, host);
    let mut second = host_facts(2);
    second.name = name("h1");
    world.apply_ok(Body::ReportHost {
        facts: second,
        report: Box::new(full_report(MachineShape::with_cores(4).inventory())),
    });
    let mut back = host_facts(1);
    back.name = name("h1");
    let refused = world.apply_rejected(Body::ReportHost { facts: back, report: Box::new(delta_report()) });
    assert_eq!(refused, Rejection::HostNameTaken { name: name("h1"), owner: host_uid(2) });
}

#[test]
fn reporting_host_becomes_alive() {
    let (mut world, _, host, _) = world_with_placed_vm();
    world.set_liveness(host, Liveness::Lost);
    world.now = world.now.plus(berth_model::Millis(100));
    world.apply_ok(report_host_command(1, delta_report()));
    let stored = &world.cluster.hosts[&host];
    assert_eq!((stored.liveness, stored.liveness_since), (Liveness::Alive, world.now));
}

#[test]
fn vm_report_needs_epoch_of_placement() {
    let (mut world, vm, _, epoch) = world_with_placed_vm();
    for other in [Epoch(epoch.0 - 1), epoch.next()] {
        world.apply_ok(report_host_command(1, vm_running_report(vm, other)));
        assert!(world.current_vm(vm).observed.is_none(), "epoch {other} of {epoch}");
    }
    world.apply_ok(report_host_command(1, vm_running_report(vm, epoch)));
    assert_eq!(world.current_vm(vm).observed, Some(observed(epoch, DomainState::Running)));
}

#[test]
fn report_about_vm_of_another_host_is_ignored() {
    let (mut world, vm, _, epoch) = world_with_placed_vm();
    world.add_host(2, MachineShape::with_cores(4).inventory());
    world.apply_ok(report_host_command(2, vm_running_report(vm, epoch)));
    assert!(world.current_vm(vm).observed.is_none());
    let waiting = world.add_vm(2, vm_spec(1, Bytes::mib(64)));
    world.apply_ok(report_host_command(2, vm_running_report(waiting, Epoch(0))));
    world.apply_ok(report_host_command(2, vm_running_report(vm_uid(9), epoch)));
    assert!(world.current_vm(waiting).observed.is_none());
}

#[test]
fn full_report_replaces_and_delta_adds() {
    let mut world = World::new();
    let inventory = || MachineShape::with_cores(4).inventory();
    world.add_host(1, inventory());
    let refused = ImageOnHost::Refused { reason: "it has a backing file".into() };
    let images = vec![(digest(1), None), (digest(2), Some(refused.clone()))];
    world.apply_ok(report_host_command(1, Report { images, ..delta_report() }));
    assert_eq!(world.cluster.hosts[&host_uid(1)].images, BTreeMap::from([(digest(2), refused)]));
    world.apply_ok(report_host_command(1, full_report(inventory())));
    let images: Vec<_> = world.cluster.hosts[&host_uid(1)].images.keys().copied().collect();
    assert_eq!(images, [digest(1)]);

    let orphan = Orphan::new(vm_uid(7), "default/old".into(), true);
    world.apply_ok(report_host_command(1, Report { orphans: Some(vec![orphan.clone()]), ..delta_report() }));
    world.apply_ok(report_host_command(1, delta_report()));
    assert_eq!(world.cluster.hosts[&host_uid(1)].orphans, [orphan]);
    world.apply_ok(report_host_command(1, Report { orphans: Some(Vec::new()), ..delta_report() }));
    assert!(world.cluster.hosts[&host_uid(1)].orphans.is_empty());
}

#[test]
fn images_per_host_are_limited() {
    let mut world = World::new();
    world.add_host(1, MachineShape::with_cores(4).inventory());
    let verified = ImageOnHost::Verified { virtual_size: IMAGE_SIZE };
    let numbered = |number: u32| {
        let mut bytes = [0; 32];
        bytes[..4].copy_from_slice(&number.to_be_bytes());
        berth_model::image::Sha256Digest(bytes)
    };
    for batch in 0..3 {
        let images = (batch * 5000..(batch + 1) * 5000).map(|at| (numbered(at), Some(verified.clone()))).collect();
        world.apply_ok(report_host_command(1, Report { images, ..delta_report() }));
    }
    let refused = ImageOnHost::Refused { reason: "it was altered".into() };
    world.apply_ok(report_host_command(
        1,
        Report { images: vec![(digest(1), Some(refused.clone()))], ..delta_report() },
    ));
    let images = &world.cluster.hosts[&host_uid(1)].images;
    assert_eq!((images.len(), &images[&digest(1)]), (10_000, &refused));
}

#[test]
fn condition_keeps_time_of_last_status_change() {
    let mut world = World::new();
    world.add_host(1, MachineShape::with_cores(4).inventory());
    let condition = |status, message: &str, since| Condition {
        kind: "Accelerated".into(),
        status,
        reason: "Probed".into(),
        message: message.into(),
        since: Timestamp::from_millis(since),
    };
    let mut report_condition = |reported: Condition| {
        world.apply_ok(report_host_command(1, Report { conditions: Some(vec![reported]), ..delta_report() }));
        world.cluster.hosts[&host_uid(1)].conditions.clone()
    };
    report_condition(condition(ConditionStatus::False, "a", 10));
    let again = report_condition(condition(ConditionStatus::False, "b", 20));
    assert_eq!(again, [condition(ConditionStatus::False, "b", 10)]);
    let other = report_condition(condition(ConditionStatus::True, "b", 30));
    assert_eq!(other, [condition(ConditionStatus::True, "b", 30)]);
}

#[test]
fn smaller_inventory_keeps_bookings() {
    let (mut world, vm, host, _) = world_with_placed_vm();
    let booked = world.cluster.bookings(host).unwrap().clone();
    let one_thread_less = {
        let mut inventory = MachineShape::with_cores(4).inventory();
        inventory.topology.threads.remove(0);
        inventory
    };
    world.apply_ok(report_host_command(1, full_report(one_thread_less)));
    assert_eq!(world.cluster.bookings(host), Some(&booked));
    let reason = booked.overbooked_reason(&world.cluster.hosts[&host].inventory).unwrap();
    assert_eq!(reason, format!("CPU thread 0 of VM {vm} is no longer usable"));
    world.apply_ok(report_host_command(
        1,
        full_report(MachineShape { reserved_cores: 1, ..MachineShape::with_cores(4) }.inventory()),
    ));
    assert!(booked.overbooked_reason(&world.cluster.hosts[&host].inventory).is_some(), "a larger reserve counts too");
    world.apply_ok(report_host_command(
        1,
        full_report(
            MachineShape { ordinary_memory_per_node: Bytes::mib(64), ..MachineShape::with_cores(4) }.inventory(),
        ),
    ));
    let reason = booked.overbooked_reason(&world.cluster.hosts[&host].inventory).unwrap();
    assert!(reason.ends_with("of memory without hugepages are booked, but the host has only 64MiB"), "{reason}");
}

#[test]
fn reported_threads_are_sorted_and_deduplicated() {
    let mut world = World::new();
    let mut inventory = MachineShape::with_cores(4).inventory();
    inventory.topology.threads.reverse();
    let twin = inventory.topology.threads[0];
    inventory.topology.threads.push(twin);
    let host = world.add_host(1, inventory);
    let topology = &world.cluster.hosts[&host].inventory.topology;
    assert_eq!(topology, &MachineShape::with_cores(4).inventory().topology);
    assert!(topology.thread(ThreadId(3)).is_some());
}
