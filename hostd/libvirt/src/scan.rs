//! Lists the domains with this cluster's metadata.
//!
//! Foreign domains never leave this module. A domain with invalid metadata counts as foreign and is logged: what Berth
//! does not understand, it does not change.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use berth_host::backend::{BackendError, ObservedDomain, QemuState};
use berth_host::device::ObservedDevice;
use berth_host::shared_cpus::CpuAffinity;
use berth_model::host::ThreadSet;
use berth_model::image::Sha256Digest;
use berth_model::network::MacAddress;
use berth_model::vm::{Accelerator, CpuFeatures, CpuModel, DomainState, Machine, StopReason};
use berth_model::volume::DiskBus;
use berth_model::{Bytes, ClusterId, Uid};
use roxmltree::{Document, Node, ParsingOptions};
use virt::domain::Domain;
use virt::error::{Error, ErrorNumber};
use virt_sys as sys;

use crate::connection::{Connection, LazyConnection};
use crate::metadata::{self, StoredMetadata};
use crate::migration::departure;
use crate::xml::{disk, guest, nic};
use crate::{hung, live_xml};

/// Maximum length of a definition in bytes. Ours have a few kilobytes; only foreign metadata can make one longer.
pub(crate) const MAX_XML_BYTES: usize = 1 << 20;

/// Maximum number of XML nodes in a definition.
pub(crate) const MAX_XML_NODES: u32 = 50_000;

/// Where libvirt notes the process and the state of each running domain.
pub(crate) const RUN_DIR: &str = "/run/libvirt/qemu";

/// A domain of this cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OwnDomain {
    pub stored_metadata: StoredMetadata,
    pub accelerator: Accelerator,
    pub machine: Machine,
    /// Current number of vCPUs.
    pub cpus: u32,
    /// Current memory, including memory that was added while the VM was running.
    pub memory: Bytes,
    pub affinity: CpuAffinity,
    /// CPU threads of the vCPUs of a pinned VM.
    pub pinned_threads: ThreadSet,
    /// Devices that can be detached, in ascending order.
    pub devices: Vec<ObservedDevice>,
    pub tap_indexes: BTreeMap<MacAddress, u32>,
    /// The image in each CD drive.
    pub cds: Vec<Option<Sha256Digest>>,
    pub live_settings: berth_host::device::LiveSettings,
    pub departure: Option<Uid>,
    pub cancelled_migrations: Vec<Uid>,
}

/// Whose domain a definition describes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DomainOwnership {
    /// The domain does not belong to this cluster.
    Foreign,
    /// The metadata is invalid, or does not fit the name or UUID. Treat the domain as foreign and log the reason.
    InvalidMetadata(String),
    /// The domain belongs to this cluster.
    Own(Box<OwnDomain>),
}

/// Reads a definition and checks whether the domain belongs to `cluster`.
pub fn read_domain(cluster: ClusterId, xml: &str) -> DomainOwnership {
    if xml.len() > MAX_XML_BYTES {
        return DomainOwnership::Foreign;
    }
    let options = ParsingOptions { nodes_limit: MAX_XML_NODES, ..ParsingOptions::default() };
    let Ok(document) = Document::parse_with_options(xml, options) else { return DomainOwnership::Foreign };
    let domain = document.root_element();
    let text_of = |name| metadata::child(domain, name).and_then(|node| node.text()).unwrap_or_default();
    let marked = match StoredMetadata::read(domain) {
        None => return DomainOwnership::Foreign,
        Some(Err(error)) => return DomainOwnership::InvalidMetadata(error.to_string()),
        Some(Ok(marked)) => marked,
    };
    let vm = marked.metadata.vm;
    if marked.metadata.cluster != cluster {
        return DomainOwnership::Foreign;
    }
    if text_of("name") != metadata::domain_name(vm) || text_of("uuid") != metadata::domain_uuid(cluster, vm) {
        return DomainOwnership::InvalidMetadata(format!(
            "its name or UUID is not that of VM {vm}; it may be a copy of that domain"
        ));
    }
    let accelerator = if domain.attribute("type") == Some("kvm") { Accelerator::Kvm } else { Accelerator::Tcg };
    let (cpus, memory) = read_cpus_and_memory(domain);
    let (affinity, devices) = (read_affinity(domain, cpus), read_devices(domain));
    DomainOwnership::Own(Box::new(OwnDomain {
        stored_metadata: marked,
        accelerator,
        machine: read_machine(domain),
        cpus,
        memory,
        pinned_threads: if affinity.vcpus.is_none() { read_pinned_threads(domain) } else { ThreadSet::default() },
        affinity,
        devices,
        tap_indexes: read_tap_indexes(domain),
        cds: cd_drives(domain).map(|(_, drive)| read_cd(drive)).collect(),
        live_settings: crate::live_settings::read(domain),
        departure: departure::read(domain),
        cancelled_migrations: departure::read_cancelled(domain),
    }))
}

/// The drives for images in their order, with their targets. A volume that was attached later can have such a target too.
pub(crate) fn cd_drives<'a>(domain: Node<'a, 'a>) -> impl Iterator<Item = (&'static str, Node<'a, 'a>)> {
    guest::CD_TARGETS.into_iter().map_while(move |target| {
        let is_drive = |device: &Node<'_, '_>| {
            device.attribute("device") == Some("cdrom")
                && metadata::child(*device, "target").is_some_and(|found| found.attribute("dev") == Some(target))
        };
        Some((target, metadata::child(domain, "devices")?.children().find(is_drive)?))
    })
}

/// Images are named after their digests.
fn read_cd(drive: Node<'_, '_>) -> Option<Sha256Digest> {
    metadata::child(drive, "source")?.attribute("file")?.rsplit('/').next()?.parse().ok()
}

pub(crate) fn read_machine(domain: Node<'_, '_>) -> Machine {
    let os_type = metadata::child(domain, "os").and_then(|os| metadata::child(os, "type"));
    // In a running domain, `host-model` has become a named model with a vendor and further features.
    let named = metadata::child(domain, "cpu")
        .filter(|cpu| cpu.attribute("mode") == Some("custom") && metadata::child(*cpu, "vendor").is_none());
    let model = named.and_then(|cpu| metadata::child(cpu, "model")?.text());
    Machine {
        machine_type: os_type.and_then(|os_type| os_type.attribute("machine")).map(str::to_owned),
        cpu: model.map_or(CpuModel::Host, |model| CpuModel::Named(model.to_owned())),
        features: named.filter(|_| domain.attribute("type") == Some("kvm")).map_or_default(required_features),
        ..Machine::default()
    }
}

pub(crate) fn required_features(cpu: Node<'_, '_>) -> CpuFeatures {
    let required =
        cpu.children().filter(|node| node.has_tag_name("feature") && node.attribute("policy") == Some("require"));
    required.filter_map(|feature| feature.attribute("name")).collect()
}

/// The current number of vCPUs and memory of a domain.
pub(crate) fn read_cpus_and_memory(domain: Node<'_, '_>) -> (u32, Bytes) {
    let vcpu = metadata::child(domain, "vcpu");
    let cpus = vcpu.and_then(|vcpu| vcpu.attribute("current").or_else(|| vcpu.text())?.trim().parse().ok());
    let kib = metadata::child(domain, "memory").and_then(|memory| memory.text()?.trim().parse::<u64>().ok());
    (cpus.unwrap_or(1), Bytes(kib.unwrap_or(0).saturating_mul(1024)))
}

/// Devices that can be detached, which are those with an alias of ours.
fn read_devices(domain: Node<'_, '_>) -> Vec<ObservedDevice> {
    let all = metadata::child(domain, "devices").into_iter().flat_map(|devices| devices.children());
    let device = |device: Node<'_, '_>| {
        let part = |name, attribute| metadata::child(device, name)?.attribute(attribute);
        let alias = part("alias", "name")?;
        if device.has_tag_name("interface") {
            let mac = part("mac", "address")?.parse().ok()?;
            return (alias == nic::alias(mac)).then_some(ObservedDevice::Nic(mac));
        }
        let volume = disk::volume_of(alias)?;
        let bus =
            DiskBus::ALL.into_iter().find(|bus| part("target", "bus") == Some(&bus.to_string())).unwrap_or_default();
        Some(ObservedDevice::Disk { volume, bus, read_only: metadata::child(device, "readonly").is_some() })
    };
    let mut devices: Vec<_> = all.filter_map(device).collect();
    devices.sort_unstable();
    devices
}

/// Every release has ended the name of a tap with a dot and the position of its NIC.
fn read_tap_indexes(domain: Node<'_, '_>) -> BTreeMap<MacAddress, u32> {
    let all = metadata::child(domain, "devices").into_iter().flat_map(|devices| devices.children());
    let tap = |interface: Node<'_, '_>| {
        let part = |name, attribute| metadata::child(interface, name)?.attribute(attribute);
        let (mac, (_, index)) = (part("mac", "address")?.parse().ok()?, part("target", "dev")?.rsplit_once('.')?);
        (part("alias", "name")? == nic::alias(mac)).then_some((mac, index.parse().ok()?))
    };
    all.filter(|device| device.has_tag_name("interface")).filter_map(tap).collect()
}

fn read_affinity(domain: Node<'_, '_>, cpus: u32) -> CpuAffinity {
    let iothreads = ThreadSet::union(read_pins(domain, "iothreadpin"));
    CpuAffinity {
        vcpus: read_shared_vcpus(domain, cpus),
        emulator: ThreadSet::union(read_pins(domain, "emulatorpin")),
        iothreads: (!iothreads.is_empty()).then_some(iothreads),
    }
}

/// CPU threads on which a shared-CPU VM may run. Its definition has one set of threads for all vCPUs; pinning entries
/// exist if it was moved later. vCPUs that were added since then use the set of the definition until the VM is moved
/// again.
fn read_shared_vcpus(domain: Node<'_, '_>, cpus: u32) -> Option<ThreadSet> {
    let defined = read_cpu_set(metadata::child(domain, "vcpu")?)?;
    let is_partly_pinned = read_pins(domain, "vcpupin").count() < cpus as usize;
    let others = if is_partly_pinned { defined } else { ThreadSet::default() };
    Some(ThreadSet::union(read_pins(domain, "vcpupin").chain([others])))
}

fn read_pinned_threads(domain: Node<'_, '_>) -> ThreadSet {
    ThreadSet::union(read_pins(domain, "vcpupin"))
}

fn read_cpu_set(node: Node<'_, '_>) -> Option<ThreadSet> {
    node.attribute("cpuset")?.parse().ok()
}

/// The CPU threads in all pinning entries of this name.
fn read_pins<'a>(domain: Node<'a, 'a>, name: &'static str) -> impl Iterator<Item = ThreadSet> + use<'a> {
    let tune = metadata::child(domain, "cputune").into_iter().flat_map(|tune| tune.children());
    tune.filter(move |node| node.has_tag_name(name)).filter_map(read_cpu_set)
}

/// Converts libvirt's state and reason.
pub fn domain_state(state: u32, reason: i32) -> DomainState {
    let reason = u32::try_from(reason).unwrap_or(0);
    match state {
        sys::VIR_DOMAIN_RUNNING | sys::VIR_DOMAIN_BLOCKED => DomainState::Running,
        sys::VIR_DOMAIN_PAUSED | sys::VIR_DOMAIN_PMSUSPENDED => DomainState::Paused,
        sys::VIR_DOMAIN_SHUTDOWN => DomainState::Stopping,
        // libvirt reports this state only after a kernel panic of the guest. If QEMU itself crashed, the domain is shut
        // off.
        sys::VIR_DOMAIN_CRASHED => DomainState::Panicked,
        sys::VIR_DOMAIN_SHUTOFF => DomainState::Stopped(match reason {
            sys::VIR_DOMAIN_SHUTOFF_SHUTDOWN => StopReason::GuestShutdown,
            sys::VIR_DOMAIN_SHUTOFF_DESTROYED | sys::VIR_DOMAIN_SHUTOFF_MIGRATED => StopReason::Asked,
            // `DAEMON`: QEMU was no longer running when libvirtd restarted.
            sys::VIR_DOMAIN_SHUTOFF_CRASHED | sys::VIR_DOMAIN_SHUTOFF_DAEMON => StopReason::Crashed,
            sys::VIR_DOMAIN_SHUTOFF_FAILED => StopReason::StartFailed,
            // libvirt forgets the reason when it restarts, and a domain that was never started has none.
            _ => StopReason::Unknown,
        }),
        _ => DomainState::Stopped(StopReason::Unknown),
    }
}

fn is_held_by_migration(domain: &Domain, state: u32, reason: i32) -> Result<bool, Error> {
    Ok(match (state, reason.cast_unsigned()) {
        (sys::VIR_DOMAIN_PAUSED, sys::VIR_DOMAIN_PAUSED_MIGRATION) => true,
        // An ordinary start has this reason too, but defines its domain first.
        (sys::VIR_DOMAIN_PAUSED, sys::VIR_DOMAIN_PAUSED_STARTING_UP) => !domain.is_persistent()?,
        _ => false,
    })
}

pub(crate) fn scan_domains(
    connection: &Connection,
    link: &LazyConnection,
    cluster: ClusterId,
) -> Result<Vec<ObservedDomain>, BackendError> {
    let failed = |error: &Error| link.backend_error("ScanFailed", "listing domains", error);
    let mut observed = Vec::new();
    for domain in connection.list_all_domains(0).map_err(|error| failed(&error))? {
        match inspect_domain(&domain, cluster) {
            Ok(Some(found)) => observed.push(found),
            Ok(None) => {}
            Err(error) if error.code() == ErrorNumber::NoDomain => {} // removed since it was listed
            Err(error) => return Err(failed(&error)),
        }
    }
    observed.sort_unstable_by_key(|domain| domain.metadata.vm);
    Ok(observed)
}

fn inspect_domain(domain: &Domain, cluster: ClusterId) -> Result<Option<ObservedDomain>, Error> {
    // libvirt already sent the name. Domains with other names need no further query.
    let name = domain.get_name()?;
    if !name.starts_with(metadata::NAME_PREFIX) {
        return Ok(None);
    }
    // Read the state first. If the domain stops in between, it is reported as running, and its event causes another scan.
    let (state, reason) = domain.get_state()?;
    match read_domain(cluster, &live_xml::read(domain)?) {
        DomainOwnership::Foreign => Ok(None),
        DomainOwnership::InvalidMetadata(reason) => {
            tracing::warn!(domain = name, why = reason, "ignoring a domain with invalid Berth metadata");
            Ok(None)
        }
        DomainOwnership::Own(own) => {
            let OwnDomain {
                stored_metadata: StoredMetadata { metadata, mut degraded, differences },
                accelerator,
                machine,
                cpus,
                memory,
                affinity,
                pinned_threads,
                devices,
                tap_indexes,
                cds,
                live_settings,
                departure,
                cancelled_migrations,
            } = *own;
            let is_held_by_migration = is_held_by_migration(domain, state, reason)?;
            let state = domain_state(state, reason);
            let is_read_back = differences.is_some();
            degraded.extend(differences.into_iter().flatten());
            Ok(Some(ObservedDomain {
                metadata,
                state,
                accelerator,
                state_since: None,
                cpus,
                memory,
                affinity: Some(affinity),
                pinned_threads,
                devices,
                tap_indexes,
                cds,
                live_settings,
                is_verified: is_read_back,
                is_held_by_migration,
                departure,
                cancelled_migrations,
                degraded,
                machine: Some(machine),
                has_old_qemu: is_program_replaced(qemu_process_id(&name)),
                qemu: if state.is_active() && hung::is_hung(domain) { QemuState::Hangs } else { QemuState::Answers },
            }))
        }
    }
}

pub(crate) fn qemu_process_id(domain_name: &str) -> Option<u32> {
    let pid_file = Path::new(RUN_DIR).join(format!("{domain_name}.pid"));
    fs::read_to_string(pid_file).ok()?.trim().parse().ok()
}

/// QEMU's version would not show this: distributions fix it without changing that number.
fn is_program_replaced(pid: Option<u32>) -> bool {
    let program = pid.and_then(|pid| fs::read_link(format!("/proc/{pid}/exe")).ok());
    program.is_some_and(|program| program.to_string_lossy().ends_with(" (deleted)"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::xml::testing::{self, LibvirtRelease};

    fn rendered_xml() -> String {
        let capabilities = testing::capabilities(LibvirtRelease::Libvirt11Qemu10, Accelerator::Tcg);
        let spec = testing::pinned_spec(Accelerator::Tcg, &[2], &[(0, 64)]);
        crate::xml::render(&spec, &testing::files(), &capabilities).unwrap().xml
    }

    #[test]
    fn rendered_domain_is_recognised() {
        let read = read_domain("lab".parse().unwrap(), &rendered_xml());
        let DomainOwnership::Own(own) = read else { panic!("{read:?}") };
        assert_eq!(own.stored_metadata.metadata, testing::domain_metadata());
        assert_eq!((own.accelerator, own.affinity.vcpus), (Accelerator::Tcg, None));
        assert_eq!(
            own.machine,
            Machine { machine_type: Some("pc-q35-10.0".into()), cpu: CpuModel::Host, ..Machine::default() }
        );
    }

    #[test]
    fn affinity_of_shared_cpu_vm_is_read() {
        let capabilities = testing::capabilities(LibvirtRelease::Libvirt11Qemu10, Accelerator::Tcg);
        let spec = testing::shared_cpu_spec(Accelerator::Tcg);
        let xml = crate::xml::render(&spec, &testing::files(), &capabilities).unwrap().xml;
        let affinity = |xml: &str| match read_domain("lab".parse().unwrap(), xml) {
            DomainOwnership::Own(own) => own.affinity,
            other => panic!("{other:?}"),
        };
        assert_eq!(affinity(&xml), spec.affinity);
        let pin = "<vcpupin vcpu='0' cpuset='5-6'/>";
        let moved = xml.replace("<cputune>", &format!("<cputune>{}", pin.repeat(4)));
        assert_eq!(affinity(&moved).vcpus.unwrap().to_string(), "5-6");
    }

    #[test]
    fn domains_without_our_metadata_are_foreign() {
        assert_eq!(read_domain("other".parse().unwrap(), &rendered_xml()), DomainOwnership::Foreign);
        let unmarked = "<domain type='qemu'><name>berth-abc</name></domain>";
        assert_eq!(read_domain("lab".parse().unwrap(), unmarked), DomainOwnership::Foreign);
        assert_eq!(read_domain("lab".parse().unwrap(), "not xml"), DomainOwnership::Foreign);
        let long = format!("<domain>{}</domain>", " ".repeat(MAX_XML_BYTES));
        assert_eq!(read_domain("lab".parse().unwrap(), &long), DomainOwnership::Foreign);
    }

    #[test]
    fn copied_or_damaged_domain_is_not_ours() {
        let copied = rendered_xml().replace("<name>berth-0123456789abcdefghjk", "<name>berth-copy");
        assert!(matches!(read_domain("lab".parse().unwrap(), &copied), DomainOwnership::InvalidMetadata(_)));
        let damaged = rendered_xml().replace("epoch=\"42\"", "epoch=\"many\"");
        let read = read_domain("lab".parse().unwrap(), &damaged);
        assert!(matches!(&read, DomainOwnership::InvalidMetadata(reason) if reason.contains("epoch")), "{read:?}");
    }

    #[test]
    fn libvirt_states_are_mapped() {
        let off = |reason| domain_state(sys::VIR_DOMAIN_SHUTOFF, i32::try_from(reason).unwrap());
        assert_eq!(domain_state(sys::VIR_DOMAIN_RUNNING, 1), DomainState::Running);
        assert_eq!(domain_state(sys::VIR_DOMAIN_PAUSED, 1), DomainState::Paused);
        assert_eq!(domain_state(sys::VIR_DOMAIN_SHUTDOWN, 1), DomainState::Stopping);
        assert_eq!(domain_state(sys::VIR_DOMAIN_CRASHED, 1), DomainState::Panicked);
        assert_eq!(off(sys::VIR_DOMAIN_SHUTOFF_CRASHED), DomainState::Stopped(StopReason::Crashed));
        assert_eq!(off(sys::VIR_DOMAIN_SHUTOFF_SHUTDOWN), DomainState::Stopped(StopReason::GuestShutdown));
        assert_eq!(off(sys::VIR_DOMAIN_SHUTOFF_DESTROYED), DomainState::Stopped(StopReason::Asked));
        assert_eq!(off(sys::VIR_DOMAIN_SHUTOFF_MIGRATED), DomainState::Stopped(StopReason::Asked));
        assert_eq!(off(sys::VIR_DOMAIN_SHUTOFF_FAILED), DomainState::Stopped(StopReason::StartFailed));
        assert_eq!(off(sys::VIR_DOMAIN_SHUTOFF_UNKNOWN), DomainState::Stopped(StopReason::Unknown));
    }
}
