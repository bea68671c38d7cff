//! The duty that turns the plans for guest clusters into commands and calls. Without a guest cluster, it does nothing.
//!
//! Each cluster has at most one proposal and one call to its API under way, besides its add-ons and a backup, and waits for no other cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use berth_model::access::Right;
use berth_model::guest_cluster::{
    EtcdBackup, GuestCluster, GuestNode, GuestRequest, NodeStage, digest_of, parse_version,
};
use berth_model::network::{NetworkObjectKind, NetworkObjectSpec};
use berth_model::session::UserData;
use berth_model::{Actor, ActorRole, Meta, Millis, Name, Uid, VolumeUid};
use berth_planner::PlannerIndex;
use berth_state::claims::Operation;
use berth_state::guest_clusters::GuestClusterCommand;
use berth_state::network_objects::NetworkCommand;
use berth_state::{Body, Cluster, Precondition};

use super::actions::next_task;
use super::backups::{Attempt, Outcome};
use super::balancing;
use super::findings::{Answer, Findings, Pace, Task, elapsed, is_running, vm_of};
use super::parts::{self, MAX_BATCH_LENGTH, key_of, transaction};
use super::plan::{Facts, Plan};
use super::port::{AddonAccess, BackupOrder, BootFacts, GuestAccess, GuestAction, GuestPort, NodeConsole, Survey};
use super::progress::clause;
use super::removal::removal;
use super::token::{Tokens, autoscaler_name, new_token};
use crate::admit::{self, CreateSecret, CreateVm, Target};
use crate::error::Error;
use crate::leader::{Duty, Proposed, Step};

const TICK: Millis = Millis::seconds(1);
/// Guests change slowly, and a look visits every node.
const LOOK_INTERVAL: Millis = Millis(250);
/// Between two visits of a cluster that is as specified, unless it changes or answers.
const REST: Millis = Millis::seconds(5);
/// In one look. This also spreads the first surveys of a new leader.
const MAX_VISITS: usize = 256;
/// Before something that could not be created or deleted is tried again.
const RETRY_DELAY: Millis = Millis::seconds(5);
const CONSOLE_INTERVAL: Millis = Millis::seconds(8);
/// Of one cluster at a time. Each is a connection to a host.
const MAX_CONSOLE_READS: usize = 16;
/// The health of etcd's members is taken to be unchanged for this long.
const FRESH_SURVEY: Millis = Millis::seconds(2);

pub struct GuestClusters {
    port: Arc<dyn GuestPort>,
    clusters: BTreeMap<Uid, Tended>,
    /// Only filled when a host with a node is drained.
    planner_index: PlannerIndex,
    has_timer: bool,
}

#[derive(Default)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent of each other")]
struct Tended {
    findings: Findings,
    /// As it was at the last visit.
    seen: Option<Arc<GuestCluster>>,
    /// None if a reply has come since.
    visited_at: Option<Millis>,
    is_proposing: bool,
    is_calling: bool,
    /// Add-ons may take minutes, so other calls go on beside them.
    is_applying: bool,
    /// So may a backup, on its way to the pool or back.
    is_transferring: bool,
    /// When the last survey ended, and whether it was the last call.
    surveyed: Option<(Millis, bool)>,
    /// Why the last change failed, and when.
    obstacle: Option<(Millis, String)>,
    /// The last proposal was not committed.
    paused_at: Option<Millis>,
}

#[derive(Debug)]
pub struct Event(Option<(Uid, Reply)>);

#[derive(Debug)]
enum Reply {
    Proposed(Proposed),
    Surveyed { asked_at: Millis, server: Name, result: Result<Survey, String> },
    Acted(Task, Result<(), String>),
    ConsoleRead(Name, Result<NodeConsole, String>),
    BackedUp(Attempt, Result<EtcdBackup, String>),
    Delivered(Result<(), String>),
}

impl fmt::Debug for GuestClusters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GuestClusters").finish_non_exhaustive()
    }
}

impl GuestClusters {
    pub fn new(port: Arc<dyn GuestPort>) -> Self {
        Self { port, clusters: BTreeMap::new(), planner_index: PlannerIndex::default(), has_timer: false }
    }
}

impl Duty for GuestClusters {
    type Event = Event;

    const RESTS_IN_SHUTDOWN: bool = true;

    fn look(&mut self, step: &mut Step<'_, Event>) {
        let view = step.view;
        let uids: BTreeSet<_> = view.guest_clusters.values().map(|cluster| cluster.meta.uid).collect();
        self.clusters.retain(|uid, _| uids.contains(uid));
        if uids.is_empty() {
            return;
        }
        if !std::mem::replace(&mut self.has_timer, true) {
            step.after(TICK, Event(None));
        }
        let has_relays = view.hosts_before_release_0_4().next().is_none();
        let direct = (!has_relays).then(|| self.port.controller_endpoints());
        let authorities = view.authority.as_ref().and_then(|authority| authority.trusted_certificates());
        let authorities = digest_of(&authorities.unwrap_or_default());
        let mut due = Vec::new();
        for cluster in view.guest_clusters.values() {
            let own = self.clusters.entry(cluster.meta.uid).or_default();
            due.extend(own.is_due(cluster, step.now).then_some((own.visited_at, cluster)));
        }
        due.sort_by_key(|(visited_at, _)| *visited_at);
        for (_, cluster) in due.into_iter().take(MAX_VISITS) {
            let own = self.clusters.entry(cluster.meta.uid).or_default();
            (own.seen, own.visited_at) = (Some(Arc::clone(cluster)), Some(step.now));
            let controllers = &parts::way_to_controllers(view, cluster, direct.as_deref());
            let tokens = Tokens::open(view, cluster, step.services.seal());
            Round { port: &self.port, controllers, authorities, tokens, cluster, own, step }
                .run(&mut self.planner_index);
        }
    }

    fn handle(&mut self, Event(reply): Event, step: &mut Step<'_, Event>) {
        step.look_again();
        let Some((uid, reply)) = reply else {
            self.has_timer = false;
            return;
        };
        let (view, Some(own)) = (step.view, self.clusters.get_mut(&uid)) else { return };
        let cluster = own.seen.as_ref().and_then(|seen| view.guest_cluster(&seen.meta.project, &seen.meta.name));
        if let Some(cluster) = cluster.filter(|cluster| cluster.meta.uid == uid) {
            own.visited_at = None;
            own.record(cluster, reply, step.now);
        }
    }

    fn pause(&self, _view: &Cluster) -> Millis {
        LOOK_INTERVAL
    }
}

impl Tended {
    fn is_due(&self, cluster: &GuestCluster, now: Millis) -> bool {
        let is_resting = self.visited_at.is_some_and(|at| elapsed(at, now) < REST)
            && self.seen.as_ref().is_some_and(|seen| seen.meta.revision == cluster.meta.revision)
            && self.findings.answer.is_some()
            && !cluster.meta.is_deleting()
            && super::status::is_as_specified(cluster);
        !is_resting && !self.is_proposing && self.paused_at.is_none_or(|at| elapsed(at, now) >= TICK)
    }

    fn record(&mut self, cluster: &GuestCluster, reply: Reply, now: Millis) {
        let findings = &mut self.findings;
        match reply {
            Reply::Proposed(result) => {
                self.is_proposing = false;
                let Ok(answers) = result else {
                    self.paused_at = Some(now);
                    return;
                };
                match answers.into_iter().find_map(|answer| answer.result.err()) {
                    // An operator was quicker, and the next plan sees the change.
                    None | Some(berth_state::Rejection::RevisionMismatch { .. }) => {}
                    Some(rejection) => {
                        (self.obstacle, self.paused_at) = (Some((now, rejection.to_string())), Some(now));
                    }
                }
            }
            Reply::Surveyed { asked_at, server, result } => {
                (self.is_calling, self.surveyed, findings.answer) = (false, Some((now, true)), None);
                let identity = &cluster.observed.identity;
                match result {
                    Ok(survey) if !identity.is_empty() && survey.identity != *identity => {
                        findings.strangers.insert(server);
                    }
                    Ok(survey) => {
                        (findings.answer, findings.failures) =
                            (Some(Answer { asked_at, server, survey }), (0, String::new()));
                    }
                    Err(reason) => findings.failures = (findings.failures.0 + 1, reason),
                }
            }
            Reply::Acted(task, result) => {
                *if task == Task::ApplyAddons { &mut self.is_applying } else { &mut self.is_calling } = false;
                // Whatever the result says, the members may have changed.
                if matches!(task, Task::RemoveMember(_)) {
                    (findings.answer, self.surveyed) = (None, None);
                }
                findings.results.insert(task, (now, result));
            }
            Reply::BackedUp(attempt, result) => {
                (self.is_transferring, findings.backup) = (false, Some(Outcome { at: now, attempt, result }));
            }
            Reply::Delivered(result) => (self.is_transferring, findings.delivery) = (false, Some((now, result))),
            Reply::ConsoleRead(name, result) => {
                if let Some(node) = findings.nodes.get_mut(&name) {
                    node.is_reading = false;
                    node.record_console(result, Pace::of(cluster), now);
                }
            }
        }
    }
}

/// One look at one cluster.
struct Round<'a, 'step> {
    port: &'a Arc<dyn GuestPort>,
    /// Where its add-ons reach them.
    controllers: &'a [SocketAddr],
    /// A digest of the certificates by which its add-ons trust them.
    authorities: u64,
    tokens: Option<Tokens>,
    cluster: &'a Arc<GuestCluster>,
    own: &'a mut Tended,
    step: &'a mut Step<'step, Event>,
}

impl Round<'_, '_> {
    fn run(mut self, index: &mut PlannerIndex) {
        let (view, cluster, now) = (self.step.view, self.cluster, self.step.now);
        self.own.findings.follow(view, cluster, now);
        // What was applied belongs to a control plane that has been given up.
        if cluster.observed.identity.is_empty()
            || cluster.requests.restore.is_some() && self.own.findings.answer.is_none()
        {
            self.own.findings.applied = None;
            self.own.findings.results.retain(|task, _| !matches!(task, Task::BindHolders(_)));
        }
        let wall_clock = self.step.services.wall_clock();
        let facts = Facts { view, cluster, findings: &self.own.findings, now, wall_clock };
        let addons_key = self.addons_key(facts);
        let mut plan = Plan::new(facts, index);
        plan.describe(&addons_key);
        if !cluster.meta.is_deleting() {
            let adopted = parts::adopted_nodes(view, cluster);
            plan.observed.is_settled &= adopted.is_empty();
            plan.nodes.extend(adopted);
        }

        let mut obstacle = self.own.obstacle.clone();
        let (mut bodies, mut steps) = (Vec::new(), Vec::new());
        if obstacle.as_ref().is_none_or(|(at, _)| elapsed(*at, now) >= RETRY_DELAY) {
            let tried =
                self.maintenance(&addons_key, &mut bodies).and_then(|()| self.create_nodes(&mut plan, &mut steps));
            obstacle = match tried {
                Err(reason) => Some((now, reason)),
                // It has ended only if these succeed.
                Ok(()) => obstacle.filter(|_| !bodies.is_empty()),
            };
        }
        plan.observed.obstacle = obstacle.as_ref().map_or_default(|(_, reason)| clause(reason));
        let Plan { nodes, observed, .. } = plan;
        if (&nodes, &observed) != (&cluster.nodes, &cluster.observed) {
            let (project, name, expect) = key_of(cluster);
            steps.insert(0, GuestClusterCommand::Note { project, name, nodes, observed, expect }.into());
            bodies.push(transaction(steps));
        }
        self.own.obstacle = obstacle;
        if !bodies.is_empty() {
            let uid = cluster.meta.uid;
            self.own.is_proposing = true;
            self.step.propose(bodies, move |result| Event(Some((uid, Reply::Proposed(result)))));
        } else if !cluster.meta.is_deleting() {
            self.read_consoles();
            self.transfer_backup();
            self.call_api(addons_key);
        }
    }

    /// Changes whenever the add-ons must be applied again although their spec is the same.
    fn addons_key(&self, facts: Facts<'_>) -> String {
        let mut words = vec![facts.control_plane_image().to_string()];
        if self.cluster.spec.calls_berth() {
            words.extend(self.controllers.iter().map(ToString::to_string));
            words.extend(self.tokens.as_ref().map(|tokens| autoscaler_name(self.cluster, &tokens.current)));
            words.push(self.authorities.to_string());
        }
        words.join(" ")
    }

    /// Adds the commands that the stored object asks for.
    fn maintenance(&self, addons_key: &str, bodies: &mut Vec<Body>) -> Result<(), String> {
        let (view, cluster, services) = (self.step.view, self.cluster, self.step.services);
        let deleted =
            cluster.nodes.iter().filter(|node| node.stage == NodeStage::Deleting && vm_of(view, node).is_some());
        bodies.extend(deleted.map(|node| {
            let job = view.job_of_volume(VolumeUid(node.vm.0));
            let take_over = job.and_then(|job| view.take_over(job, Operation::Deletion));
            take_over.unwrap_or_else(|| Body::DeleteVm { vm: node.vm, expect: Precondition::default() })
        }));
        if cluster.meta.is_deleting() {
            bodies.extend(removal(view, cluster).map_err(|error| error.message)?);
            return Ok(());
        }
        let has_lost_right = |holder: &&String| {
            let actor = Actor { role: ActorRole::Operator, name: (*holder).clone() };
            !view.is_allowed(&actor, Right::SecretReveal, Some(&cluster.meta.project))
        };
        let holders: Vec<String> = cluster.requests.holders.keys().filter(has_lost_right).cloned().collect();
        if !holders.is_empty() {
            let Meta { project, name, uid, .. } = cluster.meta.clone();
            let (request, expect) = (GuestRequest::Revoke { holders, token: false }, Precondition::default());
            bodies.push(GuestClusterCommand::Request { project, name, uid, request, expect }.into());
        }
        bodies
            .extend(cluster.nodes.iter().filter_map(|node| balancing::change(view, cluster, &self.own.findings, node)));
        bodies.extend(self.rotation(addons_key).transpose().map_err(|error| error.message)?);
        let project = &cluster.meta.project;
        let spec = NetworkObjectSpec::Policy(parts::policy(view, cluster, self.controllers));
        let policy = view.network_object(NetworkObjectKind::Policy, project, &cluster.policy_name());
        if let Some(Meta { uid, project, name, .. }) =
            policy.filter(|policy| policy.spec != spec).map(|policy| policy.meta.clone())
        {
            bodies.push(NetworkCommand::Update { uid, project, name, spec, expect: Precondition::default() }.into());
        }
        for name in
            [cluster.keys_name(), cluster.token_name()].into_iter().filter(|name| view.secret(project, name).is_none())
        {
            let data = if name == cluster.keys_name() {
                self.port.make_keys(cluster, services.wall_clock())?
            } else {
                new_token(cluster, [services.random(), services.random()], services.wall_clock()).into_bytes()
            };
            let request = CreateSecret {
                project: project.to_string(),
                name: name.to_string(),
                labels: cluster.part_labels(),
                data,
            };
            bodies.push(
                admit::create_secret(view, &request, services.random(), services.seal())
                    .map_err(|error| error.message)?,
            );
        }
        Ok(())
    }

    /// The command that replaces the token of the add-ons, or ends the earlier one.
    fn rotation(&self, addons_key: &str) -> Option<Result<Body, Error>> {
        let (view, cluster, services) = (self.step.view, self.cluster, self.step.services);
        // Controllers of release 0.3 know only one token.
        view.info.filter(|info| info.version >= 4)?;
        let is_in_use =
            cluster.observed.addons_applied_with == addons_key && cluster.observed.addons_wait_for.is_empty();
        let text = self.tokens.as_ref()?.next(cluster, is_in_use, services.wall_clock(), || services.random())?;
        let secret = Target::named(cluster.meta.project.as_str(), cluster.token_name().as_str());
        Some(admit::update_secret(view, &secret, text.as_bytes(), services.seal()))
    }

    /// Adds new nodes to the plan and their VMs to `steps`, up to the first that would be rejected.
    fn create_nodes(&self, plan: &mut Plan<'_>, steps: &mut Vec<Body>) -> Result<(), String> {
        let (view, cluster, services) = (self.step.view, self.cluster, self.step.services);
        let project = &cluster.meta.project;
        if plan.new_nodes.is_empty() || view.secret(project, &cluster.keys_name()).is_none() {
            return Ok(());
        }
        let access = parts::open_access(view, cluster, services.seal()).map_err(|error| error.message)?;
        let network = view.network_by_name(project, &cluster.network_name()).ok_or("its network does not exist")?;
        let facts = BootFacts {
            mtu: network.spec.link.mtu,
            files: parts::open_files(view, cluster, &cluster.spec.kubeadm.files, services.seal())?,
            oldest_etcd: self.own.findings.survey().and_then(|survey| survey.oldest_etcd),
        };
        let mut trial = view.clone();
        for new in std::mem::take(&mut plan.new_nodes).into_iter().take(MAX_BATCH_LENGTH) {
            let failed = |reason: String| format!("a node of the pool {} cannot be created: {reason}", new.pool.name);
            let (random, at) = (services.random(), services.wall_clock());
            let node = parts::new_node(cluster, &plan.nodes, (new.pool, new.image), random, at)
                .map_err(|error| failed(error.message))?;
            let stage = if new.is_founder { NodeStage::Joining } else { NodeStage::Waiting };
            let node = GuestNode { is_founder: new.is_founder, stage, ..node };
            let is_leaving = |other: &&GuestNode| {
                other.pool == node.pool && (other.stage > NodeStage::Joined || plan.outdated.contains_key(&other.name))
            };
            let leaving: Vec<_> = plan.nodes.iter().filter(is_leaving).map(|other| other.name.clone()).collect();
            let user_data = Some(self.port.user_data(&access, &node, &facts).map_err(failed)?);
            let request = CreateVm { user_data, ..parts::vm_request(&trial, cluster, &node, &leaving) };
            let body =
                admit::create_vm(&trial, &request, random, services.seal()).map_err(|error| failed(error.message))?;
            let batch = crate::reconcile::build_leader_batch(vec![body.clone()], at);
            for answer in berth_state::apply::apply(&mut trial, &batch).0 {
                answer.result.map_err(|rejection| failed(rejection.to_string()))?;
            }
            steps.push(body);
            plan.nodes.push(node);
        }
        Ok(())
    }

    fn request(&mut self, call: impl Future<Output = Reply> + Send + 'static) {
        let uid = self.cluster.meta.uid;
        self.step.call_port(call, move |reply| Event(Some((uid, reply))));
    }

    fn read_consoles(&mut self) {
        let (view, cluster, now) = (self.step.view, self.cluster, self.step.now);
        let nodes = &self.own.findings.nodes;
        let room = MAX_CONSOLE_READS.saturating_sub(nodes.values().filter(|own| own.is_reading).count());
        let mut due: Vec<_> =
            (cluster.nodes.iter().filter(|node| node.stage < NodeStage::Joined && is_running(view, node)))
                .filter_map(|node| {
                    let read_at =
                        nodes.get(&node.name).filter(|own| !own.is_reading)?.console.as_ref().map(|reading| reading.at);
                    read_at.is_none_or(|at| elapsed(at, now) >= CONSOLE_INTERVAL).then_some((
                        read_at,
                        &node.name,
                        vm_of(view, node)?,
                    ))
                })
                .collect();
        due.sort_by_key(|(read_at, ..)| *read_at);
        for (_, name, vm) in due.into_iter().take(room) {
            self.own.findings.nodes.entry(name.clone()).and_modify(|own| own.is_reading = true);
            let (port, name, vm) = (Arc::clone(self.port), name.clone(), Arc::clone(vm));
            self.request(async move { Reply::ConsoleRead(name, port.read_console(&vm).await) });
        }
    }

    fn transfer_backup(&mut self) {
        let (view, cluster, services, findings) =
            (self.step.view, self.cluster, self.step.services, &self.own.findings);
        if self.own.is_transferring {
            return;
        }
        let facts = Facts { view, cluster, findings, now: self.step.now, wall_clock: services.wall_clock() };
        let port = Arc::clone(self.port);
        let open = || parts::open_access(view, cluster, services.seal()).map_err(|error| error.message);
        if let Some(founder) = facts.waiting_founder().and_then(|founder| vm_of(view, founder)).cloned()
            && let Some(backup) = cluster.requests.restore.clone()
        {
            let access = open();
            self.own.is_transferring = true;
            return self.request(async move {
                Reply::Delivered(async { port.deliver(&access?, &founder, &backup).await }.await)
            });
        }
        let answered =
            findings.answer.as_ref().and_then(|answer| cluster.nodes.iter().find(|node| node.name == answer.server));
        let server = answered.and_then(|node| vm_of(view, node)).cloned();
        let (Some(attempt), Some(server), Some(spec)) = (facts.due_backup(), server, &cluster.spec.etcd_backups) else {
            return;
        };
        let members = cluster.nodes.iter().filter(|node| node.is_control_plane() && node.stage < NodeStage::Deleting);
        let oldest = members.filter_map(|node| Some((parse_version(&node.version)?, &node.version))).min();
        let order = BackupOrder {
            pool: spec.pool.clone(),
            saved_at: facts.wall_clock,
            version: oldest.map_or_default(|(_, version)| version.clone()),
            is_before_upgrade: attempt.image.is_some(),
            retention: self.step.is_time_settled().then_some(spec.retention),
        };
        let access = open();
        self.own.is_transferring = true;
        self.request(
            async move { Reply::BackedUp(attempt, async { port.back_up(&access?, &server, &order).await }.await) },
        );
    }

    fn call_api(&mut self, addons_key: String) {
        let (view, cluster, now, findings) = (self.step.view, self.cluster, self.step.now, &self.own.findings);
        let servers = findings.servers(view, cluster);
        if self.own.is_calling || servers.is_empty() {
            return;
        }
        let is_idle = super::status::is_as_specified(cluster) && findings.answer.is_some();
        let interval = if is_idle { Pace::of(cluster).idle } else { Pace::of(cluster).busy };
        let task = if self.own.surveyed.is_none_or(|(at, _)| elapsed(at, now) >= interval) {
            None
        } else {
            let is_fresh = self.own.surveyed.is_some_and(|(at, is_last)| is_last && elapsed(at, now) <= FRESH_SURVEY);
            let facts = Facts { view, cluster, findings, now, wall_clock: self.step.services.wall_clock() };
            let Some(task) = next_task(facts, (!self.own.is_applying).then_some(&*addons_key), is_fresh) else {
                return;
            };
            Some(task)
        };
        let last =
            findings.answer.as_ref().and_then(|answer| servers.iter().find(|server| server.name == answer.server));
        let node = *last.unwrap_or(&servers[findings.failures.0 % servers.len()]);
        let Some(vm) = vm_of(view, node).cloned() else { return };
        let (port, server) = (Arc::clone(self.port), node.name.clone());
        let access = parts::open_access(view, cluster, self.step.services.seal()).map_err(|error| error.message);
        self.own.is_calling = task != Some(Task::ApplyAddons);
        let Some(task) = task else {
            return self.request(async move {
                let result = async { port.survey(&access?, &vm).await }.await;
                Reply::Surveyed { asked_at: now, server, result }
            });
        };
        self.own.surveyed = self.own.surveyed.map(|(at, _)| (at, false));
        if task == Task::ApplyAddons {
            self.own.is_applying = true;
            self.step.look_again();
            self.own.findings.applied = Some((cluster.spec.addons.clone(), addons_key));
            self.own.findings.results.retain(|task, (_, result)| *task != Task::ApplyAddons || result.is_err());
        }
        let call: Result<(GuestAccess, GuestAction), String> =
            access.and_then(|access| Ok((access, self.action_of(&task)?)));
        self.request(async move {
            let result = async {
                let (access, action) = call?;
                port.act(&access, &vm, &action).await
            };
            Reply::Acted(task, result.await)
        });
    }

    fn action_of(&self, task: &Task) -> Result<GuestAction, String> {
        let cluster = self.cluster;
        let node = |name: &Name| {
            let node = cluster.nodes.iter().find(|node| node.name == *name);
            Box::new(node.expect("a task is about a node of the cluster").clone())
        };
        Ok(match task {
            Task::Admit(name) => GuestAction::Admit(node(name)),
            Task::Welcome(name) => GuestAction::Welcome(node(name)),
            Task::Drain(name) => GuestAction::Drain(name.clone()),
            Task::Forget(name) => GuestAction::Forget(name.clone()),
            Task::RemoveMember(id) => GuestAction::RemoveMember(*id),
            Task::BindHolders(_) => GuestAction::BindHolders,
            Task::ApplyAddons => {
                let files =
                    parts::open_files(self.step.view, cluster, &cluster.spec.addons.files, self.step.services.seal())?;
                let token = &self.tokens.as_ref().ok_or("the token of the add-ons cannot be read")?.current;
                let access = AddonAccess {
                    endpoints: self.controllers.to_vec(),
                    token: UserData(token.clone().into_bytes()),
                    autoscaler_name: autoscaler_name(cluster, token),
                };
                GuestAction::ApplyAddons { files, access }
            }
        })
    }
}
