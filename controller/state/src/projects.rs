//! Usage and quotas of projects.

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_model::Name;
use berth_model::project::{Project, QuotaExcess, QuotaResource, Usage};
use imbl::OrdMap;

use crate::cluster::Cluster;
use crate::command::Body;
use crate::kinds::{ObjectRef, ObjectVersions};
use crate::network_objects::NetworkCommand;
use crate::outcome::{Change, Rejection};

/// Project in which a command creates or enlarges something; none for other commands.
///
/// Removing an orphan creates nothing: it only adds a record with which the existing VM can be deleted.
fn growing_project(cluster: &Cluster, body: &Body) -> Option<Name> {
    match body {
        // A load balancer may create the default network.
        Body::Network(command) => match &**command {
            NetworkCommand::Create { project, .. } => Some(project.clone()),
            NetworkCommand::Update { project, spec, .. } if cluster.has_site_networks() => {
                spec.address_request().map(|_| project.clone())
            }
            _ => None,
        },
        Body::CreateVm { project, .. }
        | Body::CreateVolume { project, .. }
        | Body::CreateSecret { project, .. }
        | Body::UpdateSecret { project, .. } => Some(project.clone()),
        Body::Storage(command) => command.growing_project().cloned(),
        Body::CreateNetwork { network } => Some(network.project.clone()),
        Body::SetSpec { vm, .. } | Body::ResizeVm { vm, .. } | Body::AttachNic { vm, .. } => {
            cluster.vms.get(vm).map(|current| current.meta.project.clone())
        }
        Body::UpdateVolume { volume, .. } => cluster.volume(*volume).map(|volume| volume.meta.project.clone()),
        Body::AdoptOrphan { host, vm, .. } => match cluster.vms.get(vm) {
            Some(existing) => Some(existing.meta.project.clone()),
            None => cluster.orphan_placements.get(&(*host, *vm)).map(|current| current.project.clone()),
        },
        Body::Bootstrap { .. }
        | Body::SetRun { .. }
        | Body::RestartVm { .. }
        | Body::DeleteVm { .. }
        | Body::CreateImage { .. }
        | Body::DeleteImage { .. }
        | Body::ReportHost { .. }
        | Body::SetLiveness { .. }
        | Body::Assign { .. }
        | Body::NoteUnplaced { .. }
        | Body::SetLabels { .. }
        | Body::NoteHoldings { .. }
        | Body::RemoveOrphan { .. }
        | Body::RenameVm { .. }
        | Body::UpdateHost { .. }
        | Body::ConfirmDead { .. }
        | Body::RemoveHost { .. }
        | Body::NoteProposals { .. }
        | Body::CreateInstanceType { .. }
        | Body::DeleteInstanceType { .. }
        | Body::CreatePreference { .. }
        | Body::DeletePreference { .. }
        | Body::StartVm { .. }
        | Body::StopVm { .. }
        | Body::ResetVm { .. }
        | Body::PauseVm { .. }
        | Body::ResumeVm { .. }
        | Body::UpdateNetwork { .. }
        | Body::DeleteNetwork { .. }
        | Body::ReserveSubnets { .. }
        | Body::DeleteVolume { .. }
        | Body::AttachDisk { .. }
        | Body::DetachDisk { .. }
        | Body::DetachNic { .. }
        | Body::CreateProject { .. }
        | Body::UpdateProject { .. }
        | Body::DeleteProject { .. }
        | Body::CreateAccount { .. }
        | Body::UpdateAccount { .. }
        | Body::DeleteAccount { .. }
        | Body::CreateRole { .. }
        | Body::UpdateRole { .. }
        | Body::DeleteRole { .. }
        | Body::DeleteSecret { .. }
        | Body::KeepAuthority { .. }
        | Body::ReplaceAuthority { .. }
        | Body::RetireAuthority
        | Body::ReplaceSealingKey { .. }
        | Body::Reseal { .. }
        | Body::ForgetSealingKey
        | Body::EndCertificates { .. }
        | Body::CreateToken { .. }
        | Body::DeleteToken { .. }
        | Body::Join { .. }
        | Body::OpenSession { .. }
        | Body::Ceph(_)
        | Body::Login(_)
        | Body::Settings(_)
        | Body::SetNotes { .. }
        | Body::Drain(_)
        | Body::NoteAccesses { .. }
        | Body::CheckTime { .. }
        | Body::Kube(_)
        | Body::Migration(_)
        | Body::Failover(_)
        | Body::GuestCluster(_)
        | Body::Update(_)
        | Body::SetVmMobility { .. }
        | Body::Transaction { .. }
        | Body::RaiseClusterVersion { .. } => None,
    }
}

/// State before a command that may exceed a quota.
///
/// The new usage is known only after the command: a new VM may create its network too. So the command is executed, and
/// undone if it exceeds the quota. Without a quota this costs nothing.
#[derive(Debug)]
pub(crate) struct QuotaGuard {
    project: Arc<Project>,
    state_before: Cluster,
}

impl QuotaGuard {
    /// None if the project has no quota.
    pub(crate) fn before_command(cluster: &Cluster, body: &Body) -> Result<Option<Self>, Rejection> {
        let Some(name) = growing_project(cluster, body) else { return Ok(None) };
        let Some(project) = cluster.projects.get(&name) else { return Err(Rejection::ProjectNotFound { name }) };
        let is_bounded = !project.quota.is_empty();
        Ok(is_bounded.then(|| Self { project: Arc::clone(project), state_before: cluster.clone() }))
    }

    /// Undoes the command if the project exceeds its quota.
    pub(crate) fn undo_if_exceeded(self, cluster: &mut Cluster, changes: &[Change]) -> Result<(), Rejection> {
        let Self { project, state_before } = self;
        let name = &project.meta.name;
        let needs_count = |change: &Change| match &change.object {
            ObjectVersions::Vm { after: Some(vm), .. } => !vm.spec.devices.is_empty(),
            ObjectVersions::NetworkObject { after: Some(object), .. } => object.pool().is_some(),
            _ => false,
        };
        let counted_excess = |(&resource, &quota): (&QuotaResource, &u64)| {
            let (used, wanted) = (state_before.amount_used(name, resource), cluster.amount_used(name, resource));
            (wanted > quota.max(used)).then(|| QuotaExcess { resource, quota, used, requested: wanted - used })
        };
        let mut excess = project.find_quota_excess(&state_before.usage(name), &cluster.usage(name));
        if excess.is_none() && changes.iter().any(needs_count) {
            excess = project.quota.iter().find_map(counted_excess);
        }
        let Some(excess) = excess else {
            return Ok(());
        };
        let QuotaExcess { resource, quota, used, requested } = excess;
        *cluster = state_before;
        Err(Rejection::QuotaExceeded { project: name.clone(), quantity: resource, quota, used, additional: requested })
    }
}

impl Cluster {
    pub fn usage(&self, project: &Name) -> Usage {
        self.usage.get(project).copied().unwrap_or_default()
    }

    /// For a class of devices, this visits the VMs of the project.
    pub fn amount_used(&self, project: &Name, resource: QuotaResource) -> u64 {
        if resource == QuotaResource::OutsideAddresses {
            return self.network_objects_in(project).filter(|object| object.pool().is_some()).count() as u64;
        }
        let QuotaResource::Class(class) = resource else { return self.usage(project).amount_of(resource) };
        let demands = self.vms_by_name(Some(project), None).flat_map(|vm| &vm.spec.devices);
        demands.filter(|demand| demand.kind.class == Some(class)).map(|demand| u64::from(demand.count)).sum()
    }

    /// Updates the usage after an object changed.
    pub(crate) fn update_usage(&mut self, before: Option<ObjectRef<'_>>, after: Option<ObjectRef<'_>>) {
        let (old, new) = (before.and_then(ObjectRef::usage), after.and_then(ObjectRef::usage));
        // Objects never move to another project.
        let Some(object) = after.or(before).filter(|_| old != new) else { return };
        let project = &object.meta().project;
        let usage = self.usage(project).minus(&old.unwrap_or_default()).plus(&new.unwrap_or_default());
        if usage == Usage::default() {
            self.usage.remove(project);
        } else {
            self.usage.insert(project.clone(), usage);
        }
    }

    /// Computes the usage from scratch.
    pub(crate) fn recount_usage(&self) -> OrdMap<Name, Usage> {
        let mut sums: BTreeMap<Name, Usage> = BTreeMap::new();
        for object in self.objects() {
            let object = object.to_ref();
            let sum = sums.entry(object.meta().project.clone()).or_default();
            *sum = sum.plus(&object.usage().unwrap_or_default());
        }
        sums.into_iter().filter(|(_, usage)| *usage != Usage::default()).collect()
    }

    /// Stores a project at the next revision.
    pub(crate) fn put_project(&mut self, changes: &mut Vec<Change>, mut project: Project) {
        let revision = self.next_revision();
        project.meta.revision = revision;
        let after = Arc::new(project);
        let before = self.projects.insert(after.meta.name.clone(), Arc::clone(&after));
        changes.push(Change { revision, object: ObjectVersions::Project { before, after: Some(after) } });
    }

    /// Removes a project at the next revision.
    pub(crate) fn remove_project(&mut self, changes: &mut Vec<Change>, name: &Name) {
        if let Some(before) = self.projects.remove(name) {
            let revision = self.next_revision();
            changes.push(Change { revision, object: ObjectVersions::Project { before: Some(before), after: None } });
        }
    }
}
