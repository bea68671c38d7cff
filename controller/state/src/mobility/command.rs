//! Commands about migrations and their settings, with the rights that they need.

use berth_model::access::Right;
use berth_model::mobility::{ClusterMobilitySpec, MigrationCause, MigrationMethod, MigrationOverrides};
use berth_model::placement::Selector;
use berth_model::vm::Resources;
use berth_model::{HostUid, Name, Uid, VmUid};

use crate::storage::NewObject;
use crate::{Body, Cluster, Precondition};

/// The steps of the two hosts are not commands of their own: they are part of [`Body::ReportHost`].
#[derive(Clone, PartialEq, Debug)]
pub enum MigrationCommand {
    /// A user, a drain or the rebalancing queues a migration of a running VM.
    Request {
        uid: Uid,
        vm: VmUid,
        /// None: the planner chooses.
        to: Option<HostUid>,
        method: MigrationMethod,
        cause: MigrationCause,
        /// None: that of the cause.
        priority: Option<i32>,
    },
    /// The planner chose a target for a queued migration.
    Book {
        migration: Uid,
        host: HostUid,
        resources: Resources,
        /// The names of the new files on the target are derived from it.
        file_ids_from: Uid,
    },
    /// A queued migration waits for another reason than before.
    NoteWaiting {
        migration: Uid,
        message: String,
    },
    /// A user cancels a migration, or the leader gives it up. Rejected once it has switched.
    Abort {
        migration: Uid,
        reason: String,
    },
    /// The leader drops ended migrations. Those whose losing host still has a domain stay.
    Forget {
        migrations: Vec<Uid>,
    },
    /// An operator creates a policy, or replaces the one with this name, which keeps its UID.
    PutPolicy {
        policy: NewObject,
        projects: Selector,
        vms: Selector,
        settings: MigrationOverrides,
        /// A policy that does not exist has the revision 0.
        expect: Precondition,
    },
    DeletePolicy {
        name: Name,
        expect: Precondition,
    },
    SetClusterMobility {
        spec: ClusterMobilitySpec,
        /// Settings that were never changed have the revision 0.
        expect: Precondition,
    },
}

impl From<MigrationCommand> for Body {
    fn from(command: MigrationCommand) -> Self {
        Self::Migration(Box::new(command))
    }
}

impl MigrationCommand {
    /// Name in logs, metrics and history.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Request { .. } => "MigrateVm",
            Self::Book { .. } => "BookMigration",
            Self::NoteWaiting { .. } => "NoteMigrationWaiting",
            Self::Abort { .. } => "AbortMigration",
            Self::Forget { .. } => "ForgetMigrations",
            Self::PutPolicy { .. } => "PutMigrationPolicy",
            Self::DeletePolicy { .. } => "DeleteMigrationPolicy",
            Self::SetClusterMobility { .. } => "SetClusterMobility",
        }
    }

    /// Rights that it needs, each in a project or in the whole cluster. None: no operator may send it.
    ///
    /// Whoever may change a VM may migrate it. Hosts and the queue are shared by all projects, so choosing a host or a
    /// place in the queue, and cancelling what a drain needs, take the right to change hosts.
    pub(crate) fn required_rights(&self, cluster: &Cluster) -> Option<Vec<(Right, Option<Name>)>> {
        let rights = |project: Option<&Name>, concerns_hosts: bool| {
            let of_vm = project.map(|project| (Right::VmUpdate, Some(project.clone())));
            of_vm.into_iter().chain(concerns_hosts.then_some((Right::HostUpdate, None))).collect()
        };
        Some(match self {
            Self::Book { .. } | Self::NoteWaiting { .. } | Self::Forget { .. } => return None,
            Self::Request { vm, to, cause, priority, .. } => {
                let concerns_hosts = to.is_some() || priority.is_some() || *cause != MigrationCause::Request;
                rights(cluster.vms.get(vm).map(|vm| &vm.meta.project), concerns_hosts)
            }
            Self::Abort { migration, .. } => match cluster.mobility.migrations.get(migration) {
                Some(migration) => rights(Some(&migration.meta.project), migration.cause != MigrationCause::Request),
                None => Vec::new(),
            },
            Self::PutPolicy { .. } | Self::DeletePolicy { .. } | Self::SetClusterMobility { .. } => rights(None, true),
        })
    }
}
