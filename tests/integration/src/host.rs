//! Inspects a host: its libvirt, QEMU processes and files.

use std::path::PathBuf;

use berth_lab::Lab;
use serde_json::Value;

#[derive(Clone, Copy, Debug)]
pub struct Host<'a> {
    lab: &'a Lab,
    pub name: &'a str,
}

/// A running libvirt domain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Domain {
    pub name: String,
    /// PID of its QEMU process.
    pub pid: i32,
}

impl<'a> Host<'a> {
    pub(crate) fn new(lab: &'a Lab, name: &'a str) -> Self {
        Self { lab, name }
    }

    /// Runs virsh on this host.
    pub fn try_virsh(&self, arguments: &[&str]) -> Result<String, String> {
        let arguments = [&["virsh", "--quiet", "--connect", "qemu:///system"], arguments].concat();
        self.lab.exec_in(self.name, &arguments).map_err(|error| error.to_string())
    }

    /// Runs virsh on this host and returns its output.
    ///
    /// # Panics
    /// When it fails.
    pub fn virsh(&self, arguments: &[&str]) -> String {
        self.try_virsh(arguments).unwrap_or_else(|error| panic!("{}: virsh {arguments:?}: {error}", self.name))
    }

    /// Sorted names of all domains, running or not.
    pub fn domain_names(&self) -> Vec<String> {
        let mut names: Vec<_> = self.virsh(&["list", "--all", "--name"]).lines().map(str::to_owned).collect();
        names.retain(|name| !name.trim().is_empty());
        names.sort();
        names
    }

    /// Sends a QMP command to the QEMU process of a domain.
    ///
    /// # Panics
    /// When the command fails.
    pub fn qmp(&self, domain: &str, command: &str, arguments: &Value) -> Value {
        let command = serde_json::json!({ "execute": command, "arguments": arguments }).to_string();
        let output = self.virsh(&["qemu-monitor-command", domain, &command]);
        let output: Value =
            serde_json::from_str(&output).unwrap_or_else(|error| panic!("unexpected QMP response {output}: {error}"));
        output["return"].clone()
    }

    /// The domain of this name, if its QEMU process is running.
    pub fn running_domain(&self, domain: &str) -> Option<Domain> {
        let path = self.path("run/libvirt/qemu").join(format!("{domain}.pid"));
        let pid = std::fs::read_to_string(path).ok()?.trim().parse().ok()?;
        is_process_running(pid).then(|| Domain { name: domain.to_owned(), pid })
    }

    /// The domain of a VM that Berth runs.
    ///
    /// # Panics
    /// When it is not running.
    pub fn vm_domain(&self, vm: &str) -> Domain {
        self.running_domain(&format!("berth-{vm}"))
            .unwrap_or_else(|| panic!("{}: no QEMU process is running for VM {vm}", self.name))
    }

    /// Creates and starts a small domain that does not belong to this cluster, with this metadata.
    ///
    /// # Panics
    /// When libvirt rejects it.
    pub fn create_foreign_domain(&self, name: &str, metadata: &str) -> Domain {
        let xml = format!(
            "<domain type='qemu'><name>{name}</name><metadata>{metadata}</metadata><memory unit='MiB'>16</memory>\
             <os><type arch='x86_64' machine='q35'>hvm</type></os></domain>"
        );
        let path = self.path(&format!("{name}.xml"));
        std::fs::write(&path, xml).expect("the host's directory is writable");
        self.virsh(&["define", &path.display().to_string()]);
        self.virsh(&["start", name]);
        self.running_domain(name).unwrap_or_else(|| panic!("libvirt started {name}, but no QEMU process is running"))
    }

    /// Path of a file or directory of this host.
    ///
    /// # Panics
    /// When the host is not in the lab.
    pub fn path(&self, below: &str) -> PathBuf {
        self.lab.member_dir(self.name).expect("the host is in the lab").join(below)
    }

    /// Files of this VM in the host's directories for volumes and seeds.
    pub fn files_of(&self, vm: &str) -> Vec<PathBuf> {
        let mut found = Vec::new();
        let mut folders = vec![self.path("volumes"), self.path("run/berth")];
        while let Some(dir) = folders.pop() {
            for entry in std::fs::read_dir(&dir).into_iter().flatten().flatten() {
                let path = entry.path();
                if path.file_name().is_some_and(|name| name.to_string_lossy().contains(vm)) {
                    found.push(path);
                } else if path.is_dir() {
                    folders.push(path);
                }
            }
        }
        found
    }
}

impl Domain {
    /// Whether this QEMU process is still running.
    pub fn is_running(&self) -> bool {
        is_process_running(self.pid)
    }

    /// Memory of the process in hugetlb pages, in KiB, according to the kernel.
    ///
    /// # Panics
    /// When the process has ended.
    pub fn hugepage_kib(&self) -> u64 {
        let smaps = std::fs::read_to_string(format!("/proc/{}/smaps", self.pid)).expect("QEMU is running");
        let fields = ["Private_Hugetlb:", "Shared_Hugetlb:"];
        let lines = smaps.lines().filter(|line| fields.iter().any(|field| line.starts_with(field)));
        lines.filter_map(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok()).sum()
    }

    /// Resident memory of the process, in KiB.
    ///
    /// # Panics
    /// When the process has ended.
    pub fn resident_kib(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid)).expect("QEMU is running");
        let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next());
        resident.and_then(|kib| kib.parse().ok()).expect("the kernel reports it for each process")
    }

    /// The CPU threads on which one of its threads may run, as a CPU list.
    ///
    /// # Panics
    /// When there is no such thread.
    pub fn cpu_affinity(&self, thread: i32) -> String {
        let status =
            std::fs::read_to_string(format!("/proc/{}/task/{thread}/status", self.pid)).expect("QEMU is running");
        let allowed = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"));
        allowed.expect("the kernel reports it for each thread").trim().to_owned()
    }

    /// Kills the process with SIGKILL.
    ///
    /// # Panics
    /// When it has already ended.
    pub fn kill9(&self) {
        nix::sys::signal::kill(nix::unistd::Pid::from_raw(self.pid), nix::sys::signal::Signal::SIGKILL)
            .expect("QEMU is running");
    }
}

/// Whether a process exists and is not a zombie.
pub fn is_process_running(pid: i32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}
