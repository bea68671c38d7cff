//! The file that names the commit at which each part of `./x soak` last passed, and `./x soak --stale`.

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
    changes_since(commit, workspace).is_some_and(|changes| !part.is_affected_by(&changes))
}

fn changes_since(commit: &str, workspace: &Workspace) -> Option<Changes> {
    changes::files_since(commit).ok().map(|files| changes_for_soaks(files, workspace))
}

/// Lists the parts whose code has changed since they last passed.
pub(super) fn print_stale() -> Result<()> {
    let (workspace, passes) = (Workspace::read()?, read()?);
    let mut total = 0;
    println!("{:<14} {:>7}  WHY", "PART", "MINUTES");
    for part in Part::value_variants() {
        let pass = passes.get(&part.name());
        let changes = pass.and_then(|pass| changes_since(&pass.commit, &workspace));
        if let Some(mut reason) = why_stale(*part, pass, changes.as_ref()) {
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

/// Soaks have seeds of their own, so those of `./x test` do not matter. Fuzzing itself adds to its inputs.
fn changes_for_soaks(mut files: Vec<String>, workspace: &Workspace) -> Changes {
    files.retain(|file| file != rotation::FILE && !file.starts_with("tests/fuzz/corpus/"));
    Changes::of(files, workspace)
}

/// There are no changes if the checkout lacks the commit of the pass.
fn why_stale(part: Part, pass: Option<&Pass>, changes: Option<&Changes>) -> Option<String> {
    let Some(Pass { commit, skipped, .. }) = pass else { return Some("no pass is recorded".to_owned()) };
    let commit = commit.get(..8).unwrap_or(commit);
    match changes {
        None => Some(format!("this checkout lacks the commit {commit}")),
        Some(changes) if part.is_affected_by(changes) => Some(format!("its code has changed since {commit}")),
        Some(_) if !skipped.is_empty() => Some(format!("skipped at {commit}: {}", skipped.join(", "))),
        Some(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn part_is_stale_only_after_a_change_of_its_code() {
        let workspace = Workspace::read().unwrap();
        let pass = Pass { commit: "0123456789".to_owned(), minutes: 3, seed: 1, skipped: Vec::new() };
        let after = |part, file: &str| {
            why_stale(part, Some(&pass), Some(&changes_for_soaks(vec![file.to_owned()], &workspace)))
        };
        assert_eq!(after(Part::Usage, "model/src/lib.rs").unwrap(), "its code has changed since 01234567");
        assert_eq!(after(Part::Usage, "controller/state/src/lib.rs"), None);
        assert!(after(Part::Failover, "controller/state/src/lib.rs").is_some());
        assert!(after(Part::Kube, "tests/kube-clients/run").is_some());
        for part in Part::value_variants() {
            assert_eq!(after(*part, FILE), None);
            assert_eq!(after(*part, "tests/soaks/sim.toml"), None);
            assert_eq!(after(*part, rotation::FILE), None);
            assert_eq!(after(*part, "docs/glossary.md"), None);
        }
    }

    #[test]
    fn part_that_never_ran_whole_is_stale() {
        assert_eq!(why_stale(Part::Kube, None, None).unwrap(), "no pass is recorded");
        let pass = Pass { commit: "01234567".to_owned(), minutes: 3, seed: 1, skipped: vec!["virtctl".to_owned()] };
        assert_eq!(
            why_stale(Part::Kube, Some(&pass), Some(&Changes::default())).unwrap(),
            "skipped at 01234567: virtctl"
        );
    }

    #[test]
    fn record_names_only_parts() {
        let parts: Vec<String> = Part::value_variants().iter().map(|part| part.name()).collect();
        assert!(read().unwrap().keys().all(|name| parts.contains(name)));
    }
}
