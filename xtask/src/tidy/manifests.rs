//! Checks the `Cargo.toml` of every crate.

use anyhow::{Context, Result};

use super::Finding;
use crate::workspace::Workspace;

/// The parts of a `Cargo.toml` that the rules need.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Manifest {
    /// Directory relative to the checkout, `""` for the root.
    pub(super) folder: String,
    /// Name of the package; absent in a workspace root without a package.
    pub(super) package: Option<String>,
    /// Whether it has `[lints] workspace = true`.
    pub(super) inherits_lints: bool,
    /// Whether it is the root of a workspace: the checkout's, or a separate one such as that for cargo-fuzz.
    pub(super) is_root: bool,
}

impl Manifest {
    /// Parses a manifest.
    ///
    /// # Errors
    /// When the text is not valid TOML.
    pub(super) fn parse(path: &str, text: &str) -> Result<Self> {
        let table: toml::Table = text.parse().with_context(|| format!("{path} is not valid TOML"))?;
        let at = |section: &str, key: &str| table.get(section).and_then(|section| section.get(key)).cloned();
        Ok(Self {
            folder: path.trim_end_matches("Cargo.toml").trim_end_matches('/').to_owned(),
            package: at("package", "name").and_then(|name| name.as_str().map(str::to_owned)),
            is_root: table.contains_key("workspace"),
            inherits_lints: at("lints", "workspace").and_then(|value| value.as_bool()).unwrap_or(false),
        })
    }
}

/// Each directory with a package must be a member of the workspace.
pub(super) fn membership(workspace: &Workspace, manifests: &[Manifest]) -> Vec<Finding> {
    manifests
        .iter()
        .filter(|manifest| !manifest.is_root)
        .filter_map(|manifest| manifest.package.as_ref().map(|package| (manifest, package)))
        .filter(|(manifest, _)| !workspace.members.values().any(|member| member.folder == manifest.folder))
        .map(|(manifest, package)| Finding {
            rule: "members",
            what: format!("the package {package} in {}/ is not a member of the workspace", manifest.folder),
            why: "only members are built, tested and checked",
            fix: format!("add \"{}\" to the members in Cargo.toml, or remove the directory", manifest.folder),
        })
        .collect()
}

/// Each package must use the workspace's lints.
pub(super) fn lints(manifests: &[Manifest]) -> Vec<Finding> {
    manifests
        .iter()
        .filter(|manifest| manifest.package.is_some() && !manifest.is_root && !manifest.inherits_lints)
        .map(|manifest| Finding {
            rule: "lints",
            what: format!("{}/Cargo.toml does not use the workspace's lints", manifest.folder),
            why: "without them, the crate may contain unsafe code and unwraps",
            fix: "add the two lines: [lints] and workspace = true".to_owned(),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::Member;

    #[test]
    fn missing_workspace_lints_are_found() {
        let good = Manifest::parse("a/Cargo.toml", "[package]\nname = \"a\"\n[lints]\nworkspace = true\n").unwrap();
        let bad = Manifest::parse("deep/b/Cargo.toml", "[package]\nname = \"b\"\n").unwrap();
        let root = Manifest::parse("Cargo.toml", "[workspace]\nmembers = []\n").unwrap();
        let other = Manifest::parse("c/Cargo.toml", "[workspace]\n[package]\nname = \"c\"\n").unwrap();
        let findings = lints(&[good, bad, root, other]);
        assert_eq!(findings.len(), 1);
        assert!(findings[0].what.starts_with("deep/b/Cargo.toml"), "{}", findings[0]);
    }

    #[test]
    fn package_outside_the_workspace_is_found() {
        let mut workspace = Workspace::default();
        workspace.members.insert("a".to_owned(), Member { folder: "a".to_owned(), ..Member::default() });
        let known = Manifest::parse("a/Cargo.toml", "[package]\nname = \"a\"\n").unwrap();
        let stray = Manifest::parse("attic/Cargo.toml", "[package]\nname = \"old\"\n").unwrap();
        let findings = membership(&workspace, &[known, stray]);
        assert_eq!(findings.len(), 1);
        assert!(findings[0].what.contains("package old in attic/"), "{}", findings[0]);
    }
}
