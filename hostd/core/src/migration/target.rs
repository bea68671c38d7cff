//! Decisions of the host that a VM moves to.

use berth_model::Millis;
use berth_model::mobility::{MigrationRole, MigrationState};

use super::{ActionKind, ActionState, Case, Decision, MigrationAction, Readiness, Sighting, Stage};
use crate::ledger::LedgerEntry;
use crate::step::DomainSpec;

/// How long a promise is remembered, from when it was given or the daemon started. A source that is cut off from the
/// controllers asks for it although the migration has ended.
const PROMISE_KEPT_FOR: Millis = Millis::seconds(3600);

pub(super) fn decide_preparing(case: &Case<'_>, arrival: impl FnOnce() -> Readiness<Box<DomainSpec>>) -> Decision {
    let state = case.progress.action(ActionKind::Prepare);
    // A domain that this migration has not created must stay as it is.
    let refuse =
        |reason| Decision::Enter(if state.is_some() { Stage::Refusing { reason } } else { Stage::Refused { reason } });
    if let Some(reason) = reason_to_refuse(case) {
        return refuse(reason);
    }
    let Some(order) = case.order().filter(|order| order.state == MigrationState::Booked) else {
        return refuse("the target has lost its record of the migration; try again".into());
    };
    match (state, case.domain) {
        (Some(ActionState::Done { .. }), _) => Decision::Enter(Stage::Ready),
        (Some(ActionState::Failed { error, .. }), _) => refuse(error.clone()),
        (Some(ActionState::InProgress), _) | (None, Sighting::Unknown) => Decision::Wait(None),
        (None, _) if case.earlier_stage.is_some() => Decision::Wait(None),
        (None, Sighting::Active(_)) => refuse("the target still runs an earlier domain of the VM".into()),
        (None, Sighting::Inactive) => match arrival() {
            Readiness::Ready(spec) => case.execute(MigrationAction::Prepare { spec, order: order.clone() }),
            Readiness::NotYet => Decision::Wait(None),
            Readiness::Never(reason) => refuse(reason),
        },
    }
}

pub(super) fn decide_ready(case: &Case<'_>) -> Decision {
    if case.progress.stage_since.is_none() {
        return refusing("the host daemon of the target has restarted; try again".into());
    }
    if let Some(reason) = reason_to_refuse(case) {
        return refusing(reason);
    }
    if case.progress.has_seen_domain && matches!(case.domain, Sighting::Inactive) {
        return refusing("QEMU has ended on the target; see its log there".into());
    }
    if may_finish(case) { Decision::Enter(Stage::Finishing) } else { Decision::Wait(None) }
}

/// Like a start, this needs the lease: without it, an operator may have declared the host dead, and the VM may run on the
/// source again (invariant: One host per VM). While the target waits, the source can get its promise.
fn may_finish(case: &Case<'_>) -> bool {
    case.has_start_lease && case.order().is_some_and(|order| order.state == MigrationState::Switched)
}

pub(super) fn decide_finishing(case: &Case<'_>) -> Decision {
    let state = case.progress.action(ActionKind::Finish);
    if state.is_none() && case.progress.stage_since.is_some() {
        // This daemon knows that the step has not begun, so it can still refuse.
        return match case.desired_vm() {
            Some(desired_vm) if may_finish(case) => {
                case.execute(MigrationAction::Finish { paused: desired_vm.power.paused })
            }
            Some(_) | None => refusing("the target has lost its connection to the controllers; try again".into()),
        };
    }
    match case.domain {
        Sighting::Unknown => Decision::Wait(None),
        Sighting::Active(domain) if domain.is_held_by_migration => case.execute(MigrationAction::Discard),
        Sighting::Active(_) => Decision::Enter(Stage::Arrived),
        Sighting::Inactive if state.is_none() && may_run_on_source(case) => Decision::Wait(None),
        Sighting::Inactive => {
            let detail = match state {
                Some(ActionState::Failed { error, .. }) => error,
                Some(ActionState::InProgress | ActionState::Done { .. }) => "QEMU has ended",
                None => "the target or its host daemon has restarted",
            };
            let reason = format!("the guest has crashed when it was to continue; its disks are complete: {detail}");
            Decision::Enter(Stage::Lost { reason })
        }
    }
}

/// A host that has lost its record of the migration may have given its promise. The source then has the guest, and reports that.
/// Otherwise it keeps asking, or is declared dead (invariant: One host per VM).
fn may_run_on_source(case: &Case<'_>) -> bool {
    case.progress.promise_wanted_at.is_none() && case.order().is_some_and(|order| !order.is_source_outdated)
}

pub(super) fn decide_refusing(case: &Case<'_>, reason: &str) -> Decision {
    match (case.progress.is_done(ActionKind::Discard), case.domain) {
        (true, Sighting::Unknown) => Decision::Wait(None),
        (true, Sighting::Inactive) => Decision::Enter(Stage::Refused { reason: reason.into() }),
        (true, Sighting::Active(_)) => Decision::ForceOff,
        (false, _) => case.execute(MigrationAction::Discard),
    }
}

pub(super) fn decide_refused(case: &Case<'_>) -> Decision {
    if case.order().is_some() {
        return Decision::Wait(None);
    }
    let forget_at = case.progress.stage_since.unwrap_or(case.daemon_started_at).plus(PROMISE_KEPT_FOR);
    if case.now >= forget_at || may_start_vm(case.entry) { Decision::Forget } else { Decision::Wait(Some(forget_at)) }
}

/// Whether the VM belongs to this host even if it refuses: after a restore, or when the source was declared dead. Its
/// promise is worthless then.
pub(crate) fn may_start_vm(entry: Option<&LedgerEntry>) -> bool {
    let Some(LedgerEntry::Present(desired_vm)) = entry else { return false };
    desired_vm.migration.as_ref().is_none_or(|order| order.role == MigrationRole::Source || order.is_source_outdated)
}

fn refusing(reason: String) -> Decision {
    Decision::Enter(Stage::Refusing { reason })
}

fn reason_to_refuse(case: &Case<'_>) -> Option<String> {
    if case.order().is_none() {
        Some("the migration was aborted".into())
    } else if case.host_shuts_down {
        Some("the target is shutting down; choose another host".into())
    } else {
        case.progress.failure.clone()
    }
}
