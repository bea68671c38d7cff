//! Metrics of backups. They count by schedule and pool; `berth backup status` names the VMs.

use std::collections::BTreeMap;
use std::fmt;

use berth_control::Control;
use berth_control::backups::{is_overdue, schedules};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::gauge::ConstGauge;

use super::mobility::encode_gauges;

#[derive(Debug)]
pub(crate) struct BackupCollector(pub(crate) Control);

impl Collector for BackupCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (view, now) = (self.0.applied_state(), crate::environment::now());
        let (mut selected, mut overdue) = (BTreeMap::new(), BTreeMap::new());
        for found @ (pool, name, schedule) in schedules(&view) {
            let vms = || view.vms.values().filter(|vm| schedule.selects(&vm.meta));
            selected.insert((&pool.meta.name, name), vms().count() as u64);
            overdue
                .insert((&pool.meta.name, name), vms().filter(|vm| is_overdue(&view, vm, found, now)).count() as u64);
        }
        let states = schedules(&view).filter(|(_, _, schedule)| schedule.saves_state).map(|(pool, name, schedule)| {
            let is_recent = pool.backups.state_saved_at.get(name).is_some_and(|at| schedule.is_recent(*at, now));
            ((&pool.meta.name, name), u64::from(!is_recent))
        });
        for (name, help, values) in [
            ("berth_backup_scheduled_vms", "VMs that a backup schedule selects", selected),
            ("berth_backup_overdue_vms", "VMs of a schedule that have no recent good backup", overdue),
            (
                "berth_backup_state_overdue",
                "1 if a schedule has not saved the cluster's state lately",
                states.collect(),
            ),
        ] {
            let gauges = values.into_iter().map(|((pool, schedule), value)| {
                ([("pool", pool.as_str()), ("schedule", schedule.as_str())], ConstGauge::new(value))
            });
            encode_gauges(&mut encoder, name, help, gauges)?;
        }
        let damaged = view.pools().filter(|pool| pool.spec.kind.is_for_backups()).map(|pool| {
            let count = view.damaged_backups().filter(|backup| backup.backup_pool() == Some(&pool.meta.name)).count();
            ([("pool", pool.meta.name.as_str())], ConstGauge::new(count as u64))
        });
        encode_gauges(&mut encoder, "berth_backups_damaged", "Backups in a pool that are known to be damaged", damaged)
    }
}
