//! Prefixes that are routed to NICs.

use berth_model::VmUid;
use berth_model::host::Inventory;
use berth_model::testing::MachineShape;

use crate::command::{Body, Precondition};
use crate::testing::World;

fn route(world: &World, vm: VmUid, prefix: &str) -> Body {
    let mut spec = Box::new(world.current_vm(vm).spec.clone());
    spec.nics[0].prefixes = vec![prefix.parse().unwrap()];
    Body::SetSpec { vm, spec, expect: Precondition::default() }
}

#[test]
fn prefix_that_would_not_work_is_refused() {
    let (mut world, mut inventory) = (World::with_address_pool(), MachineShape::with_cores(8).inventory());
    inventory.versions.push(Inventory::daemon_version("0.3.0"));
    world.add_host(4, inventory);
    let (first, second) = (world.run_app(1, "node", 4), world.run_app(2, "node", 4));
    let on_old_host = world.run_app(3, "node", 1);
    world.apply_ok(route(&world, first, "10.112.0.0/24"));
    for (vm, prefix, reason) in [
        (on_old_host, "10.112.1.0/24", "upgrade berth-hostd"),
        (second, "10.112.0.0/16", "it overlaps 10.112.0.0/24"),
        (second, "10.112.1.1/24", "the subnet is 10.112.1.0/24"),
        (second, "10.128.0.0/24", "the subnet of network"),
        (second, "192.0.2.0/24", "outside"),
    ] {
        let rejection = world.apply_rejected(route(&world, vm, prefix)).to_string();
        assert!(rejection.contains(reason), "{prefix}: {rejection}");
    }
}
