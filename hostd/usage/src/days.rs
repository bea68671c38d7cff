//! The directories of the databases: for each day one with all measurements, and one with the summary.
//!
//! They are counted in the order in which they were created, and the oldest are deleted when there are too many. The host's
//! clock does not matter for that: if it is wrong for a while, this costs a day of history, and not all of it.

use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

use berth_model::Timestamp;

const MILLIS_PER_DAY: u64 = 86_400_000;

/// What a database contains.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Detail {
    /// Every measurement, as it was taken.
    Full,
    /// Steps of 5 minutes.
    Summary,
}

/// A day in UTC.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Day(u64);

impl Day {
    pub(crate) const fn of(at: Timestamp) -> Self {
        Self(at.as_millis() / MILLIS_PER_DAY)
    }

    pub(crate) const fn start(self) -> Timestamp {
        Timestamp::from_millis(self.0 * MILLIS_PER_DAY)
    }

    pub(crate) const fn end(self) -> Timestamp {
        Timestamp::from_millis((self.0 + 1) * MILLIS_PER_DAY)
    }
}

/// The directory of one database.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Database {
    /// Position in the order in which the days were created.
    pub(crate) number: u64,
    pub(crate) day: Day,
    pub(crate) detail: Detail,
}

impl fmt::Display for Database {
    /// The name of the directory, such as `000042-2026-12-22-full`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let detail = match self.detail {
            Detail::Full => "full",
            Detail::Summary => "summary",
        };
        let date = self.day.start().to_string();
        write!(f, "{:06}-{}-{detail}", self.number, date.split('T').next().unwrap_or_default())
    }
}

impl Database {
    fn parse(name: &str) -> Option<Self> {
        let (number, rest) = name.split_once('-')?;
        let (date, detail) = rest.rsplit_once('-')?;
        let detail = match detail {
            "full" => Detail::Full,
            "summary" => Detail::Summary,
            _ => return None,
        };
        Some(Self { number: number.parse().ok()?, day: parse_date(date)?, detail })
    }
}

/// The day with this date, as [`Timestamp`] writes it.
fn parse_date(date: &str) -> Option<Day> {
    let mut parts = date.splitn(3, '-').map(|part| part.parse::<u64>().ok());
    let (year, month, day) = (parts.next()??, parts.next()??, parts.next()??);
    // At most a month away from the day, whose own date decides.
    let near = (year.checked_sub(1970)?.checked_mul(1461)? / 4 + month.checked_mul(30)?).saturating_sub(30) + day;
    let found = (near.saturating_sub(8)..near + 12).map(Day);
    found.into_iter().find(|day| day.start().to_string().split('T').next() == Some(date))
}

/// Prefix of databases that could not be read.
const DAMAGED_PREFIX: &str = "damaged-";
/// Suffix of summaries that are being written.
const UNFINISHED_SUFFIX: &str = ".new";

/// The directory of all databases.
#[derive(Clone, Debug)]
pub(crate) struct Directory(PathBuf);

impl Directory {
    /// Opens the directory, creates it if necessary, and removes unfinished summaries.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        fs::create_dir_all(path)?;
        for name in names_in(path)? {
            if name.ends_with(UNFINISHED_SUFFIX) {
                fs::remove_dir_all(path.join(name))?;
            }
        }
        Ok(Self(path.to_owned()))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    pub(crate) fn path_of(&self, database: Database) -> PathBuf {
        self.0.join(database.to_string())
    }

    /// Where the summary is written before it gets its name.
    pub(crate) fn unfinished_path_of(&self, database: Database) -> PathBuf {
        self.0.join(format!("{database}{UNFINISHED_SUFFIX}"))
    }

    /// All databases, in the order of their days' creation.
    pub(crate) fn list(&self) -> io::Result<Vec<Database>> {
        let mut found: Vec<Database> = names_in(&self.0)?.iter().filter_map(|name| Database::parse(name)).collect();
        found.sort_unstable();
        Ok(found)
    }

    /// The database for the measurements of a day, whether it exists or not.
    pub(crate) fn database_for(&self, day: Day) -> io::Result<Database> {
        let all = self.list()?;
        let existing = all.iter().find(|database| database.day == day).map(|database| database.number);
        let next = all.last().map_or(1, |last| last.number + 1);
        Ok(Database { number: existing.unwrap_or(next), day, detail: Detail::Full })
    }

    /// Renames a damaged database, so that it is not opened again. Only the last damaged one is kept.
    pub(crate) fn set_aside(&self, database: Database) -> io::Result<PathBuf> {
        for name in names_in(&self.0)? {
            if name.starts_with(DAMAGED_PREFIX) {
                fs::remove_dir_all(self.0.join(name))?;
            }
        }
        let damaged_path = self.0.join(format!("{DAMAGED_PREFIX}{database}"));
        fs::rename(self.path_of(database), &damaged_path)?;
        Ok(damaged_path)
    }

    /// Deletes the oldest databases if there are more than these numbers of days.
    pub(crate) fn delete_oldest(&self, full_days: usize, summary_days: usize) -> io::Result<()> {
        let all = self.list()?;
        for (detail, max) in [(Detail::Full, full_days), (Detail::Summary, summary_days)] {
            let found: Vec<_> = all.iter().filter(|database| database.detail == detail).collect();
            for database in &found[..found.len().saturating_sub(max)] {
                fs::remove_dir_all(self.path_of(**database))?;
            }
        }
        Ok(())
    }
}

fn names_in(path: &Path) -> io::Result<Vec<String>> {
    let entries: io::Result<Vec<_>> = fs::read_dir(path)?.collect();
    Ok(entries?.into_iter().filter_map(|entry| entry.file_name().into_string().ok()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_can_be_parsed() {
        for days in (0..80_000).step_by(7).chain([59, 60, 20_444]) {
            let database = Database { number: days, day: Day(days), detail: Detail::Summary };
            assert_eq!(Database::parse(&database.to_string()), Some(database), "{database}");
        }
        assert_eq!(
            Database { number: 7, day: Day(20_809), detail: Detail::Full }.to_string(),
            "000007-2026-12-22-full"
        );
        for name in
            ["", "x", "1-2026-12-22", "1-2026-13-01-full", "1-1969-01-01-full", "damaged-000007-2026-12-22-full"]
        {
            assert_eq!(Database::parse(name), None, "{name}");
        }
    }
}
