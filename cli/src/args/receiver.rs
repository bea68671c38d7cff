//! Arguments of `berth receiver`. Its options are also the spec in manifests and output.

use std::path::PathBuf;

use berth_proto::v1;
use berth_view::keywords;
use clap::{Args, Subcommand, ValueEnum};
use serde::{Deserialize, Serialize};

#[derive(Subcommand, Debug)]
pub(crate) enum Verb {
    /// Create a receiver, or replace all its settings
    Set {
        /// Name of the receiver, a DNS label
        name: String,
        #[command(flatten)]
        spec: Box<ReceiverSpec>,
        /// Certificate authorities of the server, in PEM [default: those of the controllers' machines]
        #[arg(long, value_name = "FILE", value_parser = crate::input::parse_regular_path)]
        ca_file: Option<PathBuf>,
    },
    /// List receivers, and whether they accept messages
    #[command(alias = "ls")]
    List,
    /// Send a test message, and fail unless it is accepted
    Test {
        /// Name of the receiver
        name: String,
    },
    /// Delete a receiver, with the messages that wait for it
    #[command(alias = "rm")]
    Delete {
        /// Name of the receiver
        name: String,
    },
}

#[derive(Args, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct ReceiverSpec {
    /// Webhook, with the scheme https or http; or mail server, with smtp (STARTTLS), smtps or smtp+plain
    #[arg(long)]
    pub(crate) url: String,
    /// Sender of the mails
    #[arg(long, value_name = "ADDRESS")]
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<String>,
    /// Recipient of the mails; may be repeated
    #[arg(long, value_name = "ADDRESS")]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) to: Vec<String>,
    /// User at the mail server
    #[arg(long, value_name = "NAME")]
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<String>,
    /// Secret with the password of that user, or with the key that signs webhooks
    #[arg(long, value_name = "[PROJECT/]NAME")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) secret: Option<String>,
    #[arg(skip)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ca: Option<String>,
    /// Do not send less urgent problems
    #[arg(long, value_name = "SEVERITY", value_enum, default_value_t)]
    #[serde(default)]
    pub(crate) min_severity: Severity,
    /// Send a message at this interval, at least 5m, to show that the cluster lives
    #[arg(long = "sign-of-life", value_name = "SPAN", value_parser = parse_seconds)]
    #[serde(skip_serializing_if = "Option::is_none")]
    sign_of_life_seconds: Option<u64>,
}

#[derive(ValueEnum, Serialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Severity {
    Info,
    #[default]
    Warning,
    Critical,
}

keywords!(Severity { "info" => Info, "warning" => Warning, "critical" => Critical, });

impl Severity {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

impl From<v1::Severity> for Severity {
    fn from(wire: v1::Severity) -> Self {
        match wire {
            v1::Severity::Info => Self::Info,
            v1::Severity::Warning | v1::Severity::Unspecified => Self::Warning,
            v1::Severity::Critical => Self::Critical,
        }
    }
}

/// Never 0, which would mean none.
fn parse_seconds(text: &str) -> Result<u64, String> {
    Ok(crate::duration::parse_with_unit(text)?.as_secs().max(1))
}

pub(super) fn unless_empty(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

impl From<ReceiverSpec> for v1::ReceiverSpec {
    fn from(spec: ReceiverSpec) -> Self {
        let ReceiverSpec { url, from, to, user, secret, ca, min_severity, sign_of_life_seconds } = spec;
        let [from, user, secret, ca] = [from, user, secret, ca].map(Option::unwrap_or_default);
        let min_severity = i32::from(match min_severity {
            Severity::Info => v1::Severity::Info,
            Severity::Warning => v1::Severity::Warning,
            Severity::Critical => v1::Severity::Critical,
        });
        Self { url, from, to, user, secret, ca, min_severity, sign_of_life_seconds: sign_of_life_seconds.unwrap_or(0) }
    }
}

impl From<v1::ReceiverSpec> for ReceiverSpec {
    fn from(wire: v1::ReceiverSpec) -> Self {
        let min_severity = wire.min_severity().into();
        let v1::ReceiverSpec { url, from, to, user, secret, ca, min_severity: _, sign_of_life_seconds } = wire;
        let [from, user, secret, ca] = [from, user, secret, ca].map(unless_empty);
        let sign_of_life_seconds = (sign_of_life_seconds > 0).then_some(sign_of_life_seconds);
        Self { url, from, to, user, secret, ca, min_severity, sign_of_life_seconds }
    }
}
