//! Gives Services, EndpointSlices, NetworkPolicies and NetworkAttachmentDefinitions their effect, with the rights of their
//! writer. Each has the name and the UID of Berth's own object.

use berth_control::admit::{self, CreateNetwork};
use berth_control::{Draft, Error, ErrorKind};
use berth_model::kube::{KubeKey, KubeKind, KubeObject};
use berth_model::network::{LoadBalancerSpec, NetworkObject, NetworkObjectSpec};
use berth_model::{Actor, Name};
use berth_state::Precondition;
use berth_state::network_objects::NetworkCommand;
use serde_json::Value;

use super::change::Change;
use super::record::uid_bits;
use crate::json::Json as _;
use crate::source::{Body, network_object_of};
use crate::status::{Result, Status};
use crate::translate::service::{self, SERVICE_LABEL, Service};
use crate::translate::{attachment, network_policy};

/// Follows a write whose record is in the draft. `old` is null for a new object. Returns warnings.
pub(super) fn follow(
    draft: &mut Draft,
    change: Change<'_>,
    key: &KubeKey,
    old: &Value,
    new: &Value,
) -> Result<Vec<String>> {
    let stored = draft.view().kube.get(key).cloned().expect("the record was just stored");
    let (is_spec_changed, is_new) = (old["spec"] != new["spec"], old.is_null());
    let has_other_annotations = old["metadata"]["annotations"] != new["metadata"]["annotations"];
    // The state limits neither slices nor Services that wait, and the leader looks at them again and again.
    let max = NetworkObject::MAX_IN_PROJECT;
    if is_new
        && matches!(key.kind, KubeKind::Service | KubeKind::EndpointSlice)
        && draft.view().kube.in_project(key.kind, &key.project).count() > max
    {
        return Err(Status::new(403, format!("a namespace can have at most {max} {}s", change.target.resource.kind())));
    }
    match key.kind {
        KubeKind::EndpointSlice => follow_slice(draft, change, &stored, old, new),
        KubeKind::AttachmentDefinition if is_new => create_network(draft, change.actor, &stored, new),
        KubeKind::AttachmentDefinition if is_spec_changed => Err(Status::immutable("spec")),
        KubeKind::Service | KubeKind::NetworkPolicy
            if !is_new && stored.progress.is_created && network_object_of(draft.view(), &stored).is_none() =>
        {
            let reason = "it was deleted with berth; create it again";
            if is_spec_changed { Err(change.target.conflict(reason)) } else { Ok(Vec::new()) }
        }
        KubeKind::Service if is_spec_changed || has_other_annotations => {
            follow_service(draft, change, &stored, old, new)
        }
        KubeKind::NetworkPolicy if is_spec_changed => {
            let (policy, warnings) = network_policy::policy(&new["spec"])?;
            admit::check_policy(&policy)?;
            put(draft, change.actor, &stored, NetworkObjectSpec::Policy(policy)).map_err(invalid_spec)?;
            Ok(warnings)
        }
        _ => Ok(Vec::new()),
    }
}

/// Clients take 404 and 409 to be about the object that they have sent.
fn invalid_spec(error: Error) -> Status {
    match error.kind {
        ErrorKind::NotFound | ErrorKind::Precondition => Error { kind: ErrorKind::Invalid, ..error }.into(),
        _ => error.into(),
    }
}

/// Creates the load balancer or policy of a stored object, or gives it this spec.
pub(crate) fn put(draft: &mut Draft, actor: &Actor, stored: &KubeObject, spec: NetworkObjectSpec) -> Result<(), Error> {
    let (uid, project) = (stored.meta.uid, stored.meta.project.clone());
    let name = stored.name.parse().expect("the name was checked before the object was stored");
    let command = match network_object_of(draft.view(), stored) {
        Some(current) if current.spec == spec => return Ok(()),
        Some(current) => {
            let expect = Precondition { revision: Some(current.meta.revision) };
            NetworkCommand::Update { uid, project, name, spec, expect }
        }
        None => NetworkCommand::Create { uid, project, name, labels: [].into(), spec },
    };
    draft.push(actor, command)
}

fn follow_service(
    draft: &mut Draft,
    change: Change<'_>,
    stored: &KubeObject,
    old: &Value,
    new: &Value,
) -> Result<Vec<String>> {
    if !old.is_null() && old["spec"]["ipFamilies"] != new["spec"]["ipFamilies"] {
        return Err(Status::immutable("spec.ipFamilies"));
    }
    let Service { balancer, mut warnings } = put_balancer(draft, change.actor, stored, new)?;
    let inner = network_object_of(draft.view(), stored).and_then(|balancer| draft.view().inner_address(balancer));
    let mut named = new["spec"]["clusterIPs"].texts().chain([new["spec"]["clusterIP"].text()]);
    if named.any(|address| !address.is_empty() && address.parse().ok() != inner) {
        return Err(Status::invalid("spec.clusterIP", "Berth chooses it, and it never changes; leave it out"));
    }
    if inner.is_none() {
        warnings.push(format!("the Service waits for the network {}", balancer.network));
    }
    Ok(warnings)
}

/// Gives the load balancer of a Service all that it and its EndpointSlices ask for, except a new outside address. It is
/// not created while its network is missing.
pub(crate) fn put_balancer(draft: &mut Draft, actor: &Actor, stored: &KubeObject, object: &Value) -> Result<Service> {
    let slices = draft.view().kube.in_project(KubeKind::EndpointSlice, &stored.meta.project);
    let slices = slices.filter(|slice| slice.meta.labels.get(SERVICE_LABEL) == Some(&stored.name));
    // One guest cluster may have left a slice for a name that another has taken since.
    let slices = slices.filter(|slice| slice.meta.owners.is_empty() || slice.meta.owners == stored.meta.owners);
    let slices = slices.map(|slice| Ok(Body::open(draft.seal(), slice)?.object)).collect::<Result<Vec<_>>>()?;
    let service = service::service(object, &slices)?;
    let spec: LoadBalancerSpec =
        service.without_new_address(network_object_of(draft.view(), stored).map(AsRef::as_ref));
    admit::check_balancer(&spec)?;
    // The default network is created with its first user.
    let has_network = spec.network == Name::default_network()
        || draft.view().network_by_name(&stored.meta.project, &spec.network).is_some();
    if has_network || stored.progress.is_created {
        put(draft, actor, stored, NetworkObjectSpec::LoadBalancer(spec)).map_err(invalid_spec)?;
    }
    Ok(service)
}

/// The Service to which an EndpointSlice belongs. It need not exist.
pub(crate) fn service_key(slice: &KubeObject) -> Option<KubeKey> {
    let name = slice.meta.labels.get(SERVICE_LABEL).filter(|_| slice.kind == KubeKind::EndpointSlice)?;
    Some(KubeKey::new(KubeKind::Service, &slice.meta.project, name))
}

/// The leader updates the Service that a slice has left, as it does after a deletion.
fn follow_slice(
    draft: &mut Draft,
    change: Change<'_>,
    slice: &KubeObject,
    old: &Value,
    new: &Value,
) -> Result<Vec<String>> {
    let view = draft.view();
    if !old.is_null() && old["addressType"] != new["addressType"] {
        return Err(Status::immutable("addressType"));
    }
    service::check_slice(new)?;
    let Some(key) = service_key(slice) else {
        return Ok(vec![format!("it has no effect without the label {SERVICE_LABEL}")]);
    };
    let Some(stored) = view.kube.get(&key).filter(|stored| network_object_of(view, stored).is_some()).cloned() else {
        return Ok(Vec::new());
    };
    let object = Body::open(draft.seal(), &stored)?.object;
    Ok(put_balancer(draft, change.actor, &stored, &object)?.warnings)
}

fn create_network(draft: &mut Draft, actor: &Actor, stored: &KubeObject, object: &Value) -> Result<Vec<String>> {
    let (request, warnings) = attachment::network(&object["spec"])?;
    let request = CreateNetwork { project: stored.meta.project.to_string(), name: stored.name.clone(), ..request };
    let command = admit::create_network(draft.view(), &request, uid_bits(stored.meta.uid)).map_err(invalid_spec)?;
    draft.push(actor, command)?;
    Ok(warnings)
}
