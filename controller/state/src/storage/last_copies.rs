//! What only one host has (invariant: Last copies are named).

use std::collections::BTreeSet;
use std::sync::Arc;

use berth_model::VolumeUid;
use berth_model::host::Host;
use berth_model::image::{ImageOnHost, Sha256Digest};
use berth_model::vm::{RunStrategy, Vm};
use berth_model::volume::Volume;

use crate::Cluster;
use crate::failover::{RecoveryObstacle, runs_after_eviction};
use crate::restore::are_disks_withheld;

impl Cluster {
    /// Everything that the cluster would lose with this host, each as users name it. Visits all objects.
    pub fn last_copies_on(&self, host: &Host) -> Vec<String> {
        let here = Some(host.uid());
        let volumes = self.volumes.values().filter(|volume| volume.host == here && !self.is_abandoned(volume));
        let volumes =
            volumes.map(|volume| format!("volume {} of project {}", self.volume_label(volume), volume.meta.project));
        let snapshots = self.snapshots_beside_disks(None, None);
        let snapshots = snapshots
            .filter(|snapshot| snapshot.files().any(|file| file.host == here))
            .map(|snapshot| format!("snapshot {} of project {}", snapshot.name, snapshot.project()));
        let boot_disks = self
            .vms_with_disk_left_on(host)
            .map(|vm| format!("the former boot disk of VM {} of project {}", vm.meta.name, vm.meta.project));
        let orphans = host.orphans.iter().map(|orphan| format!("the local disks of orphan {}", orphan.vm));
        let withheld = self.pools().find(|pool| pool.spec.kind.stores_images() && are_disks_withheld(self, pool));
        let doubt = withheld.map(|pool| format!(" unless a withheld pool such as {} has it", pool.meta.name));
        let images = self.images_only_on(host).into_iter();
        let images = images.map(|image| self.describe_image(image) + doubt.as_deref().unwrap_or_default());
        images.chain(volumes).chain(snapshots).chain(boot_disks).chain(orphans).collect()
    }

    /// What the cluster would miss on a new installation of this host. It would take an empty disk for the old one.
    pub fn loss_by_reinstalling(&self, host: &Host) -> Option<String> {
        for vm in self.vms_on(host.uid()) {
            let must_not_run_again =
                vm.effective_run_strategy() != RunStrategy::Halted && !vm.power.paused && !runs_after_eviction(vm);
            let loss = if !self.is_shared_pool(self.boot_disk(vm).storage.pool_name()) {
                "the boot disk"
            } else if self.disk_obstacle_to_recovery(vm) == Some(RecoveryObstacle::LocalFirmware) {
                "the UEFI variables or the TPM"
            } else if must_not_run_again && !vm.meta.is_deleting() {
                "the record of the runs"
            } else {
                continue;
            };
            return Some(format!("{loss} of VM {} of project {}", vm.meta.name, vm.meta.project));
        }
        // A VM that has switched to its target may still come back to these disks.
        let mut migrations = self.migrations_under_way_on(host.uid());
        if let Some(migration) =
            migrations.find(|migration| migration.source == host.uid() && !migration.disks.is_empty())
        {
            return Some(format!(
                "the disks of the migrating VM {} of project {}",
                migration.vm_name, migration.meta.project
            ));
        }
        if self.ceph.as_ref().is_some_and(|ceph| ceph.member(host.uid()).is_some()) {
            return Some("its part of Ceph".into());
        }
        self.last_copies_on(host).into_iter().next()
    }

    /// The VMs that were evicted from this host, and get a new boot disk on any other.
    pub fn vms_with_disk_left_on<'a>(&'a self, host: &'a Host) -> impl Iterator<Item = &'a Vm> {
        let evictions = host.evictions.iter().filter(|eviction| !eviction.with_disk);
        let is_left = |volume: &Arc<Volume>| volume.host == Some(host.uid()) && self.is_abandoned(volume);
        let left = evictions.filter(move |eviction| self.volumes.get(&VolumeUid(eviction.vm.0)).is_none_or(is_left));
        left.filter_map(|eviction| self.vms.get(&eviction.vm)).map(AsRef::as_ref)
    }

    /// The images with a name or a user that no other host has, alive or not, and no pool that could give them back.
    pub(crate) fn images_only_on(&self, host: &Host) -> BTreeSet<Sha256Digest> {
        let is_last = |image: &Sha256Digest| {
            self.storage.index.hosts_by_image.get(image).is_some_and(|hosts| hosts.len() == 1)
                && !self.pools().any(|pool| pool.has_image(*image))
        };
        let verified = host.images.iter().filter(|(_, state)| matches!(state, ImageOnHost::Verified { .. }));
        let mut last: BTreeSet<_> = verified.map(|(image, _)| *image).filter(is_last).collect();
        if !last.is_empty() {
            let wanted = self.wanted_images();
            last.retain(|image| wanted.contains(image));
        }
        last
    }

    /// With one of the disks that are useless without it. Its name may be gone, or stand for another file by now.
    fn describe_image(&self, digest: Sha256Digest) -> String {
        let named = self.images.values().find(|image| image.spec.sha256 == digest);
        let name = named.map_or_else(|| digest.to_string(), |image| image.meta.name.to_string());
        let vms = self.vms.values().filter(|vm| self.required_images(vm).any(|image| image.sha256 == digest));
        let volumes = self.volumes.values().filter(|volume| {
            volume.holder.is_none() && volume.required_image().is_some_and(|image| image.sha256 == digest)
        });
        let snapshots = self.snapshots_beside_disks(None, None);
        let snapshots = snapshots.filter(|snapshot| snapshot.files().any(|file| file.image == Some(digest)));
        let mut users = (vms.map(|vm| ("VM", &vm.meta.project, &vm.meta.name)))
            .chain(volumes.map(|volume| ("volume", &volume.meta.project, &volume.meta.name)))
            .chain(snapshots.map(|snapshot| ("snapshot", snapshot.project(), &snapshot.name)));
        let Some((kind, project, first)) = users.next() else { return format!("image {name}") };
        let others = match users.count() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        format!("image {name} (needed by {kind} {first} of project {project}{others})")
    }
}
