//! Requests that a follower forwards to the leader.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use super::peers::{ChannelKind, was_never_sent};
use super::{convert, proto};
use crate::error::{MembershipError, ProposeError, ReadError, TransferError};
use crate::local::LocalMember;
use crate::membership::MembershipChange;
use crate::options::Member;
use crate::options::ReadMode;
use crate::status::millis;

/// The leader's timeout is shorter than the caller's by this much, so that its response still arrives.
const RESPONSE_MARGIN: Duration = Duration::from_millis(200);

/// The timeout that is sent to the leader.
fn leader_timeout_ms(timeout: Duration) -> u64 {
    millis(timeout.saturating_sub(RESPONSE_MARGIN).max(timeout / 2))
}

impl LocalMember {
    /// Forwards a proposal to the leader.
    pub(crate) async fn forward_proposal(
        &self,
        leader: &Member,
        payload: Bytes,
        time_limit: Duration,
    ) -> Result<Bytes, ProposeError> {
        use proto::propose_response::Outcome;
        let unknown = |reason: String| Err(ProposeError::OutcomeUnknown { reason });
        let mut client = self.peers.client(leader, ChannelKind::Control);
        let size = payload.len();
        let request = proto::ProposeRequest { payload, timeout_ms: millis(time_limit) };
        match timeout(time_limit, client.propose(request)).await {
            Err(_) => unknown(format!("the leader {} did not respond in time", leader.name)),
            Ok(Err(status)) if was_never_sent(&status) || status.code() == tonic::Code::PermissionDenied => {
                Err(ProposeError::NoLeader)
            }
            Ok(Err(status)) => {
                unknown(format!("lost the connection to the leader {}: {}", leader.name, status.message()))
            }
            Ok(Ok(response)) => match response.into_inner().outcome {
                Some(Outcome::Response(response)) => Ok(response),
                // A stopped member is no longer the leader; there may be a new one.
                Some(Outcome::NotLeader(proto::NotLeader {}) | Outcome::Stopped(_)) => Err(ProposeError::NoLeader),
                Some(Outcome::Unknown(reason)) => unknown(reason),
                Some(Outcome::Full(reason)) => Err(ProposeError::Full { reason }),
                Some(Outcome::TooLarge(limit)) => {
                    Err(ProposeError::TooLarge { size, limit: usize::try_from(limit).unwrap_or(usize::MAX) })
                }
                None => {
                    unknown(format!("the leader {} sent a response that this version does not understand", leader.name))
                }
            },
        }
    }

    /// Asks the leader for the index up to which a reader must have applied the log.
    pub(crate) async fn request_read_index(
        &self,
        leader: &Member,
        mode: ReadMode,
        time_limit: Duration,
    ) -> Result<u64, ReadError> {
        use proto::read_index_response::Outcome;
        let mut client = self.peers.client(leader, ChannelKind::Control);
        let request = proto::ReadIndexRequest { timeout_ms: millis(time_limit), lease: mode == ReadMode::Lease };
        let Ok(Ok(response)) = timeout(time_limit, client.read_index(request)).await else {
            // This request can be repeated safely, so all failures are treated alike.
            return Err(ReadError::NoLeader);
        };
        match response.into_inner().outcome {
            Some(Outcome::Index(index)) => Ok(index),
            Some(Outcome::NotLeader(proto::NotLeader {}) | Outcome::Stopped(_)) | None => Err(ReadError::NoLeader),
        }
    }

    /// Forwards a membership change to the leader.
    pub(crate) async fn forward_change(
        &self,
        leader: &Member,
        change: &MembershipChange,
        timeout: Duration,
    ) -> Result<Member, MembershipError> {
        use proto::change_response::Outcome;
        let unknown = |reason: String| Err(MembershipError::OutcomeUnknown { reason });
        match self.send_change_request(leader, convert::change_to_wire(change), timeout).await {
            CallResult::NotSent => Err(MembershipError::NoLeader),
            CallResult::OutcomeUnknown(reason) => unknown(reason),
            CallResult::Answered(outcome) => match outcome {
                Outcome::Done(member) => Ok(convert::member_from_wire(member)),
                Outcome::NotLeader(proto::NotLeader {}) | Outcome::Stopped(_) => Err(MembershipError::NoLeader),
                Outcome::Refused(refused) => Err(convert::refusal_from_wire(refused).into()),
                Outcome::Unknown(reason) => unknown(reason),
                Outcome::NoCandidate(_) | Outcome::NotReady(_) => {
                    unknown(format!("the leader {} sent a response of the wrong type", leader.name))
                }
            },
        }
    }

    /// Forwards a leadership transfer to the leader.
    pub(crate) async fn forward_transfer(
        &self,
        leader: &Member,
        to: Option<u64>,
        timeout: Duration,
    ) -> Result<Member, TransferError> {
        use proto::change_response::Outcome;
        let request = proto::change_request::Change::MoveLead(proto::MoveLead { to });
        match self.send_change_request(leader, request, timeout).await {
            CallResult::NotSent => Err(TransferError::NotLeader { leader: None }),
            CallResult::OutcomeUnknown(_) => Err(TransferError::TimedOut),
            CallResult::Answered(outcome) => match outcome {
                Outcome::Done(member) => Ok(convert::member_from_wire(member)),
                Outcome::NotLeader(proto::NotLeader {}) | Outcome::Stopped(_) => {
                    Err(TransferError::NotLeader { leader: None })
                }
                Outcome::NoCandidate(proto::NoCandidate {}) => Err(TransferError::NoCandidate { to }),
                Outcome::NotReady(proto::NotReady { name, reason }) => Err(TransferError::NotReady { name, reason }),
                Outcome::Unknown(_) | Outcome::Refused(_) => Err(TransferError::TimedOut),
            },
        }
    }

    async fn send_change_request(
        &self,
        leader: &Member,
        change: proto::change_request::Change,
        time_limit: Duration,
    ) -> CallResult {
        let mut client = self.peers.client(leader, ChannelKind::Control);
        let request = proto::ChangeRequest { timeout_ms: leader_timeout_ms(time_limit), change: Some(change) };
        let name = &leader.name;
        match timeout(time_limit, client.change(request)).await {
            Err(_) => CallResult::OutcomeUnknown(format!("the leader {name} did not respond in time")),
            Ok(Err(status)) if was_never_sent(&status) || status.code() == tonic::Code::PermissionDenied => {
                CallResult::NotSent
            }
            Ok(Err(status)) => {
                CallResult::OutcomeUnknown(format!("lost the connection to the leader {name}: {}", status.message()))
            }
            Ok(Ok(response)) => match response.into_inner().outcome {
                Some(outcome) => CallResult::Answered(outcome),
                None => CallResult::OutcomeUnknown(format!(
                    "the leader {name} sent a response that this version does not understand"
                )),
            },
        }
    }
}

/// The result of a call to the leader.
enum CallResult {
    /// The request was not sent, or was rejected before it was processed.
    NotSent,
    /// The request may have been processed.
    OutcomeUnknown(String),
    Answered(proto::change_response::Outcome),
}
