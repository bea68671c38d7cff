//! Layouts of selectors, rules of placement and proposed moves.

use berth_model as model;
use berth_model::{HostUid, Name, Timestamp, VmUid};
use berth_stored::{ExtensionReader, ExtensionWriter, StoredForm, stored_enum, stored_struct};
use serde::{Deserialize, Serialize};

use super::Tags;

stored_enum! {
    Operator = model::placement::Operator { In, NotIn, Exists, DoesNotExist, Gt, Lt }
    TopologyKey = model::placement::TopologyKey { Host, Rack, Zone, Label(key: String) }
    RuleStrength = model::placement::RuleStrength { Required, Preferred(weight: u32) }
    WhenUnsatisfiable = model::placement::WhenUnsatisfiable { DoNotSchedule, ScheduleAnyway }
    TaintEffect = model::placement::TaintEffect { NoSchedule, PreferNoSchedule }
}

stored_struct! {
    Requirement = model::placement::Requirement { key: String, operator: Operator, values: Vec<String> }
    PreferredHosts = model::placement::PreferredHosts { weight: u32, hosts: Selector }
    VmAffinity = model::placement::VmAffinity {
        anti: bool, strength: RuleStrength, topology_key: TopologyKey, vms: Selector,
    }
    Spread = model::placement::Spread {
        topology_key: TopologyKey, max_skew: u32, when_unsatisfiable: WhenUnsatisfiable, vms: Selector,
    }
    Taint = model::placement::Taint { key: String, value: String, effect: TaintEffect }
    Toleration = model::placement::Toleration {
        key: Option<String>, value: Option<String>, effect: Option<TaintEffect>,
    }
    Rules = model::placement::Rules {
        hosts: Vec<Selector>,
        preferred_hosts: Vec<PreferredHosts>,
        host_group: Option<Name>,
        tolerations: Vec<Toleration>,
        affinity: Vec<VmAffinity>,
        spread: Vec<Spread>,
        priority: i32,
    }
    MoveProposal = crate::command::MoveProposal { vm: VmUid, from: HostUid, to: HostUid, reason: String }
    Proposal = model::placement::Proposal { vm: VmUid, from: HostUid, to: HostUid, reason: String, since: Timestamp }
}

/// A selector is stored as the list of its requirements.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Selector(Vec<Requirement>);

impl StoredForm<model::placement::Selector> for Selector {
    fn to_stored(selector: model::placement::Selector, extensions: &mut ExtensionWriter) -> Self {
        Self(StoredForm::to_stored(selector.0, extensions))
    }
    fn into_model(self, extensions: &mut ExtensionReader) -> model::placement::Selector {
        model::placement::Selector(self.0.into_model(extensions))
    }
    fn required_version(selector: &model::placement::Selector) -> u32 {
        Vec::<Requirement>::required_version(&selector.0)
    }
}
