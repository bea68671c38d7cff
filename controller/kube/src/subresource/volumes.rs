//! Attaches and detaches volumes by changing the spec of the VM, where the CSI driver looks for them. Berth has no
//! attachment for one run only, so a request for an instance does the same.

use berth_control::Draft;
use berth_model::Actor;
use serde_json::{Value, json};

use super::Subject;
use crate::json::Json as _;
use crate::reconcile::store_and_advance;
use crate::resource::Resource;
use crate::show;
use crate::status::{Result, Status};
use crate::store::Change;
use crate::translate::disks::{self, claim_of, is_hotpluggable};
use crate::wire::request::Target;
use crate::wire::validate;

fn change_template(
    draft: &mut Draft,
    actor: &Actor,
    subject: &Subject,
    change: impl FnOnce(&mut Value) -> Result<()>,
) -> Result<()> {
    let target = Target { resource: Resource::VirtualMachine, ..subject.target.clone() };
    let current = show::find_machine(draft.view(), draft.seal(), &target).ok_or_else(|| target.not_found())?;
    let mut object = current.object.clone();
    change(&mut object["spec"]["template"]["spec"])?;
    validate::check(target.resource, &mut object)?;
    // The managed fields of an instance without a VirtualMachine have other paths.
    let manager = show::instance::standalone_uid(&subject.source).is_none().then_some("berth");
    let change = Change { actor, manager, target: &target, current: Some(&current) };
    store_and_advance(draft, change, &mut object).map(drop)
}

pub(super) fn add(draft: &mut Draft, actor: &Actor, subject: &Subject, options: &Value) -> Result<()> {
    let (name, source) = (options["name"].text(), &options["volumeSource"]);
    let kind = ["dataVolume", "persistentVolumeClaim"].into_iter().find(|kind| source[kind].is_object());
    let Some(kind) = kind.filter(|_| !name.is_empty() && options["disk"].is_object()) else {
        return Err(Status::bad_request("AddVolumeOptions requires name, disk and volumeSource"));
    };
    let (mut volume, mut disk) = (json!({"name": name, kind: source[kind]}), options["disk"].clone());
    volume[kind]["hotpluggable"] = true.into();
    disk["name"] = name.into();
    if !disk["bootOrder"].is_null() {
        return Err(Status::invalid("disk.bootOrder", "a VM cannot boot from a volume that is plugged in later"));
    }
    change_template(draft, actor, subject, |spec| {
        if spec["volumes"].items().iter().any(|other| other["name"] == name || claim_of(other) == claim_of(&volume)) {
            return Err(subject.target.conflict(&format!("Unable to add volume [{name}] because it already exists")));
        }
        spec["volumes"].push(volume);
        // An empty CD drive of this name gets the volume.
        if spec["domain"]["devices"]["disks"].items().iter().all(|drive| drive["name"] != name) {
            spec["domain"]["devices"]["disks"].push(disk);
        }
        Ok(())
    })
}

pub(super) fn remove(draft: &mut Draft, actor: &Actor, subject: &Subject, options: &Value) -> Result<()> {
    let name = options["name"].as_str().ok_or_else(|| Status::bad_request("RemoveVolumeOptions requires name"))?;
    change_template(draft, actor, subject, |spec| {
        let reason = match spec["volumes"].items().iter().find(|volume| volume["name"] == name).map(is_hotpluggable) {
            Some(true) => {
                disks::remove(spec, name);
                return Ok(());
            }
            Some(false) => "it is not hotpluggable",
            None => "it does not exist",
        };
        Err(subject.target.conflict(&format!("Unable to remove volume [{name}] because {reason}")))
    })
}
