//! Decides what a client may do (invariant: Reads name a right).
//!
//! Each request needs rights of Berth. An account has those of its roles. A ServiceAccount has at most those of the role
//! `operator` in its project, and of those only what its RoleBindings permit.

use std::collections::BTreeSet;

use berth_control::Seal;
use berth_control::guest_cluster::account_of_token;
use berth_model::access::{Right, built_in_role_rights};
use berth_model::kube::{KubeAction, KubeKind};
use berth_model::{Actor, Name};
use berth_state::Cluster;
use serde_json::{Value, json};

use crate::confinement::Confinement;
use crate::json::{Json as _, shortened};
use crate::resource::{Resource, SUBRESOURCES, SUBRESOURCES_GROUP, Subresource};
use crate::source::{Body, Key, Source};
use crate::status::{Result, Status};
use crate::wire::request::{Call, Target};
use crate::{Api, Client};

/// A request in the terms of Kubernetes' RBAC.
#[derive(Clone, Debug, Default)]
pub(crate) struct Access {
    pub(crate) verb: String,
    pub(crate) group: String,
    pub(crate) resource: String,
    pub(crate) subresource: String,
    pub(crate) namespace: Option<Name>,
    pub(crate) name: String,
}

impl Access {
    pub(crate) fn to(target: &Target, verb: &str) -> Self {
        Self {
            verb: verb.into(),
            group: target.resource.group().into(),
            resource: target.resource.plural().into(),
            subresource: String::new(),
            namespace: target.namespace.clone(),
            name: target.name.clone(),
        }
    }

    pub(crate) fn to_subresource(target: &Target, subresource: Subresource) -> Self {
        Self {
            group: SUBRESOURCES_GROUP.into(),
            subresource: subresource.name.into(),
            ..Self::to(target, subresource.verb)
        }
    }

    /// Such as `virtualmachines/start`.
    fn path(&self) -> String {
        if self.subresource.is_empty() {
            self.resource.clone()
        } else {
            format!("{}/{}", self.resource, self.subresource)
        }
    }

    fn is_read(&self) -> bool {
        matches!(self.verb.as_str(), "get" | "list" | "watch")
    }

    /// The resource and the rights; none for what is not served.
    fn required_rights(&self) -> Option<(Resource, Vec<Right>)> {
        if self.group == SUBRESOURCES_GROUP {
            let subresource =
                Subresource::find(&self.resource, &self.subresource).filter(|candidate| candidate.verb == self.verb)?;
            return Some((subresource.of, vec![subresource.right]));
        }
        let resource = Resource::find(&self.group, &self.resource)?;
        let action = match (self.subresource.as_str(), self.verb.as_str()) {
            ("token", "create") if resource == Resource::ServiceAccount => KubeAction::Update,
            ("eviction", "create") if resource == Resource::Pod => return Some((resource, vec![Right::HostUpdate])),
            ("", verb) | ("status", verb @ "get") if resource.verbs().contains(&verb) => match verb {
                _ if self.is_read() || resource.is_review() => {
                    return Some((resource, resource.read_right().into_iter().collect()));
                }
                // Deleting one that has no VirtualMachine deletes a VM, and the state checks the right for that.
                _ if resource == Resource::Instance => {
                    let right = match verb {
                        "create" => Right::VmCreate,
                        "update" | "patch" => Right::VmUpdate,
                        _ => Right::VmPower,
                    };
                    return Some((resource, vec![right]));
                }
                _ if resource == Resource::Node => return Some((resource, vec![Right::HostUpdate])),
                _ if resource == Resource::UploadToken => return Some((resource, vec![Right::VolumeCreate])),
                "create" => KubeAction::Create,
                "update" | "patch" => KubeAction::Update,
                _ => KubeAction::Delete,
            },
            _ => return None,
        };
        Some((resource, resource.stored_kind()?.required_rights(action)))
    }
}

/// What one client may do.
#[derive(Debug)]
pub(crate) struct Permissions<'a> {
    view: &'a Cluster,
    actor: &'a Actor,
    /// For a ServiceAccount: the rules of its Roles, and the rights of its ClusterRoles.
    bindings: Option<(Vec<Value>, BTreeSet<Right>)>,
    confinement: Option<Confinement<'a>>,
}

impl<'a> Permissions<'a> {
    pub(crate) fn of(view: &'a Cluster, seal: &dyn Seal, actor: &'a Actor) -> Self {
        let confinement = Confinement::of(view, actor);
        let bindings = actor.as_service_account().map(|(project, name)| match confinement {
            Some(confinement) => (confinement.rules(), BTreeSet::new()),
            None => project.parse().map_or_default(|project| bound_roles(view, seal, &project, name)),
        });
        Self { view, actor, bindings, confinement }
    }

    pub(crate) fn allow(&self, access: &Access) -> bool {
        let Some((resource, rights)) = access.required_rights() else { return false };
        if let Some(confinement) = self.confinement.filter(|_| !access.name.is_empty()) {
            let target = Target { resource, namespace: access.namespace.clone(), name: access.name.clone() };
            if confinement.owns(&target) == Some(false) {
                return false;
            }
        }
        let has_all =
            |project: Option<&Name>| rights.iter().all(|right| self.view.is_allowed(self.actor, *right, project));
        if !resource.is_namespaced() {
            if !resource.is_review() && !self.bindings_permit_outside_namespace(resource, access) {
                return false;
            }
            // These belong to projects, and a list has those that the client may see.
            let project = match resource {
                Resource::Namespace if access.is_read() => Some(access.name.as_str()),
                Resource::PersistentVolume => access.name.split('.').next(),
                _ => None,
            };
            return match project {
                _ if resource.is_review() => true,
                Some("") => self.view.has_any_role(self.actor),
                project => {
                    self.view.has_any_role(self.actor) && has_all(project.and_then(|name| name.parse().ok()).as_ref())
                }
            };
        }
        match (&access.namespace, &self.bindings) {
            (Some(project), None) => has_all(Some(project)),
            (Some(project), Some((rules, bound))) => {
                has_all(Some(project))
                    && (rights.iter().all(|right| bound.contains(right))
                        || rules.iter().any(|rule| permits(rule, access)))
            }
            (None, None) => {
                let account = self.view.accounts.get(self.actor.name.as_str());
                let mut projects =
                    account.into_iter().flat_map(|account| &account.grants).map(|grant| grant.project.as_ref());
                has_all(None) || access.is_read() && projects.any(has_all)
            }
            (None, Some(_)) => false,
        }
    }

    /// No Role can name what is in no namespace. A ServiceAccount sees a volume if it may see its claim, and the rest,
    /// which every member of a project sees, if it is bound to anything.
    fn bindings_permit_outside_namespace(&self, resource: Resource, access: &Access) -> bool {
        let Some((rules, bound)) = &self.bindings else { return true };
        if resource != Resource::PersistentVolume {
            return !rules.is_empty() || !bound.is_empty();
        }
        let name = access.name.split_once('.').map_or_default(|(_, claim)| claim.to_owned());
        let claim = Access { resource: Resource::Claim.plural().into(), name, ..access.clone() };
        bound.contains(&Right::VolumeRead) || rules.iter().any(|rule| permits(rule, access) || permits(rule, &claim))
    }

    /// Whether a ServiceAccount may get the zone of a Node, which a cloud controller manager copies to the node of its
    /// cluster. Its Role must list the request, and a VM of its project must be on that host.
    pub(crate) fn allow_zone_of(&self, node: &Target) -> bool {
        let (Some((rules, _)), Some((project, _))) = (&self.bindings, self.actor.as_service_account()) else {
            return false;
        };
        let host = node.name.parse().ok().and_then(|name| self.view.host_by_name(&name));
        rules.iter().any(|rule| permits(rule, &Access::to(node, "get")))
            && host.is_some_and(|host| {
                self.view.vms_on(host.uid()).any(|vm| match self.confinement {
                    Some(confinement) => confinement.cluster().is_some_and(|own| own.node_of_vm(vm.uid()).is_some()),
                    None => vm.meta.project.as_str() == project,
                })
            })
    }

    pub(crate) fn check(&self, access: &Access) -> Result<()> {
        if self.allow(access) {
            return Ok(());
        }
        let Access { verb, group, resource, namespace, name, .. } = access;
        let kind = if group.is_empty() { resource.clone() } else { format!("{resource}.{group}") };
        let object = if name.is_empty() { kind } else { format!("{kind} {:?}", shortened(name)) };
        let place = namespace
            .as_ref()
            .map_or_else(|| "at the cluster scope".into(), |name| format!("in the namespace {name:?}"));
        let rights = access.required_rights().map_or_default(|(_, rights)| rights);
        let missing = rights.into_iter().find(|right| !self.view.is_allowed(self.actor, *right, namespace.as_ref()));
        let reason = missing.map_or_default(|right| format!(": it requires the right {right}"));
        let (user, path) = (&self.actor.name, access.path());
        Err(Status::new(
            403,
            format!(
                "{object} is forbidden: User {user:?} cannot {verb} resource {path:?} in API group {group:?} {place}{reason}"
            ),
        ))
    }

    /// Everything that is allowed in a namespace, as the rules of a Role.
    fn rules(&self, namespace: &Name) -> Value {
        let resources = Resource::ALL
            .iter()
            .map(|resource| (resource.verbs().to_vec(), Access::to(&Target::new(*resource, namespace, ""), "")));
        let subresources = SUBRESOURCES.map(|candidate| {
            (vec![candidate.verb], Access::to_subresource(&Target::new(candidate.of, namespace, ""), candidate))
        });
        let pods = Access::to(&Target::new(Resource::Pod, namespace, ""), "");
        let eviction = (vec!["create"], Access { subresource: "eviction".into(), ..pods });
        let rule = |(mut verbs, access): (Vec<&str>, Access)| {
            verbs.retain(|verb| self.allow(&Access { verb: (*verb).into(), ..access.clone() }));
            (!verbs.is_empty())
                .then(|| json!({"verbs": verbs, "apiGroups": [access.group], "resources": [access.path()]}))
        };
        resources.chain(subresources).chain([eviction]).filter_map(rule).collect()
    }

    /// The status of a review.
    pub(crate) fn review(&self, resource: Resource, spec: &Value) -> Value {
        match resource {
            Resource::AccessReview => {
                let attributes = &spec["resourceAttributes"];
                let [verb, group, resource, subresource, name, namespace] =
                    ["verb", "group", "resource", "subresource", "name", "namespace"]
                        .map(|name| attributes[name].text().to_owned());
                let is_allowed = if attributes.is_null() {
                    spec["nonResourceAttributes"]["verb"] == "get"
                } else if [&verb, &resource].iter().any(|word| *word == "*") {
                    Right::ALL.iter().all(|right| self.view.is_allowed(self.actor, *right, None))
                } else {
                    // kubectl names the group of the resource, also for its subresources.
                    let is_kubevirt = group == Resource::VirtualMachine.group()
                        && Subresource::find(&resource, &subresource).is_some();
                    let group = if is_kubevirt { SUBRESOURCES_GROUP.into() } else { group };
                    self.allow(&Access { verb, group, resource, subresource, namespace: namespace.parse().ok(), name })
                };
                json!({"allowed": is_allowed})
            }
            Resource::RulesReview => {
                let namespace = spec["namespace"].text().parse().unwrap_or_else(|_| Name::default_project());
                json!({"resourceRules": self.rules(&namespace), "nonResourceRules": [], "incomplete": false})
            }
            _ => json!({"userInfo": {"username": self.actor.name, "groups": ["system:authenticated"]}}),
        }
    }
}

/// The built-in role that a ClusterRole stands for.
pub(crate) fn cluster_role(name: &str) -> Option<&'static str> {
    match name.trim_start_matches("kubevirt.io:") {
        "view" => Some("viewer"),
        "edit" | "admin" => Some("operator"),
        _ => None,
    }
}

fn bound_roles(view: &Cluster, seal: &dyn Seal, project: &Name, account: &str) -> (Vec<Value>, BTreeSet<Right>) {
    let (mut roles, mut rights) = (BTreeSet::new(), BTreeSet::new());
    let open = |stored: &std::sync::Arc<_>| Body::open(seal, stored).ok().map(|body| body.object);
    for binding in view.kube.in_project(KubeKind::RoleBinding, project).filter_map(open) {
        if !binding["subjects"]
            .items()
            .iter()
            .any(|subject| is_own_service_account(subject, project) && subject["name"] == account)
        {
            continue;
        }
        let role = binding["roleRef"]["name"].text();
        if binding["roleRef"]["kind"] == "Role" {
            roles.insert(role.to_owned());
        } else {
            rights.extend(
                cluster_role(role).and_then(|role| built_in_role_rights(&role.parse().ok()?)).unwrap_or_default(),
            );
        }
    }
    let roles = roles.iter().filter_map(|role| view.kube.find(KubeKind::Role, project, role).and_then(open));
    (roles.flat_map(|role| role["rules"].items().to_vec()).collect(), rights)
}

pub(crate) fn is_own_service_account(subject: &Value, project: &Name) -> bool {
    subject["kind"] == "ServiceAccount" && ["", project.as_str()].contains(&subject["namespace"].text())
}

fn permits(rule: &Value, access: &Access) -> bool {
    let has = |list: &str, requested: &str| rule[list].texts().any(|item| item == "*" || item == requested);
    let is_any_parent = !access.subresource.is_empty() && has("resources", &format!("*/{}", access.subresource));
    has("verbs", &access.verb)
        && has("apiGroups", &access.group)
        && (has("resources", &access.path()) || is_any_parent)
        && (rule["resourceNames"].is_blank() || rule["resourceNames"].texts().any(|name| name == access.name))
}

/// Whether a list or watch that was allowed shows this source. An earlier project may have had the same name.
pub(crate) fn may_see(view: &Cluster, actor: &Actor, resource: Resource, key: &Key, source: &Source) -> bool {
    resource.read_right().is_none_or(|right| view.may_read_history(actor, right, &key.project, source.moment()))
        && Confinement::of(view, actor).is_none_or(|confinement| confinement.sees(resource, source))
}

impl Api {
    pub(crate) fn authorise(&self, view: &Cluster, call: &Call, target: &Target, verb: &str) -> Result<Access> {
        let access = Access::to(target, verb);
        Permissions::of(view, self.control.seal(), &call.client.actor).check(&access)?;
        Ok(access)
    }

    /// For streams: whether the client's token and rights have lasted.
    pub(crate) fn is_still_allowed(&self, client: &Client, access: &Access) -> bool {
        let view = self.control.applied_state();
        client.token.as_ref().is_none_or(|token| token.verify(&view, self.control.seal(), self.control.now()).is_some())
            && client.guest_token.as_ref().is_none_or(|token| {
                account_of_token(&view, self.control.seal(), &String::from_utf8_lossy(&token.0)).is_some()
            })
            && Permissions::of(&view, self.control.seal(), &client.actor).allow(access)
    }
}
