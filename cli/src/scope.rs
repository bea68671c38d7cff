//! Completes the commands that messages suggest. Without the options that chose the cluster and the project, they would act
//! somewhere else, and without a placeholder for what only the user knows, they would look ready to paste.

use berth_text::shell::quote;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};

const COMMAND_START: &str = "'berth ";

#[derive(Clone, Debug, Default)]
pub(crate) struct Scope {
    /// Each option with its quoted value. Those from the environment hold for the next command anyway.
    options: Vec<(String, String)>,
    /// None leaves the arguments as they are.
    grammar: Option<fn() -> Command>,
}

impl Scope {
    pub(crate) fn new(matches: &ArgMatches) -> Self {
        let typed = |name: &str| {
            let value = matches.get_raw(name)?.next()?;
            let is_typed = matches.value_source(name) == Some(ValueSource::CommandLine);
            is_typed.then(|| (format!("--{name}"), quote(&value.to_string_lossy())))
        };
        let options = ["config", "cluster", "project"].into_iter().filter_map(typed).collect();
        Self { options, grammar: Some(crate::command) }
    }

    /// Completes each command that a message has between quotes.
    pub(crate) fn add_to_commands(&self, message: &str) -> String {
        let grammar = self.grammar.filter(|_| message.contains(COMMAND_START)).map(|build| build());
        let complete = |part: &str| {
            let Some((command, rest)) = part.split_once('\'').filter(|(command, _)| !command.contains('\n')) else {
                return part.to_owned();
            };
            let (own, passed_on) = command.split_at(command.find(" -- ").unwrap_or(command.len()));
            let given: Vec<_> = own.split(' ').collect();
            let mut added =
                grammar.as_ref().filter(|_| passed_on.is_empty()).map_or_default(|root| placeholders(root, &given));
            let missing = self.options.iter().filter(|(option, _)| !given.contains(&option.as_str()));
            added.extend(missing.map(|(option, value)| format!(" {option} {value}")));
            format!("{own}{}{passed_on}'{rest}", added.concat())
        };
        let mut parts = message.split(COMMAND_START);
        let start = parts.next().map(str::to_owned);
        start.into_iter().chain(parts.map(complete)).collect::<Vec<_>>().join(COMMAND_START)
    }
}

/// What a command requires beyond these arguments, each after a space.
fn placeholders(root: &Command, given: &[&str]) -> Vec<String> {
    let value_name = |argument: &Arg| match argument.get_value_names() {
        Some([name, ..]) => name.to_string(),
        _ => argument.get_id().as_str().to_uppercase(),
    };
    let is_named = |argument: &Arg, text: &str| match text.strip_prefix("--") {
        Some(long) => argument.get_long() == Some(long),
        None => argument.get_short().is_some_and(|short| text == format!("-{short}")),
    };
    let (mut command, mut positionals, mut missing) = (root, 0, Vec::new());
    let mut rest = given.iter();
    while let Some(text) = rest.next() {
        let mut options = command.get_arguments().chain(root.get_arguments());
        if let Some(option) = options.find(|option| is_named(option, text)) {
            if option.get_action().takes_values() && rest.next().is_none() {
                missing.push(format!(" {}", value_name(option)));
            }
        } else if let Some(inner) = command.find_subcommand(text) {
            (command, positionals) = (inner, 0);
        } else {
            positionals += 1;
        }
    }
    let open = command.get_positionals().skip(positionals).filter(|argument| argument.is_required_set());
    missing.extend(open.map(|argument| format!(" {}", value_name(argument))));
    for option in command.get_arguments().filter(|argument| argument.is_required_set()) {
        if let Some(long) = option.get_long().filter(|_| !given.iter().any(|text| is_named(option, text))) {
            missing.push(format!(" --{long} {}", value_name(option)));
        }
    }
    missing
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scope(line: &str) -> Scope {
        Scope::new(&crate::command().get_matches_from(line.split(' ')))
    }

    #[test]
    fn suggested_command_gets_the_typed_options() {
        assert_eq!(
            scope("berth --cluster east vm list -p shop")
                .add_to_commands("it's off: 'berth vm start a', or 'berth --project b vm list'"),
            "it's off: 'berth vm start a --cluster east --project shop', or 'berth --project b vm list --cluster east'"
        );
    }

    #[test]
    fn suggested_command_shows_what_it_lacks() {
        assert_eq!(
            scope("berth vm list").add_to_commands(
                "'berth host remove --never-returns', 'berth apply -f', 'berth instancetype create a'"
            ),
            "'berth host remove --never-returns NAME', 'berth apply -f FILE', 'berth instancetype create a --cpus COUNT --memory AMOUNT'"
        );
    }
}
