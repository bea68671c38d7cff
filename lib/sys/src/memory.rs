//! Ordinary memory (without hugepages) of each NUMA node that VMs can use.

use std::path::Path;

use berth_model::Bytes;
use berth_model::host::{HugepagePool, NodeId, NodeMemory};

use crate::{Error, files};

/// Total memory of each NUMA node, including hugepages, in ascending order of node. Nodes without memory are left out.
///
/// For a machine with one node, this is the value of `/proc/meminfo`: where memory is added at run time, the node's own
/// value lags behind.
pub fn read(root: &Path) -> Result<Vec<(NodeId, Bytes)>, Error> {
    let nodes = files::list_node_dirs(root)?;
    if let [] | [_] = nodes[..] {
        let node = nodes.first().map_or(NodeId(0), |(node, _)| *node);
        return Ok(vec![(node, Bytes(files::read_meminfo_value(&root.join("proc/meminfo"), "MemTotal")?))]);
    }
    let mut totals = Vec::with_capacity(nodes.len());
    for (node, dir) in nodes {
        let total = files::read_meminfo_value(&dir.join("meminfo"), "MemTotal")?;
        if total > 0 {
            totals.push((node, Bytes(total)));
        }
    }
    Ok(totals)
}

/// Ordinary memory for VMs: total memory less hugepages and `host_memory`. All nodes contribute equally to `host_memory`;
/// if a node has too little, the others cover the rest.
pub fn ordinary_memory(totals: &[(NodeId, Bytes)], pools: &[HugepagePool], host_memory: Bytes) -> Vec<NodeMemory> {
    let mut left: Vec<_> = totals
        .iter()
        .map(|(node, total)| {
            let pooled = pools.iter().filter(|pool| pool.node == *node);
            let huge =
                pooled.fold(0_u64, |sum, pool| sum.saturating_add(pool.page.bytes().0.saturating_mul(pool.total)));
            NodeMemory { node: *node, ordinary: total.saturating_sub(Bytes(huge)) }
        })
        .collect();
    // Start with the smallest node, so that the others cover what it lacks.
    left.sort_by_key(|memory| memory.ordinary);
    let mut desired = host_memory.0;
    let mut nodes = left.len() as u64;
    for memory in &mut left {
        let taken = desired.div_ceil(nodes).min(memory.ordinary.0);
        memory.ordinary.0 -= taken;
        desired -= taken;
        nodes -= 1;
    }
    left.sort_by_key(|memory| memory.node);
    left
}

/// Ordinary memory that can be used now without swapping.
pub fn available_memory(root: &Path) -> Result<Bytes, Error> {
    Ok(Bytes(files::read_meminfo_value(&root.join("proc/meminfo"), "MemAvailable")?))
}

/// Makes the allocator return each allocation of 128 KiB or more to the kernel as soon as it is freed. By default, it keeps
/// such memory after the first time. It also gets only two arenas: calls to libvirt run on ever new threads, and a scan of 250
/// VMs leaves 4 MiB in each arena that it uses. Call this once when the process starts.
#[expect(unsafe_code, reason = "mallopt has no wrapper")]
pub fn configure_allocator() {
    // SAFETY: the function accepts any value, and no memory is affected that is already allocated.
    #[cfg(target_env = "gnu")]
    unsafe {
        nix::libc::mallopt(nix::libc::M_MMAP_THRESHOLD, 128 << 10);
        nix::libc::mallopt(nix::libc::M_ARENA_MAX, 2);
    }
}

/// Returns memory that this process has freed to the kernel. The allocator otherwise keeps much of it for later.
#[expect(unsafe_code, reason = "malloc_trim has no wrapper")]
pub fn release_free_memory() {
    // SAFETY: the function has no preconditions, and changes nothing that is in use.
    #[cfg(target_env = "gnu")]
    unsafe {
        nix::libc::malloc_trim(0);
    }
}

/// Files and devices that are currently used for swap.
pub fn swaps(root: &Path) -> Result<Vec<String>, Error> {
    let path = root.join("proc/swaps");
    if !path.exists() {
        return Ok(Vec::new()); // a kernel that cannot swap
    }
    let text = files::read_text(&path)?;
    // The first line has the column names.
    Ok(text.lines().skip(1).filter_map(|line| line.split_whitespace().next().map(str::to_owned)).collect())
}

/// Keeps all of this process in memory, so that it needs no disk to go on.
pub fn lock_process() -> std::io::Result<()> {
    #[expect(unsafe_code, reason = "nix offers this call only with a feature that nothing else needs")]
    // SAFETY: the call takes no pointers, and changes no content of the memory.
    let result = unsafe { nix::libc::mlockall(nix::libc::MCL_CURRENT | nix::libc::MCL_FUTURE) };
    Ok(nix::errno::Errno::result(result).map(drop)?)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use berth_model::PageSize;

    use super::*;

    fn node(node: u32, mib: u64) -> (NodeId, Bytes) {
        (NodeId(node), Bytes::mib(mib))
    }

    fn ordinary_mib(totals: &[(NodeId, Bytes)], pools: &[HugepagePool], host: Bytes) -> Vec<u64> {
        ordinary_memory(totals, pools, host).iter().map(|memory| memory.ordinary.0 >> 20).collect()
    }

    #[test]
    fn hugepages_and_host_memory_are_subtracted() {
        let pools = [
            HugepagePool { node: NodeId(0), page: PageSize::Huge2M, total: 100 },
            HugepagePool { node: NodeId(0), page: PageSize::Huge1G, total: 1 },
            HugepagePool { node: NodeId(1), page: PageSize::Huge2M, total: 50 },
        ];
        assert_eq!(ordinary_mib(&[node(0, 4096), node(1, 4096)], &pools, Bytes::mib(512)), [2616, 3740]);
    }

    #[test]
    fn small_node_is_drained_and_others_cover_the_rest() {
        assert_eq!(ordinary_mib(&[node(0, 4096), node(1, 100)], &[], Bytes::mib(1024)), [3172, 0]);
        assert_eq!(ordinary_mib(&[node(0, 10), node(1, 10)], &[], Bytes::mib(1024)), [0, 0]);
        assert_eq!(ordinary_mib(&[], &[], Bytes::mib(1024)), Vec::<u64>::new());
    }

    #[test]
    fn single_node_machine_uses_total_memory() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("proc")).unwrap();
        fs::write(root.path().join("proc/meminfo"), "MemTotal:       24684096 kB\nMemFree:  1 kB\n").unwrap();
        assert_eq!(read(root.path()).unwrap(), [(NodeId(0), Bytes(24_684_096 << 10))]);
        let nodes = root.path().join("sys/devices/system/node");
        fs::create_dir_all(nodes.join("node0")).unwrap();
        fs::write(nodes.join("online"), "0\n").unwrap();
        fs::write(nodes.join("node0/meminfo"), "Node 0 MemTotal:  7170264 kB\n").unwrap();
        assert_eq!(read(root.path()).unwrap(), [(NodeId(0), Bytes(24_684_096 << 10))]);
        fs::create_dir_all(nodes.join("node2")).unwrap();
        fs::write(nodes.join("online"), "0,2\n").unwrap();
        fs::write(nodes.join("node2/meminfo"), "Node 2 MemTotal:  1024 kB\nNode 2 MemFree: 8 kB\n").unwrap();
        assert_eq!(read(root.path()).unwrap(), [(NodeId(0), Bytes(7_170_264 << 10)), (NodeId(2), Bytes(1 << 20))]);
    }
}
