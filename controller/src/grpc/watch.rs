//! Watches of VMs: first the current list, then every change with its revision.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use berth_control::selector::Selector;
use berth_control::watch_cache::{CompactedError, WatchEvent, WatchEventKind};
use berth_control::{Consistency, admit, status as derived};
use berth_model::access::Right;
use berth_model::vm::Vm;
use berth_model::{Actor, Name, Revision};
use berth_proto::convert::vm_to_wire;
use berth_proto::status::to_status;
use berth_proto::v1;
use berth_state::Cluster;
use futures::Stream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Status};

use super::{ServiceContext, caller, error, vm_wire};

pub(super) type VmEventStream = Pin<Box<dyn Stream<Item = Result<v1::WatchVmsEvent, Status>> + Send>>;

/// Events that may wait for a slow client; then the watch waits too. A client that falls behind the watch cache gets an error.
const MAX_QUEUED_EVENTS: usize = 64;
/// How often an idle watch sends the revision up to which it is complete.
const BOOKMARK_EVERY: Duration = Duration::from_secs(15);

const RELIST_HINT: &str = "list the objects again, and watch from the revision of that list";

struct Filter {
    actor: Actor,
    project: Option<Name>,
    name: String,
    selector: Selector,
}

impl Filter {
    fn matches(&self, view: &Cluster, vm: &Vm) -> bool {
        view.may_read_history(&self.actor, Right::VmRead, &vm.meta.project, vm.meta.moment())
            && self.project.as_ref().is_none_or(|project| *project == vm.meta.project)
            && (self.name.is_empty() || vm.meta.name.as_str() == self.name)
            && self.selector.matches(&vm.meta.labels)
    }
}

pub(super) async fn watch_vms(
    shared: &ServiceContext,
    request: Request<v1::WatchVmsRequest>,
) -> Result<VmEventStream, Status> {
    let (reader, request) = caller::parse_read_request(shared, request).await?;
    let project = match request.project.as_str() {
        "" => None,
        project => Some(admit::parse_project(project).map_err(error::status)?),
    };
    let selector = Selector::parse(&request.label_selector).map_err(error::status)?;
    let freshness = caller::consistency(request.consistency);
    let (view, _) = reader.authorise_list(Right::VmRead, project.as_ref()).map_err(error::status)?;
    let filter = Filter { actor: reader.actor().clone(), project, name: request.name, selector };
    let mut first = Vec::new();
    let start = match request.from_revision.map(Revision) {
        Some(from) => {
            // A future revision means that the cluster was restored from a backup in the meantime. A stale view may just be
            // behind.
            if from > view.revision && freshness == Consistency::Linearizable {
                let message = format!("revision {from} does not exist yet; the current revision is {}", view.revision);
                return Err(to_status(Code::OutOfRange, "BE-5005", message, Some(RELIST_HINT)));
            }
            shared.cluster_handle.watch_cache().events_after(from).map_err(compacted_status)?;
            from
        }
        None => {
            for stored in view.vms_by_name(filter.project.as_ref(), None).filter(|vm| filter.matches(view, vm)) {
                let event = v1::watch_vms_event::Event::Added(vm_wire::to_wire(view, stored));
                // The list is complete only at the bookmark, so its events have no revision.
                first.push(v1::WatchVmsEvent { revision: 0, event: Some(event) });
            }
            first.push(bookmark_event(view.revision, true));
            view.revision
        }
    };
    let (sender, receiver) = mpsc::channel(MAX_QUEUED_EVENTS);
    tokio::spawn(stream_events(shared.clone(), filter, first, start, sender));
    Ok(Box::pin(ReceiverStream::new(receiver)))
}

async fn stream_events(
    shared: ServiceContext,
    filter: Filter,
    first: Vec<v1::WatchVmsEvent>,
    mut last_seen: Revision,
    sender: mpsc::Sender<Result<v1::WatchVmsEvent, Status>>,
) {
    for event in first {
        if sender.send(Ok(event)).await.is_err() {
            return;
        }
    }
    let cache = shared.cluster_handle.watch_cache().clone();
    let mut newest = cache.newest_revision();
    let mut health = shared.health.clone();
    loop {
        let reason = health.borrow_and_update().clone();
        if let Some(reason) = reason {
            let message = format!("this controller does not take part in the cluster at present: {reason}");
            let hint = Some("continue the watch on another controller, from the last revision that you received");
            let _ = sender.send(Err(to_status(Code::Unavailable, "BE-5003", message, hint))).await;
            return;
        }
        match cache.events_after(last_seen) {
            Ok((events, now)) => {
                // Uses the current rights: a watch ends when its right is revoked.
                let view = shared.cluster_handle.applied_state();
                if let Some(Err(denied)) =
                    filter.project.as_ref().map(|project| view.authorise(&filter.actor, Right::VmRead, Some(project)))
                {
                    let _ = sender.send(Err(error::status(denied.into()))).await;
                    return;
                }
                for event in events_to_wire(events, &filter, &view) {
                    if sender.send(Ok(event)).await.is_err() {
                        return;
                    }
                }
                last_seen = now;
            }
            Err(compacted) => {
                let _ = sender.send(Err(compacted_status(compacted))).await;
                return;
            }
        }
        tokio::select! {
            () = shared.shutdown.cancelled() => {
                let message = "this controller is shutting down";
                let hint = Some("continue the watch on another one, from the last revision that you received");
                let _ = sender.send(Err(to_status(Code::Unavailable, "BE-5001", message, hint))).await;
                return;
            }
            () = sender.closed() => return,
            changed = newest.changed() => if changed.is_err() { return },
            // The next iteration of the loop reads the reason.
            Ok(()) = health.changed() => {}
            () = tokio::time::sleep(BOOKMARK_EVERY) => {
                if sender.send(Ok(bookmark_event(last_seen, false))).await.is_err() {
                    return;
                }
            }
        }
    }
}

/// The event as a watch with this filter sees it: a VM that begins to match is added, and one that stops matching is deleted.
fn filter_event(event: WatchEvent, filter: &Filter, view: &Cluster) -> Option<WatchEvent> {
    let (WatchEventKind::Added(vm, _) | WatchEventKind::Modified(vm, _) | WatchEventKind::Deleted(vm)) = &event.kind;
    let matches = filter.matches(view, vm);
    let Some(former) = event.relabelled_from.clone().filter(|former| filter.matches(view, former) != matches) else {
        return matches.then_some(event);
    };
    let kind = match event.kind {
        WatchEventKind::Modified(vm, status) if matches => WatchEventKind::Added(vm, status),
        _ => WatchEventKind::Deleted(former),
    };
    Some(WatchEvent { kind, ..event })
}

/// Converts events for a client.
///
/// Several events may have the same revision. A client whose watch breaks between them continues from the last revision that it
/// received. Therefore only the last of these events has their revision. The others have the one before, and may be sent again.
fn events_to_wire(events: Vec<WatchEvent>, filter: &Filter, view: &Cluster) -> Vec<v1::WatchVmsEvent> {
    let admitted: Vec<WatchEvent> = events.into_iter().filter_map(|event| filter_event(event, filter, view)).collect();
    let revisions: Vec<Revision> = admitted.iter().map(|event| event.revision).collect();
    let complete = |at: usize| match revisions.get(at + 1) {
        Some(next) if *next == revisions[at] => revisions[at].0.saturating_sub(1),
        Some(_) | None => revisions[at].0,
    };
    let numbered_to_wire = |(at, event): (usize, WatchEvent)| v1::WatchVmsEvent {
        revision: complete(at),
        event: Some(event_to_wire(event)),
    };
    admitted.into_iter().enumerate().map(numbered_to_wire).collect()
}

fn event_to_wire(event: WatchEvent) -> v1::watch_vms_event::Event {
    use v1::watch_vms_event::Event as Wire;
    match event.kind {
        WatchEventKind::Added(vm, status) => Wire::Added(vm_to_wire(&vm, Arc::unwrap_or_clone(status))),
        WatchEventKind::Modified(vm, status) => Wire::Modified(vm_to_wire(&vm, Arc::unwrap_or_clone(status))),
        WatchEventKind::Deleted(vm) => {
            // The VM as it last was; its host and the rest of the state no longer matter.
            Wire::Deleted(vm_to_wire(&vm, derived::derive_vm_status(&Cluster::default(), &vm)))
        }
    }
}

fn bookmark_event(revision: Revision, initial_list_done: bool) -> v1::WatchVmsEvent {
    let event = v1::watch_vms_event::Event::Bookmark(v1::Bookmark { initial_list_done });
    v1::WatchVmsEvent { revision: revision.0, event: Some(event) }
}

fn compacted_status(compacted: CompactedError) -> Status {
    to_status(Code::OutOfRange, "BE-5005", compacted.to_string(), Some(RELIST_HINT))
}

#[cfg(test)]
mod tests;
