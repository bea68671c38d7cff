//! Reads how a running VM really runs, from libvirt, QEMU and the kernel: pinning, queues, memory, devices.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::Duration;

use berth_host::backend::{BackendError, NOT_RUNNING};
use berth_model::host::{ThreadId, ThreadSet};
use berth_model::vm::Accelerator;
use berth_model::{Bytes, VmUid};
use serde_json::{Value, json};
use virt::domain::Domain;
use virt::error::Error;

use crate::connection::LazyConnection;
use crate::execute::{LibvirtBackend, find_domain};
use crate::ffi;
use crate::xml::nic::ALIAS_PREFIX;

const INSPECT_TIMEOUT: Duration = Duration::from_secs(30);

/// A disk as QEMU reports it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DiskFacts {
    /// Path of the device in QEMU's object tree.
    pub device_path: String,
    /// Path of the disk's file.
    pub file: String,
    /// Number of queues that the guest sees.
    pub queues: Option<u64>,
    /// Name in QEMU of the IOThread that serves the disk.
    pub iothread: Option<String>,
    /// Names in QEMU of the IOThreads that share the disk's queues; empty if one thread serves all.
    pub mapped_iothreads: Vec<String>,
    /// Whether the disk bypasses the host's page cache.
    pub direct_io: bool,
    /// I/O mode in QEMU's command line: `native`, `io_uring` or `threads`.
    pub aio_mode: Option<String>,
    pub read_only: bool,
}

/// A part of guest memory as QEMU reports it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemoryFacts {
    /// Name of the memory backend in QEMU.
    pub name: String,
    pub size: Bytes,
    /// Whether the kernel may merge identical pages.
    pub can_merge_pages: bool,
    /// NUMA nodes of the host to which the memory is bound; empty if the kernel chooses.
    pub bound_nodes: Vec<u32>,
}

/// A NIC as QEMU reports it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NicFacts {
    /// MAC address in lower case.
    pub mac: String,
    /// Number of queue pairs that the guest sees.
    pub queues: u64,
    /// MTU that the guest is told.
    pub mtu: Option<u64>,
}

/// The memory balloon as QEMU reports it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BalloonFacts {
    /// Whether the guest returns free pages automatically.
    pub reports_free_pages: bool,
    /// Whether the balloon deflates when the guest runs out of memory.
    pub deflates_on_oom: bool,
}

/// The vCPUs as QEMU and the kernel report them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CpuFacts {
    /// Name of the CPU model in QEMU: `host`, `max`, `qemu64`.
    pub model: String,
    /// Number of sockets, cores per socket, and threads per core.
    pub topology: (usize, usize, usize),
    /// Whether the guest is told that its CPUs are dedicated.
    pub hint_dedicated: bool,
    /// CPU threads on which the kernel lets each vCPU run, in the order of vCPUs.
    pub allowed_threads: Vec<ThreadSet>,
}

/// How a VM runs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DomainFacts {
    /// Accelerator that QEMU uses.
    pub accelerator: Accelerator,
    /// Such as `pc-q35-10.0`.
    pub machine_type: String,
    /// CPU threads of each vCPU according to libvirt, in the order of vCPUs.
    pub vcpu_affinity: Vec<ThreadSet>,
    pub cpu: CpuFacts,
    /// CPU threads of QEMU's own threads according to libvirt.
    pub emulator_affinity: ThreadSet,
    /// ID of each IOThread and its CPU threads according to libvirt.
    pub iothread_affinity: Vec<(u32, ThreadSet)>,
    pub disks: Vec<DiskFacts>,
    pub nics: Vec<NicFacts>,
    pub memory: Vec<MemoryFacts>,
    /// The balloon; `None` if the VM has none.
    pub balloon: Option<BalloonFacts>,
    /// Process ID of QEMU.
    pub qemu_pid: u32,
    /// Memory of the QEMU process on hugepages according to the kernel.
    pub hugepage_memory: Bytes,
}

impl LibvirtBackend {
    /// Reads how a running VM runs. Fails if it is not running.
    pub fn inspect(&self, vm: VmUid) -> Result<DomainFacts, BackendError> {
        let (options, link) = (self.options().clone(), self.query_connection());
        let inner = link.clone();
        link.call(INSPECT_TIMEOUT, move |connection| {
            let what = format!("inspecting VM {vm}");
            let not_running = || BackendError::Failed {
                reason: NOT_RUNNING,
                operation: what.clone(),
                message: "it is not running on this host".to_owned(),
            };
            let found = find_domain(connection, &inner, options.cluster, vm, &what)?.ok_or_else(not_running)?;
            if !found.domain.is_active().map_err(|error| inner.backend_error("InspectFailed", &what, &error))? {
                return Err(not_running());
            }
            read_facts(&found.domain).map_err(|error| error.into_backend_error(&inner, &what))
        })
    }
}

/// Why a running VM could not be inspected or changed.
#[derive(Debug)]
pub(crate) enum DomainAccessError {
    /// libvirt returned an error, or is not reachable.
    Libvirt(Error),
    /// An answer has an unexpected form.
    Unexpected(String),
}

impl From<Error> for DomainAccessError {
    fn from(error: Error) -> Self {
        Self::Libvirt(error)
    }
}

impl DomainAccessError {
    pub(crate) fn into_backend_error(self, link: &LazyConnection, what: &str) -> BackendError {
        match self {
            Self::Libvirt(error) => link.backend_error("InspectFailed", what, &error),
            Self::Unexpected(reason) => {
                BackendError::Failed { reason: "InspectFailed", operation: what.to_owned(), message: reason }
            }
        }
    }
}

/// Reads how an active domain runs.
pub(crate) fn read_facts(domain: &Domain) -> Result<DomainFacts, DomainAccessError> {
    let (failed, unexpected) = (DomainAccessError::Libvirt, DomainAccessError::Unexpected);
    let qmp = Qmp { domain };
    let vcpus = domain.get_vcpus_flags(0).map_err(failed)?;
    let observed = qmp.execute("query-cpus-fast", &json!({})).map_err(unexpected)?;
    let threads_of_vcpus: Vec<u32> = array_items(&observed)
        .map(|cpu| cpu.get("thread-id").and_then(as_u32))
        .collect::<Option<_>>()
        .ok_or_else(|| unexpected("QEMU reports a vCPU without its thread".to_owned()))?;
    let first = threads_of_vcpus.first().ok_or_else(|| unexpected("QEMU reports no vCPU".to_owned()))?;
    let qemu_pid = process_id_of(*first).map_err(unexpected)?;
    let pins = ffi::iothread_pins(domain).map_err(failed)?.into_iter();
    let mut iothreads: Vec<_> = pins.map(|(id, cpus)| (id, to_thread_set(cpus))).collect();
    iothreads.sort_unstable();
    Ok(DomainFacts {
        accelerator: qmp.accelerator().map_err(unexpected)?,
        machine_type: qmp.machine_type(),
        vcpu_affinity: ffi::vcpu_pins(domain, vcpus).map_err(failed)?.into_iter().map(to_thread_set).collect(),
        cpu: qmp.cpu(&observed, &threads_of_vcpus).map_err(unexpected)?,
        emulator_affinity: to_thread_set(ffi::emulator_pins(domain).map_err(failed)?),
        iothread_affinity: iothreads,
        disks: qmp.disks(&disk_aio_modes(qemu_pid)).map_err(unexpected)?,
        nics: qmp.nics().map_err(unexpected)?,
        memory: qmp.memory().map_err(unexpected)?,
        balloon: qmp.balloon(),
        qemu_pid,
        hugepage_memory: hugepage_memory_of(qemu_pid).map_err(unexpected)?,
    })
}

/// QEMU's monitor, through libvirt.
pub(crate) struct Qmp<'a> {
    pub(crate) domain: &'a Domain,
}

impl Qmp<'_> {
    pub(crate) fn execute(&self, command: &str, arguments: &Value) -> Result<Value, String> {
        let request = json!({ "execute": command, "arguments": arguments }).to_string();
        let answer = self.domain.qemu_monitor_command(&request, 0).map_err(|error| error.message().to_owned())?;
        let mut answer: Value =
            serde_json::from_str(&answer).map_err(|error| format!("invalid answer of QEMU: {error}"))?;
        match answer.get_mut("return") {
            Some(value) => Ok(value.take()),
            None => Err(format!("QEMU rejected {command}: {}", answer.get("error").unwrap_or(&Value::Null))),
        }
    }

    fn property(&self, path: &str, property: &str) -> Option<Value> {
        self.execute("qom-get", &json!({ "path": path, "property": property })).ok()
    }

    fn is_property_true(&self, path: &str, property: &str) -> bool {
        self.property(path, property).and_then(|value| value.as_bool()).unwrap_or(false)
    }

    fn accelerator(&self) -> Result<Accelerator, String> {
        let kvm = self.execute("query-kvm", &json!({}))?;
        let is_kvm = kvm.get("enabled").and_then(Value::as_bool).ok_or("QEMU does not report whether it uses KVM")?;
        Ok(if is_kvm { Accelerator::Kvm } else { Accelerator::Tcg })
    }

    fn machine_type(&self) -> String {
        let name = self.property("/machine", "type").unwrap_or_default();
        name.as_str().unwrap_or_default().trim_end_matches("-machine").to_owned()
    }

    /// `observed` is the answer to `query-cpus-fast`.
    fn cpu(&self, observed: &Value, threads: &[u32]) -> Result<CpuFacts, String> {
        let path = observed.pointer("/0/qom-path").and_then(Value::as_str).unwrap_or_default();
        let model = self.property(path, "type");
        let count = |names: &[&str]| {
            let place = |cpu: &Value| -> Vec<Option<u64>> {
                names.iter().map(|name| cpu.get("props")?.get(*name)?.as_u64()).collect()
            };
            array_items(observed).map(place).collect::<BTreeSet<_>>().len().max(1)
        };
        let (sockets, cores) = (count(&["socket-id"]), count(&["socket-id", "die-id", "core-id"]));
        Ok(CpuFacts {
            model: model
                .as_ref()
                .and_then(Value::as_str)
                .unwrap_or_default()
                .trim_end_matches("-x86_64-cpu")
                .to_owned(),
            topology: (sockets, cores / sockets, threads.len() / cores),
            hint_dedicated: self.is_property_true(path, "kvm-hint-dedicated"),
            allowed_threads: threads.iter().map(|thread| allowed_threads(*thread)).collect::<Result<_, _>>()?,
        })
    }

    fn memory(&self) -> Result<Vec<MemoryFacts>, String> {
        let parts = self.execute("query-memdev", &json!({}))?;
        let part = |part: &Value| {
            let nodes = part.get("host-nodes").into_iter().flat_map(array_items).filter_map(as_u32);
            let is_bound = part.get("policy").and_then(Value::as_str) == Some("bind");
            Some(MemoryFacts {
                name: part.get("id").and_then(Value::as_str).unwrap_or_default().to_owned(),
                size: Bytes(part.get("size")?.as_u64()?),
                can_merge_pages: part.get("merge")?.as_bool()?,
                bound_nodes: if is_bound { nodes.collect() } else { Vec::new() },
            })
        };
        array_items(&parts).map(part).collect::<Option<_>>().ok_or_else(|| "QEMU does not report all memory".to_owned())
    }

    fn balloon(&self) -> Option<BalloonFacts> {
        // Name of the only balloon in libvirt.
        let at = "/machine/peripheral/balloon0";
        self.property(at, "type")?;
        let (reports_free_pages, yields) =
            (self.is_property_true(at, "free-page-reporting"), self.is_property_true(at, "deflate-on-oom"));
        Some(BalloonFacts { reports_free_pages, deflates_on_oom: yields })
    }

    fn nics(&self) -> Result<Vec<NicFacts>, String> {
        let devices = self.execute("qom-list", &json!({ "path": "/machine/peripheral" }))?;
        let names = array_items(&devices).filter_map(|device| device.get("name")?.as_str());
        let nic = |name: &str| {
            let path = format!("/machine/peripheral/{name}");
            let number = |property| self.property(&path, property).and_then(|value| value.as_u64());
            let mac = self.property(&path, "mac")?.as_str()?.to_lowercase();
            // One interrupt vector for each queue, and two for the NIC itself.
            let pairs = number("vectors").map_or(1, |vectors| vectors.saturating_sub(2) / 2);
            let queues = if self.is_property_true(&path, "mq") { pairs } else { 1 };
            Some(NicFacts { mac, queues, mtu: number("host_mtu").filter(|mtu| *mtu > 0) })
        };
        Ok(names.filter(|name| name.starts_with(ALIAS_PREFIX)).filter_map(nic).collect())
    }

    fn disks(&self, aio: &BTreeMap<String, String>) -> Result<Vec<DiskFacts>, String> {
        let blocks = self.execute("query-block", &json!({}))?;
        let disk = |block: &Value| {
            let inserted = block.get("inserted")?;
            let at = block.get("qdev")?.as_str()?;
            // libvirt reports the backend of a virtio device, which is a child of the device. The properties are on the
            // device.
            let device = at.strip_suffix("/virtio-backend").unwrap_or(at);
            let iothread = self.property(device, "iothread");
            let mapping = self.property(device, "iothread-vq-mapping").unwrap_or_default();
            let file = inserted.get("file").and_then(Value::as_str).unwrap_or_default();
            let file = &plain_file_name(file);
            Some(DiskFacts {
                device_path: device.to_owned(),
                file: file.clone(),
                queues: self.property(device, "num-queues").and_then(|value| value.as_u64()),
                iothread: iothread
                    .as_ref()
                    .and_then(Value::as_str)
                    .and_then(|path| path.rsplit('/').next())
                    .filter(|name| !name.is_empty())
                    .map(str::to_owned),
                mapped_iothreads: array_items(&mapping)
                    .filter_map(|part| part.get("iothread")?.as_str().map(str::to_owned))
                    .collect(),
                direct_io: inserted.pointer("/cache/direct").and_then(Value::as_bool).unwrap_or(false),
                aio_mode: aio.get(file).cloned(),
                read_only: inserted.get("ro").and_then(Value::as_bool).unwrap_or(false),
            })
        };
        Ok(array_items(&blocks).filter_map(disk).collect())
    }
}

pub(crate) fn array_items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// The path in QEMU's name of a disk, which is a JSON text in Ceph, and if only a part of a device is used.
fn plain_file_name(name: &str) -> String {
    let options: Option<Value> = name.strip_prefix("json:").and_then(|text| serde_json::from_str(text).ok());
    let mut layers = std::iter::successors(options.as_ref(), |layer| layer.get("file"));
    let in_ceph = |layer: &Value| Some(format!("{}/{}", layer["pool"].as_str()?, layer["image"].as_str()?));
    let path = layers.find_map(|layer| in_ceph(layer).or_else(|| layer["filename"].as_str().map(str::to_owned)));
    path.unwrap_or_else(|| name.to_owned())
}

fn as_u32(value: &Value) -> Option<u32> {
    u32::try_from(value.as_u64()?).ok()
}

/// I/O mode of each disk file, from QEMU's command line, because no monitor command returns it.
fn disk_aio_modes(process: u32) -> BTreeMap<String, String> {
    let line = fs::read(format!("/proc/{process}/cmdline")).unwrap_or_default();
    let answers = line.split(|byte| *byte == 0).filter_map(|word| serde_json::from_slice::<Value>(word).ok());
    answers
        .filter_map(|node| {
            let text = |name: &str| node.get(name).and_then(Value::as_str).map(str::to_owned);
            Some((text("filename")?, text("aio").unwrap_or_else(|| "threads".to_owned())))
        })
        .collect()
}

/// CPU threads on which the kernel lets a thread run.
fn allowed_threads(thread: u32) -> Result<ThreadSet, String> {
    let path = format!("/proc/{thread}/status");
    let status = fs::read_to_string(&path).map_err(|error| format!("{path}: {error}"))?;
    let list = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")).unwrap_or_default();
    list.trim().parse().map_err(|error| format!("{path}: {error}"))
}

/// Process ID of a thread. libvirt does not return the process ID of QEMU, but QEMU returns the IDs of its threads.
fn process_id_of(thread: u32) -> Result<u32, String> {
    let path = format!("/proc/{thread}/status");
    let status = fs::read_to_string(&path).map_err(|error| format!("{path}: {error}"))?;
    parse_proc_field(&status, "Tgid:").ok_or_else(|| format!("{path} has no process ID"))
}

/// Not from `smaps_rollup`: in Linux 6.1, that skips a mapping if the process changes another one meanwhile.
fn hugepage_memory_of(process: u32) -> Result<Bytes, String> {
    let path = format!("/proc/{process}/status");
    let status = fs::read_to_string(&path).map_err(|error| format!("{path}: {error}"))?;
    // A kernel without hugepages has no such line.
    Ok(Bytes(parse_proc_field::<u64>(&status, "HugetlbPages:").unwrap_or(0) * 1024))
}

fn parse_proc_field<T: std::str::FromStr>(text: &str, name: &str) -> Option<T> {
    text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
}

fn to_thread_set(cpus: Vec<u32>) -> ThreadSet {
    cpus.into_iter().map(ThreadId).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_facts_are_read_from_proc() {
        let me = std::process::id();
        assert_eq!(process_id_of(me), Ok(me));
        assert_eq!(hugepage_memory_of(me), Ok(Bytes(0)));
        assert!(process_id_of(0).unwrap_err().contains("/proc/0/status"));
        assert!(!allowed_threads(me).unwrap().is_empty());
    }
}
