//! The simulated machine: the effects of steps, and events that happen without a step.

mod migration;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use berth_host::backend::{BackendError, ObservedDomain};
use berth_host::device::{Device, ObservedDevice};
use berth_host::expected_nics::NicChanges;
use berth_host::step::{DomainSpec, Step};
use berth_model::host::{Inventory, NodeId, PciAddress, ThreadId};
use berth_model::vm::{DeviceKey, DomainState, StopReason};
use berth_model::{Bytes, PageSize, Timestamp, Uid, VmUid, VolumeUid};

/// A domain that is defined on the machine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Domain {
    /// The specification at its start, with the current devices.
    pub spec: DomainSpec,
    /// Devices that the guest was asked to release.
    pub detaching: BTreeSet<DeviceKey>,
    pub state: DomainState,
    /// When it entered this state, if known.
    pub since: Option<Timestamp>,
    /// Whether the start was verified, or a [`Step::ReadBack`] has replaced the verification.
    pub is_verified: bool,
    pub has_old_qemu: bool,
    /// Like the notes in a real domain, these outlast the host daemon.
    pub departure: Option<Uid>,
    pub cancelled_migrations: Vec<Uid>,
}

/// Why a domain cannot be started on the machine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Obstacle {
    AlreadyRunning,
    /// An assigned CPU thread does not exist.
    NoThread(ThreadId),
    /// An assigned CPU thread is reserved for another running domain.
    ThreadInUse {
        thread: ThreadId,
        used_by: VmUid,
    },
    /// Too few pages of the assigned size are free on the node, or they do not exist.
    NotEnoughPages {
        node: NodeId,
        page: PageSize,
        /// Number of assigned pages.
        requested: u64,
        free: u64,
    },
    /// Running domains have reserved too much of the shared CPU threads.
    NotEnoughSharedCpu {
        /// In thousandths of a thread.
        requested: u64,
        /// In thousandths of a thread.
        free: u64,
    },
    /// An assigned PCI device does not exist.
    NoDevice(PciAddress),
    /// An assigned PCI device is used by another running domain.
    DeviceInUse {
        device: PciAddress,
        used_by: VmUid,
    },
    /// Too little ordinary memory is free for QEMU itself and for ordinary pages.
    NotEnoughMemory {
        requested: Bytes,
        free: Bytes,
    },
    /// The VM has no disk.
    NoDisk,
    /// The NIC with this index has no tap.
    NoTap(u32),
    /// Another running domain uses a volume: QEMU locks files that it writes to.
    VolumeInUse {
        volume: VolumeUid,
        used_by: VmUid,
    },
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AlreadyRunning => write!(f, "it is already running"),
            Self::NoThread(thread) => write!(f, "CPU thread {thread} does not exist"),
            Self::ThreadInUse { thread, used_by: by } => {
                write!(f, "CPU thread {thread} is used by the running VM {by}")
            }
            Self::NotEnoughPages { node, page, requested: desired, free: left } => {
                write!(f, "it needs {desired} pages of {page} on node {node}, but {left} are free")
            }
            Self::NotEnoughSharedCpu { requested: desired, free: left } => {
                write!(f, "it needs {desired} thousandths of a shared CPU thread, but {left} are free")
            }
            Self::NoDevice(device) => write!(f, "device {device} does not exist"),
            Self::DeviceInUse { device, used_by: by } => write!(f, "device {device} is used by the running VM {by}"),
            Self::NotEnoughMemory { requested: desired, free: left } => {
                write!(f, "it needs {desired} of ordinary memory, but {left} are free")
            }
            Self::NoDisk => write!(f, "it has no disk"),
            Self::NoTap(index) => write!(f, "its NIC {index} has no tap"),
            Self::VolumeInUse { volume, used_by: by } => write!(f, "volume {volume} is used by the running VM {by}"),
        }
    }
}

#[derive(Clone, Debug)]
pub struct SimMachine {
    inventory: Inventory,
    domains: BTreeMap<VmUid, Domain>,
    disks: BTreeSet<VmUid>,
    /// Taps by VM and index of the NIC. They disappear when the power fails.
    taps: BTreeSet<(VmUid, u32)>,
    /// The taps that the host daemon wants.
    expected_taps: BTreeSet<(VmUid, u32)>,
    volumes: BTreeSet<VolumeUid>,
    transfers: BTreeMap<VmUid, migration::Transfer>,
    is_reachable: bool,
}

impl SimMachine {
    /// A newly installed machine.
    pub fn new(inventory: Inventory) -> Self {
        Self {
            inventory,
            domains: BTreeMap::new(),
            disks: BTreeSet::new(),
            taps: BTreeSet::new(),
            expected_taps: BTreeSet::new(),
            volumes: BTreeSet::new(),
            transfers: BTreeMap::new(),
            is_reachable: true,
        }
    }

    pub fn inventory(&self) -> &Inventory {
        &self.inventory
    }

    /// Replaces the hardware, for example with more or less memory.
    pub fn replace_hardware(&mut self, inventory: Inventory) {
        self.inventory = inventory;
    }

    /// All defined domains, running or not.
    pub fn domains(&self) -> &BTreeMap<VmUid, Domain> {
        &self.domains
    }

    /// Whether this VM has a QEMU process here.
    pub fn is_active(&self, vm: VmUid) -> bool {
        self.domains.get(&vm).is_some_and(|domain| domain.state.is_active())
    }

    pub fn has_disk(&self, vm: VmUid) -> bool {
        self.disks.contains(&vm)
    }

    /// The volumes whose files are here.
    pub fn volumes(&self) -> &BTreeSet<VolumeUid> {
        &self.volumes
    }

    /// Whether the hypervisor answers.
    pub fn is_reachable(&self) -> bool {
        self.is_reachable
    }

    /// Stops or starts the hypervisor's daemon. Guests keep running.
    pub fn set_reachable(&mut self, is_reachable: bool) {
        self.is_reachable = is_reachable;
    }

    /// What an update of the package does to the domains that exist.
    pub fn replace_qemu(&mut self) {
        for domain in self.domains.values_mut() {
            domain.has_old_qemu = true;
        }
    }

    /// Returns all domains as a host daemon sees them.
    pub fn scan(&self) -> Result<Vec<ObservedDomain>, BackendError> {
        self.check_reachable()?;
        let observed = |domain: &Domain| ObservedDomain {
            metadata: domain.spec.metadata.clone(),
            state: domain.state,
            accelerator: domain.spec.accelerator,
            state_since: domain.since,
            cpus: domain.spec.cpus,
            memory: domain.spec.memory,
            affinity: Some(domain.spec.affinity.clone()),
            pinned_threads: domain.spec.resources.exclusive_threads().collect(),
            devices: to_observed_devices(&domain.spec.devices),
            tap_indexes: domain.spec.nics().map(|(_, nic)| (nic.address.mac, nic.index)).collect(),
            cds: domain.spec.guest.drives().into_iter().map(|cd| cd.map(|image| image.sha256)).collect(),
            live_settings: berth_host::device::LiveSettings {
                boot_limits: domain.spec.guest.hardware.boot_limits,
                down_links: domain
                    .spec
                    .nics()
                    .filter(|(_, nic)| nic.options.link_down)
                    .map(|(_, nic)| nic.address.mac)
                    .collect(),
            },
            is_verified: domain.is_verified,
            is_held_by_migration: self.is_held_by_migration(domain.spec.metadata.vm),
            departure: domain.departure.filter(|_| domain.state.is_active()),
            cancelled_migrations: domain.cancelled_migrations.clone(),
            degraded: Vec::new(),
            machine: self.machine_of(&domain.spec),
            has_old_qemu: domain.has_old_qemu,
            qemu: berth_host::backend::QemuState::Answers,
        };
        Ok(self.domains.values().map(observed).collect())
    }

    /// Whether anything of a VM is left on the machine.
    pub fn has_leftovers(&self, vm: VmUid) -> Result<bool, BackendError> {
        self.check_reachable()?;
        Ok(self.domains.contains_key(&vm) || self.disks.contains(&vm) || self.has_tap(vm))
    }

    /// Whether any NIC of this VM has a tap.
    pub fn has_tap(&self, vm: VmUid) -> bool {
        self.taps.range((vm, 0)..=(vm, u32::MAX)).next().is_some()
    }

    /// All taps, by VM and index of the NIC.
    pub fn taps(&self) -> &BTreeSet<(VmUid, u32)> {
        &self.taps
    }

    /// Changes which NICs should have a tap.
    pub fn update_expected_nics(&mut self, NicChanges { is_complete, vms }: NicChanges) {
        self.expected_taps.retain(|(vm, _)| !is_complete && !vms.contains_key(vm));
        self.expected_taps.extend(vms.into_values().flatten().map(|(_, nic)| (nic.vm, nic.index)));
    }

    /// Creates the expected taps, and removes others that no running guest uses.
    pub fn sync_taps(&mut self) {
        if self.taps == self.expected_taps {
            return;
        }
        let running = self.domains.values().filter(|domain| domain.state.is_active());
        let current = running.flat_map(|domain| domain.spec.nics()).map(|(_, nic)| (nic.vm, nic.index));
        self.taps = current.filter(|tap| self.taps.contains(tap)).chain(self.expected_taps.iter().copied()).collect();
    }

    /// Executes a step at time `now`. A guest that is asked to shut down stops only when [`SimMachine::guest_ends`] is
    /// called.
    pub fn execute(&mut self, step: &Step, now: Option<Timestamp>) -> Result<(), BackendError> {
        self.check_reachable()?;
        match step {
            Step::Prepare(spec) => {
                self.disks.insert(spec.metadata.vm);
                self.create_volumes_and_taps(&spec.devices);
            }
            Step::Start(spec) => {
                if let Some(obstacle) = self.obstacle(spec) {
                    return Err(BackendError::Failed {
                        reason: "StartFailed",
                        operation: format!("starting VM {}", spec.metadata.name),
                        message: obstacle.to_string(),
                    });
                }
                let state = DomainState::Running;
                let (spec, leaving) = (DomainSpec::clone(spec), BTreeSet::new());
                let domain = Domain {
                    spec,
                    detaching: leaving,
                    state,
                    since: now,
                    is_verified: true,
                    has_old_qemu: false,
                    departure: None,
                    cancelled_migrations: Vec::new(),
                };
                // A transfer ends with its QEMU process.
                self.transfers.remove(&domain.spec.metadata.vm);
                self.domains.insert(domain.spec.metadata.vm, domain);
            }
            // For a shutdown, only the request is sent, and the guest decides. A reset reboots the guest in the same QEMU
            // process.
            Step::Shutdown(_) | Step::Reset { .. } => {}
            Step::ForceOff(vm) => self.guest_ends(*vm, StopReason::Unknown, now),
            Step::ReadBack(vm) => {
                if let Some(domain) = self.domains.get_mut(vm).filter(|domain| domain.state.is_active()) {
                    domain.is_verified = true;
                }
            }
            Step::Repin { vm, affinity } => {
                if let Some(domain) = self.domains.get_mut(vm).filter(|domain| domain.state.is_active()) {
                    domain.spec.affinity = affinity.clone();
                }
            }
            Step::Plug { vm, device, .. } => {
                if let Some(obstacle) = self.volume_conflict(*vm, std::slice::from_ref(device)) {
                    return Err(BackendError::Failed {
                        reason: "PlugFailed",
                        operation: format!("attaching a device to VM {vm}"),
                        message: obstacle.to_string(),
                    });
                }
                if !self.is_expected(device) {
                    return Ok(());
                }
                self.create_volumes_and_taps(std::slice::from_ref(device));
                if let Some(domain) = self.domains.get_mut(vm).filter(|domain| domain.state.is_active())
                    && !domain.spec.devices.iter().any(|candidate| candidate.key() == device.key())
                {
                    domain.spec.devices.push(Device::clone(device));
                }
            }
            // Only the request is sent. The guest releases the device when [`SimMachine::finish_detach`] is called.
            Step::Unplug { vm, device } => {
                if let Some(domain) = self.domains.get_mut(vm).filter(|domain| domain.state.is_active()) {
                    domain.detaching.insert(*device);
                }
            }
            Step::Adjust { vm, devices, .. } => {
                let candidate = self.domains.get_mut(vm).filter(|domain| domain.state.is_active());
                for candidate in candidate.into_iter().flat_map(|domain| &mut domain.spec.devices) {
                    if let Some(device) = devices.iter().find(|device| device.as_observed() == candidate.as_observed())
                    {
                        candidate.clone_from(device);
                    }
                }
            }
            Step::Grow { vm, cpus, memory } => {
                if let Some(domain) = self.domains.get_mut(vm).filter(|domain| domain.state.is_active()) {
                    (domain.spec.cpus, domain.spec.memory) = (*cpus, *memory);
                }
            }
            Step::Tune { vm, settings } => {
                if let Some(domain) = self.domains.get_mut(vm) {
                    tune(&mut domain.spec, settings);
                }
            }
            Step::ChangeCd { vm, drive, image } => {
                if let Some(guest) = self.domains.get_mut(vm).map(|domain| &mut domain.spec.guest) {
                    let mut drives: Vec<_> = guest.drives().into_iter().map(Option::<&_>::cloned).collect();
                    drives[*drive].clone_from(image);
                    *guest = guest.clone().with_drives(drives);
                }
            }
            Step::Pause(vm) => {
                if let Some(domain) = self.domains.get_mut(vm) {
                    domain.departure = None;
                }
                self.change_state(*vm, DomainState::Running, DomainState::Paused, now);
            }
            Step::Resume { vm, .. } => self.change_state(*vm, DomainState::Paused, DomainState::Running, now),
            Step::Migration { vm, migration, action } => self.execute_migration(*vm, *migration, action, now)?,
            Step::Remove { vm, with_disk } => {
                if self.is_active(*vm) {
                    return Err(BackendError::Failed {
                        reason: "RemoveFailed",
                        operation: format!("removing VM {vm}"),
                        message: "it is running".into(),
                    });
                }
                self.domains.remove(vm);
                self.taps.retain(|(candidate, _)| candidate != vm);
                if *with_disk {
                    self.disks.remove(vm);
                    self.volumes.remove(&VolumeUid(vm.0));
                }
            }
        }
        Ok(())
    }

    /// Why a domain cannot be started on this machine now.
    pub fn obstacle(&self, spec: &DomainSpec) -> Option<Obstacle> {
        let vm = spec.metadata.vm;
        if self.is_active(vm) {
            return Some(Obstacle::AlreadyRunning);
        }
        if !self.disks.contains(&vm) {
            return Some(Obstacle::NoDisk);
        }
        if let Some((_, nic)) = spec.nics().find(|(_, nic)| !self.taps.contains(&(vm, nic.index))) {
            return Some(Obstacle::NoTap(nic.index));
        }
        let others: Vec<&DomainSpec> =
            self.domains.values().filter(|domain| domain.state.is_active()).map(|domain| &domain.spec).collect();
        self.volume_conflict(vm, &spec.devices)
            .or_else(|| self.cpu_obstacle(&others, spec))
            .or_else(|| self.memory_obstacle(&others, spec))
            .or_else(|| self.device_obstacle(&others, spec))
    }

    /// The first of these devices whose volume another running domain uses.
    pub fn volume_conflict(&self, vm: VmUid, devices: &[Device]) -> Option<Obstacle> {
        let others = self.domains.values().filter(|other| other.spec.metadata.vm != vm && other.state.is_active());
        others.into_iter().find_map(|other| {
            let is_held = |volume: &VolumeUid| other.spec.disks().any(|candidate| candidate.volume == *volume);
            let volume = devices.iter().filter_map(|device| device.key().volume()).find(is_held)?;
            Some(Obstacle::VolumeInUse { volume, used_by: other.spec.metadata.vm })
        })
    }

    /// Whether a device is still wanted: a NIC may have been removed in the meantime.
    fn is_expected(&self, device: &Device) -> bool {
        match device {
            Device::Disk(_) => true,
            Device::Nic(_, nic, _) => self.expected_taps.contains(&(nic.vm, nic.index)),
        }
    }

    /// Creates files of volumes, which are next to those of VMs, and taps of NICs.
    fn create_volumes_and_taps(&mut self, devices: &[Device]) {
        for device in devices {
            match device {
                Device::Nic(..) if !self.is_expected(device) => {}
                Device::Disk(disk) => {
                    self.disks.insert(VmUid(disk.volume.0));
                    self.volumes.insert(disk.volume);
                }
                Device::Nic(_, nic, _) => {
                    self.taps.insert((nic.vm, nic.index));
                }
            }
        }
    }

    /// A running guest releases the devices that it was asked to release. Returns whether there were any.
    pub fn finish_detach(&mut self, vm: VmUid) -> bool {
        let Some(domain) = self.domains.get_mut(&vm).filter(|domain| domain.state == DomainState::Running) else {
            return false;
        };
        let leaving = std::mem::take(&mut domain.detaching);
        let before = domain.spec.devices.len();
        domain.spec.devices.retain(|device| !leaving.contains(&device.key()));
        before != domain.spec.devices.len()
    }

    fn cpu_obstacle(&self, others: &[&DomainSpec], spec: &DomainSpec) -> Option<Obstacle> {
        let mut in_use = BTreeMap::new();
        for other in others {
            in_use.extend(other.resources.exclusive_threads().map(|thread| (thread, other.metadata.vm)));
        }
        for thread in spec.resources.exclusive_threads() {
            if self.inventory.topology.thread(thread).is_none() {
                return Some(Obstacle::NoThread(thread));
            }
            if let Some(by) = in_use.get(&thread) {
                return Some(Obstacle::ThreadInUse { thread, used_by: *by });
            }
        }
        let usable = self.inventory.topology.threads.len() - self.inventory.reserve.len();
        let own = spec.resources.exclusive_threads().count();
        let capacity = 1000 * u64::try_from(usable.saturating_sub(in_use.len() + own)).unwrap_or(0);
        let promised: u64 = others.iter().map(|other| other.resources.shared_cpu).sum();
        let (desired, left) = (spec.resources.shared_cpu, capacity.saturating_sub(promised));
        // A pinned domain must leave enough threads for the shared-CPU domains.
        let is_short = desired > left || own > 0 && promised > capacity;
        is_short.then_some(Obstacle::NotEnoughSharedCpu { requested: desired, free: left })
    }

    fn memory_obstacle(&self, others: &[&DomainSpec], spec: &DomainSpec) -> Option<Obstacle> {
        let mut given: BTreeMap<(NodeId, PageSize), u64> = BTreeMap::new();
        for part in others.iter().flat_map(|other| &other.resources.memory) {
            *given.entry((part.node, part.page)).or_default() += part.count;
        }
        for part in &spec.resources.memory {
            let (node, page, desired) = (part.node, part.page, part.count);
            let in_use = given.entry((node, page)).or_default();
            let left = self.total_pages(node, page).saturating_sub(*in_use);
            if desired > left {
                return Some(Obstacle::NotEnoughPages { node, page, requested: desired, free: left });
            }
            *in_use += desired;
        }
        let ordinary = |spec: &DomainSpec| spec.resources.overhead.saturating_add(spec.resources.ordinary_memory()).0;
        let total: u64 = self.inventory.memory.iter().map(|node| node.ordinary.0).sum();
        let in_use: u64 = others.iter().map(|other| ordinary(other)).sum();
        let (desired, left) = (Bytes(ordinary(spec)), Bytes(total.saturating_sub(in_use)));
        (desired > left).then_some(Obstacle::NotEnoughMemory { requested: desired, free: left })
    }

    /// Total number of pages of this size on this node.
    fn total_pages(&self, node: NodeId, page: PageSize) -> u64 {
        if page == PageSize::Small {
            let ordinary = self.inventory.memory.iter().filter(|memory| memory.node == node);
            return ordinary.map(|memory| memory.ordinary.0 / page.bytes().0).sum();
        }
        let pools = self.inventory.hugepages.iter().filter(|pool| pool.node == node && pool.page == page);
        pools.map(|pool| pool.total).sum()
    }

    fn device_obstacle(&self, others: &[&DomainSpec], spec: &DomainSpec) -> Option<Obstacle> {
        spec.resources.devices.iter().find_map(|device| {
            if self.inventory.device(*device).is_none() {
                return Some(Obstacle::NoDevice(*device));
            }
            let holder = others.iter().find(|other| other.resources.devices.contains(device));
            holder.map(|other| Obstacle::DeviceInUse { device: *device, used_by: other.metadata.vm })
        })
    }

    /// A running guest stops, by itself or because its QEMU process ended.
    pub fn guest_ends(&mut self, vm: VmUid, reason: StopReason, now: Option<Timestamp>) {
        if let Some(domain) = self.domains.get_mut(&vm)
            && domain.state.is_active()
        {
            domain.state = DomainState::Stopped(reason);
            domain.since = now;
        }
    }

    /// Marks the start of a domain as unverified, as if the daemon had died or QEMU had not answered after the start.
    pub fn mark_unverified(&mut self, vm: VmUid) {
        if let Some(domain) = self.domains.get_mut(&vm) {
            domain.is_verified = false;
        }
    }

    /// The kernel of a running guest panics; QEMU keeps running.
    pub fn guest_panics(&mut self, vm: VmUid, now: Option<Timestamp>) {
        self.change_state(vm, DomainState::Running, DomainState::Panicked, now);
    }

    fn change_state(&mut self, vm: VmUid, from: DomainState, to: DomainState, now: Option<Timestamp>) {
        if let Some(domain) = self.domains.get_mut(&vm).filter(|domain| domain.state == from) {
            domain.state = to;
            domain.since = now;
        }
    }

    /// Deletes a domain and its running guest. The disk stays.
    pub fn lose_domain(&mut self, vm: VmUid) {
        self.domains.remove(&vm);
    }

    /// The machine loses power: all guests stop, and the reason is unknown later.
    pub fn lose_power(&mut self) {
        for domain in self.domains.values_mut().filter(|domain| domain.state.is_active()) {
            domain.state = DomainState::Stopped(StopReason::Unknown);
            domain.since = None;
        }
        self.taps.clear();
        self.transfers.clear();
        self.is_reachable = true;
    }

    fn check_reachable(&self) -> Result<(), BackendError> {
        if self.is_reachable {
            return Ok(());
        }
        Err(BackendError::Unreachable {
            target: "the simulated hypervisor".into(),
            message: "its daemon is not running".into(),
        })
    }
}

fn to_observed_devices(devices: &[Device]) -> Vec<ObservedDevice> {
    let mut observed: Vec<_> = devices.iter().map(Device::as_observed).collect();
    observed.sort_unstable();
    observed
}

fn tune(spec: &mut DomainSpec, settings: &berth_host::device::LiveSettings) {
    spec.guest.hardware.boot_limits = settings.boot_limits;
    for device in &mut spec.devices {
        if let Device::Nic(_, nic, _) = device {
            nic.options.link_down = settings.down_links.contains(&nic.address.mac);
        }
    }
}

#[cfg(test)]
mod tests;
