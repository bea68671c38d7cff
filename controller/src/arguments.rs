//! The command line of `berth-controller`.

use std::path::PathBuf;

use clap::{Parser, Subcommand};

use crate::formation::{Init, InviteAdmin, Join, Renew};
use crate::restore::{ForceNewCluster, Restore};

/// Exit code for an invalid configuration (`EX_USAGE` in sysexits.h).
pub const EXIT_INVALID_CONFIG: u8 = 64;

/// Run a Berth controller, or set one up with a command
#[derive(Debug, Parser)]
#[command(name = "berth-controller", version = env!("CARGO_PKG_VERSION"), args_conflicts_with_subcommands = true)]
pub struct Arguments {
    #[command(subcommand)]
    pub command: Option<Command>,
    /// Configuration file of this controller
    #[arg(long, default_value = "/etc/berth/controller.toml")]
    pub config: PathBuf,
    /// Check the configuration and exit: 0 if it is valid, 64 if not
    #[arg(long)]
    pub check_config: bool,
    /// Log format: text or json
    #[arg(long, default_value = "text", env = "BERTH_LOG_FORMAT")]
    pub log_format: berth_telemetry::LogFormat,
    /// Log filter: a level, or levels by module, such as info,berth_control=debug
    #[arg(long, default_value = "info,openraft=error", env = "BERTH_LOG")]
    pub log: String,
}

/// Commands that set up or repair a controller, instead of running it.
#[derive(Debug, Subcommand)]
#[expect(missing_docs, reason = "the help of a command is the documentation of its arguments")]
pub enum Command {
    Init(Init),
    Join(Join),
    Renew(Renew),
    InviteAdmin(InviteAdmin),
    Restore(Restore),
    ForceNewCluster(ForceNewCluster),
    RunUpdate(berth_update::updater::RunUpdate),
}

impl Command {
    /// Runs the command and returns its output.
    pub fn run(&self) -> anyhow::Result<String> {
        match self {
            Self::Init(init) => init.run(),
            Self::Join(join) => join.run(),
            Self::Renew(renew) => renew.run(),
            Self::InviteAdmin(invite) => invite.run(),
            Self::Restore(restore) => restore.run(),
            Self::ForceNewCluster(force) => force.run(),
            Self::RunUpdate(update) => update.run("berth-controller.service"),
        }
    }
}
