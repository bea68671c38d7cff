//! Live migrations between two hosts, with the command line and real QEMU.

mod faults;
mod guests;

use berth_integration::{World, wait_until};
use serde_json::Value;

use crate::DOMAIN_CHANGE_TIMEOUT;
use crate::storage::{berth, berth_json, file_names, try_berth, wait_until_no_job_runs};

const SMALL_VM: &str = "--image tiny --cpus 1 --memory 128MiB --performance standard";

/// Starts two hosts, and waits until they know which machines they offer. A VM that is created earlier gets its host's CPU.
async fn start_world() -> World {
    let world = World::up(2).await;
    for host in world.hosts() {
        wait_until_host_can_migrate(&world, &host).await;
    }
    world
}

pub(crate) async fn wait_until_host_can_migrate(world: &World, host: &str) {
    wait_until(&format!("{host} has reported its machines"), DOMAIN_CHANGE_TIMEOUT, async || {
        let host = world.api("c1").host(host).await.map_err(|status| status.to_string())?;
        host.inventory.and_then(|inventory| inventory.machines).map(drop).ok_or_else(|| "it has none".to_owned())
    })
    .await;
}

async fn host_of(world: &World, vm: &str) -> String {
    berth_json(world, &format!("vm show {vm}")).await["status"]["host"].as_str().unwrap().to_owned()
}

fn other_host(host: &str) -> &'static str {
    if host == "h1" { "h2" } else { "h1" }
}

/// Migrates a VM to the other host, and returns the status of the migration.
async fn migrate(world: &World, vm: &str) -> Value {
    let target = other_host(&host_of(world, vm).await);
    let status = berth_json(world, &format!("vm migrate {vm}")).await["status"].take();
    assert_eq!((&status["state"], &status["target"]), (&"Done".into(), &target.into()), "{status}");
    assert_eq!(host_of(world, vm).await, target);
    println!("figure: migration of {vm}: {} ms, paused for {} ms", status["durationMs"], status["downtimeMs"]);
    status
}

/// Waits until a host has no domain, no tap and no file of any VM, except the markers of disks that have left.
async fn wait_until_host_is_empty(world: &World, name: &str) {
    let host = world.host(name);
    wait_until(&format!("{name} has nothing left"), DOMAIN_CHANGE_TIMEOUT, async || {
        let files = ["volumes", "run/berth/seeds", "run/berth/vnc"].map(|dir| file_names(&host.path(dir), "")).concat();
        let files: Vec<_> = files.into_iter().filter(|file| !file.contains(".moved")).collect();
        let domains = host.try_virsh(&["list", "--all", "--name"])?;
        let taps = world.lab().exec_in(name, &["ip", "tuntap"]).unwrap();
        let is_empty = files.is_empty() && domains.trim().is_empty() && taps.trim().is_empty();
        if is_empty { Ok(()) } else { Err(format!("{files:?} {domains} {taps}")) }
    })
    .await;
    wait_until_no_job_runs(world).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pinned_vm_with_uefi_and_tpm_migrates_also_paused() {
    let world = &start_world().await;
    world.add_idle_image().await;
    berth(world, "vm create fast --image tiny --cpus 1 --memory 128MiB --performance high --firmware uefi --tpm").await;
    let uid = crate::uid(&world.api("c1").vm("fast").await.unwrap());
    let first = host_of(world, "fast").await;
    let second = other_host(&first);
    assert!(berth(world, "vm migrate fast --dry-run").await.contains(second));
    assert_ne!(try_berth(world, &format!("vm migrate fast --to {first}")).await.exit, Some(0));

    migrate(world, "fast").await;
    assert_eq!(world.host(second).vm_domain(&uid).hugepage_kib(), 128 << 10);
    wait_until_host_is_empty(world, &first).await;
    assert_eq!(file_names(&world.host(&first).path("lib-libvirt/swtpm"), ""), [""; 0]);

    let variables_on = |host: &str| std::fs::read(world.host(host).path(&format!("volumes/{uid}.nvram"))).unwrap();
    berth(world, "vm pause fast").await;
    let variables = variables_on(second);
    migrate(world, "fast").await;
    assert!(variables_on(&first) == variables, "a guest that is stopped while it is paused would lose its variables");
    assert_eq!(world.host(&first).virsh(&["domstate", &format!("berth-{uid}")]).trim(), "paused");
    berth(world, "vm resume fast").await;

    // The disk, the variables and the TPM state that have arrived are good for a start.
    berth(world, "vm stop fast --force").await;
    berth(world, "vm start fast").await;
    berth(world, "vm delete fast").await;
    for host in world.hosts() {
        wait_until_host_is_empty(world, &host).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_migration_is_cancelled_and_holds_up_no_other() {
    let world = &start_world().await;
    world.add_idle_image().await;
    berth(world, "host cordon h2").await;
    berth(world, &format!("vm create slow {SMALL_VM} --label link=slow")).await;
    berth(world, &format!("vm create quick {SMALL_VM}")).await;
    berth(world, "host uncordon h2").await;
    let qemu = world.host("h1").vm_domain(&crate::uid(&world.api("c1").vm("slow").await.unwrap()));
    faults::fill_disk(world, "h1", "slow", 1, "30M").await;
    berth(world, "migration policy create slow --selector link=slow --bandwidth 1MiB").await;

    berth(world, "vm migrate slow --no-wait").await;
    crate::storage::wait_for_output(world, "migration show slow", "Copying").await;
    berth(world, "migration cancel slow").await;
    assert_eq!(berth_json(world, "migration show slow").await["status"]["state"], "Aborted");
    wait_until_host_is_empty(world, "h2").await;

    berth(world, "vm migrate slow --no-wait").await;
    crate::storage::wait_for_output(world, "migration show slow", "Copying").await;
    migrate(world, "quick").await;
    assert!(qemu.is_running());
    berth(world, "vm delete slow").await;
    wait_until_host_is_empty(world, "h1").await;
    assert_eq!(file_names(&world.host("h2").path("volumes"), ".qcow2").len(), 1);
}
