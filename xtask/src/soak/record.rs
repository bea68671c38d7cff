//! The file that names the commit at which each part of `./x soak` last passed, and `./x soak --stale`.

mod scripts;

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context, Result};
use clap::ValueEnum as _;
use serde::{Deserialize, Serialize};

use super::part::Part;
use super::unfinished;
use crate::changes::{self, Changes};
use crate::checkout;
use crate::test::rotation;
use crate::workspace::Workspace;

const FILE: &str = "tests/soaks.toml";
const HEADER: &str = "# The commit at which each part of `./x soak` last passed: all its phases, on unchanged code, without options\n\
                      # that shorten it. The run writes this file, and `./x soak --stale` reads it.\n\n";
/// The code that only keeps the records of runs, by the start of its paths.
const KEEP_RECORDS: [&str; 4] =
    ["xtask/src/soak/part.rs", "xtask/src/soak/progress.rs", "xtask/src/soak/record", "xtask/src/soak/unfinished.rs"];

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Pass {
    pub(super) commit: String,
    /// Duration of its phases, without the build.
    pub(super) minutes: u64,
    pub(super) seed: u64,
    /// Names of the phases that the machine could not run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) skipped: Vec<String>,
}

/// The passes by the name of their part.
fn read() -> Result<BTreeMap<String, Pass>> {
    let text = fs::read_to_string(checkout::root().join(FILE)).with_context(|| format!("cannot read {FILE}"))?;
    toml::from_str(&text).with_context(|| format!("{FILE} is invalid"))
}

pub(super) fn write(part: Part, pass: Pass) -> Result<()> {
    let mut passes = read()?;
    passes.insert(part.name(), pass);
    let text = HEADER.to_owned() + &toml::to_string(&passes)?;
    fs::write(checkout::root().join(FILE), text).with_context(|| format!("cannot write {FILE}"))?;
    unfinished::remove(part)?;
    println!("recorded the pass in {FILE}; commit it");
    Ok(())
}

/// Whether what this part tests is the same in the checkout as in this commit. It is not if the checkout lacks the commit.
pub(super) fn is_unchanged(part: Part, commit: &str, workspace: &Workspace) -> bool {
    effect_since(part, commit, workspace) == Some(Effect::Nothing)
}

/// The commit at which a run that began at this one continues, and the phases that it must repeat. None if that is all of them.
pub(super) fn continuation(
    part: Part,
    commit: &str,
    workspace: &Workspace,
) -> Result<Option<(String, Vec<&'static str>)>> {
    Ok(match effect_since(part, commit, workspace) {
        Some(Effect::Nothing) => Some((commit.to_owned(), Vec::new())),
        // The other phases test the same at both commits, unless the working tree hides a difference.
        Some(Effect::Phases(phases)) if is_unchanged(part, "HEAD", workspace) => Some((head()?, phases)),
        Some(Effect::Phases(phases)) => Some((commit.to_owned(), phases)),
        Some(Effect::Everything) | None => None,
    })
}

pub(super) fn head() -> Result<String> {
    Ok(checkout::output(checkout::command("git").args(["rev-parse", "HEAD"]))?.trim().to_owned())
}

/// What may have another result in a part after some files have changed.
#[derive(Debug, PartialEq, Eq)]
enum Effect {
    Nothing,
    Phases(Vec<&'static str>),
    Everything,
}

/// None if the checkout lacks the commit.
fn effect_since(part: Part, commit: &str, workspace: &Workspace) -> Option<Effect> {
    changes::files_since(commit).ok().map(|files| effect_of(part, files, workspace))
}

fn effect_of(part: Part, mut files: Vec<String>, workspace: &Workspace) -> Effect {
    let phases: Vec<&str> = files.iter().filter_map(|file| scripts::phases_that_run(file)).flatten().copied().collect();
    files.retain(|file| scripts::phases_that_run(file).is_none() && !is_irrelevant(file));
    if part.is_affected_by(&Changes::of(files, workspace)) {
        Effect::Everything
    } else if part == Part::Server && !phases.is_empty() {
        Effect::Phases(phases)
    } else {
        Effect::Nothing
    }
}

/// Soaks have seeds of their own, so those of `./x test` do not matter. Fuzzing itself adds to its inputs.
fn is_irrelevant(file: &str) -> bool {
    file == rotation::FILE
        || file.starts_with("tests/fuzz/corpus/")
        || KEEP_RECORDS.iter().any(|start| file.starts_with(start))
}

/// Lists the parts whose code has changed since they last passed.
pub(super) fn print_stale() -> Result<()> {
    let (workspace, passes) = (Workspace::read()?, read()?);
    let mut total = 0;
    println!("{:<14} {:>7}  WHY", "PART", "MINUTES");
    for part in Part::value_variants() {
        let pass = passes.get(&part.name());
        let effect = pass.and_then(|pass| effect_since(*part, &pass.commit, &workspace));
        if let Some(mut reason) = why_stale(pass, effect.as_ref()) {
            if let Some(run) = unfinished::read_current(*part, &workspace)? {
                reason = format!("unfinished; phases that have passed: {}; continue with --resume", run.phases.len());
            }
            let minutes = pass.map_or_else(|| part.estimated_minutes(), |pass| pass.minutes);
            let mark = if pass.is_some() { "" } else { "~" };
            println!("{:<14} {:>7}  {reason}", part.name(), format!("{mark}{minutes}"));
            total += minutes;
        }
    }
    println!("{:<14} {total:>7}  without builds; ~ marks an estimate for two CPUs", "all");
    Ok(())
}

/// There is no effect if the checkout lacks the commit of the pass.
fn why_stale(pass: Option<&Pass>, effect: Option<&Effect>) -> Option<String> {
    let Some(Pass { commit, skipped, .. }) = pass else { return Some("no pass is recorded".to_owned()) };
    let commit = commit.get(..8).unwrap_or(commit);
    match effect {
        None => Some(format!("this checkout lacks the commit {commit}")),
        Some(Effect::Phases(_) | Effect::Everything) => Some(format!("its code has changed since {commit}")),
        Some(Effect::Nothing) if !skipped.is_empty() => Some(format!("skipped at {commit}: {}", skipped.join(", "))),
        Some(Effect::Nothing) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn part_is_stale_only_after_a_change_of_its_code() {
        let workspace = Workspace::read().unwrap();
        let pass = Pass { commit: "0123456789".to_owned(), minutes: 3, seed: 1, skipped: Vec::new() };
        let after =
            |part, file: &str| why_stale(Some(&pass), Some(&effect_of(part, vec![file.to_owned()], &workspace)));
        assert_eq!(after(Part::Usage, "model/src/lib.rs").unwrap(), "its code has changed since 01234567");
        assert_eq!(after(Part::Usage, "controller/state/src/lib.rs"), None);
        assert!(after(Part::Failover, "controller/state/src/lib.rs").is_some());
        assert!(after(Part::Kube, "tests/kube-clients/run").is_some());
        for part in Part::value_variants() {
            assert_eq!(after(*part, FILE), None);
            assert_eq!(after(*part, "tests/soaks/sim.toml"), None);
            assert_eq!(after(*part, rotation::FILE), None);
            assert_eq!(after(*part, "docs/glossary.md"), None);
            assert_eq!(after(*part, "xtask/src/soak/record.rs"), None);
            assert!(after(*part, "xtask/src/soak/installation.rs").is_some());
        }
        assert!(after(Part::Server, "tests/integration/tests/server/san.sh").is_some());
    }

    #[test]
    fn script_affects_only_the_phases_that_run_it() {
        let workspace = Workspace::read().unwrap();
        let effect = |part, names: &[&str]| {
            let files = names.iter().map(|name| format!("tests/integration/tests/{name}")).collect();
            effect_of(part, files, &workspace)
        };
        assert_eq!(effect(Part::Server, &["server/san.sh"]), Effect::Phases(vec!["shared LVM"]));
        assert_eq!(effect(Part::Site, &["server/san.sh"]), Effect::Nothing);
        for part in [Part::Server, Part::Site] {
            assert_eq!(effect(part, &["server/san.sh", "server/checks.sh"]), Effect::Everything);
            assert_eq!(effect(part, &["install.rs"]), Effect::Everything);
        }
    }

    #[test]
    fn part_that_never_ran_whole_is_stale() {
        assert_eq!(why_stale(None, None).unwrap(), "no pass is recorded");
        let pass = Pass { commit: "01234567".to_owned(), minutes: 3, seed: 1, skipped: vec!["virtctl".to_owned()] };
        assert_eq!(why_stale(Some(&pass), Some(&Effect::Nothing)).unwrap(), "skipped at 01234567: virtctl");
    }

    #[test]
    fn record_names_only_parts() {
        let parts: Vec<String> = Part::value_variants().iter().map(|part| part.name()).collect();
        assert!(read().unwrap().keys().all(|name| parts.contains(name)));
    }
}
