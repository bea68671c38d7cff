//! Checks that no crate has debug assertions which the dev profile leaves out.

use super::Finding;
use super::source::SourceFile;
use crate::workspace::Workspace;

/// `root` is the manifest of the workspace.
pub(super) fn are_enabled(workspace: &Workspace, root: &toml::Table, sources: &[SourceFile]) -> Vec<Finding> {
    let is_enabled = |package: &str| {
        let settings = root.get("profile").and_then(|profiles| profiles.get("dev")?.get("package")?.get(package));
        settings.and_then(|settings| settings.get("debug-assertions")?.as_bool()) == Some(true)
    };
    let mut findings = Vec::new();
    for file in sources.iter().filter(|file| has_assertion(&file.text)) {
        let Some((package, _)) = workspace.owner_of(&file.path) else { continue };
        if package != "xtask" && !is_enabled(package) {
            findings.push(Finding {
                rule: "debug assertions",
                what: format!("{} has a debug assertion, but {package} is built without them", file.path),
                why: "the assertion would never run",
                fix: format!("add [profile.dev.package.{package}] with debug-assertions = true to Cargo.toml"),
            });
        }
    }
    findings
}

fn has_assertion(source: &str) -> bool {
    ["debug_assert!", "debug_assert_eq!", "debug_assert_ne!", "debug_assertions"]
        .iter()
        .any(|name| source.contains(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assertion_needs_its_crate_in_the_profile() {
        let root = "[profile.dev.package.berth-raft]\ndebug-assertions = true".parse().unwrap();
        let file = |path: &str, text: &str| SourceFile { path: path.to_owned(), text: text.to_owned() };
        let sources = [
            file("raft/src/a.rs", "debug_assert!(true);"),
            file("model/src/b.rs", "assert!(true);"),
            file("model/src/c.rs", "debug_assert_eq!(1, 1);"),
        ];
        let findings = are_enabled(&Workspace::read().unwrap(), &root, &sources);
        assert!(matches!(&findings[..], [only] if only.what.starts_with("model/src/c.rs")), "{findings:?}");
    }
}
