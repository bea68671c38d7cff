//! Arguments of `berth job`.

use std::time::Duration;

use clap::Subcommand;

use super::common::JobWaitArgs;

#[derive(Subcommand, Debug)]
pub(crate) enum Verb {
    /// List running jobs and the latest that have ended, oldest first
    #[command(alias = "ls")]
    List {
        /// Show the jobs of all projects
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
