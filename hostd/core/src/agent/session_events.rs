//! Processes what happens in the session with the leader.

use berth_model::VmUid;
use berth_model::session::{DesiredEntry, Hello, SUPPORTED_PROTOCOLS};

use super::{Agent, Identity, LogEvent, Output};
use crate::clock::Now;
use crate::ledger::{EntryChanges, LedgerEntry};
use crate::session::{Effect, SessionEvent};

impl Agent {
    pub(super) fn apply_effects(&mut self, effects: Vec<Effect>, outputs: &mut Vec<Output>) {
        for effect in effects {
            outputs.push(match effect {
                Effect::Connect { connection, address } => Output::Connect { connection, address },
                Effect::Send { connection, message } => Output::Send { connection, message },
                Effect::Close { connection } => Output::Close { connection },
                Effect::SessionFailed { reason } => Output::Log(LogEvent::SessionFailed { reason }),
            });
        }
        if !self.session.is_open() {
            // The next leader does not have the reports that were sent to this one.
            self.acked_report = None;
            self.pending_report = None;
            self.last_report_number = 0;
            self.has_changes = true;
        }
    }

    pub(super) fn hello(&self) -> Hello {
        let Identity { name, address, boot_id: boot, start_id: start, version, machine_uuid } = self.identity.clone();
        let cluster_id = self.ledger.cluster();
        Hello {
            cluster: cluster_id.map(|(cluster, ..)| cluster),
            incarnation: cluster_id.map_or_default(|(_, incarnation, _)| incarnation),
            term: cluster_id.map_or_default(|(_, _, term)| term),
            protocol: SUPPORTED_PROTOCOLS,
            host: self.ledger.host(),
            name,
            address,
            boot,
            start,
            version,
            machine_uuid,
        }
    }

    pub(super) fn handle_session_event(
        &mut self,
        event: SessionEvent,
        now: Now,
        entropy: u64,
        effects: &mut Vec<Effect>,
        outputs: &mut Vec<Output>,
    ) {
        match event {
            SessionEvent::Opened(welcome)
                if welcome.protocol < SUPPORTED_PROTOCOLS.oldest || welcome.protocol > SUPPORTED_PROTOCOLS.newest =>
            {
                let reason = format!(
                    "BE-5006: the controller selected protocol version {}, but this host supports versions {} to {}",
                    welcome.protocol, SUPPORTED_PROTOCOLS.oldest, SUPPORTED_PROTOCOLS.newest
                );
                self.session.refuse(reason, now.boot, entropy, effects);
            }
            SessionEvent::Opened(welcome) => match self.ledger.accept_session(&welcome) {
                Ok(()) => {
                    if self.scans.latest.as_ref().is_some_and(|scan| scan.cluster != Some(welcome.cluster)) {
                        // That scan did not know which cluster's domains to include.
                        self.scans.latest = None;
                        self.scans.is_due = true;
                        self.replan_all();
                    }
                    let leader = format!(
                        "cluster {}, incarnation {}, term {}",
                        welcome.cluster, welcome.incarnation, welcome.term
                    );
                    outputs.push(Output::Log(LogEvent::SessionOpened { leader }));
                }
                Err(refusal) => self.session.refuse(refusal.to_string(), now.boot, entropy, effects),
            },
            SessionEvent::DesiredSet(entries) => {
                let accepted = self.ledger.accept_desired_set(&entries);
                self.seed_data.clear();
                self.store_volatile_data(entries);
                self.session.confirm_desired_set();
                self.desired_set_received = true;
                self.handle_entry_changes(accepted, outputs);
            }
            SessionEvent::DesiredDelta { entries, forgotten } => {
                let accepted = self.ledger.accept_desired_delta(&entries, &forgotten);
                self.store_volatile_data(entries);
                self.handle_entry_changes(accepted, outputs);
            }
            SessionEvent::ReportAck(number) => {
                if let Some((report_number, snapshot)) = self.pending_report.take() {
                    if report_number == number {
                        self.acked_report = Some(snapshot);
                        self.has_changes = true;
                    } else {
                        self.pending_report = Some((report_number, snapshot));
                    }
                }
            }
            SessionEvent::Controllers(addresses) => outputs.push(Output::SaveControllers { controllers: addresses }),
            SessionEvent::Trust(trust) => outputs.push(Output::SetTrust(trust)),
            SessionEvent::Keeper(order) => outputs.push(self.keeper.set_order(order, now.boot)),
            SessionEvent::Proof(at) => outputs.push(self.keeper.record_proof(at)),
            SessionEvent::HeartbeatAck => {}
        }
    }

    fn handle_entry_changes(&mut self, accepted: EntryChanges, outputs: &mut Vec<Output>) {
        let EntryChanges { changed, unlisted, refused } = accepted;
        for vm in &changed {
            if let Some(progress) = self.progress.get_mut(vm) {
                progress.reset_errors();
            }
            self.await_scan_of_adopted_domain(*vm);
            self.vms_to_plan.insert(*vm, false);
            self.begin_migration(*vm);
        }
        for vm in &unlisted {
            self.vms_to_plan.remove(vm);
            self.vm_reports.as_mut().map(|vms| vms.remove(vm));
            self.transient_since.remove(vm);
            self.drop_volatile_data(*vm);
        }
        if !changed.is_empty() || !unlisted.is_empty() {
            // A new entry can adopt an orphan, but makes none.
            let has_orphans = self.unlisted_domains.as_ref().is_some_and(|orphans| !orphans.is_empty());
            if has_orphans || !unlisted.is_empty() {
                self.unlisted_domains = None;
            }
            self.invalidate_shared_cpus();
            self.tap_changes.add(changed.iter().chain(&unlisted).copied());
            outputs.push(Output::Log(LogEvent::EntriesAccepted { changed, unlisted }));
        }
        outputs.extend(refused.into_iter().map(|refusal| Output::Log(LogEvent::EntryRefused(refusal))));
    }

    /// Keeps the seed data and the disk locations of accepted entries, in memory only.
    fn store_volatile_data(&mut self, entries: Vec<DesiredEntry>) {
        for entry in entries {
            let vm = entry.vm();
            match (self.ledger.entries().get(&vm), entry) {
                (Some(LedgerEntry::Present(current)), DesiredEntry::Present(present))
                    if current.stamp == present.desired.stamp =>
                {
                    self.seed_data.insert(vm, present.seed_data);
                    if self.storage.get(&vm) != Some(&present.storage) {
                        match present.storage.job {
                            Some(job) => self.storage_jobs.insert(vm, job),
                            None => self.storage_jobs.remove(&vm),
                        };
                        self.storage.insert(vm, present.storage);
                        self.vms_to_plan.insert(vm, false);
                        if let Some(progress) = self.progress.get_mut(&vm) {
                            progress.prepared_domain = None;
                        }
                        self.retry_failed_starts(Some(vm));
                    }
                }
                // The entry was refused.
                (Some(LedgerEntry::Present(_)), _) => {}
                (Some(LedgerEntry::Absent(_)) | None, _) => self.drop_volatile_data(vm),
            }
        }
    }

    fn drop_volatile_data(&mut self, vm: VmUid) {
        self.seed_data.remove(&vm);
        self.storage.remove(&vm);
        self.storage_jobs.remove(&vm);
    }
}
