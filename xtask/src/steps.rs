//! Named steps with their duration, which commands such as `verify` and `test` show.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

#[derive(Debug)]
struct Step {
    name: String,
    elapsed: Duration,
    /// What to do when it failed; `None` when it passed.
    remedy: Option<String>,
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
        let outcome = work();
        let elapsed = started.elapsed();
        if let Err(error) = &outcome {
            eprintln!("{error:#}");
        }
        eprintln!("    {name}: {} ({:.1} s)", if outcome.is_ok() { "ok" } else { "FAILED" }, elapsed.as_secs_f64());
        let passed = outcome.is_ok();
        self.done.push(Step { name: name.to_owned(), elapsed, remedy: (!passed).then(|| remedy.to_owned()) });
        passed
    }

    /// Prints the summary, and returns an error that names the failed steps, if any.
    pub(crate) fn finish(&self, title: &str) -> Result<()> {
        eprint!("\n{}", table(title, &self.done));
        let failed: Vec<&str> =
            self.done.iter().filter(|step| step.remedy.is_some()).map(|step| step.name.as_str()).collect();
        if !failed.is_empty() {
            bail!("{title} failed: {}", failed.join(", "));
        }
        Ok(())
    }
}

/// One line per step with result, seconds and name, and for failed steps what to do.
fn table(title: &str, steps: &[Step]) -> String {
    let mut text = format!("{title}\n");
    let total: Duration = steps.iter().map(|step| step.elapsed).sum();
    for step in steps {
        let result = if step.remedy.is_some() { "FAILED" } else { "ok" };
        let _ = writeln!(text, "  {result:<6} {:>7.1} s  {}", step.elapsed.as_secs_f64(), step.name);
        if let Some(remedy) = &step.remedy {
            let _ = writeln!(text, "                      {remedy}");
        }
    }
    let _ = writeln!(text, "  {:<6} {:>7.1} s", "all", total.as_secs_f64());
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_shows_the_remedy_of_failed_steps() {
        let steps = [
            Step { name: "format".to_owned(), elapsed: Duration::from_millis(1500), remedy: None },
            Step { name: "lints".to_owned(), elapsed: Duration::from_secs(61), remedy: Some("run ./x fix".to_owned()) },
        ];
        let text = table("verify", &steps);
        assert_eq!(
            text,
            "verify\n  ok         1.5 s  format\n  FAILED    61.0 s  lints\n                      run ./x fix\n  all       62.5 s\n"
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
}
