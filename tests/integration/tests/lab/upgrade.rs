//! Upgrades a running cluster from a release to the current programs, one process after the other.
//!
//! The turn `upgrade` does so from the last release, `./x soak release` from every one.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use berth_integration::{Api, Cli, Programs, World, idle_image, request, wait_until};
use berth_proto::v1;
use serde_json::Value;

use crate::storage::berth;
use crate::{DOMAIN_CHANGE_TIMEOUT, uid};

async fn cluster_version(cli: &Cli) -> u64 {
    cli.run_json(&["cluster", "status"]).await["clusterVersion"].as_u64().unwrap()
}

/// The newest cluster version that one of the controllers supports. Those of release 0.1 do not report it.
async fn newest_cluster_version(cli: &Cli) -> u64 {
    let status = cli.run_json(&["cluster", "status"]).await;
    let members = status["members"].as_array().unwrap();
    members.iter().filter_map(|member| member["newestClusterVersion"].as_u64()).max().unwrap()
}

/// Restarts a process with the currently selected program.
fn restart_process(world: &World, process: &str) {
    world.stop(process);
    world.start(process);
}

/// Makes this controller the leader, changes and reads objects with both command lines, and checks that all members
/// get them.
async fn assert_cluster_works(world: &World, [old, new]: [&Cli; 2], leader: &str, round: &str) {
    // A controller that has just restarted cannot take over before it has caught up.
    let mut newest = 0;
    for api in world.apis() {
        newest = newest.max(api.local_revision().await.unwrap_or_default());
    }
    wait_for_all_members(world, newest).await;
    new.run_ok(&["cluster", "transfer-leader", leader]).await;
    for (cli, release) in [(old, "old"), (new, "new")] {
        let name = format!("{round}-{release}");
        cli.run_ok(&["volume", "create", &name, "--size", "64MiB"]).await;
        cli.run_ok(&["vm", "label", "kept", &format!("{release}={round}")]).await;
        assert_eq!(cli.run_json(&["vm", "show", "kept"]).await["metadata"]["labels"][release], round);
    }
    let [seen_by_old, seen_by_new] = [old.run_json(&["volume", "list"]).await, new.run_json(&["volume", "list"]).await];
    assert_eq!(seen_by_old["items"], without_new_keys(&seen_by_new["items"], &seen_by_old["items"]));
    wait_for_all_members(world, world.api(leader).revision().await).await;
}

/// Waits until each member has applied this revision.
async fn wait_for_all_members(world: &World, written: u64) {
    for api in world.apis() {
        wait_until("each member has the changes", Duration::from_secs(20), async || match api.local_revision().await {
            Ok(revision) if revision >= written => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await;
    }
}

/// What the current command line prints, without the keys that the released one does not print.
fn without_new_keys(new: &Value, old: &Value) -> Value {
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => {
            new.iter().filter_map(|(key, value)| Some((key.clone(), without_new_keys(value, old.get(key)?)))).collect()
        }
        (Value::Array(new), Value::Array(old)) if new.len() == old.len() => {
            new.iter().zip(old).map(|(new, old)| without_new_keys(new, old)).collect()
        }
        _ => new.clone(),
    }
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
async fn released_cluster_is_upgraded_while_vms_run() {
    let programs = Programs::released();
    let world = World::up_with_programs(&programs, 2).await;
    let (old, new) = (&programs.released_cli(&world), &world.cli());
    let released_version = cluster_version(old).await;
    world.add_idle_image().await;
    old.run_ok(&["host", "cordon", "h2"]).await;
    let api = world.api("c1");
    let vm = uid(&api.send_ok(request::create_vm("kept")).await.vm.unwrap());
    api.wait_for_phase("kept", v1::VmPhase::Running, DOMAIN_CHANGE_TIMEOUT).await;
    let qemu = world.host("h1").vm_domain(&vm);
    // Snapshots exist since cluster version 2.
    let has_snapshot = released_version >= 2;
    if has_snapshot {
        wait_until("the leader has probed the pool on both hosts", DOMAIN_CHANGE_TIMEOUT, async || {
            let pool = old.run_json(&["pool", "show", "local"]).await.to_string();
            if pool.matches("fileSystem").count() == 2 { Ok(()) } else { Err(pool) }
        })
        .await;
        old.run_ok(&["snapshot", "create", "released", "--vm", "kept", "--freeze", "0"]).await;
        let vault = world.lab().state_dir().join("vault");
        std::fs::create_dir(&vault).unwrap();
        old.run_ok(&["pool", "create", "vault", "--kind", "backup-directory", "--path", vault.to_str().unwrap()]).await;
        old.run_ok(&["backup", "create", "saved", "--vm", "kept", "--freeze", "0"]).await;
    }
    let stop = Arc::new(AtomicBool::new(false));
    let load = tokio::spawn(write_continuously(world.apis(), Arc::clone(&stop)));

    // Upgrade the controllers one by one, and make each the leader of the others. None may write data that older
    // controllers cannot read.
    programs.use_current();
    for name in ["c1", "c2", "c3"] {
        restart_process(&world, name);
        assert_cluster_works(&world, [old, new], name, name).await;
        if name != "c3" {
            let next = (released_version + 1).to_string();
            new.run(&["cluster", "raise-version", "--to", &next]).await.assert_failed(1, "BE-5062");
        }
    }
    assert_eq!(cluster_version(new).await, released_version);
    let newest_version = newest_cluster_version(new).await;

    // A downgrade is possible until the cluster version is raised.
    programs.use_released();
    restart_process(&world, "c3");
    assert_cluster_works(&world, [old, new], "c3", "back").await;
    programs.use_current();
    restart_process(&world, "c3");

    // The new host daemon adopts the running VMs.
    restart_process(&world, "h1");
    restart_process(&world, "h2");
    assert!(qemu.is_running(), "the VM was restarted");
    api.send_ok(request::create_vm("later")).await;
    api.wait_for_phase("later", v1::VmPhase::Running, DOMAIN_CHANGE_TIMEOUT).await;

    let raised = new.run_json(&["cluster", "raise-version"]).await;
    assert_eq!(raised["clusterVersion"], newest_version);
    assert_eq!(raised["previousVersion"], released_version);
    assert_cluster_works(&world, [old, new], "c2", "raised").await;
    // A disk that the old daemon created takes part in jobs.
    new.run_ok(&["snapshot", "create", "upgraded", "--vm", "kept"]).await;
    if has_snapshot {
        new.run_ok(&["volume", "create", "copy", "--from-snapshot", "released"]).await;
    }
    stop.store(true, Ordering::Relaxed);
    let last = load.await.unwrap();
    println!("figure: last change during the upgrade: {last}");
    let labels = api.vm("kept").await.unwrap().meta.unwrap().labels;
    assert_eq!(labels.into_keys().filter(|label| label.starts_with("load-")).collect::<Vec<_>>(), [last]);
    world.assert_identical_lists().await;

    // Just after a release, there is no newer cluster version yet.
    if newest_version > released_version {
        assert_released_controller_stops(&world, &programs).await;
        assert_cluster_works(&world, [old, new], "c3", "end").await;
    }
    assert!(qemu.is_running());

    // A guest that the release has started migrates, there and back.
    new.run_ok(&["host", "uncordon", "h2"]).await;
    for host in ["h1", "h2"] {
        crate::migration::wait_until_host_can_migrate(&world, host).await;
    }
    for host in ["h2", "h1"] {
        new.run_ok(&["vm", "migrate", "kept", "--to", host]).await;
        assert!(world.host(host).vm_domain(&vm).is_running());
    }
    if has_snapshot {
        assert_released_copies_are_restored(&world).await;
    }
}

/// The disk has layers by now. Its idle guest never writes to it.
async fn assert_released_copies_are_restored(world: &World) {
    let file = world.lab().state_dir().join("export.qcow2");
    berth(world, "vm stop kept --force").await;
    for (kind, name) in [("snapshot", "upgraded"), ("snapshot", "released"), ("backup", "saved")] {
        berth(world, &format!("{kind} restore {name} --yes")).await;
        berth(world, &format!("snapshot create from-{name} --vm kept")).await;
        berth(world, &format!("snapshot export from-{name} {} --force", file.display())).await;
        let comparison = Command::new("qemu-img").arg("compare").args([&file, &idle_image().path]).output().unwrap();
        assert!(comparison.status.success(), "{name}: {comparison:?}");
    }
}

/// In a newer cluster version, a controller of the release stops with an explanation, and loses no data.
async fn assert_released_controller_stops(world: &World, programs: &Programs) {
    // The first is the wording of release 0.1. Later ones meet a newer record or the newer cluster version first.
    let reasons =
        ["this program may be older than the record", "a newer release", "this program supports only versions up to"];
    programs.use_released();
    world.stop("c3");
    world.lab().start("c3").unwrap();
    wait_until("the old controller has stopped and logged the reason", Duration::from_secs(30), async || {
        let (_, log) = world.lab().log_tails(1).into_iter().find(|(name, _)| name == "c3").unwrap();
        let has_ended = world.lab().pid("c3").unwrap().is_none();
        if has_ended && reasons.iter().any(|reason| log.contains(reason)) { Ok(()) } else { Err(log) }
    })
    .await;
    programs.use_current();
    world.start("c3");
}
