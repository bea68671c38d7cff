//! Arguments of `berth vm usage` and `berth host usage`.

use std::time::Duration;

use berth_model::Timestamp;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use clap::{Arg, Args, ValueEnum as _};

use super::Output;

/// The part of a history to show.
#[derive(Args, Debug, Clone)]
#[command(arg = output_with_csv())]
pub(crate) struct UsageArgs {
    /// How much time to show, up to now or to --until: 30m, 6h, 7d [default: 1h]
    #[arg(long, value_name = "SPAN", value_parser = crate::duration::parse, conflicts_with = "from")]
    pub(crate) last: Option<Duration>,
    /// Beginning: '2026-12-21 14:00' or 14:00 in local time, or 2026-12-21T14:00:00Z
    #[arg(long, value_name = "TIME", value_parser = crate::local_time::parse)]
    pub(crate) from: Option<Timestamp>,
    /// End, in the same formats [default: now]
    #[arg(long, value_name = "TIME", value_parser = crate::local_time::parse)]
    pub(crate) until: Option<Timestamp>,
    /// Length of a step, for which averages and peaks are computed; at most 1000 steps [default: depends on the range]
    #[arg(long, value_name = "SPAN", value_parser = crate::duration::parse)]
    pub(crate) step: Option<Duration>,
}

/// The global option `--output`, as it appears in the help and completions of commands that print CSV.
pub(super) fn output_with_csv() -> Arg {
    let formats = PossibleValuesParser::new(["table", "json", "yaml", "csv"]);
    Arg::new("output")
        .short('o')
        .long("output")
        .env("BERTH_OUTPUT")
        .value_name("table|json|yaml|csv")
        .hide_possible_values(true)
        .default_value("table")
        .value_parser(formats.try_map(|name| Output::from_str(&name, true)))
        .help("Output format")
        .help_heading("Global options")
}
