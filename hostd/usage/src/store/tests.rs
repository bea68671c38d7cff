//! Tests with real databases: days, summaries, damage, and clocks that are set.

use std::time::Duration;

use berth_model::testing::vm_uid;

use super::*;
use crate::figures::{Figure, Figures};
use crate::recorder::Recorder;

const SECOND: u64 = 1000;
const HOUR: u64 = 3600 * SECOND;
const DAY: u64 = 24 * HOUR;
/// 2026-12-22 at midnight, in the time of the store.
const MIDNIGHT: u64 = 20_809 * DAY;

struct Fixture {
    directory: tempfile::TempDir,
    store: Store,
}

impl Fixture {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(options(directory.path())).unwrap();
        Self { directory, store }
    }

    fn reopen(&mut self) {
        self.store.close();
        self.store = Store::open(options(self.directory.path())).unwrap();
    }

    /// Stores a minute in which VM 1 uses this many CPUs.
    fn append_minute(&mut self, start: u64, cpus: f64) {
        self.store.append(&minute(start, cpus)).unwrap();
    }

    fn read(&mut self, from: u64, until: u64, step: u64) -> Vec<(u64, f64, f64, u64)> {
        let [from, until] = [from, until].map(Timestamp::from_millis);
        let history = self.store.read(Subject::Vm(vm_uid(1)), from, until, Millis(step));
        let cpus = |figures: &Figures| (figures.get(Figure::Cpus).unwrap() * 100.0).round() / 100.0;
        let points = history.points.iter();
        points
            .map(|point| (point.start.as_millis(), cpus(&point.average), cpus(&point.peak), point.covered.0 / SECOND))
            .collect()
    }

    fn names(&self) -> Vec<String> {
        let mut names: Vec<_> = fs::read_dir(self.directory.path())
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }
}

fn options(directory: &Path) -> Options {
    Options { directory: directory.to_owned(), full_days: 1, summary_days: 3, release_memory: || {} }
}

fn minute(start: u64, cpus: f64) -> Vec<Round> {
    let round = |number: u64| Round {
        start: Timestamp::from_millis(start + number * 10 * SECOND),
        length: Millis::seconds(10),
        host: Figures::default().with(Figure::Cpus, 2.0 * cpus),
        vms: [(vm_uid(1), Figures::default().with(Figure::Cpus, cpus))].into(),
    };
    (0..6).map(round).collect()
}

#[test]
fn steps_have_averages_peaks_and_gaps() {
    let mut fixture = Fixture::new();
    for (number, cpus) in [(0, 1.0), (1, 3.0), (5, 0.5)] {
        fixture.append_minute(MIDNIGHT + number * 60 * SECOND, cpus);
    }
    let minutes = fixture.read(MIDNIGHT, MIDNIGHT + HOUR, 60 * SECOND);
    let at = |minute: u64| MIDNIGHT + minute * 60 * SECOND;
    assert_eq!(minutes, [(at(0), 1.0, 1.0, 60), (at(1), 3.0, 3.0, 60), (at(5), 0.5, 0.5, 60)]);
    let hour = fixture.read(MIDNIGHT, MIDNIGHT + HOUR, HOUR);
    assert_eq!(hour, [(MIDNIGHT, 1.5, 3.0, 180)]);
    let host = fixture.store.read(
        Subject::Host,
        Timestamp::from_millis(MIDNIGHT),
        Timestamp::from_millis(MIDNIGHT + HOUR),
        Millis(HOUR),
    );
    assert_eq!(host.points[0].peak.get(Figure::Cpus), Some(6.0));
    let unknown = fixture.store.read(
        Subject::Vm(vm_uid(2)),
        Timestamp::from_millis(0),
        Timestamp::from_millis(u64::MAX),
        Millis(DAY),
    );
    assert_eq!(unknown.points, []);
}

#[test]
fn days_are_summarised_and_the_oldest_are_deleted() {
    let mut fixture = Fixture::new();
    for day in 0..6 {
        fixture.append_minute(MIDNIGHT + day * DAY + HOUR, 1.0);
        fixture.append_minute(MIDNIGHT + day * DAY + HOUR + 60 * SECOND, 2.0);
    }
    let expected = [
        "000003-2026-12-24-summary",
        "000004-2026-12-25-summary",
        "000005-2026-12-26-full",
        "000005-2026-12-26-summary",
        "000006-2026-12-27-full",
    ];
    assert_eq!(fixture.names(), expected);
    let steps = fixture.read(MIDNIGHT, MIDNIGHT + 7 * DAY, 300 * SECOND);
    let expected: Vec<_> = (2..6).map(|day| (MIDNIGHT + day * DAY + HOUR, 1.5, 2.0, 120)).collect();
    assert_eq!(steps, expected);
    // Summaries cannot answer for shorter steps.
    assert_eq!(fixture.read(MIDNIGHT, MIDNIGHT + 7 * DAY, 60 * SECOND).len(), 4);
}

#[test]
fn clock_that_is_wrong_for_a_while_deletes_no_history() {
    let mut fixture = Fixture::new();
    fixture.append_minute(MIDNIGHT, 1.0);
    fixture.append_minute(100, 7.0);
    fixture.append_minute(MIDNIGHT + 60 * SECOND, 2.0);
    // Set back by half a minute: this time passes twice, and both measurements count.
    fixture.append_minute(MIDNIGHT + 60 * SECOND, 4.0);
    assert_eq!(
        fixture.read(MIDNIGHT, MIDNIGHT + HOUR, 60 * SECOND),
        [(MIDNIGHT, 1.0, 1.0, 60), (MIDNIGHT + 60 * SECOND, 3.0, 4.0, 60)]
    );
}

/// Whatever the damage, and whether sled reports it, panics or does not notice: new figures are stored.
#[test]
fn damaged_database_does_not_prevent_new_figures() {
    let mut fixture = Fixture::new();
    for number in 0..30 {
        fixture.append_minute(MIDNIGHT + number * 60 * SECOND, 1.0);
    }
    fixture.store.close();
    let day = "000001-2026-12-22-full";
    let healthy = fs::read(fixture.directory.path().join(day).join("db")).unwrap();
    let mut rng = berth_rng::Rng::new(1);
    for number in 0..25 {
        let mut bytes = healthy.clone();
        match number {
            0 => bytes.clear(),
            1 => bytes.fill(0),
            2 => bytes.truncate(healthy.len() / 2),
            3 => bytes.fill(0xff),
            _ => {
                let at = rng.index(bytes.len() - 64);
                bytes[at..at + 64].fill_with(|| u8::try_from(rng.index(256)).unwrap());
            }
        }
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join(day)).unwrap();
        for file in fs::read_dir(fixture.directory.path().join(day)).unwrap() {
            let file = file.unwrap();
            if file.file_type().unwrap().is_file() {
                fs::copy(file.path(), directory.path().join(day).join(file.file_name())).unwrap();
            }
        }
        fs::write(directory.path().join(day).join("db"), bytes).unwrap();
        if number == 24 {
            fs::write(directory.path().join(day).join("conf"), [0x55; 200]).unwrap();
        }
        let recorder = Recorder::start(options(directory.path())).unwrap();
        let from = MIDNIGHT + HOUR;
        for minute_number in 0..3 {
            recorder.append(minute(from + minute_number * 60 * SECOND, 3.0));
        }
        let (sender, answer) = std::sync::mpsc::channel();
        let range = (Timestamp::from_millis(from), Timestamp::from_millis(from + HOUR));
        recorder.read(Subject::Vm(vm_uid(1)), range, Millis(60 * SECOND), move |read| sender.send(read).unwrap());
        let read = answer.recv_timeout(Duration::from_secs(20)).expect("the recorder responds").unwrap();
        assert!(!read.points.is_empty(), "damage {number}");
        // Without any readable record, the files are kept for an examination.
        let is_moved_aside = directory.path().join(format!("damaged-{day}")).exists();
        assert!(is_moved_aside || ![0, 1, 3, 24].contains(&number), "damage {number}");
        recorder.close(Duration::from_secs(20));
    }
}

#[test]
fn database_that_ends_the_process_twice_is_not_opened_again() {
    let mut fixture = Fixture::new();
    fixture.append_minute(MIDNIGHT, 1.0);
    let marker = fixture.directory.path().join("opening");
    let name = "000001-2026-12-22-full\n";
    fs::write(&marker, name).unwrap();
    fixture.reopen();
    assert_eq!(fixture.read(MIDNIGHT, MIDNIGHT + HOUR, HOUR).len(), 1);
    fs::write(&marker, name.repeat(2)).unwrap();
    fixture.reopen();
    assert_eq!(fixture.names(), ["damaged-000001-2026-12-22-full"]);
    fixture.append_minute(MIDNIGHT, 1.0);
}
