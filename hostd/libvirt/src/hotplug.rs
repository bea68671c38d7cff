//! Attaches, detaches and changes devices of a running domain, both live and in its definition.
//!
//! Each operation checks both and does only what is missing, so it can be repeated after an interruption. Detaching is
//! only a request: libvirt returns immediately, and sends an event when the guest has released the device.

use std::collections::{BTreeMap, BTreeSet};

use berth_host::backend::BackendError;
use berth_host::device::Device;
use berth_model::network::HostNic;
use berth_model::vm::{DeviceKey, NicModel, TableCache};
use berth_model::volume::{Disk, DiskBus};
use berth_model::{Bytes, VmUid};
use roxmltree::{Document, Node};
use virt::domain::Domain;
use virt_sys as sys;

use crate::backup::has_unsafe_exports;
use crate::capabilities::Capabilities;
use crate::element::Element;
use crate::execute::LibvirtBackend;
use crate::ffi;
use crate::inspect::DomainAccessError;
use crate::killpoint::reached;
use crate::metadata::child;
use crate::xml::disk::{self, DiskSlot, VolumeFile};
use crate::xml::nic::{self, TapDevices};
use crate::xml::slots::{self, PciSlot};
use crate::xml::{BaseImage, guest};
use crate::{backup, block, scan, xml};

const AFFECT_LIVE: u32 = sys::VIR_DOMAIN_AFFECT_LIVE;
const AFFECT_CONFIG: u32 = sys::VIR_DOMAIN_AFFECT_CONFIG;

/// Devices in a domain's XML, live or in its definition.
pub(crate) struct DomainDevices {
    /// Target and alias of each disk.
    disks: Vec<(String, String)>,
    /// Alias of each NIC.
    nics: Vec<String>,
    has_scsi_controller: bool,
    write_through: bool,
    /// The PCI slot of each device, by its alias.
    slots: BTreeMap<String, PciSlot>,
    /// Empty if the domain has its spare slots in root ports.
    free_bridge_slots: BTreeSet<PciSlot>,
    iothreads: u32,
    cpus: u32,
}

impl DomainDevices {
    pub(crate) fn parse(xml: &str) -> Option<Self> {
        let document = Document::parse(xml).ok()?;
        let domain = document.root_element();
        let devices = child(domain, "devices")?;
        let named = |name: &'static str| devices.children().filter(move |node| node.has_tag_name(name));
        let part = |node: Node<'_, '_>, name, attribute| {
            child(node, name).and_then(|node| node.attribute(attribute)).unwrap_or_default().to_owned()
        };
        let number = |name| child(domain, name).and_then(|node| node.text()?.trim().parse().ok());
        Some(Self {
            disks: named("disk").map(|disk| (part(disk, "target", "dev"), part(disk, "alias", "name"))).collect(),
            nics: named("interface").map(|nic| part(nic, "alias", "name")).collect(),
            write_through: named("disk").any(|node| disk::is_write_through(&part(node, "driver", "cache"))),
            has_scsi_controller: named("controller").any(|node| node.attribute("type") == Some("scsi")),
            slots: devices
                .children()
                .filter_map(|node| Some((part(node, "alias", "name"), PciSlot::of(node)?)))
                .collect(),
            free_bridge_slots: slots::free_bridge_slots(devices),
            iothreads: number("iothreads").unwrap_or(0),
            cpus: number("vcpu").unwrap_or(1),
        })
    }

    pub(crate) fn target_of(&self, alias: &str) -> Option<&str> {
        self.disks.iter().find(|(_, candidate)| candidate == alias).map(|(target, _)| target.as_str())
    }

    fn has_device(&self, alias: &str) -> bool {
        self.target_of(alias).is_some() || self.nics.iter().any(|candidate| candidate == alias)
    }
}

/// Devices of the running domain and of its definition.
struct LiveAndConfig {
    live: DomainDevices,
    config: DomainDevices,
}

impl LiveAndConfig {
    fn of(domain: &Domain) -> Result<Self, DomainAccessError> {
        let read = |flags| {
            DomainDevices::parse(&domain.get_xml_desc(flags)?)
                .ok_or_else(|| DomainAccessError::Unexpected("its definition cannot be parsed".into()))
        };
        Ok(Self { live: read(0)?, config: read(sys::VIR_DOMAIN_XML_INACTIVE)? })
    }

    /// The slot on a bridge for a new device: the one that an interrupted attempt has given it, or else a free one.
    fn bridge_slot_for(&self, alias: &str) -> Option<PciSlot> {
        let earlier = self.config.slots.get(alias).filter(|slot| self.live.free_bridge_slots.contains(slot));
        earlier.or_else(|| self.live.free_bridge_slots.intersection(&self.config.free_bridge_slots).next()).copied()
    }

    /// Attaches a device wherever its alias is missing. The running domain comes last, because scans check it: after an
    /// interruption, the device still counts as missing.
    fn attach(&self, domain: &Domain, alias: &str, device: &Element) -> Result<(), DomainAccessError> {
        let xml = device.render().map_err(|error| DomainAccessError::Unexpected(error.to_string()))?;
        for (part, flags) in [(&self.config, AFFECT_CONFIG), (&self.live, AFFECT_LIVE)] {
            if !part.has_device(alias) {
                domain.attach_device_flags(&xml, flags)?;
            }
            reached("plug: its definition");
        }
        Ok(())
    }
}

/// A device to attach, with its resources on this host.
#[derive(Clone, Debug)]
pub enum HotplugDevice {
    /// A volume and its file.
    Disk(Disk, VolumeFile, TableCache),
    /// A NIC and its tap device.
    Nic(HostNic, NicModel, TapDevices),
}

impl LibvirtBackend {
    /// Attaches a device to a running VM. Does nothing if it is already attached or the VM is not running.
    pub fn plug(&self, vm: VmUid, plug: HotplugDevice, capabilities: &Capabilities) -> Result<(), BackendError> {
        let capabilities = capabilities.clone();
        self.run_on_domain(vm, "PlugFailed", "attaching a device to", move |domain| match &plug {
            HotplugDevice::Disk(disk, file, table_cache) => plug_disk(domain, disk, file, *table_cache, &capabilities),
            HotplugDevice::Nic(nic, model, taps) => {
                let (both, alias) = (LiveAndConfig::of(domain)?, nic::alias(nic.address.mac));
                let slot = both.bridge_slot_for(&alias);
                let mut interface =
                    nic::nic_elements(std::iter::once(nic), *model, taps, capabilities.accelerator, slot);
                interface.try_for_each(|interface| both.attach(domain, &alias, &interface))
            }
        })?;
        // The device is attached, so this is not a failure. The next change of the domain is compared again.
        if let Err(error) = self.verify_domain(vm) {
            tracing::warn!(vm.id = %vm, %error, "cannot compare the attached device with its definition");
        }
        Ok(())
    }

    /// Asks the guest of a running VM to release a device. Does nothing if the device is not attached or the VM is not
    /// running.
    pub fn unplug(&self, vm: VmUid, device: DeviceKey) -> Result<(), BackendError> {
        self.run_on_domain(
            vm,
            "UnplugFailed",
            "detaching a device from",
            move |domain| -> Result<(), DomainAccessError> {
                let both = LiveAndConfig::of(domain)?;
                let alias = match device {
                    DeviceKey::Disk(volume) => disk::alias(volume),
                    DeviceKey::Nic(mac) => nic::alias(mac),
                };
                if both.config.has_device(&alias) {
                    ffi::detach_device(domain, &alias, AFFECT_CONFIG)?;
                }
                reached("unplug: its definition");
                if !both.live.has_device(&alias) {
                    return Ok(());
                }
                match ffi::detach_device(domain, &alias, AFFECT_LIVE) {
                    // QEMU is still processing the previous request.
                    Err(error) if error.message().contains("already in the process of unplug") => Ok(()),
                    other => Ok(other?),
                }
            },
        )
    }

    /// Increases the vCPUs and memory of a running VM, within the maximum with which it was started. Does nothing if it
    /// already has them or is not running.
    pub fn grow(&self, vm: VmUid, cpus: u32, memory: Bytes) -> Result<(), BackendError> {
        self.run_on_domain(
            vm,
            "GrowFailed",
            "adding CPUs or memory to",
            move |domain| -> Result<(), DomainAccessError> {
                for (xml_flags, flags) in [(sys::VIR_DOMAIN_XML_INACTIVE, AFFECT_CONFIG), (0, AFFECT_LIVE)] {
                    let xml = domain.get_xml_desc(xml_flags)?;
                    let document =
                        Document::parse(&xml).map_err(|error| DomainAccessError::Unexpected(error.to_string()))?;
                    let (has_cpus, has_memory) = scan::read_cpus_and_memory(document.root_element());
                    if has_cpus < cpus {
                        domain.set_vcpus_flags(cpus, flags)?;
                    }
                    if has_memory < memory {
                        let piece = xml::memory_dimm(memory.saturating_sub(has_memory)).render();
                        domain.attach_device_flags(
                            &piece.map_err(|error| DomainAccessError::Unexpected(error.to_string()))?,
                            flags,
                        )?;
                    }
                }
                tracing::info!(vm.id = %vm, cpus, %memory, "VM enlarged");
                Ok(())
            },
        )
    }

    /// Puts a CD into a drive of a running VM, or ejects it, even if the guest has locked the tray. Does nothing if the VM
    /// is not running.
    pub fn change_cd(&self, vm: VmUid, drive: usize, image: Option<BaseImage>) -> Result<(), BackendError> {
        self.run_on_domain(vm, "ChangeCdFailed", "changing a CD of", move |domain| -> Result<(), DomainAccessError> {
            let xml = domain.get_xml_desc(0)?;
            let document = Document::parse(&xml).map_err(block::unexpected)?;
            let found = scan::cd_drives(document.root_element()).nth(drive);
            let (target, found) =
                found.ok_or_else(|| block::unexpected(format!("it has no CD drive {}", drive + 1)))?;
            // libvirt replaces the whole element in the definition.
            let order = child(found, "boot").and_then(|boot| boot.attribute("order"));
            let element = guest::cd_drive(target, image.as_ref()).map_err(block::unexpected)?;
            let element = element.children(order.map(|order| Element::new("boot").attr("order", order)));
            let xml = element.render().map_err(block::unexpected)?;
            // The running domain comes last, because scans check it.
            for flags in [AFFECT_CONFIG, AFFECT_LIVE | sys::VIR_DOMAIN_DEVICE_MODIFY_FORCE] {
                domain.update_device_flags(&xml, flags)?;
            }
            tracing::info!(vm.id = %vm, drive = drive + 1, "CD changed");
            Ok(())
        })
    }

    /// Does nothing if the disk is that large already, or the VM is not running.
    pub fn grow_boot_disk(&self, vm: VmUid, size: Bytes) -> Result<(), BackendError> {
        self.run_on_domain(vm, "AdjustFailed", "enlarging the boot disk of", move |domain| {
            let disk =
                block::read_disks(domain)?.into_iter().find(|disk| disk.volume.is_some_and(|volume| volume.0 == vm.0));
            grow_disk(domain, &disk.ok_or_else(|| block::unexpected("it has no boot disk"))?.name, size)
        })
    }

    /// Applies the size and I/O limits of disks to a running VM. Does nothing if the VM is not running.
    pub fn adjust_disks(&self, vm: VmUid, devices: Vec<Device>) -> Result<(), BackendError> {
        self.run_on_domain(
            vm,
            "AdjustFailed",
            "changing the disks of",
            move |domain| -> Result<(), DomainAccessError> {
                let both = LiveAndConfig::of(domain)?;
                for device in &devices {
                    let Device::Disk(disk) = device else { continue };
                    let alias = disk::alias(disk.volume);
                    let Some(target) = both.live.target_of(&alias) else { continue };
                    grow_disk(domain, target, disk.spec.size)?;
                    let limits = disk.spec.limits;
                    let (bytes, iops) = (limits.bandwidth.map_or(0, |bytes| bytes.0), limits.iops.unwrap_or(0));
                    ffi::set_disk_limits(domain, target, bytes, iops, AFFECT_LIVE)?;
                    if let Some(target) = both.config.target_of(&alias) {
                        ffi::set_disk_limits(domain, target, bytes, iops, AFFECT_CONFIG)?;
                    }
                }
                Ok(())
            },
        )
    }
}

fn grow_disk(domain: &Domain, target: &str, size: Bytes) -> Result<(), DomainAccessError> {
    let current = domain.get_block_info(target, 0)?;
    if current.capacity >= size.0 {
        return Ok(());
    }
    let live = block::find_disk(domain, target)?;
    // Only a QEMU grows it, and this one may not write.
    if live.is_read_only && live.kind == disk::DiskKind::Qcow2Device {
        return Ok(());
    }
    // QEMU does not resize a disk with a bitmap that was in use during a crash.
    backup::remove_bitmaps(domain, &live, |_| true)?;
    // LVM rounds sizes up, and a device is used whole.
    let bytes = if live.kind == disk::DiskKind::RawDevice { size.0.max(current.physical) } else { size.0 };
    domain.block_resize(target, bytes, sys::VIR_DOMAIN_BLOCK_RESIZE_BYTES)?;
    tracing::info!(disk = %live.path.display(), %size, "volume enlarged");
    Ok(())
}

fn plug_disk(
    domain: &Domain,
    disk: &Disk,
    file: &VolumeFile,
    table_cache: TableCache,
    capabilities: &Capabilities,
) -> Result<(), DomainAccessError> {
    if disk.bus == DiskBus::Scsi {
        add_scsi_controller(domain)?;
    }
    let both = LiveAndConfig::of(domain)?;
    let alias = disk::alias(disk.volume);
    let taken: BTreeSet<&str> =
        both.live.disks.iter().chain(&both.config.disks).map(|(target, _)| target.as_str()).collect();
    let existing_target = both.live.target_of(&alias).or_else(|| both.config.target_of(&alias)).map(str::to_owned);
    let target = existing_target.unwrap_or_else(|| disk::free_target(disk.bus, |name| taken.contains(name)));
    // Distribute the disks over the IOThreads.
    let count = u32::try_from(both.live.disks.len()).unwrap_or(0);
    let usable_iothreads = if has_unsafe_exports(domain)? { 0 } else { both.live.iothreads };
    let iothread = count.checked_rem(usable_iothreads).map_or(0, |at| at + 1);
    let on_bridge = both.bridge_slot_for(&alias).filter(|_| disk.bus == DiskBus::Virtio);
    let slot = DiskSlot {
        target: &target,
        iothread,
        cpus: both.live.cpus,
        on_bridge,
        table_cache,
        write_through: both.live.write_through,
    };
    let element = disk::volume_disk(disk, file, capabilities, slot)
        .map_err(|error| DomainAccessError::Unexpected(error.to_string()))?;
    both.attach(domain, &alias, &element)
}

/// A domain gets its SCSI controller with the first disk that needs it.
fn add_scsi_controller(domain: &Domain) -> Result<(), DomainAccessError> {
    let both = LiveAndConfig::of(domain)?;
    let xml = disk::scsi_controller(both.bridge_slot_for("scsi0")).render().map_err(block::unexpected)?;
    for (part, flags) in [(&both.live, AFFECT_LIVE), (&both.config, AFFECT_CONFIG)] {
        if !part.has_scsi_controller {
            domain.attach_device_flags(&xml, flags)?;
        }
    }
    Ok(())
}
