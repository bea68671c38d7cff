//! The settings of the cluster, of policies and of VMs.

use berth_model::Revision;
use berth_model::mobility::{ClusterMobilitySpec, MigrationOverrides, MigrationSettings, VmMobility};
use berth_model::placement::Selector;
use berth_model::vm::Machine;

use super::*;
use crate::testing::storage::new_object;

fn selector(labels: &[(&str, &str)]) -> Selector {
    Selector::from_labels(&labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect())
}

fn put_policy(policy: &str, vms: Selector, streams: u32, expect: Precondition) -> Body {
    let settings = MigrationOverrides { streams: Some(streams), max_downtime: Some(Millis(900)), ..Default::default() };
    MigrationCommand::PutPolicy { policy: new_object(policy), projects: Selector::default(), vms, settings, expect }
        .into()
}

#[test]
fn settings_come_from_vm_then_policy_then_cluster() {
    let (mut world, vm) = running_vm();
    let defaults = MigrationOverrides { streams: Some(9), bandwidth: Some(Bytes::gib(1)), ..Default::default() };
    let spec = ClusterMobilitySpec { defaults, ..Default::default() };
    world.apply_ok(MigrationCommand::SetClusterMobility { spec, expect: ANY }.into());
    world.apply_ok(Body::SetLabels { vm, set: [("app".into(), "db".into())].into(), remove: Vec::new(), expect: ANY });
    world.apply_ok(put_policy("a-all", selector(&[]), 3, ANY));
    world.apply_ok(put_policy("b-db", selector(&[("app", "db")]), 4, ANY));
    world.apply_ok(put_policy("c-db", selector(&[("app", "db")]), 5, ANY));
    world.apply_ok(put_policy("d-other", selector(&[("app", "db"), ("tier", "gold")]), 6, ANY));
    world.queue_migration(vm);
    let migration = MigrationOverrides { max_downtime: Some(Millis(50)), ..Default::default() };
    let mobility = VmMobility { migration, ..Default::default() };
    world.apply_ok(Body::SetVmMobility { vm, mobility, machine: Machine::default(), expect: ANY });
    world.apply_ok(world.book_command(vm, 2));
    let expected =
        MigrationSettings { max_downtime: Millis(50), streams: 4, bandwidth: Bytes::gib(1), ..Default::default() };
    assert_eq!(world.migration(vm).settings, expected);
    world.apply_ok(MigrationCommand::DeletePolicy { name: name("b-db"), expect: ANY }.into());
    assert_eq!(world.cluster.migration_settings(world.current_vm(vm)).streams, 5);
    assert_eq!(world.migration(vm).settings, expected, "a booked migration keeps its settings");
}

#[test]
fn compression_needs_both_hosts() {
    for can_compress in [true, false] {
        let (mut world, vm) = running_vm();
        let mut inventory = migrating_inventory();
        inventory.machines.can_compress = can_compress;
        world.add_host(2, inventory);
        let defaults = MigrationOverrides { compression: Some(true), ..Default::default() };
        let spec = ClusterMobilitySpec { defaults, ..Default::default() };
        world.apply_ok(MigrationCommand::SetClusterMobility { spec, expect: ANY }.into());
        world.migrate(vm, (1, 2), Booked);
        assert_eq!(world.migration(vm).settings.compression, can_compress);
    }
}

#[test]
fn policy_is_replaced_only_at_expected_revision() {
    let mut world = World::new();
    let at = |revision| Precondition { revision: Some(revision) };
    let created = world.apply_ok(put_policy("slow", selector(&[]), 1, at(Revision(0))));
    assert_rejected(&mut world, put_policy("slow", selector(&[]), 2, at(Revision(0))), "has changed");
    assert_eq!(world.apply_ok(put_policy("slow", selector(&[]), 1, ANY)), created);
    world.apply_ok(put_policy("slow", selector(&[]), 2, at(created)));
    assert_eq!(world.cluster.mobility.policies[&name("slow")].meta.generation.0, 2);
    assert_rejected(
        &mut world,
        MigrationCommand::DeletePolicy { name: name("slow"), expect: at(created) },
        "has changed",
    );
}
