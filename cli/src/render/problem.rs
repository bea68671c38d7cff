//! Problems, silences and receivers as text.

use std::fmt::Write as _;

use berth_model::Timestamp;
use berth_proto::v1;
use berth_text::terminal::single_line;

use super::table::{Cell, Table};
use super::{Style, fields, format_age, indented, text_or_dash};
use crate::args::receiver::ReceiverSpec;
use crate::health::{Counts, Health};
use crate::redact;

pub(crate) fn health(health: &Health) -> String {
    let state = format!("{:?}", health.state).to_uppercase();
    let figures = health.counts.map(|Counts { critical, warning, info, silenced }| {
        format!(" | critical={critical} warning={warning} info={info} silenced={silenced}")
    });
    let mut details = String::new();
    for problem in &health.problems {
        let rows = [
            ("Kind", &problem.kind),
            ("Object", &problem.object),
            ("Cause", &problem.cause),
            ("Remedy", &problem.remedy),
            ("Runbook", &problem.runbook),
        ];
        let rows: Vec<_> =
            rows.into_iter().filter(|row| !row.1.is_empty()).map(|(label, text)| (label, text.clone())).collect();
        let (severity, mark) = (problem.severity.name(), if problem.silenced { " (silenced)" } else { "" });
        let _ = write!(details, "\n{severity}{mark}: {}\n{}", single_line(&problem.title), indented(&fields(&rows)));
    }
    if health.unlisted > 0 {
        let _ = writeln!(details, "\nand {} more", health.unlisted);
    }
    // Monitoring systems read figures after a bar in any line.
    let [summary, details] = [single_line(&health.summary), details].map(|text| text.replace('|', "¦"));
    format!("{state}: {summary}{}\n{details}", figures.unwrap_or_default())
}

pub(crate) fn silences(silences: &[v1::Silence], style: Style) -> String {
    if silences.is_empty() {
        return String::new();
    }
    let mut table = Table::new(["KIND", "OBJECT", "ENDS IN", "AUTHOR", "COMMENT"]);
    for v1::Silence { kind, object, until_ms, comment, author } in silences {
        let [kind, object] = [kind, object].map(|text| Cell::plain(if text.is_empty() { "(all)" } else { text }));
        let left = format_age(Timestamp::from_millis(*until_ms).since(style.now));
        table.add_row([kind, object, Cell::plain(left), Cell::plain(author), Cell::plain(text_or_dash(comment))]);
    }
    table.render(style.colour)
}

pub(crate) fn receivers(receivers: &[v1::Receiver], style: Style) -> String {
    if receivers.is_empty() {
        return String::new();
    }
    let mut table = Table::new(["NAME", "SERVER", "TO", "SEVERITY", "DELIVERED", "WAITING", "FAILURE"]);
    for v1::Receiver { name, spec, delivered_at_ms, failure, waiting } in receivers {
        let spec = ReceiverSpec::from(spec.clone().unwrap_or_default());
        let age = format_age(style.now.since(Timestamp::from_millis(*delivered_at_ms)));
        table.add_row([
            Cell::plain(name),
            Cell::plain(redact::urls(&spec.url)),
            Cell::plain(text_or_dash(&spec.to.join(", "))),
            Cell::plain(spec.min_severity.name()),
            Cell::plain(if *delivered_at_ms == 0 { "never".to_owned() } else { format!("{age} ago") }),
            Cell::plain(waiting.to_string()),
            Cell::plain(text_or_dash(failure)),
        ]);
    }
    table.render(style.colour)
}
