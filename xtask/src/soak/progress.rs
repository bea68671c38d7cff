//! The phases of a part that have passed on the current code, so that an interrupted run can continue.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::SystemTime;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::part::Part;
use super::record::{self, Pass};
use super::unfinished::{self, Unfinished};
use crate::checkout;
use crate::workspace::Workspace;

#[derive(Debug)]
pub(super) struct Progress {
    file: PathBuf,
    stored: Stored,
}

#[derive(Debug, Serialize, Deserialize)]
struct Stored {
    commit: String,
    seed: u64,
    phases: BTreeMap<String, PassedPhase>,
}

#[derive(Debug, Serialize, Deserialize)]
struct PassedPhase {
    seconds: u64,
    /// Whether it ran at its full length, on the unchanged code of the commit.
    counts: bool,
}

impl From<Unfinished> for Stored {
    fn from(Unfinished { commit, seed, phases }: Unfinished) -> Self {
        let phases = phases.into_iter().map(|(name, seconds)| (name, PassedPhase { seconds, counts: true }));
        Self { commit, seed, phases: phases.collect() }
    }
}

impl Stored {
    fn continued_at(mut self, commit: String, changed_phases: &[&str]) -> Self {
        self.phases.retain(|name, _| !changed_phases.contains(&name.as_str()));
        Self { commit, ..self }
    }
}

impl Progress {
    /// Continues an earlier run, of this checkout or else of another, if that is wanted and possible. Otherwise it begins a new one.
    pub(super) fn open(part: Part, resume: bool, seed: Option<u64>, workspace: &Workspace) -> Result<Self> {
        let dir = checkout::root().join("target/soak");
        fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let file = dir.join(format!("{}.json", part.name()));
        let head = record::head()?;
        let own = match read(&file) {
            // The uncommitted fix of a failed phase does not end the run.
            Some(stored) if stored.commit == head => Some(stored),
            Some(stored) => record::continuation(part, &stored.commit, workspace)?
                .map(|(commit, changed)| stored.continued_at(commit, &changed)),
            None => None,
        };
        let recorded = unfinished::read_current(part, workspace)?.map(Stored::from);
        let earlier_runs = recorded.into_iter().chain(own).filter(|_| resume).collect();
        Self::continue_or_begin(file, &head, earlier_runs, seed)
    }

    /// Continues the run in which most phases count, and of such runs the last.
    fn continue_or_begin(file: PathBuf, commit: &str, earlier_runs: Vec<Stored>, seed: Option<u64>) -> Result<Self> {
        let with_seed = earlier_runs.into_iter().filter(|stored| seed.is_none_or(|seed| seed == stored.seed));
        let stored = match with_seed.max_by_key(|stored| stored.phases.values().filter(|passed| passed.counts).count())
        {
            Some(stored) => stored,
            None => {
                Stored { commit: commit.to_owned(), seed: seed.map_or_else(new_seed, Ok)?, phases: BTreeMap::new() }
            }
        };
        let progress = Self { file, stored };
        progress.save()?;
        Ok(progress)
    }

    pub(super) fn commit(&self) -> &str {
        &self.stored.commit
    }

    pub(super) fn seed(&self) -> u64 {
        self.stored.seed
    }

    /// How long the phase took, if it has passed.
    pub(super) fn seconds_of(&mut self, phase: &str) -> Option<u64> {
        self.merge();
        self.stored.phases.get(phase).map(|passed| passed.seconds)
    }

    pub(super) fn add(&mut self, phase: &str, seconds: u64, counts: bool) -> Result<()> {
        self.merge();
        self.stored.phases.insert(phase.to_owned(), PassedPhase { seconds, counts });
        self.save()
    }

    pub(super) fn counts(&self, phase: &str) -> bool {
        self.stored.phases.get(phase).is_some_and(|passed| passed.counts)
    }

    /// Those of these phases that count; none if there is no such phase.
    pub(super) fn unfinished(&self, phases: &[String]) -> Option<Unfinished> {
        let counted = self.stored.phases.iter().filter(|(name, passed)| passed.counts && phases.contains(name));
        let phases: BTreeMap<_, _> = counted.map(|(name, passed)| (name.clone(), passed.seconds)).collect();
        (!phases.is_empty()).then(|| Unfinished { commit: self.stored.commit.clone(), seed: self.stored.seed, phases })
    }

    /// The pass of the whole part, if each of its phases counts or could not run, and at least one has run.
    pub(super) fn whole_pass(&self, phases: &[String], skipped: Vec<String>) -> Option<Pass> {
        let mut seconds = None;
        for name in phases.iter().filter(|name| !skipped.contains(name)) {
            let passed = self.stored.phases.get(name).filter(|passed| passed.counts)?;
            *seconds.get_or_insert(0) += passed.seconds;
        }
        Some(Pass {
            commit: self.stored.commit.clone(),
            minutes: seconds?.div_ceil(60),
            seed: self.stored.seed,
            skipped,
        })
    }

    /// Adds the phases that a second run of the same part has passed meanwhile.
    fn merge(&mut self) {
        let is_same_run = |other: &Stored| other.commit == self.stored.commit && other.seed == self.stored.seed;
        if let Some(other) = read(&self.file).filter(is_same_run) {
            self.stored.phases.extend(other.phases);
        }
    }

    fn save(&self) -> Result<()> {
        let text = serde_json::to_string_pretty(&self.stored).context("cannot encode the passed phases")?;
        fs::write(&self.file, text).with_context(|| format!("cannot write {}", self.file.display()))
    }
}

fn read(file: &std::path::Path) -> Option<Stored> {
    serde_json::from_str(&fs::read_to_string(file).ok()?).ok()
}

/// Runs that begin a minute apart get seeds that are far apart. It has 31 bits, because libFuzzer takes no more.
fn new_seed() -> Result<u64> {
    let micros = SystemTime::UNIX_EPOCH.elapsed().context("the clock is before 1970")?.as_micros();
    Ok(u64::try_from(micros % (1 << 31))?.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(dir: &tempfile::TempDir, earlier: Option<Stored>, seed: Option<u64>) -> Progress {
        Progress::continue_or_begin(dir.path().join("part.json"), "abc", Vec::from_iter(earlier), seed).unwrap()
    }

    #[test]
    fn run_resumes_unless_another_seed_is_given() {
        let dir = tempfile::tempdir().unwrap();
        let mut first = open(&dir, None, Some(5));
        first.add("kills", 7, true).unwrap();
        let mut resumed = open(&dir, read(&first.file), None);
        assert_eq!((resumed.seed(), resumed.seconds_of("kills")), (5, Some(7)));
        assert_eq!(open(&dir, read(&first.file), Some(6)).seconds_of("kills"), None);
    }

    #[test]
    fn other_checkout_continues_with_what_counts() {
        let (dir, other_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let tests = ["tutorial".to_owned(), "shortened".to_owned()];
        let mut first = open(&dir, None, Some(5));
        first.add("packages", 1, true).unwrap();
        first.add("shortened", 2, false).unwrap();
        assert_eq!(first.unfinished(&tests), None);
        first.add("tutorial", 3, true).unwrap();
        let mut second = open(&other_dir, first.unfinished(&tests).map(Stored::from), None);
        assert_eq!(["packages", "shortened", "tutorial"].map(|phase| second.seconds_of(phase)), [None, None, Some(3)]);
        second.add("shortened", 60, true).unwrap();
        assert_eq!(second.whole_pass(&tests, Vec::new()).map(|pass| (pass.seed, pass.minutes)), Some((5, 2)));
    }

    #[test]
    fn phase_with_changed_script_runs_again() {
        let dir = tempfile::tempdir().unwrap();
        let mut first = open(&dir, None, Some(5));
        first.add("tutorial", 1, true).unwrap();
        first.add("failover", 2, true).unwrap();
        let continued = first.stored.continued_at("def".to_owned(), &["failover"]);
        let mut second = open(&dir, Some(continued), None);
        assert_eq!(["tutorial", "failover"].map(|phase| second.seconds_of(phase)), [Some(1), None]);
    }

    #[test]
    fn furthest_run_is_continued() {
        let dir = tempfile::tempdir().unwrap();
        let run = |seed, phases: &[&str]| {
            let phases = phases.iter().map(|name| ((*name).to_owned(), 1)).collect();
            Stored::from(Unfinished { commit: "abc".to_owned(), seed, phases })
        };
        let runs = vec![run(5, &["first", "second"]), run(6, &["first"])];
        assert_eq!(Progress::continue_or_begin(dir.path().join("part.json"), "abc", runs, None).unwrap().seed(), 5);
    }

    #[test]
    fn pass_needs_every_phase_untouched() {
        let dir = tempfile::tempdir().unwrap();
        let mut progress = open(&dir, None, Some(5));
        let phases = ["helm".to_owned(), "virtctl".to_owned()];
        assert_eq!(progress.whole_pass(&phases, phases.to_vec()), None);
        progress.add("helm", 61, true).unwrap();
        assert_eq!(progress.whole_pass(&phases, Vec::new()), None);
        let skipped = vec!["virtctl".to_owned()];
        let pass = progress.whole_pass(&phases, skipped.clone());
        assert_eq!(pass, Some(Pass { commit: "abc".to_owned(), minutes: 2, seed: 5, skipped }));
        progress.add("virtctl", 1, false).unwrap();
        assert_eq!(progress.whole_pass(&phases, Vec::new()), None);
    }
}
