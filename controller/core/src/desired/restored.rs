//! Which entries change when a VM that may have migrated since a backup is held back, or released.

use berth_model::HostUid;
use berth_model::host::{Eviction, Host};
use berth_state::{Change, Cluster, ObjectVersions};

use super::{ChangedVms, assigned_host};

/// The hosts with VMs for which [`Cluster::may_have_migrated_since_backup`] may have changed. `view` shows the change.
pub(super) fn hosts_with_changed_holds(view: &Cluster, change: &Change) -> Vec<(HostUid, ChangedVms)> {
    match &change.object {
        ObjectVersions::Vm { before: Some(before), after: Some(after) } => {
            let has_changed = view.is_reported_running(before) != view.is_reported_running(after)
                && view.unfenced_reason(after.uid()).is_some();
            let host = assigned_host(after).filter(|_| has_changed);
            host.map(|host| (host, ChangedVms::Some([after.uid()].into()))).into_iter().collect()
        }
        ObjectVersions::Host { before, after } => {
            let (before, after) = (before.as_deref(), after.as_deref());
            let mut hosts = hosts_of_changed_orphans(view, before, after);
            hosts.extend(hosts_of_changed_evictions(view, before, after));
            let is_silent = |host: &Host| host.awaiting_report_since.is_some();
            if let Some(reported) = before.filter(|before| is_silent(before) && !after.is_some_and(is_silent)) {
                let holds_vms = |host: &Host| is_silent(host) && host.inventory.machines.can_migrate();
                if view.hosts.values().any(|host| holds_vms(host)) {
                    hosts.push((reported.uid(), ChangedVms::All));
                } else if holds_vms(reported) {
                    hosts.extend(view.hosts.keys().map(|host| (*host, ChangedVms::All)));
                }
            }
            hosts
        }
        _ => Vec::new(),
    }
}

fn hosts_of_changed_orphans(view: &Cluster, before: Option<&Host>, after: Option<&Host>) -> Vec<(HostUid, ChangedVms)> {
    let [old, new] = [before, after].map(|host| host.map_or(&[][..], |host| &host.orphans));
    let orphans = old.iter().chain(new).filter(|_| old != new).map(|orphan| orphan.vm);
    orphans.filter_map(|vm| Some((assigned_host(view.vms.get(&vm)?)?, ChangedVms::Some([vm].into())))).collect()
}

/// An eviction that is newer than the assignment of its VM may be that of an orphan.
fn hosts_of_changed_evictions(
    view: &Cluster,
    before: Option<&Host>,
    after: Option<&Host>,
) -> Vec<(HostUid, ChangedVms)> {
    let [old, new] = [before, after].map(|host| host.map_or(&[][..], |host| &host.evictions));
    let has_same_liveness = before.map(|host| host.liveness) == after.map(|host| host.liveness);
    let is_changed = |eviction: &&Eviction| !has_same_liveness || old.contains(eviction) != new.contains(eviction);
    let affected_host = |eviction: &Eviction| {
        let assignment = view.vms.get(&eviction.vm)?.assignment.as_ref()?;
        (eviction.stamp.epoch > assignment.epoch).then(|| (assignment.host, ChangedVms::Some([eviction.vm].into())))
    };
    old.iter().chain(new).filter(is_changed).filter_map(affected_host).collect()
}

#[cfg(test)]
mod tests {
    use berth_model::host::Orphan;
    use berth_model::session::{DesiredEntry, Report, VmReport};
    use berth_model::testing::{full_report, host_uid, vm_spec};
    use berth_model::vm::Observed;
    use berth_model::{Bytes, Incarnation};
    use berth_state::restore::start_next_incarnation;
    use berth_state::testing::migration::migrating_inventory;
    use berth_state::testing::{World, report_host_command};

    use super::super::{SentSet, affected_hosts};
    use crate::testing::ReversingSeal;

    #[test]
    fn host_is_told_when_its_vm_is_held_and_released() {
        let mut world = World::with_migrating_hosts();
        let vm = world.add_running_vm(1, vm_spec(1, Bytes::mib(64)), 1);
        world.cluster = start_next_incarnation(&world.cluster, world.now, 0, Incarnation(0));
        let (mut sent, mut is_held) = (SentSet::default(), false);
        let orphan = Orphan { vm, name: "default/vm-1".into(), running: true };
        let reports = [(1, None, true), (2, None, true), (3, None, false), (2, Some(orphan), true), (2, None, false)];
        for (host, orphan, must_be_held) in reports {
            world.changes.clear();
            let report = Report { orphans: Some(orphan.into_iter().collect()), ..full_report(migrating_inventory()) };
            world.apply_ok(report_host_command(host, report));
            let affected = world.changes.iter().flat_map(|change| affected_hosts(&world.cluster, change));
            for (_, changed) in affected.filter(|(host, _)| *host == host_uid(1)) {
                let entries = sent.update(&world.cluster, host_uid(1), &changed, &ReversingSeal).entries;
                if let [DesiredEntry::Present(present)] = &entries[..] {
                    is_held = present.storage.job.is_some();
                }
            }
            assert_eq!(is_held, must_be_held, "after the report of host {host}");
        }
    }

    #[test]
    fn guest_of_an_undecided_migration_releases_no_hold() {
        let mut world = World::with_migrating_hosts();
        let vm = world.add_running_vm(1, vm_spec(1, Bytes::mib(64)), 1);
        let running = world.current_vm(vm).observed.clone().unwrap();
        world.cluster = start_next_incarnation(&world.cluster, world.now, 0, Incarnation(0));
        for trouble in [Some((Observed::UNDECIDED_REASON.into(), String::new())), None] {
            let must_be_held = trouble.is_some();
            let vms = vec![(vm, VmReport::Seen(Observed { trouble, ..running.clone() }))];
            world.apply_ok(report_host_command(1, Report { vms, ..full_report(migrating_inventory()) }));
            assert_eq!(world.cluster.vm_storage(world.current_vm(vm)).job.is_some(), must_be_held);
        }
    }
}
