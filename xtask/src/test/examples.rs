//! Finds the libraries whose documentation has examples in Rust. Only these need a run of their doc tests.

use std::collections::BTreeSet;
use std::fs;

use anyhow::Result;

use crate::checkout;
use crate::workspace::Workspace;

/// Languages of blocks that rustdoc does not run.
const NOT_RUST: [&str; 6] = ["console", "json", "sh", "text", "toml", "yaml"];

pub(super) fn packages(workspace: &Workspace) -> Result<BTreeSet<&str>> {
    let mut packages = BTreeSet::new();
    for file in checkout::rust_files()? {
        let Some((package, path)) = workspace.owner_of(&file) else { continue };
        let text = fs::read_to_string(checkout::root().join(&file)).unwrap_or_default();
        if path.starts_with("src/") && workspace.members[package].has_library && has_example(&text) {
            packages.insert(package);
        }
    }
    Ok(packages)
}

/// An example is a block between fences, or one that is indented after an empty line.
fn has_example(source: &str) -> bool {
    let (mut is_in_block, mut follows_empty_line) = (false, false);
    for line in source.lines().map(str::trim_start) {
        let Some(comment) = line.strip_prefix("///").or_else(|| line.strip_prefix("//!")) else { continue };
        if let Some(language) = comment.trim_start().strip_prefix("```") {
            if !is_in_block && !NOT_RUST.contains(&language) {
                return true;
            }
            is_in_block = !is_in_block;
        } else if !is_in_block && follows_empty_line && comment.starts_with("     ") {
            return true;
        }
        follows_empty_line = comment.trim().is_empty();
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_blocks_in_rust_are_examples() {
        assert!(has_example("/// ```\n/// assert!(true);\n/// ```"));
        assert!(has_example("//! ```text\n//! a\n//! ```\n    /// ```no_run\n    /// ```"));
        assert!(has_example("/// Adds.\n///\n///     add(1);"));
        assert!(!has_example("//! ```text\n//!\n//!      a -> b\n//! ```\n// ```"));
    }
}
