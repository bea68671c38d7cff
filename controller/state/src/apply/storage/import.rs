//! Starts and forgets imports of images.

use std::collections::BTreeMap;

use berth_model::storage::{ImageImport, ImageSource, JobAction, Pool};
use berth_model::{Bytes, Name};

use super::{copy, job};
use crate::storage::NewObject;
use crate::{Change, Cluster, Outcome, Rejection};

/// The same request for the same name returns the running job, so that a client can continue its upload.
pub(super) fn start(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    image: &NewObject,
    request: &ImageImport,
) -> Result<Outcome, Rejection> {
    let is_same = |action: &JobAction| matches!(action, JobAction::Import { request: other, .. } if other == request);
    let running = cluster.import_of_image(image.name.as_str()).filter(|job| job.is_running());
    if let Some(job) = running.filter(|job| is_same(&job.action)) {
        return Ok(Outcome::Job(job.meta.uid));
    }
    if running.is_some() || cluster.images.contains_key(&image.name) {
        return Err(Rejection::NameTaken { kind: "image".into(), name: image.name.to_string() });
    }
    // An earlier import under this name was kept only to show why it failed.
    forget(cluster, changes, &image.name);
    // The size of a download is not known yet, but a full pool takes none.
    let (size, may_share) = match request.source {
        ImageSource::Upload { size } => (size, false),
        ImageSource::Urls(_) | ImageSource::Registry(_) => (Bytes(1), true),
    };
    // Imports of the same source under other names share one download. Each upload has its own data.
    let (download, host) = match cluster.running_jobs().find(|job| may_share && is_same(&job.action)) {
        Some(job) => (job.task_id(), job.host),
        None => {
            (image.uid, Some(copy::choose_host(cluster, None, &BTreeMap::from([(&Pool::local().meta.name, size)]))?))
        }
    };
    let action = JobAction::Import { image: image.name.clone(), request: request.clone(), download };
    let mut job = job::new(cluster, image.uid, &image.project, action, format!("import image {}", image.name));
    job.meta.labels.clone_from(&image.labels);
    job.host = host;
    job::start(cluster, changes, job)
}

/// Removes the import of an image, whether it runs or not. Returns whether there was one.
pub(in crate::apply) fn forget(cluster: &mut Cluster, changes: &mut Vec<Change>, image: &Name) -> bool {
    let Some(uid) = cluster.import_of_image(image.as_str()).map(|job| job.meta.uid) else { return false };
    cluster.set_job(changes, uid, None);
    true
}
