//! The CPU threads on which processes may run.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use berth_model::host::{ThreadId, ThreadSet};
use nix::errno::Errno;
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

use crate::files;

/// Where the calling thread may run.
pub fn own_threads() -> io::Result<ThreadSet> {
    let set = sched_getaffinity(Pid::from_raw(0))?;
    let members = (0..CpuSet::count()).filter(|number| set.is_set(*number).unwrap_or(false));
    Ok(members.filter_map(|number| u32::try_from(number).ok().map(ThreadId)).collect())
}

/// Moves this process and all that descend from it. Later threads and children inherit that.
pub fn move_own_processes(to: &ThreadSet) -> io::Result<()> {
    // The second pass finds what was created during the first by a thread that had not been moved yet.
    for _ in 0..2 {
        for (thread, _) in own_processes()?.iter().flat_map(|process| threads_of(process)) {
            match set(thread, to) {
                Ok(()) | Err(Errno::ESRCH) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok(())
}

/// Whether the processes of a unit of systemd, such as `system.slice`, may run on any of these threads. False if it has none.
pub fn may_unit_use(root: &Path, unit: &str, threads: &ThreadSet) -> bool {
    let groups = root.join("sys/fs/cgroup");
    let is_cgroup_v2 = groups.join("cgroup.controllers").exists();
    if is_cgroup_v2 && !groups.join(unit).exists() {
        return false;
    }
    // The scheduler moves nothing to the threads that the kernel's command line isolates.
    let isolated = files::read_thread_set(&root.join("sys/devices/system/cpu/isolated")).unwrap_or_default();
    let threads = threads.without(&isolated);
    let allowed = files::read_thread_set(&groups.join(unit).join("cpuset.cpus.effective"));
    threads.overlaps(allowed.as_ref().unwrap_or(&threads))
}

pub(crate) fn set(thread: Pid, to: &ThreadSet) -> Result<(), Errno> {
    let mut set = CpuSet::new();
    to.iter().try_for_each(|id| set.set(id.0 as usize))?;
    sched_setaffinity(thread, &set)
}

/// The ID and the directory of each thread of the process with this directory in `/proc`.
pub(crate) fn threads_of(process: &Path) -> impl Iterator<Item = (Pid, PathBuf)> + use<> {
    let entries = fs::read_dir(process.join("task")).into_iter().flatten().flatten();
    entries.filter_map(|entry| Some((Pid::from_raw(entry.file_name().to_str()?.parse().ok()?), entry.path())))
}

/// The directories of this process and its descendants.
fn own_processes() -> io::Result<Vec<PathBuf>> {
    let mut children: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
    for entry in fs::read_dir("/proc")?.flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        let Ok(stat) = fs::read_to_string(entry.path().join("stat")) else { continue };
        // After the name come the state and the parent.
        if let Some(parent) = stat.rsplit_once(") ").and_then(|(_, fields)| fields.split(' ').nth(1)?.parse().ok()) {
            children.entry(parent).or_default().push(pid);
        }
    }
    let (mut found, mut waiting) = (Vec::new(), vec![std::process::id()]);
    while let Some(pid) = waiting.pop() {
        found.push(PathBuf::from(format!("/proc/{pid}")));
        waiting.extend(children.remove(&pid).unwrap_or_default());
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unit_without_a_cpuset_may_use_every_thread() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| files::write_with_parents(&root.path().join(path), text);
        let may_use = |unit, threads: &str| may_unit_use(root.path(), unit, &threads.parse().unwrap());
        assert!(may_use("system.slice", "2"), "without cgroup v2, nothing is known");
        write("sys/fs/cgroup/cgroup.controllers", "cpuset cpu\n");
        write("sys/fs/cgroup/system.slice/cpuset.cpus.effective", "0-1\n");
        write("sys/fs/cgroup/init.scope/cgroup.procs", "1\n");
        assert!(may_use("system.slice", "1-2") && !may_use("system.slice", "2-3"));
        assert!(may_use("init.scope", "2-3") && !may_use("user.slice", "2-3"));
        write("sys/devices/system/cpu/isolated", "2-3\n");
        assert!(!may_use("init.scope", "2-3"));
    }
}
