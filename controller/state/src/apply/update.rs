//! Commands about updates.
//!
//! The command that changes the stage of a machine also starts its drain or ends its cordon, so a new leader has nothing to
//! recover (invariant: Rollouts update only drained machines).

use berth_model::host::CordonOwner;
use berth_model::mobility::{MigrationCause, MigrationMethod};
use berth_model::update::{
    ChannelState, MachineStage, PlannedMachine, Rollout, RolloutMachine, RolloutState, UpdateSettings, UpdateSpec,
};
use berth_model::vm::CpuFeatures;
use berth_model::{ConditionStatus, Generation, HostUid, Meta, Name, Uid};

use super::migration::NewMigration;
use super::{check_revision, cordon, drain, migration, storage};
use crate::updates::{MachineStep, RolloutAction, UpdateCommand};
use crate::{Change, Cluster, Outcome, Precondition, Rejection};

pub(super) fn execute(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    command: &UpdateCommand,
) -> Result<Outcome, Rejection> {
    match command {
        UpdateCommand::Configure { spec, expect } => configure(cluster, changes, spec, *expect)?,
        UpdateCommand::NoteChannel { generation, found } => note_channel(cluster, changes, *generation, found)?,
        UpdateCommand::Start { uid, version, ignores_window, machines } => {
            start(cluster, changes, *uid, version, *ignores_window, machines)?;
        }
        UpdateCommand::Steer { rollout, action, expect } => {
            let found = cluster.updates.rollout.as_deref().filter(|found| found.meta.uid == *rollout).cloned();
            let found = found.ok_or_else(|| refused("another rollout has replaced this one".into()))?;
            check_revision("rollout", &found.meta.uid, found.meta.revision, *expect)?;
            steer(cluster, changes, found, action)?;
        }
        UpdateCommand::NoteWait { message, is_for_window } => {
            let mut rollout = running_rollout(cluster).ok_or(Rejection::PlanOutdated)?;
            (rollout.message, rollout.waits_for_window) = (message.clone(), *is_for_window);
            cluster.set_rollout(changes, Some(rollout));
        }
        UpdateCommand::Advance { position, revision, step } => {
            let machine = cluster.updates.machines.get(position).filter(|machine| machine.meta.revision == *revision);
            let machine = RolloutMachine::clone(machine.ok_or(Rejection::PlanOutdated)?);
            advance(cluster, changes, machine, step)?;
        }
        UpdateCommand::RenewVm { vm, migration, to } => {
            if !cluster.vms.get(vm).is_some_and(|vm| vm.has_old_qemu() && cluster.budget_objection(vm).is_none()) {
                return Err(Rejection::PlanOutdated);
            }
            let (method, cause) = (MigrationMethod::Live, MigrationCause::Renewal);
            let request = NewMigration { uid: *migration, vm: *vm, to: *to, method, cause, priority: None };
            return migration::request(cluster, changes, request);
        }
    }
    if let Some(rollout) = running_rollout(cluster).filter(|_| cluster.updates.current_batch().is_empty()) {
        set_state(cluster, changes, rollout, RolloutState::Done, String::new());
    }
    Ok(Outcome::Done)
}

/// A controller that goes back afterwards could not read the state.
pub(super) fn check_version_may_rise(cluster: &Cluster) -> Result<(), Rejection> {
    cluster.updates.start_obstacle().map(refused).map_or(Ok(()), Err)
}

const fn refused(reason: String) -> Rejection {
    Rejection::UpdateRefused { reason }
}

fn running_rollout(cluster: &Cluster) -> Option<Rollout> {
    cluster.updates.running_rollout().map(|rollout| Rollout::clone(rollout))
}

fn machines_where(cluster: &Cluster, is_wanted: impl Fn(&RolloutMachine) -> bool) -> Vec<RolloutMachine> {
    cluster.updates.machines.values().map(AsRef::as_ref).filter(|machine| is_wanted(machine)).cloned().collect()
}

fn new_meta(cluster: &Cluster, name: &str, uid: Uid) -> Meta {
    Meta::new(Name::default_project(), name.parse().expect("the name is valid"), uid, cluster.last_entry_time)
}

fn configure(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    spec: &UpdateSpec,
    expect: Precondition,
) -> Result<(), Rejection> {
    let mut settings = UpdateSettings {
        meta: new_meta(cluster, "updates", "updates".parse().expect("a lower-case word is a UID")),
        spec: spec.clone(),
        found: ChannelState::default(),
        is_checked: spec.source.is_empty(),
        declined: String::new(),
    };
    if let Some(before) = &cluster.updates.settings {
        settings.meta = Meta { generation: before.meta.generation.next(), ..before.meta.clone() };
        settings.declined.clone_from(&before.declined);
        // Another source with the same key is a mirror, whose index must not be older either.
        if before.spec.key == spec.key {
            settings.found.index = before.found.index.clone();
            if (&before.spec.source, before.spec.channel) == (&spec.source, spec.channel) {
                settings.found.offered.clone_from(&before.found.offered);
            }
        }
    }
    check_revision("settings object", &settings.meta.name, settings.meta.revision, expect)?;
    cluster.put_update_settings(changes, settings);
    Ok(())
}

fn note_channel(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    generation: Generation,
    found: &ChannelState,
) -> Result<(), Rejection> {
    let settings = cluster.updates.settings.as_deref().cloned().ok_or(Rejection::PlanOutdated)?;
    if settings.meta.generation != generation || found.index.check_follows(&settings.found.index).is_err() {
        return Err(Rejection::PlanOutdated);
    }
    cluster.put_update_settings(changes, UpdateSettings { found: found.clone(), is_checked: true, ..settings });
    if let Some(rollout) = running_rollout(cluster)
        && let Some(reason) = cluster.updates.withdrawal(&rollout)
    {
        set_state(cluster, changes, rollout, RolloutState::Failed, reason);
    }
    Ok(())
}

fn start(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: Uid,
    version: &str,
    ignores_window: bool,
    machines: &[PlannedMachine],
) -> Result<(), Rejection> {
    if let Some(obstacle) = cluster.updates.start_obstacle() {
        return Err(refused(obstacle));
    }
    let file = match version {
        "" => None,
        version => cluster.updates.offered_release(version).map_err(refused)?.file.clone(),
    };
    // A host that a failure has left cordoned returns to service with its next good update.
    let left_cordoned = machines_where(cluster, |machine| machine.holds_cordon);
    cluster.remove_rollout(changes);
    let rollout = Rollout {
        meta: new_meta(cluster, "rollout", uid),
        version: version.to_owned(),
        file,
        ignores_window,
        is_rollback: false,
        cluster_version: cluster.info.map_or(0, |info| info.version),
        state: RolloutState::Running,
        message: String::new(),
        waits_for_window: false,
    };
    cluster.set_rollout(changes, Some(rollout));
    for (plan, position) in machines.iter().zip(0_u32..) {
        let machine = RolloutMachine {
            meta: new_meta(cluster, plan.name.as_str(), storage::derive_uid(uid, "machine", position as usize)),
            position,
            plan: plan.clone(),
            stage: if plan.obstacle.is_empty() { MachineStage::Pending } else { MachineStage::Skipped },
            stage_since: cluster.last_entry_time,
            message: plan.obstacle.clone(),
            holds_cordon: left_cordoned.iter().any(|earlier| earlier.plan.host == plan.host),
            is_changed: false,
            true_conditions: Vec::new(),
            cpu_features: CpuFeatures::default(),
        };
        cluster.put_rollout_machine(changes, machine);
    }
    Ok(())
}

fn steer(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    mut rollout: Rollout,
    action: &RolloutAction,
) -> Result<(), Rejection> {
    if rollout.state.has_ended() && *action != RolloutAction::RollBack {
        return Err(refused(format!("the rollout has ended: it is {}", rollout.state.name())));
    }
    let state = match action {
        // It stands still already, and keeps its cause.
        RolloutAction::Pause if rollout.state == RolloutState::Failed => return Ok(()),
        RolloutAction::Pause => RolloutState::Paused,
        RolloutAction::Resume { skip, ignores_window } => {
            if let Some(reason) = cluster.updates.withdrawal(&rollout) {
                return Err(refused(reason));
            }
            skip_machines(cluster, changes, skip)?;
            for machine in machines_where(cluster, |machine| machine.stage == MachineStage::Failed) {
                set_stage(cluster, changes, machine, MachineStage::Pending, "");
            }
            rollout.ignores_window |= ignores_window;
            RolloutState::Running
        }
        RolloutAction::Cancel => {
            decline(cluster, changes, &rollout.version);
            RolloutState::Cancelled
        }
        RolloutAction::RollBack => {
            if let Some(obstacle) = cluster.rollback_obstacle(&rollout) {
                return Err(refused(obstacle));
            }
            decline(cluster, changes, &rollout.version);
            for machine in machines_where(cluster, |_| true) {
                if machine.is_changed {
                    set_stage(cluster, changes, machine, MachineStage::Pending, "");
                } else if !machine.stage.is_finished() {
                    set_stage(cluster, changes, machine, MachineStage::Skipped, "it was not updated");
                }
            }
            (rollout.is_rollback, rollout.ignores_window) = (true, true);
            RolloutState::Running
        }
    };
    rollout.meta.generation = rollout.meta.generation.next();
    set_state(cluster, changes, rollout, state, String::new());
    Ok(())
}

fn skip_machines(cluster: &mut Cluster, changes: &mut Vec<Change>, names: &[Name]) -> Result<(), Rejection> {
    let skipped = machines_where(cluster, |machine| names.contains(&machine.meta.name));
    if let Some(unknown) = names.iter().find(|name| skipped.iter().all(|machine| machine.meta.name != **name)) {
        return Err(refused(format!("the rollout has no machine {unknown}")));
    }
    // Its order may be on its way, and it would go down together with the next one.
    let is_busy =
        |machine: &&RolloutMachine| machine.plan.controller.is_some() && machine.stage == MachineStage::Updating;
    if let Some(busy) = skipped.iter().find(is_busy) {
        return Err(refused(format!("{} is a controller, and its update has not ended", busy.meta.name)));
    }
    for machine in skipped.into_iter().filter(|machine| !machine.stage.is_finished()) {
        let message = match machine.message.as_str() {
            "" => "an operator has left it out".into(),
            cause => format!("an operator has left it out ({cause})"),
        };
        set_stage(cluster, changes, machine, MachineStage::Skipped, &message);
    }
    Ok(())
}

fn decline(cluster: &mut Cluster, changes: &mut Vec<Change>, version: &str) {
    if let Some(settings) = cluster.updates.settings.as_deref().filter(|_| !version.is_empty()).cloned() {
        cluster.put_update_settings(changes, UpdateSettings { declined: version.to_owned(), ..settings });
    }
}

/// A rollout that does not run has no drains.
fn set_state(cluster: &mut Cluster, changes: &mut Vec<Change>, rollout: Rollout, state: RolloutState, message: String) {
    cluster.set_rollout(changes, Some(Rollout { state, message, waits_for_window: false, ..rollout }));
    if state != RolloutState::Running {
        for machine in machines_where(cluster, |machine| machine.stage == MachineStage::Draining) {
            set_stage(cluster, changes, machine, MachineStage::Pending, "");
        }
    }
}

fn advance(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    mut machine: RolloutMachine,
    step: &MachineStep,
) -> Result<(), Rejection> {
    let rollout = cluster.updates.rollout.as_deref().cloned().ok_or(Rejection::PlanOutdated)?;
    let host = machine.plan.host.and_then(|host| cluster.hosts.get(&host)).cloned();
    let is_its_turn = rollout.state == RolloutState::Running
        && cluster.updates.current_batch().iter().any(|due| due.position == machine.position);
    let is_drained =
        machine.plan.host.is_none_or(|host| cluster.is_ready_for_update(host) && !cluster.has_held_start(host));
    match (step, machine.stage) {
        (MachineStep::Wait(message), _) => {
            cluster.put_rollout_machine(changes, RolloutMachine { message: message.clone(), ..machine });
        }
        (MachineStep::Drain, MachineStage::Pending) if is_its_turn => {
            if let Some(host) = host {
                let uid = storage::derive_uid(machine.meta.uid, &format!("drain at {}", cluster.revision), 0);
                let (deadline, expect) = (cluster.updates.spec().machine_timeout, Precondition::default());
                drain::start(CordonOwner::Rollout, cluster, changes, host.uid(), uid, deadline, expect)?;
                machine.holds_cordon |= !host.spec.cordoned || cluster.has_claims();
            }
            set_stage(cluster, changes, machine, MachineStage::Draining, "");
        }
        (MachineStep::Postpone, MachineStage::Draining) => {
            set_stage(cluster, changes, machine, MachineStage::Pending, "");
        }
        (MachineStep::Update, MachineStage::Draining) if is_its_turn && is_drained => {
            if !std::mem::replace(&mut machine.is_changed, true) {
                let conditions = host.iter().flat_map(|host| &host.conditions);
                let fulfilled = conditions.filter(|condition| condition.status == ConditionStatus::True);
                machine.true_conditions = fulfilled.map(|condition| condition.kind.clone()).collect();
                machine.cpu_features =
                    host.as_ref().map_or_default(|host| host.inventory.machines.guest_features.clone());
            }
            set_stage(cluster, changes, machine, MachineStage::Updating, "");
        }
        (MachineStep::Finish, MachineStage::Pending | MachineStage::Updating) => {
            machine.is_changed &= !rollout.is_rollback;
            set_stage(cluster, changes, machine, MachineStage::Done, "");
        }
        (MachineStep::Fail { reason, is_intact }, _) => {
            let cause = format!("{}: {reason}", machine.meta.name);
            if *is_intact {
                machine.is_changed &= rollout.is_rollback;
                end_cordon(cluster, changes, &mut machine);
            }
            set_stage(cluster, changes, machine, MachineStage::Failed, reason);
            if matches!(rollout.state, RolloutState::Running | RolloutState::Paused) {
                set_state(cluster, changes, rollout, RolloutState::Failed, cause);
            }
        }
        (MachineStep::Skip, _) => {
            machine.is_changed = false;
            set_stage(cluster, changes, machine, MachineStage::Skipped, "it has left the cluster");
        }
        (MachineStep::Drain | MachineStep::Postpone | MachineStep::Update | MachineStep::Finish, _) => {
            return Err(Rejection::PlanOutdated);
        }
    }
    Ok(())
}

/// A host whose update has begun takes VMs again only after a check of its health.
fn set_stage(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    mut machine: RolloutMachine,
    stage: MachineStage,
    message: &str,
) {
    let is_drain_given_up = machine.stage == MachineStage::Draining && stage != MachineStage::Updating;
    let is_own = |host: &HostUid| {
        !cluster.has_claims()
            || cluster.drain_of(*host).is_some_and(|drain| drain.meta.created_at == machine.stage_since)
    };
    if let Some(host) = machine.plan.host.filter(|host| is_drain_given_up && is_own(host)) {
        drain::cancel(cluster, changes, host);
    }
    if stage == MachineStage::Done || is_drain_given_up && !machine.is_changed {
        end_cordon(cluster, changes, &mut machine);
    }
    machine.meta.generation = machine.meta.generation.next();
    let (stage_since, message) = (cluster.last_entry_time, message.to_owned());
    cluster.put_rollout_machine(changes, RolloutMachine { stage, stage_since, message, ..machine });
}

fn end_cordon(cluster: &mut Cluster, changes: &mut Vec<Change>, machine: &mut RolloutMachine) {
    if let (true, Some(host)) = (std::mem::take(&mut machine.holds_cordon), machine.plan.host) {
        cordon::let_go(cluster, changes, host, CordonOwner::Rollout);
    }
}

/// An operator has uncordoned a host, so a later cordon is not that of the rollout.
pub(super) fn forget_cordon(cluster: &mut Cluster, changes: &mut Vec<Change>, host: HostUid) {
    let is_left_over = |machine: &RolloutMachine| machine.holds_cordon && !machine.stage.is_under_way();
    for machine in machines_where(cluster, |machine| machine.plan.host == Some(host) && is_left_over(machine)) {
        cluster.put_rollout_machine(changes, RolloutMachine { holds_cordon: false, ..machine });
    }
}
