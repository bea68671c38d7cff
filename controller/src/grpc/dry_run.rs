//! API service for dry runs. It calls the other services, with a copy of the state behind them.

use berth_control::{Consistency, DryRun, Error};
use berth_proto::status::{ApiError, from_status};
use berth_proto::v1::account_service_server::AccountService as _;
use berth_proto::v1::drain_service_server::DrainService as _;
use berth_proto::v1::dry_run_service_server::DryRunService;
use berth_proto::v1::dry_run_step::Request as Step;
use berth_proto::v1::failover_service_server::FailoverService as _;
use berth_proto::v1::guest_cluster_service_server::GuestClusterService as _;
use berth_proto::v1::image_service_server::ImageService as _;
use berth_proto::v1::instance_type_service_server::InstanceTypeService as _;
use berth_proto::v1::migration_service_server::MigrationService as _;
use berth_proto::v1::network_object_service_server::NetworkObjectService as _;
use berth_proto::v1::network_service_server::NetworkService as _;
use berth_proto::v1::pool_service_server::PoolService as _;
use berth_proto::v1::preference_service_server::PreferenceService as _;
use berth_proto::v1::project_service_server::ProjectService as _;
use berth_proto::v1::secret_service_server::SecretService as _;
use berth_proto::v1::vm_service_server::VmService as _;
use berth_proto::v1::volume_service_server::VolumeService as _;
use berth_proto::{MAX_DRY_RUN_STEPS, v1};
use prost::Message as _;
use tokio::sync::Semaphore;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Response, Status};

use super::{
    MAX_OPERATOR_REQUEST_BYTES, ServiceContext, account, caller, drain, error, failover, guest_cluster, image,
    instancetype, migration, network, network_object, placement, pool, preference, project, secret, vm, vm_wire,
    volume,
};

pub(super) struct Service {
    context: ServiceContext,
    /// Placing a VM keeps a CPU busy, so dry runs do that in turns.
    planning_permit: Semaphore,
}

impl Service {
    pub(super) fn new(context: ServiceContext) -> Self {
        Self { context, planning_permit: Semaphore::new(1) }
    }

    /// `extensions` identify the caller.
    async fn execute(&self, run: &DryRun, extensions: &Extensions, step: v1::DryRunStep) -> Result<v1::VmPlan, Status> {
        let size = step.encoded_len();
        if size > MAX_OPERATOR_REQUEST_BYTES {
            let message = format!("the request has {size} bytes, at most {MAX_OPERATOR_REQUEST_BYTES} are allowed");
            return Err(error::status(Error::invalid("BE-1009", message)));
        }
        let context = ServiceContext { cluster_handle: run.control().clone(), ..self.context.clone() };
        macro_rules! call {
            ($service:expr, $method:ident, $request:expr) => {
                $service.$method(with_caller(extensions, $request)).await.map(|_| v1::VmPlan::default())
            };
            ($service:expr, $method:ident, $request:expr, warnings) => {
                $service
                    .$method(with_caller(extensions, $request))
                    .await
                    .map(|answer| v1::VmPlan { warnings: answer.into_inner().warnings, ..v1::VmPlan::default() })
            };
        }
        match step.request.ok_or_else(|| error::missing("request"))? {
            Step::CreateVm(request) => self.create_vm(run.clone(), with_caller(extensions, request)).await,
            Step::CreateProject(request) => call!(project::Service(context), create_project, request),
            Step::UpdateProject(request) => call!(project::Service(context), update_project, request),
            Step::CreateRole(request) => call!(account::Service(context), create_role, request),
            Step::UpdateRole(request) => call!(account::Service(context), update_role, request),
            Step::CreateAccount(request) => call!(account::Service(context), create_account, request),
            Step::UpdateAccount(request) => call!(account::Service(context), update_account, request),
            Step::CreateInstanceType(request) => call!(instancetype::Service(context), create_instance_type, request),
            Step::CreatePreference(request) => call!(preference::Service(context), create_preference, request),
            Step::CreatePool(request) => call!(pool::Service(context), create_pool, request, warnings),
            Step::UpdatePool(request) => call!(pool::Service(context), update_pool, request, warnings),
            Step::CreateStorageClass(request) => call!(pool::Service(context), create_storage_class, request),
            Step::UpdateStorageClass(request) => call!(pool::Service(context), update_storage_class, request),
            Step::CreateImage(request) => call!(image::Service(context), create_image, request),
            Step::ImportImage(request) => call!(image::Service(context), import_image, request),
            Step::CreateNetwork(request) => call!(network::Service(context), create_network, request),
            Step::UpdateNetwork(request) => call!(network::Service(context), update_network, request),
            Step::CreateNetworkObject(request) => {
                call!(network_object::Service(context), create_network_object, request)
            }
            Step::UpdateNetworkObject(request) => {
                call!(network_object::Service(context), update_network_object, request)
            }
            Step::CreateSecret(request) => call!(secret::Service(context), create_secret, request),
            Step::UpdateSecret(request) => call!(secret::Service(context), update_secret, request),
            Step::CreateVolume(request) => call!(volume::Service(context), create_volume, request),
            Step::UpdateVolume(request) => call!(volume::Service(context), update_volume, request),
            Step::UpdateVm(request) => call!(vm::Service::new(context), update_vm, request),
            Step::UpdateLabels(request) => call!(vm::Service::new(context), update_labels, request, warnings),
            Step::AttachDisk(request) => call!(vm::Service::new(context), attach_disk, request),
            Step::DetachDisk(request) => call!(vm::Service::new(context), detach_disk, request),
            Step::AttachNic(request) => call!(vm::Service::new(context), attach_nic, request),
            Step::DetachNic(request) => call!(vm::Service::new(context), detach_nic, request),
            Step::CreateMigrationPolicy(request) => {
                call!(migration::Service(context), create_migration_policy, request)
            }
            Step::UpdateMigrationPolicy(request) => {
                call!(migration::Service(context), update_migration_policy, request)
            }
            Step::CreateDisruptionBudget(request) => call!(drain::Service(context), create_disruption_budget, request),
            Step::UpdateDisruptionBudget(request) => call!(drain::Service(context), update_disruption_budget, request),
            Step::UpdateFailoverSettings(request) => {
                call!(failover::Service::new(context), update_failover_settings, request)
            }
            Step::CreateGuestCluster(request) => {
                call!(guest_cluster::Service(context), create_guest_cluster, request, warnings)
            }
            Step::UpdateGuestCluster(request) => call!(guest_cluster::Service(context), update_guest_cluster, request),
            Step::SetBmc(request) => call!(failover::Service::new(context), set_bmc, request),
        }
    }

    async fn create_vm(&self, run: DryRun, request: Request<v1::CreateVmRequest>) -> Result<v1::VmPlan, Status> {
        let (actor, request) = (caller::actor(&request)?, vm_wire::create_request(request.into_inner())?);
        let _turn = self.planning_permit.acquire().await;
        placement::run_blocking(move || {
            placement::plan_to_wire(run.control(), &request, run.create_vm(&actor, &request))
        })
        .await
    }
}

fn with_caller<T>(extensions: &Extensions, message: T) -> Request<T> {
    Request::from_parts(MetadataMap::new(), extensions.clone(), message)
}

fn rejected(status: &Status) -> v1::VmPlan {
    let ApiError { grpc_code: _, code, message, hint } = from_status(status);
    let error = v1::PlanError { code: code.unwrap_or_default(), message, hint: hint.unwrap_or_default() };
    v1::VmPlan { error: Some(error), ..v1::VmPlan::default() }
}

impl DryRunService for Service {
    async fn dry_run(&self, request: Request<v1::DryRunRequest>) -> Result<Response<v1::DryRunResponse>, Status> {
        let control = &self.context.cluster_handle;
        let reader =
            control.reader(caller::actor(&request)?, Consistency::Linearizable).await.map_err(error::status)?;
        let view = reader.authorise_any_role().map_err(error::status)?;
        let (_, extensions, v1::DryRunRequest { changes }) = request.into_parts();
        let count: usize = changes.iter().map(|change| change.steps.len().max(1)).sum();
        if count > MAX_DRY_RUN_STEPS {
            let message = format!("steps: {count} given, at most {MAX_DRY_RUN_STEPS} can be checked together");
            return Err(error::status(Error::invalid("BE-1009", message).hint("check them in several requests")));
        }
        let (run, mut results) = (control.dry_run(view), Vec::new());
        for change in changes {
            let mut result = v1::DryRunResult::default();
            let is_about_secrets = !change.steps.is_empty()
                && change.steps.iter().all(|step| matches!(step.request, Some(Step::UpdateSecret(_))));
            let revision = run.control().applied_state().revision;
            for step in change.steps {
                // Nothing here waits, so other requests would not get their turn.
                tokio::task::yield_now().await;
                let before = run.control().applied_state();
                let plan = Box::pin(self.execute(&run, &extensions, step)).await;
                let v1::VmPlan { explanation, error, warnings } = plan.unwrap_or_else(|status| rejected(&status));
                (result.explanation, result.error) = (explanation, error);
                result.warnings.extend(warnings);
                if result.error.is_some() {
                    break;
                }
                result.unchecked.extend(run.assume_hosts_succeed(&before));
            }
            result.unchanged =
                is_about_secrets && result.error.is_none() && run.control().applied_state().revision == revision;
            results.push(result);
        }
        Ok(Response::new(v1::DryRunResponse { results, revision: view.revision.0 }))
    }
}
