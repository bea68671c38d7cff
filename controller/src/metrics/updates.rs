//! Metrics of updates. `berth update status` names the versions, machines and VMs.

use std::fmt;

use berth_control::{Control, update};
use berth_model::update::{MachineStage, RolloutState};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::gauge::ConstGauge;

use super::mobility::encode_gauges;

#[derive(Debug)]
pub(crate) struct UpdateCollector(pub(crate) Control);

impl Collector for UpdateCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let view = self.0.applied_state();
        let rollout = view.updates.rollout.as_ref();
        let is_available = update::available_version(&view).is_some();
        let has_problem = view.updates.settings.as_ref().is_some_and(|settings| !settings.found.problem.is_empty());
        let waits = rollout.is_some_and(|rollout| rollout.waits_for_window);
        let outdated = view.vms.values().filter(|vm| vm.has_old_qemu()).count() as u64;
        for (name, help, value) in [
            ("berth_update_available", "1 if the channel offers a version that a host lacks", is_available.into()),
            ("berth_update_source_failing", "1 if the source of updates has no valid index", has_problem.into()),
            ("berth_rollout_waits_for_window", "1 if the rollout waits for the maintenance window", waits.into()),
            ("berth_vms_on_old_qemu", "VMs that run on a QEMU which their host has replaced", outdated),
        ] {
            let gauge = ConstGauge::<u64>::new(value);
            gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)?;
        }
        let states = RolloutState::ALL.into_iter().map(|state| {
            let is_current = rollout.is_some_and(|rollout| rollout.state == state);
            ([("state", state.name())], ConstGauge::new(u64::from(is_current)))
        });
        encode_gauges(&mut encoder, "berth_rollout_state", "1 for the state of the last rollout", states)?;
        let machines = MachineStage::ALL.into_iter().map(|stage| {
            let count = view.updates.machines.values().filter(|machine| machine.stage == stage).count();
            ([("stage", stage.name())], ConstGauge::new(count as u64))
        });
        encode_gauges(&mut encoder, "berth_rollout_machines", "Machines of the last rollout in a stage", machines)
    }
}
