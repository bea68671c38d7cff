//! What the daemon did and heard about a migration since it started.

use std::collections::BTreeMap;

use berth_model::Millis;
use berth_model::mobility::MigrationFigures;

use super::ActionKind;
use super::convergence::Convergence;
use crate::clock::BootTime;
use crate::journal::backoff;

/// Shortest interval of reports that differ only in their figures: every controller stores each one.
const FIGURES_INTERVAL: Millis = Millis::seconds(2);
/// Longest delay before a failed action is repeated. It is short, because the guest may be paused.
const MAX_ACTION_BACKOFF: Millis = Millis::seconds(4);

/// The last try of an action.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ActionState {
    InProgress,
    Done { at: BootTime },
    Failed { error: String, retry_at: BootTime },
}

#[derive(Clone, Debug, Default)]
pub(crate) struct MigrationProgress {
    /// When this run of the daemon entered the stage; `None` if an earlier one did.
    pub(crate) stage_since: Option<BootTime>,
    actions: BTreeMap<ActionKind, ActionState>,
    failed_actions: u32,
    /// Why the transfer has ended too early.
    pub(crate) failure: Option<String>,
    /// Source: whether the transfer is complete.
    pub(crate) is_sent: bool,
    /// Source: whether the target has given its promise.
    pub(crate) is_promised: bool,
    /// Target: when the source last asked for the promise, and so had not continued the guest.
    pub(crate) promise_wanted_at: Option<BootTime>,
    /// Target: whether a scan has shown the arriving domain.
    pub(crate) has_seen_domain: bool,
    /// Source: set when the transfer begins.
    pub(crate) convergence: Option<Convergence>,
    /// The figures that the hypervisor has reported last.
    pub(crate) figures: MigrationFigures,
    /// The figures for reports during the transfer, and when they were taken.
    pub(crate) published_figures: Option<(MigrationFigures, BootTime)>,
}

impl MigrationProgress {
    pub(crate) fn new(figures: MigrationFigures) -> Self {
        Self { figures, ..Self::default() }
    }

    pub(crate) fn action(&self, kind: ActionKind) -> Option<&ActionState> {
        self.actions.get(&kind)
    }

    pub(crate) fn is_done(&self, kind: ActionKind) -> bool {
        matches!(self.action(kind), Some(ActionState::Done { .. }))
    }

    pub(crate) fn record_start(&mut self, kind: ActionKind, now: BootTime) {
        self.actions.insert(kind, ActionState::InProgress);
        if kind == ActionKind::Send {
            self.convergence = Some(Convergence::new(now));
        }
    }

    pub(crate) fn record_success(&mut self, kind: ActionKind, now: BootTime) {
        self.actions.insert(kind, ActionState::Done { at: now });
    }

    pub(crate) fn record_failure(&mut self, kind: ActionKind, error: String, now: BootTime) {
        self.failed_actions = self.failed_actions.saturating_add(1);
        let retry_at = now.plus(backoff(self.failed_actions).min(MAX_ACTION_BACKOFF));
        self.actions.insert(kind, ActionState::Failed { error, retry_at });
    }

    /// Call this for an action that certainly never began.
    pub(crate) fn record_expiry(&mut self, kind: ActionKind) {
        self.actions.remove(&kind);
    }

    pub(crate) fn record_figures(&mut self, figures: MigrationFigures, is_auto_converging: bool, now: BootTime) {
        let Some(convergence) = &mut self.convergence else { return };
        convergence.record(figures, is_auto_converging, now);
        self.figures = figures;
        if self.published_figures.is_none_or(|(_, at)| now.since(at) >= FIGURES_INTERVAL) {
            self.published_figures = Some((figures, now));
        }
    }
}
