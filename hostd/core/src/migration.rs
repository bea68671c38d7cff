//! A host's part of a migration (decision 19): a pure function of its order, its stored stage and the domain.
//!
//! ```text
//!  source   Settling ──> Sending ──Send──> Sent ──(Absent entry)──Release──> forgotten
//!              │            │               │ Aborting, or the promise
//!              │            └──────────> Staying ──Stay──> Stayed
//!              └─────────────────────────────────────────────^
//!
//!  target   Preparing ──Prepare──> Ready ──(Switched, start lease)──> Finishing ──Finish──> Arrived or Lost
//!              └─────────────────────┴──> Refusing ──Discard──> Refused
//! ```
//!
//! A stage is on disk before its step begins and before it is reported. The streams of a transfer end with the daemon, so
//! one that has restarted gives up where it may: in `Sending` and in `Ready`.

mod action;
pub mod convergence;
mod journal;
mod progress;
mod source;
mod target;

use berth_model::mobility::{MigrationOrder, MigrationRole};
use berth_model::session::DesiredVm;
use berth_model::vm::DomainState;

use crate::backend::ObservedDomain;
use crate::clock::BootTime;
use crate::ledger::LedgerEntry;
use crate::step::{DiskLocations, DomainSpec};

pub(crate) use action::ActionKind;
pub use action::{MigrationAction, MigrationEvent};
pub use journal::{MigrationJournal, Stage};
pub(crate) use progress::{ActionState, MigrationProgress};
pub(crate) use target::may_start_vm;

/// What a host does next for one migration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Decision {
    /// Until an event, or until this time.
    Wait(Option<BootTime>),
    Enter(Stage),
    Execute(MigrationAction),
    /// End the source's domain, because its VM is removed or [`MigrationAction::Release`] has not ended it.
    ForceOff,
    /// Remove the migration from the ledger.
    Forget,
}

/// What is known about the VM's domain (invariant: Unknown is not absent).
#[derive(Clone, Copy, Debug)]
pub(crate) enum Sighting<'a> {
    /// The last scan has failed, or began before the last step of the VM ended.
    Unknown,
    /// It has no QEMU process.
    Inactive,
    Active(&'a ObservedDomain),
}

/// Whether a host can begin its part, according to the ordinary plan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Readiness<T> {
    Ready(T),
    NotYet,
    /// It cannot become ready; the text says why.
    Never(String),
}

/// One migration with everything that affects the decision.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Case<'a> {
    pub(crate) journal: &'a MigrationJournal,
    pub(crate) progress: &'a MigrationProgress,
    pub(crate) entry: Option<&'a LedgerEntry>,
    /// The last entry of a VM that is an orphan.
    pub(crate) orphaned: Option<&'a DesiredVm>,
    pub(crate) domain: Sighting<'a>,
    pub(crate) locations: Option<&'a DiskLocations>,
    /// The stage of an earlier migration that still controls the VM's domain.
    pub(crate) earlier_stage: Option<&'a Stage>,
    pub(crate) is_step_in_progress: bool,
    pub(crate) has_start_lease: bool,
    pub(crate) host_shuts_down: bool,
    pub(crate) daemon_started_at: BootTime,
    pub(crate) now: BootTime,
}

/// The functions are called only in the stage that needs their answer, because they plan the VM.
pub(crate) fn decide(
    case: &Case<'_>,
    departure: impl FnOnce() -> Readiness<()>,
    arrival: impl FnOnce() -> Readiness<Box<DomainSpec>>,
) -> Decision {
    if let Some(decision) = check_stored_stage(case) {
        return decision;
    }
    match &case.journal.stage {
        Stage::Settling => source::decide_settling(case, departure),
        Stage::Sending => source::decide_sending(case),
        Stage::Sent => source::decide_sent(case),
        Stage::Staying { reason } => source::decide_staying(case, reason),
        Stage::Preparing => target::decide_preparing(case, arrival),
        Stage::Ready => target::decide_ready(case),
        Stage::Finishing => target::decide_finishing(case),
        Stage::Refusing { reason } => target::decide_refusing(case, reason),
        Stage::Refused { .. } => target::decide_refused(case),
        Stage::Stayed { .. } | Stage::Arrived | Stage::Lost { .. } => match case.order() {
            Some(_) => Decision::Wait(None),
            None => Decision::Forget,
        },
    }
}

/// Compares a stage that this daemon has read from disk with the domain, before anything is ended or promised. The ledger
/// may be an older copy, and the guest may have arrived or continued since.
fn check_stored_stage(case: &Case<'_>) -> Option<Decision> {
    let MigrationJournal { migration, stage, stamp, .. } = case.journal;
    if case.progress.stage_since.is_some() || !(stage.controls_domain() || *stage == Stage::Preparing) {
        return None;
    }
    let is_outdated =
        |domain: &ObservedDomain| domain.metadata.stamp > *stamp || domain.awaits_other_migration_than(*migration);
    match case.domain {
        Sighting::Unknown => Some(Decision::Wait(None)),
        Sighting::Active(domain) if stage.controls_domain() && is_outdated(domain) => Some(Decision::Forget),
        Sighting::Active(domain) => match stage {
            Stage::Preparing | Stage::Ready if domain.metadata.stamp == *stamp && !domain.is_held_by_migration => {
                Some(Decision::Enter(Stage::Arrived))
            }
            // The guest has continued here since. Its new epoch must not be taken for a placement that replaces a paused copy.
            Stage::Sent if domain.state == DomainState::Running && case.has_ordinary_entry() => {
                Some(Decision::Enter(Stage::Stayed { reason: String::new() }))
            }
            // The same, if its owner has paused it. That the domain notes no departure would prove nothing: release 0.3 notes none.
            Stage::Sent
                if domain.cancelled_migrations.contains(migration)
                    && case.has_ordinary_entry()
                    && case.is_placed_anew() =>
            {
                Some(Decision::Enter(Stage::Stayed { reason: String::new() }))
            }
            // It may have sent everything. It does not report that, but waits as if it had.
            Stage::Sending if domain.state == DomainState::Paused => Some(source::decide_sent(case)),
            _ => None,
        },
        Sighting::Inactive => None,
    }
}

impl<'a> Case<'a> {
    fn desired_vm(&self) -> Option<&'a DesiredVm> {
        match self.entry? {
            LedgerEntry::Present(desired_vm) => Some(desired_vm),
            LedgerEntry::Absent(_) => None,
        }
    }

    fn has_ordinary_entry(&self) -> bool {
        self.desired_vm().is_some() && self.order().is_none()
    }

    /// A restore raises the stamp too, but decides nothing.
    fn is_placed_anew(&self) -> bool {
        let earlier = self.journal.stamp;
        self.desired_vm().is_some_and(|vm| vm.stamp.incarnation == earlier.incarnation && vm.stamp > earlier)
    }

    /// The order of this migration.
    fn order(&self) -> Option<&'a MigrationOrder> {
        self.entry?.order().filter(|order| order.migration == self.journal.migration)
    }

    /// Executes an action, unless it must wait for another step of the VM or for the delay after its last failure.
    fn execute(&self, action: MigrationAction) -> Decision {
        match self.progress.action(action.kind()) {
            _ if self.is_step_in_progress => Decision::Wait(None),
            Some(ActionState::Failed { retry_at, .. }) if self.now < *retry_at => Decision::Wait(Some(*retry_at)),
            Some(_) | None => Decision::Execute(action),
        }
    }
}

/// How far the migrations of a VM keep the ordinary plan away from it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Hold {
    None,
    /// The source completes the changes that were requested before the migration.
    NoStart,
    /// The host has done its part, and waits for the order to end.
    OnlyHostShutdown,
    Complete,
}

impl Hold {
    /// `journals` are those of the entry's VM.
    pub(crate) fn of<'a>(entry: &LedgerEntry, journals: impl Iterator<Item = &'a MigrationJournal>) -> Self {
        let order = entry.order();
        let mut hold = if order.is_some() { Self::Complete } else { Self::None };
        for journal in journals {
            if journal.stage.controls_domain() {
                return Self::Complete;
            }
            if order.is_some_and(|order| order.migration == journal.migration) {
                hold = match journal.stage {
                    Stage::Settling => Self::NoStart,
                    Stage::Stayed { .. } | Stage::Arrived => Self::OnlyHostShutdown,
                    _ => Self::Complete,
                };
            }
        }
        hold
    }
}

/// Whether a domain of the entry's VM can only be one that has not arrived, so that it says nothing about the VM.
pub(crate) fn is_awaited<'a>(entry: &LedgerEntry, mut journals: impl Iterator<Item = &'a MigrationJournal>) -> bool {
    match entry.order() {
        Some(order) if order.role == MigrationRole::Target => !journals.any(|journal| {
            journal.migration == order.migration && matches!(journal.stage, Stage::Arrived | Stage::Lost { .. })
        }),
        Some(_) | None => {
            journals.any(|journal| matches!(journal.stage, Stage::Ready | Stage::Finishing | Stage::Refusing { .. }))
        }
    }
}
