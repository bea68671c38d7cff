//! API service for the history, the events of VMs and hosts, and the access logs.

use std::sync::Arc;
use std::time::Duration;

use berth_control::events::{self, Event};
use berth_control::{Error, ErrorKind, admit, status};
use berth_model::access::Right;
use berth_model::host::Host;
use berth_model::image::Image;
use berth_model::network::NetworkObjectKind;
use berth_model::vm::Vm;
use berth_model::{Name, Revision, Timestamp};
use berth_proto::convert::{
    account_to_wire, authority_to_wire, budget_to_wire, failover_settings_to_wire, guest_cluster_to_wire, host_to_wire,
    host_use, image_to_wire, network_to_wire, project_to_wire, role_to_wire, secret_to_wire, token_to_wire, vm_to_wire,
};
use berth_proto::v1;
use berth_proto::v1::get_at_revision_response::Object;
use berth_proto::v1::history_service_server::HistoryService;
use berth_proto::v1::peer_service_client::PeerServiceClient;
use berth_state::Cluster;
use berth_state::history::{self, ChangeRecord, HistoryError, ObjectKey, ObjectKind, PastObject, Query, StoredObject};
use futures::future::join_all;
use tonic::{Request, Response, Status};

use super::{ServiceContext, caller, error, peer, volume};

pub(super) struct Service(pub(super) ServiceContext);

/// Default and maximum number of entries from each controller's access log.
const DEFAULT_ACCESS_LOG_LIMIT: u32 = 100;
const MAX_ACCESS_LOG_LIMIT: u32 = 10_000;
/// Timeout for another controller to read its access log.
const MEMBER_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Default and maximum number of changes in one response.
const MAX_PAGE_SIZE: usize = 1000;

/// Default number of changes of a VM or host whose events are returned.
const DEFAULT_EVENT_CHANGES: usize = 100;

/// The objects that a request selects, with parsed names.
struct ObjectSelection {
    kind: Option<ObjectKind>,
    project: Name,
    name: Option<Name>,
}

impl ObjectSelection {
    fn parse(kind: i32, project: &str, name: &str) -> Result<Self, Status> {
        let kind = match v1::ObjectKind::try_from(kind) {
            Ok(v1::ObjectKind::Unspecified) => None,
            Ok(wire) => ObjectKind::all().into_iter().find(|kind| kind_to_wire(*kind) == wire),
            Err(_) => return Err(error::missing("kind, with a value that this controller knows,")),
        };
        let project = if kind.is_some_and(ObjectKind::is_in_project) { project } else { "" };
        let project = admit::parse_project(project).map_err(error::status)?;
        let name = (!name.is_empty()).then(|| match kind {
            Some(ObjectKind::Image) => admit::parse_image_name(name),
            Some(ObjectKind::Volume) => admit::parse_volume_name("name", name),
            _ => admit::parse_name("name", name),
        });
        let name = name.transpose().map_err(error::status)?;
        Ok(Self { kind, project, name })
    }

    fn object(&self) -> Option<ObjectKey<'_>> {
        Some(ObjectKey { kind: self.kind?, project: &self.project, name: self.name.as_ref()? })
    }
}

pub(super) const fn kind_to_wire(kind: ObjectKind) -> v1::ObjectKind {
    match kind {
        ObjectKind::Vm => v1::ObjectKind::Vm,
        ObjectKind::Host => v1::ObjectKind::Host,
        ObjectKind::Image => v1::ObjectKind::Image,
        ObjectKind::InstanceType => v1::ObjectKind::InstanceType,
        ObjectKind::Preference => v1::ObjectKind::Preference,
        ObjectKind::Network => v1::ObjectKind::Network,
        ObjectKind::Volume => v1::ObjectKind::Volume,
        ObjectKind::Project => v1::ObjectKind::Project,
        ObjectKind::Account => v1::ObjectKind::Account,
        ObjectKind::Role => v1::ObjectKind::Role,
        ObjectKind::Token => v1::ObjectKind::Token,
        ObjectKind::Authority => v1::ObjectKind::Authority,
        ObjectKind::Secret => v1::ObjectKind::Secret,
        ObjectKind::Pool => v1::ObjectKind::Pool,
        ObjectKind::StorageClass => v1::ObjectKind::StorageClass,
        ObjectKind::Snapshot => v1::ObjectKind::Snapshot,
        ObjectKind::Job => v1::ObjectKind::Job,
        ObjectKind::Kube => v1::ObjectKind::Kube,
        ObjectKind::Migration => v1::ObjectKind::Migration,
        ObjectKind::MigrationPolicy => v1::ObjectKind::MigrationPolicy,
        ObjectKind::ClusterMobility => v1::ObjectKind::ClusterMobility,
        ObjectKind::UpdateSettings => v1::ObjectKind::UpdateSettings,
        ObjectKind::Rollout => v1::ObjectKind::Rollout,
        ObjectKind::RolloutMachine => v1::ObjectKind::RolloutMachine,
        ObjectKind::Ceph => v1::ObjectKind::Ceph,
        ObjectKind::Settings => v1::ObjectKind::Settings,
        ObjectKind::Notifications => v1::ObjectKind::Notifications,
        ObjectKind::Drain => v1::ObjectKind::Drain,
        ObjectKind::DisruptionBudget => v1::ObjectKind::DisruptionBudget,
        ObjectKind::GuestCluster => v1::ObjectKind::GuestCluster,
        ObjectKind::NetworkObject(NetworkObjectKind::Policy) => v1::ObjectKind::NetworkPolicy,
        ObjectKind::NetworkObject(NetworkObjectKind::LoadBalancer) => v1::ObjectKind::LoadBalancer,
        ObjectKind::NetworkObject(NetworkObjectKind::ExternalAddress) => v1::ObjectKind::ExternalAddress,
        ObjectKind::NetworkObject(NetworkObjectKind::SharedAddress) => v1::ObjectKind::SharedAddress,
        ObjectKind::NetworkObject(NetworkObjectKind::AddressPool) => v1::ObjectKind::AddressPool,
        ObjectKind::NetworkObject(NetworkObjectKind::BgpPeer) => v1::ObjectKind::BgpPeer,
    }
}

fn record_to_wire(record: ChangeRecord) -> v1::HistoryRecord {
    let ChangeRecord {
        revision,
        changed_at: time,
        actor,
        request,
        command,
        kind,
        project,
        name,
        uid,
        exists_after: exists,
        reverse_diff: undo,
    } = record;
    v1::HistoryRecord {
        revision: revision.0,
        at_ms: time.as_millis(),
        actor: actor.to_string(),
        request_id: request.map_or_default(|id| id.to_string()),
        command,
        kind: kind_to_wire(kind).into(),
        project: project.to_string(),
        name: name.to_string(),
        uid: uid.to_string(),
        exists,
        previous_revision: undo.map_or_default(|undo| undo.previous_revision.0),
    }
}

fn no_versions_error() -> Status {
    error::malformed(&berth_proto::ConvertError::new(
        "kind",
        "earlier versions of settings, messages and Kubernetes objects are not kept",
    ))
}

fn event_limit(requested: u32) -> usize {
    match requested as usize {
        0 => DEFAULT_EVENT_CHANGES,
        limit => limit.min(MAX_PAGE_SIZE),
    }
}

fn event_to_wire(event: Event) -> v1::VmEvent {
    let Event { time, revision, reason, message, actor } = event;
    v1::VmEvent { at_ms: time.as_millis(), revision: revision.0, reason, message, actor: actor.to_string() }
}

/// Runs a query on another thread: searching the whole history takes tens of milliseconds, and would delay other requests.
pub(super) async fn run_query<T: Send + 'static>(
    view: &Arc<Cluster>,
    query: impl FnOnce(&Cluster) -> Result<T, HistoryError> + Send + 'static,
) -> Result<T, Status> {
    let view = Arc::clone(view);
    let result = tokio::task::spawn_blocking(move || query(&view)).await;
    match result {
        Ok(found) => found.map_err(|reason| error::status(reason.into())),
        Err(failed) => Err(error::internal("cannot search the history", &failed)),
    }
}

impl HistoryService for Service {
    async fn list_history(
        &self,
        request: Request<v1::ListHistoryRequest>,
    ) -> Result<Response<v1::ListHistoryResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let view = reader.authorise_any_role().map_err(error::status)?;
        let names = ObjectSelection::parse(request.kind, &request.project, &request.name)?;
        if names.name.is_some() && names.kind.is_none() {
            return Err(error::missing("kind, which is required with a name,"));
        }
        let limit = match request.limit as usize {
            0 => MAX_PAGE_SIZE,
            limit => limit.min(MAX_PAGE_SIZE),
        };
        let (after, until) = (request.since_revision.map(Revision), request.until_revision.map(Revision));
        let project = super::page::parse_project(if names.kind.is_none_or(ObjectKind::is_in_project) {
            &request.project
        } else {
            ""
        })?;
        let requester = reader.actor().clone();
        let (found, more) = run_query(view, move |view| {
            let (object, kind) = (names.object(), names.kind);
            let actor = (!request.actor.is_empty()).then_some(&*request.actor);
            history::list_changes(
                view,
                &Query {
                    visible_to: Some(&requester),
                    object,
                    kind,
                    actor,
                    after,
                    until,
                    is_audit: request.by_accounts,
                    project: project.as_ref(),
                    before: request.before_ms.map(Timestamp::from_millis),
                },
                limit,
            )
        })
        .await?;
        Ok(Response::new(v1::ListHistoryResponse {
            records: found.into_iter().map(record_to_wire).collect(),
            more,
            revision: view.revision.0,
            oldest_revision: view.history.oldest_revision().0,
        }))
    }

    async fn list_accesses(
        &self,
        request: Request<v1::ListAccessesRequest>,
    ) -> Result<Response<v1::ListAccessesResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        reader.authorise_cluster_wide(Right::HistoryRead).map_err(error::status)?;
        let limit = if request.limit == 0 { DEFAULT_ACCESS_LOG_LIMIT } else { request.limit.min(MAX_ACCESS_LOG_LIMIT) };
        let members = self.0.raft_handle.status().members.into_iter().map(|member_status| member_status.member);
        let queries = members.map(async |member| {
            if member.id == self.0.own_member.id {
                return peer::read_own_access_log(&self.0, limit).await;
            }
            let mut client = PeerServiceClient::new(self.0.peers.controller_channel(&member.api_addr));
            let queries = client.get_accesses(v1::GetAccessesRequest { limit });
            match tokio::time::timeout(MEMBER_REQUEST_TIMEOUT, queries).await {
                Ok(Ok(answer)) => answer.into_inner(),
                Ok(Err(status)) => {
                    let problem = format!("this controller did not send its access log: {}", status.message());
                    v1::MemberAccesses { member: member.name, problem, ..v1::MemberAccesses::default() }
                }
                Err(_) => {
                    let problem = "this controller did not respond in time".to_owned();
                    v1::MemberAccesses { member: member.name, problem, ..v1::MemberAccesses::default() }
                }
            }
        });
        Ok(Response::new(v1::ListAccessesResponse { members: join_all(queries).await }))
    }

    async fn verify_history(
        &self,
        request: Request<v1::VerifyHistoryRequest>,
    ) -> Result<Response<v1::VerifyHistoryResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let view = reader.authorise_cluster_wide(Right::HistoryRead).map_err(error::status)?;
        let time = request.at_revision.map(Revision);
        let verified = run_query(view, move |view| history::verify_chain(view, time)).await?;
        Ok(Response::new(v1::VerifyHistoryResponse {
            records: verified.checked_record_count,
            at_revision: verified.revision.0,
            link: verified.link.to_string(),
            oldest_revision: view.history.oldest_revision().0,
            revision: view.revision.0,
        }))
    }

    async fn list_vm_events(
        &self,
        request: Request<v1::ListVmEventsRequest>,
    ) -> Result<Response<v1::ListVmEventsResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let project = admit::parse_project(&request.project).map_err(error::status)?;
        let view = reader.authorise_in_project(Right::VmRead, &project).map_err(error::status)?;
        let name = admit::parse_name("VM name", &request.name).map_err(error::status)?;
        let limit = event_limit(request.limit);
        let queries = name.clone();
        let history_reader = reader.clone();
        let (events, more) = run_query(view, move |view| {
            let (mut changes, more) = history::vm_changes(view, &project, &queries, limit)?;
            let count = changes.len();
            changes.retain(|change| history_reader.may_read_history(Right::VmRead, &project, change.record.moment()));
            let events = events::list_events(view, &changes, more || changes.len() < count).into_iter();
            Ok((events.map(event_to_wire).collect::<Vec<_>>(), more))
        })
        .await?;
        // An existing VM has no events if all of them are older than the history.
        let target = caller::target(None, &request.project, &request.name);
        if events.is_empty() && !more && admit::find_vm(view, &target).is_err() {
            let missing = Error::new(
                ErrorKind::NotFound,
                "BE-2002",
                format!("there is no VM {name:?}, and the history contains none with this name"),
            );
            return Err(error::status(missing.hint("'berth vm list' shows all VMs")));
        }
        Ok(Response::new(v1::ListVmEventsResponse { events, more, revision: view.revision.0 }))
    }

    async fn list_host_events(
        &self,
        request: Request<v1::ListHostEventsRequest>,
    ) -> Result<Response<v1::ListHostEventsResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let view = reader.authorise_cluster_wide(Right::HostRead).map_err(error::status)?;
        let host = admit::find_host(view, &super::host::target(None, request.name)).map_err(error::status)?;
        let (name, limit) = (host.meta.name.clone(), event_limit(request.limit));
        let (events, more) = run_query(view, move |view| events::list_host_events(view, &name, limit)).await?;
        let events = events.into_iter().map(event_to_wire).collect();
        Ok(Response::new(v1::ListHostEventsResponse { events, more, revision: view.revision.0 }))
    }

    async fn get_at_revision(
        &self,
        request: Request<v1::GetAtRevisionRequest>,
    ) -> Result<Response<v1::GetAtRevisionResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let names = ObjectSelection::parse(request.kind, &request.project, &request.name)?;
        let (Some(kind), Some(name)) = (names.kind, names.name.clone()) else {
            return Err(error::missing("kind or name"));
        };
        if matches!(kind, ObjectKind::Kube | ObjectKind::Settings | ObjectKind::Notifications) {
            return Err(no_versions_error());
        }
        let view = if kind.is_in_project() {
            reader.authorise_in_project(Right::HistoryRead, &names.project)
        } else if kind == ObjectKind::Image {
            reader.authorise_any_role()
        } else {
            reader.authorise_cluster_wide(Right::HistoryRead)
        };
        let view = view.map_err(error::status)?;
        let (revision, project) = (Revision(request.at_revision), names.project.clone());
        let (then, around) = run_query(view, move |view| {
            let Some(queries) = names.object() else { return Ok((None, Cluster::default())) };
            let then = history::object_at(view, &queries, revision)?;
            let around = match then.as_ref().map(|then| &then.object) {
                Some(StoredObject::Vm(vm)) => state_at_revision(view, vm, revision)?,
                _ => Cluster::default(),
            };
            Ok((then, around))
        })
        .await?;
        // An image may belong to a project, which is known only now.
        let is_own_image = then.as_ref().is_some_and(|then| {
            matches!(&then.object, StoredObject::Image(image) if Image::owner(&image.meta)
                .is_some_and(|owner| reader.may_read_history(Right::HistoryRead, owner, then.moment())))
        });
        if kind == ObjectKind::Image && !is_own_image {
            reader.authorise_cluster_wide(Right::HistoryRead).map_err(error::status)?;
        }
        let is_visible = |then: &PastObject| {
            !kind.is_in_project() || reader.may_read_history(Right::HistoryRead, &project, then.moment())
        };
        let Some(then) = then.filter(is_visible) else {
            let kind = if kind == ObjectKind::Vm { "VM" } else { kind.name() };
            let message = format!("there was no {kind} {name:?} at revision {revision}");
            let missing = Error::new(ErrorKind::NotFound, "BE-2002", message);
            let hint = "'berth history list' shows when objects were created and deleted";
            return Err(error::status(missing.hint(hint)));
        };
        let mut failover_settings = None;
        let object = match then.object {
            StoredObject::Vm(vm) => Object::Vm(vm_to_wire(&vm, status::derive_vm_status(&around, &vm))),
            StoredObject::Host(host) => {
                let used = host_use(&host, std::iter::empty::<&Vm>(), std::iter::empty());
                Object::Host(host_to_wire(&host, &host.conditions, used))
            }
            StoredObject::Image(image) => Object::Image(image_to_wire(&image, std::iter::empty::<&Host>())),
            StoredObject::InstanceType(stored) => Object::InstanceType((&*stored).into()),
            StoredObject::Preference(stored) => Object::Preference((&*stored).into()),
            StoredObject::Network(stored) => Object::Network(network_to_wire(&stored, 0)),
            StoredObject::Project(stored) => Object::Project(project_to_wire(&stored, None)),
            StoredObject::Account(stored) => Object::Account(account_to_wire(&stored)),
            StoredObject::Role(stored) => Object::Role(role_to_wire(&stored)),
            StoredObject::Token(stored) => Object::Token(token_to_wire(&stored)),
            StoredObject::Authority(stored) => Object::Authority(authority_to_wire(&stored)),
            StoredObject::Secret(stored) => Object::Secret(secret_to_wire(&stored)),
            StoredObject::Pool(pool) => Object::Pool(super::pool::to_wire(&around, &pool)),
            StoredObject::Snapshot(snapshot) => Object::Snapshot(super::snapshot::to_wire(&around, &snapshot)),
            StoredObject::NetworkObject(object) => {
                Object::NetworkObject(super::network_object::to_wire(&around, &object))
            }
            StoredObject::Job(job) => Object::Job(super::job::to_wire(&around, &job)),
            StoredObject::StorageClass(class) => {
                Object::StorageClass(super::pool::class_to_wire(&class.meta, &class.spec))
            }
            StoredObject::Migration(migration) => Object::Migration(super::migration::to_wire(view, &migration)),
            StoredObject::MigrationPolicy(policy) => Object::MigrationPolicy((&*policy).into()),
            StoredObject::ClusterMobility(settings) => {
                failover_settings = Some(failover_settings_to_wire(settings.failover, settings.suspended_until));
                Object::ClusterMobility(settings.spec.into())
            }
            StoredObject::UpdateSettings(settings) => Object::UpdateSettings(settings.spec.into()),
            StoredObject::Rollout(rollout) => Object::Rollout((&*rollout).into()),
            StoredObject::RolloutMachine(machine) => Object::RolloutMachine((&*machine).into()),
            StoredObject::Ceph(ceph) => Object::Ceph(ceph.as_ref().into()),
            StoredObject::Drain(drain) => Object::Drain(super::drain::to_wire(view, &drain)),
            StoredObject::DisruptionBudget(budget) => Object::DisruptionBudget(budget_to_wire(&budget, None)),
            StoredObject::GuestCluster(cluster) => Object::GuestCluster(guest_cluster_to_wire(&cluster, None)),
            StoredObject::Kube(_) | StoredObject::Settings(_) | StoredObject::Notifications(_) => {
                return Err(no_versions_error());
            }
            StoredObject::Volume(stored) => Object::Volume(volume::to_wire(&Cluster::default(), &stored)),
        };
        Ok(Response::new(v1::GetAtRevisionResponse {
            object: Some(object),
            by: then.created_by_change.map(record_to_wire),
            ended: then.ended_by_change.map(record_to_wire),
            revision: view.revision.0,
            failover_settings,
        }))
    }
}

/// The state with the VM's host as it was at that revision, because the status of a VM depends on both.
fn state_at_revision(view: &Cluster, vm: &Vm, revision: Revision) -> Result<Cluster, HistoryError> {
    let mut around = view.clone();
    let Some(host) = vm.assignment.as_ref().and_then(|stored| view.hosts.get(&stored.host)) else { return Ok(around) };
    let (project, name) = (Name::default_project(), host.meta.name.clone());
    let queries = ObjectKey { kind: ObjectKind::Host, project: &project, name: &name };
    if let Some(then) = history::object_at(view, &queries, revision)?
        && let StoredObject::Host(host) = then.object
    {
        around.hosts.insert(host.uid(), Arc::new(*host));
    }
    Ok(around)
}
