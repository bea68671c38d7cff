//! Which volumes of local pools do not tie their VM to their host.

use std::sync::Arc;

use berth_model::host::{Host, Liveness};
use berth_model::storage::VolumeRole;
use berth_model::vm::Vm;
use berth_model::volume::{Volume, VolumeSource};
use berth_model::{Name, Uid, VmUid, VolumeUid};

use crate::Cluster;
use crate::hash::sha256;

impl Cluster {
    /// Whether the cluster version has the roles of volumes, and the ends of runs on hosts that are gone.
    pub fn remembers_evictions(&self) -> bool {
        self.info.is_some_and(|info| info.version >= 4)
    }

    /// Whether a volume may be named like a claim of Kubernetes, and be a copy of one in another project.
    pub fn has_volumes_like_claims(&self) -> bool {
        self.info.is_some_and(|info| info.version >= 4)
    }

    /// The boot disk of a VM that has no record of it. If a migration or a move stores it, it keeps its role.
    pub(super) fn ordinary_boot_disk(&self, vm: &Vm) -> Volume {
        let mut volume = Volume::boot_disk_of(vm);
        if self.remembers_evictions() {
            volume.storage.role = VolumeRole::OrdinaryBootDisk;
        }
        volume
    }

    /// Whether the VM of this volume gets a new boot disk on the next host, because its host is confirmed dead.
    pub(crate) fn is_abandoned(&self, volume: &Volume) -> bool {
        let storage = &volume.storage;
        let has_image = !storage.is_standalone || volume.spec.source == VolumeSource::Blank;
        let is_ordinary =
            storage.role == VolumeRole::OrdinaryBootDisk && storage.pool.is_none() && storage.class.is_none();
        let Some(host) = volume.host.filter(|_| is_ordinary && has_image && !storage.is_retained) else { return false };
        self.hosts.get(&host).is_none_or(|host| {
            let is_evicted =
                host.evictions.iter().any(|eviction| eviction.vm.0 == volume.meta.uid && !eviction.with_disk);
            is_evicted && host.liveness == Liveness::Lost
        })
    }

    /// Whether a volume can be moved to this other host if its VM is placed there.
    pub(crate) fn can_follow_vm(&self, volume: &Volume, target: &Host) -> bool {
        let source = volume.host.filter(|host| *host != target.uid()).and_then(|host| self.hosts.get(&host));
        volume.storage.role == VolumeRole::UnusedCopy
            && source.is_some_and(|source| self.runs_tasks(source))
            && self.runs_tasks(target)
            && self.job_of_volume(volume.uid()).is_none()
    }

    /// Derived from the name of its file, so that it is found without an index.
    pub(crate) fn former_boot_disk_uid(file: Uid) -> VolumeUid {
        let hash = sha256(|hasher| hasher.update(format!("former boot disk {file}").as_bytes()));
        VolumeUid(Uid::from_bits(u128::from_le_bytes(hash.as_chunks::<16>().0[0])))
    }

    /// How the names of a VM's former boot disks begin. They have its UID, because it can be renamed.
    pub(crate) fn former_boot_disk_prefix(vm: VmUid) -> Name {
        format!("former-boot-{vm}").trim_end_matches('-').parse().expect("a UID is valid in a name")
    }

    pub fn former_boot_disks(&self, vm: &Vm) -> Vec<Arc<Volume>> {
        let start = (vm.meta.project.clone(), Self::former_boot_disk_prefix(vm.uid()));
        let named = self.volumes_by_name(Some(&start.0), Some(&start));
        named
            .take_while(|volume| volume.meta.name.as_str().starts_with(start.1.as_str()))
            .filter(|volume| volume.storage.role == VolumeRole::FormerBootDisk(vm.uid()))
            .cloned()
            .collect()
    }
}
