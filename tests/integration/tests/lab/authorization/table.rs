//! Who may call each method of the API, and a request for it.

use std::collections::BTreeMap;

use berth_integration::request;
use berth_proto::v1;
use prost::Message as _;

use super::Audience;

type MethodCase = (&'static str, Audience, Vec<u8>);

/// Metadata with a revision that no object has: an authorised caller gets a conflict, and nothing changes.
fn conflicting_write() -> v1::Write {
    v1::Write { expected_revision: Some(1), ..v1::Write::default() }
}

/// Name of an existing token.
pub(super) const EXISTING_TOKEN: &str = "kept";

fn host_identity() -> v1::IdentityRef {
    v1::IdentityRef { role: v1::IdentityRole::Host.into(), name: "h9".to_owned() }
}

/// Metadata with an invalid request ID: the request is rejected even for an authorised caller.
fn invalid_write() -> v1::Write {
    v1::Write { request_id: "none".to_owned(), ..v1::Write::default() }
}

/// Every method, with its audience and a request for an object in the project. `jobs` has a job of each project.
#[expect(clippy::too_many_lines, reason = "a table with a row for each method")]
#[expect(clippy::needless_update, reason = "some rows set all fields of a request")]
pub(super) fn method_cases(project: &str, unique: &str, jobs: &BTreeMap<&str, String>) -> Vec<MethodCase> {
    let job = jobs.get(project).cloned().unwrap_or_default();
    let (write, project) = (conflicting_write(), project.to_owned());
    let (vm, volume, network) = (|| "web".to_owned(), || "data".to_owned(), || "lan".to_owned());
    let new = || format!("new-{unique}");
    let budget = || {
        let one = v1::VmShare { share: Some(v1::vm_share::Share::Count(1)) };
        Some(v1::DisruptionBudgetSpec {
            vms: None,
            limit: Some(v1::disruption_budget_spec::Limit::MaxUnavailable(one)),
        })
    };
    let (kind, policy) =
        (v1::NetworkObjectKind::Policy.into(), v1::NetworkPolicySpec { vms: "*".into(), ..Default::default() });
    let policy = v1::NetworkObjectSpec { kind: Some(v1::network_object_spec::Kind::Policy(policy)) };
    let access = |right: v1::door::Door| v1::AttachInput {
        input: Some(v1::attach_input::Input::Target(v1::AttachTarget {
            project: project.clone(),
            name: vm(),
            expected_uid: None,
            door: Some(v1::Door { door: Some(right) }),
        })),
    };
    macro_rules! row {
        ($method:literal, $for:ident, $request:ident { $($field:ident $(: $value:expr)?),* $(,)? }) => {
            ($method, Audience::$for, v1::$request { $($field $(: $value)?,)* ..v1::$request::default() }.encode_to_vec())
        };
    }
    macro_rules! of_vm {
        ($method:literal, $for:ident, $request:ident) => {
            row!($method, $for, $request { write: Some(write.clone()), project: project.clone(), name: vm() })
        };
    }
    vec![
        row!(
            "VmService/CreateVm",
            Operators,
            CreateVmRequest { project: project.clone(), name: new(), spec: request::create_vm("any").spec }
        ),
        row!("VmService/GetVm", Readers, GetVmRequest { project: project.clone(), name: vm() }),
        row!("BrowseService/SearchVms", Readers, SearchVmsRequest { project: project.clone() }),
        row!("BrowseService/SearchHosts", ClusterReaders, SearchHostsRequest {}),
        row!("BrowseService/GetOutage", ClusterReaders, GetOutageRequest { host: new() }),
        row!("BrowseService/GetSummary", Members, GetSummaryRequest { project: project.clone() }),
        row!("BrowseService/WatchChanges", Members, WatchChangesRequest { project: project.clone() }),
        row!("BrowseService/GetRights", Members, GetRightsRequest {}),
        row!("BrowseService/DescribeRequest", Members, DescribeRequestRequest {}),
        row!("VmService/ListVms", Readers, ListVmsRequest { project: project.clone() }),
        row!("VmService/WatchVms", Readers, WatchVmsRequest { project: project.clone() }),
        row!("VmService/ExplainVm", Readers, ExplainVmRequest { project: project.clone(), name: vm() }),
        of_vm!("VmService/StartVm", Operators, StartVmRequest),
        of_vm!("VmService/StopVm", Operators, StopVmRequest),
        of_vm!("VmService/RestartVm", Operators, RestartVmRequest),
        of_vm!("VmService/ResetVm", Operators, ResetVmRequest),
        of_vm!("VmService/PauseVm", Operators, PauseVmRequest),
        of_vm!("VmService/ResumeVm", Operators, ResumeVmRequest),
        of_vm!("VmService/DeleteVm", Operators, DeleteVmRequest),
        of_vm!("VmService/UpdateLabels", Operators, UpdateLabelsRequest),
        of_vm!("VmService/RenameVm", Operators, RenameVmRequest),
        of_vm!("VmService/SetNotes", Operators, SetNotesRequest),
        row!(
            "PlacementService/PlanVms",
            Operators,
            PlanVmsRequest {
                vms: vec![v1::CreateVmRequest {
                    project: project.clone(),
                    name: new(),
                    spec: request::create_vm("any").spec,
                    ..v1::CreateVmRequest::default()
                }]
            }
        ),
        row!(
            "VmService/UpdateVm",
            Operators,
            UpdateVmRequest {
                write: Some(write.clone()),
                project: project.clone(),
                name: vm(),
                spec: request::create_vm("any").spec,
            }
        ),
        row!(
            "VmService/AttachDisk",
            Operators,
            AttachDiskRequest {
                write: Some(write.clone()),
                project: project.clone(),
                name: vm(),
                disk: Some(request::disk("data")),
            }
        ),
        of_vm!("VmService/DetachDisk", Operators, DetachDiskRequest),
        of_vm!("VmService/AttachNic", Operators, AttachNicRequest),
        of_vm!("VmService/DetachNic", Operators, DetachNicRequest),
        row!(
            "VolumeService/CreateVolume",
            Operators,
            CreateVolumeRequest { project: project.clone(), name: new(), spec: request::create_volume("any", 1).spec }
        ),
        row!("VolumeService/GetVolume", Readers, GetVolumeRequest { project: project.clone(), name: volume() }),
        row!("VolumeService/ListVolumes", Readers, ListVolumesRequest { project: project.clone() }),
        row!(
            "VolumeService/UpdateVolume",
            Operators,
            UpdateVolumeRequest { write: Some(write.clone()), project: project.clone(), name: volume() }
        ),
        row!(
            "VolumeService/DeleteVolume",
            Operators,
            DeleteVolumeRequest { write: Some(write.clone()), project: project.clone(), name: volume() }
        ),
        row!("CephService/GetCeph", ClusterReaders, GetCephRequest {}),
        row!("CephService/InitCeph", ClusterAdmins, InitCephRequest {}),
        row!("CephService/AddCephMonitor", ClusterAdmins, AddCephMonitorRequest {}),
        row!("CephService/AddCephDisk", ClusterAdmins, AddCephDiskRequest {}),
        row!("CephService/RemoveCephDisk", ClusterAdmins, RemoveCephDiskRequest {}),
        row!("DrainService/PlanDrain", ClusterReaders, PlanDrainRequest { host: new() }),
        row!("DrainService/StartDrain", ClusterOperators, StartDrainRequest { host: new() }),
        row!("DrainService/GetDrain", ClusterReaders, GetDrainRequest { host: new() }),
        row!("DrainService/ListDrains", ClusterReaders, ListDrainsRequest {}),
        row!("DrainService/CancelDrain", ClusterOperators, CancelDrainRequest { host: new() }),
        row!(
            "DrainService/CreateDisruptionBudget",
            Operators,
            PutDisruptionBudgetRequest { project: project.clone(), spec: budget() }
        ),
        row!(
            "DrainService/UpdateDisruptionBudget",
            Operators,
            PutDisruptionBudgetRequest { project: project.clone(), spec: budget() }
        ),
        row!("DrainService/GetDisruptionBudget", Readers, GetDisruptionBudgetRequest { project: project.clone() }),
        row!("DrainService/ListDisruptionBudgets", Readers, ListDisruptionBudgetsRequest { project: project.clone() }),
        row!(
            "DrainService/DeleteDisruptionBudget",
            Operators,
            DeleteDisruptionBudgetRequest { project: project.clone() }
        ),
        of_vm!("VmService/MoveVm", Operators, MoveVmRequest),
        row!("VmService/CloneVm", Operators, CloneVmRequest { project: project.clone() }),
        of_vm!("VolumeService/MoveVolume", Operators, MoveVolumeRequest),
        of_vm!("VolumeService/ProtectVolume", Operators, ProtectVolumeRequest),
        row!("SnapshotService/CreateSnapshot", Operators, CreateSnapshotRequest { project: project.clone() }),
        row!("SnapshotService/GetSnapshot", Readers, GetSnapshotRequest { project: project.clone(), name: new() }),
        row!("SnapshotService/ListSnapshots", Readers, ListSnapshotsRequest { project: project.clone() }),
        of_vm!("SnapshotService/RestoreSnapshot", Operators, RestoreSnapshotRequest),
        of_vm!("SnapshotService/RestoreBackup", Operators, RestoreBackupRequest),
        of_vm!("SnapshotService/VerifyBackup", Operators, VerifyBackupRequest),
        row!("SnapshotService/ListVmBackups", Readers, ListSnapshotsRequest { project: project.clone() }),
        of_vm!("SnapshotService/DeleteSnapshot", Operators, DeleteSnapshotRequest),
        row!("SnapshotService/ExportSnapshot", Operators, ExportSnapshotRequest { project: project.clone() }),
        row!("SnapshotService/ListBackupFiles", Operators, ListBackupFilesRequest { project: project.clone() }),
        row!("SnapshotService/PlanRestores", Operators, PlanRestoresRequest { project: project.clone() }),
        row!("JobService/GetJob", Readers, GetJobRequest { project: project.clone(), name: job.clone() }),
        row!("JobService/ListJobs", Readers, ListJobsRequest { project: project.clone() }),
        row!("JobService/CancelJob", Operators, CancelJobRequest { project: project.clone(), name: job.clone() }),
        of_vm!("MigrationService/MigrateVm", Operators, MigrateVmRequest),
        row!("MigrationService/GetMigration", Readers, GetMigrationRequest { project: project.clone(), name: new() }),
        row!("MigrationService/ListMigrations", Readers, ListMigrationsRequest { project: project.clone() }),
        of_vm!("MigrationService/CancelMigration", Operators, CancelMigrationRequest),
        row!(
            "MigrationService/CreateMigrationPolicy",
            ClusterOperators,
            PutMigrationPolicyRequest { name: new(), spec: Some(v1::MigrationPolicySpec::default()) }
        ),
        row!("MigrationService/GetMigrationPolicy", ClusterReaders, GetMigrationPolicyRequest { name: new() }),
        row!("MigrationService/ListMigrationPolicies", ClusterReaders, ListMigrationPoliciesRequest {}),
        row!(
            "MigrationService/UpdateMigrationPolicy",
            ClusterOperators,
            PutMigrationPolicyRequest { name: new(), spec: Some(v1::MigrationPolicySpec::default()) }
        ),
        row!("MigrationService/DeleteMigrationPolicy", ClusterOperators, DeleteMigrationPolicyRequest { name: new() }),
        row!("MigrationService/GetClusterMobility", ClusterReaders, GetClusterMobilityRequest {}),
        // Limits of 0 are invalid, so nothing changes.
        row!(
            "MigrationService/UpdateClusterMobility",
            ClusterOperators,
            UpdateClusterMobilityRequest { spec: Some(v1::ClusterMobilitySpec::default()) }
        ),
        row!("FailoverService/GetFailoverSettings", ClusterReaders, GetFailoverSettingsRequest {}),
        row!("FailoverService/UpdateFailoverSettings", ClusterAdmins, UpdateFailoverSettingsRequest {}),
        row!("FailoverService/SuspendFailover", ClusterOperators, SuspendFailoverRequest {}),
        row!("FailoverService/ResumeFailover", ClusterOperators, ResumeFailoverRequest {}),
        row!("FailoverService/GetFailoverStatus", ClusterReaders, GetFailoverStatusRequest {}),
        row!(
            "FailoverService/ExplainFailover",
            Readers,
            ExplainFailoverRequest { project: project.clone(), name: vm() }
        ),
        row!("FailoverService/SetBmc", ClusterAdmins, SetBmcRequest { host: new() }),
        row!("FailoverService/GetBmc", ClusterReaders, GetBmcRequest { host: new() }),
        row!("FailoverService/RemoveBmc", ClusterAdmins, RemoveBmcRequest { host: new() }),
        row!("FailoverService/GetPower", ClusterReaders, GetPowerRequest { host: new() }),
        row!("FailoverService/SwitchPower", ClusterAdmins, SwitchPowerRequest { host: new() }),
        row!("FailoverService/RecallHost", ClusterAdmins, RecallHostRequest { host: new() }),
        row!("FailoverService/BeginShutdown", ClusterAdmins, BeginShutdownRequest { within_ms: u64::MAX }),
        row!("FailoverService/GetShutdown", ClusterReaders, GetShutdownRequest {}),
        row!("FailoverService/PowerOffCluster", ClusterAdmins, PowerOffClusterRequest {}),
        row!("FailoverService/EndShutdown", ClusterAdmins, EndShutdownRequest {}),
        row!("MigrationService/Rebalance", ClusterOperators, RebalanceRequest {}),
        row!("PoolService/CreatePool", ClusterAdmins, CreatePoolRequest { spec: Some(v1::StoragePoolSpec::default()) }),
        row!("PoolService/GetPool", ClusterReaders, GetPoolRequest { name: "local".to_owned() }),
        row!("PoolService/ListPools", ClusterReaders, ListPoolsRequest {}),
        row!("PoolService/ExportPoolKey", ClusterAdmins, GetPoolRequest { name: new() }),
        row!("PoolService/UpdatePool", ClusterAdmins, UpdatePoolRequest { name: new() }),
        row!("PoolService/DeletePool", ClusterAdmins, DeletePoolRequest { name: new() }),
        row!(
            "PoolService/CreateStorageClass",
            ClusterOperators,
            CreateStorageClassRequest { spec: Some(v1::StorageClassSpec::default()) }
        ),
        row!("PoolService/ListStorageClasses", Members, ListStorageClassesRequest {}),
        row!("PoolService/UpdateStorageClass", ClusterOperators, UpdateStorageClassRequest { name: new() }),
        row!("PoolService/DeleteStorageClass", ClusterOperators, DeleteStorageClassRequest { name: new() }),
        row!("ImageService/ImportImage", ClusterOperators, ImportImageRequest {}),
        row!("ImageService/UploadImage", ClusterOperators, UploadImageRequest {}),
        row!("NetworkService/ListNetworks", Readers, ListNetworksRequest { project: project.clone() }),
        row!("NetworkService/GetNetwork", Readers, GetNetworkRequest { project: project.clone(), name: network() }),
        row!("NetworkService/CreateNetwork", Admins, CreateNetworkRequest { project: project.clone(), name: new() }),
        row!(
            "NetworkService/UpdateNetwork",
            Admins,
            UpdateNetworkRequest { write: Some(write.clone()), project: project.clone(), name: network() }
        ),
        row!(
            "NetworkService/DeleteNetwork",
            Admins,
            DeleteNetworkRequest { write: Some(write.clone()), project: project.clone(), name: network() }
        ),
        row!(
            "NetworkObjectService/ListNetworkObjects",
            Readers,
            ListNetworkObjectsRequest { project: project.clone(), kind }
        ),
        row!(
            "NetworkObjectService/GetNetworkObject",
            Readers,
            GetNetworkObjectRequest { project: project.clone(), kind }
        ),
        row!(
            "NetworkObjectService/CreateNetworkObject",
            Admins,
            PutNetworkObjectRequest { project: project.clone(), spec: Some(policy.clone()) }
        ),
        row!(
            "NetworkObjectService/UpdateNetworkObject",
            Admins,
            PutNetworkObjectRequest { project: project.clone(), spec: Some(policy) }
        ),
        row!(
            "NetworkObjectService/DeleteNetworkObject",
            Admins,
            DeleteNetworkObjectRequest { project: project.clone(), kind }
        ),
        row!(
            "NetworkObjectService/AllowAddress",
            Operators,
            AllowAddressRequest { project: project.clone(), address: "192.0.2.1".to_owned() }
        ),
        row!("NetworkObjectService/TraceConnection", Readers, TraceConnectionRequest { project: project.clone() }),
        row!("SecretService/ListSecrets", Readers, ListSecretsRequest { project: project.clone() }),
        row!(
            "SecretService/CreateSecret",
            Operators,
            CreateSecretRequest { project: project.clone(), name: new(), data: vec![7] }
        ),
        row!(
            "SecretService/UpdateSecret",
            Operators,
            UpdateSecretRequest {
                write: Some(write.clone()),
                project: project.clone(),
                name: "seed".to_owned(),
                data: vec![7],
            }
        ),
        row!(
            "SecretService/DeleteSecret",
            Operators,
            DeleteSecretRequest { write: Some(write.clone()), project: project.clone(), name: "seed".to_owned() }
        ),
        row!("ProjectService/ListProjects", Members, ListProjectsRequest {}),
        row!("ProjectService/GetProject", Readers, GetProjectRequest { name: project.clone() }),
        row!("ProjectService/CreateProject", ClusterAdmins, CreateProjectRequest { name: new() }),
        row!(
            "ProjectService/UpdateProject",
            ClusterAdmins,
            UpdateProjectRequest { write: Some(write.clone()), name: project.clone() }
        ),
        row!(
            "ProjectService/DeleteProject",
            ClusterAdmins,
            DeleteProjectRequest { write: Some(write.clone()), name: project.clone() }
        ),
        row!("ImageService/ListImages", Members, ListImagesRequest {}),
        row!("ImageService/GetImage", Members, GetImageRequest { name: "tiny".to_owned() }),
        row!(
            "ImageService/CreateImage",
            ClusterOperators,
            CreateImageRequest { name: new(), spec: request::create_image("any", &"7".repeat(64), 1 << 20).spec }
        ),
        row!("ImageService/DeleteImage", ClusterOperators, DeleteImageRequest { name: "none".to_owned() }),
        row!("InstanceTypeService/ListInstanceTypes", Members, ListInstanceTypesRequest {}),
        row!("InstanceTypeService/GetInstanceType", Members, GetInstanceTypeRequest { name: "standard-2".to_owned() }),
        row!(
            "InstanceTypeService/CreateInstanceType",
            ClusterOperators,
            CreateInstanceTypeRequest { name: new(), cpus: 1, memory_bytes: 1 << 30 }
        ),
        row!(
            "InstanceTypeService/DeleteInstanceType",
            ClusterOperators,
            DeleteInstanceTypeRequest { name: "none".to_owned() }
        ),
        row!("PreferenceService/ListPreferences", Members, ListPreferencesRequest {}),
        row!("PreferenceService/GetPreference", Members, GetPreferenceRequest { name: "none".to_owned() }),
        row!("PreferenceService/CreatePreference", ClusterOperators, CreatePreferenceRequest { name: new() }),
        row!(
            "PreferenceService/DeletePreference",
            ClusterOperators,
            DeletePreferenceRequest { name: "none".to_owned() }
        ),
        row!("HostService/ListHosts", ClusterReaders, ListHostsRequest {}),
        row!("HostService/GetHost", ClusterReaders, GetHostRequest { name: "h1".to_owned() }),
        row!("HostService/UpdateHost", ClusterOperators, UpdateHostRequest { name: "h1".to_owned() }),
        row!("HostService/ConfirmDead", ClusterAdmins, ConfirmDeadRequest { name: "h1".to_owned() }),
        row!("HostService/RemoveHost", ClusterAdmins, RemoveHostRequest { name: "h1".to_owned() }),
        row!("HostService/AdoptOrphan", ClusterAdmins, AdoptOrphanRequest { host: "h1".to_owned() }),
        row!("HostService/RemoveOrphan", ClusterAdmins, RemoveOrphanRequest { host: "h1".to_owned() }),
        row!(
            "PlacementService/GetCapacity",
            Operators,
            GetCapacityRequest { project: project.clone(), spec: request::create_vm("any").spec }
        ),
        row!("DryRunService/DryRun", Members, DryRunRequest {}),
        row!("PlacementService/GetHostCapacity", ClusterReaders, GetHostCapacityRequest {}),
        row!("PlacementService/GetSurvival", ClusterReaders, GetSurvivalRequest {}),
        row!("PlacementService/ListProposals", ClusterReaders, ListProposalsRequest {}),
        row!("HistoryService/ListHistory", Members, ListHistoryRequest {}),
        row!("HistoryService/VerifyHistory", ClusterReaders, VerifyHistoryRequest {}),
        row!("HistoryService/ListAccesses", ClusterReaders, ListAccessesRequest {}),
        row!("UsageService/GetVmUsage", Readers, GetVmUsageRequest { project: project.clone(), name: vm() }),
        row!("UsageService/GetHostUsage", ClusterReaders, GetHostUsageRequest { name: "h1".to_owned() }),
        row!("UsageService/ListUsage", Readers, ListUsageRequest { project: project.clone() }),
        row!("HistoryService/ListHostEvents", ClusterReaders, ListHostEventsRequest { name: "h1".to_owned() }),
        row!("HistoryService/ListVmEvents", Readers, ListVmEventsRequest { project: project.clone(), name: vm() }),
        row!(
            "HistoryService/GetAtRevision",
            Readers,
            GetAtRevisionRequest {
                kind: v1::ObjectKind::Vm.into(),
                project: project.clone(),
                name: vm(),
                at_revision: 1,
            }
        ),
        row!("AccountService/ListAccounts", Members, ListAccountsRequest {}),
        row!("AccountService/CreateAccount", ClusterAdmins, CreateAccountRequest { name: new() }),
        row!(
            "AccountService/UpdateAccount",
            Admins,
            UpdateAccountRequest {
                write: Some(write.clone()),
                name: "nobody".to_owned(),
                give: vec![v1::Grant { role: "viewer".to_owned(), project: project.clone() }],
            }
        ),
        row!(
            "AccountService/DeleteAccount",
            ClusterAdmins,
            DeleteAccountRequest { write: Some(write.clone()), name: "nobody".to_owned() }
        ),
        row!("AccountService/ListRoles", Members, ListRolesRequest {}),
        row!(
            "AccountService/CreateRole",
            ClusterAdmins,
            CreateRoleRequest { name: new(), rights: vec!["vm.read".to_owned()] }
        ),
        row!("AccountService/UpdateRole", ClusterAdmins, UpdateRoleRequest { name: "none".to_owned() }),
        row!("AccountService/DeleteRole", ClusterAdmins, DeleteRoleRequest { name: "none".to_owned() }),
        row!("AccountService/WhoAmI", AllUsers, WhoAmIRequest {}),
        row!("CredentialService/ListTokens", Members, ListTokensRequest {}),
        row!(
            "CredentialService/CreateToken",
            ClusterAdmins,
            CreateTokenRequest {
                name: new(),
                hash: vec![7; 32],
                lasting_seconds: 60,
                purpose: Some(v1::create_token_request::Purpose::Join(host_identity())),
            }
        ),
        row!(
            "CredentialService/DeleteToken",
            ClusterAdmins,
            DeleteTokenRequest { write: Some(write.clone()), name: EXISTING_TOKEN.to_owned() }
        ),
        row!("CredentialService/EndCertificates", ClusterAdmins, EndCertificatesRequest { who: Some(host_identity()) }),
        row!("CredentialService/GetAuthority", ClusterReaders, GetAuthorityRequest {}),
        // With an invalid request ID, none of these is executed.
        row!(
            "CredentialService/ReplaceAuthority",
            ClusterAdmins,
            ReplaceAuthorityRequest { write: Some(invalid_write()) }
        ),
        row!(
            "CredentialService/ReplaceSealingKey",
            ClusterAdmins,
            ReplaceSealingKeyRequest { write: Some(invalid_write()) }
        ),
        row!(
            "CredentialService/RetireAuthority",
            ClusterAdmins,
            RetireAuthorityRequest { write: Some(invalid_write()) }
        ),
        row!(
            "GuestClusterService/GetGuestCluster",
            Readers,
            GetGuestClusterRequest { project: project.clone(), name: new() }
        ),
        row!("GuestClusterService/ListGuestClusters", Readers, ListGuestClustersRequest { project: project.clone() }),
        row!(
            "GuestClusterService/CreateGuestCluster",
            Admins,
            PutGuestClusterRequest {
                project: project.clone(),
                name: new(),
                spec: Some(v1::GuestClusterSpec::default())
            }
        ),
        row!(
            "GuestClusterService/UpdateGuestCluster",
            Operators,
            PutGuestClusterRequest {
                project: project.clone(),
                name: new(),
                spec: Some(v1::GuestClusterSpec::default())
            }
        ),
        of_vm!("GuestClusterService/ScaleGuestCluster", Operators, ScaleGuestClusterRequest),
        of_vm!("GuestClusterService/UpgradeGuestCluster", Operators, UpgradeGuestClusterRequest),
        of_vm!("GuestClusterService/DeleteGuestCluster", Admins, DeleteGuestClusterRequest),
        row!(
            "GuestClusterService/GetKubeconfig",
            Operators,
            GetKubeconfigRequest { project: project.clone(), name: new() }
        ),
        row!(
            "GuestClusterService/RevokeGuestCredentials",
            Operators,
            RevokeGuestCredentialsRequest { project: project.clone(), name: new(), all_holders: true }
        ),
        row!(
            "GuestClusterService/BackUpGuestCluster",
            Operators,
            BackUpGuestClusterRequest { project: project.clone(), name: new() }
        ),
        row!(
            "GuestClusterService/ListEtcdBackups",
            Readers,
            ListEtcdBackupsRequest { project: project.clone(), name: new() }
        ),
        row!(
            "GuestClusterService/RestoreGuestCluster",
            Operators,
            RestoreGuestClusterRequest { project: project.clone(), name: new() }
        ),
        row!("SessionService/CreateLoginLink", Members, CreateLoginLinkRequest { hash: vec![7; 32] }),
        row!("SessionService/ListSessions", Members, ListSessionsRequest {}),
        // Everybody may log out. The tests of the state show who may end the sessions of others.
        row!("SessionService/EndSession", AllUsers, EndSessionRequest { name: new() }),
        row!("SessionService/SetPassword", AllUsers, SetPasswordRequest {}),
        row!("SessionService/StartPasskey", AllUsers, StartPasskeyRequest {}),
        row!("SessionService/AddPasskey", AllUsers, AddPasskeyRequest {}),
        row!("SessionService/RemoveLogin", ClusterAdmins, RemoveLoginRequest { account: new() }),
        row!("ProblemService/ListProblems", Members, ListProblemsRequest {}),
        row!("ProblemService/PutSilence", ClusterOperators, PutSilenceRequest {}),
        row!("ProblemService/DeleteSilence", ClusterOperators, DeleteSilenceRequest {}),
        row!("ManifestService/ApplyManifests", AllUsers, ApplyManifestsRequest {}),
        row!("ManifestService/RenderManifests", AllUsers, RenderManifestsRequest {}),
        row!(
            "ManifestService/ListKubernetesObjects",
            Readers,
            ListKubernetesObjectsRequest { project: project.clone(), kind: "VirtualMachine".into() }
        ),
        row!("SettingsService/GetSettings", ClusterAdmins, GetSettingsRequest {}),
        row!("SettingsService/PutReceiver", ClusterAdmins, PutReceiverRequest {}),
        row!("SettingsService/DeleteReceiver", ClusterAdmins, DeleteReceiverRequest {}),
        row!("SettingsService/TestReceiver", ClusterAdmins, TestReceiverRequest {}),
        row!("SettingsService/ConfigureSingleSignOn", ClusterAdmins, ConfigureSingleSignOnRequest {}),
        row!("SettingsService/ConfigureAudit", ClusterAdmins, ConfigureAuditRequest { retention_ms: 400 * 86_400_000 }),
        row!("LoginService/StartPasskeyLogin", Anyone, StartPasskeyLoginRequest {}),
        row!("LoginService/GetLoginOptions", Anyone, GetLoginOptionsRequest {}),
        row!("LoginService/StartSingleSignOn", Anyone, StartSingleSignOnRequest {}),
        row!("LoginService/OpenSession", Anyone, OpenSessionRequest {}),
        // None of these contains a proof for which a certificate would be issued.
        row!("CertificateService/Join", Anyone, JoinRequest {}),
        row!("CertificateService/CheckJoin", Anyone, CheckJoinRequest {}),
        row!("CertificateService/LoginStart", Anyone, LoginStartRequest {}),
        row!("CertificateService/Login", Anyone, LoginRequest {}),
        row!("CertificateService/Renew", Anyone, RenewRequest {}),
        row!("ClusterService/GetStatus", ClusterReaders, GetStatusRequest {}),
        // None of these is complete enough to be executed.
        row!("ClusterService/AddMember", ClusterAdmins, AddMemberRequest {}),
        row!("ClusterService/PromoteMember", ClusterAdmins, PromoteMemberRequest { id: 99 }),
        row!("ClusterService/UpdateMember", ClusterAdmins, UpdateMemberRequest { id: 99 }),
        row!("ClusterService/RemoveMember", ClusterAdmins, RemoveMemberRequest { id: 99 }),
        row!("ClusterService/ReplaceMember", ClusterAdmins, ReplaceMemberRequest { dead: 99 }),
        row!("ClusterService/TransferLeadership", ClusterAdmins, TransferLeadershipRequest { to: 99 }),
        row!("ClusterService/RaiseClusterVersion", ClusterAdmins, RaiseClusterVersionRequest { to: 99 }),
        row!("ApplianceService/GetAppliance", ClusterReaders, GetApplianceRequest {}),
        row!("ApplianceService/ConfigureAppliance", ClusterAdmins, ConfigureApplianceRequest {}),
        row!("ApplianceService/ConfirmAppliance", ClusterAdmins, ConfirmApplianceRequest {}),
        row!("ApplianceService/ReplaceSystemDisk", ClusterAdmins, ReplaceSystemDiskRequest {}),
        row!("SystemService/GetSystem", ClusterReaders, GetSystemRequest {}),
        row!("SystemService/InstallUpdate", ClusterAdmins, InstallUpdateInput {}),
        row!("UpdateService/GetUpdates", ClusterReaders, GetUpdatesRequest {}),
        row!("UpdateService/ConfigureUpdates", ClusterAdmins, ConfigureUpdatesRequest {}),
        row!("UpdateService/PlanRollout", ClusterAdmins, PlanRolloutRequest {}),
        row!("UpdateService/StartRollout", ClusterAdmins, StartRolloutRequest {}),
        row!("UpdateService/SteerRollout", ClusterAdmins, SteerRolloutRequest { action: 1 }),
        row!("BackupService/Backup", ClusterAdmins, BackupRequest {}),
        (
            "AccessService/Attach",
            Audience::Operators,
            access(v1::door::Door::Console(v1::ConsoleDoor::default())).encode_to_vec(),
        ),
        row!(
            "AccessService/Operate",
            Admins,
            OperateRequest {
                project: project.clone(),
                name: vm(),
                operation: Some(v1::Operation {
                    operation: Some(v1::operation::Operation::Exec(v1::ExecInGuest::default())),
                }),
            }
        ),
        row!("AgentService/Session", Programs, ToController {}),
        row!("DirectoryService/SyncDirectories", Programs, DirectoryReport {}),
        row!("PeerService/GetCheckpoints", Programs, GetCheckpointsRequest {}),
        row!("PeerService/IssueTicket", Programs, IssueTicketRequest {}),
        row!("PeerService/GetOwnStatus", Programs, GetOwnStatusRequest {}),
        row!("PeerService/GetAccesses", Programs, GetAccessesRequest {}),
        row!("PeerService/InviteAdmin", Programs, InviteAdminRequest {}),
        row!("PeerService/ReadSystem", Programs, ReadSystemRequest {}),
        row!("PeerService/OrderUpdate", Programs, OrderUpdateInput {}),
        row!("PeerService/OrderAppliance", Programs, ApplianceOrder {}),
        row!("PeerService/PowerOff", Programs, MachinePowerOff {}),
    ]
}
