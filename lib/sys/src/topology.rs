//! CPU threads that are online, and their cores, sockets, nodes and caches, from sysfs.
//!
//! Offline threads are ignored, although the kernel keeps their directories. Core numbers are assigned here, in the order
//! of each core's lowest thread, because the kernel's `core_id` is unique only within a socket and, on some machines,
//! within a die.

use std::collections::BTreeMap;
use std::path::Path;

use berth_model::host::{CoreId, NodeId, Thread, ThreadId, ThreadSet, Topology};

use crate::{Error, files};

/// Reads the topology below `root`. On a machine without NUMA, all threads are on node 0.
pub fn read(root: &Path) -> Result<Topology, Error> {
    let cpus = root.join("sys/devices/system/cpu");
    let online = files::read_thread_set(&cpus.join("online"))?;
    let nodes = files::list_node_dirs(root)?;
    let mut node_of = BTreeMap::new();
    for (node, dir) in &nodes {
        node_of.extend(files::read_thread_set(&dir.join("cpulist"))?.iter().map(|thread| (thread, *node)));
    }

    let mut cache_of: BTreeMap<ThreadId, u32> = BTreeMap::new();
    // A core is identified by its lowest online thread.
    let mut core_of: BTreeMap<ThreadId, CoreId> = BTreeMap::new();
    let mut threads = Vec::with_capacity(online.len());
    for id in online.iter() {
        let dir = cpus.join(format!("cpu{id}/topology"));
        let siblings = siblings(&dir)?;
        let lowest = siblings.iter().find(|sibling| online.contains(*sibling)).unwrap_or(id);
        let next = CoreId(u32::try_from(core_of.len()).expect("a thread set holds far fewer than 2^32 threads"));
        let core = *core_of.entry(lowest).or_insert(next);
        let node = match node_of.get(&id) {
            Some(node) => *node,
            None if nodes.is_empty() => NodeId(0),
            None => {
                return Err(Error::ThreadWithoutNode { thread: id, nodes_dir: root.join("sys/devices/system/node") });
            }
        };
        // The kernel reports -1 if the machine has no packages.
        let package: i32 = files::read_number(&dir.join("physical_package_id"))?;
        let sharers = last_level_cache(&cpus.join(format!("cpu{id}/cache")))?;
        let first = sharers.as_ref().and_then(|sharers| sharers.iter().find(|sharer| online.contains(*sharer)));
        let next = u32::try_from(cache_of.len()).expect("a thread set holds far fewer than 2^32 threads");
        // If a machine reports no caches, as many VMs do, assume one cache per socket.
        let socket = u32::try_from(package).unwrap_or(0);
        let cache = first.map_or(socket, |first| *cache_of.entry(first).or_insert(next));
        threads.push(Thread { id, core, socket, node, cache });
    }
    Ok(Topology { threads })
}

/// The threads of one core. Linux 5.3 introduced a new name for the file, and the old one will be removed.
fn siblings(dir: &Path) -> Result<ThreadSet, Error> {
    let path = dir.join("core_cpus_list");
    if path.exists() {
        files::read_thread_set(&path)
    } else {
        files::read_thread_set(&dir.join("thread_siblings_list"))
    }
}

/// The threads that share the last-level cache; `None` if the kernel does not report it.
fn last_level_cache(dir: &Path) -> Result<Option<ThreadSet>, Error> {
    let mut last: Option<(i32, ThreadSet)> = None;
    // The kernel numbers caches from 0 without gaps.
    for index in 0.. {
        let cache = dir.join(format!("index{index}"));
        if !cache.join("level").exists() || !cache.join("shared_cpu_list").exists() {
            break;
        }
        let level = files::read_number(&cache.join("level"))?;
        if last.as_ref().is_none_or(|(highest, _)| level > *highest) {
            last = Some((level, files::read_thread_set(&cache.join("shared_cpu_list"))?));
        }
    }
    Ok(last.map(|(_, sharers)| sharers))
}

/// Restricts the topology to the threads of a slice of the machine. All numbers stay the same.
pub fn restrict(whole: &Topology, slice: &ThreadSet) -> Result<Topology, Error> {
    let threads =
        slice.iter().map(|id| whole.thread(id).copied().ok_or(Error::ThreadNotOnline(id))).collect::<Result<_, _>>()?;
    Ok(Topology { threads })
}

#[cfg(test)]
mod tests;
