//! Arguments of `berth snapshot`, most of which `berth backup` has too.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::clone::CloneArgs;
use super::common::{JobWaitArgs, ListArgs, ObjectArgs, parse_key_value};

#[derive(Subcommand, Debug)]
pub(crate) enum Verb {
    /// Create {a_kind} of a volume or of all disks of a VM, also while it runs
    #[group(skip)]
    Create {
        #[command(flatten)]
        common: Create,
        /// Save the memory of the running VM too, so that a restore continues it; the guest is paused meanwhile
        #[arg(long, conflicts_with_all = ["volume", "freeze"])]
        with_memory: bool,
    },
    /// Restore the original disks from {a_kind}; their VM must be stopped. On a terminal, this asks for confirmation
    #[group(skip)]
    Restore {
        #[command(flatten)]
        common: Restore,
        #[command(flatten)]
        parts: Parts,
    },
    /// Manage schedules, which create and delete snapshots
    #[command(subcommand)]
    Schedule(ScheduleVerb),
    #[command(flatten)]
    Shared(SharedVerb),
}

#[derive(Subcommand, Debug)]
pub(crate) enum ScheduleVerb {
    /// Create a schedule; its first snapshots are taken at once
    Create(Schedule),
    /// List the schedules of snapshots
    #[command(alias = "ls")]
    List,
    /// Change the given settings of a schedule
    Update(Schedule),
    /// Delete a schedule; its snapshots stay
    #[command(alias = "rm")]
    Delete {
        /// Name of the schedule
        name: String,
    },
}

#[derive(Args, Debug)]
pub(crate) struct Schedule {
    /// Name of the schedule, a DNS label
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) rules: super::backup::ScheduleRules,
}

#[derive(Args, Debug, Default)]
pub(crate) struct Parts {
    /// Restore only this disk; vm/NAME is the boot disk; may be repeated
    #[arg(long = "volume", value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) volumes: Vec<String>,
    /// Let the VM boot at its next start, although the snapshot has its memory
    #[arg(long)]
    pub(crate) without_memory: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Restore {
    #[command(flatten)]
    pub(crate) object: ObjectArgs,
    /// Do not ask for confirmation
    #[arg(long)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) waiting: JobWaitArgs,
}

#[derive(Subcommand, Debug)]
pub(crate) enum SharedVerb {
    /// List {kinds} with their sources and sizes
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        args: ListArgs,
        /// Only those of the VM that had this name
        #[arg(long, value_name = "NAME")]
        vm: Option<String>,
    },
    /// Show {a_kind} with its disks, and how consistent their data is
    Show {
        /// Name of the {kind}
        name: String,
    },
    /// Create a VM from {a_kind} of a VM; for one disk, use 'berth volume create --from-snapshot'
    Clone {
        /// Name of the {kind}
        name: String,
        #[command(flatten)]
        clone: CloneArgs,
    },
    /// Download a disk of {a_kind} as a qcow2 file that needs no other file
    Export(Export),
    /// Delete {a_kind} with its data; on a terminal, this asks for confirmation
    #[command(alias = "rm")]
    Delete {
        #[command(flatten)]
        object: ObjectArgs,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("source").args(["vm", "volume"]).required(true))]
pub(crate) struct Create {
    /// Name of the {kind}, a DNS label
    pub(crate) name: String,
    /// VM whose boot disk and volumes are saved
    #[arg(long, value_name = "NAME")]
    pub(crate) vm: Option<String>,
    /// Volume that is saved; vm/NAME is the boot disk of a VM
    #[arg(long, value_name = "NAME")]
    pub(crate) volume: Option<String>,
    /// Pool to store it in [default: that of each disk; for a backup, the only backup pool]
    #[arg(long, value_name = "NAME")]
    pub(crate) pool: Option<String>,
    /// How long the guest's file systems may stay frozen, at most 60s; 0 does not freeze them [default: 10s]
    #[arg(long, value_name = "SPAN", value_parser = parse_freeze)]
    pub(crate) freeze: Option<Duration>,
    /// Label to add; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_key_value)]
    pub(crate) labels: Vec<(String, String)>,
    /// Request ID, a UUIDv7; requests with the same ID are executed only once
    #[arg(long, value_name = "UUID")]
    pub(crate) request_id: Option<String>,
    #[command(flatten)]
    pub(crate) waiting: JobWaitArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Export {
    /// Name of the {kind}
    pub(crate) name: String,
    /// File to write; it appears when it is complete and verified
    #[arg(value_parser = crate::input::parse_regular_path)]
    pub(crate) file: PathBuf,
    /// Which disk, if there are several; vm/NAME is the boot disk
    #[arg(long, value_name = "NAME")]
    pub(crate) volume: Option<String>,
    /// Replace the file if it exists
    #[arg(long)]
    pub(crate) force: bool,
}

fn parse_freeze(text: &str) -> Result<Duration, String> {
    if matches!(text, "0" | "0s" | "0ms") { Ok(Duration::ZERO) } else { crate::duration::parse(text) }
}
