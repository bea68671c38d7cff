//! What owners of VMs and operators choose about failover.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::FailoverTimes;
use crate::Millis;

/// Whether a VM starts on another host when its own has died.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Protection {
    /// It waits for an operator.
    #[default]
    Off,
    /// It does, if all its disks are in shared pools.
    On,
    /// The same, but a local boot disk is created anew from its image.
    Disposable,
}

impl Protection {
    pub const fn is_on(self) -> bool {
        !matches!(self, Self::Off)
    }
}

/// How a silent host is proven dead.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum FailoverMode {
    /// Only an operator does it.
    #[default]
    Off,
    /// Its lease expires, or its BMC has switched it off.
    Lease,
    /// Only by its BMC. No host stops a VM or resets itself.
    Bmc,
}

/// Capacity that new VMs may not use.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum CapacityReserve {
    #[default]
    None,
    /// That of the largest hosts.
    Hosts(u32),
    /// That of the largest rack.
    Rack,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FailoverSettings {
    pub mode: FailoverMode,
    /// How long protected VMs run on a host that reaches neither the leader nor a pool.
    pub lease: Millis,
    /// How many hosts may be fenced within [`FailoverSettings::FENCE_WINDOW`]; none: half of the hosts.
    pub max_fenced: Option<u32>,
    pub reserve: CapacityReserve,
    pub outages: OutageSettings,
}

/// How patient the cluster is with a host that may still be fine (decision 37).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct OutageSettings {
    /// None: it follows the lease. See [`FailoverSettings::bmc_wait`].
    pub bmc_wait: Option<Millis>,
    /// None: the default of [`FailoverSettings::boot_time`].
    pub boot_time: Option<Millis>,
    /// Whether a machine that a fence has switched off is switched on again.
    pub powers_on: bool,
    /// How long a protected guest waits for a pool that only its host has lost. None: until the pool returns.
    pub pool_wait: Option<Millis>,
}

impl OutageSettings {
    /// Below this, a pool that returns for all hosts could count as lost by the last ones.
    pub const POOL_WAITS: RangeInclusive<Millis> = Millis::seconds(10)..=Millis::seconds(86_400);
    /// At least more than two missed counts.
    pub const BMC_WAITS: RangeInclusive<Millis> = Millis::seconds(5)..=Millis::seconds(3600);
    pub const BOOT_TIMES: RangeInclusive<Millis> = Millis(0)..=Millis::seconds(3600);
}

impl FailoverSettings {
    /// A shorter lease would not outlast the election of a leader. With a longer one, an operator is faster.
    pub const LEASES: RangeInclusive<Millis> = Millis::seconds(12)..=Millis::seconds(600);
    /// Long enough for an operator to see the alert and suspend failover.
    pub const FENCE_WINDOW: Millis = Millis::seconds(300);
    /// A forgotten suspension must end by itself.
    pub const MAX_SUSPENSION: Millis = Millis::seconds(7 * 86_400);

    /// How long the counters of a silent host stand still before its BMC cuts the power. Whoever has raised the lease
    /// wants hosts to outlast outages of that length.
    pub fn bmc_wait(&self) -> Millis {
        let is_raised = self.lease > Self::default().lease;
        let by_lease = if is_raised { self.lease } else { FailoverTimes { lease: self.lease }.stillness() };
        self.outages.bmc_wait.unwrap_or(by_lease)
    }

    /// How long a machine may take from power to its first report. Large servers test their memory for minutes.
    pub fn boot_time(&self) -> Millis {
        self.outages.boot_time.unwrap_or(Millis::seconds(600))
    }

    /// The limit in a cluster with this number of hosts.
    pub fn fence_limit(&self, hosts: usize) -> usize {
        self.max_fenced.map_or(hosts / 2, |limit| limit as usize).max(1)
    }
}

impl Default for FailoverSettings {
    /// This lease outlasts the restart of a switch, and VMs still come back within a minute.
    fn default() -> Self {
        Self {
            mode: FailoverMode::Off,
            lease: Millis::seconds(30),
            max_fenced: None,
            reserve: CapacityReserve::None,
            outages: OutageSettings::default(),
        }
    }
}
