//! Finds the files that have changed since a commit, and the packages whose tests these can affect.
//!
//! In doubt, a file affects every package: a test that runs in vain only costs time.

use std::collections::BTreeSet;

use anyhow::Result;

use crate::workspace::Workspace;
use crate::{build, checkout};

/// The packages of the programs. No manifest says that tests depend on them, because tests start them as processes.
const PROGRAMS: [&str; 4] = ["berth-cli", "berth-controller", "berth-hostd", "berth-lab"];

/// Packages whose tests start the programs.
pub(crate) const START_PROGRAMS: [&str; 2] = ["berth-integration", "berth-released"];

/// Paths outside the packages, by their start, each with the packages whose tests read it. The first match counts.
const READERS: [(&str, &[&str]); 17] = [
    ("README.md", &["berth-integration"]),
    ("docs/commands.md", &["berth-cli"]),
    ("docs/errors/", &["berth-cli", "berth-integration", "berth-released"]),
    ("docs/operations/ceph.md", &["berth-integration"]),
    ("docs/operations/install.md", &["berth-integration"]),
    ("docs/operations/metrics.md", &["berth-integration"]),
    ("docs/operations/pools.md", &["berth-integration"]),
    ("docs/operations/tutorial.md", &["berth-integration"]),
    ("docs/", &[]),
    ("ARCHITECTURE.md", &[]),
    ("CHANGELOG.md", &[]),
    ("CONTRIBUTING.md", &[]),
    ("web/", &[]),
    ("tests/guest-cluster/", &[]),
    ("tests/kube-clients/", &[]),
    ("tests/soaks", &[]),
    (".ci/", &[]),
];

/// Files of one package that the tests of another one include, by the start of their path.
const SHARED_FILES: [(&str, &str); 1] = [("hostd/libvirt/tests/host/", "berth-hostd")];

#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// Paths relative to the checkout.
    files: Vec<String>,
    /// The packages whose tests may have another result.
    pub(crate) packages: BTreeSet<String>,
}

impl Changes {
    /// What differs between this commit and the working tree, including files that git does not track yet.
    pub(crate) fn since(commit: &str, workspace: &Workspace) -> Result<Self> {
        Ok(Self::of(files_since(commit)?, workspace))
    }

    pub(crate) fn of(files: Vec<String>, workspace: &Workspace) -> Self {
        let packages = files.iter().flat_map(|file| affected_by(file, workspace)).map(str::to_owned).collect();
        Self { files, packages }
    }

    /// Whether the path of a changed file begins with one of these.
    pub(crate) fn touch(&self, starts: &[&str]) -> bool {
        self.files.iter().any(|file| starts.iter().any(|start| file.starts_with(start)))
    }
}

pub(crate) fn files_since(commit: &str) -> Result<Vec<String>> {
    let git = |arguments: &[&str]| checkout::output(checkout::command("git").args(arguments));
    let tracked = git(&["diff", "--name-only", "--no-renames", "-z", commit, "--"])?;
    let untracked = git(&["ls-files", "--others", "--exclude-standard", "-z"])?;
    Ok(tracked.split_terminator('\0').chain(untracked.split_terminator('\0')).map(str::to_owned).collect())
}

fn affected_by<'a>(file: &str, workspace: &'a Workspace) -> BTreeSet<&'a str> {
    let Some((owner, path)) = workspace.owner_of(file) else {
        return match READERS.iter().find(|(start, _)| file.starts_with(start)) {
            Some((_, readers)) => readers.iter().copied().collect(),
            None => workspace.members.keys().map(String::as_str).collect(),
        };
    };
    let builds_files_of_tests =
        owner == "xtask" && ["src/image", "src/package", "src/released"].iter().any(|start| path.starts_with(start));
    if builds_files_of_tests || owner == build::ALL_FEATURES {
        return workspace.members.keys().map(String::as_str).collect();
    }
    let mut affected = BTreeSet::from([owner]);
    affected.extend(SHARED_FILES.iter().filter(|(start, _)| file.starts_with(start)).map(|(_, user)| *user));
    if !is_only_for_tests(path) {
        affected.extend(users_of(owner, workspace));
    }
    affected
}

/// Whether a file, by its path in its package, is no part of the library or program.
fn is_only_for_tests(path: &str) -> bool {
    path.starts_with("tests/") || path.contains("/tests/") || path.ends_with("/tests.rs")
}

/// The packages whose code or tests use this one, also indirectly or as a part of a program.
fn users_of<'a>(package: &str, workspace: &'a Workspace) -> BTreeSet<&'a str> {
    let contains_it = |name: &str| {
        name == package || workspace.members.get(name).is_some_and(|member| member.closure.contains(package))
    };
    let users = workspace.members.iter().filter(|(_, member)| member.edges.iter().any(|edge| contains_it(&edge.name)));
    let mut users: BTreeSet<&str> = users.map(|(name, _)| name.as_str()).collect();
    if PROGRAMS.into_iter().any(contains_it) {
        users.extend(START_PROGRAMS);
    }
    users
}

#[cfg(test)]
mod tests {
    use super::*;

    fn affected(file: &str) -> Vec<String> {
        Changes::of(vec![file.to_owned()], &Workspace::read().unwrap()).packages.into_iter().collect()
    }

    #[test]
    fn library_affects_its_users_and_tests_of_programs() {
        let packages = affected("controller/state/src/lib.rs");
        for user in ["berth-state", "berth-kube", "berth-controller", "berth-sim", "berth-integration"] {
            assert!(packages.iter().any(|package| package == user), "{user} is not in {packages:?}");
        }
        for other in ["berth-model", "berth-hostd", "berth-raft"] {
            assert!(!packages.iter().any(|package| package == other), "{other} is in {packages:?}");
        }
    }

    #[test]
    fn library_affects_packages_whose_tests_use_it() {
        assert!(affected("lib/rng/src/lib.rs").iter().any(|package| package == "berth-usage"));
    }

    #[test]
    fn test_affects_only_its_package() {
        assert_eq!(affected("controller/state/src/apply/tests/images.rs"), ["berth-state"]);
        assert_eq!(affected("raft/sim/tests/seeds.rs"), ["berth-raftsim"]);
    }

    #[test]
    fn page_affects_only_the_tests_that_read_it() {
        assert_eq!(affected("docs/commands.md"), ["berth-cli"]);
        assert!(affected("docs/glossary.md").is_empty());
    }

    #[test]
    fn unknown_file_or_feature_affects_everything() {
        for file in ["Cargo.lock", "tests/features/Cargo.toml"] {
            assert_eq!(affected(file).len(), Workspace::read().unwrap().members.len(), "{file}");
        }
    }
}
