//! `berth vm list`.

use std::collections::HashMap;

use berth_proto::v1;
use berth_view::{ListView, VmView};
use tonic::Response;

use super::super::labels::{note_no_match, selector_text};
use super::super::request::none_if_rejected;
use super::super::{Session, volume};
use super::service_client;
use crate::args::Output;
use crate::args::common::ListArgs;
use crate::client::RequestKind;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

/// VMs per request; their data is a few hundred kilobytes.
const PAGE_SIZE: u32 = 500;

pub(in crate::commands) async fn run(mut session: Session<'_>, list: ListArgs) -> Result<ExitStatus, Failure> {
    let ListArgs { all_projects, filter } = list;
    let selector = selector_text(&filter);
    let project = if all_projects { String::new() } else { session.global.project.clone() };
    let (mut vms, revision) = fetch(&mut session, project.clone(), selector.to_owned()).await?;
    // Only the export pays for a second list.
    if session.global.output == Output::Yaml
        && let Some(disks) = none_if_rejected(volume::read::fetch(&mut session, &project, true).await)?
    {
        add_boot_disks(&mut vms, &disks.items);
    }
    if vms.is_empty() && !selector.is_empty() {
        note_no_match(&mut session, selector);
    } else if vms.is_empty() && session.global.output == Output::Table {
        let place = if all_projects { "any project".into() } else { format!("project {project}") };
        session.printer.print_note(&format!("there are no VMs in {place}"));
    }
    let list = ListView::new("VirtualMachine", revision, vms);
    session.print(&list, |style| render::vm::list(&list.items, all_projects, style))?;
    Ok(ExitStatus::Ok)
}

/// The VMs of a project, or of all if its name is empty, and the revision of the state that they are from.
pub(in crate::commands) async fn fetch(
    session: &mut Session<'_>,
    project: String,
    selector: String,
) -> Result<(Vec<VmView>, u64), Failure> {
    let mut vms: Vec<VmView> = Vec::new();
    let mut page_token = String::new();
    loop {
        let request = v1::ListVmsRequest {
            consistency: session.consistency(),
            project: project.clone(),
            label_selector: selector.clone(),
            page_size: PAGE_SIZE,
            page_token,
        };
        let call = |channel, request| async move {
            let answer = service_client(channel).list_vms(request).await?.into_inner();
            let page: Vec<_> = answer.vms().map(|vm| vm.map(VmView::from)).collect::<Result<_, _>>()?;
            Ok(Response::new((page, answer)))
        };
        let (page, answer) = session.client.call(&RequestKind::Read, request, call).await?;
        vms.extend(page);
        page_token = answer.next_page_token;
        if page_token.is_empty() {
            return Ok((vms, answer.revision));
        }
    }
}

pub(in crate::commands) fn add_boot_disks(vms: &mut [VmView], disks: &[berth_view::VolumeView]) {
    let disks: HashMap<_, _> = disks.iter().map(|disk| (&disk.metadata.uid, disk)).collect();
    for vm in vms {
        if let Some(disk) = disks.get(&vm.metadata.uid) {
            vm.spec.add_boot_disk(disk);
        }
    }
}
