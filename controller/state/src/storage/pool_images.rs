//! Which images a shared pool must have (invariant: A pool is complete).

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use berth_model::image::{ImageRef, Sha256Digest};
use berth_model::storage::{JobAction, Pool};
use berth_model::vm::{RunStrategy, Vm};
use berth_model::volume::Volume;
use berth_model::{Name, VmUid, VolumeUid};
use imbl::OrdMap;

use crate::Cluster;
use crate::table::{uncounted, update_sum};

/// Why a pool has an image, from weak to strong.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ImageNeed {
    /// Only disks that are being removed are based on it.
    Ending,
    /// For a snapshot, a free volume or a stopped VM, or because its copy is the last one.
    AtRest,
    /// For a job, or for a VM that should run.
    InUse,
}

/// By name of the pool. Every pool that stores images is listed.
pub type PoolImageNeeds = BTreeMap<Name, BTreeMap<Sha256Digest, ImageNeed>>;

/// What a volume needs in the pool with this name.
type VolumeNeed = (Name, Sha256Digest, ImageNeed);

/// Follows the state by its changes, for a caller that asks for [`Cluster::pool_image_needs`] again and again.
#[derive(Debug, Default)]
pub struct PoolImageUse {
    seen: Cluster,
    volume_counts: OrdMap<VolumeNeed, u64>,
}

impl PoolImageUse {
    pub fn needs(&mut self, view: &Cluster) -> PoolImageNeeds {
        if !view.pools().any(|pool| pool.spec.kind.stores_images()) {
            *self = Self::default();
            return PoolImageNeeds::new();
        }
        let before = std::mem::replace(&mut self.seen, view.clone());
        let of_vms =
            view.vms.versions_since(&before.vms).flat_map(|vm| vm.all_volumes().chain([VolumeUid(vm.meta.uid)]));
        let changed: BTreeSet<_> =
            view.volumes.changes_since(&before.volumes).map(|(uid, ..)| *uid).chain(of_vms).collect();
        let mut count = |state: &Cluster, change| {
            for need in
                changed.iter().filter_map(|uid| state.volumes.get(uid)).flat_map(|volume| state.image_needs_of(volume))
            {
                update_sum(&mut self.volume_counts, need, 1, change);
            }
        };
        count(&before, u64::wrapping_sub);
        count(view, u64::wrapping_add);
        let needs = view.pool_image_needs_with(self.volume_counts.keys().cloned());
        debug_assert_eq!(needs, uncounted(|| view.pool_image_needs()));
        needs
    }
}

impl Cluster {
    /// Whether the cluster version records which images a pool has. Pools store them in any case.
    pub fn records_pool_images(&self) -> bool {
        self.info.is_some_and(|info| info.version >= 4)
    }

    /// The images that the disks of each pool need. Visits all volumes, if any pool stores images.
    pub fn pool_image_needs(&self) -> PoolImageNeeds {
        self.pool_image_needs_with(self.volumes.values().flat_map(|volume| self.image_needs_of(volume)))
    }

    fn image_needs_of<'a>(&'a self, volume: &'a Volume) -> impl Iterator<Item = VolumeNeed> {
        let vm = volume.holder.and_then(|vm| self.vms.get(&vm));
        let should_run = vm.is_some_and(|vm| vm.effective_run_strategy() != RunStrategy::Halted);
        let need = if should_run { ImageNeed::InUse } else { ImageNeed::AtRest };
        let images = self.images_beside(volume).filter(|_| volume.host.is_none());
        images.map(move |image| (volume.storage.pool_name().clone(), image.sha256, need))
    }

    fn pool_image_needs_with(&self, of_volumes: impl Iterator<Item = VolumeNeed>) -> PoolImageNeeds {
        let pools = self.pools().filter(|pool| pool.spec.kind.stores_images());
        let mut needs: PoolImageNeeds = pools.map(|pool| (pool.meta.name.clone(), BTreeMap::new())).collect();
        if needs.is_empty() {
            return needs;
        }
        let mut add = |pool: &Name, image: Option<Sha256Digest>, need: ImageNeed| {
            if let Some((images, image)) = needs.get_mut(pool).zip(image) {
                let strongest = images.entry(image).or_insert(need);
                *strongest = need.max(*strongest);
            }
        };
        for (pool, image, need) in of_volumes {
            add(&pool, Some(image), need);
        }
        for (pool, _, image) in self.images_of_snapshots() {
            add(pool, Some(*image), ImageNeed::AtRest);
        }
        for job in self.running_jobs() {
            let need =
                if matches!(job.action, JobAction::Delete { .. }) { ImageNeed::Ending } else { ImageNeed::InUse };
            job.files().for_each(|file| add(&file.pool, file.image, need));
        }
        let wanted = LazyCell::new(|| self.wanted_images());
        for (name, images) in &mut needs {
            let Some(pool) = self.pool(name) else { continue };
            for image in pool.images.keys().copied().filter(|image| pool.has_image(*image)) {
                if !images.contains_key(&image) && self.image_sources(image).next().is_none() && wanted.contains(&image)
                {
                    images.insert(image, ImageNeed::AtRest);
                }
            }
        }
        needs
    }

    /// For each pool that stores images: those that it needs and is not known to have. Visits the same objects.
    pub fn missing_pool_images(&self) -> BTreeMap<Name, Vec<Sha256Digest>> {
        let missing_in = |(name, images): (Name, BTreeMap<_, _>)| {
            let pool = self.pool(&name).filter(|_| self.records_pool_images());
            let needed = images.into_iter().filter(|(_, need)| *need > ImageNeed::Ending).map(|(image, _)| image);
            (name, needed.filter(|image| pool.is_some_and(|pool| !pool.has_image(*image))).collect())
        };
        self.pool_image_needs().into_iter().map(missing_in).collect()
    }

    /// The images that pools must have for this VM to start on any of their hosts.
    pub fn pool_images_of<'a>(&'a self, vm: &'a Vm) -> impl Iterator<Item = (&'a Pool, &'a ImageRef)> {
        self.stored_volumes_of(vm).flat_map(|volume| {
            let pool = self.pool(volume.storage.pool_name()).filter(|pool| pool.spec.kind.stores_images());
            self.images_beside(volume).filter_map(move |image| Some((pool?, image)))
        })
    }

    /// The image below a volume, and for a boot disk the CDs of its VM, without which that does not start either.
    fn images_beside<'a>(&'a self, volume: &'a Volume) -> impl Iterator<Item = &'a ImageRef> {
        let cds = self.vms.get(&VmUid(volume.meta.uid)).into_iter().flat_map(|vm| &vm.spec.guest.media);
        volume.required_image().into_iter().chain(cds)
    }

    /// For a restore: a copy may have been removed since the backup.
    pub(crate) fn forget_pool_images(&mut self) {
        for (name, pool) in self.storage.pools.clone() {
            self.storage.pools.insert(name, Arc::new(Pool { images: BTreeMap::new(), ..Pool::clone(&pool) }));
        }
    }
}
