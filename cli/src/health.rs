//! The problems of a cluster as the result of a monitoring plugin.

use berth_proto::v1;
use berth_view::API_VERSION;
use serde::Serialize;

use crate::args::receiver::Severity;
use crate::exit::ExitStatus;
use crate::failure::Failure;

/// The numbers are the exit codes.
#[derive(Serialize, Clone, Copy, PartialEq, Eq, Debug)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) enum State {
    Ok = 0,
    Warning = 1,
    Critical = 2,
    Unknown = 3,
}

#[derive(Serialize, Debug)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Health {
    api_version: &'static str,
    kind: &'static str,
    pub(crate) state: State,
    pub(crate) summary: String,
    /// None if the cluster has not answered.
    pub(crate) counts: Option<Counts>,
    pub(crate) problems: Vec<Problem>,
    /// Number of problems that the controller has left out of its list.
    pub(crate) unlisted: u64,
}

/// A silenced problem counts only as such.
#[derive(Serialize, Clone, Copy, Debug)]
pub(crate) struct Counts {
    pub(crate) critical: u64,
    pub(crate) warning: u64,
    pub(crate) info: u64,
    pub(crate) silenced: u64,
}

#[derive(Serialize, Debug)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Problem {
    key: String,
    pub(crate) kind: String,
    pub(crate) severity: Severity,
    object_kind: String,
    pub(crate) object: String,
    pub(crate) title: String,
    pub(crate) cause: String,
    pub(crate) remedy: String,
    pub(crate) runbook: String,
    pub(crate) silenced: bool,
}

impl From<v1::Problem> for Problem {
    fn from(wire: v1::Problem) -> Self {
        let severity = wire.severity().into();
        let v1::Problem { key, kind, severity: _, object_kind, object, title, cause, remedy, runbook, silenced } = wire;
        Self { key, kind, severity, object_kind, object, title, cause, remedy, runbook, silenced }
    }
}

impl Health {
    pub(crate) fn new(answer: v1::ListProblemsResponse, lists_silenced: bool) -> Self {
        let [critical, warning, info] = [Severity::Critical, Severity::Warning, Severity::Info].map(|severity| {
            let kinds = answer.counts.iter().filter(|kind| severity == kind.severity().into());
            kinds.map(|kind| u64::from(kind.count)).sum::<u64>()
        });
        let silenced = answer.counts.iter().map(|kind| u64::from(kind.silenced)).sum();
        let problems: Vec<Problem> =
            answer.problems.into_iter().filter(|problem| lists_silenced || !problem.silenced).map(Into::into).collect();
        let state = match (critical, warning) {
            (0, 0) => State::Ok,
            (0, _) => State::Warning,
            _ => State::Critical,
        };
        let first = problems.iter().find(|problem| !problem.silenced && problem.severity != Severity::Info);
        let summary = match (critical + warning, first) {
            (0, _) => "nothing needs attention".to_owned(),
            (1, Some(first)) => first.title.clone(),
            (count, Some(first)) => format!("{}, and {} more", first.title, count - 1),
            (count, None) => format!("problems: {count}"),
        };
        let total = critical + warning + info + if lists_silenced { silenced } else { 0 };
        let unlisted = total.saturating_sub(problems.len() as u64);
        let counts = Some(Counts { critical, warning, info, silenced });
        Self { api_version: API_VERSION, kind: "Health", state, summary, counts, problems, unlisted }
    }

    pub(crate) fn of_failure(failure: &Failure) -> Self {
        let state = if failure.status() == ExitStatus::Unavailable { State::Critical } else { State::Unknown };
        let summary = failure.to_string();
        Self {
            api_version: API_VERSION,
            kind: "Health",
            state,
            summary,
            counts: None,
            problems: Vec::new(),
            unlisted: 0,
        }
    }
}
