//! Plans and single rounds, with the real state. The simulation has whole rollouts.

use std::sync::Arc;

use berth_model::testing::{NOW, host_uid, name, vm_spec, vm_uid};
use berth_model::update::{MachineStage, OrderProgress, RolloutState, System, UpdateMethod, UpdateSpec};
use berth_model::vm::{DomainState, StopReason};
use berth_model::{Bytes, Condition, ConditionStatus, Incarnation, Millis, Uid, VmUid};
use berth_state::apply::stays_down;
use berth_state::drains::DrainCommand;
use berth_state::restore::start_next_incarnation;
use berth_state::testing::World;
use berth_state::testing::drain::report_orphan_command;
use berth_state::testing::migration::migrating_inventory;
use berth_state::updates::{MachineStep, RolloutAction, UpdateCommand};
use berth_state::{Body, HostPatch, Precondition};

use super::*;
use crate::drain::Voter;
use crate::liveness::TimeScale;

struct Rig {
    world: World,
    survey: Survey,
}

fn system() -> System {
    System { method: UpdateMethod::Command, version: "1".into(), ..System::default() }
}

impl Rig {
    fn new(hosts: u32) -> Self {
        let mut world = World::with_migrating_hosts();
        for number in 4..=hosts {
            world.add_host(number, migrating_inventory());
        }
        let hosts = world.cluster.hosts.keys().map(|host| (*host, system())).collect();
        Self { world, survey: Survey { controllers: Vec::new(), hosts } }
    }

    fn patch(&mut self, host: u32, patch: HostPatch) {
        let (host, patch) = (host_uid(host.into()), Box::new(patch));
        self.world.apply_ok(Body::UpdateHost { host, patch, expect: Precondition::default() });
    }

    fn system(&mut self, host: u32) -> &mut System {
        self.survey.hosts.get_mut(&host_uid(host.into())).unwrap()
    }

    fn plan(&self) -> RolloutPlan {
        let target = RolloutTarget { is_for_packages: true, ..RolloutTarget::default() };
        plan(&self.world.cluster, &self.survey, &target).unwrap()
    }

    fn start(&mut self) {
        let RolloutPlan { version, machines } = self.plan();
        self.world
            .apply_ok(UpdateCommand::Start { uid: Uid::from_bits(1), version, ignores_window: false, machines }.into());
    }

    /// Each is that of a new leader, and needs no probation. Hosts execute their orders at once.
    fn rounds(&mut self, count: usize) {
        for _ in 0..count {
            let (view, survey) = (&self.world.cluster, &self.survey);
            let (rollout, scale) = (view.updates.rollout.as_ref().unwrap(), TimeScale { percent: 0 });
            let round = Round { view, rollout, survey, missing_file: None, time: NOW, uptime: Millis(0), scale };
            let (commands, deliveries) = round.decide(&mut RoundMemory::default());
            for command in commands {
                self.world.apply_ok(command.into());
            }
            for Delivery { to, order, .. } in deliveries {
                let Destination::Host(host) = to else { panic!("{to:?}") };
                self.survey.hosts.get_mut(&host.uid()).unwrap().order = Some((order.id, OrderProgress::Executed));
            }
        }
    }

    /// The stage of the first host, and whether it is cordoned.
    fn first(&self) -> (MachineStage, bool) {
        (self.world.cluster.updates.machines[&0].stage, self.world.cluster.hosts[&host_uid(1)].spec.cordoned)
    }
}

fn steer(action: RolloutAction) -> Body {
    UpdateCommand::Steer { rollout: Uid::from_bits(1), action, expect: Precondition::default() }.into()
}

#[test]
fn controllers_go_first_and_no_batch_spans_two_racks() {
    let mut rig = Rig::new(8);
    let spec = UpdateSpec { batch_size: 2, ..UpdateSpec::default() };
    rig.world.apply_ok(UpdateCommand::Configure { spec, expect: Precondition::default() }.into());
    for host in [2, 3] {
        rig.patch(host, HostPatch { rack: Some(Some(name("b"))), ..HostPatch::default() });
    }
    for name in ["c1", "c2"] {
        let member = Voter { name: name.into(), ips: Vec::new(), is_reachable: true };
        let controller = SurveyedController { member, has_vote: true, is_leader: name == "c1", system: Some(system()) };
        rig.survey.controllers.push(controller);
    }
    rig.system(8).controller = Some("c2".into());
    rig.system(7).method = UpdateMethod::None;
    let plan = rig.plan();
    let order: Vec<_> = plan.machines.iter().map(|machine| format!("{}:{}", machine.batch, machine.name)).collect();
    assert_eq!(order.join(" "), "1:h8 2:c1 3:h1 4:h4 4:h5 5:h6 6:h2 6:h3 0:h7");
    assert_eq!(plan.duration(&rig.world.cluster), Millis::seconds(6 * 300));
    assert!(plan.warnings(&rig.world.cluster, &rig.survey)[0].contains("fewer than three controllers"));
}

#[test]
fn host_with_a_vm_is_not_updated_and_a_pause_frees_it() {
    let mut rig = Rig::new(3);
    rig.world.add_running_vm(1, vm_spec(1, Bytes::mib(64)), 1);
    rig.start();
    rig.rounds(4);
    assert_eq!(rig.first(), (MachineStage::Draining, true));
    for (position, step) in [(0, MachineStep::Update), (1, MachineStep::Drain)] {
        let revision = rig.world.cluster.updates.machines[&position].meta.revision;
        rig.world.apply_rejected(UpdateCommand::Advance { position, revision, step }.into());
    }
    rig.world.apply_ok(steer(RolloutAction::Pause));
    rig.rounds(2);
    assert_eq!(rig.first(), (MachineStage::Pending, false));
}

/// The drain of the first host is done, and a stopped VM has stayed there.
fn rig_with_stopped_vm() -> (Rig, VmUid) {
    let mut rig = Rig::new(3);
    let vm = rig.world.add_running_vm(1, vm_spec(1, Bytes::mib(64)), 1);
    rig.world.apply_ok(Body::StopVm { vm, force: true, expect: Precondition::default() });
    rig.world.report_vm_state(1, vm, DomainState::Stopped(StopReason::Asked));
    rig.start();
    rig.rounds(1);
    assert!(rig.world.cluster.is_ready_for_update(host_uid(1)));
    (rig, vm)
}

fn move_without_target(vm: VmUid) -> Body {
    DrainCommand::MoveStopped { host: host_uid(1), vm, job: Uid::from_bits(2), target: Err("no room".into()) }.into()
}

#[test]
fn update_waits_for_a_start_that_came_first() {
    let (mut rig, vm) = rig_with_stopped_vm();
    rig.world.apply_ok(Body::StartVm { vm, expect: Precondition::default() });
    let revision = rig.world.cluster.updates.machines[&0].meta.revision;
    rig.world.apply_rejected(UpdateCommand::Advance { position: 0, revision, step: MachineStep::Update }.into());
    rig.rounds(2);
    assert_eq!(rig.first(), (MachineStage::Draining, true));
    rig.world.apply_ok(move_without_target(vm));
    assert!(!stays_down(rig.world.current_vm(vm)));
}

#[test]
fn start_waits_for_an_update_that_came_first() {
    let (mut rig, vm) = rig_with_stopped_vm();
    rig.rounds(1);
    rig.world.apply_ok(Body::StartVm { vm, expect: Precondition::default() });
    rig.world.apply_rejected(move_without_target(vm));
    assert!(rig.first().0 == MachineStage::Updating && stays_down(rig.world.current_vm(vm)));
    rig.rounds(2);
    assert!(rig.first().0 == MachineStage::Done && !stays_down(rig.world.current_vm(vm)));
}

#[test]
fn host_with_a_running_orphan_is_not_updated() {
    let mut rig = Rig::new(3);
    rig.world.apply_ok(report_orphan_command(1, vm_uid(7), true));
    rig.start();
    rig.rounds(4);
    assert_eq!(rig.first(), (MachineStage::Draining, true));
    assert!(rig.world.cluster.updates.machines[&0].message.contains("adopt or remove"));
}

#[test]
fn orphan_is_not_adopted_during_the_update() {
    let mut rig = Rig::new(3);
    rig.world.apply_ok(report_orphan_command(1, vm_uid(7), false));
    rig.start();
    rig.rounds(2);
    let adopt = Body::AdoptOrphan { host: host_uid(1), vm: vm_uid(7), expect: Precondition::default() };
    let refusal = rig.world.apply_rejected(adopt).to_string();
    assert!(refusal.contains("is being updated"), "{refusal}");
}

#[test]
fn cordon_of_an_operator_outlasts_the_update() {
    let mut rig = Rig::new(3);
    rig.patch(1, HostPatch { cordoned: Some(true), ..HostPatch::default() });
    rig.start();
    rig.rounds(4);
    assert_eq!(rig.first(), (MachineStage::Done, true));
}

#[test]
fn cordon_during_the_update_outlasts_it() {
    let mut rig = Rig::new(3);
    rig.start();
    rig.rounds(1);
    assert!(rig.first().1);
    rig.patch(1, HostPatch { cordoned: Some(true), ..HostPatch::default() });
    rig.rounds(3);
    assert_eq!(rig.first(), (MachineStage::Done, true));
}

#[test]
fn host_that_has_lost_a_condition_stays_cordoned() {
    let mut rig = Rig::new(3);
    rig.start();
    for status in [ConditionStatus::True, ConditionStatus::False] {
        let kvm = Condition { kind: "KvmUsable".into(), status, reason: "Any".into(), message: "m".into(), since: NOW };
        let report = berth_model::session::Report { conditions: Some(vec![kvm]), ..Default::default() };
        rig.world.apply_ok(berth_state::testing::report_host_command(1, report));
        rig.rounds(3);
    }
    assert_eq!(rig.first(), (MachineStage::Updating, true));
    assert_eq!(rig.world.cluster.updates.machines[&0].message, "it has lost the condition KvmUsable: m");

    rig.world.apply_ok(steer(RolloutAction::Resume { skip: vec![name("h1")], ignores_window: false }));
    assert_eq!(rig.first(), (MachineStage::Skipped, true));
    assert!(rig.world.cluster.updates.machines[&0].message.contains("KvmUsable"));
}

#[test]
fn restored_cluster_orders_nothing() {
    let mut rig = Rig::new(3);
    rig.start();
    rig.rounds(2);
    rig.world.cluster = start_next_incarnation(&rig.world.cluster, NOW, 1, Incarnation(2));
    assert_eq!(rig.first(), (MachineStage::Failed, true));
    assert_eq!(rig.world.cluster.updates.start_obstacle(), None);
}

#[test]
fn way_back_ends_with_a_higher_cluster_version() {
    let mut rig = Rig::new(3);
    rig.start();
    rig.world.apply_rejected(Body::RaiseClusterVersion { version: 3 });
    rig.rounds(12);
    let view = &rig.world.cluster;
    let mut rollout = Arc::unwrap_or_clone(view.updates.rollout.clone().unwrap());
    assert_eq!((rollout.state, view.rollback_obstacle(&rollout)), (RolloutState::Done, None));
    rollout.cluster_version -= 1;
    assert!(view.rollback_obstacle(&rollout).unwrap().contains("was raised"));
}

#[test]
fn settings_without_effect_or_with_a_password_are_refused() {
    let source = |source: &str| SettingsChange {
        source: Some(source.into()),
        key: Some("AB".repeat(32)),
        ..SettingsChange::default()
    };
    source(" HTTPS://files.example/berth\r\n").applied_to(&UpdateSpec::default()).unwrap();
    for (change, reason) in [
        (source("updates"), "absolute path"),
        (source("https://a:b@files.example"), "no password"),
        (SettingsChange { key: None, ..source("/srv") }, "needs the key"),
        (SettingsChange { is_automatic: Some(true), ..source("") }, "need a source"),
        (SettingsChange { channel: Some("lts".into()), ..source("/srv") }, "the channels are"),
    ] {
        assert!(change.applied_to(&UpdateSpec::default()).unwrap_err().message.contains(reason), "{reason}");
    }
}
