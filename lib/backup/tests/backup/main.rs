//! Backups and restores of real qcow2 disks through `qemu-nbd`.

#![expect(clippy::unwrap_used, reason = "a failed call fails the test")]

mod copies;
mod device;
mod pools;
mod s3;
mod serving;

use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{env, fmt, fs};

use berth_backup::{
    Access, BackupError, BackupId, Changes, Control, Location, NbdServer, Parent, Repository, Summary, TargetContent,
};
use berth_diskformat::testing::{create_qcow2, run_qemu_img};
use berth_model::Bytes;
use nix::sys::signal::{Signal, raise};
use tempfile::TempDir;

static RUNNING: AtomicBool = AtomicBool::new(false);
static CONTROL: Control<'static> = Control { cancel: &RUNNING, progress: &|_, _| () };

struct Disk(TempDir);

impl Disk {
    fn new(size: &str, writes: &[&str]) -> Self {
        let disk = Self(tempfile::tempdir().unwrap());
        create_qcow2(disk.path().as_ref(), size, &[]);
        disk.write(writes);
        disk
    }

    fn path(&self) -> String {
        self.0.path().join("disk").to_str().unwrap().to_owned()
    }

    fn write(&self, writes: &[&str]) {
        let commands = writes.iter().map(|arguments| format!("--cmd=write {arguments}"));
        let output = Command::new("qemu-io").args(["-t", "unsafe"]).args(commands).arg(self.path()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    fn serve(&self, access: Access<'_>) -> Result<NbdServer, BackupError> {
        NbdServer::start(&format!("driver=qcow2,file.filename={}", self.path()), &self.0.path().join("socket"), access)
    }

    /// Makes a backup, and starts a bitmap with its name.
    fn backup(&self, repository: &Repository, name: &str, parent: Option<&str>) -> Summary {
        let server = self.serve(Access::ReadOnly { bitmap: parent }).unwrap();
        let parent = parent.map(|name| Parent { backup: id(name).backup, changes: Changes::Bitmap(name.to_owned()) });
        let summary = repository.backup(id(name), server.export(), parent.as_ref(), Some(name.as_bytes()), CONTROL);
        server.stop().unwrap();
        run_qemu_img(&["bitmap", "--add", &self.path(), name]);
        summary.unwrap()
    }

    fn restore(&self, repository: &Repository, name: &str) -> Result<(), BackupError> {
        let server = self.serve(Access::ReadWrite)?;
        repository.restore(id(name), None, server.export(), TargetContent::Unknown, CONTROL)?;
        server.stop()
    }

    /// Checks that a backup has this disk's content, by a restore over other data.
    fn assert_equals(&self, repository: &Repository, name: &str) {
        let target = Self::new("8G", &["-P 99 0 9M", "-P 99 7G 4k"]);
        target.restore(repository, name).unwrap();
        run_qemu_img(&["compare", &self.path(), &target.path()]);
    }
}

fn id(name: &str) -> BackupId {
    BackupId { series: "volume".parse().unwrap(), backup: name.parse().unwrap() }
}

fn repository_in(dir: &Path, pool: &str) -> Repository {
    Repository::new(Location::Directory(dir.to_owned()), pool.parse().unwrap())
}

fn directory() -> (TempDir, Repository) {
    let dir = tempfile::tempdir().unwrap();
    let repository = repository_in(dir.path(), "pool");
    repository.write_marker().unwrap();
    (dir, repository)
}

fn chunk_files(dir: &TempDir) -> Vec<PathBuf> {
    let entries = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
    entries(dir.path().join("series/volume/chunks")).flat_map(entries).collect()
}

#[track_caller]
fn assert_fails(result: Result<impl fmt::Debug, BackupError>, expected: &str) {
    let message = result.expect_err(expected).to_string();
    assert!(message.contains(expected), "{expected:?} is not in: {message}");
}

/// A full and an incremental backup, their restores and their deletion.
fn check_life_cycle(repository: &Repository, count_chunks: &dyn Fn() -> usize) {
    let writes = ["-P 1 0 2M", "-P 2 3M 4k", "-P 0 4M 1M", "-P 3 5M 1M", "-P 4 5G 512"];
    let disk = Disk::new("6G", &writes);
    let full = disk.backup(repository, "a", None);
    assert_eq!((full.size, full.read, full.incremental, count_chunks()), (Bytes::gib(6), Bytes::mib(6), false, 4));
    assert!((1..10_000).contains(&full.stored.0));
    disk.write(&["-P 5 1M 512", "-z 5M 1M", "-P 6 4G 4k"]);
    let second = disk.backup(repository, "b", Some("a"));
    assert_eq!((second.read, second.incremental, count_chunks()), (Bytes::mib(2), true, 6));
    let description = repository.describe(id("b")).unwrap();
    assert_eq!((description.sha256, description.attachment), (second.sha256, Some(b"b".to_vec())));
    Disk::new("6G", &writes).assert_equals(repository, "a");
    for _ in 0..2 {
        repository.delete(id("a"), &RUNNING).unwrap();
        assert_eq!(count_chunks(), 5);
    }
    assert_fails(repository.describe(id("a")), "has no backup a");
    disk.assert_equals(repository, "b");
    repository.delete(id("b"), &RUNNING).unwrap();
    assert_eq!(count_chunks(), 0);
}

#[test]
fn directory_keeps_incremental_backups() {
    let (dir, repository) = directory();
    check_life_cycle(&repository, &|| chunk_files(&dir).len());
    assert!(!dir.path().join("series/volume").exists());
}

/// `damage_chunks` damages all chunks that exist.
fn check_repair(repository: &Repository, damage_chunks: &dyn Fn()) {
    let disk = Disk::new("4M", &["-P 1 0 1M", "-P 2 1M 1M", "-P 3 2M 1M"]);
    disk.backup(repository, "a", None);
    disk.write(&["-P 4 2M 1M"]);
    disk.backup(repository, "b", Some("a"));
    damage_chunks();
    assert_fails(Disk::new("4M", &[]).restore(repository, "a"), "does not match its checksum");
    assert_eq!(damaged(repository, &["a", "b"]), ["a", "b"]);
    // The markers outlive a deletion in their series.
    repository.delete(id("other"), &RUNNING).unwrap();
    assert!(!disk.backup(repository, "c", Some("b")).incremental);
    assert_eq!(damaged(repository, &["a", "b", "c"]), ["a"], "the disk no longer has the third chunk of a");
    disk.assert_equals(repository, "b");
    assert!(disk.backup(repository, "d", Some("c")).incremental);
    for name in ["a", "b", "c", "d"] {
        repository.delete(id(name), &RUNNING).unwrap();
    }
}

fn damaged(repository: &Repository, names: &[&str]) -> Vec<String> {
    let backups: Vec<_> = names.iter().map(|name| id(name).backup).collect();
    repository.find_damage(id("a").series, &backups).unwrap().keys().map(ToString::to_string).collect()
}

#[test]
fn next_backup_repairs_known_damage() {
    let (dir, repository) = directory();
    check_repair(&repository, &|| chunk_files(&dir).iter().for_each(|file| fs::write(file, "rot").unwrap()));
    assert!(!dir.path().join("series/volume").exists());
}

#[test]
fn damage_ends_when_the_files_are_put_back() {
    let ((dir, repository), disk) = (directory(), Disk::new("4M", &["-P 1 0 1M"]));
    disk.backup(&repository, "a", None);
    for file in [chunk_files(&dir).remove(0), dir.path().join("series/volume/backups/a")] {
        let original = fs::read(&file).unwrap();
        fs::remove_file(&file).unwrap();
        assert_eq!(damaged(&repository, &["a"]), ["a"]);
        fs::write(&file, "rot").unwrap();
        assert_fails(Disk::new("4M", &[]).restore(&repository, "a"), "is damaged");
        assert_eq!(damaged(&repository, &["a"]), ["a"]);
        fs::write(&file, original).unwrap();
        assert_eq!((damaged(&repository, &["a"]).len(), chunk_files(&dir).len()), (0, 1));
    }
}

#[test]
fn grown_disk_stays_incremental() {
    let ((_dir, repository), disk) = (directory(), Disk::new("2560k", &["-P 1 0 2560k"]));
    disk.backup(&repository, "a", None);
    disk.assert_equals(&repository, "a");
    run_qemu_img(&["resize", &disk.path(), "8M"]);
    disk.write(&["-P 2 6M 4k"]);
    assert_eq!(disk.backup(&repository, "b", Some("a")).read, Bytes::mib(2));
    disk.assert_equals(&repository, "b");
    assert_fails(Disk::new("4M", &[]).restore(&repository, "b"), "at least 8Mi");
}

#[test]
fn missing_parent_or_bitmap_gives_a_full_backup() {
    let ((_dir, repository), disk) = (directory(), Disk::new("4M", &["-P 1 0 2M"]));
    disk.backup(&repository, "a", None);
    repository.delete(id("a"), &RUNNING).unwrap();
    assert!(!disk.backup(&repository, "b", Some("a")).incremental);
    disk.write(&["-P 2 0 4k"]);
    run_qemu_img(&["bitmap", "--remove", &disk.path(), "b"]);
    assert!(!disk.backup(&repository, "c", Some("b")).incremental);
    disk.assert_equals(&repository, "c");
}

#[test]
fn overlay_is_backed_up_with_its_backing_file() {
    let ((_dir, repository), base, disk) = (directory(), Disk::new("4M", &["-P 1 0 3M"]), Disk::new("4M", &[]));
    create_qcow2(disk.path().as_ref(), "4M", &["-F", "qcow2", "-b", &base.path()]);
    disk.write(&["-P 2 0 4k", "-z 1M 1M"]);
    assert_eq!(disk.backup(&repository, "a", None).read, Bytes::mib(2));
    disk.assert_equals(&repository, "a");
}

#[test]
fn damaged_chunks_are_detected_and_repaired() {
    let ((dir, repository), disk) = (directory(), Disk::new("4M", &["-P 1 0 1M", "-P 2 1M 1M"]));
    disk.backup(&repository, "a", None);
    let (chunks, target) = (chunk_files(&dir), Disk::new("4M", &[]));
    fs::copy(&chunks[1], &chunks[0]).unwrap();
    assert_fails(target.restore(&repository, "a"), "does not match its checksum");
    disk.backup(&repository, "b", None);
    fs::remove_file(&chunks[1]).unwrap();
    assert_fails(target.restore(&repository, "a"), "is missing");
    assert_eq!(disk.backup(&repository, "c", Some("b")).read, Bytes::mib(1));
    disk.assert_equals(&repository, "a");
}

#[test]
fn damaged_manifest_is_detected_and_keeps_chunks() {
    let ((dir, repository), disk) = (directory(), Disk::new("4M", &["-P 1 0 1M"]));
    disk.backup(&repository, "a", None);
    let other = disk.backup(&repository, "b", None).sha256;
    let server = disk.serve(Access::ReadWrite).unwrap();
    assert_fails(
        repository.restore(id("a"), Some(other), server.export(), TargetContent::Unknown, CONTROL),
        "manifest has the checksum",
    );
    let path = dir.path().join("series/volume/backups/a");
    let mut manifest = fs::read(&path).unwrap();
    manifest[40] ^= 1;
    fs::write(path, manifest).unwrap();
    assert_fails(
        repository.restore(id("a"), None, server.export(), TargetContent::Unknown, CONTROL),
        "manifest is unreadable",
    );
    for (name, remaining) in [("b", 1), ("a", 0)] {
        repository.delete(id(name), &RUNNING).unwrap();
        assert_eq!(chunk_files(&dir).len(), remaining);
    }
}

/// The test runs itself as the daemon, which is killed after its first chunk.
#[test]
fn killed_backup_is_absent_and_can_be_deleted() {
    if let Some(dir) = env::var_os("KILL_DIR") {
        let disk = Disk::new("4M", &["-P 1 0 1M", "-P 2 1M 1M", "-P 3 2M 1M"]);
        let server = disk.serve(Access::ReadOnly { bitmap: None }).unwrap();
        let control = Control { progress: &|_, _| raise(Signal::SIGKILL).unwrap(), ..CONTROL };
        repository_in(dir.as_ref(), "pool").backup(id("a"), server.export(), None, None, control).unwrap();
        return;
    }
    let (dir, repository) = directory();
    let daemon = Command::new(env::current_exe().unwrap())
        .arg("killed_backup_is_absent_and_can_be_deleted")
        .envs([("KILL_DIR", dir.path()), ("TMPDIR", dir.path())])
        .output();
    assert_eq!(daemon.unwrap().status.signal(), Some(9));
    assert_fails(repository.describe(id("a")), "has no backup");
    fs::write(chunk_files(&dir)[0].with_extension("tmp"), "half a chunk").unwrap();
    repository.delete(id("a"), &RUNNING).unwrap();
    assert!(!dir.path().join("series/volume").exists());
}

#[test]
fn interrupted_backup_has_no_manifest() {
    let ((_dir, repository), disk) = (directory(), Disk::new("16M", &["-P 1 0 16M"]));
    let server = disk.serve(Access::ReadOnly { bitmap: None }).unwrap();
    let export = berth_backup::Export { socket: server.export().socket.clone(), name: String::new(), keeper: None };
    let cancel = AtomicBool::new(false);
    let control = Control { cancel: &cancel, progress: &|_, _| cancel.store(true, Ordering::SeqCst) };
    assert_fails(repository.backup(id("a"), &export, None, None, control), "cancelled");
    let server = std::sync::Mutex::new(Some(server));
    let control = Control { progress: &|_, _| drop(server.lock().unwrap().take()), ..CONTROL };
    assert_fails(repository.backup(id("a"), &export, None, None, control), "closed the connection");
    assert_fails(repository.describe(id("a")), "has no backup");
}

#[test]
fn disk_errors_are_reported() {
    let ((dir, repository), disk) = (directory(), Disk::new("4M", &["-P 1 0 1M"]));
    disk.backup(&repository, "a", None);
    let failing = |event: &str, errno: u8| {
        let rule = format!("file.inject-error.0.event={event},file.inject-error.0.errno={errno}");
        let options = format!("driver=qcow2,file.driver=blkdebug,{rule},file.image.filename={}", disk.path());
        NbdServer::start(&options, &dir.path().join("socket"), Access::ReadWrite).unwrap()
    };
    assert_fails(repository.backup(id("b"), failing("read_aio", 5).export(), None, None, CONTROL), "read errors");
    let full = failing("write_aio", 28);
    assert_fails(repository.restore(id("a"), None, full.export(), TargetContent::Unknown, CONTROL), "is full");
    assert_fails(disk.serve(Access::ReadWrite), "lock");
}

#[test]
fn marker_ties_the_location_to_one_pool() {
    let (dir, repository) = directory();
    repository.write_marker().unwrap();
    assert_fails(repository_in(dir.path(), "other").write_marker(), "another pool");
    assert_fails(repository_in(&dir.path().join("missing"), "pool").write_marker(), "is mounted");
    fs::remove_file(dir.path().join("berth-backup-pool")).unwrap();
    assert_fails(repository.delete(id("a"), &RUNNING), "is mounted");
}
