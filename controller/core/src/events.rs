//! Events of VMs and hosts for people, derived from the replicated history.
//!
//! Nothing is stored for them. A change that means nothing to people, such as another reason for still being pending,
//! has no event.

mod host;

use berth_model::mobility::{Migration, MigrationState};
use berth_model::vm::{Assignment, DomainState, Observed, Vm};
use berth_model::{Actor, ActorRole, Revision, Timestamp, VmUid};
use berth_state::Cluster;
use berth_state::history::{ChangeRecord, VmChange};

pub use self::host::list_host_events;
use crate::status;

/// Name of the command in the history.
const COMPLETE_FENCE: &str = "CompleteFence";

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    /// Time, by the leader's clock.
    pub time: Timestamp,
    /// Revision of the change.
    pub revision: Revision,
    /// One word, such as `Running`; for a request, the name of its command.
    pub reason: String,
    /// Description, may be empty.
    pub message: String,
    /// Who caused the change.
    pub actor: Actor,
}

impl Event {
    fn of(record: &ChangeRecord, (reason, message): ReasonAndMessage) -> Self {
        Self { time: record.changed_at, revision: record.revision, reason, message, actor: record.actor.clone() }
    }
}

/// The events of a VM, newest first: those of its `changes`, which are in that order, and those of the migrations that
/// the state remembers. `has_older`: the changes are not all, so older migrations are left out too.
pub fn list_events(view: &Cluster, changes: &[VmChange], has_older: bool) -> Vec<Event> {
    let Some(oldest) = changes.last().map(|change| &change.record) else { return Vec::new() };
    let mut events: Vec<_> = changes.iter().rev().flat_map(|change| events_of_change(view, change)).collect();
    events.extend(failover_events(view, changes));
    let migrations = view.migrations_of(VmUid(oldest.uid));
    let of_migrations = migrations.flat_map(|migration| migration_events(view, migration));
    events.extend(of_migrations.filter(|event| !has_older || event.revision > oldest.revision));
    events.sort_by_key(|event| event.revision);
    events.reverse();
    events
}

/// An event for each fence that took the VM from its host, and one for the placement that followed.
fn failover_events(view: &Cluster, changes: &[VmChange]) -> Vec<Event> {
    let host_of = |vm: Option<&Vm>| Some(status::host_name(view, vm?.assignment.as_ref()?.host));
    let (mut events, mut fenced_host) = (Vec::new(), None);
    for VmChange { record, before, after } in changes.iter().rev() {
        match (host_of(before.as_deref()), host_of(after.as_deref())) {
            (Some(host), None) if record.command == COMPLETE_FENCE => {
                events
                    .push(Event::of(record, ("HostFenced".into(), format!("host {host} is proven to run it no more"))));
                fenced_host = Some(host);
            }
            (None, Some(new)) => {
                let route = fenced_host.take().map(|old| format!("from host {old} to host {new}"));
                events.extend(route.map(|route| Event::of(record, ("FailedOver".into(), route))));
            }
            _ => {}
        }
    }
    events
}

/// The start and the end of a migration. Neither changes the VM, so they are not in its history.
fn migration_events(view: &Cluster, migration: &Migration) -> Vec<Event> {
    let event = |time, revision, reason: &str, message| {
        let actor = Actor { role: ActorRole::Controller, name: "leader".into() };
        Event { time, revision, reason: reason.to_owned(), message, actor }
    };
    let mut events = Vec::new();
    if let (Some(target), Some(time)) = (&migration.target, migration.started_at) {
        let route = status::migration_route(view, migration);
        events.push(event(time, Revision(target.epoch.0), "MigrationStarted", route));
    }
    if migration.state.has_ended() {
        let reason = if migration.state == MigrationState::Done { "Migrated" } else { "MigrationAborted" };
        let downtime = migration.figures.downtime.map(|time| format!("; its guest was paused for {} ms", time.0));
        let message = status::migration_text(view, migration) + &downtime.unwrap_or_default();
        events.push(event(migration.state_since, migration.meta.revision, reason, message));
    }
    events
}

/// The events of one change, in order; empty if it means nothing to people.
fn events_of_change(view: &Cluster, change: &VmChange) -> Vec<Event> {
    let VmChange { record, before, after } = change;
    let events = match (before.as_deref(), after.as_deref()) {
        (None, None) => Vec::new(),
        (None, Some(vm)) => {
            let mut events = vec![("Created".to_owned(), size_text(vm))];
            events.extend(vm.assignment.as_ref().map(|assignment| placement_event(view, assignment)));
            events
        }
        (Some(_), None) => vec![("Removed".to_owned(), "the deletion is complete".to_owned())],
        (Some(before), Some(after)) => {
            let mut events = Vec::new();
            if record.actor.role == ActorRole::Operator {
                let change_text = if before.spec == after.spec { "requested" } else { "its spec was changed" };
                events.push((record.command.clone(), change_text.to_owned()));
            }
            events.extend(placement_change_event(view, before, after));
            events.extend(observed_events(before.observed.as_ref(), after.observed.as_ref()));
            events
        }
    };
    events.into_iter().map(|event| Event::of(record, event)).collect()
}

type ReasonAndMessage = (String, String);

fn size_text(vm: &Vm) -> String {
    let disk = vm.spec.boot_image().map_or_else(|| "a blank disk".to_owned(), |image| format!("image {}", image.name));
    format!("with {} CPUs, {} of memory and {disk}", vm.spec.cpus, vm.spec.memory)
}

fn placement_event(view: &Cluster, assignment: &Assignment) -> ReasonAndMessage {
    ("Placed".to_owned(), format!("on host {}", status::host_name(view, assignment.host)))
}

fn placement_change_event(view: &Cluster, before: &Vm, after: &Vm) -> Option<ReasonAndMessage> {
    match (&before.assignment, &after.assignment) {
        (Some(old), Some(new)) if old.epoch == new.epoch => None,
        (_, Some(new)) => Some(placement_event(view, new)),
        (Some(old), None) => Some((
            "LostBerth".to_owned(),
            format!("it lost its placement on host {}", status::host_name(view, old.host)),
        )),
        (None, None) if before.unplaced.is_none() && after.unplaced.is_some() => {
            Some(("NoHostFits".to_owned(), status::pending_message(after)))
        }
        (None, None) => None,
    }
}

/// Events that follow from a new report of the host.
fn observed_events(before: Option<&Observed>, after: Option<&Observed>) -> Vec<ReasonAndMessage> {
    let Some(after) = after else { return Vec::new() };
    let mut events = Vec::new();
    let ended = after.last_end.filter(|end| before.and_then(|before| before.last_end) != Some(*end));
    let state = Some(after.state).filter(|state| before.map(|before| before.state) != Some(*state));
    // If a run ended and the next one started between two reports, only the end shows it.
    if let Some(end) = ended
        && !matches!(after.state, DomainState::Stopped(_))
    {
        events.push(("RunEnded".to_owned(), status::stop_reason_text(end.reason).to_owned()));
    }
    match state {
        Some(DomainState::Starting) => events.push(("Starting".to_owned(), String::new())),
        Some(DomainState::Running) => events.push(("Running".to_owned(), String::new())),
        Some(DomainState::Paused) => events.push(("Paused".to_owned(), "its guest is paused".to_owned())),
        Some(DomainState::Stopping) => events.push(("Stopping".to_owned(), "its guest is shutting down".to_owned())),
        Some(DomainState::Stopped(reason)) => {
            events.push(("Stopped".to_owned(), status::stop_reason_text(reason).to_owned()));
        }
        Some(DomainState::Panicked) => {
            events.push(("Panicked".to_owned(), "its guest's kernel panicked".to_owned()));
        }
        None if ended.is_some() && after.state == DomainState::Running => {
            events.push(("Running".to_owned(), "it was restarted".to_owned()));
        }
        None => {}
    }
    if let Some((reason, message)) = &after.trouble
        && before.is_none_or(|before| before.trouble != after.trouble)
    {
        events.push((reason.clone(), message.clone()));
    }
    if !after.degraded.is_empty() && before.is_none_or(|before| before.degraded != after.degraded) {
        events.push(("Degraded".to_owned(), after.degraded.join("; ")));
    }
    events
}

#[cfg(test)]
mod tests {
    use berth_model::Bytes;
    use berth_model::testing::{MachineShape, name, vm_spec};
    use berth_model::vm::StopReason;
    use berth_state::Body;
    use berth_state::Precondition;
    use berth_state::history::vm_changes;
    use berth_state::testing::World;

    use super::*;

    fn event_texts(world: &World) -> Vec<(String, String)> {
        let (changes, more) =
            vm_changes(&world.cluster, &berth_model::Name::default_project(), &name("vm-1"), 100).unwrap();
        assert!(!more);
        let events = list_events(&world.cluster, &changes, more).into_iter().rev();
        events.map(|event| (event.reason, event.message)).collect()
    }

    #[test]
    fn vm_changes_produce_events_in_order() {
        let mut world = World::new();
        let host = world.add_host(1, MachineShape::with_cores(8).inventory());
        let vm = world.add_vm(1, vm_spec(2, Bytes::mib(128)));
        let body = world.assign_command(vm, host, world.resources_on_host(vm, host, 0..2, 0));
        let leader = Actor { role: ActorRole::Controller, name: "leader".into() };
        world.apply_command(None, leader, body).result.unwrap();
        let set = std::collections::BTreeMap::from([("a".to_owned(), "b".to_owned())]);
        world.apply_ok(Body::SetLabels { vm, set, remove: Vec::new(), expect: Precondition::default() });
        world.apply_ok(Body::StopVm { vm, force: false, expect: Precondition::default() });
        let reasons: Vec<_> = event_texts(&world).into_iter().map(|(reason, _)| reason).collect();
        assert_eq!(reasons, ["Created", "Placed", "SetLabels", "StopVm"]);
        assert!(event_texts(&world)[1].1.contains("on host "), "{:?}", event_texts(&world));
    }

    #[test]
    fn crash_between_two_reports_produces_event() {
        let running = Observed {
            epoch: berth_model::Epoch(1),
            state: DomainState::Running,
            accelerator: None,
            restart_count: 0,
            reset_count: 0,
            plug_count: 0,
            plugged: Vec::new(),
            failures: 0,
            last_end: None,
            trouble: None,
            degraded: Vec::new(),
            addresses: Vec::new(),
            since: Timestamp::from_millis(1),
            machine: None,
            has_old_qemu: false,
        };
        let reasons = |before: Option<&Observed>, after: &Observed| -> Vec<String> {
            observed_events(before, Some(after)).into_iter().map(|(reason, _)| reason).collect()
        };
        assert_eq!(reasons(None, &running), ["Running"]);
        assert!(reasons(Some(&running), &running).is_empty());
        let end = berth_model::vm::RunEnd { reason: StopReason::Crashed, at: Timestamp::from_millis(2) };
        let again = Observed { last_end: Some(end), ..running.clone() };
        assert_eq!(reasons(Some(&running), &again), ["RunEnded", "Running"]);
        let down = Observed { state: DomainState::Stopped(StopReason::Crashed), ..again };
        assert_eq!(reasons(Some(&running), &down), ["Stopped"]);
    }
}
