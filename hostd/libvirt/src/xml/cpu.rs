//! XML of a VM's CPUs: their model, features and topology, and the threads of the host on which they run.

use berth_host::step::DomainSpec;
use berth_model::Bytes;
use berth_model::vm::{Accelerator, CpuModel, CpuShape, Firmware};

use super::{GuestNumaCell, Iothreads, format_ranges, guest, hardware};
use crate::capabilities::Capabilities;
use crate::element::Element;

/// Name of the element with further arguments of QEMU, without its namespace.
pub(crate) const QEMU_ARGUMENTS: &str = "commandline";

pub(super) fn pinning(spec: &DomainSpec, iothreads: &Iothreads) -> Element {
    let dedicated: Vec<_> = spec.resources.iothread.iter().collect();
    let iothreads = (0..iothreads.count).map(|at| {
        let set = match (&spec.affinity.iothreads, dedicated.get(at as usize)) {
            (Some(shared), _) => shared.to_string(),
            (None, Some(own)) => own.to_string(),
            (None, None) => spec.resources.iothread.to_string(),
        };
        Element::new("iothreadpin").attr("iothread", at + 1).attr("cpuset", set)
    });
    let vcpus = spec.resources.vcpus.iter().enumerate();
    Element::new("cputune")
        .children(vcpus.map(|(vcpu, thread)| Element::new("vcpupin").attr("vcpu", vcpu).attr("cpuset", thread)))
        .child(Element::new("emulatorpin").attr("cpuset", &spec.affinity.emulator))
        .children(iothreads)
        .children(hardware::realtime_scheduling(spec))
}

pub(super) fn is_passthrough(spec: &DomainSpec, capabilities: &Capabilities) -> bool {
    spec.accelerator == Accelerator::Kvm && capabilities.cpu_host_passthrough && spec.machine.cpu == CpuModel::Host
}

/// Whether the guest is told that its CPUs are its own. Linux then polls for a moment before it halts an idle CPU, and does
/// without paravirtual spinlocks.
fn is_told_to_poll(spec: &DomainSpec) -> bool {
    spec.accelerator == Accelerator::Kvm && spec.cores.are_exclusive
}

/// Tells a guest with a named CPU model to poll. Libvirt has an element for that only with the host's CPU.
pub(crate) fn polling_arguments(spec: &DomainSpec, is_passthrough: bool) -> Option<Element> {
    // With the second, the guest switches off the host's polling, which would follow its own.
    let arguments = ["-global", "x86_64-cpu.kvm-hint-dedicated=on", "-global", "x86_64-cpu.kvm-poll-control=on"];
    let element = Element::new("qemu:commandline")
        .attr("xmlns:qemu", super::QEMU_NAMESPACE)
        .children(arguments.map(|value| Element::new("qemu:arg").attr("value", value)));
    (is_told_to_poll(spec) && !is_passthrough).then_some(element)
}

pub(super) fn features(spec: &DomainSpec, capabilities: &Capabilities) -> Element {
    let dedicated = Element::new("kvm").child(Element::new("hint-dedicated").attr("state", "on"));
    Element::new("features")
        .child(Element::new("acpi"))
        .child(Element::new("apic"))
        .children((is_told_to_poll(spec) && is_passthrough(spec, capabilities)).then_some(dedicated))
        .children(guest::hyperv(spec, capabilities))
        .children((spec.guest.firmware == Firmware::SecureBoot).then(|| Element::new("smm").attr("state", "on")))
        .child(Element::new("vmport").attr("state", "off"))
}

fn host_cpu(accelerator: Accelerator, capabilities: &Capabilities, degraded: &mut Vec<String>) -> Element {
    match accelerator {
        Accelerator::Kvm if capabilities.cpu_host_passthrough => {
            Element::new("cpu").attr("mode", "host-passthrough").attr("check", "none").attr("migratable", "on")
        }
        Accelerator::Kvm => {
            degraded.push(
                "The guest gets a CPU model similar to the host's CPU: libvirt does not support host-passthrough here."
                    .to_owned(),
            );
            Element::new("cpu").attr("mode", "host-model")
        }
        Accelerator::Tcg if capabilities.cpu_mode_maximum => Element::new("cpu").attr("mode", "maximum"),
        Accelerator::Tcg => Element::new("cpu")
            .attr("mode", "custom")
            .attr("match", "exact")
            .child(Element::with_text("model", "qemu64").attr("fallback", "forbid")),
    }
}

/// Libvirt's own check is off, because QEMU has said that the model is usable. A migration checks every feature.
fn named_cpu(model: &str, max_memory: Bytes) -> Element {
    /// The width of physical addresses in every named model.
    const DEFAULT_ADDRESS_BITS: u32 = 40;
    // Devices and memory slots get as many addresses as the memory.
    let bits = max_memory.0.next_power_of_two().trailing_zeros() + 1;
    let addresses = Element::new("maxphysaddr").attr("mode", "emulate").attr("bits", bits);
    Element::new("cpu")
        .attr("mode", "custom")
        .attr("match", "exact")
        .attr("check", "none")
        .child(Element::with_text("model", model).attr("fallback", "forbid"))
        .children((bits > DEFAULT_ADDRESS_BITS).then_some(addresses))
}

pub(super) fn cpu(
    spec: &DomainSpec,
    cells: &[GuestNumaCell],
    capabilities: &Capabilities,
    degraded: &mut Vec<String>,
) -> Element {
    let cpu = match &spec.machine.cpu {
        CpuModel::Host => host_cpu(spec.accelerator, capabilities, degraded),
        CpuModel::Named(model) => named_cpu(model, spec.max_memory),
    };
    // AMD's CPUs name their siblings only through this feature, which QEMU does not take from the host by itself.
    let needs_topoext = spec.cores.threads_per_core > 1
        && spec.accelerator == Accelerator::Kvm
        && capabilities.machines.host_cpu.starts_with("AMD");
    let topoext = Element::new("feature").attr("policy", "require").attr("name", "topoext");
    cpu.child(topology(spec, cells)).children(needs_topoext.then_some(topoext)).children(numa(spec, cells))
}

/// One socket per vCPU if requested; otherwise one per guest node if the vCPUs divide evenly, else a single one.
fn topology(spec: &DomainSpec, cells: &[GuestNumaCell]) -> Element {
    let is_even = cells.windows(2).all(|pair| pair[0].vcpus.len() == pair[1].vcpus.len());
    let sockets = match spec.cpu_shape {
        CpuShape::Sockets => spec.max_cpus,
        CpuShape::Cores | CpuShape::Host if is_even => u32::try_from(cells.len()).unwrap_or(1).max(1),
        CpuShape::Cores | CpuShape::Host => 1,
    };
    let threads = spec.cores.threads_per_core;
    let cores = spec.max_cpus / sockets / threads;
    Element::new("topology").attr("sockets", sockets).attr("cores", cores).attr("threads", threads)
}

fn numa(spec: &DomainSpec, cells: &[GuestNumaCell]) -> Option<Element> {
    let cell = |id: usize, vcpus: &[usize], memory: Bytes| {
        Element::new("cell")
            .attr("id", id)
            .attr_if(!vcpus.is_empty(), "cpus", format_ranges(vcpus))
            .attr("memory", memory.0 / 1024)
            .attr("unit", "KiB")
    };
    if cells.len() > 1 {
        let all = cells.iter().enumerate().map(|(id, one)| cell(id, &one.vcpus, one.memory));
        return Some(Element::new("numa").children(all));
    }
    // Memory can be added only to a guest with a NUMA node.
    let all_vcpus: Vec<usize> = (0..spec.max_cpus as usize).collect();
    let can_grow = cells.is_empty() && spec.max_memory > spec.memory;
    can_grow.then(|| Element::new("numa").child(cell(0, &all_vcpus, spec.memory)))
}
