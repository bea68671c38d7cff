//! Chooses the next call that changes something in a guest cluster, from the stages that are stored.

use berth_model::Millis;
use berth_model::guest_cluster::{GuestNode, NodeStage};

use super::findings::{Pace, Task, elapsed};
use super::plan::Facts;
use super::port::{EtcdMember, Survey};

/// Well within the life of a token.
const ADMISSION_INTERVAL: Millis = Millis::seconds(600);

/// The due task that was tried longest ago, so that one that keeps failing holds up no other. `addons_key` is none while
/// add-ons are being applied. `is_survey_fresh`: nothing has been called since it, and it is only moments old.
pub(super) fn next_task(facts: Facts<'_>, addons_key: Option<&str>, is_survey_fresh: bool) -> Option<Task> {
    let Facts { view, cluster, findings, now, .. } = facts;
    let survey = findings.survey().filter(|survey| survey.identity == cluster.observed.identity)?;
    let mut tasks = Vec::new();
    let is_applied = findings.has_succeeded(&Task::ApplyAddons)
        && findings
            .applied
            .as_ref()
            .is_some_and(|(addons, key)| *addons == cluster.spec.addons && Some(&**key) == addons_key);
    if addons_key
        .is_some_and(|key| key != cluster.observed.addons_applied_with && !is_applied || findings.are_addons_outdated())
    {
        tasks.push(Task::ApplyAddons);
    }
    if !cluster.are_holders_bound() {
        tasks.push(Task::BindHolders(cluster.requests.holders_generation));
    }
    for node in &cluster.nodes {
        let name = node.name.clone();
        let succeeded_at =
            |task: &Task| findings.results.get(task).filter(|(_, result)| result.is_ok()).map(|(at, _)| *at);
        let has_joined = || survey.is_ready(view, node) && facts.of(node).has_kubeadm_ended(Pace::of(cluster), now);
        tasks.extend(match node.stage {
            NodeStage::Waiting | NodeStage::Joined => None,
            NodeStage::Joining if has_joined() => Some(Task::Welcome(name)),
            NodeStage::Joining if node.is_founder => None,
            NodeStage::Joining => Some(Task::Admit(name))
                .filter(|task| succeeded_at(task).is_none_or(|at| elapsed(at, now) >= ADMISSION_INTERVAL)),
            NodeStage::Draining => Some(Task::Drain(name)),
            NodeStage::Leaving => survey
                .member(view, node)
                .filter(|member| may_remove(facts, survey, member))
                .map(|member| Task::RemoveMember(member.id)),
            // Until its VM is gone, a kubelet may register again.
            NodeStage::Deleting => Some(Task::Forget(name)).filter(|task| {
                succeeded_at(task)
                    .is_none_or(|at| findings.survey_after(at).is_some_and(|survey| survey.node(node).is_some()))
            }),
        });
    }
    let strays = findings.strays.iter().filter(|(_, since)| elapsed(**since, now) >= cluster.spec.replace_after);
    tasks.extend(strays.map(|(task, _)| task.clone()));
    let ended_at = |task: &Task| findings.results.get(task).map(|(at, _)| *at);
    let is_due = |task: &Task| {
        (is_survey_fresh || !matches!(task, Task::RemoveMember(_)))
            && ended_at(task).is_none_or(|at| elapsed(at, now) >= Pace::of(cluster).busy)
    };
    // A removal cannot wait for its turn, because any other call makes the survey too old for it.
    tasks
        .into_iter()
        .filter(is_due)
        .min_by_key(|task| (!matches!(task, Task::RemoveMember(_)), ended_at(task), task.clone()))
}

/// Invariant: Etcd keeps its majority. Removing a member that does not work never harms it. One that works leaves only when all
/// others work, and are as many as the spec asks for.
fn may_remove(facts: Facts<'_>, survey: &Survey, member: &EtcdMember) -> bool {
    let stays = |node: &&GuestNode| {
        node.is_control_plane() && node.stage == NodeStage::Joined && survey.member(facts.view, node).is_some()
    };
    let staying = facts.cluster.nodes.iter().filter(stays).count();
    !member.is_healthy && survey.knows_health(facts.view, facts.cluster)
        || member.is_learner
        || survey.is_etcd_whole() && staying >= facts.cluster.spec.control_plane.count as usize
}
