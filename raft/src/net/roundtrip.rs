//! Decodes and re-encodes the messages of other members, for fuzz tests.

use prost::Message;
use tonic::Status;

use super::{convert, proto};
use crate::store::record;
use crate::types::Vote;

/// The message types between members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MessageKind {
    /// Log entries from the leader.
    Append,
    /// The response to [`Self::Append`].
    AppendResponse,
    /// A vote request of a candidate.
    Vote,
    /// The response to [`Self::Vote`].
    VoteResponse,
    /// The request to take over the leadership.
    Transfer,
    /// A membership change that a follower forwards.
    Change,
    /// The rejection of a membership change.
    Refused,
    /// A log entry inside another message.
    Entry,
}

/// Decodes a message like the transport, and encodes the result again.
///
/// # Errors
/// If a member would reject the message.
pub fn roundtrip(kind: MessageKind, bytes: &[u8]) -> Result<Vec<u8>, Status> {
    let belief = proto::Belief::default();
    Ok(match kind {
        MessageKind::Append => {
            convert::append_to_wire(&convert::append_from_wire(decode_message(bytes)?)?, belief)?.encode_to_vec()
        }
        MessageKind::AppendResponse => {
            convert::append_response_to_wire(&convert::append_response_from_wire(decode_message(bytes)?)?)
                .encode_to_vec()
        }
        MessageKind::Vote => {
            let request: proto::VoteRequest = decode_message(bytes)?;
            // The receiver follows the leader of the term before.
            let own_vote = Vote::new_committed(request.ballot.map_or(0, |ballot| ballot.term.saturating_sub(1)), 0);
            convert::vote_to_wire(&convert::vote_from_wire(request, own_vote)?, belief).encode_to_vec()
        }
        MessageKind::VoteResponse => {
            convert::vote_response_to_wire(&convert::vote_response_from_wire(decode_message(bytes)?)?).encode_to_vec()
        }
        MessageKind::Transfer => {
            convert::transfer_to_wire(&convert::transfer_from_wire(decode_message(bytes)?)?, belief).encode_to_vec()
        }
        MessageKind::Change => {
            let proto::ChangeRequest { timeout_ms: _, change } = decode_message(bytes)?;
            let change = match convert::leader_request_from_wire(change)? {
                convert::LeaderRequest::Change(change) => convert::change_to_wire(&change),
                convert::LeaderRequest::TransferLeadership(to) => {
                    proto::change_request::Change::MoveLead(proto::MoveLead { to })
                }
            };
            proto::ChangeRequest { timeout_ms: 0, change: Some(change) }.encode_to_vec()
        }
        MessageKind::Refused => {
            convert::refusal_to_wire(convert::refusal_from_wire(decode_message(bytes)?)).encode_to_vec()
        }
        MessageKind::Entry => {
            let damaged = |error: berth_frame::FrameError| Status::data_loss(error.to_string());
            record::encode_entry(&record::decode_entry(bytes).map_err(damaged)?).map_err(damaged)?
        }
    })
}

fn decode_message<M: Message + Default>(bytes: &[u8]) -> Result<M, Status> {
    M::decode(bytes).map_err(|error| Status::invalid_argument(error.to_string()))
}
