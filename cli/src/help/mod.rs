//! Completes the help that clap derives from `args`: names of kinds, groups of commands, and examples.

mod examples;
mod groups;
#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;

use clap::builder::StyledStr;
use clap::{Arg, Command};

use crate::exit::EXIT_CODES_HELP;

/// What the objects of a command are called: with the indefinite article, and in the plural.
#[derive(Clone, Copy)]
struct Kind(&'static str, &'static str);

/// The kind that a command and those below it are about.
fn kind_of(path: &str) -> Option<Kind> {
    let name = path.strip_prefix("berth ")?;
    Some(match name.strip_prefix("history ").unwrap_or(name) {
        "vm" => Kind("a VM", "VMs"),
        "host" => Kind("a host", "hosts"),
        "volume" => Kind("a volume", "volumes"),
        "image" => Kind("an image", "images"),
        "snapshot" => Kind("a snapshot", "snapshots"),
        "backup" => Kind("a backup", "backups"),
        "pool" => Kind("a pool", "pools"),
        "storageclass" => Kind("a storage class", "storage classes"),
        "migration" => Kind("a migration", "migrations"),
        "drain" => Kind("a drained host", "drained hosts"),
        "rollout-machine" => Kind("a machine", "machines"),
        "migration policy" | "migration-policy" => Kind("a migration policy", "migration policies"),
        "budget" => Kind("a disruption budget", "disruption budgets"),
        "kube" => Kind("a guest cluster", "guest clusters"),
        "job" => Kind("a job", "jobs"),
        "instancetype" => Kind("an instance type", "instance types"),
        "preference" => Kind("a preference", "preferences"),
        "project" => Kind("a project", "projects"),
        "secret" => Kind("a secret", "secrets"),
        "account" => Kind("an account", "accounts"),
        "role" => Kind("a role", "roles"),
        "token" => Kind("a token", "tokens"),
        "network" => Kind("a network", "networks"),
        "network policy" | "policy" => Kind("a network policy", "network policies"),
        "lb" => Kind("a load balancer", "load balancers"),
        "address" => Kind("an external address", "external addresses"),
        "network peer" => Kind("a BGP peer", "BGP peers"),
        "address pool" => Kind("an address pool", "address pools"),
        _ => return None,
    })
}

/// Completes the help of the program and of all its commands.
pub(crate) fn complete(program: Command) -> Command {
    let program = complete_command(program, "berth", None);
    let examples = program.get_after_help().map_or_default(ToString::to_string);
    program.after_long_help(format!("{examples}\n\n{EXIT_CODES_HELP}"))
}

fn complete_command(mut command: Command, path: &str, parent_kind: Option<Kind>) -> Command {
    let kind = kind_of(path).or(parent_kind);
    if let Some(about) = with_kind(command.get_about(), kind) {
        command = command.about(about);
    }
    if let Some(examples) = examples::text(path) {
        let before = command.get_after_help().map_or_default(|text| format!("{text}\n\n"));
        command = command.after_help(before + &examples);
    }
    let command = command.mut_args(|arg| complete_argument(arg, kind)).mut_subcommands(|child| {
        let path = format!("{path} {}", child.get_name());
        complete_command(child, &path, kind)
    });
    groups::apply(command, path)
}

fn complete_argument(mut arg: Arg, kind: Option<Kind>) -> Arg {
    if let Some(help) = with_kind(arg.get_help(), kind) {
        arg = arg.help(help);
    }
    // Keywords are accepted in any letter case, as in manifests.
    let takes_values = arg.get_action().takes_values();
    arg.ignore_case(takes_values)
}

/// Fills in the placeholders of a text that several kinds share; `None` if it has none.
fn with_kind(text: Option<&StyledStr>, kind: Option<Kind>) -> Option<String> {
    let (text, Kind(with_article, plural)) = (text?.to_string(), kind?);
    let (_, singular) = with_article.split_once(' ')?;
    let fill = || text.replace("{a_kind}", with_article).replace("{kinds}", plural).replace("{kind}", singular);
    text.contains('{').then(fill)
}
