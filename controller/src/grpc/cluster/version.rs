//! The cluster version, which an operator raises after upgrading every controller.

use berth_control::Caller;
use berth_control::backups::version_warning;
use berth_model::access::Right;
use berth_proto::status::to_status;
use berth_proto::v1;
use tonic::{Code, Request, Status};

use super::super::{ServiceContext, caller, error};
use super::status::query_members;
use super::warnings::newest_common_version;

/// Raises the version if every member supports the new one.
pub(super) async fn raise(
    shared: &ServiceContext,
    request: Request<v1::RaiseClusterVersionRequest>,
) -> Result<v1::RaiseClusterVersionResponse, Status> {
    let actor = caller::authorise_cluster_wide(shared, &request, Right::ClusterUpdate).await?;
    let (members, _) = query_members(shared, &shared.raft_handle.status()).await;
    let previous_version = shared.cluster_handle.applied_state().info.map_or(0, |info| info.version);
    let to = target_version(&members, previous_version, request.get_ref().to)?;
    if to > previous_version {
        let caller = Caller { actor: actor.clone(), request: None };
        shared.cluster_handle.raise_cluster_version(&caller, to).await.map_err(error::status)?;
        tracing::info!(%actor, from = previous_version, to, "raised the cluster version");
    }
    let warnings = version_warning(&shared.cluster_handle.applied_state(), previous_version).into_iter().collect();
    Ok(v1::RaiseClusterVersionResponse { cluster_version: to, previous_version, warnings })
}

/// The version to raise to, or why it cannot be raised now.
fn target_version(members: &[v1::Member], present: u32, requested: u32) -> Result<u32, Status> {
    if requested != 0 && requested < present {
        let message = format!("the cluster version is {present} and cannot be lowered");
        return Err(to_status(Code::InvalidArgument, "BE-5062", message, None));
    }
    if requested == present {
        return Ok(present);
    }
    let refused = |message: String, hint| Err(to_status(Code::FailedPrecondition, "BE-5062", message, Some(hint)));
    let supported = match newest_common_version(members) {
        Ok(supported) => supported,
        Err(silent) => {
            return refused(
                format!("these controllers did not report which cluster versions they support: {}", silent.join(", ")),
                "try again; start or remove the controllers that 'berth cluster status' shows as unreachable",
            );
        }
    };
    if requested > supported {
        let older = members.iter().filter(|member| member.newest_cluster_version < requested);
        let older: Vec<_> =
            older.map(|member| format!("{} (up to {})", member.name, member.newest_cluster_version)).collect();
        return refused(
            format!("these controllers are too old for cluster version {requested}: {}", older.join(", ")),
            "upgrade them first, one after the other",
        );
    }
    Ok(if requested == 0 { supported.max(present) } else { requested })
}

#[cfg(test)]
mod tests {
    use berth_proto::status::from_status;

    use super::*;

    fn members(supported: &[u32]) -> Vec<v1::Member> {
        let member = |(newest_cluster_version, id)| v1::Member {
            id,
            name: format!("c{id}"),
            newest_cluster_version,
            ..v1::Member::default()
        };
        supported.iter().copied().zip(1..).map(member).collect()
    }

    #[test]
    fn version_rises_to_newest_known_by_all() {
        assert_eq!(target_version(&members(&[3, 2, 3]), 1, 0).unwrap(), 2);
        assert_eq!(target_version(&members(&[3, 3, 3]), 1, 2).unwrap(), 2);
        assert_eq!(target_version(&members(&[2, 1, 2]), 1, 0).unwrap(), 1, "nothing to do until c2 is upgraded");
    }

    #[test]
    fn repeated_request_changes_nothing() {
        assert_eq!(target_version(&members(&[2, 0]), 2, 2).unwrap(), 2);
    }

    #[test]
    fn old_and_silent_members_are_named() {
        for (supported, requested, name) in
            [(&[2, 1, 2], 2, "c2 (up to 1)"), (&[2, 2, 0], 0, "c3"), (&[2, 2, 0], 2, "c3")]
        {
            let status = target_version(&members(supported), 1, requested).unwrap_err();
            assert_eq!(from_status(&status).code.as_deref(), Some("BE-5062"));
            assert!(status.message().contains(name), "{}", status.message());
        }
    }

    #[test]
    fn version_is_never_lowered() {
        assert_eq!(target_version(&members(&[2, 2]), 2, 1).unwrap_err().code(), Code::InvalidArgument);
    }
}
