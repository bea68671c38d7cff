//! What the account of a guest cluster may do (invariant: Guest clusters are apart).
//!
//! Its token is in the guest cluster, so it must be worthless against the others in the project. Roles cannot say that: they know
//! kinds and names, not owners. So the account has fixed rules, sees only its nodes and what it has created, and may refer to
//! nothing else.

use berth_model::guest_cluster::GuestCluster;
use berth_model::{Actor, Name};
use berth_state::Cluster;
use serde_json::{Value, json};

use crate::json::Json as _;
use crate::resource::{Resource, SUBRESOURCES_GROUP};
use crate::source::{Family, Key, Source};
use crate::status::{Result, Status};
use crate::translate::disks::claim_of;
use crate::translate::service::{NETWORK_ANNOTATION, SERVICE_LABEL};
use crate::translate::volume::{self, Content};
use crate::wire::request::Target;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Confinement<'a> {
    view: &'a Cluster,
    /// None once it is being deleted: the account may do nothing then.
    cluster: Option<&'a GuestCluster>,
}

impl<'a> Confinement<'a> {
    /// None for all other actors.
    pub(crate) fn of(view: &'a Cluster, actor: &Actor) -> Option<Self> {
        let (project, name) = GuestCluster::of_account(actor)?;
        let cluster = view.guest_cluster(&project, &name).filter(|cluster| !cluster.meta.is_deleting());
        Some(Self { view, cluster: cluster.map(AsRef::as_ref) })
    }

    pub(crate) const fn cluster(self) -> Option<&'a GuestCluster> {
        self.cluster
    }

    /// As those of a Role.
    pub(crate) fn rules(self) -> Vec<Value> {
        let Some(addons) = self.cluster.map(|cluster| &cluster.spec.addons).filter(|addons| addons.needs_account())
        else {
            return Vec::new();
        };
        let rule = |resource: Resource, verbs: &[&str]| {
            let verbs = [&["get", "list", "watch"], verbs].concat();
            json!({"apiGroups": [resource.group()], "resources": [resource.plural()], "verbs": verbs})
        };
        let mut rules = vec![rule(Resource::VirtualMachine, &[]), rule(Resource::Instance, &[])];
        if addons.has_cloud_controller {
            let writes = ["create", "update", "patch", "delete"];
            rules.extend([
                rule(Resource::Service, &writes),
                rule(Resource::EndpointSlice, &writes),
                rule(Resource::Pod, &[]),
            ]);
            rules.push(json!({"apiGroups": [""], "resources": ["nodes"], "verbs": ["get"]}));
        }
        if !addons.storage_classes.is_empty() {
            rules.extend([
                rule(Resource::DataVolume, &["create", "delete"]),
                rule(Resource::Claim, &["update", "patch"]),
                rule(Resource::VolumeSnapshot, &["create", "delete"]),
                json!({"apiGroups": [SUBRESOURCES_GROUP], "resources": ["*/addvolume", "*/removevolume"], "verbs": ["update"]}),
            ]);
        }
        rules
    }

    /// What belongs to no project is not hidden here.
    pub(crate) fn sees(self, resource: Resource, source: &Source) -> bool {
        self.cluster.is_some_and(|cluster| match source {
            _ if !resource.is_namespaced() && resource != Resource::PersistentVolume => true,
            Source::Vm(source) => source.vm.as_ref().is_some_and(|vm| cluster.node_of_vm(vm.uid()).is_some()),
            _ => source.stored_objects().any(|stored| cluster.owns(stored)),
        })
    }

    /// Whether the object is its own; none if it does not exist.
    pub(crate) fn owns(self, target: &Target) -> Option<bool> {
        let sources = Family::giving(target.resource)
            .into_iter()
            .filter_map(|family| Key::locate(family, target)?.source(self.view));
        sources.map(|source| self.sees(target.resource, &source)).reduce(|all, one| all && one)
    }

    /// Refuses an object that refers to something of others, and gives it the network or the storage class of the cluster.
    pub(crate) fn confine(self, target: &Target, old: &Value, object: &mut Value) -> Result<()> {
        let refuse = |reason: &str| Status::forbidden(target.resource, &target.name, reason);
        let cluster = self.cluster.ok_or_else(|| refuse("the guest cluster is being deleted"))?;
        let project = &cluster.meta.project;
        let check_own = |resource: Resource, namespace: Option<&Name>, name: &str| {
            if namespace.is_none_or(|namespace| namespace == project)
                && self.owns(&Target::new(resource, project, name)) == Some(true)
            {
                return Ok(());
            }
            Err(refuse(&format!("the guest cluster has no {} {:?}", resource.kind(), crate::json::shortened(name))))
        };
        match target.resource {
            Resource::Service => {
                let (annotations, network) = (&mut object["metadata"]["annotations"], cluster.network_name());
                if !["", network.as_str()].contains(&annotations[NETWORK_ANNOTATION].text()) {
                    return Err(refuse(&format!("the guest cluster can only use the network {network}")));
                }
                annotations[NETWORK_ANNOTATION] = network.as_str().into();
                Ok(())
            }
            Resource::EndpointSlice => {
                check_own(Resource::Service, None, object["metadata"]["labels"][SERVICE_LABEL].text())
            }
            Resource::VolumeSnapshot => {
                check_own(Resource::Claim, None, object["spec"]["source"]["persistentVolumeClaimName"].text())
            }
            Resource::DataVolume => {
                let (request, classes) =
                    (volume::data_volume(&object["spec"], "spec")?, &cluster.spec.addons.storage_classes);
                match &request.content {
                    Content::Blank => {}
                    Content::Copy { namespace, name } => check_own(Resource::Claim, namespace.as_ref(), name.as_str())?,
                    Content::Snapshot { namespace, name } => {
                        check_own(Resource::VolumeSnapshot, namespace.as_ref(), name.as_str())?;
                    }
                    Content::Image(_) | Content::Reference { .. } | Content::Upload => {
                        return Err(refuse("a volume of a guest cluster is blank, or a copy of one of its own"));
                    }
                }
                let class = classes.iter().find(|class| request.class.is_empty() || class.as_str() == request.class);
                let class = class.ok_or_else(|| refuse("this storage class was not handed to the guest cluster"))?;
                let claim = if object["spec"]["pvc"].is_null() { "storage" } else { "pvc" };
                object["spec"][claim]["storageClassName"] = class.as_str().into();
                Ok(())
            }
            // Only its size can change. A new one, by a server-side apply, needs the verb `create`.
            Resource::Claim => Ok(()),
            // By `addvolume` and `removevolume`.
            Resource::VirtualMachine => {
                let [old, new] = [old, object].map(|vm| vm["spec"]["template"]["spec"]["volumes"].items());
                let mut changed = old.iter().chain(new).filter(|volume| !old.contains(volume) || !new.contains(volume));
                changed.try_for_each(|volume| check_own(Resource::Claim, None, claim_of(volume)))
            }
            _ => Err(refuse("a guest cluster cannot write such objects")),
        }
    }
}
