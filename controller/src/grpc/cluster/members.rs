//! Changes of the membership by operators. The log passes them on to the leader.

use std::time::Duration;

use berth_model::access::Right;
use berth_proto::status::to_status;
use berth_proto::v1;
use berth_raft::{Member, MembershipError, NewMember, RefusalKind, TransferError};
use tonic::{Code, Request, Status};

use super::super::{ServiceContext, caller, error};

/// Timeout of a change: shorter than that of the client, so that the client learns the reason.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(8);

type Answer = Result<v1::MemberAnswer, Status>;

/// Adds a member as a learner.
pub(super) async fn add(shared: &ServiceContext, request: Request<v1::AddMemberRequest>) -> Answer {
    let actor = caller::authorise_cluster_wide(shared, &request, Right::ClusterUpdate).await?;
    let new = new_member(request.into_inner())?;
    check_addresses(shared, &new.api_addr, &new.raft_addr)?;
    let member = shared.raft_handle.add_member(new, CHANGE_TIMEOUT).await.map_err(membership_error_status)?;
    tracing::info!(%actor, member.name, member.id, "added a member");
    Ok(member_after_change(shared, &member))
}

/// Makes a learner a voter.
pub(super) async fn promote(shared: &ServiceContext, request: Request<v1::PromoteMemberRequest>) -> Answer {
    let actor = caller::authorise_cluster_wide(shared, &request, Right::ClusterUpdate).await?;
    let member = shared
        .raft_handle
        .promote_member(request.get_ref().id, CHANGE_TIMEOUT)
        .await
        .map_err(membership_error_status)?;
    tracing::info!(%actor, member.name, member.id, "promoted a member to voter");
    Ok(member_after_change(shared, &member))
}

/// Changes the addresses or the failure domain of a member.
pub(super) async fn update(shared: &ServiceContext, request: Request<v1::UpdateMemberRequest>) -> Answer {
    let actor = caller::authorise_cluster_wide(shared, &request, Right::ClusterUpdate).await?;
    let v1::UpdateMemberRequest { id, api_address, raft_address, domain } = request.into_inner();
    let status = shared.raft_handle.status();
    let current = status.members.into_iter().map(|member| member.member).find(|member| member.id == id);
    let current = current.ok_or_else(|| member_not_found(id))?;
    check_addresses(shared, &api_address, &raft_address)?;
    let or = |requested: String, current: String| if requested.is_empty() { current } else { requested };
    let member = Member {
        api_addr: or(api_address, current.api_addr),
        raft_addr: or(raft_address, current.raft_addr),
        failure_domain: domain.unwrap_or(current.failure_domain),
        ..current
    };
    let member = shared.raft_handle.update_member(member, CHANGE_TIMEOUT).await.map_err(membership_error_status)?;
    tracing::info!(%actor, member.name, member.id, api = member.api_addr, "updated a member");
    Ok(member_after_change(shared, &member))
}

fn check_addresses(shared: &ServiceContext, api_address: &str, raft_address: &str) -> Result<(), Status> {
    for (field, address) in [("api_address", api_address), ("raft_address", raft_address)] {
        shared.cluster_handle.check_controller_address(field, address).map_err(error::status)?;
    }
    Ok(())
}

pub(super) async fn remove(shared: &ServiceContext, request: Request<v1::RemoveMemberRequest>) -> Answer {
    let actor = caller::authorise_cluster_wide(shared, &request, Right::ClusterUpdate).await?;
    let v1::RemoveMemberRequest { id, force } = request.into_inner();
    match shared.raft_handle.remove_member(id, force, CHANGE_TIMEOUT).await {
        Ok(member) => {
            tracing::info!(%actor, member.name, member.id, force, "removed a member");
            Ok(v1::MemberAnswer { member: None })
        }
        // A repeated request finds the member removed already.
        Err(MembershipError::Refused(refused)) if refused.kind == RefusalKind::UnknownMember => {
            Ok(v1::MemberAnswer { member: None })
        }
        Err(failure) => Err(membership_error_status(failure)),
    }
}

/// Adds a member that replaces a dead one as soon as it has caught up.
pub(super) async fn replace(shared: &ServiceContext, request: Request<v1::ReplaceMemberRequest>) -> Answer {
    let actor = caller::authorise_cluster_wide(shared, &request, Right::ClusterUpdate).await?;
    let v1::ReplaceMemberRequest { dead, with } = request.into_inner();
    let with = new_member(with.ok_or_else(|| error::missing("with"))?)?;
    let member =
        shared.raft_handle.replace_member(dead, with, CHANGE_TIMEOUT).await.map_err(membership_error_status)?;
    tracing::info!(%actor, member.name, member.id, dead, "replacing a dead member");
    Ok(member_after_change(shared, &member))
}

/// Transfers the leadership to another member.
pub(super) async fn transfer(
    shared: &ServiceContext,
    request: Request<v1::TransferLeadershipRequest>,
) -> Result<v1::TransferLeadershipResponse, Status> {
    let actor = caller::authorise_cluster_wide(shared, &request, Right::ClusterUpdate).await?;
    let to = request.into_inner().to;
    let status = shared.raft_handle.status();
    let leads = |id| status.leader.as_ref().filter(|leader| leader.id == id);
    if let Some(leader) = leads(to) {
        return Ok(v1::TransferLeadershipResponse { leader: leader.name.clone() });
    }
    let to = (to != 0).then_some(to);
    let new = shared
        .raft_handle
        .request_leadership_transfer(to, CHANGE_TIMEOUT)
        .await
        .map_err(|failure| transfer_error_status(&failure))?;
    tracing::info!(%actor, to = new.name, "transferred leadership");
    Ok(v1::TransferLeadershipResponse { leader: new.name })
}

/// The member after the change, as far as this controller knows.
fn member_after_change(shared: &ServiceContext, member: &Member) -> v1::MemberAnswer {
    let status = shared.raft_handle.status();
    let current = status.members.iter().find(|current| current.member.id == member.id);
    let Member { id, name, raft_addr, api_addr, failure_domain: domain } = member.clone();
    let answer = match current {
        Some(current) => super::status::member_to_wire(&status, current),
        None => v1::Member { role: v1::MemberRole::Learner.into(), ..v1::Member::default() },
    };
    // The change may not have reached this controller yet.
    let answer = v1::Member { id, name, api_address: api_addr, raft_address: raft_addr, domain, ..answer };
    v1::MemberAnswer { member: Some(answer) }
}

fn new_member(request: v1::AddMemberRequest) -> Result<NewMember, Status> {
    let v1::AddMemberRequest { name, api_address, raft_address, domain } = request;
    let invalid =
        |field: &str, reason: String| to_status(Code::InvalidArgument, "BE-5016", format!("{field}: {reason}"), None);
    name.parse::<berth_model::Name>().map_err(|reason| invalid("name", reason.to_string()))?;
    if !domain.is_empty() {
        domain.parse::<berth_model::Name>().map_err(|reason| invalid("domain", reason.to_string()))?;
    }
    for (field, address) in [("api_address", &api_address), ("raft_address", &raft_address)] {
        let port = address.rsplit_once(':').filter(|(host, _)| !host.is_empty()).map(|(_, port)| port.parse::<u16>());
        if !matches!(port, Some(Ok(1..))) {
            return Err(invalid(field, format!("{address:?} is not of the form address:port")));
        }
    }
    Ok(NewMember { name, raft_addr: raft_address, api_addr: api_address, failure_domain: domain })
}

fn member_not_found(id: u64) -> Status {
    let message = format!("the cluster has no member with ID {id}");
    to_status(Code::NotFound, "BE-5011", message, Some("'berth cluster member list' shows all members"))
}

/// Converts an error of the log to a status of the API.
fn membership_error_status(failure: MembershipError) -> Status {
    match failure {
        MembershipError::NoLeader => to_status(
            Code::Unavailable,
            "BE-5001",
            "the cluster has no leader at present; nothing was changed",
            Some("a majority of controllers must run and reach each other; see 'berth cluster status'"),
        ),
        MembershipError::OutcomeUnknown { reason } => to_status(
            Code::Unknown,
            "BE-5002",
            format!("it is unknown whether the members were changed: {reason}"),
            Some("see 'berth cluster member list'; if the change is missing there, repeat the command"),
        ),
        MembershipError::Stopped { reason } => to_status(
            Code::Unavailable,
            "BE-5003",
            format!("this controller cannot serve: {reason}"),
            Some("use another controller, and check the log of this one"),
        ),
        MembershipError::Refused(refused) => {
            let (grpc, code, hint) = match refused.kind {
                RefusalKind::WouldLoseQuorum | RefusalKind::LastVoter => (
                    Code::FailedPrecondition,
                    "BE-5010",
                    "start the members that do not respond, or add other members, then try again",
                ),
                RefusalKind::UnknownMember => {
                    (Code::NotFound, "BE-5011", "'berth cluster member list' shows all members")
                }
                RefusalKind::Silent | RefusalKind::Lagging => (
                    Code::FailedPrecondition,
                    "BE-5012",
                    "try again when all members respond and are up to date, which 'berth cluster status' shows",
                ),
                RefusalKind::NameTaken | RefusalKind::AddressTaken => {
                    (Code::AlreadyExists, "BE-5013", "'berth cluster member list' shows all members")
                }
                RefusalKind::ChangeInProgress => {
                    (Code::Aborted, "BE-5014", "try again in a moment; see 'berth cluster status'")
                }
                RefusalKind::HasLostData => (
                    Code::FailedPrecondition,
                    "BE-5015",
                    "remove the member, and add it again with an empty data directory",
                ),
                RefusalKind::Invalid => (Code::InvalidArgument, "BE-5016", "see 'berth cluster member --help'"),
            };
            to_status(grpc, code, refused.reason, Some(hint))
        }
    }
}

fn transfer_error_status(failure: &TransferError) -> Status {
    let message = failure.to_string();
    match failure {
        TransferError::NotLeader { .. } => to_status(
            Code::Unavailable,
            "BE-5001",
            "the cluster has no leader at present; nothing was changed",
            Some("a majority of controllers must run and reach each other; see 'berth cluster status'"),
        ),
        TransferError::Stopped { .. } => to_status(Code::Unavailable, "BE-5003", message, None),
        TransferError::NoCandidate { .. } | TransferError::NotReady { .. } | TransferError::TimedOut => to_status(
            Code::FailedPrecondition,
            "BE-5017",
            message,
            Some("'berth cluster status' shows which members are running and up to date"),
        ),
    }
}

#[cfg(test)]
mod tests {
    use berth_proto::status::from_status;
    use berth_raft::Refusal;

    use super::*;

    fn code(status: &Status) -> String {
        from_status(status).code.unwrap()
    }

    #[test]
    fn refusals_map_to_error_codes() {
        for (kind, expected) in [
            (RefusalKind::WouldLoseQuorum, "BE-5010"),
            (RefusalKind::LastVoter, "BE-5010"),
            (RefusalKind::UnknownMember, "BE-5011"),
            (RefusalKind::Silent, "BE-5012"),
            (RefusalKind::Lagging, "BE-5012"),
            (RefusalKind::NameTaken, "BE-5013"),
            (RefusalKind::AddressTaken, "BE-5013"),
            (RefusalKind::ChangeInProgress, "BE-5014"),
            (RefusalKind::HasLostData, "BE-5015"),
            (RefusalKind::Invalid, "BE-5016"),
        ] {
            let refused = Refusal { kind, reason: "because".into() };
            let status = membership_error_status(MembershipError::Refused(refused));
            assert_eq!((code(&status).as_str(), status.message()), (expected, "because"));
            assert!(from_status(&status).hint.is_some());
        }
    }

    #[test]
    fn unknown_outcome_differs_from_rejection() {
        let unknown = membership_error_status(MembershipError::OutcomeUnknown { reason: "the leader died".into() });
        assert_eq!((unknown.code(), code(&unknown).as_str()), (Code::Unknown, "BE-5002"));
        let none = membership_error_status(MembershipError::NoLeader);
        assert_eq!((none.code(), code(&none).as_str()), (Code::Unavailable, "BE-5001"));
        let stopped = membership_error_status(MembershipError::Stopped { reason: "no space left".into() });
        assert_eq!((stopped.code(), code(&stopped).as_str()), (Code::Unavailable, "BE-5003"));
    }

    #[test]
    fn new_member_needs_valid_name_and_addresses() {
        let good = v1::AddMemberRequest {
            name: "c2".into(),
            api_address: "10.0.0.2:7440".into(),
            raft_address: "[fd00::2]:7441".into(),
            domain: "rack-2".into(),
        };
        assert_eq!(new_member(good.clone()).unwrap().raft_addr, "[fd00::2]:7441");
        for invalid in [
            v1::AddMemberRequest { name: "C 2".into(), ..good.clone() },
            v1::AddMemberRequest { domain: "Rack".into(), ..good.clone() },
            v1::AddMemberRequest { api_address: "10.0.0.2".into(), ..good.clone() },
            v1::AddMemberRequest { api_address: ":7440".into(), ..good.clone() },
            v1::AddMemberRequest { raft_address: "c2:0".into(), ..good.clone() },
        ] {
            assert_eq!(code(&new_member(invalid.clone()).unwrap_err()), "BE-5016", "{invalid:?}");
        }
    }
}
