//! Finds out what this host's libvirt and QEMU support, by probing and never from their versions.
//!
//! Libvirt's domain capabilities list the machine type, CPU modes and device models. Other features (queues, asynchronous
//! I/O, virtqueue mapping) are *probed*: libvirt translates a small domain into a QEMU command line, based on what it
//! knows about this QEMU, and neither runs nor defines anything. A feature is supported only if it appears in the command
//! line, because libvirt before version 10 silently drops a virtqueue mapping. Reading the answers has no side effects
//! ([`Capabilities::from_answers`]), so tests can use recorded answers of other versions.

mod machine;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use berth_host::backend::BackendError;
use berth_model::host::{NodeId, ThreadId, ThreadSet};
use berth_model::vm::{Accelerator, CpuFeatures, GuestSupport, MachineSupport};
use roxmltree::{Document, Node};

use crate::connection::LazyConnection;
use crate::element::Element;
use crate::metadata::child;
use crate::user::QemuUser;

pub use machine::FirmwareFiles;

/// The first query makes a new libvirt probe QEMU, which took 8 s when it was measured.
const PROBE_TIMEOUT: Duration = Duration::from_secs(120);
/// With earlier versions, AppArmor hides the CPUs of a NUMA node from QEMU, which then does not start. Before 9.2, it also
/// fails if its own threads may not run on that node.
const FIRST_LIBVIRT_WITH_WORKING_THREAD_CONTEXTS: u32 = 10_000_000;
const FIRST_LIBVIRT_WITH_READ_ONLY_SHARES: u32 = 11_000_000;

/// Supported features of virtio-blk disks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
pub struct DiskFeatures {
    pub queues: bool,
    /// Whether an IOThread can serve the disk.
    pub iothread: bool,
    /// Linux native asynchronous I/O. Requires direct I/O.
    pub native_aio: bool,
    /// `io_uring` in QEMU. The kernel may still refuse it.
    pub io_uring: bool,
    /// Distribution of a disk's virtqueues over several IOThreads.
    pub virtqueue_mapping: bool,
}

/// What libvirt and QEMU support with one accelerator.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
pub struct Capabilities {
    pub accelerator: Accelerator,
    /// Path of the QEMU program.
    pub emulator: String,
    /// Exact machine type of a VM that names none, such as `pc-q35-10.0`.
    pub machine: String,
    pub machines: MachineSupport,
    /// What each of its base models has by itself.
    pub model_features: BTreeMap<String, CpuFeatures>,
    /// The width of the host's physical addresses.
    pub address_bits: Option<u32>,
    /// The installed builds of the UEFI firmware.
    pub firmware: Vec<FirmwareFiles>,
    /// Maximum number of vCPUs of a domain.
    pub max_vcpus: u32,
    /// CPU mode `host-passthrough`: the guest gets the host's CPU model.
    pub cpu_host_passthrough: bool,
    /// CPU mode `maximum`: the guest gets all CPU features that the accelerator supports.
    pub cpu_mode_maximum: bool,
    pub disk: DiskFeatures,
    /// A balloon that returns free pages to the host, and deflates when the guest runs out of memory.
    pub free_page_reporting: bool,
    /// Guest features that not every host supports, such as UEFI and TPM.
    pub guest_support: GuestSupport,
    /// Supported Hyper-V enlightenments, by their names in libvirt; `None` if this libvirt does not report them.
    pub hyperv: Option<BTreeSet<String>>,
    /// A virtio-rng device with a file as source.
    pub rng: bool,
    /// A graphical console over VNC.
    pub vnc: bool,
    /// Channels on unix sockets, which the guest agent needs.
    pub unix_channel: bool,
    /// Whether QEMU runs in its seccomp sandbox.
    pub sandbox: bool,
    /// The user that QEMU runs as by default; `None` if libvirt does not report it.
    pub qemu_user: Option<QemuUser>,
    /// CPU threads of each NUMA node, as libvirt reports them.
    pub numa_nodes: BTreeMap<NodeId, ThreadSet>,
    /// Supported page sizes, in KiB.
    pub page_sizes_kib: Vec<u64>,
    /// Whether QEMU can fill a guest's memory with threads on the NUMA node of that memory.
    pub has_working_thread_contexts: bool,
    /// Otherwise QEMU may crash when its main thread flushes such a disk, as at every pause.
    pub has_working_iothreads_for_ceph: bool,
    /// Otherwise QEMU crashes if a guest is paused or reboots while a backup reads a disk with an IOThread (decision 53).
    pub has_working_iothreads_for_backups: bool,
    /// Whether qcow2 can pass a discard on and keep the cluster, also in a merge.
    pub keeps_discarded_clusters: bool,
}

/// A feature that is probed by translating a domain. Fixture files have the names of the variants.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FeatureProbe {
    Queues,
    Iothread,
    NativeAio,
    IoUring,
    /// A disk that is served by two IOThreads.
    VirtqueueMapping,
    /// A balloon that reports free pages.
    Balloon,
}

impl FeatureProbe {
    pub const ALL: [Self; 6] =
        [Self::Queues, Self::Iothread, Self::NativeAio, Self::IoUring, Self::VirtqueueMapping, Self::Balloon];

    /// Text in QEMU's command line that proves the feature.
    const fn expected_argument(self) -> &'static str {
        match self {
            Self::Queues => r#""num-queues":2"#,
            Self::Iothread => r#""iothread":"iothread1""#,
            Self::NativeAio => r#""aio":"native""#,
            Self::IoUring => r#""aio":"io_uring""#,
            Self::Balloon => r#""free-page-reporting":true"#,
            Self::VirtqueueMapping => r#""iothread-vq-mapping":[{"iothread":"iothread1"}"#,
        }
    }

    /// The domain that libvirt translates.
    fn domain_xml(self, accelerator: Accelerator) -> String {
        let plain = Element::new("driver").attr("name", "qemu").attr("type", "raw").attr("cache", "none");
        let driver = match self {
            Self::Queues => plain.attr("queues", 2),
            Self::Iothread => plain.attr("iothread", 1),
            Self::Balloon => plain,
            Self::NativeAio => plain.attr("io", "native"),
            Self::IoUring => plain.attr("io", "io_uring"),
            Self::VirtqueueMapping => {
                let threads = [1, 2].map(|id| Element::new("iothread").attr("id", id));
                plain.attr("queues", 2).child(Element::new("iothreads").children(threads))
            }
        };
        let disk = Element::new("disk")
            .attr("type", "file")
            .attr("device", "disk")
            .child(driver)
            .child(Element::new("source").attr("file", "/nonexistent"))
            .child(Element::new("target").attr("dev", "vda").attr("bus", "virtio"));
        Element::new("domain")
            .attr("type", domain_type(accelerator))
            .child(Element::with_text("name", "trial"))
            .child(Element::with_text("memory", 65536).attr("unit", "KiB"))
            .child(Element::with_text("vcpu", 2))
            .child(Element::with_text("iothreads", 2))
            .child(Element::new("os").child(os_type("q35")))
            .child(Element::new("devices").child(disk).children((self == Self::Balloon).then(balloon_device)))
            .render()
            .expect("the constant texts contain no forbidden character")
    }
}

/// Why libvirt's answers cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CapabilitiesError {
    #[error("libvirt's {document} capabilities are not valid XML: {message}")]
    NotXml {
        /// The kind of capabilities: `domain` or `host`.
        document: &'static str,
        message: String,
    },
    /// An element that every libvirt version reports is missing.
    #[error("libvirt's domain capabilities have no <{0}>")]
    MissingElement(&'static str),
}

/// libvirt's answers to all queries.
#[derive(Clone, Debug, Default)]
pub struct ProbeAnswers {
    /// Domain capabilities for the machine type q35, as XML.
    pub domain_capabilities: String,
    /// Host capabilities, as XML.
    pub host_capabilities: String,
    /// QEMU command line of each probe; a rejected probe is missing.
    pub command_lines: BTreeMap<FeatureProbe, String>,
    /// The named model that is closest to the host's CPU, with all its features, as XML; empty if there is none.
    pub closest_cpu_model: String,
    /// The features of the base models. Only with KVM: an emulated CPU gets slower with each feature.
    pub model_features: BTreeMap<String, CpuFeatures>,
    /// Such as 9,000,000 for 9.0.0.
    pub libvirt_version: u32,
    /// In the same form.
    pub qemu_version: u32,
    /// The JSON files that describe the installed firmware.
    pub firmware_descriptors: Vec<String>,
    /// Whether one is installed that can refuse writes.
    pub has_virtiofsd: bool,
}

impl Capabilities {
    /// Queries libvirt. Takes about 8 s if libvirt has not probed this QEMU yet, otherwise much less than 1 s.
    pub fn probe(uri: &str, accelerator: Accelerator) -> Result<Self, BackendError> {
        let answers = ProbeAnswers::query(&LazyConnection::new(uri, "probe"), accelerator)?;
        Self::from_answers(accelerator, &answers).map_err(|error| BackendError::Failed {
            reason: "CapabilitiesUnreadable",
            operation: "reading the capabilities of libvirt".to_owned(),
            message: error.to_string(),
        })
    }

    /// Determines the capabilities from libvirt's answers.
    pub fn from_answers(accelerator: Accelerator, answers: &ProbeAnswers) -> Result<Self, CapabilitiesError> {
        let document = parse("domain", &answers.domain_capabilities)?;
        let root = document.root_element();
        let text_of =
            |name| child(root, name).and_then(|node| node.text()).ok_or(CapabilitiesError::MissingElement(name));
        let device = |name| child(root, "devices").and_then(|devices| child(devices, name)).filter(is_supported);
        let device_offers = |name, list, value| device(name).is_some_and(|device| has_enum_value(device, list, value));
        let cpu_mode = |desired| {
            child(root, "cpu").is_some_and(|cpu| {
                cpu.children().any(|mode| mode.attribute("name") == Some(desired) && is_supported(&mode))
            })
        };
        let is_accepted = |trial: FeatureProbe| {
            answers.command_lines.get(&trial).is_some_and(|line| line.contains(trial.expected_argument()))
        };
        let os = child(root, "os").filter(is_supported);
        let host = parse("host", &answers.host_capabilities)?;
        let HostCapabilities { numa_nodes: nodes, page_sizes_kib, qemu_user: user } = parse_host_capabilities(&host);
        let closest_model = Document::parse(&answers.closest_cpu_model).ok();
        let closest_model = closest_model.as_ref().map(Document::root_element);
        Ok(Self {
            accelerator,
            emulator: text_of("path")?.to_owned(),
            machine: text_of("machine")?.to_owned(),
            machines: machine::support(
                root,
                host.root_element(),
                closest_model,
                &answers.model_features,
                answers.libvirt_version,
            ),
            model_features: answers.model_features.clone(),
            address_bits: host
                .descendants()
                .find(|node| node.has_tag_name("maxphysaddr"))
                .and_then(|node| node.attribute("bits")?.parse().ok()),
            firmware: answers
                .firmware_descriptors
                .iter()
                .filter_map(|text| FirmwareFiles::from_descriptor(text))
                .collect(),
            max_vcpus: child(root, "vcpu")
                .and_then(|vcpu| vcpu.attribute("max")?.parse().ok())
                .ok_or(CapabilitiesError::MissingElement("vcpu"))?,
            cpu_host_passthrough: cpu_mode("host-passthrough"),
            cpu_mode_maximum: cpu_mode("maximum"),
            disk: DiskFeatures {
                queues: is_accepted(FeatureProbe::Queues),
                iothread: child(root, "iothreads").is_some_and(|node| is_supported(&node))
                    && is_accepted(FeatureProbe::Iothread),
                native_aio: is_accepted(FeatureProbe::NativeAio),
                io_uring: is_accepted(FeatureProbe::IoUring),
                virtqueue_mapping: is_accepted(FeatureProbe::VirtqueueMapping),
            },
            free_page_reporting: is_accepted(FeatureProbe::Balloon),
            guest_support: GuestSupport {
                uefi: os.is_some_and(|os| has_enum_value(os, "firmware", "efi")),
                secure_boot: os.is_some_and(|os| {
                    has_enum_value(os, "firmware", "efi")
                        && child(os, "loader").is_some_and(|loader| has_enum_value(loader, "secure", "yes"))
                }),
                tpm: device_offers("tpm", "backendModel", "emulator"),
                virtiofs: answers.has_virtiofsd && answers.libvirt_version >= FIRST_LIBVIRT_WITH_READ_ONLY_SHARES,
            },
            hyperv: child(root, "features").and_then(|features| child(features, "hyperv")).map(read_hyperv),
            rng: device_offers("rng", "model", "virtio") && device_offers("rng", "backendModel", "random"),
            vnc: device_offers("graphics", "type", "vnc"),
            // Before version 8.8, libvirt always supported unix channels but did not list them.
            unix_channel: child(root, "devices").is_none_or(|devices| child(devices, "channel").is_none())
                || device_offers("channel", "type", "unix"),
            sandbox: answers.command_lines.values().any(|line| line.contains("-sandbox on")),
            qemu_user: user,
            numa_nodes: nodes,
            page_sizes_kib,
            has_working_thread_contexts: answers.libvirt_version >= FIRST_LIBVIRT_WITH_WORKING_THREAD_CONTEXTS,
            keeps_discarded_clusters: answers.libvirt_version >= 9_005_000 && answers.qemu_version >= 9_001_000,
            // In these versions, the driver completes a request in the disk's thread even if another thread has made it.
            has_working_iothreads_for_ceph: !matches!(answers.qemu_version, 9_000_000..10_000_007 | 10_001_000..10_001_003),
            has_working_iothreads_for_backups: answers.qemu_version >= crate::backup::FIRST_QEMU_WITH_SAFE_EXPORTS,
        })
    }

    /// The NUMA node of a CPU thread, if libvirt reports it.
    pub fn node_of(&self, thread: ThreadId) -> Option<NodeId> {
        self.numa_nodes.iter().find(|(_, threads)| threads.contains(thread)).map(|(node, _)| *node)
    }
}

impl ProbeAnswers {
    /// The fields `closest_cpu_model` and `model_features`. `expand` asks libvirt about a model.
    pub fn expand_models<E>(
        domain_capabilities: &str,
        accelerator: Accelerator,
        expand: impl Fn(&str) -> Result<String, E>,
    ) -> Result<(String, BTreeMap<String, CpuFeatures>), E> {
        let Ok(domain) = Document::parse(domain_capabilities) else { return Ok(Default::default()) };
        let closest = machine::closest_model(domain.root_element()).map(&expand).transpose()?;
        let mut features = BTreeMap::new();
        for model in machine::base_models(domain.root_element()).into_iter().filter(|_| accelerator == Accelerator::Kvm)
        {
            features.insert(model.to_owned(), machine::model_features(&expand(model)?));
        }
        features.retain(|_, features| !features.is_empty());
        Ok((closest.unwrap_or_default(), features))
    }

    fn query(link: &LazyConnection, accelerator: Accelerator) -> Result<Self, BackendError> {
        let inner = link.clone();
        link.call(PROBE_TIMEOUT, move |connection| {
            let kind = domain_type(accelerator);
            let failed =
                |error| inner.backend_error("CapabilitiesUnreadable", "reading the capabilities of libvirt", &error);
            let domain =
                connection.get_domain_capabilities(None, Some("x86_64"), Some("q35"), Some(kind), 0).map_err(failed)?;
            let host = connection.get_capabilities().map_err(failed)?;
            let mut trials = BTreeMap::new();
            for trial in FeatureProbe::ALL {
                match connection.domain_xml_to_native("qemu-argv", &trial.domain_xml(accelerator), 0) {
                    Ok(command) => drop(trials.insert(trial, command)),
                    Err(error) if crate::connection::is_connection_loss(&error) => return Err(failed(error)),
                    Err(error) => tracing::info!(?trial, %error, "libvirt or QEMU does not support this feature"),
                }
            }
            let expand = |model: &str| {
                let query = machine::model_query(model).unwrap_or_default();
                match connection.baseline_cpu(&[&query], virt_sys::VIR_CONNECT_BASELINE_CPU_EXPAND_FEATURES) {
                    Err(error) if crate::connection::is_connection_loss(&error) => Err(failed(error)),
                    answer => Ok(answer
                        .inspect_err(|error| tracing::info!(model, %error, "libvirt lists no features of a CPU model"))
                        .unwrap_or_default()),
                }
            };
            let (closest_cpu_model, model_features) = Self::expand_models(&domain, accelerator, expand)?;
            Ok(Self {
                domain_capabilities: domain,
                host_capabilities: host,
                command_lines: trials,
                closest_cpu_model,
                model_features,
                libvirt_version: connection.get_lib_version().map_err(failed)?,
                qemu_version: connection.get_hyp_version().map_err(failed)?,
                firmware_descriptors: machine::read_firmware_descriptors(),
                has_virtiofsd: crate::xml::virtiofs::is_installed(),
            })
        })
    }
}

/// A balloon that returns free pages to the host, and deflates when the guest runs out of memory.
pub(crate) fn balloon_device() -> Element {
    Element::new("memballoon").attr("model", "virtio").attr("autodeflate", "on").attr("freePageReporting", "on")
}

pub(crate) const fn domain_type(accelerator: Accelerator) -> &'static str {
    match accelerator {
        Accelerator::Kvm => "kvm",
        Accelerator::Tcg => "qemu",
    }
}

pub(crate) fn os_type(machine: &str) -> Element {
    Element::with_text("type", "hvm").attr("arch", "x86_64").attr("machine", machine)
}

fn parse<'a>(what: &'static str, text: &'a str) -> Result<Document<'a>, CapabilitiesError> {
    Document::parse(text).map_err(|error| CapabilitiesError::NotXml { document: what, message: error.to_string() })
}

fn is_supported(node: &Node<'_, '_>) -> bool {
    node.attribute("supported") == Some("yes")
}

fn has_enum_value(device: Node<'_, '_>, list: &str, value: &str) -> bool {
    device
        .children()
        .filter(|node| node.has_tag_name("enum") && node.attribute("name") == Some(list))
        .flat_map(|list| list.children())
        .any(|node| node.text() == Some(value))
}

/// Names of the supported enlightenments.
fn read_hyperv(element: Node<'_, '_>) -> BTreeSet<String> {
    let lists = element.children().filter(|node| node.has_tag_name("enum") && is_supported(&element));
    lists
        .flat_map(|list| list.children())
        .filter_map(|value| value.text())
        .map(str::trim)
        .filter(|name| !name.is_empty())
        .map(str::to_owned)
        .collect()
}

/// The parts of the host capabilities that are used.
struct HostCapabilities {
    numa_nodes: BTreeMap<NodeId, ThreadSet>,
    page_sizes_kib: Vec<u64>,
    qemu_user: Option<QemuUser>,
}

fn parse_host_capabilities(document: &Document<'_>) -> HostCapabilities {
    let host = child(document.root_element(), "host");
    let page_sizes = host
        .and_then(|host| child(host, "cpu"))
        .into_iter()
        .flat_map(|cpu| cpu.children().filter(|node| node.has_tag_name("pages")))
        .filter_map(|pages| pages.attribute("size")?.parse().ok())
        .collect();
    let cells = host
        .and_then(|host| child(host, "topology"))
        .and_then(|topology| child(topology, "cells"))
        .into_iter()
        .flat_map(|cells| cells.children().filter(|node| node.has_tag_name("cell")));
    let nodes = cells
        .filter_map(|cell| {
            let threads = child(cell, "cpus")
                .into_iter()
                .flat_map(|cpus| cpus.children())
                .filter_map(|cpu| cpu.attribute("id")?.parse().ok().map(ThreadId))
                .collect();
            Some((NodeId(cell.attribute("id")?.parse().ok()?), threads))
        })
        .collect();
    let user = host
        .into_iter()
        .flat_map(|host| host.children().filter(|node| node.has_tag_name("secmodel")))
        .filter(|model| child(*model, "model").and_then(|name| name.text()) == Some("dac"))
        .find_map(|model| QemuUser::parse(child(model, "baselabel")?.text()?));
    HostCapabilities { numa_nodes: nodes, page_sizes_kib: page_sizes, qemu_user: user }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::xml::testing::{LibvirtRelease, capabilities};

    #[test]
    fn libvirt_9_lacks_virtqueue_mapping() {
        for accelerator in [Accelerator::Tcg, Accelerator::Kvm] {
            let parsed = capabilities(LibvirtRelease::Libvirt9Qemu7, accelerator);
            assert_eq!(parsed.machine, "pc-q35-7.2");
            let disk = DiskFeatures {
                queues: true,
                iothread: true,
                native_aio: true,
                io_uring: true,
                virtqueue_mapping: false,
            };
            assert_eq!(parsed.disk, disk);
            assert!(parsed.rng && parsed.vnc && parsed.unix_channel);
            assert_eq!(parsed.guest_support, GuestSupport::default(), "neither ovmf nor swtpm was there");
        }
    }

    #[test]
    fn libvirt_11_supports_virtqueue_mapping() {
        let parsed = capabilities(LibvirtRelease::Libvirt11Qemu10, Accelerator::Tcg);
        assert_eq!(parsed.machine, "pc-q35-10.0");
        assert!(parsed.disk.virtqueue_mapping);
        assert!(parsed.cpu_mode_maximum && !parsed.cpu_host_passthrough, "passthrough needs KVM");
        assert!(capabilities(LibvirtRelease::Libvirt11Qemu10, Accelerator::Kvm).cpu_host_passthrough);
    }

    #[test]
    fn guest_support_is_read_from_libvirt() {
        let parsed = capabilities(LibvirtRelease::Libvirt11Qemu10, Accelerator::Kvm);
        assert_eq!(parsed.guest_support, GuestSupport { uefi: true, secure_boot: true, tpm: true, virtiofs: false });
        assert_eq!(parsed.hyperv.unwrap().into_iter().collect::<Vec<_>>(), ["spinlocks", "vendor_id"]);
    }

    #[test]
    fn numa_nodes_and_page_sizes_are_read() {
        let parsed = capabilities(LibvirtRelease::Libvirt11Qemu10, Accelerator::Kvm);
        assert_eq!(parsed.numa_nodes.len(), 2);
        assert_eq!(parsed.numa_nodes[&NodeId(1)].to_string(), "8-15");
        assert_eq!(parsed.node_of(ThreadId(3)), Some(NodeId(0)));
        assert_eq!(parsed.node_of(ThreadId(16)), None);
        assert!(parsed.page_sizes_kib.contains(&2048));
        assert_eq!((parsed.sandbox, parsed.qemu_user), (true, Some(QemuUser { uid: 64055, gid: 994 })));
    }

    #[test]
    fn failed_probe_means_missing_feature() {
        let mut answers = crate::xml::testing::recorded_answers(LibvirtRelease::Libvirt11Qemu10, Accelerator::Tcg);
        answers.command_lines.remove(&FeatureProbe::NativeAio);
        answers.command_lines.insert(FeatureProbe::Queues, "qemu-system-x86_64 -device virtio-blk-pci".to_owned());
        let disk = Capabilities::from_answers(Accelerator::Tcg, &answers).unwrap().disk;
        assert!(!disk.native_aio && !disk.queues && disk.io_uring);
    }

    #[test]
    fn invalid_xml_is_rejected() {
        let answers = ProbeAnswers { domain_capabilities: "no".to_owned(), ..ProbeAnswers::default() };
        let error = Capabilities::from_answers(Accelerator::Tcg, &answers).unwrap_err();
        assert!(matches!(error, CapabilitiesError::NotXml { document: "domain", .. }));
    }
}
