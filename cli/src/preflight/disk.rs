//! The disk below the data directory of the daemons.

use std::io::{self, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use berth_model::Bytes;
use nix::sys::statvfs::statvfs;

use super::Finding;
use crate::args::preflight::MachineRole;

/// A controller's store may grow to 8 GiB, and a snapshot needs room beside it.
const CONTROLLER_SPACE: Bytes = Bytes::gib(10);
/// Room for some images and small disks.
const HOST_SPACE: Bytes = Bytes::gib(20);
/// Below this, a daemon may not even start.
const LEAST_SPACE: Bytes = Bytes::gib(1);

/// Synced records of the test, and the time after which it ends early.
const SYNCS: usize = 100;
const SYNC_TEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Controllers warn of slower disks, because every change waits for the disk.
const SLOW_SYNC: Duration = Duration::from_millis(100);
/// A good SSD needs less.
const GOOD_SYNC: Duration = Duration::from_millis(10);

/// The directory itself, or the nearest one above that exists.
fn existing(directory: &Path) -> &Path {
    directory.ancestors().find(|path| path.is_dir()).unwrap_or_else(|| Path::new("/"))
}

pub(super) fn check_space(directory: &Path, roles: &[MachineRole]) -> Finding {
    let directory = existing(directory);
    let free = match statvfs(directory) {
        Ok(found) => Bytes(found.blocks_available().saturating_mul(found.fragment_size())),
        Err(error) => {
            let found = format!("cannot read the free space of {}: {error}", directory.display());
            return Finding::failed("disk-space", found, "check the file system");
        }
    };
    judge_space(directory, free, roles)
}

fn judge_space(directory: &Path, free: Bytes, roles: &[MachineRole]) -> Finding {
    let for_role = |role, space| if roles.contains(&role) { space } else { Bytes(0) };
    let requested = for_role(MachineRole::Controller, CONTROLLER_SPACE).max(for_role(MachineRole::Host, HOST_SPACE));
    let found = format!("{} MiB free in {}", free.0 >> 20, directory.display());
    let advice = format!("make {requested} available, or choose another directory in the configuration");
    match free {
        free if free >= requested => Finding::passed("disk-space", found),
        free if free >= LEAST_SPACE => Finding::warning("disk-space", found, advice),
        _ => Finding::failed("disk-space", found, advice),
    }
}

pub(super) fn check_sync(directory: &Path) -> Finding {
    let directory = existing(directory);
    match measure_syncs(directory) {
        Ok(slowest) => judge_syncs(slowest),
        Err(error) => Finding::warning(
            "disk-sync",
            format!("cannot write a test file in {}: {error}", directory.display()),
            "run this command as root",
        ),
    }
}

/// Appends small records and syncs each, as the daemons do. Returns the time that at most one of a hundred exceeds.
fn measure_syncs(directory: &Path) -> io::Result<Duration> {
    // The file has no name, so nothing is left of it.
    let mut file = tempfile::tempfile_in(directory)?;
    let (started, mut times) = (Instant::now(), Vec::with_capacity(SYNCS));
    while times.len() < SYNCS && started.elapsed() < SYNC_TEST_TIMEOUT {
        let record = Instant::now();
        file.write_all(&[0x5a; 4096])?;
        file.sync_data()?;
        times.push(record.elapsed());
    }
    times.sort_unstable();
    Ok(times[(times.len() - 1) * 99 / 100])
}

fn judge_syncs(slowest: Duration) -> Finding {
    let found = format!("99 of 100 small writes are on disk within {:.1} ms", slowest.as_secs_f64() * 1000.0);
    let advice = "use an SSD with power-loss protection, and do not share the disk with other programs";
    match slowest {
        slow if slow > SLOW_SYNC => Finding::failed("disk-sync", found, advice),
        slow if slow > GOOD_SYNC => Finding::warning("disk-sync", found, advice),
        _ => Finding::passed("disk-sync", found),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Verdict::{Failed, Passed, Warning};
    use super::*;

    #[test]
    fn thresholds_decide_verdicts() {
        let space = |free, roles: &[MachineRole]| judge_space(Path::new("/x"), Bytes::gib(free), roles).verdict;
        assert_eq!([0, 1, 10].map(|free| space(free, &[MachineRole::Controller])), [Failed, Warning, Passed]);
        assert_eq!([10, 20].map(|free| space(free, &[MachineRole::Controller, MachineRole::Host])), [Warning, Passed]);
        let sync = |millis| judge_syncs(Duration::from_millis(millis)).verdict;
        assert_eq!([10, 11, 100, 101].map(sync), [Passed, Warning, Warning, Failed]);
    }

    #[test]
    fn missing_directory_is_measured_where_it_would_be() {
        let dir = tempfile::tempdir().unwrap();
        let missing = dir.path().join("a/b");
        assert_eq!(existing(&missing), dir.path());
        assert!(measure_syncs(existing(&missing)).unwrap() > Duration::ZERO);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
