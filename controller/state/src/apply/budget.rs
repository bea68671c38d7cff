//! Commands about disruption budgets.

use berth_model::mobility::{BudgetLimit, DisruptionBudget};
use berth_model::placement::Selector;
use berth_model::{Meta, Name};

use super::check_revision;
use crate::budgets::MAX_BUDGETS_PER_PROJECT;
use crate::{Change, Cluster, Outcome, Precondition, Rejection};

const KIND: &str = "disruption budget";

pub(super) fn create(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    budget: DisruptionBudget,
) -> Result<Outcome, Rejection> {
    let Meta { project, name, uid, .. } = &budget.meta;
    if !cluster.projects.contains_key(project) {
        return Err(Rejection::ProjectNotFound { name: project.clone() });
    }
    if cluster.budget(project, name).is_some() {
        return Err(Rejection::NameTaken { kind: KIND.into(), name: name.to_string() });
    }
    if cluster.budgets.values().any(|other| other.meta.uid == *uid) {
        return Err(Rejection::NameTaken { kind: format!("{KIND} uid"), name: uid.to_string() });
    }
    let (count, max) = (cluster.budgets_in(Some(project)).count() as u64 + 1, MAX_BUDGETS_PER_PROJECT as u64);
    if count > max {
        return Err(Rejection::LimitExceeded { name: project.to_string(), items: format!("{KIND}s"), count, max });
    }
    cluster.set_budget(changes, (project.clone(), name.clone()), Some(budget));
    Ok(Outcome::Done)
}

pub(super) fn update(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    key: (Name, Name),
    (vms, limit): (&Selector, BudgetLimit),
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let before = find(cluster, &key, expect)?;
    if (&before.vms, before.limit) != (vms, limit) {
        let meta = Meta { generation: before.meta.generation.next(), ..before.meta.clone() };
        cluster.set_budget(changes, key, Some(DisruptionBudget { meta, vms: vms.clone(), limit }));
    }
    Ok(Outcome::Done)
}

pub(super) fn delete(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    key: (Name, Name),
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    find(cluster, &key, expect)?;
    cluster.set_budget(changes, key, None);
    Ok(Outcome::Done)
}

/// Removes the budgets of a project that is deleted.
pub(super) fn forget_project(cluster: &mut Cluster, changes: &mut Vec<Change>, project: &Name) {
    let names: Vec<Name> = cluster.budgets_in(Some(project)).map(|budget| budget.meta.name.clone()).collect();
    for name in names {
        cluster.set_budget(changes, (project.clone(), name), None);
    }
}

fn find<'a>(cluster: &'a Cluster, key: &(Name, Name), expect: Precondition) -> Result<&'a DisruptionBudget, Rejection> {
    let (_, name) = key;
    let budget =
        cluster.budgets.get(key).ok_or_else(|| Rejection::NotFound { kind: KIND.into(), name: name.to_string() })?;
    check_revision(KIND, name, budget.meta.revision, expect)?;
    Ok(budget)
}
