//! Protected VMs, keepers and fences for tests.

use std::sync::Arc;

use berth_model::failover::{
    FailoverMode, FailoverReport, FailoverSettings, FenceProof, HostFailover, KeeperStatus, Protection,
};
use berth_model::session::Report;
use berth_model::storage::{ImageInPool, PoolOnHost};
use berth_model::testing::{digest, host_uid, name, vm_spec, vm_uid};
use berth_model::{Bytes, VmUid};

use super::storage::new_object;
use super::{World, report_host_command};
use crate::failover::FailoverCommand;
use crate::storage::{BootContent, BootDisk, NewObject, StorageCommand};
use crate::{Body, Precondition};

pub fn configure_failover(settings: FailoverSettings) -> Body {
    FailoverCommand::Configure { settings, expect: Precondition::default() }.into()
}

impl World {
    /// Like [`World::with_migrating_hosts`], with direct I/O, the image in `nfs`, idle keepers, and failover by lease.
    pub fn with_failover() -> Self {
        let mut world = Self::with_migrating_hosts();
        for number in 1..=3 {
            world.note_direct_io(number);
            world.report_keeper(number, KeeperStatus::Idle);
        }
        // Without a command, whose revision would change the frozen records that are made from this state.
        let nfs = world.cluster.storage.pools.get_mut(&name("nfs")).expect("the pool was created");
        Arc::make_mut(nfs).images.insert(digest(1), ImageInPool::Stored);
        world.cluster.digest_sum = world.cluster.recompute_digest();
        world.apply_ok(configure_failover(FailoverSettings {
            mode: FailoverMode::Lease,
            ..FailoverSettings::default()
        }));
        world
    }

    pub fn note_direct_io(&mut self, number: u32) {
        let host = host_uid(number.into());
        let mut pools = Vec::clone(&self.cluster.storage.pools_on_hosts[&host]);
        for (_, state) in &mut pools {
            if let PoolOnHost::Ready { capabilities, .. } = state {
                capabilities.direct_io = true;
            }
        }
        self.apply_ok(StorageCommand::NotePools { host, pools }.into());
    }

    /// Creates VM number `number` with its boot disk in this pool. It runs on host number `host`.
    pub fn add_protected_vm(&mut self, number: u32, protection: Protection, pool: &str, host: u32) -> VmUid {
        let (vm, mut spec) = (vm_uid(number.into()), vm_spec(1, Bytes::mib(128)));
        spec.mobility.protection = protection;
        let boot = BootDisk { content: BootContent::Image, class: Some(name(pool)), is_retained: false };
        let new = NewObject { uid: vm.0, ..new_object(&format!("vm-{number}")) };
        self.apply_ok(StorageCommand::CreateVm { vm: new, spec: Box::new(spec), boot }.into());
        self.finish_jobs(true);
        let uid = host_uid(host.into());
        self.assign(vm, uid, self.free_threads(vm, uid), 0);
        self.report_running(host, vm);
        vm
    }

    pub fn host_failover(&self, host: u32) -> &HostFailover {
        &self.cluster.hosts[&host_uid(host.into())].failover
    }

    pub fn report_keeper(&mut self, host: u32, keeper: KeeperStatus) {
        let failover = Some(FailoverReport { keeper: Some(keeper), machine_uuid: Some(format!("machine-{host}")) });
        self.apply_ok(report_host_command(host, Report { number: 2, failover, ..Report::default() }));
    }

    /// The leader updates the guard of a host with protected VMs, and its keeper confirms it.
    pub fn arm(&mut self, host: u32) {
        self.apply_ok(FailoverCommand::UpdateGuard { host: host_uid(host.into()) }.into());
        let version = self.host_failover(host).guard.as_ref().expect("the host needs a guard").version;
        self.report_keeper(host, KeeperStatus::Armed { version });
    }

    /// Begins the fence of a host, and returns the command that completes it.
    pub fn begin_fence(&mut self, number: u32, proof: FenceProof) -> Body {
        let host = host_uid(number.into());
        let fence = self.apply_ok(FailoverCommand::Fence { host }.into());
        FailoverCommand::CompleteFence { host, fence, proof }.into()
    }
}
