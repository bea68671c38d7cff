//! The CPU threads on which the kernel handles interrupts and runs its work queues.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use berth_model::host::{ThreadId, ThreadSet};

use crate::{Error, files};

const INTERRUPTS_DIR: &str = "proc/irq";
const WORK_QUEUES_FILE: &str = "sys/devices/virtual/workqueue/cpumask";
/// Masks are written in groups of so many bits, the highest first.
const GROUP_BITS: u32 = 32;

/// The numbers of the interrupts that have a handler and may arrive on any of these threads.
pub fn arriving_on(root: &Path, threads: &ThreadSet) -> BTreeSet<u32> {
    // Each handler has a subdirectory.
    let has_handler = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().any(|entry| entry.path().is_dir());
    let arriving = list(root).filter(|(_, dir, current)| current.overlaps(threads) && has_handler(dir));
    arriving.map(|(number, ..)| number).collect()
}

/// Whether work of the kernel that is bound to no thread may run on any of these.
pub fn may_work_queues_use(root: &Path, threads: &ThreadSet) -> bool {
    files::read_text(&root.join(WORK_QUEUES_FILE)).is_ok_and(|mask| parse_mask(&mask).overlaps(threads))
}

/// Moves interrupts and work queues to `allowed`. An interrupt stays on those of its threads that are allowed, unless it
/// has all of `previous`, which then was only the limit. Returns the interrupts that the kernel does not let move.
pub fn confine(root: &Path, allowed: &ThreadSet, previous: &ThreadSet) -> Result<BTreeSet<u32>, Error> {
    files::write_text(&root.join(WORK_QUEUES_FILE), &format_mask(allowed))?;
    files::write_text(&root.join(INTERRUPTS_DIR).join("default_smp_affinity"), &format_mask(allowed))?;
    let mut fixed = BTreeSet::new();
    for (number, dir, current) in list(root) {
        let desired = if current == *previous { allowed.clone() } else { current.intersection(allowed).or(allowed) };
        if desired != current && fs::write(dir.join("smp_affinity_list"), desired.to_string()).is_err() {
            fixed.insert(number);
        }
    }
    Ok(fixed)
}

/// Number, directory and threads of each interrupt.
fn list(root: &Path) -> impl Iterator<Item = (u32, PathBuf, ThreadSet)> + use<> {
    fs::read_dir(root.join(INTERRUPTS_DIR)).into_iter().flatten().flatten().filter_map(|entry| {
        let number = entry.file_name().to_str()?.parse().ok()?;
        Some((number, entry.path(), files::read_thread_set(&entry.path().join("smp_affinity_list")).ok()?))
    })
}

fn parse_mask(text: &str) -> ThreadSet {
    let groups = text.rsplit(',').map(|group| u32::from_str_radix(group, 16).unwrap_or(0));
    let members = (0..).zip(groups).flat_map(|(at, group): (u32, u32)| {
        (0..GROUP_BITS).filter(move |bit| group & (1 << bit) != 0).map(move |bit| ThreadId(at * GROUP_BITS + bit))
    });
    members.collect()
}

fn format_mask(threads: &ThreadSet) -> String {
    let mut groups = vec![0_u32; threads.iter().last().map_or(0, |last| last.0 / GROUP_BITS) as usize + 1];
    for ThreadId(thread) in threads.iter() {
        groups[(thread / GROUP_BITS) as usize] |= 1 << (thread % GROUP_BITS);
    }
    groups.iter().rev().map(|group| format!("{group:08x}")).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn threads(list: &str) -> ThreadSet {
        list.parse().unwrap()
    }

    #[test]
    fn mask_has_the_highest_threads_first() {
        assert_eq!(format_mask(&threads("0-1,33,95")), "80000000,00000002,00000003");
        assert_eq!(parse_mask("80000000,00000002,00000003"), threads("0-1,33,95"));
    }

    #[test]
    fn interrupts_leave_threads_and_return() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        files::write_with_parents(&root.join(WORK_QUEUES_FILE), "ff\n");
        for (number, list) in [(1, "0-7"), (2, "4"), (3, "3-4")] {
            files::write_with_parents(&root.join(format!("proc/irq/{number}/smp_affinity_list")), list);
            fs::create_dir(root.join(format!("proc/irq/{number}/eth0"))).unwrap();
        }
        files::write_with_parents(&root.join("proc/irq/4/smp_affinity_list"), "0-7");
        let (dedicated, rest) = (threads("4-7"), threads("0-3"));
        assert_eq!(arriving_on(root, &dedicated), [1, 2, 3].into(), "the fourth has no handler");
        assert!(may_work_queues_use(root, &dedicated));

        assert_eq!(confine(root, &rest, &threads("0-7")).unwrap(), BTreeSet::new());
        assert!(arriving_on(root, &dedicated).is_empty() && !may_work_queues_use(root, &dedicated));
        confine(root, &threads("0-7"), &rest).unwrap();
        assert_eq!(arriving_on(root, &dedicated), [1, 2].into(), "the third keeps the thread that its driver chose");
    }
}
