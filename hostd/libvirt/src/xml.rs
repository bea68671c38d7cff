//! Renders the domain XML of a VM from its specification, its files and the capabilities of this host.
//!
//! A VM with the template `high` gets pinned vCPUs, emulator and IOThreads; memory in hugepages on the chosen NUMA nodes,
//! with one guest node per host node if there are several; and one virtio-blk queue per vCPU, distributed over the
//! dedicated IOThreads. The vCPUs of a VM with the template `density` use all threads that no other VM has reserved;
//! identical memory pages may be merged, and a balloon returns free memory to the host. If the host does not support a
//! feature, it is omitted and described in a sentence ([`RenderedDomain::degraded`]), which is stored in the domain's metadata
//! and so survives a restart of the daemon.
//!
//! `xml/cpu.rs` renders CPU model, topology and pinning; `xml/guest.rs` firmware, TPM, CDs, seed and Hyper-V enlightenments.
//!
//! Deliberately absent: `<locked/>` (hugepages are never swapped, and the limit that it needs cannot always be set), a
//! balloon for pinned VMs (it cannot return hugepages), USB and a tablet unless requested (their polling costs CPU
//! time), libvirt's own networks.

pub(crate) mod cpu;
pub mod disk;
pub(crate) mod guest;
mod hardware;
mod iothreads;
mod passthrough;
pub(crate) mod slots;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use berth_host::step::DomainSpec;
use berth_model::host::NodeId;
use berth_model::vm::{GuestSupport, Machine, MachineSupport, NodePages, Performance, VideoModel};
use berth_model::volume::DiskBus;
use berth_model::{Bytes, PageSize};

use crate::capabilities::{Capabilities, balloon_device, domain_type};
use crate::element::{Element, ForbiddenCharacter};
use crate::metadata::{self, StoredMetadata};
use crate::user::QemuUser;

use disk::{DiskKind, DiskSlot, HostIoSupport, VolumeFile};
use iothreads::Iothreads;
pub use nic::TapDevices;
pub use slots::SpareSlots;

const QEMU_NAMESPACE: &str = "http://libvirt.org/schemas/domain/qemu/1.0";
/// Name of the element that changes what libvirt thinks QEMU can do, without its namespace.
pub(crate) const QEMU_FEATURES: &str = "capabilities";

/// Format of a disk image. It is always specified, so that neither libvirt nor QEMU guesses it from the content.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskFormat {
    Qcow2,
    Raw,
    /// Raw data from an NBD server. The path is that of its socket.
    Served,
}

impl DiskFormat {
    const fn name(self) -> &'static str {
        match self {
            Self::Qcow2 => "qcow2",
            Self::Raw | Self::Served => "raw",
        }
    }
}

/// The backing image of a disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BaseImage {
    /// Path of the verified image. libvirt does not change its owner, so QEMU's user must be able to read it.
    pub path: PathBuf,
    /// Format according to the header of the file.
    pub format: DiskFormat,
}

/// Absolute paths of a VM's files, and how to access them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VmFiles {
    /// The VM's own disk.
    pub disk: PathBuf,
    pub disk_kind: DiskKind,
    /// Sector size of the disk in bytes.
    pub sector_size: u32,
    /// The other layers of the disk, from the top down.
    pub lower: Vec<PathBuf>,
    /// Backing image of the disk. It must not have a backing image itself.
    pub base_image: Option<BaseImage>,
    /// How the disk is read and written.
    pub io_support: HostIoSupport,
    pub is_preallocated: bool,
    /// Files of the VM's volumes, in the order of the specification.
    pub volumes: Vec<VolumeFile>,
    /// File of the UEFI variables, if the VM uses UEFI. libvirt creates it at the first start.
    pub nvram: PathBuf,
    /// Images that the VM gets as CDs.
    pub media: Vec<BaseImage>,
    /// The seed, in the format that the guest expects.
    pub seed: Option<PathBuf>,
    /// Images of the disks with files, in the order of the seed data.
    pub file_disks: Vec<PathBuf>,
    /// Unix socket on which QEMU serves VNC, in a directory that only the daemon and QEMU can enter.
    pub vnc_socket: Option<PathBuf>,
    /// Tap devices of the VM's NICs.
    pub taps: TapDevices,
    /// Unix socket of the serial console's server. QEMU connects to it before the guest starts, and reconnects when the
    /// connection was lost.
    pub console_socket: PathBuf,
    /// User that runs QEMU and owns the files while the VM is running; `None` for the user in libvirt's configuration.
    pub qemu_user: Option<QemuUser>,
    /// As recorded with the VM's own disk.
    pub spare_slots: SpareSlots,
    /// What these files lack, as sentences for [`RenderedDomain::degraded`].
    pub notes: Vec<String>,
}

impl VmFiles {
    fn boot_disk(&self) -> VolumeFile {
        VolumeFile {
            path: self.disk.clone(),
            lower: self.lower.clone(),
            base_image: self.base_image.clone(),
            kind: self.disk_kind.clone(),
            sector_size: self.sector_size,
            io_support: self.io_support,
            is_preallocated: self.is_preallocated,
        }
    }
}

/// The rendered XML of a domain.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RenderedDomain {
    pub xml: String,
    /// Features that were omitted because this host does not support them, one sentence each.
    pub degraded: Vec<String>,
}

/// A contradictory specification. The host makes no decisions, so it does not correct anything.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RenderError {
    /// A VM needs one CPU thread per vCPU, or none if it shares them.
    #[error("the VM has {cpus} vCPUs, but {threads} CPU threads are assigned to them")]
    ThreadCount { cpus: u32, threads: usize },
    /// The assigned pages do not add up to the VM's memory.
    #[error("the VM has {memory} of memory, but the assigned pages add up to {pages}")]
    PageSumMismatch {
        memory: Bytes,
        /// Total size of the assigned pages.
        pages: Bytes,
    },
    /// A VM needs either dedicated CPU threads or a set of shared ones, not both.
    #[error(
        "{} CPU threads are assigned to the VM; it needs one of the two kinds",
        if *.0 == 0 { "neither dedicated nor shared" } else { "both dedicated and shared" }
    )]
    AffinityMismatch(usize),
    /// Dedicated IOThreads need one CPU thread each.
    #[error("the VM has {iothreads} IOThreads, but {threads} CPU threads are assigned to them")]
    IothreadCount { iothreads: u32, threads: usize },
    /// The number of volume files differs from the number of volumes.
    #[error("the VM has {volumes} volumes, but {files} volume files")]
    VolumeFileCount { volumes: usize, files: usize },
    /// The emulator or the IOThreads have no CPU threads.
    #[error("no CPU threads are assigned to the {0}")]
    NoThreads(&'static str),
    /// The guest needs a feature that this host does not support.
    #[error("this host has no {0}")]
    Unsupported(&'static str),
    #[error("this host does not offer the {what} {name}")]
    NotOffered { what: &'static str, name: String },
    /// The number of tap devices differs from the number of NICs.
    #[error("the VM has {nics} NICs, but {taps} tap devices")]
    TapCount { nics: usize, taps: usize },
    #[error("the path {0:?} is not absolute or not UTF-8")]
    InvalidPath(PathBuf),
    /// A text contains a character that XML does not allow.
    #[error(transparent)]
    ForbiddenCharacter(#[from] ForbiddenCharacter),
}

/// Renders the domain XML of a VM.
pub fn render(spec: &DomainSpec, files: &VmFiles, capabilities: &Capabilities) -> Result<RenderedDomain, RenderError> {
    let (domain, degraded) = domain(spec, files, capabilities)?;
    Ok(RenderedDomain { xml: domain.render()?, degraded })
}

/// The element of a VM's domain, and [`RenderedDomain::degraded`].
pub(crate) fn domain(
    spec: &DomainSpec,
    files: &VmFiles,
    capabilities: &Capabilities,
) -> Result<(Element, Vec<String>), RenderError> {
    validate_spec(spec)?;
    validate_machine(&spec.machine, &capabilities.machines)?;
    if let Some(what) = capabilities.guest_support.first_missing_feature(GuestSupport::required_by(&spec.guest)) {
        return Err(RenderError::Unsupported(what));
    }
    let (nics, taps) = (spec.nics().count(), files.taps.names_and_mtus.len());
    if nics != taps {
        return Err(RenderError::TapCount { nics, taps });
    }
    let mut degraded = files.notes.clone();
    let cells = guest_numa_cells(spec, capabilities);
    let cpu = cpu::cpu(spec, &cells, capabilities, &mut degraded);
    let iothreads = Iothreads::of(spec, capabilities, &mut degraded);
    let devices = devices(spec, files, capabilities, &iothreads, &mut degraded)?;
    let marked = StoredMetadata { metadata: spec.metadata.clone(), degraded, differences: None };
    let metadata::StoredMetadata { metadata, .. } = &marked;
    let domain = Element::new("domain")
        .attr("type", domain_type(spec.accelerator))
        .child(Element::with_text("name", metadata::domain_name(metadata.vm)))
        .child(Element::with_text("uuid", metadata::domain_uuid(metadata.cluster, metadata.vm)))
        .children(hardware::generation_id(spec))
        .child(Element::with_text("title", format_args!("{}/{}", metadata.project, metadata.name)))
        .child(Element::new("metadata").child(marked.to_element()))
        .children(max_memory(spec))
        .child(Element::with_text("memory", spec.memory.0 / 1024).attr("unit", "KiB"))
        .children(memory_backing(spec, &cells))
        .children(numa_tune(&cells, capabilities))
        .child(vcpus(spec))
        .children((iothreads.count > 0).then(|| Element::with_text("iothreads", iothreads.count)))
        .child(cpu::pinning(spec, &iothreads))
        .children(guest::ignition(spec, files)?)
        .child(guest::os(spec, files, capabilities)?)
        .child(cpu::features(spec, capabilities))
        .child(cpu)
        .child(guest::clock(spec, capabilities))
        .child(Element::with_text("on_poweroff", "destroy"))
        .child(Element::with_text("on_reboot", "restart"))
        // Keep the domain after a guest panic, so that a scan can report it. It is stopped afterwards.
        .child(Element::with_text("on_crash", "preserve"))
        .child(
            Element::new("pm")
                .child(Element::new("suspend-to-mem").attr("enabled", "no"))
                .child(Element::new("suspend-to-disk").attr("enabled", "no")),
        )
        .child(devices)
        .children(files.qemu_user.map(QemuUser::to_seclabel))
        .children(cpu::qemu_arguments(spec, cpu::is_passthrough(spec, capabilities)))
        .children(unused_qemu_features(&cells, capabilities));
    Ok((domain, marked.degraded))
}

fn validate_machine(machine: &Machine, offered: &MachineSupport) -> Result<(), RenderError> {
    if let Some(name) = machine.machine_type.as_ref().filter(|name| !offered.machine_types.contains(name)) {
        return Err(RenderError::NotOffered { what: "machine type", name: name.clone() });
    }
    if !offered.offers_model(machine) {
        return Err(RenderError::NotOffered { what: "CPU model", name: machine.cpu.to_string() });
    }
    let missing = offered.missing_features(machine);
    if missing.is_empty() {
        Ok(())
    } else {
        Err(RenderError::NotOffered { what: "CPU features", name: missing.to_string() })
    }
}

fn validate_spec(spec: &DomainSpec) -> Result<(), RenderError> {
    let resources = &spec.resources;
    let affinity = resources.vcpus.is_empty();
    if spec.cpus == 0 || (!affinity && resources.vcpus.len() != spec.cpus as usize) {
        return Err(RenderError::ThreadCount { cpus: spec.cpus, threads: resources.vcpus.len() });
    }
    let bytes_of = |pages: &NodePages| u128::from(pages.page.bytes().0) * u128::from(pages.count);
    let sum = resources.memory.iter().map(bytes_of).sum::<u128>();
    // The reserved memory of a shared-CPU VM can be less than it may use.
    let given = if affinity { sum <= u128::from(spec.memory.0) } else { sum == u128::from(spec.memory.0) };
    if !given {
        let pages = Bytes(u64::try_from(sum).unwrap_or(u64::MAX));
        return Err(RenderError::PageSumMismatch { memory: spec.memory, pages });
    }
    if affinity != spec.affinity.vcpus.as_ref().is_some_and(|threads| !threads.is_empty()) {
        return Err(RenderError::AffinityMismatch(resources.vcpus.len()));
    }
    let iothreads = spec.dedicated_iothreads;
    if !affinity && iothreads > 0 && resources.iothread.len() != iothreads as usize {
        return Err(RenderError::IothreadCount { iothreads, threads: resources.iothread.len() });
    }
    let iothread = spec.affinity.iothreads.as_ref().unwrap_or(&resources.iothread);
    for (what, threads) in [("emulator", &spec.affinity.emulator), ("IOThread", iothread)] {
        if threads.is_empty() {
            return Err(RenderError::NoThreads(what));
        }
    }
    Ok(())
}

/// A NUMA node of the guest, which corresponds to one of the host.
struct GuestNumaCell {
    host_node: NodeId,
    page_size: PageSize,
    memory: Bytes,
    vcpus: Vec<usize>,
}

/// One guest node for each host node that provides memory. Each vCPU belongs to the node of its CPU thread, or to the
/// first if that node provides no memory. A shared-CPU VM has no guest nodes; the kernel decides where its memory is.
fn guest_numa_cells(spec: &DomainSpec, capabilities: &Capabilities) -> Vec<GuestNumaCell> {
    if spec.resources.vcpus.is_empty() {
        return Vec::new();
    }
    let mut cells: Vec<_> = spec
        .resources
        .memory
        .iter()
        .filter(|pages| pages.count > 0)
        .map(|pages| GuestNumaCell {
            host_node: pages.node,
            page_size: pages.page,
            memory: Bytes(pages.page.bytes().0 * pages.count),
            vcpus: Vec::new(),
        })
        .collect();
    for (vcpu, thread) in spec.resources.vcpus.iter().enumerate() {
        let node = capabilities.node_of(*thread);
        let at = cells.iter().position(|cell| Some(cell.host_node) == node).unwrap_or(0);
        if let Some(cell) = cells.get_mut(at) {
            cell.vcpus.push(vcpu);
        }
    }
    cells
}

/// Maximum memory to which a running VM can grow, in at most 32 steps. After a restart, the added memory is part of the
/// normal memory.
fn max_memory(spec: &DomainSpec) -> Option<Element> {
    const MAX_MEMORY_SLOTS: u32 = 32;
    let max =
        Element::with_text("maxMemory", spec.max_memory.0 / 1024).attr("slots", MAX_MEMORY_SLOTS).attr("unit", "KiB");
    (spec.max_memory > spec.memory).then_some(max)
}

/// A memory device that is added to a running VM.
pub(crate) fn memory_dimm(size: Bytes) -> Element {
    let size = Element::with_text("size", size.0 / 1024).attr("unit", "KiB");
    let target = Element::new("target").child(size).child(Element::with_text("node", 0));
    Element::new("memory").attr("model", "dimm").child(target)
}

/// The vCPUs; for a shared-CPU VM also the CPU threads that they may use.
fn vcpus(spec: &DomainSpec) -> Element {
    let element = Element::with_text("vcpu", spec.max_cpus).attr("placement", "static").attr_if(
        spec.max_cpus > spec.cpus,
        "current",
        spec.cpus,
    );
    match &spec.affinity.vcpus {
        Some(threads) => element.attr("cpuset", threads),
        None => element,
    }
}

/// Hugepages under the guest's memory, and whether identical pages may be merged. Only `density` allows merging, because
/// it costs time and lets a guest find out by timing what other VMs have in memory.
fn memory_backing(spec: &DomainSpec, cells: &[GuestNumaCell]) -> Option<Element> {
    let mut sizes: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
    for (at, cell) in cells.iter().enumerate().filter(|(_, cell)| cell.page_size != PageSize::Small) {
        sizes.entry(cell.page_size.bytes().0 / 1024).or_default().push(at);
    }
    let mut options = match spec.performance {
        Performance::High | Performance::Standard => vec![Element::new("nosharepages")],
        Performance::Density => Vec::new(),
    };
    if !spec.guest.shares.is_empty() {
        options.extend(virtiofs::shared_memory());
    }
    if sizes.is_empty() {
        return (!options.is_empty()).then(|| Element::new("memoryBacking").children(options));
    }
    // Pages can be assigned to guest nodes only if there are any.
    let pages = sizes.into_iter().map(|(kib, nodes)| {
        let page = Element::new("page").attr("size", kib).attr("unit", "KiB");
        page.attr_if(cells.len() > 1, "nodeset", format_ranges(&nodes))
    });
    Some(Element::new("memoryBacking").child(Element::new("hugepages").children(pages)).children(options))
}

/// Binds memory to NUMA nodes. Omitted on hosts with a single node.
fn numa_tune(cells: &[GuestNumaCell], capabilities: &Capabilities) -> Option<Element> {
    if capabilities.numa_nodes.len() < 2 || cells.is_empty() {
        return None;
    }
    let nodes: Vec<_> = cells.iter().map(|cell| cell.host_node.0 as usize).collect();
    let whole = Element::new("memory").attr("mode", "strict").attr("nodeset", format_ranges(&nodes));
    let by_cell = cells.iter().enumerate().filter(|_| cells.len() > 1).map(|(at, cell)| {
        Element::new("memnode").attr("cellid", at).attr("mode", "strict").attr("nodeset", cell.host_node)
    });
    Some(Element::new("numatune").child(whole).children(by_cell))
}

/// Keeps libvirt from using thread contexts, as it does for memory that is bound to nodes, where they do not work.
fn unused_qemu_features(cells: &[GuestNumaCell], capabilities: &Capabilities) -> Option<Element> {
    let is_bound = numa_tune(cells, capabilities).is_some();
    let element = Element::new("qemu:capabilities")
        .attr("xmlns:qemu", QEMU_NAMESPACE)
        .child(Element::new("qemu:del").attr("capability", "thread-context"));
    (is_bound && !capabilities.has_working_thread_contexts).then_some(element)
}

fn devices(
    spec: &DomainSpec,
    files: &VmFiles,
    capabilities: &Capabilities,
    iothreads: &Iothreads,
    degraded: &mut Vec<String>,
) -> Result<Element, RenderError> {
    let options = &spec.guest.hardware;
    // Targets of the VM's own disk, seed and CDs.
    let mut taken: Vec<_> = ["vda", "vdb", "sda", disk::boot_target(options.boot_bus)]
        .into_iter()
        .chain(guest::CD_TARGETS)
        .map(str::to_owned)
        .collect();
    let vnc = match &files.vnc_socket {
        Some(_) if !capabilities.vnc => {
            degraded.push("There is no graphical console: this host's QEMU was built without VNC.".to_owned());
            Vec::new()
        }
        Some(socket) => graphics(socket, options.video)?,
        None => Vec::new(),
    };
    let rng = Element::new("rng")
        .attr("model", "virtio")
        .child(Element::with_text("backend", "/dev/urandom").attr("model", "random"));
    if !capabilities.rng {
        degraded.push("The guest has no virtio-rng: this host's QEMU does not support it.".to_owned());
    }
    let agent = Element::new("channel")
        .attr("type", "unix")
        .child(Element::new("target").attr("type", "virtio").attr("name", "org.qemu.guest_agent.0"));
    if !capabilities.unix_channel {
        degraded
            .push("The guest agent is not reachable: libvirt does not support channels on unix sockets.".to_owned());
    }
    Ok(Element::new("devices")
        .child(Element::with_text("emulator", &capabilities.emulator))
        .children(slots::controllers(spec, files.spare_slots))
        .child(disk::main_disk(spec, files, capabilities, iothreads, degraded)?)
        .children(guest::seed(spec, files, capabilities)?)
        .children(guest::media(spec, files)?)
        .children(guest::file_disks(spec, files, capabilities, &mut taken)?)
        .children(nic::interfaces(spec, &files.taps, degraded))
        .children(volumes(spec, files, capabilities, iothreads, taken)?)
        .child(hardware::usb_controller(spec))
        .children(hardware::tablet(spec))
        .children(hardware::watchdog(options))
        .child(serial(&files.console_socket)?)
        .children(capabilities.unix_channel.then_some(agent))
        .children(spec.guest.tpm.then(guest::tpm))
        .children(vnc)
        .children(spec.resources.devices.iter().map(|address| passthrough::device(spec, *address)))
        .children(capabilities.rng.then_some(rng))
        .child(balloon(spec.performance, capabilities, degraded))
        .child(Element::new("panic").attr("model", "isa")))
}

/// Disks of the VM's volumes, and the SCSI controller if one is needed.
fn volumes(
    spec: &DomainSpec,
    files: &VmFiles,
    capabilities: &Capabilities,
    iothreads: &Iothreads,
    mut taken: Vec<String>,
) -> Result<Vec<Element>, RenderError> {
    let (volumes, found) = (spec.disks().count(), files.volumes.len());
    if volumes != found {
        return Err(RenderError::VolumeFileCount { volumes, files: found });
    }
    let mut elements = Vec::new();
    let mut buses = spec.disks().map(|disk| disk.bus).chain([spec.guest.hardware.boot_bus]);
    elements.extend(buses.any(|bus| bus == DiskBus::Scsi).then(|| disk::scsi_controller(None)));
    // Unless the boot disk uses all dedicated IOThreads, it has the first.
    let mut at = u32::from(spec.guest.hardware.iothread_per_disk || spec.dedicated_iothreads == 0);
    for (disk, file) in spec.disks().zip(&files.volumes) {
        let target = disk::free_target(disk.bus, |name| taken.iter().any(|candidate| candidate == name));
        let iothread = u32::checked_rem(at, iothreads.count).map_or(0, |at| at + 1);
        let slot = DiskSlot {
            target: &target,
            iothread,
            cpus: spec.cpus,
            on_bridge: None,
            table_cache: spec.table_cache,
            write_through: spec.guest.hardware.write_through,
        };
        elements.push(disk::volume_disk(disk, file, capabilities, slot)?);
        taken.push(target);
        at += u32::from(disk.bus == DiskBus::Virtio);
    }
    Ok(elements)
}

/// The memory balloon. It also reports memory statistics, except for VMs with the template `high`, which have no balloon.
fn balloon(performance: Performance, capabilities: &Capabilities, degraded: &mut Vec<String>) -> Element {
    /// Interval of the guest's memory statistics, in seconds.
    const STATS_PERIOD_SECONDS: u32 = 10;
    let with_stats = |balloon: Element| balloon.child(Element::new("stats").attr("period", STATS_PERIOD_SECONDS));
    match performance {
        Performance::High => Element::new("memballoon").attr("model", "none"),
        Performance::Standard => with_stats(Element::new("memballoon").attr("model", "virtio")),
        Performance::Density if capabilities.free_page_reporting => with_stats(balloon_device()),
        Performance::Density => {
            degraded.push(
                "The guest does not return free memory to the host: free page reporting needs libvirt 6.9 and QEMU 5.1."
                    .to_owned(),
            );
            with_stats(Element::new("memballoon").attr("model", "virtio"))
        }
    }
}

/// Keeps the owner of an image file. If libvirt changed it, the image would look altered.
fn no_relabel() -> Element {
    Element::new("seclabel").attr("model", "dac").attr("relabel", "no")
}

fn serial(socket: &Path) -> Result<Element, RenderError> {
    let model = Element::new("model").attr("name", "isa-serial");
    let again = Element::new("reconnect").attr("enabled", "yes").attr("timeout", 1);
    let source = Element::new("source").attr("mode", "connect").attr("path", require_absolute(socket)?).child(again);
    Ok(Element::new("serial")
        .attr("type", "unix")
        .child(source)
        .child(Element::new("target").attr("type", "isa-serial").attr("port", 0).child(model)))
}

fn graphics(socket: &Path, video: VideoModel) -> Result<Vec<Element>, RenderError> {
    let listen = Element::new("listen").attr("type", "socket").attr("socket", require_absolute(socket)?);
    Ok(vec![Element::new("graphics").attr("type", "vnc").child(listen), hardware::video(video)])
}

fn require_absolute(path: &Path) -> Result<&str, RenderError> {
    path.to_str().filter(|_| path.is_absolute()).ok_or_else(|| RenderError::InvalidPath(path.to_owned()))
}

/// Formats numbers as a list for libvirt, with ranges where possible.
fn format_ranges(numbers: &[usize]) -> String {
    let fold =
        |number: &usize| berth_model::host::ThreadId(u32::try_from(*number).expect("the numbers fit into 32 bits"));
    numbers.iter().map(fold).collect::<berth_model::host::ThreadSet>().to_string()
}

pub(crate) mod nic;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
pub(crate) mod virtiofs;
