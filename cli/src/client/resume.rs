//! Requests of commands that outlast an outage: waits for jobs, uploads and downloads. Their callers repeat them without a
//! time limit, and show the reason in the meantime.

use std::time::Duration;

use tonic::{Code, Request, Response, Status};

use super::{AttemptError, Channel, Client, RetryDecision, classify};
use crate::failure::Failure;

/// Enough for 1 MiB on a slow link. Keep-alive probes detect a dead controller much earlier.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(120);
/// Short, because an upload usually begins a moment before its host is ready.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Result of one attempt that was not rejected.
pub(crate) enum Attempt<A> {
    Answered(A),
    /// The request should be repeated; the text says so, with the reason.
    Retry(String),
}

impl Client {
    /// Sends a request that is safe to repeat, once.
    pub(crate) async fn try_call<Q, A, F, Fut>(&mut self, request: Q, call: F) -> Result<Attempt<A>, Failure>
    where
        F: Fn(Channel, Request<Q>) -> Fut,
        Fut: Future<Output = Result<Response<A>, Status>>,
    {
        match self.attempt(TRANSFER_TIMEOUT, request, &call).await {
            Ok(answer) => Ok(Attempt::Answered(answer)),
            Err(error) => self.prepare_retry(&error).await.map(Attempt::Retry),
        }
    }

    /// Fails if the error is final. Otherwise switches to the next controller, pauses, and returns a message for the user.
    pub(crate) async fn prepare_retry(&mut self, error: &AttemptError) -> Result<String, Failure> {
        let reason = match (error, classify(self.current_address(), error)) {
            // Also a host that the controller cannot reach at present.
            (AttemptError::Status(status, None), _) if status.grpc_code == Code::Unavailable => status.message.as_str(),
            (_, RetryDecision::Final(failure)) => return Err(failure),
            (_, RetryDecision::Retry { .. }) => "the controller does not answer",
        };
        self.use_next_controller();
        tokio::time::sleep(RETRY_DELAY).await;
        Ok(format!("{reason}; trying again"))
    }
}
