//! One round of the leader over the machines whose turn it is: the next step of each, or what it waits for.
//!
//! The machines of a batch do not wait for each other, because their drains may: for a budget, for capacity, or for Ceph.

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_model::host::{Host, Liveness};
use berth_model::mobility::{Drain, DrainState};
use berth_model::update::{
    MachineStage, OrderProgress, Rollout, RolloutMachine, RolloutState, System, UpdateMethod, UpdateOrder, has_reached,
};
use berth_model::{ConditionStatus, Millis, Timestamp};
use berth_state::Cluster;
use berth_state::updates::{MachineStep, UpdateCommand};

use super::{Delivery, Destination, Survey};
use crate::liveness::TimeScale;
use crate::storage::limit_text;

/// How long a machine must stay healthy. Longer than a silent host counts as alive.
const PROBATION: Millis = Millis::seconds(15);
/// Pause after a delivery, which may have sent a gigabyte in vain.
const DELIVERY_PAUSE: Millis = Millis::seconds(20);
const SILENT: &str = "it does not respond";

/// By the ID of the order. A new leader starts without it, and so gives each machine its full time.
#[derive(Debug, Default)]
pub(crate) struct RoundMemory(BTreeMap<String, Attempt>);

/// All times are the leader's uptime.
#[derive(Debug, Default)]
struct Attempt {
    seen_at: Millis,
    healthy_since: Option<Millis>,
    /// None during a delivery.
    next_delivery_at: Option<Millis>,
    delivery_error: Option<String>,
}

impl RoundMemory {
    pub(crate) fn end_delivery(&mut self, order: &str, result: Result<(), String>, now: Millis) {
        if let Some(attempt) = self.0.get_mut(order) {
            attempt.next_delivery_at = Some(Millis(now.0 + DELIVERY_PAUSE.0));
            attempt.delivery_error = result.err();
        }
    }
}

pub(crate) struct Round<'a> {
    pub(crate) view: &'a Cluster,
    pub(crate) rollout: &'a Rollout,
    pub(crate) survey: &'a Survey,
    /// Why the leader does not have the update file.
    pub(crate) missing_file: Option<String>,
    pub(crate) time: Timestamp,
    pub(crate) uptime: Millis,
    pub(crate) scale: TimeScale,
}

impl Round<'_> {
    pub(crate) fn decide(&self, memory: &mut RoundMemory) -> (Vec<UpdateCommand>, Vec<Delivery>) {
        let (mut commands, mut deliveries, mut earlier) = (Vec::new(), Vec::new(), std::mem::take(&mut memory.0));
        let is_running = self.rollout.state == RolloutState::Running;
        let closed_window =
            self.view.updates.spec().window.filter(|window| !self.rollout.ignores_window && !window.is_open(self.time));
        let hold = closed_window.as_ref().and_then(|window| window.objection(self.time));
        let mut hold = hold.or_else(|| self.source_problem()).unwrap_or_default();
        limit_text(&mut hold);
        if is_running && hold != self.rollout.message {
            commands.push(UpdateCommand::NoteWait { message: hold.clone(), is_for_window: closed_window.is_some() });
        }
        for machine in self.view.updates.current_batch() {
            let attempt = memory.0.entry(machine.order_id()).or_insert_with_key(|id| {
                let new = Attempt { seen_at: self.uptime, next_delivery_at: Some(self.uptime), ..Attempt::default() };
                earlier.remove(id).unwrap_or(new)
            });
            let step = match machine.stage {
                _ if self.has_left(machine) => Ok(MachineStep::Skip),
                MachineStage::Updating => self.follow_update(machine, attempt, &mut deliveries),
                MachineStage::Draining if closed_window.is_some() => Ok(MachineStep::Postpone),
                MachineStage::Draining | MachineStage::Pending if !is_running || !hold.is_empty() => Err(String::new()),
                MachineStage::Draining => self.follow_drain(machine),
                MachineStage::Pending => self.begin(machine, attempt),
                MachineStage::Done | MachineStage::Failed | MachineStage::Skipped => continue,
            };
            let mut step = step.unwrap_or_else(MachineStep::Wait);
            if let MachineStep::Wait(text) | MachineStep::Fail { reason: text, .. } = &mut step {
                limit_text(text);
            }
            if !matches!(&step, MachineStep::Wait(text) if *text == machine.message) {
                let (position, revision) = (machine.position, machine.meta.revision);
                commands.push(UpdateCommand::Advance { position, revision, step });
            }
        }
        // After a failure, apply rejects the updates that this round would begin.
        commands.sort_by_key(|command| matches!(command, UpdateCommand::Advance { step: MachineStep::Update, .. }));
        (commands, deliveries)
    }

    /// Without a valid index, the version may have been withdrawn.
    fn source_problem(&self) -> Option<String> {
        if self.rollout.is_rollback || self.rollout.version.is_empty() {
            return None;
        }
        self.view.updates.offered_release(&self.rollout.version).err().or_else(|| self.missing_file.clone())
    }

    fn host(&self, machine: &RolloutMachine) -> Option<&Arc<Host>> {
        self.view.hosts.get(&machine.plan.host?)
    }

    fn system(&self, machine: &RolloutMachine) -> Result<System, &'static str> {
        self.survey.system(machine.plan.host, machine.plan.controller.as_ref()).ok_or(SILENT)
    }

    fn has_left(&self, machine: &RolloutMachine) -> bool {
        match (machine.plan.host, &machine.plan.controller) {
            (None, Some(name)) => self.survey.controller(name).is_none(),
            _ => self.host(machine).is_none(),
        }
    }

    fn has_wanted_version(&self, machine: &RolloutMachine, system: &System) -> bool {
        if self.rollout.is_rollback {
            system.version == machine.plan.previous_version
        } else {
            has_reached(&system.version, &self.rollout.version)
        }
    }

    /// Here and below, the error is what the machine waits for.
    fn begin(&self, machine: &RolloutMachine, attempt: &mut Attempt) -> Result<MachineStep, String> {
        let healthy_since = attempt.healthy_since.take();
        let system = self.system(machine)?;
        if system.is_updating() {
            return Err("its last update has not ended".into());
        }
        // The version of a daemon does not say whether a command has done all its work.
        if system.method == UpdateMethod::Image && self.has_wanted_version(machine, &system) {
            self.check_probation(machine, attempt, healthy_since)?;
            return Ok(MachineStep::Finish);
        }
        if system.method == UpdateMethod::None {
            return Ok(failure("it has no update command any more".into()));
        }
        self.check_majority(machine)?;
        Ok(MachineStep::Drain)
    }

    fn follow_drain(&self, machine: &RolloutMachine) -> Result<MachineStep, String> {
        if let Some(host) = self.host(machine) {
            let Some(drain) = self.view.drain_of(host.uid()) else { return Ok(MachineStep::Postpone) };
            let has_gone_first = |other: &Arc<RolloutMachine>| {
                other.plan.batch == machine.plan.batch
                    && matches!(other.stage, MachineStage::Updating | MachineStage::Done)
                    && other.stage_since > machine.stage_since
            };
            match drain.state {
                DrainState::Running => return Err(self.drain_text(drain)),
                DrainState::Cancelled => return Ok(failure("its drain was cancelled".into())),
                DrainState::Expired if !self.view.updates.machines.values().any(has_gone_first) => {
                    return Ok(failure(format!("its drain did not end in time: {}", self.drain_text(drain))));
                }
                DrainState::Done if self.view.has_held_start(host.uid()) => return Err(self.drain_text(drain)),
                DrainState::Done if self.view.is_ready_for_update(host.uid()) => {}
                DrainState::Done | DrainState::Expired => return Ok(MachineStep::Postpone),
            }
            if machine.plan.controller.is_none() && self.survey.controller_on(host).is_some() {
                return Ok(failure("it has become a controller; skip it, and update it in another rollout".into()));
            }
        }
        self.system(machine)?;
        self.check_majority(machine)?;
        Ok(MachineStep::Update)
    }

    /// Names a VM only while none moves, so that a busy drain does not fill the log.
    fn drain_text(&self, drain: &Drain) -> String {
        let is_moving = drain.remaining.iter().any(|entry| self.view.drain_migration(entry).is_some());
        let mut waiting = drain.remaining.iter().filter(|entry| !entry.waits_for.is_empty());
        match waiting.find_map(|entry| Some((&self.view.vms.get(&entry.vm)?.meta, &entry.waits_for))) {
            Some((vm, reason)) if !is_moving => format!("VM {}/{}: {reason}", vm.project, vm.name),
            _ if !drain.waits_for.is_empty() => drain.waits_for.clone(),
            _ => "its VMs are leaving".into(),
        }
    }

    /// Invariant: Rollouts keep the majority.
    fn check_majority(&self, machine: &RolloutMachine) -> Result<(), String> {
        let Some(name) = &machine.plan.controller else { return Ok(()) };
        let voters = || self.survey.controllers.iter().filter(|controller| controller.has_vote);
        let absent = voters().filter(|other| other.member.name != name.as_str() && !other.is_healthy());
        let absent: Vec<_> = absent.map(|other| other.member.name.as_str()).collect();
        let all = voters().count();
        // One or two controllers have no majority during any restart; the plan has warned of that.
        if absent.is_empty() || all - absent.len() > all / 2 + 1 {
            return Ok(());
        }
        Err(format!("the controllers need it for their majority while {} is not healthy", absent.join(" or ")))
    }

    fn follow_update(
        &self,
        machine: &RolloutMachine,
        attempt: &mut Attempt,
        deliveries: &mut Vec<Delivery>,
    ) -> Result<MachineStep, String> {
        let timeout = self.view.updates.spec().machine_timeout;
        match self.follow_order(machine, attempt, deliveries) {
            Err(reason) if self.uptime.0 >= attempt.seen_at.0 + timeout.0 => {
                Ok(failure(format!("its update did not end within {} min: {reason}", timeout.0 / 60_000)))
            }
            step => step,
        }
    }

    fn follow_order(
        &self,
        machine: &RolloutMachine,
        attempt: &mut Attempt,
        deliveries: &mut Vec<Delivery>,
    ) -> Result<MachineStep, String> {
        let healthy_since = attempt.healthy_since.take();
        let (system, delivery) = (self.system(machine)?, self.delivery(machine));
        let is_image = system.method == UpdateMethod::Image;
        let is_intact = is_image && system.version == machine.plan.previous_version;
        let Some((_, progress)) = system.order.as_ref().filter(|(id, _)| *id == delivery.order.id) else {
            if machine.plan.host.is_some_and(|host| !self.view.is_ready_for_update(host)) {
                return Ok(failure("it was uncordoned, or a VM was started on it".into()));
            }
            self.check_majority(machine)?;
            if attempt.next_delivery_at.take_if(|due_at| *due_at <= self.uptime).is_some() {
                deliveries.push(delivery);
            }
            return Err(attempt.delivery_error.clone().unwrap_or_else(|| "it receives the update".into()));
        };
        match progress {
            OrderProgress::Installing => {
                let daemon = if machine.plan.host.is_some() { "berth-hostd" } else { "berth-controller" };
                return Err(format!("its updater, the unit {daemon}-update, has not ended"));
            }
            OrderProgress::Restarting => return Err("it restarts".into()),
            OrderProgress::Failed(reason) => return Ok(MachineStep::Fail { reason: reason.clone(), is_intact }),
            OrderProgress::Executed => self.check_probation(machine, attempt, healthy_since)?,
        }
        if self.has_wanted_version(machine, &system) {
            return Ok(MachineStep::Finish);
        }
        let (wanted, running) = (delivery.order.version, system.version);
        let reason = if is_image {
            format!("version {wanted} does not work on it, so it has returned to version {running}")
        } else {
            format!("its update command has succeeded, but it runs version {running} and not {wanted}")
        };
        Ok(MachineStep::Fail { reason, is_intact })
    }

    fn delivery(&self, machine: &RolloutMachine) -> Delivery {
        let Rollout { is_rollback, version, file, .. } = self.rollout;
        let version = if *is_rollback { &machine.plan.previous_version } else { version };
        Delivery {
            to: match self.host(machine) {
                Some(host) => Destination::Host(Arc::clone(host)),
                None => Destination::Controller(machine.plan.name.clone()),
            },
            order: UpdateOrder { id: machine.order_id(), version: version.clone(), is_rollback: *is_rollback },
            file: file.clone().filter(|_| !is_rollback && machine.plan.method == UpdateMethod::Image),
        }
    }

    /// Succeeds when the machine has been healthy in every round of its probation.
    fn check_probation(
        &self,
        machine: &RolloutMachine,
        attempt: &mut Attempt,
        healthy_since: Option<Millis>,
    ) -> Result<(), String> {
        let controller = machine.plan.controller.as_ref().and_then(|name| self.survey.controller(name));
        if controller.is_some_and(|controller| !controller.is_healthy()) {
            return Err("its controller does not follow the log".into());
        }
        if let Some(host) = self.host(machine) {
            if host.liveness != Liveness::Alive {
                return Err("it sends no heartbeats".into());
            }
            let mut failing = host.conditions.iter().filter(|condition| condition.status == ConditionStatus::False);
            if let Some(lost) = failing.find(|condition| machine.true_conditions.contains(&condition.kind)) {
                return Err(format!("it has lost the condition {}: {}", lost.kind, lost.message));
            }
            if let Some(loss) = crate::cpu_baseline::loss_by_update(self.view, host, &machine.cpu_features) {
                return Err(loss);
            }
        }
        let since = *attempt.healthy_since.insert(healthy_since.unwrap_or(self.uptime));
        if self.uptime.0 < since.0 + self.scale.apply(PROBATION).0 {
            return Err("its health is being checked".into());
        }
        Ok(())
    }
}

const fn failure(reason: String) -> MachineStep {
    MachineStep::Fail { reason, is_intact: false }
}
