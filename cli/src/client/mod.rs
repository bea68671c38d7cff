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
/// practically unavailable.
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
    pub(crate) fn new(settings: &Settings, remark: fn(&str)) -> Result<Self, Failure> {
        let dialer = Dialer::new(settings.authentication()?);
        Ok(Self {
            endpoints: settings.endpoints.clone(),
            dialer,
            timeout: settings.timeout,
            current_endpoint: 0,
            channel: None,
            print_note: remark,
        })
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
    pub(crate) async fn channel(&mut self, at_most: Duration) -> Result<Channel, AttemptError> {
        if let Some(channel) = &self.channel {
            return Ok(channel.clone());
        }
        let channel = self
            .dialer
            .dial(self.current_address(), at_most.min(CONNECT_TIMEOUT))
            .await
            .map_err(AttemptError::Connection)?;
        self.channel = Some(channel.clone());
        Ok(channel)
    }

    /// Sends a request until a controller answers. A rejection is an answer.
    pub(crate) async fn call<Q, A, F, Fut>(&mut self, effect: &RequestKind, question: Q, call: F) -> Result<A, Failure>
    where
        Q: Clone,
        F: Fn(Channel, Request<Q>) -> Fut,
        Fut: Future<Output = Result<Response<A>, Status>>,
    {
        let began = Instant::now();
        let end = began + self.timeout;
        let mut remarked = false;
        let mut history = AttemptLog::default();
        let mut pause = MIN_RETRY_DELAY;
        loop {
            for _ in 0..self.endpoints.len() {
                let left = end.saturating_duration_since(Instant::now());
                if left.is_zero() {
                    return Err(history.into_failure(effect, self.timeout));
                }
                let at_most = left.min(ATTEMPT_TIMEOUT);
                let trouble = match self.attempt(at_most, question.clone(), &call).await {
                    Ok(answer) => return Ok(answer),
                    Err(trouble) => trouble,
                };
                match classify(self.current_address(), &trouble) {
                    RetryDecision::Final(failure) => return Err(failure),
                    RetryDecision::Retry { may_have_arrived }
                        if trouble == AttemptError::Timeout && at_most < ATTEMPT_TIMEOUT =>
                    {
                        history.record_timeout(self.current_address(), may_have_arrived);
                    }
                    RetryDecision::Retry { may_have_arrived } => {
                        history.record(self.current_address(), &trouble, may_have_arrived);
                    }
                }
                self.use_next_controller();
            }
            // A controller that is not trusted now will not be trusted a second later.
            if history.is_trust_failure() || Instant::now() + pause >= end {
                return Err(history.into_failure(effect, self.timeout));
            }
            if !remarked && began.elapsed() > WAIT_NOTE_DELAY {
                remarked = true;
                (self.print_note)(&history.progress_message(end.saturating_duration_since(Instant::now())));
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(MAX_RETRY_DELAY);
        }
    }

    async fn attempt<Q, A, F, Fut>(&mut self, at_most: Duration, question: Q, call: &F) -> Result<A, AttemptError>
    where
        F: Fn(Channel, Request<Q>) -> Fut,
        Fut: Future<Output = Result<Response<A>, Status>>,
    {
        let channel = self.channel(at_most).await?;
        match tokio::time::timeout(at_most, call(channel, Request::new(question))).await {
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
