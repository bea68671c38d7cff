//! `virtctl migrate`, which is a short way to create a VirtualMachineInstanceMigration.

use berth_control::Draft;
use berth_model::Actor;
use serde_json::{Value, json};

use super::Subject;
use crate::json::Json as _;
use crate::reconcile::store_and_advance;
use crate::resource::Resource;
use crate::status::Result;
use crate::store::Change;
use crate::wire::request::Target;
use crate::wire::validate;
use crate::write::generate_name;

/// Start of the names of migrations that virtctl requests, the same as in KubeVirt.
const NAME_PREFIX: &str = "kubevirt-migrate-vm-";

pub(super) fn migrate(draft: &mut Draft, actor: &Actor, subject: &Subject, options: &Value) -> Result<()> {
    let vm = subject.running().map_err(|_| subject.target.conflict("VM is not running"))?;
    let target = Target::new(Resource::Migration, &vm.meta.project, &generate_name(draft, NAME_PREFIX));
    let mut object =
        json!({"metadata": {"name": target.name, "generateName": NAME_PREFIX}, "spec": {"vmiName": vm.meta.name}});
    object["spec"].set("addedNodeSelector", options["addedNodeSelector"].clone());
    validate::check(target.resource, &mut object)?;
    let change = Change { actor, manager: Some("berth"), target: &target, current: None };
    store_and_advance(draft, change, &mut object).map(drop)
}
