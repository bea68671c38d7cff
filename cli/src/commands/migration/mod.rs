//! `berth migration`, `berth vm migrate` and `berth proposals --execute`.

pub(super) mod policy;
pub(super) mod rebalance;
pub(super) mod settings;
pub(super) mod start;
mod wait;

use berth_model::Uid;
use berth_proto::v1;
use berth_proto::v1::migration_service_client::MigrationServiceClient;
use berth_view::spec::ProtectionWord;
use berth_view::{ListView, MigrationView, VmView};

use super::request::{command_in, none_if_not_found, none_if_rejected, plain_write, send};
use super::{Session, require_field};
use crate::args::Output;
use crate::args::common::FollowArgs;
use crate::args::migration::Verb;
use crate::client::{Channel, MAX_RESPONSE_BYTES, RequestKind};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

/// Number of migrations per request.
const PAGE_SIZE: u32 = 500;

pub(super) fn service_client(channel: Channel) -> MigrationServiceClient<Channel> {
    MigrationServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}

pub(super) async fn run(mut session: Session<'_>, verb: Verb) -> Result<ExitStatus, Failure> {
    match verb {
        Verb::List { all_projects, vm } => list(&mut session, all_projects, vm.unwrap_or_default()).await?,
        Verb::Show { name } => {
            let migration = find(&mut session, &name).await?;
            session.print(&migration, |style| render::migration::show(&migration, style))?;
        }
        Verb::Cancel { name, request_id, waiting } => cancel(&mut session, &name, request_id, waiting).await?,
        Verb::Settings(args) => settings::run(&mut session, args).await?,
        Verb::Policy(verb) => Box::pin(policy::run(&mut session, verb)).await?,
    }
    Ok(ExitStatus::Ok)
}

/// Whether a request has fields that controllers of release 0.2 would ignore.
pub(super) fn needs_support(request: &v1::CreateVmRequest) -> bool {
    request
        .spec
        .as_ref()
        .is_some_and(|spec| spec.machine.is_some() || spec.mobility.is_some() || has_hardware_options(spec))
}

pub(super) fn has_hardware_options(spec: &v1::VmSpec) -> bool {
    spec.guest.as_ref().is_some_and(|guest| guest.hardware.is_some())
        || spec.disks.iter().any(|disk| !disk.serial.is_empty())
        || spec.nics.iter().flat_map(|nics| &nics.nics).any(|nic| !nic.prefixes.is_empty())
}

/// Whether an update names such fields.
pub(super) fn update_needs_support(fields: &[String]) -> bool {
    fields.iter().any(|field| ["machine.", "mobility.", "guest."].iter().any(|prefix| field.starts_with(prefix)))
}

/// Fails if the controller is too old to know these fields.
pub(super) async fn require_support(session: &mut Session<'_>) -> Result<(), Failure> {
    match settings::get(session).await {
        Err(failure) if failure.code_text() == Some("BE-5062") => Err(failure
            .note("it knows no internal load balancers, HTTPS checks, CPU models, machine types, hardware options, routed prefixes, eviction strategies, settings of migrations, failover or backups")),
        Err(failure) if failure.status() != ExitStatus::Denied => Err(failure),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// A protection as a field of a request. Fails if the controller would ignore it.
pub(super) async fn protection_request(
    session: &mut Session<'_>,
    protection: Option<ProtectionWord>,
) -> Result<i32, Failure> {
    if protection.is_some() {
        require_support(session).await?;
    }
    Ok(ProtectionWord::to_wire(protection))
}

/// The last migration of a VM; none also if the controller is too old, or the user may not read it.
pub(super) async fn last_of(session: &mut Session<'_>, vm: &VmView) -> Result<Option<MigrationView>, Failure> {
    let found = none_if_rejected(fetch(session, &vm.metadata.project, &vm.metadata.name).await)?;
    let migrations = found.map_or_default(|list| list.items);
    // A deleted VM may have had the same name.
    Ok(migrations.into_iter().rfind(|migration| migration.spec.vm_uid == vm.metadata.uid))
}

fn from_answer(answer: v1::MigrationAnswer) -> Result<MigrationView, Failure> {
    require_field(answer.migration, "migration").map(MigrationView::from)
}

/// The migration with this UID, or else the last one of the VM with this name.
async fn find(session: &mut Session<'_>, name: &str) -> Result<MigrationView, Failure> {
    let project = session.global.project.clone();
    if name.is_empty() {
        return Err(Failure::usage("the name is empty").hint("name a migration by its UID, or a VM"));
    }
    if name.parse::<Uid>().is_ok() {
        let (consistency, project, name) = (session.consistency(), project.clone(), name.to_owned());
        let request = v1::GetMigrationRequest { consistency, project, name, wait_ms: 0 };
        if let Some(answer) =
            none_if_not_found(send!(session, &RequestKind::Read, service_client, get_migration, request))?
        {
            return from_answer(answer);
        }
    }
    fetch(session, &project, name).await?.items.pop().ok_or_else(|| {
        Failure::failed(format!(
            "project {project} has no migration with the UID {name:?}, and none of a VM of this name"
        ))
        .code("BE-2002")
        .hint("see 'berth migration list -A'")
    })
}

/// Oldest first. An empty `project` or `vm` means all.
async fn fetch(session: &mut Session<'_>, project: &str, vm: &str) -> Result<ListView<MigrationView>, Failure> {
    let (mut migrations, mut page_token) = (Vec::new(), String::new());
    let revision = loop {
        let (consistency, project, vm) = (session.consistency(), project.to_owned(), vm.to_owned());
        let request = v1::ListMigrationsRequest { consistency, project, page_size: PAGE_SIZE, page_token, vm };
        let answer = send!(session, &RequestKind::Read, service_client, list_migrations, request)?;
        migrations.extend(answer.migrations.into_iter().map(MigrationView::from));
        page_token = answer.next_page_token;
        if page_token.is_empty() {
            break answer.revision;
        }
    };
    migrations.sort_by_key(|migration| (migration.metadata.created_at, migration.metadata.revision));
    Ok(ListView::new("Migration", revision, migrations))
}

async fn list(session: &mut Session<'_>, all_projects: bool, vm: String) -> Result<(), Failure> {
    let project = if all_projects { String::new() } else { session.global.project.clone() };
    let list = fetch(session, &project, &vm).await?;
    if list.items.is_empty() && session.global.output == Output::Table {
        let of_vm = if vm.is_empty() { String::new() } else { format!(" of VM {vm}") };
        let place = if all_projects { "any project".into() } else { format!("project {project}") };
        session.printer.print_note(&format!("there are no migrations{of_vm} in {place}"));
    }
    session.print(&list, |style| render::migration::list(&list.items, all_projects, style))
}

async fn cancel(
    session: &mut Session<'_>,
    name: &str,
    request_id: Option<String>,
    waiting: FollowArgs,
) -> Result<(), Failure> {
    session.require_fresh_reads();
    let (uid, project) = (find(session, name).await?.metadata.uid, session.global.project.clone());
    let (write, kind) = plain_write(request_id.as_deref(), command_in(&project, &format!("migration show {uid}")));
    let request = v1::CancelMigrationRequest { write, project, name: uid };
    let migration = from_answer(send!(session, &kind, service_client, cancel_migration, request)?)?;
    let migration = wait::until_ended(session, migration, waiting).await?;
    session.print(&migration, |_| render::migration::summary(&migration))?;
    if migration.status.state == "Done" {
        let message = format!("the migration of {} was done before it could be cancelled", migration.spec.vm);
        return Err(Failure::failed(message).hint("'berth vm migrate --to' moves it back"));
    }
    Ok(())
}
