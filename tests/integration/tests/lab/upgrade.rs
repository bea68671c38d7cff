//! Upgrades a running cluster from release 0.1 to the current programs, one process after the other.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use berth_integration::{Api, Cli, Programs, World, request, wait_until};
use berth_proto::v1;
use serde_json::Value;

use crate::{DOMAIN_CHANGE_TIMEOUT, uid};

async fn cluster_version(cli: &Cli) -> u64 {
    cli.run_json(&["cluster", "status"]).await["clusterVersion"].as_u64().unwrap()
}

/// Restarts a process with the currently selected program.
fn restart_process(world: &World, process: &str) {
    world.stop(process);
    world.start(process);
}

/// Makes this controller the leader, changes and reads objects with both command lines, and checks that all members
/// get them.
async fn assert_cluster_works(world: &World, [old, new]: [&Cli; 2], leader: &str, round: &str) {
    new.run_ok(&["cluster", "transfer-leader", leader]).await;
    for (cli, release) in [(old, "old"), (new, "new")] {
        let name = format!("{round}-{release}");
        cli.run_ok(&["volume", "create", &name, "--size", "64MiB"]).await;
        cli.run_ok(&["vm", "label", "kept", &format!("{release}={round}")]).await;
        assert_eq!(cli.run_json(&["vm", "show", "kept"]).await["metadata"]["labels"][release], round);
    }
    let [seen_by_old, seen_by_new] = [old.run_json(&["volume", "list"]).await, new.run_json(&["volume", "list"]).await];
    assert_eq!(seen_by_old["items"], without_new_keys(seen_by_new["items"].clone()));
    let written = world.api(leader).revision().await;
    for api in world.apis() {
        wait_until("each member has the changes", Duration::from_secs(20), async || match api.local_revision().await {
            Ok(revision) if revision >= written => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await;
    }
}

/// A list of volumes without the keys that release 0.1 does not print.
fn without_new_keys(mut volumes: Value) -> Value {
    for volume in volumes.as_array_mut().unwrap() {
        volume["status"]
            .as_object_mut()
            .unwrap()
            .retain(|key, _| !["pool", "method", "methodReason"].contains(&&**key));
    }
    volumes
}

/// Replaces a label of the VM `kept` by the next one until `stop`. A lost change leaves a label behind. Returns the last one.
async fn write_continuously(apis: Vec<Api>, stop: Arc<AtomicBool>) -> String {
    let label = |number: u32| format!("load-{number}");
    let mut ticks = tokio::time::interval(Duration::from_millis(20));
    let mut number = 0;
    while !stop.load(Ordering::Relaxed) {
        ticks.tick().await;
        let change = request::update_labels("kept", [(label(number + 1), "x".to_owned())].into(), vec![label(number)]);
        request::retry_on_members(&apis, Duration::from_secs(60), change).await.unwrap();
        number += 1;
    }
    label(number)
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_of_release_0_1_is_upgraded_while_vms_run() {
    let programs = Programs::released();
    let world = World::up_with_programs(&programs, 1).await;
    let (old, new) = (&programs.released_cli(&world), &world.cli());
    world.add_tiny_image().await;
    let api = world.api("c1");
    let vm = uid(&api.send_ok(request::create_vm("kept")).await.vm.unwrap());
    api.wait_for_phase("kept", v1::VmPhase::Running, DOMAIN_CHANGE_TIMEOUT).await;
    let qemu = world.host("h1").vm_domain(&vm);
    let stop = Arc::new(AtomicBool::new(false));
    let load = tokio::spawn(write_continuously(world.apis(), Arc::clone(&stop)));

    // Upgrade the controllers one by one, and make each the leader of the others. None may write data that older
    // controllers cannot read.
    programs.use_current();
    for name in ["c1", "c2", "c3"] {
        restart_process(&world, name);
        assert_cluster_works(&world, [old, new], name, name).await;
        if name != "c3" {
            new.run(&["cluster", "raise-version", "--to", "2"]).await.assert_failed(1, "BE-5062");
        }
    }
    assert_eq!(cluster_version(new).await, 1);

    // A downgrade is possible until the cluster version is raised.
    programs.use_released();
    restart_process(&world, "c3");
    assert_cluster_works(&world, [old, new], "c3", "back").await;
    programs.use_current();
    restart_process(&world, "c3");

    // The new host daemon adopts the running VMs.
    restart_process(&world, "h1");
    assert!(qemu.is_running(), "the VM was restarted");
    api.send_ok(request::create_vm("later")).await;
    api.wait_for_phase("later", v1::VmPhase::Running, DOMAIN_CHANGE_TIMEOUT).await;

    let raised = new.run_json(&["cluster", "raise-version"]).await;
    assert_eq!((&raised["clusterVersion"], &raised["previousVersion"]), (&Value::from(2), &Value::from(1)));
    assert_cluster_works(&world, [old, new], "c2", "raised").await;
    // A disk that the old daemon created takes part in jobs.
    new.run_ok(&["snapshot", "create", "upgraded", "--vm", "kept"]).await;
    stop.store(true, Ordering::Relaxed);
    let last = load.await.unwrap();
    println!("figure: last change during the upgrade: {last}");
    let labels = api.vm("kept").await.unwrap().meta.unwrap().labels;
    assert_eq!(labels.into_keys().filter(|label| label.starts_with("load-")).collect::<Vec<_>>(), [last]);
    world.assert_identical_lists().await;

    // After that, a controller of the old release stops with an explanation, and loses no data.
    programs.use_released();
    world.stop("c3");
    world.lab().start("c3").unwrap();
    wait_until("the old controller has stopped and logged the reason", Duration::from_secs(30), async || {
        let (_, log) = world.lab().log_tails(1).into_iter().find(|(name, _)| name == "c3").unwrap();
        let has_ended = world.lab().pid("c3").unwrap().is_none();
        if has_ended && log.contains("this program may be older than the record") { Ok(()) } else { Err(log) }
    })
    .await;
    programs.use_current();
    world.start("c3");
    assert_cluster_works(&world, [old, new], "c3", "end").await;
    assert!(qemu.is_running());
}
