//! Tests of the status for every state of a VM and its host.

use berth_model::host::{Host, Liveness};
use berth_model::session::{Report, VmReport};
use berth_model::testing::{MachineShape, full_report, host_uid, name, observed, vm_spec};
use berth_model::vm::{Accelerator, DomainState, Observed, RunEnd, RunStrategy, StopReason, VmPhase, VmStatus};
use berth_model::{Bytes, Condition, ConditionStatus, Epoch, HostUid, Timestamp, VmUid};
use berth_state::testing::{World, delete_vm_command, report_condition_command, report_host_command};
use berth_state::{Body, Precondition};

use super::{derive_vm_status, host_conditions};

fn world_with_placed_vm() -> (World, VmUid, HostUid, Epoch) {
    let mut world = World::new();
    let host = world.add_host(1, MachineShape::with_cores(8).inventory());
    let vm = world.add_vm(1, vm_spec(2, Bytes::mib(128)));
    let epoch = world.assign(vm, host, [0, 1], 0);
    (world, vm, host, epoch)
}

fn report_observed(world: &mut World, vm: VmUid, observation: Observed) {
    world.apply_ok(report_host_command(
        1,
        Report { number: 2, vms: vec![(vm, VmReport::Seen(observation))], ..Report::default() },
    ));
}

fn status(world: &World, vm: VmUid) -> VmStatus {
    derive_vm_status(&world.cluster, world.current_vm(vm))
}

fn condition(status: &VmStatus, kind: &str) -> Option<Condition> {
    status.conditions.iter().find(|condition| condition.kind == kind).cloned()
}

fn phase_and_message(world: &World, vm: VmUid) -> (VmPhase, String) {
    let status = status(world, vm);
    let ready = condition(&status, "Ready").unwrap();
    let expected = match status.phase {
        VmPhase::Running => ConditionStatus::True,
        VmPhase::Unknown => ConditionStatus::Unknown,
        _ => ConditionStatus::False,
    };
    assert_eq!((ready.status, ready.reason), (expected, status.phase.to_string()));
    assert!(status.conditions.is_sorted_by_key(|condition| condition.kind.clone()));
    (status.phase, status.message)
}

#[test]
fn domain_states_map_to_phases() {
    use DomainState::{Panicked, Paused, Running, Starting, Stopped, Stopping};
    let table = [
        (Starting, VmPhase::Starting, "", VmPhase::Starting),
        (Running, VmPhase::Running, "", VmPhase::Stopping),
        (
            Paused,
            VmPhase::Paused,
            "the VM is paused; unless this was requested, QEMU paused it after a disk error, such as a full disk: \
             remove the cause, then run 'berth vm resume'",
            VmPhase::Paused,
        ),
        (Panicked, VmPhase::Failing, "its guest's kernel panicked; it is restarted after a delay", VmPhase::Stopped),
        (Stopping, VmPhase::Stopping, "", VmPhase::Stopping),
        (Stopped(StopReason::NeverStarted), VmPhase::Starting, "", VmPhase::Stopped),
        (
            Stopped(StopReason::GuestShutdown),
            VmPhase::Failing,
            "its guest shut itself down; it is restarted",
            VmPhase::Stopped,
        ),
        (Stopped(StopReason::Asked), VmPhase::Starting, "", VmPhase::Stopped),
        (
            Stopped(StopReason::Crashed),
            VmPhase::Failing,
            "its QEMU process ended or was killed; it is restarted after a delay",
            VmPhase::Stopped,
        ),
        (
            Stopped(StopReason::StartFailed),
            VmPhase::Failing,
            "it could not be started; the start is retried after a delay",
            VmPhase::Stopped,
        ),
        (
            Stopped(StopReason::Unknown),
            VmPhase::Failing,
            "it stopped for an unknown reason, such as a power failure; it is restarted",
            VmPhase::Stopped,
        ),
    ];
    for (state, running, message, halted) in table {
        let (mut world, vm, _, epoch) = world_with_placed_vm();
        report_observed(&mut world, vm, observed(epoch, state));
        assert_eq!(phase_and_message(&world, vm), (running, message.to_owned()), "{state:?}");
        world.apply_ok(Body::SetRun { vm, run: RunStrategy::Halted, expect: Precondition::default() });
        assert_eq!(phase_and_message(&world, vm).0, halted, "{state:?}, halted");
    }
}

#[test]
fn pending_vm_shows_reasons_then_becomes_assigned() {
    let mut world = World::new();
    let vm = world.add_vm(1, vm_spec(2, Bytes::mib(128)));
    assert_eq!(phase_and_message(&world, vm), (VmPhase::Pending, "waits to be placed".into()));
    let waits = condition(&status(&world, vm), "Placed").unwrap();
    assert_eq!((waits.status, &waits.reason[..]), (ConditionStatus::False, "Waiting"));

    let note = |hosts, refusals: &[(&str, &str)]| Body::NoteUnplaced {
        vm,
        checked_host_count: hosts,
        refusals: refusals.iter().map(|(host, reason)| (name(host), (*reason).to_owned())).collect(),
    };
    world.apply_ok(note(0, &[]));
    assert_eq!(phase_and_message(&world, vm).1, "the cluster has no hosts yet");
    world.apply_ok(note(5, &[("h1", "is cordoned"), ("h2", "a"), ("h3", "b"), ("h4", "c"), ("h5", "d")]));
    let message = "none of 5 hosts fits: h1 is cordoned; h2 a; h3 b; and 2 more";
    assert_eq!(phase_and_message(&world, vm).1, message);
    let waits = condition(&status(&world, vm), "Placed").unwrap();
    assert_eq!((&waits.reason[..], &waits.message[..]), ("NoHostFits", message));

    let host = world.add_host(1, MachineShape::with_cores(8).inventory());
    world.assign(vm, host, [0, 1], 0);
    assert_eq!(phase_and_message(&world, vm), (VmPhase::Assigned, String::new()));
    let placed = status(&world, vm);
    assert_eq!(placed.host, Some((host, name("h1"))));
    assert_eq!(condition(&placed, "Placed").unwrap().status, ConditionStatus::True);
}

#[test]
fn vm_on_silent_host_is_unknown() {
    let (mut world, vm, host, epoch) = world_with_placed_vm();
    report_observed(&mut world, vm, observed(epoch, DomainState::Running));
    for liveness in [Liveness::Suspect, Liveness::Lost] {
        world.set_liveness(host, liveness);
        let (phase, message) = phase_and_message(&world, vm);
        assert_eq!(phase, VmPhase::Unknown);
        let expected = format!(
            "host h1 has been {liveness} since {}; the VM may still run, so it is not started elsewhere until an \
             operator confirms that the host is dead; changes take effect when the host is alive again",
            world.cluster.hosts[&host].liveness_since
        );
        assert_eq!(message, expected);
    }
    world.apply_ok(delete_vm_command(vm));
    let message = "host h1 is Lost; the VM is removed when the host is alive again";
    assert_eq!(phase_and_message(&world, vm), (VmPhase::Deleting, message.into()));
    world.set_liveness(host, Liveness::Alive);
    assert_eq!(phase_and_message(&world, vm), (VmPhase::Deleting, String::new()));
}

#[test]
fn pending_restart_and_errors_are_shown() {
    let (mut world, vm, _, epoch) = world_with_placed_vm();
    report_observed(&mut world, vm, observed(epoch, DomainState::Running));
    world.apply_ok(Body::RestartVm { vm, force: false, expect: Precondition::default() });
    assert_eq!(phase_and_message(&world, vm), (VmPhase::Stopping, "a restart was requested".into()));
    report_observed(&mut world, vm, Observed { restart_count: 1, ..observed(epoch, DomainState::Running) });
    assert_eq!(phase_and_message(&world, vm), (VmPhase::Running, String::new()));

    let trouble = Some(("NoSpace".into(), "the disk is full".into()));
    let crashed = Observed {
        failures: 3,
        trouble: trouble.clone(),
        ..observed(epoch, DomainState::Stopped(StopReason::Crashed))
    };
    report_observed(&mut world, vm, crashed);
    let message = "its QEMU process ended or was killed; it is restarted after a delay (3 failures in a row): the disk is full [BE-6006]";
    assert_eq!(phase_and_message(&world, vm), (VmPhase::Failing, message.into()));
    let never = observed(epoch, DomainState::Stopped(StopReason::NeverStarted));
    report_observed(&mut world, vm, Observed { trouble, ..never.clone() });
    assert_eq!(phase_and_message(&world, vm), (VmPhase::Failing, "the disk is full [BE-6006]".into()));
    for reason in ["AwaitsPermission", "ImagesUnknown", "ImageMissing", "StorageJob"] {
        let trouble = Some((reason.into(), "it waits".into()));
        report_observed(&mut world, vm, Observed { trouble, ..never.clone() });
        assert_eq!(phase_and_message(&world, vm), (VmPhase::Starting, "it waits".into()), "{reason}");
    }
    let trouble = Some(("PoweredOff".into(), "its guest did not shut down".into()));
    report_observed(&mut world, vm, Observed { trouble, ..observed(epoch, DomainState::Stopped(StopReason::Asked)) });
    assert_eq!(phase_and_message(&world, vm), (VmPhase::Starting, String::new()));
    report_observed(&mut world, vm, Observed { failures: 1, ..never });
    assert_eq!(phase_and_message(&world, vm), (VmPhase::Failing, "it has not started yet".into()));
}

#[test]
fn software_emulation_and_degradation_are_shown() {
    let (mut world, vm, _, epoch) = world_with_placed_vm();
    report_observed(&mut world, vm, observed(epoch, DomainState::Running));
    let kvm = status(&world, vm);
    assert_eq!(condition(&kvm, "Accelerated").unwrap().status, ConditionStatus::True);
    assert_eq!(condition(&kvm, "Degraded"), None);

    let mut inventory = MachineShape::with_cores(8).inventory();
    inventory.accelerator.failed_step = Some("long mode".into());
    world.apply_ok(report_host_command(1, Report { number: 2, inventory: Some(inventory), ..Report::default() }));
    let slow = Observed {
        accelerator: Some(Accelerator::Tcg),
        degraded: vec!["one".into(), "two".into()],
        ..observed(epoch, DomainState::Running)
    };
    report_observed(&mut world, vm, slow);
    let tcg = status(&world, vm);
    let accelerated = condition(&tcg, "Accelerated").unwrap();
    assert_eq!(accelerated.status, ConditionStatus::False);
    assert_eq!(
        accelerated.message,
        "runs under software emulation (TCG), many times slower than KVM: the host's KVM failed the preflight at step long mode"
    );
    assert_eq!(condition(&tcg, "Degraded").unwrap().message, "one; two");
}

#[test]
fn status_is_the_same_after_snapshot_restore() {
    let (mut world, vm, host, epoch) = world_with_placed_vm();
    report_observed(&mut world, vm, observed(epoch, DomainState::Running));
    world.set_liveness(host, Liveness::Suspect);
    let bytes = berth_state::record::encode_snapshot(&world.cluster).unwrap();
    let restored = berth_state::record::decode_snapshot(&bytes).unwrap();
    assert_eq!(derive_vm_status(&restored, &restored.vms[&vm]), status(&world, vm));
}

#[test]
fn host_conditions_show_liveness_and_overbooking() {
    let (mut world, _, host, _) = world_with_placed_vm();
    let conditions = |world: &World| host_conditions(&world.cluster, &world.cluster.hosts[&host_uid(1)]);
    let ready = conditions(&world);
    assert_eq!((ready.len(), ready[0].status, &ready[0].reason[..]), (1, ConditionStatus::True, "Alive"));
    world.apply_ok(report_host_command(
        1,
        full_report(MachineShape { hugepages_per_node: 10, ..MachineShape::with_cores(8) }.inventory()),
    ));
    world.set_liveness(host, Liveness::Lost);
    let [overbooked, ready] = &conditions(&world)[..] else { panic!("expected two conditions") };
    assert_eq!((ready.status, &ready.reason[..]), (ConditionStatus::Unknown, "Lost"));
    assert_eq!(
        overbooked.message,
        "64 pages of 2MiB are booked on NUMA node 0, it has 10; no new VMs are placed on it; VMs on this host: vm-1"
    );
}

#[test]
fn last_run_end_and_stop_reason_are_shown() {
    let (mut world, vm, _, epoch) = world_with_placed_vm();
    let last_end = Some(RunEnd { reason: StopReason::Crashed, at: Timestamp::from_millis(7) });
    report_observed(&mut world, vm, Observed { last_end, failures: 1, ..observed(epoch, DomainState::Running) });
    let reported = condition(&status(&world, vm), "LastRunEndedWell").unwrap();
    assert_eq!(
        (reported.status, &reported.reason[..], reported.since.as_millis()),
        (ConditionStatus::False, "Crashed", 7)
    );
    assert_eq!(reported.message, "its QEMU process ended or was killed; failed starts or crashes in a row: 1");

    let set = |run| Body::SetRun { vm, run, expect: Precondition::default() };
    world.apply_ok(set(RunStrategy::RerunOnFailure));
    report_observed(&mut world, vm, observed(epoch, DomainState::Stopped(StopReason::GuestShutdown)));
    let expected = "its guest shut itself down; its run strategy RerunOnFailure does not restart it";
    assert_eq!(phase_and_message(&world, vm), (VmPhase::Stopped, expected.into()));
    world.apply_ok(Body::StartVm { vm, expect: Precondition::default() });
    assert_eq!(phase_and_message(&world, vm), (VmPhase::Starting, String::new()));
    world.apply_ok(set(RunStrategy::Manual));
    report_observed(&mut world, vm, observed(epoch, DomainState::Stopped(StopReason::NeverStarted)));
    assert_eq!(phase_and_message(&world, vm).0, VmPhase::Starting);
    world.apply_ok(Body::StopVm { vm, force: false, expect: Precondition::default() });
    assert_eq!(phase_and_message(&world, vm), (VmPhase::Stopped, String::new()));
}

#[test]
fn vm_on_a_host_without_a_scan_is_unknown_and_unchanged() {
    let (mut world, vm, ..) = world_with_placed_vm();
    world.apply_ok(Body::StopVm { vm, force: false, expect: Precondition::default() });
    let (epoch, plug_count) = (world.current_assignment(vm).epoch, world.current_vm(vm).plug_count);
    let stopped = Observed { plug_count, ..observed(epoch, DomainState::Stopped(StopReason::NeverStarted)) };
    report_observed(&mut world, vm, stopped);
    let target = crate::admit::Target::named("default", world.current_vm(vm).meta.name.as_str());
    for (has_scanned, phase, code) in [(false, VmPhase::Unknown, Some("BE-2015")), (true, VmPhase::Stopped, None)] {
        world.apply_ok(report_host_command(1, crate::testing::scan_report(3, has_scanned)));
        assert_eq!(phase_and_message(&world, vm).0, phase);
        assert_eq!(crate::admit::rename_vm(&world.cluster, &target, "new").err().map(|error| error.code), code);
    }
}

#[test]
fn pinned_vm_shows_what_can_disturb_it() {
    let mut world = World::new();
    let host = world.add_host(1, MachineShape { threads_per_core: 2, ..MachineShape::with_cores(4) }.inventory());
    let [whole, half] = [(1, vec![0, 4]), (2, vec![1])].map(|(number, threads)| {
        let vm = world.add_vm(number, vm_spec(u32::try_from(threads.len()).unwrap(), Bytes::mib(64)));
        world.assign(vm, host, threads, 0);
        vm
    });
    let reason = |world: &World, vm| condition(&status(world, vm), "Isolated").map(|found| found.reason);
    assert_eq!(reason(&world, whole), None, "a host of an older release does not tell");
    world.apply_ok(report_condition_command(1, Host::ISOLATION_CONDITION, None));
    assert_eq!([whole, half].map(|vm| reason(&world, vm).unwrap()), ["Alone", "SharedCores"]);
    world.apply_ok(report_condition_command(1, Host::ISOLATION_CONDITION, Some("Interrupts")));
    assert_eq!(reason(&world, whole).unwrap(), "Interrupts");
}
