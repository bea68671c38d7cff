//! Protected VMs start only when the leader cannot be mistaken about their keeper.

use berth_model::failover::{KeeperOrder, KeeperStatus};
use berth_model::session::ToHost;
use berth_model::{Millis, Revision};

use super::world::World;
use crate::agent::{Input, KeeperEvent};
use crate::testing::{always_entry, vm};

const ARMED: KeeperStatus = KeeperStatus::Armed { version: Revision(5) };

fn send_status(world: &mut World, order_number: u64, status: KeeperStatus) {
    world.send_input(Input::Keeper(KeeperEvent::Status { order_number, status }));
}

/// The keeper has confirmed order 1, and order 2 adds a VM that should run.
fn world_with_unconfirmed_vm() -> World {
    let order = |vms| {
        let order =
            KeeperOrder { version: Revision(5), lease: Millis::seconds(3600), stops_vms: true, slots: Vec::new(), vms };
        ToHost::Keeper(Some(order))
    };
    let mut world = World::new();
    world.run_until_idle();
    world.send_to_host(order([].into()));
    send_status(&mut world, 1, ARMED);
    world.run_until_idle();
    world.send_to_host(order([vm(1)].into()));
    world.update_entry(vm(1), |epoch, _| Some(always_entry(1, epoch)));
    world.run_until_idle();
    assert_eq!(world.start_count, 0);
    world
}

#[test]
fn protected_vm_starts_when_the_keeper_knows_it() {
    let mut world = world_with_unconfirmed_vm();
    for (order_number, starts) in [(1, 0), (2, 1)] {
        send_status(&mut world, order_number, ARMED);
        world.run_until_idle();
        assert_eq!(world.start_count, starts);
    }
}

#[test]
fn without_a_keeper_it_starts_when_the_leader_knows() {
    let mut world = world_with_unconfirmed_vm();
    send_status(&mut world, 0, KeeperStatus::Missing);
    world.finish_all_work();
    assert_eq!(world.start_count, 0, "the report is not committed");
    world.run_until_idle();
    assert_eq!(world.start_count, 1);
}
