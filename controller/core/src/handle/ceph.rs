//! Changes to Ceph.

use berth_model::access::Right;
use berth_state::{Body, Command};

use super::{Answer, Caller, Control, RequiredRight};
use crate::admit::{self, CephRequest, Target};
use crate::error::Error;

impl Control {
    /// Of `target`, only the preconditions count.
    pub async fn change_ceph(&self, caller: &Caller, target: &Target, request: &CephRequest) -> Result<Answer, Error> {
        self.propose_change(caller, RequiredRight::ClusterWide(Right::ClusterUpdate), |view| {
            let bodies = admit::change_ceph(view, target, request, &|| self.environment.random(), &*self.seal)?;
            let to_step = |body| Command { actor: caller.actor.clone(), request: None, body };
            Ok(match <[Body; 1]>::try_from(bodies) {
                Ok([body]) => body,
                Err(bodies) => Body::Transaction { steps: bodies.into_iter().map(to_step).collect() },
            })
        })
        .await
    }
}
