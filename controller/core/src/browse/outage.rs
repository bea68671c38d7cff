//! What the loss of a zone, a rack or a host would mean.

use std::collections::BTreeSet;

use berth_model::access::Right;
use berth_model::host::Host;
use berth_planner::PlannerIndex;

use super::hosts::is_at;
use super::summary::Finding;
use crate::drain::Voter;
use crate::error::{Error, ErrorKind};
use crate::failover::protection;
use crate::reader::Reader;

/// As in the other answers about placement.
const MAX_NAMED_VMS: usize = 16;

/// The hosts that match every field that is set. An empty zone or rack means hosts without one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FailureDomain {
    pub zone: Option<String>,
    pub rack: Option<String>,
    pub host: Option<String>,
}

impl FailureDomain {
    fn contains(&self, host: &Host) -> bool {
        is_at(host.spec.zone.as_ref(), self.zone.as_deref())
            && is_at(host.spec.rack.as_ref(), self.rack.as_deref())
            && is_at(Some(&host.meta.name), self.host.as_deref())
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outage {
    pub hosts: usize,
    pub vms: usize,
    /// VMs that failover would start again, given room and a majority.
    pub protected: usize,
    /// VMs that no other host could take.
    pub stranded: usize,
    /// The first of those that the caller may read.
    pub first: Vec<Finding>,
    /// Controllers on the machines of the hosts.
    pub controllers: Vec<String>,
    pub keeps_majority: bool,
}

/// Places every VM of the domain once, so callers ask on a separate thread.
pub fn outage(reader: &Reader, domain: &FailureDomain, voters: &[Voter]) -> Result<Outage, Error> {
    let view = reader.authorise_cluster_wide(Right::HostRead)?;
    if *domain == FailureDomain::default() {
        return Err(Error::invalid("BE-1007", "the request names no zone, rack or host"));
    }
    let hosts: Vec<_> = view.hosts.values().filter(|host| domain.contains(host)).collect();
    if hosts.is_empty() {
        return Err(Error::new(ErrorKind::NotFound, "BE-2002", "there is no host with this zone, rack and name")
            .hint("'berth host list' shows the existing ones"));
    }
    let uids: BTreeSet<_> = hosts.iter().map(|host| host.uid()).collect();
    let vms: Vec<_> = uids.iter().flat_map(|host| view.vms_on(*host)).filter(|vm| !vm.meta.is_deleting()).collect();
    let impact = berth_planner::simulate_outage(view, &mut PlannerIndex::default(), &uids);
    let stranded = impact.unschedulable.iter().filter_map(|(vm, refusals)| Some((view.vms.get(vm)?, refusals)));
    let mut first: Vec<_> = stranded.filter(|(vm, _)| reader.allows(Right::VmRead, Some(&vm.meta.project))).collect();
    first.sort_unstable_by(|(a, _), (b, _)| (&a.meta.project, &a.meta.name).cmp(&(&b.meta.project, &b.meta.name)));
    let first = first.into_iter().take(MAX_NAMED_VMS).map(|(vm, refusals)| {
        let reason = refusals.first().map(|(host, refusal)| format!("{host} {refusal}"));
        Finding::in_project(&vm.meta, reason.unwrap_or_else(|| "no host would be left".into()))
    });
    let (lost, others): (Vec<&Voter>, Vec<&Voter>) =
        voters.iter().partition(|voter| hosts.iter().any(|host| voter.shares_machine_with(host)));
    Ok(Outage {
        hosts: hosts.len(),
        vms: vms.len(),
        protected: vms.iter().filter(|vm| protection::outlook(view, vm).is_ok()).count(),
        stranded: impact.unschedulable.len(),
        first: first.collect(),
        controllers: lost.iter().map(|voter| voter.name.clone()).collect(),
        keeps_majority: others.iter().filter(|voter| voter.is_reachable).count() > voters.len() / 2,
    })
}
