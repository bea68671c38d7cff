//! Which entries change when a VM is held back or released, because it or one of its volumes may have moved since a backup.

use berth_model::host::{Eviction, Host, Orphan};
use berth_model::volume::Volume;
use berth_model::{HostUid, VolumeUid};
use berth_state::contested_volumes::stray_volumes;
use berth_state::{Change, Cluster, ObjectVersions};

use super::{ChangedVms, assigned_host, migration};

/// The hosts with VMs for which [`Cluster::may_have_migrated_since_backup`], or the wait for the reports of other hosts, may have
/// changed. `view` shows the change.
pub(super) fn hosts_with_changed_holds(view: &Cluster, change: &Change) -> Vec<(HostUid, ChangedVms)> {
    match &change.object {
        ObjectVersions::Vm { before: Some(before), after: Some(after) } => {
            let [old, new] = [before, after].map(|vm| {
                let observed = vm.observed.as_ref().filter(|_| view.is_reported_running(vm));
                observed.map(|observed| &observed.plugged)
            });
            let has_changed = old != new && view.unfenced_reason(after.uid()).is_some();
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
                if !view.awaits_reports() || holds_vms(reported) && !view.hosts.values().any(|host| holds_vms(host)) {
                    hosts.extend(view.hosts.keys().map(|host| (*host, ChangedVms::All)));
                } else {
                    hosts.push((reported.uid(), ChangedVms::All));
                }
            }
            hosts
        }
        _ => Vec::new(),
    }
}

/// The hosts with VMs for which [`Cluster::contested_volume`] may have changed because of another guest.
pub(super) fn hosts_with_contested_volumes(view: &Cluster, change: &Change) -> Vec<(HostUid, ChangedVms)> {
    let hosts_of_holder = |volume: VolumeUid| {
        let holder = view.volumes.get(&volume).and_then(|volume| view.vms.get(&volume.holder?));
        let own = holder.and_then(|vm| Some((assigned_host(vm)?, ChangedVms::Some([vm.uid()].into()))));
        let migrating = holder.and_then(|vm| view.active_migration(vm.uid()));
        own.into_iter().chain(migrating.into_iter().flat_map(|found| migration::both_hosts(found)))
    };
    match &change.object {
        ObjectVersions::Vm { before, after } => {
            let [old, new] = [before, after].map(|vm| vm.as_deref().map_or_default(stray_volumes));
            old.symmetric_difference(&new).copied().flat_map(hosts_of_holder).collect()
        }
        ObjectVersions::Host { before: Some(before), after } => {
            let orphans = after.as_ref().map_or(&[][..], |host| &host.orphans);
            if before.orphans == orphans {
                return Vec::new();
            }
            let disks = view.orphan_placements_on(before.uid()).flat_map(|placement| &placement.disks);
            let attached = before.orphans.iter().chain(orphans).flat_map(|orphan| &orphan.volumes).copied();
            // While hosts are awaited, every VM that could open such a disk is held back anyway.
            let new = orphans.iter().filter(|orphan| !view.awaits_reports() && !before.orphans.contains(orphan));
            let taken = new.filter_map(|orphan| view.volume_taken_by_orphan(before.uid(), orphan));
            let volumes = disks.map(|disk| disk.volume).chain(attached).chain(taken.map(Volume::uid));
            let mut hosts: Vec<_> = volumes.flat_map(hosts_of_holder).collect();
            // The state has forgotten its volumes, so each session checks its VMs that wait for an orphan.
            let may_release_vms = |orphan: &Orphan| {
                let is_placed = view.vms.get(&orphan.vm).and_then(|vm| assigned_host(vm)) == Some(before.uid());
                // From this version on, one that was adopted or removed had no volume of another VM.
                orphan.running && !orphans.contains(orphan) && !(is_placed && view.remembers_evictions())
            };
            if before.orphans.iter().any(may_release_vms) {
                hosts.extend(view.hosts.keys().map(|host| (*host, ChangedVms::default())));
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
    use berth_model::session::{DesiredEntry, PlacedVm, Report, VmReport};
    use berth_model::testing::{full_report, host_uid, vm_spec, vm_uid, volume_uid};
    use berth_model::vm::Observed;
    use berth_model::volume::DiskBus;
    use berth_model::{Bytes, Incarnation};
    use berth_state::restore::start_next_incarnation;
    use berth_state::storage::VolumeContent;
    use berth_state::testing::drain::report_orphan_command;
    use berth_state::testing::migration::migrating_inventory;
    use berth_state::testing::storage::create_volume_in;
    use berth_state::testing::{World, report_host_command};
    use berth_state::{Body, Precondition};

    use super::super::{ChangedVms, SentSet, affected_hosts};
    use crate::testing::ReversingSeal;

    /// Sends host 1 what has changed for its only VM.
    fn follow_hold(world: &mut World, sent: &mut SentSet, is_held: &mut bool) {
        let changes = std::mem::take(&mut world.changes);
        let affected = changes.iter().flat_map(|change| affected_hosts(&world.cluster, change));
        for (_, changed) in affected.filter(|(host, _)| *host == host_uid(1)) {
            let entries = sent.update(&world.cluster, host_uid(1), &changed, &ReversingSeal).entries;
            if let [DesiredEntry::Present(present)] = &entries[..] {
                *is_held = present.storage.job.is_some();
            }
        }
    }

    #[test]
    fn host_is_told_when_its_vm_is_held_and_released() {
        let mut world = World::with_migrating_hosts();
        let vm = world.add_running_vm(1, vm_spec(1, Bytes::mib(64)), 1);
        world.cluster = start_next_incarnation(&world.cluster, world.now, 0, Incarnation(0));
        world.changes.clear();
        let (mut sent, mut is_held) = (SentSet::default(), false);
        let orphan = Orphan::new(vm, "default/vm-1".into(), true);
        let reports = [(1, None, true), (2, None, true), (3, None, false), (2, Some(orphan), true), (2, None, false)];
        for (host, orphan, must_be_held) in reports {
            let report = Report { orphans: Some(orphan.into_iter().collect()), ..full_report(migrating_inventory()) };
            world.apply_ok(report_host_command(host, report));
            follow_hold(&mut world, &mut sent, &mut is_held);
            assert_eq!(is_held, must_be_held, "after the report of host {host}");
        }
    }

    #[test]
    fn host_is_told_while_a_shared_volume_may_be_in_use_elsewhere() {
        let (mut world, volume) = (World::with_pools(), volume_uid(1));
        let [vm, other] = [1, 2].map(|number| world.add_running_vm(number, vm_spec(1, Bytes::mib(64)), number));
        world.apply_ok(create_volume_in(1, "nfs", VolumeContent::Spec));
        let (bus, expect) = (DiskBus::Virtio, Precondition::default());
        world.apply_ok(Body::AttachDisk { vm, volume, bus, read_only: false, serial: None, expect });
        let inventory = world.cluster.hosts[&host_uid(1)].inventory.clone();
        let Some(DesiredEntry::Present(entry)) =
            SentSet::default().update(&world.cluster, host_uid(1), &ChangedVms::All, &ReversingSeal).entries.pop()
        else {
            panic!("the VM has no entry")
        };
        let placement = PlacedVm { vm: vm_uid(9), ..entry.desired.placed };
        world.cluster = start_next_incarnation(&world.cluster, world.now, 0, Incarnation(0));
        world.changes.clear();

        let (mut sent, mut is_held) = (SentSet::default(), false);
        let mut check = |world: &mut World, must_be_held: bool| {
            follow_hold(world, &mut sent, &mut is_held);
            assert_eq!(is_held, must_be_held);
        };
        for (host, must_be_held) in [(1, true), (2, false)] {
            world.apply_ok(report_host_command(host, full_report(inventory.clone())));
            check(&mut world, must_be_held);
        }
        for (volumes, must_be_held) in [(&[volume][..], true), (&[], false)] {
            world.report_volumes(2, other, volumes);
            check(&mut world, must_be_held);
        }
        world.apply_ok(report_orphan_command(2, placement.vm, true));
        world.apply_ok(Body::NoteHoldings { host: host_uid(2), orphan_placements: vec![placement] });
        check(&mut world, true);
        world.apply_ok(report_host_command(2, Report { orphans: Some(Vec::new()), ..Report::default() }));
        check(&mut world, false);
        let booted = Orphan { boot_file: Some(volume.0), ..Orphan::new(vm_uid(9), "default/new".into(), true) };
        for (orphans, must_be_held) in [(vec![booted], true), (Vec::new(), false)] {
            world.apply_ok(report_host_command(2, Report { orphans: Some(orphans), ..Report::default() }));
            check(&mut world, must_be_held);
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
