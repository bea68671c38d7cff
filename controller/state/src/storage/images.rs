//! Which hosts have an image, and which need it.

use std::collections::BTreeSet;

use berth_model::host::Host;
use berth_model::image::{ImageOnHost, ImageRef, Sha256Digest};
use berth_model::vm::Vm;
use berth_model::volume::Volume;
use berth_model::{HostUid, VolumeUid};

use super::StorageIndex;
use crate::Cluster;

impl StorageIndex {
    pub(crate) fn update_images(&mut self, before: Option<&Host>, after: Option<&Host>) {
        let Some(host) = before.or(after).map(Host::uid) else { return };
        let verified = |host: Option<&Host>| -> BTreeSet<Sha256Digest> {
            let images = host.into_iter().flat_map(|host| &host.images);
            images
                .filter(|(_, state)| matches!(state, ImageOnHost::Verified { .. }))
                .map(|(digest, _)| *digest)
                .collect()
        };
        let (old, new) = (verified(before), verified(after));
        for digest in old.difference(&new) {
            let hosts = self.hosts_by_image.remove(digest).unwrap_or_default().without(&host);
            if !hosts.is_empty() {
                self.hosts_by_image.insert(*digest, hosts);
            }
        }
        for digest in new.difference(&old) {
            self.hosts_by_image.entry(*digest).or_default().insert(host);
        }
    }
}

impl Cluster {
    /// Hosts from which an image can be fetched now.
    pub fn image_sources(&self, digest: Sha256Digest) -> impl Iterator<Item = &Host> {
        let hosts = self.storage.index.hosts_by_image.get(&digest).into_iter().flatten();
        hosts.filter_map(|host| self.hosts.get(host)).map(AsRef::as_ref).filter(|host| self.runs_tasks(host))
    }

    /// Images that a host needs to run a VM: below its disks, and as CDs.
    pub fn required_images<'a>(&'a self, vm: &'a Vm) -> impl Iterator<Item = &'a ImageRef> {
        let boot = vm.spec.boot_image().filter(|_| !self.volumes.contains_key(&VolumeUid(vm.meta.uid)));
        let volumes = self.stored_volumes_of(vm).filter_map(Volume::required_image);
        boot.into_iter().chain(&vm.spec.guest.media).chain(volumes)
    }

    /// Images that both hosts of each migration under way need: the VM may end up on either.
    pub fn images_of_migrations(&self) -> impl Iterator<Item = (HostUid, Sha256Digest)> {
        self.migrations_under_way().flat_map(|migration| {
            let hosts = migration.target.iter().map(|target| target.host).chain([migration.source]);
            let images = self.vms.get(&migration.vm).into_iter().flat_map(|vm| self.required_images(vm));
            images.flat_map(move |image| hosts.clone().map(|host| (host, image.sha256)))
        })
    }

    /// Images whose last copy must stay: they have a name or are used. Visits all objects.
    pub fn wanted_images(&self) -> BTreeSet<Sha256Digest> {
        let mut wanted = self.used_images(None);
        wanted.extend(self.images.values().map(|image| image.spec.sha256));
        wanted
    }

    /// Images that anything on this host uses; without a host: anything in the cluster. Visits all objects.
    pub fn used_images(&self, host: Option<HostUid>) -> BTreeSet<Sha256Digest> {
        let is_on_host = |place: Option<HostUid>| host.is_none() || place == host;
        let vms = self.vms.values().filter(|vm| is_on_host(vm.assignment.as_ref().map(|assignment| assignment.host)));
        let volumes = self.volumes.values().filter(|volume| is_on_host(volume.host));
        let images =
            vms.flat_map(|vm| self.required_images(vm)).chain(volumes.filter_map(|volume| volume.required_image()));
        let mut used: BTreeSet<_> = images.map(|image| image.sha256).collect();
        used.extend(self.files_under_way().filter(|file| is_on_host(file.host)).filter_map(|file| file.image));
        used.extend(self.images_of_snapshots().filter(|(_, place, _)| is_on_host(*place)).map(|(_, _, image)| image));
        used.extend(self.images_of_migrations().filter(|(place, _)| is_on_host(Some(*place))).map(|(_, image)| image));
        let jobs = self.running_jobs().filter(|job| is_on_host(job.host));
        used.extend(jobs.flat_map(|job| job.files()).filter_map(|file| file.image));
        for (_, orphan) in self.orphan_placements.iter().filter(|((place, _), _)| is_on_host(Some(*place))) {
            used.extend(
                orphan.guest.media.iter().map(|image| image.sha256).chain(orphan.guest.boot_image(orphan.image)),
            );
        }
        used
    }
}
