//! Conversions of migrations, their forecasts and policies, and the cluster's settings for them.

use berth_model::mobility::{
    ClusterMobilitySpec, Migration, MigrationCause, MigrationForecast, MigrationLimits, MigrationMethod,
    MigrationOverrides, MigrationPolicy, RebalanceMode, TargetVerdict,
};
use berth_model::placement::Selector;
use berth_model::{HostUid, Name, Timestamp};

use super::{ConvertError, enums};
use crate::v1;

/// `host_name` finds the name of a host that is still part of the cluster.
pub fn migration_to_wire<'a>(migration: &Migration, host_name: impl Fn(HostUid) -> Option<&'a Name>) -> v1::Migration {
    let Migration {
        meta,
        vm,
        vm_name,
        cause,
        priority,
        method,
        requested_host,
        source,
        source_epoch: _,
        source_resources: _,
        target,
        settings,
        disks: _,
        state,
        state_since,
        started_at,
        is_source_outdated: _,
        message,
        figures,
    } = migration;
    let label = |host: HostUid| host_name(host).map_or_else(|| host.to_string(), Name::to_string);
    let cause = match cause {
        MigrationCause::Request => v1::MigrationCause::Request,
        MigrationCause::Drain => v1::MigrationCause::Drain,
        MigrationCause::Rebalance => v1::MigrationCause::Rebalance,
        MigrationCause::Renewal => v1::MigrationCause::Renewal,
        MigrationCause::Memory => v1::MigrationCause::Memory,
    };
    v1::Migration {
        meta: Some(meta.into()),
        vm: vm_name.to_string(),
        vm_uid: vm.to_string(),
        cause: cause.into(),
        priority: *priority,
        method: v1::MigrationMethod::from(*method).into(),
        source: label(*source),
        target: target.as_ref().map(|target| target.host).or(*requested_host).map_or_default(label),
        settings: Some(settings.into()),
        state: v1::MigrationState::from(*state).into(),
        state_since_ms: state_since.as_millis(),
        started_at_ms: started_at.map(Timestamp::as_millis),
        message: message.clone(),
        figures: Some(figures.into()),
    }
}

/// Converts the method of a migration; an unspecified one means a live migration.
pub fn migration_method_from_wire(number: i32) -> Result<MigrationMethod, ConvertError> {
    if number == 0 { Ok(MigrationMethod::Live) } else { enums::migration_method(number, "method") }
}

impl From<MigrationForecast> for v1::MigrationForecast {
    fn from(forecast: MigrationForecast) -> Self {
        let MigrationForecast { obstacle, target, hosts, memory, disks, duration } = forecast;
        let verdict = |TargetVerdict { host: _, name, refusal }| v1::TargetVerdict {
            host: name.to_string(),
            refusal: refusal.unwrap_or_default(),
        };
        Self {
            obstacle: obstacle.unwrap_or_default(),
            target: target.map_or_default(|(_, name)| name.to_string()),
            hosts: hosts.into_iter().map(verdict).collect(),
            memory_bytes: memory.0,
            disk_bytes: disks.0,
            duration_ms: duration.0,
        }
    }
}

impl From<&MigrationPolicy> for v1::MigrationPolicy {
    fn from(policy: &MigrationPolicy) -> Self {
        let MigrationPolicy { meta, projects, vms, settings } = policy;
        let spec = v1::MigrationPolicySpec {
            projects: Some(projects.into()),
            vms: Some(vms.into()),
            settings: Some(settings.into()),
        };
        Self { meta: Some(meta.into()), spec: Some(spec) }
    }
}

/// The selectors of projects and of VMs, and the settings. A missing selector selects all.
pub fn migration_policy_from_wire(
    spec: v1::MigrationPolicySpec,
) -> Result<(Selector, Selector, MigrationOverrides), ConvertError> {
    let v1::MigrationPolicySpec { projects, vms, settings } = spec;
    Ok((
        convert_or_default(projects, "projects")?,
        convert_or_default(vms, "vms")?,
        convert_or_default(settings, "settings")?,
    ))
}

fn convert_or_default<W: Default, M: TryFrom<W, Error = ConvertError>>(
    wire: Option<W>,
    field: &str,
) -> Result<M, ConvertError> {
    M::try_from(wire.unwrap_or_default()).map_err(|error| error.within_field(field))
}

impl From<ClusterMobilitySpec> for v1::ClusterMobilitySpec {
    fn from(spec: ClusterMobilitySpec) -> Self {
        let ClusterMobilitySpec { limits, defaults, rebalance, busy_cpu_percent, migrate_external_after } = spec;
        let MigrationLimits { per_cluster, per_host } = limits;
        Self {
            max_per_cluster: per_cluster,
            max_per_host: per_host,
            defaults: Some((&defaults).into()),
            rebalance: v1::RebalanceMode::from(rebalance).into(),
            busy_cpu_percent,
            migrate_external_after_ms: migrate_external_after.map(|wait| wait.0),
        }
    }
}

impl TryFrom<v1::ClusterMobilitySpec> for ClusterMobilitySpec {
    type Error = ConvertError;

    fn try_from(wire: v1::ClusterMobilitySpec) -> Result<Self, ConvertError> {
        let v1::ClusterMobilitySpec {
            max_per_cluster,
            max_per_host,
            defaults,
            rebalance,
            busy_cpu_percent,
            migrate_external_after_ms,
        } = wire;
        Ok(Self {
            limits: MigrationLimits { per_cluster: max_per_cluster, per_host: max_per_host },
            defaults: convert_or_default(defaults, "defaults")?,
            rebalance: match rebalance {
                0 => RebalanceMode::default(),
                number => enums::rebalance_mode(number, "rebalance")?,
            },
            busy_cpu_percent,
            migrate_external_after: migrate_external_after_ms.filter(|wait| *wait > 0).map(berth_model::Millis),
        })
    }
}
