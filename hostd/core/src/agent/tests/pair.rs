//! Two hosts, the transfer between them, and a leader with one migration.

use berth_model::mobility::{
    MigrationFigures, MigrationMethod, MigrationOrder, MigrationPeer, MigrationReport, MigrationRole,
    MigrationSettings, MigrationStage, MigrationState,
};
use berth_model::session::{DesiredEntry, DesiredVm, VmReport};
use berth_model::testing::name;
use berth_model::vm::{DomainState, Observed};
use berth_model::{Bytes, Timestamp, Uid};

use super::world::World;
use crate::agent::Input;
use crate::migration::MigrationEvent;
use crate::testing::{absent_entry, desired_vm, host, present_entry, stamp, vm};

pub(super) const SOURCE_EPOCH: u64 = 5;
pub(super) const TARGET_EPOCH: u64 = 6;
pub(super) const RETURN_EPOCH: u64 = 7;
pub(super) const RUNNING_SINCE: Timestamp = Timestamp::from_millis(1234);

pub(super) fn migration() -> Uid {
    "move1".parse().unwrap()
}

#[derive(Debug)]
pub(super) struct Pair {
    pub(super) source: World,
    pub(super) target: World,
    /// With the source's stamp.
    pub(super) desired: DesiredVm,
    pub(super) migration: Uid,
    pub(super) state: MigrationState,
    pub(super) method: MigrationMethod,
    pub(super) settings: MigrationSettings,
    pub(super) is_source_outdated: bool,
    /// All that the leader has received.
    pub(super) reports: Vec<MigrationReport>,
}

impl Pair {
    /// The VM runs on the source, and no host knows of the migration.
    pub(super) fn new() -> Self {
        let mut pair = Self {
            source: World::new(),
            target: World::new(),
            desired: desired_vm(1, SOURCE_EPOCH),
            migration: migration(),
            state: MigrationState::Queued,
            method: MigrationMethod::Live,
            settings: MigrationSettings::default(),
            is_source_outdated: false,
            reports: Vec::new(),
        };
        pair.enter(MigrationState::Queued);
        pair.run_hosts(1000);
        pair.run_hosts(1000);
        pair
    }

    /// Everything is sent, and the leader has not heard of it.
    pub(super) fn sent(mut self) -> Self {
        self = self.copying();
        self.complete_transfer();
        self.source.finish_all_work();
        self.target.finish_all_work();
        self
    }

    /// The target has the paused domain.
    pub(super) fn copying(mut self) -> Self {
        self.enter(MigrationState::Booked);
        self.run_hosts(0);
        assert_eq!(self.state, MigrationState::Copying);
        assert!(self.source.migration.is_sending && self.target.begin_receiving());
        self.target.send_input(Input::DomainEvent);
        self.run_hosts(0);
        self
    }

    /// Sends both hosts their entries for this state.
    pub(super) fn enter(&mut self, state: MigrationState) {
        let is_undone = self.state == MigrationState::Switched && state > MigrationState::Done;
        if is_undone {
            self.desired.stamp = stamp(RETURN_EPOCH);
        }
        self.state = state;
        let order = |role, peer| MigrationOrder {
            migration: self.migration,
            role,
            state,
            peer: MigrationPeer { host: host(), name: name(peer), address: "10.0.0.2:7443".into() },
            method: self.method,
            settings: self.settings,
            local_disks: Vec::new(),
            running_since: RUNNING_SINCE,
            is_source_outdated: self.is_source_outdated,
        };
        let on_source = |migration| present_entry(DesiredVm { migration, ..self.desired.clone() });
        let on_target =
            |migration| present_entry(DesiredVm { migration, stamp: stamp(TARGET_EPOCH), ..self.desired.clone() });
        let (leaving, arriving) =
            (Some(order(MigrationRole::Source, "target")), Some(order(MigrationRole::Target, "source")));
        let (source, target) = match state {
            MigrationState::Queued => (on_source(None), None),
            MigrationState::Booked | MigrationState::Prepared | MigrationState::Copying | MigrationState::Switched => {
                (on_source(leaving), Some(on_target(arriving)))
            }
            MigrationState::Done => (absent_entry(1, SOURCE_EPOCH), Some(on_target(None))),
            MigrationState::Aborting => (on_source(leaving), Some(absent_entry(1, TARGET_EPOCH))),
            MigrationState::Aborted => (on_source(None), Some(absent_entry(1, TARGET_EPOCH))),
        };
        set_entry(&mut self.source, source);
        if let Some(entry) = target {
            set_entry(&mut self.target, entry);
        }
    }

    /// The transitions of decision 19.
    pub(super) fn apply_reports(&mut self) {
        use MigrationState::{Aborted, Aborting, Booked, Copying, Done, Prepared, Switched};
        let mut reports = std::mem::take(&mut self.source.migration.reports);
        reports.append(&mut self.target.migration.reports);
        for report in reports {
            match (self.state, &report.stage) {
                (Booked, MigrationStage::Ready) => self.enter(Prepared),
                (Prepared, MigrationStage::Sending) => self.enter(Copying),
                (Copying, MigrationStage::Sent) => self.enter(Switched),
                (Switched, MigrationStage::Arrived | MigrationStage::Lost { .. }) => self.enter(Done),
                (Booked | Prepared | Copying | Switched, MigrationStage::Refused { .. }) => self.enter(Aborting),
                (Booked | Prepared | Copying | Switched | Aborting, MigrationStage::Stayed { .. }) => {
                    self.enter(Aborted);
                }
                _ => {}
            }
            self.reports.push(report);
        }
    }

    /// Lets time pass, and then hosts and leader do all that needs no further time.
    pub(super) fn run_hosts(&mut self, millis: u64) {
        self.source.advance_time(millis);
        self.target.advance_time(millis);
        for _ in 0..10 {
            self.source.run_round();
            self.target.run_round();
            self.apply_reports();
        }
    }

    /// Sessions last only if time passes in small steps.
    pub(super) fn run_seconds(&mut self, seconds: u64) {
        (0..seconds).for_each(|_| self.run_hosts(1000));
    }

    /// Ends the transfer, if there is one, as well as the target allows.
    pub(super) fn complete_transfer(&mut self) {
        if !std::mem::take(&mut self.source.migration.is_sending) {
            return;
        }
        let is_received = self.target.begin_receiving();
        let event = match self.source.domains.get_mut(&vm(1)).filter(|domain| domain.state.is_active()) {
            Some(domain) if is_received => {
                domain.is_held_by_migration |= domain.state == DomainState::Running;
                domain.state = DomainState::Paused;
                self.target.migration.has_received = true;
                MigrationEvent::Sent(MigrationFigures { memory_sent: Bytes::mib(256), ..MigrationFigures::default() })
            }
            Some(_) | None => MigrationEvent::Failed("the stream has ended".into()),
        };
        send_event(&mut self.source, event);
        self.source.send_input(Input::DomainEvent);
        self.target.send_input(Input::DomainEvent);
    }

    /// Carries a request for the promise, and the answers that are ready.
    pub(super) fn carry_promises(&mut self) {
        if std::mem::take(&mut self.source.migration.wants_promise) {
            send_event(&mut self.target, MigrationEvent::PromiseWanted { by: name("source") });
        }
        if std::mem::take(&mut self.target.migration.promise_answers).contains(&true) {
            send_event(&mut self.source, MigrationEvent::Promised);
        }
    }

    /// States of the domains on source and target, if they have a QEMU process.
    pub(super) fn guests(&self) -> [Option<DomainState>; 2] {
        let state = |world: &World| world.domains.get(&vm(1)).map(|domain| domain.state);
        [&self.source, &self.target].map(|world| state(world).filter(|state| state.is_active()))
    }

    /// The reason in the first report that has one.
    pub(super) fn reason(&self) -> &str {
        let reason = self.reports.iter().find_map(|report| match &report.stage {
            MigrationStage::Stayed { reason }
            | MigrationStage::Refused { reason }
            | MigrationStage::Lost { reason } => Some(reason),
            MigrationStage::Sending | MigrationStage::Sent | MigrationStage::Ready | MigrationStage::Arrived => None,
        });
        reason.expect("the migration has failed")
    }
}

pub(super) fn send_event(world: &mut World, event: MigrationEvent) {
    world.send_input(Input::Migration { vm: vm(1), migration: migration(), event });
}

pub(super) fn set_entry(world: &mut World, entry: DesiredEntry) {
    world.desired_set.insert(vm(1), entry.clone());
    world.send_delta(vec![entry], vec![]);
}

/// What the leader has last heard from this host about the VM.
pub(super) fn observed(world: &World) -> &Observed {
    match &world.reported_vms[&vm(1)] {
        VmReport::Seen(observed) => observed,
        VmReport::Gone(_) => panic!("the VM is gone"),
    }
}
