//! The status of Ceph, and the orders for its members.

use berth_model::Name;
use berth_model::ceph::{Ceph, CephDiskState, CephHealth, CephKeys, CephMember, CephOrder, CephStage, ClusterWork};
use berth_model::host::{Host, Liveness};
use berth_model::session::UserData;
use berth_state::Cluster;

use crate::admit::decrypt_secret;
use crate::error::Error;
use crate::ports::Seal;

/// Each costs a question to Ceph, and only one of them can end.
const MAX_DRAINS_PER_ORDER: usize = 8;

pub(crate) fn alive_host<'a>(view: &'a Cluster, member: &CephMember) -> Option<&'a Host> {
    view.hosts.get(&member.host).map(AsRef::as_ref).filter(|host| host.liveness == Liveness::Alive)
}

/// Ceph as users see it: without the last reports of hosts that have fallen silent since.
pub fn status(view: &Cluster) -> Option<Ceph> {
    let mut ceph = view.ceph.as_deref()?.clone();
    for member in ceph.members.iter_mut().filter(|member| alive_host(view, member).is_none()) {
        member.problem = "the host sends no heartbeats".into();
    }
    if ceph.monitors().all(|member| alive_host(view, member).is_none()) {
        ceph.health = CephHealth::default();
    }
    Some(ceph)
}

pub(crate) fn keys(view: &Cluster, seal: &dyn Seal) -> Result<CephKeys, Error> {
    let open = |name| decrypt_secret(view, &Name::default_project(), name, seal);
    let both = open(Ceph::ADMIN_SECRET)?;
    let line = |number| UserData(both.0.split(|byte| *byte == b'\n').nth(number).unwrap_or_default().to_vec());
    Ok(CephKeys { monitor: line(0), admin: line(1), pool: open(Ceph::POOL_SECRET)? })
}

pub(crate) fn order(
    view: &Cluster,
    ceph: &Ceph,
    keys: &CephKeys,
    member: &CephMember,
    does_cluster_work: bool,
) -> Option<CephOrder> {
    let host = alive_host(view, member)?;
    let of_removed_hosts = ceph.disks.iter().filter(|disk| does_cluster_work && ceph.member(disk.host).is_none());
    let changing = ceph.disks_of(member.host).filter(|disk| disk.state != CephDiskState::Added);
    let mut disks: Vec<_> = changing.chain(of_removed_hosts).cloned().collect();
    // A new order is sent at once, which a new message must not cause.
    for disk in &mut disks {
        disk.message.clear();
    }
    let mut luns = Vec::new();
    for pool in view.pools().filter(|_| !disks.is_empty()) {
        luns.extend_from_slice(pool.spec.kind.luns());
    }
    Some(CephOrder {
        fsid: ceph.meta.uid,
        spec: ceph.spec.clone(),
        stage: ceph.stage,
        keys: keys.clone(),
        monitors: ceph.monitors().filter_map(|monitor| Some((monitor.name.clone(), monitor.address?))).collect(),
        member: CephMember { problem: String::new(), ..member.clone() },
        host_address: host.address.clone(),
        memory: ceph.memory_of(member),
        allowed_threads: host.inventory.housekeeping_threads().iter().chain(member.threads.iter()).collect(),
        disks,
        luns,
        cluster_work: does_cluster_work.then(|| cluster_work(view, ceph)),
    })
}

fn cluster_work(view: &Cluster, ceph: &Ceph) -> ClusterWork {
    let mut drains: Vec<_> = view.drains.values().filter(|drain| view.needs_only_consent_of_ceph(drain)).collect();
    drains.sort_by_key(|drain| drain.meta.created_at);
    ClusterWork {
        creates_pool: ceph.stage == CephStage::NeedsDisks && ceph.domain_count() >= Ceph::COPIES,
        retired_monitors: ceph.retired_monitors.clone(),
        waits_for_disks: view.shutdown().is_some(),
        drains: drains
            .iter()
            .take(MAX_DRAINS_PER_ORDER)
            .map(|drain| (drain.meta.uid, drain.meta.name.clone()))
            .collect(),
    }
}

/// Its disks and its monitor that do not work.
pub fn daemons_down(ceph: &Ceph, member: &berth_model::ceph::CephMember) -> u64 {
    let osds = ceph.disks_of(member.host).filter_map(|disk| disk.osd);
    let disks = osds.filter(|osd| !ceph.health.osds_up.contains(osd)).count() as u64;
    let lacks_monitor = member.is_monitor && !ceph.health.quorum.iter().any(|name| name == member.name.as_str());
    disks + u64::from(lacks_monitor)
}

#[cfg(test)]
mod tests;
