//! Builds the target's domain from two trees: the hardware that the guest sees, from the source, and all that refers to a
//! host, from the domain that the target would start for its own booking.
//!
//! The booking alone is not enough. A running guest has the addresses, ports, queues and memory devices that its start and
//! later changes gave it, and QEMU loads its state only into the same devices.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;

use berth_host::step::DomainSpec;
use berth_model::network::MacAddress;
use berth_model::vm::Firmware;
use berth_model::{Bytes, VolumeUid};
use roxmltree::Node;

use super::DiskCopy;
use super::allowed::{self, Rejection};
use crate::capabilities::{Capabilities, FirmwareFiles};
use crate::element::Element;
use crate::metadata::child;

/// Parts of the domain that the guest sees, beside `vcpu`, `os` and `devices`.
const FROM_SOURCE: [&str; 8] = ["genid", "maxMemory", "memory", "currentMemory", "vcpus", "features", "cpu", "clock"];
/// Libvirt rounds the size of each part of the memory up, to at most this.
const MEMORY_ALIGNMENT_KIB: u64 = 2048;

/// What the target has for a VM.
pub(super) struct Booking<'a> {
    pub(super) spec: &'a DomainSpec,
    /// As for a start.
    pub(super) domain: &'a Element,
    pub(super) capabilities: &'a Capabilities,
    pub(super) local_disks: &'a [VolumeUid],
    /// The bytes to use of each device that is larger than the disk that it receives.
    pub(super) slices: BTreeMap<VolumeUid, Bytes>,
}

impl Booking<'_> {
    fn is_local(&self, disk: &Element) -> bool {
        volume_of(disk).is_some_and(|volume| self.local_disks.contains(&volume))
    }
}

#[derive(Debug)]
pub(super) struct Patched {
    pub(super) domain: Element,
    /// Names of the local disks in the domain, such as `vda`.
    pub(super) copied_disks: Vec<String>,
    pub(super) copy: DiskCopy,
}

pub(super) fn patch(source_xml: &str, booking: &Booking<'_>) -> Result<Patched, Rejection> {
    let (source, own) = (allowed::domain(source_xml)?, booking.domain);
    let document = allowed::parse(source_xml)?;
    let unchecked = document.root_element();
    require_same("the accelerator", source.attribute("type"), own.attribute("type"))?;
    for name in ["name", "uuid"] {
        require_same(&format!("the {name}"), source.text_of(name), own.text_of(name))?;
    }
    check_memory(&source, booking)?;
    let is_replaced = |part: &Element| {
        FROM_SOURCE.contains(&part.name()) || ["vcpu", "os", "devices", "qemu:commandline"].contains(&part.name())
    };
    let is_passthrough = source.attribute_of("cpu", "mode") == Some("host-passthrough");
    let domain = own
        .without_content()
        .children(own.elements().iter().filter(|part| !is_replaced(part)).cloned())
        .children(source.copies_of(&FROM_SOURCE))
        .child(vcpus(&source, booking)?)
        .child(os(&source, unchecked, booking)?)
        .child(devices(&source, booking)?)
        .children(crate::xml::cpu::qemu_arguments(booking.spec, is_passthrough));

    check_user(unchecked, booking)?;

    let (mut copied_disks, mut copy) = (Vec::new(), DiskCopy::Incremental);
    for volume in booking.local_disks {
        let disk = devices_named(&domain, "disk").find(|disk| volume_of(disk) == Some(*volume));
        let disk = disk.ok_or_else(|| Rejection::Missing(format!("booking of volume {volume} for this VM")))?;
        copied_disks.extend(disk.attribute_of("target", "dev").map(str::to_owned));
        if !has_same_image(disk, unchecked) {
            copy = DiskCopy::Whole;
        }
    }
    Ok(Patched { domain, copied_disks, copy })
}

pub(super) fn disk_sizes(source: &Element, cookie: &Element) -> BTreeMap<VolumeUid, Bytes> {
    let listed = cookie.find("nbd").map_or_default(Element::elements);
    let size = |disk: &Element| {
        let name = disk.attribute_of("target", "dev")?;
        let entry = listed.iter().find(|entry| entry.attribute("target") == Some(name))?;
        Some((volume_of(disk)?, Bytes(entry.attribute("capacity")?.parse().ok()?)))
    };
    devices_named(source, "disk").filter(|disk| disk.find("readonly").is_none()).filter_map(size).collect()
}

pub(super) fn nic_queues(source: &Element) -> BTreeMap<MacAddress, u32> {
    let queues = |nic: &Element| {
        let count = nic.attribute_of("driver", "queues").map_or(Some(1), |count| count.parse().ok())?;
        Some((nic.attribute_of("mac", "address")?.parse().ok()?, count))
    };
    devices_named(source, "interface").filter_map(queues).collect()
}

fn devices_named<'a>(domain: &'a Element, name: &'a str) -> impl Iterator<Item = &'a Element> {
    domain.find("devices").into_iter().flat_map(move |devices| devices.find_all(name))
}

fn volume_of(disk: &Element) -> Option<VolumeUid> {
    serial_or_uid(disk)?.parse().ok()
}

fn serial_or_uid(disk: &Element) -> Option<&str> {
    crate::xml::disk::uid_of(disk.attribute_of("alias", "name"), disk.text_of("serial"))
}

fn differs(what: &str, found: impl Display, booked: impl Display) -> Rejection {
    Rejection::Differs { what: what.to_owned(), found: found.to_string(), booked: booked.to_string() }
}

fn require_same(what: &str, found: Option<&str>, booked: Option<&str>) -> Result<(), Rejection> {
    if found == booked { Ok(()) } else { Err(differs(what, found.unwrap_or("none"), booked.unwrap_or("none"))) }
}

/// Only plain decimal numbers, which libvirt cannot read differently.
fn number(what: &str, text: Option<&str>) -> Result<u64, Rejection> {
    let text = text.unwrap_or_default();
    let number = text.parse::<u64>().ok().filter(|number| number.to_string() == text);
    number.ok_or_else(|| Rejection::NotAllowed(format!("\"{text}\" as {what}")))
}

fn require_at_most(what: &str, text: Option<&str>, limit: u64) -> Result<u64, Rejection> {
    let found = number(what, text)?;
    if found <= limit { Ok(found) } else { Err(differs(what, found, format_args!("at most {limit}"))) }
}

fn vcpus(source: &Element, booking: &Booking<'_>) -> Result<Element, Rejection> {
    let spec = booking.spec;
    let maximum = require_at_most("the maximum of vCPUs", source.text_of("vcpu"), spec.max_cpus.into())?;
    // Libvirt prefers the list to the number.
    let current = match (source.find("vcpus"), source.attribute_of("vcpu", "current")) {
        (Some(list), _) => list.elements().iter().filter(|vcpu| vcpu.attribute("enabled") != Some("no")).count() as u64,
        (None, None) => maximum,
        (None, current) => number("the number of vCPUs", current)?,
    };
    if current != u64::from(spec.cpus) {
        return Err(differs("the number of vCPUs", current, spec.cpus));
    }
    Ok(Element::with_text("vcpu", maximum)
        .attr("placement", "static")
        .attr_if(current < maximum, "current", current)
        .attr_from(booking.domain.find("vcpu"), "cpuset"))
}

/// Sizes of the guest's NUMA nodes in KiB.
fn cell_sizes(domain: &Element) -> Result<Vec<u64>, Rejection> {
    let cells = domain.find("cpu").and_then(|cpu| cpu.find("numa")).map_or_default(Element::elements);
    let size = |(position, cell): (usize, &Element)| {
        require_same("the order of NUMA nodes", cell.attribute("id"), Some(&position.to_string()))?;
        number("the size of a NUMA node", cell.attribute("memory"))
    };
    cells.iter().enumerate().map(size).collect()
}

fn check_memory(source: &Element, booking: &Booking<'_>) -> Result<(), Rejection> {
    let require_about = |what: &str, found: u64, booked: u64, parts: usize| {
        let slack = MEMORY_ALIGNMENT_KIB * parts as u64;
        if (booked..booked + slack).contains(&found) { Ok(()) } else { Err(differs(what, found, booked)) }
    };
    let (spec, cells) = (booking.spec, cell_sizes(source)?);
    let mut parts = cells.clone();
    for dimm in devices_named(source, "memory") {
        parts.push(number("the size of a memory device", dimm.find("target").and_then(|part| part.text_of("size")))?);
    }
    let (what, booked) = ("the memory in KiB", spec.memory.0 / 1024);
    require_about(what, number(what, source.text_of("memory"))?, booked, parts.len().max(1))?;
    // With nodes, libvirt adds up the parts and ignores the total.
    if !parts.is_empty() {
        require_about(what, parts.iter().copied().fold(0, u64::saturating_add), booked, parts.len())?;
    }
    if let Some(maximum) = source.text_of("maxMemory") {
        require_at_most("the maximum memory in KiB", Some(maximum), spec.max_memory.0 / 1024 + MEMORY_ALIGNMENT_KIB)?;
    }
    // The pages of a pinned VM are booked for each of its nodes.
    if spec.affinity.vcpus.is_none() {
        let booked_cells = cell_sizes(booking.domain)?;
        if cells.len().max(1) != booked_cells.len().max(1) {
            return Err(differs("the number of NUMA nodes", cells.len().max(1), booked_cells.len().max(1)));
        }
        if booked_cells.len() > 1 {
            for (found, booked) in cells.into_iter().zip(booked_cells) {
                require_about("the memory of a NUMA node in KiB", found, booked, 1)?;
            }
        }
    }
    Ok(())
}

fn os(source: &Element, unchecked: Node<'_, '_>, booking: &Booking<'_>) -> Result<Element, Rejection> {
    let machine = source.find("os").and_then(|os| os.attribute_of("type", "machine")).unwrap_or_default();
    if !booking.capabilities.machines.machine_types.iter().any(|offered| offered == machine) {
        return Err(Rejection::Missing(format!("machine type {machine}")));
    }
    let os = Element::new("os").child(crate::capabilities::os_type(machine));
    let loader = child(unchecked, "os").and_then(|os| child(os, "loader"));
    let nvram = booking.domain.find("os").and_then(|os| os.text_of("nvram"));
    let (loader, nvram) = match (loader, nvram) {
        (None, None) => return Ok(os),
        (Some(loader), Some(nvram)) => (loader.text().unwrap_or_default(), nvram),
        (Some(_), None) => return Err(differs("the firmware", "UEFI", "BIOS")),
        (None, Some(_)) => return Err(differs("the firmware", "BIOS", "UEFI")),
    };
    // The guest brings the contents of both files along, and needs files of the same sizes. Libvirt 9.0 selects none for an
    // incoming domain.
    let FirmwareFiles { code, variables, needs_smm, has_keys: _ } = booking
        .capabilities
        .firmware
        .iter()
        .find(|files| files.code == loader)
        .ok_or_else(|| Rejection::Missing(format!("UEFI firmware {}", allowed::excerpt(loader))))?;
    if booking.spec.guest.firmware == Firmware::SecureBoot && !needs_smm {
        return Err(differs("the firmware", "UEFI", "UEFI with Secure Boot"));
    }
    let loader = Element::with_text("loader", code).attr("readonly", "yes").attr("type", "pflash");
    Ok(os
        .child(loader.attr_if(*needs_smm, "secure", "yes"))
        .child(Element::with_text("nvram", nvram).attr("template", variables)))
}

/// What identifies a disk or a NIC on both hosts. CDs have no serial number.
fn identity(device: &Element) -> Option<&str> {
    match device.name() {
        "disk" => serial_or_uid(device).or_else(|| device.attribute_of("target", "dev")),
        "interface" => device.attribute_of("mac", "address"),
        _ => None,
    }
}

fn devices(source: &Element, booking: &Booking<'_>) -> Result<Element, Rejection> {
    let own = booking.domain;
    for (name, what) in
        [("disk", "the disks"), ("interface", "the NICs"), ("tpm", "the TPM"), ("hostdev", "PCI devices")]
    {
        let list = |domain| {
            let mut names: Vec<_> =
                devices_named(domain, name).map(|device| identity(device).unwrap_or("one")).collect();
            names.sort_unstable();
            (!names.is_empty()).then(|| names.join(", "))
        };
        let (found, booked) = (list(source), list(own));
        if found != booked {
            let shown = found.as_deref().map_or_else(|| "none".to_owned(), crate::connection::truncated);
            return Err(differs(what, shown, booked.as_deref().unwrap_or("none")));
        }
    }
    let mut devices =
        Element::new("devices").children(devices_named(own, "emulator").chain(devices_named(own, "serial")).cloned());
    for device in source.find("devices").map_or_default(Element::elements) {
        let counterpart = || {
            let found = devices_named(own, device.name()).find(|candidate| identity(candidate) == identity(device));
            found.ok_or_else(|| Rejection::Missing(format!("support for the device <{}>", device.name())))
        };
        devices = devices.child(match device.name() {
            "disk" => disk(device, counterpart()?, booking)?,
            "interface" => nic(device, counterpart()?, booking)?,
            "tpm" | "graphics" | "rng" => counterpart()?.clone().children(device.copies_of(&["address"])),
            _ => device.clone(),
        });
    }
    Ok(devices)
}

/// The target's driver with the queues that the guest has.
fn driver(source: &Element, own: &Element, booking: &Booking<'_>) -> Result<Option<Element>, Rejection> {
    if let Some(queues) = source.attribute_of("driver", "queues") {
        require_at_most("the number of queues", Some(queues), booking.spec.max_cpus.into())?;
    }
    let driver = own.find("driver").cloned();
    Ok(driver.map(|driver| driver.without_attr("queues").attr_from(source.find("driver"), "queues")))
}

fn nic(source: &Element, own: &Element, booking: &Booking<'_>) -> Result<Element, Rejection> {
    Ok(own
        .without_content()
        .children(own.copies_of(&["mac", "target", "alias"]))
        .children(driver(source, own, booking)?)
        .children(source.copies_of(&["rom", "boot", "model", "mtu", "link", "acpi", "address"])))
}

fn disk(source: &Element, own: &Element, booking: &Booking<'_>) -> Result<Element, Rejection> {
    let name = identity(own).unwrap_or_default();
    let access = |disk: &Element| Some(if disk.find("readonly").is_some() { "read-only" } else { "writable" });
    require_same(&format!("the access to disk {name}"), access(source), access(own))?;
    require_same(&format!("the serial number of disk {name}"), source.text_of("serial"), own.text_of("serial"))?;
    require_same(&format!("the kind of disk {name}"), source.attribute("device"), own.attribute("device"))?;
    require_same(
        &format!("the bus of disk {name}"),
        source.attribute_of("target", "bus"),
        own.attribute_of("target", "bus"),
    )?;
    let is_shared = own.find("readonly").is_none() && !booking.is_local(own);
    // The page cache could keep what the source overwrites later.
    if is_shared && !own.attribute_of("driver", "cache").is_some_and(crate::xml::disk::is_direct) {
        return Err(Rejection::Missing(format!("direct I/O to the shared volume {name}")));
    }
    let slices =
        volume_of(own).and_then(|volume| booking.slices.get(&volume)).map(|size| crate::xml::disk::slices(size.0));
    Ok(own
        .without_content()
        .attr_from(Some(source), "model")
        .children(driver(source, own, booking)?)
        .children(own.find("source").map(|file| file.clone().children(slices)))
        .children(own.copies_of(&["backingStore", "iotune", "readonly", "serial", "alias"]))
        .children(source.copies_of(&["target", "blockio", "boot", "address"])))
}

/// Libvirt gives each disk to the target's user, and so would take a shared file from a source that has another.
fn check_user(unchecked: Node<'_, '_>, booking: &Booking<'_>) -> Result<(), Rejection> {
    let is_shared_file = |disk: &Element| {
        let is_volume = disk.find("alias").is_some() || disk.find("readonly").is_none();
        is_volume && disk.attribute("type") == Some("file") && !booking.is_local(disk)
    };
    if !devices_named(booking.domain, "disk").any(is_shared_file) {
        return Ok(());
    }
    let describe = |has_own_user| Some(if has_own_user { "one for each VM" } else { "one for all VMs" });
    let has_own_user =
        unchecked.children().any(|label| label.has_tag_name("seclabel") && label.attribute("type") == Some("static"));
    require_same(
        "the user of shared disks",
        describe(has_own_user),
        describe(booking.domain.find("seclabel").is_some()),
    )
}

/// Whether a new disk of the target reads as the source's disk does where the guest has not written. Images are named after
/// their digests, and a device may have old data.
fn has_same_image(disk: &Element, unchecked: Node<'_, '_>) -> bool {
    let is_counterpart = |node: &Node<'_, '_>| {
        let alias = child(*node, "alias").and_then(|alias| alias.attribute("name"));
        let serial = child(*node, "serial").and_then(|serial| serial.text());
        node.has_tag_name("disk") && crate::xml::disk::uid_of(alias, serial) == serial_or_uid(disk)
    };
    let Some(source) = child(unchecked, "devices").and_then(|devices| devices.children().find(is_counterpart)) else {
        return false;
    };
    let on_source: Vec<_> = crate::xml::disk::lower_paths(source).collect();
    let own = std::iter::successors(disk.find("backingStore"), |layer| layer.find("backingStore"));
    let own: Vec<_> = own.filter_map(|layer| layer.attribute_of("source", "file")).collect();
    // The target has layers only as copies of those of the source, and the lowest gets another name.
    let is_same = |(one, other): (&&str, &&str)| {
        let [one, other] = [one, other].map(Path::new);
        one.file_name() == other.file_name() || one.extension().is_some_and(|layer| other.extension() == Some(layer))
    };
    disk.attribute("type") == Some("file") && own.len() == on_source.len() && own.iter().zip(&on_source).all(is_same)
}
