//! DataVolumes, PersistentVolumeClaims and PersistentVolumes. Every volume has a claim; one that was requested as a
//! DataVolume has that too.

use berth_control::Seal;
use berth_model::kube::KubeObject;
use berth_model::volume::VolumeSource as Origin;
use berth_model::{Meta, Uid};
use serde_json::{Value, json};

use super::cluster::PROVISIONER;
use super::{condition, derived_uid, mark_deleted, native, owner_reference, stored};
use crate::json::Json as _;
use crate::quantity;
use crate::resource::Resource;
use crate::source::VolumeSource;
use crate::translate::mobility::HOSTNAME_LABEL;
use crate::translate::volume::{UPLOAD_ANNOTATION, claim_spec, requested_size};

/// Reasons of obstacles that are also phases of a DataVolume.
pub(crate) const IMPORTING: &str = "ImportInProgress";
pub(crate) const CLONING: &str = "CloneInProgress";
pub(crate) const UPLOAD_READY: &str = "UploadReady";
pub(crate) const FAILED: &str = "Failed";
/// Reason of an import that has failed, and will be tried again. The Cluster API provider looks for it.
pub(crate) const IMPORT_FAILED: &str = "ImagePullFailed";

pub(crate) fn awaits_upload(object: &KubeObject) -> bool {
    !object.meta.is_deleting() && object.progress.obstacle.as_ref().is_some_and(|(reason, _)| reason == UPLOAD_READY)
}

/// What a claim without a record is made from. virtctl looks for the claim of an upload before it has a volume.
fn implicit_meta(source: &VolumeSource) -> Option<&Meta> {
    let awaiting = || source.data_volume.as_ref().filter(|object| awaits_upload(object)).map(|object| &object.meta);
    source.volume.as_ref().map(|volume| &volume.meta).or_else(awaiting)
}

pub(super) fn data_volume(source: &VolumeSource, seal: &dyn Seal) -> Option<Value> {
    let object = source.data_volume.as_ref()?;
    let (mut data_volume, is_ready, since) = (stored(object, seal), object.progress.is_created, object.meta.created_at);
    let (reason, message) =
        object.progress.obstacle.as_ref().map_or(("", ""), |(reason, message)| (reason.as_str(), message.as_str()));
    let phase = match reason {
        _ if is_ready => "Succeeded",
        IMPORTING | CLONING | UPLOAD_READY | FAILED => reason,
        IMPORT_FAILED => IMPORTING,
        _ => "Pending",
    };
    let is_bound = source.volume.is_some();
    data_volume["status"] = json!({
        "phase": phase,
        "progress": if is_ready { "100.0%" } else { "N/A" },
        "claimName": object.name,
        "conditions": [
            condition("Bound", is_bound, if is_bound { "Bound" } else { "Pending" }, "", since),
            condition("Ready", is_ready, "", "", since),
            condition("Running", [IMPORTING, CLONING].contains(&reason), if is_ready { "Completed" } else { reason }, message, since),
        ],
    });
    Some(data_volume)
}

/// It does not depend on the UID of the volume, which changes when that becomes a boot disk.
pub(crate) fn claim_uid(source: &VolumeSource) -> Option<Uid> {
    source.claim.as_ref().map(|claim| claim.meta.uid).or_else(|| {
        let meta = implicit_meta(source)?;
        Some(derived_uid(&format!("claim {} {} {}", meta.project, meta.name, meta.created_at.as_millis())))
    })
}

pub(super) fn claim(source: &VolumeSource, seal: &dyn Seal) -> Option<Value> {
    let mut claim = match &source.claim {
        Some(claim) => stored(claim, seal),
        None => implicit_claim(implicit_meta(source)?, source.data_volume.as_deref(), seal),
    };
    claim["metadata"]["uid"] = claim_uid(source)?.as_str().into();
    let unfinished = source.claim.iter().chain(&source.data_volume).find(|object| !object.progress.is_created);
    let has_image = source.volume.as_ref().is_some_and(|volume| volume.spec.source != Origin::Blank);
    if let Some(annotations) = claim["metadata"].get_mut("annotations")
        && !annotations[UPLOAD_ANNOTATION].is_null()
    {
        // virtctl waits for these, which describe the pod that receives an upload in KubeVirt.
        let (is_ready, is_done) =
            (unfinished.is_some_and(|object| awaits_upload(object)), unfinished.is_none() && has_image);
        annotations["cdi.kubevirt.io/storage.pod.ready"] = is_ready.to_string().into();
        annotations["cdi.kubevirt.io/storage.pod.phase"] = if is_done { "Succeeded" } else { "Running" }.into();
    }
    claim["status"] = json!({"phase": "Pending"});
    if let Some((object, (reason, message))) =
        unfinished.and_then(|object| Some((object, object.progress.obstacle.as_ref()?)))
    {
        claim["status"]["conditions"] =
            json!([condition("Provisioned", false, reason, message, object.meta.created_at)]);
    }
    let Some(volume) = &source.volume else { return Some(claim) };
    let (spec, size) = (&mut claim["spec"], quantity::format(volume.spec.size));
    if requested_size(spec) != Some(volume.spec.size) {
        spec["resources"]["requests"]["storage"] = size.clone().into();
    }
    if spec["accessModes"].is_blank() {
        spec["accessModes"] = json!(["ReadWriteOnce"]);
    }
    if spec["volumeMode"].is_blank() {
        spec["volumeMode"] = "Block".into();
    }
    spec["storageClassName"] =
        volume.storage.class.as_ref().unwrap_or_else(|| volume.storage.pool_name()).as_str().into();
    spec["volumeName"] = format!("{}.{}", volume.meta.project, volume.meta.name).into();
    if unfinished.is_none() {
        claim["status"] = json!({"phase": "Bound", "accessModes": spec["accessModes"], "capacity": {"storage": size}});
    }
    Some(claim)
}

/// The claim of a volume, as long as no client has changed it.
fn implicit_claim(meta: &Meta, data_volume: Option<&KubeObject>, seal: &dyn Seal) -> Value {
    let mut claim = native(meta);
    claim["spec"] = json!({});
    if let Some(object) = data_volume {
        let data_volume = stored(object, seal);
        claim["metadata"]["name"] = object.name.as_str().into();
        if !data_volume["spec"]["source"]["upload"].is_null() {
            claim["metadata"]["annotations"][UPLOAD_ANNOTATION] = "".into();
        }
        for name in ["accessModes", "volumeMode"] {
            claim["spec"].set(name, claim_spec(&data_volume["spec"])[name].clone());
        }
        claim["metadata"].set("labels", data_volume["metadata"]["labels"].clone());
        claim["metadata"]["ownerReferences"] =
            json!([owner_reference(Resource::DataVolume, &object.name, object.meta.uid)]);
        mark_deleted(&mut claim, object.meta.deleted_at);
    }
    claim
}

pub(super) fn persistent_volume(source: &VolumeSource, seal: &dyn Seal) -> Option<Value> {
    let (volume, claim) = (source.volume.as_ref()?, claim(source, seal)?);
    let (metadata, spec) = (&claim["metadata"], &claim["spec"]);
    let mut shown = json!({
        "metadata": {
            "name": spec["volumeName"],
            "uid": derived_uid(&format!("volume {}", metadata["uid"])).as_str(),
            "creationTimestamp": metadata["creationTimestamp"],
        },
        "spec": {
            "capacity": {"storage": quantity::format(volume.spec.size)},
            "accessModes": spec["accessModes"],
            "volumeMode": spec["volumeMode"],
            "storageClassName": spec["storageClassName"],
            "persistentVolumeReclaimPolicy": "Delete",
            "csi": {"driver": PROVISIONER, "volumeHandle": volume.meta.uid.as_str()},
            "claimRef": {
                "apiVersion": "v1", "kind": Resource::Claim.kind(),
                "namespace": metadata["namespace"], "name": metadata["name"], "uid": metadata["uid"],
            },
        },
        "status": {"phase": "Bound"},
    });
    if let Some(host) = &source.host {
        let is_there = json!({"key": HOSTNAME_LABEL, "operator": "In", "values": [host]});
        shown["spec"]["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [is_there]}]}});
    }
    Some(shown)
}
