//! The guest cluster of a site: the model of kubeadm runs in the VMs of the simulated hosts.

use std::cell::RefCell;

use berth_control::Seal as _;
use berth_control::admit::{self, GuestClusterRequest, NodePoolRequest, Surroundings, Target};
use berth_control::guest_cluster::status;
use berth_host::agent::Agent;
use berth_model::Bytes;
use berth_model::guest_cluster::{GuestClusterPhase, ROLE_LABEL};
use berth_model::testing::{digest, operator_actor};
use berth_model::vm::{DomainState, Performance, Vm};
use berth_state::testing::create_image_command;
use berth_state::{Body, Cluster, Command};

use crate::tally::EventGroup;
use crate::world::World;
use crate::world::specs::MemberSealingKey;

/// Each with the number of its digest. At first, only the host with that number has it.
const IMAGES: [(&str, u8); 2] = [("kube-1", 2), ("kube-2", 3)];
const DRAIN_TIMEOUT: u64 = 60_000;
const KEY: MemberSealingKey = MemberSealingKey { is_present: true };

pub(super) fn is_node(vm: &Vm) -> bool {
    vm.meta.labels.contains_key(ROLE_LABEL)
}

fn target() -> Target {
    Target::named("", "prod")
}

fn transaction(bodies: Vec<Body>) -> Body {
    let step = |body| Command { request: None, actor: operator_actor(), body };
    Body::Transaction { steps: bodies.into_iter().map(step).collect() }
}

/// None until the cluster has been ready.
pub(super) fn upgrade(state: &Cluster) -> Option<Body> {
    state.guest_clusters.values().find(|cluster| cluster.observed.has_been_ready)?;
    admit::upgrade_guest_cluster(state, &target(), IMAGES[1].0).ok().map(transaction)
}

impl World {
    /// The next step of the setup, as an operator does it.
    pub(super) fn next_guest_cluster_command(&mut self, state: &Cluster) -> Option<Body> {
        for (name, number) in IMAGES {
            self.give_image(number.into(), digest(number));
            if state.images.keys().all(|image| image.as_str() != name) {
                return Some(create_image_command(name, number));
            }
        }
        if !state.guest_clusters.is_empty() {
            return None;
        }
        let pool = |count| NodePoolRequest {
            count,
            memory: Some(Bytes::mib(1536).0),
            performance: Some(Performance::Density),
            ..NodePoolRequest::default()
        };
        let request = GuestClusterRequest {
            image: IMAGES[0].0.into(),
            control_plane: pool(3),
            workers: vec![pool(1)],
            replace_after_ms: Some(40_000),
            drain_timeout_ms: Some(DRAIN_TIMEOUT),
            ..GuestClusterRequest::default()
        };
        let rng = RefCell::new(&mut self.side_rng);
        let around = Surroundings { controllers: &[], random: &|| rng.borrow_mut().next_u128(), seal: &KEY };
        admit::create_guest_cluster(state, &target(), &request, around).ok().map(transaction)
    }

    /// Lets a second pass in the nodes.
    pub(super) fn run_nodes(&mut self, state: &Cluster) {
        let Some(port) = self.site.kubeadm.clone() else { return };
        let model = &mut *port.model();
        model.now = self.now;
        let is_in_use = state.guest_clusters.values().any(|cluster| cluster.observed.has_been_ready);
        for vm in model.machines.keys().copied().collect::<Vec<_>>() {
            let is_deleted = state.vms.get(&vm).is_none_or(|vm| vm.meta.is_deleting());
            if is_deleted && is_in_use && !model.machines[&vm].is_deleted {
                model.check_deletion(vm, DRAIN_TIMEOUT);
            }
            model.machines.entry(vm).and_modify(|own| own.is_deleted = is_deleted);
        }
        model.machines.retain(|vm, _| state.vms.contains_key(vm));
        for vm in state.vms.values() {
            // A member that is leaving etcd has lost the label of its role.
            if !is_node(vm) && !model.machines.contains_key(&vm.uid()) {
                continue;
            }
            let host_with = |state: DomainState| {
                self.hosts.iter().find(|host| {
                    host.is_on && host.machine.domains().get(&vm.uid()).is_some_and(|domain| domain.state == state)
                })
            };
            // A source that is cut off keeps its paused copy after a migration.
            let host = host_with(DomainState::Running).or_else(|| host_with(DomainState::Paused));
            let (is_up, is_reachable) =
                (host.is_some(), host.is_some_and(|host| host.agent.as_ref().is_some_and(Agent::has_session)));
            if let Some(own) = model.machines.get_mut(&vm.uid()) {
                if (own.is_up, own.is_reachable) != (is_up, is_reachable) && !own.is_deleted {
                    model.last_fault_at = Some(self.now);
                }
                (own.is_up, own.is_reachable, own.has_been_down) = (is_up, is_reachable, own.has_been_down || !is_up);
            } else if let Some(sealed) = vm.spec.user_data.as_ref().filter(|_| is_up) {
                model.boot(vm, 0, &KEY.open(sealed, &sealed.nonce).expect("the leader has sealed it").0);
            }
        }
        model.advance();
        for violation in model.violations.drain(..) {
            self.checker.record_violation("the guest cluster is safe", format_args!("{violation}"));
        }
    }

    /// Why the guest cluster is not ready yet, or not what it is said to be.
    pub(super) fn find_unready_guest_cluster(&self, state: &Cluster) -> Option<String> {
        let (port, cluster) = self.site.kubeadm.as_ref().zip(state.guest_clusters.values().next())?;
        let shown = status(state, cluster, true);
        if shown.phase != GuestClusterPhase::Ready {
            return Some(format!("the guest cluster is {shown:?}"));
        }
        port.model().check_against(cluster).err()
    }

    pub(super) fn count_guest_cluster(&mut self, state: &Cluster) {
        for cluster in state.guest_clusters.values() {
            let is_upgraded = cluster.spec.image.as_str() == IMAGES[1].0;
            let event = if is_upgraded { "guest cluster upgraded" } else { "guest cluster ready" };
            self.checker.count_event(EventGroup::Other, event);
        }
    }
}
