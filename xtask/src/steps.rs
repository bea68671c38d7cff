//! Named steps with their duration, which commands such as `verify` and `test` show.

use std::fmt::{self, Write as _};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// The error of a step that this machine cannot run, with the reason. Such a step has neither passed nor failed.
#[derive(Debug)]
pub(crate) struct Skipped(pub(crate) String);

impl fmt::Display for Skipped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Skipped {}

#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Passed,
    Skipped { reason: String },
    Failed { remedy: String },
}

impl Outcome {
    fn label(&self) -> &'static str {
        match self {
            Self::Passed => "ok",
            Self::Skipped { .. } => "skipped",
            Self::Failed { .. } => "FAILED",
        }
    }
}

#[derive(Debug)]
struct Step {
    name: String,
    elapsed: Duration,
    outcome: Outcome,
}

#[derive(Debug, Default)]
pub(crate) struct Steps {
    done: Vec<Step>,
}

impl Steps {
    /// Runs one step and prints its start and result. A failure does not stop the run, so that one run shows all failures.
    /// Returns whether it passed.
    pub(crate) fn run(&mut self, name: &str, remedy: &str, work: impl FnOnce() -> Result<()>) -> bool {
        eprintln!("==> {name}");
        let started = Instant::now();
        let outcome = match work() {
            Ok(()) => Outcome::Passed,
            Err(error) => {
                eprintln!("{error:#}");
                match error.downcast() {
                    Ok(Skipped(reason)) => Outcome::Skipped { reason },
                    Err(_) => Outcome::Failed { remedy: remedy.to_owned() },
                }
            }
        };
        let (elapsed, has_passed) = (started.elapsed(), outcome == Outcome::Passed);
        eprintln!("    {name}: {} ({:.1} s)", outcome.label(), elapsed.as_secs_f64());
        self.done.push(Step { name: name.to_owned(), elapsed, outcome });
        has_passed
    }

    pub(crate) fn skip(&mut self, name: &str, reason: &str) {
        self.run(name, "", || Err(Skipped(reason.to_owned()).into()));
    }

    /// Names of the steps that could not run.
    pub(crate) fn skipped(&self) -> Vec<String> {
        let skipped = self.done.iter().filter(|step| matches!(step.outcome, Outcome::Skipped { .. }));
        skipped.map(|step| step.name.clone()).collect()
    }

    /// Prints the summary, and returns an error that names the failed steps, if any.
    pub(crate) fn finish(&self, title: &str) -> Result<()> {
        eprint!("\n{}", table(title, &self.done));
        let failed = self.done.iter().filter(|step| matches!(step.outcome, Outcome::Failed { .. }));
        let failed: Vec<&str> = failed.map(|step| step.name.as_str()).collect();
        if !failed.is_empty() {
            bail!("{title} failed: {}", failed.join(", "));
        }
        Ok(())
    }
}

/// One line per step with result, seconds and name; below it, what to do after a failure, or why it was skipped.
fn table(title: &str, steps: &[Step]) -> String {
    let mut text = format!("{title}\n");
    let total: Duration = steps.iter().map(|step| step.elapsed).sum();
    for Step { name, elapsed, outcome } in steps {
        let _ = writeln!(text, "  {:<7} {:>7.1} s  {name}", outcome.label(), elapsed.as_secs_f64());
        if let Outcome::Skipped { reason: detail } | Outcome::Failed { remedy: detail } = outcome {
            let _ = writeln!(text, "                       {detail}");
        }
    }
    let _ = writeln!(text, "  {:<7} {:>7.1} s", "all", total.as_secs_f64());
    text
}

#[cfg(test)]
mod tests {
    use anyhow::Context as _;

    use super::*;

    #[test]
    fn summary_shows_the_remedy_of_failed_steps() {
        let failed = Outcome::Failed { remedy: "run ./x fix".to_owned() };
        let steps = [
            Step { name: "format".to_owned(), elapsed: Duration::from_millis(1500), outcome: Outcome::Passed },
            Step { name: "lints".to_owned(), elapsed: Duration::from_secs(61), outcome: failed },
        ];
        let text = table("verify", &steps);
        assert_eq!(
            text,
            "verify\n  ok          1.5 s  format\n  FAILED     61.0 s  lints\n                       run ./x fix\n  all        62.5 s\n"
        );
    }

    #[test]
    fn failed_step_does_not_stop_the_next() {
        let mut steps = Steps::default();
        assert!(!steps.run("first", "fix it", || bail!("broken")));
        assert!(steps.run("second", "", || Ok(())));
        let error = steps.finish("verify").unwrap_err();
        assert_eq!(error.to_string(), "verify failed: first");
    }

    #[test]
    fn skipped_step_has_neither_passed_nor_failed() {
        let mut steps = Steps::default();
        assert!(!steps.run("upgrade", "", || Err(Skipped("no commit".to_owned())).context("cannot build it")));
        assert_eq!(steps.skipped(), ["upgrade"]);
        let text = table("test", &steps.done);
        assert!(text.contains("skipped") && text.contains("no commit") && !text.contains("ok"), "{text}");
        steps.finish("test").unwrap();
    }
}
