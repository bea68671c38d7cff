//! Drained means that the machine can be switched off.

use berth_model::host::Host;
use berth_model::placement::{RuleStrength, TopologyKey, VmAffinity};
use berth_model::testing::vm_uid;
use berth_model::vm::VmPhase;
use berth_state::storage::SnapshotSource;
use berth_state::testing::drain::report_orphan_command;
use berth_state::testing::network::{app, set_app};
use berth_state::testing::report_condition_command;
use berth_state::testing::storage::create_snapshot;

use super::*;

fn stopped_vm_on_drained_host(hosts: u32) -> (Rig, VmUid) {
    let mut rig = Rig::with_hosts(hosts);
    let vm = rig.add_vm(1, 1, EvictionStrategy::Stop);
    rig.world.apply_ok(start_drain(1));
    rig.lead();
    rig.report_stopped(vm);
    rig.lead();
    assert!(rig.world.cluster.is_drained(host_uid(1)));
    (rig, vm)
}

/// Of a VM that must share its host with the VMs of the app `pair`.
pub(super) fn tied_spec() -> VmSpec {
    let mut spec = vm_spec(1, Bytes::mib(128));
    let (strength, topology_key) = (RuleStrength::Required, TopologyKey::Host);
    spec.rules.affinity.push(VmAffinity { anti: false, strength, topology_key, vms: app("pair") });
    spec
}

fn start(rig: &mut Rig, vm: VmUid) {
    rig.world.apply_ok(Body::StartVm { vm, expect: Precondition::default() });
    rig.report_stopped(vm);
    rig.lead();
}

#[test]
fn vm_that_is_started_on_a_drained_host_moves_first() {
    let (mut rig, vm) = stopped_vm_on_drained_host(2);
    start(&mut rig, vm);
    let status = derive_vm_status(&rig.world.cluster, rig.world.current_vm(vm));
    assert!(status.phase == VmPhase::Starting && status.message.contains("drained"), "{status:?}");
    rig.world.finish_jobs(true);
    rig.world.finish_evictions(1);
    rig.place_pending_vms();
    assert!(rig.host_of(vm) == 2 && !stays_down(rig.world.current_vm(vm)));
    assert!(rig.world.cluster.is_drained(host_uid(1)));
}

#[test]
fn start_without_another_host_ends_the_drain() {
    let (mut rig, vm) = stopped_vm_on_drained_host(1);
    start(&mut rig, vm);
    assert!(!stays_down(rig.world.current_vm(vm)));
    assert_eq!(rig.world.drain(1).state, DrainState::Cancelled);
}

#[test]
fn drain_waits_for_the_job_of_a_stopped_vm() {
    let (mut rig, vm) = stopped_vm_on_drained_host(2);
    rig.world.apply_ok(create_snapshot("copy", SnapshotSource::Vm(vm), None));
    rig.world.apply_ok(start_drain(1));
    rig.lead();
    assert!(rig.world.drain(1).waits_for.contains("create snapshot copy"), "{:?}", rig.world.drain(1));
    rig.world.finish_jobs(true);
    rig.lead();
    assert_eq!(rig.world.drain(1).state, DrainState::Done);
}

#[test]
fn drain_waits_for_an_orphan_that_runs() {
    let mut rig = Rig::with_hosts(2);
    rig.world.apply_ok(report_orphan_command(1, vm_uid(7), true));
    rig.world.apply_ok(start_drain(1));
    rig.lead();
    assert!(rig.world.drain(1).waits_for.starts_with("the orphan"), "{:?}", rig.world.drain(1));
    rig.world.apply_ok(report_orphan_command(1, vm_uid(7), false));
    rig.lead();
    assert_eq!(rig.world.drain(1).state, DrainState::Done);
}

#[test]
fn shutdown_migrates_vms_and_stops_none_for_good() {
    let mut rig = Rig::with_hosts(2);
    let [leaves, stays] = [(1, EvictionStrategy::Migrate), (2, EvictionStrategy::Stop)]
        .map(|(number, eviction)| rig.add_vm(number, 1, eviction));
    rig.world.apply_ok(report_condition_command(1, Host::LEAVING_CONDITION, None));
    rig.lead();
    rig.complete_migration(leaves);
    assert_eq!(rig.world.current_vm(stays).effective_run_strategy(), RunStrategy::Always);
    assert!(rig.world.cluster.hosts[&host_uid(1)].spec.cordoned);
    rig.world.apply_ok(report_condition_command(1, "AfterReboot", None));
    assert!(!rig.world.cluster.hosts[&host_uid(1)].spec.cordoned);
}

#[test]
fn later_cordon_does_not_revive_a_drain() {
    let mut rig = Rig::with_hosts(2);
    let vm = rig.add_vm(1, 1, EvictionStrategy::Migrate);
    rig.world.apply_ok(DrainCommand::EvictVm { vm }.into());
    rig.lead();
    rig.complete_migration(vm);
    assert_eq!(rig.world.drain(1).state, DrainState::Done);
    rig.cordon(1);
    assert_eq!(rig.world.cluster.drain_holding(host_uid(1)), None);
}

#[test]
fn vm_with_a_rule_follows_the_one_that_has_only_its_label() {
    let mut rig = Rig::with_hosts(3);
    let (follower, first) = (rig.world.add_running_vm(1, tied_spec(), 1), rig.add_vm(2, 1, EvictionStrategy::Migrate));
    for body in [set_app(follower, "pair"), set_app(first, "pair"), start_drain(1)] {
        rig.world.apply_ok(body);
    }
    rig.lead();
    for vm in [first, follower] {
        assert_eq!(rig.migrating_vms(), [vm]);
        rig.complete_migration(vm);
    }
    assert_eq!(rig.host_of(first), rig.host_of(follower));
}

#[test]
fn moved_vm_with_local_disk_runs_without_its_companion() {
    let mut rig = Rig::with_hosts(2);
    let mobility = VmMobility { eviction: EvictionStrategy::Restart, ..VmMobility::default() };
    let pair = [1, 2].map(|number| rig.world.add_running_vm(number, VmSpec { mobility, ..tied_spec() }, 1));
    for body in [set_app(pair[0], "pair"), set_app(pair[1], "pair"), start_drain(1)] {
        rig.world.apply_ok(body);
    }
    rig.lead();
    let first = pair.into_iter().find(|vm| rig.world.current_vm(*vm).power.off).unwrap();
    rig.report_stopped(first);
    rig.lead();
    rig.world.finish_jobs(true);
    let patch = Box::new(HostPatch { cordoned: Some(false), ..HostPatch::default() });
    rig.world.apply_ok(Body::UpdateHost { host: host_uid(1), patch, expect: Precondition::default() });
    rig.world.finish_evictions(1);
    rig.place_pending_vms();
    assert!(rig.host_of(first) == 2 && !rig.world.current_vm(first).power.off);
}
