//! What this leader has learnt about one guest cluster, and since when. None of it is stored: like the silence of a host, every
//! wait starts again with a new leader.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use berth_model::guest_cluster::{Addons, GuestCluster, GuestNode, NodeStage};
use berth_model::vm::{Vm, VmPhase};
use berth_model::{Millis, Name};
use berth_state::Cluster;

use super::backups::Outcome;
use super::port::{EtcdMember, NodeConsole, Survey, SurveyedNode};
use crate::status::phase_of;

/// An image without cloud-init says nothing at all, and must be named within a minute.
const SILENCE_LIMIT: Millis = Millis::seconds(45);
/// Each refresh of the shown end of a console is a change of the object.
const CONSOLE_REFRESH: Millis = Millis::seconds(60);

/// The times that depend on the speed of the nodes.
#[derive(Clone, Copy)]
pub(super) struct Pace {
    /// Between two surveys while something changes, and before an action is repeated.
    pub(super) busy: Millis,
    pub(super) idle: Millis,
    /// A step that takes longer hangs.
    pub(super) step: Millis,
    /// Longer than kubeadm waits for anything once the node is registered.
    pub(super) kubeadm: Millis,
    /// A node that has not joined after this time is replaced.
    pub(super) join: Millis,
}

impl Pace {
    pub(super) const fn of(cluster: &GuestCluster) -> Self {
        let [busy, idle, step, kubeadm, join] =
            if cluster.spec.is_slow { [20, 30, 900, 2700, 5400] } else { [3, 15, 180, 330, 1200] };
        Self {
            busy: Millis::seconds(busy),
            idle: Millis::seconds(idle),
            step: Millis::seconds(step),
            kubeadm: Millis::seconds(kubeadm),
            join: Millis::seconds(join),
        }
    }
}

#[derive(Default)]
pub(super) struct Findings {
    /// None after a failure.
    pub(super) answer: Option<Answer>,
    /// Number of surveys in a row that have failed, and why the last one did.
    pub(super) failures: (usize, String),
    /// Since when an API server that has answered before does not.
    pub(super) silent_since: Option<Millis>,
    /// Nodes that have answered as another cluster.
    pub(super) strangers: BTreeSet<Name>,
    pub(super) nodes: BTreeMap<Name, NodeFindings>,
    /// Nodes and members of etcd that the cluster does not know and that do not work, and since when. A restore leaves such.
    pub(super) strays: BTreeMap<Task, Millis>,
    /// When each action ended last, and how.
    pub(super) results: BTreeMap<Task, (Millis, Result<(), String>)>,
    /// What the last `ApplyAddons` was given.
    pub(super) applied: Option<(Addons, String)>,
    pub(super) backup: Option<Outcome>,
    /// When a founder was last given a backup, and how that ended.
    pub(super) delivery: Option<(Millis, Result<(), String>)>,
}

pub(super) struct Answer {
    pub(super) asked_at: Millis,
    pub(super) server: Name,
    pub(super) survey: Survey,
}

/// An action without its data.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Task {
    RemoveMember(u64),
    /// With their generation.
    BindHolders(u32),
    ApplyAddons,
    Welcome(Name),
    Admit(Name),
    Drain(Name),
    Forget(Name),
}

pub(super) struct NodeFindings {
    stage: NodeStage,
    pub(super) stage_since: Millis,
    /// Since when its VM has run, or has not; none while it has no host.
    pub(super) runs_since: Option<(bool, Millis)>,
    /// Since when its VM does not exist.
    pub(super) gone_since: Option<Millis>,
    /// Only counts while the API server answers.
    pub(super) unready_since: Option<Millis>,
    /// Since when all surveys have found it ready.
    ready_since: Option<Millis>,
    pub(super) console: Option<Reading>,
    pub(super) is_reading: bool,
}

pub(super) struct Reading {
    pub(super) at: Millis,
    pub(super) console: NodeConsole,
    step_since: Millis,
    /// Whether the step is from this reading, and not from an earlier one.
    has_own_step: bool,
    /// The end of the console, and when it was taken, once the step hangs.
    pub(super) shown: Option<(Millis, String)>,
}

pub(super) const fn elapsed(since: Millis, now: Millis) -> Millis {
    Millis(now.0.saturating_sub(since.0))
}

/// None if it is deleted.
pub(super) fn vm_of<'a>(view: &'a Cluster, node: &GuestNode) -> Option<&'a Arc<Vm>> {
    view.vms.get(&node.vm).filter(|vm| !vm.meta.is_deleting())
}

/// A guest outlives the libvirt of its host, so its last known state counts: the node is not replaced for that.
pub(super) fn is_running(view: &Cluster, node: &GuestNode) -> bool {
    vm_of(view, node).is_some_and(|vm| crate::status::last_known_phase(view, vm) == VmPhase::Running)
}

/// A member has no name until it has started.
pub(super) fn is_member(view: &Cluster, node: &GuestNode, member: &EtcdMember) -> bool {
    if !member.name.is_empty() {
        return member.name == node.name.as_str();
    }
    let nic = vm_of(view, node).and_then(|vm| vm.nics.first());
    node.is_control_plane() && nic.is_some_and(|nic| member.address == Some(IpAddr::V4(nic.address.v4)))
}

fn is_known(view: &Cluster, cluster: &GuestCluster, member: &EtcdMember) -> bool {
    cluster.nodes.iter().any(|node| node.stage < NodeStage::Deleting && is_member(view, node, member))
}

impl Survey {
    pub(super) fn node(&self, node: &GuestNode) -> Option<&SurveyedNode> {
        self.nodes.iter().find(|found| found.name == node.name.as_str())
    }

    pub(super) fn member(&self, view: &Cluster, node: &GuestNode) -> Option<&EtcdMember> {
        self.members.iter().find(|member| is_member(view, node, member))
    }

    pub(super) fn is_etcd_whole(&self) -> bool {
        !self.members.is_empty() && self.members.iter().all(|member| member.is_healthy && !member.is_learner)
    }

    /// The survey has had an answer from a majority of etcd. If it finds none that works, it is wrong about the members: they have
    /// an alarm, such as a full database, or only the leader cannot reach them. Members that are no nodes are not asked.
    pub(super) fn knows_health(&self, view: &Cluster, cluster: &GuestCluster) -> bool {
        let voters = self.members.iter().filter(|member| !member.is_learner);
        let broken = voters.clone().filter(|member| !member.is_healthy && is_known(view, cluster, member));
        2 * broken.count() < voters.count()
    }

    /// Whether the member of a control-plane node may work, whatever the survey says. A host that reaches no controller may still
    /// serve its guests, but the leader cannot ask them.
    pub(super) fn may_misjudge(&self, view: &Cluster, cluster: &GuestCluster, node: &GuestNode) -> bool {
        let is_cut_off = vm_of(view, node).is_some_and(|vm| phase_of(view, vm) == VmPhase::Unknown)
            && self.node(node).is_some_and(|found| found.is_ready);
        is_cut_off || !self.knows_health(view, cluster)
    }

    pub(super) fn votes(&self, view: &Cluster, node: &GuestNode) -> bool {
        self.member(view, node).is_some_and(|member| member.is_healthy && !member.is_learner)
    }

    pub(super) fn is_ready(&self, view: &Cluster, node: &GuestNode) -> bool {
        let serves = |found: &SurveyedNode| found.unready_static_pod.is_none() && self.votes(view, node);
        self.node(node).is_some_and(|found| found.is_ready && (!node.is_control_plane() || serves(found)))
    }
}

impl Findings {
    pub(super) fn survey(&self) -> Option<&Survey> {
        self.answer.as_ref().map(|answer| &answer.survey)
    }

    /// The survey, if it was asked for after this time.
    pub(super) fn survey_after(&self, time: Millis) -> Option<&Survey> {
        self.answer.as_ref().filter(|answer| answer.asked_at >= time).map(|answer| &answer.survey)
    }

    pub(super) fn has_succeeded(&self, task: &Task) -> bool {
        self.results.get(task).is_some_and(|(_, result)| result.is_ok())
    }

    /// By a survey that followed the last attempt to apply them.
    pub(super) fn are_addons_outdated(&self) -> bool {
        let applied_at = self.results.get(&Task::ApplyAddons).map_or(Millis(0), |(at, _)| *at);
        self.survey_after(applied_at).is_some_and(|survey| survey.are_addons_outdated)
    }

    pub(super) fn error_of(&self, task: &Task) -> Option<&String> {
        self.results.get(task)?.1.as_ref().err()
    }

    /// The nodes whose API server may be asked.
    pub(super) fn servers<'a>(&self, view: &Cluster, cluster: &'a GuestCluster) -> Vec<&'a GuestNode> {
        let serves = |node: &&GuestNode| {
            node.is_control_plane()
                && (matches!(node.stage, NodeStage::Joined | NodeStage::Draining)
                    || node.is_founder && node.stage == NodeStage::Joining)
                && is_running(view, node)
                && !self.strangers.contains(&node.name)
        };
        cluster.nodes.iter().filter(serves).collect()
    }

    /// Starts and stops the clocks, and drops what is about nodes that are gone.
    pub(super) fn follow(&mut self, view: &Cluster, cluster: &GuestCluster, now: Millis) {
        let servers = self.servers(view, cluster);
        self.answer.take_if(|answer| servers.iter().all(|server| server.name != answer.server));
        let is_silent = !cluster.observed.api_problem.is_empty() && !cluster.observed.identity.is_empty();
        self.silent_since = is_silent.then(|| self.silent_since.unwrap_or(now));
        let names: BTreeSet<&Name> = cluster.nodes.iter().map(|node| &node.name).collect();
        self.nodes.retain(|name, _| names.contains(name));
        self.strangers.retain(|name| names.contains(name));
        for node in &cluster.nodes {
            let own = self.nodes.entry(node.name.clone()).or_insert(NodeFindings {
                stage: node.stage,
                stage_since: now,
                runs_since: None,
                gone_since: None,
                unready_since: None,
                ready_since: None,
                console: None,
                is_reading: false,
            });
            // No pod can be evicted while the API server does not answer.
            if own.stage != node.stage || node.stage == NodeStage::Draining && is_silent {
                (own.stage, own.stage_since) = (node.stage, now);
            }
            let runs = vm_of(view, node).is_none_or(|vm| vm.assignment.is_some()).then(|| is_running(view, node));
            if own.runs_since.map(|(runs, _)| runs) != runs {
                own.runs_since = runs.map(|runs| (runs, now));
            }
            own.gone_since = (!view.vms.contains_key(&node.vm)).then(|| own.gone_since.unwrap_or(now));
            match &self.answer {
                Some(answer) if node.stage == NodeStage::Joining && answer.survey.is_ready(view, node) => {
                    own.ready_since.get_or_insert(now);
                }
                None if !is_silent => {}
                Some(_) | None => own.ready_since = None,
            }
            let may_work = |answer: &Answer| node.is_control_plane() && answer.survey.may_misjudge(view, cluster, node);
            if node.is_ready || !cluster.observed.api_problem.is_empty() || self.answer.as_ref().is_some_and(may_work) {
                own.unready_since = None;
            } else if node.stage == NodeStage::Joined {
                own.unready_since.get_or_insert(now);
            }
        }
        if let Some(survey) = self.survey() {
            let strays = find_strays(view, cluster, survey);
            self.strays = strays.map(|task| (task.clone(), self.strays.get(&task).copied().unwrap_or(now))).collect();
        }
        let (strays, survey) = (&self.strays, self.answer.as_ref().map(|answer| &answer.survey));
        self.results.retain(|task, _| match task {
            Task::ApplyAddons => true,
            Task::BindHolders(generation) => *generation == cluster.requests.holders_generation,
            Task::RemoveMember(id) => survey.is_none_or(|survey| survey.members.iter().any(|member| member.id == *id)),
            Task::Welcome(name) | Task::Admit(name) | Task::Drain(name) | Task::Forget(name) => {
                names.contains(name) || strays.contains_key(task)
            }
        });
    }
}

fn find_strays(view: &Cluster, cluster: &GuestCluster, survey: &Survey) -> impl Iterator<Item = Task> + use<> {
    // Users may have joined machines of their own.
    let looks_own = |name: &str| {
        let stem = name.rsplit_once('-').filter(|(_, suffix)| suffix.len() == 5).map(|(stem, _)| stem);
        cluster.spec.pools().any(|pool| stem == Some(cluster.name_of(pool.name.as_str()).as_str()))
    };
    let members = survey.members.iter().filter(|member| {
        !member.is_healthy
            && !is_known(view, cluster, member)
            && (member.name.is_empty() || looks_own(&member.name))
            && survey.knows_health(view, cluster)
    });
    let nodes = survey.nodes.iter().filter(|found| {
        !found.is_ready && cluster.nodes.iter().all(|node| node.name.as_str() != found.name) && looks_own(&found.name)
    });
    let nodes = nodes.filter_map(|found| found.name.parse().ok()).map(Task::Forget);
    members.map(|member| Task::RemoveMember(member.id)).chain(nodes).collect::<Vec<_>>().into_iter()
}

impl NodeFindings {
    /// Invariant: Joined means that kubeadm has ended. A node is ready and votes before that, and the script of release 0.3 resets
    /// it if kubeadm then fails.
    ///
    /// A console forgets, as in a migration. Then time tells: a kubeadm that still ran has ended by now, and a reset would have
    /// shown.
    pub(super) fn has_kubeadm_ended(&self, pace: Pace, now: Millis) -> bool {
        match self.console.as_ref().filter(|reading| reading.has_own_step) {
            Some(reading) => reading.console.has_kubeadm_ended(),
            None => self.ready_since.is_some_and(|since| elapsed(since, now) >= pace.kubeadm),
        }
    }

    pub(super) fn record_console(&mut self, result: Result<NodeConsole, String>, pace: Pace, now: Millis) {
        let before = self.console.take();
        let has_own_step = result.as_ref().is_ok_and(|console| !console.step.is_empty());
        let mut console = result.unwrap_or_else(|reason| {
            let known = before.as_ref().map_or_default(|before| before.console.clone());
            NodeConsole { tail: format!("the console cannot be read: {reason}"), ..known }
        });
        // A console keeps only its last lines.
        if let Some(before) = before.as_ref().filter(|_| console.step.is_empty()) {
            console.step.clone_from(&before.console.step);
        }
        let before = before
            .filter(|before| (&before.console.step, &before.console.failure) == (&console.step, &console.failure));
        let step_since = before.as_ref().map_or(now, |before| before.step_since);
        let hangs = if console.step.is_empty() {
            self.runs_since.is_some_and(|(_, since)| elapsed(since, now) >= SILENCE_LIMIT)
        } else {
            self.stage > NodeStage::Waiting && elapsed(step_since.max(self.stage_since), now) >= pace.step
        };
        let kept = before.and_then(|before| before.shown).filter(|(at, _)| elapsed(*at, now) < CONSOLE_REFRESH);
        let shown = (hangs || console.failure.is_some()).then(|| {
            let start = console.tail.len().saturating_sub(GuestNode::MAX_CONSOLE_BYTES);
            let start = (start..console.tail.len()).find(|at| console.tail.is_char_boundary(*at)).unwrap_or_default();
            kept.unwrap_or_else(|| (now, console.tail[start..].to_owned()))
        });
        self.console = Some(Reading { at: now, console, step_since, has_own_step, shown });
    }
}
