//! The databases: writes measurements, summarises days that are over, and reads both.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use berth_model::{Millis, Timestamp, VmUid};

use crate::database::{Opener, Writer};
use crate::days::{Database, Day, Detail, Directory};
use crate::points::{Point, Steps};
use crate::record::{Block, Round};
use crate::recorder::Options;

/// Length of the steps in summaries.
pub(crate) const SUMMARY_STEP: Millis = Millis::seconds(300);
/// Steps in one record of a summary: an hour.
const SUMMARY_STEPS_PER_RECORD: u64 = 12;
/// Nothing is written if the disk has less free space than this, so that the host's ledger can still be stored.
const MIN_FREE_BYTES: u64 = 128 << 20;
/// Whose usage is asked for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Subject {
    Host,
    Vm(VmUid),
}

impl Subject {
    fn stored_name(self) -> String {
        match self {
            Self::Host => String::new(),
            Self::Vm(vm) => vm.to_string(),
        }
    }
}

/// The answer to a query.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct History {
    /// Steps with figures, in ascending order.
    pub points: Vec<Point>,
    /// End of the latest day for which only a summary is stored; zero if there is none.
    pub detailed_from: Timestamp,
}

/// Why the history could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum UsageError {
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("{}: {source}", path.display())]
    Database { path: PathBuf, source: sled::Error },
    #[error("{}: {reason}", path.display())]
    Damaged { path: PathBuf, reason: String },
    #[error("only {free} MiB are free on the disk of {}", path.display())]
    DiskFull { path: PathBuf, free: u64 },
    #[error("the usage history is being read or written, or is switched off")]
    Busy,
}

impl UsageError {
    pub(crate) fn io(path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_owned();
        |source| Self::Io { path, source }
    }

    pub(crate) fn database(path: &Path) -> impl Fn(sled::Error) -> Self + use<> {
        let path = path.to_owned();
        move |source| Self::Database { path: path.clone(), source }
    }

    /// Whether the database has to be set aside.
    const fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::Damaged { .. }
                | Self::Database {
                    source: sled::Error::Corruption { .. }
                        | sled::Error::ReportableBug(_)
                        | sled::Error::Unsupported(_),
                    ..
                }
        )
    }
}

/// All databases. Only one thread uses them.
pub(crate) struct Store {
    directory: Directory,
    options: Options,
    opener: Opener,
    /// The database of the current day.
    current: Option<(Database, Writer)>,
    /// The database that is in use, to set it aside if sled panics.
    pub(crate) in_use: Option<Database>,
}

impl Store {
    pub(crate) fn open(options: Options) -> Result<Self, UsageError> {
        let directory = Directory::open(&options.directory).map_err(UsageError::io(&options.directory))?;
        let opener = Opener { directory: options.directory.clone(), release_memory: options.release_memory };
        let mut store = Self { directory, options, opener, current: None, in_use: None };
        if let Some(name) = store.opener.take_unopenable()? {
            let all = store.directory.list().map_err(UsageError::io(store.directory.path()))?;
            if let Some(database) = all.into_iter().find(|database| database.to_string() == name) {
                store.set_aside(database, "the daemon ended twice while it opened this database");
            }
        }
        Ok(store)
    }

    /// Moves a damaged database out of the way.
    pub(crate) fn set_aside(&mut self, database: Database, reason: &str) {
        if self.current.as_ref().is_some_and(|(current, _)| *current == database) {
            // After a panic, sled may wait forever for its own threads. They keep only the renamed files open.
            std::mem::forget(self.current.take());
        }
        match self.directory.set_aside(database) {
            Ok(damaged_path) => tracing::warn!(
                database = %damaged_path.display(),
                "the usage history of one day cannot be read and was set aside; new figures are stored in a new database; \
                 the VMs are not affected: {reason}"
            ),
            Err(error) => tracing::warn!(%database, %error, "cannot set a damaged usage history aside: {reason}"),
        }
    }

    /// Stores measurements of the same day as one record.
    pub(crate) fn append(&mut self, rounds: &[Round]) -> Result<(), UsageError> {
        let Some(first) = rounds.first() else { return Ok(()) };
        let path = self.directory.path();
        let space = nix::sys::statvfs::statvfs(path).map_err(|error| UsageError::io(path)(error.into()))?;
        let free = space.blocks_available() * space.fragment_size();
        if free < MIN_FREE_BYTES {
            return Err(UsageError::DiskFull { path: path.to_owned(), free: free >> 20 });
        }
        let day = Day::of(first.start);
        let database = self.directory.database_for(day).map_err(UsageError::io(path))?;
        let block = Block::from_rounds(rounds);
        let mut result = self.append_to(database, first.start, &block);
        if let Err(error) = &result
            && error.is_damage()
        {
            self.set_aside(database, &error.to_string());
            result = self.append_to(database, first.start, &block);
        }
        self.in_use = None;
        if result.is_err() {
            // After an error, sled refuses all writes until it is reopened.
            self.current = None;
        }
        result
    }

    fn append_to(&mut self, database: Database, start: Timestamp, block: &Block) -> Result<(), UsageError> {
        let is_open = |(current, writer): &(Database, Writer)| *current == database && !writer.is_exhausted();
        self.in_use = Some(database);
        if !self.current.as_ref().is_some_and(is_open) {
            // Each open database needs memory, so that of the day comes last.
            self.current = None;
            self.summarise_other_days(database);
            self.in_use = Some(database);
            self.current = Some((database, self.opener.write(&self.directory.path_of(database), database.detail)?));
            self.delete_oldest();
        }
        let Some((_, writer)) = &mut self.current else { return Err(UsageError::Busy) };
        writer.append(start, block)
    }

    /// Closes the database of the current day.
    pub(crate) fn close(&mut self) {
        self.current = None;
    }

    fn delete_oldest(&self) {
        // The day that has just begun replaces one that is complete.
        if let Err(error) = self.directory.delete_oldest(self.options.full_days + 1, self.options.summary_days) {
            tracing::warn!(%error, "cannot delete old usage figures");
        }
    }

    /// Writes the summary of each day that is over and has none yet. If the clock was set back to an earlier day, its summary
    /// is written again later.
    fn summarise_other_days(&mut self, current: Database) {
        let Ok(all) = self.directory.list() else { return };
        let outdated = Database { detail: Detail::Summary, ..current };
        if all.contains(&outdated)
            && let Err(error) = fs::remove_dir_all(self.directory.path_of(outdated))
        {
            tracing::warn!(%error, "cannot delete an outdated summary of usage figures");
        }
        for full in all.iter().filter(|database| database.detail == Detail::Full && **database != current) {
            let summary = Database { detail: Detail::Summary, ..*full };
            if all.contains(&summary) {
                continue;
            }
            self.in_use = Some(*full);
            match self.summarise(*full, summary) {
                Ok(()) => {}
                Err(error) if error.is_damage() => self.set_aside(*full, &error.to_string()),
                Err(error) => {
                    tracing::warn!(%error, "cannot summarise the usage figures of a day; trying again tomorrow");
                }
            }
        }
    }

    /// Writes one record for each hour. Only one database is open at a time, because each needs memory.
    fn summarise(&self, full: Database, summary: Database) -> Result<(), UsageError> {
        let unfinished = self.directory.unfinished_path_of(summary);
        let record_length = SUMMARY_STEP.0 * SUMMARY_STEPS_PER_RECORD;
        let day = full.day.start().as_millis()..full.day.end().as_millis();
        for start in day.step_by(usize::try_from(record_length).unwrap_or(usize::MAX)) {
            let hour = start..start + record_length;
            let mut collected: BTreeMap<String, Steps> = BTreeMap::new();
            let range = (Timestamp::from_millis(hour.start), Timestamp::from_millis(hour.end));
            self.opener.read(&self.directory.path_of(full), full.detail, range, |block| {
                for subject in block.subjects() {
                    let steps = collected.entry(subject.clone()).or_insert_with(|| Steps::new(SUMMARY_STEP));
                    let points = block.points(subject);
                    for (point, length) in points.filter(|(point, length)| hour.contains(&point.middle_ms(*length))) {
                        steps.add(&point, length);
                    }
                }
                Ok(())
            })?;
            let points: BTreeMap<_, _> =
                collected.into_iter().map(|(subject, steps)| (subject, steps.into_points())).collect();
            if points.values().all(Vec::is_empty) {
                continue;
            }
            let slots: Vec<_> = (0..SUMMARY_STEPS_PER_RECORD)
                .map(|step| Timestamp::from_millis(hour.start + step * SUMMARY_STEP.0))
                .collect();
            let block = Block::from_summary(&slots, SUMMARY_STEP, &points);
            self.opener.write(&unfinished, summary.detail)?.append(range.0, &block)?;
        }
        if !unfinished.exists() {
            return Ok(());
        }
        let path = self.directory.path_of(summary);
        fs::rename(&unfinished, &path).map_err(UsageError::io(&path))
    }

    /// The usage of a subject from `from` until `until`, in steps of this length.
    pub(crate) fn read(&mut self, subject: Subject, from: Timestamp, until: Timestamp, step: Millis) -> History {
        let Ok(all) = self.directory.list() else { return History::default() };
        let is_summary_only = |database: &&Database| {
            database.detail == Detail::Summary && !all.contains(&Database { detail: Detail::Full, ..**database })
        };
        let detailed_from = all.iter().filter(is_summary_only).map(|database| database.day.end()).max();
        let mut steps = Steps::new(step);
        for database in &all {
            let is_replaced = database.detail == Detail::Summary && !is_summary_only(&database);
            let is_too_coarse = database.detail == Detail::Summary && step < SUMMARY_STEP;
            let is_outside = database.day.end() <= from || database.day.start() >= until;
            if is_replaced || is_too_coarse || is_outside {
                continue;
            }
            self.in_use = Some(*database);
            match self.read_day(*database, subject, from, until, &mut steps) {
                Ok(()) => {}
                Err(error) if error.is_damage() => self.set_aside(*database, &error.to_string()),
                Err(error) => tracing::warn!(%error, "cannot read the usage figures of a day"),
            }
        }
        self.in_use = None;
        (self.options.release_memory)();
        History { points: steps.into_points(), detailed_from: detailed_from.unwrap_or_default() }
    }

    fn read_day(
        &mut self,
        database: Database,
        subject: Subject,
        from: Timestamp,
        until: Timestamp,
        steps: &mut Steps,
    ) -> Result<(), UsageError> {
        // Reading needs the lock of the database.
        self.current = None;
        let range = from.as_millis()..until.as_millis();
        self.opener.read(&self.directory.path_of(database), database.detail, (from, until), |block| {
            for (point, length) in block.points(&subject.stored_name()) {
                if range.contains(&point.middle_ms(length)) {
                    steps.add(&point, length);
                }
            }
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests;
