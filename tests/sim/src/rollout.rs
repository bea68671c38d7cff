//! Stories of updates, in a cluster of any size. They panic if one goes wrong.
//!
//! Every second, all guests must run, the controllers must have a majority, and a disruption budget must hold.

pub mod years;

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_control::admit::{CreateVm, HostTarget, UpdateHost};
use berth_control::update::RenewalCheck;
use berth_model::mobility::{BudgetLimit, EvictionStrategy, VmMobility, VmShare};
use berth_model::update::{ChannelIndex, MachineStage, Release, Rollout, RolloutState, UpdateFile, UpdateSpec};
use berth_model::vm::{Performance, Vm};
use berth_model::{Bytes, Millis, Name, Uid};
use berth_rng::Rng;
use berth_state::drains::DrainCommand;
use berth_state::invariants::check_invariants;
use berth_state::updates::{RolloutAction, UpdateCommand};
use berth_state::{Body, Cluster, Precondition};

use crate::history::Scope;
use crate::world::updates::Systems;
use crate::world::{Clients, Event, Operation, Settings, VIRTUAL_TIME_START, World, specs};

const DAY: i64 = 86_400_000;
const RACK_SIZE: usize = 100;
/// So many VMs have a budget that lets one of them move at a time.
const BUDGET_VMS: usize = 10;
/// In seconds. Longer than the interval at which the leader reads the index.
const INDEX_WAIT: u64 = 16 * 60;

struct Story {
    world: World,
    systems: Arc<Systems>,
    vm_count: usize,
}

/// The leader dies, the window closes, a VM cannot move, and a host never returns. Returns the virtual seconds.
pub fn rollout_under_faults(hosts: usize, seed: u64) -> u64 {
    let mut story = Story::new(hosts, seed);
    story.set_clocks(14 * DAY);
    story.configure(Some("08:00-20:00"));
    story.run_until("the rollout starts", |story| story.state().updates.rollout.is_some());
    let last = story.state().updates.machines.values().next_back().expect("it has machines").meta.name.clone();
    let number = story.world.hosts.iter().position(|host| host.name == last).expect("it is a host");
    story.systems.site().machines[number].never_returns = true;

    story.run_until("a controller is done", |story| story.count(MachineStage::Done) == 1);
    let leader = story.world.log.leader.expect("there is a leader");
    story.world.crash_member(leader);
    story.run_until("the majority is kept", |story| story.is_waiting_for("their majority"));
    story.run_for(30);
    story.world.restart_member(leader);

    story.run_until("a host is updated", |story| {
        story.count(MachineStage::Done) == 3 && story.count(MachineStage::Updating) == 1
    });
    let leader = story.world.log.leader.expect("there is a leader");
    story.world.crash_member(leader);
    story.set_clocks(14 * DAY + DAY / 2);
    story.run_for(90);
    story.world.restart_member(leader);
    assert!(story.rollout().message.contains("window 08:00-20:00 UTC is closed"), "{}", story.describe());
    assert_eq!((story.count(MachineStage::Done), story.cordoned()), (4, 0));

    let pending = story.state().updates.machines.values().filter(|machine| machine.stage == MachineStage::Pending);
    let stuck = pending.filter_map(|machine| machine.plan.host).find_map(|host| story.state().vms_on(host).next());
    let stuck = Arc::clone(stuck.expect("a host that is not updated has a VM"));
    story.set_eviction(&stuck, EvictionStrategy::External);
    story.set_clocks(15 * DAY);
    story.expect_failure(&format!("VM default/{}: its owner must", stuck.meta.name));
    story.set_eviction(&stuck, EvictionStrategy::Migrate);
    story.steer(RolloutAction::Resume { skip: Vec::new(), ignores_window: false });

    story.expect_failure(&format!("{last}: its update did not end within 2 min: it does not respond"));
    story.steer(RolloutAction::Resume { skip: vec![last], ignores_window: false });
    story.run_until("the rollout is done", |story| story.rollout().state == RolloutState::Done);
    assert_eq!((story.with_version("2"), story.cordoned()), (hosts - 1, 1));
    assert!(story.systems.site().machines.iter().all(|machine| machine.restarts == 1));
    story.world.now / 1000
}

/// The channel `stable` waits 14 days, whatever the leader's clock says. The version then turns out to be broken.
pub fn late_and_broken_version(seed: u64) {
    let mut story = Story::new(4, seed);
    story.systems.site().broken_version = "2".into();
    for (skew, problem) in [(-DAY, "clocks are behind"), (100 * DAY, "has expired")] {
        story.set_clocks(skew);
        story.configure(None);
        assert!(story.state().updates.offered_release("").is_err_and(|reason| reason.contains(problem)), "{problem}");
    }
    story.set_clocks(14 * DAY - 1000 * INDEX_WAIT.cast_signed());
    let leader = story.world.log.leader.expect("there is a leader");
    story.systems.site().machines[leader].skew = 20 * DAY;
    story.run_until("the rollout starts", |story| story.state().updates.rollout.is_some());
    assert!((INDEX_WAIT..2 * INDEX_WAIT).contains(&(story.world.now / 1000)), "it starts at {}", story.world.now);
    story.expect_failure("version 2 does not work on it, so it has returned to version 1");
    story.steer(RolloutAction::Cancel);
    story.run_for(90);
    let restarts: u32 = story.systems.site().machines.iter().map(|machine| machine.restarts).sum();
    assert_eq!((restarts, story.cordoned(), story.rollout().state), (1, 0, RolloutState::Cancelled));
}

/// A withdrawal stops the rollout, an older index does not undo that even if it is renewed, and the machines go back.
pub fn withdrawn_version(seed: u64) {
    let mut story = Story::new(6, seed);
    story.set_clocks(14 * DAY);
    story.configure(None);
    story.run_until("a machine is done", |story| story.count(MachineStage::Done) == 1);
    let earlier = story.systems.site().index.clone();
    story.systems.site().index.sequence += 1;
    story.systems.site().index.releases[0].is_withdrawn = true;
    story.expect_failure("version 2 was withdrawn");
    story.systems.site().index = earlier;
    story.configure(None);
    assert!(story.state().updates.offered_release("2").is_err_and(|reason| reason.contains("is not newer")));
    story.systems.site().index.sequence += 2;
    for _ in 0..2 {
        story.configure(None);
        assert!(story.state().updates.offered_release("2").is_err_and(|reason| reason.contains("was withdrawn")));
    }
    story.run_until("no machine is under way", |story| !story.state().updates.is_active());
    story.steer(RolloutAction::RollBack);
    story.run_until("the rollback is done", |story| story.rollout().state == RolloutState::Done);
    assert_eq!((story.with_version("1"), story.cordoned()), (6, 0));
}

/// All hosts get a new QEMU while none takes VMs, so the first attempts fail.
pub fn renewal(seed: u64) {
    let mut story = Story::new(3, seed);
    let stays = Arc::clone(story.state().vms.values().next().expect("there are VMs"));
    story.set_eviction(&stays, EvictionStrategy::Stop);
    story.update_hosts(|_| UpdateHost { cordoned: Some(true), ..UpdateHost::default() });
    for host in &mut story.world.hosts {
        host.machine.replace_qemu();
    }
    let reasons = |story: &Story| -> Vec<String> {
        let mut check = RenewalCheck::new(story.state(), VIRTUAL_TIME_START);
        story.state().vms.values().filter(|vm| vm.has_old_qemu()).map(|vm| check.reason(vm)).collect()
    };
    let failed = |story: &Story| reasons(story).iter().filter(|reason| reason.contains("will be tried again")).count();
    story.run_until("all attempts fail", |story| failed(story) == story.vm_count - 1);
    story.update_hosts(|_| UpdateHost { cordoned: Some(false), ..UpdateHost::default() });
    story.run_until("one is left", |story| reasons(story) == ["its eviction strategy allows no migration; restart it"]);
}

fn create_vm(number: usize) -> Operation {
    Operation::CreateVm(Box::new(CreateVm {
        labels: BTreeMap::from([("budget".into(), (number < BUDGET_VMS).to_string())]),
        name: format!("vm-{number}"),
        image: specs::IMAGE_NAME.into(),
        performance: Some(Performance::Standard),
        cpus: Some(1),
        memory: Some(Bytes::mib(64).0),
        ..CreateVm::default()
    }))
}

impl Story {
    /// Version 1 runs with two VMs for each host, and version 2 has just been published.
    fn new(hosts: usize, seed: u64) -> Self {
        let settings = Settings {
            machines: vec![specs::tiny_machine(); hosts],
            network_latency: 1..5,
            commit_latency: 2..6,
            disk_latency: 1..5,
            scope: Scope::Migrations,
            injected_bug: None,
            is_verbose: false,
            is_thorough: false,
            needs_files: hosts <= RACK_SIZE,
            aimed_faults_end_at: 0,
            failover: None,
        };
        let (mut rng, vm_count) = (Rng::new(seed), 2 * hosts);
        let mut world = World::new(settings, (rng.fork(), rng.fork()), Clients::new(rng.fork(), vm_count), Vec::new());
        world.are_faults_over = true;
        let mut story = Self { systems: world.add_systems("1"), world, vm_count: 0 };
        let file = Some(UpdateFile { name: "berth-2.update".into(), size: 1, sha256: String::new() });
        let (signed_at, expires_at) = (VIRTUAL_TIME_START, VIRTUAL_TIME_START.plus(Millis(60 * DAY.cast_unsigned())));
        let release =
            Release { version: "2".into(), published_at: signed_at, is_preview: false, is_withdrawn: false, file };
        story.systems.site().index = ChannelIndex { sequence: 1, signed_at, expires_at, releases: vec![release] };
        story.run_until("all hosts report", |story| story.state().hosts.len() == hosts);
        story.world.submit(Operation::create_vm_image());
        story.world.submit(Operation::create_large_network());
        story.update_hosts(|number| UpdateHost {
            rack: Some(format!("r{}", number / RACK_SIZE)),
            ..UpdateHost::default()
        });
        for number in 0..vm_count {
            story.world.submit(create_vm(number));
        }
        story.run_until("all VMs run", |story| story.world.checker.running_vm_count() == vm_count);
        story.vm_count = vm_count;
        story.submit(DrainCommand::CreateBudget {
            uid: Uid::from_bits(1),
            project: Name::default_project(),
            name: Name::default_project(),
            vms: "budget=true".parse().expect("it is a selector"),
            limit: BudgetLimit::MaxUnavailable(VmShare::Count(1)),
        });
        story
    }

    fn state(&self) -> &Cluster {
        self.world.latest_state()
    }

    fn rollout(&self) -> &Rollout {
        self.state().updates.rollout.as_ref().expect("there is a rollout")
    }

    fn count(&self, stage: MachineStage) -> usize {
        self.state().updates.machines.values().filter(|machine| machine.stage == stage).count()
    }

    fn cordoned(&self) -> usize {
        self.state().hosts.values().filter(|host| host.spec.cordoned).count()
    }

    fn with_version(&self, version: &str) -> usize {
        self.systems.site().machines.iter().filter(|machine| machine.version == version).count()
    }

    fn is_waiting_for(&self, text: &str) -> bool {
        self.state().updates.current_batch().iter().any(|machine| machine.message.contains(text))
    }

    fn describe(&self) -> String {
        let updates = &self.state().updates;
        let batch: Vec<_> =
            updates.current_batch().iter().map(|one| (&one.meta.name, one.stage, &one.message)).collect();
        let rollout = updates.rollout.as_ref().map(|rollout| (rollout.state, &rollout.message));
        format!("after {} s: {rollout:?} {batch:?}", self.world.now / 1000)
    }

    fn set_clocks(&self, skew: i64) {
        for machine in &mut self.systems.site().machines {
            machine.skew = skew;
        }
    }

    fn submit(&mut self, body: impl Into<Body>) {
        self.world.submit(Operation::RawCommand(body.into()));
        self.run_for(3);
    }

    fn update_hosts(&mut self, change: impl Fn(usize) -> UpdateHost) {
        for number in 0..self.world.hosts.len() {
            let target = HostTarget { name: self.world.hosts[number].name.to_string(), ..HostTarget::default() };
            self.world.submit(Operation::UpdateHost(target, Box::new(change(number))));
        }
        self.run_for(3);
    }

    fn configure(&mut self, window: Option<&str>) {
        let spec = UpdateSpec {
            source: "/source".into(),
            is_automatic: true,
            window: window.map(|window| window.parse().expect("it is a window")),
            batch_size: if self.world.hosts.len() > RACK_SIZE { 50 } else { 2 },
            machine_timeout: Millis::seconds(120),
            ..UpdateSpec::default()
        };
        self.submit(UpdateCommand::Configure { spec, expect: Precondition::default() });
    }

    fn steer(&mut self, action: RolloutAction) {
        self.submit(UpdateCommand::Steer { rollout: self.rollout().meta.uid, action, expect: Precondition::default() });
    }

    fn set_eviction(&mut self, vm: &Vm, eviction: EvictionStrategy) {
        let (mobility, machine) = (VmMobility { eviction, ..vm.spec.mobility }, vm.spec.machine.clone());
        self.submit(Body::SetVmMobility { vm: vm.uid(), mobility, machine, expect: Precondition::default() });
    }

    fn expect_failure(&mut self, cause: &str) {
        self.run_until(cause, |story| story.rollout().state != RolloutState::Running);
        assert!(self.rollout().message.contains(cause), "not {cause:?}, but {}", self.describe());
    }

    fn run_until(&mut self, what: &str, is_reached: impl Fn(&Self) -> bool) {
        let (mut done, mut progress_at) = (0, self.world.now);
        while !is_reached(self) {
            self.run_for(1);
            if std::mem::replace(&mut done, self.count(MachineStage::Done)) != done {
                progress_at = self.world.now;
            }
            assert!(self.world.now < progress_at + 2000 * INDEX_WAIT, "expected that {what}, {}", self.describe());
        }
        assert_eq!(check_invariants(self.state()), Vec::<String>::new());
    }

    fn run_for(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.world.schedule_after(1000, Event::CheckConvergence);
            while !self.world.is_convergence_check_next() {
                self.world.advance();
            }
            self.world.advance();
            self.world.run_updaters(&mut self.systems.site());
            self.check();
        }
    }

    fn check(&self) {
        let (world, state) = (&self.world, self.state());
        assert_eq!(world.checker.violation, None);
        assert!(world.members.iter().filter(|member| member.is_up()).count() >= 2, "no majority {}", self.describe());
        // A guest is paused at the switch of its migration.
        let alive = world.checker.running_vm_count() + state.migrations_under_way().count();
        assert!(alive >= self.vm_count, "a guest has stopped {}", self.describe());
        let disturbed = state.active_migrations().filter(|one| state.budgets_of(&state.vms[&one.vm]).next().is_some());
        assert!(disturbed.count() <= 1, "the budget is broken {}", self.describe());
    }
}
