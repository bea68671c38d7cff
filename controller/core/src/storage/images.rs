//! Which images hosts must fetch, and which they may remove.

use std::collections::BTreeSet;
use std::sync::Arc;

use berth_model::host::{Host, StoragePool};
use berth_model::image::Sha256Digest;
use berth_model::storage::{JobAction, JobResult, Peer, Task, TaskStatus, Work};
use berth_model::vm::Vm;
use berth_model::{Bytes, HostUid, Uid, VmUid};
use berth_state::Cluster;
use imbl::ordmap::DiffItem;

use crate::ports::{CallError, Readable};

/// With less free space in its built-in pool, a host removes images that it does not use. That is well before the pool
/// refuses new disks.
const CLEAN_UP_BELOW_PERCENT: u64 = 15;

/// Whether a host would be short of space with this much more in its built-in pool.
fn is_short_of_space(host: &Host, more: Bytes) -> bool {
    let StoragePool { capacity, free } = host.inventory.pool;
    free.saturating_sub(more).0 < capacity.0 / 100 * CLEAN_UP_BELOW_PERCENT
}

/// Whether a host should remove the images that it does not use.
pub(crate) fn needs_clean_up(host: &Host) -> bool {
    is_short_of_space(host, Bytes(0))
}

/// Finds the images that hosts need and lack. It follows the state by its differences, and so never visits all VMs.
#[derive(Debug, Default)]
pub(crate) struct MissingImages {
    last_view: Arc<Cluster>,
    /// VMs whose hosts lacked an image in that view.
    waiting: BTreeSet<VmUid>,
}

impl MissingImages {
    /// Every image that a host should fetch: for its VMs, for those that migrate to it, for its jobs, and as the second copy of an import.
    pub(crate) fn update(&mut self, view: &Arc<Cluster>) -> BTreeSet<(HostUid, Sha256Digest)> {
        let before = std::mem::replace(&mut self.last_view, Arc::clone(view));
        for item in before.vms.diff(&view.vms) {
            if let DiffItem::Add(uid, _) | DiffItem::Update { new: (uid, _), .. } = item {
                self.waiting.insert(*uid);
            }
        }
        for item in before.hosts.diff(&view.hosts) {
            if let DiffItem::Update { old: (_, old), new: (uid, new) } = item
                && old.images != new.images
            {
                self.waiting.extend(view.vms_on(*uid).map(|vm| vm.uid()));
            }
        }
        let lacks = |(host, image): &(HostUid, Sha256Digest)| {
            view.hosts.get(host).is_some_and(|host| !host.images.contains_key(image))
        };
        let missing_for = |vm: &Vm| -> Vec<_> {
            let host = vm.assignment.as_ref().filter(|_| !vm.meta.is_deleting()).map(|assignment| assignment.host);
            view.required_images(vm).filter_map(|image| Some((host?, image.sha256))).filter(lacks).collect()
        };
        let mut missing = BTreeSet::new();
        self.waiting.retain(|uid| {
            let images = view.vms.get(uid).map_or_default(|vm| missing_for(vm));
            missing.extend(&images);
            !images.is_empty()
        });
        for job in view.running_jobs().filter(|job| !job.copies.is_empty() || job.is_merge()) {
            missing.extend(job.files().filter_map(|file| job.host.zip(file.image)).filter(lacks));
        }
        missing.extend(view.images_of_migrations().filter(lacks));
        missing.extend(second_copies(view));
        missing
    }
}

/// An imported image is kept on two hosts, and on one that is not cordoned: that host may be about to leave.
fn second_copies(view: &Cluster) -> impl Iterator<Item = (HostUid, Sha256Digest)> {
    let imported = view.imported_image_names().filter_map(|name| view.images.get(name)).map(|image| image.spec);
    imported.filter_map(|image| {
        let sources = || view.image_sources(image.sha256);
        let count = sources().take(2).count();
        if count == 0 || count > 1 && sources().any(|source| !source.spec.cordoned) {
            return None;
        }
        let can_take = |host: &&Arc<Host>| {
            view.runs_tasks(host)
                && (count == 1 || !host.spec.cordoned)
                && !host.images.contains_key(&image.sha256)
                && !is_short_of_space(host, image.virtual_size)
        };
        // By the digest: images spread over the hosts, and the choice does not change while a host fetches.
        let hosts: Vec<_> = view.hosts.values().filter(can_take).collect();
        let number = usize::from(u16::from_le_bytes([image.sha256.0[0], image.sha256.0[1]]));
        Some((hosts[number.checked_rem(hosts.len())?].uid(), image.sha256))
    })
}

/// The copy of an image from one host to another.
#[derive(Debug)]
pub(crate) struct ImageFetch {
    pub(crate) host: Arc<Host>,
    pub(crate) image: Sha256Digest,
    source: Arc<Host>,
    task: Uid,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    #[error("no host that has the image is alive")]
    NoSource,
    #[error("cannot sign a ticket")]
    NoTicket,
    #[error("{0}")]
    NoAnswer(CallError),
    #[error("{0}")]
    Failed(String),
}

impl ImageFetch {
    /// The source is chosen at random, which spreads the load and avoids a faulty one next time.
    pub(crate) fn new(
        view: &Cluster,
        host: &Arc<Host>,
        image: Sha256Digest,
        random: impl Fn() -> u128,
    ) -> Result<Self, FetchError> {
        let sources = view.image_sources(image).filter(|source| source.uid() != host.uid());
        let source = sources.min_by_key(|_| random()).ok_or(FetchError::NoSource)?;
        let source = Arc::clone(&view.hosts[&source.uid()]);
        Ok(Self { host: Arc::clone(host), image, source, task: Uid::from_bits(random()) })
    }

    /// Each call needs a new one, because tickets expire.
    pub(crate) fn task(
        &self,
        permit: impl FnOnce(&Host, &Host, Readable<'_>) -> Option<Peer>,
    ) -> Result<Task, FetchError> {
        let from = permit(&self.host, &self.source, Readable::Image(self.image)).ok_or(FetchError::NoTicket)?;
        Ok(Task::new(self.task, Work::FetchImage { digest: self.image, from }))
    }

    /// None while the host is working: the task is sent again.
    pub(crate) fn outcome(answer: Result<TaskStatus, CallError>) -> Option<Result<(), FetchError>> {
        match answer {
            Ok(TaskStatus::Running(_)) => None,
            Ok(TaskStatus::Ended(JobResult::Failed { message })) => Some(Err(FetchError::Failed(message))),
            Ok(TaskStatus::Ended(_)) => Some(Ok(())),
            Err(error) => Some(Err(FetchError::NoAnswer(error))),
        }
    }
}

/// Images that a host which is short of space does not use. The last copy of an image stays while anything refers to it.
pub(crate) fn removable_images(view: &Cluster, host: &Host) -> Vec<Sha256Digest> {
    // An import stores its file a moment before the image gets its name.
    let is_importing =
        view.running_jobs().any(|job| job.host == Some(host.uid()) && matches!(job.action, JobAction::Import { .. }));
    if !needs_clean_up(host) || !view.runs_tasks(host) || is_importing {
        return Vec::new();
    }
    let (used_here, needed) = (view.used_images(Some(host.uid())), view.wanted_images());
    // Of several hosts that are short of space, the one with the lowest UID keeps its copy.
    let keeps_it = |other: &Host| other.uid() < host.uid() || !needs_clean_up(other);
    let is_removable = |image: &Sha256Digest| {
        !used_here.contains(image) && (!needed.contains(image) || view.image_sources(*image).any(keeps_it))
    };
    host.images.keys().copied().filter(is_removable).collect()
}
