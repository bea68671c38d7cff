//! The caller of a request, and the ID and hash of the request (invariant: Idempotent requests).

use berth_control::admit::Target;
use berth_control::reader::Reader;
use berth_control::{Caller, Consistency};
use berth_model::access::Right;
use berth_model::{Actor, ActorRole, RequestId};
use berth_pki::Role;
use berth_proto::status::to_status;
use berth_proto::v1;
use prost::Message;
use sha2::{Digest, Sha256};
use tonic::{Code, Request, Status};

use super::{AuthenticatedCaller, ServiceContext, error};

/// A request that changes something. Its hash does not cover its ID.
pub trait WriteRequest: Message + Clone {
    /// Request ID, and the UID and revision that the client expects.
    fn write_mut(&mut self) -> &mut Option<v1::Write>;
}

macro_rules! write_requests {
    ($($request:ty),* $(,)?) => {$(
        impl WriteRequest for $request {
            fn write_mut(&mut self) -> &mut Option<v1::Write> {
                &mut self.write
            }
        }
    )*};
}

write_requests! {
    v1::InitCephRequest, v1::AddCephMonitorRequest, v1::AddCephDiskRequest, v1::RemoveCephDiskRequest,
    v1::StartDrainRequest, v1::CancelDrainRequest, v1::PutDisruptionBudgetRequest, v1::DeleteDisruptionBudgetRequest,
    v1::CreateVmRequest, v1::StartVmRequest, v1::StopVmRequest, v1::RestartVmRequest, v1::ResetVmRequest, v1::PauseVmRequest,
    v1::ResumeVmRequest, v1::DeleteVmRequest,
    v1::UpdateLabelsRequest, v1::CreateImageRequest, v1::DeleteImageRequest, v1::AdoptOrphanRequest,
    v1::RemoveOrphanRequest, v1::UpdateVmRequest, v1::RenameVmRequest, v1::UpdateHostRequest, v1::ConfirmDeadRequest, v1::RemoveHostRequest,
    v1::CreateInstanceTypeRequest, v1::DeleteInstanceTypeRequest, v1::CreatePreferenceRequest,
    v1::DeletePreferenceRequest, v1::CreateNetworkRequest, v1::UpdateNetworkRequest, v1::DeleteNetworkRequest,
    v1::PutGuestClusterRequest, v1::ScaleGuestClusterRequest, v1::UpgradeGuestClusterRequest,
    v1::DeleteGuestClusterRequest, v1::RevokeGuestCredentialsRequest, v1::BackUpGuestClusterRequest,
    v1::RestoreGuestClusterRequest,
    v1::AttachDiskRequest, v1::DetachDiskRequest, v1::AttachNicRequest, v1::DetachNicRequest, v1::CreateVolumeRequest,
    v1::UpdateVolumeRequest, v1::DeleteVolumeRequest, v1::CreateProjectRequest, v1::UpdateProjectRequest,
    v1::DeleteProjectRequest, v1::CreateAccountRequest, v1::UpdateAccountRequest, v1::DeleteAccountRequest,
    v1::CreateRoleRequest, v1::UpdateRoleRequest, v1::DeleteRoleRequest, v1::CreateTokenRequest, v1::DeleteTokenRequest,
    v1::EndCertificatesRequest, v1::ReplaceAuthorityRequest, v1::RetireAuthorityRequest,
    v1::ReplaceSealingKeyRequest, v1::CreateSecretRequest, v1::UpdateSecretRequest, v1::DeleteSecretRequest,
    v1::CreatePoolRequest, v1::UpdatePoolRequest, v1::DeletePoolRequest, v1::CreateStorageClassRequest,
    v1::UpdateStorageClassRequest, v1::DeleteStorageClassRequest, v1::ImportImageRequest, v1::MoveVolumeRequest,
    v1::ProtectVolumeRequest, v1::CloneVmRequest, v1::MoveVmRequest, v1::CreateSnapshotRequest,
    v1::MigrateVmRequest, v1::CancelMigrationRequest, v1::PutMigrationPolicyRequest, v1::DeleteMigrationPolicyRequest,
    v1::UpdateClusterMobilityRequest, v1::RebalanceRequest,
    v1::RestoreSnapshotRequest, v1::DeleteSnapshotRequest, v1::CancelJobRequest,
    v1::RestoreBackupRequest, v1::VerifyBackupRequest,
    v1::UpdateFailoverSettingsRequest, v1::SuspendFailoverRequest, v1::ResumeFailoverRequest, v1::SetBmcRequest,
    v1::BeginShutdownRequest, v1::PowerOffClusterRequest, v1::EndShutdownRequest,
    v1::RemoveBmcRequest,
    v1::ConfigureUpdatesRequest, v1::StartRolloutRequest, v1::SteerRolloutRequest,
    v1::CreateLoginLinkRequest, v1::EndSessionRequest,
    v1::SetPasswordRequest, v1::AddPasskeyRequest, v1::RemoveLoginRequest, v1::SetNotesRequest,
    v1::PutSilenceRequest, v1::DeleteSilenceRequest, v1::PutReceiverRequest, v1::DeleteReceiverRequest,
    v1::ConfigureSingleSignOnRequest, v1::ConfigureAuditRequest,
    v1::PutNetworkObjectRequest, v1::DeleteNetworkObjectRequest, v1::AllowAddressRequest,
}

/// Returns the caller, the request ID as text, and the request itself.
///
/// `method` is part of the hash, so that the same ID cannot be used for both a start and a stop of the same VM.
pub(super) fn parse_write_request<R: WriteRequest>(
    method: &str,
    request: Request<R>,
) -> Result<(Caller, String, R), Status> {
    parse_write_request_as(method, actor(&request)?, request.into_inner())
}

/// Like `parse_write_request`, for a caller that is already known.
pub fn parse_write_request_as<R: WriteRequest>(
    method: &str,
    actor: Actor,
    request: R,
) -> Result<(Caller, String, R), Status> {
    let mut hashed = request.clone();
    let write = hashed.write_mut();
    let id = write.as_mut().map_or_default(|write| std::mem::take(&mut write.request_id));
    if *write == Some(v1::Write::default()) {
        *write = None;
    }
    let id: RequestId = if id.is_empty() {
        let random = berth_control::Environment::random(&crate::environment::SystemEnvironment);
        RequestId::from_parts(crate::environment::now(), random)
    } else {
        id.parse().map_err(|reason| {
            to_status(
                Code::InvalidArgument,
                "BE-1010",
                format!("request_id: {reason}"),
                Some("leave it empty to let the controller generate one"),
            )
        })?
    };
    let mut hash = Sha256::new();
    hash.update(method.as_bytes());
    hash.update([0]);
    hash.update(hashed.encode_to_vec());
    Ok((Caller { actor, request: Some((id, hash.finalize().into())) }, id.to_string(), request))
}

/// A request that reads the state, with the consistency that it needs.
pub(super) trait ReadRequest {
    fn consistency(&self) -> i32;
}

macro_rules! read_requests {
    ($($request:ty),* $(,)?) => {$(
        impl ReadRequest for $request {
            fn consistency(&self) -> i32 {
                self.consistency
            }
        }
    )*};
}

read_requests! {
    v1::SearchVmsRequest, v1::SearchHostsRequest, v1::GetSummaryRequest, v1::GetOutageRequest, v1::GetRightsRequest,
    v1::GetCephRequest,
    v1::PlanDrainRequest, v1::GetDrainRequest, v1::ListDrainsRequest, v1::GetDisruptionBudgetRequest,
    v1::ListDisruptionBudgetsRequest,
    v1::GetVmUsageRequest, v1::GetHostUsageRequest, v1::ListUsageRequest,
    v1::GetVmRequest, v1::ListVmsRequest, v1::WatchVmsRequest, v1::ExplainVmRequest, v1::GetVolumeRequest,
    v1::ListVolumesRequest, v1::GetNetworkRequest, v1::ListNetworksRequest, v1::GetImageRequest, v1::ListImagesRequest,
    v1::GetHostRequest, v1::ListHostsRequest, v1::GetInstanceTypeRequest, v1::ListInstanceTypesRequest,
    v1::GetPreferenceRequest, v1::ListPreferencesRequest, v1::GetProjectRequest, v1::ListProjectsRequest,
    v1::ListHistoryRequest, v1::ListVmEventsRequest, v1::GetAtRevisionRequest, v1::GetCapacityRequest,
    v1::GetHostCapacityRequest, v1::GetSurvivalRequest, v1::ListProposalsRequest, v1::ListAccountsRequest,
    v1::ListRolesRequest, v1::WhoAmIRequest, v1::VerifyHistoryRequest,
    v1::ListSessionsRequest, v1::GetSettingsRequest,
    v1::GetUpdatesRequest, v1::PlanRolloutRequest,
    v1::ListTokensRequest, v1::GetAuthorityRequest, v1::ListAccessesRequest, v1::ListSecretsRequest,
    v1::GetPoolRequest, v1::ListPoolsRequest, v1::ListStorageClassesRequest, v1::GetSnapshotRequest,
    v1::GetMigrationRequest, v1::ListMigrationsRequest, v1::GetMigrationPolicyRequest, v1::ListMigrationPoliciesRequest,
    v1::GetClusterMobilityRequest, v1::GetFailoverSettingsRequest, v1::GetFailoverStatusRequest,
    v1::GetGuestClusterRequest, v1::ListGuestClustersRequest, v1::ListEtcdBackupsRequest,
    v1::ExplainFailoverRequest, v1::GetBmcRequest, v1::GetPowerRequest, v1::GetShutdownRequest, v1::ListHostEventsRequest,
    v1::ListSnapshotsRequest, v1::ExportSnapshotRequest, v1::GetJobRequest, v1::ListJobsRequest,
    v1::ListBackupFilesRequest, v1::PlanRestoresRequest,
    v1::GetNetworkObjectRequest, v1::ListNetworkObjectsRequest, v1::TraceConnectionRequest,
}

/// Returns what the caller may read, with the requested consistency, and the request.
pub(super) async fn parse_read_request<R: ReadRequest>(
    shared: &ServiceContext,
    request: Request<R>,
) -> Result<(Reader, R), Status> {
    let (actor, request) = (actor(&request)?, request.into_inner());
    let reader =
        shared.cluster_handle.reader(actor, consistency(request.consistency())).await.map_err(error::status)?;
    Ok((reader, request))
}

/// Returns the caller if it has this right for the whole cluster, according to the latest state.
pub(super) async fn authorise_cluster_wide<T>(
    shared: &ServiceContext,
    request: &Request<T>,
    right: Right,
) -> Result<Actor, Status> {
    let reader =
        shared.cluster_handle.reader(actor(request)?, Consistency::Linearizable).await.map_err(error::status)?;
    reader.authorise_cluster_wide(right).map_err(error::status)?;
    Ok(reader.actor().clone())
}

pub(super) fn actor<T>(request: &Request<T>) -> Result<Actor, Status> {
    let peer = request.extensions().get::<AuthenticatedCaller>().ok_or_else(error::no_certificate)?;
    let role = match peer.identity.role() {
        Role::Controller => ActorRole::Controller,
        Role::Host => ActorRole::Host,
        Role::Operator => ActorRole::Operator,
        Role::Scraper | Role::Autoscaler => return Err(error::role_not_allowed(&peer.identity, super::OPERATOR_ROLES)),
    };
    Ok(Actor { role, name: peer.identity.name().to_owned() })
}

/// The object to change, with the UID and revision that the client expects.
pub fn target(write: Option<&v1::Write>, project: &str, name: &str) -> Target {
    Target {
        project: project.to_owned(),
        name: name.to_owned(),
        expected_uid: write.and_then(|write| write.expected_uid.clone()).unwrap_or_default(),
        expected_revision: write.and_then(|write| write.expected_revision),
    }
}

/// Consistency that the client requests; an unknown value counts as linearizable.
pub(super) fn consistency(wire: i32) -> berth_control::Consistency {
    match v1::Consistency::try_from(wire) {
        Ok(v1::Consistency::Stale) => berth_control::Consistency::Stale,
        Ok(v1::Consistency::Lease) => berth_control::Consistency::Lease,
        Ok(v1::Consistency::Linearizable) | Err(_) => berth_control::Consistency::Linearizable,
    }
}

#[cfg(test)]
mod tests;
