//! Converts between openraft's types and the protocol messages.

use openraft::raft::{AppendEntriesRequest, AppendError, TransferLeaderRequest, VoteRequest, VoteResponse};
use tonic::Status;

use super::proto;
use crate::error::{Refusal, RefusalKind};
use crate::membership::MembershipChange;
use crate::options::{Member, NewMember};
use crate::store::record;
use crate::types::{LogId, Types, Vote, log_id};

pub(crate) fn id_to_wire(id: LogId) -> proto::LogId {
    proto::LogId { term: id.leader_id.term, index: id.index }
}

pub(crate) fn id_from_wire(proto::LogId { term, index }: proto::LogId) -> LogId {
    log_id(term, index)
}

pub(super) fn ballot_to_wire(vote: Vote) -> proto::Ballot {
    let leader = vote.leader_id();
    proto::Ballot { term: leader.term, member: leader.voted_for, committed: vote.is_committed() }
}

fn ballot_from_wire(proto::Ballot { term, member, committed }: proto::Ballot) -> Vote {
    if committed { Vote::new_committed(term, member) } else { Vote::new(term, member) }
}

/// The vote in a message; an error if it is missing.
pub(super) fn require_ballot(ballot: Option<proto::Ballot>) -> Result<Vote, Status> {
    ballot.map(ballot_from_wire).ok_or_else(|| Status::invalid_argument("the message has no ballot"))
}

pub(super) fn append_to_wire(
    request: &AppendEntriesRequest<Types>,
    belief: proto::Belief,
) -> Result<proto::AppendRequest, Status> {
    let entries =
        request.entries.iter().map(|entry| record::encode_entry(entry).map(Into::into)).collect::<Result<_, _>>();
    Ok(proto::AppendRequest {
        ballot: Some(ballot_to_wire(request.vote)),
        previous: request.prev_log_id.map(id_to_wire),
        leader_commit: request.leader_commit.map(id_to_wire),
        entries: entries.map_err(|error| Status::internal(error.to_string()))?,
        belief: Some(belief),
    })
}

pub(super) fn append_from_wire(request: proto::AppendRequest) -> Result<AppendEntriesRequest<Types>, Status> {
    let proto::AppendRequest { ballot: vote, previous, leader_commit, entries, belief: _ } = request;
    let entries = entries.iter().map(|bytes| record::decode_entry(bytes)).collect::<Result<Vec<_>, _>>();
    Ok(AppendEntriesRequest {
        vote: require_ballot(vote)?,
        prev_log_id: previous.map(id_from_wire),
        leader_commit: leader_commit.map(id_from_wire),
        entries: entries.map_err(|error| Status::data_loss(format!("a received log entry is damaged: {error}")))?,
    })
}

/// The result of an append request.
pub(super) type AppendResult = openraft::raft::AppendResult<Types>;

pub(super) fn append_response_to_wire(result: &AppendResult) -> proto::AppendResponse {
    use proto::append_response::Outcome;
    let outcome = match result {
        Ok(last) => Outcome::Accepted(proto::Accepted { last: last.map(id_to_wire) }),
        Err(AppendError::Conflict { log_id, hint: _ }) => Outcome::Conflict(id_to_wire(*log_id)),
        Err(AppendError::HigherVote(vote)) => Outcome::Higher(ballot_to_wire(*vote)),
    };
    proto::AppendResponse { outcome: Some(outcome) }
}

pub(super) fn append_response_from_wire(response: proto::AppendResponse) -> Result<AppendResult, Status> {
    use proto::append_response::Outcome;
    Ok(match response.outcome {
        Some(Outcome::Accepted(proto::Accepted { last })) => Ok(last.map(id_from_wire)),
        Some(Outcome::Conflict(at)) => Err(AppendError::Conflict { log_id: id_from_wire(at), hint: None }),
        Some(Outcome::Higher(vote)) => Err(AppendError::HigherVote(ballot_from_wire(vote))),
        None => return Err(Status::data_loss("the response to an append request is empty")),
    })
}

pub(super) fn vote_to_wire(request: &VoteRequest<Types>, belief: proto::Belief) -> proto::VoteRequest {
    let VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
    proto::VoteRequest {
        ballot: Some(ballot_to_wire(*vote)),
        last: last_log_id.map(id_to_wire),
        leadership_transfer: leadership_transfer_from.is_some(),
        belief: Some(belief),
    }
}

/// The message does not name the leader that asked for the election. It is the one of the term before, which the receiver
/// knows if `own_vote` is for it. So a late request cannot end the lease of a newer leader.
pub(super) fn vote_from_wire(request: proto::VoteRequest, own_vote: Vote) -> Result<VoteRequest<Types>, Status> {
    let proto::VoteRequest { ballot: vote, last, leadership_transfer, belief: _ } = request;
    let vote = require_ballot(vote)?;
    let is_next_term = own_vote.leader_id().term.checked_add(1) == Some(vote.leader_id().term);
    let leadership_transfer_from = (leadership_transfer && own_vote.is_committed() && is_next_term).then_some(own_vote);
    Ok(VoteRequest { vote, last_log_id: last.map(id_from_wire), leadership_transfer_from })
}

pub(super) fn vote_response_to_wire(response: &VoteResponse<Types>) -> proto::VoteResponse {
    let VoteResponse { vote, vote_granted, last_log_id } = response;
    proto::VoteResponse {
        ballot: Some(ballot_to_wire(*vote)),
        granted: *vote_granted,
        last: last_log_id.map(id_to_wire),
    }
}

pub(super) fn vote_response_from_wire(response: proto::VoteResponse) -> Result<VoteResponse<Types>, Status> {
    let proto::VoteResponse { ballot: vote, granted, last } = response;
    Ok(VoteResponse { vote: require_ballot(vote)?, vote_granted: granted, last_log_id: last.map(id_from_wire) })
}

pub(super) fn transfer_to_wire(
    request: &TransferLeaderRequest<Types>,
    belief: proto::Belief,
) -> proto::TransferLeaderRequest {
    proto::TransferLeaderRequest {
        from: Some(ballot_to_wire(*request.from_leader())),
        to: *request.to_node_id(),
        last: request.last_log_id().copied().map(id_to_wire),
        belief: Some(belief),
    }
}

pub(super) fn transfer_from_wire(
    request: proto::TransferLeaderRequest,
) -> Result<TransferLeaderRequest<Types>, Status> {
    let proto::TransferLeaderRequest { from, to, last, belief: _ } = request;
    Ok(TransferLeaderRequest::new(require_ballot(from)?, to, last.map(id_from_wire)))
}

pub(super) fn change_to_wire(change: &MembershipChange) -> proto::change_request::Change {
    use proto::change_request::Change as Wire;
    let new = |NewMember { name, raft_addr, api_addr, failure_domain: domain }: NewMember| proto::NewMember {
        name,
        raft_addr,
        api_addr,
        domain,
    };
    match change.clone() {
        MembershipChange::Add(member) => Wire::Add(new(member)),
        MembershipChange::Promote(id) => Wire::Promote(id),
        MembershipChange::Remove { id, force } => Wire::Remove(proto::Remove { id, force }),
        MembershipChange::Replace { dead, new_member } => {
            Wire::Replace(proto::Replace { dead, with: Some(new(new_member)) })
        }
        MembershipChange::Update(member) => Wire::Update(member_to_wire(member)),
    }
}

/// A request that a member forwards to the leader.
pub(super) enum LeaderRequest {
    Change(MembershipChange),
    TransferLeadership(Option<u64>),
}

pub(super) fn leader_request_from_wire(change: Option<proto::change_request::Change>) -> Result<LeaderRequest, Status> {
    use proto::change_request::Change as Wire;
    let new = |proto::NewMember { name, raft_addr, api_addr, domain }: proto::NewMember| NewMember {
        name,
        raft_addr,
        api_addr,
        failure_domain: domain,
    };
    Ok(LeaderRequest::Change(match change {
        Some(Wire::Add(member)) => MembershipChange::Add(new(member)),
        Some(Wire::Promote(id)) => MembershipChange::Promote(id),
        Some(Wire::Remove(proto::Remove { id, force })) => MembershipChange::Remove { id, force },
        Some(Wire::Replace(proto::Replace { dead, with: Some(new_member) })) => {
            MembershipChange::Replace { dead, new_member: new(new_member) }
        }
        Some(Wire::Update(member)) => MembershipChange::Update(member_from_wire(member)),
        Some(Wire::MoveLead(proto::MoveLead { to })) => return Ok(LeaderRequest::TransferLeadership(to)),
        Some(Wire::Replace(proto::Replace { dead: _, with: None })) | None => {
            return Err(Status::invalid_argument(
                "the membership change is incomplete, or of a type that this version does not know",
            ));
        }
    }))
}

pub(super) fn member_to_wire(member: Member) -> proto::Member {
    let Member { id, name, raft_addr, api_addr, failure_domain: domain } = member;
    proto::Member { id, name, raft_addr, api_addr, domain }
}

pub(super) fn member_from_wire(member: proto::Member) -> Member {
    let proto::Member { id, name, raft_addr, api_addr, domain } = member;
    Member { id, name, raft_addr, api_addr, failure_domain: domain }
}

pub(super) fn refusal_to_wire(refusal: Refusal) -> proto::Refused {
    use proto::refused::Kind as Wire;
    let kind = match refusal.kind {
        RefusalKind::Invalid => Wire::Invalid,
        RefusalKind::UnknownMember => Wire::UnknownMember,
        RefusalKind::NameTaken => Wire::NameTaken,
        RefusalKind::AddressTaken => Wire::AddressTaken,
        RefusalKind::WouldLoseQuorum => Wire::WouldLoseQuorum,
        RefusalKind::LastVoter => Wire::LastVoter,
        RefusalKind::Silent => Wire::Silent,
        RefusalKind::Lagging => Wire::Lagging,
        RefusalKind::HasLostData => Wire::HasForgotten,
        RefusalKind::ChangeInProgress => Wire::UnderWay,
    };
    proto::Refused { kind: kind.into(), reason: refusal.reason }
}

pub(super) fn refusal_from_wire(refused: proto::Refused) -> Refusal {
    use proto::refused::Kind as Wire;
    let kind = match refused.kind() {
        Wire::Invalid => RefusalKind::Invalid,
        Wire::UnknownMember => RefusalKind::UnknownMember,
        Wire::NameTaken => RefusalKind::NameTaken,
        Wire::AddressTaken => RefusalKind::AddressTaken,
        Wire::WouldLoseQuorum => RefusalKind::WouldLoseQuorum,
        Wire::LastVoter => RefusalKind::LastVoter,
        Wire::Silent => RefusalKind::Silent,
        Wire::Lagging => RefusalKind::Lagging,
        Wire::HasForgotten => RefusalKind::HasLostData,
        Wire::UnderWay => RefusalKind::ChangeInProgress,
    };
    Refusal { kind, reason: refused.reason }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfer_ends_only_the_lease_of_the_leader_before() {
        let leader_that_asked = |leadership_transfer, own_vote| {
            let ballot = Some(ballot_to_wire(Vote::new(8, 2)));
            let request = proto::VoteRequest { ballot, last: None, leadership_transfer, belief: None };
            vote_from_wire(request, own_vote).unwrap().leadership_transfer_from
        };
        let leader = Vote::new_committed(7, 1);
        assert_eq!(leader_that_asked(true, leader), Some(leader));
        assert_eq!(leader_that_asked(false, leader), None);
        for other in [Vote::new_committed(6, 1), Vote::new_committed(8, 3), Vote::new(7, 3)] {
            assert_eq!(leader_that_asked(true, other), None, "{other}");
        }
    }
}
