use berth_model::session::{Absent, DesiredEntry};
use berth_model::storage::VmStorage;
use berth_model::{BootId, Incarnation, Stamp, Term};
use proptest::prelude::*;

use berth_model::session::{Present, SeedData};

use super::*;
use crate::journal::RunState;
use crate::testing::{
    absent_entry, always_entry, desired_vm, halted_entry, host, now_at_millis, present_entry, restarted_entry, stamp,
    vm, welcome,
};

fn empty_ledger() -> Ledger {
    Ledger::new(host())
}

#[test]
fn stale_entry_is_rejected_and_others_accepted() {
    let mut ledger = empty_ledger();
    ledger.accept_desired_set(&[always_entry(1, 5), always_entry(2, 5)]);
    let accepted = ledger.accept_desired_set(&[always_entry(1, 4), always_entry(2, 6)]);
    assert_eq!(accepted.changed, [vm(2)]);
    assert_eq!(accepted.refused, [EntryRefusal::Stale { vm: vm(1), current: stamp(5), offered: stamp(4) }]);
    assert_eq!(ledger.entries()[&vm(1)].stamp(), stamp(5));
}

#[test]
fn incarnation_takes_precedence_over_epoch() {
    let mut ledger = empty_ledger();
    ledger.accept_desired_set(&[always_entry(1, 500)]);
    let restored = Stamp { incarnation: Incarnation(2), epoch: berth_model::Epoch(3) };
    let accepted =
        ledger.accept_desired_delta(&[present_entry(DesiredVm { stamp: restored, ..desired_vm(1, 3) })], &[]);
    assert_eq!(accepted.changed, [vm(1)]);
    assert_eq!(ledger.accept_desired_delta(&[always_entry(1, 501)], &[]).refused.len(), 1);
}

#[test]
fn vms_with_uefi_or_tpm_are_listed_while_they_are_placed_here() {
    let listed = |ledger: &Ledger| ledger.entries_with_firmware_state().map(|(vm, _)| *vm).collect::<Vec<_>>();
    let (mut with_uefi, mut with_tpm) = (desired_vm(1, 5), desired_vm(2, 5));
    with_uefi.placed.guest.firmware = Firmware::SecureBoot;
    with_tpm.placed.guest.tpm = true;
    let mut ledger = empty_ledger();
    ledger.accept_desired_set(&[present_entry(with_uefi), present_entry(with_tpm), always_entry(3, 5)]);
    assert_eq!(listed(&ledger), [vm(1), vm(2)]);
    assert_eq!(listed(&Ledger::replay(ledger.snapshot()).unwrap()), [vm(1), vm(2)]);
    ledger.accept_desired_set(&[absent_entry(1, 5)]);
    assert_eq!(listed(&ledger), []);
}

#[test]
fn ended_placement_cannot_return() {
    let mut ledger = empty_ledger();
    ledger.accept_desired_set(&[always_entry(1, 5)]);
    assert_eq!(ledger.accept_desired_delta(&[absent_entry(1, 5)], &[]).changed, [vm(1)], "the same placement may end");
    assert_eq!(ledger.accept_desired_delta(&[always_entry(1, 5)], &[]).refused.len(), 1);
    assert_eq!(ledger.accept_desired_delta(&[always_entry(1, 6)], &[]).changed, [vm(1)], "a new placement may begin");
    assert_eq!(ledger.accept_desired_delta(&[absent_entry(1, 5)], &[]).refused.len(), 1);
}

#[test]
fn entry_for_another_host_is_rejected() {
    let host = "host2".parse().unwrap();
    let other =
        Present { host, desired: desired_vm(1, 5), seed_data: SeedData::default(), storage: VmStorage::default() };
    let accepted = empty_ledger().accept_desired_set(&[DesiredEntry::Present(Box::new(other))]);
    assert!(matches!(accepted.refused[..], [EntryRefusal::OtherHost { .. }]));
}

#[test]
fn unmentioned_vm_loses_its_entry_without_absent() {
    let mut ledger = empty_ledger();
    ledger.accept_desired_set(&[always_entry(1, 5), absent_entry(2, 5)]);
    let accepted = ledger.accept_desired_set(&[]);
    assert_eq!(accepted.unlisted, [vm(1), vm(2)]);
    assert!(ledger.entries().is_empty(), "a missing VM does not become Absent");
}

#[test]
fn session_of_other_cluster_or_lower_term_is_rejected() {
    let mut ledger = empty_ledger();
    ledger.accept_session(&welcome(7)).unwrap();
    ledger.accept_session(&welcome(7)).unwrap();
    assert!(matches!(ledger.accept_session(&welcome(6)), Err(SessionRefusal::Stale { .. })));
    let other = Welcome { cluster: "prod".parse().unwrap(), ..welcome(9) };
    assert!(matches!(ledger.accept_session(&other), Err(SessionRefusal::OtherCluster { .. })));
    let restored = Welcome { incarnation: Incarnation(2), ..welcome(1) };
    ledger.accept_session(&restored).unwrap();
    assert_eq!(ledger.cluster().map(|(_, incarnation, term)| (incarnation, term)), Some((Incarnation(2), Term(1))));
    assert!(ledger.accept_session(&welcome(99)).is_err(), "the incarnation takes precedence over the term");
}

#[test]
fn lower_term_needs_majority_override() {
    let overriding = |term, overridden| Welcome { overrides: Some(Term(overridden)), ..welcome(term) };
    let mut ledger = empty_ledger();
    ledger.accept_session(&welcome(7)).unwrap();
    ledger.accept_desired_set(&[always_entry(1, 5)]);
    assert!(ledger.accept_session(&overriding(6, 5)).is_err(), "the override names another term than the accepted one");
    ledger.accept_session(&overriding(3, 7)).unwrap();
    assert_eq!(ledger.cluster().map(|(_, _, term)| term), Some(Term(3)));
    assert_eq!(ledger.accept_desired_set(&[always_entry(1, 4)]).refused.len(), 1, "stamps are still checked");
    let earlier = Welcome { incarnation: Incarnation(0), ..overriding(3, 3) };
    assert!(ledger.accept_session(&earlier).is_err(), "a lower incarnation is never accepted");
}

#[test]
fn host_reboot_clears_backoff_and_running_state() {
    let mut ledger = empty_ledger();
    ledger.update_boot_id(&BootId("a".into()), now_at_millis(0));
    ledger.accept_desired_set(&[always_entry(1, 5), always_entry(2, 5)]);
    ledger.set_journal(vm(1), VmJournal::default().after_start(0, now_at_millis(1)));
    ledger.set_journal(vm(2), VmJournal::default().after_failed_start(now_at_millis(1)));
    ledger.update_boot_id(&BootId("a".into()), now_at_millis(2));
    assert!(
        matches!(ledger.journal(vm(1)).run_state, RunState::Running { .. }),
        "the daemon restarted, the machine did not"
    );
    ledger.update_boot_id(&BootId("b".into()), now_at_millis(3));
    assert!(matches!(ledger.journal(vm(1)).run_state, RunState::Stopped { .. }));
    assert_eq!(ledger.journal(vm(2)).next_try, None);
}

#[test]
fn changed_entry_resets_backoff() {
    let mut ledger = empty_ledger();
    ledger.accept_desired_set(&[always_entry(1, 5)]);
    ledger.set_journal(vm(1), VmJournal::default().after_failed_start(now_at_millis(1)));
    ledger.accept_desired_set(&[always_entry(1, 5)]);
    assert!(ledger.journal(vm(1)).next_try.is_some(), "an unchanged entry keeps the backoff");
    ledger.accept_desired_delta(&[restarted_entry(1, 5, 1)], &[]);
    assert_eq!(ledger.journal(vm(1)).next_try, None);
}

#[test]
fn user_data_is_never_stored() {
    let mut ledger = empty_ledger();
    ledger.accept_desired_set(&[always_entry(1, 5)]);
    for record in ledger.take_unsaved() {
        let bytes = crate::record::encode(record).unwrap();
        for secret in [&b"open secret"[..], b"sealed secret"] {
            assert!(!bytes.windows(secret.len()).any(|window| window == secret));
        }
    }
}

fn any_desired_message() -> BoxedStrategy<(bool, Vec<DesiredEntry>, Vec<u8>)> {
    let entry = (0_u8..4, 1_u64..5, 0_u8..4).prop_map(|(number, epoch, kind)| match kind {
        0 => always_entry(number, epoch),
        1 => halted_entry(number, epoch),
        2 => restarted_entry(number, epoch, 3),
        _ => absent_entry(number, epoch),
    });
    (any::<bool>(), proptest::collection::vec(entry, 0..4), proptest::collection::vec(0_u8..4, 0..2)).boxed()
}

proptest! {
    #[test]
    fn stamps_only_increase_and_replay_is_lossless(
        messages in proptest::collection::vec(any_desired_message(), 1..12)
    ) {
        let mut ledger = empty_ledger();
        let mut written = Vec::new();
        for (whole, entries, forgotten) in messages {
            let before = ledger.entries().clone();
            let forgotten: Vec<_> = forgotten.into_iter().map(vm).collect();
            let accepted = if whole { ledger.accept_desired_set(&entries) } else { ledger.accept_desired_delta(&entries, &forgotten) };
            for (vm, previous) in &before {
                match ledger.entries().get(vm) {
                    Some(entry) => prop_assert!(entry.stamp() >= previous.stamp()),
                    None => prop_assert!(accepted.unlisted.contains(vm)),
                }
                let ended = matches!(previous, LedgerEntry::Absent(Absent { .. }));
                if let Some(LedgerEntry::Present(desired_vm)) = ledger.entries().get(vm) {
                    prop_assert!(!ended || desired_vm.stamp > previous.stamp());
                }
            }
            written.extend(ledger.take_unsaved());
            let replayed = Ledger::replay(written.clone()).unwrap();
            prop_assert_eq!(replayed.snapshot(), ledger.snapshot());
            let compacted = Ledger::replay(ledger.snapshot()).unwrap();
            prop_assert_eq!(compacted.snapshot(), ledger.snapshot());
        }
    }
}
