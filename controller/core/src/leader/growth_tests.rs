//! The same changes cost commands and duties the same in a small cluster and in a large one (invariant: Work follows the change).
//!
//! The leader's clock stands still, so the rounds that timers start are not counted. Hosts answer no call.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::net::IpAddr;

use berth_model::host::Host;
use berth_model::mobility::{BudgetLimit, MigrationState, VmShare};
use berth_model::storage::{BackupSchedule, Peer};
use berth_model::testing::{NOW, cluster_id, vm_spec, vm_uid};
use berth_model::vm::{DomainState, NicSpec, VmSpec};
use berth_model::{Actor, Bytes, HostUid, Millis, Name, Timestamp};
use berth_state::drains::DrainCommand;
use berth_state::storage::{SnapshotSource, VolumeContent};
use berth_state::table::visits;
use berth_state::testing::drain::start_drain;
use berth_state::testing::migration::migrating_inventory;
use berth_state::testing::network::{app, set_app};
use berth_state::testing::storage::{
    POOL_CAPACITY, create_snapshot, create_volume_in, daily_schedule, delete_snapshot, put_schedule,
};
use berth_state::testing::{World, delete_vm_command};

use super::{Agenda, AnyDuty, Context, Request, Services, TestLink, duties, renewals};
use crate::clock::ClockState;
use crate::ports::{Readable, Seal};
use crate::testing::ReversingSeal;

const UPTIME: Millis = Millis::seconds(3600);
const VMS_PER_HOST: u32 = 3;
const SMALL: u32 = 4;
const LARGE: u32 = 24;
const NEW_VM: u32 = 1000;

/// By the name of the duty. Commands count for `apply`.
type Visits = BTreeMap<&'static str, u64>;

#[derive(Default)]
struct Surroundings(Cell<u128>);

impl Services for Surroundings {
    fn random(&self) -> u128 {
        self.0.set(self.0.get() + 1);
        self.0.get() + (1 << 64)
    }

    fn seal(&self) -> &dyn Seal {
        &ReversingSeal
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
        NOW
    }

    fn clock_state(&self) -> ClockState {
        ClockState::Steady
    }

    fn permit(&self, _: &Host, _: &Host, _: Readable<'_>) -> Option<Peer> {
        None
    }
}

struct Site {
    world: World,
    agenda: Agenda,
    services: Surroundings,
    visits: Visits,
}

fn spec() -> VmSpec {
    VmSpec { nics: vec![NicSpec::in_network(Name::default_network())], ..vm_spec(1, Bytes::mib(64)) }
}

impl Site {
    /// All VMs are in one project and network, and have a backup of one schedule. The first of host 3 has a budget.
    fn new(hosts: u32, full_hosts: u32) -> Self {
        let mut world = World::with_pools();
        for host in 1..=hosts {
            world.add_host(host, migrating_inventory());
            world.note_pools(host, POOL_CAPACITY);
            let count = if host <= full_hosts { VMS_PER_HOST } else { 1 };
            for index in 1..=count {
                world.add_running_vm((host - 1) * VMS_PER_HOST + index, spec(), host);
            }
        }
        world.apply_ok(set_app(vm_uid(7), "web"));
        let (project, limit) = (Name::default_project(), BudgetLimit::MaxUnavailable(VmShare::Count(1)));
        world.apply_ok(
            DrainCommand::CreateBudget { uid: vm_uid(0).0, name: project.clone(), project, vms: app("web"), limit }
                .into(),
        );
        world.apply_ok(put_schedule(BackupSchedule { saves_state: false, max_running: LARGE, ..daily_schedule() }));
        let mut all = duties(cluster_id(), Vec::new(), TestLink, UPTIME);
        all.push(AnyDuty::new(renewals::Renewals::default()));
        let mut site =
            Self { world, agenda: Agenda::new(all), services: Surroundings::default(), visits: Visits::new() };
        for _ in 0..=VMS_PER_HOST {
            site.count(|world| world.finish_jobs(true));
        }
        assert_eq!(site.world.cluster.storage.snapshots.len(), site.world.cluster.vms.len());
        site
    }

    /// Makes a change, and lets the duties work until all of them rest.
    fn count(&mut self, change: Change) -> Visits {
        self.apply(change);
        for _ in 0..20 {
            let due: Vec<_> = self.agenda.due_times().filter(|(_, at)| *at <= UPTIME).collect();
            if due.is_empty() {
                return std::mem::take(&mut self.visits);
            }
            for (duty, _) in due {
                self.run_turn(duty);
            }
        }
        panic!(
            "these duties never rest: {:?}",
            self.agenda.due_times().filter(|(_, at)| *at <= UPTIME).collect::<Vec<_>>()
        );
    }

    fn run_turn(&mut self, duty: super::DutyId) {
        let (mut turn, before) = (self.agenda.take_turn(duty, UPTIME).unwrap(), visits());
        let requests = turn.run(Context { view: &self.world.cluster, now: UPTIME, services: &self.services });
        *self.visits.entry(turn.duty_name()).or_default() += visits() - before;
        // So its pause is over at once.
        self.agenda.end_turn(turn, Millis(0));
        for request in requests {
            match request {
                Request::Read(reply) => reply.send(Ok(())),
                Request::Propose(bodies, reply) => self.apply(|world| {
                    reply.send(Ok(bodies
                        .into_iter()
                        .map(|body| world.apply_command(None, Actor::leader(), body))
                        .collect()));
                }),
                _ => continue,
            }
            self.agenda.notify(duty);
        }
    }

    fn apply(&mut self, change: impl FnOnce(&mut World)) {
        let (before, revision) = (visits(), self.world.cluster.revision);
        change(&mut self.world);
        *self.visits.entry("apply").or_default() += visits() - before;
        if self.world.cluster.revision != revision {
            self.agenda.state_changed();
        }
    }
}

type Change = fn(&mut World);

const CHANGES: [(&str, Change); 13] = [
    ("labels", |world| _ = world.apply_ok(set_app(vm_uid(1), "web"))),
    ("new VM", |world| _ = world.add_running_vm(NEW_VM, spec(), 1)),
    ("end of a scheduled backup", |world| world.finish_jobs(true)),
    ("backup", |world| _ = world.apply_ok(create_snapshot("b", SnapshotSource::Vm(vm_uid(2)), Some("vault")))),
    ("end of a backup", |world| world.finish_jobs(true)),
    ("removal of a backup", |world| _ = world.apply_ok(delete_snapshot("b"))),
    ("end of a removal", |world| world.finish_jobs(true)),
    ("LUN", |world| _ = world.apply_ok(create_volume_in(NEW_VM, "san", VolumeContent::Spec))),
    ("end of its job", |world| world.finish_jobs(true)),
    ("migration", |world| _ = world.migrate(vm_uid(3), (1, 2), MigrationState::Done)),
    ("report of a VM", |world| world.report_vm_state(1, vm_uid(2), DomainState::Paused)),
    ("deletion", |world| _ = world.apply_ok(delete_vm_command(vm_uid(NEW_VM.into())))),
    ("drain", |world| _ = world.apply_ok(start_drain(3))),
];

/// These choose among all hosts.
const CHOICES: [&str; 2] = ["LUN", "drain"];

#[test]
fn visits_do_not_grow_with_the_cluster() {
    let mut sites = [Site::new(SMALL, SMALL), Site::new(LARGE, SMALL), Site::new(LARGE, LARGE)];
    let mut growing = Vec::new();
    for (name, change) in CHANGES {
        let [with_few_hosts, with_few_vms, many] = sites.each_mut().map(|site| site.count(change));
        let few = if CHOICES.contains(&name) { with_few_vms } else { with_few_hosts };
        for (worker, visits) in many {
            let expected = few.get(worker).copied().unwrap_or_default();
            if visits >= expected + u64::from(LARGE - SMALL) / 2 {
                growing.push(format!("{name}: {worker} visits {expected}, then {visits}"));
            }
        }
    }
    assert!(growing.is_empty(), "{growing:#?}");
}
