//! Watches whether two hosts ever have a QEMU of one VM at the same time.

use std::fs;
use std::path::PathBuf;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use berth_integration::{World, is_process_running};

/// A QEMU needs much longer to start.
const INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct WriterWatch {
    stop: mpsc::Sender<()>,
    most_at_once: JoinHandle<usize>,
}

impl WriterWatch {
    pub(super) fn start(world: &World, vm: &str) -> Self {
        let pid_file = |host: &String| world.host(host).path(&format!("run/libvirt/qemu/berth-{vm}.pid"));
        let pid_files: Vec<PathBuf> = world.hosts().iter().map(pid_file).collect();
        let (stop, stopped) = mpsc::channel();
        let most_at_once = thread::spawn(move || {
            let (mut pids, mut most) = (Vec::new(), 0);
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                // libvirt may remove the file while the process is still ending.
                pids.extend(
                    pid_files.iter().filter_map(|file| fs::read_to_string(file).ok()?.trim().parse::<i32>().ok()),
                );
                pids.sort_unstable();
                pids.dedup();
                pids.retain(|pid| can_write(*pid));
                most = most.max(pids.len());
            }
            most
        });
        Self { stop, most_at_once }
    }

    pub(super) fn assert_one_at_a_time(self) {
        drop(self.stop);
        assert_eq!(self.most_at_once.join().unwrap(), 1, "QEMUs of the VM at the same time");
    }
}

/// Also true for a killed process with a thread that hangs in a write.
fn can_write(pid: i32) -> bool {
    is_process_running(pid) || fs::read_dir(format!("/proc/{pid}/task")).is_ok_and(|threads| threads.count() > 1)
}
