//! Reports to the leader: everything that this host knows and the leader has not acknowledged yet.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use berth_model::host::Orphan;
use berth_model::session::{DesiredVm, PlacedVm, VmReport};
use berth_model::vm::{DeviceKey, DomainState, Observed};
use berth_model::{Millis, VmUid, VolumeUid};

use super::{Agent, Output};
use crate::backend::ObservedDomain;
use crate::clock::{BootTime, Now};
use crate::history::VmProgress;
use crate::ledger::LedgerEntry;
use crate::plan::{self, VmNote};
use crate::report::{self, HostSnapshot, VmEvidence};

/// How long a VM may be starting or stopping before this is reported. Most VMs are settled by then, and every controller
/// stores each reported state.
const TRANSIENT_REPORT_DELAY: Millis = Millis::seconds(1);

impl Agent {
    /// Reports what the leader does not know yet. Returns when a delayed state becomes due, if there is one.
    pub(super) fn send_report(&mut self, notes: &[VmNote], now: Now, outputs: &mut Vec<Output>) -> Option<BootTime> {
        self.update_vm_reports(notes, now);
        let migration_reports = self.build_migration_reports();
        self.has_changes |= self.migration_reports != migration_reports;
        self.migration_reports = migration_reports;
        if !self.session.is_open() || self.pending_report.is_some() {
            return None;
        }
        // The first report lists orphans, so that no other VM is placed on their resources. Orphans are unknown until the
        // desired set was received, and after a restore an older desired set gives wrong ones.
        if self.acked_report.is_none() && !self.session.start_lease().desired_set_confirmed {
            return None;
        }
        let orphan_placements = self.orphan_placements();
        let delayed = self.delayed_reports(now);
        let again = delayed.values().min().copied();
        self.has_changes |= self.report_at.is_some_and(|due| due <= now.boot);
        // Most events change nothing in the report.
        let is_reported = || {
            self.acked_report
                .as_ref()
                .is_some_and(|reported| self.matches_snapshot(reported, &orphan_placements, &delayed))
        };
        debug_assert!(
            self.has_changes || is_reported(),
            "no change was recorded, but the acknowledged report is outdated"
        );
        if !self.has_changes || is_reported() {
            (self.has_changes, self.report_at) = (false, again);
            return again;
        }
        let reported_before = |vm| self.acked_report.as_ref()?.vms.as_ref()?.get(vm).cloned();
        let vms = self.vm_reports.clone().map(|mut vms| {
            for vm in delayed.keys() {
                match reported_before(vm) {
                    Some(before) => vms.insert(*vm, before),
                    None => vms.remove(vm),
                };
            }
            vms
        });
        let snapshot = HostSnapshot {
            inventory: self.inventory.clone(),
            conditions: self.conditions.clone(),
            images: self.images.clone(),
            vms,
            orphans: self.orphans.clone(),
            orphan_placements,
            migrations: self.migration_reports.clone(),
            failover: self.keeper.report.clone(),
        };
        let is_scan_missing = self.scans.has_finished_any && self.vm_reports.is_none();
        if let Some(report) =
            snapshot.build_report(self.last_report_number + 1, self.acked_report.as_ref(), is_scan_missing)
        {
            self.last_report_number += 1;
            self.pending_report = Some((self.last_report_number, snapshot));
            let mut effects = Vec::new();
            self.session.send_report(report, &mut effects);
            self.apply_effects(effects, outputs);
        } else if self.acked_report.is_some() {
            // The host has only forgotten something, which needs no report.
            (self.acked_report, self.has_changes, self.report_at) = (Some(snapshot), false, again);
        }
        again
    }

    /// VMs that entered a transient state a moment ago, and when that state is reported if it lasts.
    fn delayed_reports(&self, now: Now) -> BTreeMap<VmUid, BootTime> {
        // The first full report leaves nothing out.
        let Some(acked) = self.acked_report.as_ref().filter(|acked| acked.is_complete()) else {
            return BTreeMap::new();
        };
        // The report that drops an orphan must name the volumes of its VM.
        let was_orphan_with_volumes =
            |vm: &VmUid| acked.orphans.iter().flatten().any(|orphan| orphan.vm == *vm && !orphan.volumes.is_empty());
        let due = self.transient_since.iter().map(|(vm, since)| (*vm, since.plus(TRANSIENT_REPORT_DELAY)));
        due.filter(|(vm, due)| now.boot < *due && !was_orphan_with_volumes(vm)).collect()
    }

    /// Whether a new report would say the same as `snapshot`.
    fn matches_snapshot(
        &self,
        snapshot: &HostSnapshot,
        placements: &[PlacedVm],
        delayed: &BTreeMap<VmUid, BootTime>,
    ) -> bool {
        let HostSnapshot { inventory, conditions, images, vms, orphans, orphan_placements, migrations, failover } =
            snapshot;
        let is_reported = |(vm, _): &(&VmUid, &Arc<VmReport>)| !delayed.contains_key(vm);
        self.vm_reports.is_some() == vms.is_some()
            && self.vm_reports.iter().flatten().filter(is_reported).eq(vms.iter().flatten().filter(is_reported))
            && self.orphans == *orphans
            && self.conditions == *conditions
            && self.inventory == *inventory
            && self.images == *images
            && self.migration_reports == *migrations
            && self.keeper.report == *failover
            && *orphan_placements == placements
    }

    /// The remembered placements of the reported orphans.
    fn orphan_placements(&self) -> Vec<PlacedVm> {
        let listed = self.orphans.iter().flatten();
        let remembered = listed.filter_map(|orphan| self.ledger.orphaned().get(&orphan.vm));
        // Without a placement, nobody can adopt a domain whose guest is still on the source.
        remembered.filter(|desired_vm| !self.has_not_arrived(desired_vm)).map(DesiredVm::to_placed_vm).collect()
    }

    /// Recomputes the reported state of VMs and orphans. If the domains cannot be scanned, the previous state is kept.
    fn update_vm_reports(&mut self, notes: &[VmNote], now: Now) {
        let scan = self.scans.latest.as_ref();
        if scan.is_none() && self.vm_reports.is_none() {
            return;
        }
        let mut vms = self.vm_reports.take().unwrap_or_default();
        for vm in self.vms_to_plan.keys() {
            let Some(entry) = self.ledger.entries().get(vm) else { continue };
            if self.has_no_state(entry, vms.get(vm)) {
                self.transient_since.remove(vm);
                self.has_changes |= vms.remove(vm).is_some();
                continue;
            }
            let before = vms.get(vm).map(|report| &**report);
            let report = self.build_vm_report(*vm, entry, before, notes, now);
            if before != Some(&report) {
                if is_transient(&report) {
                    self.transient_since.entry(*vm).or_insert(now.boot);
                } else {
                    self.transient_since.remove(vm);
                }
                vms.insert(*vm, Arc::new(report));
                self.has_changes = true;
            }
        }
        if cfg!(debug_assertions) {
            let entries = || self.ledger.entries().iter().filter(|(vm, entry)| !self.has_no_state(entry, vms.get(*vm)));
            for (vm, entry) in entries() {
                let reported = vms.get(vm).map(|report| &**report);
                assert_eq!(
                    reported,
                    Some(&self.build_vm_report(*vm, entry, reported, notes, now)),
                    "{vm} is settled, but its report changed"
                );
            }
            assert_eq!(vms.len(), entries().count(), "a VM without an entry is still reported");
        }
        let unreported = self.former_orphans_with_unreported_volumes(&vms);
        if let Some(scan) = scan.filter(|_| self.desired_set_received) {
            let unlisted = self.unlisted_domains.take().unwrap_or_else(|| plan::find_orphans(&self.desired(), scan));
            debug_assert_eq!(
                unlisted,
                plan::find_orphans(&self.desired(), scan),
                "the orphans changed, but were not searched again"
            );
            let mut orphans: Vec<_> = unlisted.iter().filter_map(|vm| scan.domains.get(vm)).map(to_orphan).collect();
            self.unlisted_domains = Some(unlisted);
            // A start that was in progress when its VM left the desired set may still succeed. Until a later scan shows the
            // result, the VM counts as present, so that it is started nowhere else.
            let may_come = |vm: &VmUid| {
                let scanned_too_early = |progress: &VmProgress| scan.number <= progress.last_stale_scan;
                self.in_flight_steps.contains_key(vm) || self.progress.get(vm).is_some_and(scanned_too_early)
            };
            let returning = self.ledger.orphaned().values().filter(|desired_vm| may_come(&desired_vm.placed.vm));
            orphans.extend(
                returning.filter(|desired_vm| !scan.domains.contains_key(&desired_vm.placed.vm)).map(build_orphan),
            );
            for orphan in &mut orphans {
                add_unscanned_volumes(orphan, &self.progress);
            }
            orphans.extend(unreported);
            orphans.sort_by_key(|orphan| orphan.vm);
            // A scan that began before an entry was removed may not show its domain; a later one does.
            let kept: BTreeSet<_> = orphans.iter().map(|orphan| orphan.vm).collect();
            if self.orphans.as_ref() != Some(&orphans) {
                self.orphans = Some(orphans);
                self.has_changes = true;
            }
            let gone = self.ledger.retain_orphaned(|vm| kept.contains(&vm));
            if !gone.is_empty() {
                self.tap_changes.add(gone);
                self.invalidate_shared_cpus();
            }
        } else if let Some(observed) = self.orphans.as_mut().filter(|_| self.desired_set_received) {
            // Without a current scan, the known orphans are kept, and VMs that have left the desired set since then may be
            // running.
            observed.retain(|orphan| !self.ledger.entries().contains_key(&orphan.vm) || unreported.contains(orphan));
            let last_scan = self.scans.last_successful.as_ref();
            // An entry lacks the volumes that its guest has not released yet, and does not tell the file of its boot disk.
            let orphaned = self.ledger.orphaned().iter().map(|(vm, desired_vm)| {
                let domain = last_scan.and_then(|scan| scan.domains.get(vm));
                domain.map_or_else(|| build_orphan(desired_vm), |domain| Orphan { running: true, ..to_orphan(domain) })
            });
            // One whose removal was ordered and then forgotten by a restore is not among the orphaned entries.
            let last_seen = last_scan.iter().flat_map(|scan| scan.domains.values());
            let unremoved = last_seen.filter(|domain| !self.ledger.entries().contains_key(&domain.metadata.vm));
            for mut orphan in orphaned.chain(unremoved.map(to_orphan)) {
                if let Err(at) = observed.binary_search_by_key(&orphan.vm, |known| known.vm) {
                    add_unscanned_volumes(&mut orphan, &self.progress);
                    observed.insert(at, orphan);
                }
            }
        }
        self.vm_reports = Some(vms);
    }

    /// Orphans that were adopted or removed, and may have volumes that the reports of their VMs do not name yet. They stay
    /// listed, because nothing else keeps a volume that such a guest has not released from other VMs.
    fn former_orphans_with_unreported_volumes(&self, vms: &BTreeMap<VmUid, Arc<VmReport>>) -> Vec<Orphan> {
        let is_reported = |orphan: &Orphan, volume: VolumeUid| match vms.get(&orphan.vm).map(AsRef::as_ref) {
            Some(VmReport::Seen(observed)) => {
                observed.plugged.contains(&DeviceKey::Disk(volume)) || self.has_current_devices(orphan.vm)
            }
            Some(VmReport::Gone(_)) => true,
            None => false,
        };
        let former = self.orphans.iter().flatten().filter(|orphan| self.ledger.entries().contains_key(&orphan.vm));
        former.filter(|orphan| !orphan.volumes.iter().all(|volume| is_reported(orphan, *volume))).cloned().collect()
    }

    /// Whether the latest scan shows all devices that the domain of a VM has.
    fn has_current_devices(&self, vm: VmUid) -> bool {
        let Some(scan) = &self.scans.latest else { return false };
        let nothing = VmProgress::default();
        let progress = self.progress.get(&vm).unwrap_or(&nothing);
        scan.number > progress.last_stale_scan && !report::devices_may_change(scan.domains.get(&vm), progress)
    }

    /// Whether a VM is left out of reports: its guest has not arrived yet, or no scan has shown whether it runs, as an
    /// adopted orphan may (invariant: Unknown is not absent).
    fn has_no_state(&self, entry: &LedgerEntry, before: Option<&Arc<VmReport>>) -> bool {
        let is_unseen = matches!(entry, LedgerEntry::Present(_))
            && self.scans.latest.is_none()
            && !matches!(before.map(AsRef::as_ref), Some(VmReport::Seen(_)));
        is_unseen || self.is_awaited(entry)
    }

    fn build_vm_report(
        &self,
        vm: VmUid,
        entry: &LedgerEntry,
        before: Option<&VmReport>,
        notes: &[VmNote],
        now: Now,
    ) -> VmReport {
        let scan = self.scans.latest.as_ref();
        let nothing = VmProgress::default();
        let progress = self.progress.get(&vm).unwrap_or(&nothing);
        let fresh = scan.is_some_and(|scan| scan.number > progress.last_stale_scan);
        let blocker = notes.iter().find(|note| note.vm == vm);
        let blocker = blocker.map(|note| (note.reason.to_owned(), note.message.clone()));
        let domain = scan.and_then(|scan| scan.domains.get(&vm)).filter(|_| fresh);
        let leaving_domain = domain
            .filter(|domain| domain.state == DomainState::Paused && self.is_pause_part_of_migration(entry))
            .map(|domain| ObservedDomain { state: DomainState::Running, ..domain.clone() });
        let undecided = self.undecided_migration_note(entry);
        // Without a scan, the last report is repeated. That a sent guest runs would let a restored cluster start it again.
        let corrected = match before {
            Some(VmReport::Seen(observed))
                if undecided.is_some() && !fresh && observed.state == DomainState::Running =>
            {
                Some(VmReport::Seen(Observed { state: DomainState::Paused, since: now.wall, ..observed.clone() }))
            }
            _ => None,
        };
        report::build_vm_report(VmEvidence {
            entry,
            observed_domain: leaving_domain.as_ref().or(domain),
            scan_is_fresh: fresh,
            journal: &self.ledger.journal(vm),
            progress,
            // What else waits for such a guest would advise a resume, which does not continue it.
            blocker: undecided.or(blocker),
            previous_report: corrected.as_ref().or(before),
            addresses: self.guest_addresses.get(&vm).map_or(&[], Vec::as_slice),
            now: now.wall,
        })
    }
}

/// Whether the state of a VM will soon change if all goes well.
fn is_transient(report: &VmReport) -> bool {
    match report {
        VmReport::Seen(observed) => {
            matches!(observed.state, DomainState::Starting | DomainState::Stopping) && observed.trouble.is_none()
        }
        VmReport::Gone(_) => false,
    }
}

/// A VM that left the desired set and may run here, although no scan shows its domain.
fn build_orphan(desired_vm: &DesiredVm) -> Orphan {
    Orphan::new(desired_vm.placed.vm, format!("{}/{}", desired_vm.placed.project, desired_vm.placed.name), true)
}

fn to_orphan(domain: &ObservedDomain) -> Orphan {
    let name = format!("{}/{}", domain.metadata.project, domain.metadata.name);
    let running = domain.state.is_active();
    let volumes = domain.devices.iter().filter(|_| running).filter_map(|device| device.key().volume()).collect();
    Orphan { vm: domain.metadata.vm, name, running, volumes, boot_file: domain.metadata.boot_file }
}

/// Adds the volumes that steps have given to the guest since the last scan.
fn add_unscanned_volumes(orphan: &mut Orphan, progress: &BTreeMap<VmUid, VmProgress>) {
    let Some(progress) = progress.get(&orphan.vm).filter(|_| orphan.running) else { return };
    for volume in progress.hotplug.possible_volumes() {
        if !orphan.volumes.contains(&volume) {
            orphan.volumes.push(volume);
        }
    }
}
