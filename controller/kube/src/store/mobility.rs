//! Gives VirtualMachineInstanceMigrations and MigrationPolicies their effect. Each has the UID of Berth's own object.

use berth_control::Draft;
use berth_control::admit::{self, HostTarget, MigrateVm};
use berth_model::access::Right;
use berth_model::mobility::MigrationCause;
use berth_model::{Name, Uid};
use berth_state::Cluster;
use serde_json::Value;

use super::change::Change;
use super::record::uid_bits;
use crate::json::{Json as _, shortened};
use crate::source::{MigrationSource, Source};
use crate::status::{Result, Status};
use crate::translate::mobility::HOSTNAME_LABEL;
use crate::translate::policy;

const NODE_SELECTOR: &str = "spec.addedNodeSelector";

/// Refuses to let the owner of a VM write a migration that the cluster has started. The leader cancels a migration whose
/// object is deleted or has lost its owners, and so cannot check this right (invariant: No borrowed rights).
pub(crate) fn check_migration_right(view: &Cluster, change: Change<'_>) -> Result<()> {
    let source = change.current.map(|current| &current.source);
    if let Some(Source::Migration(MigrationSource { native: Some(named), .. })) = source
        && named.migration.cause != MigrationCause::Request
        && !view.is_allowed(change.actor, Right::HostUpdate, None)
    {
        let reason = format!("a drain or rebalancing has started it, so this requires the right {}", Right::HostUpdate);
        return Err(Status::forbidden(change.target.resource, &change.target.name, &reason));
    }
    Ok(())
}

pub(super) fn request_migration(draft: &mut Draft, change: Change<'_>, uid: Uid, object: &Value) -> Result<()> {
    let (view, spec) = (draft.view(), &object["spec"]);
    // Without them, the VM would migrate within this cluster.
    if let Some(field) = ["sendTo", "receive"].into_iter().find(|field| !spec[field].is_null()) {
        return Err(Status::invalid(&format!("spec.{field}"), "a VM cannot migrate to another namespace or cluster"));
    }
    let project = change.target.namespace.clone().unwrap_or_else(Name::default_project);
    let name = spec["vmiName"].as_str().ok_or_else(|| Status::required("spec.vmiName"))?;
    let vm = admit::Target::named(project.as_str(), name);
    if admit::find_vm(view, &vm).is_err() {
        let reason = format!("the VMI \"{project}/{}\" does not exist", shortened(name));
        return Err(Status::invalid("spec.vmiName", reason));
    }
    let request = MigrateVm { host: selected_host(view, change, &spec["addedNodeSelector"])?, ..MigrateVm::default() };
    Ok(draft.push(change.actor, admit::migrate_vm(view, &vm, &request, uid_bits(uid))?)?)
}

/// The name of the target; empty if the planner chooses.
fn selected_host(view: &Cluster, change: Change<'_>, selector: &Value) -> Result<String> {
    if let Some((key, _)) = selector.entries().find(|(key, _)| *key != HOSTNAME_LABEL) {
        let reason = format!(
            "the key {:?} is not supported; name the target by {HOSTNAME_LABEL}, or give the VM a nodeSelector",
            shortened(key)
        );
        return Err(Status::invalid(NODE_SELECTOR, reason));
    }
    let Some(name) = selector[HOSTNAME_LABEL].as_str() else { return Ok(String::new()) };
    // Before the search, whose answer would tell which hosts exist.
    view.authorise(change.actor, Right::HostUpdate, None)?;
    let host = HostTarget { name: name.to_owned(), expected_uid: String::new(), expected_revision: None };
    admit::find_host(view, &host).map_err(|error| Status::invalid(NODE_SELECTOR, error.message))?;
    Ok(host.name)
}

/// What the spec cannot say stays as it is: the number of streams, and selectors that the client has not changed.
pub(super) fn put_policy(draft: &mut Draft, change: Change<'_>, uid: Uid, old: &Value, new: &Value) -> Result<()> {
    let (mut request, name) = (policy::request(&new["spec"])?, &change.target.name);
    let command = match change.current.map(|current| &current.source) {
        Some(Source::MigrationPolicy { policy: Some(existing), .. }) => {
            let shown = policy::request(&old["spec"])?;
            if request.projects == shown.projects {
                request.projects.clone_from(&existing.projects);
            }
            if request.vms == shown.vms {
                request.vms.clone_from(&existing.vms);
            }
            request.settings.streams = existing.settings.streams;
            admit::update_migration_policy(draft.view(), &admit::Target::named("", name), &request)?
        }
        Some(_) => return Err(change.target.conflict("its policy was deleted; create it again")),
        None => admit::create_migration_policy(draft.view(), name, &request, uid_bits(uid))?,
    };
    Ok(draft.push(change.actor, command)?)
}
