//! The command line `berth`.
//!
//! Arguments become settings, settings become a client, and each command is a file in `commands/`. Standard output contains
//! only data; progress, notes and errors go to standard error. Output is built in two pure steps: a response of the API
//! becomes a view (the crate `berth-view`), which is also what `--output json|yaml` prints, and a view becomes text (`render/`).

mod args;
mod attach;
mod client;
mod cloud_config;
mod commands;
mod console;
mod duration;
mod exit;
mod failure;
mod field_names;
mod health;
mod help;
mod input;
mod invocation;
mod local_time;
mod managed_config;
mod manifest;
mod policy_rule;
mod preflight;
mod printer;
mod progress;
mod redact;
#[cfg(test)]
mod released;
mod render;
mod scope;
mod settings;
mod sizes;
mod stdio;
mod wait;

use std::io::Write as _;
use std::process::ExitCode;

use clap::CommandFactory as _;
use clap::builder::Resettable;

use crate::args::Args;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::invocation::Invocation;
use crate::printer::Printer;

/// The clap command with its whole help; also for shell completion and manual pages.
pub fn command() -> clap::Command {
    help::complete(Args::command())
}

/// Parses a manifest into requests, or returns the error message. `source` is the file name that errors mention.
pub fn read_manifest(source: &str, text: &str) -> Result<Vec<berth_proto::v1::CreateVmRequest>, String> {
    manifest::parse_vms(source, text, "").map_err(|failure| failure.render(false))
}

/// Parses the arguments of this process. An environment variable that is set but empty has no effect.
fn parse_args() -> Result<(Args, Invocation), clap::Error> {
    let mut command = command().mut_args(|arg| {
        let is_empty = arg.get_env().and_then(std::env::var_os).is_some_and(|value| value.is_empty());
        if is_empty { arg.env(Resettable::Reset) } else { arg }
    });
    let matches = command.try_get_matches_from_mut(std::env::args_os())?;
    let args = Args::from_matches(&mut command, &matches)?;
    let words: Vec<_> = std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    Ok((args, Invocation::new(&command, &matches, &words)))
}

/// Runs the program with the arguments of this process.
pub fn main() -> ExitCode {
    let (args, invocation) = match parse_args() {
        Ok(parsed) => parsed,
        Err(error) => {
            let status = if error.use_stderr() { usage_status() } else { ExitStatus::Ok };
            // A closed pipe is no error here: `berth --help | head -1`.
            let _ = print_usage(&error);
            return status.into();
        }
    };
    let mut printer = Printer::for_process(args.global.quiet, args.global.no_color, invocation.scope.clone());
    for warning in sizes::option_warnings(&invocation) {
        printer.print_warning(&warning);
    }
    let runtime = match tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return report(&mut printer, &Failure::from(error)).into(),
    };
    let status = match runtime.block_on(commands::run(args, &mut printer)) {
        Ok(status) => status,
        Err(failure) => report(&mut printer, &field_names::as_typed(failure, &invocation)),
    };
    // A thread may still wait for standard input; it must not delay the exit.
    runtime.shutdown_background();
    status.into()
}

/// A monitoring system would read the usual code for wrong arguments as critical.
fn usage_status() -> ExitStatus {
    let matches = command().ignore_errors(true).try_get_matches();
    if matches.is_ok_and(|matches| matches.subcommand_name() == Some("health")) {
        let _ = writeln!(std::io::stdout(), "UNKNOWN: wrong arguments");
        return ExitStatus::Health(health::State::Unknown);
    }
    ExitStatus::Usage
}

/// The parser repeats a wrong argument as it is, between the sequences of its own colours.
fn print_usage(error: &clap::Error) -> std::io::Result<()> {
    if error.use_stderr() && std::env::args_os().any(|word| word.to_string_lossy().contains(char::is_control)) {
        return std::io::stderr().write_all(berth_text::terminal::escape(&error.to_string()).as_bytes());
    }
    error.print()
}

fn report(printer: &mut Printer, failure: &Failure) -> ExitStatus {
    if !failure.is_closed_pipe() {
        printer.print_failure(failure);
    }
    failure.status()
}
