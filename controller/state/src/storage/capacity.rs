//! What is booked in pools, and whether a pool takes more.

use berth_model::host::{Host, Liveness, StoragePool};
use berth_model::mobility::Migration;
use berth_model::storage::{Pool, PoolKind, PoolOnHost, PoolSpec, VolumeGroup};
use berth_model::vm::Vm;
use berth_model::volume::Volume;
use berth_model::{Bytes, HostUid, Name};

use super::StorageIndex;
use crate::mobility::spare_files;
use crate::table::update_sum;
use crate::{Cluster, VolumeObstacle};

impl StorageIndex {
    pub(super) fn book(&mut self, host: Option<HostUid>, pool: &Name, size: Bytes, change: fn(u64, u64) -> u64) {
        update_sum(&mut self.booked, (host, pool.clone()), size.0, change);
    }

    pub(crate) fn book_volume(&mut self, volume: &Volume, change: fn(u64, u64) -> u64) {
        self.book(volume.host, volume.storage.pool_name(), volume.spec.size, change);
        if let Some(lun) = &volume.storage.device {
            update_sum(&mut self.luns, lun.clone(), 1, change);
        }
    }

    /// While its VM migrates, a local volume has two files.
    pub(crate) fn book_migration(&mut self, migration: &Migration, change: fn(u64, u64) -> u64) {
        for file in spare_files(migration) {
            self.book(file.host, &file.pool, file.size, change);
        }
    }

    /// For a VM whose boot disk has no record.
    pub(crate) fn book_boot_disk(&mut self, vm: &Vm, change: fn(u64, u64) -> u64) {
        if let Some(assignment) = &vm.assignment {
            self.book(Some(assignment.host), &Pool::local().meta.name, vm.spec.disk_size, change);
        }
    }
}

impl Cluster {
    /// What a host found; none until the leader has asked it.
    pub fn pool_on_host(&self, pool: &Pool, host: HostUid) -> Option<&PoolOnHost> {
        let found = self.storage.pools_on_hosts.get(&host)?.iter().find(|(uid, _)| *uid == pool.meta.uid);
        found.map(|(_, state)| state)
    }

    /// Whether a host is alive, and its daemon is of a release that runs tasks.
    pub fn runs_tasks(&self, host: &Host) -> bool {
        host.liveness == Liveness::Alive && self.storage.pools_on_hosts.contains_key(&host.uid())
    }

    /// Total size of the disks in a pool, as this host sees it.
    pub fn booked_in_pool(&self, pool: &Pool, host: HostUid) -> Bytes {
        let key = ((!pool.spec.kind.is_shared()).then_some(host), pool.meta.name.clone());
        Bytes(self.storage.index.booked.get(&key).copied().unwrap_or_default())
    }

    /// Capacity and free space of a pool on a host, or why the host cannot use it.
    pub fn pool_space(&self, pool: &Pool, host: &Host) -> Result<StoragePool, VolumeObstacle> {
        let unavailable = |reason: &str| {
            Err(VolumeObstacle::PoolUnavailable { pool: pool.meta.name.clone(), reason: reason.to_owned() })
        };
        if pool.spec.kind == PoolKind::Local {
            return Ok(host.inventory.pool);
        }
        match self.pool_on_host(pool, host.uid()) {
            Some(PoolOnHost::Ready { space, .. }) => Ok(*space),
            Some(PoolOnHost::Unavailable { reason }) => unavailable(reason),
            None => unavailable("it has not checked the pool yet"),
        }
    }

    /// What Ceph says about itself; none for other kinds, and while no host reaches it.
    pub fn pool_health(&self, pool: &Pool) -> Option<&str> {
        let mut alive = self.hosts.values().filter(|host| host.liveness == Liveness::Alive);
        let health = alive.find_map(|host| match self.pool_on_host(pool, host.uid())? {
            PoolOnHost::Ready { capabilities, .. } => Some(capabilities.health.as_str()),
            PoolOnHost::Unavailable { .. } => None,
        });
        health.filter(|health| !health.is_empty())
    }

    /// Checks that a host can use a pool, and that the pool takes further disks of this total size.
    pub fn check_pool(&self, pool: &Pool, host: &Host, requested: Bytes) -> Result<(), VolumeObstacle> {
        let StoragePool { capacity, free } = self.pool_space(pool, host)?;
        // LUNs are allocated whole, and an object store does not tell its size.
        if requested == Bytes(0) || capacity == Bytes(0) || matches!(pool.spec.kind, PoolKind::Block { .. }) {
            return Ok(());
        }
        let name = || pool.meta.name.clone();
        // Guests need no free space in a volume group.
        if free.0 < capacity.0 / 100 * PoolSpec::MIN_FREE_PERCENT && !pool.spec.kind.is_group() {
            return Err(VolumeObstacle::PoolFull { pool: name(), free, capacity });
        }
        let bookable = pool.spec.bookable(capacity);
        let mut unbooked = bookable.saturating_sub(self.booked_in_pool(pool, host.uid()));
        if pool.spec.kind.is_group() {
            let for_tables = VolumeGroup::room_for(requested).saturating_sub(requested);
            unbooked = unbooked.min(free.saturating_sub(for_tables));
        }
        // What a backup adds is not known in advance, and is usually far less than the size of its disks.
        if requested > unbooked && !pool.spec.kind.is_for_backups() {
            return Err(VolumeObstacle::PoolBooked { pool: name(), requested, unbooked, bookable });
        }
        Ok(())
    }

    /// Size of a LUN, if the host can reach it.
    pub(crate) fn device_size(&self, pool: &Pool, host: HostUid, device: &str) -> Option<Bytes> {
        let PoolOnHost::Ready { devices, .. } = self.pool_on_host(pool, host)? else { return None };
        devices.iter().find(|(name, _)| name == device).map(|(_, size)| *size)
    }
}
