//! The leader, the log and the hosts around the model of kubeadm, in virtual time.

mod restore;
mod upkeep;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context as TaskContext, Waker};

use berth_control::admit::{GuestClusterRequest, NodePoolRequest, Target};
use berth_control::guest_cluster::{GuestClusters, status};
use berth_control::in_memory::TestController;
use berth_control::leader::{Agenda, AnyDuty, Context, DutyId, Request, Services};
use berth_control::ports::Readable;
use berth_control::reconcile::{HeartbeatCheck, Reconciler, build_leader_batch};
use berth_control::{Answer, Caller, Control, Error, Seal};
use berth_model::guest_cluster::{GuestCluster, GuestClusterPhase, GuestClusterStatus, ROLE_LABEL};
use berth_model::host::{Host, Inventory, Liveness};
use berth_model::network::{NetworkObjectSpec, ObservedRules};
use berth_model::session::{Report, VmReport};
use berth_model::storage::Peer;
use berth_model::testing::{MachineShape, NOW, cluster_id, digest, full_report, host_uid, observed, operator_actor};
use berth_model::vm::DomainState;
use berth_model::{Bytes, HostUid, Millis, Stamp, Timestamp, VmUid};
use berth_rng::Rng;
use berth_state::apply::apply;
use berth_state::invariants::check_invariants;
use berth_state::network_objects::NetworkCommand;
use berth_state::testing::network::{create_object, pool};
use berth_state::testing::{World, create_image_command, report_host_command};
use berth_state::{Body, Cluster, CommandAnswer, ObjectVersions, Precondition};

use super::kubeadm::{BROKEN_IMAGE, IMAGE_WITHOUT_SCHEDULER, Model, NodeScript, Port};

/// One more than the control plane has during an upgrade, and as many as it has when it is scaled up.
pub const HOSTS: u32 = 5;
const OLD_IMAGE: &str = "kube-1";
pub const NEW_IMAGE: &str = "kube-2";
/// Times are in milliseconds.
const TICK: u64 = 1500;
const DRAIN_TIMEOUT: u64 = 120_000;
/// Enough for two nodes that do not join in time.
const DEADLINE: u64 = 3_600_000;
/// Enough for a survey of an idle cluster and the calls that follow it, in milliseconds.
const REMOVAL_TIME: u64 = 30_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// The proposals and calls of the old leader may still take effect.
    LeaderChanges,
    /// This host is off for so many seconds.
    HostReturns(u32, u64),
    /// This host reaches no controller for so many seconds, but its guests go on.
    HostCutOff(u32, u64),
    HostDies(u32),
    /// It dies, and an operator confirms that: its VMs start elsewhere with new disks.
    HostWiped(u32),
    /// From now on, some calls fail before or after their effect.
    CallsFail,
}

struct Leader {
    agenda: Agenda,
    reconciler: Reconciler,
}

struct Surroundings {
    rng: RefCell<Rng>,
    /// Only for its seal.
    control: Control,
    wall_clock: Timestamp,
}

pub struct Simulation {
    state: Cluster,
    now: u64,
    port: Arc<Port>,
    services: Surroundings,
    leader: Leader,
    /// With the time at which each takes effect, and the duty that waits for it unless its term has ended.
    requests: Vec<(u64, Option<DutyId>, Request)>,
    /// The hosts that are off, since when and why.
    outages: BTreeMap<u32, (u64, Fault)>,
    /// VMs that run, but whose guest never boots again.
    destroyed: BTreeSet<VmUid>,
    faults: Vec<(usize, Fault)>,
    steps: usize,
    /// Whether placement has something new to look at.
    has_changed: bool,
}

impl std::fmt::Debug for Simulation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Simulation").field("now", &self.now).finish_non_exhaustive()
    }
}

fn target() -> Target {
    Target::named("", "prod")
}

fn first_report() -> Report {
    let mut inventory =
        MachineShape { ordinary_memory_per_node: Bytes::gib(32), ..MachineShape::with_cores(16) }.inventory();
    inventory.versions.push(Inventory::daemon_version("0.3.0"));
    let mut report = full_report(inventory);
    report.images = (2..=5).map(|image| (digest(image), report.images[0].1.clone())).collect();
    report
}

fn new_leader(port: &Arc<Port>, now: u64) -> Leader {
    let agenda = Agenda::new(vec![AnyDuty::new(GuestClusters::new(Arc::clone(port) as _))]);
    Leader { agenda, reconciler: Reconciler::new(cluster_id(), Vec::new(), Millis(now)) }
}

impl Simulation {
    /// The name of an image without kubeadm.
    pub const BROKEN_IMAGE: &str = BROKEN_IMAGE;
    pub const IMAGE_WITHOUT_SCHEDULER: &str = IMAGE_WITHOUT_SCHEDULER;

    pub fn new(seed: u64) -> Self {
        let mut world = World::new();
        for number in 1..=HOSTS {
            world.apply_ok(report_host_command(number, first_report()));
            world.note_pools(number, Bytes::gib(1000));
        }
        for (name, number) in [(OLD_IMAGE, 2), (NEW_IMAGE, 3), (BROKEN_IMAGE, 4), (IMAGE_WITHOUT_SCHEDULER, 5)] {
            world.apply_ok(create_image_command(name, number));
        }
        world.apply_ok(create_object("outside", NetworkObjectSpec::AddressPool(pool("192.0.2.10-192.0.2.12"))));
        world.apply_ok(upkeep::create_backup_pool());
        let mut rng = Rng::new(seed);
        let (port, control) = (Arc::new(Port::new(rng.fork())), TestController::new(&world.cluster, |_, _| {}).control);
        Self {
            state: world.cluster,
            now: 0,
            leader: new_leader(&port, 0),
            port,
            services: Surroundings { rng: RefCell::new(rng), control, wall_clock: NOW },
            requests: Vec::new(),
            outages: BTreeMap::new(),
            destroyed: BTreeSet::new(),
            faults: Vec::new(),
            steps: 0,
            has_changed: false,
        }
    }

    /// The virtual time since the start, in seconds.
    pub const fn elapsed(&self) -> u64 {
        self.now / 1000
    }

    pub fn guest_cluster(&self) -> Result<&Arc<GuestCluster>, String> {
        self.state.guest_clusters.values().next().ok_or_else(|| "there is no guest cluster".into())
    }

    pub fn status(&self) -> Result<GuestClusterStatus, String> {
        Ok(status(&self.state, self.guest_cluster()?, true))
    }

    /// Sends the request of an operator through the real admission.
    pub fn ask(&mut self, request: impl AsyncFnOnce(&Control, &Caller) -> Result<Answer, Error>) -> Result<(), String> {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().build().map_err(|error| error.to_string())?;
        let (controller, caller) =
            (TestController::new(&self.state, |_, _| {}), Caller { actor: operator_actor(), request: None });
        let answer = runtime.block_on(request(&controller.control, &caller)).map_err(|error| error.message)?;
        self.state = Cluster::clone(&answer.view);
        self.leader.agenda.state_changed();
        Ok(())
    }

    pub fn create(&mut self, control_plane: u32, workers: u32) -> Result<(), String> {
        self.create_with(control_plane, workers, |_| {})
    }

    pub fn create_with(
        &mut self,
        control_plane: u32,
        workers: u32,
        change: impl FnOnce(&mut GuestClusterRequest),
    ) -> Result<(), String> {
        let mut request = GuestClusterRequest {
            image: OLD_IMAGE.into(),
            control_plane: NodePoolRequest { count: control_plane, ..NodePoolRequest::default() },
            workers: vec![NodePoolRequest { count: workers, ..NodePoolRequest::default() }],
            replace_after_ms: Some(40_000),
            drain_timeout_ms: Some(DRAIN_TIMEOUT),
            ..GuestClusterRequest::default()
        };
        change(&mut request);
        self.ask(async |control, caller| control.create_guest_cluster(caller, &target(), &request).await)
    }

    pub fn scale(&mut self, pool: &str, count: u32) -> Result<(), String> {
        self.ask(async |control, caller| control.scale_guest_cluster(caller, &target(), pool, count).await)
    }

    pub fn upgrade(&mut self, image: &str) -> Result<(), String> {
        self.ask(async |control, caller| control.upgrade_guest_cluster(caller, &target(), image).await)
    }

    /// Deletes the guest cluster, and checks that nothing is left.
    pub fn delete(&mut self) -> Result<(), String> {
        self.ask(async |control, caller| control.delete_guest_cluster(caller, &target()).await)?;
        self.outages.values_mut().for_each(|(_, fault)| *fault = Fault::HostWiped(0));
        let deadline = self.now + 120_000;
        while !self.state.guest_clusters.is_empty() && self.now < deadline {
            self.tick()?;
        }
        let state = &self.state;
        // The address pool stays.
        let left = [
            state.guest_clusters.len(),
            state.vms.len(),
            state.networks.len(),
            state.network_objects.len() - 1,
            state.secrets.len(),
        ];
        if left == [0; 5] { Ok(()) } else { Err(format!("the deletion has left {left:?}: {:?}", self.status())) }
    }

    /// Executes a command of an operator.
    pub fn command(&mut self, body: Body) -> Result<(), String> {
        self.commit(vec![body])
            .into_iter()
            .try_for_each(|answer| answer.result.map(drop).map_err(|rejection| rejection.to_string()))
    }

    pub fn destroy_disk(&mut self, vm: VmUid) {
        self.destroyed.insert(vm);
    }

    /// No pod can be evicted from now on.
    pub fn hold_pods(&mut self) {
        self.port.model().do_pods_stay = true;
    }

    /// As when the database of etcd is full.
    pub fn set_alarm(&mut self, has_alarm: bool) {
        self.port.model().has_alarm = has_alarm;
    }

    pub fn set_script(&mut self, script: NodeScript) {
        self.port.model().script = script;
    }

    pub fn set_balancer_down(&mut self, is_down: bool) {
        self.port.model().is_balancer_down = is_down;
    }

    pub const fn advance_wall_clock(&mut self, time: Millis) {
        self.services.wall_clock = self.services.wall_clock.plus(time);
    }

    /// Steps are counted from now on.
    pub fn schedule(&mut self, faults: &[(usize, Fault)]) {
        (self.faults, self.steps) = (faults.to_vec(), 0);
    }

    /// Returns the number of steps so far.
    pub(super) fn end_faults(&mut self) -> usize {
        self.faults.clear();
        self.port.model().do_calls_fail = false;
        self.steps
    }

    pub fn run_until(&mut self, what: &str, is_done: impl Fn(&GuestClusterStatus) -> bool) -> Result<(), String> {
        let deadline = self.now + DEADLINE;
        while !is_done(&self.status()?) {
            if self.now > deadline {
                return Err(format!(
                    "it never happens that {what}: {:?}\n{:?}",
                    self.status()?,
                    self.port.model().clusters
                ));
            }
            self.tick()?;
        }
        Ok(())
    }

    pub fn run_for(&mut self, seconds: u64) -> Result<(), String> {
        (0..seconds * 1000 / TICK).try_for_each(|_| self.tick())
    }

    /// Until it has been ready for so long that the leader has seen every fault.
    pub fn run_until_ready(&mut self) -> Result<(), String> {
        loop {
            self.run_until("the cluster is ready", |status| status.phase == GuestClusterPhase::Ready)?;
            let is_passing =
                self.outages.values().any(|(_, fault)| matches!(fault, Fault::HostReturns(..) | Fault::HostCutOff(..)));
            if !is_passing && self.port.model().last_fault_at.is_none_or(|at| self.now > at + 40_000) {
                return Ok(());
            }
            self.tick()?;
        }
    }

    /// Compares a cluster that is called ready with the model (invariant: Ready means verified).
    pub fn check_guest(&self) -> Result<(), String> {
        self.check_guest_with(Model::check_against)
    }

    /// A restore brings back the nodes of its backup. The leader removes those that are gone only after `replace_after`, and a new
    /// leader waits again, so a cluster may be ready with them for a while. All else must hold at once, and during that wait.
    pub(super) fn check_restored_guest(&mut self) -> Result<(), String> {
        let deadline = self.now + self.guest_cluster()?.spec.replace_after.0 + REMOVAL_TIME;
        while self.now < deadline && !self.port.model().unknown_nodes(self.guest_cluster()?).is_empty() {
            self.check_guest_with(Model::check_apart_from_unknown_nodes)?;
            self.tick()?;
        }
        self.check_guest()
    }

    fn check_guest_with(&self, compare: fn(&Model, &GuestCluster) -> Result<(), String>) -> Result<(), String> {
        if self.holders_behind_balancer().len() != self.guest_cluster()?.spec.control_plane.count as usize {
            return Err(format!("the load balancer does not select each API server: {:?}", self.status()));
        }
        let difference = compare(&self.port.model(), self.guest_cluster()?);
        difference.map_err(|difference| format!("{difference}: {:?}", self.status()))
    }

    /// For each API server that the load balancer selects, the number of accounts whose kubeconfigs it accepts.
    pub fn holders_behind_balancer(&self) -> Vec<usize> {
        let model = self.port.model();
        let selected =
            self.state.vms.values().filter(|vm| !vm.meta.is_deleting() && vm.meta.labels.contains_key(ROLE_LABEL));
        let served = selected.filter_map(|vm| model.served_by(model.machines.get(&vm.uid())?));
        served.map(|cluster| model.clusters[cluster].holders.len()).collect()
    }

    fn tick(&mut self) -> Result<(), String> {
        self.run_hosts();
        self.place_vms();
        let end = self.now + TICK;
        while self.now < end {
            self.now += TICK / 5;
            self.port.model().now = self.now;
            self.run_leader();
        }
        self.services.wall_clock = self.services.wall_clock.plus(Millis(TICK));
        let mut model = self.port.model();
        model.advance();
        model.violations.first().map_or(Ok(()), |violation| Err(format!("at {} s, {violation}", self.elapsed())))
    }

    fn run_leader(&mut self) {
        let (due, later): (Vec<_>, _) =
            std::mem::take(&mut self.requests).into_iter().partition(|(at, ..)| *at <= self.now);
        self.requests = later;
        for (_, duty, request) in due {
            match request {
                Request::Propose(bodies, reply) => reply.send(Ok(self.commit(bodies))),
                Request::Port(request) => {
                    let poll = std::pin::pin!(request.execute()).poll(&mut TaskContext::from_waker(Waker::noop()));
                    assert!(poll.is_ready(), "the model never waits");
                }
                other => unreachable!("the duty makes no {other:?}"),
            }
            if let Some(duty) = duty {
                self.leader.agenda.notify(duty);
            }
        }
        let (due, later): (Vec<_>, _) =
            std::mem::take(&mut self.faults).into_iter().partition(|(step, _)| *step <= self.steps);
        self.faults = later;
        let now = Millis(self.now);
        let duty = self.leader.agenda.due_times().next().map(|(duty, _)| duty);
        if let Some(mut turn) = duty.and_then(|duty| self.leader.agenda.take_turn(duty, now)) {
            let requests = turn.run(Context { view: &self.state, now, services: &self.services });
            self.leader.agenda.end_turn(turn, now);
            self.requests.extend(requests.into_iter().map(|request| (self.now, duty, request)));
        }
        // After the turn, so that they meet its requests on their way.
        for (_, fault) in due {
            self.inject(fault);
        }
    }

    fn inject(&mut self, fault: Fault) {
        match fault {
            Fault::CallsFail => self.port.model().do_calls_fail = true,
            Fault::LeaderChanges => {
                for (at, _, request) in std::mem::take(&mut self.requests) {
                    let (is_lost, delay) =
                        (self.services.rng.get_mut().chance(50), self.services.rng.get_mut().within(0..8000));
                    match request {
                        _ if is_lost => {}
                        // A new leader has applied all entries of earlier terms.
                        Request::Propose(bodies, _) => drop(self.commit(bodies)),
                        call => self.requests.push((at + delay, None, call)),
                    }
                }
                (self.leader, self.has_changed) = (new_leader(&self.port, self.now), true);
            }
            Fault::HostReturns(host, _)
            | Fault::HostCutOff(host, _)
            | Fault::HostDies(host)
            | Fault::HostWiped(host) => {
                self.outages.insert(host, (self.now, fault));
                self.update_machines();
            }
        }
    }

    fn commit(&mut self, bodies: Vec<Body>) -> Vec<CommandAnswer> {
        let is_in_use = self.guest_cluster().is_ok_and(|cluster| {
            cluster.observed.has_been_ready && !cluster.meta.is_deleting() && cluster.requests.restore.is_none()
        });
        let vm_count = self.state.vms.len();
        let (answers, changes) = apply(&mut self.state, &build_leader_batch(bodies, self.services.wall_clock));
        let mut model = self.port.model();
        for change in &changes {
            match &change.object {
                ObjectVersions::GuestCluster { .. } => self.steps += 1,
                ObjectVersions::Vm { before: Some(before), after }
                    if after.as_ref().is_none_or(|vm| vm.meta.is_deleting()) =>
                {
                    if is_in_use && !before.meta.is_deleting() {
                        model.check_deletion(before.uid(), DRAIN_TIMEOUT);
                    }
                    model.machines.entry(before.uid()).and_modify(|own| own.is_deleted = true);
                }
                _ => {}
            }
        }
        let rejections = answers.iter().filter_map(|answer| answer.result.as_ref().err());
        // Apply is the last line of defence, which the duty must not need.
        let refused =
            rejections.filter(|rejection| matches!(rejection, berth_state::Rejection::GuestClusterRefused { .. }));
        model.violations.extend(refused.map(ToString::to_string));
        // After every change, this would take most of the time of a run.
        if self.state.vms.len() > vm_count || self.state.guest_clusters.is_empty() {
            model.violations.extend(check_invariants(&self.state));
        }
        if !changes.is_empty() {
            self.has_changed = true;
            self.leader.agenda.state_changed();
        }
        answers
    }

    fn place_vms(&mut self) {
        let is_waiting = self.state.vms.values().any(|vm| vm.assignment.is_none());
        if std::mem::take(&mut self.has_changed) || is_waiting || !self.outages.is_empty() {
            let alive = (1..=HOSTS).filter(|host| !self.outages.contains_key(host));
            let last_heartbeats = alive.map(|host| (host_uid(host.into()), Millis(self.now))).collect();
            let check = HeartbeatCheck { last_heartbeats, now: Millis(self.now) };
            let mut bodies = self.leader.reconciler.reconcile(&self.state, Some(check));
            // Hosts are lost at fixed times here.
            bodies.retain(|body| !matches!(body, Body::SetLiveness { .. }));
            let unready = self.state.network_objects.values().filter(|object| !object.is_ready());
            bodies.extend(unready.map(|object| {
                let observed = ObservedRules { generation: object.meta.generation, ..ObservedRules::default() };
                Body::from(NetworkCommand::Observe { key: object.key(), uid: object.meta.uid, observed })
            }));
            if !bodies.is_empty() {
                self.commit(bodies);
            }
        }
    }

    fn update_machines(&self) {
        let mut model = self.port.model();
        let mut has_fault = false;
        for (vm, own) in &mut model.machines {
            let outage = self.outages.get(&own.host);
            let is_up =
                outage.is_none_or(|(_, fault)| matches!(fault, Fault::HostCutOff(..))) && !self.destroyed.contains(vm);
            has_fault |= (own.is_up, own.is_reachable) != (is_up, outage.is_none());
            own.is_reachable = outage.is_none();
            (own.is_up, own.has_been_down) = (is_up, own.has_been_down || !is_up);
        }
        if has_fault {
            model.last_fault_at = Some(self.now);
        }
    }

    fn run_hosts(&mut self) {
        let now = self.now;
        self.outages.retain(|_, (since, fault)| match *fault {
            Fault::HostReturns(_, seconds) | Fault::HostCutOff(_, seconds) => now < *since + seconds * 1000,
            _ => true,
        });
        self.update_machines();
        for number in 1..=HOSTS {
            let host = host_uid(number.into());
            let liveness = self.state.hosts[&host].liveness;
            let body = match (self.outages.get(&number), liveness) {
                (None, Liveness::Alive) => self.report(number),
                (None, _) => Some(Body::SetLiveness { host, liveness: Liveness::Alive }),
                (Some((since, _)), Liveness::Alive) if now >= since + 10_000 => {
                    Some(Body::SetLiveness { host, liveness: Liveness::Lost })
                }
                (Some((since, Fault::HostWiped(_))), Liveness::Lost) if now >= since + 20_000 => {
                    Some(Body::ConfirmDead { host, expect: Precondition::default() })
                }
                (Some(_), _) => None,
            };
            if let Some(body) = body {
                self.commit(vec![body]);
            }
        }
    }

    /// Starts and removes the VMs of a host.
    fn report(&self, number: u32) -> Option<Body> {
        let (mut model, mut vms) = (self.port.model(), Vec::new());
        for vm in self.state.vms_on(host_uid(number.into())) {
            let epoch = vm.assignment.as_ref()?.epoch;
            if vm.meta.is_deleting() {
                model.machines.remove(&vm.uid());
                vms.push((vm.uid(), VmReport::Gone(Stamp { incarnation: self.state.info?.incarnation, epoch })));
            } else if vm.observed.as_ref().is_none_or(|observed| observed.epoch != epoch) {
                if model.machines.contains_key(&vm.uid()) {
                    model.last_fault_at = Some(self.now);
                }
                model.boot(vm, number, &vm.spec.user_data.as_ref()?.ciphertext);
                vms.push((vm.uid(), VmReport::Seen(observed(epoch, DomainState::Running))));
            }
        }
        (!vms.is_empty()).then(|| report_host_command(number, Report { number: 2, vms, ..Report::default() }))
    }
}

impl Services for Surroundings {
    fn random(&self) -> u128 {
        self.rng.borrow_mut().next_u128()
    }

    fn seal(&self) -> &dyn Seal {
        self.control.seal()
    }

    fn controller_ips(&self) -> Vec<IpAddr> {
        Vec::new()
    }

    fn take_heartbeats(&self) -> BTreeMap<HostUid, Millis> {
        BTreeMap::new()
    }

    fn last_heard(&self) -> BTreeMap<HostUid, Millis> {
        BTreeMap::new()
    }

    fn record_confirmation(&self, _: Millis) {}

    fn wall_clock(&self) -> Timestamp {
        self.wall_clock
    }

    fn clock_state(&self) -> berth_control::clock::ClockState {
        berth_control::clock::ClockState::Steady
    }

    fn permit(&self, _: &Host, _: &Host, _: Readable<'_>) -> Option<Peer> {
        None
    }
}
