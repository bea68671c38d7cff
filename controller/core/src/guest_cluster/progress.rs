//! Turns the findings into what users read: what each node, the API server and the add-ons wait for.
//!
//! Each other text is a change of the object, so none contains a time or a count of attempts.

use berth_model::guest_cluster::{GuestNode, NodeStage};

use super::balancing::is_member_with_new_disk;
use super::findings::Task;
use super::plan::{Facts, Plan};
use super::port::NodeConsole;

/// Guests choose some of these texts.
const MAX_CLAUSE_CHARS: usize = 400;
/// More consoles would tell nothing new, and the object is stored whole.
const MAX_CONSOLES: usize = 8;

pub(super) fn clause(text: &str) -> String {
    berth_text::terminal::excerpt(text, MAX_CLAUSE_CHARS)
}

impl Plan<'_> {
    /// `addons_key` is what the add-ons must have been applied with.
    pub(super) fn describe(&mut self, addons_key: &str) {
        let facts @ Facts { view, cluster, findings, .. } = self.facts;
        if cluster.meta.is_deleting() {
            self.nodes.iter_mut().for_each(|node| node.waits_for.clear());
            return;
        }
        let (servers, (failures, reason)) = (findings.servers(view, cluster).len(), &findings.failures);
        if findings.survey().is_some() {
            self.observed.api_problem.clear();
        } else if servers == 0 && !findings.strangers.is_empty() {
            self.observed.api_problem = "the control plane has lost its disk, and answers as another cluster".into();
        } else if servers == 0 {
            self.observed.api_problem = "no control-plane node runs".into();
        } else if *failures > servers {
            self.observed.api_problem = clause(reason);
        }
        self.describe_addons(addons_key);
        let mut consoles = 0;
        for node in &mut self.nodes {
            // An earlier survey has seen it with its old disk.
            if is_member_with_new_disk(view, node) {
                node.is_ready &=
                    facts.of(node).runs_since.is_some_and(|(_, since)| findings.survey_after(since).is_some());
            }
            describe_node(facts, node, !self.observed.identity.is_empty() && cluster.requests.restore.is_none());
            consoles += usize::from(!node.console.is_empty());
            if consoles > MAX_CONSOLES {
                node.console.clear();
            }
        }
        let observed = &mut self.observed;
        observed.has_been_ready |= findings.survey().is_some()
            && observed.is_settled
            && !observed.addons_applied_with.is_empty()
            && observed.addons_wait_for.is_empty()
            && self.nodes.iter().all(|node| node.is_ready || node.stage == NodeStage::Deleting);
    }

    fn describe_addons(&mut self, key: &str) {
        let (Facts { cluster, findings, .. }, observed) = (self.facts, &mut self.observed);
        if observed.addons_applied_with != key {
            observed.addons_applied_with.clear();
        }
        let is_current =
            findings.applied.as_ref().is_some_and(|(addons, with)| *addons == cluster.spec.addons && with == key);
        // Only a later survey knows whether they work.
        if let Some((at, Ok(()))) = findings.results.get(&Task::ApplyAddons)
            && is_current
            && !observed.identity.is_empty()
            && findings.survey_after(*at).is_some()
        {
            key.clone_into(&mut observed.addons_applied_with);
        }
        if observed.addons_applied_with.is_empty() {
            observed.addons_wait_for = findings.error_of(&Task::ApplyAddons).map_or_default(|error| clause(error));
        } else if let Some(survey) = findings.survey() {
            let refusal = findings.error_of(&Task::ApplyAddons).filter(|_| survey.are_addons_outdated);
            observed.addons_wait_for = clause(&refusal.cloned().unwrap_or_else(|| survey.unready_addons.join("; ")));
        }
    }
}

fn describe_node(facts: Facts<'_>, node: &mut GuestNode, has_api: bool) {
    let (Facts { view, findings, .. }, name) = (facts, node.name.clone());
    let survey = findings.survey();
    let found = survey.and_then(|survey| survey.node(node));
    let error = |task: Task| findings.error_of(&task).cloned();
    let reading = facts.of(node).console.as_ref();
    if node.stage >= NodeStage::Joined {
        node.has_failed = false;
        node.console.clear();
    } else if let Some(reading) = reading {
        node.has_failed = reading.console.failure.is_some();
        node.console = reading.shown.as_ref().map_or_default(|(_, tail)| tail.clone());
    }
    let unready = |survey: &super::port::Survey| match found {
        None => "the API server has no Node for it".to_owned(),
        Some(found) if !found.is_ready && found.message.is_empty() => "its Node is not ready".to_owned(),
        Some(found) if !found.is_ready => format!("its Node is not ready: {}", found.message),
        Some(_) if survey.is_ready(view, node) => String::new(),
        Some(found) => match found.unready_static_pod.filter(|_| survey.votes(view, node)) {
            Some(pod) => format!("its static pod {pod} is not ready"),
            None => "its member of etcd does not work".to_owned(),
        },
    };
    let text = match (node.stage, reading.map(|reading| &reading.console)) {
        (NodeStage::Waiting | NodeStage::Joining, Some(console)) if let Some(failure) = &console.failure => {
            failure.clone()
        }
        // An earlier leader has read it.
        (NodeStage::Waiting | NodeStage::Joining, None) if !node.console.is_empty() || node.has_failed => return,
        (NodeStage::Waiting | NodeStage::Joining, Some(console)) if console.step.is_empty() && found.is_none() => {
            if node.console.is_empty() {
                "it boots".into()
            } else {
                "its user data has not begun to run: it boots slowly, or its image lacks cloud-init and kubeadm".into()
            }
        }
        (NodeStage::Joining, Some(console))
            if console.step.starts_with(NodeConsole::STEP_BEFORE_RESTORE)
                && let Some((_, Err(problem))) = &findings.delivery =>
        {
            format!("it cannot get the backup: {problem}")
        }
        (NodeStage::Waiting, _) if !has_api => "it waits for the API server".into(),
        (NodeStage::Waiting, _) => "it waits until all members of etcd work, and none is joining".into(),
        (NodeStage::Joining, console) => error(Task::Admit(name.clone()))
            .or_else(|| error(Task::Welcome(name)))
            .or_else(|| survey.filter(|_| found.is_some()).map(unready).filter(|text| !text.is_empty()))
            .or_else(|| {
                console
                    .filter(|console| !console.step.is_empty())
                    .map(|console| format!("it is at the step {:?}", console.step))
            })
            .or_else(|| found.map(|_| "its Node is ready, but its console does not show the end of kubeadm".into()))
            .unwrap_or_else(|| "it boots".into()),
        (NodeStage::Joined, _) => match survey {
            Some(survey) => unready(survey),
            None if node.is_ready => String::new(),
            None => return,
        },
        (NodeStage::Draining, _) => error(Task::Drain(name)).unwrap_or_else(|| "its pods are evicted".into()),
        (NodeStage::Leaving, _) => survey
            .and_then(|survey| error(Task::RemoveMember(survey.member(view, node)?.id)))
            .unwrap_or_else(|| "it leaves etcd when enough other members work".into()),
        (NodeStage::Deleting, _) => error(Task::Forget(name)).unwrap_or_default(),
    };
    node.waits_for = clause(&text);
}
