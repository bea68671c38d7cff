//! The source's part of a migration.
//!
//! Its connection to libvirt ends with Perform. Libvirt then forgets the migration and leaves the guest paused, as it does
//! when the daemon or libvirtd dies. So there is one way to confirm or cancel, whatever has happened in between.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use berth_host::backend::{BackendError, NOT_RUNNING};
use berth_model::mobility::{MigrationFigures, MigrationSettings};
use berth_model::{Bytes, Millis, Uid, VmUid};
use virt::domain::Domain;
use virt::error::ErrorNumber;
use virt_sys as sys;

use super::cookie::{self, Cookie};
use super::owners::DiskOwners;
use super::wire::{Client, DomainHandle, Parameter};
use super::{
    CALL_TIMEOUT, DiskCopy, MigrationOptions, MigrationSockets, Offer, Request, SocketDirectory, failed, rejected,
};
use crate::block::{LiveDisk, query_device, read_disks, unexpected};
use crate::execute::{LibvirtBackend, TpmStatePolicy};
use crate::inspect::DomainAccessError;
use crate::xml::QEMU_FEATURES;
use crate::xml::cpu::QEMU_ARGUMENTS;
use crate::xml::disk::TABLE_CACHE;
use crate::{ffi, metadata};

/// Libvirt has no event for the end of an aborted migration.
const ABORT_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// The part of the pause that QEMU does not count: a commit, a synced write on each host, and libvirt's Finish.
const SWITCH_DURATION: Millis = Millis(120);
/// QEMU pauses the guest as soon as the rest fits into the time for the last pass. With most guests, a pass more leaves far less.
const SHORT_LAST_PASS: Millis = Millis(5);
/// From this pass on, the last one may take all the time that the limit leaves.
const FIRST_PASS_AT_LIMIT: u32 = 4;
/// With a higher limit, further passes could take so long that the migration would seem to stall.
const MAX_SHORTENED_LIMIT: Millis = Millis::seconds(1);
/// Earlier versions reject the parameter that keeps the copy of a raw disk sparse. Only a migration could probe that.
const FIRST_LIBVIRT_WITH_ZERO_DETECTION: u64 = 10_009_000;

/// A migration that has begun on its source. Dropping it ends it, and the guest runs on.
#[derive(Debug)]
pub struct Outgoing {
    backend: LibvirtBackend,
    vm: VmUid,
    client: Client,
    domain: DomainHandle,
    settings: MigrationSettings,
    sockets: MigrationSockets,
    copied_disks: Vec<String>,
    detects_zeroes: bool,
}

/// The target has the whole guest, which is paused.
#[derive(Clone, Debug)]
pub struct Performed {
    /// For [`super::Incoming::finish`].
    pub cookie: Vec<u8>,
    pub figures: MigrationFigures,
    /// The part of the downtime that has passed; 0 if the guest was paused before.
    pub paused_for: Millis,
}

impl LibvirtBackend {
    /// Begins to migrate a running or paused VM. Its domain cannot be changed until the migration ends.
    pub fn begin_migration(&self, vm: VmUid, options: &MigrationOptions) -> Result<(Outgoing, Offer), BackendError> {
        let (settings, local_disks) = (options.settings, options.local_disks.clone());
        let (copied_disks, version) = self.run_on_disks(vm, "migrating", move |domain| {
            let disks = read_disks(domain)?;
            let is_local = |disk: &LiveDisk| disk.volume.is_some_and(|volume| local_disks.contains(&volume));
            for disk in &disks {
                check_disk(domain, disk, is_local(disk))?;
            }
            if let Some(volume) =
                local_disks.iter().find(|volume| disks.iter().all(|disk| disk.volume != Some(**volume)))
            {
                return Err(unexpected(format!("volume {volume} is not attached yet")));
            }
            let names: Vec<_> = disks.into_iter().filter(is_local).map(|disk| disk.name).collect();
            Ok((names, ffi::daemon_version(domain)?))
        })?;
        let directory = SocketDirectory::of(self, vm)?;
        let sockets = directory.sockets();
        let mut client = Client::connect(&self.options().uri, &format!("migrating VM {vm}"))?;
        let domain = client.look_up(&metadata::domain_name(vm))?;
        let (xml, cookie) =
            client.begin(&domain, &Request::new(&settings, &sockets, &copied_disks, DiskCopy::Incremental))?;
        // Only now is it certain that no other migration uses the sockets.
        directory.create_empty()?;
        self.limit_last_pass(vm, settings.max_downtime, &MigrationFigures::default())?;
        let detects_zeroes = version >= FIRST_LIBVIRT_WITH_ZERO_DETECTION;
        let outgoing =
            Outgoing { backend: self.clone(), vm, client, domain, settings, sockets, copied_disks, detects_zeroes };
        Ok((outgoing, Offer { xml: without_settings_of_host(&xml), cookie }))
    }

    /// Must be repeated with new figures while the VM migrates, or a busy guest may never arrive.
    pub fn limit_last_pass(
        &self,
        vm: VmUid,
        max_downtime: Millis,
        figures: &MigrationFigures,
    ) -> Result<(), BackendError> {
        let time = time_for_last_pass(max_downtime, figures);
        self.run_on_disks(vm, "limiting the downtime of", move |domain| {
            Ok(domain.migrate_set_max_downtime(time.0, 0).map(drop)?)
        })
    }

    /// The progress of the VM's outgoing migration; none if it has none.
    pub fn migration_figures(&self, vm: VmUid) -> Result<Option<MigrationFigures>, BackendError> {
        let statistics = self.run_on_disks(vm, "measuring the migration of", outgoing_job);
        Ok(unless_stopped(statistics)?.flatten().as_ref().map(figures))
    }

    /// Aborts the VM's outgoing migration, if it has one, and waits for its end. Close its streams first, because QEMU
    /// waits for stalled disks and parallel streams, and drop an [`Outgoing`] that is not performed.
    ///
    /// Libvirt continues a guest that ran at the beginning, unless Perform has succeeded. `resume` continues it in any case.
    pub fn cancel_migration(&self, vm: VmUid, migration: Uid, resume: bool) -> Result<(), BackendError> {
        let abort = |domain: &Domain| {
            if outgoing_job(domain)?.is_none() {
                return Ok(false);
            }
            match ffi::block::abort_domain_job(domain) {
                Err(error) if error.code() != ErrorNumber::OperationInvalid => Err(error.into()),
                _ => Ok(true),
            }
        };
        let deadline = Instant::now() + CALL_TIMEOUT;
        while unless_stopped(self.run_on_disks(vm, "cancelling the migration of", abort))? == Some(true) {
            if Instant::now() > deadline {
                let message = format!("it has not ended after {} s", CALL_TIMEOUT.as_secs());
                return Err(failed(&format!("cancelling the migration of VM {vm}"), message));
            }
            thread::sleep(ABORT_CHECK_INTERVAL);
        }
        let owners = self.run_on_disks(vm, "reading the disks of", DiskOwners::required_by);
        if let Some(owners) = unless_stopped(owners)? {
            owners.restore();
        }
        // Also for a guest that libvirt has continued: its pause may have lost an interrupt.
        if resume {
            self.resume(vm)?;
        }
        self.note_cancellation(vm, migration)?;
        self.forget_departure(vm)?;
        SocketDirectory::of(self, vm)?.remove()
    }

    /// Ends and removes the domain of a VM that has left this host. Does nothing if it is gone.
    pub fn confirm_migration(&self, vm: VmUid) -> Result<(), BackendError> {
        if let Some(live) = self.live_domain(vm)? {
            let owners = DiskOwners::present(live.disks);
            // Only a migration ends a domain without giving its shared disks back to their previous owner, which would take
            // them from the target. So one is begun in order to be confirmed.
            let flags = sys::VIR_MIGRATE_LIVE | sys::VIR_MIGRATE_CHANGE_PROTECTION | sys::VIR_MIGRATE_UNSAFE;
            let mut client = Client::connect(&self.options().uri, &format!("ending the migrated VM {vm}"))?;
            let domain = client.look_up(&metadata::domain_name(vm))?;
            client.begin(&domain, &Request { flags, parameters: Vec::new() })?;
            client.confirm(
                &domain,
                &Request { flags: flags | sys::VIR_MIGRATE_UNDEFINE_SOURCE, parameters: Vec::new() },
            )?;
            owners.restore();
        }
        self.undefine(vm, TpmStatePolicy::Delete)?;
        SocketDirectory::of(self, vm)?.remove()
    }
}

impl Outgoing {
    /// Where the caller must listen before [`Self::perform`].
    pub const fn sockets(&self) -> &MigrationSockets {
        &self.sockets
    }

    /// Copies local disks and memory, and blocks until that is done, fails or is cancelled. `cookie` is the target's answer
    /// to the offer.
    pub fn perform(mut self, cookie: &[u8]) -> Result<Performed, BackendError> {
        let vm = self.vm;
        let answer = Cookie::read(cookie).map_err(|error| rejected(&format!("migrating VM {vm}"), &error))?;
        let mut request = Request::new(&self.settings, &self.sockets, &self.copied_disks, answer.disk_copy());
        if self.detects_zeroes && answer.disk_copy() == DiskCopy::Whole {
            let disks = self.copied_disks.iter().map(|disk| Parameter::Text(disk.clone()));
            request.parameters.extend(disks.map(|disk| ("migrate_disks_detect_zeroes", disk)));
        }
        let cookie =
            self.client.perform(&self.domain, &request, &answer.for_libvirt(self.backend.options().cluster, vm))?;
        // The paused guest waits for each call.
        let figures = match cookie::statistics(&cookie).filter(|_| self.copied_disks.is_empty()) {
            Some(statistics) => Some(figures(&statistics)),
            None => self.backend.migration_figures(vm).unwrap_or_else(|error| {
                tracing::warn!(vm.id = %vm, %error, "cannot read the metrics of the migration, which continues");
                None
            }),
        };
        let paused_for = cookie::time_since_pause(&cookie, SystemTime::now()).unwrap_or_default();
        Ok(Performed { cookie, figures: figures.unwrap_or_default(), paused_for })
    }
}

fn check_disk(domain: &Domain, disk: &LiveDisk, is_local: bool) -> Result<(), DomainAccessError> {
    let path = disk.path.display();
    match (is_local, disk.is_read_only) {
        (true, true) => Err(unexpected(format!("libvirt cannot copy the read-only disk {path}: detach its volume"))),
        (false, false) if query_device(domain, disk)?["inserted"]["cache"]["direct"] != true => Err(unexpected(
            format!("the shared disk {path} goes through the page cache: restart the VM with direct I/O"),
        )),
        _ => Ok(()),
    }
}

pub(super) fn unless_stopped<T>(result: Result<T, BackendError>) -> Result<Option<T>, BackendError> {
    match result {
        Err(BackendError::Failed { reason: NOT_RUNNING, .. }) => Ok(None),
        other => other.map(Some),
    }
}

fn time_for_last_pass(max_downtime: Millis, figures: &MigrationFigures) -> Millis {
    // Half of a limit that no switch can keep, so that the migration still ends.
    let longest = Millis(max_downtime.0.saturating_sub(SWITCH_DURATION.0).max(max_downtime.0 / 2).max(1));
    let is_busy = figures.passes >= FIRST_PASS_AT_LIMIT || figures.throttle_percent > 0;
    if is_busy || max_downtime > MAX_SHORTENED_LIMIT { longest } else { longest.min(SHORT_LAST_PASS) }
}

/// The statistics of the domain's job, if that is an outgoing migration and not, say, a backup.
fn outgoing_job(domain: &Domain) -> Result<Option<BTreeMap<String, u64>>, DomainAccessError> {
    let statistics = ffi::query_job(domain)?;
    let is_outgoing = statistics.get("operation") == Some(&sys::VIR_DOMAIN_JOB_OPERATION_MIGRATION_OUT.into());
    Ok(is_outgoing.then_some(statistics))
}

fn figures(statistics: &BTreeMap<String, u64>) -> MigrationFigures {
    let number = |name: &str| statistics.get(name).copied().unwrap_or_default();
    let count = |name| u32::try_from(number(name)).unwrap_or(u32::MAX);
    MigrationFigures {
        elapsed: Millis(number("time_elapsed")),
        memory_total: Bytes(number("memory_total")),
        memory_sent: Bytes(number("memory_processed")),
        memory_remaining: Bytes(number("memory_remaining")),
        disk_total: Bytes(number("disk_total")),
        disk_remaining: Bytes(number("disk_remaining")),
        transfer_rate: Bytes(number("memory_bps").saturating_add(number("disk_bps"))),
        // Libvirt counts pages.
        dirty_rate: Bytes(number("memory_dirty_rate").saturating_mul(number("memory_page_size"))),
        passes: count("memory_iteration"),
        throttle_percent: count("auto_converge_throttle"),
        downtime: None,
    }
}

/// Removes what every target chooses for itself, and what those of release 0.3 would reject.
pub(super) fn without_settings_of_host(xml: &str) -> String {
    let Ok(document) = roxmltree::Document::parse(xml) else { return xml.to_owned() };
    let names = [TABLE_CACHE, QEMU_ARGUMENTS, QEMU_FEATURES];
    let is_of_host = |node: &roxmltree::Node<'_, '_>| names.contains(&node.tag_name().name());
    let (mut kept, mut from) = (String::new(), 0);
    for range in document.descendants().filter(is_of_host).map(|node| node.range()) {
        kept.push_str(&xml[from..range.start.max(from)]);
        from = range.end.max(from);
    }
    kept + &xml[from..]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(passes: u32, throttle_percent: u32) -> [u64; 4] {
        let figures = MigrationFigures { passes, throttle_percent, ..MigrationFigures::default() };
        [0, 100, 300, 5000].map(|millis| time_for_last_pass(Millis(millis), &figures).0)
    }

    #[test]
    fn last_pass_of_busy_guest_leaves_time_for_the_switch() {
        assert_eq!([times(4, 0), times(2, 20)], [[1, 50, 180, 4880]; 2]);
    }

    #[test]
    fn first_passes_aim_at_a_short_pause() {
        assert_eq!([times(0, 0), times(3, 0)], [[1, 5, 5, 4880]; 2]);
    }
}
