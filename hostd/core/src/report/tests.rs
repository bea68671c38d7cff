use berth_model::vm::Accelerator;

use super::*;
use crate::ledger::Ledger;
use crate::testing::{absent_entry, always_entry, halted_entry, host, images, inventory, running_domain, stamp, vm};

fn full_snapshot() -> HostSnapshot {
    HostSnapshot {
        inventory: Some(inventory().into()),
        images: Some(images().into()),
        vms: Some(BTreeMap::new()),
        orphans: Some(vec![]),
        orphan_placements: vec![],
        ..HostSnapshot::default()
    }
}

fn accept_entry(entry: &berth_model::session::DesiredEntry) -> LedgerEntry {
    let mut ledger = Ledger::new(host());
    ledger.accept_desired_set(std::slice::from_ref(entry));
    ledger.entries()[&entry.vm()].clone()
}

fn build_observed(evidence: VmEvidence<'_>) -> Observed {
    match build_vm_report(evidence) {
        VmReport::Seen(observed) => observed,
        VmReport::Gone(_) => panic!("gone"),
    }
}

#[test]
fn first_report_is_full_and_later_ones_are_changes() {
    let first = full_snapshot();
    let report = first.build_report(1, None, false).unwrap();
    assert!(report.full && report.inventory.is_some() && report.conditions.is_some() && report.orphans.is_some());
    assert_eq!(first.build_report(2, Some(&first), false), None);
    let mut later = first.clone();
    later.vms.as_mut().unwrap().insert(vm(1), VmReport::Gone(stamp(1)).into());
    let report = later.build_report(2, Some(&first), false).unwrap();
    assert_eq!(report, Report { number: 2, vms: vec![(vm(1), VmReport::Gone(stamp(1)))], ..Report::default() });
}

#[test]
fn host_without_scan_sends_partial_then_full_report() {
    let without_scan = HostSnapshot { vms: None, ..full_snapshot() };
    assert_eq!(without_scan.build_report(1, None, false), None);
    let report = without_scan.build_report(1, None, true).unwrap();
    assert!(!report.full && report.inventory.is_some(), "unknown is not absent");
    let report = full_snapshot().build_report(2, Some(&without_scan), true).unwrap();
    assert!(report.full && report.inventory.is_some() && !report.images.is_empty());
}

#[test]
fn removed_image_is_reported() {
    let before = full_snapshot();
    let after = HostSnapshot { images: Some(Arc::default()), ..full_snapshot() };
    assert_eq!(after.build_report(2, Some(&before), false).unwrap().images, [(crate::testing::image(), None)]);
}

#[test]
fn running_vm_has_no_error_and_keeps_its_start_time() {
    let (journal, progress) = (VmJournal::default(), VmProgress::default());
    let progress = VmProgress { last_error: Some(("StartFailed".into(), "once".into())), ..progress };
    let (domain, entry) = (running_domain(1, 5), accept_entry(&always_entry(1, 5)));
    let evidence = VmEvidence {
        entry: &entry,
        observed_domain: Some(&domain),
        scan_is_fresh: true,
        journal: &journal,
        progress: &progress,
        blocker: None,
        previous_report: None,
        addresses: &[],
        now: Timestamp::from_millis(7),
    };
    let first = build_observed(evidence.clone());
    assert_eq!((first.state, first.accelerator), (DomainState::Running, Some(Accelerator::Tcg)));
    assert_eq!((first.trouble.clone(), first.since), (None, Timestamp::from_millis(7)));
    let before = VmReport::Seen(first.clone());
    let later =
        build_observed(VmEvidence { previous_report: Some(&before), now: Timestamp::from_millis(99), ..evidence });
    assert_eq!(later, first);
}

#[test]
fn domain_of_earlier_placement_is_degraded() {
    let (journal, progress) = (VmJournal::default(), VmProgress::default());
    let (domain, entry) = (running_domain(1, 5), accept_entry(&always_entry(1, 9)));
    let observed = build_observed(VmEvidence {
        entry: &entry,
        observed_domain: Some(&domain),
        scan_is_fresh: true,
        journal: &journal,
        progress: &progress,
        blocker: None,
        previous_report: None,
        addresses: &[],
        now: Timestamp::default(),
    });
    assert_eq!(observed.epoch.0, 9);
    assert!(observed.degraded[0].contains("earlier placement 5"), "{:?}", observed.degraded);
}

#[test]
fn never_started_and_requested_stop_are_distinct() {
    let progress = VmProgress::default();
    let requested = VmJournal {
        run_state: RunState::Stopped { reason: StopReason::GuestShutdown, since: Timestamp::default() },
        ..VmJournal::default()
    };
    for (journal, reason) in [(VmJournal::default(), StopReason::NeverStarted), (requested, StopReason::Asked)] {
        let entry = accept_entry(&halted_entry(1, 5));
        let evidence = VmEvidence {
            entry: &entry,
            observed_domain: None,
            scan_is_fresh: true,
            journal: &journal,
            progress: &progress,
            blocker: None,
            previous_report: None,
            addresses: &[],
            now: Timestamp::default(),
        };
        assert_eq!(build_observed(evidence).state, DomainState::Stopped(reason));
    }
}

#[test]
fn new_vm_is_never_started_even_without_a_scan() {
    let (progress, entry) = (VmProgress::default(), accept_entry(&always_entry(1, 5)));
    for (may_have_run, reason) in [(false, StopReason::NeverStarted), (true, StopReason::Unknown)] {
        let observed = build_observed(VmEvidence {
            entry: &entry,
            observed_domain: None,
            scan_is_fresh: false,
            journal: &VmJournal { may_have_run, ..VmJournal::default() },
            progress: &progress,
            blocker: None,
            previous_report: None,
            addresses: &[],
            now: Timestamp::default(),
        });
        assert_eq!(observed.state, DomainState::Stopped(reason));
    }
}

#[test]
fn gone_is_reported_only_for_the_current_stamp() {
    let (progress, entry) = (VmProgress::default(), accept_entry(&absent_entry(1, 5)));
    for (gone, reported_gone) in [(Some(stamp(5)), true), (Some(stamp(4)), false), (None, false)] {
        let journal = VmJournal { gone_stamp: gone, ..VmJournal::default() };
        let report = build_vm_report(VmEvidence {
            entry: &entry,
            observed_domain: None,
            scan_is_fresh: true,
            journal: &journal,
            progress: &progress,
            blocker: None,
            previous_report: None,
            addresses: &[],
            now: Timestamp::default(),
        });
        assert_eq!(report == VmReport::Gone(stamp(5)), reported_gone);
    }
}

#[test]
fn report_during_a_step_names_volumes_that_the_vm_should_not_have() {
    let [attached, attaching] = [1, 2].map(berth_model::testing::volume_uid);
    let (mut domain, entry) = (running_domain(1, 5), accept_entry(&always_entry(1, 5)));
    let bus = berth_model::volume::DiskBus::Virtio;
    domain.devices = vec![ObservedDevice::Disk { volume: attached, bus, read_only: false }];
    let mut progress = VmProgress { step_in_progress: Some(StepKind::Updating), ..VmProgress::default() };
    progress.hotplug.attaching.insert(DeviceKey::Disk(attaching));
    let mut expected = [attached, attaching].map(DeviceKey::Disk).to_vec();
    expected.sort_unstable();
    assert_eq!(reported_devices(&entry, Some(&domain), true, &progress, None), (0, expected));
}
