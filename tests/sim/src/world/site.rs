//! A night at a site: what passes each second, and how the night ends.

mod addresses;
mod bugs;
mod ceph;
mod checks;
mod guest_cluster;
mod inbox;
mod meetings;
mod operator;
mod trials;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use berth_control::admit::{self, CreatePool};
use berth_model::host::{CordonOwner, Host};
use berth_model::mobility::{DrainPlan, DrainState};
use berth_model::network::{LoadBalancerSpec, NetworkObjectSpec};
use berth_model::placement::Selector;
use berth_model::storage::{BackupSchedule, CopySettings, Retention};
use berth_model::testing::operator_actor;
use berth_model::update::{ChannelIndex, Release, RolloutState, UpdateFile, UpdateSpec};
use berth_model::{HostUid, Millis, Name, TimeZone, Timestamp, Uid};
use berth_state::storage::BackupCommand;
use berth_state::testing::network::{balancer, create_object, pool as address_pool};
use berth_state::updates::{RolloutAction, UpdateCommand};
use berth_state::{Body, Cluster, Command, Precondition};

pub(super) use self::bugs::apply_with_bug;
use super::client::create_pool;
use super::specs::BACKUP_POOL;
use super::{FailoverEvent, Operation, VIRTUAL_TIME_START, World};
use crate::guest_cluster::kubeadm::Port;
use crate::history::Scope;
use crate::plan::failover::SETUP_END;

const DAY: u64 = 86_400_000;
const KEPT_BACKUPS: usize = 2;
/// How long a machine is off for a reboot, in milliseconds.
const REBOOT_TIME: u64 = 8000;

#[derive(Debug, Default)]
pub(super) struct Site {
    stage: Stage,
    /// Present if the site has a guest cluster.
    pub(super) kubeadm: Option<Arc<Port>>,
    pub(super) mail_server: Option<Arc<inbox::Server>>,
    /// Hosts whose machine is shutting down.
    pub(super) leaving_hosts: BTreeSet<usize>,
    /// Hosts that have shut their guests down, and go off next.
    finished_hosts: BTreeSet<usize>,
    /// Since when each wait has had no excuse, by its invariant and its object.
    waits: BTreeMap<(&'static str, Uid), u64>,
    /// When the last fault was seen, and the leader at that time.
    last_trouble: (u64, Option<usize>),
    /// The hosts that worked a second ago, if there was room on a host then, and no recent fault.
    calm_hosts: BTreeSet<HostUid>,
    /// The drains for which that has held all the time.
    undisturbed_drains: BTreeSet<Uid>,
    /// The drains that have run while Ceph depended on their hosts.
    drains_with_ceph: BTreeSet<Uid>,
    /// When the connections of an address were copied from the first host to the second.
    copied_at: BTreeMap<(IpAddr, [HostUid; 2]), u64>,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Night,
    /// The faults have ended at this time, and each VM must get a backup after it.
    Morning(Timestamp),
    /// The schedule is removed, and the cluster comes to rest.
    Rest,
    /// A drain runs right after its dry run.
    Trial(HostUid, Uid, DrainPlan),
    AfterTrial,
    Loss(trials::Loss),
    Over,
}

impl Site {
    pub(super) const fn is_on_trial(&self) -> bool {
        matches!(self.stage, Stage::Trial(..) | Stage::AfterTrial | Stage::Loss(_))
    }
}

fn pool() -> Name {
    BACKUP_POOL.parse().expect("the name is valid")
}

fn has_schedule(state: &Cluster) -> bool {
    state.pool(&pool()).is_some_and(|pool| !pool.backups.schedules.is_empty())
}

impl World {
    /// Version 2 was published long enough ago, so a rollout begins as soon as it is configured.
    pub(crate) fn open_site(&mut self) {
        if self.settings.equipment().has_guest_cluster {
            self.site.kubeadm = Some(Arc::new(Port::new(self.side_rng.fork())));
        }
        if self.settings.equipment().has_receiver {
            self.site.mail_server = Some(Arc::new(inbox::Server::new(self.side_rng.fork())));
        }
        let published_at = Timestamp::from_millis(VIRTUAL_TIME_START.as_millis() - 20 * DAY);
        let file = Some(UpdateFile { name: "berth-2.update".into(), size: 1, sha256: String::new() });
        let release = Release { version: "2".into(), published_at, is_preview: false, is_withdrawn: false, file };
        let expires_at = VIRTUAL_TIME_START.plus(Millis(DAY));
        self.add_systems("1").site().index =
            ChannelIndex { sequence: 1, signed_at: published_at, expires_at, releases: vec![release] };
    }

    pub(crate) fn pass_second_at_site(&mut self) {
        for host in std::mem::take(&mut self.site.finished_hosts) {
            self.lose_power(host);
            self.schedule_failover(self.now + REBOOT_TIME, FailoverEvent::Boot(host));
        }
        if let Some(systems) = self.systems.clone() {
            self.run_updaters(&mut systems.site());
        }
        if self.now > SETUP_END {
            let state = self.latest_state().clone();
            self.run_nodes(&state);
            self.check_site(&state);
            self.check_inbox();
            self.answer_evictions(&state);
            if self.clients.pending_requests == 0 {
                self.advance_stage(&state);
            }
        }
    }

    pub(super) fn end_shutdown(&mut self, host: usize) {
        self.site.finished_hosts.insert(host);
    }

    fn advance_stage(&mut self, state: &Cluster) {
        let (pool, name) = (pool(), Name::default_project());
        match &self.site.stage {
            Stage::Night if state.pool(&pool).is_none() => self.submit(create_pool((BACKUP_POOL, "backup-directory"))),
            Stage::Night if !has_schedule(state) => {
                let put = BTreeMap::from([(name, schedule())]);
                self.submit_command(BackupCommand::SetSchedules { pool, put, remove: Vec::new() });
            }
            Stage::Night
                if self.failover_setup().equipment.has_second_site
                    && state.pools().all(|pool| pool.backups.copy.is_none()) =>
            {
                let request = CreatePool {
                    name: "far".into(),
                    kind: "backup-directory".into(),
                    location: "/mnt/far".into(),
                    ..CreatePool::default()
                };
                let create =
                    admit::create_pool(state, &request, self.side_rng.next_u128()).expect("the request is valid");
                let settings = Some(CopySettings { source: pool, keeps_deleted: Millis(0), bandwidth: None });
                let follow = BackupCommand::SetCopy { pool: "far".parse().expect("the name is valid"), settings };
                let steps =
                    [create, follow.into()].map(|body| Command { request: None, actor: operator_actor(), body }).into();
                self.submit_command(Body::Transaction { steps });
            }
            Stage::Night if !self.are_faults_over => {
                if let Some(command) = self.next_setup_command(state) {
                    self.submit_command(command);
                }
            }
            Stage::Night if state.updates.spec().is_automatic => {
                let spec = UpdateSpec { is_automatic: false, ..state.updates.spec().clone() };
                self.submit_command(UpdateCommand::Configure { spec, expect: Precondition::default() });
            }
            Stage::Night => self.site.stage = Stage::Morning(self.wall_clock_time()),
            Stage::Morning(_)
                if let Some(rollout) = state
                    .updates
                    .rollout
                    .as_ref()
                    .filter(|rollout| matches!(rollout.state, RolloutState::Failed | RolloutState::Paused)) =>
            {
                let (action, expect) = (RolloutAction::Cancel, Precondition::default());
                self.submit_command(UpdateCommand::Steer { rollout: rollout.meta.uid, action, expect });
            }
            Stage::Morning(_) if self.find_open_work_of_morning().is_none() => {
                self.submit_command(BackupCommand::SetSchedules { pool, put: BTreeMap::new(), remove: vec![name] });
                self.count_guest_cluster(state);
                self.site.stage = Stage::Rest;
            }
            Stage::Rest if state.receivers().next().is_some() => self.submit_command(inbox::remove_receiver()),
            Stage::Rest
                if self.unsettled_reason().is_none() && state.hosts.values().all(|host| !host.spec.cordoned) =>
            {
                self.begin_trial(state);
            }
            Stage::Trial(host, uid, _)
                if state
                    .drain_of(*host)
                    .is_some_and(|drain| drain.meta.uid == *uid && drain.state != DrainState::Running) =>
            {
                self.end_trial(state);
            }
            Stage::AfterTrial if self.unsettled_reason().is_none() => self.begin_loss(state),
            Stage::Loss(_) => self.follow_loss(state),
            Stage::Morning(_) | Stage::Rest | Stage::Trial(..) | Stage::AfterTrial | Stage::Over => {}
        }
    }

    fn next_setup_command(&mut self, state: &Cluster) -> Option<Body> {
        let equipment = self.settings.equipment();
        if equipment.has_receiver && state.receivers().next().is_none() {
            return Some(inbox::add_receiver().into());
        }
        let lacks = |name: &str| {
            equipment.has_balancer && state.network_objects.values().all(|object| object.meta.name.as_str() != name)
        };
        if lacks("outside") {
            return Some(create_object(
                "outside",
                NetworkObjectSpec::AddressPool(address_pool("192.0.2.10-192.0.2.12")),
            ));
        }
        if lacks("web") {
            let preserves_clients = self.side_rng.chance(30);
            let spec = LoadBalancerSpec { vms: Some(Selector::default()), preserves_clients, ..balancer("web") };
            return Some(create_object("web", NetworkObjectSpec::LoadBalancer(spec)));
        }
        let of_guest_cluster = if equipment.has_guest_cluster { self.next_guest_cluster_command(state) } else { None };
        of_guest_cluster.or_else(|| equipment.has_ceph.then(|| self.next_ceph_command(state))?)
    }

    fn submit_command(&mut self, command: impl Into<Body>) {
        self.submit(Operation::RawCommand(command.into()));
    }

    pub(super) fn find_open_work_of_site(&self) -> Option<String> {
        match &self.site.stage {
            _ if self.settings.scope != Scope::Site => None,
            Stage::Over => None,
            stage => self.find_open_work_of_morning().or_else(|| Some(format!("the site is at {stage:?}"))),
        }
    }

    /// Every rollout ends, each VM of the schedule gets its backup, and retention removes the old ones.
    fn find_open_work_of_morning(&self) -> Option<String> {
        let (Stage::Morning(since), state) = (&self.site.stage, self.latest_state()) else { return None };
        if let Some(rollout) = state.updates.rollout.as_ref().filter(|rollout| !rollout.state.has_ended()) {
            return Some(format!("the rollout is {:?}: {:?}", rollout.state, state.updates.current_batch()));
        }
        if let Some(host) = state.hosts.values().find(|host| host.spec.cordoned) {
            return Some(format!("host {} is cordoned by {:?}", host.meta.name, host.spec.cordoned_by));
        }
        if let Some(unready) = self.find_unready_guest_cluster(state).or_else(|| self.find_missing_message(state)) {
            return Some(unready);
        }
        // A restored cluster only reads the pool.
        let placed = state.vms.values().filter(|vm| vm.assignment.is_some() && self.restored_at == 0);
        placed.into_iter().find_map(|vm| {
            let backups: Vec<_> = state
                .backups_of_vm(vm.uid())
                .filter(|backup| backup.schedule().is_some() && backup.is_good())
                .collect();
            let is_served = backups.iter().any(|backup| backup.created_at >= *since);
            (!is_served || backups.len() > KEPT_BACKUPS + 1)
                .then(|| format!("{} has {} backups; a new one: {is_served}", vm.uid(), backups.len()))
        })
    }

    /// Whether the cordon is one that ends by itself.
    pub(super) fn site_keeps_cordon(&self, host: &Host) -> bool {
        let has_rollout =
            self.latest_state().updates.rollout.as_ref().is_some_and(|rollout| !rollout.state.has_ended());
        let is_automatic = !host.spec.cordoned_by.contains(&CordonOwner::Operator);
        let is_shutdown = host.spec.cordoned_by.iter().eq([&CordonOwner::Shutdown]);
        self.settings.scope == Scope::Site && (has_rollout && is_automatic || is_shutdown || self.site.is_on_trial())
    }
}

fn schedule() -> BackupSchedule {
    BackupSchedule {
        vms: Some(Selector::default()),
        project: None,
        saves_state: false,
        every: Millis::seconds(60),
        at: Millis(0),
        time_zone: TimeZone::UTC,
        retention: Retention { last: KEPT_BACKUPS.try_into().expect("it is small"), ..Retention::default() },
        keeps_deleted: None,
        verify_every: Some(Millis::seconds(3600)),
        max_running: 4,
        bandwidth: None,
    }
}
