//! Failover: its settings and status, the fencing of a host, and what would happen to one VM.

use berth_model::Timestamp;
use berth_proto::v1;
use serde::Serialize;

use super::{API_VERSION, enum_name, serialize_optional_time, serialize_time};

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct FailoverSettingsView {
    /// `Off`, `Lease` or `Bmc`.
    pub mode: String,
    pub lease_ms: u64,
    /// None: half of the hosts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_fenced: Option<u32>,
    /// `none`, `rack`, or a number of hosts.
    pub reserve: String,
    #[serde(serialize_with = "serialize_optional_time", skip_serializing_if = "Option::is_none")]
    pub suspended_until: Option<Timestamp>,
    /// Controllers of release 0.3 have none.
    #[serde(flatten)]
    pub outages: Option<OutageSettingsView>,
}

#[derive(Serialize, Debug, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct OutageSettingsView {
    pub bmc_wait_ms: u64,
    pub is_bmc_wait_set: bool,
    pub boot_time_ms: u64,
    pub powers_on: bool,
    /// 0: until the pool returns.
    pub pool_wait_ms: u64,
}

impl From<v1::FailoverSettings> for FailoverSettingsView {
    fn from(wire: v1::FailoverSettings) -> Self {
        let v1::FailoverSettings {
            mode,
            lease_ms,
            max_fenced,
            reserve,
            suspended_until_ms,
            bmc_wait_ms,
            is_bmc_wait_set,
            boot_time_ms,
            powers_on,
            pool_wait_ms,
        } = wire;
        let reserve = match reserve.unwrap_or_default() {
            v1::CapacityReserve { rack: true, .. } => "rack".to_owned(),
            v1::CapacityReserve { hosts: 0, .. } => "none".to_owned(),
            v1::CapacityReserve { hosts, .. } => hosts.to_string(),
        };
        Self {
            mode: enum_name::<v1::FailoverMode>(mode),
            lease_ms,
            max_fenced: (max_fenced > 0).then_some(max_fenced),
            reserve,
            suspended_until: suspended_until_ms.map(Timestamp::from_millis),
            outages: (bmc_wait_ms > 0).then_some(OutageSettingsView {
                bmc_wait_ms,
                is_bmc_wait_set,
                boot_time_ms,
                powers_on,
                pool_wait_ms,
            }),
        }
    }
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct BmcView {
    pub url: String,
    /// The secret with user and password, as `project/name`.
    pub secret: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub fingerprint: String,
    /// `Pending`, `Verified` or `Failed`.
    pub check: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub failure: String,
}

impl From<v1::Bmc> for BmcView {
    fn from(v1::Bmc { url, secret, fingerprint, check, failure }: v1::Bmc) -> Self {
        Self { url, secret, fingerprint, check: enum_name::<v1::BmcCheck>(check), failure }
    }
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct FenceView {
    #[serde(serialize_with = "serialize_time")]
    pub since: Timestamp,
    /// `Lease` or `Bmc`; none while the host may still run its protected VMs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proof: Option<String>,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct HostFailoverView {
    /// `Missing`, `Idle`, `Unable` or `Armed`.
    pub keeper: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub keeper_failure: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub witness_pools: Vec<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub machine_uuid: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bmc: Option<BmcView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fence: Option<FenceView>,
    /// Why a silent host is not fenced yet: `StillCounting`, `NoWitness`, `MayBeBooting` or `NoPlace`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay: Option<String>,
    /// Why it gets no session.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub turned_away: String,
}

impl From<v1::HostFailover> for HostFailoverView {
    fn from(wire: v1::HostFailover) -> Self {
        let v1::HostFailover { keeper, keeper_failure, witness_pools, machine_uuid, bmc, fence, delay, turned_away } =
            wire;
        let fence = fence.map(|v1::Fence { since_ms, proof }| FenceView {
            since: Timestamp::from_millis(since_ms),
            proof: (proof != 0).then(|| enum_name::<v1::FenceProof>(proof)),
        });
        Self {
            keeper: enum_name::<v1::KeeperState>(keeper),
            keeper_failure,
            witness_pools,
            machine_uuid,
            bmc: bmc.map(Into::into),
            fence,
            delay: (delay != 0).then(|| enum_name::<v1::FenceDelay>(delay)),
            turned_away,
        }
    }
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct FailoverStatusView {
    api_version: &'static str,
    kind: &'static str,
    revision: u64,
    pub settings: FailoverSettingsView,
    /// Controllers with a vote.
    pub voters: u32,
    pub reserve: Vec<ReservedResourceView>,
    /// Those that should run.
    pub protected_vms: u32,
    /// Those that would not come back.
    pub stranded: Vec<StrandedVmView>,
    pub hosts: Vec<FailoverHostView>,
}

/// `cpu` is counted in thousandths of a thread, all others in bytes.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ReservedResourceView {
    pub resource: String,
    pub reserved: u64,
    pub free_beyond: u64,
    pub missing: u64,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct StrandedVmView {
    pub project: String,
    pub name: String,
    pub host: String,
    pub reason: String,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct FailoverHostView {
    pub name: String,
    pub liveness: String,
    pub protected_vms: u32,
    #[serde(flatten)]
    pub failover: HostFailoverView,
    /// Why it would not be fenced.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub obstacle: String,
}

impl From<v1::FailoverStatus> for FailoverStatusView {
    fn from(wire: v1::FailoverStatus) -> Self {
        let v1::FailoverStatus { settings, reserve, protected_vms, stranded, hosts, revision, voters } = wire;
        let resource = |v1::ReservedResource { resource, reserved, free_beyond, missing }| ReservedResourceView {
            resource,
            reserved,
            free_beyond,
            missing,
        };
        let vm = |v1::StrandedVm { project, name, host, reason }| StrandedVmView { project, name, host, reason };
        let host = |v1::FailoverHost { name, liveness, protected_vms, failover, obstacle }| FailoverHostView {
            name,
            liveness,
            protected_vms,
            failover: failover.unwrap_or_default().into(),
            obstacle,
        };
        Self {
            api_version: API_VERSION,
            kind: "FailoverStatus",
            revision,
            settings: settings.unwrap_or_default().into(),
            voters,
            reserve: reserve.into_iter().map(resource).collect(),
            protected_vms,
            stranded: stranded.into_iter().map(vm).collect(),
            hosts: hosts.into_iter().map(host).collect(),
        }
    }
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct FailoverExplanationView {
    api_version: &'static str,
    kind: &'static str,
    revision: u64,
    pub vm: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub host: String,
    /// Why the VM would not come back.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub obstacle: String,
    /// The host that would take it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub target: String,
    pub worst_cases: Vec<WorstCaseView>,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct WorstCaseView {
    /// The proof that this case waits for: `Lease` or `Bmc`.
    pub proof: String,
    pub terms: Vec<WorstCaseTermView>,
    pub total_ms: u64,
    /// Why this proof cannot be had for the VM.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub obstacle: String,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct WorstCaseTermView {
    pub duration_ms: u64,
    pub description: String,
}

impl FailoverExplanationView {
    pub fn new(vm: String, wire: v1::FailoverExplanation) -> Self {
        let v1::FailoverExplanation { host, obstacle, target, worst_cases, revision } = wire;
        let term = |v1::WorstCaseTerm { duration_ms, description }| WorstCaseTermView { duration_ms, description };
        let worst_case = |v1::WorstCase { proof, terms, total_ms, obstacle }| WorstCaseView {
            proof: enum_name::<v1::FenceProof>(proof),
            terms: terms.into_iter().map(term).collect(),
            total_ms,
            obstacle,
        };
        let worst_cases = worst_cases.into_iter().map(worst_case).collect();
        Self {
            api_version: API_VERSION,
            kind: "FailoverExplanation",
            revision,
            vm,
            host,
            obstacle,
            target,
            worst_cases,
        }
    }
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct PowerView {
    pub host: String,
    /// `On` or `Off`, before the action.
    pub power: &'static str,
    /// What the BMC has accepted: `On`, `Off` or `Reset`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub action: Option<String>,
}

impl PowerView {
    pub fn new(host: String, action: Option<v1::PowerAction>, v1::PowerAnswer { is_off }: v1::PowerAnswer) -> Self {
        let action = action.map(|action| enum_name::<v1::PowerAction>(action.into()));
        Self { host, power: if is_off { "Off" } else { "On" }, action }
    }
}
