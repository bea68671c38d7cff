//! A pool that is created while a host dies.

use berth_integration::World;

use super::berth;

#[tokio::test(flavor = "multi_thread")]
async fn new_pool_does_not_wait_for_a_dead_host() {
    let world = World::up(2).await;
    let path = world.lab().state_dir().join("shared");
    std::fs::create_dir(&path).unwrap();
    world.kill9("h2");

    // The test would be ended long before this limit.
    let create = format!("pool create shared --kind shared-directory --path {} --wait-timeout 1h", path.display());
    assert_eq!(berth(&world, &create).await, "created pool shared; 1 of 2 hosts can use it\n");
}
