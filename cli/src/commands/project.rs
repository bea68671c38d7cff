//! `berth project`.

use crate::client::Channel;
use berth_proto::v1;
use berth_proto::v1::project_service_client::ProjectServiceClient;

use super::{Session, WriteOptions, require_field};
use crate::args::project::{QuotaLimit, Verb};
use crate::args::{ObjectArgs, Output};
use crate::client::RequestKind;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;
use crate::view::{ListView, ProjectView};

pub(super) fn service_client(channel: Channel) -> ProjectServiceClient<Channel> {
    ProjectServiceClient::new(channel)
}

pub(super) async fn run(session: Session<'_>, verb: Verb) -> Result<ExitStatus, Failure> {
    match verb {
        Verb::List => list(session).await,
        Verb::Show { name } => show(session, name).await,
        Verb::Create { name, quota, labels, request_id } => {
            let WriteOptions { write, request_kind: effect } =
                WriteOptions::new(request_id.as_deref(), None, None, check_command(&name));
            let quota =
                quota.into_iter().filter_map(|(quantity, bound)| Some((quantity.name().into(), bound?))).collect();
            let labels = labels.into_iter().collect();
            create(session, &effect, v1::CreateProjectRequest { write: Some(write), name, labels, quota }).await
        }
        Verb::Update { named, quota } => update(session, named, quota).await,
        Verb::Delete(named) => delete(session, named).await,
    }
}

fn check_command(name: &str) -> String {
    format!("berth project show {name}")
}

fn write_options(named: ObjectArgs) -> (String, WriteOptions) {
    let ObjectArgs { name, expected_uid, expected_revision, request_id } = named;
    let writing = WriteOptions::new(request_id.as_deref(), expected_uid, expected_revision, check_command(&name));
    (name, writing)
}

async fn list(mut session: Session<'_>) -> Result<ExitStatus, Failure> {
    let question = v1::ListProjectsRequest { consistency: session.consistency() };
    let answer = session
        .client
        .call(&RequestKind::Read, question, |channel, question| async move {
            service_client(channel).list_projects(question).await
        })
        .await?;
    let held = answer.projects.into_iter().map(ProjectView::from).collect();
    let list = ListView::new("Project", answer.revision, held);
    session.print(&list, |style| render::project::list(&list.items, style))?;
    Ok(ExitStatus::Ok)
}

async fn show(mut session: Session<'_>, name: String) -> Result<ExitStatus, Failure> {
    let question = v1::GetProjectRequest { consistency: session.consistency(), name };
    let answer = session
        .client
        .call(&RequestKind::Read, question, |channel, question| async move {
            service_client(channel).get_project(question).await
        })
        .await?;
    let held = ProjectView::from(require_field(answer.project, "project")?);
    session.print(&held, |style| render::project::show(&held, style))?;
    Ok(ExitStatus::Ok)
}

async fn create(
    mut session: Session<'_>,
    effect: &RequestKind,
    question: v1::CreateProjectRequest,
) -> Result<ExitStatus, Failure> {
    let answer =
        session
            .client
            .call(effect, question, |channel, question| async move {
                service_client(channel).create_project(question).await
            })
            .await?;
    let held = ProjectView::from(require_field(answer.project, "project")?);
    session.print(&held, |_| format!("created project {}\n", held.metadata.name))?;
    Ok(ExitStatus::Ok)
}

async fn update(mut session: Session<'_>, named: ObjectArgs, quota: Vec<QuotaLimit>) -> Result<ExitStatus, Failure> {
    let (name, WriteOptions { write, request_kind: effect }) = write_options(named);
    let (mut set_quota, mut remove_quota) = (std::collections::BTreeMap::new(), Vec::new());
    for (quantity, bound) in quota {
        match bound {
            Some(bound) => drop(set_quota.insert(quantity.name().to_owned(), bound)),
            None => remove_quota.push(quantity.name().to_owned()),
        }
    }
    let question = v1::UpdateProjectRequest { write: Some(write), name, set_quota, remove_quota, ..Default::default() };
    let answer =
        session
            .client
            .call(&effect, question, |channel, question| async move {
                service_client(channel).update_project(question).await
            })
            .await?;
    let held = ProjectView::from(require_field(answer.project, "project")?);
    session.print(&held, |style| render::project::show(&held, style))?;
    Ok(ExitStatus::Ok)
}

async fn delete(mut session: Session<'_>, named: ObjectArgs) -> Result<ExitStatus, Failure> {
    let (name, WriteOptions { write, request_kind: effect }) = write_options(named);
    let question = v1::DeleteProjectRequest { write: Some(write), name: name.clone() };
    session
        .client
        .call(
            &effect,
            question,
            |channel, question| async move { service_client(channel).delete_project(question).await },
        )
        .await?;
    if session.global.output == Output::Table {
        session.printer.print_data(&format!("deleted project {name}\n"))?;
    }
    Ok(ExitStatus::Ok)
}
