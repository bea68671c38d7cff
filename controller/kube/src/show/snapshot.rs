//! Snapshots of volumes and VMs, and what is made from them: restores, clones and DataSources.

use berth_control::Seal;
use berth_model::kube::{KubeKind, KubeObject};
use berth_model::storage::{Snapshot, SnapshotConsistency};
use berth_model::{Meta, Name};
use serde_json::{Value, json};

use super::cluster::PROVISIONER;
use super::volume::FAILED;
use super::{condition, native, stored};
use crate::json::{self, Json as _};
use crate::quantity;
use crate::translate::snapshot::target_name;

/// Reason of the obstacle of a snapshot, restore or clone whose job runs.
pub(crate) const COPYING: &str = "Copying";

pub(super) fn snapshot_class(meta: &Meta, pool: &Name) -> Value {
    json!({
        "metadata": native(meta)["metadata"], "driver": PROVISIONER, "deletionPolicy": "Delete",
        "parameters": {"pool": pool},
    })
}

fn obstacle(object: &KubeObject) -> (&str, &str) {
    object.progress.obstacle.as_ref().map_or(("", ""), |(reason, message)| (reason, message))
}

fn conditions(object: &KubeObject, is_ready: bool) -> Value {
    let ((reason, message), since) = (obstacle(object), object.meta.created_at);
    let is_progressing = !object.progress.is_created && reason != FAILED;
    let mut conditions = json!([
        condition("Progressing", is_progressing, reason, message, since),
        condition("Ready", is_ready, reason, message, since),
    ]);
    if reason == FAILED {
        conditions.push(condition("Failure", true, reason, message, since));
    }
    conditions
}

fn phase(object: &KubeObject, unfinished: &'static str) -> &'static str {
    match obstacle(object) {
        _ if object.progress.is_created => "Succeeded",
        (FAILED, _) => FAILED,
        _ => unfinished,
    }
}

pub(super) fn snapshot(object: &KubeObject, snapshot: Option<&Snapshot>, seal: &dyn Seal) -> Value {
    let is_ready = object.progress.is_created && snapshot.is_some() && !object.meta.is_deleting();
    let mut status = json!({"readyToUse": is_ready});
    status.set("creationTime", snapshot.map(|snapshot| json::time(snapshot.meta.created_at)));
    let (reason, message) = obstacle(object);
    if !object.progress.is_created && !["", COPYING].contains(&reason) {
        status["error"] = json!({"message": message});
    }
    if object.kind == KubeKind::VolumeSnapshot {
        let disk = snapshot.and_then(|snapshot| snapshot.disks.first());
        status.set("restoreSize", disk.map(|disk| quantity::format(disk.spec.size)));
    } else {
        status["phase"] = phase(object, "InProgress").into();
        status["conditions"] = conditions(object, is_ready);
        status.set("sourceUID", snapshot.and_then(|snapshot| Some(snapshot.vm.as_ref()?.uid.to_string())));
        let indications: &[&str] = match snapshot.and_then(|snapshot| snapshot.consistency.as_ref()) {
            None | Some(SnapshotConsistency::Offline) => &[],
            Some(SnapshotConsistency::Frozen) => &["Online", "GuestAgent"],
            Some(SnapshotConsistency::Crash { .. }) => &["Online", "NoGuestAgent"],
        };
        status.set("indications", indications);
    }
    let mut shown = stored(object, seal);
    shown["status"] = status;
    shown
}

/// A restore, clone or DataSource, whose status follows from its progress alone.
pub(super) fn with_progress(object: &KubeObject, seal: &dyn Seal) -> Value {
    let (mut shown, is_done) = (stored(object, seal), object.progress.is_created);
    shown["status"] = match object.kind {
        KubeKind::VmRestore => json!({"complete": is_done, "conditions": conditions(object, is_done)}),
        KubeKind::VmClone => json!({
            "phase": phase(object, "RestoreInProgress"),
            "targetName": target_name(&shown["spec"], object.meta.uid),
            "conditions": conditions(object, is_done),
        }),
        _ => {
            let (reason, message) = obstacle(object);
            json!({"conditions": [condition("Ready", is_done, reason, message, object.meta.created_at)]})
        }
    };
    shown
}
