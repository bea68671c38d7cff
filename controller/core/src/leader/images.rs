//! The duty that has hosts fetch the images that they need, and remove unused ones when their pool gets full.

use std::collections::BTreeSet;
use std::sync::Arc;

use berth_model::host::Host;
use berth_model::image::Sha256Digest;
use berth_model::storage::{JobResult, Task, TaskStatus, Work};
use berth_model::{HostUid, Millis};

use super::duty::{Duty, Step};
use crate::ports::CallError;
use crate::storage::{FetchError, ImageFetch, MissingImages, needs_clean_up, removable_images};

/// Pause after a fetch: for the host's report of the image, or before another source is tried.
const FETCH_DELAY: Millis = Millis::seconds(2);
/// One host is cleaned up in this interval, so that each decision knows the result of the one before.
const CLEAN_UP_INTERVAL: Millis = Millis::seconds(5);

#[derive(Default)]
pub(super) struct Images {
    missing: MissingImages,
    /// Including those in the pause after their fetch.
    fetching: BTreeSet<(HostUid, Sha256Digest)>,
    /// Hosts that are short of space take turns, so that one with nothing to remove does not block the others.
    last_cleaned_up: Option<HostUid>,
}

pub(super) enum Event {
    FetchAnswer(ImageFetch, Result<TaskStatus, CallError>),
    MayFetchAgain(HostUid, Sha256Digest),
    CleanUpDue,
    /// The host that is cleaned up, unless the read has failed.
    CleanUpRead(Option<HostUid>),
    CleanUpAnswer(Arc<Host>, Box<Task>, Result<TaskStatus, CallError>),
}

impl Duty for Images {
    type Event = Event;

    fn start(&mut self, step: &mut Step<'_, Event>) {
        step.after(CLEAN_UP_INTERVAL, Event::CleanUpDue);
    }

    fn look(&mut self, step: &mut Step<'_, Event>) {
        let (view, services) = (step.view, step.services);
        if !view.has_storage_jobs() {
            return;
        }
        for (host, image) in self.missing.update(&Arc::new(view.clone())) {
            if !self.fetching.contains(&(host, image))
                && let Some(host) = view.hosts.get(&host).filter(|host| view.runs_tasks(host))
                && let Ok(fetch) = ImageFetch::new(view, host, image, || services.random())
            {
                self.fetching.insert((host.uid(), image));
                send_fetch(fetch, step);
            }
        }
    }

    fn handle(&mut self, event: Event, step: &mut Step<'_, Event>) {
        let view = step.view;
        match event {
            Event::FetchAnswer(fetch, answer) => match ImageFetch::outcome(answer) {
                None => send_fetch(fetch, step),
                Some(result) => end_fetch(&fetch, result.err(), step),
            },
            Event::MayFetchAgain(host, image) => {
                self.fetching.remove(&(host, image));
                step.look_again();
            }
            Event::CleanUpDue => {
                let hosts = view.hosts.values().filter(|host| needs_clean_up(host)).map(|host| host.uid());
                self.last_cleaned_up = hosts.min_by_key(|host| (Some(*host) <= self.last_cleaned_up, *host));
                match self.last_cleaned_up {
                    // An older state may lack the VM that needs an image.
                    Some(host) => step.read(move |result| Event::CleanUpRead(result.is_ok().then_some(host))),
                    None => step.after(CLEAN_UP_INTERVAL, Event::CleanUpDue),
                }
            }
            Event::CleanUpRead(host) => {
                let host = host.and_then(|host| view.hosts.get(&host));
                match host.map(|host| (host, removable_images(view, host))).filter(|(_, images)| !images.is_empty()) {
                    Some((host, images)) => {
                        let (id, work) = (step.fresh_uid(), Work::RemoveImages(images));
                        send_clean_up(host, Task::new(id, work), step);
                    }
                    None => step.after(CLEAN_UP_INTERVAL, Event::CleanUpDue),
                }
            }
            Event::CleanUpAnswer(host, task, Ok(TaskStatus::Running(_))) => send_clean_up(&host, *task, step),
            Event::CleanUpAnswer(host, _, answer) => {
                if let Ok(TaskStatus::Ended(JobResult::Failed { message })) = answer {
                    tracing::warn!(host = %host.meta.name, "cannot remove unused images: {message}");
                }
                step.after(CLEAN_UP_INTERVAL, Event::CleanUpDue);
            }
        }
    }
}

fn send_fetch(fetch: ImageFetch, step: &mut Step<'_, Event>) {
    match fetch.task(|reader, owner, subject| step.services.permit(reader, owner, subject)) {
        Ok(task) => step.run_task(&Arc::clone(&fetch.host), task, |answer| Event::FetchAnswer(fetch, answer)),
        Err(error) => end_fetch(&fetch, Some(error), step),
    }
}

fn end_fetch(fetch: &ImageFetch, error: Option<FetchError>, step: &mut Step<'_, Event>) {
    let (host, image) = (fetch.host.uid(), fetch.image);
    if let Some(error) = error {
        tracing::warn!(%image, host.id = %host, "cannot fetch an image: {error}");
    }
    step.after(FETCH_DELAY, Event::MayFetchAgain(host, image));
}

fn send_clean_up(host: &Arc<Host>, task: Task, step: &mut Step<'_, Event>) {
    let (same_host, same_task) = (Arc::clone(host), Box::new(task.clone()));
    step.run_task(host, task, |answer| Event::CleanUpAnswer(same_host, same_task, answer));
}
