//! Volumes: indices by name and by host, and why a VM cannot use its volumes on a host.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use berth_model::host::{Eviction, Host, Liveness};
use berth_model::kube::KubeKind;
use berth_model::session::PlacedVm;
use berth_model::storage::{Pool, PoolSpec};
use berth_model::vm::Vm;
use berth_model::volume::Volume;
use berth_model::{Bytes, HostUid, Name, VmUid, VolumeUid};

use crate::cluster::{Cluster, iter_by_name};
use crate::kinds::ObjectVersions;
use crate::outcome::Change;

/// Why a VM cannot use its volumes on a host, as a clause with the host as its subject. `apply` puts this text into
/// answers; see [`crate::Rejection`] before you reword it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VolumeObstacle {
    /// The volume is stored on another host.
    OnOtherHost {
        volume: String,
        /// Name of that host; none if it was removed from the cluster.
        host: Option<Name>,
    },
    /// An evicted VM on this host may still write to the volume.
    InUse {
        volume: String,
    },
    /// Cluster version 1: too little space for volumes that are not stored on any host yet.
    NoSpace {
        /// Total size of these volumes.
        requested: Bytes,
        /// Space that is not booked by other volumes.
        free: Bytes,
        capacity: Bytes,
    },
    /// Another host may still write to a volume in a shared pool.
    InUseElsewhere {
        volume: String,
        host: Name,
    },
    PoolUnavailable {
        pool: Name,
        reason: String,
    },
    /// Little of the pool is really free.
    PoolFull {
        pool: Name,
        free: Bytes,
        capacity: Bytes,
    },
    /// The sizes of the disks in the pool would exceed what its overcommit permits.
    PoolBooked {
        pool: Name,
        requested: Bytes,
        unbooked: Bytes,
        bookable: Bytes,
    },
    /// A job is writing or reading the disks.
    Job {
        description: String,
    },
    /// An operator has moved the VM to another host.
    MovedTo {
        host: Name,
    },
}

impl fmt::Display for VolumeObstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OnOtherHost { volume, host: Some(host) } => {
                write!(f, "does not have volume {volume}, which is stored on host {host}")
            }
            Self::OnOtherHost { volume, host: None } => {
                write!(
                    f,
                    "does not have volume {volume}, which was stored on a host that is no longer part of the cluster"
                )
            }
            Self::InUse { volume } => {
                write!(f, "may still run a VM of an ended placement that writes to volume {volume}")
            }
            Self::InUseElsewhere { volume, host } => {
                write!(f, "must wait for host {host}, which may still run a VM that writes to volume {volume}")
            }
            Self::PoolUnavailable { pool, reason } => write!(f, "cannot use pool {pool}: {reason}"),
            Self::PoolFull { pool, free, capacity } => write!(
                f,
                "has only {} of {} free in pool {pool}, and keeps the last {} % for running guests",
                rounded(*free),
                rounded(*capacity),
                PoolSpec::MIN_FREE_PERCENT
            ),
            Self::PoolBooked { pool, requested, unbooked, bookable } => {
                let (unbooked, bookable) = (rounded(*unbooked), rounded(*bookable));
                write!(f, "has {unbooked} of {bookable} left to book in pool {pool}, but {requested} are needed")
            }
            Self::Job { description } => write!(f, "must wait for the job to {description}"),
            Self::MovedTo { host } => write!(f, "is not host {host}, to which the VM was moved"),
            Self::NoSpace { requested, free, capacity } => {
                write!(f, "needs {requested} for volumes, has {free} of {capacity}")
            }
        }
    }
}

/// Rounds down to whole GiB, or MiB if it is small, because the sizes of file systems are odd numbers of bytes.
const fn rounded(size: Bytes) -> Bytes {
    let unit = if size.0 < Bytes::gib(10).0 { Bytes::mib(1).0 } else { Bytes::gib(1).0 };
    Bytes(size.0 / unit * unit)
}

/// Whether the only domains that it may have are those of evicted VMs, and it has not returned.
fn is_known_to_be_off(host: &Host) -> bool {
    host.liveness != Liveness::Alive && host.orphans.is_empty() && host.awaiting_report_since.is_none()
}

impl Cluster {
    pub fn volume_by_name(&self, project: &Name, name: &Name) -> Option<&Arc<Volume>> {
        self.volume_uids_by_name.get(&(project.clone(), name.clone())).and_then(|uid| self.volumes.get(uid))
    }

    /// Whether a volume has this name, a boot disk that may get a record later, or a DataVolume that waits for its image.
    pub(crate) fn is_volume_name_taken(&self, project: &Name, name: &Name, uid: VolumeUid) -> bool {
        let vm = name.as_str().strip_prefix("boot-").and_then(|uid| uid.parse::<VmUid>().ok());
        let is_reserved = vm.is_some_and(|vm| vm.0 != uid.0 && self.vms.contains_key(&vm));
        is_reserved && self.has_storage_jobs()
            || self.volume_by_name(project, name).is_some()
            || self.kube.reserves(&[KubeKind::DataVolume, KubeKind::PersistentVolumeClaim], project, name, uid.0)
    }

    /// Volumes of one project or of all, sorted by project and name, after the given key.
    pub fn volumes_by_name<'a>(
        &'a self,
        project: Option<&'a Name>,
        after: Option<&'a (Name, Name)>,
    ) -> impl Iterator<Item = &'a Arc<Volume>> + 'a {
        iter_by_name(&self.volume_uids_by_name, project, after).filter_map(|uid| self.volumes.get(uid))
    }

    /// Total size of the volumes in the built-in pool of a host, without boot disks.
    pub fn booked_volume_bytes(&self, host: HostUid) -> Bytes {
        self.volume_bytes_by_host.get(&host).copied().unwrap_or_default()
    }

    /// Cluster version 1: space for volumes on a host that is not booked.
    pub(crate) fn free_for_volumes(&self, host: &Host) -> Bytes {
        host.inventory.pool.capacity.saturating_sub(self.booked_volume_bytes(host.uid()))
    }

    /// Whether a domain that the cluster does not place on this host may write to a volume there: an evicted VM, an
    /// orphan, or, until the first report after a restore, any domain. Domains of the VM `but` are ignored.
    pub fn may_have_stale_writer(&self, host: &Host, volume: VolumeUid, but: Option<VmUid>) -> bool {
        let is_other = |vm: VmUid| Some(vm) != but;
        let is_evicted = |eviction: &Eviction| {
            is_other(eviction.vm)
                && (eviction.vm.0 == volume.0 || eviction.volumes.contains(&volume))
                && !self.is_inert_eviction(host.uid(), eviction)
        };
        let orphaned = |eviction: &Arc<PlacedVm>| {
            is_other(eviction.vm)
                && (eviction.vm.0 == volume.0 || eviction.disks.iter().any(|disk| disk.volume == volume))
        };
        host.awaiting_report_since.is_some()
            || host.evictions.iter().any(is_evicted)
            || is_other(VmUid(volume.0)) && self.has_orphan_on_kept_disk(host, volume)
            || self.orphan_placements_on(host.uid()).any(orphaned)
    }

    /// Whether an orphan of this host has the boot disk that its deleted VM has left. The host need not remember the placement.
    pub(crate) fn has_orphan_on_kept_disk(&self, host: &Host, volume: VolumeUid) -> bool {
        let vm = VmUid(volume.0);
        self.remembers_evictions() && !self.vms.contains_key(&vm) && host.orphans.iter().any(|orphan| orphan.vm == vm)
    }

    /// A host on which such a domain, or a guest to which the volume does not belong, may write to it. In a shared pool, a VM
    /// that was evicted counts only once its host is alive again: an operator has confirmed that it does not run.
    pub(crate) fn stale_writer_of(&self, volume: &Volume, but: Option<VmUid>) -> Option<&Host> {
        if let Some(host) = self.host_of_stray_user(volume, but) {
            return Some(host);
        }
        let hosts: BTreeSet<HostUid> = match volume.host {
            Some(host) => [host].into(),
            None if self.is_shared_pool(volume.storage.pool_name()) => {
                self.unfenced_hosts.values().flatten().chain(&self.hosts_awaiting_report).copied().collect()
            }
            None => return None,
        };

        let mut hosts = hosts.iter().filter_map(|host| self.hosts.get(host)).map(AsRef::as_ref);
        hosts.find(|host| {
            (volume.host.is_some() || !is_known_to_be_off(host)) && self.may_have_stale_writer(host, volume.uid(), but)
        })
    }

    /// Why no job may work on a volume, if it has such a writer, as a clause.
    pub(crate) fn describe_stale_writer(&self, volume: &Volume) -> Option<String> {
        let host = &self.stale_writer_of(volume, None)?.meta.name;
        let label = self.volume_label(volume);
        Some(match self.describe_known_user(volume) {
            Some(cause) => format!("volume {label} {cause}"),
            None => format!("a VM of an ended placement on host {host} may still write to volume {label}"),
        })
    }

    /// A host whose stale writer forbids deleting a volume. One that is off removes the file when it returns.
    pub(crate) fn writer_against_deletion(&self, volume: &Volume) -> Option<&Host> {
        let may_be_on = |host: &&Host| !(self.has_volumes_like_claims() && is_known_to_be_off(host));
        self.host_of_stray_user(volume, None).or_else(|| self.stale_writer_of(volume, None).filter(may_be_on))
    }

    /// The host to which a cold move has brought a VM that is not placed yet.
    pub fn next_host_of(&self, vm: &Vm) -> Option<HostUid> {
        self.volumes.get(&VolumeUid(vm.meta.uid)).filter(|_| vm.assignment.is_none())?.storage.next_host
    }

    /// Why a VM cannot have its disks on a host.
    pub fn volume_obstacle(&self, vm: &Vm, host: &Host) -> Option<VolumeObstacle> {
        let (boot_disk, local) = (VolumeUid(vm.meta.uid), &Pool::local().meta.name);
        if let Some(job) =
            self.job_of_volume(boot_disk).filter(|job| vm.assignment.is_none() && !self.can_stream_on(job, host))
        {
            return Some(VolumeObstacle::Job { description: job.description.clone() });
        }
        // For each pool that the host needs: the size of the disks that would be new there.
        let mut needs: BTreeMap<&Name, Bytes> = BTreeMap::new();
        for volume in self.stored_volumes_of(vm) {
            let is_replaced = self.is_abandoned(volume) && self.runs_tasks(host);
            let comes_along = vm.assignment.is_none() && (is_replaced || self.can_follow_vm(volume, host));
            if !comes_along && let Some(obstacle) = self.obstacle_of_volume(volume, vm.uid(), host) {
                return Some(obstacle);
            }
            let pool = volume.storage.pool_name();
            let sum = needs.entry(pool).or_default();
            if comes_along || volume.host.is_none() && !self.is_shared_pool(pool) {
                *sum = sum.saturating_add(volume.spec.size);
            }
        }
        let mut requested = needs.remove(local).unwrap_or_default();
        if !self.has_storage_jobs() {
            let (free, capacity) = (self.free_for_volumes(host), host.inventory.pool.capacity);
            return (requested > free).then_some(VolumeObstacle::NoSpace { requested, free, capacity });
        }
        let is_on_host = vm.assignment.as_ref().is_some_and(|assignment| assignment.host == host.uid())
            || self.orphan_placements.contains_key(&(host.uid(), vm.uid()));
        if !is_on_host && !self.volumes.contains_key(&boot_disk) {
            requested = requested.saturating_add(vm.spec.disk_size);
        }
        needs
            .into_iter()
            .chain([(local, requested)])
            .find_map(|(pool, size)| self.check_pool(self.pool(pool)?, host, size).err())
    }

    fn obstacle_of_volume(&self, volume: &Volume, vm: VmUid, host: &Host) -> Option<VolumeObstacle> {
        let label = || self.volume_label(volume);
        if let Some(other_host) = volume.host.filter(|other_host| *other_host != host.uid()) {
            let other_host = self.hosts.get(&other_host).map(|host| host.meta.name.clone());
            return Some(VolumeObstacle::OnOtherHost { volume: label(), host: other_host });
        }
        // From that version on the planner only prefers it, because it may have died or been filled since the move.
        let next_host = volume.storage.next_host.filter(|next| *next != host.uid() && !self.has_claims());
        if let Some(next) = next_host.and_then(|next| self.hosts.get(&next)) {
            return Some(VolumeObstacle::MovedTo { host: next.meta.name.clone() });
        }
        match self.stale_writer_of(volume, Some(vm)) {
            Some(writer) if writer.uid() == host.uid() => return Some(VolumeObstacle::InUse { volume: label() }),
            Some(writer) => {
                return Some(VolumeObstacle::InUseElsewhere { volume: label(), host: writer.meta.name.clone() });
            }
            None => {}
        }
        let pool = self.pool(volume.storage.pool_name())?;
        let reason = match &volume.storage.device {
            // Such a daemon would ignore the location, and create an empty disk.
            _ if !volume.storage.is_at_default_location() && !self.storage.pools_on_hosts.contains_key(&host.uid()) => {
                "its daemon is of release 0.1, or the leader cannot reach its port".to_owned()
            }
            Some(device) if self.device_size(pool, host.uid(), device).is_none() => {
                format!("it does not see LUN {device}")
            }
            Some(_) | None => return VolumeObstacle::of_layers(&pool.meta.name, volume.storage.tree, host),
        };
        Some(VolumeObstacle::PoolUnavailable { pool: pool.meta.name.clone(), reason })
    }

    /// Stores a volume at the next revision.
    pub(crate) fn put_volume(&mut self, changes: &mut Vec<Change>, mut volume: Volume) {
        let revision = self.next_revision();
        volume.meta.revision = revision;
        let after = Arc::new(volume);
        let before = self.volumes.insert(after.uid(), Arc::clone(&after));
        self.index_volume(before.as_deref(), Some(&after));
        changes.push(Change { revision, object: ObjectVersions::Volume { before, after: Some(after) } });
    }

    /// Removes a volume at the next revision.
    pub(crate) fn remove_volume(&mut self, changes: &mut Vec<Change>, uid: VolumeUid) {
        if let Some(before) = self.volumes.remove(&uid) {
            let revision = self.next_revision();
            self.index_volume(Some(&before), None);
            changes.push(Change { revision, object: ObjectVersions::Volume { before: Some(before), after: None } });
        }
    }

    /// Updates the indices after a volume changed.
    pub(crate) fn index_volume(&mut self, before: Option<&Volume>, after: Option<&Volume>) {
        self.storage.index.trees.update_volume(before, after);
        let key = |volume: &Volume| (volume.meta.project.clone(), volume.meta.name.clone());
        // A boot disk is booked by its record if it has one, and otherwise by its VM.
        if let Some(vm) = before.xor(after).and_then(|volume| self.vms.get(&VmUid(volume.meta.uid))) {
            self.storage.index.book_boot_disk(vm, if after.is_some() { u64::wrapping_sub } else { u64::wrapping_add });
        }
        if let Some(volume) = before {
            self.volume_uids_by_name.remove(&key(volume));
            self.update_booked_bytes(volume, u64::wrapping_sub);
        }
        if let Some(volume) = after {
            self.volume_uids_by_name.insert(key(volume), volume.uid());
            self.update_booked_bytes(volume, u64::wrapping_add);
        }
    }

    /// Wrapping, so that the sum does not depend on the order, not even with invalid sizes.
    fn update_booked_bytes(&mut self, volume: &Volume, change: fn(u64, u64) -> u64) {
        self.storage.index.book_volume(volume, change);
        let Some(host) = volume.host.filter(|_| volume.storage.pool.is_none() && !volume.is_boot_disk()) else {
            return;
        };
        let sum = Bytes(change(self.booked_volume_bytes(host).0, volume.spec.size.0));
        if sum == Bytes(0) {
            self.volume_bytes_by_host.remove(&host);
        } else {
            self.volume_bytes_by_host.insert(host, sum);
        }
    }
}
