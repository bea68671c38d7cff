//! Watches. A watch is only a position in the [`Journal`](crate::Journal), so a slow one takes no more memory than a
//! fast one. If it falls behind the oldest entry, it ends with an error and its client lists again.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use berth_control::Seal;
use berth_model::Revision;
use bytes::Bytes;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep_until};

use crate::access::{self, Access};
use crate::journal::{Entry, Transition};
use crate::json::to_bytes;
use crate::list::{Cursor, SOURCES_PER_PIECE, Selection};
use crate::resource::Resource;
use crate::source::{Body, Source};
use crate::status::{Result, Status};
use crate::wire::filter::Attributes;
use crate::wire::request::{Call, Target};
use crate::wire::response::{self, Format, Response};
use crate::{Api, Client, show};

/// Events are sent in pieces of about this size. A watcher that stops reading holds a few of them.
const PIECE_BYTES: usize = 4 << 10;
const DEFAULT_TIMEOUT: Duration = Duration::from_mins(30);
const MAX_TIMEOUT: Duration = Duration::from_hours(24);
/// How often a watch checks that its client still has the right and that the cluster has a leader.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// With bookmarks, a quiet watch can continue after many other changes.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(30);

fn transitions(entry: &Entry, resource: Resource, seal: &dyn Seal) -> Vec<Transition> {
    let objects = |source: &Option<Source>| {
        let mut objects = source.as_ref().map_or_default(|source| show::objects(resource, source, seal));
        for object in &mut objects {
            object["metadata"]["resourceVersion"] = entry.revision.to_string().into();
        }
        objects
    };
    let (before, after) = (objects(&entry.before), objects(&entry.after));
    let same = |list: &[Value], object: &Value| {
        list.iter().position(|other| other["metadata"]["uid"] == object["metadata"]["uid"])
    };
    let transition = |before: Option<&Value>, after: Option<&Value>, shown: &Value| {
        let [before, after] = [before, after].map(|object| object.map(|object| Attributes::of(resource, object)));
        Transition { before, after, json: to_bytes(shown).into() }
    };
    let removed = before.iter().filter(|old| same(&after, old).is_none()).map(|old| transition(Some(old), None, old));
    // A client that writes needs each new version, even if nothing else differs.
    let is_writable = entry.after.as_ref().is_some_and(|source| {
        let is_standalone = matches!(source, Source::Vm(source) if show::instance::standalone_uid(source).is_some());
        resource == Resource::Instance && is_standalone
            || resource.stored_kind().is_some() && (!resource.is_event() || matches!(source, Source::Stored(_)))
    });
    let changed = after.iter().filter_map(|new| {
        let old = same(&before, new).map(|position| &before[position]);
        (is_writable || old != Some(new)).then(|| transition(old, Some(new), new))
    });
    removed.chain(changed).collect()
}

struct Watch {
    api: Api,
    client: Client,
    access: Access,
    format: Format,
    phase: Phase,
    /// Entries that were read from the journal, and not sent yet.
    queue: VecDeque<Arc<Entry>>,
    /// Revision up to which the journal was read.
    position: Revision,
    changes: tokio::sync::watch::Receiver<()>,
    /// None if the client wants no bookmarks.
    next_bookmark: Option<Instant>,
    next_check: Instant,
    deadline: Instant,
}

enum Phase {
    /// Sends what exists, and then a bookmark if the client asked for one.
    Initial {
        cursor: Cursor,
        marks_end: bool,
    },
    Live(Selection),
    Ended,
}

impl Api {
    pub(crate) async fn watch(&self, call: &Call, target: &Target) -> Result<Response> {
        let (format, selection, requested) =
            (Format::of(call)?, Selection::of(call, target)?, call.resource_version()?);
        let send_initial = call.query.contains_key("sendInitialEvents").then(|| call.flag("sendInitialEvents"));
        if send_initial.is_some() && call.parameter("resourceVersionMatch") != "NotOlderThan" {
            return Err(Status::invalid("resourceVersionMatch", "must be NotOlderThan when sendInitialEvents is set"));
        }
        let timeout =
            call.number("timeoutSeconds")?.filter(|seconds| *seconds > 0).map_or(DEFAULT_TIMEOUT, Duration::from_secs);
        let view = self.view_since(requested).await?;
        let named = Target { name: selection.filter.name().unwrap_or_default().to_owned(), ..target.clone() };
        let access = self.authorise(&view, call, &named, "watch")?;
        let from = requested.filter(|revision| revision.0 > 0 && send_initial != Some(true));
        let (now, wants_bookmarks) = (Instant::now(), call.flag("allowWatchBookmarks"));
        let mut watch = Watch {
            api: self.clone(),
            client: call.client.clone(),
            access,
            format,
            phase: Phase::Ended,
            queue: VecDeque::new(),
            position: from.unwrap_or(view.revision),
            changes: self.journal.changes(),
            next_bookmark: wants_bookmarks.then(|| now + BOOKMARK_INTERVAL),
            next_check: now + CHECK_INTERVAL,
            deadline: now + timeout.min(MAX_TIMEOUT),
        };
        if let Some(from) = from {
            // The client may have been cut off between two events of this revision.
            let mut entries = self.journal.at(from);
            entries.retain(|entry| selection.concerns(&entry.key));
            let count = |entry: &Arc<Entry>| watch.events(&selection, entry).map_or(0, |events| events.len());
            if entries.iter().map(count).sum::<usize>() > 1 {
                watch.queue = entries.into();
            }
        }
        watch.phase = if from.is_none() && send_initial != Some(false) {
            Phase::Initial {
                cursor: Cursor::new(view, selection),
                marks_end: send_initial.is_some() && wants_bookmarks,
            }
        } else {
            Phase::Live(selection)
        };
        Ok(response::stream(futures::stream::unfold(watch, async |mut watch| {
            let piece = watch.next_piece().await?;
            Some((piece, watch))
        })))
    }
}

fn write_event(piece: &mut Vec<u8>, kind: &str, object: &[u8]) {
    for part in [b"{\"type\":\"", kind.as_bytes(), b"\",\"object\":", object, b"}\n"] {
        piece.extend_from_slice(part);
    }
}

impl Watch {
    async fn next_piece(&mut self) -> Option<Bytes> {
        loop {
            let mut piece = Vec::new();
            let (phase, is_idle) = match std::mem::replace(&mut self.phase, Phase::Ended) {
                Phase::Ended => return None,
                _ if Instant::now() >= self.deadline || self.api.shutdown.is_cancelled() || !self.is_permitted() => {
                    return None;
                }
                Phase::Initial { cursor, marks_end } => (self.write_initial(&mut piece, cursor, marks_end), false),
                Phase::Live(selection) => match self.write_changes(&mut piece, &selection) {
                    Ok(is_idle) => (Phase::Live(selection), is_idle),
                    Err(status) => {
                        write_event(&mut piece, "ERROR", &to_bytes(&status.to_json()));
                        (Phase::Ended, false)
                    }
                },
            };
            self.phase = phase;
            if !piece.is_empty() {
                tokio::task::consume_budget().await;
                piece.shrink_to_fit();
                return Some(piece.into());
            }
            tokio::select! {
                () = tokio::task::yield_now(), if !is_idle => {}
                _ = self.changes.changed() => {}
                () = sleep_until(self.next_check.min(self.deadline)) => {}
                () = self.api.shutdown.cancelled() => {}
            }
        }
    }

    /// A controller without a leader hears of no changes, so its clients are better off with another one.
    fn is_permitted(&mut self) -> bool {
        if Instant::now() < self.next_check {
            return true;
        }
        self.next_check = Instant::now() + CHECK_INTERVAL;
        self.api.control.leadership().leader_api.is_some() && self.api.is_still_allowed(&self.client, &self.access)
    }

    fn write_initial(&self, piece: &mut Vec<u8>, mut cursor: Cursor, marks_end: bool) -> Phase {
        let (resource, now) = (cursor.selection.resource, self.api.control.now());
        for _ in 0..SOURCES_PER_PIECE {
            let Some(objects) = cursor.next_objects(self.api.control.seal()) else {
                if marks_end {
                    self.write_bookmark(piece, resource, true);
                }
                return Phase::Live(cursor.selection);
            };
            for object in objects {
                write_event(piece, "ADDED", &to_bytes(&self.format.single(resource, object, now)));
            }
            if piece.len() >= PIECE_BYTES {
                break;
            }
        }
        Phase::Initial { cursor, marks_end }
    }

    /// Returns whether there is nothing more to send for now.
    fn write_changes(&mut self, piece: &mut Vec<u8>, selection: &Selection) -> Result<bool> {
        if self.queue.is_empty() {
            self.changes.mark_unchanged();
            let (entries, position) = self.api.journal.after(self.position, |key| selection.concerns(key))?;
            (self.queue, self.position) = (entries.into(), position);
        }
        let is_idle = self.queue.is_empty();
        while piece.len() < PIECE_BYTES
            && let Some(entry) = self.queue.pop_front()
        {
            for (kind, json) in self.events(selection, &entry)? {
                match self.format {
                    Format::Object => write_event(piece, kind, &json),
                    format => {
                        let object = serde_json::from_slice(&json).expect("it was encoded from a value");
                        write_event(
                            piece,
                            kind,
                            &to_bytes(&format.single(selection.resource, object, self.api.control.now())),
                        );
                    }
                }
            }
        }
        if is_idle && self.next_bookmark.is_some_and(|next| Instant::now() >= next) {
            self.next_bookmark = Some(Instant::now() + BOOKMARK_INTERVAL);
            self.write_bookmark(piece, selection.resource, false);
        }
        Ok(is_idle)
    }

    /// An object that begins or ceases to match the selectors is added or deleted.
    fn events(&self, selection: &Selection, entry: &Entry) -> Result<Vec<(&'static str, Bytes)>> {
        let (resource, seal, view) = (selection.resource, self.api.control.seal(), self.api.control.applied_state());
        let source = entry.after.as_ref().or(entry.before.as_ref());
        let Some(source) =
            source.filter(|source| access::may_see(&view, &selection.actor, resource, &entry.key, source))
        else {
            return Ok(Vec::new());
        };
        let slot = match resource {
            Resource::Instance | Resource::Claim | Resource::StorageProfile => &entry.transitions[1],
            Resource::Event | Resource::PersistentVolume | Resource::SnapshotClass => &entry.transitions[2],
            Resource::Pod => &entry.transitions[3],
            Resource::ModernEvent => &entry.transitions[4],
            _ => &entry.transitions[0],
        };
        let is_current = |stored: &&Arc<berth_model::kube::KubeObject>| {
            view.kube.get(&stored.key()).is_some_and(|now| Arc::ptr_eq(now, stored))
        };
        if slot.get().is_none()
            && source
                .stored_objects()
                .filter(|stored| !is_current(stored))
                .any(|stored| Body::open(seal, stored).is_err())
        {
            return Err(Status::new(410, "too old resource version: the sealing key has been replaced since"));
        }
        let matches = |attributes: &Option<Attributes>| {
            attributes.as_ref().is_some_and(|attributes| selection.filter.matches(attributes))
        };
        let event = |transition: &Transition| {
            let kind = match (matches(&transition.before), matches(&transition.after)) {
                (false, true) => "ADDED",
                (true, true) => "MODIFIED",
                (true, false) => "DELETED",
                (false, false) => return None,
            };
            Some((kind, transition.json.clone()))
        };
        Ok(slot.get_or_init(|| transitions(entry, resource, seal)).iter().filter_map(event).collect())
    }

    fn write_bookmark(&self, piece: &mut Vec<u8>, resource: Resource, is_end_of_initial: bool) {
        let mut object = json!({"apiVersion": resource.api_version(), "kind": resource.kind(), "metadata": {"resourceVersion": self.position.to_string()}});
        if is_end_of_initial {
            object["metadata"]["annotations"]["k8s.io/initial-events-end"] = "true".into();
        }
        let mut object = self.format.single(resource, object, self.api.control.now());
        if let Some(rows) = object.get_mut("rows") {
            *rows = json!([]);
        }
        write_event(piece, "BOOKMARK", &to_bytes(&object));
    }
}
