//! Changes to migrations, to their policies, and to the cluster's settings for them.

use berth_model::access::Right;
use berth_model::mobility::ClusterMobilitySpec;

use super::RequiredRight::{ClusterWide, InProject};
use super::{Answer, Caller, Control};
use crate::admit::{self, MigrateVm, MigrationPolicyRequest, Target};
use crate::error::Error;

impl Control {
    /// Queues a migration. The leader books it when it has a target and the limits permit.
    pub async fn migrate_vm(&self, caller: &Caller, target: &Target, request: &MigrateVm) -> Result<Answer, Error> {
        let random = self.environment.random();
        self.propose_change(caller, InProject(Right::VmUpdate, &target.project), |view| {
            admit::migrate_vm(view, target, request, random)
        })
        .await
    }

    pub async fn cancel_migration(&self, caller: &Caller, target: &Target) -> Result<Answer, Error> {
        self.propose_change(caller, InProject(Right::VmUpdate, &target.project), |view| {
            admit::cancel_migration(view, target, &caller.actor)
        })
        .await
    }

    pub async fn create_migration_policy(
        &self,
        caller: &Caller,
        name: &str,
        request: &MigrationPolicyRequest,
    ) -> Result<Answer, Error> {
        let random = self.environment.random();
        self.propose_change(caller, ClusterWide(Right::HostUpdate), |view| {
            admit::create_migration_policy(view, name, request, random)
        })
        .await
    }

    pub async fn update_migration_policy(
        &self,
        caller: &Caller,
        target: &Target,
        request: &MigrationPolicyRequest,
    ) -> Result<Answer, Error> {
        self.propose_update(caller, target, ClusterWide(Right::HostUpdate), |view| {
            admit::update_migration_policy(view, target, request)
        })
        .await
    }

    pub async fn delete_migration_policy(&self, caller: &Caller, target: &Target) -> Result<Answer, Error> {
        self.propose_change(caller, ClusterWide(Right::HostUpdate), |view| admit::delete_migration_policy(view, target))
            .await
    }

    /// Replaces all settings. Of `target`, only the preconditions count.
    pub async fn set_cluster_mobility(
        &self,
        caller: &Caller,
        target: &Target,
        spec: ClusterMobilitySpec,
    ) -> Result<Answer, Error> {
        self.propose_change(caller, ClusterWide(Right::HostUpdate), |view| {
            admit::set_cluster_mobility(view, target, spec)
        })
        .await
    }
}
