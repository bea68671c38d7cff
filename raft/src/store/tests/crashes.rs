//! Tests of crashes, damaged files, and disk usage.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use openraft::RaftLogReader;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use tempfile::TempDir;

use super::corruption::copy;
use super::{SMALL_FILE_SIZES, append, create_filled_store, entry, open, read};
use crate::error::OpenError;
use crate::store::directory;
use crate::types::{LogEntry, Types, Vote, log_id};

/// The last log file, and how many of its bytes are used.
fn last_file(root: &Path) -> (PathBuf, usize) {
    let files = fs::read_dir(root.join("gen-1")).unwrap().map(|item| item.unwrap().path());
    let last = files.filter(|path| path.extension().is_some_and(|extension| extension == "wal")).max().unwrap();
    let bytes = fs::read(&last).unwrap();
    let used = bytes.iter().rposition(|&byte| byte != 0).unwrap() + 1;
    (last, used)
}

fn flip(file: &Path, at: usize) {
    let mut bytes = fs::read(file).unwrap();
    bytes[at] ^= 0x04;
    fs::write(file, bytes).unwrap();
}

fn indexes(entries: &[LogEntry]) -> Vec<u64> {
    entries.iter().map(|entry| entry.log_id.index).collect()
}

/// Three states of one store that is never closed: with entry 0, with 0 and 1, and with 0, 1 and 2; and the offset
/// where each one ends.
async fn three_store_states() -> (TempDir, Vec<PathBuf>, Vec<usize>) {
    three_store_states_of(7).await
}

/// Like [`three_store_states`], with payloads of this byte. Stores with different bytes are otherwise identical.
async fn three_store_states_of(byte: u8) -> (TempDir, Vec<PathBuf>, Vec<usize>) {
    let scratch = tempfile::tempdir().unwrap();
    let root = scratch.path().join("store");
    let (mut store, closer, _) = open(&root);
    store.save_vote(&Vote::new_committed(1, 1)).await.unwrap();
    let mut moments = Vec::new();
    let mut ends = Vec::new();
    for index in 0..3 {
        append(&mut store, [entry(1, index, vec![byte; 100])]).await;
        let moment = scratch.path().join(format!("moment-{index}"));
        copy(&root, &moment);
        ends.push(last_file(&moment).1);
        moments.push(moment);
    }
    closer.close().await;
    (scratch, moments, ends)
}

/// Returns the error of opening the store, and checks that nothing was changed.
fn open_error(root: &Path) -> OpenError {
    let before = fs::read(last_file(root).0).unwrap();
    let error = directory::open_with_sizes(root, 1, SMALL_FILE_SIZES).map(drop).unwrap_err();
    assert_eq!(fs::read(last_file(root).0).unwrap(), before);
    error
}

#[tokio::test]
async fn torn_frame_is_accepted_only_after_the_mark() {
    let (_scratch, moments, ends) = three_store_states().await;
    let [before, torn, _] = moments.as_slice() else { unreachable!("there are three") };
    let (file, used) = last_file(torn);
    assert_eq!(used, ends[1]);
    flip(&file, used - 20);
    let error = open_error(torn);
    assert!(matches!(&error, OpenError::Damaged { record, .. } if record == "frame 3"), "it was marked: {error}");

    // If a process is killed between the barrier and the mark, or during the write, it has not acknowledged the frame.
    fs::copy(before.join("gen-1/MARK"), torn.join("gen-1/MARK")).unwrap();
    let (mut store, closer, _) = open(torn);
    assert_eq!(indexes(&read(&mut store).await), [0]);
    append(&mut store, [entry(1, 1, "another")]).await;
    closer.close().await;
    let (mut store, closer, _) = open(torn);
    assert_eq!(read(&mut store).await[1], entry(1, 1, "another"));
    closer.close().await;
}

#[tokio::test]
async fn damaged_durable_frame_is_not_treated_as_torn() {
    let (_scratch, moments, ends) = three_store_states().await;
    let [before, _, whole] = moments.as_slice() else { unreachable!("there are three") };
    // After a power failure the mark may be an old one, because it is not synced.
    fs::copy(before.join("gen-1/MARK"), whole.join("gen-1/MARK")).unwrap();
    flip(&last_file(whole).0, ends[1] - 20);
    let error = open_error(whole);
    assert!(matches!(&error, OpenError::Damaged { record, .. } if record == "frame 3"), "{error}");
    flip(&last_file(whole).0, ends[1] - 20);
    let (mut store, closer, _) = open(whole);
    assert_eq!(indexes(&read(&mut store).await), [0, 1, 2], "an old mark hides nothing");
    closer.close().await;
}

#[tokio::test]
async fn frame_from_another_log_is_detected() {
    let (_scratch, ours, ends) = three_store_states_of(7).await;
    let (_other, theirs, their_ends) = three_store_states_of(8).await;
    assert_eq!(ends, their_ends);
    let (file, _) = last_file(&ours[2]);
    let others = fs::read(last_file(&theirs[2]).0).unwrap();
    let mut bytes = fs::read(&file).unwrap();
    // Replace one frame in the middle, and then all frames, which fit together.
    for (from, to) in [(ends[0], ends[1]), (0, ends[2])] {
        bytes[from..to].copy_from_slice(&others[from..to]);
        fs::write(&file, &bytes).unwrap();
        let error = open_error(&ours[2]);
        assert!(matches!(error, OpenError::Damaged { .. } | OpenError::Incomplete { .. }), "{error}");
    }
}

#[tokio::test]
async fn cleanly_truncated_log_is_detected() {
    let (_scratch, moments, ends) = three_store_states().await;
    let (file, _) = last_file(&moments[2]);
    let mut bytes = fs::read(&file).unwrap();
    bytes[ends[1]..].fill(0);
    fs::write(&file, bytes).unwrap();
    let error = open_error(&moments[2]);
    assert!(error.to_string().contains("it ends with frame 3, although frame 4 was written"), "{error}");
    assert!(error.to_string().contains(&*file.to_string_lossy()), "{error}");
}

#[tokio::test]
async fn data_after_end_of_closed_log_is_rejected() {
    let root = create_filled_store().await;
    let (file, used) = last_file(root.path());
    flip(&file, used + 100);
    let error = open_error(root.path());
    assert!(matches!(error, OpenError::Damaged { .. }), "{error}");
    flip(&file, used + 100);
    drop(open(root.path()));
}

#[tokio::test]
async fn missing_log_files_are_detected() {
    let build = async || {
        let root = tempfile::tempdir().unwrap();
        let (mut store, closer, _) = open(root.path());
        store.save_vote(&Vote::new_committed(1, 1)).await.unwrap();
        for index in 0..100 {
            append(&mut store, [entry(1, index, vec![7; 2000])]).await;
        }
        closer.close().await;
        root
    };
    let file = |number: u64| format!("{number:016}.wal");
    for (number, expected) in [
        (1, "the files before it are missing, and with them the log entries from 0 on"),
        (3, "the files before it are missing, and with them the log entries from 0 on"),
        (5, "was written"),
    ] {
        let root = build().await;
        fs::remove_file(root.path().join("gen-1").join(file(number))).unwrap();
        let error = open_error(root.path());
        assert!(error.to_string().contains(expected), "{error}");
    }
    let root = build().await;
    fs::remove_file(root.path().join("gen-1/MARK")).unwrap();
    let error = open_error(root.path());
    assert!(error.to_string().contains("MARK is incomplete: it is missing"), "{error}");
    let root = build().await;
    fs::write(root.path().join("gen-1/db"), b"sled").unwrap();
    assert!(matches!(open_error(root.path()), OpenError::ForeignFiles { .. }));
}

#[tokio::test]
async fn purged_entries_free_disk_space() {
    let root = tempfile::tempdir().unwrap();
    let (mut store, closer, _) = open(root.path());
    let log_stats = store.stats_reader();
    store.save_vote(&Vote::new_committed(1, 1)).await.unwrap();
    let mut largest = 0;
    for round in 0..100_u64 {
        append(&mut store, (round * 10..round * 10 + 10).map(|index| entry(1, index, vec![7; 1000]))).await;
        if round >= 10 {
            store.purge(log_id(1, (round - 10) * 10)).await.unwrap();
        }
        largest = largest.max(log_stats.bytes());
    }
    assert!(largest <= 7 * u64::from(SMALL_FILE_SIZES.max), "a log with 100 KB of entries used {largest} bytes");
    let on_disk: u64 = fs::read_dir(root.path().join("gen-1"))
        .unwrap()
        .map(|item| item.unwrap())
        .filter(|item| item.file_name() != "MARK")
        .map(|item| item.metadata().unwrap().len())
        .sum();
    assert!(on_disk <= log_stats.bytes(), "{on_disk} bytes instead of {}", log_stats.bytes());
    closer.close().await;
    let (mut store, closer, _) = open(root.path());
    assert_eq!(indexes(&read(&mut store).await), (891..1000).collect::<Vec<_>>());
    closer.close().await;
}

#[tokio::test]
async fn files_are_accessible_only_by_owner() {
    let root = tempfile::tempdir().unwrap();
    fs::set_permissions(root.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let (mut store, closer, _) = open(root.path());
    store.save_vote(&Vote::new_committed(1, 1)).await.unwrap();
    append(&mut store, (0..100).map(|index| entry(1, index, vec![7; 1000]))).await;
    closer.close().await;
    let mut observed = 0;
    let mut directories = vec![root.path().to_owned()];
    while let Some(directory) = directories.pop() {
        assert_eq!(fs::metadata(&directory).unwrap().mode() & 0o777, 0o700, "{}", directory.display());
        for item in fs::read_dir(&directory).unwrap() {
            let path = item.unwrap().path();
            if path.is_dir() {
                directories.push(path);
            } else {
                assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600, "{}", path.display());
                observed += 1;
            }
        }
    }
    assert!(observed >= 5, "LOCK, CURRENT, MARK and files of the log");
}

/// A small file system, unmounted on drop.
struct SmallDisk {
    scratch: TempDir,
}

impl SmallDisk {
    fn new(megabytes: u64) -> Self {
        let scratch = tempfile::tempdir().unwrap();
        let image = scratch.path().join("image");
        fs::File::create(&image).unwrap().set_len(megabytes * 1024 * 1024).unwrap();
        run_command("mkfs.ext4", &["-q", "-F", "-m", "0", &image.to_string_lossy()]);
        let disk = Self { scratch };
        fs::create_dir(disk.path()).unwrap();
        run_command("mount", &["-o", "loop", &image.to_string_lossy(), &disk.path().to_string_lossy()]);
        disk
    }

    fn path(&self) -> PathBuf {
        self.scratch.path().join("mounted")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // A failed test may still have open files; a lazy unmount works anyway.
        let _ = Command::new("umount").arg("-l").arg(self.path()).status();
    }
}

fn run_command(program: &str, arguments: &[&str]) {
    let status = Command::new(program).args(arguments).status();
    assert!(status.as_ref().is_ok_and(std::process::ExitStatus::success), "{program} {arguments:?}: {status:?}");
}

#[tokio::test]
async fn full_disk_loses_no_acknowledged_entries() {
    let disk = SmallDisk::new(24);
    let root = disk.path().join("data");
    let ballast = disk.path().join("ballast");
    let open = || super::open_with_sizes(&root, crate::store::wal::LogFileSizes::DEFAULT);
    let (mut store, closer, _) = open();
    let vote = Vote::new_committed(1, 1);
    store.save_vote(&vote).await.unwrap();
    append(&mut store, (0..10).map(|index| entry(1, index, vec![7; 1000]))).await;
    // The remaining space is less than the log files need.
    let filled = fs::write(&ballast, vec![1; 64 * 1024 * 1024]);
    assert_eq!(filled.unwrap_err().kind(), std::io::ErrorKind::StorageFull);

    let mut acknowledged = 10;
    let error = loop {
        let (done, flushed) = Types::oneshot();
        let added = (acknowledged..acknowledged + 10).map(|index| entry(1, index, vec![9; 10_000]));
        if let Err(error) = store.append(added, IOFlushed::signal(done)).await {
            break error;
        }
        match flushed.await.unwrap() {
            Ok(()) => acknowledged += 10,
            Err(error) => break error,
        }
    };
    assert_eq!(error.kind(), std::io::ErrorKind::StorageFull, "{error}");
    assert!(acknowledged > 10, "the first file had free space");
    assert!(store.save_vote(&Vote::new(2, 2)).await.is_err(), "the store accepts no more writes");
    drop(store);
    closer.close().await;

    // The disk is still full: opening needs no free space.
    let (mut store, closer, _) = open();
    assert!(read(&mut store).await.len() >= usize::try_from(acknowledged).unwrap());
    drop(store);
    closer.close().await;
    fs::remove_file(&ballast).unwrap();
    let (mut store, closer, _) = open();
    let entries = read(&mut store).await;
    assert!(entries.len() >= usize::try_from(acknowledged).unwrap(), "{} of {acknowledged}", entries.len());
    let expected =
        |index| entry(1, index, vec![if index < 10 { 7 } else { 9 }; if index < 10 { 1000 } else { 10_000 }]);
    assert!(entries.iter().zip(0..).all(|(found, index)| *found == expected(index)));
    assert_eq!(store.get_log_reader().await.read_vote().await.unwrap(), Some(vote));
    let next = entries.len() as u64;
    append(&mut store, (next..next + 200).map(|index| entry(1, index, vec![9; 10_000]))).await;
    closer.close().await;
}
