//! Tells the agent which guests QEMU has paused for lack of space, and when there is space again.

use std::sync::Arc;
use std::time::Duration;

use berth_host::agent::Input;
use berth_host::history::FullPool;
use berth_hoststorage::pool::free_space_for;
use berth_model::Bytes;
use tokio::task::spawn_blocking;

use super::{HostStorage, lock};
use crate::driver::Handle;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Enough for the writes that are waiting. With less, the guest would be paused again at once.
const MIN_FREE: Bytes = Bytes::mib(16);
/// Where the free space is unknown, a guest tries again after this number of checks.
const CHECKS_PER_BLIND_TRY: u32 = 30;

pub(crate) async fn watch(storage: Arc<HostStorage>, handle: Handle) {
    for check in (0..CHECKS_PER_BLIND_TRY).cycle() {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let paused = lock(&storage.paused_vms).clone();
        for vm in paused {
            let storage = Arc::clone(&storage);
            let found = spawn_blocking(move || {
                let disk = storage.libvirt.disk_without_space(vm).ok()??;
                let has_space = free_space_for(&disk.path).ok().flatten().map_or(check == 0, |free| free >= MIN_FREE);
                Some(FullPool { volume: disk.volume?, has_space })
            });
            if let Ok(Some(full_pool)) = found.await {
                handle.send(Input::PoolFull(vm, full_pool)).await;
            }
        }
    }
}
