//! Which rules that came after release 0.2 apply to an object (invariant: Later rules delete nothing earlier).
//!
//! Releases 0.2 and 0.3 did not note which of them wrote an object, and 0.2 stored fields that had no effect then. So a
//! rule applies to what a client writes from now on, and to what provably relied on it. Without a note, it does not
//! apply: that is also the safe result if a controller of an earlier release writes the object and drops the notes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use berth_control::Draft;
use berth_model::kube::{KubeAction, KubeKind, KubeObject};
use berth_model::vm::{Machine, Vm};
use berth_model::{Actor, Millis, Timestamp};
use berth_state::Cluster;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::deletion::is_gone;
use crate::json::{self, Json as _};
use crate::resource::Resource;
use crate::source::Body;
use crate::store::record::{put, seal};
use crate::translate::probe::{self, LIVENESS, READINESS};

/// The times of one write differ by this at most: one has whole seconds, and another may come from the leader's clock.
const SAME_WRITE: Millis = Millis::seconds(5);

/// A part of the sealed body, and so a stored format.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LaterRules {
    /// UIDs of owners that take the object with them, among those of which that is [not certain](is_doubtful).
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    owners: BTreeSet<String>,
    /// The templates of a VirtualMachine that adopt an existing DataVolume. None if it may be one of release 0.2.
    #[serde(skip_serializing_if = "Option::is_none")]
    adopting: Option<BTreeSet<String>>,
    /// By the field of each probe, whether its writer had the rights for it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    probes: BTreeMap<String, bool>,
}

impl LaterRules {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether the loss of this owner makes the object garbage.
    pub(super) fn follows_owner(&self, stored: &KubeObject, object: &Value, owner: &Value) -> bool {
        !is_doubtful(stored, object, owner) || self.owners.contains(owner["uid"].text())
    }

    pub(super) fn adopts(&self, template: &str) -> bool {
        self.adopting.as_ref().is_some_and(|names| names.contains(template))
    }

    /// Whether the probe in this field may run; none until the leader has decided it.
    pub(crate) fn allows_probe(&self, field: &str) -> Option<bool> {
        self.probes.get(field).copied()
    }

    /// The notes after a client has written `new`, with rights that are checked for all that it adds. `vm` is Berth's own
    /// VM of a VirtualMachine, if that exists.
    pub(crate) fn after_write(
        draft: &Draft,
        kind: KubeKind,
        previous: Option<&KubeObject>,
        vm: Option<&Vm>,
        new: &Value,
    ) -> Self {
        if kind != KubeKind::VirtualMachine && owners(new).is_empty() {
            return Self::default();
        }
        let opened = previous.and_then(|stored| Some((stored, Body::open(draft.seal(), stored).ok()?)));
        // Before the writer becomes the author, or it would lend its rights to a probe.
        let (before, old) =
            opened.map_or_else(Default::default, |(stored, body)| (decided(draft.view(), stored, &body), body.object));
        let mut after = Self::default();
        for owner in owners(new).iter().filter(|owner| may_be_doubtful(kind, owner)) {
            let uid = owner["uid"].text();
            if before.owners.contains(uid) || owners(&old).iter().all(|other| other["uid"] != uid) {
                after.owners.insert(uid.to_owned());
            }
        }
        if kind != KubeKind::VirtualMachine {
            return after;
        }
        for field in [READINESS, LIVENESS].into_iter().filter(|field| !machine(new)[field].is_null()) {
            let is_allowed = machine(&old)[field] != machine(new)[field] || before.allows_probe(field) == Some(true);
            after.probes.insert(field.to_owned(), is_allowed);
        }
        // Only from cluster version 3 on does a VM get a machine type or a CPU model.
        let is_later = previous.is_none()
            || before.adopting.is_some()
            || vm.is_some_and(|vm| vm.spec.machine != Machine::default());
        let adopts = |name: &&str| before.adopts(name) || templates(&old).all(|other| other != *name);
        after.adopting = is_later.then(|| templates(new).filter(adopts).map(str::to_owned).collect());
        after
    }
}

/// Stores what can be decided about an object of an earlier release. Returns the record after that.
pub(super) fn catch_up(draft: &mut Draft, stored: Arc<KubeObject>) -> Arc<KubeObject> {
    if stored.meta.is_deleting() || stored.kind != KubeKind::VirtualMachine && stored.owner_uids.is_empty() {
        return stored;
    }
    let Ok(body) = Body::open(draft.seal(), &stored) else { return stored };
    let later_rules = decided(draft.view(), &stored, &body);
    if later_rules == body.later_rules {
        return stored;
    }
    let result = seal(draft, stored.meta.uid, &Body { later_rules, ..body }).and_then(|body| {
        put(draft, &Actor::leader(), KubeAction::Update, KubeObject { body, ..KubeObject::clone(&stored) })
    });
    // A full project must not hold up what else the object waits for.
    if let Err(status) = result {
        tracing::debug!("cannot note the rules for {}: {}", stored.key(), status.message);
    }
    draft.view().kube.get(&stored.key()).cloned().unwrap_or(stored)
}

/// The notes of an object, with what the state tells about those that are missing.
fn decided(view: &Cluster, stored: &KubeObject, Body { object, later_rules, .. }: &Body) -> LaterRules {
    let (mut rules, project) = (later_rules.clone(), &stored.meta.project);
    for owner in owners(object).iter().filter(|owner| !later_rules.follows_owner(stored, object, owner)) {
        let is_meant = match adopted_at(stored, object, owner) {
            // Release 0.2 adopted nothing, so a VM that did so when it was created is younger.
            Some(at) => view
                .kube
                .find(KubeKind::VirtualMachine, project, owner["name"].text())
                .is_some_and(|vm| owner["uid"] == vm.meta.uid.as_str() && is_same_write(at, vm.meta.created_at)),
            // A client of release 0.2 can have named only an object of another cluster.
            None => !is_gone(view, stored, owner),
        };
        rules.owners.extend(is_meant.then(|| owner["uid"].text().to_owned()));
    }
    let has_probe = |field: &&str| stored.kind == KubeKind::VirtualMachine && !machine(object)[field].is_null();
    for field in [READINESS, LIVENESS].into_iter().filter(has_probe) {
        let is_allowed = || probe::RIGHTS.iter().all(|right| view.is_allowed(&stored.author, *right, Some(project)));
        rules.probes.entry(field.to_owned()).or_insert_with(is_allowed);
    }
    rules
}

/// Whether release 0.2 may have kept the object after the loss of this owner.
fn is_doubtful(stored: &KubeObject, object: &Value, owner: &Value) -> bool {
    has_later_kind(stored.kind, owner) || adopted_at(stored, object, owner).is_some()
}

fn may_be_doubtful(kind: KubeKind, owner: &Value) -> bool {
    has_later_kind(kind, owner) || is_vm_of_data_volume(kind, owner)
}

/// Whether release 0.2 stored objects of this kind, but did not know that of the owner.
fn has_later_kind(kind: KubeKind, owner: &Value) -> bool {
    use Resource as R;
    // Later kinds were appended.
    kind <= KubeKind::Namespace
        && resource_of(owner).is_some_and(|resource| {
            !matches!(
                resource,
                R::ConfigMap
                    | R::Event
                    | R::Namespace
                    | R::Node
                    | R::Claim
                    | R::PersistentVolume
                    | R::Pod
                    | R::Secret
                    | R::ServiceAccount
                    | R::VirtualMachine
                    | R::Instance
                    | R::Instancetype
                    | R::ClusterInstancetype
                    | R::Preference
                    | R::ClusterPreference
                    | R::DataVolume
                    | R::StorageProfile
                    | R::StorageClass
                    | R::Role
                    | R::RoleBinding
                    | R::AccessReview
                    | R::RulesReview
                    | R::SelfReview
            )
        })
}

fn is_vm_of_data_volume(kind: KubeKind, owner: &Value) -> bool {
    kind == KubeKind::DataVolume && resource_of(owner) == Some(Resource::VirtualMachine)
}

/// When Berth gave an existing DataVolume to this VM, by its managed fields. None if the VM has created it, or a client
/// has named the owner.
fn adopted_at<'a>(stored: &KubeObject, object: &'a Value, owner: &Value) -> Option<&'a str> {
    let is_by_berth =
        |entry: &&Value| entry["manager"] == "berth" && !entry["fieldsV1"]["f:metadata"]["f:ownerReferences"].is_null();
    let at = object["metadata"]["managedFields"].items().iter().find(is_by_berth)?["time"].text();
    (is_vm_of_data_volume(stored.kind, owner) && !is_same_write(at, stored.meta.created_at)).then_some(at)
}

/// Times in the form of the API sort like their texts.
fn is_same_write(at: &str, other: Timestamp) -> bool {
    let earliest = Timestamp::from_millis(other.as_millis().saturating_sub(SAME_WRITE.0));
    (json::time(earliest).as_str()..=json::time(other.plus(SAME_WRITE)).as_str()).contains(&at)
}

fn resource_of(owner: &Value) -> Option<Resource> {
    Resource::of_kind(owner["apiVersion"].text(), owner["kind"].text())
}

fn owners(object: &Value) -> &[Value] {
    object["metadata"]["ownerReferences"].items()
}

fn machine(object: &Value) -> &Value {
    &object["spec"]["template"]["spec"]
}

fn templates(object: &Value) -> impl Iterator<Item = &str> {
    object["spec"]["dataVolumeTemplates"].items().iter().map(|template| template["metadata"]["name"].text())
}
