//! The settings for updates and the last rollout in the replicated state, and their commands.

use std::sync::Arc;

use berth_model::access::Right;
use berth_model::update::{
    ChannelState, MachineStage, PlannedMachine, Release, Rollout, RolloutMachine, RolloutState, UpdateSettings,
    UpdateSpec,
};
use berth_model::{Generation, HostUid, Name, Revision, Uid, VmUid};
use imbl::OrdMap;

use crate::{Body, Change, Cluster, ObjectVersions, Precondition};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Updates {
    pub settings: Option<Arc<UpdateSettings>>,
    pub rollout: Option<Arc<Rollout>>,
    /// Those of `rollout`, by position.
    pub machines: OrdMap<u32, Arc<RolloutMachine>>,
}

/// All need cluster version 3.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum UpdateCommand {
    /// Also asks the leader to read the source.
    Configure {
        spec: UpdateSpec,
        expect: Precondition,
    },
    /// The leader has read the source with the settings of this generation.
    NoteChannel {
        generation: Generation,
        found: ChannelState,
    },
    Start {
        uid: Uid,
        version: String,
        ignores_window: bool,
        machines: Vec<PlannedMachine>,
    },
    Steer {
        rollout: Uid,
        action: RolloutAction,
        expect: Precondition,
    },
    /// Why the leader begins with no further machine; empty if it does.
    NoteWait {
        message: String,
        is_for_window: bool,
    },
    /// The leader has decided this for the machine at that revision.
    Advance {
        position: u32,
        revision: Revision,
        step: MachineStep,
    },
    /// The leader migrates a VM that runs on an old QEMU.
    RenewVm {
        vm: VmUid,
        migration: Uid,
        to: Option<HostUid>,
    },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RolloutAction {
    Pause,
    Resume { skip: Vec<Name>, ignores_window: bool },
    Cancel,
    RollBack,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MachineStep {
    /// It waits for something else than before.
    Wait(String),
    /// It is its turn.
    Drain,
    /// The window has closed, or its drain must be repeated.
    Postpone,
    /// It is empty, and the cluster can spare it.
    Update,
    /// It has the version and is healthy.
    Finish,
    /// `is_intact`: this attempt has left it as it was.
    Fail { reason: String, is_intact: bool },
    /// It has left the cluster.
    Skip,
}

impl From<UpdateCommand> for Body {
    fn from(command: UpdateCommand) -> Self {
        Self::Update(Box::new(command))
    }
}

impl UpdateCommand {
    /// Name in logs, metrics and history.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Configure { .. } => "ConfigureUpdates",
            Self::NoteChannel { .. } => "NoteChannel",
            Self::Start { .. } => "StartRollout",
            Self::Steer { action: RolloutAction::Pause, .. } => "PauseRollout",
            Self::Steer { action: RolloutAction::Resume { .. }, .. } => "ResumeRollout",
            Self::Steer { action: RolloutAction::Cancel, .. } => "CancelRollout",
            Self::Steer { action: RolloutAction::RollBack, .. } => "ReverseRollout",
            Self::NoteWait { .. } => "NoteRolloutWait",
            Self::Advance { .. } => "AdvanceRollout",
            Self::RenewVm { .. } => "RenewVm",
        }
    }

    /// None: no operator may send it.
    pub(crate) fn required_rights(&self) -> Option<Vec<(Right, Option<Name>)>> {
        match self {
            Self::Configure { .. } | Self::Start { .. } | Self::Steer { .. } => {
                Some(vec![(Right::ClusterUpdate, None)])
            }
            Self::NoteChannel { .. } | Self::NoteWait { .. } | Self::Advance { .. } | Self::RenewVm { .. } => None,
        }
    }
}

impl Updates {
    pub fn spec(&self) -> UpdateSpec {
        self.settings.as_ref().map_or_default(|settings| settings.spec.clone())
    }

    pub fn running_rollout(&self) -> Option<&Arc<Rollout>> {
        self.rollout.as_ref().filter(|rollout| rollout.state == RolloutState::Running)
    }

    /// Whether machines are disturbed, or will be without a further request.
    pub fn is_active(&self) -> bool {
        self.running_rollout().is_some() || self.machine_under_way().is_some()
    }

    fn machine_under_way(&self) -> Option<&Arc<RolloutMachine>> {
        self.machines.values().find(|machine| machine.stage.is_under_way())
    }

    /// The unfinished machines of the batch whose turn it is.
    pub fn current_batch(&self) -> Vec<&Arc<RolloutMachine>> {
        let open = || self.machines.values().filter(|machine| !machine.stage.is_finished());
        let batches = open().map(|machine| machine.plan.batch);
        let is_rollback = self.rollout.as_ref().is_some_and(|rollout| rollout.is_rollback);
        let current = if is_rollback { batches.max() } else { batches.min() };
        open().filter(|machine| Some(machine.plan.batch) == current).collect()
    }

    /// The release with this version, or the newest if that is empty; or why the channel does not offer it.
    pub fn offered_release(&self, version: &str) -> Result<&Release, String> {
        let settings = self.settings.as_ref().filter(|settings| !settings.spec.source.is_empty());
        let UpdateSettings { spec, found, is_checked, .. } = &**settings.ok_or("no source of updates is set")?;
        let channel = spec.channel.name();
        if !found.problem.is_empty() {
            return Err(found.problem.clone());
        }
        if !is_checked && found.offered.is_empty() {
            return Err("the source of updates has not been read yet".into());
        }
        let version = match version {
            "" => found.offered.last().ok_or_else(|| format!("the channel {channel} offers no version"))?,
            named => named,
        };
        let release = found.index.release(version).ok_or_else(|| format!("the index has no version {version}"))?;
        match spec.channel.offers_from(release) {
            Some(_) if found.offered.contains(&release.version) => Ok(release),
            Some(from) => Err(format!("the channel {channel} offers version {version} from {from}")),
            None if release.is_withdrawn => Err(format!("version {version} was withdrawn")),
            None => Err(format!("version {version} is a preview, which only the channel alpha offers")),
        }
    }

    /// Says so if the version that this rollout installs was withdrawn.
    pub fn withdrawal(&self, rollout: &Rollout) -> Option<String> {
        let release = self.settings.as_ref()?.found.index.release(&rollout.version)?;
        (release.is_withdrawn && !rollout.is_rollback).then(|| format!("version {} was withdrawn", release.version))
    }

    /// Why no new rollout can start.
    pub fn start_obstacle(&self) -> Option<String> {
        let state = self.rollout.as_ref()?.state;
        if state.has_ended() {
            self.machine_under_way().map(|machine| format!("{} is still being updated", machine.meta.name))
        } else {
            Some(format!("the last rollout has not ended: it is {}", state.name()))
        }
    }

    /// Machines may have been updated since the backup, so its rollout must order nothing. Its cordons stay.
    pub(crate) fn cancel_after_restore(&mut self) {
        const REASON: &str = "the cluster was restored from a backup";
        if let Some(rollout) = self.rollout.as_mut().filter(|rollout| !rollout.state.has_ended()).map(Arc::make_mut) {
            (rollout.state, rollout.message) = (RolloutState::Cancelled, REASON.into());
        }
        while let Some(machine) = self.machine_under_way() {
            let failed = RolloutMachine { stage: MachineStage::Failed, message: REASON.into(), ..(**machine).clone() };
            self.machines.insert(failed.position, Arc::new(failed));
        }
    }
}

impl Cluster {
    /// Whether a drain has emptied this host, and nothing has come back.
    pub fn is_ready_for_update(&self, host: HostUid) -> bool {
        self.is_drained(host) && self.vms_that_need(host).next().is_none() && self.drain_obstacle(host).is_none()
    }

    /// Why the last rollout cannot be reversed now.
    pub fn rollback_obstacle(&self, rollout: &Rollout) -> Option<String> {
        let machines = || self.updates.machines.values();
        if rollout.is_rollback && !rollout.state.has_ended() {
            return Some("the rollout is being reversed already".into());
        }
        if self.info.is_some_and(|info| info.version > rollout.cluster_version) {
            return Some("the cluster version was raised, so the previous release cannot read the state".into());
        }
        if let Some(machine) = machines().find(|machine| machine.stage == MachineStage::Updating) {
            return Some(format!("{} is being updated; pause the rollout, and wait for it", machine.meta.name));
        }
        machines().all(|machine| !machine.is_changed).then(|| "all machines have their previous versions".into())
    }

    pub(crate) fn put_update_settings(&mut self, changes: &mut Vec<Change>, mut settings: UpdateSettings) {
        let revision = self.next_revision();
        settings.meta.revision = revision;
        let after = Some(Arc::new(settings));
        let before = std::mem::replace(&mut self.updates.settings, after.clone());
        changes.push(Change { revision, object: ObjectVersions::UpdateSettings { before, after } });
    }

    /// Stores or removes the rollout at the next revision, unless that changes nothing.
    pub(crate) fn set_rollout(&mut self, changes: &mut Vec<Change>, rollout: Option<Rollout>) {
        if self.updates.rollout.as_deref() == rollout.as_ref() {
            return;
        }
        let revision = self.next_revision();
        let after = rollout.map(|mut rollout| {
            rollout.meta.revision = revision;
            Arc::new(rollout)
        });
        let before = std::mem::replace(&mut self.updates.rollout, after.clone());
        changes.push(Change { revision, object: ObjectVersions::Rollout { before, after } });
    }

    pub(crate) fn put_rollout_machine(&mut self, changes: &mut Vec<Change>, mut machine: RolloutMachine) {
        let revision = self.next_revision();
        machine.meta.revision = revision;
        let after = Arc::new(machine);
        let before = self.updates.machines.insert(after.position, Arc::clone(&after));
        changes.push(Change { revision, object: ObjectVersions::RolloutMachine { before, after: Some(after) } });
    }

    pub(crate) fn remove_rollout(&mut self, changes: &mut Vec<Change>) {
        for (_, machine) in std::mem::take(&mut self.updates.machines) {
            let object = ObjectVersions::RolloutMachine { before: Some(machine), after: None };
            changes.push(Change { revision: self.next_revision(), object });
        }
        self.set_rollout(changes, None);
    }
}
