//! Decides which packages, turns and tests of the web console a run of `./x test` has.

use std::collections::BTreeSet;

use clap::ValueEnum as _;

use super::rotation::Turn;
use crate::build::{self, SIMULATIONS};
use crate::changes::{Changes, START_PROGRAMS};
use crate::workspace::Workspace;

/// Packages with tests that need libvirt, QEMU or root.
const WITH_ROOT_TESTS: [&str; 7] = [
    "berth-hostd",
    "berth-hostnet",
    "berth-import",
    "berth-integration",
    "berth-lab",
    "berth-libvirt",
    "berth-released",
];

/// What the web console is built from, by the start of the paths.
const WEB_SOURCES: [&str; 2] = ["web/", "proto/proto/"];

#[derive(Debug)]
pub(super) struct Plan {
    /// The packages whose tests are built in the dev profile.
    pub(super) packages: BTreeSet<String>,
    pub(super) simulations: Vec<&'static str>,
    pub(super) turns: Vec<Turn>,
    pub(super) has_web_unit_tests: bool,
    pub(super) has_browser_tests: bool,
}

impl Plan {
    pub(super) fn everything(workspace: &Workspace, turns: Vec<Turn>) -> Self {
        Self::new(workspace.members.keys().cloned().collect(), turns, true)
    }

    /// Of all tests, those that the changes can affect. A suite whose subject has changed runs even if it is not its turn.
    pub(super) fn for_changes(changes: &Changes, turns: &[Turn]) -> Self {
        let is_due = |turn: &Turn| turns.contains(turn) || changes.touch(turn.subjects());
        let turns = Turn::value_variants().iter().copied().filter(is_due).collect();
        Self::new(changes.packages.clone(), turns, changes.touch(&WEB_SOURCES))
    }

    fn new(mut packages: BTreeSet<String>, turns: Vec<Turn>, has_web_changed: bool) -> Self {
        let mut simulations: Vec<_> = SIMULATIONS.into_iter().filter(|package| packages.remove(*package)).collect();
        simulations.retain(|package| *package != "berth-raftsim" || turns.contains(&Turn::Consensus));
        packages.remove(build::ALL_FEATURES);
        // The tests in a browser use these programs.
        let have_programs_changed =
            ["berth-cli", "berth-controller", "berth-hostd"].iter().any(|name| packages.contains(*name));
        Self {
            packages,
            simulations,
            turns,
            has_web_unit_tests: has_web_changed,
            has_browser_tests: has_web_changed || have_programs_changed,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.packages.is_empty() && self.simulations.is_empty() && !self.has_browser_tests
    }

    pub(super) fn has(&self, package: &str) -> bool {
        self.packages.contains(package)
    }

    pub(super) fn has_root_tests(&self) -> bool {
        WITH_ROOT_TESTS.iter().any(|package| self.has(package))
    }

    pub(super) fn needs_programs(&self) -> bool {
        self.has_browser_tests || START_PROGRAMS.iter().any(|package| self.has(package))
    }

    pub(super) fn needs_server(&self) -> bool {
        self.turns.contains(&Turn::Install) && self.has("berth-integration")
    }

    pub(super) fn needs_last_release(&self) -> bool {
        self.turns.contains(&Turn::Upgrade) && self.has("berth-integration")
    }

    /// Arguments of cargo that select its packages.
    pub(super) fn selection(&self) -> Vec<String> {
        build::packages(self.packages.iter().map(String::as_str))
    }

    pub(super) fn turn_names(&self) -> String {
        self.turns.iter().map(|turn| turn.name()).collect::<Vec<_>>().join(" and ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan_for(file: &str) -> Plan {
        Plan::for_changes(&Changes::of(vec![file.to_owned()], &Workspace::read().unwrap()), &[Turn::Backend])
    }

    #[test]
    fn changed_subject_gets_its_turn() {
        let plan = plan_for("raft/src/lib.rs");
        assert_eq!(plan.turns, [Turn::Faults, Turn::Backend, Turn::Consensus, Turn::Upgrade, Turn::Recovery]);
        assert_eq!(plan.simulations, ["berth-raftsim"]);
    }

    #[test]
    fn last_release_is_built_only_for_its_turn() {
        assert!(!plan_for("controller/core/src/lib.rs").needs_last_release());
        assert!(plan_for("lib/stored/src/lib.rs").needs_last_release());
    }

    #[test]
    fn changed_console_needs_programs_but_no_tests_in_rust() {
        let plan = plan_for("web/src/main.tsx");
        assert!(plan.has_web_unit_tests && plan.needs_programs() && plan.packages.is_empty(), "{plan:?}");
    }

    #[test]
    fn changed_page_needs_nothing() {
        assert!(plan_for("docs/glossary.md").is_empty());
    }
}
