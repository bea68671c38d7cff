//! Why a VM cannot migrate, not now, or not to one host. The planner and `apply` both ask here, and so always agree.

use std::collections::BTreeMap;

use berth_model::host::{Host, Liveness};
use berth_model::vm::{DomainState, RunStrategy, Vm};
use berth_model::{Bytes, HostUid, Name, VolumeUid};

use super::hardware::{HardwareMismatch, find_mismatch};
use crate::claims::Operation;
use crate::cluster::{Cluster, UnfencedReason};
use crate::contested_volumes::OtherUser;
use crate::volumes::VolumeObstacle;

impl Cluster {
    /// Why a VM cannot migrate to any host, however long it waits. A clause with the VM as its subject.
    pub fn migration_obstacle(&self, vm: &Vm) -> Option<String> {
        if vm.meta.is_deleting() {
            return Some("it is being deleted".into());
        }
        let source = self.host_of(vm);
        let observed = vm.observed.as_ref().filter(|observed| {
            matches!(observed.state, DomainState::Running | DomainState::Paused)
                && observed.restart_count >= vm.restart_count
                && vm.effective_run_strategy() != RunStrategy::Halted
        });
        let Some((source, observed)) = source.zip(observed) else {
            return Some("it is not running, or is shutting down; 'berth vm move' moves a stopped VM".into());
        };
        if let Some(device) = vm.assignment.as_ref().and_then(|assignment| assignment.resources.devices.first()) {
            return Some(format!("it has the PCI device {device} of its host"));
        }
        if !vm.spec.guest.shares.is_empty() {
            return Some("it has a share of virtiofs; with a disk instead, it could migrate".into());
        }
        if !source.inventory.machines.can_migrate() || observed.machine.is_none() {
            return Some(format!("its host {} cannot migrate VMs; upgrade its daemon", source.meta.name));
        }
        if observed.machine.as_ref().is_some_and(|machine| machine.features.contains("svm")) {
            return Some("it has AMD's nested virtualisation, with which KVM promises no safe migration".into());
        }
        let is_local = |uid: VolumeUid| self.volumes.get(&uid).is_some_and(|volume| volume.host.is_some());
        let read_only = vm.spec.disks.iter().find(|disk| disk.read_only && is_local(disk.volume))?;
        Some(format!(
            "its volume {} is local and read-only, which libvirt cannot copy; detach it or move it to a shared pool",
            read_only.name
        ))
    }

    /// What a VM must wait for before it can migrate. A clause with the VM as its subject.
    pub fn migration_delay(&self, vm: &Vm) -> Option<String> {
        if let Some(source) = self.host_of(vm).filter(|source| source.liveness != Liveness::Alive) {
            return Some(format!("its host {} sends no heartbeats", source.meta.name));
        }
        if let Some(claim) = self.claim_against(vm.uid(), Operation::Migration) {
            return Some(claim.reason());
        }
        let is_confirmed = vm.observed.as_ref().is_some_and(|observed| observed.plug_count >= vm.plug_count);
        if !is_confirmed || !vm.detaching.is_empty() {
            return Some("it waits until its disks and NICs are attached or detached".into());
        }
        if self.remembers_evictions()
            && let Some((volume, OtherUser::Vm(_) | OtherUser::Orphan(..))) = self.contested_volume(vm)
        {
            return Some(format!("it waits for volume {}, which another guest has", self.volume_label(volume)));
        }
        self.unfenced_reason(vm.uid()).map(|reason| match reason {
            UnfencedReason::Orphan(host) | UnfencedReason::Evicted(host) => {
                format!("it may still have a domain on host {}", host.meta.name)
            }
            UnfencedReason::AwaitingReport(host) => {
                format!("it waits for host {}, which has not reported since a backup was restored", host.meta.name)
            }
        })
    }

    /// The limit that one more migration would exceed, as a clause. Without a target, only cluster and source count.
    pub fn migration_limit_reason(&self, source: HostUid, target: Option<HostUid>) -> Option<String> {
        let limits = self.mobility_spec().limits;
        let (mut all, mut leaving, mut arriving) = (0, 0, 0);
        for migration in self.migrations_under_way() {
            all += 1;
            leaving += u32::from(migration.source == source);
            arriving += u32::from(migration.target.as_ref().map(|booked| booked.host) == target);
        }
        if all >= limits.per_cluster {
            Some(format!("the cluster has reached its limit of {} migrations at once", limits.per_cluster))
        } else if leaving >= limits.per_host {
            Some(format!("the source has reached its limit of {} outgoing migrations", limits.per_host))
        } else if arriving >= limits.per_host {
            Some(format!("the target has reached its limit of {} incoming migrations", limits.per_host))
        } else {
            None
        }
    }

    /// Why a host cannot continue this running guest or hold its disks. A clause with the host as its subject.
    ///
    /// What every placement needs, such as heartbeats and free memory, is not checked here.
    pub fn migration_target_obstacle(&self, vm: &Vm, target: &Host) -> Option<String> {
        let source = self.host_of(vm)?;
        if source.uid() == target.uid() {
            return Some("already runs the VM".into());
        }
        if let Some(mismatch) = self.hardware_mismatch(vm, target) {
            return Some(mismatch.to_string());
        }
        if self.has_unconfirmed_eviction(target.uid(), vm.uid()) {
            return Some("has not removed an earlier domain of the VM yet".into());
        }
        self.arriving_disks_obstacle(vm, target, |_| Bytes(0)).map(|obstacle| obstacle.to_string())
    }

    /// Compares a host with what the running guest sees. Its spec may name another machine, for its next start.
    pub fn hardware_mismatch(&self, vm: &Vm, target: &Host) -> Option<HardwareMismatch> {
        let (source, observed) = (&self.host_of(vm)?.inventory, vm.observed.as_ref()?);
        let accelerator = observed.accelerator.unwrap_or(source.accelerator.accelerator);
        find_mismatch(observed.machine.as_ref()?, accelerator, source, &target.inventory)
    }

    /// The target needs every pool of the VM, the LUNs of its shared disks, and space for its local ones. `planned` is
    /// the space in a pool that moves need which are not booked yet.
    pub fn arriving_disks_obstacle(
        &self,
        vm: &Vm,
        target: &Host,
        planned: impl Fn(&Name) -> Bytes,
    ) -> Option<VolumeObstacle> {
        let mut needs: BTreeMap<Name, Bytes> = BTreeMap::new();
        for (_, file) in self.disk_files_of(vm) {
            if let Some(device) = &file.device
                && self.device_size(self.pool(&file.pool)?, target.uid(), device).is_none()
            {
                let reason = format!("it does not see LUN {device}");
                return Some(VolumeObstacle::PoolUnavailable { pool: file.pool, reason });
            }
            let copied = if file.host.is_some() {
                file.size.saturating_add(self.carried_snapshots(&file, &file.pool, target).unwrap_or_default())
            } else if let Some(obstacle) = VolumeObstacle::of_layers(&file.pool, file.tree(), target) {
                return Some(obstacle);
            } else {
                Bytes(0)
            };
            let sum = needs.entry(file.pool).or_default();
            *sum = sum.saturating_add(copied);
        }
        needs.into_iter().find_map(|(pool, size)| {
            self.check_pool(self.pool(&pool)?, target, size.saturating_add(planned(&pool))).err()
        })
    }

    pub(crate) fn host_of(&self, vm: &Vm) -> Option<&Host> {
        self.hosts.get(&vm.assignment.as_ref()?.host).map(AsRef::as_ref)
    }
}
