//! DataSources: names for a volume or snapshot, which DataVolumes copy.

use berth_control::Draft;
use berth_model::Name;
use berth_model::kube::{KubeKey, KubeKind};
use berth_state::Cluster;
use serde_json::Value;

use super::{Blocked, Step, snapshot, volume};
use crate::journal::Entry;
use crate::show::vm::PROVISIONING;
use crate::source::{Body, Family, Source};
use crate::translate::volume::{Content, data_source};

/// Whether what a DataSource stands for can be copied.
pub(super) fn check(view: &Cluster, project: &Name, spec: &Value) -> Step {
    match data_source(project, spec)? {
        Content::Copy { name, .. } => volume::ready(view, project, name.as_str()).map(drop),
        Content::Snapshot { name, .. } => {
            snapshot::ready(view, KubeKind::VolumeSnapshot, project, name.as_str()).map(drop)
        }
        Content::Blank | Content::Image(_) | Content::Reference { .. } | Content::Upload => Ok(()),
    }
}

/// What a DataSource stands for, with its namespace.
pub(super) fn resolve(draft: &Draft, project: &Name, name: &str) -> Step<Content> {
    let missing = || Blocked::Waiting(PROVISIONING, format!("there is no DataSource {name:?} in namespace {project}"));
    let stored = draft.view().kube.find(KubeKind::DataSource, project, name).ok_or_else(missing)?;
    Ok(data_source(project, &Body::open(draft.seal(), stored)?.object["spec"])?)
}

/// The DataSources that may have lost their source by a change. The state does not know which one they name.
pub(super) fn concerned<'a>(view: &'a Cluster, entry: &'a Entry) -> impl Iterator<Item = KubeKey> + 'a {
    let is_source = matches!(entry.key.family, Family::Volume | Family::Stored(KubeKind::VolumeSnapshot));
    let is_there = |source: &Source| source.stored_objects().all(|stored| !stored.meta.is_deleting());
    let is_lost = is_source && !entry.after.as_ref().is_some_and(is_there);
    let all = is_lost.then(|| view.kube.in_project(KubeKind::DataSource, &entry.key.project));
    all.into_iter().flatten().map(|stored| stored.key())
}
