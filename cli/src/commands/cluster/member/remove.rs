//! `berth cluster member remove`.

use berth_proto::v1;
use serde::Serialize;

use super::super::super::Session;
use super::super::super::confirm::confirm;
use super::{fetch_status, find_member, membership_change_kind, service_client, update_config_endpoints};
use crate::args::cluster::Remove;
use crate::exit::ExitStatus;
use crate::failure::Failure;

#[derive(Serialize)]
struct RemovedMemberView {
    removed: String,
    id: u64,
}

pub(super) async fn run(mut session: Session<'_>, remove: Remove) -> Result<ExitStatus, Failure> {
    let Remove { name, yes, force } = remove;
    let status = fetch_status(&mut session, v1::Consistency::Linearizable).await?;
    let id = find_member(&status, &name)?.id;
    let what = format!(
        "{name} (ID {id}) will be removed from the cluster permanently; to return, it must be added again with an empty data directory"
    );
    confirm(&mut session, &what, yes).await?;
    let request = v1::RemoveMemberRequest { id, force };
    session
        .client
        .call(&membership_change_kind(), request, |channel, request| async move {
            service_client(channel).remove_member(request).await
        })
        .await?;
    let removed = RemovedMemberView { removed: name, id };
    session.print(&removed, |_| format!("removed member {}\n", removed.removed))?;
    update_config_endpoints(&mut session).await;
    Ok(ExitStatus::Ok)
}
