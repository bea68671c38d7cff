//! Frees the space of removed files in the background.
//!
//! The last `close` of a removed file takes about a second for each gigabyte, and with the mount option `discard` it
//! delays the syncs of the log too. That is longer than a leader's lease, and all members do it at about the same time.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// So much is freed at once.
const STEP_BYTES: u64 = 16 << 20;
/// Leaves the disk to the log between two steps.
const PAUSE: Duration = Duration::from_millis(20);

/// For files of the log, which have no names any more. They stay whole, because a power cut may bring their names back.
pub(crate) fn close_in_turn(files: Vec<Arc<File>>) {
    if files.len() > 1 {
        in_background(move || {
            for file in files {
                drop(file);
                thread::sleep(PAUSE);
            }
        });
    }
}

/// Removes the name at once. The content stays for those who share `shared`, and for hard links.
pub(crate) fn remove_in_steps(path: &Path, shared: Arc<File>) -> io::Result<Option<JoinHandle<()>>> {
    let is_large = shared.metadata()?.len() > STEP_BYTES;
    let writable = File::options().write(true).open(path).ok().filter(|_| is_large);
    fs::remove_file(path)?;
    let Some(writable) = writable else { return Ok(None) };
    Ok(in_background(move || {
        while Arc::strong_count(&shared) > 1 {
            thread::sleep(PAUSE);
        }
        if let Err(error) = shrink(&writable) {
            tracing::debug!(%error, "cannot free a removed file in steps");
        }
    }))
}

fn shrink(file: &File) -> io::Result<()> {
    let metadata = file.metadata()?;
    if metadata.nlink() > 0 {
        return Ok(());
    }
    for steps_left in (0..metadata.len().div_ceil(STEP_BYTES)).rev() {
        file.set_len(steps_left * STEP_BYTES)?;
        file.sync_data()?;
        thread::sleep(PAUSE);
    }
    Ok(())
}

/// Without a thread, `work` is dropped, which closes its files at once.
fn in_background(work: impl FnOnce() + Send + 'static) -> Option<JoinHandle<()>> {
    thread::Builder::new().name("raft-removal".to_owned()).spawn(work).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LENGTH: u64 = STEP_BYTES + 1;

    fn large_file(path: &Path) -> Arc<File> {
        File::create(path).unwrap().set_len(LENGTH).unwrap();
        Arc::new(File::open(path).unwrap())
    }

    #[test]
    fn file_shrinks_after_its_last_reader() {
        let directory = tempfile::tempdir().unwrap();
        let [path, unread] = ["read", "unread"].map(|name| directory.path().join(name));
        let reader = large_file(&path);
        let observer = reader.try_clone().unwrap();
        let removal = remove_in_steps(&path, Arc::clone(&reader)).unwrap().unwrap();
        assert!(!path.exists());
        remove_in_steps(&unread, large_file(&unread)).unwrap().unwrap().join().unwrap();
        assert_eq!(observer.metadata().unwrap().len(), LENGTH);
        drop(reader);
        removal.join().unwrap();
        assert_eq!(observer.metadata().unwrap().len(), 0);
    }

    #[test]
    fn hard_link_keeps_its_content() {
        let directory = tempfile::tempdir().unwrap();
        let [path, link] = ["file", "link"].map(|name| directory.path().join(name));
        let file = large_file(&path);
        fs::hard_link(&path, &link).unwrap();
        remove_in_steps(&path, file).unwrap().unwrap().join().unwrap();
        assert_eq!(fs::metadata(link).unwrap().len(), LENGTH);
    }
}
