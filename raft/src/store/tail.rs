//! Keeps the end of the log in memory: the entries that are read most, and those that are not written yet.
//!
//! The tail always extends to the end of the log. Entries are removed at its front when it is large and they are on
//! disk. So every entry is in the tail, on disk, or in both.

use std::collections::VecDeque;

use crate::types::{LogEntry, LogId, LogPayload, Vote};

/// Size of the payloads kept in memory: several thousand ordinary entries, so that the leader does not need to read its
/// disk for members that keep up.
const MAX_TAIL_BYTES: usize = 4 * 1024 * 1024;

/// Approximate memory of an entry without its payload, in bytes.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// The end of the log, and the vote and indexes that belong to it.
#[derive(Debug)]
pub(crate) struct Tail {
    /// Above this size, entries that are on disk are removed from memory.
    max_memory_bytes: usize,
    /// Consecutive entries up to the last one of the log.
    entries: VecDeque<LogEntry>,
    memory_bytes: usize,
    /// Index of the last entry that the engine holds.
    last_written_index: Option<u64>,
    /// The last entry of the log, or the last purged one if none follows.
    pub(crate) last: Option<LogId>,
    /// The last entry that was purged.
    pub(crate) purged: Option<LogId>,
    /// The last entry known to be committed.
    pub(crate) committed: Option<LogId>,
    /// The vote on disk.
    pub(crate) vote: Option<Vote>,
}

/// Where the entries of a range are stored.
#[derive(Debug, Default)]
pub(crate) struct LocatedEntries {
    /// First index that only the engine has, and the one after the last.
    pub(crate) stored_range: Option<(u64, u64)>,
    /// The entries that follow, from memory.
    pub(crate) in_memory: Vec<LogEntry>,
}

impl Tail {
    /// An empty tail of a log that is purged up to `purged`.
    pub(crate) fn new(purged: Option<LogId>, committed: Option<LogId>, vote: Option<Vote>) -> Self {
        Self {
            max_memory_bytes: MAX_TAIL_BYTES,
            entries: VecDeque::new(),
            memory_bytes: 0,
            last_written_index: None,
            last: purged,
            purged,
            committed,
            vote,
        }
    }

    #[cfg(test)]
    pub(crate) fn with_max_memory_bytes(self, limit: usize) -> Self {
        Self { max_memory_bytes: limit, ..self }
    }

    /// Appends entries, which must directly follow the last one.
    pub(crate) fn append(&mut self, entries: &[LogEntry]) {
        for entry in entries {
            debug_assert!(self.entries.back().is_none_or(|last| last.log_id.index + 1 == entry.log_id.index));
            self.memory_bytes += size_of_entry(entry);
            self.last = Some(entry.log_id);
            self.entries.push_back(entry.clone());
        }
    }

    /// Records that the engine has stored everything up to `index`, and removes old entries from memory.
    pub(crate) fn mark_written(&mut self, index: u64) {
        self.last_written_index = self.last_written_index.max(Some(index));
        while self.memory_bytes > self.max_memory_bytes {
            match self.entries.front() {
                Some(front) if Some(front.log_id.index) <= self.last_written_index => self.pop_front(),
                Some(_) | None => break,
            }
        }
    }

    /// Records that the engine has no entries from index `from` on. Batches in flight during the truncation may have
    /// reported otherwise.
    pub(crate) fn mark_truncated(&mut self, from: u64) {
        self.last_written_index = self.last_written_index.min(from.checked_sub(1));
    }

    /// Removes all entries after `last`.
    pub(crate) fn truncate_after(&mut self, last: Option<LogId>) {
        let keep = self.entries.partition_point(|entry| last.is_some_and(|last| entry.log_id.index <= last.index));
        let cut: usize = self.entries.drain(keep..).map(|entry| size_of_entry(&entry)).sum();
        self.memory_bytes -= cut;
        if last.map(|last| last.index) < self.last.map(|last| last.index) {
            self.last = last;
        }
    }

    /// Removes all entries up to and including `upto`.
    pub(crate) fn purge(&mut self, upto: LogId) {
        while self.entries.front().is_some_and(|entry| entry.log_id.index <= upto.index) {
            self.pop_front();
        }
        self.purged = self.purged.max(Some(upto));
        if self.last.is_none_or(|last| last.index < upto.index) {
            self.last = Some(upto);
        }
    }

    /// Finds the entries from `start` up to but not including `end`, as far as they exist. At most about `max_bytes`,
    /// but at least one entry, are returned from memory.
    pub(crate) fn find(&self, start: u64, end: u64, max_bytes: usize) -> LocatedEntries {
        let Some(last) = self.last else { return LocatedEntries::default() };
        let start = self.purged.map_or(start, |purged| start.max(purged.index.saturating_add(1)));
        let end = end.min(last.index.saturating_add(1));
        if start >= end {
            return LocatedEntries::default();
        }
        let recent_from = self.entries.front().map_or(end, |front| front.log_id.index);
        let stored = (start < recent_from).then(|| (start, end.min(recent_from)));
        let mut recent = Vec::new();
        if end > recent_from {
            let skip = usize::try_from(start.saturating_sub(recent_from)).unwrap_or(usize::MAX);
            let mut bytes = 0;
            for entry in self.entries.iter().skip(skip).take_while(|entry| entry.log_id.index < end) {
                bytes += size_of_entry(entry);
                if !recent.is_empty() && bytes > max_bytes {
                    break;
                }
                recent.push(entry.clone());
            }
        }
        LocatedEntries { stored_range: stored, in_memory: recent }
    }

    fn pop_front(&mut self) {
        if let Some(entry) = self.entries.pop_front() {
            self.memory_bytes -= size_of_entry(&entry);
        }
    }
}

/// Approximate size of an entry in memory and on the network, in bytes.
pub(crate) fn size_of_entry(entry: &LogEntry) -> usize {
    ENTRY_OVERHEAD_BYTES
        + match &entry.payload {
            LogPayload::Normal(payload) => payload.0.len(),
            LogPayload::Blank | LogPayload::Membership(_) => 0,
        }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Payload, log_id};
    use bytes::Bytes;

    fn entry(index: u64, bytes: usize) -> LogEntry {
        LogEntry { log_id: log_id(1, index), payload: LogPayload::Normal(Payload(Bytes::from(vec![0; bytes]))) }
    }

    fn empty() -> Tail {
        Tail::new(None, None, None)
    }

    fn indexes(found: &LocatedEntries) -> Vec<u64> {
        found.in_memory.iter().map(|entry| entry.log_id.index).collect()
    }

    #[test]
    fn written_entries_are_evicted_oldest_first() {
        let mut tail = empty().with_max_memory_bytes(4500);
        let entries: Vec<_> = (0..10).map(|index| entry(index, 1000)).collect();
        tail.append(&entries);
        assert_eq!(indexes(&tail.find(0, 10, usize::MAX)).len(), 10);
        tail.mark_written(4);
        let found = tail.find(0, 10, usize::MAX);
        assert_eq!(found.stored_range, Some((0, 5)));
        assert_eq!(indexes(&found), [5, 6, 7, 8, 9]);
        tail.mark_written(9);
        assert_eq!(tail.find(0, 10, usize::MAX).stored_range, Some((0, 7)));
    }

    #[test]
    fn byte_limit_returns_at_least_one_entry() {
        let mut tail = empty();
        tail.append(&[entry(0, 1000), entry(1, 1000), entry(2, 1000)]);
        assert_eq!(indexes(&tail.find(0, 3, 1)), [0]);
        assert_eq!(indexes(&tail.find(0, 3, 2500)), [0, 1]);
    }

    #[test]
    fn log_continues_after_purge_past_its_end() {
        let mut tail = empty();
        tail.append(&[entry(0, 1), entry(1, 1)]);
        tail.purge(log_id(2, 9));
        assert_eq!((tail.last, tail.purged), (Some(log_id(2, 9)), Some(log_id(2, 9))));
        tail.append(&[entry(10, 1)]);
        assert_eq!(indexes(&tail.find(0, 20, usize::MAX)), [10]);
    }

    #[test]
    fn truncation_removes_only_the_end() {
        let mut tail = empty();
        tail.append(&[entry(0, 1), entry(1, 1), entry(2, 1)]);
        tail.mark_written(2);
        tail.truncate_after(Some(log_id(1, 0)));
        assert_eq!(indexes(&tail.find(0, 9, usize::MAX)), [0]);
        tail.truncate_after(None);
        assert_eq!(tail.last, None);
    }
}
