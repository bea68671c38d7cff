//! Points in the code at which a test can kill a process, to verify that the interrupted work is found and completed.
//!
//! They have an effect only with the feature `killpoints`, which released programs do not have, and only with one of
//! these variables:
//!
//! - `BERTH_DIE_ONCE` names a file that lists the points that were already used, one per line. Each kills the daemon once.
//! - `BERTH_WAIT_ONCE` names a directory. At a point that has no file there, the thread creates an empty one, and waits
//!   until the test has written to it. Meanwhile the test can kill any process.

/// Does nothing without the feature `killpoints`.
#[cfg(not(feature = "killpoints"))]
pub const fn reached(_: &str) {}

/// Kills this process or waits for the test, unless this point was already used.
///
/// # Panics
/// If the file of `BERTH_DIE_ONCE` cannot be written.
#[cfg(feature = "killpoints")]
pub fn reached(place: &str) {
    use std::io::Write as _;
    use std::sync::{Mutex, PoisonError};

    /// Ensures that only one thread uses a point at a time.
    static KILL_LOCK: Mutex<()> = Mutex::new(());

    if let Some(dir) = std::env::var_os("BERTH_WAIT_ONCE") {
        let file = std::fs::File::create_new(std::path::Path::new(&dir).join(place));
        while file.as_ref().is_ok_and(|file| file.metadata().is_ok_and(|metadata| metadata.len() == 0)) {
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
    }
    let Some(list) = std::env::var_os("BERTH_DIE_ONCE") else { return };
    let _turn = KILL_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let existing = std::fs::read_to_string(&list).unwrap_or_default();
    if existing.lines().any(|line| line == place) {
        return;
    }
    let noted = std::fs::OpenOptions::new().create(true).append(true).open(&list);
    noted.and_then(|mut file| writeln!(file, "{place}")).expect("the file of BERTH_DIE_ONCE must be writable");
    std::process::abort();
}
