//! `berth cluster transfer-leader`.

use berth_proto::v1;
use berth_proto::v1::cluster_service_client::ClusterServiceClient;
use serde::Serialize;

use super::super::Session;
use super::{fetch_status, find_member, membership_change_kind};
use crate::exit::ExitStatus;
use crate::failure::Failure;

#[derive(Serialize)]
struct LeaderTransferView {
    leader: String,
}

pub(super) async fn run(mut session: Session<'_>, name: Option<String>) -> Result<ExitStatus, Failure> {
    let to = match name {
        Some(name) => {
            let status = fetch_status(&mut session, v1::Consistency::Linearizable).await?;
            find_member(&status, &name)?.id
        }
        None => 0,
    };
    let request = v1::TransferLeadershipRequest { to };
    let answer = session
        .client
        .call(&membership_change_kind(), request, |channel, request| async move {
            ClusterServiceClient::new(channel).transfer_leadership(request).await
        })
        .await?;
    let answer = LeaderTransferView { leader: answer.leader };
    session.print(&answer, |_| format!("{} is now the leader\n", answer.leader))?;
    Ok(ExitStatus::Ok)
}
