//! CPU and memory settings and placement rules of a VM, in the names of manifests and of the command line.
//!
//! Manifests and `--output json|yaml` use the same types, so that output can be turned into a manifest.

use berth_model::host::DeviceKind;
use berth_model::instancetype::PreferenceSpec;
use berth_model::placement::{
    PreferredHosts, RuleStrength, Rules, Selector, Spread, TaintEffect, Toleration, TopologyKey, VmAffinity,
    WhenUnsatisfiable,
};
use berth_model::vm::{CpuShape, DeviceDemand, GuestOverrides, NumaPolicy, SmtPolicy};
use berth_model::{Bytes, Name, PageSize};
use berth_proto::v1;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::keyword::words;

words! {
    /// Page size of the guest memory.
    Pages of PageSize {
        /// Ordinary pages; the same as 'never'
        Small = "4KiB" or "never",
        /// Hugepages of 2 MiB
        Huge2M = "2MiB",
        /// Hugepages of 1 GiB
        Huge1G = "1GiB",
    }
    /// Which VMs may share a CPU core.
    Smt of SmtPolicy {
        /// Threads of one core may belong to different VMs
        Siblings = "siblings",
        /// The VM gets whole cores
        WholeCores = "whole-cores",
        /// The VM gets one core for each virtual CPU
        Isolate = "isolate",
    }
    /// Number of NUMA nodes that a VM may use.
    Numa of NumaPolicy {
        /// As few nodes as possible
        Fewest = "fewest",
        /// Exactly one node
        Single = "single",
    }
    /// CPU topology that the guest sees.
    Shape of CpuShape {
        /// One socket with many cores
        Cores = "cores",
        /// One socket for each CPU
        Sockets = "sockets",
        /// Cores with the sibling threads that they have on the host; the default of the template 'high'
        Host = "host",
    }
    /// Effect of a taint.
    Effect of TaintEffect {
        /// No VMs are placed on the host
        NoSchedule = "NoSchedule",
        /// VMs are placed on the host only if no other host fits
        PreferNoSchedule = "PreferNoSchedule",
    }
    /// What happens to a VM that would violate a spread rule.
    Unsatisfiable of WhenUnsatisfiable {
        /// The VM waits
        DoNotSchedule = "DoNotSchedule",
        /// The VM is placed nevertheless
        ScheduleAnyway = "ScheduleAnyway",
    }
}

/// Template for CPUs and memory.
#[derive(Serialize, Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
#[serde(rename_all = "lowercase")]
pub enum PerformanceTemplate {
    /// Dedicated CPU threads, and hugepages
    #[cfg_attr(feature = "clap", value(alias = "high-performance"))]
    High,
    /// CPU threads shared with other VMs, without over-subscription
    Standard,
    /// CPU threads shared with other VMs, with over-subscription
    #[cfg_attr(feature = "clap", value(alias = "high-density"))]
    Density,
}

crate::keywords!(PerformanceTemplate {
    "high" | "high-performance" => High,
    "standard" => Standard,
    "density" | "high-density" => Density,
});

impl From<PerformanceTemplate> for v1::Performance {
    fn from(template: PerformanceTemplate) -> Self {
        match template {
            PerformanceTemplate::High => Self::High,
            PerformanceTemplate::Standard => Self::Standard,
            PerformanceTemplate::Density => Self::Density,
        }
    }
}

/// A value that is written as text.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AsText<T>(pub T);

macro_rules! as_text {
    ($($model:ty, $write:expr;)*) => {$(
        impl Serialize for AsText<$model> {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(&$write(&self.0))
            }
        }

        impl<'de> Deserialize<'de> for AsText<$model> {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = String::deserialize(deserializer)?;
                text.parse().map(Self).map_err(|reason| D::Error::custom(format!("{text:?}: {reason}")))
            }
        }
    )*};
}

as_text! {
    Selector, Selector::to_text;
    TopologyKey, TopologyKey::to_string;
    DeviceKind, DeviceKind::to_string;
    Bytes, Bytes::to_string;
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Tuning {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pages: Option<Pages>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub smt: Option<Smt>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub numa: Option<Numa>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dedicated_emulator: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dedicated_iothreads: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_shape: Option<Shape>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_cpus: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_memory: Option<AsText<Bytes>>,
}

impl From<&Tuning> for v1::Tuning {
    fn from(tuning: &Tuning) -> Self {
        let Tuning { pages, smt, numa, dedicated_emulator, dedicated_iothreads, cpu_shape, max_cpus, max_memory } =
            tuning.clone();
        Self::from(&PreferenceSpec {
            cpu_shape: cpu_shape.map(Into::into),
            pages: pages.map(Into::into),
            smt: smt.map(Into::into),
            numa: numa.map(Into::into),
            dedicated_emulator,
            dedicated_iothreads,
            guest: GuestOverrides::default(),
            protection: None,
            max_cpus,
            max_memory: max_memory.map(|AsText(bytes)| bytes),
        })
    }
}

impl Tuning {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Converts settings from the API; unknown values are omitted.
    pub fn from_wire(wire: v1::Tuning) -> Self {
        let PreferenceSpec {
            cpu_shape,
            pages,
            smt,
            numa,
            dedicated_emulator,
            dedicated_iothreads,
            guest: _,
            protection: _,
            max_cpus,
            max_memory,
        } = wire.try_into().unwrap_or_default();
        Self {
            pages: pages.map(Into::into),
            smt: smt.map(Into::into),
            numa: numa.map(Into::into),
            dedicated_emulator,
            dedicated_iothreads,
            cpu_shape: cpu_shape.map(Into::into),
            // 0 stands for the current size, so it is not a setting.
            max_cpus: max_cpus.filter(|count| *count > 0),
            max_memory: max_memory.filter(|bytes| bytes.0 > 0).map(AsText),
        }
    }
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct Device {
    pub kind: AsText<DeviceKind>,
    #[serde(default = "default_count")]
    pub count: u32,
}

const fn default_count() -> u32 {
    1
}

impl From<&Device> for v1::DeviceDemand {
    fn from(device: &Device) -> Self {
        Self::from(&DeviceDemand { kind: device.kind.0, count: device.count })
    }
}

impl Device {
    pub fn from_wire(wire: v1::DeviceDemand) -> Option<Self> {
        let DeviceDemand { kind, count } = wire.try_into().ok()?;
        Some(Self { kind: AsText(kind), count })
    }
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
pub struct RulesSpec {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<AsText<Selector>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub host_wishes: Vec<PreferredHostsSpec>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host_group: Option<Name>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tolerations: Vec<TolerationSpec>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub affinity: Vec<AffinitySpec>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub spread: Vec<SpreadSpec>,
    #[serde(skip_serializing_if = "is_zero")]
    pub priority: i32,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
const fn is_zero(number: &i32) -> bool {
    *number == 0
}

/// A preference for hosts.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct PreferredHostsSpec {
    pub weight: u32,
    pub hosts: AsText<Selector>,
}

/// Taints that a VM tolerates.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(deny_unknown_fields)]
pub struct TolerationSpec {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub effect: Option<Effect>,
}

/// Placement near other VMs, or with `anti` away from them.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct AffinitySpec {
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub anti: bool,
    pub domain: AsText<TopologyKey>,
    pub vms: AsText<Selector>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preferred_weight: Option<u32>,
}

/// Even distribution of VMs over topology domains.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct SpreadSpec {
    pub domain: AsText<TopologyKey>,
    pub max_skew: u32,
    #[serde(default = "default_unsatisfiable")]
    pub when_unsatisfiable: Unsatisfiable,
    pub vms: AsText<Selector>,
}

const fn default_unsatisfiable() -> Unsatisfiable {
    Unsatisfiable::DoNotSchedule
}

impl From<RulesSpec> for Rules {
    fn from(text: RulesSpec) -> Self {
        let RulesSpec { hosts, host_wishes, host_group, tolerations, affinity, spread, priority } = text;
        let preference = |PreferredHostsSpec { weight, hosts }| PreferredHosts { weight, hosts: hosts.0 };
        let toleration =
            |TolerationSpec { key, value, effect }| Toleration { key, value, effect: effect.map(Into::into) };
        let near = |AffinitySpec { anti, domain, vms, preferred_weight }| {
            let strength = preferred_weight.map_or(RuleStrength::Required, RuleStrength::Preferred);
            VmAffinity { anti, strength, topology_key: domain.0, vms: vms.0 }
        };
        let even = |SpreadSpec { domain, max_skew, when_unsatisfiable, vms }| {
            let when_unsatisfiable = when_unsatisfiable.into();
            Spread { topology_key: domain.0, max_skew, when_unsatisfiable, vms: vms.0 }
        };
        Self {
            hosts: hosts.into_iter().map(|AsText(selector)| selector).collect(),
            preferred_hosts: host_wishes.into_iter().map(preference).collect(),
            host_group,
            tolerations: tolerations.into_iter().map(toleration).collect(),
            affinity: affinity.into_iter().map(near).collect(),
            spread: spread.into_iter().map(even).collect(),
            priority,
        }
    }
}

impl From<Rules> for RulesSpec {
    fn from(rules: Rules) -> Self {
        let Rules { hosts, preferred_hosts: host_wishes, host_group, tolerations, affinity, spread, priority } = rules;
        let preference = |PreferredHosts { weight, hosts }| PreferredHostsSpec { weight, hosts: AsText(hosts) };
        let toleration =
            |Toleration { key, value, effect }| TolerationSpec { key, value, effect: effect.map(Into::into) };
        let near = |VmAffinity { anti, strength, topology_key: domain, vms }| AffinitySpec {
            anti,
            domain: AsText(domain),
            vms: AsText(vms),
            preferred_weight: match strength {
                RuleStrength::Required => None,
                RuleStrength::Preferred(weight) => Some(weight),
            },
        };
        let even = |Spread { topology_key: domain, max_skew, when_unsatisfiable, vms }| SpreadSpec {
            domain: AsText(domain),
            max_skew,
            when_unsatisfiable: when_unsatisfiable.into(),
            vms: AsText(vms),
        };
        Self {
            hosts: hosts.into_iter().map(AsText).collect(),
            host_wishes: host_wishes.into_iter().map(preference).collect(),
            host_group,
            tolerations: tolerations.into_iter().map(toleration).collect(),
            affinity: affinity.into_iter().map(near).collect(),
            spread: spread.into_iter().map(even).collect(),
            priority,
        }
    }
}

impl From<RulesSpec> for v1::Rules {
    fn from(text: RulesSpec) -> Self {
        Self::from(&Rules::from(text))
    }
}

impl RulesSpec {
    /// Converts rules from the API; `None` if this program does not know one of them.
    pub fn from_wire(wire: v1::Rules) -> Option<Self> {
        Rules::try_from(wire).ok().map(Into::into)
    }
}

/// One text for each setting, for people; unset ones are omitted.
pub fn tuning_lines(tuning: &Tuning) -> Vec<String> {
    let Tuning { pages, smt, numa, dedicated_emulator, dedicated_iothreads, cpu_shape, max_cpus, max_memory } =
        tuning.clone();
    let words = [
        pages.map(|pages| format!("pages {}", PageSize::from(pages))),
        smt.map(|smt| format!("smt {}", SmtPolicy::from(smt))),
        numa.map(|numa| format!("numa {}", NumaPolicy::from(numa))),
        dedicated_emulator.map(|own| format!("dedicated emulator {}", if own { "yes" } else { "no" })),
        dedicated_iothreads.map(|count| format!("dedicated iothreads {count}")),
        cpu_shape.map(|shape| format!("cpu shape {}", CpuShape::from(shape))),
        max_cpus.map(|count| format!("can grow to {count} CPUs")),
        max_memory.map(|AsText(bytes)| format!("can grow to {bytes} of memory")),
    ];
    words.into_iter().flatten().collect()
}

/// One line for each rule, for people.
pub fn rule_lines(rules: &RulesSpec) -> Vec<String> {
    let RulesSpec { hosts, host_wishes, host_group, tolerations, affinity, spread, priority } = rules;
    let mut lines = Vec::new();
    if !hosts.is_empty() {
        let any: Vec<_> = hosts.iter().map(|AsText(selector)| selector.to_string()).collect();
        lines.push(format!("on hosts with {}", any.join(", or ")));
    }
    lines.extend(host_group.iter().map(|group| format!("on hosts of the group {group}")));
    lines.extend(
        host_wishes.iter().map(|PreferredHostsSpec { weight, hosts }| {
            format!("preferably on hosts with {} (weight {weight})", hosts.0)
        }),
    );
    for TolerationSpec { key, value, effect } in tolerations {
        let key = key.as_deref().unwrap_or("every taint");
        let value = value.as_ref().map_or_default(|value| format!("={value}"));
        let effect = effect.map_or_default(|effect| format!(":{}", TaintEffect::from(effect)));
        lines.push(format!("tolerates {key}{value}{effect}"));
    }
    for AffinitySpec { anti, domain, vms, preferred_weight } in affinity {
        let relation = if *anti { "not in the same" } else { "in the same" };
        let soft = preferred_weight.map_or_default(|weight| format!(", preferred (weight {weight})"));
        lines.push(format!("{relation} {} as VMs with {}{soft}", domain.0, vms.0));
    }
    for SpreadSpec { domain, max_skew, when_unsatisfiable, vms } in spread {
        let soft = if *when_unsatisfiable == Unsatisfiable::ScheduleAnyway { ", preferred" } else { "" };
        lines.push(format!(
            "VMs with {} spread evenly over each {}, with a difference of at most {max_skew}{soft}",
            vms.0, domain.0
        ));
    }
    if *priority != 0 {
        lines.push(format!("priority {priority}"));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_survive_round_trips() {
        let text = "\
            hosts: ['gpu,zone in (a,b)', '!old']\n\
            hostWishes: [{ weight: 80, hosts: ssd>1 }]\n\
            hostGroup: prod\n\
            tolerations: [{ key: gpu, effect: NoSchedule }, {}]\n\
            affinity: [{ vms: app=db, domain: zone }, { anti: true, vms: app=web, domain: host, preferredWeight: 5 }]\n\
            spread: [{ vms: app=web, domain: example.org/row, maxSkew: 2, whenUnsatisfiable: ScheduleAnyway }]\n\
            priority: -3\n";
        let read: RulesSpec = serde_saphyr::from_str(text).unwrap();
        let printed = serde_json::to_string(&read).unwrap();
        assert_eq!(serde_json::from_str::<RulesSpec>(&printed).unwrap(), read);
        let wire = v1::Rules::from(read.clone());
        assert_eq!(RulesSpec::from_wire(wire), Some(read.clone()));
        insta::assert_snapshot!(rule_lines(&read).join("\n"), @r"
        on hosts with gpu exists and zone in (a, b), or no old
        on hosts of the group prod
        preferably on hosts with ssd > 1 (weight 80)
        tolerates gpu:NoSchedule
        tolerates every taint
        in the same zone as VMs with app=db
        not in the same host as VMs with app=web, preferred (weight 5)
        VMs with app=web spread evenly over each example.org/row, with a difference of at most 2, preferred
        priority -3
        ");
    }

    #[test]
    fn misspelt_rule_is_rejected() {
        for wrong in
            ["host: [gpu]", "hosts: ['a=b,']", "spread: [{ vms: a, domain: zone, maxSkew: -1 }]", "priority: 1.5"]
        {
            assert!(serde_saphyr::from_str::<RulesSpec>(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn never_means_ordinary_pages() {
        let tuning: Tuning = serde_saphyr::from_str("{ pages: never, smt: whole-cores }").unwrap();
        assert_eq!((tuning.pages, tuning.smt), (Some(Pages::Small), Some(Smt::WholeCores)));
        let wire = v1::Tuning::from(&tuning);
        assert_eq!(wire.pages(), v1::PageSize::PageSize4k);
        assert_eq!(Tuning::from_wire(wire), tuning);
    }
}
