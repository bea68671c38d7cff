//! Access log: who opened which VM, and whose requests were refused. It is stored in files of this controller, and each entry
//! is linked to all earlier ones by a hash.
//!
//! Changes are in the replicated history. What changes nothing is logged here, so that the leader need not commit every console
//! session. The position of the log is committed once a minute, so that its end cannot be truncated or rewritten unnoticed:
//!
//! ```text
//!   LINK {"number":7,…}      LINK = SHA-256(link of the previous line, text after the space)
//! ```
//!
//! The first line of a file has the link and the number of the last entry before it. There are at most two files; when the
//! newer one is full, it replaces the older one. Refusals beyond a rate limit are counted and not written, so that a noisy
//! client cannot push its earlier entries out of the log. A failed disk loses entries, which are counted too, and has no other
//! effect.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead as _, BufReader, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use berth_control::Control;
use berth_model::credential::{AccessLogHead, Sha256Hash};
use berth_telemetry::tasks::{self, ExitOnPanic};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

const CURRENT_FILE_NAME: &str = "accesses.log";
const PREVIOUS_FILE_NAME: &str = "accesses.old.log";
/// Maximum size of one file: several hundred thousand entries.
const MAX_FILE_BYTES: u64 = 32 << 20;
/// Entries that may wait for the writer thread.
const MAX_QUEUED_ENTRIES: usize = 1024;
/// Refusals, and entries of any kind, that are written per second; the rest is only counted.
const REFUSALS_PER_SECOND: u32 = 10;
const MAX_ENTRIES_PER_SECOND: u32 = 1000;
/// Pause before a failed log is opened again.
const REOPEN_DELAY: Duration = Duration::from_secs(5);
/// How often written entries are synced to disk.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// How often the position of the log is committed.
const HEAD_COMMIT_INTERVAL: Duration = Duration::from_secs(60);

/// An access or a refused request, neither of which changes the cluster's state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct AccessLogEntry {
    /// Position in the log, starting at 1.
    pub(crate) number: u64,
    /// Time, by this controller's clock.
    pub(crate) at_ms: u64,
    /// `role/name` of the caller; empty for an anonymous client.
    pub(crate) actor: String,
    /// Address and port of the client.
    pub(crate) from: String,
    /// Service and method, such as `AccessService/Attach`.
    pub(crate) method: String,
    /// Object and right, such as `default/web by vm.console`.
    pub(crate) about: String,
    /// `ok`, or the error code of the refusal.
    pub(crate) outcome: String,
    /// Entries before this one that were counted and not written.
    pub(crate) suppressed: u64,
}

fn next_link(before: &Sha256Hash, text: &str) -> Sha256Hash {
    Sha256::new().chain_update(before).chain_update(text.as_bytes()).finalize().into()
}

fn hex(link: &Sha256Hash) -> String {
    link.iter().fold(String::with_capacity(2 * link.len()), |mut text, byte| {
        write!(text, "{byte:02x}").expect("writing to a String cannot fail");
        text
    })
}

fn unhex(text: &str) -> Option<Sha256Hash> {
    let (pairs, []) = text.as_bytes().as_chunks::<2>() else { return None };
    let byte = |pair: &[u8; 2]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    pairs.iter().map(byte).collect::<Option<Vec<_>>>()?.try_into().ok()
}

/// Entries that were read, and the result of the integrity check.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct ReadLog {
    /// The newest entries, with the oldest of them first.
    pub(crate) entries: VecDeque<AccessLogEntry>,
    /// Number and link of the last entry.
    pub(crate) head: AccessLogHead,
    /// First error that the integrity check found.
    pub(crate) problem: Option<String>,
}

/// Reads both files and verifies all links. Returns at most the `most` newest entries. `committed` is the position of the log
/// that was committed last.
pub(crate) fn read_and_verify(dir: &Path, max: usize, committed: Option<AccessLogHead>) -> io::Result<ReadLog> {
    let mut found = ReadLog::default();
    let mut has_committed = committed.is_none();
    let mut has_started = false;
    for name in [PREVIOUS_FILE_NAME, CURRENT_FILE_NAME] {
        let file = match File::open(dir.join(name)) {
            Ok(file) => BufReader::new(file),
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        for (at, row) in file.split(b'\n').enumerate() {
            let row = String::from_utf8_lossy(&row?).into_owned();
            let broken = |reason: &str| Some(format!("{name}, line {}: {reason}", at + 1));
            let fields = row.split_once(' ').and_then(|(link, text)| Some((unhex(link)?, text)));
            let Some((link, text)) = fields else {
                found.problem = found.problem.or_else(|| broken("not a valid entry"));
                continue;
            };
            if at == 0 {
                // The first line has the position before the file; entries before the older file are gone.
                let head = AccessLogHead { entries: text.parse().unwrap_or(u64::MAX), link };
                if has_started && head != found.head {
                    found.problem = found.problem.or_else(|| broken("does not continue where the older file ends"));
                }
                (has_started, found.head) = (true, head);
            } else {
                let entry: Option<AccessLogEntry> = serde_json::from_str(text).ok();
                match entry
                    .filter(|entry| entry.number == found.head.entries + 1 && link == next_link(&found.head.link, text))
                {
                    Some(entry) => {
                        found.head = AccessLogHead { entries: entry.number, link };
                        found.entries.push_back(entry);
                        if found.entries.len() > max {
                            found.entries.pop_front();
                        }
                    }
                    None => {
                        found.problem =
                            found.problem.or_else(|| broken("an entry was changed, removed, added or moved"));
                    }
                }
            }
            // The files hold far more entries than are written between two commits, so the committed one must be among them.
            has_committed |= committed == Some(found.head);
        }
    }
    if !has_committed {
        found.problem = found.problem.or_else(|| {
            let entries = committed.map_or(0, |committed_head| committed_head.entries);
            Some(format!(
                "entry {entries} was committed, but is missing or changed: the log was truncated or rewritten"
            ))
        });
    }
    Ok(found)
}

struct Writer {
    dir: PathBuf,
    file: File,
    bytes: u64,
    head: AccessLogHead,
    max_file_bytes: u64,
}

impl Writer {
    fn open(dir: &Path, max: u64) -> io::Result<Self> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let path = dir.join(CURRENT_FILE_NAME);
        let mut file = OpenOptions::new().read(true).append(true).create(true).mode(0o600).open(&path)?;
        // Remove an incomplete last line, which a crash can leave; its position was never committed.
        let complete_len = fs::read(&path)?.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end as u64 + 1);
        file.set_len(complete_len)?;
        file.seek(SeekFrom::End(0))?;
        let head = read_and_verify(dir, 0, None)?.head;
        let mut writer = Self { dir: dir.to_owned(), file, bytes: complete_len, head, max_file_bytes: max };
        if complete_len == 0 {
            writer.begin_file()?;
        }
        Ok(writer)
    }

    /// Writes the first line of a file: the position before it.
    fn begin_file(&mut self) -> io::Result<()> {
        let line = format!("{} {}\n", hex(&self.head.link), self.head.entries);
        self.file.write_all(line.as_bytes())?;
        self.bytes = line.len() as u64;
        Ok(())
    }

    fn write(&mut self, mut entry: AccessLogEntry) -> io::Result<()> {
        if self.bytes >= self.max_file_bytes {
            self.file.sync_all()?;
            fs::rename(self.dir.join(CURRENT_FILE_NAME), self.dir.join(PREVIOUS_FILE_NAME))?;
            self.file =
                OpenOptions::new().append(true).create_new(true).mode(0o600).open(self.dir.join(CURRENT_FILE_NAME))?;
            self.begin_file()?;
        }
        entry.number = self.head.entries + 1;
        let text = serde_json::to_string(&entry).map_err(io::Error::other)?;
        let link = next_link(&self.head.link, &text);
        let row = format!("{} {text}\n", hex(&link));
        self.file.write_all(row.as_bytes())?;
        self.bytes += row.len() as u64;
        self.head = AccessLogHead { entries: entry.number, link };
        Ok(())
    }
}

/// Adds entries to the access log. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct AccessLog {
    pub(crate) dir: PathBuf,
    entry_queue: SyncSender<AccessLogEntry>,
    rate_limit: Arc<Mutex<LogRateLimit>>,
}

/// Entries in the current second.
#[derive(Debug, Default)]
struct LogRateLimit {
    current_second: u64,
    refusal_count: u32,
    entry_count: u32,
    suppressed: u64,
}

impl LogRateLimit {
    /// Returns how many entries before this one were suppressed, or `None` if this one must be suppressed too.
    fn admit(&mut self, at_ms: u64, is_refusal: bool) -> Option<u64> {
        if at_ms / 1000 != self.current_second {
            (self.current_second, self.refusal_count, self.entry_count) = (at_ms / 1000, 0, 0);
        }
        if self.entry_count >= MAX_ENTRIES_PER_SECOND || is_refusal && self.refusal_count >= REFUSALS_PER_SECOND {
            self.suppressed += 1;
            return None;
        }
        self.entry_count += 1;
        self.refusal_count += u32::from(is_refusal);
        Some(std::mem::take(&mut self.suppressed))
    }
}

impl AccessLog {
    /// Writes the log in this directory, on a separate thread, until the last clone is dropped. Must be called within a tokio
    /// runtime.
    pub(crate) fn start(dir: &Path, control: Control, member: String) -> io::Result<Self> {
        let (sender, waiting) = sync_channel(MAX_QUEUED_ENTRIES);
        let (head_sender, head_receiver) = tokio::sync::watch::channel(AccessLogHead::default());
        let (log, rate_limit) = (dir.to_owned(), Arc::<Mutex<LogRateLimit>>::default());
        let lost = Arc::clone(&rate_limit);
        std::thread::Builder::new()
            .name("accesses".into())
            .spawn(move || run_writer(&log, &waiting, &lost, &head_sender))?;
        tasks::spawn("heads of the access log", commit_log_heads(control, member, head_receiver));
        Ok(Self { dir: dir.to_owned(), entry_queue: sender, rate_limit })
    }

    /// Adds an entry. Never waits: an entry that cannot be queued at once is only counted.
    pub(crate) fn record(&self, entry: AccessLogEntry) {
        let mut rate_limit = self.rate_limit.lock().unwrap_or_else(PoisonError::into_inner);
        let at_ms = crate::environment::now().as_millis();
        let Some(suppressed) = rate_limit.admit(at_ms, entry.outcome != "ok") else { return };
        let entry = AccessLogEntry { at_ms, suppressed, ..entry };
        if let Err(TrySendError::Full(lost) | TrySendError::Disconnected(lost)) = self.entry_queue.try_send(entry) {
            rate_limit.suppressed += lost.suppressed + 1;
        }
    }
}

/// Writes entries until all senders are dropped. After a failure it opens the log again, which removes an incomplete line.
fn run_writer(
    dir: &Path,
    entries: &Receiver<AccessLogEntry>,
    lost: &Mutex<LogRateLimit>,
    head: &tokio::sync::watch::Sender<AccessLogHead>,
) {
    let _guard = ExitOnPanic::new("access log");
    let mut writer: Option<Writer> = None;
    let mut tried: Option<Instant> = None;
    let mut synced = Instant::now();
    loop {
        if writer.is_none() && tried.is_none_or(|tried| tried.elapsed() >= REOPEN_DELAY) {
            tried = Some(Instant::now());
            writer = match Writer::open(dir, MAX_FILE_BYTES) {
                Ok(writer) => Some(writer),
                Err(error) => {
                    tracing::error!(
                        %error,
                        "cannot open the access log, retrying; until then, accesses are counted but not logged"
                    );
                    None
                }
            };
        }
        let written = match entries.recv_timeout(SYNC_INTERVAL) {
            Ok(entry) => {
                let suppressed = entry.suppressed;
                let written = writer.as_mut().map(|writer| writer.write(entry));
                if !matches!(written, Some(Ok(()))) {
                    lost.lock().unwrap_or_else(PoisonError::into_inner).suppressed += suppressed + 1;
                }
                written
            }
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => {
                // The program is stopping, so nothing can be done about a failure.
                let _ = writer.map(|writer| writer.file.sync_all());
                return;
            }
        };
        let mut outcome = written.unwrap_or(Ok(()));
        if let Some(writer) = writer.as_ref().filter(|_| outcome.is_ok() && synced.elapsed() >= SYNC_INTERVAL) {
            synced = Instant::now();
            if *head.borrow() != writer.head {
                outcome = writer.file.sync_data();
                if outcome.is_ok() {
                    head.send_replace(writer.head);
                }
            }
        }
        if let Err(error) = outcome {
            tracing::error!(%error, "cannot write to the access log; its newest entries may be missing");
            writer = None;
        }
    }
}

/// Commits the position of the log whenever it has changed.
async fn commit_log_heads(
    control: Control,
    member: String,
    mut head_receiver: tokio::sync::watch::Receiver<AccessLogHead>,
) {
    while head_receiver.changed().await.is_ok() {
        let head = *head_receiver.borrow_and_update();
        if let Err(error) = control.store_access_log_head(&member, head).await {
            tracing::debug!("the position of the access log is not committed yet: {error}");
            head_receiver.mark_changed();
        }
        tokio::time::sleep(HEAD_COMMIT_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(actor: &str) -> AccessLogEntry {
        AccessLogEntry {
            actor: actor.into(),
            method: "AccessService/Attach".into(),
            outcome: "ok".into(),
            ..AccessLogEntry::default()
        }
    }

    fn write_test_entries(dir: &Path, count: u32, max: u64) -> AccessLogHead {
        let mut writer = Writer::open(dir, max).unwrap();
        for number in 0..count {
            writer.write(entry(&format!("operator/{number}"))).unwrap();
        }
        writer.head
    }

    #[test]
    fn log_continues_across_restarts_and_files() {
        let dir = tempfile::tempdir().unwrap();
        let mut head = write_test_entries(dir.path(), 3, 1000);
        for _ in 0..5 {
            head = write_test_entries(dir.path(), 3, 1000);
        }
        assert_eq!(head.entries, 18);
        let found = read_and_verify(dir.path(), 2, Some(head)).unwrap();
        assert_eq!((found.problem, found.head), (None, head));
        assert_eq!(found.entries.iter().map(|entry| entry.number).collect::<Vec<_>>(), [17, 18]);
    }

    #[test]
    fn incomplete_last_line_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let head = write_test_entries(dir.path(), 3, 1 << 20);
        let path = dir.path().join(CURRENT_FILE_NAME);
        let mut bytes = fs::read(&path).unwrap();
        bytes.extend_from_slice(b"0123 {\"numb");
        fs::write(&path, bytes).unwrap();
        assert_eq!(write_test_entries(dir.path(), 0, 1 << 20), head);
        assert_eq!(read_and_verify(dir.path(), 0, Some(head)).unwrap().problem, None);
    }

    #[test]
    fn tampering_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let head = write_test_entries(dir.path(), 9, 1 << 20);
        let path = dir.path().join(CURRENT_FILE_NAME);
        let text = fs::read_to_string(&path).unwrap();
        let lines: Vec<&str> = text.lines().collect();
        let problem = |lines: &[&str]| {
            fs::write(&path, lines.join("\n") + "\n").unwrap();
            read_and_verify(dir.path(), 0, Some(head)).unwrap().problem
        };
        assert_eq!(problem(&lines), None);
        let altered = lines[4].replace("operator/3", "operator/4");
        assert!(problem(&[&lines[..4], &[&*altered], &lines[5..]].concat()).unwrap().contains("line 5"));
        assert!(problem(&[&lines[..4], &lines[5..]].concat()).unwrap().contains("line 5"), "removed");
        assert!(problem(&[&lines[..4], &[lines[3]], &lines[4..]].concat()).unwrap().contains("line 5"), "added");
        assert!(problem(&lines[..8]).unwrap().contains("committed"), "cut off");
        // In a log that was rewritten from the start, every link is valid, but the committed one is missing.
        fs::remove_file(&path).unwrap();
        let mut writer = Writer::open(dir.path(), 1 << 20).unwrap();
        for _ in 0..9 {
            writer.write(entry("operator/eve")).unwrap();
        }
        assert!(read_and_verify(dir.path(), 0, Some(head)).unwrap().problem.unwrap().contains("committed"));
    }

    #[test]
    fn excess_refusals_are_counted_not_written() {
        let mut rate_limit = LogRateLimit::default();
        let written = (0..500).filter(|_| rate_limit.admit(7_000, true).is_some()).count();
        assert_eq!(written, 10);
        assert_eq!(rate_limit.admit(7_999, false), Some(490), "refusals do not suppress successful accesses");
        assert_eq!((rate_limit.admit(8_000, true), rate_limit.admit(8_001, true)), (Some(0), Some(0)));
    }
}
