//! Commands of operators about hosts: change them, confirm them dead, remove them.

use std::collections::BTreeSet;

use berth_model::host::{Liveness, Overcommit, OvercommitPercent};
use berth_model::placement::{Taint, TaintEffect};
use berth_model::session::{Report, VmReport};
use berth_model::testing::{MachineShape, full_report, name, vm_spec, vm_uid};
use berth_model::vm::{Performance, Resources, Tuning, VmSpec};
use berth_model::{Bytes, Epoch, HostUid, Incarnation, Stamp, VmUid};

use crate::cluster::UnfencedReason;
use crate::command::{Body, HostPatch, Precondition};
use crate::outcome::Rejection;
use crate::testing::{World, delete_vm_command, report_host_command};

fn update_host(host: HostUid, patch: HostPatch) -> Body {
    Body::UpdateHost { host, patch: Box::new(patch), expect: Precondition::default() }
}

fn confirm_dead(host: HostUid) -> Body {
    Body::ConfirmDead { host, expect: Precondition::default() }
}

fn remove_host(host: HostUid, never_returns: bool) -> Body {
    Body::RemoveHost { host, never_returns, expect: Precondition::default() }
}

fn vm_gone_report(vm: VmUid, epoch: Epoch) -> Report {
    let stamp = Stamp { incarnation: Incarnation::default(), epoch };
    Report { number: 2, vms: vec![(vm, VmReport::Gone(stamp))], ..Report::default() }
}

/// Two hosts, and a VM on the first one, which sends no heartbeats.
fn world_with_lost_host() -> (World, VmUid, HostUid, HostUid, Epoch) {
    let mut world = World::new();
    let first = world.add_host(1, MachineShape::with_cores(4).inventory());
    let second = world.add_host(2, MachineShape::with_cores(4).inventory());
    let vm = world.add_vm(1, vm_spec(2, Bytes::mib(64)));
    let epoch = world.assign(vm, first, [0, 1], 0);
    world.set_liveness(first, Liveness::Lost);
    (world, vm, first, second, epoch)
}

#[test]
fn host_patch_changes_only_given_fields() {
    let mut world = World::new();
    let host = world.add_host(1, MachineShape::with_cores(4).inventory());
    let taint = |value: &str| Taint { key: "gpu".into(), value: value.into(), effect: TaintEffect::NoSchedule };
    let overcommit = Overcommit { cpu_percent: OvercommitPercent(300), memory_percent: OvercommitPercent(100) };
    world.apply_ok(update_host(
        host,
        HostPatch {
            set_labels: [("disk".to_owned(), "ssd".to_owned())].into(),
            zone: Some(Some(name("a"))),
            rack: Some(Some(name("r1"))),
            groups: Some([name("fast")].into()),
            set_taints: vec![taint("a100")],
            overcommit: Some(overcommit),
            ..HostPatch::default()
        },
    ));
    world.apply_ok(update_host(host, HostPatch { cordoned: Some(true), rack: Some(None), ..HostPatch::default() }));
    world.apply_ok(update_host(host, HostPatch { set_taints: vec![taint("h100")], ..HostPatch::default() }));
    let updated = &world.cluster.hosts[&host];
    assert_eq!(updated.meta.labels["disk"], "ssd");
    assert_eq!(
        (updated.spec.zone.clone(), updated.spec.rack.clone(), updated.spec.cordoned),
        (Some(name("a")), None, true)
    );
    assert_eq!(updated.spec.taints, BTreeSet::from([taint("h100")]), "a taint of the same key and effect is replaced");
    assert_eq!(updated.spec.overcommit, overcommit);
    let gone = HostPatch { remove_taints: vec![("gpu".into(), None)], ..HostPatch::default() };
    world.apply_ok(update_host(host, gone.clone()));
    assert!(world.cluster.hosts[&host].spec.taints.is_empty());
    let before = world.cluster.revision;
    world.apply_ok(update_host(host, gone));
    assert_eq!(world.cluster.revision, before, "a patch that changes nothing draws no revision");
}

#[test]
fn alive_host_cannot_be_confirmed_dead_or_removed() {
    let (mut world, _, _, second, _) = world_with_lost_host();
    assert!(matches!(world.apply_rejected(confirm_dead(second)), Rejection::HostAlive { .. }));
    assert!(matches!(world.apply_rejected(remove_host(second, true)), Rejection::HostAlive { .. }));
}

#[test]
fn vms_of_dead_host_get_a_higher_epoch() {
    let (mut world, vm, first, second, epoch) = world_with_lost_host();
    world.apply_ok(confirm_dead(first));
    assert_eq!(world.cluster.waiting_vms().map(|vm| vm.uid()).collect::<Vec<_>>(), [vm]);
    assert!(world.cluster.bookings(first).is_none());
    assert!(world.cluster.occupied_resources(first).thread_owner(berth_model::host::ThreadId(0)).is_some());
    assert!(world.assign(vm, second, [0, 1], 0) > epoch);
}

#[test]
fn returning_dead_host_holds_resources_until_reported_gone() {
    let (mut world, vm, first, second, epoch) = world_with_lost_host();
    world.apply_ok(confirm_dead(first));
    world.apply_ok(report_host_command(1, full_report(MachineShape::with_cores(4).inventory())));
    assert!(matches!(world.cluster.unfenced_reason(vm), Some(UnfencedReason::Evicted(_))));
    let elsewhere = world.resources_on_host(vm, second, [0, 1], 0);
    let refused = world.apply_rejected(world.assign_command(vm, second, elsewhere));
    assert!(matches!(refused, Rejection::PlacementBlockedByHost { .. }), "{refused}");
    let other = world.add_vm(2, vm_spec(1, Bytes::mib(64)));
    let first_threads = world.resources_on_host(other, first, [0], 0);
    assert!(matches!(
        world.apply_rejected(world.assign_command(other, first, first_threads)),
        Rejection::DoesNotFit(_)
    ));
    // The end of another placement does not count.
    world.apply_ok(report_host_command(1, vm_gone_report(vm, Epoch(epoch.0 + 1))));
    assert!(world.cluster.unfenced_reason(vm).is_some());
    world.apply_ok(report_host_command(1, vm_gone_report(vm, epoch)));
    assert!(world.cluster.unfenced_reason(vm).is_none() && world.cluster.hosts[&first].evictions.is_empty());
    world.assign(vm, first, [0, 1], 0);
}

#[test]
fn evicted_vm_is_not_placed_on_the_same_host() {
    let (mut world, vm, first, _, _) = world_with_lost_host();
    world.apply_ok(confirm_dead(first));
    assert!(world.cluster.has_unconfirmed_eviction(first, vm));
    let on_first = world.resources_on_host(vm, first, [2, 3], 0);
    assert!(matches!(
        world.apply_rejected(world.assign_command(vm, first, on_first)),
        Rejection::PlacementBlockedByHost { .. }
    ));
}

#[test]
fn deleting_vm_on_dead_host_is_removed_with_its_disk() {
    let (mut world, vm, first, _, _) = world_with_lost_host();
    world.apply_ok(delete_vm_command(vm));
    world.apply_ok(confirm_dead(first));
    assert!(!world.cluster.vms.contains_key(&vm));
    let evictions = &world.cluster.hosts[&first].evictions;
    assert_eq!(evictions.iter().map(|evictions| (evictions.vm, evictions.with_disk)).collect::<Vec<_>>(), [(vm, true)]);
}

#[test]
fn later_deletion_removes_disk_on_dead_host() {
    let (mut world, vm, first, second, _) = world_with_lost_host();
    world.apply_ok(confirm_dead(first));
    let kept = |world: &World| {
        world.cluster.hosts[&first].evictions.iter().map(|eviction| eviction.with_disk).collect::<Vec<_>>()
    };
    assert_eq!(kept(&world), [false], "its data may still be needed");
    world.assign(vm, second, [0, 1], 0);
    world.apply_ok(delete_vm_command(vm));
    assert_eq!(kept(&world), [true]);
}

#[test]
fn used_host_is_removed_only_if_it_never_returns() {
    let (mut world, vm, first, _, _) = world_with_lost_host();
    assert!(
        matches!(world.apply_rejected(remove_host(first, true)), Rejection::HostInUse { .. }),
        "VMs are placed there"
    );
    world.apply_ok(confirm_dead(first));
    assert!(matches!(world.apply_rejected(remove_host(first, false)), Rejection::HostInUse { .. }));
    world.apply_ok(remove_host(first, true));
    assert!(!world.cluster.hosts.contains_key(&first) && world.cluster.unfenced_reason(vm).is_none());
}

#[test]
fn confirm_dead_is_idempotent() {
    let (mut world, _, first, _, _) = world_with_lost_host();
    let revision = world.apply_ok(confirm_dead(first));
    assert_eq!(world.apply_ok(confirm_dead(first)), revision);
}

#[test]
fn placed_vm_accepts_only_rule_changes() {
    let (mut world, vm, _, _, _) = world_with_lost_host();
    let spec = |world: &World, vm| world.current_vm(vm).spec.clone();
    let set = |vm, spec| Body::SetSpec { vm, spec: Box::new(spec), expect: Precondition::default() };
    let larger = VmSpec { cpus: 3, ..spec(&world, vm) };
    assert!(matches!(world.apply_rejected(set(vm, larger)), Rejection::NotChangeableWhilePlaced { .. }));
    let mut with_rules = spec(&world, vm);
    with_rules.rules.priority = 7;
    world.apply_ok(set(vm, with_rules));
    let waiting = world.add_vm(2, vm_spec(1, Bytes::mib(64)));
    let generation = world.current_vm(waiting).meta.generation;
    world.apply_ok(set(waiting, VmSpec { cpus: 3, ..spec(&world, waiting) }));
    assert!(world.current_vm(waiting).meta.generation > generation);
}

#[test]
fn shared_cpus_respect_overcommit_ratio() {
    let mut world = World::new();
    let host = world.add_host(1, MachineShape { hugepages_per_node: 4096, ..MachineShape::with_cores(4) }.inventory());
    let tuned = |performance| VmSpec { performance, tuning: Tuning::of(performance), ..vm_spec(4, Bytes::mib(64)) };
    let shared = |world: &World, vm: VmUid| {
        let spec = &world.current_vm(vm).spec;
        let ratios = world.cluster.hosts[&host].spec.overcommit;
        let page = spec.page_size();
        let mut resources = world.resources_on_host(vm, host, [], 0);
        resources.shared_cpu = spec.booked_shared_cpu(ratios);
        resources.memory[0].count = page.pages_for(spec.booked_memory(ratios));
        resources
    };
    // The ratio is 4 to 1, and three of four threads are left: so three VMs with four CPUs fit.
    let pinned = world.add_vm(1, vm_spec(1, Bytes::mib(64)));
    world.assign(pinned, host, [3], 0);
    for number in 2..=4 {
        let vm = world.add_vm(number, tuned(Performance::Density));
        let resources = shared(&world, vm);
        assert_eq!(resources.shared_cpu, 1000);
        world.apply_ok(world.assign_command(vm, host, resources));
    }
    let more = world.add_vm(5, tuned(Performance::Density));
    let resources = shared(&world, more);
    assert!(matches!(world.apply_rejected(world.assign_command(more, host, resources)), Rejection::DoesNotFit(_)));
    let large_vm = world.add_vm(6, vm_spec(1, Bytes::mib(64)));
    let resources = world.resources_on_host(large_vm, host, [2], 0);
    assert!(matches!(world.apply_rejected(world.assign_command(large_vm, host, resources)), Rejection::DoesNotFit(_)));
    // The share must match the ratio of the host.
    let wrong = Resources { shared_cpu: 1, ..shared(&world, more) };
    assert_eq!(world.apply_rejected(world.assign_command(more, host, wrong)), Rejection::PlanOutdated);
    assert_eq!(vm_uid(5), more);
}
