//! Summarises the reports of nextest: the duration of each suite, and the failures.

use std::fmt::Write as _;
use std::time::Duration;

use roxmltree::Document;

use crate::checkout;

/// The reports of the runs of nextest so far.
#[derive(Debug, Default)]
pub(super) struct Reports {
    texts: Vec<String>,
}

impl Reports {
    /// Takes the report of the last run with this profile of nextest. There is none if its tests did not start.
    pub(super) fn collect(&mut self, profile: &str) {
        // nextest writes to the checkout's target directory, even if cargo uses another one.
        let file = checkout::root().join(format!("target/nextest/{profile}/junit.xml"));
        self.texts.extend(std::fs::read_to_string(&file));
        let _ = std::fs::remove_file(file);
    }

    fn documents(&self) -> impl Iterator<Item = Document<'_>> {
        self.texts.iter().filter_map(|text| Document::parse(text).ok())
    }

    pub(super) fn durations(&self) -> String {
        let mut suites: Vec<_> = self.documents().flat_map(|report| suites(&report)).collect();
        suites.sort_by_key(|suite| std::cmp::Reverse(suite.wall));
        if suites.is_empty() { String::new() } else { suites_table(&suites) }
    }

    pub(super) fn failures(&self) -> String {
        self.documents().map(|report| why_failed(&report)).collect()
    }
}

/// Results of one test binary.
#[derive(Debug, PartialEq)]
struct Suite {
    name: String,
    tests: usize,
    /// From the start of its first test to the end of its last.
    wall: Duration,
}

fn suites(report: &Document<'_>) -> Vec<Suite> {
    let mut suites = Vec::new();
    for suite in report.descendants().filter(|node| node.has_tag_name("testsuite")) {
        let mut first = f64::INFINITY;
        let mut last = f64::NEG_INFINITY;
        let mut tests = 0;
        for case in suite.children().filter(|node| node.has_tag_name("testcase")) {
            let start = case.attribute("timestamp").and_then(seconds_of_day);
            let time = case.attribute("time").and_then(|time| time.parse::<f64>().ok());
            if let (Some(start), Some(time)) = (start, time) {
                first = first.min(start);
                last = last.max(start + time);
            }
            tests += 1;
        }
        let wall = Duration::try_from_secs_f64(last - first).unwrap_or_default();
        suites.push(Suite { name: suite.attribute("name").unwrap_or("?").to_owned(), tests, wall });
    }
    suites
}

/// Maximum number of lines of a failure in the summary, and of characters per line.
const MAX_FAILURE_TEXT: (usize, usize) = (12, 400);

/// Every failure with the first lines of its output. Printed last, because truncated logs keep their end.
fn why_failed(report: &Document<'_>) -> String {
    let mut text = String::new();
    for failure in report.descendants().filter(|node| node.has_tag_name("failure") || node.has_tag_name("error")) {
        let name = failure.parent().and_then(|case| case.attribute("name")).unwrap_or("?");
        let reason = failure.text().or_else(|| failure.attribute("message")).unwrap_or_default();
        let _ = writeln!(text, "\nFAILED {name}: {}", failure.attribute("type").unwrap_or_default());
        for line in reason.lines().filter(|line| !line.trim().is_empty()).take(MAX_FAILURE_TEXT.0) {
            let _ = writeln!(text, "  {}", line.chars().take(MAX_FAILURE_TEXT.1).collect::<String>());
        }
    }
    text
}

/// Seconds since midnight of a time such as `2026-01-31T12:34:56.789+00:00`.
fn seconds_of_day(timestamp: &str) -> Option<f64> {
    let time = timestamp.split_once('T')?.1.split(['+', '-', 'Z']).next()?;
    let mut parts = time.split(':').map(str::parse::<f64>);
    let (hours, minutes, seconds) = (parts.next()?.ok()?, parts.next()?.ok()?, parts.next()?.ok()?);
    Some(hours * 3600.0 + minutes * 60.0 + seconds)
}

/// Time limit of each suite, in seconds from its first test to its last, on two shared CPUs. CONTRIBUTING.md says where slow
/// tests belong.
const BUDGETS: [(&str, u64); 7] = [
    ("berth-integration::install", 360),
    ("berth-integration::lab", 900),
    ("berth-integration::faults", 150),
    // These two run in the background, as long as the tests in labs.
    ("berth-sim::histories", 900),
    ("berth-raftsim::seeds", 900),
    ("berth-raft::consensus", 120),
    ("berth-planner", 90),
];
/// Time limit of all other suites, in seconds.
const BUDGET: u64 = 60;

fn suites_table(suites: &[Suite]) -> String {
    let mut text = "duration and time limit of each suite (suites run in parallel)\n".to_owned();
    for Suite { name, tests, wall } in suites {
        let budget = BUDGETS.iter().find(|(suite, _)| suite == name).map_or(BUDGET, |(_, seconds)| *seconds);
        let seconds = wall.as_secs_f64();
        let mark = if wall.as_secs() > budget { "OVER" } else { "" };
        let _ = writeln!(text, "  {seconds:>7.1} of {budget:>3} s  {mark:<4}  {tests:>4} tests  {name}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suite_duration_spans_all_its_tests() {
        let report = r#"<testsuites name="nextest-run"><testsuite name="quick" tests="1">
              <testcase name="a" timestamp="2026-01-31T12:00:00.000+00:00" time="0.250"/></testsuite>
            <testsuite name="slow" tests="2">
              <testcase name="b" timestamp="2026-01-31T12:00:00.500+00:00" time="1.000"/>
              <testcase name="c" timestamp="2026-01-31T12:00:02.000+00:00" time="2.000"/></testsuite></testsuites>"#;
        let suites = suites(&Document::parse(report).unwrap());
        assert_eq!(suites[0].wall, Duration::from_millis(250));
        assert_eq!(suites[1], Suite { name: "slow".to_owned(), tests: 2, wall: Duration::from_millis(3500) });
    }

    #[test]
    fn suites_over_budget_are_marked() {
        let suite = |name: &str, seconds| Suite { name: name.to_owned(), tests: 1, wall: Duration::from_secs(seconds) };
        let table = suites_table(&[suite("berth-raft::consensus", 100), suite("other", 100)]);
        let marked: Vec<_> = table.lines().skip(1).map(|line| line.contains("OVER")).collect();
        assert_eq!(marked, [false, true], "{table}");
    }

    #[test]
    fn summary_repeats_failures_with_their_reason() {
        let report = r#"<testsuites><testsuite name="a"><testcase name="good"/><testcase name="bad">
            <failure message="short" type="test failure">thread 'bad' panicked at a.rs:1:
seed 7 FAILED</failure><system-out>much</system-out></testcase></testsuite></testsuites>"#;
        let summary = why_failed(&Document::parse(report).unwrap());
        assert_eq!(summary, "\nFAILED bad: test failure\n  thread 'bad' panicked at a.rs:1:\n  seed 7 FAILED\n");
    }
}
