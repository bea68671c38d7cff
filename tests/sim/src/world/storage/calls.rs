//! Carries the leader's calls to hosts and their answers back, and answers those that only read pools.
//!
//! Each call has a connection of its own, so calls overtake each other, and one of a replaced leader may arrive late.

use std::collections::BTreeMap;

use berth_control::leader::{HostCall, Reply};
use berth_control::ports::CallError;
use berth_model::host::{Host, StoragePool};
use berth_model::storage::{
    BackupAction, BackupAnswer, BackupCheck, DiskListing, DiskSearch, FoundDisk, PoolCapabilities, PoolOnHost,
    PoolProbe, ShareProof, VolumeGroup,
};
use berth_model::{Bytes, Name, Uid};

use super::FileKey;
use super::tasks::provenance;
use crate::history::Scope;
use crate::tally::EventGroup;
use crate::world::failover::returns::EXPIRED;
use crate::world::leader::Requester;
use crate::world::{Event, World};

/// How long the leader waits for an answer, in milliseconds, as in the real controller.
const CALL_TIMEOUT: u64 = 15_000;

/// A call on its way to the host with this number.
#[derive(Debug)]
pub(crate) struct Transmission {
    requester: Requester,
    host: usize,
    call: HostCall,
}

impl World {
    pub(in crate::world) fn call_host(&mut self, requester: Requester, host: &Host, call: HostCall) {
        if self.settings.scope == Scope::Vms {
            return self.fail_call(1, requester, call, CallError::Unsupported("it is of release 0.1".into()));
        }
        let host = self.host_by_uid[&host.uid()];
        let pause = self.latency(host);
        self.schedule_after(pause, Event::CallArrives(Box::new(Transmission { requester, host, call })));
    }

    pub(in crate::world) fn call_arrives(&mut self, Transmission { requester, host: number, call }: Transmission) {
        let host = &self.hosts[number];
        if !host.is_on || host.downlink_faults > 0 || self.is_frozen(number) {
            self.checker.count_event(EventGroup::Storage, "call lost");
            return self.fail_call(CALL_TIMEOUT, requester, call, timeout_error());
        }
        if host.agent.is_none() {
            return self.fail_call(1, requester, call, CallError::Failed("connection refused".into()));
        }
        if self.has_expired_certificate(number) && !matches!(call, HostCall::Invite(_)) {
            return self.fail_call(1, requester, call, CallError::Failed(EXPIRED.into()));
        }
        match call {
            HostCall::RunTask(task, reply) => self.receive_task(number, *task, requester, reply),
            HostCall::ProbePools(probes, reply) => {
                let states = probes.iter().map(|probe| self.probe_pool(number, probe)).collect();
                self.answer_call(number, requester, reply, states);
            }
            HostCall::CheckBackups(check, reply) => {
                let damage = self.find_damage(&check);
                self.answer_call(number, requester, reply, damage);
            }
            HostCall::ListDisks(search, reply) => {
                let listing = self.list_disks(number, &search);
                self.answer_call(number, requester, reply, listing);
            }
            HostCall::Witness(calls, reply) => self.witness(number, calls, requester, reply),
            HostCall::BackupPool(call, reply) if matches!(call.action, BackupAction::Describe(_)) => {
                self.answer_call(number, requester, reply, BackupAnswer::default());
            }
            HostCall::Ceph(order, reply) => {
                let report = self.run_ceph_order(number, &order);
                self.answer_call(number, requester, reply, report);
            }
            HostCall::Invite(reply) => {
                let refusal = self.invite(number, requester.member, false);
                self.answer_call(number, requester, reply, refusal);
            }
            HostCall::CopyConnections(handover, reply) => {
                self.copy_connections(&handover, number);
                self.answer_call(number, requester, reply, ());
            }
            call @ HostCall::BackupPool(..) => {
                self.fail_call(1, requester, call, CallError::Unsupported("simulated pools list no backups".into()));
            }
            call @ HostCall::ReadCpuUse(_) => {
                self.fail_call(1, requester, call, CallError::Unsupported("simulated guests use no CPU".into()));
            }
        }
    }

    fn fail_call(&mut self, pause: u64, requester: Requester, call: HostCall, error: CallError) {
        match call {
            HostCall::RunTask(_, reply) => self.reply_after(pause, requester, reply, Err(error)),
            HostCall::ProbePools(_, reply) => self.reply_after(pause, requester, reply, Err(error)),
            HostCall::Ceph(_, reply) => self.reply_after(pause, requester, reply, Err(error)),
            HostCall::CheckBackups(_, reply) => self.reply_after(pause, requester, reply, Err(error)),
            HostCall::BackupPool(_, reply) => self.reply_after(pause, requester, reply, Err(error)),
            HostCall::Witness(_, reply) => self.reply_after(pause, requester, reply, Err(error)),
            HostCall::ReadCpuUse(reply) => self.reply_after(pause, requester, reply, Err(error)),
            HostCall::Invite(reply) => self.reply_after(pause, requester, reply, Err(error)),
            HostCall::CopyConnections(_, reply) => self.reply_after(pause, requester, reply, Err(error)),
            HostCall::ListDisks(_, reply) => self.reply_after(pause, requester, reply, Err(error)),
        }
    }

    pub(in crate::world) fn answer_call<T: 'static>(
        &mut self,
        host: usize,
        requester: Requester,
        reply: Reply<Result<T, CallError>>,
        answer: T,
    ) {
        let (pause, answer) = self.transmit_answer(host, answer);
        self.reply_after(pause, requester, reply, answer);
    }

    /// What the leader gets of an answer, and after how many milliseconds.
    pub(super) fn transmit_answer<T>(&mut self, host: usize, answer: T) -> (u64, Result<T, CallError>) {
        let (pause, is_cut_off) = (self.latency(host), self.hosts[host].uplink_faults > 0);
        if !is_cut_off && (!self.has_random_failures() || !self.side_rng.chance(8)) {
            return (pause, Ok(answer));
        }
        self.checker.count_event(EventGroup::Storage, "answer of host lost");
        if is_cut_off { (CALL_TIMEOUT, Err(timeout_error())) } else { (pause, Err(broken_connection_error())) }
    }

    pub(super) fn can_reach(&self, host: usize, file: &FileKey) -> bool {
        file.host.is_some() || self.has_share(host, &file.pool)
    }

    pub(super) fn has_share(&self, host: usize, pool: &Name) -> bool {
        !self.storage.unmounted.contains(&host) && !self.is_pool_cut(host, pool)
    }

    fn probe_pool(&mut self, host: usize, probe: &PoolProbe) -> PoolOnHost {
        let is_unreachable = probe.pool.kind.is_shared() && !self.has_share(host, &probe.pool.name);
        let is_proven = match probe.proof {
            _ if is_unreachable => false,
            Some(ShareProof::Write(value)) => {
                self.storage.proofs.insert(probe.pool.name.clone(), value);
                true
            }
            Some(ShareProof::Expect(value)) => self.storage.proofs.get(&probe.pool.name) == Some(&value),
            None => true,
        };
        if !is_proven {
            self.checker.count_event(EventGroup::Storage, "pool unavailable");
            // The value differs when a call of an earlier round or leader has written late.
            let reason = if is_unreachable { "has no marker" } else { ShareProof::MISMATCH };
            return PoolOnHost::Unavailable { reason: reason.into() };
        }
        if probe.pool.kind.is_group() && !self.storage.group.is_created {
            return PoolOnHost::Unavailable { reason: VolumeGroup::NOT_CREATED.into() };
        }
        let space = StoragePool { capacity: Bytes::gib(1024), free: Bytes::gib(1024) };
        let capabilities = PoolCapabilities { direct_io: true, ..PoolCapabilities::default() };
        PoolOnHost::Ready {
            space,
            capabilities,
            devices: probe.pool.kind.luns().iter().map(|lun| (lun.clone(), space.capacity)).collect(),
        }
    }

    fn find_damage(&self, check: &BackupCheck) -> BTreeMap<Uid, String> {
        let is_damaged = |id: &&Uid| {
            let key = FileKey { host: None, pool: check.pool.name.clone(), id: **id, sealed_in: None };
            self.storage.files.get(&key).is_some_and(|file| file.is_damaged)
        };
        check.backups.iter().filter(is_damaged).map(|id| (*id, "a chunk is missing".to_owned())).collect()
    }

    fn list_disks(&self, host: usize, search: &DiskSearch) -> DiskListing {
        let guests = self.storage.open_disks.iter().filter(|((on, _), _)| *on == host);
        let open = guests.flat_map(|(_, disks)| disks.values()).map(|disk| disk.file.id.to_string()).collect();
        let mut listing = DiskListing { open, ..DiskListing::default() };
        let is_readable = |is_shared: bool| !is_shared || !self.storage.unmounted.contains(&host);
        for pool in search.pools.iter().filter(|pool| !search.skipped.contains(&pool.name)) {
            if !is_readable(pool.kind.is_shared()) {
                continue;
            }
            let completed = listing.completed.entry(pool.name.clone()).or_default();
            let is_in_pool = |key: &FileKey| key.pool == pool.name && key.host.is_none_or(|on| on == host);
            for (key, file) in self.storage.files.iter().filter(|(key, file)| file.has_record && is_in_pool(key)) {
                completed.insert(key.id);
                listing.disks.extend(file.owner.map(|owner| FoundDisk {
                    volume: owner.volume,
                    pool: key.pool.clone(),
                    id: key.id,
                    device: None,
                    is_standalone: pool.kind.is_group(),
                    needed_backup: self.storage.unfilled.get(key).cloned(),
                    provenance: Some(provenance()),
                    owner: Some(owner),
                    tree: self.storage.trees.key_of(key).map(|tree| tree.id),
                }));
            }
        }
        listing
    }
}

fn timeout_error() -> CallError {
    CallError::Failed("the host did not respond in time".into())
}

pub(super) fn broken_connection_error() -> CallError {
    CallError::Failed("the connection broke".into())
}
