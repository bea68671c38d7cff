//! XML of disks: the VM's own disk, and volumes, which can be attached and detached while the VM is running.

use std::path::{Path, PathBuf};

use berth_host::step::DomainSpec;
use berth_model::storage::VolumeGroup;
use berth_model::vm::{BootDevice, TableCache, budget};
use berth_model::volume::{Disk, DiskBus, IoLimits};
use berth_model::{Bytes, VolumeUid};

use super::slots::{MODEL_ON_BRIDGE, PciSlot};
use super::{BaseImage, DiskFormat, Iothreads, RenderError, VmFiles, hardware, no_relabel, require_absolute};
use crate::capabilities::Capabilities;
use crate::ceph::CephSource;
use crate::element::Element;

/// Prefix of the alias of a volume's disk, followed by the volume's UID. libvirt keeps user-defined aliases only if they
/// start with `ua-`.
const ALIAS_PREFIX: &str = "ua-vol-";

pub(crate) const TABLE_CACHE: &str = "metadata_cache";

/// The alias of a volume's disk, which identifies it in the running domain and in the definition.
pub(crate) fn alias(volume: VolumeUid) -> String {
    format!("{ALIAS_PREFIX}{volume}")
}

/// The volume whose disk has this alias.
pub(crate) fn volume_of(alias: &str) -> Option<VolumeUid> {
    alias.strip_prefix(ALIAS_PREFIX)?.parse().ok()
}

/// The file, device or RBD image of a disk, a mirror or a backing store.
pub(crate) fn source_path<'a>(node: roxmltree::Node<'a, '_>) -> Option<&'a str> {
    let source = node.children().find(|child| child.has_tag_name("source"))?;
    ["file", "dev", "name"].into_iter().find_map(|name| source.attribute(name))
}

/// The files below the top of a disk, from the top down.
pub(crate) fn lower_paths<'a>(disk: roxmltree::Node<'a, '_>) -> impl Iterator<Item = &'a str> {
    let layers =
        std::iter::successors(Some(disk), |layer| layer.children().find(|child| child.has_tag_name("backingStore")));
    layers.skip(1).filter_map(source_path)
}

/// Prefix of the alias of a boot disk whose serial number is not its UID. It differs because such a disk is never detached.
const BOOT_ALIAS_PREFIX: &str = "ua-boot-";

/// The UID of the volume or boot disk with this alias and this serial number.
pub(crate) fn uid_of<'a>(alias: Option<&'a str>, serial: Option<&'a str>) -> Option<&'a str> {
    alias
        .and_then(|alias| alias.strip_prefix(ALIAS_PREFIX).or_else(|| alias.strip_prefix(BOOT_ALIAS_PREFIX)))
        .or(serial)
}

/// The names before `sdf` belong to the seed and the CDs.
pub(crate) const fn boot_target(bus: DiskBus) -> &'static str {
    match bus {
        DiskBus::Virtio => "vda",
        DiskBus::Scsi | DiskBus::Sata => "sdf",
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VolumeFile {
    /// Absolute path of the file.
    pub path: PathBuf,
    /// Its other layers, from the top down.
    pub lower: Vec<PathBuf>,
    /// The backing image, if the volume was created from one.
    pub base_image: Option<BaseImage>,
    pub kind: DiskKind,
    /// In bytes: 512 or 4096.
    pub sector_size: u32,
    pub io_support: HostIoSupport,
    /// Whether its space is reserved. What the guest discards is then kept.
    pub is_preallocated: bool,
}

/// How the data of a disk is stored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DiskKind {
    Qcow2File,
    /// A logical volume of a shared group.
    Qcow2Device,
    /// A thin volume or a LUN.
    RawDevice,
    /// An image in Ceph, whose path is `POOL/NAME`.
    Rbd(Box<CephSource>),
}

impl DiskKind {
    /// Of a layer, or of a disk that can get layers.
    pub fn of_qcow2(path: &Path) -> Self {
        if VolumeGroup::has_path(path) { Self::Qcow2Device } else { Self::Qcow2File }
    }

    pub(crate) const fn is_qcow2(&self) -> bool {
        matches!(self, Self::Qcow2File | Self::Qcow2Device)
    }

    const fn takes_iothreads(&self, capabilities: &Capabilities) -> bool {
        capabilities.has_working_iothreads_for_ceph || !matches!(self, Self::Rbd(_))
    }

    fn format(&self) -> &'static str {
        match self {
            Self::Qcow2File | Self::Qcow2Device => DiskFormat::Qcow2.name(),
            Self::RawDevice | Self::Rbd(_) => DiskFormat::Raw.name(),
        }
    }

    pub(crate) const fn source_type(&self) -> &'static str {
        match self {
            Self::Qcow2File => "file",
            Self::Qcow2Device | Self::RawDevice => "block",
            Self::Rbd(_) => "network",
        }
    }

    fn disk(&self) -> Element {
        Element::new("disk").attr("type", self.source_type())
    }

    /// The cache for this much of tables, if QEMU's default is too small for them.
    pub(crate) fn table_cache(&self, tables: Bytes) -> Option<Element> {
        const DEFAULT_OF_QEMU: Bytes = Bytes::mib(32);
        /// The same setting covers the reference counts.
        const FOR_REFERENCE_COUNTS: Bytes = Bytes::mib(1);
        let size = Element::with_text("max_size", tables.0 + FOR_REFERENCE_COUNTS.0).attr("unit", "bytes");
        (self.is_qcow2() && tables > DEFAULT_OF_QEMU).then(|| Element::new(TABLE_CACHE).child(size))
    }

    fn source(&self, path: &Path) -> Result<Element, RenderError> {
        match self {
            Self::Qcow2File => source(path),
            Self::Qcow2Device | Self::RawDevice => Ok(Element::new("source").attr("dev", require_absolute(path)?)),
            Self::Rbd(ceph) => Ok(ceph.to_element(path)),
        }
    }
}

/// Renders the target of a mirror. QEMU needs the size of the source, so only `length` bytes of a larger device are used.
pub(crate) fn mirror_target(file: &VolumeFile, length: Option<u64>, tables: Bytes) -> Result<String, RenderError> {
    let source = file.kind.source(&file.path)?.children(length.map(slices));
    let driver = Element::new("driver").attr("type", file.kind.format()).children(file.kind.table_cache(tables));
    Ok(file.kind.disk().child(driver).child(source).child(file.backing(tables)?).render()?)
}

/// Limits the source of a disk to its first `length` bytes.
pub(crate) fn slices(length: u64) -> Element {
    Element::new("slices").child(Element::new("slice").attr("type", "storage").attr("offset", 0).attr("size", length))
}

/// I/O features that work on this host.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HostIoSupport {
    /// Whether `O_DIRECT` works in the disk's pool.
    pub direct_io: bool,
    /// Whether the kernel accepts `io_uring` requests.
    pub io_uring: bool,
    /// Whether the kernel's limit on native AIO leaves enough for another QEMU, which would not start otherwise.
    pub native_aio: bool,
}

impl HostIoSupport {
    /// The I/O mode of disks. Linux native AIO blocks when the page cache is used; `io_uring` does not.
    fn io_mode(self, capabilities: &Capabilities) -> &'static str {
        let features = capabilities.disk;
        match (self.direct_io && self.native_aio && features.native_aio, features.io_uring && self.io_uring) {
            (true, _) => "native",
            (false, true) => "io_uring",
            (false, false) => "threads",
        }
    }
}

impl VolumeFile {
    /// Names every file, so that neither libvirt nor QEMU follows a header.
    fn backing(&self, tables: Bytes) -> Result<Element, RenderError> {
        self.lower.iter().try_rfold(backing_image(self.base_image.as_ref())?, |below, path| {
            let format =
                Element::new("format").attr("type", self.kind.format()).children(self.kind.table_cache(tables));
            Ok(Element::new("backingStore")
                .attr("type", self.kind.source_type())
                .child(format)
                .child(self.kind.source(path)?)
                .child(below))
        })
    }

    /// `tables` is the memory for the tables of a qcow2 file.
    fn driver(&self, tables: Bytes, write_through: bool, capabilities: &Capabilities) -> Element {
        let is_in_ceph = matches!(self.kind, DiskKind::Rbd(_));
        // QEMU does not fill all holes that discards leave, and would reach the end of the volume.
        let has_fixed_room = self.kind == DiskKind::Qcow2Device;
        let keeps_clusters = has_fixed_room && capabilities.keeps_discarded_clusters;
        let cache = match (self.io_support.direct_io, write_through) {
            (true, false) => "none",
            (true, true) => "directsync",
            (false, false) => "writeback",
            (false, true) => "writethrough",
        };
        Element::new("driver")
            .attr("name", "qemu")
            .attr("type", self.kind.format())
            .attr("cache", cache)
            .attr_if(!is_in_ceph, "io", self.io_support.io_mode(capabilities))
            .attr("discard", if self.is_preallocated || has_fixed_room && !keeps_clusters { "ignore" } else { "unmap" })
            .attr_if(keeps_clusters, "discard_no_unref", "on")
            // Ceph does not tell QEMU which blocks are empty, so a mirror would fill its target.
            .attr_if(is_in_ceph, "detect_zeroes", "unmap")
            // A guest that is paused until its storage is back loses nothing. One that gets the error stops its file systems.
            .attr("error_policy", "stop")
            .attr("rerror_policy", "stop")
            .children(self.kind.table_cache(tables))
    }
}

pub(crate) fn is_direct(cache: &str) -> bool {
    ["none", "directsync"].contains(&cache)
}

pub(crate) fn is_write_through(cache: &str) -> bool {
    ["directsync", "writethrough"].contains(&cache)
}

fn source(path: &Path) -> Result<Element, RenderError> {
    Ok(Element::new("source").attr("file", require_absolute(path)?))
}

fn backing_image(base: Option<&BaseImage>) -> Result<Element, RenderError> {
    Ok(match base {
        None => Element::new("backingStore"),
        Some(BaseImage { path, format: DiskFormat::Served }) => {
            /// So long a read waits for a new server, before the guest is paused.
            const RECONNECT_SECONDS: u32 = 10;
            let server = Element::new("source")
                .attr("protocol", "nbd")
                .child(Element::new("host").attr("transport", "unix").attr("socket", require_absolute(path)?))
                .child(Element::new("reconnect").attr("delay", RECONNECT_SECONDS));
            let format = Element::new("format").attr("type", DiskFormat::Served.name());
            Element::new("backingStore")
                .attr("type", "network")
                .child(format)
                .child(server)
                .child(Element::new("backingStore"))
        }
        Some(base) => Element::new("backingStore")
            .attr("type", "file")
            .child(Element::new("format").attr("type", base.format.name()))
            .child(source(&base.path)?.child(no_relabel()))
            .child(Element::new("backingStore")),
    })
}

/// Position of a volume's disk in a domain.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskSlot<'a> {
    /// Name of the target, such as `vdc`.
    pub(crate) target: &'a str,
    /// Number of the IOThread that serves the disk, from 1; 0 for none.
    pub(crate) iothread: u32,
    /// Number of vCPUs of the domain.
    pub(crate) cpus: u32,
    /// For a virtio disk; `None` leaves the choice of a root port to libvirt.
    pub(crate) on_bridge: Option<PciSlot>,
    pub(crate) table_cache: TableCache,
    pub(crate) write_through: bool,
}

/// Renders a volume's disk.
pub(crate) fn volume_disk(
    disk: &Disk,
    file: &VolumeFile,
    capabilities: &Capabilities,
    slot: DiskSlot<'_>,
) -> Result<Element, RenderError> {
    let features = capabilities.disk;
    let driver = file.driver(slot.table_cache.for_disk(disk.spec.size), slot.write_through, capabilities);
    let is_virtio = disk.bus == DiskBus::Virtio;
    let can_have_iothread =
        features.iothread && capabilities.has_working_iothreads_for_backups && file.kind.takes_iothreads(capabilities);
    let driver = driver
        .attr_if(is_virtio && can_have_iothread && slot.iothread > 0, "iothread", slot.iothread)
        .attr_if(is_virtio && features.queues, "queues", budget::queues_per_volume(slot.cpus));
    Ok(file
        .kind
        .disk()
        .attr("device", "disk")
        .attr_if(slot.on_bridge.is_some(), "model", MODEL_ON_BRIDGE)
        .child(driver)
        .child(file.kind.source(&file.path)?)
        .child(file.backing(slot.table_cache.for_disk(disk.spec.size))?)
        .child(Element::new("target").attr("dev", slot.target).attr("bus", disk.bus))
        .children(block_io(file.sector_size))
        .children(io_tune(disk.spec.limits))
        .children(disk.read_only.then(|| Element::new("readonly")))
        .child(Element::with_text("serial", disk.serial.as_deref().unwrap_or(disk.volume.0.as_str())))
        .child(Element::new("alias").attr("name", alias(disk.volume)))
        .children(slot.on_bridge.map(PciSlot::to_element))
        .children(scsi_address(slot.target).filter(|_| disk.bus == DiskBus::Scsi)))
}

/// Keeps a disk on the virtio controller. From `sdh` on, libvirt would add controllers of a model that few guests know.
fn scsi_address(target: &str) -> Option<Element> {
    const UNITS_THAT_LIBVIRT_USES: u32 = 7;
    let letters = target.strip_prefix("sd")?.bytes();
    let unit = letters.fold(0, |number, letter| number * 26 + u32::from(letter - b'a') + 1).checked_sub(1)?;
    let address = Element::new("address").attr("type", "drive").attr("controller", 0).attr("unit", unit);
    (unit >= UNITS_THAT_LIBVIRT_USES).then_some(address)
}

fn block_io(sector_size: u32) -> Option<Element> {
    let element =
        Element::new("blockio").attr("logical_block_size", sector_size).attr("physical_block_size", sector_size);
    (sector_size != 512).then_some(element)
}

fn io_tune(limits: IoLimits) -> Option<Element> {
    let IoLimits { iops, bandwidth } = limits;
    let bytes = bandwidth.map(|bytes| Element::with_text("total_bytes_sec", bytes.0));
    let iops = iops.map(|iops| Element::with_text("total_iops_sec", iops));
    (bytes.is_some() || iops.is_some()).then(|| Element::new("iotune").children(bytes).children(iops))
}

pub(crate) fn scsi_controller(on_bridge: Option<PciSlot>) -> Element {
    let model = if on_bridge.is_some() { MODEL_ON_BRIDGE } else { "virtio-scsi" };
    let controller = Element::new("controller").attr("type", "scsi").attr("index", 0).attr("model", model);
    controller.children(on_bridge.map(PciSlot::to_element))
}

/// The first free target name of a bus: `vda`, `vdb`, … `vdz`, `vdaa`.
pub(crate) fn free_target(bus: DiskBus, is_taken: impl Fn(&str) -> bool) -> String {
    let prefix = match bus {
        DiskBus::Virtio => "vd",
        DiskBus::Scsi | DiskBus::Sata => "sd",
    };
    let letters = |mut number: u32| {
        let mut name = String::new();
        loop {
            name.insert(0, char::from(b'a' + u8::try_from(number % 26).expect("a number below 26 fits into a byte")));
            number /= 26;
            if number == 0 {
                return name;
            }
            number -= 1;
        }
    };
    (0..=u32::MAX)
        .map(|number| format!("{prefix}{}", letters(number)))
        .find(|name| !is_taken(name))
        .expect("there are more names than disks")
}

/// Renders the VM's own disk.
pub(super) fn main_disk(
    spec: &DomainSpec,
    files: &VmFiles,
    capabilities: &Capabilities,
    iothreads: &Iothreads,
    degraded: &mut Vec<String>,
) -> Result<Element, RenderError> {
    let features = capabilities.disk;
    let HostIoSupport { direct_io, native_aio, .. } = files.io_support;
    if !direct_io {
        let dir = files.disk.parent().unwrap_or(&files.disk).display();
        degraded.push(format!(
            "The disk goes through the host's page cache (cache=writeback): direct I/O does not work in {dir}."
        ));
    }
    let io_mode = files.io_support.io_mode(capabilities);
    let has_io_mode = !matches!(files.disk_kind, DiskKind::Rbd(_));
    if has_io_mode && direct_io && !native_aio {
        degraded.push(format!(
            "The disk uses io={io_mode} instead of native AIO: the host has reached its limit fs.aio-max-nr; raise it with \
             sysctl."
        ));
    } else if has_io_mode && io_mode == "threads" {
        let reason = if features.io_uring { "the kernel refuses io_uring" } else { "this host's QEMU has no io_uring" };
        let native = match (direct_io, features.native_aio) {
            (false, _) => "native AIO needs direct I/O",
            (true, _) => "this host's QEMU was built without native AIO",
        };
        degraded.push(format!("Disk I/O runs on helper threads: {native}, and {reason}."));
    }
    if !features.queues && spec.queues > 1 {
        degraded.push(format!("The disk has one queue instead of {}: QEMU does not support more.", spec.queues));
    }
    let (options, vm) = (&spec.guest.hardware, spec.metadata.vm);
    let is_virtio = options.boot_bus == DiskBus::Virtio;
    let takes_iothreads = files.disk_kind.takes_iothreads(capabilities);
    if is_virtio && !takes_iothreads {
        degraded.push(
            "Disks in Ceph have no IOThread, with which this QEMU may crash; 10.0.7 and 10.1.3 mend that.".into(),
        );
    }
    let iothread_count = if is_virtio && takes_iothreads { iothreads.for_main_disk } else { 0 };
    let alias = Element::new("alias").attr("name", format_args!("{BOOT_ALIAS_PREFIX}{vm}"));
    let driver = files
        .boot_disk()
        .driver(spec.table_cache.for_disk(spec.disk_size), options.write_through, capabilities)
        .attr_if(iothread_count == 1, "iothread", 1)
        .attr_if(is_virtio && features.queues, "queues", spec.queues);
    let mapped = (1..=iothread_count).map(|id| Element::new("iothread").attr("id", id));
    let driver = driver.children((iothread_count > 1).then(|| Element::new("iothreads").children(mapped)));
    Ok(files
        .disk_kind
        .disk()
        .attr("device", "disk")
        .child(driver)
        .child(files.disk_kind.source(&files.disk)?)
        .child(files.boot_disk().backing(spec.table_cache.for_disk(spec.disk_size))?)
        .child(Element::new("target").attr("dev", boot_target(options.boot_bus)).attr("bus", options.boot_bus))
        .children(block_io(files.sector_size))
        .children(io_tune(options.boot_limits))
        .child(Element::with_text("serial", options.boot_serial.as_deref().unwrap_or(vm.0.as_str())))
        .children(options.boot_serial.is_some().then_some(alias))
        .children(hardware::boot_order(options, BootDevice::Disk)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_free_disk_target_is_chosen() {
        let nth = |count: usize| {
            let mut taken: Vec<String> = Vec::new();
            for _ in 0..count {
                let next = free_target(DiskBus::Virtio, |name| taken.iter().any(|candidate| candidate == name));
                taken.push(next);
            }
            taken.pop().unwrap()
        };
        assert_eq!([1, 2, 26, 27, 28, 53].map(nth), ["vda", "vdb", "vdz", "vdaa", "vdab", "vdba"]);
        assert_eq!(free_target(DiskBus::Scsi, |name| name == "sda"), "sdb");
    }

    #[test]
    fn every_scsi_disk_is_on_the_first_controller() {
        let unit = |target| scsi_address(target).and_then(|address| address.attribute("unit").map(str::to_owned));
        assert_eq!(["sdg", "sdh", "sdaa"].map(unit), [None, Some("7".into()), Some("26".into())]);
    }

    #[test]
    fn volume_is_found_by_its_alias() {
        let volume: VolumeUid = "0123456789abcdefghjk".parse().unwrap();
        assert_eq!(volume_of(&alias(volume)), Some(volume));
        assert_eq!(["virtio-disk0", "ua-vol-", "ua-other"].map(volume_of), [None; 3]);
    }
}
