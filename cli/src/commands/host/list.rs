//! `berth host list`.

use berth_proto::v1;
use berth_view::{HostView, ListView};

use super::super::Session;
use super::{drain, service_client};
use crate::args::Output;
use crate::args::common::SelectorArgs;
use crate::client::RequestKind;
use crate::commands::labels::retain_selected;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

/// Hosts per request. Each may have hundreds of threads.
const PAGE_SIZE: u32 = 100;

pub(in crate::commands) async fn run(mut session: Session<'_>, filter: SelectorArgs) -> Result<ExitStatus, Failure> {
    let (mut hosts, revision) = fetch(&mut session).await?;
    if hosts.is_empty() && session.global.output == Output::Table {
        session.printer.print_note("no hosts have joined the cluster yet");
    }
    retain_selected(&mut session, &filter, &mut hosts, |object| &object.metadata)?;
    for drain in drain::fetch_all(&mut session).await? {
        if let Some(host) = hosts.iter_mut().find(|host| host.metadata.name == drain.metadata.name) {
            host.status.drain = Some(drain);
        }
    }
    let list = ListView::new("Host", revision, hosts);
    session.print(&list, |style| render::host::list(&list.items, style))?;
    Ok(ExitStatus::Ok)
}

/// All hosts, and the revision of the state that they are from.
pub(in crate::commands) async fn fetch(session: &mut Session<'_>) -> Result<(Vec<HostView>, u64), Failure> {
    let mut hosts: Vec<HostView> = Vec::new();
    let mut page_token = String::new();
    let revision = loop {
        let request = v1::ListHostsRequest { consistency: session.consistency(), page_size: PAGE_SIZE, page_token };
        let answer = session
            .client
            .call(&RequestKind::Read, request, |channel, request| async move {
                service_client(channel).list_hosts(request).await
            })
            .await?;
        hosts.extend(answer.hosts.into_iter().map(HostView::from));
        page_token = answer.next_page_token;
        if page_token.is_empty() {
            break answer.revision;
        }
    };
    Ok((hosts, revision))
}
