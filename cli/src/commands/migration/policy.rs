//! `berth migration policy`.

use berth_proto::v1;
use berth_view::spec::MigrationPolicySpec;
use berth_view::{ListView, MigrationPolicyView};

use super::service_client;
use crate::args::Output;
use crate::args::common::ObjectArgs;
use crate::args::migration::{OptionChanges, PolicySelectors, PolicyVerb};
use crate::client::RequestKind;
use crate::commands::request::{object_write, plain_write, replacing_write, send};
use crate::commands::{Session, require_field};
use crate::failure::Failure;
use crate::render;

pub(in crate::commands) const CHECK_COMMAND: &str = "berth migration policy list";

pub(super) async fn run(session: &mut Session<'_>, verb: PolicyVerb) -> Result<(), Failure> {
    match verb {
        PolicyVerb::Create { name, selectors: PolicySelectors { selector, projects }, options, request_id } => {
            let (projects, vms) = (projects.unwrap_or_default(), selector.unwrap_or_default());
            let spec = MigrationPolicySpec { projects, vms, migration: options.into() };
            let (write, kind) = plain_write(request_id.as_deref(), CHECK_COMMAND.into());
            let request = v1::PutMigrationPolicyRequest { write, name, spec: Some(spec.into()) };
            let answer = send!(session, &kind, service_client, create_migration_policy, request)?;
            print_changed(session, "created", answer)
        }
        PolicyVerb::List => {
            let request = v1::ListMigrationPoliciesRequest { consistency: session.consistency() };
            let answer = send!(session, &RequestKind::Read, service_client, list_migration_policies, request)?;
            if answer.policies.is_empty() && session.global.output == Output::Table {
                session.printer.print_note("there are no migration policies");
            }
            let policies = answer.policies.into_iter().map(MigrationPolicyView::from).collect();
            let list = ListView::new("MigrationPolicy", answer.revision, policies);
            session.print(&list, |style| render::migration::policies(&list.items, style))
        }
        PolicyVerb::Show { name } => {
            let policy = get(session, &name).await?;
            session.print(&policy, |style| render::migration::policy(&policy, style))
        }
        PolicyVerb::Update { object, selectors, changes } => update(session, object, selectors, &changes).await,
        PolicyVerb::Delete(object) => {
            let (write, kind) = object_write(&object, CHECK_COMMAND.into());
            let request = v1::DeleteMigrationPolicyRequest { write, name: object.name.clone() };
            send!(session, &kind, service_client, delete_migration_policy, request)?;
            session.print_text(&format!("deleted migration policy {}\n", object.name))
        }
    }
}

pub(in crate::commands) async fn get(session: &mut Session<'_>, name: &str) -> Result<MigrationPolicyView, Failure> {
    let request = v1::GetMigrationPolicyRequest { consistency: session.consistency(), name: name.into() };
    from_answer(send!(session, &RequestKind::Read, service_client, get_migration_policy, request)?)
}

async fn update(
    session: &mut Session<'_>,
    object: ObjectArgs,
    PolicySelectors { selector, projects }: PolicySelectors,
    changes: &OptionChanges,
) -> Result<(), Failure> {
    if selector.is_none() && projects.is_none() && changes.is_empty() {
        return Err(Failure::usage("no change is given").hint("see 'berth migration policy update --help'"));
    }
    session.require_fresh_reads();
    let MigrationPolicyView { metadata, spec: current, .. } = get(session, &object.name).await?;
    let spec = MigrationPolicySpec {
        projects: projects.unwrap_or(current.projects),
        vms: selector.unwrap_or(current.vms),
        migration: changes.applied_to(current.migration).map_err(Failure::usage)?,
    };
    let (write, kind) = replacing_write(&object, &metadata, CHECK_COMMAND.into());
    let request = v1::PutMigrationPolicyRequest { write, name: object.name, spec: Some(spec.into()) };
    let answer = send!(session, &kind, service_client, update_migration_policy, request)?;
    print_changed(session, "updated", answer)
}

fn from_answer(answer: v1::MigrationPolicyAnswer) -> Result<MigrationPolicyView, Failure> {
    require_field(answer.policy, "migration policy").map(MigrationPolicyView::from)
}

fn print_changed(session: &mut Session<'_>, action: &str, answer: v1::MigrationPolicyAnswer) -> Result<(), Failure> {
    let policy = from_answer(answer)?;
    session.print(&policy, |_| format!("{action} migration policy {}\n", policy.metadata.name))
}
