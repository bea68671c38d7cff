//! Decides when the etcd of a guest cluster is backed up, and follows its restore (decision 35).

use berth_model::guest_cluster::{EtcdBackup, GuestNode, NodeStage};
use berth_model::{Millis, Name};

use super::findings::{Pace, elapsed};
use super::plan::{Facts, Plan};
use super::port::NodeConsole;
use super::progress::clause;

const RETRY_DELAY: Millis = Millis::seconds(60);

/// What a backup is for.
#[derive(Clone, Debug)]
pub(super) struct Attempt {
    /// The requests that had been made when it began.
    pub(super) requests: u32,
    /// The image of an upgrade that waits for it.
    pub(super) image: Option<Name>,
}

/// The last attempt of this leader.
pub(super) struct Outcome {
    pub(super) at: Millis,
    pub(super) attempt: Attempt,
    pub(super) result: Result<EtcdBackup, String>,
}

impl<'a> Facts<'a> {
    /// Whether the control plane must not get its first node of a new image yet.
    pub(super) fn does_upgrade_wait(self) -> bool {
        let (spec, observed) = (&self.cluster.spec, &self.cluster.observed);
        let has_begun =
            |node: &GuestNode| node.is_control_plane() && node.image == spec.image && node.stage < NodeStage::Deleting;
        spec.etcd_backups.is_some()
            && observed.has_been_ready
            && self.control_plane_image() != &spec.image
            && observed.backups.before_image.as_ref() != Some(&spec.image)
            && !self.cluster.nodes.iter().any(has_begun)
    }

    pub(super) fn due_backup(self) -> Option<Attempt> {
        let Facts { cluster, findings, now, wall_clock, .. } = self;
        let (spec, backups) = (cluster.spec.etcd_backups.as_ref()?, &cluster.observed.backups);
        if !cluster.observed.has_been_ready || cluster.requests.restore.is_some() {
            return None;
        }
        let attempt = Attempt {
            requests: cluster.requests.backups,
            image: self.does_upgrade_wait().then(|| cluster.spec.image.clone()),
        };
        // One from a clock that was ahead does not count.
        let is_recent = |last: &EtcdBackup| {
            last.pool == spec.pool && last.saved_at <= wall_clock && wall_clock.since(last.saved_at) < spec.every
        };
        let is_needed =
            attempt.image.is_some() || !backups.problem.is_empty() || !backups.last.as_ref().is_some_and(is_recent);
        let has_just_failed =
            findings.backup.as_ref().is_some_and(|last| last.result.is_err() && elapsed(last.at, now) < RETRY_DELAY);
        (attempt.requests != backups.answered || is_needed && !has_just_failed).then_some(attempt)
    }

    /// The node that waits for the backup from which the cluster is restored.
    pub(super) fn waiting_founder(self) -> Option<&'a GuestNode> {
        self.cluster.requests.restore.as_ref()?;
        let founder = self.cluster.nodes.iter().find(|node| node.is_founder && node.stage == NodeStage::Joining)?;
        let reading = self.of(founder).console.as_ref()?;
        // Only a later console tells whether it still waits.
        let is_due = self
            .findings
            .delivery
            .as_ref()
            .is_none_or(|(at, _)| elapsed(*at, reading.at) >= Pace::of(self.cluster).busy);
        (is_due && reading.console.step.starts_with(NodeConsole::STEP_BEFORE_RESTORE)).then_some(founder)
    }
}

impl Plan<'_> {
    pub(super) fn record_backup(&mut self) {
        let (facts @ Facts { cluster, findings, .. }, backups) = (self.facts, &mut self.observed.backups);
        if let Some(Outcome { attempt, result, .. }) = &findings.backup {
            backups.answered = attempt.requests;
            backups.problem = result.as_ref().err().map_or_default(|problem| clause(problem));
            if let Some(backup) = result.as_ref().ok().filter(|backup| backups.last.as_ref() != Some(backup)) {
                backups.last = Some(backup.clone());
                backups.before_image = attempt.image.clone().or_else(|| backups.before_image.take());
            }
        }
        // The next upgrade needs its own, even if it has the same image.
        if facts.control_plane_image() == &cluster.spec.image {
            backups.before_image = None;
        }
        if cluster.spec.etcd_backups.is_none() {
            (backups.answered, backups.problem) = (cluster.requests.backups, String::new());
        }
    }
}
