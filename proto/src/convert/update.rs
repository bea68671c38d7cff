//! Rollouts, the settings for updates, and what machines report about their systems.

use berth_model::Timestamp;
use berth_model::update::{
    MachineStage, OrderProgress, PlannedMachine, Rollout, RolloutMachine, RolloutState, System, UpdateMethod,
    UpdateOrder, UpdateSpec,
};

use crate::v1;

impl From<UpdateSpec> for v1::UpdateSettings {
    fn from(spec: UpdateSpec) -> Self {
        let UpdateSpec { source, key, proxy, channel, is_automatic, window, batch_size, machine_timeout, renews_vms } =
            spec;
        Self {
            source: Some(source),
            key: Some(key),
            proxy: Some(proxy),
            channel: Some(channel.name().into()),
            automatic: Some(is_automatic),
            window: Some(window.map_or_default(|window| window.to_string())),
            batch_size: Some(batch_size),
            machine_timeout_ms: Some(machine_timeout.0),
            renew_vms: Some(renews_vms),
        }
    }
}

impl From<&Rollout> for v1::Rollout {
    /// Without what other objects say about it.
    fn from(rollout: &Rollout) -> Self {
        let state = match rollout.state {
            RolloutState::Running => v1::RolloutState::Running,
            RolloutState::Paused => v1::RolloutState::Paused,
            RolloutState::Failed => v1::RolloutState::Failed,
            RolloutState::Done => v1::RolloutState::Done,
            RolloutState::Cancelled => v1::RolloutState::Cancelled,
        };
        Self {
            meta: Some((&rollout.meta).into()),
            version: rollout.version.clone(),
            rollback: rollout.is_rollback,
            state: state.into(),
            message: rollout.message.clone(),
            machines: Vec::new(),
            can_roll_back: false,
            can_resume: false,
        }
    }
}

impl From<&PlannedMachine> for v1::RolloutMachine {
    fn from(machine: &PlannedMachine) -> Self {
        let PlannedMachine { name, host, controller, method: _, previous_version, batch, obstacle } = machine;
        let stage = if obstacle.is_empty() { v1::MachineStage::Pending } else { v1::MachineStage::Skipped };
        Self {
            name: name.to_string(),
            host: host.is_some(),
            controller: controller.is_some(),
            batch: *batch,
            previous_version: previous_version.clone(),
            stage: stage.into(),
            message: obstacle.clone(),
        }
    }
}

impl From<&RolloutMachine> for v1::RolloutMachine {
    fn from(machine: &RolloutMachine) -> Self {
        let stage = match machine.stage {
            MachineStage::Pending => v1::MachineStage::Pending,
            MachineStage::Draining => v1::MachineStage::Draining,
            MachineStage::Updating => v1::MachineStage::Updating,
            MachineStage::Done => v1::MachineStage::Done,
            MachineStage::Failed => v1::MachineStage::Failed,
            MachineStage::Skipped => v1::MachineStage::Skipped,
        };
        let mut message = machine.message.clone();
        if machine.holds_cordon && matches!(machine.stage, MachineStage::Failed | MachineStage::Skipped) {
            message.push_str("; it stays cordoned");
        }
        Self { stage: stage.into(), message, ..(&machine.plan).into() }
    }
}

impl From<UpdateOrder> for v1::UpdateOrder {
    fn from(UpdateOrder { id, version, is_rollback }: UpdateOrder) -> Self {
        Self { id, version, rollback: is_rollback }
    }
}

impl From<v1::UpdateOrder> for UpdateOrder {
    fn from(v1::UpdateOrder { id, version, rollback }: v1::UpdateOrder) -> Self {
        Self { id, version, is_rollback: rollback }
    }
}

impl From<v1::SystemInfo> for System {
    fn from(wire: v1::SystemInfo) -> Self {
        let v1::SystemInfo { version, uptime_ms: _, daemon_version, has_update_command, controller, clock_ms, order } =
            wire;
        let method = if !version.is_empty() && !daemon_version.is_empty() {
            UpdateMethod::Image
        } else if has_update_command {
            UpdateMethod::Command
        } else {
            UpdateMethod::None
        };
        let order = order.map(|order| {
            let progress = match order.progress() {
                v1::OrderProgress::Unspecified | v1::OrderProgress::Installing => OrderProgress::Installing,
                v1::OrderProgress::Restarting => OrderProgress::Restarting,
                v1::OrderProgress::Executed => OrderProgress::Executed,
                v1::OrderProgress::Failed => OrderProgress::Failed(order.error),
            };
            (order.id, progress)
        });
        let version = if version.is_empty() { daemon_version } else { version };
        Self { method, version, controller, clock: clock_ms.map(Timestamp::from_millis), order }
    }
}
