//! `berth host orphans` and `berth host remove-orphan`.

use berth_proto::v1;
use berth_view::ListView;
use berth_view::host::OrphanOnHost;
use serde::Serialize;

use super::super::{Session, WriteOptions};
use super::service_client;
use crate::client::RequestKind;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

/// Returns the orphans of all hosts, and the revision of the answer.
pub(in crate::commands) async fn list_all_orphans(
    session: &mut Session<'_>,
) -> Result<(Vec<OrphanOnHost>, u64), Failure> {
    let mut found = Vec::new();
    let mut page_token = String::new();
    loop {
        let request = v1::ListHostsRequest { consistency: session.consistency(), page_size: 0, page_token };
        let answer = session
            .client
            .call(&RequestKind::Read, request, |channel, request| async move {
                service_client(channel).list_hosts(request).await
            })
            .await?;
        for host in answer.hosts {
            let name = host.meta.map_or_default(|meta| meta.name);
            for orphan in host.orphans {
                let placement = host.holdings.iter().find(|placement| placement.vm == orphan.vm);
                found.push(OrphanOnHost {
                    host: name.clone(),
                    vm: orphan.vm,
                    called: orphan.called,
                    running: orphan.running,
                    adoptable: placement.is_some(),
                    cpus: placement.map_or_default(|placement| placement.cpus),
                    memory_bytes: placement.map_or_default(|placement| placement.memory_bytes),
                });
            }
        }
        page_token = answer.next_page_token;
        if page_token.is_empty() {
            return Ok((found, answer.revision));
        }
    }
}

pub(in crate::commands) async fn run(mut session: Session<'_>) -> Result<ExitStatus, Failure> {
    let (found, revision) = list_all_orphans(&mut session).await?;
    if found.is_empty() {
        session.printer.print_note("there are no orphans");
    }
    let list = ListView::new("Orphan", revision, found);
    session.print(&list, |style| render::host::orphans(&list.items, style))?;
    Ok(ExitStatus::Ok)
}

pub(in crate::commands) async fn remove(
    mut session: Session<'_>,
    host: String,
    uid: String,
    yes: bool,
    request_id: Option<String>,
) -> Result<ExitStatus, Failure> {
    if !yes {
        return Err(Failure::usage(format!("this would stop the orphan {uid} on {host} and delete its disk"))
            .hint("add --yes to confirm, or keep the orphan with 'berth vm adopt'"));
    }
    let write_options = WriteOptions::new(request_id.as_deref(), None, None, "berth host orphans".into());
    let request = v1::RemoveOrphanRequest { write: Some(write_options.write.clone()), host, vm: uid };
    let answer = session
        .client
        .call(&write_options.request_kind, request, |channel, request| async move {
            service_client(channel).remove_orphan(request).await
        })
        .await?;
    session.print(
        &RemovedOrphanView { vm: answer.vm.clone(), name: answer.name.clone(), revision: answer.revision },
        |_| {
            format!(
                "removing the orphan {}; it is listed as VM {} until its host reports it gone\n",
                answer.vm, answer.name
            )
        },
    )?;
    Ok(ExitStatus::Ok)
}

#[derive(Serialize)]
struct RemovedOrphanView {
    vm: String,
    name: String,
    revision: u64,
}
