//! What the API answers about jobs, uploads and storage classes.

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_model::access::Right;
use berth_model::host::Host;
use berth_model::image::Image;
use berth_model::storage::{ImageSource, Job, JobAction, JobResult, Pool, StorageClassSpec};
use berth_model::{Bytes, Meta, Uid};
use berth_state::apply::apply;
use berth_state::storage::StorageCommand;
use berth_state::{Batch, Body, Cluster, Command};

use crate::admit;
use crate::error::{Error, ErrorKind};
use crate::reader::Reader;
use crate::reconcile::build_leader_batch;

impl Reader {
    /// Finds a job of this project, or the import of any image that the caller may see.
    pub fn find_job(&self, project: &str, name: &str) -> Result<(&Arc<Cluster>, &Arc<Job>), Error> {
        let (view, project) = (self.authorise_any_role()?, admit::parse_project(project)?);
        let job = name.parse::<Uid>().ok().and_then(|uid| view.storage.jobs.get(&uid));
        if let Some(import) =
            job.filter(|job| matches!(job.action, JobAction::Import { .. }) && self.may_see_image(&job.meta))
        {
            return Ok((view, import));
        }
        self.authorise_in_project(Right::VolumeRead, &project)?;
        job.filter(|job| job.meta.project == project).map(|job| (view, job)).ok_or_else(|| {
            let name: String = name.chars().take(80).collect();
            Error::new(ErrorKind::NotFound, "BE-2002", format!("there is no job {name:?} in project {project:?}"))
                .hint("'berth job list' shows the existing ones")
        })
    }

    /// Finds the job to which the caller wants to send a part of a file.
    pub fn find_upload(&self, name: &str) -> Result<(&Arc<Cluster>, &Arc<Job>), Error> {
        let view = self.authorise_any_role()?;
        let job = name.parse::<Uid>().ok().and_then(|uid| view.storage.jobs.get(&uid));
        // The Kubernetes API receives its uploads itself, with a token for their volume.
        let meta = job.map(|job| &job.meta).filter(|meta| !Image::is_by_leader(&meta.labels));
        admit::authorise_image_change(view, self.actor(), Right::VolumeCreate, meta)?;
        self.find_job("", name)
    }
}

/// How a job has ended that the state no longer has: a removal is forgotten when it succeeds, and an import when its image
/// is deleted.
pub fn forgotten_job(view: &Cluster, job: &Job) -> Job {
    let result = match job.files().next() {
        Some(_) => JobResult::Done,
        None => JobResult::Failed { message: "its image was deleted".into() },
    };
    Job { end: job.end.clone().or(Some((view.last_entry_time, result))), ..job.clone() }
}

/// What happens to a part of an upload.
#[derive(Debug)]
pub enum UploadStage<'a> {
    /// It goes to this host.
    Receiving(&'a Host),
    /// The host has all these bytes. A client that missed the last answer repeats its part.
    Complete(Bytes),
    Failed(&'a str),
}

/// None if the job is no upload.
pub fn upload_stage<'a>(view: &'a Cluster, job: &'a Job) -> Option<UploadStage<'a>> {
    let JobAction::Import { request, .. } = &job.action else { return None };
    let ImageSource::Upload { size } = request.source else { return None };
    Some(match (&job.end, job.host.and_then(|host| view.hosts.get(&host))) {
        (None, Some(host)) => UploadStage::Receiving(host),
        (Some((_, JobResult::Failed { message })), _) => UploadStage::Failed(message),
        _ => UploadStage::Complete(size),
    })
}

/// A class that volumes can name.
#[derive(Debug)]
pub struct UsableClass<'a> {
    pub meta: &'a Meta,
    pub spec: StorageClassSpec,
    /// Whether it is a pool that no class names.
    pub is_implicit: bool,
}

/// Sorted by name. Without a default class, the built-in pool is the default.
pub fn usable_classes(view: &Cluster) -> Vec<UsableClass<'_>> {
    let pools = view.pools().map(|pool| (&pool.meta.name, (&pool.meta, true)));
    let classes = view.storage.classes.iter().map(|(name, class)| (name, (&class.meta, false)));
    // A class replaces the pool that has its name.
    let by_name: BTreeMap<_, _> = pools.chain(classes).collect();
    let usable = by_name.into_iter().filter_map(|(name, (meta, is_implicit))| {
        let mut spec = view.class_spec(name)?;
        spec.is_default |= meta.uid == Pool::local().meta.uid && view.default_class().is_none();
        Some(UsableClass { meta, spec, is_implicit })
    });
    usable.collect()
}

/// The command that ends a job for another one, if the table of claims says so and nothing else is in its way.
pub(crate) fn take_over_for(view: &Cluster, job: &Job, command: &Command) -> Option<Body> {
    let (take_over, proposed_at) = (view.take_over(job, command.body.operation()?)?, view.last_entry_time);
    let mut trial = view.clone();
    apply(
        &mut trial,
        &build_leader_batch([take_over.clone()].into_iter().chain(assumed_end(job)).collect(), proposed_at),
    );
    let answer = apply(&mut trial, &Batch { proposed_at, commands: vec![command.clone()] }).0.pop()?;
    answer.result.is_ok().then_some(take_over)
}

/// For forecasts: ends a job without a result, which leaves its volumes as they are.
pub(crate) fn assumed_end(job: &Job) -> Option<Body> {
    let result = JobResult::Failed { message: String::new() };
    Some(StorageCommand::FinishJob { job: job.meta.uid, host: job.host?, result }.into())
}
