//! One-time operations. They have no request ID that would make it safe to send them again.

use std::time::Duration;

use berth_proto::v1;
use berth_proto::v1::access_service_client::AccessServiceClient;
use berth_proto::v1::operate_response::Result as Done;

use tonic::Request;

use super::{ATTEMPT_TIMEOUT, AttemptError, Channel, Client, MAX_RESPONSE_BYTES, RequestKind, RetryDecision, classify};
use crate::exit::ExitStatus;
use crate::failure::Failure;

/// Additional time for the answer, beyond the time that the host is given: for a ticket, two connections and the host's own
/// timeout.
const ANSWER_TIMEOUT_MARGIN: Duration = Duration::from_secs(20);

impl Client {
    /// Requests an operation. One that changes nothing is repeated until a controller answers. Any other is only repeated if
    /// it certainly did not arrive.
    pub(crate) async fn operate_guest(&mut self, request: v1::OperateRequest) -> Result<Done, Failure> {
        use v1::operation::Operation;
        let operation = request.operation.as_ref().and_then(|operation| operation.operation.as_ref());
        let changes_nothing = matches!(operation, Some(Operation::Info(_) | Operation::Screenshot(_)));
        let answer = if changes_nothing {
            let call = |channel, query: Request<v1::OperateRequest>| async move {
                service_client(channel).operate(query).await
            };
            self.call(&RequestKind::Read, request, call).await?
        } else {
            self.operate_once(request).await?
        };
        answer.result.ok_or_else(|| Failure::failed("the controller's response contains no result").code("BE-9001"))
    }

    async fn operate_once(&mut self, request: v1::OperateRequest) -> Result<v1::OperateResponse, Failure> {
        let timeout = Duration::from_millis(request.within_ms).max(ATTEMPT_TIMEOUT) + ANSWER_TIMEOUT_MARGIN;
        let call =
            |channel, query: Request<v1::OperateRequest>| async move { service_client(channel).operate(query).await };
        let mut last = AttemptError::Timeout;
        for _ in 0..self.endpoint_count() {
            let error = match self.attempt(timeout, request.clone(), &call).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            match classify(self.current_address(), &error) {
                RetryDecision::Final(failure) => return Err(failure),
                RetryDecision::Retry { may_have_arrived: false } => {}
                RetryDecision::Retry { may_have_arrived: true } => {
                    let what = format!("the operation was requested, but its outcome is unknown: {}", error.summary());
                    let failure = Failure::new(ExitStatus::OutcomeUnknown, what).code("BE-6023");
                    return Err(failure.hint("check the guest before you try again"));
                }
            }
            last = error;
            self.use_next_controller();
        }
        let what = format!("no controller could start the operation, so nothing was done: {}", last.summary());
        Err(Failure::new(ExitStatus::Unavailable, what).code("BE-5008").hint("see 'berth cluster status'"))
    }
}

fn service_client(channel: Channel) -> AccessServiceClient<Channel> {
    AccessServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}
