//! Conversions of the settings of failover, and of what operators see of the fencing of a host.

use berth_model::Timestamp;
use berth_model::failover::{
    Bmc, BmcCheck, CapacityReserve, FailoverMode, FailoverSettings, Fence, FenceDelay, FenceProof, HostFailover,
    KeeperStatus, PowerAction,
};

use super::{ConvertError, enums};
use crate::v1;

/// Converts the settings, with the end of their suspension.
pub fn failover_settings_to_wire(
    settings: FailoverSettings,
    suspended_until: Option<Timestamp>,
) -> v1::FailoverSettings {
    let FailoverSettings { mode, lease, max_fenced, reserve, outages } = settings;
    v1::FailoverSettings {
        mode: v1::FailoverMode::from(mode).into(),
        lease_ms: lease.0,
        max_fenced: max_fenced.unwrap_or_default(),
        reserve: Some(reserve.into()),
        suspended_until_ms: suspended_until.map(Timestamp::as_millis),
        bmc_wait_ms: settings.bmc_wait().0,
        is_bmc_wait_set: outages.bmc_wait.is_some(),
        boot_time_ms: settings.boot_time().0,
        powers_on: outages.powers_on,
        pool_wait_ms: outages.pool_wait.unwrap_or_default().0,
    }
}

/// The mode in a request; `None` if unspecified, then it stays.
pub fn failover_mode_from_wire(number: i32) -> Result<Option<FailoverMode>, ConvertError> {
    (number != 0).then(|| enums::failover_mode(number, "mode")).transpose()
}

/// The action in a request.
pub fn power_action_from_wire(number: i32) -> Result<PowerAction, ConvertError> {
    enums::power_action(number, "action")
}

impl From<CapacityReserve> for v1::CapacityReserve {
    fn from(reserve: CapacityReserve) -> Self {
        match reserve {
            CapacityReserve::None => Self { hosts: 0, rack: false },
            CapacityReserve::Hosts(hosts) => Self { hosts, rack: false },
            CapacityReserve::Rack => Self { hosts: 0, rack: true },
        }
    }
}

impl TryFrom<v1::CapacityReserve> for CapacityReserve {
    type Error = ConvertError;

    fn try_from(v1::CapacityReserve { hosts, rack }: v1::CapacityReserve) -> Result<Self, ConvertError> {
        match (hosts, rack) {
            (0, false) => Ok(Self::None),
            (0, true) => Ok(Self::Rack),
            (_, false) => Ok(Self::Hosts(hosts)),
            (_, true) => Err(ConvertError::new("rack", "excludes a number of hosts")),
        }
    }
}

impl From<FenceProof> for v1::FenceProof {
    fn from(proof: FenceProof) -> Self {
        match proof {
            FenceProof::Lease => Self::Lease,
            FenceProof::Bmc => Self::Bmc,
        }
    }
}

impl From<&HostFailover> for v1::HostFailover {
    fn from(failover: &HostFailover) -> Self {
        let HostFailover {
            bmc,
            bmc_check,
            machine_uuid,
            keeper,
            guard,
            fence,
            delay,
            other_machine: _,
            booted_at: _,
            awaits_power: _,
            turned_away,
        } = failover;
        let keeper_failure = if let KeeperStatus::Unable { reason } = keeper { reason.clone() } else { String::new() };
        let fence = fence.map(|Fence { id: _, since, proof }| v1::Fence {
            since_ms: since.as_millis(),
            proof: proof.map_or(v1::FenceProof::Unspecified, Into::into).into(),
        });
        let delay = match delay {
            None => v1::FenceDelay::Unspecified,
            Some(FenceDelay::StillCounting) => v1::FenceDelay::StillCounting,
            Some(FenceDelay::NoWitness) => v1::FenceDelay::NoWitness,
            Some(FenceDelay::MayBeBooting) => v1::FenceDelay::MayBeBooting,
            Some(FenceDelay::NoPlace) => v1::FenceDelay::NoPlace,
        };
        Self {
            keeper: v1::KeeperState::from(keeper).into(),
            keeper_failure,
            witness_pools: guard.iter().flat_map(|guard| &guard.slots).map(|slot| slot.pool.to_string()).collect(),
            machine_uuid: machine_uuid.clone().unwrap_or_default(),
            bmc: bmc.as_ref().map(|bmc| bmc_to_wire(bmc, bmc_check)),
            fence,
            delay: delay.into(),
            turned_away: turned_away.clone().unwrap_or_default(),
        }
    }
}

fn bmc_to_wire(Bmc { url, secret, fingerprint }: &Bmc, check: &BmcCheck) -> v1::Bmc {
    let (check, failure) = match check {
        BmcCheck::Pending => (v1::BmcCheck::Pending, String::new()),
        BmcCheck::Verified => (v1::BmcCheck::Verified, String::new()),
        BmcCheck::Failed { reason } => (v1::BmcCheck::Failed, reason.clone()),
    };
    v1::Bmc {
        url: url.clone(),
        secret: format!("{}/{}", secret.project, secret.name),
        fingerprint: fingerprint.clone().unwrap_or_default(),
        check: check.into(),
        failure,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserve_is_of_hosts_or_of_a_rack() {
        for reserve in [CapacityReserve::None, CapacityReserve::Hosts(2), CapacityReserve::Rack] {
            assert_eq!(v1::CapacityReserve::from(reserve).try_into(), Ok(reserve));
        }
        assert!(CapacityReserve::try_from(v1::CapacityReserve { hosts: 1, rack: true }).is_err());
    }

    #[test]
    fn power_action_has_no_default() {
        assert!(power_action_from_wire(0).is_err());
        assert_eq!(power_action_from_wire(v1::PowerAction::Off.into()), Ok(PowerAction::Off));
    }
}
