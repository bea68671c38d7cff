//! Gets and lists objects. All pages of a list show the same revision.
//!
//! The state is a persistent structure, so a list keeps the version at which it began instead of copying objects. Only
//! the controller that served the first page has that version; another one answers as for an expired token.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use berth_control::{Consistency, Seal};
use berth_model::{Actor, Name, Revision, Timestamp};
use berth_state::Cluster;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::json::{Json as _, to_bytes};
use crate::resource::Resource;
use crate::show::pod;
use crate::source::{Family, Key, Source, VmSource};
use crate::status::{Result, Status};
use crate::wire::filter::Filter;
use crate::wire::request::{Call, Target};
use crate::wire::response::{self, Format, Response};
use crate::{Api, access, show};

/// A response is sent in pieces of about this size, so that a list of any length takes little memory.
const PIECE_BYTES: usize = 48 << 10;
/// Other requests get their turn after this many sources, also if a selector matches none of them.
pub(crate) const SOURCES_PER_PIECE: usize = 128;

/// Walks over the objects that a request selects and that its client may see.
#[derive(Debug)]
pub(crate) struct Cursor {
    pub(crate) view: Arc<Cluster>,
    pub(crate) selection: Selection,
    /// Index into the families of the selection.
    family: usize,
    after: Option<Key>,
}

#[derive(Debug)]
pub(crate) struct Selection {
    pub(crate) resource: Resource,
    pub(crate) actor: Actor,
    pub(crate) filter: Filter,
    namespace: Option<Name>,
    families: Vec<Family>,
}

impl Selection {
    pub(crate) fn of(call: &Call, target: &Target) -> Result<Self> {
        Ok(Self {
            resource: target.resource,
            actor: call.client.actor.clone(),
            filter: Filter::parse(call, target)?,
            namespace: target.namespace.clone(),
            families: Family::giving(target.resource),
        })
    }

    /// The name that sources of this family must have, if the selectors say so.
    fn source_name(&self, family: Family) -> Option<&str> {
        match (self.resource, family) {
            (Resource::Event, Family::Vm) => self.filter.required("involvedObject.name"),
            (Resource::ModernEvent, Family::Vm) => self.filter.required("regarding.name"),
            (Resource::PersistentVolume, _) => None,
            (Resource::Pod, _) => self.filter.name().map(|name| pod::vm_name(name).unwrap_or(name)),
            _ => self.filter.name(),
        }
    }

    /// Whether the source with this key may give selected objects.
    pub(crate) fn concerns(&self, key: &Key) -> bool {
        self.families.contains(&key.family)
            && self.namespace.as_ref().is_none_or(|namespace| *namespace == key.project)
            && self.source_name(key.family).is_none_or(|name| name == key.name)
    }

    fn objects(&self, source: Option<&Source>, seal: &dyn Seal) -> Vec<Value> {
        let mut objects = source.map_or_default(|source| show::objects(self.resource, source, seal));
        objects.retain(|object| self.filter.selects(self.resource, object));
        objects
    }

    /// Saves building the JSON of most VMs in a large cluster.
    fn excludes_early(&self, source: &Source) -> bool {
        match (self.resource, source) {
            (Resource::VirtualMachine, Source::Vm(VmSource { stored: None, vm: Some(vm), .. })) => {
                !self.filter.labels.matches(&vm.meta.labels)
            }
            (Resource::Pod, Source::Vm(source)) => {
                let is_elsewhere = |host| pod::stays(source).all(|stay| stay.host_name.as_str() != host);
                self.filter.required("spec.nodeName").is_some_and(is_elsewhere)
            }
            _ => false,
        }
    }
}

impl Cursor {
    pub(crate) const fn new(view: Arc<Cluster>, selection: Selection) -> Self {
        Self { view, selection, family: 0, after: None }
    }

    fn next_key(&self, family: Family) -> Option<Key> {
        let Selection { namespace, resource, .. } = &self.selection;
        match namespace.as_ref().zip(self.selection.source_name(family)).filter(|_| resource.is_namespaced()) {
            Some((project, name)) => {
                self.after.is_none().then(|| Key { family, project: project.clone(), name: name.into() })
            }
            None => family.next_key(&self.view, namespace.as_ref(), self.after.as_ref()),
        }
    }

    /// The selected objects of the next source, which may be none. None at the end.
    pub(crate) fn next_objects(&mut self, seal: &dyn Seal) -> Option<Vec<Value>> {
        self.next_source().map(|source| self.selection.objects(source.as_ref(), seal))
    }

    /// Like [`Cursor::next_objects`], as the encoded items of a list.
    fn next_items(&mut self, seal: &dyn Seal, format: Format, now: Timestamp) -> Option<Vec<Vec<u8>>> {
        let (source, resource) = (self.next_source()?, self.selection.resource);
        if let (Some(Source::Stored(stored)), Format::Object) = (&source, format)
            && self.selection.filter.selects_all()
            && resource != Resource::ModernEvent
            && let Some(json) = show::encode_stored(resource, stored, seal)
        {
            return Some(vec![json]);
        }
        let objects = self.selection.objects(source.as_ref(), seal);
        Some(objects.into_iter().map(|object| to_bytes(&format.item(resource, object, now))).collect())
    }

    #[expect(clippy::option_option, reason = "none at the end, and the inner none for a source that is left out")]
    fn next_source(&mut self) -> Option<Option<Source>> {
        let key = loop {
            match self.next_key(*self.selection.families.get(self.family)?) {
                Some(key) => break key,
                None => (self.family, self.after) = (self.family + 1, None),
            }
        };
        let selection = &self.selection;
        let source = selection.concerns(&key).then(|| key.source(&self.view)).flatten().filter(|source| {
            !selection.excludes_early(source)
                && access::may_see(&self.view, &selection.actor, selection.resource, &key, source)
        });
        self.after = Some(key);
        Some(source)
    }
}

/// Where the next page begins. Without a revision, it is read from the newest state.
#[derive(Debug, Serialize, Deserialize)]
struct Continuation {
    revision: Option<Revision>,
    family: usize,
    after: Option<(Name, String)>,
}

impl Continuation {
    fn encode(&self) -> String {
        BASE64_URL_SAFE_NO_PAD.encode(serde_json::to_vec(self).expect("plain values can be encoded"))
    }

    fn decode(text: &str) -> Result<Self> {
        let decoded =
            BASE64_URL_SAFE_NO_PAD.decode(text).ok().and_then(|bytes| serde_json::from_slice::<Self>(&bytes).ok());
        decoded.ok_or_else(|| Status::bad_request("the continue token is not valid"))
    }
}

/// The states of lists that have more pages. They share most of their memory with the current state.
#[derive(Debug, Default)]
pub(crate) struct PinnedViews(Mutex<VecDeque<(Instant, Arc<Cluster>)>>);

impl PinnedViews {
    const LIFETIME: Duration = Duration::from_secs(300);
    const MAX_VIEWS: usize = 64;

    fn views(&self) -> std::sync::MutexGuard<'_, VecDeque<(Instant, Arc<Cluster>)>> {
        let mut views = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        views.retain(|(since, _)| since.elapsed() < Self::LIFETIME);
        views
    }

    pub(crate) fn drop_expired(&self) {
        drop(self.views());
    }

    fn get(&self, revision: Revision) -> Option<Arc<Cluster>> {
        self.views().iter().find(|(_, view)| view.revision == revision).map(|(_, view)| Arc::clone(view))
    }

    fn pin(&self, view: &Arc<Cluster>) {
        let mut views = self.views();
        views.retain(|(_, pinned)| pinned.revision != view.revision);
        views.truncate(Self::MAX_VIEWS - 1);
        views.push_front((Instant::now(), Arc::clone(view)));
    }
}

impl Api {
    /// The state for a read. Without a revision it is the newest; otherwise any that is not older.
    pub(crate) async fn view_since(&self, revision: Option<Revision>) -> Result<Arc<Cluster>> {
        let view = self.control.view(Consistency::Stale).await?;
        if view.info.is_some() && revision.is_some_and(|revision| revision <= view.revision) {
            return Ok(view);
        }
        let view = self.control.view(Consistency::Linearizable).await?;
        match revision {
            Some(revision) if revision > view.revision => {
                let message = format!("Too large resource version: {revision}, current: {}", view.revision);
                Err(Status::new(504, message).with_cause("ResourceVersionTooLarge", "", "Too large resource version"))
            }
            _ => Ok(view),
        }
    }

    pub(crate) async fn get(&self, call: &Call, target: &Target) -> Result<Response> {
        let (format, view) = (Format::of(call)?, self.view_since(call.resource_version()?).await?);
        let seal = self.control.seal();
        let is_only_zone = target.resource == Resource::Node
            && access::Permissions::of(&view, seal, &call.client.actor).allow_zone_of(target);
        if !is_only_zone {
            self.authorise(&view, call, target, "get")?;
        }
        let found = show::find(&view, seal, target).ok_or_else(|| target.not_found())?;
        let object = if is_only_zone { show::cluster::zone_of_node(&found.object) } else { found.object };
        Ok(response::json(200, &format.single(target.resource, object, self.control.now())))
    }

    pub(crate) async fn list(&self, call: &Call, target: &Target) -> Result<Response> {
        let (format, selection) = (Format::of(call)?, Selection::of(call, target)?);
        let limit = call.number("limit")?.filter(|limit| *limit > 0).unwrap_or(u64::MAX);
        let token = Some(call.parameter("continue")).filter(|token| !token.is_empty());
        let continuation = token.map(Continuation::decode).transpose()?;
        let requested = call.resource_version()?;
        let exact = match &continuation {
            Some(continuation) => continuation.revision,
            None => requested.filter(|_| call.parameter("resourceVersionMatch") == "Exact"),
        };
        let newest = self.view_since(requested.or(exact)).await?;
        // With the newest rights, so that an old continue token does not outlive a revocation.
        self.authorise(&newest, call, target, "list")?;
        let view = match exact.filter(|exact| *exact != newest.revision) {
            Some(exact) => self
                .pinned_views
                .get(exact)
                .ok_or_else(|| Status::new(410, format!("too old resource version: {exact}"))),
            None => Ok(newest),
        };
        let mut cursor = match (view, &continuation) {
            (Ok(view), _) => Cursor::new(view, selection),
            (Err(expired), None) => return Err(expired),
            // The client can start again, or go on and accept that the pages do not fit together.
            (Err(expired), Some(Continuation { family, after, .. })) => {
                let mut status = expired.to_json();
                status["metadata"]["continue"] =
                    Continuation { revision: None, family: *family, after: after.clone() }.encode().into();
                return Ok(response::json(410, &status));
            }
        };
        if let Some(Continuation { family, after, .. }) = continuation {
            let key = after.zip(cursor.selection.families.get(family)).map(|((project, name), family)| Key {
                family: *family,
                project,
                name,
            });
            let has_wrong_name = |key: &Key| match key.family {
                Family::Vm | Family::Budget => key.name.parse::<Name>().is_err(),
                Family::Volume => Name::subdomain(&key.name).is_err(),
                _ => false,
            };
            if key.as_ref().is_some_and(has_wrong_name) {
                return Err(Status::bad_request("the continue token is not valid"));
            }
            (cursor.family, cursor.after) = (family, key);
        }
        let page = Page { api: self.clone(), cursor, format, limit, count: 0, has_begun: false };
        Ok(response::stream(futures::stream::unfold(Some(page), async |page| {
            let mut page = page?;
            if page.has_begun {
                tokio::task::yield_now().await;
            }
            let (piece, is_last) = page.next_piece();
            Some((piece, (!is_last).then_some(page)))
        })))
    }
}

struct Page {
    api: Api,
    cursor: Cursor,
    format: Format,
    limit: u64,
    count: u64,
    has_begun: bool,
}

impl Page {
    /// Returns the next bytes of the response, and whether they are the last.
    fn next_piece(&mut self) -> (Bytes, bool) {
        let (resource, now) = (self.cursor.selection.resource, self.api.control.now());
        let mut piece = Vec::with_capacity(if self.has_begun { PIECE_BYTES + PIECE_BYTES / 4 } else { 0 });
        if !std::mem::replace(&mut self.has_begun, true) {
            let (list, items) = self.format.list(resource);
            piece = to_bytes(&list);
            piece.pop();
            piece.extend(format!(",\"{items}\":[").bytes());
        }
        for _ in 0..SOURCES_PER_PIECE {
            let (family, after) = (self.cursor.family, self.cursor.after.clone());
            let Some(objects) = self.cursor.next_items(self.api.control.seal(), self.format, now) else {
                return (self.finish(piece, None), true);
            };
            // The objects of one source stay on one page.
            if !objects.is_empty() && self.count > 0 && self.count + objects.len() as u64 > self.limit {
                self.api.pinned_views.pin(&self.cursor.view);
                let after = after.map(|key| (key.project, key.name));
                return (
                    self.finish(
                        piece,
                        Some(&Continuation { revision: Some(self.cursor.view.revision), family, after }),
                    ),
                    true,
                );
            }
            for object in objects {
                piece.extend((self.count > 0).then_some(b','));
                piece.extend(object);
                self.count += 1;
            }
            if piece.len() >= PIECE_BYTES {
                break;
            }
        }
        (piece.into(), false)
    }

    fn finish(&self, mut piece: Vec<u8>, continuation: Option<&Continuation>) -> Bytes {
        let mut metadata = json!({"resourceVersion": self.cursor.view.revision.to_string()});
        metadata.set("continue", continuation.map(Continuation::encode));
        piece.extend(format!("],\"metadata\":{metadata}}}\n").bytes());
        piece.into()
    }
}
