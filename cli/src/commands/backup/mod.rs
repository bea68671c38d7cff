//! `berth backup`.

mod files;
mod many;
mod offline;
pub(super) mod schedule;

use berth_proto::v1;
use berth_view::ListView;
use berth_view::snapshot::VmBackupsView;

use super::request::{command_in, object_write, send};
use super::snapshot::{self, Kind, service_client};
use super::{Session, machine_details, migration};
use crate::args::Global;
use crate::args::backup::{CreateBackup, NewObjects, RestoreBackup, Verb};
use crate::args::common::{JobWaitArgs, ObjectArgs};
use crate::args::snapshot::Parts;
use crate::client::{AttemptError, RequestKind};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::printer::Printer;
use crate::render;

pub(super) async fn run(global: Global, printer: &mut Printer, verb: Verb) -> Result<ExitStatus, Failure> {
    match verb {
        Verb::Shared(verb) => return Box::pin(snapshot::run_shared(Session::open(global, printer)?, verb, true)).await,
        Verb::Create(args) => Box::pin(create(Session::open(global, printer)?, args)).await?,
        Verb::Restore(args) => Box::pin(restore(Session::open(global, printer)?, args)).await?,
        Verb::RestoreVms(args) => Box::pin(many::restore(Session::open(global, printer)?, args)).await?,
        Verb::Files { name, path } => Box::pin(files::list(Session::open(global, printer)?, &name, &path)).await?,
        Verb::Download(args) => Box::pin(files::download(Session::open(global, printer)?, args)).await?,
        Verb::Verify { object, waiting } => Box::pin(verify(Session::open(global, printer)?, object, waiting)).await?,
        Verb::Status { all_projects, overdue } => {
            status(Session::open(global, printer)?, all_projects, overdue).await?;
        }
        Verb::Schedule(verb) => Box::pin(schedule::run(Session::open(global, printer)?, verb, true)).await?,
        Verb::Inspect(store) => offline::inspect(global.output, printer, &store).await?,
        Verb::Extract(args) => offline::extract(global.output, printer, args).await?,
    }
    Ok(ExitStatus::Ok)
}

async fn create(mut session: Session<'_>, CreateBackup { common, full }: CreateBackup) -> Result<(), Failure> {
    if full {
        migration::require_support(&mut session).await?;
    }
    snapshot::create(&mut session, common, if full { Kind::FullBackup } else { Kind::Backup }).await
}

async fn restore(
    mut session: Session<'_>,
    RestoreBackup { common, volume, new }: RestoreBackup,
) -> Result<(), Failure> {
    if new == NewObjects::default() {
        // Controllers of release 0.2 know only this request.
        if volume.is_none() {
            return snapshot::restore(&mut session, common, Parts::default()).await;
        }
        snapshot::confirm_restore(&mut session, &common.object.name, common.yes).await?;
    }
    let NewObjects { new_name, to_project, networks, class, keep_volumes, halted, instant } = new;
    machine_details::require_if(&mut session, instant, "--instant").await?;
    let project = session.global.project.clone();
    // The job belongs to the project of the new objects.
    session.global.project = to_project.clone().unwrap_or_else(|| project.clone());
    let (write, kind) = object_write(&common.object, command_in(&session.global.project, "job list"));
    let request = v1::RestoreBackupRequest {
        write,
        project,
        name: common.object.name,
        volume: volume.unwrap_or_default(),
        new_name: new_name.unwrap_or_default(),
        new_project: to_project.unwrap_or_default(),
        networks: networks.into_iter().collect(),
        storage_class: class.unwrap_or_default(),
        keep_volumes,
        halted,
        instant,
    };
    let answer = send!(session, &kind, service_client, restore_backup, request)?;
    snapshot::finish_job(&mut session, answer, common.waiting).await?;
    if instant {
        let list = command_in(&session.global.project, "job list");
        session
            .printer
            .print_note(&format!("the VM needs its backup until its disks are filled; '{list}' shows that job"));
    }
    Ok(())
}

async fn verify(mut session: Session<'_>, object: ObjectArgs, waiting: JobWaitArgs) -> Result<(), Failure> {
    let project = session.global.project.clone();
    let (write, kind) = object_write(&object, command_in(&project, "job list"));
    let request = v1::VerifyBackupRequest { write, project, name: object.name };
    let answer = send!(session, &kind, service_client, verify_backup, request)?;
    snapshot::finish_job(&mut session, answer, waiting).await
}

async fn status(mut session: Session<'_>, all_projects: bool, only_overdue: bool) -> Result<(), Failure> {
    let project = if all_projects { String::new() } else { session.global.project.clone() };
    let (mut vms, mut page_token) = (Vec::new(), String::new());
    let revision = loop {
        let (consistency, project) = (session.consistency(), project.clone());
        let request =
            v1::ListSnapshotsRequest { consistency, project, page_token, overdue: only_overdue, ..Default::default() };
        let answer = send!(session, &RequestKind::Read, service_client, list_vm_backups, request)?;
        vms.extend(
            answer.vms.into_iter().filter(|vm| !only_overdue || !vm.overdue.is_empty()).map(VmBackupsView::from),
        );
        page_token = answer.next_page_token;
        if page_token.is_empty() {
            break answer.revision;
        }
    };
    let list = ListView::new("VmBackups", revision, vms);
    session.print(&list, |style| render::backup::status(&list.items, all_projects, style))
}

/// The next message of a stream that is not opened again.
async fn next_message<T>(session: &mut Session<'_>, stream: &mut tonic::Streaming<T>) -> Result<Option<T>, Failure> {
    match stream.message().await {
        Ok(message) => Ok(message),
        Err(status) => {
            session.client.prepare_retry(&AttemptError::from_status(&status)).await?;
            Err(Failure::failed(format!("the answer has broken off: {}", status.message())).hint("repeat the command"))
        }
    }
}
