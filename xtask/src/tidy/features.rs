//! Checks that the package `berth-features` asks for every feature that the workspace gives one of its crates.

use std::collections::BTreeSet;

use anyhow::Result;

use super::Finding;
use crate::{build, checkout};

pub(super) fn are_shared() -> Result<Vec<Finding>> {
    let tree = |selection: &[&str]| {
        let mut cargo = checkout::cargo();
        cargo.args(["tree", "--prefix=none", "--format={p}|{f}"]).args(build::FEATURE_FLAGS).args(selection);
        checkout::output(&mut cargo)
    };
    Ok(differences(&tree(&["--workspace"])?, &tree(&["--package", build::ALL_FEATURES])?))
}

/// Each line of a tree is a crate and its features. A crate that build scripts use too can have two sets of them.
fn differences(of_workspace: &str, of_package: &str) -> Vec<Finding> {
    let crates = |tree| -> BTreeSet<(&str, &str)> {
        str::lines(tree).filter_map(|line| line.trim_end_matches(" (*)").split_once('|')).collect()
    };
    let (wanted, given) = (crates(of_workspace), crates(of_package));
    let differing = given.difference(&wanted).map(|(name, features)| {
        let wanted = wanted.iter().filter(|(other, _)| other == name).flat_map(|(_, features)| features.split(','));
        let missing: BTreeSet<&str> =
            wanted.filter(|feature| !features.split(',').any(|given| given == *feature)).collect();
        Finding {
            rule: "features",
            what: format!("{} does not ask for these features of {name}: {missing:?}", build::ALL_FEATURES),
            why: "the crate and all that depend on it would be compiled again for each selection of tests",
            fix: "add it with these features, or the crate that uses them, to tests/features/Cargo.toml".to_owned(),
        }
    });
    differing.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_feature_is_named() {
        let workspace = "tokio v1|fs,test-util\nserde v1|std\nserde v1|std (*)\ninsta v1|";
        assert_eq!(differences(workspace, "tokio v1|fs,test-util (*)\nserde v1|std"), []);
        let findings = differences(workspace, "tokio v1|fs\nserde v1|std");
        assert!(matches!(&findings[..], [only] if only.what.ends_with("tokio v1: {\"test-util\"}")), "{findings:?}");
    }
}
