//! Implements the injected bugs: they change messages in transit and the state of replicas.

use std::collections::BTreeMap;

use berth_host::agent::Agent;
use berth_host::clock::{BootTime, Now};
use berth_host::history::History;
use berth_host::ledger::{Ledger, LedgerEntry};
use berth_host::plan::{HostDesired, HostObserved, Scan, StartLease, plan};
use berth_host::step::Step;
use berth_model::image::ImageOnHost;
use berth_model::mobility::{MigrationRole, MigrationState};
use berth_model::session::{Absent, DesiredEntry, Report, ToController, ToHost, VmReport};
use berth_model::storage::VmStorage;
use berth_model::testing::{IMAGE_SIZE, digest};
use berth_model::vm::{Assignment, Vm};
use berth_model::{Actor, ActorRole, Epoch, Incarnation, Stamp, Term};
use berth_simhost::SimMachine;
use berth_state::requests::IdempotencyCache;
use berth_state::{Batch, Body, Change, Cluster, Command, CommandAnswer, Outcome, Rejection, apply, testing};

use crate::bugs::InjectedBug;

pub(super) fn apply_with_bug(
    bug: InjectedBug,
    index: u64,
    cluster: &mut Cluster,
    batch: &Batch,
) -> (Vec<CommandAnswer>, Vec<Change>) {
    if bug == InjectedBug::RequestForgotten && index.is_multiple_of(7) {
        cluster.idempotency_cache = IdempotencyCache::default();
    }
    if bug == InjectedBug::WrongTimeBelieved {
        cluster.time.confirmed_at = cluster.last_entry_time.max(batch.proposed_at);
    }
    if let Some(applied) = super::site::apply_with_bug(bug, cluster, batch) {
        return applied;
    }
    let time_before = cluster.last_entry_time;
    let (mut answers, mut changes) = apply::apply(cluster, batch);
    if bug == InjectedBug::TimeNeverSetBack {
        cluster.last_entry_time = cluster.last_entry_time.max(time_before);
    }
    for (command, answer) in batch.commands.iter().zip(&mut answers) {
        match (bug, &command.body) {
            (InjectedBug::CapacityUnchecked, Body::Assign { vm, host, resources, .. }) => {
                let is_refused = matches!(answer.result, Err(Rejection::DoesNotFit(_)));
                let existing = cluster.vms.get(vm).filter(|vm| is_refused && vm.assignment.is_none()).cloned();
                if let Some(existing) = existing {
                    let (host, resources, at) = (*host, resources.clone(), cluster.last_entry_time);
                    changes.extend(testing::inject_vm(cluster, command, |revision| Vm {
                        assignment: Some(Assignment { host, epoch: Epoch(revision.0), resources, at }),
                        unplaced: None,
                        ..Vm::clone(&existing)
                    }));
                    *answer = CommandAnswer { revision: cluster.revision, result: Ok(Outcome::Vm(*vm)) };
                }
            }
            (InjectedBug::ReleasedEarly, Body::DeleteVm { vm, .. }) => {
                let existing = cluster.vms.get(vm).filter(|vm| vm.meta.is_deleting()).cloned();
                if let Some(gone_report) = existing.as_deref().and_then(|existing| vm_gone_report(cluster, existing)) {
                    // Apply accepts this report only from a controller.
                    let actor = Actor { role: ActorRole::Controller, name: "leader".to_owned() };
                    let commands = vec![Command { request: None, actor, body: gone_report }];
                    changes.extend(apply::apply(cluster, &Batch { proposed_at: batch.proposed_at, commands }).1);
                }
            }
            (InjectedBug::BookingDropped, Body::ReportHost { facts, report }) if report.inventory.is_some() => {
                let Some(host) = cluster.hosts.get(&facts.uid).cloned() else { continue };
                while cluster
                    .bookings(facts.uid)
                    .is_some_and(|existing| existing.overbooked_reason(&host.inventory).is_some())
                {
                    let Some(existing) = cluster.vms_on(facts.uid).next().cloned() else { break };
                    let freed = |_| Vm { assignment: None, observed: None, ..Vm::clone(&existing) };
                    changes.extend(testing::inject_vm(cluster, command, freed));
                }
            }
            _ => {}
        }
    }
    (answers, changes)
}

/// The report with which a VM's host says that the VM is gone.
fn vm_gone_report(cluster: &Cluster, vm: &Vm) -> Option<Body> {
    let existing = vm.assignment.as_ref()?;
    let host = cluster.hosts.get(&existing.host)?;
    let incarnation = cluster.info.map_or_default(|info| info.incarnation);
    let stamp = Stamp { incarnation, epoch: existing.epoch };
    let facts = berth_state::HostFacts {
        uid: host.uid(),
        name: host.meta.name.clone(),
        address: host.address.clone(),
        boot_id: host.boot.clone(),
    };
    let report = Report { vms: vec![(vm.uid(), VmReport::Gone(stamp))], ..Report::default() };
    Some(Body::ReportHost { facts, report: Box::new(report) })
}

/// Changes a Hello so that the controller finds nothing newer in it, as if it did not compare.
pub(super) fn clear_hello_incarnation(message: &mut ToController) {
    if let ToController::Hello(hello) = message {
        (hello.incarnation, hello.term) = (Incarnation(0), Term(0));
    }
}

/// Changes a message to a host so that the host acts as if it had the bug.
pub(super) fn alter_message_to_host(bug: InjectedBug, mut message: ToHost, agent: Option<&Agent>) -> ToHost {
    let Some(ledger) = agent.map(Agent::ledger) else { return message };
    match (bug, &mut message) {
        (InjectedBug::AbsenceIsDelete, ToHost::DesiredSet { entries, .. }) => {
            let unmentioned: Vec<_> = ledger
                .entries()
                .values()
                .filter(|existing| !entries.iter().any(|entry| entry.vm() == existing.vm()))
                .map(|existing| {
                    DesiredEntry::Absent(Absent { vm: existing.vm(), stamp: existing.stamp(), with_disk: true })
                })
                .collect();
            entries.extend(unmentioned);
        }
        (InjectedBug::AbortedAfterSwitch, ToHost::DesiredDelta { entries, .. }) => {
            for entry in entries {
                if let DesiredEntry::Present(present) = entry
                    && let Some(order) = &mut present.desired.migration
                    && (order.role, order.state) == (MigrationRole::Source, MigrationState::Switched)
                {
                    order.state = MigrationState::Aborting;
                }
            }
        }
        (InjectedBug::ProofUnconfirmed, ToHost::Proof { confirmed_ago, .. }) => confirmed_ago.0 = 0,
        (InjectedBug::EpochUncompared, ToHost::Welcome(welcome)) => {
            if let Some((_, incarnation, term)) = ledger.cluster() {
                welcome.incarnation = welcome.incarnation.max(incarnation);
                welcome.term = welcome.term.max(term);
            }
        }
        (InjectedBug::EpochUncompared, ToHost::DesiredSet { entries, .. } | ToHost::DesiredDelta { entries, .. }) => {
            for entry in entries {
                let existing = ledger.entries().get(&entry.vm()).map_or_default(LedgerEntry::stamp);
                match entry {
                    DesiredEntry::Present(present) => {
                        present.desired.stamp = present.desired.stamp.max(existing);
                    }
                    DesiredEntry::Absent(absent) => absent.stamp = absent.stamp.max(existing),
                }
            }
        }
        _ => {}
    }
    message
}

/// The steps that a daemon would start from its ledger if it did not wait for a start lease.
pub(super) fn unleased_start_steps(ledger: &Ledger, machine: &SimMachine, now: Now) -> Vec<Step> {
    let cluster = ledger.cluster().map(|(cluster, ..)| cluster);
    let scan = Scan::new(1, cluster, machine.scan().unwrap_or_default());
    let images = [(digest(1), ImageOnHost::Verified { virtual_size: IMAGE_SIZE })].into();
    let desired = HostDesired {
        cluster,
        entries: ledger.entries(),
        orphaned: ledger.orphaned(),
        seed_data: &BTreeMap::new(),
        storage: &ledger.entries().keys().map(|vm| (*vm, VmStorage::default())).collect(),
        start_lease: StartLease { expires_at: Some(BootTime::from_millis(u64::MAX)), desired_set_confirmed: true },
        host_shuts_down: false,
    };
    let observed = HostObserved { scan: Some(&scan), images: Some(&images), inventory: Some(machine.inventory()) };
    let history = History { journals: ledger.journals(), migrations: ledger.migrations(), progress: &BTreeMap::new() };
    let steps = plan(&desired, &observed, &history, now).steps;
    steps.into_iter().filter(|step| matches!(step, Step::Prepare(_))).collect()
}
