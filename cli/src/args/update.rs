//! Arguments of `berth update`.

use std::time::Duration;

use clap::builder::BoolishValueParser;
use clap::{Args, Subcommand};

use super::common::FollowArgs;

#[derive(Subcommand, Debug)]
pub(crate) enum Verb {
    /// Show the versions in the channel, the last rollout, and VMs on an old QEMU
    Status {
        /// Follow a running rollout first; exits with 1 unless it is done
        #[arg(long)]
        wait: bool,
    },
    /// Read the source of updates now, and show what it offers
    Check,
    /// Show or change the source, the channel and the maintenance window
    Settings(SettingsArgs),
    /// Show the plan of a rollout, and start it
    Start(StartArgs),
    /// Pause the rollout; machines that are being updated finish
    Pause(RequestArgs),
    /// Continue a paused rollout, or try again after a failure
    Resume {
        /// Leave this machine out; may be repeated
        #[arg(long, value_name = "NAME")]
        skip: Vec<String>,
        /// Ignore the maintenance window from now on
        #[arg(long)]
        now: bool,
        #[command(flatten)]
        waiting: FollowArgs,
        #[command(flatten)]
        request: RequestArgs,
    },
    /// Return the machines of the last rollout to their previous versions, at once
    Rollback {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        waiting: FollowArgs,
        #[command(flatten)]
        request: RequestArgs,
    },
    /// End the rollout; machines keep the versions that they have
    Cancel(RequestArgs),
}

#[derive(Args, Debug)]
pub(crate) struct RequestArgs {
    /// Request ID, a UUIDv7; requests with the same ID are executed only once
    #[arg(long, value_name = "UUID")]
    pub(crate) request_id: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct SettingsArgs {
    /// URL of the directory with the index, or a path that every controller has; '' for none
    #[arg(long, value_name = "URL")]
    pub(crate) source: Option<String>,
    /// Public key that './x publish' prints [default: that of the system image]
    #[arg(long, value_name = "HEX")]
    pub(crate) publisher_key: Option<String>,
    /// HTTP proxy for the source; '' for none
    #[arg(long, value_name = "URL")]
    pub(crate) proxy: Option<String>,
    /// alpha, beta, early-access, stable or rock-solid: a version is offered after 0, 0, 7, 14 or 30 days
    #[arg(long, value_name = "NAME")]
    pub(crate) channel: Option<String>,
    /// Roll out an offered version without approval
    #[arg(long, value_name = "BOOL", value_parser = BoolishValueParser::new(), num_args = 0..=1, default_missing_value = "true")]
    pub(crate) automatic: Option<bool>,
    /// Maintenance window, such as 'Sat,Sun 22:00-04:00 Europe/Berlin', in UTC without a zone; '' for any time
    #[arg(long, value_name = "TIMES")]
    pub(crate) window: Option<String>,
    /// Hosts of one rack that are updated at once; 0 for a tenth of all hosts, from 1 to 20
    #[arg(long, value_name = "COUNT")]
    pub(crate) batch_size: Option<u32>,
    /// Time for the drain of a machine, and again for its update
    #[arg(long, value_name = "SPAN", value_parser = crate::duration::parse_with_unit)]
    pub(crate) machine_timeout: Option<Duration>,
    /// Migrate VMs that run on an old QEMU
    #[arg(long, value_name = "BOOL", value_parser = BoolishValueParser::new(), num_args = 0..=1, default_missing_value = "true")]
    pub(crate) renew_vms: Option<bool>,
    #[command(flatten)]
    pub(crate) request: RequestArgs,
}

#[derive(Args, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is an option")]
pub(crate) struct StartArgs {
    /// Version to install [default: the newest that the channel offers]
    #[arg(value_name = "VERSION")]
    pub(crate) release: Option<String>,
    /// Run /etc/berth-update on every machine that has it, regardless of what the channel offers
    #[arg(long, conflicts_with = "release")]
    pub(crate) packages: bool,
    /// Only update this machine; may be repeated
    #[arg(long = "machine", value_name = "NAME")]
    pub(crate) machines: Vec<String>,
    /// Ignore the maintenance window
    #[arg(long)]
    pub(crate) now: bool,
    /// Only show the plan
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) waiting: FollowArgs,
    #[command(flatten)]
    pub(crate) request: RequestArgs,
}
