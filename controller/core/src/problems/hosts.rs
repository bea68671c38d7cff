//! Problems of hosts, of their failover and of their routers.

use berth_model::Timestamp;
use berth_model::failover::{BmcCheck, FenceDelay, KeeperStatus};
use berth_model::host::{Host, Liveness};
use berth_model::problem::Problem;
use berth_state::Cluster;

use super::Kind;
use crate::browse::REQUIRED_CONDITIONS;
use crate::metrics::MobilityMetrics;

pub(super) fn find(view: &Cluster, now: Timestamp, found: &mut Vec<Problem>) {
    for host in view.hosts.values() {
        let (name, failover) = (&host.meta.name, &host.failover);
        found.extend(
            failover.other_machine.iter().map(|machine| Kind::HostHasOtherMachine.of(name, machine.describe(name))),
        );
        // What it has last reported is of no interest now.
        if let Some(problem) = of_silent_host(view, host) {
            found.push(problem);
            continue;
        }
        let overbooked = view.bookings(host.uid()).and_then(|booked| booked.overbooked_reason(&host.inventory));
        found.extend(overbooked.map(|reason| Kind::HostOverbooked.of(name, reason)));
        if !host.orphans.is_empty() {
            found.push(
                Kind::Orphans.of(name, format!("VMs that the cluster does not place there: {}", host.orphans.len())),
            );
        }
        if let KeeperStatus::Unable { reason, .. } = &failover.keeper {
            found.push(Kind::KeeperUnable.of(name, reason));
        }
        if let BmcCheck::Failed { reason } = &failover.bmc_check {
            found.push(Kind::BmcFails.of(name, reason));
        }
        for condition in REQUIRED_CONDITIONS.iter().filter_map(|kind| host.failed_condition(kind)) {
            found.push(match condition.kind.as_str() {
                Host::SCAN_CONDITION => Kind::LibvirtSilent.of(name, &condition.message),
                Host::MEMORY_CONDITION => Kind::HostMemoryLow.of(name, &condition.message),
                other => Kind::HostImpaired.of_part(name, other, &condition.message),
            });
        }
    }
    for drain in MobilityMetrics::of(view, now).drains.into_iter().filter(|drain| drain.has_expired) {
        if drain.waits_for_ceph {
            found.push(Kind::DrainExpired.of(drain.host, "Ceph still needs the host"));
        } else if drain.remaining_vms > 0 {
            found.push(Kind::DrainExpired.of(drain.host, format!("VMs that are still there: {}", drain.remaining_vms)));
        }
    }
    if let Some(until) = view.failover_suspended_until().filter(|_| view.shutdown().is_none()) {
        found.push(Kind::FailoverSuspended.of("", format!("no VM fails over until {until}")));
    }
    for (peer, _) in view.bgp_peers() {
        let failed = peer.observed.failed_sessions.first();
        found.extend(
            failed.map(|(host, reason)| Kind::BgpSessionDown.of(&peer.meta.name, format!("host {host}: {reason}"))),
        );
    }
}

/// One problem from its loss to its return, whatever becomes of its fence and its VMs.
fn of_silent_host(view: &Cluster, host: &Host) -> Option<Problem> {
    let is_fenced = host.failover.fence.is_some_and(|fence| fence.proof.is_some());
    let (more, runbook) = match (host.liveness, host.failover.delay) {
        (Liveness::Alive, _) => return None,
        _ if is_fenced => (", and is fenced", "HostFenced"),
        (_, Some(FenceDelay::StillCounting)) => (", but still writes to its pool", "HostCutOff"),
        (_, Some(FenceDelay::NoWitness)) => {
            (", and cannot be fenced, because no other host reaches its pool", "NoWitness")
        }
        (Liveness::Lost, _) => ("", "HostLost"),
        (Liveness::Suspect, _) => return None,
    };
    let cause = format!("it sends no heartbeats{more}; VMs that are placed there: {}", view.vms_on(host.uid()).count());
    let is_planned = view.shutdown().is_some()
        || host.awaiting_report_since.is_some()
        || host.spec.cordoned && !is_fenced && view.vms_that_need(host.uid()).count() == 0;
    let lost =
        Problem { runbook: format!("docs/runbooks/Berth{runbook}.md"), ..Kind::HostLost.of(&host.meta.name, &cause) };
    // The same key, so that a cordon does not announce the end of a loss.
    Some(if is_planned { Problem { key: lost.key, ..Kind::HostAway.of(&host.meta.name, cause) } } else { lost })
}
