//! What the tests of a release expect and today's programs do differently: `tests/released/VERSION/differences.toml`.
//!
//! A test that is allowed to fail checks nothing after its failure. So each difference replaces one expression in the test's
//! source instead, and every test must pass. The replacement counts only while the program that causes the difference is
//! today's, and then the test demands the new value: an entry that is no longer true fails it too.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use super::{PROGRAMS, Release};
use crate::checkout;

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Differences {
    #[serde(rename = "difference")]
    all: Vec<Difference>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Difference {
    /// File of the release in `tests/integration/tests/lab`.
    file: String,
    /// Which of today's programs causes it.
    program: String,
    /// An expression that occurs once in the file.
    released: String,
    /// An expression of the same type.
    today: String,
}

/// The environment variable that makes the tests expect a difference.
fn variable(index: usize) -> String {
    format!("BERTH_DIFFERENCE_{index}")
}

impl Differences {
    pub(crate) fn of(release: &Release) -> Result<Self> {
        let path = checkout::root().join("tests/released").join(release.version).join("differences.toml");
        if !path.exists() {
            return Ok(Self::default());
        }
        let text = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let differences: Self = toml::from_str(&text).with_context(|| format!("{} is invalid", path.display()))?;
        for Difference { program, .. } in &differences.all {
            ensure!(PROGRAMS.contains(&program.as_str()), "{}: there is no program {program}", path.display());
        }
        Ok(differences)
    }

    /// Describes what [`Self::apply`] changes. Tests that were built with other changes are outdated.
    pub(super) fn changes(&self) -> String {
        let mut text = String::new();
        for Difference { file, released, today, program: _ } in &self.all {
            let _ = writeln!(text, "{file}: {released} => {today}");
        }
        text
    }

    /// Changes the tests in the release's source.
    pub(super) fn apply(&self, source: &Path) -> Result<()> {
        for (index, Difference { file, released, today, program: _ }) in self.all.iter().enumerate() {
            let path = source.join("tests/integration/tests/lab").join(file);
            let text = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
            let count = text.matches(released.as_str()).count();
            ensure!(count == 1, "{released} must occur once in {}, but occurs {count} times", path.display());
            let either =
                format!("(if std::env::var_os({:?}).is_some() {{ {today} }} else {{ {released} }})", variable(index));
            fs::write(&path, text.replace(released.as_str(), &either))?;
        }
        Ok(())
    }

    /// The variables that the tests need when these programs are today's.
    pub(crate) fn variables(&self, todays: &[&str]) -> Vec<String> {
        let caused =
            self.all.iter().enumerate().filter(|(_, difference)| todays.contains(&difference.program.as_str()));
        caused.map(|(index, _)| variable(index)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::released::RELEASES;

    /// A new difference breaks somebody's program: change today's code instead. These numbers may only become smaller.
    #[test]
    fn differences_from_releases_do_not_grow() {
        let counts = RELEASES.map(|release| (release.version, Differences::of(&release).unwrap().all.len()));
        assert_eq!(counts, [("0.1", 16), ("0.2", 0), ("0.3", 0)]);
    }

    #[test]
    fn difference_replaces_exactly_one_expression() {
        let source = tempfile::tempdir().unwrap();
        let file = source.path().join("tests/integration/tests/lab/a.rs");
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        let list = "[[difference]]\nfile = 'a.rs'\nprogram = 'berth'\nreleased = 'old'\ntoday = 'new'";
        let differences: Differences = toml::from_str(list).unwrap();
        for ambiguous in ["check(other)", "check(old, old)"] {
            fs::write(&file, ambiguous).unwrap();
            assert!(differences.apply(source.path()).is_err(), "{ambiguous}");
        }
        fs::write(&file, "check(old)").unwrap();
        differences.apply(source.path()).unwrap();
        let changed = "check((if std::env::var_os(\"BERTH_DIFFERENCE_0\").is_some() { new } else { old }))";
        assert_eq!(fs::read_to_string(&file).unwrap(), changed);
        assert_eq!(differences.variables(&["berth", "berth-hostd"]), ["BERTH_DIFFERENCE_0"]);
        assert!(differences.variables(&["berth-controller"]).is_empty());
    }
}
