//! `berth vm adopt`.

use berth_proto::v1;
use berth_proto::v1::host_service_client::HostServiceClient;
use berth_view::VmView;

use super::super::{Session, WriteOptions, host, require_field};
use super::{print_changed, service_client};
use crate::client::RequestKind;
use crate::exit::ExitStatus;
use crate::failure::Failure;

/// Finds the host that lists the orphan, and adopts it as a VM.
pub(in crate::commands) async fn run(
    mut session: Session<'_>,
    uid: String,
    host: Option<String>,
    request_id: Option<String>,
) -> Result<ExitStatus, Failure> {
    let host = match host {
        Some(host) => host,
        None => find_orphan_host(&mut session, &uid).await?,
    };
    let write_options = WriteOptions::new(request_id.as_deref(), None, None, format!("berth history vm {uid}"));
    let request = v1::AdoptOrphanRequest { write: Some(write_options.write.clone()), host, vm: uid };
    let answer = session
        .client
        .call(&write_options.request_kind, request, |channel, request| async move {
            HostServiceClient::new(channel).adopt_orphan(request).await
        })
        .await?;
    let request = v1::GetVmRequest { consistency: session.consistency(), project: answer.project, name: answer.name };
    let answer =
        session
            .client
            .call(&RequestKind::Read, request, |channel, request| async move {
                service_client(channel).get_vm(request).await
            })
            .await?;
    let vm = VmView::from(require_field(answer.vm, "VM")?);
    print_changed(&mut session, &vm)?;
    if vm.metadata.labels.is_empty() {
        session.printer.print_note(
        "hosts do not store labels, delete protection or placement rules; set missing ones again with 'berth apply -f'",
    );
    }
    Ok(ExitStatus::Ok)
}

async fn find_orphan_host(session: &mut Session<'_>, uid: &str) -> Result<String, Failure> {
    let (found, _) = host::orphans::list_all_orphans(session).await?;
    let mut listing: Vec<_> = found.into_iter().filter(|orphan| orphan.vm == uid).map(|orphan| orphan.host).collect();
    match (listing.pop(), listing.is_empty()) {
        (Some(host), true) => Ok(host),
        (Some(_), false) => Err(Failure::usage(format!("several hosts list the orphan {uid}")).hint(
            "all may be running: choose one with --host; 'berth host remove-orphan' deletes another with its disk",
        )),
        (None, _) => Err(Failure::failed(format!("no host has an orphan {uid}"))
            .code("BE-5034")
            .hint("'berth host orphans' lists all orphans")),
    }
}
