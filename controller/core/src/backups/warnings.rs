//! Warnings about backups that do not happen, or that expose user data.
//!
//! A VM does not remember whether its user data came from a secret, so all user data counts.

use berth_model::guest_cluster::GuestCluster;
use berth_model::storage::{Pool, Snapshot};
use berth_model::vm::Vm;
use berth_model::{Meta, Name};
use berth_state::Cluster;
use berth_state::restore::are_disks_withheld;

use super::schedules;

const REMEDY: &str = "use a pool that was created with a key (--key-secret)";

/// One for each pool that a restored cluster only reads, or does not use at all.
pub fn withheld_pool_warnings(view: &Cluster) -> impl Iterator<Item = String> {
    view.pools().filter(|pool| pool.is_withheld() || are_disks_withheld(view, pool)).map(|pool| {
        let name = &pool.meta.name;
        let effect =
            if pool.is_withheld() { "takes no backups" } else { "is not used until a host that had it reports" };
        format!(
            "pool {name} {effect}, because this cluster was restored and its original may still use the pool; if the \
             original is gone, run 'berth pool update {name} --take-over'"
        )
    })
}

/// Says what waits for hosts that have not reported since a restore.
pub fn unreported_hosts_warning(view: &Cluster) -> Option<String> {
    let mut silent = view.hosts.values().filter(|host| host.awaiting_report_since.is_some());
    let name = &silent.next()?.meta.name;
    let others = match silent.count() {
        0 => String::new(),
        count => format!(" (and {count} more)"),
    };
    Some(format!(
        "host {name}{others} has not reported since the restore, so failover, and backups and starts of VMs in shared pools, may \
         wait; if it is dead, run 'berth host confirm-dead {name}'"
    ))
}

fn is_plain(pool: &Pool) -> bool {
    pool.spec.kind.is_for_backups() && pool.backups.key.is_none() && !pool.is_read_only()
}

/// For whoever creates a pool, takes it over, or lets one of its schedules select VMs.
pub fn pool_warning(view: &Cluster, name: &str) -> Option<String> {
    view.pools().find(|pool| pool.meta.name.as_str() == name && is_plain(pool))?;
    Some(format!(
        "pool {name} is not encrypted, so its backups have disks and user data in plain text, also user data from secrets; \
         {REMEDY}"
    ))
}

pub fn backup_warning(view: &Cluster, backup: &Snapshot) -> Option<String> {
    let pool = view.pool(backup.backup_pool()?).filter(|pool| is_plain(pool) && view.has_storage_recovery())?;
    let vm = view.vms.get(&backup.vm.as_ref()?.uid).filter(|vm| vm.spec.user_data.is_some())?;
    let (pool, vm) = (&pool.meta.name, &vm.meta.name);
    Some(format!("pool {pool} is not encrypted, so this backup has the user data of VM {vm} in plain text; {REMEDY}"))
}

/// For whoever creates a VM, or changes the labels by which schedules select it.
pub fn vm_warning(view: &Cluster, vm: &Vm) -> Option<String> {
    vm.spec.user_data.as_ref()?;
    schedule_warning(view, &vm.meta, &format!("the user data of VM {}", vm.meta.name))
}

/// The user data of a control-plane node has all keys of its cluster.
pub fn guest_cluster_warning(view: &Cluster, cluster: &GuestCluster) -> Option<String> {
    let node = Meta { labels: crate::guest_cluster::parts::control_plane_labels(cluster), ..cluster.meta.clone() };
    schedule_warning(view, &node, &format!("the keys of guest cluster {}", cluster.meta.name))
}

pub fn etcd_backup_warning(view: &Cluster, cluster: &GuestCluster) -> Option<String> {
    let pool = &view.pool(&cluster.spec.etcd_backups.as_ref()?.pool).filter(|pool| is_plain(pool))?.meta.name;
    let name = &cluster.meta.name;
    Some(format!(
        "pool {pool} is not encrypted, so it will have the Secrets of guest cluster {name} in plain text; {REMEDY}"
    ))
}

fn schedule_warning(view: &Cluster, vm: &Meta, exposed: &str) -> Option<String> {
    let (pool, schedule, _) = schedules(view).find(|(pool, _, schedule)| is_plain(pool) && schedule.selects(vm))?;
    let pool = &pool.meta.name;
    Some(format!(
        "schedule {schedule} will store {exposed} in plain text, because its pool {pool} is not encrypted; choose labels that \
         it does not select, or {REMEDY}"
    ))
}

/// For whoever raises the cluster version from `previous` to that of this view. From version 3 on, backups have user data.
pub fn version_warning(view: &Cluster, previous: u32) -> Option<String> {
    let pools: Vec<_> =
        view.pools().filter(|pool| is_plain(pool)).map(|pool| &pool.meta.name).map(Name::as_str).collect();
    (previous < 3 && view.has_storage_recovery() && !pools.is_empty()).then(|| {
        format!(
            "backups now get the user data of their VMs, also existing backups and user data from secrets. It is in plain text in \
             the pools that are not encrypted ({}); delete those backups, and {REMEDY}",
            pools.join(", ")
        )
    })
}
