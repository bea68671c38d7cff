//! The workspace as `cargo metadata` describes it: members with their direct and indirect dependencies.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use serde::Deserialize;

use crate::checkout;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Normal,
    /// For the build script.
    Build,
    /// For tests, benchmarks and examples.
    Dev,
}

/// A direct dependency of a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Edge {
    /// Name of the package.
    pub(crate) name: String,
    pub(crate) kind: Kind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TargetKind {
    Library,
    Program,
    /// A test program of its own, in the directory `tests`.
    Test,
}

/// A target of a member that can have tests.
#[derive(Debug, Clone)]
pub(crate) struct Target {
    pub(crate) kind: TargetKind,
    pub(crate) name: String,
}

/// A member of the workspace.
#[derive(Debug, Clone, Default)]
pub(crate) struct Member {
    /// Directory relative to the checkout, `""` for the root.
    pub(crate) folder: String,
    pub(crate) edges: Vec<Edge>,
    /// Names of all packages that it needs directly or indirectly, without those only for tests and without itself.
    pub(crate) closure: BTreeSet<String>,
    pub(crate) has_library: bool,
    pub(crate) tested_targets: Vec<Target>,
}

impl Member {
    /// The targets with tests of which a file, by its path in the member, may be a part.
    pub(crate) fn tested_targets_with(&self, path: &str) -> Vec<&Target> {
        let Some(below_tests) = path.strip_prefix("tests/") else {
            return self.tested_targets.iter().filter(|target| target.kind != TargetKind::Test).collect();
        };
        let name = below_tests.split(['/', '.']).next().unwrap_or_default();
        let tests = self.tested_targets.iter().filter(|target| target.kind == TargetKind::Test);
        match tests.clone().find(|target| target.name == name) {
            Some(target) => vec![target],
            // A module that several of them share.
            None => tests.collect(),
        }
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Workspace {
    /// Members by package name.
    pub(crate) members: BTreeMap<String, Member>,
}

#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Package>,
    workspace_members: BTreeSet<String>,
    workspace_root: String,
    resolve: Option<Resolve>,
}

#[derive(Deserialize)]
struct Package {
    id: String,
    name: String,
    manifest_path: String,
    dependencies: Vec<Dependency>,
    #[serde(default)]
    targets: Vec<PackageTarget>,
}

#[derive(Deserialize)]
struct PackageTarget {
    name: String,
    kind: Vec<String>,
    test: bool,
}

#[derive(Deserialize)]
struct Dependency {
    name: String,
    kind: Option<String>,
}

#[derive(Deserialize)]
struct Resolve {
    nodes: Vec<Node>,
}

#[derive(Deserialize)]
struct Node {
    id: String,
    deps: Vec<NodeEdge>,
}

#[derive(Deserialize)]
struct NodeEdge {
    pkg: String,
    dep_kinds: Vec<DependencyKind>,
}

#[derive(Deserialize)]
struct DependencyKind {
    kind: Option<String>,
}

impl Workspace {
    pub(crate) fn read() -> Result<Self> {
        // Some libraries have further dependencies on platforms for which Berth is never built.
        let arguments = "metadata --format-version 1 --all-features --filter-platform host-tuple";
        Self::parse(&checkout::output(checkout::cargo().args(arguments.split(' ')))?)
    }

    /// The member that contains a file, and the file's path in it. The innermost counts, because members are nested.
    pub(crate) fn owner_of<'a>(&self, file: &'a str) -> Option<(&str, &'a str)> {
        let owners = self
            .members
            .iter()
            .filter_map(|(name, member)| Some((name.as_str(), file.strip_prefix(&member.folder)?.strip_prefix('/')?)));
        owners.min_by_key(|(_, path)| path.len())
    }

    /// Parses the output of `cargo metadata --format-version 1`.
    ///
    /// # Errors
    /// When the text has another format.
    fn parse(metadata: &str) -> Result<Self> {
        let metadata: Metadata = serde_json::from_str(metadata).context("cannot parse the output of cargo metadata")?;
        let names: BTreeMap<&str, &str> =
            metadata.packages.iter().map(|package| (package.id.as_str(), package.name.as_str())).collect();
        let onward: BTreeMap<&str, Vec<&str>> = metadata
            .resolve
            .iter()
            .flat_map(|resolve| &resolve.nodes)
            .map(|node| {
                let needed = node
                    .deps
                    .iter()
                    .filter(|edge| edge.dep_kinds.iter().any(|kind| kind.kind.as_deref() != Some("dev")));
                (node.id.as_str(), needed.map(|edge| edge.pkg.as_str()).collect())
            })
            .collect();
        let members = metadata
            .packages
            .iter()
            .filter(|package| metadata.workspace_members.contains(&package.id))
            .map(|package| {
                let folder = package
                    .manifest_path
                    .strip_prefix(&metadata.workspace_root)
                    .unwrap_or(&package.manifest_path)
                    .trim_start_matches('/')
                    .trim_end_matches("Cargo.toml")
                    .trim_end_matches('/')
                    .to_owned();
                let edges = package.dependencies.iter().map(Dependency::edge).collect();
                let closure = reachable(&package.id, &onward)
                    .into_iter()
                    .filter_map(|id| names.get(id).map(|name| (*name).to_owned()))
                    .collect();
                let has_library = package.targets.iter().any(|target| target.kind() == Some(TargetKind::Library));
                let tested = package.targets.iter().filter(|target| target.test);
                let tested_targets = tested
                    .filter_map(|target| Some(Target { kind: target.kind()?, name: target.name.clone() }))
                    .collect();
                (package.name.clone(), Member { folder, edges, closure, has_library, tested_targets })
            })
            .collect();
        Ok(Self { members })
    }
}

impl PackageTarget {
    fn kind(&self) -> Option<TargetKind> {
        match self.kind.first()?.as_str() {
            "lib" => Some(TargetKind::Library),
            "bin" => Some(TargetKind::Program),
            "test" => Some(TargetKind::Test),
            _ => None,
        }
    }
}

impl Dependency {
    fn edge(&self) -> Edge {
        let kind = match self.kind.as_deref() {
            Some("dev") => Kind::Dev,
            Some("build") => Kind::Build,
            _ => Kind::Normal,
        };
        Edge { name: self.name.clone(), kind }
    }
}

/// IDs of all packages that can be reached from `start`, without `start`.
fn reachable<'a>(start: &'a str, onward: &BTreeMap<&'a str, Vec<&'a str>>) -> BTreeSet<&'a str> {
    let mut observed = BTreeSet::new();
    let mut open = vec![start];
    while let Some(id) = open.pop() {
        for next in onward.get(id).into_iter().flatten() {
            if observed.insert(*next) {
                open.push(next);
            }
        }
    }
    observed.remove(start);
    observed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cargo_metadata_is_parsed() {
        let workspace = Workspace::parse(
            r#"{"packages":[
                {"id":"p#a","name":"a","manifest_path":"/w/deep/a/Cargo.toml","dependencies":[
                    {"name":"b","kind":null},{"name":"c","kind":"dev"},{"name":"d","kind":"build"}]},
                {"id":"r#b","name":"b","manifest_path":"/r/b/Cargo.toml","dependencies":[]},
                {"id":"r#c","name":"c","manifest_path":"/r/c/Cargo.toml","dependencies":[]},
                {"id":"r#d","name":"d","manifest_path":"/r/d/Cargo.toml","dependencies":[]},
                {"id":"r#e","name":"e","manifest_path":"/r/e/Cargo.toml","dependencies":[]}],
              "workspace_members":["p#a"],"workspace_root":"/w",
              "resolve":{"nodes":[
                {"id":"p#a","deps":[{"pkg":"r#b","dep_kinds":[{"kind":null}]},{"pkg":"r#c","dep_kinds":[{"kind":"dev"}]},
                                    {"pkg":"r#d","dep_kinds":[{"kind":"build"}]}]},
                {"id":"r#b","deps":[{"pkg":"r#e","dep_kinds":[{"kind":null}]}]}]}}"#,
        )
        .unwrap();
        let member = &workspace.members["a"];
        assert_eq!(workspace.members.len(), 1);
        assert_eq!(member.folder, "deep/a");
        assert_eq!(
            member.edges.iter().map(|edge| edge.kind).collect::<Vec<_>>(),
            [Kind::Normal, Kind::Dev, Kind::Build]
        );
        assert_eq!(member.closure.iter().map(String::as_str).collect::<Vec<_>>(), ["b", "d", "e"]);
    }
}
