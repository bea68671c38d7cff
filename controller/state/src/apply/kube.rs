//! Commands about objects of the Kubernetes API.
//!
//! Their bodies are sealed, so `apply` cannot look into them. It checks only what competing writers could break: names,
//! revisions and the size of a project. What an object requests is done by other steps of the same transaction (decision 14).

use berth_model::kube::{KubeKey, KubeObject};

use super::check_revision;
use crate::kube::KubeCommand;
use crate::{Change, Cluster, Outcome, Precondition, Rejection};

pub(super) fn execute(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    command: &KubeCommand,
) -> Result<Outcome, Rejection> {
    let (key, object) = match command {
        KubeCommand::Put { action: _, object, is_new, expect } => {
            let key = object.key();
            if !cluster.projects.contains_key(&key.project) {
                return Err(Rejection::ProjectNotFound { name: key.project });
            }
            let replaced = match (is_new, cluster.kube.get(&key)) {
                (true, Some(_)) => return Err(Rejection::NameTaken { kind: key.kind.name().into(), name: key.name }),
                (true, None) => 0,
                (false, _) => find(cluster, &key, *expect)?.size().0,
            };
            // These objects have no quota, but every controller keeps them in memory.
            let count = cluster.kube.size_in(&key.project).saturating_sub(replaced) + object.size().0;
            let max = KubeObject::MAX_IN_PROJECT.0;
            // A full project can still be emptied.
            if count > max && object.size().0 > replaced && !object.meta.is_deleting() {
                let (name, items) = (key.project.to_string(), "bytes of Kubernetes objects".into());
                return Err(Rejection::LimitExceeded { name, items, count, max });
            }
            (key, Some(KubeObject::clone(object)))
        }
        KubeCommand::NoteProgress { key, progress, expect } => {
            (key.clone(), Some(KubeObject { progress: progress.clone(), ..find(cluster, key, *expect)?.clone() }))
        }
        KubeCommand::Remove { key, expect } => find(cluster, key, *expect).map(|_| (key.clone(), None))?,
    };
    cluster.set_kube_object(changes, &key, object);
    Ok(Outcome::Done)
}

fn find<'a>(cluster: &'a Cluster, key: &KubeKey, expect: Precondition) -> Result<&'a KubeObject, Rejection> {
    let missing = || Rejection::NotFound { kind: key.kind.name().into(), name: key.name.clone() };
    let object = cluster.kube.get(key).ok_or_else(missing)?;
    check_revision(key.kind.name(), &key.name, object.meta.revision, expect)?;
    Ok(object)
}
