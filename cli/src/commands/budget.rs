//! `berth budget`.

use berth_proto::v1;
use berth_view::spec::{BudgetSpec, Selection};
use berth_view::{BudgetView, ListView};

use super::host::drain::service_client;
use super::request::{command_in, object_write, plain_write, replacing_write, send};
use super::{Session, require_field};
use crate::args::Output;
use crate::args::common::ObjectArgs;
use crate::args::drain::{BudgetVerb, LimitArgs};
use crate::client::RequestKind;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

pub(super) async fn run(mut session: Session<'_>, verb: BudgetVerb) -> Result<ExitStatus, Failure> {
    let project = session.global.project.clone();
    match verb {
        BudgetVerb::Create { name, selector, limit: LimitArgs { min_available, max_unavailable }, request_id } => {
            let spec =
                BudgetSpec { vms: selector, min_available, max_unavailable }.into_wire().map_err(Failure::usage)?;
            let (write, kind) = plain_write(request_id.as_deref(), check_command(&project));
            let request = v1::PutDisruptionBudgetRequest { write, project, name, spec: Some(spec) };
            let answer = send!(session, &kind, service_client, create_disruption_budget, request)?;
            print_changed(&mut session, "created", answer)?;
        }
        BudgetVerb::List { all_projects } => list(&mut session, all_projects).await?,
        BudgetVerb::Show { name } => {
            let budget = get(&mut session, &name).await?;
            session.print(&budget, |style| render::drain::budget(&budget, style))?;
        }
        BudgetVerb::Update { object, selector, limit } => update(&mut session, object, selector, limit).await?,
        BudgetVerb::Delete(object) => {
            let (write, kind) = object_write(&object, check_command(&project));
            let request = v1::DeleteDisruptionBudgetRequest { write, project, name: object.name.clone() };
            send!(session, &kind, service_client, delete_disruption_budget, request)?;
            session.print_text(&format!("deleted disruption budget {}\n", object.name))?;
        }
    }
    Ok(ExitStatus::Ok)
}

pub(super) fn check_command(project: &str) -> String {
    command_in(project, "budget list")
}

pub(super) async fn get(session: &mut Session<'_>, name: &str) -> Result<BudgetView, Failure> {
    let (consistency, project) = (session.consistency(), session.global.project.clone());
    let request = v1::GetDisruptionBudgetRequest { consistency, project, name: name.into() };
    from_answer(send!(session, &RequestKind::Read, service_client, get_disruption_budget, request)?)
}

async fn list(session: &mut Session<'_>, all_projects: bool) -> Result<(), Failure> {
    let project = if all_projects { String::new() } else { session.global.project.clone() };
    let request = v1::ListDisruptionBudgetsRequest {
        consistency: session.consistency(),
        project: project.clone(),
        ..Default::default()
    };
    let answer = send!(session, &RequestKind::Read, service_client, list_disruption_budgets, request)?;
    if answer.budgets.is_empty() && session.global.output == Output::Table {
        let place = if all_projects { "any project".into() } else { format!("project {project}") };
        session.printer.print_note(&format!("there are no disruption budgets in {place}"));
    }
    let budgets = answer.budgets.into_iter().map(BudgetView::from).collect();
    let list = ListView::new("DisruptionBudget", answer.revision, budgets);
    session.print(&list, |style| render::drain::budgets(&list.items, all_projects, style))
}

async fn update(
    session: &mut Session<'_>,
    object: ObjectArgs,
    selector: Option<Selection>,
    LimitArgs { min_available, max_unavailable }: LimitArgs,
) -> Result<(), Failure> {
    session.require_fresh_reads();
    let BudgetView { metadata, mut spec, .. } = get(session, &object.name).await?;
    spec.vms = selector.unwrap_or(spec.vms);
    if min_available.is_some() || max_unavailable.is_some() {
        (spec.min_available, spec.max_unavailable) = (min_available, max_unavailable);
    }
    let (project, spec) = (session.global.project.clone(), spec.into_wire().map_err(Failure::usage)?);
    let (write, kind) = replacing_write(&object, &metadata, check_command(&project));
    let request = v1::PutDisruptionBudgetRequest { write, project, name: object.name, spec: Some(spec) };
    let answer = send!(session, &kind, service_client, update_disruption_budget, request)?;
    print_changed(session, "updated", answer)
}

fn from_answer(answer: v1::DisruptionBudgetAnswer) -> Result<BudgetView, Failure> {
    require_field(answer.budget, "disruption budget").map(BudgetView::from)
}

fn print_changed(session: &mut Session<'_>, action: &str, answer: v1::DisruptionBudgetAnswer) -> Result<(), Failure> {
    let budget = from_answer(answer)?;
    let status = render::drain::budget_status(budget.status.unwrap_or_default());
    session.print(&budget, |_| format!("{action} disruption budget {}: {status}\n", budget.metadata.name))
}
