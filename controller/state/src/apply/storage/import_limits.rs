//! What keeps the members of a project from filling hosts and state with images.

use std::collections::BTreeSet;

use berth_model::access::Right;
use berth_model::image::Image;
use berth_model::project::{QuotaExcess, Usage};
use berth_model::{Bytes, Name};

use crate::storage::StorageCommand;
use crate::{Body, Cluster, Command, Rejection};

/// The same numbers as for the downloads of the Kubernetes API, which are counted separately.
const MAX_RUNNING: usize = 4;
const MAX_UNCOUNTED: usize = 64;

/// Limits the imports that no quota counts. Whoever may change all images is trusted with the space of the hosts.
pub(in crate::apply) fn check(cluster: &Cluster, command: &Command) -> Result<(), Rejection> {
    let Body::Storage(storage) = &command.body else { return Ok(()) };
    let StorageCommand::ImportImage { image, is_refresh, .. } = &**storage else { return Ok(()) };
    if cluster.is_allowed(&command.actor, Right::ImageUpdate, None) {
        return Ok(());
    }
    let project = &image.project;
    // The import with this name is continued or replaced.
    let names = cluster.imported_image_names().filter(|name| **name != image.name);
    let others = names.filter_map(|name| Some((name, cluster.import_of_image(name.as_str())?)));
    let others =
        others.filter(|(_, job)| Image::owner(&job.meta) == Some(project) && !Image::is_by_leader(&job.meta.labels));
    let used: BTreeSet<_> = cluster.images_used_in(project).map(|image| image.sha256).collect();
    let (mut running, mut uncounted) = (1, 1);
    for (name, job) in others {
        let is_counted = (cluster.images.get(name))
            .is_some_and(|image| Image::is_kept(&image.meta.labels) || used.contains(&image.spec.sha256));
        running += usize::from(job.is_running());
        uncounted += usize::from(!is_counted);
    }
    let exceeded = |items: &str, count: usize, max: usize| Rejection::LimitExceeded {
        name: project.to_string(),
        items: items.into(),
        count: count as u64,
        max: max as u64,
    };
    if running > MAX_RUNNING {
        return Err(exceeded("running imports of images", running, MAX_RUNNING));
    }
    if uncounted > MAX_UNCOUNTED && !is_refresh {
        return Err(exceeded("unfinished imports and unused disks of imported VMs", uncounted, MAX_UNCOUNTED));
    }
    Ok(())
}

/// By how much a project would exceed its quota if the image that it keeps under this name had this size.
pub(super) fn quota_excess(cluster: &Cluster, project: &Name, name: &Name, size: Bytes) -> Option<QuotaExcess> {
    let replaced = cluster.images.get(name).map_or_default(|image| Usage::of_image(image.spec.virtual_size));
    let before = cluster.usage(project);
    cluster.projects.get(project)?.find_quota_excess(&before, &before.minus(&replaced).plus(&Usage::of_image(size)))
}
