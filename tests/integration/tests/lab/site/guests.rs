//! What a client outside of the cluster hears from a guest, through its load balancer.

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, Read as _};
use std::net::{Ipv4Addr, TcpStream};
use std::ops::Range;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use berth_integration::World;
use jiff::Timestamp;
use nix::sched::{CloneFlags, setns};

const SECTOR_SIZE: usize = 512;
const INTERVAL: Duration = Duration::from_secs(1);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// One that the guest has called synced.
struct Record {
    /// `NUMBER BOOT`, as in the sector with that number.
    text: String,
    heard_at: Timestamp,
}

pub(super) struct Guest {
    pub(super) name: &'static str,
    records: Arc<Mutex<Vec<Record>>>,
    /// Each from the time of a backup until it was restored.
    undone: RefCell<Vec<Range<Timestamp>>>,
}

fn ask(address: Ipv4Addr) -> io::Result<String> {
    let (mut stream, mut answer) = (TcpStream::connect_timeout(&(address, 80).into(), ANSWER_TIMEOUT)?, String::new());
    stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
    stream.read_to_string(&mut answer).map(|_| answer)
}

fn collect(address: Ipv4Addr, records: &Weak<Mutex<Vec<Record>>>) {
    while let Some(records) = records.upgrade() {
        let answer = ask(address).unwrap_or_default();
        if let Some(text) = answer.strip_prefix("synced ").and_then(|rest| rest.strip_suffix(".\n")) {
            let mut records = records.lock().unwrap();
            if records.last().is_none_or(|last| last.text != text) {
                records.push(Record { text: text.into(), heard_at: Timestamp::now() });
            }
        }
        std::thread::sleep(INTERVAL);
    }
}

impl Guest {
    /// The client runs in the network namespace of a controller.
    pub(super) fn watch(world: &World, name: &'static str, address: Ipv4Addr) -> Self {
        let namespace = File::open(format!("/proc/{}/ns/net", world.lab().pid("c1").unwrap().unwrap())).unwrap();
        let records = Arc::default();
        let shared = Arc::downgrade(&records);
        std::thread::spawn(move || {
            setns(namespace, CloneFlags::CLONE_NEWNET).unwrap();
            collect(address, &shared);
        });
        Self { name, records, undone: RefCell::default() }
    }

    pub(super) fn has_written_since(&self, time: Timestamp) -> bool {
        self.records.lock().unwrap().last().is_some_and(|last| last.heard_at > time)
    }

    /// The operator has given up the records of this time.
    pub(super) fn undo(&self, time: Range<Timestamp>) {
        self.undone.borrow_mut().push(time);
    }

    /// Checks that a copy of the volume has all that was acknowledged before it was made.
    pub(super) fn assert_records(&self, copy: &str, volume: &[u8], made_at: Timestamp) {
        let (records, undone) = (self.records.lock().unwrap(), self.undone.borrow());
        let is_undone =
            |record: &Record| undone.iter().any(|time| time.contains(&record.heard_at) && time.start < made_at);
        for record in records.iter().filter(|record| record.heard_at < made_at && !is_undone(record)) {
            let number: usize = record.text.split_once(' ').unwrap().0.parse().unwrap();
            let sector = String::from_utf8_lossy(&volume[number * SECTOR_SIZE..][..SECTOR_SIZE]);
            let stored = sector.trim_end_matches(['\0', '\n']);
            assert_eq!(stored, record.text, "{copy} of {made_at} lacks a record of {}", record.heard_at);
        }
    }

    pub(super) fn record_count(&self) -> usize {
        self.records.lock().unwrap().len()
    }

    /// The times between two new records.
    pub(super) fn gaps(&self) -> Vec<Range<Timestamp>> {
        self.records.lock().unwrap().windows(2).map(|pair| pair[0].heard_at..pair[1].heard_at).collect()
    }
}
