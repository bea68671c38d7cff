//! A child process stands for QEMU. Only NFS 4 revokes locks, which the reference servers test.

use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::fcntl::{FcntlArg, fcntl};
use tempfile::TempDir;

use super::*;
use crate::locks::request;

const BYTES: [i64; 5] = [100, WRITES, 103, FORBIDS_WRITES, 203];
const NOBODY: u32 = 65534;

struct Guest {
    process: Child,
    locks: GuestLocks,
    disk: PathBuf,
    _dir: TempDir,
}

impl Guest {
    fn start() -> Self {
        Self::start_with(&mut Command::new("cat"))
    }

    fn start_without_root() -> Self {
        let user = rustix::process::geteuid();
        Self::start_with(Command::new("cat").uid(if user.is_root() { NOBODY } else { user.as_raw() }))
    }

    fn start_with(command: &mut Command) -> Self {
        // The directory for temporary files may lack direct I/O.
        let dir = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
        let disk = dir.path().join("disk");
        fs::write(&disk, [1; 4096]).unwrap();
        let file = File::options().read(true).write(true).custom_flags(libc::O_DIRECT).open(&disk).unwrap();
        for byte in BYTES {
            lock_byte(&file, byte).unwrap();
        }
        let process = command.stdin(Stdio::piped()).stdout(file).spawn().unwrap();
        let locks = GuestLocks {
            vm: "vm".parse().unwrap(),
            process_id: process.id().try_into().unwrap(),
            process_identity: "first".into(),
            notes_dir: dir.path().join("notes"),
        };
        Self { process, locks, disk, _dir: dir }
    }

    fn locked_bytes(&self) -> Vec<i64> {
        let file = File::open(&self.disk).unwrap();
        (0..=LAST_BYTE).filter(|byte| is_locked_by_other(&file, *byte).unwrap()).collect()
    }

    /// The error of an attempt while another program has locked this byte.
    fn renew_beside(&self, byte: i64) -> StorageError {
        let other = File::open(&self.disk).unwrap();
        lock_byte(&other, byte).unwrap();
        let error = self.locks.renew_where(in_an_hour(), |_| Ok(true)).unwrap_err();
        unlock_all(&other).unwrap();
        error
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        self.process.wait().unwrap();
    }
}

fn in_an_hour() -> Instant {
    Instant::now() + Duration::from_secs(3600)
}

#[test]
fn locks_that_are_not_lost_are_left_alone() {
    let guest = Guest::start();
    guest.locks.renew(in_an_hour()).unwrap();
    assert!(!guest.locks.notes_dir.exists());
}

#[test]
fn guest_waits_until_a_reader_has_left() {
    let guest = Guest::start();
    assert!(matches!(guest.renew_beside(FORBIDS_WRITES), StorageError::InUse(_)));
    assert!(guest.locks.are_missing());
    guest.locks.renew_where(in_an_hour(), |_| Ok(true)).unwrap();
    assert!(!guest.locks.are_missing());
    assert_eq!(guest.locked_bytes(), BYTES);
}

#[test]
fn only_a_new_process_continues_after_another_writer() {
    let mut guest = Guest::start();
    assert!(matches!(guest.renew_beside(WRITES), StorageError::LocksLost { .. }));
    assert!(matches!(guest.locks.renew(in_an_hour()), Err(StorageError::LocksLost { .. })));
    assert!(guest.locks.are_missing());
    guest.locks.process_identity = "second".into();
    assert!(!guest.locks.are_missing());
    guest.locks.renew(in_an_hour()).unwrap();
}

#[test]
fn disk_that_went_back_to_root_is_not_locked_again() {
    let guest = Guest::start_without_root();
    // Only root could give the disk to root, so this path stands for it.
    let file = LockedFile { descriptor: libc::STDOUT_FILENO, path: "/".into(), bytes: vec![WRITES] };
    let error = guest.locks.renew_files(&[file], Note::default(), in_an_hour()).unwrap_err();
    assert!(error.to_string().contains("belongs to root"), "{error}");
    assert_eq!(guest.locked_bytes(), BYTES);
}

#[test]
fn next_attempt_takes_the_locks_that_one_has_released() {
    let guest = Guest::start();
    // The attempt fails at this byte, after it has released all.
    let mut file = guest.locks.locked_files().next().unwrap();
    file.bytes.insert(0, LAST_BYTE);
    let obstacle = File::options().write(true).open(&guest.disk).unwrap();
    fcntl(&obstacle, FcntlArg::F_OFD_SETLK(&request(libc::F_WRLCK, LAST_BYTE))).unwrap();
    let note = Note { process_identity: "first".into(), ..Note::default() };
    guest.locks.renew_files(&[file], note, in_an_hour()).unwrap_err();
    unlock_all(&obstacle).unwrap();
    assert!(!guest.locked_bytes().contains(&WRITES));
    guest.locks.renew(in_an_hour()).unwrap();
    assert_eq!(guest.locked_bytes(), [&BYTES[..], &[LAST_BYTE]].concat());
}

#[test]
fn late_attempt_releases_no_lock() {
    let guest = Guest::start();
    assert!(matches!(guest.locks.renew_where(Instant::now(), |_| Ok(true)), Err(StorageError::Cancelled)));
    assert!(guest.locks.read_note().unwrap().unwrap().released_file.is_none());
}

#[test]
fn cached_files_and_other_locks_are_not_renewed() {
    let bytes = |flags: &str, lock: &str| renewable_bytes(&format!("pos:\t0\nflags:\t{flags}\nlock:\t1: {lock}\n"));
    assert_eq!(bytes("02140002", "OFDLCK ADVISORY  READ -1 00:2f:12 100 101"), Some(vec![100, 101]));
    assert_eq!(bytes("02140002", "POSIX  ADVISORY  READ 747 00:2f:12 201 201"), Some(vec![201]));
    assert_eq!(bytes("02100002", "OFDLCK ADVISORY  READ -1 00:2f:12 100 101"), None);
    assert_eq!(bytes("02140002", "OFDLCK ADVISORY  READ -1 00:2f:12 0 9000000000"), None);
    assert_eq!(bytes("02140002", "POSIX  ADVISORY  WRITE 7 00:2f:12 0 EOF"), None);
}
