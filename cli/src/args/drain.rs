//! Arguments of `berth host drain` and `berth budget`.

use std::time::Duration;

use berth_view::spec::{Selection, Share};
use clap::{ArgGroup, Args, Subcommand};

use super::common::{FollowArgs, ObjectArgs};

#[derive(Args, Debug)]
pub(crate) struct Drain {
    /// Name of the host
    pub(crate) name: String,
    /// Only show the plan; exits with 1 if a VM cannot leave
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Disturb no further VM after this time [default: 1h]
    #[arg(long, value_name = "SPAN", value_parser = crate::duration::parse)]
    pub(crate) deadline: Option<Duration>,
    /// End the running drain; the host stays cordoned, and VMs that have left do not return
    #[arg(long, conflicts_with_all = ["dry_run", "deadline", "yes", "wait", "wait_timeout"])]
    pub(crate) cancel: bool,
    /// Do not ask for confirmation if the cluster would lose a majority without the machine
    #[arg(long)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) waiting: FollowArgs,
    /// Request ID, a UUIDv7; requests with the same ID are executed only once
    #[arg(long, value_name = "UUID")]
    pub(crate) request_id: Option<String>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum BudgetVerb {
    /// Create a disruption budget
    #[command(group = ArgGroup::new("limit").args(["min_available", "max_unavailable"]).required(true))]
    Create {
        /// Name of the disruption budget, a DNS label
        name: String,
        /// Selector of its VMs, such as app=web; '*' selects all of the project
        #[arg(short = 'l', long, value_name = "SELECTOR")]
        selector: Selection,
        #[command(flatten)]
        limit: LimitArgs,
        /// Request ID, a UUIDv7; requests with the same ID are executed only once
        #[arg(long, value_name = "UUID")]
        request_id: Option<String>,
    },
    /// List disruption budgets, with the number of VMs that may be disturbed now
    #[command(alias = "ls")]
    List {
        /// Show the budgets of all projects
        #[arg(short = 'A', long)]
        all_projects: bool,
    },
    /// Show a disruption budget
    Show {
        /// Name of the disruption budget
        name: String,
    },
    /// Change the selector or the limit of a disruption budget
    Update {
        #[command(flatten)]
        object: ObjectArgs,
        /// Selector of its VMs, such as app=web; '*' selects all of the project
        #[arg(short = 'l', long, value_name = "SELECTOR", required_unless_present_any = ["min_available", "max_unavailable"])]
        selector: Option<Selection>,
        #[command(flatten)]
        limit: LimitArgs,
    },
    /// Delete a disruption budget
    #[command(alias = "rm")]
    Delete(ObjectArgs),
}

#[derive(Args, Debug, Clone, Copy)]
pub(crate) struct LimitArgs {
    /// So many of its VMs must stay available, such as 2 or 75%
    #[arg(long, value_name = "COUNT|PERCENT", conflicts_with = "max_unavailable")]
    pub(crate) min_available: Option<Share>,
    /// So many of its VMs may be unavailable, such as 1 or 25%
    #[arg(long, value_name = "COUNT|PERCENT")]
    pub(crate) max_unavailable: Option<Share>,
}
