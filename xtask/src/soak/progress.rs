//! The phases of a part that have passed on the current commit, so that an interrupted run can continue.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::SystemTime;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::part::Part;
use super::record::Pass;
use crate::checkout;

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

impl Progress {
    /// Continues the earlier run if that is wanted and possible, and otherwise begins a new one.
    pub(super) fn open(part: Part, resume: bool, seed: Option<u64>) -> Result<Self> {
        let dir = checkout::root().join("target/soak");
        fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let commit = checkout::output(checkout::command("git").args(["rev-parse", "HEAD"]))?;
        Self::open_file(dir.join(format!("{}.json", part.name())), commit.trim(), resume, seed)
    }

    fn open_file(file: PathBuf, commit: &str, resume: bool, seed: Option<u64>) -> Result<Self> {
        let earlier = read(&file).filter(|stored| resume && stored.commit == commit);
        let stored = match earlier.filter(|stored| seed.is_none_or(|seed| seed == stored.seed)) {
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

    #[test]
    fn run_resumes_with_its_seed_on_the_same_commit() {
        let dir = tempfile::tempdir().unwrap();
        let open =
            |commit, resume, seed| Progress::open_file(dir.path().join("raft.json"), commit, resume, seed).unwrap();
        open("abc", false, Some(5)).add("kills", 7, true).unwrap();
        let mut resumed = open("abc", true, None);
        assert_eq!((resumed.seed(), resumed.seconds_of("kills")), (5, Some(7)));
        assert_eq!(open("def", true, None).seconds_of("kills"), None);
    }

    #[test]
    fn pass_needs_every_phase_untouched() {
        let dir = tempfile::tempdir().unwrap();
        let mut progress = Progress::open_file(dir.path().join("kube.json"), "abc", false, Some(5)).unwrap();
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
