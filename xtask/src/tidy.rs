//! `./x tidy`: checks the rules of ARCHITECTURE.md that the compiler does not enforce.
//!
//! Each rule is a pure function from parsed data to findings, so that tests can run it on invalid examples. This file
//! reads the checkout and prints the findings; the rules are in the submodules.

mod configuration;
mod dependencies;
mod documents;
mod features;
mod guest_tests;
mod manifests;
mod monitoring;
mod releases;
mod source;

use std::fmt;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail};

use crate::checkout;
use crate::workspace::Workspace;
use monitoring::Monitoring;
use source::SourceFile;

/// A violation of a rule.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Finding {
    /// Short name of the rule.
    rule: &'static str,
    /// What is wrong, and in which file.
    what: String,
    /// Reason for the rule.
    why: &'static str,
    fix: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}\n    why: {}\n    fix: {}", self.rule, self.what, self.why, self.fix)
    }
}

/// Checks the whole checkout and prints each finding.
pub(crate) fn run() -> Result<()> {
    let root = checkout::root();
    let workspace = Workspace::read()?;
    let tree = Tree::read(&root)?;
    let monitoring = Monitoring::read(&root)?;

    let mut findings = Vec::new();
    findings.extend(dependencies::workspace_edges(&workspace));
    findings.extend(dependencies::ports(&workspace));
    findings.extend(dependencies::closures(&workspace));
    findings.extend(features::are_shared()?);
    findings.extend(manifests::membership(&workspace, &tree.manifests));
    findings.extend(manifests::lints(&tree.manifests));
    findings.extend(source::no_unsafe(&tree.sources));
    findings.extend(source::length(&tree.sources));
    findings.extend(documents::decisions(&tree.decisions));
    findings.extend(documents::error_pages(&tree.sources, &tree.error_pages));
    findings.extend(documents::error_index(&tree.error_index, &tree.error_pages));
    findings.extend(releases::mentions(&tree.operations));
    let page = fs::read_to_string(root.join(configuration::PAGE)).unwrap_or_default();
    findings.extend(configuration::is_current(&tree.sources, &page));
    let test_config = fs::read_to_string(root.join(guest_tests::FILE))?.parse();
    findings.extend(guest_tests::count(&test_config.with_context(|| format!("cannot parse {}", guest_tests::FILE))?));
    findings.extend(monitoring::expressions(&monitoring));
    findings.extend(monitoring::alerts(&monitoring));

    for finding in &findings {
        eprintln!("{finding}");
    }
    match findings.len() {
        0 => Ok(()),
        1 => bail!("tidy found 1 violation"),
        count => bail!("tidy found {count} violations"),
    }
}

/// Writes the pages that are generated from the code.
pub(crate) fn write_pages() -> Result<()> {
    let root = checkout::root();
    let page = configuration::reference(&Tree::read(&root)?.sources).map_err(anyhow::Error::msg)?;
    fs::write(root.join(configuration::PAGE), page).with_context(|| format!("cannot write {}", configuration::PAGE))
}

/// Input of the rules, except for cargo's metadata. Paths are relative to the checkout.
#[derive(Debug, Default)]
struct Tree {
    manifests: Vec<manifests::Manifest>,
    sources: Vec<SourceFile>,
    /// The pages for operators.
    operations: Vec<SourceFile>,
    decisions: Vec<String>,
    error_pages: Vec<String>,
    /// The text of `docs/errors/README.md`.
    error_index: String,
}

impl Tree {
    fn read(root: &Path) -> Result<Self> {
        let mut tree = Self::default();
        tree.visit(root, root)?;
        for name in names(&root.join(releases::DIRECTORY))? {
            let path = format!("{}/{name}", releases::DIRECTORY);
            let text = fs::read_to_string(root.join(&path)).with_context(|| format!("cannot read {path}"))?;
            tree.operations.push(SourceFile { path, text });
        }
        tree.decisions = names(&root.join("docs/decisions"))?;
        tree.error_pages = names(&root.join("docs/errors"))?;
        tree.error_index =
            fs::read_to_string(root.join("docs/errors/README.md")).context("cannot read docs/errors/README.md")?;
        Ok(tree)
    }

    fn visit(&mut self, root: &Path, dir: &Path) -> Result<()> {
        for entry in fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))? {
            let path = entry?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let relative = path.strip_prefix(root).unwrap_or(&path).to_string_lossy().into_owned();
            if path.is_dir() {
                // Skip build output and hidden directories.
                if name != "target" && !name.starts_with('.') {
                    self.visit(root, &path)?;
                }
            } else if name == "Cargo.toml" {
                let text = fs::read_to_string(&path).with_context(|| format!("cannot read {relative}"))?;
                self.manifests.push(manifests::Manifest::parse(&relative, &text)?);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = fs::read_to_string(&path).with_context(|| format!("cannot read {relative}"))?;
                self.sources.push(SourceFile { path: relative, text });
            }
        }
        Ok(())
    }
}

/// File names in a directory, sorted; empty if the directory does not exist.
fn names(dir: &Path) -> Result<Vec<String>> {
    let mut names = Vec::new();
    if dir.is_dir() {
        for entry in fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
    }
    names.sort();
    Ok(names)
}
