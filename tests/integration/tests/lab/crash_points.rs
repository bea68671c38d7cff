//! Crashes the daemon after each step that it takes for a VM. The next daemon finds the step done and continues.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use berth_integration::{World, print_duration, wait_until};

use crate::leftovers::HostResources;
use crate::{DOMAIN_CHANGE_TIMEOUT, uid, wait_until_booted};

/// All points at which the daemon can crash during this test.
const CRASH_POINTS: [&str; 28] = [
    "adjust",
    "force-off",
    "grow",
    "pause",
    "plug",
    "plug: its definition",
    "plug: its file",
    "plug: its tap",
    "prepare",
    "prepare: its disk",
    "prepare: its seed",
    "prepare: its volumes",
    "read-back",
    "remove",
    "remove: its definition",
    "remove: its disk",
    "remove: its seed",
    "remove: its taps",
    "repin",
    "reset",
    "resume",
    "shutdown",
    "start",
    "start: its console",
    "start: its definition",
    "start: its domain",
    "unplug",
    "unplug: its definition",
];

/// Interval at which the test checks whether the daemon has crashed.
const CRASH_POLL_INTERVAL: Duration = Duration::from_millis(50);

#[tokio::test(flavor = "multi_thread")]
async fn vm_lifecycle_survives_daemon_crash_at_every_step() {
    let world = World::up(1).await;
    world.add_tiny_image().await;
    let places = world.lab().state_dir().join("deaths");
    let started = Instant::now();
    tokio::select! {
        () = run_vm_lifecycle(&world) => {}
        () = restart_after_crashes(&world, &places) => {}
    }
    print_duration("lifecycle of a VM on a host whose daemon crashes after every step", started.elapsed());
    let died_at = std::fs::read_to_string(&places).unwrap();
    assert_eq!(died_at.lines().collect::<BTreeSet<_>>(), BTreeSet::from(CRASH_POINTS));
}

/// Restarts the daemon each time it crashes.
async fn restart_after_crashes(world: &World, places: &Path) {
    world.stop("h1");
    loop {
        if world.lab().pid("h1").unwrap().is_none() {
            world.lab().start_with_env("h1", &[("BERTH_DIE_ONCE", places.to_str().unwrap())]).unwrap();
        }
        tokio::time::sleep(CRASH_POLL_INTERVAL).await;
    }
}

/// Does everything that can be done to a VM. Each command waits until the host has finished.
async fn run_vm_lifecycle(world: &World) {
    let (cli, api, host) = (world.cli(), world.api("c1"), world.host("h1"));
    let output = async |arguments: &str| {
        cli.run_ok(&arguments.split(' ').collect::<Vec<_>>()).await;
    };
    // The first VM creates resources that a host keeps permanently.
    output("vm create first --image tiny --cpus 1 --memory 128MiB").await;
    output("vm delete first").await;
    let before = HostResources::collect(world);

    output("vm create web --image tiny --cpus 1 --memory 128MiB --max-cpus 2 --performance standard").await;
    let id = uid(&api.vm("web").await.unwrap());
    wait_until_booted(world, "web").await;
    let qemu = host.vm_domain(&id);
    output("volume create data --size 8MiB").await;
    output("vm disk attach web data").await;
    output("vm nic attach web").await;
    output("volume resize data 16MiB").await;
    let nics = api.vm("web").await.unwrap().nics;
    let mac = nics.last().unwrap().address.clone().unwrap().mac;
    output(&format!("vm nic detach web {mac}")).await;
    output("vm disk detach web data").await;

    // A VM with a pinned CPU displaces the shared-CPU VM from this thread.
    output("vm create alone --image tiny --cpus 1 --memory 128MiB --performance high").await;
    output("vm delete alone").await;
    output("vm update web --cpus 2").await;
    output("vm pause web").await;
    output("vm resume web").await;
    output("vm reset web").await;
    wait_until_booted(world, "web").await;
    assert!(qemu.is_running(), "the VM was restarted");

    output("vm stop web").await;
    output("vm start web").await;
    output("vm stop web --force").await;
    output("vm delete web").await;
    output("volume delete data").await;
    wait_until("the host has released all resources of the VMs", DOMAIN_CHANGE_TIMEOUT, async || {
        let now = HostResources { open_files: before.open_files, ..HostResources::collect(world) };
        if now == before { Ok(()) } else { Err(format!("{now:#?}\nbefore: {before:#?}")) }
    })
    .await;
}
