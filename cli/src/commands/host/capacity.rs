//! `berth host capacity`.

use berth_proto::v1;
use berth_view::ListView;
use berth_view::capacity::HostCapacityView;

use super::super::capacity::service_client;
use super::super::{Session, require_field};
use crate::args::Output;
use crate::client::RequestKind;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

pub(in crate::commands) async fn run(mut session: Session<'_>, name: Option<String>) -> Result<ExitStatus, Failure> {
    let one = name.is_some();
    let request = v1::GetHostCapacityRequest { consistency: session.consistency(), name: name.unwrap_or_default() };
    let answer = session
        .client
        .call(&RequestKind::Read, request, |channel, request| async move {
            service_client(channel).get_host_capacity(request).await
        })
        .await?;
    let mut capacities: Vec<_> = answer.hosts.into_iter().map(HostCapacityView::from).collect();
    if one {
        let capacity = require_field(capacities.pop(), "host")?;
        session.print(&capacity, |_| render::capacity::host(&capacity))?;
        return Ok(ExitStatus::Ok);
    }
    if capacities.is_empty() && session.global.output == Output::Table {
        session.printer.print_note("no hosts have joined the cluster yet");
    }
    let list = ListView::new("HostRoom", answer.revision, capacities);
    session.print(&list, |style| render::capacity::hosts(&list.items, style))?;
    Ok(ExitStatus::Ok)
}
