//! Conversions of the settings and figures of migrations, and of the machines of VMs.

use berth_model::mobility::{MigrationFigures, MigrationOverrides, MigrationSettings, VmMobility};
use berth_model::vm::{CpuFeatures, CpuModel, Machine, MachineSupport};
use berth_model::{Bytes, Millis};

use super::{ConvertError, enums};
use crate::v1;

/// The wire form of a value that is left out while it has its default, as in messages of earlier releases.
pub(super) fn unless_default<'a, M: Default + PartialEq, W: From<&'a M>>(value: &'a M) -> Option<W> {
    (*value != M::default()).then(|| value.into())
}

impl From<&MigrationSettings> for v1::MigrationSettings {
    fn from(settings: &MigrationSettings) -> Self {
        let MigrationSettings { max_downtime, bandwidth, streams, compression, auto_converge, on_stall, time_per_gib } =
            *settings;
        Self {
            max_downtime_ms: max_downtime.0,
            bandwidth_bytes_per_second: bandwidth.0,
            streams,
            compression,
            auto_converge,
            on_stall: v1::StallAction::from(on_stall).into(),
            time_per_gib_ms: time_per_gib.0,
        }
    }
}

impl TryFrom<v1::MigrationSettings> for MigrationSettings {
    type Error = ConvertError;

    fn try_from(wire: v1::MigrationSettings) -> Result<Self, ConvertError> {
        let v1::MigrationSettings {
            max_downtime_ms,
            bandwidth_bytes_per_second,
            streams,
            compression,
            auto_converge,
            on_stall,
            time_per_gib_ms,
        } = wire;
        Ok(Self {
            max_downtime: Millis(max_downtime_ms),
            bandwidth: Bytes(bandwidth_bytes_per_second),
            streams,
            compression,
            auto_converge,
            on_stall: enums::stall_action(on_stall, "on_stall")?,
            time_per_gib: Millis(time_per_gib_ms),
        })
    }
}

impl From<&MigrationOverrides> for v1::MigrationOverrides {
    fn from(overrides: &MigrationOverrides) -> Self {
        let MigrationOverrides { max_downtime, bandwidth, streams, compression, auto_converge, on_stall, time_per_gib } =
            *overrides;
        Self {
            max_downtime_ms: max_downtime.map(|time| time.0),
            bandwidth_bytes_per_second: bandwidth.map(|rate| rate.0),
            streams,
            compression,
            auto_converge,
            on_stall: on_stall.map_or_default(v1::StallAction::from).into(),
            time_per_gib_ms: time_per_gib.map(|time| time.0),
        }
    }
}

impl TryFrom<v1::MigrationOverrides> for MigrationOverrides {
    type Error = ConvertError;

    fn try_from(wire: v1::MigrationOverrides) -> Result<Self, ConvertError> {
        let v1::MigrationOverrides {
            max_downtime_ms,
            bandwidth_bytes_per_second,
            streams,
            compression,
            auto_converge,
            on_stall,
            time_per_gib_ms,
        } = wire;
        Ok(Self {
            max_downtime: max_downtime_ms.map(Millis),
            bandwidth: bandwidth_bytes_per_second.map(Bytes),
            streams,
            compression,
            auto_converge,
            on_stall: (on_stall != 0).then(|| enums::stall_action(on_stall, "on_stall")).transpose()?,
            time_per_gib: time_per_gib_ms.map(Millis),
        })
    }
}

impl From<&VmMobility> for v1::VmMobility {
    fn from(mobility: &VmMobility) -> Self {
        let VmMobility { eviction, migration, protection } = mobility;
        Self {
            eviction: v1::EvictionStrategy::from(*eviction).into(),
            migration: unless_default(migration),
            protection: v1::Protection::from(*protection).into(),
        }
    }
}

impl From<&MigrationFigures> for v1::MigrationFigures {
    fn from(figures: &MigrationFigures) -> Self {
        let MigrationFigures {
            elapsed,
            memory_total,
            memory_sent,
            memory_remaining,
            disk_total,
            disk_remaining,
            transfer_rate,
            dirty_rate,
            passes,
            throttle_percent,
            downtime,
        } = *figures;
        Self {
            elapsed_ms: elapsed.0,
            memory_total_bytes: memory_total.0,
            memory_sent_bytes: memory_sent.0,
            memory_remaining_bytes: memory_remaining.0,
            disk_total_bytes: disk_total.0,
            disk_remaining_bytes: disk_remaining.0,
            transfer_bytes_per_second: transfer_rate.0,
            dirty_bytes_per_second: dirty_rate.0,
            passes,
            throttle_percent,
            downtime_ms: downtime.map(|time| time.0),
        }
    }
}

impl From<v1::MigrationFigures> for MigrationFigures {
    fn from(wire: v1::MigrationFigures) -> Self {
        let v1::MigrationFigures {
            elapsed_ms,
            memory_total_bytes,
            memory_sent_bytes,
            memory_remaining_bytes,
            disk_total_bytes,
            disk_remaining_bytes,
            transfer_bytes_per_second,
            dirty_bytes_per_second,
            passes,
            throttle_percent,
            downtime_ms,
        } = wire;
        Self {
            elapsed: Millis(elapsed_ms),
            memory_total: Bytes(memory_total_bytes),
            memory_sent: Bytes(memory_sent_bytes),
            memory_remaining: Bytes(memory_remaining_bytes),
            disk_total: Bytes(disk_total_bytes),
            disk_remaining: Bytes(disk_remaining_bytes),
            transfer_rate: Bytes(transfer_bytes_per_second),
            dirty_rate: Bytes(dirty_bytes_per_second),
            passes,
            throttle_percent,
            downtime: downtime_ms.map(Millis),
        }
    }
}

impl From<&CpuFeatures> for v1::CpuFeatures {
    fn from(CpuFeatures { known, others }: &CpuFeatures) -> Self {
        Self { known: known.clone(), others: others.iter().cloned().collect() }
    }
}

impl From<v1::CpuFeatures> for CpuFeatures {
    fn from(v1::CpuFeatures { known, others }: v1::CpuFeatures) -> Self {
        Self::new(known, others.into_iter().collect())
    }
}

impl From<&Machine> for v1::Machine {
    fn from(machine: &Machine) -> Self {
        let Machine { machine_type, cpu, features, nested, edition } = machine;
        Self {
            machine_type: machine_type.clone().unwrap_or_default(),
            cpu_model: cpu.to_string(),
            features: unless_default(features),
            nested: *nested,
            edition: *edition,
        }
    }
}

impl From<v1::Machine> for Machine {
    fn from(wire: v1::Machine) -> Self {
        let v1::Machine { machine_type, cpu_model, features, nested, edition } = wire;
        let is_host = cpu_model.is_empty() || cpu_model == CpuModel::Host.to_string();
        Self {
            machine_type: (!machine_type.is_empty()).then_some(machine_type),
            cpu: if is_host { CpuModel::Host } else { CpuModel::Named(cpu_model) },
            features: features.map_or_default(Into::into),
            nested,
            edition,
        }
    }
}

impl From<&MachineSupport> for v1::MachineSupport {
    fn from(support: &MachineSupport) -> Self {
        let MachineSupport {
            machine_types,
            cpu_models,
            host_cpu,
            cpu_features,
            can_compress,
            base_models,
            guest_features,
        } = support.clone();
        let guest_features = unless_default(&guest_features);
        Self { machine_types, cpu_models, host_cpu, cpu_features, can_compress, base_models, guest_features }
    }
}

impl From<v1::MachineSupport> for MachineSupport {
    fn from(wire: v1::MachineSupport) -> Self {
        let v1::MachineSupport {
            machine_types,
            cpu_models,
            host_cpu,
            cpu_features,
            can_compress,
            base_models,
            guest_features,
        } = wire;
        let guest_features = guest_features.map_or_default(Into::into);
        Self { machine_types, cpu_models, host_cpu, cpu_features, can_compress, base_models, guest_features }
    }
}
