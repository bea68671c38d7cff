//! Random sequences of messages, faults and restarts: no step may violate an invariant, and once the faults stop,
//! everything must reach the desired state.

use std::collections::BTreeSet;

use berth_model::session::{DesiredEntry, DesiredNic, DesiredVm, VmReport};
use berth_model::testing::{empty_volume_spec, name, volume_uid};
use berth_model::vm::{DeviceKey, DomainState, Observed, Power, RunStrategy, StopReason};
use berth_model::volume::{Disk, DiskBus};
use berth_model::{Bytes, VmUid};
use proptest::prelude::*;

use super::world::{WorkResult, World};
use crate::backend::ObservedDomain;
use crate::device::ObservedDevice;
use crate::testing::{absent_entry, always_entry, desired_nic, halted_entry, vm};

#[derive(Clone, Copy, Debug)]
enum TestAction {
    AdvanceTime(u64),
    FinishWork(usize, WorkResult),
    SendWelcome,
    SendDesiredSet,
    AnswerHeartbeat(u64),
    CommitReport,
    LoseSession(bool),
    UpdateEntry(u8, u8),
    ChangeVm(u8, VmChange),
    GuestPanics(u8),
    RemoveEntry(u8),
    SendStaleEntries(u8),
    GuestStops(u8, bool),
    KillDaemon(u64),
    /// A planned shutdown begins.
    ShutDownHost,
    Reboot(u64),
}

/// A change of a VM's entry.
#[derive(Clone, Copy, Debug)]
enum VmChange {
    SetRunStrategy(RunStrategy),
    PowerOff {
        forced: bool,
    },
    Start,
    Pause,
    Resume,
    Reset,
    /// Attaches or detaches the volume with this number.
    ToggleDisk(u8, bool),
    /// Attaches or detaches the NIC with this number.
    ToggleNic(u8),
}

fn any_vm_change() -> BoxedStrategy<VmChange> {
    prop_oneof![
        prop::sample::select(RunStrategy::ALL.to_vec()).prop_map(VmChange::SetRunStrategy),
        any::<bool>().prop_map(|forced| VmChange::PowerOff { forced }),
        Just(VmChange::Start),
        Just(VmChange::Pause),
        Just(VmChange::Resume),
        Just(VmChange::Reset),
        (0_u8..3, any::<bool>()).prop_map(|(number, read_only)| VmChange::ToggleDisk(number, read_only)),
        (0_u8..3).prop_map(VmChange::ToggleNic),
    ]
    .boxed()
}

/// Like the leader: a request to resume, stop or restart a VM ends its pause.
fn end_pause(power: &mut Power) {
    power.resume_count += u64::from(power.paused);
    power.paused = false;
}

fn apply_change(desired: &mut DesiredVm, word: VmChange) {
    let power = &mut desired.power;
    match word {
        VmChange::SetRunStrategy(run) => desired.placed.run = run,
        VmChange::PowerOff { forced } => {
            (power.off, power.forced) = (true, forced);
            end_pause(power);
        }
        VmChange::Start => {
            (power.off, power.forced) = (false, false);
            end_pause(power);
            desired.placed.restart_count += 1;
        }
        VmChange::Pause => power.paused = true,
        VmChange::Resume => end_pause(power),
        VmChange::Reset => power.reset_count += 1,
        VmChange::ToggleDisk(number, read_only) => {
            let volume = volume_uid(u128::from(number));
            let disks = &mut desired.placed.disks;
            let before = disks.len();
            disks.retain(|disk| disk.volume != volume);
            if disks.len() == before {
                let (name, spec) = (name("data"), empty_volume_spec(Bytes::gib(1)));
                disks.push(Disk { volume, name, bus: DiskBus::Virtio, read_only, spec, serial: None });
            }
            desired.plug_count += 1;
        }
        VmChange::ToggleNic(number) => {
            let other = DesiredNic { index: u32::from(number) + 1, ..desired_nic(number + 10) };
            let before = desired.placed.nics.len();
            desired.placed.nics.retain(|nic| nic.index != other.index);
            if desired.placed.nics.len() == before {
                desired.placed.nics.push(other);
            }
            desired.plug_count += 1;
        }
    }
}

/// The devices that a VM should have.
fn desired_devices(desired: &DesiredVm) -> BTreeSet<DeviceKey> {
    let nics = desired.placed.nics.iter().map(|nic| DeviceKey::Nic(nic.address.mac));
    desired.placed.disks.iter().map(|disk| DeviceKey::Disk(disk.volume)).chain(nics).collect()
}

fn any_action() -> BoxedStrategy<TestAction> {
    let ending = prop_oneof![
        12 => Just(WorkResult::Success),
        1 => Just(WorkResult::Failed),
        1 => Just(WorkResult::AnswerLost),
        1 => Just(WorkResult::Unreachable),
        2 => Just(WorkResult::GuestIgnores),
    ];
    prop_oneof![
        4 => prop_oneof![1_u64..2000, Just(31_000_u64)].prop_map(TestAction::AdvanceTime),
        30 => (0_usize..4, ending).prop_map(|(index, ending)| TestAction::FinishWork(index, ending)),
        3 => Just(TestAction::SendWelcome),
        3 => Just(TestAction::SendDesiredSet),
        6 => prop::sample::select(vec![0_u64, 300, 3000, 20_000]).prop_map(TestAction::AnswerHeartbeat),
        4 => Just(TestAction::CommitReport),
        1 => any::<bool>().prop_map(TestAction::LoseSession),
        5 => (0_u8..3, 0_u8..4).prop_map(|(number, kind)| TestAction::UpdateEntry(number, kind)),
        5 => (0_u8..3, any_vm_change()).prop_map(|(number, word)| TestAction::ChangeVm(number, word)),
        1 => (0_u8..3).prop_map(TestAction::GuestPanics),
        1 => (0_u8..3).prop_map(TestAction::RemoveEntry),
        1 => (0_u8..3).prop_map(TestAction::SendStaleEntries),
        2 => (0_u8..3, any::<bool>()).prop_map(|(number, crashed)| TestAction::GuestStops(number, crashed)),
        1 => any::<u64>().prop_map(TestAction::KillDaemon),
        1 => Just(TestAction::ShutDownHost),
        1 => any::<u64>().prop_map(TestAction::Reboot),
    ]
    .boxed()
}

fn run_action(world: &mut World, action: TestAction) {
    match action {
        TestAction::AdvanceTime(millis) => world.advance_time(millis),
        TestAction::FinishWork(index, ending) => world.finish_work(index, ending),
        TestAction::SendWelcome => world.send_welcome(),
        TestAction::SendDesiredSet => world.send_desired_set(),
        TestAction::AnswerHeartbeat(may_start_for) => world.answer_heartbeat(may_start_for),
        TestAction::CommitReport => world.commit_report(),
        TestAction::LoseSession(new_term) => world.lose_session(new_term),
        TestAction::UpdateEntry(number, kind) => world.update_entry(vm(number), |epoch, current| {
            let Some(DesiredEntry::Present(present)) = current else { return Some(always_entry(number, epoch)) };
            let mut present = present.clone();
            let desired = &mut present.desired;
            match kind {
                0 => {}
                1 => apply_change(desired, VmChange::Start),
                2 => desired.placed.run = RunStrategy::Halted,
                _ => return Some(absent_entry(number, epoch)),
            }
            Some(DesiredEntry::Present(present))
        }),
        TestAction::RemoveEntry(number) => {
            world.remove_entry(vm(number));
        }
        TestAction::ChangeVm(number, change) => {
            let is_of_another =
                matches!(change, VmChange::ToggleDisk(disk, _) if is_attached_elsewhere(world, vm(number), disk));
            if !is_of_another {
                world.change_desired_vm(vm(number), |current| apply_change(current, change));
            }
        }
        TestAction::GuestPanics(number) => world.guest_panics(vm(number)),
        TestAction::SendStaleEntries(number) => {
            let current = world.agent.ledger().entries().contains_key(&vm(number));
            if current {
                world.send_delta(vec![absent_entry(number, 0), halted_entry(number, 0)], vec![]);
            }
        }
        TestAction::GuestStops(number, crashed) => world.guest_stops(vm(number), crashed),
        TestAction::KillDaemon(outcomes) => world.kill_and_restart_daemon(outcomes),
        TestAction::ShutDownHost => world.shut_down_host(),
        TestAction::Reboot(outcomes) => world.reboot(outcomes),
    }
}

/// Whether another VM has this volume: the leader gives each volume to one VM at a time.
fn is_attached_elsewhere(world: &World, vm: VmUid, disk: u8) -> bool {
    let volume = volume_uid(u128::from(disk));
    world.desired_set.iter().filter(|(other, _)| **other != vm).any(|(_, entry)| match entry {
        DesiredEntry::Present(present) => present.desired.placed.disks.iter().any(|disk| disk.volume == volume),
        DesiredEntry::Absent(_) => false,
    })
}

/// Whether a VM waits for a volume that another domain cannot release: an orphan must be removed first, and a paused VM
/// resumed.
fn waits_for_volume(world: &World, desired: &DesiredVm, observed: &Observed) -> bool {
    let is_wanted = |device: &ObservedDevice| {
        device.key().volume().is_some_and(|volume| desired.placed.disks.iter().any(|disk| disk.volume == volume))
    };
    let holds_on =
        |vm, domain: &ObservedDomain| !world.desired_set.contains_key(vm) || domain.state == DomainState::Paused;
    let others = world.domains.iter().filter(|(vm, domain)| **vm != desired.placed.vm && holds_on(vm, domain));
    let mut holders = others.filter(|(_, domain)| domain.state.is_active() && domain.devices.iter().any(is_wanted));
    observed.trouble.as_ref().is_some_and(|(reason, _)| reason == "DeviceInUse") && holders.next().is_some()
}

/// What the run strategies promise, written independently of the code that decides.
fn is_in_desired_state(desired: &DesiredVm, runs: bool, observed: &Observed) -> bool {
    if desired.power.paused || desired.power.off {
        return !runs;
    }
    match desired.placed.run {
        RunStrategy::Always => runs,
        RunStrategy::Halted => !runs,
        RunStrategy::RerunOnFailure => runs || observed.state == DomainState::Stopped(StopReason::GuestShutdown),
        RunStrategy::Manual => runs || observed.restart_count >= desired.placed.restart_count,
        RunStrategy::Once => true,
    }
}

fn check_desired_state(world: &World) {
    for (vm, entry) in &world.desired_set {
        let domain = world.domains.get(vm);
        match entry {
            DesiredEntry::Present(present) => {
                let desired = &present.desired;
                let newer = domain.is_some_and(|domain| domain.metadata.stamp > desired.stamp);
                let runs = domain.is_some_and(|domain| domain.state == DomainState::Running);
                if runs && !newer {
                    assert!(domain.unwrap().metadata.restart_count >= desired.placed.restart_count);
                }
                let VmReport::Seen(observed) = &world.reported_vms[vm] else { panic!("{vm} was reported as gone") };
                assert_eq!(observed.epoch, desired.stamp.epoch);
                if waits_for_volume(world, desired, observed) {
                    continue;
                }
                // A VM that an earlier placement left paused stays paused until it is resumed explicitly.
                let rests = domain
                    .is_some_and(|domain| domain.state == DomainState::Paused && domain.metadata.stamp < desired.stamp);
                let is_right =
                    newer || is_in_desired_state(desired, runs, observed) || rests && desired.power.resume_count == 0;
                assert!(is_right, "{vm}: {entry:?} but {domain:?}, {observed:?}");
                // A paused guest releases no device.
                let kept = domain.filter(|domain| domain.state == DomainState::Paused);
                let kept = kept.iter().flat_map(|domain| &domain.devices).map(ObservedDevice::key);
                let expected: BTreeSet<_> = desired_devices(desired).into_iter().chain(kept).collect();
                let taps = world.taps.iter().filter(|(candidate, _)| candidate == vm).map(|(_, device)| *device);
                let nics = expected.iter().copied().filter(|device| device.mac().is_some());
                assert!(newer || taps.eq(nics), "{vm} has one tap for each NIC and no others");
                if let Some(domain) = domain.filter(|domain| !newer && domain.state.is_active()) {
                    let has = domain.devices.iter().map(ObservedDevice::key);
                    assert_eq!(has.collect::<BTreeSet<_>>(), expected, "{vm} has the desired devices");
                    assert_eq!(
                        observed.plugged.iter().copied().collect::<BTreeSet<_>>(),
                        expected,
                        "the leader has the current state"
                    );
                }
                if !newer {
                    assert_eq!(observed.plug_count, desired.plug_count);
                    assert_eq!(observed.state == DomainState::Running, runs, "the leader has the current state");
                    let reason = observed.trouble.as_ref().map(|(reason, _)| &reason[..]);
                    let by_pause = ["Paused", "NotLetGo"].map(Some);
                    assert!(reason.is_none() || desired.power.paused && by_pause.contains(&reason), "{vm}: {reason:?}");
                }
            }
            DesiredEntry::Absent(_) => panic!("{vm} was never reported as gone: {domain:?}"),
        }
    }
    check_cpu_affinity(world);
    for orphan in &world.orphans {
        assert!(!world.desired_set.contains_key(&orphan.vm));
    }
    let unmentioned = world.domains.keys().filter(|vm| !world.desired_set.contains_key(*vm)).count();
    assert_eq!(world.orphans.len(), unmentioned);
}

/// Only the virtual CPUs of a pinned VM may use reserved threads.
fn check_cpu_affinity(world: &World) {
    let promised = |thread| {
        world.desired_set.values().any(|entry| match entry {
            DesiredEntry::Present(present) => {
                present.desired.placed.resources.exclusive_threads().any(|promised| promised == thread)
            }
            DesiredEntry::Absent(_) => false,
        })
    };
    for (vm, domain) in &world.domains {
        let stamp = world.desired_set.get(vm).map(DesiredEntry::stamp);
        let is_kept = matches!(world.desired_set.get(vm), Some(DesiredEntry::Present(present)) if present.desired.placed.run == RunStrategy::Always);
        assert!(!is_kept || domain.is_verified || domain.state != DomainState::Running, "{vm} was never verified");
        let is_current = stamp.is_some_and(|stamp| domain.metadata.stamp <= stamp);
        if let Some(affinity) = domain.affinity.as_ref().filter(|_| is_current && domain.state == DomainState::Running)
        {
            let vcpus = affinity.vcpus.clone().unwrap_or_default();
            let mut threads = vcpus.iter().chain(affinity.emulator.iter());
            assert_eq!(threads.find(|thread| promised(*thread)), None, "{vm} runs on a reserved thread");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 20_000, ..ProptestConfig::default() })]

    #[test]
    fn random_faults_keep_invariants_and_converge(
        actions in proptest::collection::vec(any_action(), 1..250)
    ) {
        let mut world = World::new();
        for action in actions {
            run_action(&mut world, action);
        }
        if world.host_shuts_down {
            world.reboot(0);
        }
        world.run_until_idle();
        check_desired_state(&world);
        let (steps, written) = (world.step_count, world.stored_records.len());
        world.run_until_idle();
        prop_assert_eq!(world.step_count, steps, "no steps are left");
        prop_assert!(world.stored_records.len() <= written + 3, "only one journal entry for the long run of each VM is left to write");
    }
}
