//! Events of a VM: its latest steps, as its state shows them. `berth vm events` has the earlier ones too.

use berth_control::status::{stop_reason_text, vm_status_on};
use berth_model::Timestamp;
use berth_model::vm::{DomainState, StopReason};
use serde_json::{Value, json};

use super::derived_uid;
use super::vm::PROVISIONING;
use crate::json;
use crate::resource::Resource;
use crate::source::VmSource;

const NORMAL: &str = "Normal";
const WARNING: &str = "Warning";

/// Names of fields in the core group, in which events are stored, and in `events.k8s.io`.
const RENAMED: [(&str, &str); 7] = [
    ("involvedObject", "regarding"),
    ("message", "note"),
    ("reportingComponent", "reportingController"),
    ("source", "deprecatedSource"),
    ("firstTimestamp", "deprecatedFirstTimestamp"),
    ("lastTimestamp", "deprecatedLastTimestamp"),
    ("count", "deprecatedCount"),
];

pub(super) fn to_modern(event: &mut Value) {
    for (core, modern) in RENAMED {
        rename(event, core, modern);
    }
}

pub(crate) fn to_core(event: &mut Value) {
    for (core, modern) in RENAMED {
        rename(event, modern, core);
    }
}

fn rename(object: &mut Value, from: &str, to: &str) {
    if let Some(value) = object.as_object_mut().and_then(|members| members.remove(from)) {
        object[to] = value;
    }
}

pub(super) fn of_vm(source: &VmSource) -> Vec<Value> {
    let stored = source.stored.as_deref();
    let Some(meta) = stored.map(|stored| &stored.meta).or_else(|| Some(&source.vm.as_ref()?.meta)) else {
        return Vec::new();
    };
    let name = stored.map_or(meta.name.as_str(), |stored| &stored.name);
    let standalone = super::instance::standalone_uid(source).map(|uid| (Resource::Instance, uid));
    let (resource, uid) = standalone.unwrap_or((Resource::VirtualMachine, meta.uid));
    let mut events = Vec::new();
    // An event is named after its step, because two steps may have the same reason.
    let mut add = |step: &str, kind: &str, reason: &str, message: &str, at: Timestamp| {
        events.push(json!({
            "metadata": {
                "name": format!("{name}.{step}"), "namespace": meta.project, "creationTimestamp": json::time(at),
                "uid": derived_uid(&format!("event {} {step}", meta.uid)).as_str(),
            },
            "involvedObject": {
                "apiVersion": resource.api_version(), "kind": resource.kind(),
                "namespace": meta.project, "name": name, "uid": uid.as_str(),
            },
            "type": kind, "reason": reason, "message": message, "count": 1, "source": {"component": "berth"},
            "firstTimestamp": json::time(at), "lastTimestamp": json::time(at),
        }));
    };
    if let Some((reason, message)) = stored.and_then(|stored| stored.progress.obstacle.as_ref()) {
        add("waiting", if reason == PROVISIONING { NORMAL } else { WARNING }, reason, message, meta.created_at);
    }
    let Some(vm) = &source.vm else { return events };
    let status = vm_status_on(vm, source.host.as_deref());
    if let Some(unplaced) = &vm.unplaced {
        add("unplaced", WARNING, "FailedScheduling", &status.message, unplaced.since);
    }
    if let Some((assignment, (_, host))) = vm.assignment.as_ref().zip(status.host.as_ref()) {
        add("placed", NORMAL, "Scheduled", &format!("placed on host {host}"), assignment.at);
    }
    let Some(observed) = &vm.observed else { return events };
    if let Some(end) = observed.last_end {
        let kind = if matches!(end.reason, StopReason::Asked | StopReason::GuestShutdown) { NORMAL } else { WARNING };
        add("stopped", kind, "Stopped", stop_reason_text(end.reason), end.at);
    }
    if observed.state == DomainState::Running {
        add("started", NORMAL, "Started", "it is running", observed.since);
    }
    if let Some((reason, message)) = &observed.trouble {
        add("problem", WARNING, reason, message, observed.since);
    }
    events
}
