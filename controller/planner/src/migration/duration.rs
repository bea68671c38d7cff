//! Estimates how long a migration takes.

use std::cmp::Reverse;

use berth_model::mobility::{Migration, MigrationState};
use berth_model::vm::Vm;
use berth_model::{Bytes, Millis};
use berth_state::Cluster;

/// Bytes per second while nothing is measured or limited: what a link of 1 Gbit/s carries.
const DEFAULT_RATE: Bytes = Bytes::mib(100);
/// For preparing the target and for the switch.
const FIXED_DURATION: Millis = Millis::seconds(2);
/// Few enough to follow a change of the network soon.
const MEASURED_MIGRATIONS: usize = 10;
/// A shorter copy says more about its start than about the link.
const MIN_MEASURED_DURATION: Millis = Millis::seconds(1);
/// A migration that sent less has spent its time on finding pages of zeros.
const MIN_MEASURED_BYTES: Bytes = Bytes::mib(256);

/// Estimates for the VMs of one view.
#[derive(Debug)]
pub struct DurationEstimator<'a> {
    view: &'a Cluster,
    /// Bytes per second of the latest migrations that had no limit of bandwidth.
    measured_rate: Option<u64>,
}

impl<'a> DurationEstimator<'a> {
    /// Visits all migrations, so create one estimator for many VMs.
    pub fn new(view: &'a Cluster) -> Self {
        let mut measured: Vec<_> = view.mobility.migrations.values().collect();
        measured.retain(|migration| {
            migration.state == MigrationState::Done
                && migration.settings.bandwidth == Bytes(0)
                && migration.figures.elapsed >= MIN_MEASURED_DURATION
                && sent_bytes(migration) >= MIN_MEASURED_BYTES
        });
        measured.sort_by_key(|migration| Reverse(migration.meta.revision));
        let (mut sent, mut elapsed) = (Bytes(0), 0_u64);
        for migration in measured.iter().take(MEASURED_MIGRATIONS) {
            sent = sent.saturating_add(sent_bytes(migration));
            elapsed = elapsed.saturating_add(migration.figures.elapsed.0);
        }
        Self { view, measured_rate: sent.0.saturating_mul(1000).checked_div(elapsed).filter(|rate| *rate > 0) }
    }

    /// As if all of the VM's memory and local disks were in use, and were sent once.
    pub fn duration(&self, vm: &Vm) -> Millis {
        let limit = Some(self.view.migration_settings(vm).bandwidth.0).filter(|limit| *limit > 0);
        let rate = self.measured_rate.into_iter().chain(limit).min().unwrap_or(DEFAULT_RATE.0);
        time_to_send(vm.spec.memory.saturating_add(local_disk_bytes(self.view, vm)), rate)
    }

    /// A cold move sends no memory, and the bandwidth of migrations does not limit it.
    pub fn cold_duration(&self, vm: &Vm) -> Millis {
        let copy = time_to_send(local_disk_bytes(self.view, vm), self.measured_rate.unwrap_or(DEFAULT_RATE.0));
        Millis(vm.spec.grace.0.saturating_add(copy.0))
    }
}

const fn time_to_send(bytes: Bytes, bytes_per_second: u64) -> Millis {
    Millis(FIXED_DURATION.0.saturating_add(bytes.0.saturating_mul(1000).div_ceil(bytes_per_second)))
}

fn sent_bytes(migration: &Migration) -> Bytes {
    migration.figures.memory_sent.saturating_add(migration.figures.disk_total)
}

pub(super) fn local_disk_bytes(view: &Cluster, vm: &Vm) -> Bytes {
    let local_files = view.disk_files_of(vm).filter(|(_, file)| file.host.is_some());
    local_files.fold(Bytes(0), |sum, (_, file)| sum.saturating_add(file.size))
}
