//! Watches the image directory and reports its images to the agent.
//!
//! Verifying an image reads gigabytes. So the directory is scanned only when it has changed and then stayed the same for
//! a moment; otherwise a file would be read repeatedly while it is copied. Changes are detected by name, size and time.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use berth_host::agent::Input;
use tokio::task::{JoinError, spawn_blocking};
use tokio::time::timeout;

use crate::backend::HostBackend;
use crate::driver::Handle;

/// How often the directory is checked for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of checks without a change after which the directory is scanned anyway, because a file that could not be read
/// may be readable now.
const MAX_UNCHANGED_CHECKS: u32 = 60;
/// How long the first report waits for images that were not verified before.
const FIRST_REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Identifies the state of the directory without reading the files: name, inode, size and change time of each.
type DirectoryState = BTreeSet<(std::ffi::OsString, u64, u64, i64, i64)>;

/// Reports the images at the start and after each change.
pub(crate) async fn watch_images(backend: Arc<HostBackend>, handle: Handle) {
    let mut reported = current_directory_state(&backend).await;
    scan_and_report(&backend, &handle, true).await;
    let (mut before, mut scans) = (reported.clone(), 0);
    loop {
        let is_changed_by_task = timeout(CHECK_INTERVAL, backend.storage().images_changed.notified()).await.is_ok();
        let now = current_directory_state(&backend).await;
        scans += 1;
        let is_still = now == before;
        before.clone_from(&now);
        if is_changed_by_task || (is_still && (now != reported || scans >= MAX_UNCHANGED_CHECKS)) {
            reported = now;
            scans = 0;
            scan_and_report(&backend, &handle, false).await;
        }
    }
}

async fn scan_and_report(backend: &Arc<HostBackend>, handle: &Handle, first: bool) {
    let task_backend = Arc::clone(backend);
    let mut scan_task = spawn_blocking(move || task_backend.scan_images());
    let found = match timeout(FIRST_REPORT_TIMEOUT, &mut scan_task).await {
        Ok(found) => found,
        Err(_) => {
            if first {
                // Report without images for now, so that the host does not stay silent while gigabytes are read.
                handle.send(Input::Images(BTreeMap::new())).await;
            }
            scan_task.await
        }
    };
    match found {
        Ok(Ok(images)) => handle.send(Input::Images(images)).await,
        Ok(Err(error)) => tracing::warn!(%error, "cannot scan the image directory"),
        Err(error) => tracing::error!(%error, "BE-9001: the image scan panicked"),
    }
}

async fn current_directory_state(backend: &Arc<HostBackend>) -> DirectoryState {
    let dir = backend.images_dir().to_owned();
    let state: Result<DirectoryState, JoinError> = spawn_blocking(move || read_directory_state(&dir)).await;
    state.unwrap_or_default()
}

/// An unreadable directory looks empty; the scan reports the error.
fn read_directory_state(dir: &Path) -> DirectoryState {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| {
            let facts = entry.metadata().ok().filter(|metadata| !metadata.is_dir())?;
            Some((entry.file_name(), facts.ino(), facts.size(), facts.ctime(), facts.ctime_nsec()))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_state_reflects_file_changes() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("image");
        let read_state = || read_directory_state(dir.path());
        let empty = read_state();
        std::fs::write(&path, "one").unwrap();
        let one = read_state();
        assert_ne!(one, empty);
        assert_eq!(read_state(), one);
        std::fs::write(&path, "three").unwrap();
        assert_ne!(read_state(), one);
        std::fs::remove_file(&path).unwrap();
        assert_eq!(read_state(), empty);
    }
}
