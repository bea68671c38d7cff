//! Finds differences between a running VM and its definition.
//!
//! A VM may run differently although libvirt accepted the definition: old versions ignore unknown settings, the kernel
//! may refuse a CPU or node, and a hotplugged device may get fewer resources. So after each start, everything that the
//! template guarantees is read from libvirt, QEMU and the kernel. Differences become sentences that are stored with the
//! VM.

use std::fmt;

use berth_model::Bytes;
use berth_model::host::ThreadSet;
use berth_model::vm::Accelerator;
use roxmltree::{Document, Node};

use crate::inspect::{DiskFacts, DomainFacts, NicFacts};
use crate::metadata::child;
use crate::xml::cpu::DEDICATED_HINT;

/// Compares `facts` with `definition`, the domain's XML. Returns one sentence per difference.
pub fn find_differences(definition: &str, facts: &DomainFacts) -> Result<Vec<String>, roxmltree::Error> {
    let document = Document::parse(definition)?;
    let domain = document.root_element();
    let mut found = Differences::default();
    if let Some(machine_type) = crate::scan::read_machine(domain).machine_type {
        found.compare("The machine type", &machine_type, &facts.machine_type);
    }
    compare_cpus(domain, facts, &mut found);
    compare_threads(domain, facts, &mut found);
    compare_memory(domain, facts, &mut found);
    for disk in children_named(child(domain, "devices"), "disk") {
        let file = crate::xml::disk::source_path(disk);
        // A CD drive can be empty, and its CD can change.
        let Some(file) = file.filter(|_| disk.attribute("device") != Some("cdrom")) else { continue };
        match facts.disks.iter().find(|observed| observed.file == file) {
            Some(observed) => compare_disk(disk, observed, &mut found),
            // QEMU cuts off the description of a disk with very many layers.
            None if facts.disks.iter().any(|observed| observed.file.starts_with("json:")) => {}
            None => found.0.push(format!("QEMU has no disk on {file}.")),
        }
    }
    for interface in
        children_named(child(domain, "devices"), "interface").filter(|nic| nic.attribute("type") != Some("hostdev"))
    {
        let mac = child(interface, "mac").and_then(|mac| mac.attribute("address")).unwrap_or_default();
        match facts.nics.iter().find(|observed| observed.mac == mac) {
            Some(observed) => compare_nic(interface, observed, &mut found),
            None => found.0.push(format!("QEMU has no NIC {mac}.")),
        }
    }
    Ok(found.0)
}

/// The differences found so far.
#[derive(Default)]
struct Differences(Vec<String>);

impl Differences {
    fn compare<T: PartialEq + fmt::Display>(&mut self, what: impl fmt::Display, desired: &T, observed: &T) {
        if desired != observed {
            self.0.push(format!("{what}: configured is {desired}, actual is {observed}."));
        }
    }
}

fn children_named<'a, 'input>(
    node: Option<Node<'a, 'input>>,
    name: &'static str,
) -> impl Iterator<Item = Node<'a, 'input>> {
    node.into_iter().flat_map(|node| node.children()).filter(move |child| child.has_tag_name(name))
}

fn compare_cpus(domain: Node<'_, '_>, facts: &DomainFacts, found: &mut Differences) {
    let desired = if domain.attribute("type") == Some("kvm") { Accelerator::Kvm } else { Accelerator::Tcg };
    found.compare("The accelerator", &desired, &facts.accelerator);
    let vcpu = child(domain, "vcpu");
    // If false, vCPUs can be added later.
    let has_all = vcpu.is_none_or(|vcpu| vcpu.attribute("current").is_none());
    let count =
        vcpu.and_then(|vcpu| vcpu.attribute("current").or_else(|| vcpu.text())?.trim().parse().ok()).unwrap_or(1);
    found.compare("vCPUs", &count, &facts.cpu.allowed_threads.len());
    let Some(cpu) = child(domain, "cpu") else { return };
    let model = match cpu.attribute("mode") {
        Some("host-passthrough") => Some("host"),
        Some("maximum") => Some("max"),
        // libvirt composes this model; it has no name in QEMU.
        Some("host-model") => None,
        _ => child(cpu, "model").and_then(|model| model.text()),
    };
    if let Some(model) = model {
        found.compare("The CPU model", &model, &facts.cpu.model.as_str());
    }
    if let Some(topology) = child(cpu, "topology").filter(|_| has_all) {
        let shape = |sockets, cores, threads| format!("{sockets} sockets of {cores} cores of {threads} threads");
        let part = |name| topology.attribute(name).unwrap_or("1");
        let (sockets, cores, threads) = facts.cpu.topology;
        let desired = shape(part("sockets").to_owned(), part("cores").to_owned(), part("threads").to_owned());
        found.compare(
            "The CPU topology",
            &desired,
            &shape(sockets.to_string(), cores.to_string(), threads.to_string()),
        );
    }
    let hint = child(domain, "features").and_then(|features| child(features, "kvm"));
    let hint = hint.and_then(|kvm| child(kvm, "hint-dedicated")).is_some()
        || domain.descendants().any(|argument| argument.attribute("value") == Some(DEDICATED_HINT));
    found.compare("The KVM hint for dedicated CPUs", &hint, &facts.cpu.hint_dedicated);
}

fn compare_threads(domain: Node<'_, '_>, facts: &DomainFacts, found: &mut Differences) {
    let set = |node: Node<'_, '_>| node.attribute("cpuset").and_then(|list| list.parse::<ThreadSet>().ok());
    let tune = child(domain, "cputune");
    let affinity = child(domain, "vcpu").and_then(set);
    for (at, (reported, allowed)) in facts.vcpu_affinity.iter().zip(&facts.cpu.allowed_threads).enumerate() {
        let own = children_named(tune, "vcpupin").find(|pin| pin.attribute("vcpu") == Some(&at.to_string()));
        let Some(desired) = own.and_then(set).or_else(|| affinity.clone()) else { continue };
        found.compare(format_args!("CPU thread IDs of vCPU {at} in libvirt"), &desired, reported);
        found.compare(format_args!("CPU thread IDs of vCPU {at} in the kernel"), &desired, allowed);
    }
    if let Some(desired) = children_named(tune, "emulatorpin").find_map(set) {
        found.compare("CPU thread IDs of the emulator", &desired, &facts.emulator_affinity);
    }
    for pin in children_named(tune, "iothreadpin") {
        let (Some(id), Some(desired)) = (pin.attribute("iothread"), set(pin)) else { continue };
        match facts.iothread_affinity.iter().find(|(observed, _)| observed.to_string() == id) {
            Some((_, observed)) => found.compare(format_args!("CPU thread IDs of IOThread {id}"), &desired, observed),
            None => found.0.push(format!("QEMU has no IOThread {id}.")),
        }
    }
}

fn compare_memory(domain: Node<'_, '_>, facts: &DomainFacts, found: &mut Differences) {
    let kib = |node: Node<'_, '_>| node.text()?.trim().parse::<u64>().ok();
    let desired = Bytes(child(domain, "memory").and_then(kib).unwrap_or(0) * 1024);
    let observed = facts.memory.iter().fold(Bytes(0), |sum, part| sum.saturating_add(part.size));
    found.compare("Memory", &desired, &observed);
    let backing = child(domain, "memoryBacking");
    let pages = children_named(backing.and_then(|backing| child(backing, "hugepages")), "page").count();
    if pages > 0 {
        found.compare("Memory on hugepages", &desired, &facts.hugepage_memory);
    }
    let merge = backing.and_then(|backing| child(backing, "nosharepages")).is_none();
    for part in &facts.memory {
        found.compare(format_args!("Merging of identical pages in {}", part.name), &merge, &part.can_merge_pages);
    }
    let tune = child(domain, "numatune");
    let cells: Vec<_> = children_named(tune, "memnode").collect();
    let nodes = |list: Option<&str>| list.and_then(|list| list.parse::<ThreadSet>().ok()).unwrap_or_default();
    let bound = |name: &str| -> ThreadSet {
        let parts = facts.memory.iter().filter(|part| name.is_empty() || part.name == name);
        parts.flat_map(|part| &part.bound_nodes).map(|node| berth_model::host::ThreadId(*node)).collect()
    };
    for cell in &cells {
        let name = format!("ram-node{}", cell.attribute("cellid").unwrap_or_default());
        found.compare(format_args!("NUMA node IDs of {name}"), &nodes(cell.attribute("nodeset")), &bound(&name));
    }
    if let Some(whole) = tune.and_then(|tune| child(tune, "memory")).filter(|_| cells.is_empty()) {
        found.compare("NUMA node IDs of memory", &nodes(whole.attribute("nodeset")), &bound(""));
    }
    compare_balloon(domain, facts, found);
}

fn compare_balloon(domain: Node<'_, '_>, facts: &DomainFacts, found: &mut Differences) {
    let Some(desired) = child(domain, "devices").and_then(|devices| child(devices, "memballoon")) else { return };
    let is_present = desired.attribute("model") != Some("none");
    found.compare("The memory balloon", &is_present, &facts.balloon.is_some());
    if let Some(observed) = facts.balloon.filter(|_| is_present) {
        let on = |name| desired.attribute(name) == Some("on");
        found.compare("Free page reporting", &on("freePageReporting"), &observed.reports_free_pages);
        found.compare(
            "Balloon deflation when the guest is out of memory",
            &on("autodeflate"),
            &observed.deflates_on_oom,
        );
    }
}

fn compare_nic(interface: Node<'_, '_>, observed: &NicFacts, found: &mut Differences) {
    let number = |name: &'static str, attribute| child(interface, name)?.attribute(attribute)?.parse::<u64>().ok();
    found.compare(
        format_args!("Queues of NIC {}", observed.mac),
        &number("driver", "queues").unwrap_or(1),
        &observed.queues,
    );
    if let Some(mtu) = number("mtu", "size") {
        found.compare(format_args!("MTU of NIC {}", observed.mac), &mtu, &observed.mtu.unwrap_or(0));
    }
}

fn compare_disk(disk: Node<'_, '_>, observed: &DiskFacts, found: &mut Differences) {
    let name = child(disk, "target").and_then(|target| target.attribute("dev")).unwrap_or("?");
    let Some(driver) = child(disk, "driver") else { return };
    let desired = |attribute| driver.attribute(attribute);
    if let Some(queues) = desired("queues") {
        let has = observed.queues.map_or_else(|| "none".to_owned(), |queues| queues.to_string());
        found.compare(format_args!("Queues of disk {name}"), &queues.to_owned(), &has);
    }
    let mapped: Vec<_> =
        children_named(child(driver, "iothreads"), "iothread").filter_map(|thread| thread.attribute("id")).collect();
    let serving = |names: Vec<String>| if names.is_empty() { "none".to_owned() } else { names.join(", ") };
    let of_disk = if mapped.is_empty() { desired("iothread").into_iter().collect() } else { mapped };
    let desired_threads = serving(of_disk.iter().map(|id| format!("iothread{id}")).collect());
    let observed_threads = if observed.mapped_iothreads.is_empty() {
        observed.iothread.iter().cloned().collect()
    } else {
        observed.mapped_iothreads.clone()
    };
    found.compare(format_args!("IOThreads of disk {name}"), &desired_threads, &serving(observed_threads));
    if let Some(cache) = desired("cache") {
        found.compare(
            format_args!("Direct I/O of disk {name}"),
            &crate::xml::disk::is_direct(cache),
            &observed.direct_io,
        );
    }
    // The I/O mode of a hotplugged disk is unknown.
    if let (Some(io), Some(observed)) = (desired("io"), observed.aio_mode.as_deref()) {
        found.compare(format_args!("I/O of disk {name}"), &io, &observed);
    }
    found.compare(
        format_args!("Write protection of disk {name}"),
        &child(disk, "readonly").is_some(),
        &observed.read_only,
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inspect::{BalloonFacts, CpuFacts, MemoryFacts};
    use crate::xml::testing::{self, LibvirtRelease, capabilities, files};
    use berth_host::step::DomainSpec;
    use berth_model::host::ThreadId;

    /// The facts of a VM that runs exactly as specified.
    fn expected_facts(spec: &DomainSpec) -> DomainFacts {
        let pins: Vec<ThreadSet> = match &spec.affinity.vcpus {
            Some(threads) => vec![threads.clone(); spec.cpus as usize],
            None => spec.resources.vcpus.iter().map(|thread| [*thread].into_iter().collect()).collect(),
        };
        let (emulator, iothread) =
            (spec.affinity.emulator.clone(), spec.affinity.iothreads.clone().unwrap_or_default());
        let dense = spec.affinity.vcpus.is_some();
        let part = |node: u32, size| MemoryFacts {
            name: format!("ram-node{node}"),
            size,
            can_merge_pages: dense,
            bound_nodes: vec![node],
        };
        let files = files();
        let disk = |file: &std::path::Path, is_main: bool| DiskFacts {
            device_path: String::new(),
            file: file.display().to_string(),
            queues: Some(if is_main { u64::from(spec.queues) } else { 1 }),
            iothread: is_main.then(|| "iothread1".to_owned()),
            mapped_iothreads: Vec::new(),
            direct_io: is_main,
            aio_mode: Some(if is_main { "native" } else { "threads" }.to_owned()),
            read_only: !is_main,
        };
        DomainFacts {
            accelerator: spec.accelerator,
            machine_type: "pc-q35-10.0".to_owned(),
            vcpu_affinity: pins.clone(),
            cpu: CpuFacts {
                model: "host".to_owned(),
                topology: (if dense { 4 } else { 2 }, if dense { 1 } else { 4 }, 1),
                hint_dedicated: !dense,
                allowed_threads: pins,
            },
            emulator_affinity: emulator,
            iothread_affinity: (1..=spec.cpus.div_ceil(4)).map(|id| (id, iothread.clone())).collect(),
            disks: vec![disk(&files.disk, true), disk(files.seed.as_deref().unwrap(), false)],
            nics: Vec::new(),
            memory: if dense {
                vec![MemoryFacts {
                    name: "pc.ram".to_owned(),
                    size: spec.memory,
                    can_merge_pages: true,
                    bound_nodes: vec![],
                }]
            } else {
                vec![part(0, Bytes::gib(2)), part(1, Bytes::gib(2))]
            },
            balloon: dense.then_some(BalloonFacts { reports_free_pages: true, deflates_on_oom: true }),
            qemu_pid: 1,
            hugepage_memory: if dense { Bytes(0) } else { spec.memory },
        }
    }

    fn pinned_case() -> (String, DomainFacts) {
        let spec = testing::pinned_spec(Accelerator::Kvm, &[4, 5, 6, 7, 8, 9, 10, 11], &[(0, 1024), (1, 1024)]);
        let capabilities = capabilities(LibvirtRelease::Libvirt11Qemu10, Accelerator::Kvm);
        (crate::xml::render(&spec, &files(), &capabilities).unwrap().xml, expected_facts(&spec))
    }

    fn density_case() -> (String, DomainFacts) {
        let spec = testing::shared_cpu_spec(Accelerator::Kvm);
        let capabilities = capabilities(LibvirtRelease::Libvirt11Qemu10, Accelerator::Kvm);
        (crate::xml::render(&spec, &files(), &capabilities).unwrap().xml, expected_facts(&spec))
    }

    #[test]
    fn matching_domain_has_no_differences() {
        for (definition, facts) in [pinned_case(), density_case()] {
            assert_eq!(find_differences(&definition, &facts).unwrap(), Vec::<String>::new());
        }
    }

    /// The differences after a change of the facts.
    fn differences_after(of: (String, DomainFacts), change: impl FnOnce(&mut DomainFacts)) -> Vec<String> {
        let (definition, mut facts) = of;
        change(&mut facts);
        find_differences(&definition, &facts).unwrap()
    }

    type FactsChange = Box<dyn FnOnce(&mut DomainFacts)>;

    #[test]
    fn differences_of_pinned_vm_are_reported() {
        let other = || [ThreadId(3)].into_iter().collect::<ThreadSet>();
        let cases: [(&str, FactsChange); 15] = [
            ("The machine type", Box::new(|facts| facts.machine_type = "pc-q35-7.2".to_owned())),
            ("CPU thread IDs of vCPU 2 in libvirt", Box::new(move |facts| facts.vcpu_affinity[2] = other())),
            ("CPU thread IDs of vCPU 7 in the kernel", Box::new(move |facts| facts.cpu.allowed_threads[7] = other())),
            ("CPU thread IDs of the emulator", Box::new(move |facts| facts.emulator_affinity = other())),
            ("CPU thread IDs of IOThread 1", Box::new(move |facts| facts.iothread_affinity[0].1 = other())),
            ("QEMU has no IOThread 2", Box::new(|facts| facts.iothread_affinity.truncate(1))),
            ("Queues of disk vda", Box::new(|facts| facts.disks[0].queues = Some(1))),
            ("IOThreads of disk vda", Box::new(|facts| facts.disks[0].iothread = None)),
            ("Direct I/O of disk vda", Box::new(|facts| facts.disks[0].direct_io = false)),
            ("I/O of disk vda", Box::new(|facts| facts.disks[0].aio_mode = Some("threads".to_owned()))),
            ("Memory on hugepages", Box::new(|facts| facts.hugepage_memory = Bytes(0))),
            ("NUMA node IDs of ram-node1", Box::new(|facts| facts.memory[1].bound_nodes = vec![0])),
            ("The accelerator", Box::new(|facts| facts.accelerator = Accelerator::Tcg)),
            ("The CPU topology", Box::new(|facts| facts.cpu.topology = (8, 1, 1))),
            ("The CPU model", Box::new(|facts| facts.cpu.model = "qemu64".to_owned())),
        ];
        for (what, change) in cases {
            let differences = differences_after(pinned_case(), change);
            assert!(differences.len() == 1 && differences[0].starts_with(what), "{what}: {differences:#?}");
        }
        let merged = differences_after(pinned_case(), |facts| {
            facts.memory.iter_mut().for_each(|part| part.can_merge_pages = true);
        });
        assert_eq!(merged.len(), 2, "{merged:#?}");
    }

    #[test]
    fn differences_of_density_vm_are_reported() {
        let alone = differences_after(density_case(), |facts| facts.balloon = None);
        assert!(alone.len() == 1 && alone[0].starts_with("The memory balloon"), "{alone:#?}");
        let without_reporting = BalloonFacts { reports_free_pages: false, deflates_on_oom: false };
        assert_eq!(differences_after(density_case(), |facts| facts.balloon = Some(without_reporting)).len(), 2);
        assert_eq!(differences_after(density_case(), |facts| facts.memory[0].can_merge_pages = false).len(), 1);
        assert_eq!(differences_after(density_case(), |facts| facts.memory[0].size = Bytes::mib(1)).len(), 1);
        assert_eq!(differences_after(density_case(), |facts| facts.vcpu_affinity[1] = ThreadSet::default()).len(), 1);
    }

    #[test]
    fn differences_of_nics_are_reported() {
        let (spec, files) = testing::two_nic_spec(Accelerator::Kvm);
        let capabilities = capabilities(LibvirtRelease::Libvirt11Qemu10, Accelerator::Kvm);
        let definition = crate::xml::render(&spec, &files, &capabilities).unwrap().xml;
        let nic = |nic: &berth_model::network::HostNic| NicFacts {
            mac: nic.address.mac.to_string(),
            queues: nic.queues.into(),
            mtu: Some(1450),
        };
        let nics: Vec<_> = spec.nics().map(|(_, each_nic)| nic(each_nic)).collect();
        let differences = |nics: Vec<NicFacts>| {
            let facts = DomainFacts { nics, ..expected_facts(&spec) };
            let differences = find_differences(&definition, &facts).unwrap().into_iter();
            differences.filter(|sentence| sentence.contains("NIC")).collect::<Vec<_>>()
        };
        assert_eq!(differences(nics.clone()), Vec::<String>::new());
        assert_eq!(differences(vec![nics[0].clone()]), ["QEMU has no NIC 52:54:00:80:02:02."]);
        let (mut few, mut long) = (nics.clone(), nics);
        (few[0].queues, long[0].mtu) = (1, None);
        assert_eq!(differences(few).len(), 1);
        assert_eq!(differences(long).len(), 1);
    }

    #[test]
    fn dropped_iothread_mapping_is_reported() {
        let spec = testing::two_iothread_spec(Accelerator::Kvm);
        let capabilities = capabilities(LibvirtRelease::Libvirt11Qemu10, Accelerator::Kvm);
        let definition = crate::xml::render(&spec, &files(), &capabilities).unwrap().xml;
        let mut facts = expected_facts(&spec);
        facts.cpu.topology = (1, 4, 1);
        facts.memory.truncate(1);
        facts.memory[0].size = spec.memory;
        facts.iothread_affinity = vec![(1, "8".parse().unwrap()), (2, "9".parse().unwrap())];
        facts.emulator_affinity = "0-1".parse().unwrap();
        facts.disks[0].iothread = None;
        facts.disks[0].mapped_iothreads = vec!["iothread1".to_owned(), "iothread2".to_owned()];
        assert_eq!(find_differences(&definition, &facts).unwrap(), Vec::<String>::new());
        facts.disks[0].mapped_iothreads.clear();
        let differences = find_differences(&definition, &facts).unwrap();
        assert_eq!(differences, ["IOThreads of disk vda: configured is iothread1, iothread2, actual is none."]);
    }
}
