//! Cordons and uncordons hosts, and evicts their VMs: the writes of `kubectl drain`.
//!
//! Nodes and Pods have no records, so these requests become only Berth's own commands.

use berth_control::Draft;
use berth_control::admit::{self, HostTarget, UpdateHost};
use berth_model::Actor;
use berth_model::mobility::{DrainState, Evacuation, MigrationState};
use berth_state::drains::{DrainCommand, permitted_evacuations};
use serde_json::{Value, json};

use super::{Written, prepare};
use crate::Api;
use crate::access::{Access, Permissions};
use crate::json::Json as _;
use crate::patch::Patch;
use crate::route::decode_unstored;
use crate::show::{self, Found};
use crate::source::{Source, VmSource, drained_vm};
use crate::status::{Result, Status};
use crate::store::check_preconditions;
use crate::wire::body::Decoded;
use crate::wire::request::{self, Call, Target};
use crate::wire::response::{self, Response};

impl Api {
    pub(crate) async fn patch_node(&self, call: &Call, target: &Target) -> Result<Response> {
        let decoded = Patch::decode(target.resource, &call.media_type(), &call.body);
        self.write(call, |draft| {
            self.authorise(draft.view(), call, target, "patch")?;
            let (patch, Decoded { value, duplicates }) = decoded.as_ref().map_err(Clone::clone)?;
            if *patch == Patch::Apply {
                return Err(Status::new(415, "a Node has no managed fields; use another kind of patch"));
            }
            let current = show::find(draft.view(), draft.seal(), target).ok_or_else(|| target.not_found())?;
            let mut object = current.object.clone();
            patch.apply_to(target.resource, &mut object, value)?;
            let warnings = prepare(call, target, Some(&current), &mut object, duplicates)?;
            check_preconditions(draft, target, &current, &object["metadata"])?;
            cordon(draft, &call.client.actor, &current, &object)
                .map_err(|status| status.about(target.resource, &target.name))?;
            let previous_version = Some(current.object["metadata"]["resourceVersion"].clone());
            Ok(Written { target: target.clone(), previous_version, object, warnings })
        })
        .await
    }

    pub(crate) async fn evict(&self, call: &Call, pod: &Target) -> Result<Response> {
        let eviction = decode_unstored(call, "policy/v1", "Eviction");
        let options = eviction.as_ref().map_or(&Value::Null, |eviction| &eviction["deleteOptions"]);
        let is_dry_run = request::is_dry_run(options["dryRun"].texts())? | call.is_dry_run()?;
        let done = self.transact(is_dry_run, |draft| {
            Permissions::of(draft.view(), draft.seal(), &call.client.actor)
                .check(&Access { subresource: "eviction".into(), ..Access::to(pod, "create") })?;
            if eviction.as_ref().map_err(Clone::clone)?["metadata"]["name"] != pod.name {
                return Err(Status::bad_request("the name of the Eviction does not match that of the URL"));
            }
            let found = show::find(draft.view(), draft.seal(), pod).ok_or_else(|| pod.not_found())?;
            check_preconditions(draft, pod, &found, &options["preconditions"])?;
            let Source::Vm(source) = &found.source else { return Err(pod.not_found()) };
            evict_vm(draft, &call.client.actor, source)
        });
        let answer = match done.await?.value {
            Some(reason) => try_again(reason).to_response(),
            None => {
                let status =
                    json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201});
                response::json(201, &status)
            }
        };
        let warnings: Vec<_> = ["gracePeriodSeconds", "orphanDependents", "propagationPolicy"]
            .into_iter()
            .filter(|field| !options[field].is_null())
            .map(|field| format!("deleteOptions.{field} has no effect: the VM leaves its host as its own spec says"))
            .collect();
        Ok(response::with_warnings(answer, &warnings))
    }
}

/// Gives the host `spec.unschedulable` of the new Node, and refuses all other changes.
fn cordon(draft: &mut Draft, actor: &Actor, current: &Found, node: &Value) -> Result<()> {
    let old = &current.object;
    for (part, free_field) in [("metadata", "resourceVersion"), ("spec", "unschedulable")] {
        let mut names = old[part].entries().chain(node[part].entries()).map(|(name, _)| name);
        if let Some(name) = names.find(|name| *name != free_field && old[part][*name] != node[part][*name]) {
            let reason = "only spec.unschedulable can be changed here; use 'berth host update'";
            return Err(Status::invalid(&format!("{part}.{name}"), reason));
        }
    }
    let is_cordoned = node["spec"]["unschedulable"].is_true();
    if is_cordoned == old["spec"]["unschedulable"].is_true() {
        return Ok(());
    }
    let host = HostTarget {
        name: old["metadata"]["name"].text().to_owned(),
        expected_uid: String::new(),
        expected_revision: Some(current.source.write_revision().0),
    };
    let request = UpdateHost { cordoned: Some(is_cordoned), ..UpdateHost::default() };
    Ok(draft.push(actor, admit::update_host(draft.view(), &host, &request)?)?)
}

/// Returns why the client must ask again. As in KubeVirt, only the eviction of a VM that is shut down succeeds; the Pod
/// of any other is refused until it is gone. Deschedulers compare these texts.
fn evict_vm(draft: &mut Draft, actor: &Actor, source: &VmSource) -> Result<Option<String>> {
    let Some(vm) = source.vm.as_deref().filter(|vm| !vm.meta.is_deleting()) else { return Ok(None) };
    let (project, name) = (&vm.meta.project, &vm.meta.name);
    let triggered = format!("Eviction triggered evacuation of VMI \"{project}/{name}\"");
    let (view, in_progress) = (draft.view(), format!("Evacuation in progress: {triggered}"));
    // The VM has a Pod on both hosts, and an eviction would concern the one to which it is assigned at this moment.
    if source.moves.migration_state().is_some_and(MigrationState::is_under_way) {
        return Ok(Some(in_progress));
    }
    let obstacle = view.migration_obstacle(vm);
    let is_possible = |evacuation: &&Evacuation| {
        obstacle.is_none() || !matches!(evacuation, Evacuation::LiveMigration | Evacuation::PausedCopy)
    };
    let Some(evacuation) =
        source.moves.evacuation.or_else(|| permitted_evacuations(vm).iter().find(is_possible).copied())
    else {
        return Ok(Some(match obstacle {
            Some(reason) => {
                format!("VMI {name} is configured with an eviction strategy but is not live-migratable: {reason}")
            }
            None => format!("VMI {name} runs only once, so it is not restarted elsewhere; migrate, stop or delete it"),
        }));
    };
    let is_shut_down = matches!(evacuation, Evacuation::ColdMove | Evacuation::Stop);
    let drain = source.host.as_ref().and_then(|host| view.drain_of(host.uid()));
    let is_draining = drain.is_some_and(|drain| drain.state == DrainState::Running);
    if let Some(drained) = drained_vm(view, vm).filter(|drained| is_draining || drained.evacuation.is_some()) {
        return Ok(match drained.waits_for.as_str() {
            "" if is_shut_down => None,
            "" => Some(in_progress),
            waits_for => Some(format!("{in_progress}: {waits_for}")),
        });
    }
    // Nothing is requested, so that the VM is not disturbed after the client has given up.
    if let Some(objection) = view.budget_objection(vm) {
        return Ok(Some(format!("Cannot evict pod as it would violate the pod's disruption budget: {objection}")));
    }
    draft.push(actor, DrainCommand::EvictVm { vm: vm.uid() })?;
    Ok((!is_shut_down).then_some(triggered))
}

/// Without `Retry-After`, with which client-go would repeat the request ten times before kubectl prints the reason.
fn try_again(reason: String) -> Status {
    Status { details: Value::Null, ..Status::new(429, reason) }
}
