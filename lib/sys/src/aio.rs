//! The kernel's limit on native AIO, which all processes of a machine share.

use std::path::Path;

use crate::{Error, files};

/// QEMU reserves this many requests for its main thread, and again for each IOThread.
const REQUESTS_PER_THREAD: u64 = 1024;
/// Enough for some VMs that start at the same time, with several IOThreads each.
const MIN_FREE_REQUESTS: u64 = 16 * REQUESTS_PER_THREAD;
/// The limit that the package of the host daemon sets.
pub const RECOMMENDED_LIMIT: u64 = 1 << 20;

/// The value of `fs.aio-max-nr`.
pub fn limit(root: &Path) -> Result<u64, Error> {
    files::read_number(&root.join("proc/sys/fs/aio-max-nr"))
}

/// How many VMs with one IOThread can use native AIO under this limit.
pub const fn vms_within(limit: u64) -> u64 {
    limit.saturating_sub(MIN_FREE_REQUESTS) / (2 * REQUESTS_PER_THREAD)
}

/// Whether another QEMU can use native AIO. A kernel without it has no limit either.
pub fn has_room_for_vm(root: &Path) -> bool {
    let used = files::read_number::<u64>(&root.join("proc/sys/fs/aio-nr"));
    matches!((limit(root), used), (Ok(limit), Ok(used)) if limit.saturating_sub(used) >= MIN_FREE_REQUESTS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_ends_before_the_limit() {
        let root = tempfile::tempdir().unwrap();
        assert!(!has_room_for_vm(root.path()));
        files::write_with_parents(&root.path().join("proc/sys/fs/aio-max-nr"), "65536\n");
        for (used, has_room) in [("0\n", true), ("49152\n", true), ("63488\n", false), ("70000\n", false)] {
            files::write_with_parents(&root.path().join("proc/sys/fs/aio-nr"), used);
            assert_eq!(has_room_for_vm(root.path()), has_room, "{used}");
        }
    }
}
