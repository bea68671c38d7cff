//! `berth snapshot`, and what `berth backup` shares with it. A backup is a snapshot in a backup pool.

pub(super) mod export;
pub(super) mod temporary;

use berth_proto::v1;
use berth_proto::v1::snapshot_service_client::SnapshotServiceClient;
use berth_view::{ListView, SnapshotView};

use super::confirm::{can_ask, confirm};
use super::request::{command_in, object_write, plain_write, send};
use super::vm::clone::{self, Source};
use super::{Session, job, machine_details, require_field};
use crate::args::Output;
use crate::args::common::{JobWaitArgs, ListArgs};
use crate::args::snapshot::{Create, Parts, Restore, SharedVerb, Verb};
use crate::client::{Channel, MAX_RESPONSE_BYTES, RequestKind};
use crate::commands::labels::retain_selected;
use crate::duration::to_millis;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;
use crate::render::snapshot::{consistency, noun, stored_size, title};

/// Number of snapshots per request.
const PAGE_SIZE: u32 = 500;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Snapshot,
    WithMemory,
    Backup,
    FullBackup,
}

pub(super) fn service_client(channel: Channel) -> SnapshotServiceClient<Channel> {
    SnapshotServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}

pub(super) async fn run(mut session: Session<'_>, verb: Verb) -> Result<ExitStatus, Failure> {
    match verb {
        Verb::Create { common, with_memory } => {
            machine_details::require_if(&mut session, with_memory, "--with-memory").await?;
            create(&mut session, common, if with_memory { Kind::WithMemory } else { Kind::Snapshot }).await?;
        }
        Verb::Restore { common, parts } => restore(&mut session, common, parts).await?,
        Verb::Schedule(verb) => Box::pin(super::backup::schedule::run_for_snapshots(session, verb)).await?,
        Verb::Shared(verb) => return Box::pin(run_shared(session, verb, false)).await,
    }
    Ok(ExitStatus::Ok)
}

pub(super) async fn run_shared(
    mut session: Session<'_>,
    verb: SharedVerb,
    is_backup: bool,
) -> Result<ExitStatus, Failure> {
    let project = session.global.project.clone();
    match verb {
        SharedVerb::List { args, vm } => list(&mut session, args, vm, is_backup).await?,
        SharedVerb::Show { name } => {
            let snapshot = get(&mut session, &name).await?;
            session.print(&snapshot, |style| render::snapshot::show(&snapshot, style))?;
        }
        SharedVerb::Clone { name, clone } => return Box::pin(clone::run(session, Source::Snapshot(name), clone)).await,
        SharedVerb::Export(args) => Box::pin(export::run(&mut session, args)).await?,
        SharedVerb::Delete { object, yes } => {
            if !yes && can_ask() {
                let snapshot = get(&mut session, &object.name).await?;
                confirm(&mut session, &format!("this deletes {}", title(&snapshot)), yes).await?;
            }
            let (write, kind) = object_write(&object, command_in(&project, &format!("{} list", noun(is_backup))));
            let request = v1::DeleteSnapshotRequest { write, project, name: object.name.clone() };
            send!(session, &kind, service_client, delete_snapshot, request)?;
            session.print_text(&format!("deleted {} {}\n", noun(is_backup), object.name))?;
        }
    }
    Ok(ExitStatus::Ok)
}

async fn get(session: &mut Session<'_>, name: &str) -> Result<SnapshotView, Failure> {
    let (consistency, project) = (session.consistency(), session.global.project.clone());
    let request = v1::GetSnapshotRequest { consistency, project, name: name.into() };
    let answer = send!(session, &RequestKind::Read, service_client, get_snapshot, request)?;
    require_field(answer.snapshot, "snapshot").map(SnapshotView::from)
}

pub(super) async fn restore(
    session: &mut Session<'_>,
    Restore { object, yes, waiting }: Restore,
    Parts { volumes, without_memory }: Parts,
) -> Result<(), Failure> {
    // An earlier controller would restore all disks.
    machine_details::require_if(session, !volumes.is_empty(), "--volume").await?;
    confirm_restore(session, &object.name, yes).await?;
    let project = session.global.project.clone();
    let (write, kind) = object_write(&object, command_in(&project, "job list"));
    let request = v1::RestoreSnapshotRequest { write, project, name: object.name, volumes, without_memory };
    let answer = send!(session, &kind, service_client, restore_snapshot, request)?;
    finish_job(session, answer, waiting).await
}

pub(super) async fn confirm_restore(session: &mut Session<'_>, name: &str, yes: bool) -> Result<(), Failure> {
    if !yes && can_ask() {
        let snapshot = get(session, name).await?;
        let (title, time) = (title(&snapshot), snapshot.metadata.created_at);
        let target = snapshot.status.renamed_to.map_or_default(|name| format!(", whose VM is now called {name}"));
        confirm(session, &format!("this restores {title}{target}; all data written since {time} is lost"), yes).await?;
    }
    Ok(())
}

pub(super) async fn finish_job(
    session: &mut Session<'_>,
    answer: v1::JobAnswer,
    waiting: JobWaitArgs,
) -> Result<(), Failure> {
    for warning in &answer.warnings {
        session.printer.print_warning(warning);
    }
    let job = job::wait::finish(session, job::from_answer(answer)?, waiting).await?;
    session.print(&job, |_| render::job::summary(&job))
}

pub(super) async fn create(session: &mut Session<'_>, args: Create, kind: Kind) -> Result<(), Failure> {
    let (full, with_memory) = (kind == Kind::FullBackup, kind == Kind::WithMemory);
    let is_backup = full || kind == Kind::Backup;
    let Create { name, vm, volume, pool, freeze, labels, request_id, waiting } = args;
    let project = session.global.project.clone();
    let (write, kind) =
        plain_write(request_id.as_deref(), command_in(&project, &format!("{} show {name}", noun(is_backup))));
    let request = v1::CreateSnapshotRequest {
        write,
        project,
        name: name.clone(),
        labels: labels.into_iter().collect(),
        vm: vm.unwrap_or_default(),
        volume: volume.unwrap_or_default(),
        pool: pool.unwrap_or_default(),
        backup: is_backup,
        with_memory,
        full,
        freeze_ms: freeze.map(to_millis),
    };
    let answer = send!(session, &kind, service_client, create_snapshot, request)?;
    session.print_warnings(&answer.warnings);
    let job = job::wait::finish(session, job::from_answer(answer)?, waiting).await?;
    let snapshot = get(session, &name).await?;
    session.print(&snapshot, |_| {
        if job.is_running() {
            return render::job::summary(&job);
        }
        let (title, stored, methods) = (title(&snapshot), stored_size(&snapshot), render::job::methods(&job));
        format!("created {title}: {stored} stored\n{methods}consistency: {}\n", consistency(&snapshot))
    })
}

async fn list(
    session: &mut Session<'_>,
    ListArgs { all_projects, filter }: ListArgs,
    vm: Option<String>,
    is_backup: bool,
) -> Result<(), Failure> {
    let project = if all_projects { String::new() } else { session.global.project.clone() };
    let (mut snapshots, mut page_token) = (Vec::new(), String::new());
    let revision = loop {
        let (consistency, project) = (session.consistency(), project.clone());
        let request = v1::ListSnapshotsRequest {
            consistency,
            project,
            page_size: PAGE_SIZE,
            page_token,
            vm: vm.clone().unwrap_or_default(),
            backup: Some(is_backup),
            ..Default::default()
        };
        let answer = send!(session, &RequestKind::Read, service_client, list_snapshots, request)?;
        // Controllers of earlier releases ignore these filters.
        let is_wanted =
            |snapshot: &v1::Snapshot| snapshot.backup == is_backup && vm.as_ref().is_none_or(|vm| *vm == snapshot.vm);
        snapshots.extend(answer.snapshots.into_iter().filter(is_wanted).map(SnapshotView::from));
        page_token = answer.next_page_token;
        if page_token.is_empty() {
            break answer.revision;
        }
    };
    if snapshots.is_empty() && session.global.output == Output::Table {
        let place = if all_projects { "any project".into() } else { format!("project {project}") };
        let (noun, of_vm) = (noun(is_backup), vm.map_or_default(|vm| format!(" of VM {vm}")));
        session
            .printer
            .print_note(&format!("there are no {noun}s{of_vm} in {place}; create one with 'berth {noun} create'"));
    }
    retain_selected(session, &filter, &mut snapshots, |object| &object.metadata)?;
    let list = ListView::new("Snapshot", revision, snapshots);
    session.print(&list, |style| render::snapshot::list(&list.items, all_projects, style))
}
