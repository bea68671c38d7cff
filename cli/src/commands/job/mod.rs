//! `berth job`.

pub(super) mod wait;

use berth_proto::v1;
use berth_proto::v1::job_service_client::JobServiceClient;
use berth_view::{JobView, ListView};

use super::request::{command_in, plain_write, send};
use super::{Session, require_field};
use crate::args::Output;
use crate::args::common::JobWaitArgs;
use crate::args::job::Verb;
use crate::client::{Channel, MAX_RESPONSE_BYTES, RequestKind};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

/// Number of jobs per request.
const PAGE_SIZE: u32 = 500;

pub(super) fn service_client(channel: Channel) -> JobServiceClient<Channel> {
    JobServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}

pub(super) async fn run(mut session: Session<'_>, verb: Verb) -> Result<ExitStatus, Failure> {
    let project = session.global.project.clone();
    match verb {
        Verb::List { all_projects } => list(&mut session, all_projects).await?,
        Verb::Show { uid } => {
            let job = get(&mut session, &project, &uid).await?;
            session.print(&job, |style| render::job::show(&job, style))?;
        }
        Verb::Wait { uid, wait_timeout } => {
            let job = get(&mut session, &project, &uid).await?;
            let job = wait::finish(&mut session, job, JobWaitArgs { wait_timeout, ..JobWaitArgs::default() }).await?;
            session.print(&job, |_| render::job::summary(&job))?;
        }
        Verb::Cancel { uid, request_id, waiting } => {
            let (write, kind) = plain_write(request_id.as_deref(), command_in(&project, &format!("job show {uid}")));
            let request = v1::CancelJobRequest { write, project, name: uid };
            let job = from_answer(send!(session, &kind, service_client, cancel_job, request)?)?;
            let job = wait::until_ended(&mut session, job, waiting).await?;
            if job.has_succeeded() {
                session.printer.print_note("the job was complete before it could be cancelled");
            }
            session.print(&job, |_| render::job::summary(&job))?;
        }
    }
    Ok(ExitStatus::Ok)
}

pub(super) fn from_answer(answer: v1::JobAnswer) -> Result<JobView, Failure> {
    require_field(answer.job, "job").map(JobView::from)
}

async fn get(session: &mut Session<'_>, project: &str, uid: &str) -> Result<JobView, Failure> {
    let request =
        v1::GetJobRequest { consistency: session.consistency(), project: project.into(), name: uid.into(), wait_ms: 0 };
    from_answer(send!(session, &RequestKind::Read, service_client, get_job, request)?)
}

async fn list(session: &mut Session<'_>, all_projects: bool) -> Result<(), Failure> {
    let project = if all_projects { String::new() } else { session.global.project.clone() };
    let (mut jobs, mut page_token) = (Vec::new(), String::new());
    let revision = loop {
        let (consistency, project) = (session.consistency(), project.clone());
        let request =
            v1::ListJobsRequest { consistency, project, page_size: PAGE_SIZE, page_token, ..Default::default() };
        let answer = send!(session, &RequestKind::Read, service_client, list_jobs, request)?;
        jobs.extend(answer.jobs.into_iter().map(JobView::from));
        page_token = answer.next_page_token;
        if page_token.is_empty() {
            break answer.revision;
        }
    };
    if jobs.is_empty() && session.global.output == Output::Table {
        let place = if all_projects { "any project".into() } else { format!("project {project}") };
        session.printer.print_note(&format!("there are no jobs in {place}"));
    }
    jobs.sort_by_key(|job| job.metadata.created_at);
    let list = ListView::new("Job", revision, jobs);
    session.print(&list, |style| render::job::list(&list.items, all_projects, style))
}
