//! Stores the output of serial consoles in rotated files.
//!
//! Each VM has a directory. The name of each file is the position of its first byte in all output of the VM. So a
//! restarted daemon finds the end of the output from the files alone, and lost output shows as a gap.

use std::collections::HashMap;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use berth_model::VmUid;

use super::scrollback::{MAX_SCROLLBACK_BYTES, Scrollback};

/// Number of files per VM. Rotation deletes the oldest, a quarter of the log.
const FILES_PER_VM: usize = 4;

/// The logs of all VMs. Only one thread writes them.
#[derive(Debug)]
pub(super) struct Logs {
    dir: PathBuf,
    /// Size at which a new file begins, in bytes.
    max_file_size: u64,
    /// Start position and length of the current file, for VMs with output since the daemon started.
    current_files: HashMap<VmUid, (u64, u64)>,
}

impl Logs {
    /// Opens the logs below `dir`; each VM may use about `limit` bytes.
    pub(super) fn open(dir: &Path, limit: u64) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        Ok(Self {
            dir: dir.to_owned(),
            max_file_size: (limit / FILES_PER_VM as u64).max(1),
            current_files: HashMap::new(),
        })
    }

    /// Appends output that starts at `position`.
    pub(super) fn append(&mut self, vm: VmUid, position: u64, bytes: &[u8]) -> io::Result<()> {
        let dir = self.dir.join(vm.to_string());
        // Inserted again only after a successful write; after a failure, the next attempt reads the directory.
        let existing = match self.current_files.remove(&vm) {
            Some(existing) => Some(existing),
            None => list_segments(&dir)?.last().map(|file| (file.start, file.length)),
        };
        let continued = existing.filter(|(start, length)| start + length == position && *length < self.max_file_size);
        let (start, length) = if let Some(existing) = continued {
            existing
        } else {
            DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
            let files = list_segments(&dir)?;
            // The new file counts as one of `FILES_PER_VM`.
            for file in &files[..(files.len() + 1).saturating_sub(FILES_PER_VM)] {
                fs::remove_file(&file.path)?;
            }
            (position, 0)
        };
        let mut file = OpenOptions::new().create(true).append(true).mode(0o600).open(segment_path(&dir, start))?;
        file.write_all(bytes)?;
        self.current_files.insert(vm, (start, length + bytes.len() as u64));
        Ok(())
    }

    pub(super) fn remove(&mut self, vm: VmUid) -> io::Result<()> {
        self.current_files.remove(&vm);
        match fs::remove_dir_all(self.dir.join(vm.to_string())) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

/// Restores the scrollback of a VM from the end of its log below `dir`.
pub(super) fn restore_scrollback(dir: &Path, vm: VmUid) -> io::Result<Scrollback> {
    let mut pieces = Vec::new();
    let (mut end, mut desired, mut next) = (0, MAX_SCROLLBACK_BYTES as u64, None);
    for file in list_segments(&dir.join(vm.to_string()))?.iter().rev() {
        let end_position = file.start + file.length;
        if desired == 0 || next.is_some_and(|next| next != end_position) {
            break;
        }
        if next.is_none() {
            end = end_position;
        }
        next = Some(file.start);
        let taken = file.length.min(desired);
        let mut bytes = Vec::new();
        let mut opened = fs::File::open(&file.path)?;
        opened.seek(SeekFrom::Start(file.length - taken))?;
        opened.take(taken).read_to_end(&mut bytes)?;
        desired -= taken;
        pieces.push(bytes);
    }
    pieces.reverse();
    Ok(Scrollback::restored(end, &pieces.concat()))
}

struct Segment {
    start: u64,
    length: u64,
    path: PathBuf,
}

fn segment_path(dir: &Path, start: u64) -> PathBuf {
    dir.join(format!("{start:020}.log"))
}

/// The log files of a VM, oldest first; empty if it has no directory. Ignores files with other names.
fn list_segments(dir: &Path) -> io::Result<Vec<Segment>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut files = Vec::new();
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        let start = name.to_str().and_then(|name| name.strip_suffix(".log")).and_then(|start| start.parse().ok());
        if let Some(start) = start {
            files.push(Segment { start, length: entry.metadata()?.len(), path: entry.path() });
        }
    }
    files.sort_by_key(|file| file.start);
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    fn vm() -> VmUid {
        "vm1".parse().unwrap()
    }

    fn starts_and_lengths(dir: &Path) -> Vec<(u64, u64)> {
        list_segments(&dir.join("vm1")).unwrap().iter().map(|file| (file.start, file.length)).collect()
    }

    #[test]
    fn log_is_rotated_and_restored_after_restart() {
        let dir = tempfile::tempdir().unwrap();
        let text: Vec<u8> = (0..400_000_u32).map(|at| b'a' + u8::try_from(at % 23).unwrap()).collect();
        let mut at = 0;
        for part in text.chunks(100_000) {
            // A new instance for each part, as after a restart of the daemon.
            let mut logs = Logs::open(dir.path(), 200_000).unwrap();
            for piece in part.chunks(9_973) {
                logs.append(vm(), at, piece).unwrap();
                at += piece.len() as u64;
            }
            let restored = restore_scrollback(dir.path(), vm()).unwrap();
            assert_eq!(restored, Scrollback::restored(at, &text[..usize::try_from(at).unwrap()]));
        }
        let kept = starts_and_lengths(dir.path());
        assert_eq!(kept.len(), 4);
        assert!(kept.iter().map(|(_, length)| length).sum::<u64>() < 250_000, "{kept:?}");
        let newest = list_segments(&dir.path().join("vm1")).unwrap().pop().unwrap();
        assert_eq!(fs::metadata(newest.path).unwrap().permissions().mode() & 0o777, 0o600);
        Logs::open(dir.path(), 200_000).unwrap().remove(vm()).unwrap();
        assert_eq!(restore_scrollback(dir.path(), vm()).unwrap(), Scrollback::default());
    }

    #[test]
    fn gap_in_log_starts_new_file() {
        let dir = tempfile::tempdir().unwrap();
        let mut logs = Logs::open(dir.path(), 200_000).unwrap();
        logs.append(vm(), 0, b"before").unwrap();
        logs.append(vm(), 10, b"after").unwrap();
        assert_eq!(starts_and_lengths(dir.path()), [(0, 6), (10, 5)]);
        assert_eq!(restore_scrollback(dir.path(), vm()).unwrap(), Scrollback::restored(15, b"after"));
    }
}
