//! Arguments of `berth backup`.

use std::path::PathBuf;

use berth_model::{Bytes, TimeZone};
use berth_view::spec::{Interval, TimeOfDay};
use clap::builder::NonEmptyStringValueParser;
use clap::{ArgAction, Args, Subcommand};

use super::common::{JobWaitArgs, ObjectArgs, parse_key_value};
use super::snapshot;

#[derive(Subcommand, Debug)]
pub(crate) enum Verb {
    /// Create a backup of a volume or of all disks of a VM, also while it runs
    Create(CreateBackup),
    /// Restore a VM or volume: replace the data of the original, or create it again as it was
    ///
    /// An original that exists must be stopped, and on a terminal this asks for confirmation. With any option of new
    /// objects, no data is replaced.
    Restore(RestoreBackup),
    /// Restore VMs that no longer exist, each from its newest good backup, in their start order
    RestoreVms(RestoreVms),
    /// List the file systems of a backup, or a directory in one of them
    Files {
        /// Name of the backup
        name: String,
        /// Directory in the guest: /sda1/etc, or /etc if only one file system has it
        #[arg(default_value = "/")]
        path: PathBuf,
    },
    /// Download a file of a guest from a backup, or a directory as a tar archive
    Download(Download),
    #[command(flatten)]
    Shared(snapshot::SharedVerb),
    /// Read all data of a backup, and compare it with its checksums
    Verify {
        #[command(flatten)]
        object: ObjectArgs,
        #[command(flatten)]
        waiting: JobWaitArgs,
    },
    /// Show when each VM was last backed up and verified
    Status {
        /// Show the VMs of all projects
        #[arg(long, short = 'A')]
        all_projects: bool,
        /// Show only VMs of which a schedule has no recent good backup
        #[arg(long)]
        overdue: bool,
    },
    /// Manage schedules, which create, verify and delete backups
    #[command(subcommand)]
    Schedule(ScheduleVerb),
    /// List the backups in a directory or bucket, without a cluster
    Inspect(Store),
    /// Write a disk as a raw file, or a state of the cluster, from a directory or bucket, without a cluster
    Extract(Extract),
}

#[derive(Args, Debug)]
pub(crate) struct CreateBackup {
    #[command(flatten)]
    pub(crate) common: snapshot::Create,
    /// Read the whole disks, and check and repair the data that is shared with earlier backups
    #[arg(long)]
    pub(crate) full: bool,
}

#[derive(Args, Debug)]
pub(crate) struct RestoreBackup {
    #[command(flatten)]
    pub(crate) common: snapshot::Restore,
    /// Restore only this disk; vm/NAME is the boot disk
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) volume: Option<String>,
    #[command(flatten)]
    pub(crate) new: NewObjects,
}

// An empty value, as from an unset variable, would turn a copy into a replacement of the original.
#[derive(Args, Debug, Default, PartialEq, Eq)]
#[command(next_help_heading = "New objects")]
pub(crate) struct NewObjects {
    /// Another name for the VM, or for the single volume
    #[arg(long = "name", value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) new_name: Option<String>,
    /// Another project than that of the backup
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) to_project: Option<String>,
    /// Another network for the NICs that were in OLD; may be repeated
    #[arg(long = "network", value_name = "OLD=NEW", value_parser = parse_key_value)]
    pub(crate) networks: Vec<(String, String)>,
    /// Storage class or pool of all disks [default: the one that each had, or the default class]
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) class: Option<String>,
    /// Attach the volumes that still exist as they are, and restore only the others
    #[arg(long)]
    pub(crate) keep_volumes: bool,
    /// Create the VM without starting it
    #[arg(long)]
    pub(crate) halted: bool,
    /// Start the VM at once, and fill its disks while it runs
    #[arg(long, conflicts_with_all = ["halted", "volume"])]
    pub(crate) instant: bool,
}

#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("vms").args(["selector", "all_vms"]).required(true))]
#[expect(clippy::struct_excessive_bools, reason = "each is a switch that a person sets or does not")]
pub(crate) struct RestoreVms {
    /// Restore the VMs that had these labels: app=shop
    #[arg(long, short = 'l', value_name = "SELECTOR", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) selector: Option<String>,
    /// Restore all VMs, regardless of their labels
    #[arg(long)]
    pub(crate) all_vms: bool,
    /// Select VMs in all projects, and not only in the current one
    #[arg(long, short = 'A')]
    pub(crate) all_projects: bool,
    /// Use only the backups in this pool
    #[arg(long, value_name = "NAME")]
    pub(crate) pool: Option<String>,
    /// Use only backups of at least this age: 12h, 3d
    #[arg(long, value_name = "SPAN")]
    pub(crate) older_than: Option<Interval>,
    /// Storage class or pool of all disks [default: the one that each had, or the default class]
    #[arg(long, value_name = "NAME")]
    pub(crate) class: Option<String>,
    /// Attach the volumes that still exist as they are, and restore only the others
    #[arg(long)]
    pub(crate) keep_volumes: bool,
    /// Start each VM at once, and fill its disks while it runs
    #[arg(long)]
    pub(crate) instant: bool,
    /// Only show which VMs fit, and how long they take
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub(crate) yes: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Download {
    /// Name of the backup
    pub(crate) name: String,
    /// File or directory in the guest: /sda1/etc/hosts, or /etc/hosts if only one file system has it
    pub(crate) path: PathBuf,
    /// File to write; it appears when it is complete and verified
    #[arg(value_parser = crate::input::parse_regular_path)]
    pub(crate) file: PathBuf,
    /// Replace the file if it exists
    #[arg(long)]
    pub(crate) force: bool,
}

#[derive(Subcommand, Debug)]
pub(crate) enum ScheduleVerb {
    /// Create a schedule in a backup pool; its first backups start at once, and without a rule all are kept
    Create(ScheduleSettings),
    /// List the schedules of all pools
    #[command(alias = "ls")]
    List,
    /// Change the given settings of a schedule
    Update(ScheduleSettings),
    /// Delete a schedule; its backups stay
    #[command(alias = "rm")]
    Delete(ScheduleName),
}

#[derive(Args, Debug, Default)]
pub(crate) struct ScheduleName {
    /// Name of the schedule, a DNS label
    pub(crate) name: String,
    /// Backup pool of the schedule [default: the only one that fits]
    #[arg(long, value_name = "NAME")]
    pub(crate) pool: Option<String>,
}

#[derive(Args, Debug, Default)]
pub(crate) struct ScheduleRules {
    /// Save the VMs with these labels: backup=daily
    #[arg(long, short = 'l', value_name = "SELECTOR")]
    pub(crate) selector: Option<String>,
    /// Save all VMs, regardless of their labels
    #[arg(long, conflicts_with = "selector")]
    pub(crate) all_vms: bool,
    /// Select VMs in all projects, and not only in the current one
    #[arg(long, short = 'A')]
    pub(crate) all_projects: bool,
    /// Interval between {kinds}: 6h, 7d [default: 1d]
    #[arg(long, value_name = "SPAN")]
    pub(crate) every: Option<Interval>,
    /// Time of day from which intervals are counted; 7d means on Sundays [default: 00:00]
    #[arg(long, value_name = "HH:MM")]
    pub(crate) at: Option<TimeOfDay>,
    /// Time zone of --at and of the days that are kept: Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE")]
    pub(crate) time_zone: Option<TimeZone>,
    /// Keep so many of the newest {kinds} of each VM
    #[arg(long, value_name = "COUNT")]
    pub(crate) keep_last: Option<u32>,
    /// Keep the newest {kind} of so many days
    #[arg(long, value_name = "COUNT")]
    pub(crate) keep_daily: Option<u32>,
    /// Keep the newest {kind} of so many weeks
    #[arg(long, value_name = "COUNT")]
    pub(crate) keep_weekly: Option<u32>,
    /// Keep the newest {kind} of so many months
    #[arg(long, value_name = "COUNT")]
    pub(crate) keep_monthly: Option<u32>,
    /// Keep the newest {kind} of so many years
    #[arg(long, value_name = "COUNT")]
    pub(crate) keep_yearly: Option<u32>,
    /// Delete all {kinds} of a VM this long after the VM was deleted: 90d [default: never]
    #[arg(long, value_name = "SPAN")]
    pub(crate) keep_deleted: Option<Interval>,
    /// Never delete the {kinds} of deleted VMs
    #[arg(long, conflicts_with = "keep_deleted")]
    pub(crate) keep_deleted_forever: bool,
}

#[derive(Args, Debug, Default)]
pub(crate) struct ScheduleSettings {
    #[command(flatten)]
    pub(crate) schedule: ScheduleName,
    #[command(flatten)]
    pub(crate) rules: ScheduleRules,
    /// Save the state of the cluster, like 'berth cluster backup'
    #[arg(long, value_name = "true|false", action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true", hide_possible_values = true)]
    pub(crate) cluster_state: Option<bool>,
    /// Verify each backup when it is new, and again after this time
    #[arg(long, value_name = "SPAN")]
    pub(crate) verify_every: Option<Interval>,
    /// Do not verify the backups of this schedule
    #[arg(long, conflicts_with = "verify_every")]
    pub(crate) no_verify: bool,
    /// Limit for backups that run at once, and likewise for verifications [default: 4]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) max_running: Option<u32>,
    /// Limit per second for each backup or verification: 100MiB; 0 means none
    #[arg(long, value_name = "AMOUNT")]
    pub(crate) bandwidth: Option<Bytes>,
}

#[derive(Args, Debug)]
pub(crate) struct Store {
    /// Directory of the pool, or URL of its bucket
    pub(crate) location: String,
    /// File with the key of an encrypted pool
    #[arg(long, value_name = "FILE")]
    pub(crate) key_file: Option<PathBuf>,
    /// For a bucket: file with the access key and the secret key, such as ~/.aws/credentials
    #[arg(long, value_name = "FILE")]
    pub(crate) s3_keys: Option<PathBuf>,
    /// For a bucket: its region [default: us-east-1]
    #[arg(long, requires = "s3_keys")]
    pub(crate) region: Option<String>,
    /// For a bucket: file with a further certificate authority to trust
    #[arg(long, value_name = "FILE", requires = "s3_keys")]
    pub(crate) s3_ca: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub(crate) struct Extract {
    #[command(flatten)]
    pub(crate) store: Store,
    /// Name of the backup, or ID of the disk, as 'berth backup inspect' shows them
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
