//! XML of the parts that depend on the guest's operating system: firmware, clock, Hyper-V enlightenments, TPM, CDs and
//! seed.
//!
//! libvirt selects the firmware file by the descriptors in the firmware's package, so no path is configured. If the host
//! lacks a required feature, the VM was rejected before ([`super::RenderError::Unsupported`]). Missing enlightenments are
//! omitted, because Windows also runs without them.

use berth_host::step::DomainSpec;
use berth_model::vm::{Accelerator, Firmware, GuestSystem, SeedFormat};

use super::{DiskFormat, RenderError, VmFiles, no_relabel, require_absolute};
use crate::capabilities::{Capabilities, os_type};
use crate::element::Element;

/// Machine type and firmware.
pub(super) fn os(spec: &DomainSpec, files: &VmFiles, capabilities: &Capabilities) -> Result<Element, RenderError> {
    let machine = os_type(spec.machine.machine_type.as_ref().unwrap_or(&capabilities.machine));
    let signed = match spec.guest.firmware {
        Firmware::Bios => return Ok(Element::new("os").child(machine)),
        Firmware::Uefi => "no",
        Firmware::SecureBoot => "yes",
    };
    let feature = |name| Element::new("feature").attr("enabled", signed).attr("name", name);
    Ok(Element::new("os")
        .attr("firmware", "efi")
        .child(machine)
        .child(Element::new("firmware").child(feature("enrolled-keys")).child(feature("secure-boot")))
        .child(Element::with_text("nvram", require_absolute(&files.nvram)?)))
}

/// Hyper-V enlightenments that make Windows faster, in the order of libvirt's schema. Those for nested hypervisors are
/// omitted.
const HYPERV_ENLIGHTENMENTS: [&str; 11] = [
    "relaxed",
    "vapic",
    "spinlocks",
    "vpindex",
    "runtime",
    "synic",
    "stimer",
    "reset",
    "frequencies",
    "tlbflush",
    "ipi",
];

/// Whether the host supports an enlightenment. If libvirt does not report them, the kernel is new enough to support all.
fn supports_enlightenment(capabilities: &Capabilities, name: &str) -> bool {
    capabilities.hyperv.as_ref().is_none_or(|supported| supported.contains(name))
}

fn needs_enlightenments(spec: &DomainSpec) -> bool {
    // They require KVM.
    spec.guest.system == GuestSystem::Windows && spec.accelerator == Accelerator::Kvm
}

pub(super) fn hyperv(spec: &DomainSpec, capabilities: &Capabilities) -> Option<Element> {
    if !needs_enlightenments(spec) {
        return None;
    }
    let supported =
        HYPERV_ENLIGHTENMENTS.into_iter().filter(|name| supports_enlightenment(capabilities, name)).map(|name| {
            let element = Element::new(name).attr("state", "on");
            match name {
                // Number of attempts before the guest reports that it waits for a lock; the value that Hyper-V itself uses.
                "spinlocks" => element.attr("retries", 8191),
                "stimer" => element.child(Element::new("direct").attr("state", "on")),
                _ => element,
            }
        });
    Some(Element::new("hyperv").attr("mode", "custom").children(supported))
}

pub(super) fn clock(spec: &DomainSpec, capabilities: &Capabilities) -> Element {
    let timer = |name| Element::new("timer").attr("name", name);
    let policies = [
        timer("rtc").attr("tickpolicy", "catchup"),
        timer("pit").attr("tickpolicy", "delay"),
        timer("hpet").attr("present", "no"),
    ];
    let offset = match spec.guest.system {
        GuestSystem::Linux => "utc",
        // Windows expects the hardware clock to show local time.
        GuestSystem::Windows => "localtime",
    };
    // The synthetic timer uses this clock, so both are enabled together.
    let reference = needs_enlightenments(spec) && supports_enlightenment(capabilities, "stimer");
    // Tick policies require KVM. Under TCG they are rejected or have no effect, so the defaults are used.
    Element::new("clock")
        .attr("offset", offset)
        .children(policies.into_iter().filter(|_| spec.accelerator == Accelerator::Kvm))
        .children(reference.then(|| timer("hypervclock").attr("present", "yes")))
}

/// A TPM 2.0, which a separate process emulates. libvirt stores its state under the domain's UUID.
pub(super) fn tpm() -> Element {
    let backend = Element::new("backend").attr("type", "emulator").attr("version", "2.0");
    Element::new("tpm").attr("model", "tpm-crb").child(backend)
}

/// Passes an Ignition configuration through QEMU's firmware configuration device, from a file that only QEMU reads.
pub(super) fn ignition(spec: &DomainSpec, files: &VmFiles) -> Result<Option<Element>, RenderError> {
    let (SeedFormat::Ignition, Some(seed)) = (spec.guest.seed, &files.seed) else { return Ok(None) };
    let entry = Element::new("entry").attr("name", "opt/com.coreos/config").attr("file", require_absolute(seed)?);
    Ok(Some(Element::new("sysinfo").attr("type", "fwcfg").child(entry)))
}

/// The seed as a disk.
///
/// Linux gets a virtio disk: cloud kernels have no driver for the CD-ROM of a q35 machine, and cloud-init finds a seed by
/// its label on any block device. Windows gets a CD, because its Setup has no virtio driver.
pub(super) fn seed(
    spec: &DomainSpec,
    files: &VmFiles,
    capabilities: &Capabilities,
) -> Result<Option<Element>, RenderError> {
    let Some(path) = &files.seed else { return Ok(None) };
    match spec.guest.seed {
        SeedFormat::Ignition => return Ok(None),
        SeedFormat::NoCloud | SeedFormat::ConfigDrive | SeedFormat::Unattended => {}
    }
    let source = Element::new("source").attr("file", require_absolute(path)?);
    Ok(Some(match spec.guest.system {
        GuestSystem::Linux => {
            read_only_disk("disk", DiskFormat::Raw, source, "vdb", "virtio", capabilities.disk.queues)
                .child(Element::with_text("serial", "seed"))
        }
        GuestSystem::Windows => read_only_disk("cdrom", DiskFormat::Raw, source, "sda", "sata", false),
    }))
}

/// Images as CDs. The VM's own disk has a higher boot priority, so that an installation from CD does not start again
/// after a reboot.
pub(super) fn media(files: &VmFiles) -> Result<Vec<Element>, RenderError> {
    let cd = |((target, order), image): ((&str, u32), &super::BaseImage)| {
        let source = Element::new("source").attr("file", require_absolute(&image.path)?).child(no_relabel());
        let boot = Element::new("boot").attr("order", order);
        Ok(read_only_disk("cdrom", image.format, source, target, "sata", false).child(boot))
    };
    ["sdb", "sdc", "sdd", "sde"].into_iter().zip(2..).zip(&files.media).map(cd).collect()
}

fn read_only_disk(
    device: &str,
    format: DiskFormat,
    source: Element,
    target: &str,
    bus: &str,
    one_queue: bool,
) -> Element {
    // A disk that is read only once needs a single queue. Each queue uses an interrupt vector.
    let driver =
        Element::new("driver").attr("name", "qemu").attr("type", format.name()).attr_if(one_queue, "queues", 1);
    Element::new("disk")
        .attr("type", "file")
        .attr("device", device)
        .child(driver)
        .child(source)
        .child(Element::new("backingStore"))
        .child(Element::new("target").attr("dev", target).attr("bus", bus))
        .child(Element::new("readonly"))
}
