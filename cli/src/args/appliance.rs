//! Arguments of `berth appliance`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub(crate) enum ApplianceVerb {
    /// Show the ports, addresses and disks of a machine
    Show {
        /// Name of a host or controller
        name: String,
        /// Print only its settings, as a file for 'configure'
        #[arg(long)]
        settings: bool,
    },
    /// Replace its networks, time servers and serial port; a change that cuts it off is undone
    Configure {
        /// Name of a host or controller
        name: String,
        /// File with all settings, as in the answers for the installer
        #[arg(short, long, value_name = "FILE")]
        file: PathBuf,
        /// Time after which the machine undoes a change that is not confirmed, from 30s to 1h
        #[arg(long, value_name = "SPAN", default_value = "2m", value_parser = crate::duration::parse)]
        undo_after: Duration,
        /// Leave the confirmation to 'berth appliance confirm', after checks of your own
        #[arg(long)]
        no_confirm: bool,
        /// Only check the settings
        #[arg(long, conflicts_with = "no_confirm")]
        dry_run: bool,
    },
    /// Keep the settings that a machine is trying
    Confirm {
        /// Name of a host or controller
        name: String,
    },
    /// Give a mirrored system a disk in place of the one that it has lost
    ReplaceDisk {
        /// Name of a host or controller
        name: String,
        /// Path of the new disk
        device: String,
        /// The same path again, to overwrite a disk that contains something
        #[arg(long, value_name = "DEVICE")]
        erase: Option<String>,
    },
}
