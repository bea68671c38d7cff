//! `berth host events`.

use berth_proto::v1;
use berth_view::event::EventsView;

use crate::client::RequestKind;
use crate::commands::request::send;
use crate::commands::{Session, history};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

pub(in crate::commands) async fn run(
    mut session: Session<'_>,
    name: String,
    limit: u32,
) -> Result<ExitStatus, Failure> {
    let request = v1::ListHostEventsRequest { consistency: session.consistency(), name, limit };
    let events =
        EventsView::from(send!(session, &RequestKind::Read, history::service_client, list_host_events, request)?);
    session.print(&events, |style| render::event::list(&events, style))?;
    Ok(ExitStatus::Ok)
}
