//! Stores thirty days of a host with 250 busy VMs, and checks what that costs.
//!
//! `./x soak usage` runs it, because it takes minutes.

#![expect(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::path::Path;
use std::sync::mpsc::channel;
use std::time::Duration;
use std::{fs, io};

use berth_model::testing::vm_uid;
use berth_model::{Millis, Timestamp};
use berth_rng::Rng;
use berth_usage::{Figure, Figures, Options, Recorder, Round, Subject};

const VMS: u32 = 250;
const DAYS: u64 = 30;
const DAY_MS: u64 = 24 * 60 * 60 * 1000;
const MINUTE_MS: u64 = 60 * 1000;
/// 2026-12-01 at midnight, in milliseconds since 1970.
const START_MS: u64 = 20_788 * DAY_MS;

/// Simulated load: each figure of each VM changes with every measurement.
struct Load(Rng);

impl Load {
    fn next(&mut self, highest: f64) -> f64 {
        f64::from(u32::try_from(self.0.next_u64() >> 32).unwrap()) / f64::from(u32::MAX) * highest
    }

    /// One VM in five is idle; the others use everything.
    fn figures(&mut self, vm: u32, hour: u64) -> Figures {
        let busy = if vm.is_multiple_of(5) { 0.0 } else { f64::from(u32::try_from(hour % 24).unwrap()) / 24.0 };
        let mut figures = Figures::default();
        for (figure, highest) in [
            (Figure::Cpus, 4.0),
            (Figure::CpuWait, 0.1),
            (Figure::DiskReadBytes, 1e7),
            (Figure::DiskWrittenBytes, 1e7),
            (Figure::DiskReads, 500.0),
            (Figure::DiskWrites, 500.0),
            (Figure::NetworkReceivedBytes, 1e8),
            (Figure::NetworkSentBytes, 1e8),
        ] {
            figures.set(figure, Some(self.next(highest) * busy));
        }
        figures.with(Figure::MemoryUsed, 4e9 + self.next(1e8)).with(Figure::MemoryResident, 4.2e9 + self.next(1e6))
    }
}

fn directory_bytes(path: &Path) -> io::Result<u64> {
    use std::os::unix::fs::MetadataExt as _;
    fs::read_dir(path)?.try_fold(0, |sum, entry| {
        let entry = entry?;
        let metadata = entry.metadata()?;
        Ok(sum + if metadata.is_dir() { directory_bytes(&entry.path())? } else { metadata.blocks() * 512 })
    })
}

/// Resident memory of this process, in bytes.
fn resident_bytes() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.trim().trim_end_matches("kB").trim().parse::<u64>().unwrap() << 10
}

/// CPU time of this process.
fn cpu_time() -> Duration {
    let times = nix::sys::resource::getrusage(nix::sys::resource::UsageWho::RUSAGE_SELF).unwrap();
    let seconds = |time: nix::sys::time::TimeVal| Duration::new(time.tv_sec().unsigned_abs(), 0);
    seconds(times.user_time()) + seconds(times.system_time())
}

#[test]
#[ignore = "takes minutes"]
fn thirty_days_of_250_vms_stay_within_limits() {
    berth_hostsys::memory::configure_allocator();
    let directory = tempfile::tempdir().unwrap();
    let options = Options {
        directory: directory.path().to_owned(),
        full_days: 1,
        summary_days: 30,
        release_memory: berth_hostsys::memory::release_free_memory,
    };
    let mut load = Load(Rng::new(1));
    let mut make_minute = |minute: u64| -> Vec<Round> {
        let round = |number: u64| {
            let start = Timestamp::from_millis(START_MS + minute * MINUTE_MS + number * 10_000);
            let vms = (0..VMS).map(|vm| (vm_uid(vm.into()), load.figures(vm, minute / 60))).collect();
            Round { start, length: Millis::seconds(10), host: load.figures(1, minute / 60), vms }
        };
        (0..6).map(round).collect()
    };
    drop(make_minute(0));
    berth_hostsys::memory::release_free_memory();
    let before = resident_bytes();
    let recorder = Recorder::start(options).unwrap();
    let wait = |recorder: &Recorder, subject, from, until, step| {
        let (sender, answer) = channel();
        let range = (Timestamp::from_millis(from), Timestamp::from_millis(until));
        recorder.read(subject, range, Millis(step), move |read| sender.send(read).unwrap());
        answer.recv().unwrap().unwrap()
    };
    let (mut highest, mut generation_time) = (0, Duration::ZERO);
    for minute in 0..DAYS * 24 * 60 {
        let started = cpu_time();
        let rounds = make_minute(minute);
        generation_time += cpu_time().saturating_sub(started);
        recorder.append(rounds);
        // Also waits until the minute is stored.
        wait(&recorder, Subject::Host, 0, 1, 10_000);
        highest = highest.max(resident_bytes().saturating_sub(before));
    }
    let end = START_MS + DAYS * DAY_MS;
    let busy = Subject::Vm(vm_uid(1));
    let month = wait(&recorder, busy, START_MS, end, 3 * 3_600_000);
    assert_eq!(month.points.len(), 240, "every step of a month has figures");
    assert_eq!(wait(&recorder, busy, end - DAY_MS, end, 2 * MINUTE_MS).points.len(), 720);
    let (disk, cpu) = (directory_bytes(directory.path()).unwrap(), cpu_time().saturating_sub(generation_time));
    recorder.close(Duration::from_secs(60));
    println!("memory {} KiB, disk {} MiB, {} s of CPU time", highest >> 10, disk >> 20, cpu.as_secs());
    assert!(highest < 10 << 20, "{} KiB more memory", highest >> 10);
    assert!(disk < 200 << 20, "{} MiB on disk", disk >> 20);
    assert!(cpu.as_millis() < u128::from(DAYS * DAY_MS / 100), "{cpu:?}");
}
