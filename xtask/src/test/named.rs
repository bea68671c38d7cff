//! Finds the test programs that can contain a named test, from the sources, so that no others have to be built.
//!
//! It may find too many, such as one with a helper of that name, but never too few.

use std::collections::BTreeSet;
use std::fs;

use anyhow::Result;

use crate::checkout;
use crate::workspace::{TargetKind, Workspace};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TestProgram {
    pub(super) package: String,
    pub(super) kind: TargetKind,
    pub(super) name: String,
}

impl TestProgram {
    /// Arguments of cargo that select it among the targets of the selected packages.
    pub(super) fn arguments(&self) -> Vec<&str> {
        match self.kind {
            TargetKind::Library => vec!["--lib"],
            TargetKind::Program => vec!["--bin", &self.name],
            TargetKind::Test => vec!["--test", &self.name],
        }
    }
}

/// The test programs with a test whose name contains one of these texts.
pub(super) fn find(workspace: &Workspace, names: &[&str]) -> Result<BTreeSet<TestProgram>> {
    let mut programs = BTreeSet::new();
    for file in checkout::rust_files()? {
        let Some((package, path)) = workspace.owner_of(&file) else { continue };
        // git also lists a file whose deletion is not committed yet.
        let text = fs::read_to_string(checkout::root().join(&file)).unwrap_or_default();
        if names.iter().any(|name| may_have_test(path, &text, name)) {
            for target in workspace.members[package].tested_targets_with(path) {
                programs.insert(TestProgram {
                    package: package.to_owned(),
                    kind: target.kind,
                    name: target.name.clone(),
                });
            }
        }
    }
    Ok(programs)
}

/// The name of a test consists of the path of its file, the modules in that file, and its function.
fn may_have_test(path: &str, text: &str, name: &str) -> bool {
    if !text.contains("#[test]") && !text.contains("::test") {
        return false;
    }
    let is_in_macro = |line: &str| ["$(", "fn $", "async fn $"].iter().any(|start| line.starts_with(start));
    let has_names_from_macro = text.lines().map(str::trim_start).any(is_in_macro);
    let is_definition = |line: &&str| has_names_from_macro || line.contains("fn ") || line.contains("mod ");
    let definitions: Vec<&str> = text.lines().filter(is_definition).collect();
    name.split(':').all(|part| path.contains(part) || definitions.iter().any(|line| line.contains(part)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_matches_path_modules_and_function() {
        let (path, text) = ("src/apply/drain.rs", "// about hosts\nmod tests {\n    #[test]\n    fn vm_leaves() {}\n}");
        for name in ["vm_lea", "drain::", "apply::drain::tests::vm_leaves", "ply::dr"] {
            assert!(may_have_test(path, text, name), "{name}");
        }
        for name in ["hosts", "migration::vm_leaves"] {
            assert!(!may_have_test(path, text, name), "{name}");
        }
        assert!(!may_have_test(path, "fn vm_leaves() {}", "vm_leaves"));
    }

    #[test]
    fn only_the_program_with_the_test_is_found() {
        let workspace = Workspace::read().unwrap();
        let found = |name| {
            let programs = find(&workspace, &[name]).unwrap().into_iter();
            programs.map(|program| format!("{} {}", program.package, program.arguments().join(" "))).collect::<Vec<_>>()
        };
        assert_eq!(found("readme::first_session_works"), ["berth-integration --test lab"]);
        assert_eq!(found("five_commands_start_a_vm"), ["berth-integration --test install"]);
        assert_eq!(found("kvm_is_reported_only_if"), ["berth-hostsys --lib"]);
        assert_eq!(found("only_other_turns_are_left_out"), ["xtask --bin xtask"]);
    }
}
