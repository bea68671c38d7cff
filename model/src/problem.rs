//! What is wrong in a cluster, and the messages about it (decision 43).

use std::collections::BTreeMap;
use std::fmt;

use crate::settings::Receiver;
use crate::{Meta, Name, Timestamp, Uid};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Severity {
    Info,
    #[default]
    Warning,
    Critical,
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Critical => "critical",
        })
    }
}

/// All texts, so that a new kind is no new stored format.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Problem {
    /// The same for as long as it lasts.
    pub key: String,
    pub kind: String,
    pub severity: Severity,
    pub object_kind: String,
    /// `NAME`, `PROJECT/NAME` or nothing.
    pub object: String,
    pub title: String,
    pub cause: String,
    pub remedy: String,
    pub runbook: String,
}

/// The beginning or the end of a problem.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProblemEvent {
    /// The events of one message share it.
    pub message: Uid,
    pub at: Timestamp,
    pub problem: Problem,
    pub has_ended: bool,
}

/// What receivers have been told, and what waits for them. There is at most one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Notifications {
    pub meta: Meta,
    /// The problems that have begun and not ended, by key.
    pub open: BTreeMap<String, Problem>,
    /// Number of the first of `events`.
    pub first_event: u64,
    pub events: Vec<ProblemEvent>,
    /// One for each receiver.
    pub deliveries: BTreeMap<Name, Delivery>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Delivery {
    /// Number of the first event that the receiver still needs.
    pub next_event: u64,
    pub delivered_at: Option<Timestamp>,
    pub sign_of_life_at: Option<Timestamp>,
    /// Empty unless the last attempt has failed.
    pub failure: String,
}

impl Notifications {
    pub const NAME: &str = "notifications";

    /// The events that a receiver wants and has not got, with their numbers.
    pub fn waiting_for(&self, name: &Name, receiver: &Receiver) -> Vec<(u64, &ProblemEvent)> {
        let next = self.deliveries.get(name).map_or(u64::MAX, |delivery| delivery.next_event);
        // It could learn of its own failure only when that has ended.
        let is_own = |problem: &Problem| problem.object_kind == "receiver" && problem.object == name.as_str();
        let is_wanted = |problem: &Problem| problem.severity >= receiver.min_severity && !is_own(problem);
        let numbered = (self.first_event..).zip(&self.events);
        numbered.filter(|(number, event)| *number >= next && is_wanted(&event.problem)).collect()
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Message {
    /// The same when it is sent again.
    pub id: String,
    pub cluster: String,
    pub at: Timestamp,
    pub content: MessageContent,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MessageContent {
    Changes {
        /// The most urgent first.
        begun: Vec<Problem>,
        ended: Vec<Problem>,
        /// Whether earlier ones were dropped, because too many have waited.
        follows_gap: bool,
    },
    SignOfLife {
        open_problems: usize,
    },
    Test,
}
