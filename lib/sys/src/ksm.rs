//! Kernel samepage merging (KSM), which merges equal pages of guests: reads its state and savings, and switches it.

use std::fs;
use std::path::Path;
use std::time::Duration;

use berth_model::Bytes;

use crate::{Error, files};

const KSM_DIR: &str = "sys/kernel/mm/ksm";

/// State and savings of KSM.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KsmStats {
    /// Whether the kernel searches for equal pages.
    pub is_running: bool,
    /// Memory that is saved by merging.
    pub saved_memory: Bytes,
}

/// State and savings of KSM; `None` on a kernel without it.
pub fn read(root: &Path) -> Result<Option<KsmStats>, Error> {
    let dir = root.join(KSM_DIR);
    if !dir.exists() {
        return Ok(None);
    }
    let runs = files::read_number::<u64>(&dir.join("run"))? == 1;
    let pages: u64 = files::read_number(&dir.join("pages_sharing"))?;
    Ok(Some(KsmStats {
        is_running: runs,
        saved_memory: Bytes(pages.saturating_mul(berth_model::PageSize::Small.bytes().0)),
    }))
}

/// CPU time that the kernel thread `ksmd` has used; `None` if the thread is not visible, as in a container.
pub fn ksmd_cpu_time(root: &Path) -> Option<Duration> {
    /// The kernel reports CPU times in units of 1/100 s, independent of its internal tick.
    const TICK: Duration = Duration::from_millis(10);
    /// Number of processes to search: `ksmd` is among the first threads that the kernel starts.
    const MAX_PROCESSES_SEARCHED: usize = 500;
    let processes = fs::read_dir(root.join("proc")).ok()?.filter_map(Result::ok);
    let is_number = |name: &std::ffi::OsStr| name.as_encoded_bytes().iter().all(u8::is_ascii_digit);
    let stats = processes.filter(|entry| is_number(&entry.file_name())).take(MAX_PROCESSES_SEARCHED);
    let stat = stats.filter_map(|entry| fs::read_to_string(entry.path().join("stat")).ok());
    let stat = stat.into_iter().find(|stat| stat.contains("(ksmd)"))?;
    // After the name: the state, and 10 numbers before the times in user and system mode.
    let mut times = stat.rsplit_once(')')?.1.split_whitespace().skip(11).map(str::parse::<u32>);
    let ticks = times.next()?.ok()?.saturating_add(times.next()?.ok()?);
    Some(TICK * ticks)
}

/// Starts merging, or stops it and splits the merged pages. Writes nothing if the setting is right already.
pub fn set_merging(root: &Path, run: bool) -> Result<(), Error> {
    let path = root.join(KSM_DIR).join("run");
    let (current, desired) = (files::read_number::<u64>(&path)?, if run { 1 } else { 2 });
    if current == desired || (!run && current == 0) {
        return Ok(());
    }
    let text = desired.to_string();
    fs::write(&path, &text).map_err(|source| Error::Write { path, text, source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ksm_can_be_read_started_and_stopped() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(read(root.path()).unwrap(), None);
        let dir = root.path().join(KSM_DIR);
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join("run"), "0\n").unwrap();
        fs::write(dir.join("pages_sharing"), "3\n").unwrap();
        set_merging(root.path(), false).unwrap();
        assert_eq!(fs::read_to_string(dir.join("run")).unwrap(), "0\n", "KSM was off already");
        set_merging(root.path(), true).unwrap();
        assert_eq!(read(root.path()).unwrap(), Some(KsmStats { is_running: true, saved_memory: Bytes(3 * 4096) }));
        set_merging(root.path(), false).unwrap();
        assert_eq!(fs::read_to_string(dir.join("run")).unwrap(), "2", "the value 2 also splits merged pages");
    }
    #[test]
    fn cost_is_cpu_time_of_ksmd() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(ksmd_cpu_time(root.path()), None);
        for (process, stat) in [("1", "1 (init) S 0 1 1 0 -1 4194560 1 2 3 4 9 9 0"), ("39", KSMD)] {
            fs::create_dir_all(root.path().join("proc").join(process)).unwrap();
            fs::write(root.path().join("proc").join(process).join("stat"), stat).unwrap();
        }
        assert_eq!(ksmd_cpu_time(root.path()), Some(Duration::from_millis(1230)));
    }

    const KSMD: &str = "39 (ksmd) S 2 0 0 0 -1 2138176 0 0 0 0 3 120 0 0 25 5 1 0 40 0 0\n";
}
