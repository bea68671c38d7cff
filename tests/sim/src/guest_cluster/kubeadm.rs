//! A model of kubeadm, etcd and the API server, behind the real [`GuestPort`].
//!
//! A joining control-plane node adds itself to etcd as a learner, starts, and is promoted. It is ready and votes before its kubeadm
//! ends, which may still fail. Nothing happens without a majority of the voters. The model also knows what the leader must never
//! do, and records it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use berth_control::guest_cluster::{
    BackupOrder, BootFacts, EtcdMember, GuestAccess, GuestAction, GuestPort, NodeConsole, Survey, SurveyedNode,
};
use berth_model::guest_cluster::{EtcdBackup, GuestCluster, GuestNode, NodeStage, POOL_LABEL};
use berth_model::vm::Vm;
use berth_model::{Bytes, Timestamp, VmUid};
use berth_rng::Rng;

pub(crate) const BROKEN_IMAGE: &str = "no-kubeadm";
/// Its scheduler never starts.
pub(crate) const IMAGE_WITHOUT_SCHEDULER: &str = "no-scheduler";
/// How long kubeadm waits for the static pods, in milliseconds.
const KUBEADM_TIMEOUT: u64 = 240_000;
const FOUNDER: &[u8] = b"#cloud-config\nruncmd: [init]\n";
const RESTORER: &[u8] = b"#cloud-config\nruncmd: [restore]\n";
const JOINER: &[u8] = b"#cloud-config\nruncmd: [join]\n";
/// The leader cannot know of a fault that is more recent, in milliseconds.
const REACTION_TIME: u64 = 15_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Progress {
    Booting,
    /// It waits for its token, or for ever.
    Discovering,
    Learner,
    Started,
    /// Its kubelet has registered.
    Registered,
    /// Its kubeadm has succeeded.
    Done,
}

/// How `node.sh` and kubeadm behave on all nodes.
#[derive(Clone, Copy, Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub struct NodeScript {
    /// As in release 0.3: after a failure of kubeadm, the node is reset even if it votes.
    pub resets: bool,
    /// As before Kubernetes 1.33: kubeadm does not wait for the scheduler.
    pub ignores_scheduler: bool,
    /// kubeadm fails at its very end on control-plane nodes, although all their pods work.
    pub fails_late: bool,
    /// The console has lost all that the script has written.
    pub is_unheard: bool,
}

/// A disk with what has happened on it.
#[derive(Debug)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub(crate) struct Machine {
    pub(crate) name: String,
    pub(crate) host: u32,
    pub(crate) image: String,
    address: Option<IpAddr>,
    is_control_plane: bool,
    is_founder: bool,
    /// Whether it founds its cluster from a backup, and the one that it has got.
    is_restorer: bool,
    backup: Option<Timestamp>,
    pub(crate) is_up: bool,
    /// Whether the leader reaches its host.
    pub(crate) is_reachable: bool,
    /// Whether the state says that its VM is deleted. The load balancer no longer leads to it.
    pub(crate) is_deleted: bool,
    pub(crate) has_been_down: bool,
    is_welcomed: bool,
    progress: Progress,
    next_step_at: u64,
    progress_at: u64,
    /// The position of its cluster, and its ID in etcd.
    pub(crate) cluster: Option<usize>,
    member: Option<u64>,
    /// Since when it is cordoned, and the number of its pods.
    cordoned_at: Option<u64>,
    pods: u32,
}

#[derive(Clone, Debug)]
pub(crate) struct Member {
    vm: VmUid,
    name: String,
    address: Option<IpAddr>,
    is_learner: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Kubernetes {
    /// The position of the cluster that was founded without a backup.
    origin: usize,
    pub(crate) holders: BTreeSet<String>,
    pub(crate) members: BTreeMap<u64, Member>,
    pub(crate) nodes: BTreeMap<String, VmUid>,
    pub(crate) tokens: BTreeSet<String>,
    pub(crate) has_addons: bool,
}

#[derive(Debug)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub(crate) struct Model {
    pub(crate) now: u64,
    pub(crate) rng: Rng,
    pub(crate) machines: BTreeMap<VmUid, Machine>,
    pub(crate) clusters: Vec<Kubernetes>,
    pub(crate) backups: BTreeMap<Timestamp, Kubernetes>,
    pub(crate) is_pool_full: bool,
    pub(crate) addon_token: String,
    pub(crate) last_fault_at: Option<u64>,
    pub(crate) do_calls_fail: bool,
    pub(crate) do_pods_stay: bool,
    /// All members of etcd work, but report an error.
    pub(crate) has_alarm: bool,
    /// No node can join, and no worker reaches the API server.
    pub(crate) is_balancer_down: bool,
    pub(crate) script: NodeScript,
    pub(crate) violations: Vec<String>,
    next_member: u64,
}

#[derive(Debug)]
pub(crate) struct Port(Mutex<Model>);

impl Port {
    pub(crate) fn new(rng: Rng) -> Self {
        Self(Mutex::new(Model {
            now: 0,
            rng,
            machines: BTreeMap::new(),
            clusters: Vec::new(),
            backups: BTreeMap::new(),
            is_pool_full: false,
            addon_token: String::new(),
            last_fault_at: None,
            do_calls_fail: false,
            do_pods_stay: false,
            has_alarm: false,
            is_balancer_down: false,
            script: NodeScript::default(),
            violations: Vec::new(),
            next_member: 0,
        }))
    }

    pub(crate) fn model(&self) -> MutexGuard<'_, Model> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Model {
    /// Boots a VM from a new disk.
    pub(crate) fn boot(&mut self, vm: &Vm, host: u32, user_data: &[u8]) {
        let machine = Machine {
            name: vm.meta.name.to_string(),
            host,
            image: vm.spec.image.name.to_string(),
            address: vm.nics.first().map(|nic| nic.address.v4.into()),
            is_control_plane: vm.meta.labels.get(POOL_LABEL).is_some_and(|pool| pool == "control-plane"),
            is_founder: user_data == FOUNDER,
            is_restorer: user_data == RESTORER,
            backup: None,
            is_up: true,
            is_reachable: true,
            is_deleted: false,
            has_been_down: false,
            is_welcomed: false,
            progress: Progress::Booting,
            next_step_at: self.now + self.rng.within(3000..12_000),
            progress_at: self.now,
            cluster: None,
            member: None,
            cordoned_at: None,
            pods: 2,
        };
        self.machines.insert(vm.uid(), machine);
    }

    fn is_healthy(&self, id: u64, member: &Member) -> bool {
        self.machines
            .get(&member.vm)
            .is_some_and(|own| own.is_up && own.member == Some(id) && own.progress >= Progress::Started)
    }

    fn has_majority(&self, cluster: usize, without: Option<u64>) -> bool {
        let voters =
            self.clusters[cluster].members.iter().filter(|(id, member)| !member.is_learner && Some(**id) != without);
        let (healthy, broken): (Vec<_>, Vec<_>) = voters.partition(|(id, member)| self.is_healthy(**id, member));
        healthy.len() > broken.len()
    }

    /// The cluster whose API server answers in this machine.
    pub(crate) fn served_by(&self, machine: &Machine) -> Option<usize> {
        let cluster = machine.cluster.filter(|_| machine.is_up)?;
        let member = self.clusters[cluster].members.get(&machine.member?)?;
        (!member.is_learner && self.has_majority(cluster, None)).then_some(cluster)
    }

    /// The clusters behind the load balancer.
    pub(crate) fn balanced(&self) -> BTreeSet<usize> {
        self.machines
            .values()
            .filter(|machine| !machine.is_deleted)
            .filter_map(|machine| self.served_by(machine))
            .collect()
    }

    /// The nodes that the API server behind the load balancer lists, and that are not those of this cluster.
    pub(crate) fn unknown_nodes(&self, cluster: &GuestCluster) -> Vec<String> {
        let listed = self.balanced().into_iter().flat_map(|position| self.clusters[position].nodes.keys());
        listed.filter(|name| cluster.nodes.iter().all(|node| node.name.as_str() != *name)).cloned().collect()
    }

    /// For a cluster that is called ready.
    pub(crate) fn check_against(&self, cluster: &GuestCluster) -> Result<(), String> {
        self.check_apart_from_unknown_nodes(cluster)?;
        let unknown = self.unknown_nodes(cluster);
        if unknown.is_empty() { Ok(()) } else { Err(format!("it is called ready, but also lists {unknown:?}")) }
    }

    pub(crate) fn check_apart_from_unknown_nodes(&self, cluster: &GuestCluster) -> Result<(), String> {
        let balanced: Vec<_> = self.balanced().into_iter().collect();
        let [position] = balanced[..] else {
            return Err(format!("the load balancer leads to the clusters {balanced:?}"));
        };
        let guest = &self.clusters[position];
        let nodes: Vec<_> = cluster.nodes.iter().filter(|node| node.stage < NodeStage::Deleting).collect();
        let works = |vm| {
            self.machines.get(vm).is_some_and(|own| {
                own.is_up && own.cluster == Some(position) && own.image == cluster.spec.image.as_str()
            })
        };
        let is_as_specified = nodes.len() == cluster.spec.node_count() as usize
            && nodes.iter().all(|node| works(&node.vm) && guest.nodes.contains_key(node.name.as_str()))
            && guest.nodes.len() == nodes.len() + self.unknown_nodes(cluster).len()
            && guest.members.len() == cluster.spec.control_plane.count as usize
            && guest.holders.iter().eq(cluster.requests.holders.keys())
            && guest.has_addons;
        if is_as_specified { Ok(()) } else { Err(format!("it is called ready, but is {guest:?}")) }
    }

    fn is_calm(&self) -> bool {
        self.last_fault_at.is_none_or(|at| self.now > at + REACTION_TIME)
    }

    pub(crate) fn advance(&mut self) {
        let due = self
            .machines
            .iter()
            .filter(|(_, own)| own.is_up && own.next_step_at <= self.now && own.image != BROKEN_IMAGE);
        for vm in due.map(|(vm, _)| *vm).collect::<Vec<_>>() {
            let Some(progress) = self.next_progress(vm) else { continue };
            let next_step_at = self.now + self.rng.within(1000..7000);
            let Some(own) = self.machines.get_mut(&vm) else { continue };
            (own.progress, own.progress_at, own.next_step_at) = (progress, self.now, next_step_at);
        }
    }

    fn add_member(&mut self, vm: VmUid, cluster: usize, is_learner: bool) {
        self.next_member += 1;
        let Some(own) = self.machines.get_mut(&vm) else { return };
        (own.cluster, own.member) = (Some(cluster), Some(self.next_member));
        self.clusters[cluster]
            .members
            .insert(self.next_member, Member { vm, name: String::new(), address: own.address, is_learner });
    }

    fn next_progress(&mut self, vm: VmUid) -> Option<Progress> {
        let own = &self.machines[&vm];
        let (name, is_control_plane, id) = (own.name.clone(), own.is_control_plane, own.member);
        let working = own.cluster.filter(|cluster| self.has_majority(*cluster, None));
        match own.progress {
            Progress::Booting if own.is_founder && self.balanced().is_empty() => {
                self.clusters.push(Kubernetes { origin: self.clusters.len(), ..Kubernetes::default() });
                self.add_member(vm, self.clusters.len() - 1, false);
                Some(Progress::Learner)
            }
            Progress::Booting => Some(Progress::Discovering),
            Progress::Discovering if own.is_restorer => self.restore(vm, own.backup?),
            Progress::Discovering if self.is_balancer_down => None,
            Progress::Discovering => {
                let cluster =
                    self.balanced().into_iter().find(|cluster| self.clusters[*cluster].tokens.contains(&name))?;
                if !is_control_plane {
                    self.machines.get_mut(&vm)?.cluster = Some(cluster);
                    return Some(Progress::Started);
                }
                let members = &self.clusters[cluster].members;
                // kubeadm checks every member first, and etcd takes one learner.
                if !members.iter().all(|(id, member)| self.is_healthy(*id, member) && !member.is_learner) {
                    return None;
                }
                self.add_member(vm, cluster, true);
                Some(Progress::Learner)
            }
            Progress::Learner => {
                self.clusters[own.cluster?].members.get_mut(&id?)?.name = name;
                Some(Progress::Started)
            }
            Progress::Started if is_control_plane && self.clusters[working?].members.get(&id?)?.is_learner => {
                self.clusters[working?].members.get_mut(&id?)?.is_learner = false;
                Some(Progress::Started)
            }
            Progress::Started => {
                let is_older =
                    |other: &Machine| self.served_by(other) == working && !other.is_deleted && other.image < own.image;
                if !is_control_plane && working.is_some() && self.machines.values().any(is_older) {
                    self.violations.push(format!("the kubelet of {name} is newer than an API server"));
                }
                self.clusters[working?].nodes.insert(name, vm);
                Some(Progress::Registered)
            }
            Progress::Registered => {
                let lacks_scheduler = own.image == IMAGE_WITHOUT_SCHEDULER && !self.script.ignores_scheduler;
                if !is_control_plane || !lacks_scheduler && !self.script.fails_late {
                    return working.map(|_| Progress::Done);
                }
                (self.script.resets && self.now >= own.progress_at + KUBEADM_TIMEOUT).then(|| self.reset(vm))?
            }
            // A kubelet may restart, and register again.
            Progress::Done => {
                let position = working?;
                if self.clusters[position].origin == position {
                    self.clusters[position].nodes.entry(name).or_insert(vm);
                }
                None
            }
        }
    }

    /// Workers go on with the restored cluster. Only a kubelet that starts registers, so one that the backup lacks stays unknown.
    fn restore(&mut self, vm: VmUid, backup: Timestamp) -> Option<Progress> {
        // A founder that was deleted while its host was away may go on for a moment, but no load balancer selects it.
        let is_selectable = !self.machines[&vm].is_deleted;
        if is_selectable && !self.balanced().is_empty() {
            self.violations.push("a cluster is restored while the load balancer leads to another".into());
        }
        let (restored, position) =
            (Kubernetes { members: BTreeMap::new(), ..self.backups.get(&backup)?.clone() }, self.clusters.len());
        for own in
            self.machines.values_mut().filter(|own| is_selectable && !own.is_control_plane && own.cluster.is_some())
        {
            own.cluster = Some(position);
            own.has_been_down |= !restored.nodes.contains_key(&own.name);
        }
        self.clusters.push(restored);
        self.add_member(vm, position, false);
        Some(Progress::Learner)
    }

    /// `kubeadm reset` takes the member out of etcd, and deletes its data.
    fn reset(&mut self, vm: VmUid) -> Option<Progress> {
        let own = self.machines.get_mut(&vm)?;
        let members = &mut self.clusters[own.cluster.take()?].members;
        members.remove(&own.member.take()?);
        if members.is_empty() {
            self.violations.push(format!("{} is reset, and had the only copy of etcd", own.name));
        }
        Some(Progress::Discovering)
    }

    /// Invariant: Joined means that kubeadm has ended.
    fn welcome(&mut self, cluster: usize, node: &GuestNode) {
        self.clusters[cluster].tokens.remove(node.name.as_str());
        let Some(own) = self.machines.get_mut(&node.vm).filter(|own| own.cluster == Some(cluster)) else { return };
        own.is_welcomed = true;
        if own.progress < Progress::Done || own.is_control_plane && own.image == IMAGE_WITHOUT_SCHEDULER {
            self.violations.push(format!("{} counts as joined at {:?} with {}", own.name, own.progress, own.image));
        }
    }

    /// The leader has deleted the VM of a cluster that users rely on.
    pub(crate) fn check_deletion(&mut self, vm: VmUid, drain_timeout: u64) {
        let Some(own) = self.machines.get(&vm) else { return };
        let member = own.cluster.zip(own.member).and_then(|(cluster, id)| self.clusters[cluster].members.get(&id));
        // A founder that has lost its disk has a cluster of its own.
        if member.is_some_and(|member| !member.is_learner) && own.is_welcomed {
            self.violations.push(format!("{} is deleted while it votes in etcd", own.name));
        }
        let is_drained =
            own.pods == 0 || own.cordoned_at.is_some_and(|at| self.now + REACTION_TIME >= at + drain_timeout);
        if own.is_welcomed && !own.has_been_down && !is_drained {
            self.violations.push(format!("{} works, and is deleted without a drain", own.name));
        }
    }

    fn connect(&mut self, server: &Vm) -> Result<usize, String> {
        if self.do_calls_fail && self.rng.chance(10) {
            return Err("the connection was reset".into());
        }
        let machine = self.machines.get(&server.uid()).filter(|own| own.is_reachable);
        machine.and_then(|machine| self.served_by(machine)).ok_or_else(|| "the connection is refused".into())
    }

    fn drain(&mut self, cluster: usize, name: &str) -> Result<(), String> {
        let is_cordoned = |own: &&Machine| own.cordoned_at.is_some() && !own.is_deleted && own.name != name;
        if let Some(other) = self.machines.values().find(is_cordoned) {
            self.violations.push(format!("{name} is drained together with {}", other.name));
        }
        let Some(own) = self.clusters[cluster].nodes.get(name).and_then(|vm| self.machines.get_mut(vm)) else {
            return Ok(());
        };
        own.cordoned_at.get_or_insert(self.now);
        own.pods = own.pods.saturating_sub((own.is_up && !self.do_pods_stay).into());
        if own.pods == 0 { Ok(()) } else { Err("pod shop/db may not be evicted yet".into()) }
    }

    fn remove_member(&mut self, cluster: usize, id: u64, wanted: u32) -> Result<(), String> {
        let members = &self.clusters[cluster].members;
        let Some(member) = members.get(&id) else { return Ok(()) };
        let is_whole = members.iter().all(|(id, member)| self.is_healthy(*id, member));
        if self.is_healthy(id, member)
            && !member.is_learner
            && self.is_calm()
            && (!is_whole || members.len() <= wanted as usize)
        {
            self.violations.push(format!("the working member {} is removed from {members:?}", member.name));
        }
        if !self.has_majority(cluster, Some(id)) {
            return Err("etcdserver: unhealthy cluster".into());
        }
        self.clusters[cluster].members.remove(&id);
        Ok(())
    }

    fn admit(&mut self, cluster: usize, node: &GuestNode) {
        let is_joining = |own: &&Machine| {
            own.is_control_plane
                && own.is_up
                && !own.has_been_down
                && !own.is_deleted
                && own.name != node.name.as_str()
                && own.progress < Progress::Registered
                && self.clusters[cluster].tokens.contains(&own.name)
        };
        if let Some(other) =
            self.machines.values().find(is_joining).filter(|_| node.is_control_plane() && self.last_fault_at.is_none())
        {
            self.violations.push(format!("{} joins etcd together with {}", node.name, other.name));
        }
        self.clusters[cluster].tokens.insert(node.name.to_string());
    }
}

#[async_trait]
impl GuestPort for Port {
    fn make_keys(&self, _: &GuestCluster, _: Timestamp) -> Result<Vec<u8>, String> {
        Ok(b"keys".to_vec())
    }

    fn user_data(&self, access: &GuestAccess, node: &GuestNode, _: &BootFacts) -> Result<Vec<u8>, String> {
        let founder = if access.cluster.requests.restore.is_some() { RESTORER } else { FOUNDER };
        Ok(if node.is_founder { founder } else { JOINER }.to_vec())
    }

    fn controller_endpoints(&self) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([10, 0, 0, 101], 7440))]
    }

    async fn survey(&self, _: &GuestAccess, server: &Vm) -> Result<Survey, String> {
        let mut model = self.model();
        let position = model.connect(server)?;
        let cluster = &model.clusters[position];
        let node = |(name, vm): (&String, &VmUid)| {
            let own = model
                .machines
                .get(vm)
                .filter(|own| own.progress >= Progress::Registered && own.cluster == Some(position));
            // The CNI is an add-on.
            let is_ready = own.is_some_and(|own| own.is_up && (own.is_control_plane || !model.is_balancer_down))
                && cluster.has_addons;
            SurveyedNode {
                name: name.clone(),
                is_ready,
                message: String::new(),
                version: own.map_or_default(|own| own.image.clone()),
                unready_static_pod: match own {
                    Some(own) if own.image == IMAGE_WITHOUT_SCHEDULER => Some("kube-scheduler"),
                    Some(own) if own.is_control_plane => None,
                    Some(_) | None => Some("etcd"),
                },
            }
        };
        let member = |(id, member): (&u64, &Member)| {
            let Member { name, address, is_learner, .. } = member;
            EtcdMember {
                id: *id,
                name: name.clone(),
                address: *address,
                is_learner: *is_learner,
                is_healthy: model.is_healthy(*id, member)
                    && !model.has_alarm
                    && model.machines.get(&member.vm).is_some_and(|own| own.is_reachable),
            }
        };
        Ok(Survey {
            identity: format!("cluster {}", cluster.origin),
            nodes: cluster.nodes.iter().map(node).collect(),
            members: cluster.members.iter().map(member).collect(),
            ..Survey::default()
        })
    }

    async fn act(&self, access: &GuestAccess, server: &Vm, action: &GuestAction) -> Result<(), String> {
        let mut model = self.model();
        let cluster = model.connect(server)?;
        match action {
            GuestAction::Admit(node) => model.admit(cluster, node),
            GuestAction::Welcome(node) => model.welcome(cluster, node),
            GuestAction::Drain(name) => model.drain(cluster, name.as_str())?,
            GuestAction::RemoveMember(id) => {
                model.remove_member(cluster, *id, access.cluster.spec.control_plane.count)?;
            }
            GuestAction::Forget(name) => {
                model.clusters[cluster].tokens.remove(name.as_str());
                model.clusters[cluster].nodes.remove(name.as_str());
            }
            GuestAction::ApplyAddons { access, .. } => {
                model.clusters[cluster].has_addons = true;
                model.addon_token = String::from_utf8_lossy(&access.token.0).into_owned();
            }
            GuestAction::BindHolders => {
                model.clusters[cluster].holders = access.cluster.requests.holders.keys().cloned().collect();
            }
        }
        if model.do_calls_fail && model.rng.chance(10) { Err("the answer was lost".into()) } else { Ok(()) }
    }

    async fn read_console(&self, vm: &Vm) -> Result<NodeConsole, String> {
        let model = self.model();
        let own = model
            .machines
            .get(&vm.uid())
            .filter(|own| own.is_up && own.is_reachable)
            .ok_or("its host does not answer")?;
        let has_booted = own.progress > Progress::Booting || own.next_step_at <= model.now;
        let failure = (own.image == BROKEN_IMAGE && has_booted).then(|| "the image has no kubeadm".to_owned());
        let step = match own.progress {
            _ if !has_booted || model.script.is_unheard => String::new(),
            Progress::Done => "waiting for the kubelet to be ready".to_owned(),
            Progress::Discovering if own.is_restorer && own.backup.is_none() => {
                NodeConsole::STEP_BEFORE_RESTORE.to_owned()
            }
            earlier => format!("{earlier:?}"),
        };
        Ok(NodeConsole { tail: format!("{} login:", own.name), step, failure })
    }

    async fn back_up(&self, _: &GuestAccess, server: &Vm, order: &BackupOrder) -> Result<EtcdBackup, String> {
        let mut model = self.model();
        let cluster = model.connect(server)?;
        if model.is_pool_full {
            return Err("the pool is full".into());
        }
        let (data, BackupOrder { pool, saved_at, version, is_before_upgrade, .. }) =
            (model.clusters[cluster].clone(), order.clone());
        model.backups.insert(saved_at, data);
        Ok(EtcdBackup { pool, saved_at, size: Bytes::mib(1), sha256: String::new(), version, is_before_upgrade })
    }

    async fn deliver(&self, _: &GuestAccess, founder: &Vm, backup: &EtcdBackup) -> Result<(), String> {
        let mut model = self.model();
        let fails = model.do_calls_fail && model.rng.chance(10);
        let own = model
            .machines
            .get_mut(&founder.uid())
            .filter(|own| own.is_up && own.is_reachable && own.is_restorer && !fails);
        own.ok_or("the connection is refused")?.backup = Some(backup.saved_at);
        Ok(())
    }
}
