//! Arguments of `berth silence`.

use std::time::Duration;

use clap::{Args, Subcommand};

#[derive(Subcommand, Debug)]
pub(crate) enum SilenceVerb {
    /// Silence problems for a time, in place of any silence with the same kind and object
    Create {
        #[command(flatten)]
        problems: ProblemFilter,
        /// How long the silence lasts, at most 365d
        #[arg(long = "for", value_name = "SPAN", value_parser = crate::duration::parse_with_unit)]
        lasting: Duration,
        /// Reason for the silence
        #[arg(long, value_name = "TEXT")]
        comment: Option<String>,
    },
    /// List the silences that are in force
    #[command(alias = "ls")]
    List,
    /// End the silence that has exactly this kind and object
    #[command(alias = "rm")]
    Delete(ProblemFilter),
}

// An empty value is refused, because an unset variable would silence everything.
#[derive(Args, Debug)]
pub(crate) struct ProblemFilter {
    /// Kind of problem as in 'berth health', such as HostLost [default: all]
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) kind: Option<String>,
    /// Host, pool, VM or other subject of the problems, as in 'berth health' [default: all]
    #[arg(long, value_name = "[PROJECT/]NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) object: Option<String>,
}
