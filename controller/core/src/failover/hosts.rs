//! What operators ask about the keepers and BMCs of hosts.

use berth_model::HostUid;
use berth_model::failover::{BmcReading, KeeperStatus};
use berth_model::host::{Host, Liveness};
use berth_state::Cluster;

use crate::error::{Error, ErrorKind};
use crate::ports::{BmcAccess, Seal};

/// Whether the keeper of a host may still follow an order. A host that is known to be dead does not count, because it
/// would never report otherwise.
pub fn may_be_armed(view: &Cluster, host: &Host) -> bool {
    let failover = &host.failover;
    let has_order =
        failover.guard.is_some() || matches!(failover.keeper, KeeperStatus::Armed { .. } | KeeperStatus::Unable { .. });
    let is_fenced = failover.fence.is_some_and(|fence| fence.proof.is_some());
    has_order && !is_fenced && (host.liveness == Liveness::Alive || view.protected_vms_on(host.uid()).next().is_some())
}

pub fn open_bmc(view: &Cluster, host: &Host, seal: &dyn Seal) -> Result<BmcAccess, Error> {
    let name = &host.meta.name;
    let bmc = host.failover.bmc.as_ref().ok_or_else(|| {
        Error::new(ErrorKind::Precondition, "BE-2085", format!("host {name} has no BMC"))
            .hint(format!("set it with 'berth host bmc set {name}'"))
    })?;
    BmcAccess::open(view, bmc, seal).map_err(|reason| bmc_failure(host, &reason))
}

/// Whether the machine of a host is off. Fails for the reading of another machine.
pub fn is_machine_off(host: &Host, reading: Result<BmcReading, String>) -> Result<bool, Error> {
    let reading = reading.map_err(|reason| bmc_failure(host, &reason))?;
    reading.check_machine(host.failover.machine_uuid.as_deref()).map_err(|reason| {
        Error::new(
            ErrorKind::Precondition,
            "BE-2086",
            format!("the BMC of host {} is not used: {reason}", host.meta.name),
        )
    })?;
    Ok(reading.is_off)
}

/// Not of the kind `Unavailable`: clients would repeat the request, and BMCs lock accounts after wrong passwords.
pub fn bmc_failure(host: &Host, reason: &str) -> Error {
    let name = &host.meta.name;
    Error::new(ErrorKind::Precondition, "BE-5070", format!("the call to the BMC of host {name} failed: {reason}"))
        .hint(format!("'berth host show {name}' shows its address and its secret"))
}

/// The UID under which a new installation goes on as the host of this name, with its labels, its BMC and its VMs.
pub fn uid_after_reinstalling(view: &Cluster, name: &str) -> Result<Option<HostUid>, Error> {
    let Some(host) = name.parse().ok().and_then(|name| view.host_by_name(&name)) else { return Ok(None) };
    let refusal = |reason: String| {
        Error::new(ErrorKind::Precondition, "BE-2087", format!("this machine has no data of host {name}, {reason}"))
    };
    if host.liveness == Liveness::Alive {
        return Err(refusal("which is alive".into()).hint("join under another name"));
    }
    match view.loss_by_reinstalling(host) {
        None => Ok(Some(host.uid())),
        Some(loss) => Err(refusal(format!("which had {loss}")).hint(format!(
            "restore /var/lib/berth; or give its data up with 'berth host confirm-dead {name}' and 'berth host remove {name} \
             --never-returns', and join with a new token"
        ))),
    }
}
