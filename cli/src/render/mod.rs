//! Views as text for people. All functions are pure. Colour is an argument, and text is clear without it.

pub(crate) mod account;
pub(crate) mod appliance;
pub(crate) mod backup;
pub(crate) mod capacity;
pub(crate) mod ceph;
pub(crate) mod chart;
pub(crate) mod cluster;
pub(crate) mod csv;
pub(crate) mod drain;
pub(crate) mod event;
pub(crate) mod failover;
pub(crate) mod guest;
pub(crate) mod guest_cluster;
pub(crate) mod history;
pub(crate) mod host;
pub(crate) mod image;
pub(crate) mod instancetype;
pub(crate) mod job;
pub(crate) mod migration;
pub(crate) mod network;
pub(crate) mod network_object;
pub(crate) mod pool;
pub(crate) mod preference;
pub(crate) mod preflight;
pub(crate) mod problem;
pub(crate) mod project;
pub(crate) mod restore;
pub(crate) mod secret;
pub(crate) mod snapshot;
pub(crate) mod table;
pub(crate) mod top;
pub(crate) mod update;
pub(crate) mod usage;
pub(crate) mod vm;
pub(crate) mod vm_import;
pub(crate) mod volume;

#[cfg(test)]
mod tests;

use berth_model::{Bytes, Timestamp};
use berth_text::terminal::single_line;
use berth_view::ConditionView;
use serde::Serialize;

use crate::args::Output;
use crate::duration::format_age;
use crate::failure::Failure;
use table::{Cell, Table};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Style {
    pub(crate) colour: bool,
    /// Current time, from which ages are computed.
    pub(crate) now: Timestamp,
}

/// Formats a value as JSON or YAML, or as text with `human`.
pub(crate) fn output<T: Serialize>(
    output: Output,
    value: &T,
    human: impl FnOnce() -> String,
) -> Result<String, Failure> {
    match output {
        Output::Table => Ok(human()),
        Output::Csv => Err(Failure::usage("this command cannot print CSV")),
        Output::Json => serde_json::to_string_pretty(value)
            .map(|text| text + "\n")
            .map_err(|error| Failure::failed(format!("cannot print this as JSON: {error}")).code("BE-9001")),
        Output::Yaml => serde_saphyr::to_string(value)
            .map(|text| if text.ends_with('\n') { text } else { text + "\n" })
            .map_err(|error| Failure::failed(format!("cannot print this as YAML: {error}")).code("BE-9001")),
    }
}

/// `2026-11-21T09:17:42.001Z (3m ago)`.
fn time_with_age(time: Timestamp, style: Style) -> String {
    format!("{time} ({} ago)", format_age(style.now.since(time)))
}

/// Lines of `label:  value` with aligned values.
pub(crate) fn fields(rows: &[(&str, String)]) -> String {
    let width = rows.iter().map(|(label, _)| label.len()).max().unwrap_or_default() + 1;
    let lines: Vec<_> = rows
        .iter()
        .map(|(label, value)| format!("{:<width$}  {}\n", single_line(*label) + ":", single_line(value)))
        .collect();
    lines.concat()
}

/// The same as [`fields`], indented below a heading.
fn section(heading: &str, rows: &[(&str, String)]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    format!("\n{heading}\n{}", indented(&fields(rows)))
}

fn indented(text: &str) -> String {
    text.lines().map(|line| if line.is_empty() { "\n".to_owned() } else { format!("  {line}\n") }).collect()
}

fn key_value_list<'a>(map: impl IntoIterator<Item = (&'a String, &'a String)>) -> String {
    map.into_iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(", ")
}

fn conditions(conditions: &[ConditionView], style: Style) -> String {
    if conditions.is_empty() {
        return String::new();
    }
    let mut table = Table::new(["TYPE", "STATUS", "REASON", "SINCE", "MESSAGE"]);
    for ConditionView { kind, status, reason, message, since } in conditions {
        table.add_row([
            Cell::plain(kind),
            Cell::plain(status),
            Cell::plain(reason),
            Cell::plain(format_age(style.now.since(*since))),
            Cell::plain(message),
        ]);
    }
    format!("\nConditions\n{}", indented(&table.render(style.colour)))
}

/// The first characters of a digest, enough to distinguish images.
fn short_digest(sha256: &str) -> String {
    sha256.chars().take(12).collect()
}

/// A memory size with one decimal, for tables: `12.3GiB`.
fn rounded_size(Bytes(bytes): Bytes) -> String {
    let units = [("TiB", 1_u64 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20)];
    match units.into_iter().find(|(_, unit)| bytes >= *unit) {
        Some((name, unit)) => {
            let tenths = u128::from(bytes) * 10 / u128::from(unit);
            format!("{}.{}{name}", tenths / 10, tenths % 10)
        }
        None => format!("{bytes}B"),
    }
}

/// The same for amounts of data, which may be small.
pub(crate) fn data_size(bytes: u64) -> String {
    if (1 << 10..1 << 20).contains(&bytes) { format!("{}KiB", bytes >> 10) } else { rounded_size(Bytes(bytes)) }
}

/// The value of an option as users write it.
pub(crate) fn keyword(value: &impl clap::ValueEnum) -> String {
    value.to_possible_value().expect("no value is skipped").get_name().to_owned()
}

/// `1 VM` or `2 VMs`.
pub(crate) fn counted(count: usize, noun: &str) -> String {
    if count == 1 { format!("1 {noun}") } else { format!("{count} {noun}s") }
}

fn yes_or_no(value: bool) -> &'static str {
    if value { "yes" } else { "no" }
}

fn text_or_dash(text: &str) -> &str {
    if text.is_empty() { "-" } else { text }
}
