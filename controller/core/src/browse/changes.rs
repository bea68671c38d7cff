//! Which kinds of objects have changed, for clients that then read again what they show.
//!
//! Only the last change of each kind in each project is remembered. So there is no queue that a slow client could overflow,
//! and an answer is as small after a million changes as after one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use berth_model::access::Right;
use berth_model::image::Image;
use berth_model::{Actor, Name, Revision};
use berth_state::history::ObjectKind;
use berth_state::{Change, Cluster, ObjectVersions};
use tokio::sync::watch;

use super::rights::Rights;
use crate::error::Error;
use crate::handle::Control;
use crate::reader::Reader;
use crate::watch_cache::{WatchEvent, WatchEventKind};

/// The last change of each kind, on this member.
#[derive(Debug, Default)]
pub struct ChangeLog {
    /// Counts what was recorded. Revisions would not do: the free space of pools changes without one.
    count: u64,
    /// The count at which anything may have changed.
    reset_at: u64,
    /// By kind and project; a project is its own.
    last: BTreeMap<(ObjectKind, Option<Name>), u64>,
}

impl ChangeLog {
    /// Returns whether there was anything to record. `events` are those of the watches of VMs.
    pub(crate) fn record(&mut self, changes: &[Change], events: &[WatchEvent], pools_changed: bool) -> bool {
        self.count += 1;
        for change in changes {
            let Some((kind, meta)) = change.object.kind_and_meta() else { continue };
            let project = if kind == ObjectKind::Project { &meta.name } else { &meta.project };
            let has_project = kind == ObjectKind::Project
                || kind.is_in_project()
                || kind == ObjectKind::Image && Image::owner(meta).is_some();
            self.last.insert((kind, has_project.then(|| project.clone())), self.count);
            if matches!(change.object, ObjectVersions::Project { after: None, .. }) {
                self.reset();
            }
        }
        // The status of a VM also changes with its host, its migration and the settings of failover.
        for event in events {
            let (WatchEventKind::Added(vm, _) | WatchEventKind::Modified(vm, _) | WatchEventKind::Deleted(vm)) =
                &event.kind;
            self.last.insert((ObjectKind::Vm, Some(vm.meta.project.clone())), self.count);
        }
        if pools_changed {
            self.last.insert((ObjectKind::Pool, None), self.count);
        }
        !changes.is_empty() || pools_changed
    }

    /// Forgets everything: after a snapshot, and so that deleted projects leave nothing behind.
    pub(crate) fn reset(&mut self) {
        self.count += 1;
        self.reset_at = self.count;
        self.last.clear();
    }
}

/// What has changed for one caller.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Changes {
    pub revision: Revision,
    pub kinds: BTreeSet<ObjectKind>,
    /// Anything may have changed.
    pub is_everything: bool,
}

impl Changes {
    pub fn is_empty(&self) -> bool {
        self.kinds.is_empty() && !self.is_everything
    }
}

/// Follows the changes that one caller may know of.
#[derive(Debug)]
pub struct ChangeWatch {
    log: watch::Receiver<ChangeLog>,
    state: watch::Receiver<Arc<Cluster>>,
    actor: Actor,
    project: Option<Name>,
    /// The count of the log and the caller's rights at the last answer.
    seen: Option<(u64, Rights)>,
}

impl Control {
    /// Without a project, of all projects.
    pub fn watch_changes(&self, actor: Actor, project: Option<Name>) -> ChangeWatch {
        let log = self.state_readers.change_log.clone();
        ChangeWatch { log, state: self.state_changes(), actor, project, seen: None }
    }
}

impl ChangeWatch {
    /// Waits until there may be something to take.
    pub async fn changed(&mut self) {
        if self.log.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// The changes since the last call; everything at the first. Fails once the caller has no role.
    pub fn take(&mut self) -> Result<Changes, Error> {
        let since = self.seen.as_ref().map_or(0, |(count, _)| *count);
        let (count, was_reset, changed) = {
            let log = self.log.borrow_and_update();
            let changed = log.last.iter().filter(|(_, at)| **at > since).map(|(key, _)| key.clone());
            (log.count, log.reset_at > since, changed.collect::<Vec<_>>())
        };
        // The state is published before the log, so it has all these changes.
        let reader = Reader::of(self.actor.clone(), Arc::clone(&self.state.borrow()));
        let view = reader.authorise_any_role()?;
        let affects_rights = |kind| matches!(kind, ObjectKind::Account | ObjectKind::Role | ObjectKind::Project);
        let before = self.seen.take().map(|(_, rights)| rights);
        let kept = before.clone().filter(|_| !was_reset && !changed.iter().any(|(kind, _)| affects_rights(*kind)));
        let rights = kept.unwrap_or_else(|| Rights::of(view, &self.actor));
        let is_everything = was_reset || before.as_ref() != Some(&rights);
        let is_shown = |(kind, project): &(ObjectKind, Option<Name>)| {
            let is_elsewhere = self.project.as_ref().zip(project.as_ref()).is_some_and(|(wanted, its)| wanted != its);
            // Those who look at one project can still choose another, and have the images of all in one list.
            (!is_elsewhere || matches!(kind, ObjectKind::Project | ObjectKind::Image))
                && may_know(&reader, &rights, *kind, project.as_ref())
        };
        let kinds = changed.into_iter().filter(is_shown).map(|(kind, _)| kind).collect();
        self.seen = Some((count, rights));
        Ok(Changes { revision: view.revision, kinds, is_everything })
    }
}

/// Whether a caller with some role may learn that an object of this kind has changed.
fn may_know(reader: &Reader, rights: &Rights, kind: ObjectKind, project: Option<&Name>) -> bool {
    let allows = |right| reader.allows(right, project);
    let allows_somewhere = |right| allows(right) || rights.projects.iter().any(|(_, rights)| rights.contains(&right));
    match kind {
        ObjectKind::Image => project.is_none() || allows(Right::VolumeRead),
        ObjectKind::InstanceType
        | ObjectKind::Preference
        | ObjectKind::Role
        | ObjectKind::StorageClass
        | ObjectKind::MigrationPolicy
        | ObjectKind::ClusterMobility => true,
        ObjectKind::Vm | ObjectKind::Migration | ObjectKind::DisruptionBudget | ObjectKind::GuestCluster => {
            allows(Right::VmRead)
        }
        ObjectKind::Volume | ObjectKind::Snapshot | ObjectKind::Job => allows(Right::VolumeRead),
        ObjectKind::Network | ObjectKind::NetworkObject(_) => allows(Right::NetworkRead),
        ObjectKind::Secret => allows(Right::SecretRead),
        ObjectKind::Kube => allows(Right::ConfigRead),
        ObjectKind::Project => allows(Right::ProjectRead),
        ObjectKind::Host | ObjectKind::Drain | ObjectKind::Pool | ObjectKind::Ceph => allows(Right::HostRead),
        ObjectKind::Account => allows(Right::AccountRead) || allows_somewhere(Right::MemberRead),
        ObjectKind::Token => allows(Right::AccountRead),
        ObjectKind::Settings
        | ObjectKind::Notifications
        | ObjectKind::Authority
        | ObjectKind::UpdateSettings
        | ObjectKind::Rollout
        | ObjectKind::RolloutMachine => allows(Right::ClusterRead),
    }
}
