//! `berth instancetype list`.

use berth_proto::v1;
use berth_view::{InstanceTypeView, ListView};

use super::super::Session;
use super::service_client;
use crate::client::RequestKind;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

pub(in crate::commands) async fn run(mut session: Session<'_>) -> Result<ExitStatus, Failure> {
    let request = v1::ListInstanceTypesRequest { consistency: session.consistency() };
    let answer = session
        .client
        .call(&RequestKind::Read, request, |channel, request| async move {
            service_client(channel).list_instance_types(request).await
        })
        .await?;
    let types = answer.instance_types.into_iter().map(InstanceTypeView::from).collect();
    let list = ListView::new("InstanceType", answer.revision, types);
    session.print(&list, |style| render::instancetype::list(&list.items, style))?;
    Ok(ExitStatus::Ok)
}
