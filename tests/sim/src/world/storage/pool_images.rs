//! The copies of images in shared pools, and the invariant that a pool is complete.
//!
//! The checks never count the copies of hosts, because those may be gone at any time.

use berth_control::failover::protection;
use berth_model::Name;
use berth_model::image::Sha256Digest;
use berth_model::storage::{DiskFile, JobResult, PoolImageWork};
use berth_state::{Cluster, ObjectVersions};

use crate::bugs::InjectedBug;
use crate::tally::EventGroup;
use crate::world::World;

const COMPLETE: &str = "a pool has all that its disks need";

impl World {
    /// Follows `hostd/storage/src/pool/image_files.rs`.
    pub(super) fn work_on_pool_images(&mut self, host: usize, pool: &Name, work: &PoolImageWork) -> JobResult {
        if !self.has_share(host, pool) || self.is_unlucky(host) {
            return JobResult::Failed { message: "the pool does not answer".into() };
        }
        match work {
            PoolImageWork::Store { .. } if self.settings.injected_bug == Some(InjectedBug::ImageOnlyOnHosts) => {}
            PoolImageWork::Store { digest, revision, .. } => {
                self.checker.count_event(EventGroup::Storage, "image stored in pool");
                let claim = self.storage.pool_images.entry((pool.clone(), *digest)).or_insert(*revision);
                *claim = (*claim).max(*revision);
            }
            PoolImageWork::Fetch(digest) if self.has_pool_image(pool, *digest) => self.give_image(host, *digest),
            PoolImageWork::Fetch(_) => return JobResult::Failed { message: "the pool has no copy".into() },
            PoolImageWork::RemoveOthers { keep, revision } => {
                let (files, before) = (&self.storage.files, self.storage.pool_images.len());
                let is_below_disk =
                    |image| files.iter().any(|(key, file)| key.pool == *pool && file.image == Some(image));
                self.storage.pool_images.retain(|(other, image), claim| {
                    other != pool || keep.contains(image) || *claim > *revision || is_below_disk(*image)
                });
                if self.storage.pool_images.len() < before {
                    self.checker.count_event(EventGroup::Storage, "image removed from pool");
                    let broken = self.find_false_note(self.latest_state());
                    self.record_incomplete_pool(broken);
                }
            }
        }
        JobResult::Done
    }

    fn has_pool_image(&self, pool: &Name, image: Sha256Digest) -> bool {
        self.storage.pool_images.contains_key(&(pool.clone(), image))
    }

    fn lacks_image(&self, file: &DiskFile) -> bool {
        file.host.is_none() && file.image.is_some_and(|image| !self.has_pool_image(&file.pool, image))
    }

    fn record_incomplete_pool(&mut self, details: Option<String>) {
        if let Some(details) = details {
            self.checker.record_violation(COMPLETE, format_args!("{details}"));
        }
    }

    /// Operators remove hosts because the state says that a pool has an image.
    fn find_false_note(&self, state: &Cluster) -> Option<String> {
        state.pools().find_map(|pool| {
            let name = &pool.meta.name;
            let image =
                pool.images.keys().find(|image| pool.has_image(**image) && !self.has_pool_image(name, **image))?;
            Some(format!("the state says that pool {name} has image {image}"))
        })
    }

    /// This member has applied a change for the first time.
    pub(super) fn check_pool_images_after(&mut self, member: usize, object: &ObjectVersions) {
        let state = &self.members[member].cluster;
        let broken = match object {
            ObjectVersions::Pool { .. } => self.find_false_note(state),
            ObjectVersions::Vm { after: Some(vm), .. } => state.vms.get(&vm.uid()).and_then(|vm| {
                protection::outlook(state, vm).ok()?;
                let mut files = state.stored_volumes_of(vm).filter_map(|volume| state.volume_file(volume));
                let file = files.find(|file| self.lacks_image(file))?;
                Some(format!("{} is shown as protected, but the image of {file:?} is only on hosts", vm.uid()))
            }),
            _ => None,
        };
        self.record_incomplete_pool(broken);
    }

    /// Finds a pool of which the state does not say yet that it has the images that it needs, and no others.
    pub(in crate::world) fn find_unsettled_pool(&self) -> Option<String> {
        let state = self.latest_state();
        state.pool_image_needs().into_iter().find_map(|(name, needs)| {
            let pool = state.pool(&name)?;
            let is_settled = needs.len() == pool.images.len() && needs.keys().all(|image| pool.has_image(*image));
            (!is_settled).then(|| format!("pool {name} has {:?}, and needs {needs:?}", pool.images))
        })
    }

    /// Checks every volume and snapshot of a cluster that has converged.
    pub(in crate::world) fn check_pools_are_complete(&mut self) {
        let file = self.latest_state().all_files().find(|file| self.lacks_image(file));
        self.record_incomplete_pool(file.map(|file| format!("the image of {file:?} is only on hosts")));
    }
}
