//! Lists the objects that users have declared. Export and pruning share it, so that an export prunes nothing.

use std::collections::BTreeSet;

use berth_model::ceph::Ceph;
use berth_model::guest_cluster::CLUSTER_NAME_LABEL;
use berth_model::image::Image;
use berth_proto::v1;
use berth_proto::v1::manifest_service_client::ManifestServiceClient;
use berth_view::network_object::NetworkObjectView;
use berth_view::spec::Interval;
use berth_view::{
    AccountView, BudgetView, GuestClusterView, ImageView, InstanceTypeView, MigrationPolicyView, NetworkView, PoolView,
    PreferenceView, ProjectView, RoleView, SecretView,
};
use serde::Serialize;
use serde_json::{Value, json};

use crate::args::sso::SingleSignOnSpec;
use crate::client::{Channel, MAX_RESPONSE_BYTES, RequestKind};
use crate::commands::apply::network_object_kind;
use crate::commands::request::{list_all, none_if_not_found, send};
use crate::commands::{
    Session, account, failover, host, image, instancetype, kube, migration, network, network_object, pool, preference,
    project, receiver, secret, storageclass, update, vm, volume,
};
use crate::failure::Failure;
use crate::manifest::settings::{AuditSpec, FailoverSpec, HostSpec, MigrationSpec, UpdateSpec};
use crate::manifest::{Kind, SETTINGS_NAME, document};

pub(in crate::commands) struct Found {
    pub(in crate::commands) kind: Kind,
    /// As `--output json` prints it.
    pub(super) view: Value,
}

impl Found {
    pub(in crate::commands) fn name(&self) -> &str {
        self.view["metadata"]["name"].as_str().unwrap_or_default()
    }

    /// Empty if it belongs to the cluster.
    pub(in crate::commands) fn project(&self) -> &str {
        let has_one =
            self.kind.can_be_in_project() && (self.kind != Kind::Image || self.view["spec"]["private"] == true);
        self.view["metadata"]["project"].as_str().filter(|_| has_one).unwrap_or_default()
    }

    pub(in crate::commands) fn uid(&self) -> Option<String> {
        self.view["metadata"]["uid"].as_str().map(str::to_owned)
    }

    /// Whether it exists without a manifest, though users can change it.
    pub(in crate::commands) fn is_automatic(&self) -> bool {
        matches!((self.kind, self.name()), (Kind::Project | Kind::Network, "default") | (Kind::Pool, "local"))
    }

    fn is_declared(&self) -> bool {
        let (view, metadata) = (&self.view, &self.view["metadata"]);
        let is_by_cluster = match self.kind {
            Kind::Account => view["logins"]["singleSignOn"] == true,
            Kind::StorageClass => view["status"]["implicit"] == true,
            Kind::Image => {
                metadata["labels"][Image::PRIVATE_LABEL].as_str().is_some_and(|by| by != Image::PRIVATE_KEPT)
            }
            Kind::Secret => {
                self.project() == "default" && [Ceph::ADMIN_SECRET, Ceph::POOL_SECRET].contains(&self.name())
            }
            Kind::Pool => {
                view["spec"]["secret"].as_str().and_then(|name| name.strip_prefix("default/"))
                    == Some(Ceph::POOL_SECRET)
            }
            _ => view["builtIn"] == true,
        };
        !is_by_cluster && metadata["deletedAt"].is_null() && metadata["owners"].is_null()
    }
}

/// Each as `PROJECT/NAME`.
async fn written_by_kubernetes(
    session: &mut Session<'_>,
    kind: Kind,
    project: Option<&str>,
) -> Result<BTreeSet<String>, Failure> {
    let request =
        v1::ListKubernetesObjectsRequest { project: project.unwrap_or_default().into(), kind: kind.name().into() };
    let answer = send!(session, &RequestKind::Read, service_client, list_kubernetes_objects, request)?;
    Ok(answer.paths.into_iter().collect())
}

fn service_client(channel: Channel) -> ManifestServiceClient<Channel> {
    ManifestServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}

/// In the order in which they can be created. With a project, only its objects.
pub(in crate::commands) async fn read(
    session: &mut Session<'_>,
    kinds: &BTreeSet<Kind>,
    project: Option<&str>,
) -> Result<Vec<Found>, Failure> {
    let mut all = Vec::new();
    for &kind in kinds {
        let views = Box::pin(list(session, kind, project.unwrap_or_default().into())).await;
        // The manifests that are about to be applied may create the project.
        let views = none_if_not_found(views)
            .map_err(|failure| failure.note(format!("this is about the kind {}", kind.name())))?;
        let mut found: Vec<_> = views.into_iter().flatten().map(|view| Found { kind, view }).collect();
        found.retain(|one| one.is_declared() && project.is_none_or(|name| one.project() == name));
        if !found.is_empty() {
            let written = written_by_kubernetes(session, kind, project).await?;
            let count = found.len();
            found.retain(|one| !written.contains(&format!("{}/{}", one.project(), one.name())));
            if found.len() < count {
                let (kind, count) = (kind.name(), count - found.len());
                session.printer.print_note(&format!("left to the Kubernetes API: {count} of the kind {kind}"));
            }
        }
        all.extend(found);
    }
    // Last, so that the list has the owners of all parts above.
    let owner = |one: &Found| {
        one.view["metadata"]["labels"].get(CLUSTER_NAME_LABEL).filter(|_| one.kind != Kind::GuestCluster).cloned()
    };
    if all.iter().any(|one| owner(one).is_some()) {
        let clusters = Box::pin(list(session, Kind::GuestCluster, project.unwrap_or_default().into())).await?;
        let exists = |project: &str, name: Value| {
            clusters.iter().any(|one| one["metadata"]["project"] == project && one["metadata"]["name"] == name)
        };
        all.retain(|one| !owner(one).is_some_and(|name| exists(one.project(), name)));
    }
    Ok(all)
}

fn values<T: Serialize>(views: Vec<T>) -> Vec<Value> {
    views.into_iter().map(|view| json!(view)).collect()
}

fn settings<Spec: Serialize>(kind: Kind, spec: Option<Spec>) -> Vec<Value> {
    spec.into_iter().map(|spec| document(kind, SETTINGS_NAME, &spec)).collect()
}

async fn list(session: &mut Session<'_>, kind: Kind, project: String) -> Result<Vec<Value>, Failure> {
    macro_rules! all {
        ($($arguments:tt)*) => { values(list_all!(session, $($arguments)*)) };
    }
    Ok(match kind {
        Kind::Project => {
            all!(project::service_client, list_projects, ListProjectsRequest {}, pages of projects as ProjectView)
        }
        Kind::Role => all!(account::service_client, list_roles, ListRolesRequest {}, roles as RoleView),
        Kind::Account => {
            all!(account::service_client, list_accounts, ListAccountsRequest {}, pages of accounts as AccountView)
        }
        Kind::InstanceType => all!(
            instancetype::service_client,
            list_instance_types,
            ListInstanceTypesRequest {},
            instance_types as InstanceTypeView
        ),
        Kind::Preference => {
            all!(preference::service_client, list_preferences, ListPreferencesRequest {}, preferences as PreferenceView)
        }
        Kind::Secret => {
            all!(secret::service_client, list_secrets, ListSecretsRequest { project }, pages of secrets as SecretView)
        }
        Kind::Pool => all!(pool::service_client, list_pools, ListPoolsRequest {}, pools as PoolView),
        Kind::StorageClass => values(storageclass::fetch(session).await?.items),
        Kind::Image => all!(image::service_client, list_images, ListImagesRequest {}, pages of images as ImageView),
        Kind::Network => {
            all!(network::service_client, list_networks, ListNetworksRequest { project }, pages of networks as NetworkView)
        }
        Kind::BgpPeer | Kind::AddressPool | Kind::NetworkPolicy | Kind::LoadBalancer | Kind::ExternalAddress => {
            let kind = network_object_kind(kind).unwrap_or_default().into();
            all!(network_object::service_client, list_network_objects, ListNetworkObjectsRequest { kind, project },
                pages of objects as NetworkObjectView)
        }
        Kind::MigrationPolicy => all!(
            migration::service_client,
            list_migration_policies,
            ListMigrationPoliciesRequest {},
            policies as MigrationPolicyView
        ),
        Kind::DisruptionBudget => all!(
            host::drain::service_client,
            list_disruption_budgets,
            ListDisruptionBudgetsRequest { project },
            pages of budgets as BudgetView
        ),
        Kind::GuestCluster => all!(kube::service_client, list_guest_clusters, ListGuestClustersRequest { project },
            pages of clusters as GuestClusterView),
        Kind::Volume => values(volume::read::fetch(session, &project, false).await?.items),
        Kind::VirtualMachine => vms(session, project).await?,
        Kind::Host => host::list::fetch(session).await?.0.into_iter().map(host_document).collect(),
        Kind::FailoverSettings => settings(kind, failover::get(session, 0).await?.settings.map(FailoverSpec::from)),
        Kind::MigrationSettings => {
            settings(kind, migration::settings::get(session).await?.spec.map(MigrationSpec::from))
        }
        Kind::UpdateSettings => settings(kind, update::get(session).await?.settings.map(UpdateSpec::from)),
        Kind::Receiver => receiver::settings(session).await?.receivers.iter().map(receiver::view).collect(),
        Kind::AuditSettings => {
            let retention = Interval(receiver::settings(session).await?.audit_retention_ms);
            settings(kind, Some(AuditSpec { retention }))
        }
        Kind::SingleSignOn => {
            settings(kind, receiver::settings(session).await?.single_sign_on.map(SingleSignOnSpec::from))
        }
    })
}

async fn vms(session: &mut Session<'_>, project: String) -> Result<Vec<Value>, Failure> {
    let (mut vms, _) = vm::list::fetch(session, project.clone(), String::new()).await?;
    vm::list::add_boot_disks(&mut vms, &volume::read::fetch(session, &project, true).await?.items);
    for vm in &mut vms {
        // The largest parts, which no manifest needs.
        (vm.status.conditions, vm.status.placement, vm.status.observed) = (Vec::new(), None, None);
    }
    Ok(values(vms))
}

/// Without the cordon, so that applying it does not interfere with a drain.
fn host_document(host: berth_view::HostView) -> Value {
    let berth_view::MetaView { name, mut labels, .. } = host.metadata.clone();
    labels.remove(berth_model::host::OtherMachine::ACCEPT_LABEL);
    let mut view = document(Kind::Host, &name, &HostSpec { cordoned: None, ..host.into() });
    view["metadata"]["labels"] = json!(labels);
    view
}
