//! Settings of migrations, policies and budgets, in the names of manifests and of the command line.

use std::fmt;
use std::str::FromStr;

use berth_model::failover::Protection;
use berth_model::mobility::{EvictionStrategy, MigrationOverrides, StallAction};
use berth_model::placement::Selector;
use berth_model::{Bytes, Millis};
use berth_proto::v1;
use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::ByteAmount;
use super::keyword::words;

words! {
    /// What a drain may do with a running VM.
    EvictionWord of EvictionStrategy {
        /// Migrate it live; if that fails, it stays
        Migrate = "migrate",
        /// Migrate it live, or else paused
        MigrateOrPause = "migrate-or-pause",
        /// Migrate it live, or else shut it down and start it on another host
        MigrateOrRestart = "migrate-or-restart",
        /// Shut it down and start it on another host
        Restart = "restart",
        /// Shut it down, and leave it on its host
        Stop = "stop",
        /// Tell its owner, and wait until it is stopped or deleted
        External = "external",
    }
    /// What happens to a migration whose guest changes its memory faster than it is copied.
    StallWord of StallAction {
        /// The VM stays where it is
        Abort = "abort",
        /// The guest is paused for the rest of the copy
        Pause = "pause",
    }
    /// Whether a VM starts on another host when its own has died.
    ProtectionWord of Protection {
        /// It waits for an operator
        Off = "off",
        /// It starts on another host; all its disks must be in shared pools
        On = "on",
        /// The same, but a local boot disk is created anew from its image
        Disposable = "disposable",
    }
}

impl ProtectionWord {
    /// None if the protection is not specified, or unknown to this program.
    pub fn from_wire(number: i32) -> Option<Self> {
        berth_proto::convert::protection_from_wire(number, "protection").ok().flatten().map(Self::from)
    }

    /// The number in a request.
    pub fn to_wire(word: Option<Self>) -> i32 {
        word.map_or_default(|word| v1::Protection::from(Protection::from(word))).into()
    }
}

impl EvictionWord {
    /// None if the strategy is not specified, or unknown to this program.
    pub fn from_wire(number: i32) -> Option<Self> {
        berth_proto::convert::eviction_strategy_from_wire(number, "eviction").ok().flatten().map(Self::from)
    }
}

impl From<EvictionWord> for v1::EvictionStrategy {
    fn from(word: EvictionWord) -> Self {
        EvictionStrategy::from(word).into()
    }
}

/// Settings of migrations. Those that are not set come from a policy, the cluster or the defaults.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
pub struct MigrationOptions {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_downtime_ms: Option<u64>,
    /// Per second; 0: no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bandwidth: Option<ByteAmount>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub streams: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compression: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub auto_converge: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_stall: Option<StallWord>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_per_gib_ms: Option<u64>,
}

impl MigrationOptions {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// These settings, and those of `base` where they are not set.
    #[must_use]
    pub fn or(self, base: Self) -> Self {
        let Self { max_downtime_ms, bandwidth, streams, compression, auto_converge, on_stall, time_per_gib_ms } = self;
        Self {
            max_downtime_ms: max_downtime_ms.or(base.max_downtime_ms),
            bandwidth: bandwidth.or(base.bandwidth),
            streams: streams.or(base.streams),
            compression: compression.or(base.compression),
            auto_converge: auto_converge.or(base.auto_converge),
            on_stall: on_stall.or(base.on_stall),
            time_per_gib_ms: time_per_gib_ms.or(base.time_per_gib_ms),
        }
    }
}

impl From<MigrationOptions> for v1::MigrationOverrides {
    fn from(options: MigrationOptions) -> Self {
        let MigrationOptions {
            max_downtime_ms,
            bandwidth,
            streams,
            compression,
            auto_converge,
            on_stall,
            time_per_gib_ms,
        } = options;
        Self::from(&MigrationOverrides {
            max_downtime: max_downtime_ms.map(Millis),
            bandwidth: bandwidth.map(|ByteAmount(bytes)| bytes),
            streams,
            compression,
            auto_converge,
            on_stall: on_stall.map(Into::into),
            time_per_gib: time_per_gib_ms.map(Millis),
        })
    }
}

impl From<v1::MigrationOverrides> for MigrationOptions {
    fn from(wire: v1::MigrationOverrides) -> Self {
        let v1::MigrationOverrides {
            max_downtime_ms,
            bandwidth_bytes_per_second,
            streams,
            compression,
            auto_converge,
            on_stall,
            time_per_gib_ms,
        } = wire;
        let on_stall = match v1::StallAction::try_from(on_stall) {
            Ok(v1::StallAction::Abort) => Some(StallWord::Abort),
            Ok(v1::StallAction::Pause) => Some(StallWord::Pause),
            Ok(v1::StallAction::Unspecified) | Err(_) => None,
        };
        let bandwidth = bandwidth_bytes_per_second.map(|rate| ByteAmount(Bytes(rate)));
        Self { max_downtime_ms, bandwidth, streams, compression, auto_converge, on_stall, time_per_gib_ms }
    }
}

impl From<v1::MigrationSettings> for MigrationOptions {
    fn from(wire: v1::MigrationSettings) -> Self {
        let v1::MigrationSettings {
            max_downtime_ms,
            bandwidth_bytes_per_second,
            streams,
            compression,
            auto_converge,
            on_stall,
            time_per_gib_ms,
        } = wire;
        Self::from(v1::MigrationOverrides {
            max_downtime_ms: Some(max_downtime_ms),
            bandwidth_bytes_per_second: Some(bandwidth_bytes_per_second),
            streams: Some(streams),
            compression: Some(compression),
            auto_converge: Some(auto_converge),
            on_stall,
            time_per_gib_ms: Some(time_per_gib_ms).filter(|time| *time > 0),
        })
    }
}

/// A selector that is written as `*` if it selects everything. An empty text is rather an unset variable of a script.
///
/// It keeps the form of the API, so that an update does not change conditions that this program does not know.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Selection(pub v1::Selector);

impl FromStr for Selection {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.trim() {
            "" => Err("the selector is empty; write * to select all".into()),
            "*" => Ok(Self::default()),
            text => {
                text.parse::<Selector>().map(|selector| Self((&selector).into())).map_err(|error| error.to_string())
            }
        }
    }
}

impl fmt::Display for Selection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match Selector::try_from(self.0.clone()) {
            Ok(selector) if selector.0.is_empty() => f.pad("*"),
            Ok(selector) => f.pad(&selector.to_text()),
            Err(_) => f.pad("(unknown to this version of berth)"),
        }
    }
}

impl Serialize for Selection {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Selection {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(|reason| de::Error::custom(format!("{text:?}: {reason}")))
    }
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Debug, Default)]
#[serde(deny_unknown_fields, default)]
pub struct MigrationPolicySpec {
    pub projects: Selection,
    pub vms: Selection,
    pub migration: MigrationOptions,
}

impl From<v1::MigrationPolicySpec> for MigrationPolicySpec {
    fn from(v1::MigrationPolicySpec { projects, vms, settings }: v1::MigrationPolicySpec) -> Self {
        Self {
            projects: Selection(projects.unwrap_or_default()),
            vms: Selection(vms.unwrap_or_default()),
            migration: settings.unwrap_or_default().into(),
        }
    }
}

impl From<MigrationPolicySpec> for v1::MigrationPolicySpec {
    fn from(MigrationPolicySpec { projects, vms, migration }: MigrationPolicySpec) -> Self {
        Self { projects: Some(projects.0), vms: Some(vms.0), settings: Some(migration.into()) }
    }
}

/// A part of the VMs that a budget selects: `2` or `25%`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Share {
    Count(u32),
    Percent(u32),
}

impl FromStr for Share {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let share = match text.strip_suffix('%') {
            Some(number) => number.parse().ok().filter(|percent| *percent <= 100).map(Self::Percent),
            None => text.parse().ok().map(Self::Count),
        };
        share.ok_or_else(|| format!("{text:?} is neither a number of VMs nor a percentage from 0% to 100%"))
    }
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Count(count) => write!(f, "{count}"),
            Self::Percent(percent) => write!(f, "{percent}%"),
        }
    }
}

impl Serialize for Share {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Count(count) => serializer.serialize_u32(*count),
            Self::Percent(_) => serializer.collect_str(self),
        }
    }
}

impl<'de> Deserialize<'de> for Share {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct ShareVisitor;
        impl Visitor<'_> for ShareVisitor {
            type Value = Share;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a number of VMs, or a percentage such as 25%")
            }

            fn visit_u64<E: de::Error>(self, count: u64) -> Result<Share, E> {
                self.visit_str(&count.to_string())
            }

            fn visit_i64<E: de::Error>(self, count: i64) -> Result<Share, E> {
                self.visit_str(&count.to_string())
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Share, E> {
                text.parse().map_err(E::custom)
            }
        }
        deserializer.deserialize_any(ShareVisitor)
    }
}

impl Share {
    fn from_wire(wire: v1::VmShare) -> Option<Self> {
        Some(match wire.share? {
            v1::vm_share::Share::Count(count) => Self::Count(count),
            v1::vm_share::Share::Percent(percent) => Self::Percent(percent),
        })
    }
}

impl From<Share> for v1::VmShare {
    fn from(share: Share) -> Self {
        let share = match share {
            Share::Count(count) => v1::vm_share::Share::Count(count),
            Share::Percent(percent) => v1::vm_share::Share::Percent(percent),
        };
        Self { share: Some(share) }
    }
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Debug)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct BudgetSpec {
    pub vms: Selection,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min_available: Option<Share>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_unavailable: Option<Share>,
}

impl BudgetSpec {
    /// Fails unless it has exactly one limit.
    pub fn into_wire(self) -> Result<v1::DisruptionBudgetSpec, &'static str> {
        use v1::disruption_budget_spec::Limit;
        let limit = match (self.min_available, self.max_unavailable) {
            (Some(share), None) => Limit::MinAvailable(share.into()),
            (None, Some(share)) => Limit::MaxUnavailable(share.into()),
            (None, None) | (Some(_), Some(_)) => return Err("it needs exactly one of minAvailable and maxUnavailable"),
        };
        Ok(v1::DisruptionBudgetSpec { vms: Some(self.vms.0), limit: Some(limit) })
    }
}

impl From<v1::DisruptionBudgetSpec> for BudgetSpec {
    fn from(v1::DisruptionBudgetSpec { vms, limit }: v1::DisruptionBudgetSpec) -> Self {
        use v1::disruption_budget_spec::Limit;
        let (min_available, max_unavailable) = match limit {
            Some(Limit::MinAvailable(share)) => (Share::from_wire(share), None),
            Some(Limit::MaxUnavailable(share)) => (None, Share::from_wire(share)),
            None => (None, None),
        };
        Self { vms: Selection(vms.unwrap_or_default()), min_available, max_unavailable }
    }
}
