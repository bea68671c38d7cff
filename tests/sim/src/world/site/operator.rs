//! What people do at a site during the night.

use berth_control::admit::{CreateSnapshot, HostTarget, Target, UpdateHost};
use berth_host::agent::Input;
use berth_model::mobility::{EvictionStrategy, MigrationCause, MigrationMethod, VmMobility};
use berth_model::update::{MachineStage, UpdateSpec};
use berth_model::vm::{DomainState, Vm, VmSpec};
use berth_model::{Bytes, Millis, Uid};
use berth_state::mobility::MigrationCommand;
use berth_state::updates::UpdateCommand;
use berth_state::{Body, Cluster, Precondition};

use super::checks::is_tied;
use super::guest_cluster::{is_node, upgrade};
use crate::plan::site::TIED_VMS;
use crate::world::client::{StorageOperation, start_drain};
use crate::world::specs::BACKUP_POOL;
use crate::world::{Operation, World};

const ANY: Precondition = Precondition { revision: None };
const STRATEGIES: [EvictionStrategy; 5] = [
    EvictionStrategy::Migrate,
    EvictionStrategy::MigrateOrRestart,
    EvictionStrategy::Restart,
    EvictionStrategy::Stop,
    EvictionStrategy::External,
];

fn target(vm: &Vm) -> Target {
    Target { name: vm.meta.name.to_string(), ..Target::default() }
}

impl World {
    pub(in crate::world) fn submit_site_operation(&mut self) {
        let state = self.latest_state().clone();
        let operation = match self.side_rng.within(0..100) {
            0..30 => self.operation_on_host(&state),
            30..33 => upgrade(&state).map(Operation::RawCommand),
            _ => self.operation_on_vm(&state),
        };
        if let Some(operation) = operation {
            self.submit(operation);
        }
    }

    fn operation_on_host(&mut self, state: &Cluster) -> Option<Operation> {
        let number = self.side_rng.index(self.hosts.len());
        let (host, uid) = (state.hosts.get(&self.hosts[number].uid)?, Uid::from_bits(self.side_rng.next_u128()));
        let cordon = |name: &berth_model::Name, cordoned| {
            let target = HostTarget { name: name.to_string(), ..HostTarget::default() };
            Operation::UpdateHost(target, Box::new(UpdateHost { cordoned: Some(cordoned), ..UpdateHost::default() }))
        };
        Some(match self.side_rng.within(0..100) {
            0..30 => {
                Operation::RawCommand(start_drain(host.uid(), uid, Millis::seconds(self.side_rng.within(60..300))))
            }
            30..35 => cordon(&host.meta.name, true),
            35..72 => cordon(&state.hosts.values().find(|host| host.spec.cordoned)?.meta.name, false),
            72..85 => {
                let spec = UpdateSpec {
                    source: "/source".into(),
                    is_automatic: true,
                    machine_timeout: Millis::seconds(120),
                    ..UpdateSpec::default()
                };
                Operation::RawCommand(UpdateCommand::Configure { spec, expect: ANY }.into())
            }
            _ => {
                self.hosts[number].agent.as_ref()?;
                self.site.leaving_hosts.insert(number);
                self.feed_agent(number, Input::DrainAndShutDown(Millis::seconds(40)));
                return None;
            }
        })
    }

    fn operation_on_vm(&mut self, state: &Cluster) -> Option<Operation> {
        let rng = &mut self.side_rng;
        let vms: Vec<&Vm> = state.vms.values().map(AsRef::as_ref).collect();
        let stopped: Vec<&Vm> = vms.iter().copied().filter(|vm| berth_state::apply::stays_down(vm)).collect();
        let (vm, uid) = (*rng.try_pick(&vms)?, Uid::from_bits(rng.next_u128()));
        // People who part the tied VMs have themselves to blame for what cannot move afterwards.
        let is_free = !is_tied(vm) && !is_node(vm);
        // The worst target is a host that is about to restart.
        let in_update = state.updates.machines.values().find(|machine| machine.stage == MachineStage::Updating);
        let to = in_update.and_then(|machine| machine.plan.host).filter(|_| is_free);
        let migrate = |cause| MigrationCommand::Request {
            uid,
            vm: vm.uid(),
            to,
            method: MigrationMethod::Live,
            cause,
            priority: None,
        };
        // Nodes are only migrated and backed up.
        let choice = if is_node(vm) { *rng.pick(&[43, 50, 72]) } else { rng.within(0..100) };
        let body: Body = match choice {
            0..14 => return Some(Operation::Stop(target(vm), rng.chance(50))),
            14..30 => Body::StartVm { vm: rng.try_pick(&stopped)?.uid(), expect: ANY },
            30..38 => return Some(Operation::Restart(target(vm), rng.chance(50))),
            38..43 => Body::ResetVm { vm: vm.uid(), expect: ANY },
            43..50 => migrate(MigrationCause::Request).into(),
            50..57 => migrate(MigrationCause::Rebalance).into(),
            57..72 if is_free => {
                let mobility = VmMobility { eviction: *rng.pick(&STRATEGIES), ..vm.spec.mobility };
                Body::SetVmMobility { vm: vm.uid(), mobility, machine: vm.spec.machine.clone(), expect: ANY }
            }
            72..86 => {
                let mut request = CreateSnapshot {
                    name: format!("own-{uid}"),
                    vm: vm.meta.name.to_string(),
                    ..CreateSnapshot::default()
                };
                if rng.chance(50) {
                    (request.pool, request.is_backup) = (BACKUP_POOL.into(), true);
                }
                return Some(Operation::Storage(StorageOperation::CreateSnapshot(request)));
            }
            86..91 => {
                let names: Vec<_> = state
                    .storage
                    .snapshots
                    .values()
                    .filter(|snapshot| snapshot.vm().is_some_and(|of| stopped.iter().any(|vm| vm.uid() == of.uid)))
                    .collect();
                return Some(Operation::Storage(StorageOperation::RestoreSnapshot(rng.try_pick(&names)?.name.clone())));
            }
            91..93 => {
                let names: Vec<_> = state.storage.snapshots.values().filter(|snapshot| !snapshot.is_backup()).collect();
                return Some(Operation::Storage(StorageOperation::DeleteSnapshot(rng.try_pick(&names)?.name.clone())));
            }
            93 => Body::RenameVm { vm: vm.uid(), name: format!("vm-{uid}").parse().ok()?, expect: ANY },
            94..97 => {
                let disk_size = vm.spec.disk_size.saturating_add(Bytes::mib(1));
                Body::SetSpec { vm: vm.uid(), spec: Box::new(VmSpec { disk_size, ..vm.spec.clone() }), expect: ANY }
            }
            97..100 if is_free && vms.len() > TIED_VMS + 3 => return Some(Operation::DeleteVm(target(vm))),
            _ => return None,
        };
        Some(Operation::RawCommand(body))
    }

    /// Owners answer as Cluster API's provider does, by ending the instance.
    pub(super) fn answer_evictions(&mut self, state: &Cluster) {
        let runs = |vm: &Vm| {
            vm.observed.as_ref().is_some_and(|observed| {
                observed.state == DomainState::Running && observed.restart_count >= vm.restart_count
            })
        };
        for vm in state.vms.values().filter(|vm| state.is_owner_told(vm) && runs(vm)) {
            if self.side_rng.chance(30) {
                self.submit(Operation::Restart(target(vm), false));
            }
        }
    }
}
