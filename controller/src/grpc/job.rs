//! API service for jobs. Progress is not replicated: the controller that answers asks the host.

use std::sync::Arc;
use std::time::Duration;

use berth_control::Answer;
use berth_control::storage::forgotten_job;
use berth_model::access::Right;
use berth_model::storage::Job;
use berth_proto::convert::job_to_wire;
use berth_proto::v1;
use berth_proto::v1::job_service_server::JobService;
use berth_state::{Cluster, Outcome};
use futures::future::join_all;
use prost::Message as _;
use tonic::{Request, Response, Status};

use super::{ServiceContext, caller, error, page};

pub(super) struct Service(pub(super) ServiceContext);

/// Well within the time that a response may take.
const MAX_WAIT: Duration = Duration::from_secs(30);
/// Each is a call to a host. That is more than a screen shows.
const MAX_PROGRESS_QUERIES: usize = 32;

pub(super) fn to_wire(view: &Cluster, job: &Job) -> v1::Job {
    job_to_wire(job, view.host_of_job(job).and_then(|host| view.hosts.get(&host)).map(|host| &host.meta.name))
}

/// What a job waits for before any host gets it.
fn wait_in_state(view: &Cluster, job: &Job) -> Option<String> {
    if let Some(pool) = view.awaited_group(job) {
        let cause = view.group_obstacle(pool).map_or_default(|cause| format!(": {cause}"));
        return Some(format!("waiting for volumes in pool {}{cause}", pool.meta.name));
    }
    if job.is_stream() && view.host_of_job(job).is_none() {
        return Some("waiting for a host for its VM; if its disks are lost, cancel this job and restore again".into());
    }
    let obstacle = view.merge_obstacle(job.deleted_file()?.tree()?)?;
    Some(format!("waiting for the merge of an unused layer: {obstacle}"))
}

pub(super) async fn with_progress(context: &ServiceContext, view: &Cluster, job: &Job) -> v1::Job {
    if let Some(phase) = wait_in_state(view, job).filter(|_| job.is_running()) {
        return v1::Job { progress: Some(v1::JobProgress { phase, ..Default::default() }), ..to_wire(view, job) };
    }
    let progress = match view.host_of_job(job).and_then(|host| view.hosts.get(&host)).filter(|_| job.is_running()) {
        Some(host) if view.runs_tasks(host) => {
            context.hosts.storage.progress(host, job.task_id()).await.map(Into::into)
        }
        Some(host) => {
            Some(v1::JobProgress { phase: format!("waiting for host {}", host.meta.name), ..Default::default() })
        }
        None => None,
    };
    v1::Job { progress, ..to_wire(view, job) }
}

/// The state once `is_reached` holds, the time is over, or this controller shuts down.
pub(super) async fn wait_for_state(
    context: &ServiceContext,
    wait_ms: u32,
    is_reached: impl Fn(&Cluster) -> bool,
) -> Arc<Cluster> {
    let mut states = context.cluster_handle.state_changes();
    let reached = states.wait_for(|view| is_reached(view));
    let wait = Duration::from_millis(wait_ms.into()).min(MAX_WAIT);
    drop(context.shutdown.run_until_cancelled(tokio::time::timeout(wait, reached)).await);
    context.cluster_handle.applied_state()
}

pub(super) fn started(answer: &Answer) -> Option<&Job> {
    if let Outcome::Job(uid) = answer.outcome { answer.view.storage.jobs.get(&uid).map(AsRef::as_ref) } else { None }
}

pub(super) fn answer(answer: &Answer, request_id: String) -> Response<v1::JobAnswer> {
    Response::new(v1::JobAnswer {
        job: started(answer).map(|job| to_wire(&answer.view, job)),
        revision: answer.revision.0,
        request_id,
        warnings: Vec::new(),
    })
}

impl JobService for Service {
    async fn get_job(&self, request: Request<v1::GetJobRequest>) -> Result<Response<v1::JobAnswer>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let (_, first) = reader.find_job(&request.project, &request.name).map_err(error::status)?;
        let has_ended = |view: &Cluster| view.storage.jobs.get(&first.meta.uid).is_none_or(|job| !job.is_running());
        let view = wait_for_state(&self.0, request.wait_ms, has_ended).await;
        let job = match view.storage.jobs.get(&first.meta.uid) {
            Some(job) => with_progress(&self.0, &view, job).await,
            None => to_wire(&view, &forgotten_job(&view, first)),
        };
        Ok(Response::new(v1::JobAnswer { job: Some(job), revision: view.revision.0, ..Default::default() }))
    }

    async fn list_jobs(&self, request: Request<v1::ListJobsRequest>) -> Result<Response<v1::ListJobsResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let project = page::parse_project(&request.project)?;
        let (view, projects) = reader.authorise_list(Right::VolumeRead, project.as_ref()).map_err(error::status)?;
        let jobs = view.storage.jobs.values().filter(|job| {
            job.meta.uid.as_str() > request.page_token.as_str()
                && (job.is_running() || !request.running)
                && projects.contains(&job.meta.project)
                && project.as_ref().is_none_or(|project| *project == job.meta.project)
        });
        let (jobs, next_page_token) = page::take_weighed(
            jobs,
            request.page_size,
            |job| job.meta.uid.to_string(),
            |job| to_wire(view, job).encoded_len(),
        );
        let mut queries_left = if request.with_progress { MAX_PROGRESS_QUERIES } else { 0 };
        let jobs = jobs.into_iter().map(|job| {
            let asks_host = job.is_running() && queries_left > 0;
            queries_left -= usize::from(asks_host);
            let (context, job) = (&self.0, Arc::clone(job));
            async move { if asks_host { with_progress(context, view, &job).await } else { to_wire(view, &job) } }
        });
        let jobs = join_all(jobs.collect::<Vec<_>>()).await;
        Ok(Response::new(v1::ListJobsResponse { jobs, next_page_token, revision: view.revision.0 }))
    }

    async fn cancel_job(&self, request: Request<v1::CancelJobRequest>) -> Result<Response<v1::JobAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("CancelJob", request)?;
        let target = caller::target(request.write.as_ref(), &request.project, &request.name);
        let done = self.0.cluster_handle.cancel_job(&caller, &target).await.map_err(error::status)?;
        Ok(answer(&done, id))
    }
}
