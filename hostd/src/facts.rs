//! Collects what this host has: its inventory and its conditions.
//!
//! Reports only what the kernel really allocated, because the cluster books what the host reports (invariant: Only real
//! capacity is booked).

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use berth_hostsys::kvm::Preflight;
use berth_hostsys::{hugepages, ksm, memory, topology};
use berth_model::condition::{Condition, ConditionStatus};
use berth_model::host::{HugepagePool, Inventory, NodeMemory, StoragePool, Topology};
use berth_model::vm::{Accelerator, GuestSupport, MachineSupport};
use berth_model::{PageSize, Timestamp};

use crate::config::{Config, LabSlice};
use crate::device_classes;

/// What the host reports about itself.
#[derive(Clone, Debug)]
pub struct Facts {
    pub inventory: Inventory,
    /// Conditions that operators should know about.
    pub conditions: Vec<Condition>,
}

/// Reads the machine's hardware, and requests hugepages if they are configured.
pub fn gather(config: &Config, preflight: &Preflight, now: Timestamp) -> Result<Facts, berth_hostsys::Error> {
    let root = &config.sysfs_root;
    let whole = topology::read(root)?;
    let (topology, pools, memory, desired) = match &config.lab_slice {
        Some(slice) => {
            let topology = topology::restrict(&whole, &slice.cpus)?;
            let pools = slice_hugepages(&hugepages::read(root)?, slice.hugepages_2m);
            let memory = slice_memory(slice, &topology, &pools);
            (topology, pools, memory, Some(slice.hugepages_2m))
        }
        None => {
            if let Some(total) = config.hugepages_2m {
                hugepages::request_pages(root, PageSize::Huge2M, total)?;
            }
            if let Some(total) = config.hugepages_1g {
                hugepages::request_pages(root, PageSize::Huge1G, total)?;
            }
            if let Some(run) = config.merge_pages {
                ksm::set_merging(root, run)?;
            }
            let pools: Vec<_> = hugepages::read(root)?.into_iter().filter(|pool| pool.total > 0).collect();
            let memory = memory::ordinary_memory(&memory::read(root)?, &pools, config.host_memory);
            (whole, pools, memory, config.hugepages_2m)
        }
    };
    let desired = [(PageSize::Huge2M, desired), (PageSize::Huge1G, config.hugepages_1g)];
    let mut conditions = vec![kvm_usable_condition(preflight, now), hugepages_ready_condition(&pools, desired, now)];
    conditions.push(swap_off_condition(&memory::swaps(root)?, config.swap, now));
    conditions.extend(ksm::read(root)?.map(|merging| pages_merged_condition(merging.is_running, now)));
    if let Some(slice) = &config.lab_slice {
        conditions.push(shared_machine_condition(slice, now));
    } else {
        let read = |path: &str| std::fs::read_to_string(root.join(path)).unwrap_or_default();
        let [name, hosts, resolver] = ["proc/sys/kernel/hostname", "etc/hosts", "etc/resolv.conf"].map(read);
        conditions.extend(name_known_condition(name.trim(), &hosts, &resolver, now));
    }
    let (devices, problems) = device_classes::prepare(config)?;
    if !devices.is_empty() || !problems.is_empty() {
        conditions.push(devices_ready_condition(devices.len(), &problems, now));
    }
    let reserve = topology.host_reserved_threads(config.host_cores);
    let mut versions = vec![
        berth_hostsys::kernel_version(Path::new("/"))?,
        Inventory::daemon_version(berth_telemetry::BUILD_INFO.version),
    ];
    versions.extend(berth_update::install::running_version().map(|version| Inventory::system_version(&version)));
    let inventory = Inventory {
        topology,
        reserve,
        memory,
        hugepages: pools,
        devices,
        // The backend knows the volumes directory.
        pool: StoragePool::default(),
        accelerator: preflight.report(),
        // Read from libvirt later.
        guests: GuestSupport::default(),
        versions,
        overlap: config.lab_slice.is_some(),
        // Read from libvirt later.
        machines: MachineSupport::default(),
        migration_address: None,
    };
    Ok(Facts { inventory, conditions })
}

/// Takes the first `desired` pages of 2 MiB from the machine's pools, in the order of nodes.
fn slice_hugepages(pools: &[HugepagePool], desired: u64) -> Vec<HugepagePool> {
    let mut left = desired;
    let mut shares = Vec::new();
    for pool in pools.iter().filter(|pool| pool.page == PageSize::Huge2M) {
        let total = pool.total.min(left);
        left -= total;
        if total > 0 {
            shares.push(HugepagePool { total, ..*pool });
        }
    }
    shares
}

/// Memory of the slice without its hugepages. All of it is on the node of the first thread, because a slice uses only one
/// node.
fn slice_memory(slice: &LabSlice, topology: &Topology, pools: &[HugepagePool]) -> Vec<NodeMemory> {
    let huge: u64 = pools.iter().map(|pool| pool.total * pool.page.bytes().0).sum();
    let node = topology.threads.first().map(|thread| thread.node);
    let ordinary = slice.memory.saturating_sub(berth_model::Bytes(huge));
    node.map(|node| NodeMemory { node, ordinary }).into_iter().collect()
}

fn kvm_usable_condition(preflight: &Preflight, since: Timestamp) -> Condition {
    let report = preflight.report();
    let usable = report.accelerator == Accelerator::Kvm;
    let message = match (&report.failed_step, &report.detail) {
        _ if usable => "a test guest passed all steps of the KVM preflight".to_owned(),
        (step, detail) => format!(
            "VMs run with emulation (TCG), which is slow: the KVM preflight failed at step {}: {}",
            step.as_deref().unwrap_or("unknown"),
            detail.as_deref().unwrap_or("no details")
        ),
    };
    let reason = if usable { "PreflightPassed" } else { "PreflightFailed" };
    condition("KvmUsable", usable, reason, message, since)
}

fn hugepages_ready_condition(
    pools: &[HugepagePool],
    desired: [(PageSize, Option<u64>); 2],
    since: Timestamp,
) -> Condition {
    let given = |page| pools.iter().filter(|pool| pool.page == page).map(|pool| pool.total).sum::<u64>();
    let short = desired.into_iter().find_map(|(page, desired)| {
        let desired = desired.filter(|desired| given(page) < *desired)?;
        Some((page, desired))
    });
    let Some((page, desired)) = short else {
        let message = match (given(PageSize::Huge2M), given(PageSize::Huge1G)) {
            (small, 0) => format!("the kernel has {small} hugepages of 2MiB"),
            (small, large) => format!("the kernel has {small} hugepages of 2MiB and {large} of 1GiB"),
        };
        return condition("HugepagesReady", true, "AsConfigured", message, since);
    };
    let (given, setting) = (given(page), if page == PageSize::Huge1G { "hugepages_1g" } else { "hugepages_2m" });
    let message = format!(
        "{desired} hugepages of {page} are configured, but the kernel allocated {given}: restart the machine, whose \
         memory may be fragmented (for a lab slice, allocate the pages on the machine yourself), or set a lower \
         {setting}"
    );
    condition("HugepagesReady", false, "FewerThanConfigured", message, since)
}

/// The condition `SwapOff`. A VM's memory is guaranteed to be real memory, so swap must be allowed explicitly.
fn swap_off_condition(swaps: &[String], is_wanted: bool, since: Timestamp) -> Condition {
    let on = swaps.join(", ");
    match (swaps.is_empty(), is_wanted) {
        (true, _) => condition("SwapOff", true, "NoSwap", "swap is off".to_owned(), since),
        (false, true) => condition(
            "SwapOff",
            false,
            "AsConfigured",
            format!("guest memory may be swapped to {on}, as configured"),
            since,
        ),
        (false, false) => {
            let message = format!(
                "guest memory may be swapped to {on}: turn swap off (`swapoff -a`, and in /etc/fstab), or set \
                 swap = true in hostd.toml"
            );
            condition("SwapOff", false, "SwapIsOn", message, since)
        }
    }
}

/// libvirt looks up the machine's name while a migrating guest is paused. systemd-resolved knows it without DNS.
fn name_known_condition(name: &str, hosts: &str, resolver: &str, since: Timestamp) -> Option<Condition> {
    let has_word = |file: &str, wanted: &str| {
        let lines = file.lines().filter_map(|line| line.split('#').next());
        lines.flat_map(str::split_whitespace).any(|word| word.eq_ignore_ascii_case(wanted))
    };
    let is_known = name.is_empty() || name.contains('.') || has_word(hosts, name) || has_word(resolver, "127.0.0.53");
    let message = format!(
        "migrations pause guests for seconds whenever DNS is silent: add {name} to /etc/hosts, and restart berth-hostd"
    );
    (!is_known).then(|| condition("NameKnown", false, "NotInHostsFile", message, since))
}

fn pages_merged_condition(runs: bool, since: Timestamp) -> Condition {
    let (reason, message) = if runs {
        ("Merging", "the kernel merges identical memory pages of VMs with the template density")
    } else {
        ("NotMerging", "the kernel does not merge identical memory pages; merge_pages = true in hostd.toml enables it")
    };
    condition("PagesMerged", runs, reason, message.to_owned(), since)
}

fn devices_ready_condition(count: usize, problems: &[String], since: Timestamp) -> Condition {
    if problems.is_empty() {
        return condition(
            "PciDevicesReady",
            true,
            "AsConfigured",
            format!("{count} PCI devices can be assigned to VMs"),
            since,
        );
    }
    let message = format!("{count} PCI devices can be assigned to VMs; {}", problems.join("; "));
    condition("PciDevicesReady", false, "NotAllUsable", message, since)
}

/// Oldest supported versions: those of Debian 12.
const OLDEST_SUPPORTED_VERSIONS: [(&str, [u32; 2]); 2] = [("libvirt", [9, 0]), ("QEMU", [7, 2])];

/// The condition `VersionsSupported`, from texts such as `libvirt 11.3.0`.
pub fn versions_supported_condition(versions: &[String], since: Timestamp) -> Condition {
    let is_old = |text: &&String| {
        OLDEST_SUPPORTED_VERSIONS.iter().any(|(program, oldest)| {
            let Some(version) = text.strip_prefix(program) else { return false };
            let numbers: Vec<u32> = version.trim().split('.').take(2).filter_map(|part| part.parse().ok()).collect();
            numbers.as_slice() < oldest.as_slice()
        })
    };
    let old: Vec<&str> = versions.iter().filter(is_old).map(String::as_str).collect();
    if old.is_empty() {
        let message = format!("this release supports {}", versions.join(" and "));
        return condition("VersionsSupported", true, "AsRequired", message, since);
    }
    let oldest: Vec<_> = OLDEST_SUPPORTED_VERSIONS
        .iter()
        .map(|(program, [major, minor])| format!("{program} {major}.{minor}"))
        .collect();
    let message = format!(
        "this host has {}, but Berth needs at least {}: VMs may fail to start, and deleted ones may stay defined",
        old.join(" and "),
        oldest.join(" and ")
    );
    condition("VersionsSupported", false, "TooOld", message, since)
}

/// The condition `LibvirtClosed`. Access to libvirt means control over all VMs of the host, and is equivalent to root.
pub fn libvirt_closed_condition(socket: &Path, since: Timestamp) -> Option<Condition> {
    /// Write permission of all users.
    const OTHERS_WRITE: u32 = 0o002;
    let mode = std::fs::metadata(socket).ok()?.permissions().mode();
    let (closed, reason, message) = if mode & OTHERS_WRITE == 0 {
        (true, "SocketIsClosed", format!("unprivileged users cannot connect to {}", socket.display()))
    } else {
        let advice = "set SocketMode=0600 in a drop-in of the socket unit, or unix_sock_rw_perms in libvirtd.conf";
        (
            false,
            "SocketIsOpen",
            format!(
                "every user can connect to {}, and access to libvirt is equivalent to root: {advice}",
                socket.display()
            ),
        )
    };
    Some(condition("LibvirtClosed", closed, reason, message, since))
}

fn shared_machine_condition(slice: &LabSlice, since: Timestamp) -> Condition {
    let message = format!(
        "this host is a slice of a machine that it shares with other hosts (threads {}, {} of memory): do not use it \
         in production",
        slice.cpus, slice.memory
    );
    condition("SharedMachine", true, "LabSlice", message, since)
}

/// Creates a condition of the host.
pub(crate) fn condition(kind: &str, holds: bool, reason: &str, message: String, since: Timestamp) -> Condition {
    let status = ConditionStatus::from_bool(holds);
    Condition { kind: kind.into(), status, reason: reason.into(), message, since }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use berth_hostsys::kvm::PreflightStep;

    use super::*;

    /// A machine with two nodes. Each has two cores with two threads each, 4 GiB of memory and 100 hugepages.
    fn machine() -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        write("sys/devices/system/cpu/online", "0-7\n");
        for cpu in 0..8 {
            let dir = format!("sys/devices/system/cpu/cpu{cpu}/topology");
            write(&format!("{dir}/core_cpus_list"), &format!("{},{}\n", cpu % 4, cpu % 4 + 4));
            write(&format!("{dir}/physical_package_id"), "0\n");
        }
        write("sys/devices/system/node/online", "0-1\n");
        for (node, cpus) in [(0, "0-1,4-5\n"), (1, "2-3,6-7\n")] {
            let dir = format!("sys/devices/system/node/node{node}");
            write(&format!("{dir}/cpulist"), cpus);
            write(&format!("{dir}/meminfo"), &format!("Node {node} MemTotal:       4194304 kB\n"));
            write(&format!("{dir}/hugepages/hugepages-2048kB/nr_hugepages"), "100\n");
        }
        write("proc/meminfo", "MemTotal:        8388608 kB\n");
        write("proc/swaps", "Filename\tType\tSize\tUsed\tPriority\n");
        write("sys/kernel/mm/ksm/run", "0\n");
        write("sys/kernel/mm/ksm/pages_sharing", "0\n");
        root
    }

    #[test]
    fn old_versions_are_reported() {
        let check =
            |versions: [&str; 2]| versions_supported_condition(&versions.map(str::to_owned), Timestamp::default());
        for supported in [["libvirt 9.0.0", "QEMU 7.2.22"], ["libvirt 11.3.0", "QEMU 10.0.2"]] {
            assert_eq!(check(supported).status, ConditionStatus::True);
        }
        let old = check(["libvirt 8.0.0", "QEMU 7.2.0"]);
        assert_eq!((old.status, old.reason.as_str()), (ConditionStatus::False, "TooOld"));
        assert!(old.message.starts_with("this host has libvirt 8.0.0, but"), "{}", old.message);
    }

    fn config(root: &Path, settings: &str, slice: &str) -> Config {
        let text = format!(
            "name = \"h1\"\nlisten = \"10.0.0.1:7443\"\ncontrollers = [\"c:7440\"]\nsysfs_root = {root:?}\n{settings}\n\
             [tls]\nca = \"/ca\"\ncert = \"/cert\"\nkey = \"/key\"\n{slice}"
        );
        Config::parse(&text).unwrap()
    }

    fn lab_slice_toml(cpus: &str, pages: u64) -> String {
        format!("[lab_slice]\ncpus = \"{cpus}\"\nmemory = \"2GiB\"\nhugepages_2m = {pages}\n")
    }

    fn facts_of(root: &Path, settings: &str, slice: &str) -> Facts {
        gather(&config(root, settings, slice), &preflight(), Timestamp::default()).unwrap()
    }

    fn preflight() -> Preflight {
        Preflight { passed: vec![], failure: Some((PreflightStep::Exception, "an internal error".into())) }
    }

    #[test]
    fn name_that_needs_dns_is_reported() {
        let is_reported =
            |hosts, resolver| name_known_condition("h1", hosts, resolver, Timestamp::from_millis(0)).is_some();
        assert!(is_reported("10.0.0.10 h10 # h1", "nameserver 10.0.0.53"));
        assert!(!is_reported("127.0.1.1\th1.example H1", ""));
        assert!(!is_reported("", "nameserver 127.0.0.53"));
    }

    fn find<'a>(facts: &'a Facts, kind: &str) -> &'a Condition {
        facts.conditions.iter().find(|condition| condition.kind == kind).unwrap()
    }

    #[test]
    fn world_writable_libvirt_socket_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("libvirt-sock");
        assert_eq!(libvirt_closed_condition(&path, Timestamp::default()), None, "a missing socket is not reported");
        fs::write(&path, "").unwrap();
        for (mode, reason) in [(0o660, "SocketIsClosed"), (0o666, "SocketIsOpen")] {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(libvirt_closed_condition(&path, Timestamp::default()).unwrap().reason, reason);
        }
    }

    #[test]
    fn host_reserves_cores_and_memory() {
        let root = machine();
        let facts = facts_of(root.path(), "host_cores = 1\nhugepages_2m = 300", "");
        let inventory = &facts.inventory;
        assert_eq!(inventory.reserve.to_string(), "0,4");
        assert_eq!(inventory.hugepages.iter().map(|pool| pool.total).sum::<u64>(), 300);
        let ordinary: u64 = inventory.memory.iter().map(|memory| memory.ordinary.0 >> 20).sum();
        assert_eq!(ordinary, 8192 - 600 - 1024);
        assert!(!inventory.overlap);
        assert_eq!(find(&facts, "HugepagesReady").status, ConditionStatus::True);
    }

    #[test]
    fn lab_slice_reports_its_share_only() {
        let root = machine();
        let facts = facts_of(root.path(), "host_cores = 0", &lab_slice_toml("2-3", 150));
        let inventory = &facts.inventory;
        assert_eq!(inventory.topology.threads.len(), 2);
        assert!(inventory.reserve.is_empty() && inventory.overlap);
        assert_eq!(inventory.hugepages.iter().map(|pool| pool.total).collect::<Vec<_>>(), [100, 50]);
        assert_eq!(inventory.memory.iter().map(|memory| memory.ordinary.0 >> 20).collect::<Vec<_>>(), [2048 - 300]);
        assert_eq!(find(&facts, "SharedMachine").status, ConditionStatus::True);
        let pool = "sys/devices/system/node/node0/hugepages/hugepages-2048kB/nr_hugepages";
        assert_eq!(fs::read_to_string(root.path().join(pool)).unwrap(), "100\n");
    }

    #[test]
    fn missing_hugepages_are_reported() {
        let root = machine();
        let facts = facts_of(root.path(), "host_cores = 0", &lab_slice_toml("0", 500));
        let condition = find(&facts, "HugepagesReady");
        assert_eq!(condition.status, ConditionStatus::False);
        assert!(
            condition.message.contains("500") && condition.message.contains("allocated 200"),
            "{}",
            condition.message
        );
    }

    #[test]
    fn active_swap_is_reported() {
        let root = machine();
        assert_eq!(find(&facts_of(root.path(), "", ""), "SwapOff").status, ConditionStatus::True);
        let swaps = "Filename\tType\tSize\tUsed\tPriority\n/dev/vdb partition 1 0 -2\n/swap file 1 0 -3\n";
        fs::write(root.path().join("proc/swaps"), swaps).unwrap();
        let facts = facts_of(root.path(), "", "");
        let condition = find(&facts, "SwapOff");
        assert_eq!((condition.status, condition.reason.as_str()), (ConditionStatus::False, "SwapIsOn"));
        assert!(condition.message.contains("/dev/vdb, /swap"), "{}", condition.message);
        assert_eq!(find(&facts_of(root.path(), "swap = true", ""), "SwapOff").reason, "AsConfigured");
    }

    #[test]
    fn page_merging_follows_configuration() {
        let root = machine();
        let run = || fs::read_to_string(root.path().join("sys/kernel/mm/ksm/run")).unwrap();
        let status = |settings: &str, slice: &str| find(&facts_of(root.path(), settings, slice), "PagesMerged").status;
        assert_eq!(status("merge_pages = true\nhost_cores = 0", &lab_slice_toml("2-3", 150)), ConditionStatus::False);
        assert_eq!(run(), "0\n");
        assert_eq!(status("merge_pages = true", ""), ConditionStatus::True);
        assert_eq!(status("", ""), ConditionStatus::True, "the setting is not changed");
        assert_eq!(status("merge_pages = false", ""), ConditionStatus::False);
        assert_eq!(run(), "2");
    }

    #[test]
    fn missing_pci_device_is_reported() {
        let root = machine();
        assert!(facts_of(root.path(), "", "").conditions.iter().all(|condition| condition.kind != "PciDevicesReady"));
        let facts = facts_of(root.path(), "pci_devices = [\"10de:2204\"]", "");
        let condition = find(&facts, "PciDevicesReady");
        assert_eq!(condition.status, ConditionStatus::False);
        assert!(condition.message.contains("no PCI device 10de:2204"), "{}", condition.message);
        assert!(facts.inventory.devices.is_empty());
    }

    #[test]
    fn failed_preflight_reports_its_step() {
        let root = machine();
        let facts = facts_of(root.path(), "", "");
        let condition = find(&facts, "KvmUsable");
        assert_eq!(condition.status, ConditionStatus::False);
        assert!(condition.message.contains("exception: an internal error"), "{}", condition.message);
        assert_eq!(facts.inventory.accelerator.accelerator, Accelerator::Tcg);
    }
}
