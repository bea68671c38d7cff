//! Creates the volumes of DataVolumes and claims.
//!
//! A volume and the job that fills it get the UID of their object. So a later step finds both without remembering
//! anything, also on a new leader.

use std::sync::Arc;

use berth_control::Draft;
use berth_control::admit::{self, CreateVolume};
use berth_model::access::Right;
use berth_model::kube::{KubeKind, KubeObject};
use berth_model::storage::JobResult;
use berth_model::volume::{Volume, VolumeSource};
use berth_model::{Name, VolumeUid};
use berth_state::Cluster;
use serde_json::Value;

use super::{Blocked, Step, image};
use crate::json::Json as _;
use crate::show::vm::{CLAIM_NOT_FOUND, DATA_VOLUME_ERROR, PROVISIONING};
use crate::show::volume::{CLONING, FAILED, IMPORT_FAILED};
use crate::status::Status;
use crate::store::record::uid_bits;
use crate::translate::volume::{self, Content, VolumeRequest};

/// A volume that has its content.
pub(super) fn ready(view: &Cluster, project: &Name, name: &str) -> Step<Arc<Volume>> {
    for stored in [KubeKind::DataVolume, KubeKind::PersistentVolumeClaim]
        .iter()
        .filter_map(|kind| view.kube.find(*kind, project, name))
    {
        let (reason, message) = stored.progress.obstacle.clone().unwrap_or_default();
        if stored.meta.is_deleting() {
            return Err(Blocked::Waiting(CLAIM_NOT_FOUND, format!("volume {name} is being deleted")));
        }
        if !stored.progress.is_created {
            let reason =
                if [FAILED, IMPORT_FAILED].contains(&reason.as_str()) { DATA_VOLUME_ERROR } else { PROVISIONING };
            return Err(Blocked::Waiting(reason, format!("it waits for volume {name}: {message}")));
        }
    }
    let volume = name.parse().ok().and_then(|name| view.volume_by_name(project, &name));
    volume.cloned().ok_or_else(|| {
        Blocked::Waiting(CLAIM_NOT_FOUND, format!("there is no PersistentVolumeClaim {name:?} in namespace {project}"))
    })
}

/// The name of the image that a volume still equals.
pub(super) fn unchanged_image(view: &Cluster, volume: &Volume) -> Option<String> {
    // A volume in a local pool gets its host when a VM first has it.
    let is_unused =
        volume.host.is_none() && volume.holder.is_none() && !view.is_shared_pool(volume.storage.pool_name());
    image_of(view, volume).filter(|_| is_unused)
}

/// The name of the image that a volume was made from, if it still exists.
pub(super) fn image_of(view: &Cluster, volume: &Volume) -> Option<String> {
    let VolumeSource::Image(image) = &volume.spec.source else { return None };
    view.images
        .get(&image.name)
        .filter(|candidate| candidate.spec.sha256 == image.sha256)
        .map(|_| image.name.to_string())
}

pub(super) fn create(draft: &mut Draft, stored: &KubeObject, object: &Value) -> Step {
    let uid = stored.meta.uid;
    // A copy that fails removes its volume.
    if let Some((_, JobResult::Failed { message })) =
        draft.view().storage.jobs.get(&uid).and_then(|job| job.end.as_ref())
    {
        return Err(Blocked::Waiting(FAILED, message.clone()));
    }
    if !draft.view().volumes.contains_key(&VolumeUid(uid)) {
        let request = request(draft, stored, object)?;
        draft.push(&stored.author, admit::create_volume(draft.view(), &request, uid_bits(stored.meta.uid))?)?;
    }
    match draft.view().storage.jobs.get(&uid).filter(|job| job.is_running()) {
        Some(_) => {
            Err(Blocked::Waiting(CLONING, format!("it is being copied; 'berth job show {uid}' shows the progress")))
        }
        None => Ok(()),
    }
}

fn request(draft: &mut Draft, stored: &KubeObject, object: &Value) -> Step<CreateVolume> {
    let translate = if stored.kind == KubeKind::DataVolume { volume::data_volume } else { volume::claim };
    let (VolumeRequest { content, size, class }, project) = (translate(&object["spec"], "spec")?, &stored.meta.project);
    if !class.is_empty() && class.parse().ok().and_then(|class| draft.view().class_spec(&class)).is_none() {
        return Err(Blocked::Waiting(
            PROVISIONING,
            format!("there is no StorageClass {:?}", crate::json::shortened(&class)),
        ));
    }
    let mut request = CreateVolume {
        project: project.to_string(),
        name: stored.name.clone(),
        labels: object["metadata"]["labels"].text_map(),
        size: size.unwrap_or_default().0,
        storage_class: class,
        ..CreateVolume::default()
    };
    match content {
        Content::Blank => {}
        Content::Image(source) => request.image = image::ensure(draft, stored, &source)?,
        Content::Copy { namespace: Some(other), name } if other != *project => {
            draft.view().authorise(&stored.author, Right::VolumeUse, Some(&other))?;
            let reason = "a volume of another namespace can be copied only while it is an unused copy of an image, in a pool that is not shared";
            let original = ready(draft.view(), &other, name.as_str())?;
            request.image =
                unchanged_image(draft.view(), &original).ok_or_else(|| Status::invalid("spec.source.pvc", reason))?;
        }
        Content::Copy { name, .. } => {
            request.from_volume = ready(draft.view(), project, name.as_str())?.meta.name.to_string();
        }
    }
    Ok(request)
}
