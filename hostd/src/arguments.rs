//! Command line of `berth-hostd`.

use std::path::PathBuf;

use berth_telemetry::{BUILD_INFO, LogFormat};
use clap::{Parser, Subcommand};

#[cfg(feature = "sim")]
use crate::fleet;
use crate::join::Join;

/// Exit code for an invalid configuration (`EX_USAGE` of sysexits.h).
pub const EXIT_INVALID_CONFIG: u8 = 64;

/// Run the VMs that the controllers assign to this host
#[derive(Debug, Parser)]
#[command(name = "berth-hostd", version = BUILD_INFO.version)]
pub struct Arguments {
    /// Read the configuration from this file
    #[arg(long, value_name = "FILE", default_value = "/etc/berth/hostd.toml")]
    pub config: PathBuf,
    /// Check the configuration and exit
    #[arg(long)]
    pub check_config: bool,
    /// Write log lines in this format: text or json
    #[arg(long, value_name = "FORMAT", default_value = "text", env = "BERTH_LOG_FORMAT")]
    pub log_format: LogFormat,
    /// Log at this level, or at levels by module such as info,berth_hostd=debug
    #[arg(long, value_name = "FILTER", default_value = "info", env = "BERTH_LOG")]
    pub log: String,
    #[cfg(feature = "sim")]
    #[command(flatten)]
    pub fleet: fleet::FleetArgs,
    #[command(subcommand)]
    pub command: Option<Command>,
}

#[derive(Debug, Subcommand)]
#[expect(missing_docs, reason = "the help of a command is the documentation of its arguments")]
pub enum Command {
    /// Test whether KVM can run guest code on this machine, and print the result
    Preflight,
    Join(Join),
    /// Run the keeper, which stops protected VMs when this host has lost both the leader and its pools
    Keeper,
    RunUpdate(berth_update::updater::RunUpdate),
    /// Run the helper that sets up Ceph; systemd starts it when it is needed
    Ceph,
    /// Move other work off the dedicated threads of VMs; systemd starts it when the daemon asks for that
    Isolate,
    /// Read a backup for a guest or for libguestfs; systemd starts it when it is needed
    ReadBackup,
}
