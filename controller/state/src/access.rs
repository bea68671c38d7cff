//! Access control: whether an actor may do something, by the accounts in the state. So every member decides the same.
//!
//! A command needs rights for what it does ([`required_rights`]) and for its result: a VM that gets a disk, a NIC or a
//! device needs the right to use it, whichever way it got it ([`AccessGuard`]). API handlers call
//! [`Cluster::authorise`] before they return anything.

use std::collections::BTreeSet;
use std::sync::Arc;

use berth_model::access::{BUILT_IN_ROLES, CLUSTER_ADMIN_ROLE, Grant, Right, Scope, built_in_role_rights};
use berth_model::credential::TokenPurpose;
use berth_model::guest_cluster::GuestCluster;
use berth_model::network::Transport;
use berth_model::project::Project;
use berth_model::vm::{DeviceDemand, NicSpec, Vm};
use berth_model::{Actor, ActorRole, HostUid, Moment, Name, VmUid, VolumeUid};

use crate::cluster::Cluster;
use crate::command::{Body, Command};
use crate::kinds::ObjectVersions;
use crate::logins::LoginChange;
use crate::outcome::{Change, Rejection};

impl Cluster {
    /// Rejects an actor without this right, in a project or, without one, in the whole cluster.
    pub fn authorise(&self, actor: &Actor, right: Right, project: Option<&Name>) -> Result<(), Rejection> {
        if self.is_allowed(actor, right, project) {
            return Ok(());
        }
        Err(Rejection::PermissionDenied {
            actor: actor.to_string(),
            right: right.to_string(),
            project: project.cloned(),
        })
    }

    /// Whether an actor has this right, in a project or, without one, in the whole cluster.
    pub fn is_allowed(&self, actor: &Actor, right: Right, project: Option<&Name>) -> bool {
        match actor.role {
            ActorRole::Controller => true,
            ActorRole::Host => false,
            ActorRole::Operator => match actor.as_service_account() {
                // The Kubernetes API narrows this to what its RoleBindings permit.
                Some((own, _)) => right.is_for_operators() && project.is_some_and(|project| project.as_str() == own),
                // As long as there are no accounts, a certificate of the cluster's CA is enough.
                None => self.accounts.is_empty() || self.has_granted_right(actor, right, project),
            },
        }
    }

    /// Whether an actor may see the history of this project at this moment. An earlier project may have had the same
    /// name: its history is hidden from members of the current one.
    pub fn may_read_history(&self, actor: &Actor, right: Right, project: &Name, then: Moment) -> bool {
        let existed_then = |project: &Arc<Project>| self.has_existed_at(project, then);
        self.is_allowed(actor, right, None)
            || self.is_allowed(actor, right, Some(project)) && self.projects.get(project).is_some_and(existed_then)
    }

    pub(crate) fn has_existed_at(&self, project: &Project, then: Moment) -> bool {
        match project.first_revision {
            Some(first) => first <= then.revision,
            // It is older than any correction of the time.
            None => {
                project.meta.created_at <= then.time
                    || self.time.unordered_from.is_some_and(|corrected| corrected <= then.revision)
            }
        }
    }

    /// Whether an actor has any role, and so may see what all share: images, instance types and preferences.
    pub fn has_any_role(&self, actor: &Actor) -> bool {
        match actor.role {
            ActorRole::Controller => true,
            ActorRole::Host => false,
            ActorRole::Operator => {
                let account = self.accounts.get(actor.name.as_str());
                self.accounts.is_empty()
                    || account.is_some_and(|account| !account.grants.is_empty())
                    || actor.as_service_account().is_some()
            }
        }
    }

    fn has_granted_right(&self, actor: &Actor, right: Right, project: Option<&Name>) -> bool {
        let Some(account) = self.accounts.get(actor.name.as_str()) else { return false };
        account.grants.iter().any(|grant| {
            let is_in_scope = match &grant.project {
                None => true,
                Some(_) => right.scope() == Scope::Project && grant.project.as_ref() == project,
            };
            is_in_scope && self.role_has_right(&grant.role, right)
        })
    }

    fn role_has_right(&self, role: &Name, right: Right) -> bool {
        match BUILT_IN_ROLES.iter().find(|(name, _)| *name == role.as_str()) {
            Some((_, has)) => has(right),
            None => self.roles.get(role).is_some_and(|role| role.rights.contains(&right)),
        }
    }

    /// Rights of a role; none if it does not exist.
    pub fn role_rights(&self, role: &Name) -> Option<BTreeSet<Right>> {
        let built_in = built_in_role_rights(role)
            .map(|rights| rights.into_iter().filter(|right| self.knows_right(*right)).collect());
        built_in.or_else(|| self.roles.get(role).map(|role| role.rights.clone()))
    }

    /// Whether the right exists at this cluster version. Members of an earlier release must make the same decisions.
    pub fn knows_right(&self, right: Right) -> bool {
        !right.is_since_version_2() || self.info.is_some_and(|info| info.version >= 2)
    }

    /// Whether the grant gives every right.
    pub fn is_admin_grant(grant: &Grant) -> bool {
        grant.project.is_none() && grant.role.as_str() == CLUSTER_ADMIN_ROLE
    }
}

/// Rights that a command needs, each in a project or in the whole cluster. None: no operator may send the command. For
/// a missing object no right is needed, because the command is rejected anyway.
fn required_rights(cluster: &Cluster, actor: &Actor, body: &Body) -> Option<Vec<(Right, Option<Name>)>> {
    let everywhere = |right| vec![(right, None)];
    let in_project = |right, project: Option<&Name>| -> Vec<_> {
        project.map(|project| (right, Some(project.clone()))).into_iter().collect()
    };
    let of_vm = |right, vm: &VmUid| in_project(right, cluster.vms.get(vm).map(|vm| &vm.meta.project));
    let of_volume =
        |right, volume: &VolumeUid| in_project(right, cluster.volumes.get(volume).map(|volume| &volume.meta.project));
    Some(match body {
        // A request with several commands, such as a new project with a default protection. Each step is authorised when it
        // is executed. Members of earlier releases would reject the whole.
        Body::Transaction { steps }
            if steps.iter().all(|step| step.actor == *actor) && body.required_cluster_version() >= 3 =>
        {
            Vec::new()
        }
        Body::Bootstrap { .. }
        | Body::SetLiveness { .. }
        | Body::Assign { .. }
        | Body::NoteUnplaced { .. }
        | Body::NoteProposals { .. }
        | Body::ReserveSubnets { .. }
        | Body::KeepAuthority { .. }
        | Body::NoteAccesses { .. }
        | Body::CheckTime { .. }
        | Body::Reseal { .. }
        | Body::ForgetSealingKey
        | Body::Transaction { .. }
        | Body::ReportHost { .. }
        | Body::NoteHoldings { .. } => return None,
        Body::Ceph(command) => command.required_rights()?,
        Body::Settings(command) => command.required_rights()?,
        Body::Login(command) => match command.change {
            LoginChange::FollowProvider(_) => return None,
            _ if command.account.as_str() == actor.name => Vec::new(),
            LoginChange::SetPassword { .. } | LoginChange::AddPasskey(_) => return None,
            LoginChange::RemovePassword | LoginChange::RemovePasskey(_) => {
                rights_to_revoke(cluster, command.account.as_str())
            }
        },
        Body::Drain(command) => command.required_rights()?,
        Body::Failover(command) => command.required_rights()?,
        Body::GuestCluster(command) => command.required_rights()?,
        Body::Update(command) => command.required_rights()?,
        Body::Storage(command) => command.required_rights(cluster, actor)?,
        Body::Kube(command) => command.required_rights(cluster)?,
        Body::Network(command) => command.required_rights(cluster)?,
        Body::Migration(command) => command.required_rights(cluster)?,
        Body::CreateVm { project, .. } => in_project(Right::VmCreate, Some(project)),
        // The run strategy needs another right than the rest of the spec.
        Body::SetSpec { vm, spec, .. } | Body::ResizeVm { vm, spec, .. }
            if cluster.vms.get(vm).is_some_and(|current| current.spec.run != spec.run) =>
        {
            [of_vm(Right::VmUpdate, vm), of_vm(Right::VmPower, vm)].concat()
        }
        Body::SetSpec { vm, .. }
        | Body::ResizeVm { vm, .. }
        | Body::RenameVm { vm, .. }
        | Body::SetLabels { vm, .. }
        | Body::SetNotes { vm, .. }
        | Body::SetVmMobility { vm, .. }
        | Body::AttachDisk { vm, .. }
        | Body::DetachDisk { vm, .. }
        | Body::AttachNic { vm, .. }
        | Body::DetachNic { vm, .. } => of_vm(Right::VmUpdate, vm),
        Body::SetRun { vm, .. }
        | Body::StartVm { vm, .. }
        | Body::StopVm { vm, .. }
        | Body::RestartVm { vm, .. }
        | Body::ResetVm { vm, .. }
        | Body::PauseVm { vm, .. }
        | Body::ResumeVm { vm, .. } => of_vm(Right::VmPower, vm),
        Body::DeleteVm { vm, .. } => of_vm(Right::VmDelete, vm),
        Body::CreateVolume { project, .. } => in_project(Right::VolumeCreate, Some(project)),
        Body::UpdateVolume { volume, .. } => of_volume(Right::VolumeUpdate, volume),
        Body::DeleteVolume { volume, .. } => of_volume(Right::VolumeDelete, volume),
        // Its guests are in a network of the hosts.
        Body::CreateNetwork { network }
            if matches!(network.transport, Transport::Provider(_) | Transport::Routed { .. }) =>
        {
            [in_project(Right::NetworkCreate, Some(&network.project)), everywhere(Right::HostUpdate)].concat()
        }
        Body::CreateNetwork { network } => in_project(Right::NetworkCreate, Some(&network.project)),
        // Like policies, which change the network for all its guests too.
        Body::UpdateNetwork { network, .. } => {
            in_project(Right::NetworkCreate, cluster.networks.get(network).map(|network| &network.meta.project))
        }
        Body::DeleteNetwork { network, .. } => {
            in_project(Right::NetworkDelete, cluster.networks.get(network).map(|network| &network.meta.project))
        }
        // Another password ends the BGP sessions of all hosts, or messages and logins.
        Body::UpdateSecret { project, name, .. } => {
            let mut rights = in_project(Right::SecretUpdate, Some(project));
            rights.extend(cluster.peer_with_password(project, name).map(|_| (Right::HostUpdate, None)));
            rights.extend(cluster.setting_with_secret(project, name).map(|_| (Right::ClusterUpdate, None)));
            rights
        }
        Body::CreateSecret { project, .. } | Body::DeleteSecret { project, .. } => {
            in_project(Right::SecretUpdate, Some(project))
        }
        Body::CreateImage { .. } => everywhere(Right::ImageUpdate),
        Body::DeleteImage { name } => vec![cluster.right_to_change_named_image(actor, Right::VolumeDelete, name)],
        Body::CreateInstanceType { .. }
        | Body::DeleteInstanceType { .. }
        | Body::CreatePreference { .. }
        | Body::DeletePreference { .. } => everywhere(Right::CatalogUpdate),
        Body::AdoptOrphan { host, vm, .. } => {
            let existing = cluster.vms.get(vm).map(|existing| existing.meta.project.clone());
            let project = existing
                .or_else(|| cluster.orphan_placements.get(&(*host, *vm)).map(|current| current.project.clone()));
            let create_right = project.map(|project| (Right::VmCreate, Some(project)));
            [(Right::HostOrphans, None)].into_iter().chain(create_right).collect()
        }
        Body::RemoveOrphan { .. } => everywhere(Right::HostOrphans),
        Body::UpdateHost { .. } => everywhere(Right::HostUpdate),
        Body::ConfirmDead { .. } => everywhere(Right::HostConfirmDead),
        Body::RemoveHost { .. } => everywhere(Right::HostRemove),
        Body::CreateProject { .. } => everywhere(Right::ProjectCreate),
        Body::UpdateProject { .. } => everywhere(Right::ProjectUpdate),
        Body::DeleteProject { .. } => everywhere(Right::ProjectDelete),
        Body::CreateAccount { grants, .. } => {
            [(Right::AccountUpdate, None)].into_iter().chain(granted_rights(cluster, grants)).collect()
        }
        Body::UpdateAccount { add_grants, remove_grants, .. } => {
            let changed = add_grants.union(remove_grants).map(|grant| match &grant.project {
                Some(project) => (Right::MemberUpdate, Some(project.clone())),
                None => (Right::AccountUpdate, None),
            });
            changed.chain(granted_rights(cluster, add_grants)).collect()
        }
        Body::DeleteAccount { .. } | Body::DeleteRole { .. } => everywhere(Right::AccountUpdate),
        Body::ReplaceAuthority { .. }
        | Body::RetireAuthority
        | Body::ReplaceSealingKey { .. }
        | Body::RaiseClusterVersion { .. } => everywhere(Right::ClusterUpdate),
        Body::EndCertificates { subject } if subject == actor => Vec::new(),
        Body::EndCertificates { subject } => match subject.role {
            ActorRole::Controller => everywhere(Right::ClusterUpdate),
            ActorRole::Host => everywhere(Right::HostRemove),
            ActorRole::Operator => rights_to_revoke(cluster, &subject.name),
        },
        Body::CreateToken { purpose, .. } => rights_to_impersonate(cluster, actor, purpose),
        Body::DeleteToken { name, .. } => {
            cluster.tokens.get(name).map_or_default(|token| rights_to_admit(actor, &token.purpose))
        }
        // The token determines what is permitted.
        Body::Join { .. } | Body::OpenSession { .. } => Vec::new(),
        Body::CreateRole { rights, .. } | Body::UpdateRole { rights, .. } => {
            let all = rights.iter().map(|right| (*right, None));
            [(Right::AccountUpdate, None)].into_iter().chain(all).collect()
        }
    })
}

/// Callers can revoke only identities that have no more rights than they have.
fn rights_to_revoke(cluster: &Cluster, account: &str) -> Vec<(Right, Option<Name>)> {
    let grants = cluster.accounts.get(account).into_iter().flat_map(|account| &account.grants);
    [(Right::AccountUpdate, None)].into_iter().chain(granted_rights(cluster, grants)).collect()
}

/// Rights needed to let an identity join, or to withdraw that; none for one's own account.
fn rights_to_admit(actor: &Actor, purpose: &TokenPurpose) -> Vec<(Right, Option<Name>)> {
    let right = match purpose {
        _ if purpose.account().is_some_and(|account| account.as_str() == actor.name) => return Vec::new(),
        TokenPurpose::Account { .. }
        | TokenPurpose::LoginLink { .. }
        | TokenPurpose::Session(_)
        | TokenPurpose::Join { role: ActorRole::Operator, .. } => Right::AccountUpdate,
        TokenPurpose::Join { role: ActorRole::Host, .. } | TokenPurpose::JoinHosts { .. } => Right::HostAdd,
        TokenPurpose::Join { role: ActorRole::Controller, .. } => Right::ClusterUpdate,
    };
    vec![(right, None)]
}

/// Rights needed to create a token. Its creator can act as the identity that it is for.
fn rights_to_impersonate(cluster: &Cluster, actor: &Actor, purpose: &TokenPurpose) -> Vec<(Right, Option<Name>)> {
    let admit_rights = rights_to_admit(actor, purpose);
    match purpose {
        _ if admit_rights.is_empty() => admit_rights,
        // A controller has the keys to everything.
        TokenPurpose::Join { role: ActorRole::Controller, .. } => {
            Right::ALL.iter().filter(|right| cluster.knows_right(**right)).map(|right| (*right, None)).collect()
        }
        // The new host replaces the one with this name, and gets the secrets of its VMs.
        TokenPurpose::Join { role: ActorRole::Host, name: Some(name), .. } if cluster.host_by_name(name).is_some() => {
            [admit_rights, vec![(Right::HostRemove, None)]].concat()
        }
        TokenPurpose::Join { .. }
        | TokenPurpose::JoinHosts { .. }
        | TokenPurpose::Account { .. }
        | TokenPurpose::LoginLink { .. }
        | TokenPurpose::Session(_) => {
            admit_rights.into_iter().chain(granted_rights(cluster, cluster.grants_for(purpose))).collect()
        }
    }
}

/// All rights in these grants. Callers can grant only rights that they have.
fn granted_rights<'a>(
    cluster: &'a Cluster,
    grants: impl IntoIterator<Item = &'a Grant>,
) -> impl Iterator<Item = (Right, Option<Name>)> {
    grants.into_iter().flat_map(|grant| {
        let rights = cluster.role_rights(&grant.role).unwrap_or_default();
        let takes_effect = |right: &Right| grant.project.is_none() || right.scope() == Scope::Project;
        rights.into_iter().filter(takes_effect).map(|right| (right, grant.project.clone()))
    })
}

/// Whether a host with this name reports about itself (invariant: Hosts report only about themselves). The UID of a
/// known host must come with its name.
fn is_self_report(cluster: &Cluster, host_name: &str, body: &Body) -> bool {
    let has_this_name = |host: &HostUid| cluster.hosts.get(host).map(|host| host.meta.name.as_str() == host_name);
    match body {
        Body::ReportHost { facts, .. } => facts.name.as_str() == host_name && has_this_name(&facts.uid).unwrap_or(true),
        Body::NoteHoldings { host, .. } => has_this_name(host).unwrap_or(false),
        Body::Join { .. } => true,
        _ => false,
    }
}

/// Rejects a command that the actor may not send.
pub fn authorise_command(cluster: &Cluster, actor: &Actor, body: &Body) -> Result<(), Rejection> {
    let refused = || Rejection::InternalCommand { actor: actor.to_string() };
    match actor.role {
        ActorRole::Controller => Ok(()),
        ActorRole::Host => is_self_report(cluster, &actor.name, body).then_some(()).ok_or_else(refused),
        ActorRole::Operator => {
            let rights = required_rights(cluster, actor, body).ok_or_else(refused)?;
            rights.iter().try_for_each(|(right, project)| cluster.authorise(actor, *right, project.as_ref()))
        }
    }
}

/// A resource that a VM uses and that does not belong to it.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum UsedResource {
    Device(DeviceDemand),
    Volume(VolumeUid),
    Network(Name),
    /// It changes where the packets of all guests in that network go.
    Prefix(Name, ipnet::IpNet),
    /// It opens the network outside to the guest.
    Grant(Name, String),
}

impl UsedResource {
    const USE_RIGHTS: [Right; 4] = [Right::DeviceUse, Right::VolumeUse, Right::NetworkUse, Right::NetworkCreate];

    const fn required_right(&self) -> Right {
        match self {
            Self::Device(_) => Right::DeviceUse,
            Self::Volume(_) => Right::VolumeUse,
            Self::Network(_) => Right::NetworkUse,
            Self::Prefix(..) => Right::NetworkCreate,
            Self::Grant(..) => Right::HostUpdate,
        }
    }

    fn used_by(vm: &Vm) -> BTreeSet<Self> {
        let devices = vm.spec.named_devices().map(|demand| Self::Device(*demand));
        let networks = vm.spec.nics.iter().map(|nic| Self::Network(nic.network.clone()));
        let prefixes = (vm.spec.nics.iter())
            .flat_map(|nic| nic.prefixes.iter().map(|prefix| Self::Prefix(nic.network.clone(), *prefix)));
        let mut used: BTreeSet<_> =
            devices.chain(vm.all_volumes().map(Self::Volume)).chain(networks).chain(prefixes).collect();
        for NicSpec { network, options, .. } in &vm.spec.nics {
            let (vlans, macs) =
                (options.trunk.iter().map(ToString::to_string), options.further_macs.iter().map(ToString::to_string));
            let grants = vlans.chain(macs).chain(options.serve_dhcp.then(|| "DHCP".to_owned()));
            used.extend(grants.map(|grant| Self::Grant(network.clone(), grant)));
        }
        used
    }
}

/// The leader creates the nodes later, with all rights.
fn gets_more_devices(before: Option<&GuestCluster>, after: &GuestCluster) -> bool {
    let most_nodes = |cluster: &GuestCluster, device| -> u64 {
        let pools = cluster.spec.pools().filter(|pool| pool.template.device == Some(device));
        pools.map(|pool| u64::from(pool.range.as_ref().map_or(pool.count, |range| range.max))).sum()
    };
    let mut devices = after.spec.pools().filter_map(|pool| pool.template.device);
    devices.any(|device| most_nodes(after, device) > before.map_or(0, |before| most_nodes(before, device)))
}

/// State before a command of a caller who may not use every resource.
#[derive(Debug)]
pub(crate) struct AccessGuard {
    state_before: Cluster,
}

impl AccessGuard {
    /// None if the caller may use every resource, which is the usual case.
    pub(crate) fn before_command(cluster: &Cluster, command: &Command) -> Option<Self> {
        let has_all_rights = cluster.accounts.is_empty() && command.actor.as_service_account().is_none();
        if command.actor.role != ActorRole::Operator || has_all_rights {
            return None;
        }
        let rights = required_rights(cluster, &command.actor, &command.body)?;
        let mut projects = rights.iter().filter_map(|(_, project)| project.as_ref());
        let lacks_use_right = |project| {
            UsedResource::USE_RIGHTS.iter().any(|right| !cluster.is_allowed(&command.actor, *right, Some(project)))
                || !cluster.is_allowed(&command.actor, Right::HostUpdate, None)
        };
        projects.any(lacks_use_right).then(|| Self { state_before: cluster.clone() })
    }

    /// Undoes the command if a VM got a resource that the caller may not use.
    pub(crate) fn undo_if_denied(
        self,
        cluster: &mut Cluster,
        actor: &Actor,
        changes: &[Change],
    ) -> Result<(), Rejection> {
        let refusal = changes.iter().find_map(|change| {
            if let ObjectVersions::GuestCluster { before, after: Some(after) } = &change.object
                && gets_more_devices(before.as_deref(), after)
            {
                return self.state_before.authorise(actor, Right::DeviceUse, Some(&after.meta.project)).err();
            }
            let ObjectVersions::Vm { before, after: Some(after) } = &change.object else { return None };
            let had = before.as_deref().map_or_default(UsedResource::used_by);
            let mut got = UsedResource::used_by(after).into_iter().filter(|resource| !had.contains(resource));
            got.find_map(|resource| {
                let right = resource.required_right();
                self.state_before
                    .authorise(actor, right, (right.scope() == Scope::Project).then_some(&after.meta.project))
                    .err()
            })
        });
        match refusal {
            Some(refusal) => {
                *cluster = self.state_before;
                Err(refusal)
            }
            None => Ok(()),
        }
    }
}
