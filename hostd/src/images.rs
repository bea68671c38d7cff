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
    let mut told = current_directory_state(&backend).await;
    scan_and_report(&backend, &handle, true).await;
    let (mut before, mut looks) = (told.clone(), 0);
    loop {
        let is_changed_by_task = timeout(CHECK_INTERVAL, backend.storage().images_changed.notified()).await.is_ok();
        let now = current_directory_state(&backend).await;
        looks += 1;
        let is_still = now == before;
        before.clone_from(&now);
        if is_changed_by_task || (is_still && (now != told || looks >= MAX_UNCHANGED_CHECKS)) {
            told = now;
            looks = 0;
            scan_and_report(&backend, &handle, false).await;
        }
    }
}

async fn scan_and_report(backend: &Arc<HostBackend>, handle: &Handle, first: bool) {
    let looked_at = Arc::clone(backend);
    let mut looking = spawn_blocking(move || looked_at.scan_images());
    let found = match timeout(FIRST_REPORT_TIMEOUT, &mut looking).await {
        Ok(found) => found,
        Err(_) => {
            if first {
                // Report without images for now, so that the host does not stay silent while gigabytes are read.
                handle.send(Input::Images(BTreeMap::new())).await;
            }
            looking.await
        }
    };
    match found {
        Ok(Ok(images)) => handle.send(Input::Images(images)).await,
        Ok(Err(error)) => tracing::warn!(%error, "cannot scan the image directory"),
        Err(error) => tracing::error!(%error, "BE-9001: the image scan panicked"),
    }
}

async fn current_directory_state(backend: &Arc<HostBackend>) -> DirectoryState {
    let folder = backend.images_dir().to_owned();
    let looked: Result<DirectoryState, JoinError> = spawn_blocking(move || read_directory_state(&folder)).await;
    looked.unwrap_or_default()
}

/// An unreadable directory looks empty; the scan reports the error.
fn read_directory_state(folder: &Path) -> DirectoryState {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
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
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("image");
        let look = || read_directory_state(folder.path());
        let empty = look();
        std::fs::write(&path, "one").unwrap();
        let one = look();
        assert_ne!(one, empty);
        assert_eq!(look(), one);
        std::fs::write(&path, "three").unwrap();
        assert_ne!(look(), one);
        std::fs::remove_file(&path).unwrap();
        assert_eq!(look(), empty);
    }
}
