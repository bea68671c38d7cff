//! Calls a host back on an operator's request.

use berth_control::{Consistency, admit};
use berth_model::access::Right;
use berth_proto::v1;
use tonic::{Request, Status};

use crate::grpc::{ServiceContext, caller, error, host};
use crate::host_control::{self, Failure};

pub(super) async fn run(
    context: &ServiceContext,
    request: Request<v1::RecallHostRequest>,
) -> Result<v1::RecallHostAnswer, Status> {
    let control = &context.cluster_handle;
    let reader = control.reader(caller::actor(&request)?, Consistency::Linearizable).await.map_err(error::status)?;
    // A restored cluster takes the host from its original by this.
    let view = reader.authorise_cluster_wide(Right::HostConfirmDead).map_err(error::status)?;
    let v1::RecallHostRequest { host, join_token } = request.into_inner();
    let host = admit::find_host(view, &host::target(None, host)).map_err(error::status)?;
    tracing::info!(host = %host.meta.name, actor = %reader.actor(), "recalling a host");
    let failure = match control.invitation(true) {
        Some(invitation) => host_control::invite(&context.hosts.peers, host, invitation, join_token).await.err(),
        None => Some(Failure::Other("the controllers have no leader at the moment".into())),
    };
    Ok(v1::RecallHostAnswer {
        needs_token: matches!(failure, Some(Failure::Expired)),
        problem: failure.map_or_default(|failure| failure.to_string()),
    })
}
