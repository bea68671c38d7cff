//! The command lines of `berth`, `berth-controller` and `berth-hostd`.

use std::collections::BTreeSet;

use berth_released::{check, release_to_write, releases};
use clap::{Arg, ArgAction, Command, CommandFactory};

const BROKEN: &str = "\
Scripts and systemd units use these commands, flags, values, defaults and environment variables. Keep an old name as an alias, and
give a new argument a default.";

fn programs() -> [Command; 3] {
    [
        berth_cli::command(),
        berth_controller::arguments::Arguments::command(),
        berth_hostd::arguments::Arguments::command(),
    ]
}

#[test]
fn released_commands_and_flags_remain() {
    let mut lines = BTreeSet::new();
    for mut program in programs() {
        program.build();
        let name = program.get_name().to_owned();
        list_command(&name, &program, true, &mut lines);
    }
    check("commands", &lines, BROKEN);
}

/// Complete command lines also cover what clap does not list: which values are valid, and which arguments depend on
/// each other.
#[test]
fn released_command_lines_parse() {
    for release in releases() {
        let path = release.dir.join("command-lines.txt");
        let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        for line in text.lines().filter(|line| !line.is_empty()) {
            let arguments: Vec<_> = line.split(' ').collect();
            let program = programs().into_iter().find(|program| program.get_name() == arguments[0]);
            let program = program.unwrap_or_else(|| panic!("{line}: no such program"));
            if let Err(error) = program.try_get_matches_from(&arguments) {
                panic!("this command of release {} is rejected today:\n  {line}\n{error}\n{BROKEN}", release.version);
            }
        }
    }
}

/// Otherwise, a new command could be missing from the command lines of the next release.
#[test]
fn written_command_lines_cover_every_command() {
    let Some(release) = release_to_write() else { return };
    let path = release.dir.join("command-lines.txt");
    let text = std::fs::read_to_string(&path)
        .unwrap_or_else(|error| panic!("copy {} from the release before and extend it: {error}", path.display()));
    let covered: BTreeSet<_> = text.lines().filter_map(command_of).collect();
    let mut missing = Vec::new();
    for program in programs() {
        leaves(program.get_name(), &program, &mut |path| {
            missing.extend((!covered.contains(path)).then(|| path.to_owned()));
        });
    }
    assert!(missing.is_empty(), "{} has no line for: {missing:#?}", path.display());
}

/// `berth vm agent info` of `berth vm agent web-1 info`.
fn command_of(line: &str) -> Option<String> {
    let arguments: Vec<_> = line.split(' ').collect();
    let program = programs().into_iter().find(|program| program.get_name() == arguments[0])?;
    let matches = program.try_get_matches_from(&arguments).ok()?;
    let (mut path, mut inner) = (arguments[0].to_owned(), &matches);
    while let Some((name, next)) = inner.subcommand() {
        path = format!("{path} {name}");
        inner = next;
    }
    Some(path)
}

fn leaves(path: &str, command: &Command, visit: &mut impl FnMut(&str)) {
    if !command.is_subcommand_required_set() {
        visit(path);
    }
    for child in command.get_subcommands() {
        leaves(&format!("{path} {}", child.get_name()), child, visit);
    }
}

/// `path` is how the command is called, such as `berth vm create`.
fn list_command(path: &str, command: &Command, is_program: bool, lines: &mut BTreeSet<String>) {
    lines.insert(path.to_owned());
    lines.extend(command.get_all_aliases().map(|alias| format!("{path} alias {alias}")));
    if command.is_subcommand_required_set() {
        lines.insert(format!("{path} requires a subcommand"));
    }
    // Global flags are listed once, where they are defined; clap copies them into each subcommand.
    let own = |arg: &&Arg| is_program || !(arg.is_global_set() || ["help", "version"].contains(&arg.get_id().as_str()));
    for arg in command.get_arguments().filter(own) {
        list_argument(path, command, arg, lines);
    }
    for child in command.get_subcommands().filter(|child| child.get_name() != "help") {
        list_command(&format!("{path} {}", child.get_name()), child, false, lines);
    }
}

fn list_argument(path: &str, command: &Command, arg: &Arg, lines: &mut BTreeSet<String>) {
    let aliases = arg.get_all_aliases().unwrap_or_default();
    // A flag that was renamed offers the same under its former name.
    let names = aliases.into_iter().chain(arg.get_long()).map(|name| format!("--{name}"));
    for name in names.chain([name_of(arg)]) {
        list_offers(&format!("{path} {name}"), arg, lines);
    }
    for other in command.get_arg_conflicts_with(arg) {
        lines.insert(format!("{path} {} excludes {}", name_of(arg), name_of(other)));
    }
    if arg.is_required_set() {
        lines.insert(format!("{path} requires {}", name_of(arg)));
    }
}

/// `subject` is the command with one name of the argument.
fn list_offers(subject: &str, arg: &Arg, lines: &mut BTreeSet<String>) {
    let mut add = |fact: String| {
        lines.insert(format!("{subject} {fact}"));
    };
    if let (Some(short), Some(_)) = (arg.get_short(), arg.get_long()) {
        add(format!("short -{short}"));
    }
    for alias in arg.get_all_aliases().unwrap_or_default() {
        add(format!("alias --{alias}"));
    }
    for alias in arg.get_all_short_aliases().unwrap_or_default() {
        add(format!("alias -{alias}"));
    }
    if arg.is_global_set() {
        add("is accepted by every command".to_owned());
    }
    let values = arg.get_num_args().expect("clap sets it when it builds the command");
    for (count, text) in [(0, "takes no value"), (1, "takes one value"), (2, "takes several values")] {
        if (values.min_values()..=values.max_values()).contains(&count) {
            add(text.to_owned());
        }
    }
    if matches!(arg.get_action(), ArgAction::Append | ArgAction::Count) {
        add("may be repeated".to_owned());
    }
    if let Some(delimiter) = arg.get_value_delimiter() {
        add(format!("separates values at {delimiter}"));
    }
    if values.takes_values() {
        for value in arg.get_possible_values() {
            value.get_name_and_aliases().for_each(|name| add(format!("value {name}")));
        }
        for value in arg.get_default_values() {
            add(format!("default {:?}", value.to_string_lossy()));
        }
    }
    if let Some(variable) = arg.get_env() {
        add(format!("environment {}", variable.to_string_lossy()));
    }
    lines.insert(subject.to_owned());
}

/// `--cpus`, `-o`, or `[1]` for the first argument without a flag. A hidden alias is the name under which a flag was first
/// released.
fn name_of(arg: &Arg) -> String {
    let former_name = arg.get_aliases().and_then(|aliases| aliases.first().copied());
    match (former_name.or_else(|| arg.get_long()), arg.get_short(), arg.get_index()) {
        (Some(long), _, _) => format!("--{long}"),
        (None, Some(short), _) => format!("-{short}"),
        (None, None, index) => format!("[{}]", index.expect("clap numbers positional arguments")),
    }
}
