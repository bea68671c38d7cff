//! `berth volume resize`, `limit`, `move`, `protect`, `unprotect` and `delete`.

use berth_proto::v1;
use berth_view::VolumeView;

use super::super::request::send;
use super::super::{Session, WriteOptions, job, require_field};
use super::{service_client, write_options};
use crate::args::Output;
use crate::args::common::JobWaitArgs;
use crate::args::volume::VolumeWriteArgs;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

/// Changes the size or the limits of a volume, or whether backups have it.
pub(super) async fn update(
    mut session: Session<'_>,
    name: String,
    changes: v1::UpdateVolumeRequest,
    write_args: VolumeWriteArgs,
) -> Result<ExitStatus, Failure> {
    let project = session.global.project.clone();
    let WriteOptions { write, request_kind } = write_options(write_args, &project, &name);
    // The controller's hint is about an option of `berth vm update`.
    let hint = name
        .strip_prefix("vm/")
        .map(|vm| format!("stop the VM first, or use 'berth vm update {vm} --disk-size SIZE --restart'"));
    let request = v1::UpdateVolumeRequest { write: Some(write), project, name, ..changes };
    let answer =
        session
            .client
            .call(&request_kind, request, |channel, request| async move {
                service_client(channel).update_volume(request).await
            })
            .await
            .map_err(|failure| match hint {
                Some(hint) if failure.code_text() == Some("BE-2015") => failure.hint(hint),
                _ => failure,
            })?;
    let volume = VolumeView::from(require_field(answer.volume, "volume")?);
    session.print(&volume, |_| {
        let (name, size) = (volume.name(), volume.spec.size);
        match changes.exclude_from_backups {
            Some(true) => format!("from now on, backups of its VM leave out volume {name}\n"),
            Some(false) => format!("from now on, backups of its VM have volume {name}\n"),
            None => format!("updated volume {name}: size {size}, {}\n", render::volume::limits(&volume.spec)),
        }
    })?;
    Ok(ExitStatus::Ok)
}

pub(super) async fn relocate(
    mut session: Session<'_>,
    name: String,
    class: Option<String>,
    host: Option<String>,
    write_args: VolumeWriteArgs,
    waiting: JobWaitArgs,
) -> Result<ExitStatus, Failure> {
    let project = session.global.project.clone();
    let WriteOptions { write, request_kind } = write_options(write_args, &project, &name);
    let (storage_class, host) = (class.unwrap_or_default(), host.unwrap_or_default());
    let request = v1::MoveVolumeRequest { write: Some(write), project, name, storage_class, host };
    let job = job::from_answer(send!(session, &request_kind, service_client, move_volume, request)?)?;
    let job = job::wait::finish(&mut session, job, waiting).await?;
    session.print(&job, |_| render::job::summary(&job))?;
    Ok(ExitStatus::Ok)
}

pub(super) async fn protect(
    mut session: Session<'_>,
    name: String,
    delete_protected: bool,
    write_args: VolumeWriteArgs,
) -> Result<ExitStatus, Failure> {
    let project = session.global.project.clone();
    let WriteOptions { write, request_kind } = write_options(write_args, &project, &name);
    let request = v1::ProtectVolumeRequest { write: Some(write), project, name, delete_protected };
    let answer = send!(session, &request_kind, service_client, protect_volume, request)?;
    let volume = VolumeView::from(require_field(answer.volume, "volume")?);
    session.print(&volume, |_| {
        format!("from now on, volume {} is {}\n", volume.name(), render::volume::protection(&volume))
    })?;
    Ok(ExitStatus::Ok)
}

pub(super) async fn delete(
    mut session: Session<'_>,
    name: String,
    write_args: VolumeWriteArgs,
) -> Result<ExitStatus, Failure> {
    let project = session.global.project.clone();
    let WriteOptions { write, request_kind } = write_options(write_args, &project, &name);
    let request = v1::DeleteVolumeRequest { write: Some(write), project, name: name.clone() };
    session
        .client
        .call(
            &request_kind,
            request,
            |channel, request| async move { service_client(channel).delete_volume(request).await },
        )
        .await?;
    if session.global.output == Output::Table {
        session.printer.print_data(&format!(
            "deleted volume {name}; if its host is offline, the data is deleted when the host returns\n"
        ))?;
    }
    Ok(ExitStatus::Ok)
}
