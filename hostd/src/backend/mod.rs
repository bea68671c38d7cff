//! The host's [`Backend`]: files through berth-hoststorage, domains through berth-libvirt. It makes no decisions.

mod forced_stop;
mod migration;
mod secure_boot;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::lchown;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use berth_host::backend::{Backend, BackendError, ObservedDomain};
use berth_host::device::Device;
use berth_host::expected_nics::{ExpectedNic, ExpectedNics, NicChanges};
use berth_host::shared_cpus::CpuAffinity;
use berth_host::step::{DiskLocations, DomainSpec, Step};
use berth_hostnet::{Error as NetworkError, HostNet};
use berth_hoststorage::seed::{NetworkConfig, Seed, Seeds};
use berth_hoststorage::{StorageError, netconfig};
use berth_hostsys::in_use::DevicesInUse;
use berth_hostsys::qemu::QemuProcess;
use berth_libvirt::killpoint::reached;
use berth_libvirt::metadata::domain_name;
use berth_libvirt::{
    Capabilities, HotplugDevice, LibvirtBackend, QemuUser, SpareSlots, StatsDetail, TapDevices, TpmStatePolicy,
    VmFiles, VmStats, VolumeFile,
};
use berth_model::host::{PciAddress, StoragePool};
use berth_model::image::{ImageOnHost, Sha256Digest};
use berth_model::network::{HostNetwork, HostNic};
use berth_model::session::SeedData;
use berth_model::vm::{Accelerator, TableCache};
use berth_model::{Bytes, VmUid, VolumeUid};

use crate::confinement::{self, Confinement};
use crate::console::Consoles;
use crate::guests::GuestAccess;
use crate::metrics::VmStatsSource;
use crate::migration::Migrations;
use crate::paths::Paths;
use crate::storage::HostStorage;
use crate::vnc::VncSockets;

use forced_stop::ForcedStops;
pub(crate) use migration::GuestFiles;

/// Kernel device that processes guests' packets without QEMU, if it exists.
const VHOST_NET: &str = "/dev/vhost-net";

/// Files, networks and domains of this host. Calls block.
#[derive(Debug)]
pub struct HostBackend {
    libvirt: LibvirtBackend,
    storage: Arc<HostStorage>,
    images_dir: PathBuf,
    secure_boot_certificates: Option<PathBuf>,
    seeds: Seeds,
    vnc_sockets: VncSockets,
    frozen_guests_dir: PathBuf,
    forced_stops: ForcedStops,
    confinement: Confinement,
    consoles: Consoles,
    capabilities: Mutex<Option<(Accelerator, Arc<Capabilities>)>>,
    net: HostNet,
    /// The driver changes it, so nothing that blocks may be done under its lock.
    expected_nics: Mutex<ExpectedNics>,
    /// Hold it from reading `expected_nics` until the tap devices are created or removed; otherwise an older list could
    /// remove what a newer one added.
    taps_lock: Mutex<()>,
    /// Queue pairs of the NICs of guests that have migrated here, by index. A guest keeps those of its start, although a VM
    /// that has got more CPUs since is expected to have more.
    arrived_queues: Mutex<BTreeMap<VmUid, BTreeMap<u32, u32>>>,
    /// Set right after the agent has started, because migrations need the agent and the agent needs this backend.
    migrations: OnceLock<Weak<Migrations>>,
}

impl HostBackend {
    /// Opens the directories, which must exist. Connects to libvirt when it is first needed.
    pub fn open(
        dirs: &Paths,
        libvirt: LibvirtBackend,
        consoles: Consoles,
        net: HostNet,
        confinement: Confinement,
    ) -> Result<Self, StorageError> {
        Ok(Self {
            storage: Arc::new(HostStorage::open(dirs, libvirt.clone())?),
            libvirt,
            images_dir: dirs.images.clone(),
            secure_boot_certificates: None,
            seeds: Seeds::open(&dirs.seeds)?,
            vnc_sockets: VncSockets(dirs.vnc.clone()),
            frozen_guests_dir: dirs.frozen_guests_dir.clone(),
            forced_stops: ForcedStops::new(dirs.frozen_guests_dir.with_file_name("abandoned")),
            confinement,
            consoles,
            capabilities: Mutex::new(None),
            net,
            expected_nics: Mutex::default(),
            taps_lock: Mutex::default(),
            arrived_queues: Mutex::default(),
            migrations: OnceLock::new(),
        })
    }

    #[must_use]
    pub fn with_secure_boot_certificates(self, secure_boot_certificates: Option<PathBuf>) -> Self {
        Self { secure_boot_certificates, ..self }
    }

    /// Steps of migrations wait until this was called.
    pub(crate) fn set_migrations(&self, migrations: &Arc<Migrations>) {
        self.migrations.get_or_init(|| Arc::downgrade(migrations));
    }

    pub fn libvirt(&self) -> &LibvirtBackend {
        &self.libvirt
    }

    pub fn images_dir(&self) -> &Path {
        &self.images_dir
    }

    /// Finds every image file and verifies the new ones. The first call reads gigabytes.
    pub fn scan_images(&self) -> Result<BTreeMap<Sha256Digest, ImageOnHost>, StorageError> {
        self.storage.images.scan(self.storage.is_stopping())
    }

    pub(crate) fn storage(&self) -> &Arc<HostStorage> {
        &self.storage
    }

    /// Discards the known capabilities of libvirt. Call this after a reconnect: libvirt or QEMU may have another version.
    pub fn forget_capabilities(&self) {
        *self.capabilities.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// The capabilities of libvirt and QEMU. The first call may take seconds, so make it before a VM needs the answer.
    pub fn capabilities(&self, accelerator: Accelerator) -> Result<Arc<Capabilities>, BackendError> {
        let mut cached = self.capabilities.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((of, capabilities)) = &*cached
            && *of == accelerator
        {
            return Ok(Arc::clone(capabilities));
        }
        let capabilities = Arc::new(Capabilities::probe(&self.libvirt.options().uri, accelerator)?);
        *cached = Some((accelerator, Arc::clone(&capabilities)));
        Ok(capabilities)
    }

    /// Which user each VM's QEMU runs as.
    pub fn confinement(&self) -> &Confinement {
        &self.confinement
    }

    pub fn networks(&self) -> &HostNet {
        &self.net
    }

    /// A question about its disks would hang such a QEMU, and keep one of libvirt's threads.
    fn vms_not_to_ask(&self) -> Vec<VmUid> {
        let abandoned = self.forced_stops.abandoned_vms().map(|(vm, _)| vm);
        abandoned.chain(self.storage.vms_waiting_for_ceph()).chain(self.storage.vms_without_pool()).collect()
    }

    fn lock_expected_nics(&self) -> MutexGuard<'_, ExpectedNics> {
        self.expected_nics.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn find_expected_nic(&self, nic: &HostNic) -> Option<ExpectedNic> {
        let (network, nic) = self.lock_expected_nics().find(nic).cloned()?;
        Some((network, self.with_arrived_queues(nic)))
    }

    fn lock_arrived_queues(&self) -> MutexGuard<'_, BTreeMap<VmUid, BTreeMap<u32, u32>>> {
        self.arrived_queues.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn with_arrived_queues(&self, nic: HostNic) -> HostNic {
        let queues = self.lock_arrived_queues().get(&nic.vm).and_then(|queues| queues.get(&nic.index).copied());
        HostNic { queues: queues.unwrap_or(nic.queues), ..nic }
    }

    fn lock_taps(&self) -> MutexGuard<'_, ()> {
        self.taps_lock.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Creates the tap devices of a VM from the current list of NICs, which may be newer than `domain`. A NIC that was
    /// removed in the meantime gets none, because nothing would delete it.
    fn create_taps(&self, domain: &DomainSpec) -> Result<(), NetworkError> {
        let _turn = self.lock_taps();
        let mut desired = domain.nics().filter_map(|(_, nic)| self.find_expected_nic(nic));
        desired.try_for_each(|(network, nic)| self.net.ensure_nic(&network, &nic))
    }

    /// Removes the tap devices of a VM that is not running.
    fn remove_taps(&self, vm: VmUid) -> Result<(), NetworkError> {
        let _turn = self.lock_taps();
        let nics = self.net.scan_nics()?.into_iter().filter(|nic| nic.vm == vm);
        nics.into_iter().try_for_each(|nic| self.net.remove_nic(nic.vm, nic.index))
    }

    fn prepare_files(&self, domain: &DomainSpec) -> Result<(), StorageError> {
        self.storage.prepare_boot_disk(domain)?;
        reached("prepare: its disk");
        let generated = netconfig::render(domain);
        let SeedData { user_data, vendor_data, network_config, file_disks: _ } = &domain.seed_data;
        self.seeds.write(&Seed {
            vm: domain.metadata.vm,
            hostname: &domain.metadata.name,
            format: domain.guest.seed,
            user_data: user_data.as_ref().map(|data| &data.0[..]),
            vendor_data: vendor_data.as_ref().map(|data| &data.0[..]),
            network_config: match network_config {
                Some(given) => NetworkConfig::Given(&given.0),
                None => NetworkConfig::Generated(generated.as_bytes()),
            },
        })?;
        reached("prepare: its seed");
        domain
            .disks()
            .try_for_each(|disk| self.storage.prepare_volume(&domain.metadata, disk, &domain.locations).map(drop))
    }

    /// Total and free space for disks.
    pub fn pool(&self) -> Result<StoragePool, StorageError> {
        self.storage.pools.local().pool()
    }

    fn plug(
        &self,
        vm: VmUid,
        device: &Device,
        locations: &DiskLocations,
        table_cache: TableCache,
    ) -> Result<(), BackendError> {
        // If the guest already has the volume, only the guest may write to it.
        let observed = self.libvirt.scan()?.into_iter().find(|observed| observed.metadata.vm == vm);
        let Some(observed) = observed.filter(|observed| !observed.devices.contains(&device.as_observed())) else {
            return Ok(());
        };
        let plug = match device {
            Device::Disk(disk) => {
                let what = || format!("preparing volume {} for VM {vm}", disk.name);
                let file = self
                    .storage
                    .prepare_volume(&observed.metadata, disk, locations)
                    .map_err(|error| error.into_backend_error(what()))?;
                HotplugDevice::Disk(disk.clone(), file, table_cache)
            }
            Device::Nic(_, nic, model) => {
                let _turn = self.lock_taps();
                self.lock_arrived_queues().get_mut(&vm).map(|queues| queues.remove(&nic.index));
                let Some((network, nic)) = &self.find_expected_nic(nic) else { return Ok(()) };
                let what =
                    |error| network_error(format!("creating the tap device for {} of VM {vm}", device.key()), &error);
                self.net.ensure_nic(network, nic).map_err(what)?;
                HotplugDevice::Nic(nic.clone(), *model, tap_devices([(network, nic)]))
            }
        };
        reached(if device.key().volume().is_some() { "plug: its file" } else { "plug: its tap" });
        let capabilities = self.capabilities(observed.accelerator)?;
        let plugged = self.libvirt.plug(vm, plug, &capabilities);
        self.storage.note_ceph_clients(vm, observed.metadata.stamp);
        plugged
    }

    fn repin(&self, vm: VmUid, affinity: &CpuAffinity) -> Result<(), BackendError> {
        self.libvirt.repin(vm, affinity)?;
        if let Some(process) = QemuProcess::find(Path::new("/"), &domain_name(vm)) {
            process.move_helper_threads(&affinity.emulator);
        }
        Ok(())
    }

    fn adjust(
        &self,
        vm: VmUid,
        devices: &[Device],
        boot_size: Option<Bytes>,
        locations: &DiskLocations,
    ) -> Result<(), BackendError> {
        if let Some(size) = boot_size {
            self.storage
                .grow_device(VolumeUid(vm.0), size, locations)
                .map_err(|error| error.into_backend_error("enlarging the boot disk"))?;
            self.libvirt.grow_boot_disk(vm, size)?;
        }
        for device in devices {
            let Device::Disk(disk) = device else { continue };
            self.storage
                .grow_device(disk.volume, disk.spec.size, locations)
                .map_err(|error| error.into_backend_error(format!("enlarging volume {}", disk.name)))?;
        }
        self.libvirt.adjust_disks(vm, devices.to_vec())
    }

    fn start(&self, domain: &DomainSpec) -> Result<(), BackendError> {
        let what = || format!("starting VM {}", domain.metadata.name);
        check_devices_unused(&domain.resources.devices, &what)?;
        // Verifies the images again, so that a VM never starts from one that was altered after the preparation.
        let boot_disk = self.storage.prepare_boot_disk(domain).map_err(|error| error.into_backend_error(what()))?;
        let volumes = domain.disks().map(|disk| self.storage.prepare_volume(&domain.metadata, disk, &domain.locations));
        let volumes = volumes.collect::<Result<_, _>>().map_err(|error| error.into_backend_error(what()))?;
        let (mut files, capabilities) = self.prepare_run(domain, boot_disk, volumes, &what)?;
        // A repeated step may find the guest running.
        let is_running = || QemuProcess::find(Path::new("/"), &domain_name(domain.metadata.vm)).is_some();
        if domain.guest.firmware == berth_model::vm::Firmware::SecureBoot && !is_running() {
            let certificates = self.secure_boot_certificates.as_deref().filter(|_| domain.machine.edition >= 1);
            files.notes = secure_boot::prepare(&files.nvram, certificates, &capabilities);
        }
        if let Some(memory) =
            self.storage.take_saved_memory(domain).map_err(|error| error.into_backend_error(what()))?
            && !is_running()
        {
            let obstacle = memory.obstacle.map(str::to_owned).or_else(|| {
                self.continue_guest(domain, &files, &capabilities, &memory.path).err().map(|error| error.to_string())
            });
            files.notes.extend(
                obstacle.map(|reason| format!("The guest has booted without the memory of its snapshot: {reason}.")),
            );
        }
        let rendered = self.libvirt.start(domain, &files, &capabilities).map_err(confinement::explain_start_error)?;
        self.storage.note_ceph_clients(domain.metadata.vm, domain.metadata.stamp);
        for sentence in rendered.degraded {
            tracing::warn!(vm.id = %domain.metadata.vm, "{sentence}");
        }
        Ok(())
    }

    fn continue_guest(
        &self,
        domain: &DomainSpec,
        files: &VmFiles,
        capabilities: &Capabilities,
        memory: &Path,
    ) -> Result<(), BackendError> {
        self.libvirt.start_from_memory(domain, files, capabilities, memory)?;
        if let Some(migrations) = self.migrations.wait().upgrade() {
            migrations.set_guest_clock(domain.metadata.vm);
        }
        Ok(())
    }

    /// Sets up the consoles of a QEMU that is about to start with these disks, and collects its files.
    fn prepare_run(
        &self,
        domain: &DomainSpec,
        (boot_disk, spare_slots): (VolumeFile, SpareSlots),
        volumes: Vec<VolumeFile>,
        what: &impl Fn() -> String,
    ) -> Result<(VmFiles, Arc<Capabilities>), BackendError> {
        let vm = domain.metadata.vm;
        let console_error = |error| BackendError::Failed {
            reason: "ConsoleFailed",
            operation: what(),
            message: format!("cannot set up its serial or graphical console: {error}"),
        };
        let storage_error = |error: StorageError| error.into_backend_error(what());
        let console_socket = self.consoles.prepare(vm).map_err(console_error)?;
        let screen = self.vnc_sockets.create_vm_dir(vm).map_err(console_error)?;
        reached("start: its console");
        let capabilities = self.capabilities(domain.accelerator)?;
        let qemu_user = self.confinement.user_of(vm, capabilities.qemu_user);
        if let Some(QemuUser { uid, gid }) = qemu_user.or(capabilities.qemu_user) {
            // libvirt changes the owner of the disks, but not of these two.
            for path in [&console_socket, &screen] {
                lchown(path, Some(uid), Some(gid)).map_err(console_error)?;
            }
        }
        let media = domain.guest.media.iter().map(|image| self.storage.image(image.sha256));
        let VolumeFile { path, lower, base_image, kind, sector_size, io_support, is_preallocated } = boot_disk;
        let files = VmFiles {
            disk: path,
            lower,
            disk_kind: kind,
            sector_size,
            base_image,
            io_support,
            is_preallocated,
            volumes,
            nvram: self.storage.pools.local().nvram_path(vm),
            media: media.collect::<Result<_, _>>().map_err(storage_error)?,
            seed: self.seeds.exists(vm).map_err(storage_error)?.then(|| self.seeds.path(vm)),
            file_disks: self
                .seeds
                .write_file_disks(vm, &domain.guest, &domain.seed_data.file_disks)
                .map_err(storage_error)?,
            taps: tap_devices(domain.nics()),
            vnc_socket: Some(self.vnc_sockets.socket(vm)),
            console_socket,
            qemu_user,
            spare_slots,
            notes: Vec::new(),
        };
        Ok((files, capabilities))
    }

    fn remove(&self, vm: VmUid, with_disk: bool) -> Result<(), BackendError> {
        self.libvirt.undefine(vm, if with_disk { TpmStatePolicy::Delete } else { TpmStatePolicy::Keep })?;
        reached("remove: its definition");
        self.lock_arrived_queues().remove(&vm);
        self.remove_taps(vm).map_err(|error| network_error(format!("removing the tap devices of VM {vm}"), &error))?;
        reached("remove: its taps");
        let what = || format!("removing the files of VM {vm}");
        self.seeds.remove(vm).map_err(|error| error.into_backend_error(what()))?;
        reached("remove: its seed");
        if with_disk {
            self.storage.forget_firmware(vm).map_err(|error| error.into_backend_error(what()))?;
            self.storage.pools.local().remove(vm).map_err(|error| error.into_backend_error(what()))?;
            reached("remove: its disk");
        }
        let sockets = self.vnc_sockets.remove(vm).and_then(|()| self.consoles.remove(vm));
        sockets.map_err(|error| BackendError::Failed {
            reason: "StorageFailed",
            operation: what(),
            message: error.to_string(),
        })
    }
}

impl Backend for HostBackend {
    fn scan(&self) -> Result<Vec<ObservedDomain>, BackendError> {
        let mut domains = self.storage.scan()?;
        self.forced_stops.mark(&mut domains);
        Ok(domains)
    }

    fn execute(&self, step: &Step) -> Result<(), BackendError> {
        let outcome = match step {
            Step::Prepare(domain) => {
                let what = || format!("preparing VM {}", domain.metadata.name);
                self.prepare_files(domain).map_err(|error| error.into_backend_error(what()))?;
                reached("prepare: its volumes");
                self.lock_arrived_queues().remove(&domain.metadata.vm);
                self.create_taps(domain).map_err(|error| network_error(what(), &error))
            }
            Step::Start(domain) => self.start(domain),
            Step::Shutdown(vm) => self.libvirt.shutdown(*vm),
            Step::ForceOff(vm) => self.forced_stops.force_off(&self.libvirt, *vm),
            Step::Repin { vm, affinity } => self.repin(*vm, affinity),
            Step::ReadBack(vm) => self.libvirt.verify_domain(*vm),
            Step::Plug { vm, device, locations, table_cache } => self.plug(*vm, device, locations, *table_cache),
            Step::Unplug { vm, device } => self.libvirt.unplug(*vm, *device),
            Step::Adjust { vm, devices, boot_size, locations } => self.adjust(*vm, devices, *boot_size, locations),
            Step::Tune { vm, settings } => self.libvirt.tune(*vm, settings.clone()),
            Step::ChangeCd { vm, drive, image } => {
                let file = image.as_ref().map(|image| self.storage.image(image.sha256)).transpose();
                let file = file.map_err(|error| error.into_backend_error(format!("changing a CD of VM {vm}")));
                file.and_then(|file| self.libvirt.change_cd(*vm, *drive, file))
            }
            Step::Grow { vm, cpus, memory } => self.libvirt.grow(*vm, *cpus, *memory),
            Step::Pause(vm) => {
                // Somebody may have continued the guest past its migration, whose note would then forbid the next resume.
                self.libvirt.forget_departure(*vm)?;
                self.libvirt.pause(*vm)
            }
            Step::Resume { vm, .. } => self.storage.resume(*vm),
            Step::Reset { vm, .. } => self.libvirt.reset(*vm),
            Step::Remove { vm, with_disk } => self.remove(*vm, *with_disk),
            Step::Migration { vm, migration, action } => match self.migrations.wait().upgrade() {
                Some(migrations) => migrations.execute(*vm, *migration, action),
                None => Err(BackendError::Unreachable { target: "the host".into(), message: "it is stopping".into() }),
            },
        };
        reached(step.name());
        outcome
    }

    fn update_expected_nics(&self, changes: NicChanges) {
        self.lock_expected_nics().apply(changes);
    }

    fn sync_taps(&self) -> Result<(), BackendError> {
        let _turn = self.lock_taps();
        let expected = self.lock_expected_nics();
        let networks: BTreeMap<_, _> = expected.iter().map(|(network, _)| (network.uid, network)).collect();
        let networks: Vec<_> = networks.into_values().cloned().collect();
        let nics: Vec<_> = expected.iter().map(|(_, nic)| self.with_arrived_queues(nic.clone())).collect();
        drop(expected);
        let result = self.net.reconcile(&networks, &nics);
        result.map(drop).map_err(|error| network_error("configuring the guest networks".into(), &error))
    }

    fn has_leftovers(&self, vm: VmUid) -> Result<bool, BackendError> {
        let what = || format!("checking for leftovers of VM {vm}");
        Ok(self.libvirt.has_domain(vm)?
            || self.seeds.exists(vm).map_err(|error| error.into_backend_error(what()))?
            || self.storage.pools.local().exists(vm).map_err(|error| error.into_backend_error(what()))?
            || self.net.scan_nics().map_err(|error| network_error(what(), &error))?.iter().any(|nic| nic.vm == vm))
    }
}

/// The tap devices of these NICs.
fn tap_devices<'a>(nics: impl IntoIterator<Item = (&'a HostNetwork, &'a HostNic)>) -> TapDevices {
    let taps =
        nics.into_iter().map(|(network, nic)| (berth_hostnet::tap_name(nic.vm, nic.index), network.spec.link.mtu));
    TapDevices { names_and_mtus: taps.collect(), vhost: fs::File::open(VHOST_NET).is_ok() }
}

fn network_error(what: String, error: &NetworkError) -> BackendError {
    BackendError::Failed { reason: error.reason(), operation: what, message: error.to_string() }
}
impl GuestAccess for HostBackend {
    fn consoles(&self) -> Option<&Consoles> {
        Some(&self.consoles)
    }
    fn vnc_socket(&self, vm: VmUid) -> Option<PathBuf> {
        Some(self.vnc_sockets.socket(vm))
    }
    fn send_agent_command(&self, vm: VmUid, command: String, within: Duration) -> Result<String, BackendError> {
        self.libvirt.send_agent_command(vm, command, within)
    }
    fn reboot_guest(&self, vm: VmUid) -> Result<(), BackendError> {
        self.libvirt.reboot_guest(vm)
    }
    fn screenshot(&self, vm: VmUid) -> Result<Vec<u8>, BackendError> {
        self.libvirt.take_screenshot(vm)
    }
    fn frozen_guests_dir(&self) -> Option<PathBuf> {
        Some(self.frozen_guests_dir.clone())
    }
}

/// Checks that the host did not start to use one of these devices after it was offered to the cluster.
fn check_devices_unused(devices: &[PciAddress], what: &impl Fn() -> String) -> Result<(), BackendError> {
    if devices.is_empty() {
        return Ok(());
    }
    let refused = |reason, message| BackendError::Failed { reason, operation: what(), message };
    let claims = DevicesInUse::read(Path::new("/")).map_err(|error| refused("DevicesUnknown", error.to_string()))?;
    match devices.iter().find_map(|device| Some((device, claims.usage_of(*device)?))) {
        Some((device, used)) => Err(refused("DeviceUsedByHost", format!("{device} is used by this host: {used}"))),
        None => Ok(()),
    }
}

impl VmStatsSource for HostBackend {
    fn vm_stats(&self, limit: Duration, detail: StatsDetail) -> Result<BTreeMap<VmUid, VmStats>, BackendError> {
        self.libvirt().stats(limit, detail, self.vms_not_to_ask())
    }

    fn guest_stats(&self, limit: Duration, vms: Vec<VmUid>) -> Result<BTreeMap<VmUid, VmStats>, BackendError> {
        let skipped = self.vms_not_to_ask();
        self.libvirt().guest_stats(limit, vms.into_iter().filter(|vm| !skipped.contains(vm)).collect())
    }
}
