//! The entries that this host accepted, and what it remembers about executing them.
//!
//! The ledger rejects outdated instructions (invariants: One host per VM, No stale sessions). It rejects a whole session
//! if the controller has another cluster ID, a lower incarnation or a lower term. A lower term is accepted only if a
//! majority confirms that there is no higher one. An entry with an older stamp than the accepted one is rejected alone,
//! so that one outdated entry does not block the others.
//!
//! A missing entry is never an instruction (invariant: Absence is not a command): a VM that a complete set no longer
//! mentions only leaves the ledger, and its domain continues as an orphan.
//!
//! Every change is a [`LedgerRecord`]; replaying the records gives the same ledger. User data is in none of them.

use std::collections::{BTreeMap, BTreeSet};

use berth_model::mobility::MigrationOrder;
use berth_model::session::{Absent, DesiredEntry, DesiredVm, Welcome};
use berth_model::vm::Firmware;
use berth_model::{BootId, ClusterId, HostUid, Incarnation, Stamp, Term, Uid, VmUid};

use crate::clock::Now;
use crate::device::{Device, devices_of};
use crate::journal::VmJournal;
use crate::migration::{MigrationJournal, Stage};

/// An accepted entry of the desired set.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LedgerEntry {
    /// The VM must exist on this host.
    Present(Box<DesiredVm>),
    /// The VM must not exist on this host.
    Absent(Absent),
}

impl LedgerEntry {
    pub fn vm(&self) -> VmUid {
        match self {
            Self::Present(desired_vm) => desired_vm.placed.vm,
            Self::Absent(absent) => absent.vm,
        }
    }

    /// The stamp that decides which of two entries is newer.
    pub fn stamp(&self) -> Stamp {
        match self {
            Self::Present(desired_vm) => desired_vm.stamp,
            Self::Absent(absent) => absent.stamp,
        }
    }

    pub fn order(&self) -> Option<&MigrationOrder> {
        match self {
            Self::Present(desired_vm) => desired_vm.migration.as_ref(),
            Self::Absent(_) => None,
        }
    }

    /// The devices that the VM should have and that can be attached and detached while it runs.
    pub fn devices(&self) -> Vec<Device> {
        match self {
            Self::Present(desired_vm) => devices_of(&desired_vm.placed),
            Self::Absent(_) => Vec::new(),
        }
    }

    /// Whether a run that satisfies this many restart requests should end by a shutdown of its guest.
    pub fn should_shut_down(&self, satisfied_restarts: u64) -> bool {
        match self {
            Self::Present(desired_vm) => desired_vm.should_shut_down(satisfied_restarts),
            Self::Absent(_) => false,
        }
    }

    fn has_firmware_state(&self) -> bool {
        let Self::Present(desired_vm) = self else { return false };
        desired_vm.placed.guest.firmware != Firmware::Bios || desired_vm.placed.guest.tpm
    }

    /// Whether `offered` may replace this entry. A newer placement may, and so may a change of the same placement, but a
    /// placement that ended cannot return.
    fn is_superseded_by(&self, offered: &Self) -> bool {
        match (self, offered) {
            (Self::Absent(_), Self::Present(_)) => offered.stamp() > self.stamp(),
            (Self::Present(_) | Self::Absent(_), _) => offered.stamp() >= self.stamp(),
        }
    }
}

/// A change of the ledger, as it is stored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LedgerRecord {
    /// UID of this host. Always the first record.
    Host(HostUid),
    /// The boot to which all stored times of the boot clock belong.
    Boot(BootId),
    /// The cluster and the highest incarnation and term that the host accepted from it.
    Cluster {
        cluster: ClusterId,
        incarnation: Incarnation,
        /// The highest term within that incarnation.
        term: Term,
    },
    Entry(LedgerEntry),
    /// The desired set no longer contains this VM. Its journal is dropped too.
    EntryRemoved(VmUid),
    Journal(VmUid, VmJournal),
    /// A VM left the desired set without an `Absent` entry; its domain may still use these resources.
    Orphaned(Box<DesiredVm>),
    /// No domain of this orphaned VM is left on the host.
    Unorphaned(VmUid),
    /// A migration has begun or entered another stage. The record stays when the entry of its VM is removed.
    Migration(Box<MigrationJournal>),
    MigrationForgotten(Uid),
}

/// Why the host rejects a session.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SessionRefusal {
    #[error(
        "BE-5007: this host belongs to cluster {ours}, but the controller belongs to cluster {theirs}; \
         to move the host to another cluster, remove its VMs and start it with an empty data_dir"
    )]
    OtherCluster { ours: ClusterId, theirs: ClusterId },
    /// The controller has a lower incarnation or term than the host has accepted before.
    #[error(
        "BE-5007: the controller has incarnation {offered_incarnation} term {offered_term}, but this host has already \
         accepted incarnation {current_incarnation} term {current_term}; the controller is outdated, or its data was replaced \
         by an older copy without a restore, which would have raised the incarnation"
    )]
    Stale { current_incarnation: Incarnation, current_term: Term, offered_incarnation: Incarnation, offered_term: Term },
}

/// Why the host rejects one entry.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EntryRefusal {
    /// The host has an entry with a newer stamp.
    #[error("VM {vm}: rejected placement {offered}: this host already has the newer placement {current}")]
    Stale { vm: VmUid, current: Stamp, offered: Stamp },
    #[error("VM {vm}: rejected a placement for another host, {host}")]
    OtherHost {
        vm: VmUid,
        /// The host for which the entry is meant.
        host: HostUid,
    },
}

/// The effect of a desired set or of changes to it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EntryChanges {
    /// VMs with new or changed entries.
    pub changed: Vec<VmUid>,
    /// VMs without an entry from now on. Their domains, if any, keep running.
    pub unlisted: Vec<VmUid>,
    pub refused: Vec<EntryRefusal>,
}

#[derive(Clone, Debug)]
pub struct Ledger {
    host: HostUid,
    boot: Option<BootId>,
    cluster: Option<(ClusterId, Incarnation, Term)>,
    entries: BTreeMap<VmUid, LedgerEntry>,
    /// Follows from the entries; the daemon asks for them after every event.
    with_firmware_state: BTreeSet<VmUid>,
    journals: BTreeMap<VmUid, VmJournal>,
    /// VMs that left the desired set without an `Absent` entry, as long as a domain of theirs may be here.
    orphaned: BTreeMap<VmUid, DesiredVm>,
    migrations: BTreeMap<Uid, MigrationJournal>,
    unsaved: Vec<LedgerRecord>,
}

impl Ledger {
    /// The empty ledger of a new host. Its first record is unsaved.
    pub fn new(host: HostUid) -> Self {
        let mut ledger = Self::blank(host);
        ledger.unsaved.push(LedgerRecord::Host(host));
        ledger
    }

    /// Rebuilds a ledger from its records; `None` if the first one does not name a host.
    pub fn replay(records: impl IntoIterator<Item = LedgerRecord>) -> Option<Self> {
        let mut ledger: Option<Self> = None;
        for record in records {
            match (&mut ledger, record) {
                (None, LedgerRecord::Host(host)) => ledger = Some(Self::blank(host)),
                (None, _) => return None,
                (Some(ledger), record) => ledger.apply(record),
            }
        }
        ledger
    }

    fn blank(host: HostUid) -> Self {
        Self {
            host,
            boot: None,
            cluster: None,
            entries: BTreeMap::new(),
            with_firmware_state: BTreeSet::new(),
            journals: BTreeMap::new(),
            orphaned: BTreeMap::new(),
            migrations: BTreeMap::new(),
            unsaved: Vec::new(),
        }
    }

    /// The smallest list of records that contains the whole ledger, to replace the stored ones.
    pub fn snapshot(&self) -> Vec<LedgerRecord> {
        let Self { host, boot, cluster, entries, journals, orphaned, migrations, with_firmware_state: _, unsaved: _ } =
            self;
        let mut records = vec![LedgerRecord::Host(*host)];
        records.extend(boot.clone().map(LedgerRecord::Boot));
        records.extend(cluster.map(|(cluster, incarnation, term)| LedgerRecord::Cluster {
            cluster,
            incarnation,
            term,
        }));
        records.extend(entries.values().cloned().map(LedgerRecord::Entry));
        records.extend(journals.iter().map(|(vm, journal)| LedgerRecord::Journal(*vm, journal.clone())));
        records.extend(orphaned.values().cloned().map(|desired_vm| LedgerRecord::Orphaned(Box::new(desired_vm))));
        records.extend(migrations.values().cloned().map(Box::new).map(LedgerRecord::Migration));
        records
    }

    /// Applies a record that is already stored.
    pub fn apply(&mut self, record: LedgerRecord) {
        match record {
            LedgerRecord::Host(host) => self.host = host,
            LedgerRecord::Boot(boot) => self.boot = Some(boot),
            LedgerRecord::Cluster { cluster, incarnation, term } => self.cluster = Some((cluster, incarnation, term)),
            LedgerRecord::Entry(entry) => {
                self.orphaned.remove(&entry.vm());
                if entry.has_firmware_state() {
                    self.with_firmware_state.insert(entry.vm());
                } else {
                    self.with_firmware_state.remove(&entry.vm());
                }
                self.entries.insert(entry.vm(), entry);
            }
            LedgerRecord::EntryRemoved(vm) => {
                self.entries.remove(&vm);
                self.with_firmware_state.remove(&vm);
                self.journals.remove(&vm);
            }
            LedgerRecord::Journal(vm, journal) => {
                self.journals.insert(vm, journal);
            }
            LedgerRecord::Orphaned(desired_vm) => {
                self.orphaned.insert(desired_vm.placed.vm, *desired_vm);
            }
            LedgerRecord::Unorphaned(vm) => {
                self.orphaned.remove(&vm);
            }
            LedgerRecord::Migration(journal) => {
                self.migrations.insert(journal.migration, *journal);
            }
            LedgerRecord::MigrationForgotten(migration) => {
                self.migrations.remove(&migration);
            }
        }
    }

    fn append_record(&mut self, record: LedgerRecord) {
        self.unsaved.push(record.clone());
        self.apply(record);
    }

    /// Whether there are records that [`Self::take_unsaved`] has not returned yet.
    pub fn has_unsaved(&self) -> bool {
        !self.unsaved.is_empty()
    }

    /// Returns the new records. They must be on disk before the host acts on them.
    pub fn take_unsaved(&mut self) -> Vec<LedgerRecord> {
        std::mem::take(&mut self.unsaved)
    }

    pub fn host(&self) -> HostUid {
        self.host
    }

    /// The host's cluster, with the highest incarnation and term that it accepted.
    pub fn cluster(&self) -> Option<(ClusterId, Incarnation, Term)> {
        self.cluster
    }

    pub fn entries(&self) -> &BTreeMap<VmUid, LedgerEntry> {
        &self.entries
    }

    /// The entries of the VMs that must exist here and have UEFI or a TPM.
    pub fn entries_with_firmware_state(&self) -> impl Iterator<Item = (&VmUid, &LedgerEntry)> {
        self.with_firmware_state.iter().filter_map(|vm| self.entries.get_key_value(vm))
    }

    /// Last known entries of VMs that left the desired set without an `Absent` entry.
    pub fn orphaned(&self) -> &BTreeMap<VmUid, DesiredVm> {
        &self.orphaned
    }

    /// Drops the orphaned VMs without a domain on this host, and returns them.
    pub fn retain_orphaned(&mut self, is_local: impl Fn(VmUid) -> bool) -> Vec<VmUid> {
        let gone: Vec<_> = self.orphaned.keys().copied().filter(|vm| !is_local(*vm)).collect();
        for vm in &gone {
            self.append_record(LedgerRecord::Unorphaned(*vm));
        }
        gone
    }

    pub fn journals(&self) -> &BTreeMap<VmUid, VmJournal> {
        &self.journals
    }

    /// The journal of one VM; empty if nothing is remembered.
    pub fn journal(&self, vm: VmUid) -> VmJournal {
        self.journals.get(&vm).cloned().unwrap_or_default()
    }

    /// Stores the journal of a VM that has an entry. Does nothing for other VMs.
    pub fn set_journal(&mut self, vm: VmUid, journal: VmJournal) {
        if self.entries.contains_key(&vm) && self.journal(vm) != journal {
            self.append_record(LedgerRecord::Journal(vm, journal));
        }
    }

    /// The migrations that this host takes part in, or has given a promise for.
    pub fn migrations(&self) -> &BTreeMap<Uid, MigrationJournal> {
        &self.migrations
    }

    pub(crate) fn migrations_of(&self, vm: VmUid) -> impl Iterator<Item = &MigrationJournal> {
        self.migrations.values().filter(move |journal| journal.vm == vm)
    }

    pub(crate) fn set_migration(&mut self, journal: MigrationJournal) {
        self.append_record(LedgerRecord::Migration(Box::new(journal)));
    }

    pub(crate) fn forget_migration(&mut self, migration: Uid) {
        self.append_record(LedgerRecord::MigrationForgotten(migration));
    }

    /// Call this at start, with the migration that last brought each VM here according to the markers beside the disks.
    /// The ledger may be an older copy, by which the host would promise never to run a guest that it has run.
    pub fn recall_arrivals(&mut self, last_arrival: impl Fn(VmUid) -> Option<Uid>) {
        for journal in self.migrations.clone().into_values() {
            let is_waiting = matches!(journal.stage, Stage::Preparing | Stage::Ready);
            if is_waiting && last_arrival(journal.vm) == Some(journal.migration) {
                self.set_migration(MigrationJournal { stage: Stage::Finishing, ..journal });
            }
        }
    }

    /// Call this at start: after a reboot of the machine, times of the previous boot clock are dropped.
    pub fn update_boot_id(&mut self, boot: &BootId, now: Now) {
        if self.boot.as_ref() == Some(boot) {
            return;
        }
        for (vm, journal) in self.journals.clone() {
            self.set_journal(vm, journal.after_reboot(now));
        }
        self.append_record(LedgerRecord::Boot(boot.clone()));
    }

    /// Accepts or rejects the session of a controller (invariant: No stale sessions).
    pub fn accept_session(&mut self, welcome: &Welcome) -> Result<(), SessionRefusal> {
        let offered = (welcome.cluster, welcome.incarnation, welcome.term);
        if let Some((ours, incarnation, term)) = self.cluster {
            if ours != welcome.cluster {
                return Err(SessionRefusal::OtherCluster { ours, theirs: welcome.cluster });
            }
            // Controllers whose data was replaced by an older copy have a lower term. If the host rejected them, no
            // controller could ever use it again. Entries that it accepted since then are protected by their stamps.
            let put_back = welcome.incarnation == incarnation && welcome.overrides == Some(term);
            if (welcome.incarnation, welcome.term) < (incarnation, term) && !put_back {
                return Err(SessionRefusal::Stale {
                    current_incarnation: incarnation,
                    current_term: term,
                    offered_incarnation: welcome.incarnation,
                    offered_term: welcome.term,
                });
            }
        }
        if self.cluster != Some(offered) {
            let (cluster, incarnation, term) = offered;
            self.append_record(LedgerRecord::Cluster { cluster, incarnation, term });
        }
        Ok(())
    }

    /// Processes a complete desired set: checks each entry, and drops the entries of all VMs that the set does not mention.
    pub fn accept_desired_set(&mut self, entries: &[DesiredEntry]) -> EntryChanges {
        let mut accepted = EntryChanges::default();
        for entry in entries {
            self.accept_entry(entry, &mut accepted);
        }
        let mentioned: std::collections::BTreeSet<_> = entries.iter().map(DesiredEntry::vm).collect();
        let unmentioned: Vec<_> = self.entries.keys().copied().filter(|vm| !mentioned.contains(vm)).collect();
        self.remove_entries(&unmentioned, &mut accepted);
        accepted
    }

    /// Processes changes of the desired set.
    pub fn accept_desired_delta(&mut self, entries: &[DesiredEntry], forgotten: &[VmUid]) -> EntryChanges {
        let mut accepted = EntryChanges::default();
        for entry in entries {
            self.accept_entry(entry, &mut accepted);
        }
        self.remove_entries(forgotten, &mut accepted);
        accepted
    }

    fn accept_entry(&mut self, offered: &DesiredEntry, accepted: &mut EntryChanges) {
        let entry = match offered {
            DesiredEntry::Present(present) if present.host != self.host => {
                accepted.refused.push(EntryRefusal::OtherHost { vm: offered.vm(), host: present.host });
                return;
            }
            DesiredEntry::Present(present) => LedgerEntry::Present(Box::new(present.desired.clone())),
            DesiredEntry::Absent(absent) => LedgerEntry::Absent(*absent),
        };
        let vm = entry.vm();
        let current = self.entries.get(&vm);
        if current == Some(&entry) {
            return;
        }
        if let Some(current) = current
            && !current.is_superseded_by(&entry)
        {
            let (current, offered) = (current.stamp(), entry.stamp());
            accepted.refused.push(EntryRefusal::Stale { vm, current, offered });
            return;
        }
        self.append_record(LedgerRecord::Entry(entry));
        self.set_journal(vm, self.journal(vm).reset_failures());
        accepted.changed.push(vm);
    }

    fn remove_entries(&mut self, vms: &[VmUid], accepted: &mut EntryChanges) {
        for vm in vms {
            let Some(entry) = self.entries.get(vm).cloned() else { continue };
            self.append_record(LedgerRecord::EntryRemoved(*vm));
            accepted.unlisted.push(*vm);
            if let LedgerEntry::Present(desired_vm) = entry {
                self.append_record(LedgerRecord::Orphaned(desired_vm));
            }
        }
    }
}

#[cfg(test)]
mod tests;
