//! The longest time from the death of a host until one of its VMs can start elsewhere, with what its pools add.

use berth_model::Millis;
use berth_model::failover::{FailoverTimes, FenceProof, WorstCaseTerm};
use berth_model::storage::{LockRelease, PoolKind};
use berth_model::vm::Vm;
use berth_state::Cluster;

/// With Ceph's defaults: 20 s until a silent disk counts as down, and the time to agree on that.
const CEPH_STALL: Millis = Millis::seconds(25);
/// The default of Linux. Storage appliances have shorter ones.
const NFS_LEASE: Millis = Millis::seconds(90);

pub fn terms(view: &Cluster, vm: &Vm, proof: FenceProof) -> Vec<WorstCaseTerm> {
    let (settings, host) = (view.failover_settings(), vm.assignment.as_ref().map(|assignment| assignment.host));
    // Until it confirms a shorter lease, a keeper may use the earlier one.
    let guard = host.and_then(|host| view.hosts.get(&host)?.failover.guard.as_ref());
    let lease = settings.lease.max(guard.map_or_default(|guard| guard.longest_lease));
    let mut terms = FailoverTimes { lease }.worst_case(proof, settings.bmc_wait());
    let Some(host) = host else { return terms };
    let witnesses = guard.into_iter().flat_map(|guard| &guard.slots).filter_map(|slot| view.pool(&slot.pool));
    let needs_ceph = witnesses.chain(view.shared_pools_of(vm)).any(|pool| matches!(pool.spec.kind, PoolKind::Rbd(_)));
    if needs_ceph && view.ceph_depends_on(host) {
        let description = "Ceph misses the disks of the host, and answers again";
        terms.insert(0, WorstCaseTerm { duration: CEPH_STALL, description });
    }
    let rest = NFS_LEASE.0.saturating_sub(total(&terms).0);
    if rest > 0 && view.shared_pools_of(vm).any(|pool| view.lock_release(pool, host) == Some(LockRelease::AfterLease)) {
        let description = "the NFS server releases the locks of the host, if its lease is the usual 90 s";
        terms.push(WorstCaseTerm { duration: Millis(rest), description });
    }
    terms
}

pub fn total(terms: &[WorstCaseTerm]) -> Millis {
    Millis(terms.iter().map(|term| term.duration.0).sum())
}
