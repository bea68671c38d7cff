//! What operators are told about failover: forecasts, events and metrics, and the admission of their requests.

use berth_model::failover::{
    Bmc, BmcReading, FailoverMode, FailoverSettings, FenceDelay, FenceProof, KeeperStatus, Protection,
};
use berth_model::host::Liveness;
use berth_model::testing::{host_uid, name, vm_spec};
use berth_model::{Bytes, Millis, Name, VmUid};
use berth_state::failover::FailoverCommand;
use berth_state::history::vm_changes;
use berth_state::testing::World;
use berth_state::{Body, Precondition, Rejection};

use super::forecast::{next_host, stranded_vms};
use super::hosts::{is_machine_off, may_be_armed, open_bmc};
use crate::admit::{self, CreateSecret, HostTarget, SetBmc, Target, UpdateFailover};
use crate::drain::Voter;
use crate::events::{list_events, list_host_events};
use crate::metrics::{FailoverMetrics, KeeperCounts};
use crate::network::ip_of;
use crate::testing::ReversingSeal;

/// Host 1 has a protected VM, and its keeper is armed.
fn armed_world() -> (World, VmUid) {
    let mut world = World::with_failover();
    let vm = world.add_protected_vm(1, Protection::On, "nfs", 1);
    world.arm(1);
    (world, vm)
}

fn stranded(world: &World, voters: &[Voter]) -> Vec<String> {
    let stranded = stranded_vms(&world.cluster, voters, world.now);
    stranded.iter().map(|(vm, stranding)| format!("{}: {stranding}", vm.meta.name)).collect()
}

fn free_thread_count(world: &World, host: u128) -> u32 {
    let host = &world.cluster.hosts[&host_uid(host)];
    let details = crate::capacity::host_details(&world.cluster, [host]);
    let threads = details[0].capacity.nodes.iter().flat_map(|node| &node.threads);
    threads.filter(|(_, used)| *used == crate::capacity::ThreadUse::Free).count().try_into().unwrap()
}

fn cordon(world: &mut World, host: &str) {
    let request = admit::UpdateHost { cordoned: Some(true), ..admit::UpdateHost::default() };
    world.apply_ok(admit::update_host(&world.cluster, &host_named(host), &request).unwrap());
}

fn host_named(name: &str) -> HostTarget {
    HostTarget { name: name.into(), ..HostTarget::default() }
}

#[test]
fn vms_that_stay_behind_take_no_room() {
    let (mut world, vm) = armed_world();
    cordon(&mut world, "h3");
    // It would fill host 2, and would be placed first because it is larger.
    let threads = free_thread_count(&world, 1);
    world.add_running_vm(2, vm_spec(threads, Bytes::mib(128)), 1);
    world.add_running_vm(3, vm_spec(1, Bytes::mib(128)), 2);
    assert_eq!(next_host(&world.cluster, world.current_vm(vm), &[], world.now).unwrap(), host_uid(2));
    assert_eq!(stranded(&world, &[]), [""; 0]);
    cordon(&mut world, "h2");
    assert_eq!(
        stranded(&world, &[]),
        ["vm-1: no other host has enough free capacity, reaches its pools and meets its rules"]
    );
}

#[test]
fn vm_has_no_place_while_the_other_hosts_are_cordoned() {
    let ((mut world, vm), mut index) = (armed_world(), berth_planner::PlannerIndex::default());
    assert_eq!(super::forecast::vms_with_place(&world.cluster, &mut index, host_uid(1), |_| true), [vm]);
    cordon(&mut world, "h2");
    cordon(&mut world, "h3");
    assert_eq!(super::forecast::vms_with_place(&world.cluster, &mut index, host_uid(1), |_| true), []);
}

#[test]
fn given_up_vm_is_not_released_while_it_runs() {
    let (mut world, vm) = armed_world();
    let to =
        world.current_vm(vm).assignment.as_ref().map(|assignment| berth_model::vm::Hold::LostPool(assignment.epoch));
    let give_up = || FailoverCommand::SetHold { vm, from: None, to }.into();
    assert_eq!(world.apply_rejected(give_up()), Rejection::PlanOutdated);
    let mut settings = world.cluster.failover_settings();
    settings.outages.pool_wait = Some(Millis::seconds(60));
    world.apply_ok(FailoverCommand::Configure { settings, expect: berth_state::Precondition::default() }.into());
    world.apply_ok(give_up());
    assert!(world.current_vm(vm).ordered_power().forced);
    assert_eq!(world.apply_rejected(FailoverCommand::ReleaseVm { vm }.into()), Rejection::PlanOutdated);
}

#[test]
fn vm_that_has_not_come_back_is_listed() {
    let (mut world, _) = armed_world();
    let fence = world.begin_fence(1, FenceProof::Lease);
    world.apply_ok(fence);
    assert_eq!(stranded(&world, &[]), ["vm-1: it is down now: waits to be placed"]);
    assert_eq!(FailoverMetrics::of(&world.cluster).unrecoverable_vms, 1);
}

#[test]
fn host_that_dies_during_a_shutdown_needs_its_operator() {
    let (mut world, _) = armed_world();
    world.apply_ok(FailoverCommand::BeginShutdown { within: Millis::seconds(60), is_for_guests_only: true }.into());
    world.apply_ok(FailoverCommand::UpdateGuard { host: host_uid(1) }.into());
    world.set_liveness(host_uid(1), Liveness::Lost);
    world.apply_ok(FailoverCommand::EndShutdown { since: None }.into());
    world.apply_ok(FailoverCommand::UpdateGuard { host: host_uid(1) }.into());
    let said = stranded(&world, &[]).concat();
    assert!(said.ends_with("run 'berth host confirm-dead h1'"), "{said}");
}

#[test]
fn disposable_disk_does_not_bind_its_vm() {
    let mut world = World::with_failover();
    let vm = world.add_protected_vm(1, Protection::Disposable, "fast", 1);
    world.arm(1);
    assert_eq!(next_host(&world.cluster, world.current_vm(vm), &[], world.now).unwrap(), host_uid(2));
}

#[test]
fn vm_on_a_controller_needs_a_majority_without_it() {
    let (world, _) = armed_world();
    let voter = |number: u128| Voter {
        name: format!("c{number}"),
        ips: ip_of(&world.cluster.hosts[&host_uid(number)].address).into_iter().collect(),
        is_reachable: true,
    };
    assert_eq!(stranded(&world, &[voter(1), voter(2), voter(3)]), [""; 0]);
    assert_eq!(stranded(&world, &[voter(2)]), [""; 0]);
    let expected = "vm-1: the machine of its host is a controller, without which the others have no majority";
    assert_eq!(stranded(&world, &[voter(1), voter(2)]), [expected]);
}

#[test]
fn limit_of_fences_strands_the_vms_of_other_hosts() {
    let (mut world, _) = armed_world();
    world.add_protected_vm(2, Protection::On, "nfs", 2);
    world.arm(2);
    world.begin_fence(1, FenceProof::Lease);
    let expected = "vm-2: the cluster has reached its limit of 1 fenced host within 5 minutes";
    assert_eq!(stranded(&world, &[]), [expected]);
}

#[test]
fn keeper_counts_as_armed_until_it_reports_otherwise() {
    let (mut world, _) = armed_world();
    let is_armed = |world: &World| may_be_armed(&world.cluster, &world.cluster.hosts[&host_uid(1)]);
    let mut fenced = world.clone();
    let complete = fenced.begin_fence(1, FenceProof::Lease);
    assert!(is_armed(&fenced));
    fenced.apply_ok(complete);
    assert!(!is_armed(&fenced));

    world.apply_ok(admit::suspend_failover(Millis::seconds(60)).unwrap());
    world.apply_ok(FailoverCommand::UpdateGuard { host: host_uid(1) }.into());
    assert!(is_armed(&world));
    world.report_keeper(1, KeeperStatus::Idle);
    assert!(!is_armed(&world));
}

#[test]
fn fences_produce_events_of_host_and_vm() {
    let (mut world, vm) = armed_world();
    world.begin_fence(1, FenceProof::Lease);
    world.report_running(1, vm);
    world.set_liveness(host_uid(1), Liveness::Alive);
    world.arm(1);
    let complete = world.begin_fence(1, FenceProof::Lease);
    world.apply_ok(complete);
    world.assign(vm, host_uid(2), world.free_threads(vm, host_uid(2)), 0);
    world.finish_evictions(1);

    let (events, has_older) = list_host_events(&world.cluster, &name("h1"), 100).unwrap();
    let reasons = events.iter().rev().map(|event| event.reason.as_str());
    let of_fences: Vec<_> = reasons.filter(|reason| reason.starts_with("Fence")).collect();
    assert_eq!(of_fences, ["FenceBegun", "FenceCancelled", "FenceBegun", "Fenced", "FenceEnded"]);
    assert!(!has_older);
    let (newest, has_older) = list_host_events(&world.cluster, &name("h1"), 1).unwrap();
    assert!(has_older && !newest.is_empty() && events.starts_with(&newest));

    let (changes, _) = vm_changes(&world.cluster, &Name::default_project(), &name("vm-1"), 100).unwrap();
    let events = list_events(&world.cluster, &changes, false);
    let reasons: Vec<_> = events.iter().take(4).map(|event| event.reason.as_str()).collect();
    assert_eq!(reasons, ["FailedOver", "Placed", "HostFenced", "LostBerth"]);
    assert_eq!(events[0].message, "from host h1 to host h2");
}

#[test]
fn metrics_count_vms_keepers_and_fences() {
    let (mut world, _) = armed_world();
    world.add_protected_vm(2, Protection::On, "nfs", 2);
    world.add_protected_vm(3, Protection::Off, "nfs", 2);
    world.begin_fence(1, FenceProof::Lease);
    world.apply_ok(FailoverCommand::NoteDelay { host: host_uid(1), delay: FenceDelay::NoWitness }.into());
    let expected = FailoverMetrics {
        is_enabled: true,
        protected_vms: 2,
        unrecoverable_vms: 1,
        keepers: KeeperCounts { idle: 2, armed: 1, ..KeeperCounts::default() },
        open_fences: 1,
        hosts_without_witness: 1,
        ..FailoverMetrics::default()
    };
    assert_eq!(FailoverMetrics::of(&world.cluster), expected);
    world.apply_ok(admit::suspend_failover(Millis::seconds(60)).unwrap());
    assert_eq!(
        FailoverMetrics::of(&world.cluster),
        FailoverMetrics { is_suspended: true, unrecoverable_vms: 2, ..expected }
    );
}

#[test]
fn update_of_settings_undoes_no_other_change() {
    let mut world = World::new();
    let admitted = |world: &World, request| admit::update_failover(&world.cluster, &Target::default(), request);
    assert_eq!(admitted(&world, UpdateFailover::default()).unwrap_err().code, "BE-1012");
    let (mode, lease) = (FailoverMode::Bmc, Millis::seconds(20));
    let shorten = UpdateFailover { lease: Some(lease), max_fenced: Some(0), ..UpdateFailover::default() };
    let outdated = admitted(&world, shorten).unwrap();
    let enable = UpdateFailover { mode: Some(mode), max_fenced: Some(2), ..UpdateFailover::default() };
    world.apply_ok(admitted(&world, enable).unwrap());
    assert!(matches!(world.apply_rejected(outdated), Rejection::RevisionMismatch { .. }));
    world.apply_ok(admitted(&world, shorten).unwrap());
    assert_eq!(world.cluster.failover_settings(), FailoverSettings { mode, lease, ..FailoverSettings::default() });
}

#[test]
fn bmc_needs_a_secret_and_valid_settings() {
    let mut world = World::with_failover();
    let request = SetBmc { url: "https://bmc.example".into(), secret: "bmc".into(), fingerprint: "AB:0C".into() };
    let admitted = |world: &World, request: &SetBmc, check: fn(&Bmc) -> Result<(), String>| -> Result<Body, _> {
        admit::set_bmc(&world.cluster, &host_named("h1"), request, check).map_err(|error| error.code)
    };
    let opened = |world: &World| open_bmc(&world.cluster, &world.cluster.hosts[&host_uid(1)], &ReversingSeal);
    assert_eq!(admitted(&world, &request, |_| Ok(())), Err("BE-2002"));
    assert_eq!(admitted(&world, &SetBmc { secret: String::new(), ..request.clone() }, |_| Ok(())), Err("BE-1012"));
    let secret = CreateSecret { name: "bmc".into(), data: b"user:password".into(), ..CreateSecret::default() };
    world.apply_ok(admit::create_secret(&world.cluster, &secret, 7, &ReversingSeal).unwrap());
    assert_eq!(admitted(&world, &request, |_| Err("its URL is wrong".into())), Err("BE-1007"));
    world.apply_ok(admitted(&world, &request, |_| Ok(())).unwrap());
    assert_eq!(opened(&world).unwrap().bmc.fingerprint.unwrap(), "ab0c");

    let remove = admit::remove_bmc(&world.cluster, &host_named("h1")).unwrap();
    assert_eq!(
        remove,
        FailoverCommand::SetBmc { host: host_uid(1), bmc: None, expect: Precondition::default() }.into()
    );
    world.apply_ok(remove);
    assert_eq!(opened(&world).unwrap_err().code, "BE-2085");
}

#[test]
fn power_of_another_machine_is_not_used() {
    let world = World::with_failover();
    let is_off = |reading| is_machine_off(&world.cluster.hosts[&host_uid(1)], reading).map_err(|error| error.code);
    let reading = |uuid: &str| Ok(BmcReading { machine_uuids: vec![uuid.into()], is_off: true });
    assert_eq!(is_off(reading("machine-1")), Ok(true));
    assert_eq!(is_off(reading("machine-2")), Err("BE-2086"));
    assert_eq!(is_off(Err("it does not answer".into())), Err("BE-5070"));
}
