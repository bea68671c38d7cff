//! Gives a Service its load balancer, its outside address, and the endpoints of its EndpointSlices.
//!
//! The write of a slice has usually done the last. But a transaction cannot expect that no other slice or Service
//! appears meanwhile, so the leader looks again after each change.

use berth_control::{Draft, ErrorKind};
use berth_model::Actor;
use berth_model::kube::{KubeObject, KubeProgress};
use berth_model::network::NetworkObjectSpec;
use serde_json::Value;

use super::{Blocked, Step};
use crate::source::network_object_of;
use crate::store::network::{put, put_balancer};

/// Its only pending field, until a host has announced the outside address for the first time.
const ADDRESS: &str = "address";

pub(super) fn update(draft: &mut Draft, stored: &KubeObject, object: &Value, progress: &mut KubeProgress) -> Step {
    // The writers of the Service and of its slices had the rights to change a load balancer.
    let actor = if progress.is_created { Actor::leader() } else { stored.author.clone() };
    let service = put_balancer(draft, &actor, stored, object)?;
    if network_object_of(draft.view(), stored).is_none() {
        return Err(Blocked::Waiting("NoNetwork", format!("it waits for the network {}", service.balancer.network)));
    }
    progress.is_created = true;
    if service.lacks_address(network_object_of(draft.view(), stored).map(AsRef::as_ref)) {
        progress.pending_fields.insert(ADDRESS.into());
        let spec = NetworkObjectSpec::LoadBalancer(service.balancer);
        return put(draft, &stored.author, stored, spec).map_err(|error| match error.kind {
            ErrorKind::Precondition => Blocked::Waiting("NoAddress", error.message),
            _ => error.into(),
        });
    }
    if network_object_of(draft.view(), stored).is_some_and(|balancer| balancer.pool().is_none() || balancer.is_ready())
    {
        progress.pending_fields.clear();
    }
    Ok(())
}
