//! A small cluster whose hosts can migrate, and the commands and reports that lead a migration through its states.

use berth_model::host::{Inventory, Liveness, ThreadId};
use berth_model::mobility::{
    Migration, MigrationCause, MigrationFigures, MigrationMethod, MigrationReport, MigrationStage, MigrationState,
};
use berth_model::session::{Report, VmReport};
use berth_model::testing::{MachineShape, host_uid, observed};
use berth_model::vm::{CpuModel, DomainState, Machine, MachineSupport, Observed, Vm, VmSpec};
use berth_model::{HostUid, Uid, VmUid};

use super::storage::POOL_CAPACITY;
use super::{World, report_host_command};
use crate::mobility::MigrationCommand;
use crate::{Body, Precondition};

const MACHINE_TYPE: &str = "pc-q35-7.2";
const CPU_MODEL: &str = "Cascadelake-Server";

/// A host with eight cores that can run [`running_machine`].
pub fn migrating_inventory() -> Inventory {
    let machines = MachineSupport {
        machine_types: vec![MACHINE_TYPE.into()],
        cpu_models: vec![CPU_MODEL.into()],
        host_cpu: format!("Intel {CPU_MODEL}"),
        cpu_features: vec!["avx2".into()],
        can_compress: true,
        ..MachineSupport::default()
    };
    Inventory { machines, ..MachineShape::with_cores(8).inventory() }
}

pub fn running_machine() -> Machine {
    Machine { machine_type: Some(MACHINE_TYPE.into()), cpu: CpuModel::Named(CPU_MODEL.into()), ..Machine::default() }
}

/// What the host of a placed VM reports when it has done all that was requested.
pub fn running(vm: &Vm) -> Observed {
    let epoch = vm.assignment.as_ref().expect("the VM is placed").epoch;
    let Vm { restart_count, plug_count, .. } = *vm;
    Observed { restart_count, plug_count, machine: Some(running_machine()), ..observed(epoch, DomainState::Running) }
}

/// A user's request for a live migration to any host.
pub fn request_migration(uid: Uid, vm: VmUid) -> Body {
    let (method, cause) = (MigrationMethod::Live, MigrationCause::Request);
    MigrationCommand::Request { uid, vm, to: None, method, cause, priority: None }.into()
}

/// Host number `host` reports a stage of a migration, without figures.
pub fn stage_report(host: u32, migration: &Migration, stage: MigrationStage) -> Body {
    let (migration, vm, figures) = (migration.meta.uid, migration.vm, MigrationFigures::default());
    let migrations = vec![MigrationReport { migration, vm, stage, figures }];
    report_host_command(host, Report { number: 2, migrations, ..Report::default() })
}

impl World {
    /// Like [`World::with_pools`], with the hosts 1 to 3, which can migrate.
    pub fn with_migrating_hosts() -> Self {
        let mut world = Self::with_pools();
        for number in 1..=3 {
            world.add_host(number, migrating_inventory());
            world.note_pools(number, POOL_CAPACITY);
        }
        world
    }

    /// Creates VM number `number`, which runs on the first free threads of host number `host`.
    pub fn add_running_vm(&mut self, number: u32, spec: VmSpec, host: u32) -> VmUid {
        let (vm, uid) = (self.add_vm(number, spec), host_uid(host.into()));
        self.assign(vm, uid, self.free_threads(vm, uid), 0);
        self.report_running(host, vm);
        vm
    }

    pub fn report_running(&mut self, host: u32, vm: VmUid) {
        let vms = vec![(vm, VmReport::Seen(running(self.current_vm(vm))))];
        self.apply_ok(report_host_command(host, Report { number: 2, vms, ..Report::default() }));
    }

    /// Reports that the guest of a VM runs with exactly these volumes.
    pub fn report_volumes(&mut self, host: u32, vm: VmUid, volumes: &[berth_model::VolumeUid]) {
        let mut observed = running(self.current_vm(vm));
        observed.plugged = volumes.iter().copied().map(berth_model::vm::DeviceKey::Disk).collect();
        let vms = vec![(vm, VmReport::Seen(observed))];
        self.apply_ok(report_host_command(host, Report { number: 2, vms, ..Report::default() }));
    }

    /// As many free threads of a host as the VM has CPUs, or fewer.
    pub fn free_threads(&self, vm: VmUid, host: HostUid) -> Vec<u32> {
        let (inventory, occupied) = (&self.cluster.hosts[&host].inventory, self.cluster.occupied_resources(host));
        let is_free = |id: &ThreadId| occupied.thread_owner(*id).is_none() && !inventory.reserve.contains(*id);
        let free = inventory.topology.threads.iter().map(|thread| thread.id).filter(is_free);
        free.map(|id| id.0).take(self.current_vm(vm).spec.cpus as usize).collect()
    }

    /// The last migration of a VM.
    pub fn migration(&self, vm: VmUid) -> &Migration {
        self.cluster.last_migration(vm).expect("the VM has a migration")
    }

    pub fn queue_migration(&mut self, vm: VmUid) -> Uid {
        let uid = Uid::from_bits(self.cluster.revision.0.into());
        self.apply_ok(request_migration(uid, vm));
        uid
    }

    /// Command that books the first free threads of host number `host` for the last migration of a VM.
    pub fn book_command(&self, vm: VmUid, host: u32) -> Body {
        let (migration, host) = (self.migration(vm).meta.uid, host_uid(host.into()));
        let resources = self.resources_on_host(vm, host, self.free_threads(vm, host), 0);
        MigrationCommand::Book { migration, host, resources, file_ids_from: migration }.into()
    }

    /// Host number `host` reports a stage of the last migration of a VM.
    pub fn report_stage(&mut self, host: u32, vm: VmUid, stage: MigrationStage) {
        self.apply_ok(stage_report(host, self.migration(vm), stage));
    }

    /// Requests a migration between the hosts with these numbers, and leads it to a state on the way to `Done`.
    pub fn migrate(&mut self, vm: VmUid, (source, target): (u32, u32), until: MigrationState) -> Uid {
        let uid = self.queue_migration(vm);
        while self.migration(vm).state != until {
            let before = self.migration(vm).state;
            match before {
                MigrationState::Queued => _ = self.apply_ok(self.book_command(vm, target)),
                MigrationState::Booked => self.report_stage(target, vm, MigrationStage::Ready),
                MigrationState::Prepared => self.report_stage(source, vm, MigrationStage::Sending),
                MigrationState::Copying => self.report_stage(source, vm, MigrationStage::Sent),
                MigrationState::Switched => self.report_stage(target, vm, MigrationStage::Arrived),
                MigrationState::Done | MigrationState::Aborting | MigrationState::Aborted => {}
            }
            assert_ne!(self.migration(vm).state, before, "the migration does not reach {until}");
        }
        uid
    }

    /// Host number `host` reports all that it was evicted of as gone.
    pub fn finish_evictions(&mut self, host: u32) {
        let evictions = &self.cluster.hosts[&host_uid(host.into())].evictions;
        let vms = evictions.iter().map(|eviction| (eviction.vm, VmReport::Gone(eviction.stamp))).collect();
        self.apply_ok(report_host_command(host, Report { number: 2, vms, ..Report::default() }));
    }

    /// Host number `host` is lost, and an operator confirms that it is dead.
    pub fn confirm_dead(&mut self, host: u32) {
        let host = host_uid(host.into());
        self.set_liveness(host, Liveness::Lost);
        self.apply_ok(Body::ConfirmDead { host, expect: Precondition::default() });
    }
}
