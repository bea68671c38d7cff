//! The image of a volume that waits for an upload. It is a private image like those of downloads.

use std::sync::Arc;

use berth_control::Draft;
use berth_model::image::Image;
use berth_model::kube::{KubeKind, KubeObject};
use berth_model::storage::{ImageImport, ImageSource, JobResult};
use berth_model::{Actor, Bytes, Name, Uid};
use berth_state::storage::{NewObject, StorageCommand};
use berth_state::{Body, Cluster};

use super::{Blocked, Mode, Step, advance, image};
use crate::resource::Resource;
use crate::show::volume::{UPLOAD_READY, awaits_upload};
use crate::status::{Result, Status};

/// The UID of the object would not do, because guests see it as a serial number.
fn image_name(draft: &Draft, stored: &KubeObject) -> Name {
    let name = format!("upload-{}", image::unguessable(draft, &format!("upload {}", stored.meta.uid)));
    name.parse().expect("a UID is valid in a name")
}

/// The UID of the job that receives or has received the data for an object.
pub(super) fn job_uid(draft: &Draft, stored: &KubeObject) -> Option<Uid> {
    draft.view().import_of_image(image_name(draft, stored).as_str()).map(|job| job.meta.uid)
}

/// The name of the uploaded image, if it fits into a volume of this size.
pub(super) fn image(draft: &Draft, stored: &KubeObject, size: Option<Bytes>) -> Step<String> {
    let view = draft.view();
    // A leader of release 0.2 would make a blank volume of a claim that asks for an upload.
    if !view.has_storage_recovery() {
        return Err(Status::invalid("spec", "an upload needs cluster version 3").into());
    }
    let name = image_name(draft, stored);
    let message = match (view.images.get(&name), view.import_of_image(name.as_str()).map(|job| &job.end)) {
        (Some(image), _) => match size.filter(|size| *size < image.spec.virtual_size) {
            Some(size) => format!("the uploaded disk has {}, and the volume only {size}", image.spec.virtual_size),
            None => return Ok(name.to_string()),
        },
        (None, Some(None)) => "it receives an upload".into(),
        (None, Some(Some((_, JobResult::Failed { message })))) => format!("the last upload failed: {message}"),
        (None, _) => "it waits for an upload".into(),
    };
    Err(Blocked::Waiting(UPLOAD_READY, message))
}

/// The DataVolume or claim that can take an upload now.
pub(crate) fn find(view: &Cluster, project: &Name, name: &Name) -> Result<Arc<KubeObject>> {
    let kinds = [KubeKind::DataVolume, KubeKind::PersistentVolumeClaim];
    match kinds.into_iter().find_map(|kind| view.kube.find(kind, project, name.as_str())) {
        Some(stored) if awaits_upload(stored) => Ok(Arc::clone(stored)),
        Some(_) => Err(Status::conflict(Resource::Claim, name.as_str(), "it does not wait for an upload")),
        None => Err(Status::not_found(Resource::Claim, name.as_str())),
    }
}

/// Starts the job that receives a file of this size, in place of an earlier one. Returns its UID.
pub(crate) fn start(draft: &mut Draft, stored: &KubeObject, size: Bytes) -> Result<Uid> {
    let (name, project, uid) = (image_name(draft, stored), &stored.meta.project, Uid::from_bits(draft.random()));
    if job_uid(draft, stored).is_some() {
        draft.push(&Actor::leader(), Body::DeleteImage { name: name.clone() })?;
    }
    image::check_limits(draft.view(), project, true).map_err(|(_, message)| Status::new(429, message))?;
    let labels = [(Image::PRIVATE_LABEL.to_owned(), Image::PRIVATE_BY_LEADER.to_owned())].into();
    let image = NewObject { labels, ..NewObject::new(uid, project.clone(), name) };
    // An upload is never continued, so it needs no checksum to show that its parts are of one file.
    let request = ImageImport { source: ImageSource::Upload { size }, checksum: None, secret: None };
    draft.push(&Actor::leader(), StorageCommand::ImportImage { image, request, is_refresh: false })?;
    advance(draft, &stored.key(), Mode::Background)?;
    Ok(uid)
}
