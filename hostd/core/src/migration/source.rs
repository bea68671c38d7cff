//! Decisions of the host that a VM leaves.

use berth_model::mobility::{
    MigrationFigures, MigrationMethod, MigrationOrder, MigrationRole, MigrationState, StallAction,
};
use berth_model::vm::{DomainState, RunStrategy};
use berth_model::{Bytes, Millis};

use super::convergence::Verdict;
use super::{ActionKind, ActionState, Case, Decision, MigrationAction, Readiness, Sighting, Stage};
use crate::backend::ObservedDomain;
use crate::clock::BootTime;
use crate::ledger::LedgerEntry;

/// How long the paused guest waits for the leader's decision. A commit takes milliseconds, an election about a second.
const DECISION_TIMEOUT: Millis = Millis::seconds(3);
/// Interval of requests for the promise.
const PROMISE_INTERVAL: Millis = Millis::seconds(2);

/// Empty, because the controllers know why they have aborted a migration.
const ABORTED: &str = "";
const EARLIER_IS_UNDECIDED: &str = "an earlier migration of the VM is undecided; stop the VM, and start it again";

pub(super) fn decide_settling(case: &Case<'_>, departure: impl FnOnce() -> Readiness<()>) -> Decision {
    let Some(order) = case.order() else { return Decision::Forget };
    // Until the leader has answered, the order may be from an older copy of the ledger, and another migration may have followed.
    let may_be_outdated = match case.domain {
        Sighting::Unknown => true,
        Sighting::Active(domain) => domain.awaits_other_migration_than(order.migration),
        Sighting::Inactive => false,
    };
    if may_be_outdated && !case.has_start_lease {
        return Decision::Wait(None);
    }
    // These states follow reports of this host, which has lost its ledger since. It may have a paused guest.
    if order.state == MigrationState::Switched || order.is_source_outdated {
        return Decision::Enter(Stage::Sent);
    }
    if may_have_switched_unnoticed(case, order) {
        return Decision::Wait(None);
    }
    if order.state == MigrationState::Copying {
        return stay("the source has lost its record of the migration; try again".into());
    }
    let stayed = |reason| Decision::Enter(Stage::Stayed { reason });
    match case.earlier_stage {
        Some(Stage::Sent) => return stayed(EARLIER_IS_UNDECIDED.into()),
        Some(_) => return Decision::Wait(None),
        None => {}
    }
    // A host that has lost its ledger may have sent the guest, and must then continue it.
    match (order.state, case.domain) {
        (MigrationState::Aborting, Sighting::Unknown) => return Decision::Wait(None),
        (MigrationState::Aborting, Sighting::Active(domain)) if has_begun_to_send(case, domain) => {
            return stay(ABORTED.into());
        }
        // This migration may be further on than an older copy of its order says.
        (_, Sighting::Active(domain)) if domain.awaits_migration() && !case.has_start_lease => {
            return Decision::Wait(None);
        }
        // This migration has sent nothing yet, so its abort must not continue the guest.
        (_, Sighting::Active(domain)) if domain.awaits_migration() => return stayed(EARLIER_IS_UNDECIDED.into()),
        _ => {}
    }
    if let Some(reason) = reason_to_stay(case, order) {
        return stayed(reason);
    }
    if order.state != MigrationState::Prepared {
        return Decision::Wait(None);
    }
    match departure() {
        Readiness::Ready(()) => Decision::Enter(Stage::Sending),
        Readiness::NotYet => Decision::Wait(None),
        Readiness::Never(reason) => stayed(reason),
    }
}

/// A domain that has ended may have been sent before, and an older copy of the ledger does not show that. `Stayed` would then undo
/// the switch. The lease proves that the order is the present one.
fn may_have_switched_unnoticed(case: &Case<'_>, order: &MigrationOrder) -> bool {
    matches!(case.domain, Sighting::Inactive) && order.state != MigrationState::Aborting && !case.has_start_lease
}

fn has_begun_to_send(case: &Case<'_>, domain: &ObservedDomain) -> bool {
    domain.departure.map_or(domain.is_held_by_migration, |migration| migration == case.journal.migration)
}

pub(super) fn decide_sending(case: &Case<'_>) -> Decision {
    let progress = case.progress;
    let Some(order) = case.order() else { return stay(ABORTED.into()) };
    if order.state == MigrationState::Switched || order.is_source_outdated {
        // The ledger is an older copy.
        return Decision::Enter(Stage::Sent);
    }
    if progress.stage_since.is_none() {
        if may_have_switched_unnoticed(case, order) {
            return Decision::Wait(None);
        }
        return stay("the host daemon of the source has restarted; try again".into());
    }
    if let Some(reason) = reason_to_stay(case, order) {
        return stay(reason);
    }
    if progress.is_sent {
        return Decision::Enter(Stage::Sent);
    }
    if let Some(failure) = &progress.failure {
        return stay(failure.clone());
    }
    match (progress.action(ActionKind::Send), case.locations) {
        (None, Some(locations)) if order.state == MigrationState::Copying => {
            case.execute(MigrationAction::Send { order: order.clone(), locations: locations.clone() })
        }
        (None | Some(ActionState::InProgress), _) => Decision::Wait(None),
        (Some(ActionState::Failed { error, .. }), _) => stay(error.clone()),
        (Some(ActionState::Done { .. }), _) => watch_transfer(case, order),
    }
}

fn watch_transfer(case: &Case<'_>, order: &MigrationOrder) -> Decision {
    let (Some(convergence), Some(desired_vm)) = (&case.progress.convergence, case.desired_vm()) else {
        return Decision::Wait(None);
    };
    let figures = &case.progress.figures;
    let is_paused_copy = order.method == MigrationMethod::Paused;
    let size_in_gib = desired_vm.placed.memory.0.saturating_add(figures.disk_total.0).div_ceil(Bytes::gib(1).0);
    let allowed = order.settings.time_per_gib.0.saturating_mul(size_in_gib);
    let is_overdue = allowed > 0 && figures.elapsed.0 > allowed;
    let (should_pause, silent_at) = match convergence.verdict(desired_vm.placed.memory, case.now) {
        Verdict::Silent => {
            let target = &order.peer.name;
            return stay(format!("the transfer has stopped; check host {target} and the network to it"));
        }
        Verdict::Stalled { .. } if order.settings.on_stall == StallAction::Abort && !is_paused_copy => {
            return stay(format!(
                "the guest changes {} MiB of memory per second, and {} MiB per second are copied, so the rest never fits \
                 into {} ms of downtime; allow more downtime or a pause, or try again when the guest is less busy",
                figures.dirty_rate.0 >> 20,
                figures.transfer_rate.0 >> 20,
                order.settings.max_downtime.0
            ));
        }
        Verdict::Stalled { silent_at } => (true, silent_at),
        Verdict::Advancing { .. } if is_overdue && order.settings.on_stall == StallAction::Abort && !is_paused_copy => {
            let limit = order.settings.time_per_gib.0;
            return stay(format!("the transfer took more than {limit} ms per GiB; allow more time or a pause"));
        }
        Verdict::Advancing { until } => ((is_paused_copy || is_overdue) && are_disks_copied(figures), until),
    };
    match case.progress.action(ActionKind::Pause) {
        None if should_pause => case.execute(MigrationAction::Pause),
        // The transfer may just have ended, which the next event tells.
        Some(ActionState::Failed { retry_at, .. }) if case.now < *retry_at => Decision::Wait(Some(*retry_at)),
        Some(ActionState::Failed { error, .. }) => stay(error.clone()),
        Some(ActionState::InProgress | ActionState::Done { .. }) | None => Decision::Wait(Some(silent_at)),
    }
}

/// Memory is sent only when the copies of the disks have caught up.
fn are_disks_copied(figures: &MigrationFigures) -> bool {
    figures.memory_sent > Bytes(0)
}

pub(super) fn decide_sent(case: &Case<'_>) -> Decision {
    let is_released = case.progress.action(ActionKind::Release).is_some();
    if let Some(order) = case.order().filter(|order| order.is_source_outdated) {
        if order.state != MigrationState::Aborting {
            // It is this host that was declared dead. `Stayed` would undo a switch after which the guest may have run.
            return release(case, Decision::Wait(None));
        }
        let reason = format!("host {} was lost after it may have run the guest", order.peer.name);
        return release(case, Decision::Enter(Stage::Stayed { reason }));
    }
    if is_released || is_paused_copy_unwanted(case) {
        return release(case, Decision::Forget);
    }
    if case.order().is_some_and(|order| order.state == MigrationState::Aborting) {
        return stay(ABORTED.into());
    }
    if case.entry.is_none() {
        // An orphan needs no promise: the cluster may start the VM elsewhere, so it must not continue here.
        return Decision::Wait(None);
    }
    let peer = &case.journal.peer;
    if case.progress.is_promised || has_stayed_before(case) {
        return stay(format!(
            "the controllers did not decide in time, or host {} gave up, so the guest has continued; try again",
            peer.name
        ));
    }
    let ask_at = match case.progress.action(ActionKind::AskForPromise) {
        Some(ActionState::Done { at }) => at.plus(PROMISE_INTERVAL),
        Some(ActionState::InProgress | ActionState::Failed { .. }) => case.now,
        None => case.progress.stage_since.map_or_else(BootTime::default, |since| since.plus(DECISION_TIMEOUT)),
    };
    if case.now < ask_at {
        return Decision::Wait(Some(ask_at));
    }
    case.execute(MigrationAction::AskForPromise { peer: peer.clone() })
}

/// An older copy of the ledger lacks that. A request for the promise would tell the target that the guest has not continued.
fn has_stayed_before(case: &Case<'_>) -> bool {
    matches!(case.domain, Sighting::Active(domain) if domain.cancelled_migrations.contains(&case.journal.migration))
}

/// Whether the cluster has decided, other than by this migration's order, that the paused guest never continues here.
fn is_paused_copy_unwanted(case: &Case<'_>) -> bool {
    let stamp = case.journal.stamp;
    match case.entry {
        None => matches!(case.domain, Sighting::Inactive),
        Some(LedgerEntry::Absent(absent)) => absent.stamp >= stamp,
        Some(LedgerEntry::Present(_)) if case.order().is_some() => false,
        Some(LedgerEntry::Present(desired_vm)) => {
            let is_elsewhere = desired_vm.migration.as_ref().is_some_and(|order| order.role == MigrationRole::Target);
            case.is_placed_anew() || is_elsewhere || desired_vm.effective_run_strategy() == RunStrategy::Halted
        }
    }
}

/// Ends the paused domain. `afterwards` applies when a scan shows that it has ended.
fn release(case: &Case<'_>, afterwards: Decision) -> Decision {
    match (case.progress.action(ActionKind::Release), case.domain) {
        (None, _) => case.execute(MigrationAction::Release),
        (Some(_), Sighting::Unknown) => Decision::Wait(None),
        (Some(_), Sighting::Active(_)) => Decision::ForceOff,
        (Some(_), Sighting::Inactive) => afterwards,
    }
}

pub(super) fn decide_staying(case: &Case<'_>, reason: &str) -> Decision {
    let has_nothing_to_continue =
        case.progress.action(ActionKind::Stay).is_some() && matches!(case.domain, Sighting::Inactive);
    if case.progress.is_done(ActionKind::Stay) || has_nothing_to_continue {
        return Decision::Enter(Stage::Stayed { reason: reason.into() });
    }
    // A guest that is to be removed stays paused, so the migration answers for it until it has ended: a restore of the
    // controllers may bring the VM back, and nothing else would continue it then.
    let is_removed = matches!(case.entry, Some(LedgerEntry::Absent(absent)) if absent.stamp >= case.journal.stamp);
    match case.domain {
        Sighting::Active(_) if is_removed => return Decision::ForceOff,
        Sighting::Unknown if is_removed => return Decision::Wait(None),
        Sighting::Active(_) | Sighting::Unknown | Sighting::Inactive => {}
    }
    // This needs no start lease: the guest has never ceased to belong to this host, and a lost leader must not pause it.
    let resume = case.desired_vm().or(case.orphaned).is_some_and(|desired_vm| !desired_vm.power.paused);
    case.execute(MigrationAction::Stay { resume })
}

fn stay(reason: String) -> Decision {
    Decision::Enter(Stage::Staying { reason })
}

/// Why a source that has not sent everything gives up.
fn reason_to_stay(case: &Case<'_>, order: &MigrationOrder) -> Option<String> {
    let desired_vm = case.desired_vm()?;
    let reason = match case.domain {
        _ if order.state == MigrationState::Aborting => ABORTED,
        _ if case.host_shuts_down => "the source is shutting down; drain a host before it is shut down",
        _ if desired_vm.effective_run_strategy() == RunStrategy::Halted => "the VM was stopped",
        Sighting::Inactive => "the VM does not run any more",
        Sighting::Active(domain) if desired_vm.should_shut_down(domain.metadata.restart_count) => {
            "the VM is being restarted; try again afterwards"
        }
        Sighting::Active(domain) if domain.state == DomainState::Panicked => "the guest's kernel has panicked",
        Sighting::Active(_) | Sighting::Unknown => return None,
    };
    Some(reason.into())
}
