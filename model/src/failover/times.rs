//! All times of the protocol, which follow from the lease.

use super::FenceProof;
use crate::Millis;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FailoverTimes {
    pub lease: Millis,
}

/// One term of the time from the death of a host until its VMs have new hosts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WorstCaseTerm {
    pub duration: Millis,
    pub description: &'static str,
}

impl FailoverTimes {
    /// Silence after which the leader has the counters of a host read: one missed heartbeat.
    pub const SILENCE: Millis = Millis::seconds(4);
    /// Interval of these reads.
    pub const READ_INTERVAL: Millis = Millis::seconds(1);
    /// The keeper may feed once late after a stall, and the kernel feeds once more when the keeper dies.
    const WATCHDOG_PERIODS: u64 = 3;
    /// For clocks that run at different rates.
    const DRIFT_MARGIN: Millis = Millis::seconds(1);
    /// For the reads, the commits and the placement, in a cluster that is otherwise healthy.
    const DECISIONS: Millis = Millis::seconds(2);

    /// Interval at which the keeper raises its counters.
    pub fn count_interval(self) -> Millis {
        Millis(self.lease.0 / 15).min(Millis::seconds(2))
    }

    /// How long the counters of a silent host must stand still before it may be dead: more than two missed counts.
    pub const fn stillness(self) -> Millis {
        Millis(if self.lease.0 < 30_000 { self.lease.0 / 6 } else { 5000 })
    }

    /// Timeout of the watchdog. Devices count in whole seconds.
    pub const fn watchdog(self) -> Millis {
        Millis::seconds(self.lease.0 / 4000)
    }

    /// Time after the last sign of life at which no guarded VM runs any more.
    pub const fn wait(self) -> Millis {
        Millis(self.lease.0 + Self::WATCHDOG_PERIODS * self.watchdog().0 + Self::DRIFT_MARGIN.0)
    }

    /// With a BMC, the time that it needs is added.
    pub fn worst_case(self, proof: FenceProof, bmc_wait: Millis) -> Vec<WorstCaseTerm> {
        let term = |duration, description| WorstCaseTerm { duration, description };
        let mut terms = vec![term(Self::SILENCE, "the leader misses a heartbeat, and has the host's counter read")];
        match proof {
            FenceProof::Lease => terms.extend([
                term(self.lease, "the lease expires, and the keeper stops the VM"),
                term(
                    Millis(Self::WATCHDOG_PERIODS * self.watchdog().0),
                    "if the keeper hangs, the watchdog resets the host within three of its periods",
                ),
                term(Self::DRIFT_MARGIN, "margin for the clocks"),
            ]),
            FenceProof::Bmc => {
                let stillness = self.stillness().max(bmc_wait);
                terms.push(term(Millis(stillness.0 + Self::READ_INTERVAL.0), "the counter stands still"));
            }
        }
        terms.push(term(Self::DECISIONS, "the leader commits the fence, and places the VM"));
        terms
    }

    pub fn worst_case_total(self, proof: FenceProof, bmc_wait: Millis) -> Millis {
        Millis(self.worst_case(proof, bmc_wait).iter().map(|term| term.duration.0).sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failover::FailoverSettings;

    #[test]
    fn worst_cases_are_as_the_manual_says() {
        let total = |lease, proof| {
            let settings = FailoverSettings { lease, ..FailoverSettings::default() };
            FailoverTimes { lease }.worst_case_total(proof, settings.bmc_wait())
        };
        assert_eq!(total(FailoverSettings::default().lease, FenceProof::Lease), Millis::seconds(58));
        assert_eq!(total(*FailoverSettings::LEASES.start(), FenceProof::Lease), Millis::seconds(28));
        assert_eq!(total(FailoverSettings::default().lease, FenceProof::Bmc), Millis::seconds(12));
        assert_eq!(total(Millis::seconds(300), FenceProof::Bmc), Millis::seconds(307));
    }
}
