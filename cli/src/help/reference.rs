//! Writes the reference of commands, docs/commands.md, from the help.

use std::fmt::Write as _;
use std::path::Path;

use clap::{Arg, Command};

use super::groups;
use super::tests::all_commands;
use crate::exit::EXIT_CODES_HELP;

const INTRODUCTION: &str = "\
# Commands

The commands and options of `berth`, as `berth help COMMAND` shows them. This page is generated from the help:
`UPDATE_GOLDEN=1 cargo test -p berth-cli reference` rewrites it.
";

/// Options that many commands have. They are described once.
const COMMON_OPTIONS: [(&str, &str); 3] = [
    ("request-id", "Request ID, a UUIDv7; requests with the same ID are executed only once"),
    ("expected-uid", "Fail unless the object has this UID"),
    ("expected-revision", "Fail unless the object is at this revision"),
];

const TABLE_HEAD: &str = "\n| argument | meaning |\n|---|---|\n";

fn reference() -> String {
    let commands = all_commands();
    let (_, program) = &commands[0];
    let mut page = format!("{INTRODUCTION}\n| topic | commands |\n|---|---|\n");
    for (heading, names) in groups::of("berth") {
        let links: Vec<_> = names.iter().map(|name| format!("[{name}](#berth-{name})")).collect();
        let _ = writeln!(page, "| {heading} | {} |", links.join(", "));
    }
    page.push_str("\n## Global options\n\nEvery command accepts these.\n");
    write_arguments(&mut page, program);
    let _ = write!(page, "\nMany commands that change an object also accept these.\n{TABLE_HEAD}");
    for (long, meaning) in COMMON_OPTIONS {
        let _ = writeln!(page, "| `--{long}` | {meaning} |");
    }
    let _ = writeln!(page, "\n## Exit codes and configuration\n\n```text\n{EXIT_CODES_HELP}\n```");
    for name in groups::of("berth").iter().flat_map(|(_, names)| *names) {
        for (path, command) in commands.iter().filter(|(path, _)| path.split(' ').nth(1) == Some(name)) {
            write_command(&mut page, path, command);
        }
    }
    page
}

fn write_command(page: &mut String, path: &str, command: &Command) {
    let level = if path.split(' ').count() == 2 { "##" } else { "###" };
    let about = command.get_long_about().or_else(|| command.get_about()).unwrap().to_string();
    let paragraphs: Vec<_> = about.split("\n\n").map(|text| format!("{}.", text.trim_end_matches('.'))).collect();
    let _ = writeln!(page, "\n{level} {path}\n\n{}", paragraphs.join("\n\n"));
    write_arguments(page, command);
    let common =
        COMMON_OPTIONS.iter().filter(|(long, _)| command.get_arguments().any(|arg| arg.get_long() == Some(long)));
    let common: Vec<_> = common.map(|(long, _)| format!("`--{long}`")).collect();
    if !common.is_empty() {
        let _ = writeln!(page, "\nAlso accepts {}.", common.join(", "));
    }
    for paragraph in command.get_after_help().map(ToString::to_string).iter().flat_map(|text| text.split("\n\n")) {
        let _ = match paragraph.strip_prefix("Examples:\n  ") {
            Some(lines) => writeln!(page, "\n```sh\n{}\n```", lines.replace("\n  ", "\n")),
            None if paragraph.contains("\n  ") => writeln!(page, "\n```text\n{paragraph}\n```"),
            None => writeln!(page, "\n{paragraph}"),
        };
    }
}

fn write_arguments(page: &mut String, command: &Command) {
    let is_common = |arg: &Arg| COMMON_OPTIONS.iter().any(|(long, _)| arg.get_long() == Some(long));
    let mut arguments: Vec<_> = command.get_arguments().filter(|arg| !is_common(arg) && !arg.is_hide_set()).collect();
    arguments.sort_by_key(|arg| !arg.is_positional());
    if !arguments.is_empty() {
        page.push_str(TABLE_HEAD);
    }
    for arg in arguments {
        let _ = writeln!(page, "| `{}` | {} |", syntax(arg).replace('|', "\\|"), meaning(arg).replace('|', "\\|"));
    }
}

/// Such as `-f, --file FILE`, or `[NAME]`.
fn syntax(arg: &Arg) -> String {
    let value =
        arg.get_value_names().map_or_else(|| arg.get_id().as_str().to_uppercase(), |names| names[0].to_string());
    let Some(long) = arg.get_long() else {
        let marker = if arg.is_last_set() { "-- " } else { "" };
        return if arg.is_required_set() { format!("{marker}{value}") } else { format!("[{marker}{value}]") };
    };
    let short = arg.get_short().map_or_default(|letter| format!("-{letter}, "));
    if !arg.get_action().takes_values() {
        format!("{short}--{long}")
    } else if arg.is_require_equals_set() {
        format!("{short}--{long}[={value}]")
    } else {
        format!("{short}--{long} {value}")
    }
}

fn meaning(arg: &Arg) -> String {
    let mut parts = vec![arg.get_help().unwrap().to_string()];
    let mut add = |title: &str, words: Vec<String>| {
        if !words.is_empty() {
            parts.push(format!("{title}: `{}`", words.join("`, `")));
        }
    };
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values().into_iter().filter(|value| !value.is_hide_set());
        add("Values", values.map(|value| value.get_name().to_owned()).collect());
        let defaults = arg.get_default_values().iter().filter(|value| !value.is_empty());
        add("Default", defaults.map(|value| value.to_string_lossy().into_owned()).collect());
    }
    add("Environment", arg.get_env().iter().map(|name| name.to_string_lossy().into_owned()).collect());
    add("Also", arg.get_all_aliases().iter().flatten().map(|alias| format!("--{alias}")).collect());
    if arg.is_required_set() && !arg.is_positional() {
        parts.push("Required".into());
    }
    parts.join(". ")
}

#[test]
fn reference_of_commands_is_current() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/commands.md");
    let expected = reference();
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, &expected).unwrap();
    }
    let is_current = std::fs::read_to_string(&path).unwrap() == expected;
    assert!(is_current, "docs/commands.md is outdated; run UPDATE_GOLDEN=1 cargo test -p berth-cli reference");
}
