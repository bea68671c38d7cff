//! `berth-appliance`: the services of Berth's system image, and its updates.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use berth_appliance::{boot_partition, install, setup, status, trial};
use berth_update::install::{Update, check_health};
use berth_update::publish::Publish;
use berth_update::{file, orders, received};
use clap::{Parser, Subcommand};

/// Install, set up and update a machine that runs Berth's system image
#[derive(Debug, Parser)]
#[command(name = "berth-appliance", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Update(Update),
    Publish(Publish),
    /// Write the running system to a disk; started by the installation medium
    Install,
    /// Create or join the cluster; started by an installed machine until it succeeds
    Setup,
    /// Show the state of the machine on its consoles
    Status,
    /// Check whether a new version works; otherwise the machine returns to the one before
    CheckHealth,
    /// Install updates that the daemons have received, and restart the machine
    InstallReceived,
    /// Execute an order of the cluster about networks or disks; started by its socket
    Answer,
    /// Use the settings of such an order, and undo them unless they are confirmed
    TrySettings,
    /// Undo settings that were not confirmed before the machine restarted
    UndoSettings,
    /// Mount the boot partition of a mirror, and name the serial port for the next start
    PrepareBoot,
    /// Watch a mirrored system, and keep both disks able to start it
    KeepMirror,
    /// Create an update file from the parts of a version
    CreateUpdate {
        /// Signing key; it is generated if the file does not exist
        #[arg(long, value_name = "FILE")]
        key: PathBuf,
        /// Update file to write; without it, only the public key is printed
        #[arg(long, value_name = "FILE", requires = "parts")]
        out: Option<PathBuf>,
        /// Parts of the version
        parts: Vec<PathBuf>,
    },
}

impl Command {
    fn run(&self) -> Result<String> {
        match self {
            Self::Update(update) => update.run(),
            Self::Publish(publish) => publish.run(orders::now()),
            Self::Install => install::run().map(|()| String::new()),
            Self::Setup => setup::run().map(|()| String::new()),
            Self::Status => status::run().map(|()| String::new()),
            Self::CheckHealth => check_health().map(|()| String::new()),
            Self::InstallReceived => received::install_all().map(|()| String::new()),
            Self::Answer => berth_appliance::orders::answer().map(|()| String::new()),
            Self::TrySettings => trial::run().map(|()| String::new()),
            Self::UndoSettings => trial::undo_after_restart().map(|()| String::new()),
            Self::PrepareBoot => boot_partition::prepare().map(|()| String::new()),
            Self::KeepMirror => boot_partition::keep_mirror().map(|()| String::new()),
            Self::CreateUpdate { key, out, parts } => {
                let key = file::load_or_generate_key(key)?;
                if let Some(out) = out {
                    let parts: Vec<_> = parts.iter().map(PathBuf::as_path).collect();
                    file::create(out, &key, &parts)?;
                }
                Ok(file::public_key(&key) + "\n")
            }
        }
    }
}

#[expect(clippy::print_stdout, reason = "it answers a person or a service manager")]
fn main() -> ExitCode {
    match Arguments::parse().command.run() {
        Ok(text) => {
            print!("{text}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            print_error(&error);
            ExitCode::FAILURE
        }
    }
}

#[expect(clippy::print_stderr, reason = "the operator must see the error even without a log")]
fn print_error(error: &dyn std::fmt::Display) {
    eprintln!("berth-appliance: {}", berth_text::terminal::escape(&format!("{error:#}")));
}
