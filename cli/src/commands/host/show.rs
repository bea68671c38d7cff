//! `berth host show`.

use berth_proto::v1;
use berth_view::HostView;

use super::super::{Session, require_field};
use super::{drain, service_client};
use crate::client::RequestKind;
use crate::commands::request::none_if_rejected;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

pub(in crate::commands) async fn run(mut session: Session<'_>, name: String) -> Result<ExitStatus, Failure> {
    let request = v1::GetHostRequest { consistency: session.consistency(), name };
    let answer =
        session
            .client
            .call(&RequestKind::Read, request, |channel, request| async move {
                service_client(channel).get_host(request).await
            })
            .await?;
    let mut host = HostView::from(require_field(answer.host, "host")?);
    host.status.drain = none_if_rejected(drain::get(&mut session, &host.metadata.name).await)?.flatten();
    session.print(&host, |style| render::host::show(&host, style))?;
    Ok(ExitStatus::Ok)
}
