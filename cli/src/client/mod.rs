//! Requests to a cluster. Each is sent to the controllers in turn, until one answers or the timeout ends.
//!
//! All attempts of a change have the same request ID, so it is executed only once. If the timeout ends after an attempt that
//! may have arrived, the outcome is reported as unknown, never as a failure.

mod dial;
mod operate;
mod resume;
mod retry;

#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;

use std::time::Duration;

use berth_proto::v1;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use crate::args::Global;
use crate::failure::Failure;
use crate::settings::Settings;

use dial::Dialer;
pub(crate) use dial::{Authentication, Channel};
pub(crate) use resume::Attempt;
use retry::AttemptLog;
pub(crate) use retry::{AttemptError, RequestKind, RetryDecision, classify};

/// Maximum size of a response in bytes: more than a full page of VMs, and still little memory.
pub(crate) const MAX_RESPONSE_BYTES: usize = 32 << 20;

/// Timeout of one attempt, after which the next controller is tried. An election takes less time, and a slower controller is
/// practically unavailable. It grows after a round in which none has answered in time.
pub(crate) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for connecting, within an attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// First pause after all controllers have failed; it doubles up to [`MAX_RETRY_DELAY`].
const MIN_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Time without an answer after which the user is told what the command waits for.
const WAIT_NOTE_DELAY: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(crate) struct Client {
    endpoints: Vec<String>,
    dialer: Dialer,
    timeout: Duration,
    current_endpoint: usize,
    channel: Option<Channel>,
    print_note: fn(&str),
}

impl Client {
    /// Loads the certificate; connects on the first request. `print_note` is called at most once per request, if it takes long.
    pub(crate) fn new(settings: &Settings, print_note: fn(&str)) -> Result<Self, Failure> {
        let dialer = Dialer::new(settings.authentication()?);
        Ok(Self {
            endpoints: settings.endpoints.clone(),
            dialer,
            timeout: settings.timeout,
            current_endpoint: 0,
            channel: None,
            print_note,
        })
    }

    /// Words such as `expires in 3 days`, if the client has a certificate that does so soon.
    pub(crate) fn certificate_expiry_warning(&self) -> Option<String> {
        match &self.dialer.authentication {
            Authentication::Certificate(own) => own.validity().expiry_warning(std::time::SystemTime::now()),
            Authentication::Token(_) => None,
        }
    }

    /// The same client, which does not say that it waits.
    pub(crate) fn without_notes(&self) -> Self {
        Self { print_note: |_| {}, ..self.clone() }
    }

    pub(crate) fn endpoint_count(&self) -> usize {
        self.endpoints.len()
    }

    pub(crate) fn current_address(&self) -> &str {
        &self.endpoints[self.current_endpoint]
    }

    /// Timeout of a request, over all attempts.
    pub(crate) const fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Switches to the next controller.
    pub(crate) fn use_next_controller(&mut self) {
        self.channel = None;
        self.current_endpoint = (self.current_endpoint + 1) % self.endpoints.len();
    }

    /// Returns the connection to the current controller, or opens one.
    pub(crate) async fn channel(&mut self, timeout: Duration) -> Result<Channel, AttemptError> {
        if let Some(channel) = &self.channel {
            return Ok(channel.clone());
        }
        let channel = self
            .dialer
            .dial(self.current_address(), timeout.min(CONNECT_TIMEOUT))
            .await
            .map_err(AttemptError::Connection)?;
        self.channel = Some(channel.clone());
        Ok(channel)
    }

    /// Sends a request until a controller answers. A rejection is an answer.
    pub(crate) async fn call<Q, A, F, Fut>(
        &mut self,
        request_kind: &RequestKind,
        request: Q,
        call: F,
    ) -> Result<A, Failure>
    where
        Q: Clone,
        F: Fn(Channel, Request<Q>) -> Fut,
        Fut: Future<Output = Result<Response<A>, Status>>,
    {
        let started = Instant::now();
        let end = started + self.timeout;
        let mut has_noted_wait = false;
        let mut history = AttemptLog::default();
        let mut pause = MIN_RETRY_DELAY;
        let mut attempt_timeout = ATTEMPT_TIMEOUT;
        loop {
            let round_started = Instant::now();
            for _ in 0..self.endpoints.len() {
                let left = end.saturating_duration_since(Instant::now());
                if left.is_zero() {
                    return Err(history.into_failure(request_kind, self.timeout));
                }
                let timeout = left.min(attempt_timeout);
                let error = match self.attempt(timeout, request.clone(), &call).await {
                    Ok(answer) => return Ok(answer),
                    Err(error) => error,
                };
                match classify(self.current_address(), &error) {
                    RetryDecision::Final(failure) => return Err(failure),
                    RetryDecision::Retry { may_have_arrived }
                        if error == AttemptError::Timeout && timeout < ATTEMPT_TIMEOUT =>
                    {
                        history.record_timeout(self.current_address(), may_have_arrived);
                    }
                    RetryDecision::Retry { may_have_arrived } => {
                        history.record(self.current_address(), &error, may_have_arrived);
                    }
                }
                self.use_next_controller();
            }
            // A request that needs longer than one attempt would otherwise be started again and again, and never be answered.
            if round_started.elapsed() >= attempt_timeout {
                attempt_timeout *= 3;
            }
            // A controller that is not trusted now will not be trusted a second later.
            if history.is_trust_failure() || Instant::now() + pause >= end {
                return Err(history.into_failure(request_kind, self.timeout));
            }
            if !has_noted_wait && started.elapsed() > WAIT_NOTE_DELAY {
                has_noted_wait = true;
                (self.print_note)(&history.progress_message(end.saturating_duration_since(Instant::now())));
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(MAX_RETRY_DELAY);
        }
    }

    /// Sends a request that must not be repeated: once, to the controller that answered last, with the whole timeout.
    /// `hint` tells the user how to learn whether it was executed.
    pub(crate) async fn call_once<Q, A, F, Fut>(&mut self, request: Q, call: F, hint: String) -> Result<A, Failure>
    where
        F: Fn(Channel, Request<Q>) -> Fut,
        Fut: Future<Output = Result<Response<A>, Status>>,
    {
        let result = self.attempt(self.timeout, request, &call).await;
        result.map_err(|error| match classify(self.current_address(), &error) {
            RetryDecision::Final(failure) => failure,
            RetryDecision::Retry { may_have_arrived } => {
                let mut history = AttemptLog::default();
                history.record(self.current_address(), &error, may_have_arrived);
                let failure =
                    history.into_failure(&RequestKind::Idempotent { check_command: String::new() }, self.timeout);
                if may_have_arrived { failure.hint(hint) } else { failure }
            }
        })
    }

    async fn attempt<Q, A, F, Fut>(&mut self, timeout: Duration, request: Q, call: &F) -> Result<A, AttemptError>
    where
        F: Fn(Channel, Request<Q>) -> Fut,
        Fut: Future<Output = Result<Response<A>, Status>>,
    {
        let channel = self.channel(timeout).await?;
        match tokio::time::timeout(timeout, call(channel, Request::new(request))).await {
            Ok(Ok(answer)) => Ok(answer.into_inner()),
            Ok(Err(status)) => Err(AttemptError::from_status(&status)),
            Err(_) => Err(AttemptError::Timeout),
        }
    }
}

pub(crate) const fn consistency(global: &Global) -> v1::Consistency {
    if global.stale {
        v1::Consistency::Stale
    } else if global.lease {
        v1::Consistency::Lease
    } else {
        v1::Consistency::Linearizable
    }
}

/// The given request ID, or a new one.
pub(crate) fn request_id(given: Option<&str>) -> String {
    given.map_or_else(|| uuid::Uuid::now_v7().to_string(), str::to_owned)
}
