//! Decides which disks a restored cluster adopts (invariant: A restored cluster adopts newer disks).
//!
//! A volume that was moved or restored after the cluster's backup has a disk that the state does not know. Hosts list what
//! they have. A disk is adopted only if it is certain to be newer than the one in the state, whichever hosts have answered.

use std::collections::{BTreeMap, BTreeSet};

use berth_model::host::{Host, Liveness};
use berth_model::storage::{DiskFile, DiskListing, DiskSearch, FoundDisk, Pool};
use berth_model::volume::Volume;
use berth_model::{HostUid, Revision, Uid, VmUid, VolumeUid};
use berth_state::storage::{PresentDisk, StorageCommand};
use berth_state::{Body, Cluster, Precondition};

use super::text::limit_text;

/// Hosts that list a shared directory in one round. It may have a disk for every VM of the cluster.
const MAX_READERS: usize = 3;

/// What each host is asked. Each `round` has other readers of shared directories, in case some cannot answer.
pub(crate) fn disk_searches(view: &Cluster, round: usize) -> Vec<(&Host, DiskSearch)> {
    let mut hosts: Vec<&Host> = view.hosts.values().map(AsRef::as_ref).filter(|host| view.runs_tasks(host)).collect();
    let first = (round * MAX_READERS).checked_rem(hosts.len()).unwrap_or(0);
    hosts.rotate_left(first);
    let (mut searches, mut readers) = (Vec::new(), BTreeMap::new());
    for host in hosts {
        let is_usable = |pool: &&Pool| !pool.spec.kind.is_for_backups() && view.pool_space(pool, host).is_ok();
        let mut search = DiskSearch { pools: Vec::new(), skipped: BTreeSet::new() };
        for pool in view.pools().filter(is_usable) {
            let count: &mut usize = readers.entry(pool.meta.uid).or_default();
            *count += 1;
            if *count > MAX_READERS && pool.spec.kind.shares_sidecars() {
                search.skipped.insert(pool.meta.name.clone());
            }
            search.pools.push(pool.to_ref());
        }
        searches.push((host, search));
    }
    searches
}

/// One command for each VM or free volume with newer disks. `view` is from before the hosts were asked.
pub(crate) fn disk_adoptions(view: &Cluster, listings: &BTreeMap<HostUid, DiskListing>) -> Vec<StorageCommand> {
    let findings = Findings::new(view, listings);
    let mut by_holder: BTreeMap<Uid, Vec<PresentDisk>> = BTreeMap::new();
    let mut waiting = BTreeSet::new();
    for (uid, candidates) in &findings.by_volume {
        let Some(volume) = view.volume(*uid) else { continue };
        let Some(candidate) = findings.newest(&volume, candidates) else { continue };
        if volume.holder.is_none() && findings.boot_files.contains(&candidate.disk.id) {
            continue;
        }
        let holder = volume.holder.map_or(uid.0, |vm| vm.0);
        if findings.may_be_in_use(&volume, candidate) {
            waiting.insert(holder);
        }
        by_holder.entry(holder).or_default().push(candidate.to_present_disk(&volume));
    }
    // All disks of a VM together, because they decide on which host it belongs.
    by_holder.retain(|holder, _| !waiting.contains(holder));
    by_holder.into_values().map(|disks| StorageCommand::AdoptDisks { disks }).collect()
}

/// Commands that adopt the domains of VMs which have followed their disks to another host, or have migrated there with
/// shared ones.
pub(crate) fn moved_orphans(view: &Cluster) -> Vec<Body> {
    let is_awaited = |host: HostUid, vm: VmUid| {
        let may_still_run =
            |old: &Host| old.liveness == Liveness::Alive && view.has_unconfirmed_eviction(old.uid(), vm);
        view.volumes.get(&VolumeUid(vm.0)).is_some_and(|boot_disk| boot_disk.storage.next_host == Some(host))
            && !view.hosts.values().any(|old| may_still_run(old))
    };
    // If the assigned host remembers a run, the orphan may be the outdated copy of a migration. An operator decides then.
    let has_migrated = |host: HostUid, vm: VmUid| {
        view.has_migrated_since_backup(vm, host) && view.vms.get(&vm).is_some_and(|vm| !view.is_known_to_its_host(vm))
    };
    let orphans = view.orphan_placements.keys().filter(|(host, vm)| is_awaited(*host, *vm) || has_migrated(*host, *vm));
    orphans.map(|&(host, vm)| Body::AdoptOrphan { host, vm, expect: Precondition::default() }).collect()
}

/// A disk that the state does not know.
#[derive(Clone, Copy)]
struct Candidate<'a> {
    /// None in a shared pool.
    host: Option<HostUid>,
    disk: &'a FoundDisk,
}

impl Candidate<'_> {
    fn to_present_disk(self, volume: &Volume) -> PresentDisk {
        let FoundDisk { volume: uid, pool, id, device, is_standalone, mut provenance, owner: _, tree, needed_backup } =
            self.disk.clone();
        if let Some(provenance) = &mut provenance {
            limit_text(&mut provenance.reason);
        }
        let expect = Precondition { revision: Some(volume.meta.revision) };
        PresentDisk {
            volume: uid,
            expect,
            pool,
            host: self.host,
            id,
            device,
            is_standalone,
            provenance,
            tree,
            needed_backup: needed_backup.map(|backup| backup.file),
        }
    }
}

/// The answers of all hosts, with indices.
struct Findings<'a> {
    view: &'a Cluster,
    listings: &'a BTreeMap<HostUid, DiskListing>,
    by_volume: BTreeMap<VolumeUid, Vec<Candidate<'a>>>,
    /// Of every listed disk that has one.
    revisions: BTreeMap<Uid, Revision>,
    /// The candidates of boot disks. A free volume with the same one has become that boot disk since the backup.
    boot_files: BTreeSet<Uid>,
}

impl<'a> Findings<'a> {
    fn new(view: &'a Cluster, listings: &'a BTreeMap<HostUid, DiskListing>) -> Self {
        let all = || listings.iter().flat_map(|(host, listing)| listing.disks.iter().map(move |disk| (*host, disk)));
        let revisions = all().filter_map(|(_, disk)| Some((disk.id, revision_of(disk)?))).collect();
        let mut last_writes: BTreeMap<&String, Option<Revision>> = BTreeMap::new();
        for (device, disk) in all().filter_map(|(_, disk)| Some((disk.device.as_ref()?, disk))) {
            let last = last_writes.entry(device).or_default();
            *last = revision_of(disk).max(*last);
        }
        // Any host may have overwritten a LUN. One that is lost has been listed before, or was confirmed dead.
        let is_accounted_for = |host: &Host| match listings.get(&host.uid()) {
            Some(_) => true,
            None => host.liveness == Liveness::Lost && host.awaiting_report_since.is_none(),
        };
        let are_all_accounted_for = view.hosts.values().all(|host| is_accounted_for(host));
        // With the targets of jobs that have failed, which may be complete.
        let of_jobs = view.storage.jobs.values().flat_map(|job| job.files()).map(|file| file.id);
        let known: BTreeSet<Uid> = view.all_files().map(|file| file.id).chain(of_jobs).collect();
        let incarnation = view.info.map_or_default(|info| info.incarnation);
        let mut by_volume: BTreeMap<VolumeUid, Vec<Candidate<'_>>> = BTreeMap::new();
        for (host, disk) in all() {
            let is_unknown = disk.provenance.is_none() || !known.contains(&disk.id);
            let is_from_before_restore = disk.owner.is_none_or(|owner| owner.incarnation < incarnation);
            let is_intact = disk.device.as_ref().is_none_or(|device| {
                are_all_accounted_for && disk.provenance.is_some() && last_writes[device] == revision_of(disk)
            });
            if is_unknown && is_from_before_restore && is_intact {
                let host = (!view.is_shared_pool(&disk.pool)).then_some(host);
                by_volume.entry(disk.volume).or_default().push(Candidate { host, disk });
            }
        }
        let of_vms = by_volume.iter().filter(|(volume, _)| view.vms.contains_key(&VmUid(volume.0)));
        let boot_files = of_vms.flat_map(|(_, candidates)| candidates).map(|candidate| candidate.disk.id).collect();
        Self { view, listings, by_volume, revisions, boot_files }
    }

    /// The disk that replaces the one in the state. Markers have no order, so two different ones decide nothing.
    fn newest(&self, volume: &Volume, candidates: &[Candidate<'a>]) -> Option<Candidate<'a>> {
        let newer = || candidates.iter().filter(|candidate| self.is_newer(volume, candidate.disk));
        let newest = newer().max_by_key(|candidate| revision_of(candidate.disk))?;
        let is_same = |other: &Candidate<'_>| (other.disk.id, other.host) == (newest.disk.id, newest.host);
        (newest.disk.owner.is_some() || newer().all(is_same)).then_some(*newest)
    }

    fn is_newer(&self, volume: &Volume, disk: &FoundDisk) -> bool {
        let own = self.view.volume_file(volume);
        if disk.provenance.is_none() {
            // It got its pool after the backup and before its first use, like every disk of an orphan.
            let storage = &volume.storage;
            return storage.file.is_none() && disk.pool != *storage.pool_name();
        }
        let Some(own) = own.filter(|own| !own.is_created_on_use) else {
            // A disk that replaces one on a dead host is not the first of its volume.
            let first_file = volume.meta.annotations.get(Volume::FIRST_FILE_ANNOTATION);
            return volume.storage.file.is_none_or(|file| first_file == Some(&file.to_string()))
                || disk.owner.is_none_or(|owner| owner.revision > volume.meta.revision);
        };
        if let Some(own_revision) = self.revisions.get(&own.id) {
            return revision_of(disk) > Some(*own_revision);
        }
        match self.exists(&own) {
            Some(false) => true,
            // Release 0.2 wrote it.
            Some(true) => disk.owner.is_some(),
            None => revision_of(disk) > Some(volume.meta.revision),
        }
    }

    /// For a disk that a job wrote. None if no host has listed its pool, and for a LUN, whose record may be on any host.
    fn exists(&self, file: &DiskFile) -> Option<bool> {
        if file.device.is_some() {
            return None;
        }
        let completed = match file.host {
            Some(host) => self.listings.get(&host)?.completed.get(&file.pool),
            None => self.listings.values().find_map(|listing| listing.completed.get(&file.pool)),
        };
        Some(completed?.contains(&file.id))
    }

    /// Whether a guest may be writing to the disk in the state. It would go on, and lose those writes at its next start.
    fn may_be_in_use(&self, volume: &Volume, candidate: Candidate<'_>) -> bool {
        let vm = volume.holder.and_then(|vm| self.view.vms.get(&vm));
        let Some(host) = vm.and_then(|vm| vm.assignment.as_ref()).map(|assignment| assignment.host) else {
            return false;
        };
        let Some(listing) = self.listings.get(&host) else { return true };
        let Some(own) = self.view.volume_file(volume).filter(|own| own.id != candidate.disk.id) else { return false };
        listing.open.contains(&own.device.unwrap_or_else(|| own.id.to_string()))
    }
}

fn revision_of(disk: &FoundDisk) -> Option<Revision> {
    disk.owner.map(|owner| owner.revision)
}

#[cfg(test)]
mod tests;
