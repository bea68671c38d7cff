//! Lists of commands that are too long to read without headings.

use std::fmt::Write as _;

use clap::Command;

/// A heading, and the names of its commands.
pub(super) type Group = (&'static str, &'static [&'static str]);

const PROGRAM: &[Group] = &[
    ("Virtual machines", &["vm", "instancetype", "preference", "secret"]),
    ("Guest clusters", &["kube"]),
    ("Manifests", &["apply", "delete", "edit", "export"]),
    ("Problems", &["health", "silence", "receiver", "support"]),
    ("Storage", &["image", "volume", "snapshot", "backup", "pool", "storageclass", "ceph", "job"]),
    ("Networks", &["network", "lb", "address"]),
    ("Hosts and controllers", &["host", "cluster", "appliance", "update", "capacity", "top", "preflight"]),
    ("Moving VMs", &["migration", "ha", "budget", "proposals"]),
    (
        "Projects and access",
        &["login", "web", "auth", "project", "account", "role", "sso", "token", "authority", "kubeconfig"],
    ),
    ("History", &["history", "audit"]),
    ("This program", &["completion", "man", "version"]),
];

const VM: &[Group] = &[
    ("Create and delete", &["create", "clone", "import", "export", "adopt", "delete"]),
    ("Inspect", &["list", "show", "events", "usage", "explain", "watch"]),
    ("Start and stop", &["start", "stop", "restart", "reboot", "reset", "pause", "resume"]),
    ("Change", &["update", "label", "notes", "rename", "move", "migrate", "disk", "cd", "nic"]),
    ("Connect", &["console", "ssh", "port-forward", "vnc", "screenshot", "agent"]),
];

pub(super) fn of(path: &str) -> &'static [Group] {
    match path {
        "berth" => PROGRAM,
        "berth vm" => VM,
        _ => &[],
    }
}

/// Replaces the list of commands in the help, because clap has only one heading for them.
pub(super) fn apply(command: Command, path: &str) -> Command {
    if of(path).is_empty() {
        return command;
    }
    let (header, literal) = (*command.get_styles().get_header(), *command.get_styles().get_literal());
    let width = command.get_subcommands().map(|child| child.get_name().len()).max().unwrap_or_default();
    let mut list = String::new();
    for (heading, names) in of(path) {
        let _ = writeln!(list, "{header}{heading}:{header:#}");
        for name in *names {
            let about =
                command.find_subcommand(name).and_then(Command::get_about).expect("groups name commands with help");
            let _ = writeln!(list, "  {literal}{name:width$}{literal:#}  {about}");
        }
        list.push('\n');
    }
    command.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{list}'{path} help COMMAND' shows the options of a command.\n\n\
         {header}Global options:{header:#}\n{{options}}{{after-help}}"
    ))
}
