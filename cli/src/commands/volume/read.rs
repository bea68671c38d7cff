//! `berth volume list` and `berth volume show`.

use berth_proto::v1;
use berth_view::{ListView, VolumeView};

use super::super::request::{none_if_rejected, send};
use super::super::{Session, require_field};
use super::service_client;
use crate::args::Output;
use crate::args::common::ListArgs;
use crate::client::RequestKind;
use crate::commands::labels::retain_selected;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

/// Number of volumes that one request lists.
const PAGE_SIZE: u32 = 500;

pub(super) async fn list(
    mut session: Session<'_>,
    ListArgs { all_projects, filter }: ListArgs,
    boot_disks: bool,
) -> Result<ExitStatus, Failure> {
    let project = if all_projects { String::new() } else { session.global.project.clone() };
    let mut list = fetch(&mut session, &project, boot_disks).await?;
    if list.items.is_empty() && session.global.output == Output::Table {
        let place = if all_projects { "any project".into() } else { format!("project {project}") };
        session.printer.print_note(&if boot_disks {
            format!("there are no boot disks in {place}")
        } else {
            format!("there are no volumes in {place}; create one with 'berth volume create', or list --boot-disks")
        });
    }
    retain_selected(&mut session, &filter, &mut list.items, |object| &object.metadata)?;
    session.print(&list, |style| render::volume::list(&list.items, all_projects, style))?;
    Ok(ExitStatus::Ok)
}

/// The volumes or the boot disks of a project, or of all if its name is empty.
pub(in crate::commands) async fn fetch(
    session: &mut Session<'_>,
    project: &str,
    boot_disks: bool,
) -> Result<ListView<VolumeView>, Failure> {
    let (mut volumes, mut page_token) = (Vec::new(), String::new());
    loop {
        let (consistency, project) = (session.consistency(), project.to_owned());
        let request = v1::ListVolumesRequest {
            consistency,
            project,
            page_size: PAGE_SIZE,
            page_token,
            boot_disks,
            text: String::new(),
        };
        let answer = send!(session, &RequestKind::Read, service_client, list_volumes, request)?;
        // Controllers of release 0.1 ignore `boot_disks`.
        volumes
            .extend(answer.volumes.into_iter().filter(|volume| volume.boot_disk || !boot_disks).map(VolumeView::from));
        page_token = answer.next_page_token;
        if page_token.is_empty() {
            return Ok(ListView::new("Volume", answer.revision, volumes));
        }
    }
}

pub(super) async fn show(mut session: Session<'_>, name: String) -> Result<ExitStatus, Failure> {
    let volume = get(&mut session, name).await?;
    session.print(&volume, |style| render::volume::show(&volume, style))?;
    Ok(ExitStatus::Ok)
}

pub(in crate::commands) async fn get(session: &mut Session<'_>, name: String) -> Result<VolumeView, Failure> {
    let request =
        v1::GetVolumeRequest { consistency: session.consistency(), project: session.global.project.clone(), name };
    let answer = send!(session, &RequestKind::Read, service_client, get_volume, request)?;
    require_field(answer.volume, "volume").map(VolumeView::from)
}

/// The boot disk of a VM, if the controller shows it to this user.
pub(in crate::commands) async fn find_boot_disk(
    session: &mut Session<'_>,
    vm: &str,
) -> Result<Option<VolumeView>, Failure> {
    none_if_rejected(get(session, format!("vm/{vm}")).await)
}
