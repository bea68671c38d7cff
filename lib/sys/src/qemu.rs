//! The QEMU processes of libvirt: what they use according to the kernel, and the settings that libvirt has no call for.
//!
//! libvirt returns the same counters, but only after several calls to each QEMU, which cost a hundred times as much.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use berth_model::Bytes;
use berth_model::host::ThreadSet;

use crate::usage::MILLIS_PER_TICK;
use crate::{Error, affinity, files};

/// Has a file `DOMAIN.pid` for each running domain.
const PID_DIR: &str = "run/libvirt/qemu";
/// Unit of resident memory on x86-64.
const PAGE_BYTES: u64 = 4096;

/// Names of the domains that have a process.
pub fn running_domains(root: &Path) -> Vec<String> {
    let entries = fs::read_dir(root.join(PID_DIR)).into_iter().flatten().flatten();
    entries.filter_map(|entry| Some(entry.file_name().to_str()?.strip_suffix(".pid")?.to_owned())).collect()
}

/// The process of one run of a domain.
#[derive(Clone, Debug)]
pub struct QemuProcess {
    /// Its directory in `/proc`.
    dir: PathBuf,
    /// In ticks since the boot. Tells it from a later process with the same ID.
    started: u64,
    /// The scheduler's statistics of each vCPU thread.
    vcpu_files: Vec<PathBuf>,
}

/// Counters since the process started, and its memory now.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ProcessUsage {
    pub cpu_time: Duration,
    /// Time in which the vCPUs were ready to run but got no CPU thread; `None` if the kernel does not count it.
    pub vcpu_wait: Option<Duration>,
    /// Number of threads that `vcpu_wait` covers.
    pub vcpus: usize,
    pub resident_memory: Bytes,
}

/// The ID of the process or thread with this directory in `/proc`.
fn id_of(dir: &Path) -> nix::Result<i32> {
    dir.file_name().and_then(|name| name.to_str()?.parse().ok()).ok_or(nix::Error::ESRCH)
}

impl QemuProcess {
    pub fn id(&self) -> std::io::Result<i32> {
        Ok(id_of(&self.dir)?)
    }

    /// Differs for every process of a boot.
    pub fn identity(&self) -> String {
        format!("{} {}", self.dir.display(), self.started)
    }

    /// Stops all its threads, without closing any of its files.
    ///
    /// A signal to the process would go to its main thread. While that waits for NFS, the others would go on.
    #[expect(unsafe_code, reason = "tgkill has no wrapper")]
    pub fn suspend(&self) -> std::io::Result<()> {
        let process = self.id()?;
        for entry in fs::read_dir(self.dir.join("task"))? {
            let thread = id_of(&entry?.path())?;
            // SAFETY: the call takes only numbers.
            let result = unsafe { nix::libc::syscall(nix::libc::SYS_tgkill, process, thread, nix::libc::SIGSTOP) };
            match nix::Error::result(result) {
                Ok(_) | Err(nix::Error::ESRCH) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    pub fn kill(&self) -> std::io::Result<()> {
        Ok(nix::sys::signal::kill(nix::unistd::Pid::from_raw(self.id()?), nix::sys::signal::Signal::SIGKILL)?)
    }

    /// `None` if the domain does not run.
    pub fn find(root: &Path, domain: &str) -> Option<Self> {
        let pid: u32 = files::read_number(&root.join(PID_DIR).join(format!("{domain}.pid"))).ok()?;
        let dir = root.join(format!("proc/{pid}"));
        // The file outlives a QEMU that ends while libvirtd is down, and its number may be used again.
        let command_line = fs::read(dir.join("cmdline")).ok()?;
        if !String::from_utf8_lossy(&command_line).contains(&format!("guest={domain},")) {
            return None;
        }
        let (started, _) = read_stat(&dir)?;
        let mut process = Self { dir, started, vcpu_files: Vec::new() };
        process.find_vcpus();
        Some(process)
    }

    /// Looks for the vCPU threads again: a running VM can get more. QEMU names them like `CPU 0/KVM`.
    pub fn find_vcpus(&mut self) {
        let threads = fs::read_dir(self.dir.join("task")).into_iter().flatten().flatten().map(|entry| entry.path());
        let is_vcpu = |thread: &PathBuf| files::read_text(&thread.join("comm")).is_ok_and(|name| is_vcpu_name(&name));
        self.vcpu_files = threads.filter(is_vcpu).map(|thread| thread.join("schedstat")).collect();
    }

    /// `None` if the process has ended. Cheaper than [`Self::usage`].
    pub fn resident_memory(&self) -> Option<Bytes> {
        read_stat(&self.dir).filter(|(started, _)| *started == self.started).map(|(_, usage)| usage.resident_memory)
    }

    /// Tells the kernel how readily to kill it when no memory is left. Lowering that needs `CAP_SYS_RESOURCE`.
    pub fn set_kill_score(&self, score: i32) -> Result<(), Error> {
        files::write_text(&self.dir.join("oom_score_adj"), &score.to_string())
    }

    /// Moves the threads that libvirt does not know, such as those of vhost-net. Each has the affinity of the thread that
    /// has created it, which a change of its cgroup can only narrow.
    pub fn move_helper_threads(&self, to: &ThreadSet) {
        for (thread, dir) in affinity::threads_of(&self.dir) {
            let is_known = |name: String| is_vcpu_name(&name) || name.starts_with("IO ");
            if !files::read_text(&dir.join("comm")).map_or(true, is_known) {
                // The thread may have ended. Under the daemon's unit this is forbidden, and cgroups keep it off dedicated threads.
                let _ = affinity::set(thread, to);
            }
        }
    }

    /// `None` if the process has ended.
    pub fn usage(&self) -> Option<ProcessUsage> {
        let (_, usage) = read_stat(&self.dir).filter(|(started, _)| *started == self.started)?;
        // Nanoseconds on a CPU, then nanoseconds in the run queue.
        let wait =
            |file: &PathBuf| files::read_text(file).ok()?.split(' ').nth(1)?.parse().ok().map(Duration::from_nanos);
        let vcpus = self.vcpu_files.len();
        let vcpu_wait = if vcpus == 0 { None } else { self.vcpu_files.iter().map(wait).sum() };
        Some(ProcessUsage { vcpu_wait, vcpus, ..usage })
    }
}

fn is_vcpu_name(name: &str) -> bool {
    name.ends_with("/KVM") || name.ends_with("/TCG")
}

/// Start time, CPU time and memory of a process.
fn read_stat(dir: &Path) -> Option<(u64, ProcessUsage)> {
    let text = files::read_text(&dir.join("stat")).ok()?;
    // The second field is the program's name in parentheses and may contain any character.
    let fields: Vec<_> = text.rsplit_once(") ")?.1.split(' ').collect();
    // Numbered as in proc_pid_stat(5).
    let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
    let usage = ProcessUsage {
        cpu_time: Duration::from_millis((field(14)? + field(15)?) * MILLIS_PER_TICK),
        resident_memory: Bytes(field(24)? * PAGE_BYTES),
        ..ProcessUsage::default()
    };
    Some((field(22)?, usage))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_belongs_to_one_run_of_the_domain() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| files::write_with_parents(&root.path().join(path), text);
        let stat = |started| format!("7 (qemu) x) S 1 7 7 0 -1 0 0 0 0 0 120 30 9 9 20 0 3 0 {started} 99 256 0");
        write("run/libvirt/qemu/web.pid", "7");
        write("run/libvirt/qemu/web.xml", "");
        write("proc/7/cmdline", "qemu\0-name\0guest=web,debug-threads=on\0");
        write("proc/7/stat", &stat(500));
        for (thread, name) in [(7, "qemu"), (8, "CPU 0/KVM"), (9, "CPU 1/KVM")] {
            write(&format!("proc/7/task/{thread}/comm"), name);
            write(&format!("proc/7/task/{thread}/schedstat"), "5 1000 3\n");
        }
        assert_eq!(running_domains(root.path()), ["web"]);
        let process = QemuProcess::find(root.path(), "web").unwrap();
        let expected = ProcessUsage {
            cpu_time: Duration::from_millis(1500),
            vcpu_wait: Some(Duration::from_micros(2)),
            vcpus: 2,
            resident_memory: Bytes::mib(1),
        };
        assert_eq!(process.usage(), Some(expected));

        write("proc/7/stat", &stat(900));
        write("proc/7/cmdline", "sshd\0");
        assert_eq!(process.usage(), None);
        assert!(QemuProcess::find(root.path(), "web").is_none());
    }
}
