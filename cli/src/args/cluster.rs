//! Arguments of `berth cluster`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::token::JoinTokenArgs;

#[derive(Subcommand, Debug)]
pub(crate) enum Verb {
    /// Show the leader, the state and replication lag of each controller, and warnings
    Status,
    /// Write a backup of the running cluster's state to a file, or verify a backup file
    Backup {
        /// Backup file; it must not exist yet, except with --verify. `-` is standard output, or input with --verify
        file: PathBuf,
        /// Verify an existing backup file and show what it contains
        #[arg(long)]
        verify: bool,
    },
    /// Shut down all guests in order, and switch all machines off
    ///
    /// When the machines have power again, the guests start by themselves, in their start order.
    Shutdown(ShutdownArgs),
    /// End a shutdown whose machines are still on, and let the guests start
    Start,
    /// Manage the controllers that are members of the cluster
    #[command(subcommand)]
    Member(MemberVerb),
    /// Transfer leadership to another controller, such as before maintenance of the leader
    TransferLeader {
        /// Controller that becomes the leader [default: the one with the most recent log]
        name: Option<String>,
    },
    /// Install a new version of Berth's system image on all machines, one after the other; stops at the first that fails
    ///
    /// Their VMs restart. With 'berth update start', they keep running.
    Update {
        /// Update file that './x image appliance' has made
        #[arg(value_parser = crate::input::parse_regular_path)]
        file: PathBuf,
        /// Only update this machine; may be repeated
        #[arg(long = "machine", value_name = "NAME")]
        machines: Vec<String>,
        /// Do not ask before machines and their VMs are restarted
        #[arg(long)]
        yes: bool,
    },
    /// Raise the cluster version after all controllers were upgraded
    ///
    /// Until then, all controllers write formats that the previous release can read, so each of them can be downgraded.
    /// Afterwards, none can be downgraded.
    RaiseVersion {
        /// New cluster version [default: the newest that every controller supports]
        #[arg(long, value_name = "VERSION", value_parser = clap::value_parser!(u32).range(1..))]
        to: Option<u32>,
    },
}

#[derive(Subcommand, Debug)]
pub(crate) enum MemberVerb {
    /// List the members
    #[command(alias = "ls")]
    List,
    /// Add a controller: register it, create a join token, wait until it has caught up, and make it a voter
    Add(Add),
    /// Make a learner a voter after it has caught up, if 'add' was interrupted or used --no-wait
    Promote {
        /// Name of the member
        name: String,
        #[command(flatten)]
        waiting: MemberWaitArgs,
    },
    /// Change the address or failure domain of a member
    #[command(after_help = super::common::UPDATE_HELP)]
    Update {
        /// Name of the member
        name: String,
        /// New address after a move: an IP address or DNS name, without port; change its controller.toml yourself
        #[arg(long, value_name = "HOST", required_unless_present = "domain")]
        address: Option<String>,
        /// Failure domain of the member, such as its rack, building or machine
        #[arg(long, value_name = "NAME")]
        domain: Option<String>,
    },
    /// Remove a member from the cluster permanently
    #[command(alias = "delete", alias = "rm")]
    Remove(Remove),
    /// Replace a dead controller with a new one
    Replace(Replace),
}

#[derive(Args, Debug, Clone, Copy)]
pub(crate) struct MemberWaitArgs {
    /// Maximum time to wait until the controller runs and has caught up
    #[arg(long, value_name = "SPAN", value_parser = crate::duration::parse, default_value = "30m")]
    pub(crate) wait_timeout: Duration,
}

#[derive(Args, Debug)]
pub(crate) struct NewMemberArgs {
    /// Address of the new controller: an IP address or DNS name, without port
    #[arg(long, value_name = "HOST")]
    pub(crate) address: String,
    /// Failure domain of the new controller, such as its rack, building or machine
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    pub(crate) domain: String,
    #[command(flatten)]
    pub(crate) join_token: JoinTokenArgs,
    /// Directory of the cluster authority; write a bundle with a certificate from it, instead of creating a join token
    #[arg(long, value_name = "DIR")]
    pub(crate) authority: Option<PathBuf>,
    /// With --authority: sealing key to include in the bundle [default: sealing.key next to the authority directory, if it
    /// exists]
    #[arg(long, value_name = "FILE", requires = "authority", value_parser = crate::input::parse_regular_path)]
    pub(crate) sealing_key: Option<PathBuf>,
    /// With --authority: bundle file to write; it contains private keys [default: NAME.bundle]
    #[arg(long, value_name = "FILE", requires = "authority", value_parser = crate::input::parse_regular_path)]
    pub(crate) out: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) waiting: MemberWaitArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Add {
    /// Name of the new controller, unique in the cluster
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) new_member: NewMemberArgs,
    /// Return after creating the token or bundle; promote the controller later with 'berth cluster member promote'
    #[arg(long)]
    pub(crate) no_wait: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Remove {
    /// Name of the member
    pub(crate) name: String,
    /// Do not ask for confirmation
    #[arg(long)]
    pub(crate) yes: bool,
    /// Remove the member even if no majority of the remaining controllers responds; the cluster may then accept no changes
    #[arg(long)]
    pub(crate) force: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Replace {
    /// Name of the dead member
    pub(crate) dead: String,
    /// Name of the new member
    #[arg(long = "with", value_name = "NAME")]
    pub(crate) with: String,
    #[command(flatten)]
    pub(crate) new_member: NewMemberArgs,
    /// Return after creating the token or bundle; the member is replaced when the new controller has caught up
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub(crate) yes: bool,
}

#[derive(clap::Args, Debug)]
pub(crate) struct ShutdownArgs {
    /// Force off the guests that still run after this time
    #[arg(long, value_name = "SPAN", value_parser = crate::duration::parse_with_unit, default_value = "5m")]
    pub(crate) within: std::time::Duration,
    /// Leave the machines on; the guests stay down until 'berth cluster start'
    #[arg(long)]
    pub(crate) guests_only: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub(crate) yes: bool,
}
