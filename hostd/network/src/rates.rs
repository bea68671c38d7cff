//! Limits the rate of a NIC in both directions.
//!
//! Only a queue keeps TCP near its limit. A tap has none for what it receives, and libvirt replaces the other whenever it gives the
//! tap to a guest. So each direction takes a detour through a device of the kind `ifb`, whose alias has the rate.

use berth_model::network::HostNic;

use crate::error::Error;
use crate::names::{LIMITER_PREFIXES, TAP_PREFIX, tap_name};
use crate::program::batch;
use crate::uplinks::{Pass, failed};

/// Two of the largest packets that guests hand over in one piece.
const MIN_BURST_BYTES: u64 = 140_000;
/// Ten milliseconds at 1 Mbit/s, so that a late timer costs nothing.
const BURST_BYTES_PER_MEGABIT: u64 = 1250;
/// More than any guest reaches. Far above it, the length of the queue would not fit its 32 bits.
const MAX_MEGABITS: u32 = 400_000;

impl Pass<'_> {
    pub(crate) fn limit_rate(&mut self, nic: &HostNic) -> Result<(), Error> {
        let tap = tap_name(nic.vm, nic.index);
        let limiters = LIMITER_PREFIXES.map(|prefix| tap.replacen(TAP_PREFIX, prefix, 1));
        let Some(mut rate) = nic.options.rate else {
            if limiters.iter().any(|limiter| self.find(limiter).is_some()) {
                // It fails if the tap is new.
                _ = batch("tc", &format!("qdisc delete dev {tap} clsact\n"));
            }
            return Ok(());
        };
        rate.megabits = rate.megabits.min(MAX_MEGABITS);
        let burst = MIN_BURST_BYTES.max(u64::from(rate.megabits) * BURST_BYTES_PER_MEGABIT);
        let queue = format!("root handle 1: tbf rate {rate} burst {burst} latency 50ms");
        let settings = format!("{rate} for {}", self.netlink.link_index(&tap).map_err(Error::DevicesUnreadable)?);
        let failed = failed(&tap, "limiting its rate", "modules ifb, sch_tbf, sch_ingress, cls_u32 and act_mirred");
        for (limiter, direction) in limiters.iter().zip(["ingress", "egress"]) {
            self.ensure(limiter, &settings, &failed, |_, _| {
                batch("ip", &format!("link add {limiter} up type ifb\n"))?;
                let commands = format!(
                    "qdisc add dev {limiter} {queue}
                    qdisc replace dev {tap} clsact
                    filter delete dev {tap} {direction}
                    filter add dev {tap} {direction} protocol all u32 match u32 0 0 action mirred egress redirect dev {limiter}\n"
                );
                batch("tc", &commands).map(drop)
            })?;
        }
        Ok(())
    }
}
