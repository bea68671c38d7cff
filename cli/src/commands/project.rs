//! `berth project`.

use crate::client::Channel;
use berth_proto::v1;
use berth_proto::v1::project_service_client::ProjectServiceClient;
use berth_view::spec::ProtectionWord;
use berth_view::{ListView, ProjectView};

use super::{Session, WriteOptions, migration, require_field};
use crate::args::Output;
use crate::args::common::{LabelChange, ObjectArgs, SelectorArgs};
use crate::args::project::{QuotaLimit, Verb};
use crate::client::{MAX_RESPONSE_BYTES, RequestKind};
use crate::commands::labels::{retain_selected, split_changes};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

pub(super) fn service_client(channel: Channel) -> ProjectServiceClient<Channel> {
    ProjectServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}

pub(super) async fn run(mut session: Session<'_>, verb: Verb) -> Result<ExitStatus, Failure> {
    match verb {
        Verb::List(filter) => list(session, filter).await,
        Verb::Show { name } => show(session, name).await,
        Verb::Create { name, quota, labels, default_protection, request_id } => {
            let WriteOptions { write, request_kind } =
                WriteOptions::new(request_id.as_deref(), None, None, check_command(&name));
            let quota =
                quota.into_iter().filter_map(|(resource, limit)| Some((resource.to_string(), limit?))).collect();
            let labels = labels.into_iter().collect();
            let default_protection = migration::protection_request(&mut session, default_protection).await?;
            let request = v1::CreateProjectRequest { write: Some(write), name, labels, quota, default_protection };
            create(session, &request_kind, request).await
        }
        Verb::Update { object, quota, labels, default_protection } => {
            update(session, object, quota, labels, default_protection).await
        }
        Verb::Delete(object) => delete(session, object).await,
    }
}

fn check_command(name: &str) -> String {
    format!("berth project show {name}")
}

fn write_options(object: ObjectArgs) -> (String, WriteOptions) {
    let ObjectArgs { name, expected_uid, expected_revision, request_id } = object;
    let options = WriteOptions::new(request_id.as_deref(), expected_uid, expected_revision, check_command(&name));
    (name, options)
}

async fn list(mut session: Session<'_>, filter: SelectorArgs) -> Result<ExitStatus, Failure> {
    let request = v1::ListProjectsRequest { consistency: session.consistency(), ..Default::default() };
    let answer = session
        .client
        .call(&RequestKind::Read, request, |channel, request| async move {
            service_client(channel).list_projects(request).await
        })
        .await?;
    let mut projects: Vec<_> = answer.projects.into_iter().map(ProjectView::from).collect();
    retain_selected(&mut session, &filter, &mut projects, |object| &object.metadata)?;
    let list = ListView::new("Project", answer.revision, projects);
    session.print(&list, |style| render::project::list(&list.items, style))?;
    Ok(ExitStatus::Ok)
}

async fn show(mut session: Session<'_>, name: String) -> Result<ExitStatus, Failure> {
    let request = v1::GetProjectRequest { consistency: session.consistency(), name };
    let answer = session
        .client
        .call(&RequestKind::Read, request, |channel, request| async move {
            service_client(channel).get_project(request).await
        })
        .await?;
    let project = ProjectView::from(require_field(answer.project, "project")?);
    session.print(&project, |style| render::project::show(&project, style))?;
    Ok(ExitStatus::Ok)
}

async fn create(
    mut session: Session<'_>,
    request_kind: &RequestKind,
    request: v1::CreateProjectRequest,
) -> Result<ExitStatus, Failure> {
    let answer =
        session
            .client
            .call(request_kind, request, |channel, request| async move {
                service_client(channel).create_project(request).await
            })
            .await?;
    let project = ProjectView::from(require_field(answer.project, "project")?);
    session.print(&project, |_| format!("created project {}\n", project.metadata.name))?;
    Ok(ExitStatus::Ok)
}

async fn update(
    mut session: Session<'_>,
    object: ObjectArgs,
    quota: Vec<QuotaLimit>,
    labels: Vec<LabelChange>,
    default_protection: Option<ProtectionWord>,
) -> Result<ExitStatus, Failure> {
    let (name, WriteOptions { write, request_kind }) = write_options(object);
    let (mut set_quota, mut remove_quota) = (std::collections::BTreeMap::new(), Vec::new());
    for (resource, limit) in quota {
        match limit {
            Some(limit) => drop(set_quota.insert(resource.to_string(), limit)),
            None => remove_quota.push(resource.to_string()),
        }
    }
    let (set_labels, remove_labels) = split_changes(labels)?;
    let default_protection = migration::protection_request(&mut session, default_protection).await?;
    let request = v1::UpdateProjectRequest {
        write: Some(write),
        name,
        set_quota,
        remove_quota,
        set_labels,
        remove_labels,
        default_protection,
    };
    let answer = session
        .client
        .call(&request_kind, request, |channel, request| async move {
            service_client(channel).update_project(request).await
        })
        .await?;
    let project = ProjectView::from(require_field(answer.project, "project")?);
    session.print(&project, |style| render::project::show(&project, style))?;
    Ok(ExitStatus::Ok)
}

async fn delete(mut session: Session<'_>, object: ObjectArgs) -> Result<ExitStatus, Failure> {
    let (name, WriteOptions { write, request_kind }) = write_options(object);
    let request = v1::DeleteProjectRequest { write: Some(write), name: name.clone() };
    session
        .client
        .call(&request_kind, request, |channel, request| async move {
            service_client(channel).delete_project(request).await
        })
        .await?;
    if session.global.output == Output::Table {
        session.printer.print_data(&format!("deleted project {name}\n"))?;
    }
    Ok(ExitStatus::Ok)
}
