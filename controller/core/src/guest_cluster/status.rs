//! Computes the status of a guest cluster from the replicated state (invariant: Same status everywhere).

use berth_model::guest_cluster::{
    API_PORT, GuestCluster, GuestClusterPhase, GuestClusterStatus, GuestNode, GuestStep, NodeStage, NodeStatus,
};
use berth_model::network::NetworkObjectKind;
use berth_model::vm::VmPhase;
use berth_state::Cluster;

use super::balancing::{has_lost_disk, is_joined_member, is_member_with_new_disk};
use super::findings::vm_of;
use crate::status::{derive_vm_status, phase_of};

/// `shows_consoles`: whether the reader has the right `vm.console`.
pub fn status(view: &Cluster, cluster: &GuestCluster, shows_consoles: bool) -> GuestClusterStatus {
    let mut nodes: Vec<_> = cluster.nodes.iter().collect();
    nodes.sort_by_key(|node| (!node.is_control_plane(), &node.pool));
    let version = nodes.iter().find(|node| node.is_control_plane() && node.is_ready).map(|node| node.version.clone());
    let statuses: Vec<_> = nodes.iter().map(|node| node_status(view, cluster, node, shows_consoles)).collect();
    let steps = if cluster.meta.is_deleting() {
        deletion_steps(view, cluster, &statuses)
    } else {
        steps(view, cluster, &statuses)
    };

    let observed = &cluster.observed;
    let is_seen = observed.generation == cluster.meta.generation;
    let failed = nodes.iter().find(|node| is_seen && node.has_failed);
    let is_degraded = (!observed.api_problem.is_empty() || has_lost_majority(view, cluster))
        && cluster.requests.restore.is_none()
        || !observed.backups.problem.is_empty()
        || statuses.iter().any(|node| node.stage == NodeStage::Joined && !node.is_ready);
    let phase = if cluster.meta.is_deleting() {
        GuestClusterPhase::Deleting
    } else if failed.is_some() {
        GuestClusterPhase::Failed
    } else if !observed.has_been_ready {
        GuestClusterPhase::Creating
    } else if !is_degraded
        && (!is_seen || !observed.is_settled || observed.addons_applied_with.is_empty() || has_requests(cluster))
    {
        GuestClusterPhase::Updating
    } else if is_degraded || steps.iter().any(|step| !step.is_done) {
        GuestClusterPhase::Degraded
    } else {
        GuestClusterPhase::Ready
    };
    // The load balancer waits for the control plane, so it is named last.
    let open = steps.iter().filter(|step| !step.is_done).min_by_key(|step| step.name == NETWORK_STEP);
    let message = match (failed, open) {
        _ if phase == GuestClusterPhase::Ready => String::new(),
        (Some(node), _) => format!("node {} cannot join: {}", node.name, node.waits_for),
        _ if !observed.obstacle.is_empty() => observed.obstacle.clone(),
        (None, Some(step)) => format!("{}: {}", step.name, step.message),
        (None, None) => "the leader has not looked at the last change yet".into(),
    };
    let endpoint = format!("https://{}:{API_PORT}", cluster.spec.networking.api_address);
    GuestClusterStatus { phase, message, endpoint, version: version.unwrap_or_default(), steps, nodes: statuses }
}

const NETWORK_STEP: &str = "network";

fn has_requests(cluster: &GuestCluster) -> bool {
    cluster.requests.restore.is_some() || !cluster.are_holders_bound() || is_backup_awaited(cluster)
}

/// The first one in a pool shows that the pool works.
fn is_backup_awaited(cluster: &GuestCluster) -> bool {
    let backups = &cluster.observed.backups;
    cluster.spec.etcd_backups.as_ref().is_some_and(|spec| {
        backups.answered != cluster.requests.backups || backups.last.as_ref().is_none_or(|last| last.pool != spec.pool)
    })
}

/// By what the leader has stored.
pub(super) fn is_as_specified(cluster: &GuestCluster) -> bool {
    let observed = &cluster.observed;
    observed.is_settled
        && cluster.are_holders_bound()
        && !observed.addons_applied_with.is_empty()
        && observed.addons_wait_for.is_empty()
        && cluster.nodes.iter().all(|node| node.is_ready || node.stage == NodeStage::Deleting)
}

/// Kubernetes takes its time to notice a node that is off.
pub(super) fn may_run(view: &Cluster, node: &GuestNode) -> bool {
    vm_of(view, node).is_some_and(|vm| matches!(phase_of(view, vm), VmPhase::Running | VmPhase::Unknown))
}

/// The state shows this long before all calls to the API server have timed out.
fn has_lost_majority(view: &Cluster, cluster: &GuestCluster) -> bool {
    are_most_members(cluster, |node| !super::findings::is_running(view, node) || may_be_empty(view, node))
}

fn may_be_empty(view: &Cluster, node: &GuestNode) -> bool {
    !node.is_ready && is_member_with_new_disk(view, node)
}

fn are_most_members(cluster: &GuestCluster, is_counted: impl Fn(&GuestNode) -> bool) -> bool {
    let members = cluster.nodes.iter().filter(|node| is_joined_member(node));
    2 * members.clone().filter(|node| is_counted(node)).count() > members.count()
}

/// Drains and losses of hosts cause this where few hosts are left.
fn shares_host_with_majority(view: &Cluster, cluster: &GuestCluster, node: &GuestNode) -> bool {
    let host_of = |node: &GuestNode| Some(vm_of(view, node)?.assignment.as_ref()?.host);
    is_joined_member(node)
        && cluster.observed.is_settled
        && cluster.spec.control_plane.count > 1
        && are_most_members(cluster, |other| host_of(other) == host_of(node))
}

fn node_status(view: &Cluster, cluster: &GuestCluster, node: &GuestNode, shows_console: bool) -> NodeStatus {
    let vm = view.vms.get(&node.vm);
    let vm_status = vm.map(|vm| derive_vm_status(view, vm));
    let waits_for = match &vm_status {
        None if node.stage < NodeStage::Deleting => "its VM was deleted".to_owned(),
        Some(vm) if vm.phase != VmPhase::Running && vm.message.is_empty() => format!("its VM is {}", vm.phase),
        Some(vm) if vm.phase != VmPhase::Running => format!("its VM is {}: {}", vm.phase, vm.message),
        _ if has_lost_disk(view, cluster, node) || may_be_empty(view, node) => {
            "it has left a boot disk on a dead host".to_owned()
        }
        _ if node.is_ready && shares_host_with_majority(view, cluster, node) => {
            "its host runs most of the control plane, so the API would fail with it".to_owned()
        }
        _ => node.waits_for.clone(),
    };
    let leaves = (!node.leaves_because.is_empty()).then(|| format!("it leaves because {}", node.leaves_because));
    let clauses: Vec<_> = leaves.into_iter().chain((!waits_for.is_empty()).then_some(waits_for)).collect();
    NodeStatus {
        name: node.name.clone(),
        pool: node.pool.clone(),
        stage: node.stage,
        is_ready: node.is_ready && may_run(view, node) && !has_lost_disk(view, cluster, node),
        image: node.image.clone(),
        version: node.version.clone(),
        host: vm_status.and_then(|vm| vm.host).map(|(_, name)| name),
        address: vm.and_then(|vm| vm.nics.first()).map(|nic| nic.address.v4),
        pod_prefix: node.pod_prefix,
        created_at: node.created_at,
        message: clauses.join("; "),
        console: if shows_console { node.console.clone() } else { String::new() },
    }
}

fn steps(view: &Cluster, cluster: &GuestCluster, nodes: &[NodeStatus]) -> Vec<GuestStep> {
    let (project, observed) = (&cluster.meta.project, &cluster.observed);
    let parts = [
        (NetworkObjectKind::Policy, cluster.policy_name()),
        (NetworkObjectKind::LoadBalancer, cluster.balancer_name()),
    ];
    let waiting = parts.iter().find_map(|(kind, name)| {
        let part = view.network_object(*kind, project, name).filter(|part| !part.is_ready())?;
        let reason =
            if part.observed.message.is_empty() { "hosts have not programmed it yet" } else { &part.observed.message };
        Some(format!("{} {name} is not ready: {reason}", kind.name()))
    });
    let network = GuestStep { name: NETWORK_STEP, is_done: waiting.is_none(), message: waiting.unwrap_or_default() };

    let mut control_plane = pool_step("control plane", cluster, nodes, true);
    if let Some(backup) = &cluster.requests.restore {
        control_plane.message =
            format!("it is restored from the backup of {}; {}", backup.saved_at, control_plane.message);
    } else if !observed.api_problem.is_empty() && !observed.identity.is_empty() {
        control_plane.is_done = false;
        control_plane.message = format!("the API server does not answer: {}", observed.api_problem);
        if cluster.nodes.iter().any(|node| has_lost_disk(view, cluster, node)) {
            control_plane.message += "; if most of its nodes have lost their disks, use 'berth kube restore'";
        }
    } else if has_lost_majority(view, cluster) {
        control_plane.is_done = false;
        control_plane.message =
            "most of its nodes are not known to run with their disks; start them or bring back their hosts, or else \
                                 use 'berth kube restore'"
                .into();
    }
    let is_applied = !observed.addons_applied_with.is_empty();
    let message = match (observed.addons_wait_for.as_str(), is_applied) {
        ("", false) if observed.identity.is_empty() => "they wait for the API server",
        ("", false) => "they are being applied",
        (text, _) => text,
    };
    let addons = GuestStep { name: "add-ons", is_done: message.is_empty(), message: message.into() };
    let mut steps = vec![network, control_plane, pool_step("workers", cluster, nodes, false), addons];
    let open = |name, message: &str| GuestStep { name, is_done: false, message: message.into() };
    if !cluster.are_holders_bound() {
        steps.push(open("kubeconfigs", "new ones do not work yet, and revoked ones still do"));
    }
    // An upgrade waits for it, so only a silent API server is named before it.
    if !observed.backups.problem.is_empty() {
        steps.insert(
            if observed.api_problem.is_empty() && !has_lost_majority(view, cluster) { 1 } else { steps.len() },
            open("backups", &format!("the last one has failed: {}", observed.backups.problem)),
        );
    } else if is_backup_awaited(cluster) {
        steps.push(open("backups", "one is due"));
    }
    steps
}

fn pool_step(name: &'static str, cluster: &GuestCluster, statuses: &[NodeStatus], is_control_plane: bool) -> GuestStep {
    let spec = &cluster.spec;
    let wanted: u32 =
        spec.pools().filter(|pool| pool.is_control_plane() == is_control_plane).map(|pool| pool.count).sum();
    let own: Vec<_> = (statuses.iter())
        .filter(|node| (node.pool == spec.control_plane.name) == is_control_plane && node.stage < NodeStage::Deleting)
        .collect();
    let is_outdated = |status: &NodeStatus| {
        cluster.nodes.iter().find(|node| node.name == status.name).is_some_and(|node| {
            node.is_outdated
                || node.image != spec.image
                || node.settings != spec.kubeadm.digest(node.is_control_plane())
                || spec.pool(&node.pool).is_none_or(|pool| pool.template != node.template)
        })
    };
    let is_serving = |node: &NodeStatus| node.is_ready && node.stage == NodeStage::Joined;
    let ready = own.iter().filter(|node| is_serving(node) && !is_outdated(node)).count();
    let outdated = own.iter().filter(|node| is_outdated(node)).count();
    let mut clauses = vec![format!("{ready} of {wanted} nodes are ready")];
    if outdated > 0 {
        clauses = vec![format!("{ready} of {wanted} nodes are up to date, {outdated} to be replaced")];
    }
    // One that waits only for others says least.
    let busy = own.iter().filter(|node| !is_serving(node) && !node.message.is_empty());
    let first = busy.min_by_key(|node| node.stage == NodeStage::Waiting);
    clauses.extend(first.map(|node| format!("{}: {}", node.name, node.message)));
    GuestStep { name, is_done: ready == wanted as usize && own.len() == ready, message: clauses.join("; ") }
}

fn deletion_steps(view: &Cluster, cluster: &GuestCluster, nodes: &[NodeStatus]) -> Vec<GuestStep> {
    let step = |name, message: Option<String>| GuestStep {
        name,
        is_done: message.is_none(),
        message: message.unwrap_or_default(),
    };
    let object = view.kube_objects_of(cluster).next().map(|object| {
        let reason = object.progress.obstacle.as_ref().map_or("it is being deleted", |(_, reason)| reason);
        format!("{}: {reason}", object.key())
    });
    let left = nodes.first().map(|node| match node.message.as_str() {
        "" => format!("{} left", nodes.len()),
        message => format!("{} left; {}: {message}", nodes.len(), node.name),
    });
    vec![step("nodes", left), step("volumes and services", object)]
}
