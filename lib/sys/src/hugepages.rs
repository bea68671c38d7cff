//! Reads and resizes the hugepage pools of the NUMA nodes.
//!
//! The kernel accepts any number and allocates as many pages as it can, so every number is read back.

use std::path::{Path, PathBuf};

use berth_model::PageSize;
use berth_model::host::{HugepagePool, NodeId};

use crate::{Error, files};

/// Page sizes that VMs can use.
const SIZES: [PageSize; 2] = [PageSize::Huge2M, PageSize::Huge1G];

/// The pools of a machine without NUMA.
const GLOBAL_POOLS_DIR: &str = "sys/kernel/mm/hugepages";

/// The pools of every node, in ascending order of node and size. Sizes that the processor lacks are left out.
pub fn read(root: &Path) -> Result<Vec<HugepagePool>, Error> {
    let mut pools = Vec::new();
    for (node, dir) in list_pool_dirs(root)? {
        for page in SIZES {
            if let Some(pool) = pool_dir(&dir, page) {
                pools.push(HugepagePool { node, page, total: files::read_number(&pool.join("nr_hugepages"))? });
            }
        }
    }
    Ok(pools)
}

/// Number of pages of one size on the whole machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PageCounts {
    pub total: u64,
    pub free: u64,
}

/// Total and free pages of each size.
pub fn read_page_counts(root: &Path) -> Result<Vec<(PageSize, PageCounts)>, Error> {
    let dirs = list_pool_dirs(root)?;
    let mut all = Vec::new();
    for page in SIZES {
        let pools: Vec<_> = dirs.iter().filter_map(|(_, dir)| pool_dir(dir, page)).collect();
        let mut left = PageCounts::default();
        for pool in &pools {
            left.total += files::read_number::<u64>(&pool.join("nr_hugepages"))?;
            left.free += files::read_number::<u64>(&pool.join("free_hugepages"))?;
        }
        if !pools.is_empty() {
            all.push((page, left));
        }
    }
    Ok(all)
}

/// Requests `total` pages of one size on the whole machine, spread evenly over its nodes, and returns what the kernel
/// allocated.
///
/// The result may have fewer pages than requested, and more if surplus pages are in use. Pools that already have the right
/// size are not written.
pub fn request_pages(root: &Path, page: PageSize, total: u64) -> Result<Vec<HugepagePool>, Error> {
    let all = list_pool_dirs(root)?;
    let offering: Vec<_> = all.iter().filter_map(|(node, dir)| pool_dir(dir, page).map(|pool| (*node, pool))).collect();
    if offering.is_empty() && total > 0 {
        let dir = all.first().map_or_else(|| root.join(GLOBAL_POOLS_DIR), |(_, dir)| dir.clone());
        return Err(Error::UnsupportedHugepageSize { size: page.bytes(), missing_dir: dir.join(pool_dir_name(page)) });
    }
    let mut given = Vec::with_capacity(offering.len());
    for ((node, pool), desired) in offering.iter().zip(split_evenly(total, offering.len())) {
        let path = pool.join("nr_hugepages");
        let mut now: u64 = files::read_number(&path)?;
        if now != desired {
            files::write_text(&path, &desired.to_string())?;
            now = files::read_number(&path)?;
        }
        given.push(HugepagePool { node: *node, page, total: now });
    }
    Ok(given)
}

/// Splits `total` into `parts` that differ by at most one; the first ones are the larger.
fn split_evenly(total: u64, parts: usize) -> impl Iterator<Item = u64> {
    let parts = parts as u64;
    (0..parts).map(move |part| total / parts + u64::from(part < total % parts))
}

/// For each node, the directory with one subdirectory per page size.
fn list_pool_dirs(root: &Path) -> Result<Vec<(NodeId, PathBuf)>, Error> {
    let nodes = files::list_node_dirs(root)?;
    Ok(if nodes.is_empty() {
        vec![(NodeId(0), root.join(GLOBAL_POOLS_DIR))]
    } else {
        nodes.into_iter().map(|(node, dir)| (node, dir.join("hugepages"))).collect()
    })
}

fn pool_dir(dir: &Path, page: PageSize) -> Option<PathBuf> {
    Some(dir.join(pool_dir_name(page))).filter(|pool| pool.exists())
}

fn pool_dir_name(page: PageSize) -> String {
    format!("hugepages-{}kB", page.bytes().0 >> 10)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tempfile::TempDir;

    use super::*;

    fn machine(nodes: &[u32]) -> TempDir {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("sys/devices/system/node");
        for node in nodes {
            for size in ["hugepages-2048kB", "hugepages-1048576kB"] {
                let pool = dir.join(format!("node{node}/hugepages/{size}"));
                fs::create_dir_all(&pool).unwrap();
                fs::write(pool.join("nr_hugepages"), "0\n").unwrap();
            }
        }
        let online: Vec<_> = nodes.iter().map(u32::to_string).collect();
        fs::write(dir.join("online"), online.join(",")).unwrap();
        root
    }

    #[test]
    fn hugepages_are_spread_evenly_over_nodes() {
        let root = machine(&[0, 1, 4]);
        let given = request_pages(root.path(), PageSize::Huge2M, 11).unwrap();
        assert_eq!(given.iter().map(|pool| (pool.node.0, pool.total)).collect::<Vec<_>>(), [(0, 4), (1, 4), (4, 3)]);
        let read = read(root.path()).unwrap();
        assert_eq!(read.len(), 6);
        assert_eq!(read.iter().filter(|pool| pool.page == PageSize::Huge2M).copied().collect::<Vec<_>>(), given);
        assert!(read.iter().filter(|pool| pool.page == PageSize::Huge1G).all(|pool| pool.total == 0));
    }

    #[test]
    fn machine_without_numa_has_pools_on_node_0() {
        let root = tempfile::tempdir().unwrap();
        let pool = root.path().join(GLOBAL_POOLS_DIR).join("hugepages-2048kB");
        fs::create_dir_all(&pool).unwrap();
        fs::write(pool.join("nr_hugepages"), "7\n").unwrap();
        let given = request_pages(root.path(), PageSize::Huge2M, 9).unwrap();
        assert_eq!(given, [HugepagePool { node: NodeId(0), page: PageSize::Huge2M, total: 9 }]);
        let refused = request_pages(root.path(), PageSize::Huge1G, 1).unwrap_err().to_string();
        assert!(refused.contains("1GiB") && refused.contains("hugepages-1048576kB"), "{refused}");
        assert_eq!(request_pages(root.path(), PageSize::Huge1G, 0).unwrap(), []);
    }

    #[test]
    fn unchanged_pool_is_not_written() {
        let root = machine(&[0]);
        let file = root.path().join("sys/devices/system/node/node0/hugepages/hugepages-2048kB/nr_hugepages");
        fs::write(&file, "5\n").unwrap();
        let before = fs::metadata(&file).unwrap().modified().unwrap();
        request_pages(root.path(), PageSize::Huge2M, 5).unwrap();
        assert_eq!(fs::metadata(&file).unwrap().modified().unwrap(), before);
        assert_eq!(fs::read_to_string(&file).unwrap(), "5\n");
    }

    #[test]
    fn local_hugepage_pools_are_readable() {
        assert!(!read(Path::new("/")).unwrap().is_empty());
        assert!(read_page_counts(Path::new("/")).unwrap().iter().all(|(_, left)| left.free <= left.total));
    }
}
