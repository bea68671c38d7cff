//! Finds the QEMU processes of VMs in `/proc`, because libvirt may hang or may have forgotten one.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use berth_model::VmUid;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Qemu {
    Running(Pid),
    /// It is ending, and no longer shows its VM. It may still have writes on their way.
    Ending,
}

/// Kills the QEMUs of these VMs. Returns how many had not ended completely before that.
pub(crate) fn kill_all(vms: &BTreeSet<VmUid>) -> io::Result<usize> {
    let found = find(Path::new("/proc"), vms)?;
    for qemu in &found {
        if let Qemu::Running(pid) = qemu {
            // One that survives is found again.
            let _ = kill(*pid, Signal::SIGKILL);
        }
    }
    Ok(found.len())
}

pub(crate) fn find(proc: &Path, vms: &BTreeSet<VmUid>) -> io::Result<Vec<Qemu>> {
    let (own_network, mut found) = (fs::read_link(proc.join("self/ns/net"))?, Vec::new());
    for entry in fs::read_dir(proc)? {
        let entry = entry?;
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        // The hosts of a lab share one machine, and the same VM may run on another of them.
        let is_of_other_host = |dir: &Path| fs::read_link(dir.join("ns/net")).is_ok_and(|other| other != own_network);
        match examine(&entry.path(), Pid::from_raw(pid), vms) {
            Ok(qemu) => found.extend(qemu.filter(|_| !is_of_other_host(&entry.path()))),
            Err(_) if !entry.path().exists() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

fn examine(dir: &Path, pid: Pid, vms: &BTreeSet<VmUid>) -> io::Result<Option<Qemu>> {
    let name = fs::read(dir.join("comm"))?;
    if ![&b"qemu-system"[..], b"qemu-kvm"].iter().any(|known| name.starts_with(known)) {
        return Ok(None);
    }
    let arguments = fs::read(dir.join("cmdline"))?;
    if arguments.is_empty() {
        let status = fs::read_to_string(dir.join("status"))?;
        let has_ended = status.contains("\nState:\tZ") && status.contains("\nThreads:\t1\n");
        return Ok((!has_ended).then_some(Qemu::Ending));
    }
    let vm_of = |argument: &[u8]| {
        str::from_utf8(argument).ok()?.strip_prefix("guest=berth-")?.split(',').next()?.parse::<VmUid>().ok()
    };
    let is_listed = arguments.split(|byte| *byte == 0).filter_map(vm_of).any(|vm| vms.contains(&vm));
    Ok(is_listed.then_some(Qemu::Running(pid)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_qemus_of_this_host_are_found() {
        let proc = tempfile::tempdir().unwrap();
        let add = |pid: &str, name: &str, arguments: &str, network: &str, threads: u32| {
            let dir = proc.path().join(pid);
            fs::create_dir_all(dir.join("ns")).unwrap();
            std::os::unix::fs::symlink(network, dir.join("ns/net")).unwrap();
            fs::write(dir.join("comm"), format!("{name}\n")).unwrap();
            fs::write(dir.join("cmdline"), arguments.replace(' ', "\0")).unwrap();
            fs::write(dir.join("status"), format!("Name:\tq\nState:\tZ (zombie)\nThreads:\t{threads}\n")).unwrap();
        };
        let (qemu, listed) = ("qemu-system-x86", "qemu -name guest=berth-web,debug-threads=on -S");
        add("self", "berth-hostd", "keeper", "net:1", 1);
        add("10", qemu, listed, "net:1", 5);
        add("11", qemu, "qemu -name guest=berth-web2,debug-threads=on", "net:1", 5);
        add("12", qemu, listed, "net:2", 5);
        add("13", "grep", listed, "net:1", 1);
        add("14", qemu, "", "net:1", 1);
        let vms = ["web".parse().unwrap()].into();
        assert_eq!(find(proc.path(), &vms).unwrap(), [Qemu::Running(Pid::from_raw(10))]);
        add("15", qemu, "", "net:1", 2);
        assert!(find(proc.path(), &vms).unwrap().contains(&Qemu::Ending), "a thread hangs in a write");
    }
}
