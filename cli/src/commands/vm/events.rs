//! `berth vm events`.

use berth_proto::v1;
use berth_view::event::EventsView;

use super::super::{Session, history};
use crate::client::RequestKind;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

pub(in crate::commands) async fn request_events(
    session: &mut Session<'_>,
    name: String,
    limit: u32,
) -> Result<EventsView, Failure> {
    let (consistency, project) = (session.consistency(), session.global.project.clone());
    let request = v1::ListVmEventsRequest { consistency, project, name, limit };
    let answer = session
        .client
        .call(&RequestKind::Read, request, |channel, request| async move {
            history::service_client(channel).list_vm_events(request).await
        })
        .await?;
    Ok(EventsView::from(answer))
}

pub(in crate::commands) async fn run(
    mut session: Session<'_>,
    name: String,
    limit: u32,
) -> Result<ExitStatus, Failure> {
    let events = request_events(&mut session, name, limit).await?;
    session.print(&events, |style| render::event::list(&events, style))?;
    Ok(ExitStatus::Ok)
}
