//! A host whose controllers are replaced by others that its configuration does not name.

use std::time::Instant;

use berth_integration::request::{self, retry_on_members};
use berth_integration::{Api, World, print_duration, wait_until};
use berth_proto::v1;

use crate::machines::Machines;
use crate::{DOMAIN_CHANGE_TIMEOUT, uid};

/// Checks that the host follows requests: deletes one VM and starts another.
async fn assert_host_follows_requests(world: &World, apis: &[Api], old: &str, new: &str) {
    let started = Instant::now();
    retry_on_members(apis, DOMAIN_CHANGE_TIMEOUT, request::delete_vm(old)).await.unwrap();
    apis[0].wait_for_vm(old, "is gone", DOMAIN_CHANGE_TIMEOUT, |vm| vm.is_none()).await;
    retry_on_members(apis, DOMAIN_CHANGE_TIMEOUT, request::create_vm(new)).await.unwrap();
    let (vm, _) = apis[0].wait_for_phase(new, v1::VmPhase::Running, DOMAIN_CHANGE_TIMEOUT).await;
    assert!(world.host("h1").vm_domain(&uid(&vm)).is_running());
    print_duration("one VM deleted and another one running", started.elapsed());
}

/// Waits until the host has stored these controllers.
async fn wait_for_stored_controllers(machines: &Machines, expected: &[&str]) {
    let expected: Vec<_> = expected.iter().map(|name| format!("{}:7440", machines.address(name))).collect();
    let file = machines.world.host("h1").path("data/controllers.json");
    wait_until("the host has stored the addresses of the controllers", DOMAIN_CHANGE_TIMEOUT, async || {
        let text = std::fs::read_to_string(&file).map_err(|error| error.to_string())?;
        let stored: serde_json::Value = serde_json::from_str(&text).map_err(|error| error.to_string())?;
        if stored["controllers"] == serde_json::json!(expected) { Ok(()) } else { Err(text) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn host_follows_replaced_controllers() {
    let machines = Machines::with_cluster(World::up_with_empty_machines(1, 2, 1).await);
    let (world, cli) = (&machines.world, machines.world.cli());
    let config = world.lab().config_path("h1").unwrap();
    let configured = std::fs::read_to_string(&config).unwrap();
    assert!(configured.contains(&format!("controllers = [\"{}:7440\"]", machines.address("c1"))), "{configured}");
    world.add_idle_image().await;
    let first = world.api("c1");
    first.send_ok(request::create_vm("a")).await;
    first.wait_for_phase("a", v1::VmPhase::Running, DOMAIN_CHANGE_TIMEOUT).await;

    for name in ["c2", "c3"] {
        machines.add(&cli, name, &[]).await;
    }
    wait_for_stored_controllers(&machines, &["c1", "c2", "c3"]).await;
    // The leader, which has the session, stops without telling the host about the others.
    assert_eq!(world.leader().await, "c1");
    world.kill9("c1");
    let others = ["c2", "c3"].map(|name| world.api(name));
    assert_host_follows_requests(world, &others, "a", "b").await;
    let through = format!("{}:7440", machines.address("c2"));
    cli.run_ok(&["cluster", "member", "remove", "c1", "--yes", "--endpoint", &through]).await;
    wait_for_stored_controllers(&machines, &["c2", "c3"]).await;
    // The daemon also finds them after a restart.
    world.stop("h1");
    world.start("h1");
    assert_host_follows_requests(world, &others, "b", "c").await;
    world.kill9("h1");
    world.start("h1");
    assert_host_follows_requests(world, &others, "c", "d").await;
    assert_eq!(std::fs::read_to_string(&config).unwrap(), configured, "the configuration must not change");
}
