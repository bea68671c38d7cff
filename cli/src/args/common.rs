//! Options that the commands of several kinds of objects have. In their help, `{kind}` becomes the name of the kind.

use std::time::Duration;

use clap::Args;

/// Ends the help of every command that updates an object.
pub(super) const UPDATE_HELP: &str = "\
An update changes the settings that you name, and keeps the others. A default that came from a changed setting is worked \
out again. Where the help says that options replace several settings together, a warning names what that has removed.";

#[derive(Args, Debug)]
pub(crate) struct ObjectArgs {
    /// Name of the {kind}
    pub(crate) name: String,
    /// Fail unless the {kind} has this UID
    #[arg(long, value_name = "UID")]
    pub(crate) expected_uid: Option<String>,
    /// Fail unless the {kind} is at this revision
    #[arg(long, value_name = "REVISION")]
    pub(crate) expected_revision: Option<u64>,
    /// Request ID, a UUIDv7; requests with the same ID are executed only once
    #[arg(long, value_name = "UUID")]
    pub(crate) request_id: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct SelectorArgs {
    /// Only {kinds} whose labels match, such as app=web,tier!=cache
    #[arg(short = 'l', long, value_name = "SELECTOR", default_value = "", hide_default_value = true)]
    pub(crate) selector: String,
}

// Options of a list of objects that belong to projects.
#[derive(Args, Debug)]
pub(crate) struct ListArgs {
    /// Show those of all projects
    #[arg(short = 'A', long)]
    pub(crate) all_projects: bool,
    #[command(flatten)]
    pub(crate) filter: SelectorArgs,
}

#[derive(Args, Debug, Clone, Copy)]
pub(crate) struct WaitArgs {
    /// Wait until the change has taken effect; this is the default
    #[arg(long, overrides_with = "wait")]
    pub(crate) wait: bool,
    /// Return as soon as the cluster has accepted the request
    #[arg(long, conflicts_with = "wait")]
    pub(crate) no_wait: bool,
    /// Maximum time to wait
    #[arg(long, value_name = "SPAN", value_parser = crate::duration::parse, default_value = "5m")]
    pub(crate) wait_timeout: Duration,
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

// Options of a command that follows migrations or a drain.
#[derive(Args, Debug, Clone, Copy)]
pub(crate) struct FollowArgs {
    /// Wait until the cluster has finished; this is the default
    #[arg(long, overrides_with = "wait")]
    pub(crate) wait: bool,
    /// Return as soon as the cluster has accepted the request
    #[arg(long, conflicts_with = "wait")]
    pub(crate) no_wait: bool,
    /// Maximum time to wait; the cluster continues after it [default: no limit]
    #[arg(long, value_name = "SPAN", value_parser = crate::duration::parse)]
    pub(crate) wait_timeout: Option<Duration>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum LabelChange {
    Set(String, String),
    Remove(String),
}

pub(super) fn parse_label_change(text: &str) -> Result<LabelChange, String> {
    if let Ok((key, value)) = parse_key_value(text) {
        return Ok(LabelChange::Set(key, value));
    }
    match text.strip_suffix('-') {
        Some(key) if !key.is_empty() && !text.contains('=') => Ok(LabelChange::Remove(key.to_owned())),
        _ => Err(format!("{text:?} is neither KEY=VALUE nor KEY-")),
    }
}

pub(crate) fn parse_key_value(text: &str) -> Result<(String, String), String> {
    text.split_once('=')
        .filter(|(key, _)| !key.is_empty())
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .ok_or_else(|| format!("{text:?} is not KEY=VALUE"))
}
