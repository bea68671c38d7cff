//! Tells the agent which guests QEMU has paused because a request to a disk failed, and when another try may succeed.
//!
//! The daemon only looks at the disk; the agent decides whether to resume the guest. A guest that is resumed too early
//! is paused again at once, so the free space is checked first.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use berth_host::agent::Input;
use berth_host::history::{DiskFault, DiskFaultCause};
use berth_hoststorage::pool::{free_space_for, is_readable};
use berth_libvirt::DiskKind;
use berth_model::{Bytes, VmUid};
use tokio::task::{JoinHandle, spawn_blocking};

use super::{HostStorage, lock};
use crate::driver::Handle;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Each look that hangs keeps a thread.
const MAX_LOOKS: usize = 64;
/// Enough for the writes that are waiting. With less, the guest would be paused again at once.
const MIN_FREE: Bytes = Bytes::mib(16);
/// Where the free space is unknown, a guest tries again after this number of checks.
const CHECKS_PER_BLIND_TRY: u32 = 30;
/// A disk that can be read may still refuse the guest's request, so it is not tried at each check.
const CHECKS_PER_TRY_AFTER_ERROR: u32 = 5;

pub(crate) async fn watch(storage: Arc<HostStorage>, handle: Handle) {
    // A look at a disk may hang, so each VM has its own.
    let mut looks: HashMap<VmUid, JoinHandle<()>> = HashMap::new();
    for check in (0..CHECKS_PER_BLIND_TRY).cycle() {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let paused = lock(&storage.paused_vms).clone();
        looks.retain(|_, look| !look.is_finished());
        for vm in paused {
            let (storage, handle) = (Arc::clone(&storage), handle.clone());
            let look = move || {
                if let Some(fault) = find_fault(&storage, vm, check) {
                    handle.send_blocking(Input::DiskFault(vm, fault));
                }
            };
            if looks.len() < MAX_LOOKS {
                let look = looks.entry(vm).or_insert_with(|| spawn_blocking(look));
                if tokio::time::timeout(CHECK_INTERVAL, look).await.is_ok() {
                    looks.remove(&vm);
                }
            }
        }
    }
}

fn find_fault(storage: &HostStorage, vm: VmUid, check: u32) -> Option<DiskFault> {
    if let Some(fault) = storage.find_ceph_fault(vm) {
        return Some(fault);
    }
    let (disk, cause) = storage.libvirt.failed_disk(vm).ok()??;
    let cause = if storage.lacks_locks(vm) { DiskFaultCause::LostLocks } else { cause };
    let may_retry = match cause {
        // Ceph has just been found to work.
        _ if matches!(disk.kind, DiskKind::Rbd(_)) => check.is_multiple_of(CHECKS_PER_TRY_AFTER_ERROR),
        DiskFaultCause::NoSpace => {
            free_space_for(&disk.path).ok().flatten().map_or(check == 0, |free| free >= MIN_FREE)
        }
        DiskFaultCause::IoError | DiskFaultCause::LostLocks => {
            check.is_multiple_of(CHECKS_PER_TRY_AFTER_ERROR) && is_readable(&disk.path)
        }
    };
    Some(DiskFault { volume: disk.volume?, cause, may_retry })
}
