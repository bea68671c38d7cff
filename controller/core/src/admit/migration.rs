//! Admission of migrations, of their policies, and of the cluster's settings for them.

use std::sync::Arc;

use berth_model::mobility::{
    ClusterMobilitySpec, Migration, MigrationCause, MigrationMethod, MigrationOverrides, MigrationPolicy,
};
use berth_model::placement::Selector;
use berth_model::{Actor, Meta, Name, Revision, Uid};
use berth_state::mobility::MigrationCommand;
use berth_state::storage::NewObject;
use berth_state::{Body, Cluster, Precondition, Rejection};

use super::fields::{parse_name, parse_project, truncated};
use super::find::{Target, find_host_uid, find_vm};
use super::mobility::{check_cluster_mobility, check_migration_policy};
use crate::error::{Error, ErrorKind};

/// Request to migrate a VM; not validated.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MigrateVm {
    /// Name of the new host; empty lets the planner choose.
    pub host: String,
    pub method: MigrationMethod,
    pub priority: Option<i32>,
}

/// Request to create or replace a migration policy; not validated.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MigrationPolicyRequest {
    pub projects: Selector,
    pub vms: Selector,
    pub settings: MigrationOverrides,
}

pub fn migrate_vm(view: &Cluster, target: &Target, request: &MigrateVm, random: u128) -> Result<Body, Error> {
    let MigrateVm { ref host, method, priority } = *request;
    let vm = find_vm(view, target)?;
    check_revision("VM", &vm.meta, target)?;
    let (uid, to, cause) = (Uid::from_bits(random), find_host_uid(view, host)?, MigrationCause::Request);
    Ok(MigrationCommand::Request { uid, vm: vm.uid(), to, method, cause, priority }.into())
}

/// Finds a migration by its UID, in the project of the target.
pub fn find_migration<'a>(view: &'a Cluster, target: &Target) -> Result<&'a Arc<Migration>, Error> {
    let project = parse_project(&target.project)?;
    let migration = target.name.parse::<Uid>().ok().and_then(|uid| view.mobility.migrations.get(&uid));
    let migration = migration.filter(|migration| migration.meta.project == project).ok_or_else(|| {
        let message = format!("there is no migration {:?} in project {project:?}", truncated(&target.name));
        Error::new(ErrorKind::NotFound, "BE-2002", message).hint("'berth migration list' shows the existing ones")
    })?;
    target.check_uid("migration", &migration.meta)?;
    Ok(migration)
}

pub fn cancel_migration(view: &Cluster, target: &Target, actor: &Actor) -> Result<Body, Error> {
    let migration = find_migration(view, target)?;
    check_revision("migration", &migration.meta, target)?;
    Ok(MigrationCommand::Abort { migration: migration.meta.uid, reason: format!("{actor} cancelled it") }.into())
}

/// For commands that carry no precondition, because they do not depend on the rest of the object.
fn check_revision(kind: &str, meta: &Meta, target: &Target) -> Result<(), Rejection> {
    let Some(expected) = target.precondition().revision.filter(|expected| *expected != meta.revision) else {
        return Ok(());
    };
    Err(Rejection::RevisionMismatch { kind: kind.into(), name: meta.name.to_string(), expected, actual: meta.revision })
}

pub fn find_migration_policy<'a>(view: &'a Cluster, target: &Target) -> Result<&'a Arc<MigrationPolicy>, Error> {
    let name = parse_name("policy name", &target.name)?;
    let policy = view.mobility.policies.get(&name).ok_or_else(|| {
        Error::new(ErrorKind::NotFound, "BE-2002", format!("there is no migration policy {name:?}"))
            .hint("'berth migration policy list' shows the existing ones")
    })?;
    target.check_uid("migration policy", &policy.meta)?;
    Ok(policy)
}

pub fn create_migration_policy(
    view: &Cluster,
    name: &str,
    request: &MigrationPolicyRequest,
    random: u128,
) -> Result<Body, Error> {
    let name = parse_name("policy name", name)?;
    if view.mobility.policies.contains_key(&name) {
        return Err(Rejection::NameTaken { kind: "migration policy".into(), name: name.to_string() }.into());
    }
    put_policy(NewObject::new(Uid::from_bits(random), Name::default_project(), name), request, Revision(0))
}

pub fn update_migration_policy(
    view: &Cluster,
    target: &Target,
    request: &MigrationPolicyRequest,
) -> Result<Body, Error> {
    let Meta { uid, project, name, labels, annotations, revision, .. } =
        find_migration_policy(view, target)?.meta.clone();
    // Always with a revision, so that a policy which is deleted meanwhile is not created again.
    let expected = target.precondition().revision.unwrap_or(revision);
    put_policy(NewObject { uid, project, name, labels, annotations }, request, expected)
}

fn put_policy(policy: NewObject, request: &MigrationPolicyRequest, expected: Revision) -> Result<Body, Error> {
    let MigrationPolicyRequest { projects, vms, settings } = request.clone();
    check_migration_policy(&projects, &vms, &settings)?;
    let expect = Precondition { revision: Some(expected) };
    Ok(MigrationCommand::PutPolicy { policy, projects, vms, settings, expect }.into())
}

pub fn delete_migration_policy(view: &Cluster, target: &Target) -> Result<Body, Error> {
    let name = find_migration_policy(view, target)?.meta.name.clone();
    Ok(MigrationCommand::DeletePolicy { name, expect: target.precondition() }.into())
}

/// Of `target`, only the preconditions count.
pub fn set_cluster_mobility(view: &Cluster, target: &Target, spec: ClusterMobilitySpec) -> Result<Body, Error> {
    check_cluster_mobility(&spec)?;
    if let Some(settings) = &view.mobility.settings {
        target.check_uid("settings object", &settings.meta)?;
    }
    Ok(MigrationCommand::SetClusterMobility { spec, expect: target.precondition() }.into())
}

#[cfg(test)]
mod tests {
    use berth_model::Bytes;
    use berth_model::mobility::MigrationState;
    use berth_model::testing::{host_uid, operator_actor, vm_spec};
    use berth_state::testing::World;

    use super::*;

    #[test]
    fn migration_is_requested_and_cancelled_by_name() {
        let mut world = World::with_migrating_hosts();
        let vm = world.add_running_vm(1, vm_spec(1, Bytes::mib(64)), 1);
        let (target, to) =
            (Target::named("", "vm-1"), |host: &str| MigrateVm { host: host.into(), ..Default::default() });
        assert_eq!(migrate_vm(&world.cluster, &target, &to("h9"), 7).unwrap_err().code, "BE-2002");
        let outdated = Target { expected_revision: Some(1), ..target.clone() };
        assert_eq!(migrate_vm(&world.cluster, &outdated, &to("h2"), 7).unwrap_err().code, "BE-2003");
        world.apply_ok(migrate_vm(&world.cluster, &target, &to("h2"), 7).unwrap());
        assert_eq!(world.migration(vm).requested_host, Some(host_uid(2)));

        let uid = world.migration(vm).meta.uid;
        let cancel =
            |project| cancel_migration(&world.cluster, &Target::named(project, uid.as_str()), &operator_actor());
        assert_eq!(cancel("other").unwrap_err().code, "BE-2002");
        world.apply_ok(cancel("").unwrap());
        assert_eq!(world.migration(vm).state, MigrationState::Aborted);
    }

    #[test]
    fn policy_is_neither_created_twice_nor_revived() {
        let (mut world, target) = (World::new(), Target::named("", "slow"));
        let with_streams = |streams| MigrationPolicyRequest {
            settings: MigrationOverrides { streams: Some(streams), ..Default::default() },
            ..Default::default()
        };
        assert_eq!(create_migration_policy(&world.cluster, "slow", &with_streams(0), 1).unwrap_err().code, "BE-1072");
        let create = create_migration_policy(&world.cluster, "slow", &with_streams(1), 1).unwrap();
        world.apply_ok(create.clone());
        world.apply_rejected(create);
        assert_eq!(create_migration_policy(&world.cluster, "slow", &with_streams(1), 2).unwrap_err().code, "BE-2001");
        let update = update_migration_policy(&world.cluster, &target, &with_streams(2)).unwrap();
        world.apply_ok(delete_migration_policy(&world.cluster, &target).unwrap());
        world.apply_rejected(update);
    }
}
