//! Arguments of `berth job`, and of every command that starts a job.

use std::time::Duration;

use clap::{Args, Subcommand};

#[derive(Subcommand, Debug)]
pub(crate) enum Verb {
    /// List running jobs and the latest that have ended, oldest first
    #[command(alias = "ls")]
    List {
        /// Include those of all projects
        #[arg(short = 'A', long)]
        all_projects: bool,
    },
    /// Show a job with its progress or its result
    Show {
        /// UID of the job
        uid: String,
    },
    /// Wait until a job has ended; exits with 1 if it failed
    Wait {
        /// UID of the job
        uid: String,
        /// Maximum time to wait [default: no limit]
        #[arg(long, value_name = "SPAN", value_parser = crate::duration::parse)]
        wait_timeout: Option<Duration>,
    },
    /// Cancel a job and remove what it was creating; one that is nearly done may still succeed
    Cancel {
        /// UID of the job
        uid: String,
        /// Request ID, a UUIDv7; requests with the same ID are executed only once
        #[arg(long, value_name = "UUID")]
        request_id: Option<String>,
        #[command(flatten)]
        waiting: JobWaitArgs,
    },
}

#[derive(Args, Debug, Clone, Copy, Default)]
pub(crate) struct JobWaitArgs {
    /// Wait until the job has ended; this is the default
    #[arg(long, overrides_with = "wait")]
    pub(crate) wait: bool,
    /// Return without waiting for the job; see 'berth job'
    #[arg(long, conflicts_with = "wait")]
    pub(crate) no_wait: bool,
    /// Maximum time to wait; the job continues after it [default: no limit]
    #[arg(long, value_name = "SPAN", value_parser = crate::duration::parse)]
    pub(crate) wait_timeout: Option<Duration>,
}
