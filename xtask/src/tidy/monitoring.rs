//! Checks that dashboards and alerts use existing metrics, and that each alert has a runbook and a test.
//!
//! `packaging/monitoring/metrics` lists the metrics; tests of the programs compare these lists with what the programs export.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use serde::Deserialize;
use serde_json::Value;

use super::{Finding, names};

/// Series that Prometheus itself adds.
const PROMETHEUS: &[&str] = &["up"];

/// Keywords of PromQL that a list of labels may follow.
const BEFORE_LABELS: &[&str] = &["by", "without", "on", "ignoring", "group_left", "group_right"];
/// All other keywords of PromQL.
const WORDS: &[&str] = &["and", "or", "unless", "bool", "offset", "atan2"];

/// Contents of `packaging/monitoring/` and `docs/runbooks/`.
#[derive(Debug, Default)]
pub(super) struct Monitoring {
    /// All series that the programs export.
    series: BTreeSet<String>,
    /// Where each expression is used, and the expression.
    expressions: Vec<(String, String)>,
    /// Names of the alerts.
    alerts: BTreeSet<String>,
    /// Alerts that fire in a test.
    fired: BTreeSet<String>,
    /// File names in docs/runbooks.
    runbooks: Vec<String>,
}

#[derive(Deserialize)]
struct Rules {
    groups: Vec<Group>,
}

#[derive(Deserialize)]
struct Group {
    rules: Vec<Rule>,
}

#[derive(Deserialize)]
struct Rule {
    alert: String,
    expr: String,
}

#[derive(Deserialize)]
struct Tests {
    tests: Vec<Test>,
}

#[derive(Deserialize)]
struct Test {
    alert_rule_test: Vec<AlertTest>,
}

#[derive(Deserialize)]
struct AlertTest {
    alertname: String,
    exp_alerts: Vec<BTreeMap<String, Value>>,
}

impl Monitoring {
    pub(super) fn read(root: &Path) -> Result<Self> {
        let dir = root.join("packaging/monitoring");
        let text = |path: &Path| fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()));
        let mut all = Self { runbooks: names(&root.join("docs/runbooks"))?, ..Self::default() };
        for name in names(&dir.join("metrics"))? {
            all.series.extend(text(&dir.join("metrics").join(name))?.lines().flat_map(series_of));
        }
        for name in names(&dir.join("dashboards"))? {
            let board: Value = serde_json::from_str(&text(&dir.join("dashboards").join(&name))?)
                .with_context(|| format!("packaging/monitoring/dashboards/{name} is not valid JSON"))?;
            queries(&board, &format!("packaging/monitoring/dashboards/{name}"), &mut all.expressions);
        }
        let rules: Rules = serde_saphyr::from_str(&text(&dir.join("alerts.yaml"))?)
            .context("cannot parse packaging/monitoring/alerts.yaml")?;
        for Rule { alert, expr } in rules.groups.into_iter().flat_map(|group| group.rules) {
            all.expressions.push((format!("packaging/monitoring/alerts.yaml, {alert}"), expr));
            all.alerts.insert(alert);
        }
        let tests: Tests = serde_saphyr::from_str(&text(&dir.join("alerts.test.yaml"))?)
            .context("cannot parse packaging/monitoring/alerts.test.yaml")?;
        let tests = tests.tests.into_iter().flat_map(|test| test.alert_rule_test);
        all.fired.extend(tests.filter(|test| !test.exp_alerts.is_empty()).map(|test| test.alertname));
        Ok(all)
    }
}

/// The series that a line such as `berth_host_step_seconds histogram result,step` stands for.
fn series_of(line: &str) -> Vec<String> {
    let mut arguments = line.split(' ');
    let (Some(name), Some(kind)) = (arguments.next(), arguments.next()) else { return Vec::new() };
    let with = |suffixes: &[&str]| suffixes.iter().map(|suffix| format!("{name}{suffix}")).collect();
    match kind {
        "counter" => with(&["_total"]),
        "histogram" => with(&["_bucket", "_sum", "_count"]),
        "info" => with(&["_info"]),
        _ => with(&[""]),
    }
}

/// Finds all queries of a dashboard, in panels and variables.
fn queries(part: &Value, place: &str, found: &mut Vec<(String, String)>) {
    match part {
        Value::Array(parts) => parts.iter().for_each(|part| queries(part, place, found)),
        Value::Object(fields) => {
            let title = fields.get("title").or_else(|| fields.get("name")).and_then(Value::as_str);
            let place = title.map_or_else(|| place.to_owned(), |title| format!("{place}, {title}"));
            for (name, value) in fields {
                match value.as_str() {
                    Some(expression) if name == "expr" => found.push((place.clone(), expression.to_owned())),
                    // label_values(SERIES, LABEL)
                    Some(query) if name == "query" && query.starts_with("label_values(") => {
                        let inner = query.trim_start_matches("label_values(");
                        let series = inner.rsplit_once(',').map_or(inner, |(series, _)| series);
                        found.push((place.clone(), series.to_owned()));
                    }
                    _ => queries(value, &place, found),
                }
            }
        }
        _ => {}
    }
}

/// Finds the names of series in a PromQL expression. Parses only as much of the grammar as this needs.
fn asked(expression: &str) -> BTreeSet<&str> {
    let mut found = BTreeSet::new();
    let mut rest = expression;
    let mut labels_follow = false;
    while let Some(first) = rest.chars().next() {
        let is_of_name = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == ':';
        let length = match first {
            '"' | '\'' | '`' => rest[1..].find(first).map_or(rest.len(), |end| end + 2),
            '{' => skip_braces(rest),
            '[' => rest.find(']').map_or(rest.len(), |end| end + 1),
            '(' if labels_follow => rest.find(')').map_or(rest.len(), |end| end + 1),
            // Numbers and durations: 0.5, 1e9, 5m.
            _ if first.is_ascii_digit() => rest.find(|c| !is_of_name(c) && c != '.').unwrap_or(rest.len()),
            _ if is_of_name(first) => {
                let end = rest.find(|c| !is_of_name(c)).unwrap_or(rest.len());
                let (word, behind) = rest.split_at(end);
                labels_follow = BEFORE_LABELS.contains(&word);
                let is_call = behind.trim_start().starts_with('(');
                // An aggregation may have its labels before its argument: sum by (x) (…).
                let is_aggregation =
                    behind.trim_start().starts_with("by") || behind.trim_start().starts_with("without");
                if !labels_follow && !is_call && !is_aggregation && !WORDS.contains(&word) {
                    found.insert(word);
                }
                rest = behind;
                continue;
            }
            _ => first.len_utf8(),
        };
        labels_follow &= first.is_whitespace();
        rest = &rest[length..];
    }
    found
}

/// Length of a label selector; quoted texts in it may contain braces.
fn skip_braces(text: &str) -> usize {
    let mut quoted = false;
    for (at, c) in text.char_indices() {
        match c {
            '"' => quoted = !quoted,
            '}' if !quoted => return at + 1,
            _ => {}
        }
    }
    text.len()
}

/// Every query must use series that our programs export.
pub(super) fn expressions(all: &Monitoring) -> Vec<Finding> {
    let is_known = |name: &&str| all.series.contains(*name) || PROMETHEUS.contains(name);
    let findings = all.expressions.iter().flat_map(|(place, expression)| {
        asked(expression).into_iter().filter(|name| !is_known(name)).map(move |name| Finding {
            rule: "monitoring",
            what: format!("{place} uses the unknown metric {name}"),
            why: "an empty graph, or an alert that cannot fire, looks like a healthy cluster",
            fix: "use a name from packaging/monitoring/metrics".to_owned(),
        })
    });
    findings.collect()
}

/// Each alert needs a runbook, and a test in which it fires.
pub(super) fn alerts(all: &Monitoring) -> Vec<Finding> {
    let pages: BTreeSet<_> = all.runbooks.iter().filter_map(|page| page.strip_suffix(".md")).collect();
    let finding = |what, why, fix| Finding { rule: "alerts", what, why, fix };
    let mut findings = Vec::new();
    for alert in &all.alerts {
        if !pages.contains(alert.as_str()) {
            findings.push(finding(
                format!("{alert} has no runbook"),
                "operators must know what to do when an alert fires",
                format!("write docs/runbooks/{alert}.md: what it means, why, what to do"),
            ));
        }
        if !all.fired.contains(alert) {
            findings.push(finding(
                format!("{alert} fires in no test"),
                "an untested alert may never fire",
                "add a test to packaging/monitoring/alerts.test.yaml".to_owned(),
            ));
        }
    }
    for page in pages.into_iter().filter(|page| !all.alerts.contains(*page)) {
        findings.push(finding(
            format!("docs/runbooks/{page}.md belongs to no alert"),
            "no alert leads to this runbook",
            "remove it, or restore the alert".to_owned(),
        ));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkout;

    #[test]
    fn series_names_are_found_in_expressions() {
        let names = |expression| asked(expression).into_iter().collect::<Vec<_>>();
        assert_eq!(names("sum by (phase, le) (rate(a_total{b=~\"}c\",d=\"e\"}[5m])) > 0.5"), ["a_total"]);
        assert_eq!(names("max(a) without (x) / on (y) group_left (z) b offset 5m"), ["a", "b"]);
        assert_eq!(names("a == 0 and time() - b < 14 * 86400 unless c"), ["a", "b", "c"]);
        assert_eq!(names("histogram_quantile(0.9, sum by (le) (rate(h_bucket[1m])))"), ["h_bucket"]);
        assert_eq!(names("a * 1e9"), ["a"]);
    }

    #[test]
    fn dashboard_queries_are_found_with_their_panel() {
        let board = serde_json::json!({
            "title": "Hosts",
            "panels": [{ "title": "CPU", "targets": [{ "expr": "a" }] }],
            "templating": { "list": [{ "name": "vm", "query": { "query": "label_values(b{c=\"d\"}, name)" } }] },
        });
        let mut found = Vec::new();
        queries(&board, "x.json", &mut found);
        let found: BTreeSet<_> = found.iter().map(|(place, query)| (place.as_str(), query.as_str())).collect();
        assert_eq!(found, BTreeSet::from([("x.json, Hosts, CPU", "a"), ("x.json, Hosts, vm", "b{c=\"d\"}")]));
    }

    #[test]
    fn unknown_metrics_and_incomplete_alerts_are_found() {
        let series = ["a counter", "h histogram step", "g gauge"].into_iter().flat_map(series_of).collect();
        let all = Monitoring {
            series,
            expressions: vec![("here".to_owned(), "a_total + h_count + g + up + a".to_owned())],
            alerts: BTreeSet::from(["One".to_owned(), "Two".to_owned()]),
            fired: BTreeSet::from(["One".to_owned()]),
            runbooks: vec!["Two.md".to_owned(), "Old.md".to_owned()],
        };
        let found: Vec<_> = expressions(&all).into_iter().map(|finding| finding.what).collect();
        assert_eq!(found, ["here uses the unknown metric a"]);
        let found: Vec<_> = alerts(&all).into_iter().map(|finding| finding.what).collect();
        assert_eq!(found, ["One has no runbook", "Two fires in no test", "docs/runbooks/Old.md belongs to no alert"]);
    }

    #[test]
    fn alert_rules_pass_their_tests() {
        let mut promtool = checkout::command("promtool");
        promtool.args(["test", "rules", "packaging/monitoring/alerts.test.yaml"]);
        let run = promtool.output().expect("cannot run promtool; ./x setup installs it (Debian package prometheus)");
        let output = [run.stdout, run.stderr].map(|output| String::from_utf8_lossy(&output).into_owned()).concat();
        assert!(run.status.success(), "{output}");
    }
}
