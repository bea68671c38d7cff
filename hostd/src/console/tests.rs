use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream as Qemu;

use super::*;

fn vm() -> VmUid {
    "vm1".parse().unwrap()
}

fn open(dir: &Path) -> Consoles {
    let options = Options { sockets_dir: dir.join("sockets"), logs_dir: dir.join("logs"), log_size: 1 << 20 };
    Consoles::open(options).unwrap()
}

async fn wait_for_state(console: &Console, desired: impl FnMut(&ConsoleState) -> bool) {
    console.watch().wait_for(desired).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn output_is_recorded_and_runs_are_distinguished() {
    let dir = tempfile::tempdir().unwrap();
    let consoles = open(dir.path());
    let path = consoles.prepare(vm()).unwrap();
    let console = consoles.of(vm()).unwrap();
    let mut qemu = Qemu::connect(&path).unwrap();
    qemu.write_all(b"first run").unwrap();
    wait_for_state(&console, |state| state.is_running && state.end == 9).await;
    assert_eq!(console.read(console.run_start(), 100), (0, b"first run".to_vec()));
    drop(qemu);
    wait_for_state(&console, |state| !state.is_running).await;
    consoles.prepare(vm()).unwrap();
    let mut qemu = Qemu::connect(&path).unwrap();
    qemu.write_all(b"second").unwrap();
    wait_for_state(&console, |state| state.is_running && state.end == 15).await;
    assert_eq!(console.read(console.run_start(), 100), (9, b"second".to_vec()));
    assert_eq!(console.read(console.oldest_position(), 100), (0, b"first runsecond".to_vec()));
}

#[tokio::test(flavor = "multi_thread")]
async fn console_survives_daemon_restart() {
    let dir = tempfile::tempdir().unwrap();
    let consoles = open(dir.path());
    let path = consoles.prepare(vm()).unwrap();
    let mut qemu = Qemu::connect(&path).unwrap();
    qemu.write_all(b"before").unwrap();
    let console = consoles.of(vm()).unwrap();
    wait_for_state(&console, |state| state.end == 6).await;
    // The log is written asynchronously, and nothing signals when.
    while log::restore_scrollback(&dir.path().join("logs"), vm()).unwrap().end() < 6 {
        tokio::task::yield_now().await;
    }
    drop(consoles);
    assert_eq!(qemu.read(&mut [0; 8]).unwrap(), 0, "the connection ended with the daemon");

    let consoles = open(dir.path());
    let mut qemu = Qemu::connect(&path).unwrap();
    qemu.write_all(b", after").unwrap();
    let console = consoles.of(vm()).unwrap();
    wait_for_state(&console, |state| state.end == 13).await;
    assert_eq!(console.read(console.run_start(), 100), (0, b"before, after".to_vec()), "it is still the same run");

    consoles.remove(vm()).unwrap();
    assert!(consoles.of(vm()).is_none() && !path.exists());
    assert_eq!(fs::read_dir(dir.path().join("logs")).unwrap().count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn write_lock_is_exclusive_until_taken_over() {
    let dir = tempfile::tempdir().unwrap();
    let consoles = open(dir.path());
    let path = consoles.prepare(vm()).unwrap();
    let mut qemu = Qemu::connect(&path).unwrap();
    let console = consoles.of(vm()).unwrap();
    wait_for_state(&console, |state| state.is_running).await;

    let first = console.lock_for_writing(b"1", "operator/ann", false).unwrap();
    assert_eq!(console.lock_for_writing(b"2", "operator/bob", false).unwrap_err().actor, "operator/ann");
    assert_eq!(console.lock_for_writing(b"", "operator/bob", false).unwrap_err().actor, "operator/ann");
    // The client reconnects, but the host may not have noticed that the first connection broke.
    let again = console.lock_for_writing(b"1", "operator/ann", false).unwrap();
    assert!(!first.write(b"lost".to_vec()).await);
    drop(first);
    let second = console.lock_for_writing(b"2", "operator/bob", true).unwrap();
    assert_eq!(again.wait_for_takeover().await, "operator/bob");
    assert!(!again.write(b"lost".to_vec()).await && second.write(b"heard".to_vec()).await);
    let mut received = [0; 5];
    qemu.read_exact(&mut received).unwrap();
    assert_eq!(&received, b"heard");
    drop(second);
    console.lock_for_writing(b"3", "operator/eve", false).expect("no session has the lock");
}
