//! Manifests of hosts and of the cluster's settings. The fields have the names that the JSON of their commands has.

use berth_proto::v1;
use berth_view::spec::{Interval, MigrationOptions};
use berth_view::{HostView, keywords};
use serde::{Deserialize, Serialize};

use super::{Ignored, Metadata, manifests};
use crate::args::migration::RebalanceMode;
use crate::args::receiver::ReceiverSpec;
use crate::args::sso::SingleSignOnSpec;

manifests! {
    /// What operators set for a host that has joined.
    HostManifest {
        #[serde(default)]
        spec: HostSpec,
        #[serde(rename = "status")]
        _status: Ignored,
    }
    FailoverManifest {
        spec: FailoverSpec,
    }
    MigrationManifest {
        spec: MigrationSpec,
    }
    UpdateManifest {
        spec: UpdateSpec,
    }
    AuditManifest {
        spec: AuditSpec,
    }
    ReceiverManifest {
        spec: ReceiverSpec,
        #[serde(rename = "status")]
        _status: Ignored,
    }
    SingleSignOnManifest {
        spec: SingleSignOnSpec,
    }
}

/// Defines specs in which a missing field leaves its setting as it is.
macro_rules! partial_specs {
    ($($name:ident { $($field:ident: $type:ty,)* })*) => {$(
        #[derive(Serialize, Deserialize, Debug, Default)]
        #[serde(deny_unknown_fields, rename_all = "camelCase")]
        pub(crate) struct $name {
            $(#[serde(skip_serializing_if = "Option::is_none")] pub(crate) $field: Option<$type>,)*
        }

        impl $name {
            /// Only what differs is sent, so that an unchanged field needs no right and no newer cluster version.
            pub(crate) fn without_values_of(self, current: &Self) -> Self {
                Self { $($field: self.$field.filter(|value| Some(value) != current.$field.as_ref()),)* }
            }
        }
    )*};
}

partial_specs! {
    HostSpec {
        cordoned: bool,
        zone: String,
        rack: String,
        groups: std::collections::BTreeSet<String>,
        taints: Vec<String>,
        cpu_overcommit_percent: u32,
        memory_overcommit_percent: u32,
        bmc: BmcSpec,
    }
    FailoverSpec {
        mode: FailoverMode,
        lease_ms: u64,
        max_fenced: u32,
        reserve: String,
        bmc_wait_ms: u64,
        boot_time_ms: u64,
        powers_on: bool,
        pool_wait_ms: u64,
    }
    MigrationSpec {
        max_per_cluster: u32,
        max_per_host: u32,
        defaults: MigrationOptions,
        rebalance: RebalanceMode,
        busy_cpu_percent: u32,
        migrate_external_after_ms: u64,
    }
    UpdateSpec {
        source: String,
        publisher_key: String,
        proxy: String,
        channel: String,
        automatic: bool,
        window: String,
        batch_size: u32,
        machine_timeout_ms: u64,
        renew_vms: bool,
    }
}

#[derive(Serialize, Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub(crate) struct AuditSpec {
    pub(crate) retention: Interval,
}

/// Without any value, the host has no BMC.
#[derive(Serialize, Deserialize, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct BmcSpec {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) url: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) secret: Option<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) fingerprint: String,
}

#[derive(Serialize, Clone, Copy, PartialEq, Eq, Debug)]
#[serde(rename_all = "lowercase")]
pub(crate) enum FailoverMode {
    Off,
    Lease,
    Bmc,
}

keywords!(FailoverMode { "off" => Off, "lease" => Lease, "bmc" => Bmc, });
keywords!(RebalanceMode { "manual" => Manual, "automatic" => Automatic, });

impl From<HostView> for HostSpec {
    fn from(HostView { spec, status, .. }: HostView) -> Self {
        let bmc = status.failover.and_then(|failover| failover.bmc);
        let bmc = bmc.map(|bmc| BmcSpec { url: bmc.url, secret: Some(bmc.secret), fingerprint: bmc.fingerprint });
        Self {
            cordoned: Some(spec.cordoned),
            zone: Some(spec.zone),
            rack: Some(spec.rack),
            groups: Some(spec.groups.into_iter().collect()),
            taints: Some(spec.taints),
            cpu_overcommit_percent: Some(spec.cpu_overcommit_percent),
            memory_overcommit_percent: Some(spec.memory_overcommit_percent),
            bmc: Some(bmc.unwrap_or_default()),
        }
    }
}

impl From<v1::FailoverSettings> for FailoverSpec {
    fn from(wire: v1::FailoverSettings) -> Self {
        let berth_view::failover::FailoverSettingsView {
            mode: _,
            lease_ms,
            max_fenced,
            reserve,
            suspended_until: _,
            outages,
        } = wire.into();
        Self {
            mode: match wire.mode() {
                v1::FailoverMode::Unspecified => None,
                v1::FailoverMode::Off => Some(FailoverMode::Off),
                v1::FailoverMode::Lease => Some(FailoverMode::Lease),
                v1::FailoverMode::Bmc => Some(FailoverMode::Bmc),
            },
            lease_ms: Some(lease_ms),
            max_fenced: Some(max_fenced.unwrap_or_default()),
            reserve: Some(reserve),
            bmc_wait_ms: outages.map(|outages| if outages.is_bmc_wait_set { outages.bmc_wait_ms } else { 0 }),
            boot_time_ms: outages.map(|outages| outages.boot_time_ms),
            powers_on: outages.map(|outages| outages.powers_on),
            pool_wait_ms: outages.map(|outages| outages.pool_wait_ms),
        }
    }
}

impl From<v1::ClusterMobilitySpec> for MigrationSpec {
    fn from(wire: v1::ClusterMobilitySpec) -> Self {
        let is_automatic = wire.rebalance() == v1::RebalanceMode::Automatic;
        let v1::ClusterMobilitySpec {
            max_per_cluster,
            max_per_host,
            defaults,
            rebalance: _,
            busy_cpu_percent,
            migrate_external_after_ms,
        } = wire;
        Self {
            max_per_cluster: Some(max_per_cluster),
            max_per_host: Some(max_per_host),
            defaults: Some(defaults.unwrap_or_default().into()),
            rebalance: Some(if is_automatic { RebalanceMode::Automatic } else { RebalanceMode::Manual }),
            busy_cpu_percent: Some(busy_cpu_percent.unwrap_or_default()),
            migrate_external_after_ms: Some(migrate_external_after_ms.unwrap_or_default()),
        }
    }
}

impl From<v1::UpdateSettings> for UpdateSpec {
    fn from(wire: v1::UpdateSettings) -> Self {
        let v1::UpdateSettings {
            source,
            key,
            proxy,
            channel,
            automatic,
            window,
            batch_size,
            machine_timeout_ms,
            renew_vms,
        } = wire;
        Self {
            source,
            publisher_key: key,
            proxy,
            channel,
            automatic,
            window,
            batch_size,
            machine_timeout_ms,
            renew_vms,
        }
    }
}

impl From<UpdateSpec> for v1::UpdateSettings {
    fn from(spec: UpdateSpec) -> Self {
        let UpdateSpec {
            source,
            publisher_key,
            proxy,
            channel,
            automatic,
            window,
            batch_size,
            machine_timeout_ms,
            renew_vms,
        } = spec;
        Self {
            source,
            key: publisher_key,
            proxy,
            channel,
            automatic,
            window,
            batch_size,
            machine_timeout_ms,
            renew_vms,
        }
    }
}
