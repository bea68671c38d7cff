//! Starts, ends and forgets imports of images.

use std::collections::BTreeMap;

use berth_model::image::{Image, ImageSpec};
use berth_model::project::QuotaExcess;
use berth_model::storage::{Checksum, ImageImport, ImageSource, Job, JobAction, Pool};
use berth_model::{Bytes, HostUid, Meta, Name};

use super::import_limits::quota_excess;
use super::{copy, job, not_found, refused};
use crate::storage::NewObject;
use crate::{Change, Cluster, Outcome, Rejection};

/// The same request for the same name returns the running job, so that a client can continue its upload.
pub(super) fn start(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    image: &NewObject,
    request: &ImageImport,
    is_refresh: bool,
) -> Result<Outcome, Rejection> {
    let is_same = |action: &JobAction| matches!(action, JobAction::Import { request: other, .. } if other == request);
    let running = cluster.import_of_image(image.name.as_str()).filter(|job| job.is_running());
    let owner = image.labels.contains_key(Image::PRIVATE_LABEL).then_some(&image.project);
    let is_own = |job: &Job| !cluster.has_project_images() || Image::owner(&job.meta) == owner;
    if let Some(job) = running.filter(|job| is_same(&job.action) && is_own(job)) {
        return Ok(Outcome::Job(job.meta.uid));
    }
    if is_refresh {
        check_refresh(cluster, &image.name, request)?;
    } else if running.is_some() || cluster.images.contains_key(&image.name) {
        return Err(Rejection::NameTaken { kind: "image".into(), name: image.name.to_string() });
    }
    if !is_refresh {
        // An earlier import under this name was kept only to show why it failed.
        forget(cluster, changes, &image.name);
    }
    // The size of a download is not known yet, but a full pool takes none.
    let (size, may_share) = match request.source {
        ImageSource::Upload { size } => (size, false),
        ImageSource::Urls(_) | ImageSource::Registry(_) => (Bytes(1), true),
    };
    if cluster.has_project_images() && !is_refresh {
        check_project(cluster, image, size)?;
    }
    // Imports of the same source under other names share one download. Each upload has its own data.
    let (download, host) = match cluster.running_jobs().take_while(|_| may_share).find(|job| is_same(&job.action)) {
        Some(job) => (job.task_id(), job.host),
        None => (image.uid, Some(choose_host(cluster, request, size)?)),
    };
    let action = JobAction::Import { image: image.name.clone(), request: request.clone(), download };
    let verb = if is_refresh { "refresh" } else { "import" };
    let mut job = job::new(cluster, image.uid, &image.project, action, format!("{verb} image {}", image.name));
    job.meta.labels.clone_from(&image.labels);
    job.host = host;
    if is_refresh {
        // The earlier import is the only record of the source, so it goes only when nothing can fail any more.
        job::check_start(cluster, job.meta.uid)?;
        forget(cluster, changes, &image.name);
    }
    job::start(cluster, changes, job)
}

/// The size of the disk is known only at the end. That of the file spares most uploads that would fail then.
fn check_project(cluster: &Cluster, image: &NewObject, size: Bytes) -> Result<(), Rejection> {
    let project = image.project.clone();
    if !cluster.projects.contains_key(&project) {
        return Err(Rejection::ProjectNotFound { name: project });
    }
    match quota_excess(cluster, &project, &image.name, size).filter(|_| Image::is_kept(&image.labels)) {
        Some(QuotaExcess { resource, quota, used, requested }) => {
            Err(Rejection::QuotaExceeded { project, quantity: resource, quota, used, additional: requested })
        }
        None => Ok(()),
    }
}

/// Why the project of an import cannot keep its result.
pub(super) fn refusal_of_result(cluster: &Cluster, job: &Job, name: &Name, spec: ImageSpec) -> Option<String> {
    let (project, size) = (&job.meta.project, spec.virtual_size);
    let excess = quota_excess(cluster, project, name, size).filter(|_| Image::is_kept(&job.meta.labels))?;
    let (used, quota) = (Bytes(excess.used), Bytes(excess.quota));
    Some(format!("its disk has {size}, and project {project} uses {used} of its storage quota of {quota}"))
}

fn check_refresh(cluster: &Cluster, name: &Name, request: &ImageImport) -> Result<(), Rejection> {
    let last = cluster.import_of_image(name.as_str()).filter(|_| cluster.images.contains_key(name));
    let last = last.ok_or_else(|| not_found("image", name))?;
    if last.is_running() {
        return Err(refused(format!("image {name} is being refreshed by job {}", last.meta.uid)));
    }
    match &last.action {
        JobAction::Import { request: earlier, .. } if earlier.source == request.source => Ok(()),
        _ => Err(refused(format!("image {name} was created again from another source"))),
    }
}

/// Hosts of release 0.2 cannot read a task with the newer kinds of checksums.
fn choose_host(cluster: &Cluster, request: &ImageImport, size: Bytes) -> Result<HostUid, Rejection> {
    let needs = BTreeMap::from([(&Pool::local().meta.name, size)]);
    if matches!(request.checksum, None | Some(Checksum::Sha256(_) | Checksum::Sha512(_))) {
        copy::choose_host(cluster, None, &needs)
    } else {
        copy::choose_upgraded_host(
            cluster,
            &needs,
            |found| found.machines.has_hardware_support(),
            "verify other checksums than SHA-256 and SHA-512",
        )
    }
}

/// Creates the image of an import that has succeeded, or gives a refreshed one its new file.
pub(super) fn finish(cluster: &mut Cluster, changes: &mut Vec<Change>, job: &Job, name: &Name, spec: ImageSpec) {
    let meta = match cluster.images.get(name) {
        Some(image) if image.spec == spec => return,
        Some(image) => Meta { generation: image.meta.generation.next(), ..image.meta.clone() },
        None => Meta { name: name.clone(), ..job.meta.clone() },
    };
    cluster.put_image(changes, Image { meta, spec });
}

/// Removes the import of an image, whether it runs or not. Returns whether there was one.
pub(in crate::apply) fn forget(cluster: &mut Cluster, changes: &mut Vec<Change>, image: &Name) -> bool {
    let Some(uid) = cluster.import_of_image(image.as_str()).map(|job| job.meta.uid) else { return false };
    cluster.set_job(changes, uid, None);
    true
}
