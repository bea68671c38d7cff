//! Decides whether a failed attempt is final or another controller is tried, and builds the error when the timeout ends.

use std::collections::BTreeMap;
use std::time::Duration;

use berth_pki::ConnectionProblem;
use berth_proto::status::{ApiError, from_status};
use tonic::{Code, Status};

use crate::exit::ExitStatus;
use crate::failure::{self, Failure};

/// Why an attempt failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum AttemptError {
    /// No connection was established, so nothing was sent.
    Connection(ConnectionProblem),
    /// The controller answered with an error, or the connection broke on the way.
    Status(ApiError, Option<ConnectionProblem>),
    /// The controller did not answer within the timeout of an attempt.
    Timeout,
}

impl AttemptError {
    pub(crate) fn from_status(status: &Status) -> Self {
        Self::Status(from_status(status), berth_pki::find_connection_problem(status))
    }

    /// A stream that ended without a message about the reason.
    pub(crate) fn closed_without_reason() -> Self {
        Self::closed_by_server("the stream ended unexpectedly".into())
    }

    /// A controller or host that announced that it closes the stream.
    pub(crate) fn closed_by_server(message: String) -> Self {
        Self::Status(ApiError { grpc_code: Code::Unavailable, code: None, message, hint: None }, None)
    }

    /// Description in one line.
    pub(crate) fn summary(&self) -> String {
        match self {
            Self::Connection(problem) => problem.to_string(),
            Self::Timeout => "no answer in time".into(),
            Self::Status(error, problem) => match (&error.code, problem) {
                (Some(code), _) => format!("{} ({code})", error.message),
                (None, Some(problem)) => problem.to_string(),
                (None, None) if error.message.is_empty() => format!("{:?}", error.grpc_code),
                (None, None) => error.message.clone(),
            },
        }
    }
}

/// What a request does, which decides how a missing answer is handled.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RequestKind {
    /// The request changes nothing, so it may always be repeated.
    Read,
    /// The request changes something, so its outcome can be unknown.
    Write {
        /// Sent with every attempt, so that the change is executed once.
        request_id: String,
        /// Command that shows whether the change was executed.
        check_command: String,
    },
    /// An idempotent change, which needs no request ID.
    Idempotent {
        /// Command that shows whether the change was executed.
        check_command: String,
    },
}

/// What to do after a failed attempt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RetryDecision {
    /// All controllers would give the same answer.
    Final(Failure),
    /// Another controller may answer, or the same one later.
    Retry {
        /// Whether the request may have been executed nevertheless.
        may_have_arrived: bool,
    },
}

pub(crate) fn classify(endpoint: &str, error: &AttemptError) -> RetryDecision {
    match error {
        AttemptError::Timeout => RetryDecision::Retry { may_have_arrived: true },
        AttemptError::Connection(problem) | AttemptError::Status(_, Some(problem))
            if problem.is_credentials_problem() =>
        {
            RetryDecision::Final(Failure::from_connection_problem(endpoint, problem))
        }
        AttemptError::Connection(_) => RetryDecision::Retry { may_have_arrived: false },
        AttemptError::Status(api_error, _) => match (api_error.code.as_deref(), api_error.grpc_code) {
            // No leader, or a failed store. Reported before anything was proposed.
            (Some("BE-5001" | "BE-5003" | "BE-5031"), _) => RetryDecision::Retry { may_have_arrived: false },
            // The controller does not know the outcome, or its timeout ended. Sending the same ID again will tell.
            (Some("BE-5002" | "BE-5004"), _) => RetryDecision::Retry { may_have_arrived: true },
            // Created by the transport, not by Berth: the connection broke, or the controller is shutting down.
            (None, Code::Unavailable | Code::Unknown | Code::Cancelled | Code::DeadlineExceeded | Code::Internal) => {
                RetryDecision::Retry { may_have_arrived: true }
            }
            // Releases only add requests, so the controller is older.
            (None, Code::Unimplemented) => RetryDecision::Final(
                Failure::failed(format!(
                    "controller {endpoint} has an older release, which does not support this request"
                ))
                .code("BE-5062")
                .hint("upgrade all controllers first; 'berth cluster status' shows their versions"),
            ),
            (Some(_) | None, _) => RetryDecision::Final(Failure::from_server(api_error.clone())),
        },
    }
}

/// Errors of all attempts, for the final message.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct AttemptLog {
    last_errors: BTreeMap<String, AttemptError>,
    may_have_arrived: bool,
}

impl AttemptLog {
    /// Stores the last error of each controller.
    pub(super) fn record(&mut self, endpoint: &str, error: &AttemptError, may_have_arrived: bool) {
        self.last_errors.insert(endpoint.to_owned(), error.clone());
        self.may_have_arrived |= may_have_arrived;
    }

    /// Records an attempt that was cut short by the timeout of the request. An earlier error of the controller says more, so
    /// it is kept.
    pub(super) fn record_timeout(&mut self, endpoint: &str, may_have_arrived: bool) {
        self.last_errors.entry(endpoint.to_owned()).or_insert(AttemptError::Timeout);
        self.may_have_arrived |= may_have_arrived;
    }

    /// Message for the user while the request continues.
    pub(super) fn progress_message(&self, left: Duration) -> String {
        let errors: Vec<_> =
            self.last_errors.iter().map(|(endpoint, error)| format!("{endpoint}: {}", error.summary())).collect();
        format!("no answer yet, retrying for another {} s ({})", left.as_secs(), errors.join("; "))
    }

    /// Whether all controllers presented certificates that this client does not trust.
    pub(super) fn is_trust_failure(&self) -> bool {
        let untrusted = |error: &AttemptError| match error {
            AttemptError::Connection(problem) => failure::error_code_for(problem) == "BE-4002",
            AttemptError::Status(..) | AttemptError::Timeout => false,
        };
        !self.last_errors.is_empty() && self.last_errors.values().all(untrusted)
    }

    /// Builds the final error after `tried_for`.
    pub(super) fn into_failure(self, request_kind: &RequestKind, tried_for: Duration) -> Failure {
        let span = format!("{} s", tried_for.as_secs_f32());
        let mut failure = match request_kind {
            RequestKind::Write { request_id, check_command: check } if self.may_have_arrived => Failure::new(
                ExitStatus::OutcomeUnknown,
                format!("the request was sent, but no controller confirmed it within {span}; it may or may not have been executed"),
            )
            .code("BE-5002")
            .hint(format!(
                "check with '{check}' before you repeat the command, if possible with --request-id {request_id}; \
                     it is then executed at most once"
            )),
            RequestKind::Idempotent { check_command: check } if self.may_have_arrived => Failure::new(
                ExitStatus::OutcomeUnknown,
                format!("the request was sent, but no controller confirmed it within {span}; it may or may not have been executed"),
            )
            .code("BE-5002")
            .hint(format!("check with '{check}', or repeat the command; it is not executed twice")),
            RequestKind::Write { .. } | RequestKind::Idempotent { .. } | RequestKind::Read => {
                let code = self.most_helpful_code();
                let what = match code {
                    "BE-5001" => format!("the cluster has no leader at present; tried for {span}"),
                    "BE-4002" => "no controller has a trusted certificate".to_owned(),
                    _ => format!("no controller could process the request within {span}"),
                };
                let failure = Failure::new(failure::exit_status_for(code), what).code(code);
                match code {
                    "BE-5001" => failure.hint("a majority of the controllers must run; see 'berth cluster status', or read with --stale"),
                    "BE-4002" => failure.hint("check that the token, or `ca` in the configuration, belongs to this cluster"),
                    "BE-5003" => failure.hint("check the logs of the controllers: 'journalctl -u berth-controller'"),
                    _ => failure.hint("check that the controllers run and that the endpoints in the configuration are correct"),
                }
            }
        };
        for (endpoint, error) in &self.last_errors {
            failure = failure.note(format!("{endpoint}: {}", error.summary()));
        }
        failure
    }

    /// The most helpful code: no leader if any controller reports that, untrusted certificates only if all have them.
    fn most_helpful_code(&self) -> &'static str {
        let contains = |needle: &str| {
            self.last_errors.values().any(|error| match error {
                AttemptError::Status(api_error, _) => api_error.code.as_deref() == Some(needle),
                AttemptError::Connection(_) | AttemptError::Timeout => false,
            })
        };
        if contains("BE-5001") {
            "BE-5001"
        } else if contains("BE-5003") {
            "BE-5003"
        } else if self.is_trust_failure() {
            "BE-4002"
        } else {
            "BE-5008"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controller_error_outlives_final_timeout() {
        let full = ApiError {
            grpc_code: Code::Unavailable,
            code: Some("BE-5003".into()),
            message: "no room".into(),
            hint: None,
        };
        let mut history = AttemptLog::default();
        history.record("c1:7440", &AttemptError::Status(full, None), false);
        history.record_timeout("c1:7440", true);
        history.record_timeout("c2:7440", true);
        let failure = history.clone().into_failure(&RequestKind::Read, Duration::from_secs(5));
        assert_eq!((failure.status(), failure.code_text()), (ExitStatus::Unavailable, Some("BE-5003")));
        let text = failure.render(false);
        assert!(text.contains("c1:7440: no room (BE-5003)") && text.contains("c2:7440: no answer in time"), "{text}");
        let write = RequestKind::Idempotent { check_command: "berth member list".into() };
        assert_eq!(
            history.into_failure(&write, Duration::from_secs(5)).code_text(),
            Some("BE-5002"),
            "it may have arrived"
        );
    }

    #[test]
    fn repeatable_change_is_unknown_only_if_sent() {
        let request_kind = RequestKind::Idempotent { check_command: "berth cluster member list".into() };
        let mut history = AttemptLog::default();
        history.record("c1:7440", &AttemptError::Connection(ConnectionProblem::Refused), false);
        assert_eq!(
            history.clone().into_failure(&request_kind, Duration::from_secs(1)).status(),
            ExitStatus::Unavailable
        );
        history.record("c2:7440", &AttemptError::Timeout, true);
        let failure = history.into_failure(&request_kind, Duration::from_secs(1));
        assert_eq!((failure.status(), failure.code_text()), (ExitStatus::OutcomeUnknown, Some("BE-5002")));
        assert!(failure.render(false).contains("check with 'berth cluster member list', or repeat the command"));
    }
}
