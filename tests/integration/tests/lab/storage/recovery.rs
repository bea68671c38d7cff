//! Damaged backups, and disks that have moved since the backup of the cluster.

use std::path::{Path, PathBuf};

use berth_integration::{World, wait_until};

use super::{assert_refused, berth, berth_json, create_shared_pool, shell, wait_for_output, wait_until_no_job_runs};
use crate::DOMAIN_CHANGE_TIMEOUT;

/// Creates a VM that any host can take. No test waits for its guest.
pub(super) async fn create_vm(world: &World, name: &str, options: &str) {
    let size = "--cpus 1 --memory 128MiB --performance density";
    berth(world, format!("vm create {name} --image tiny {size} {options}").trim_end()).await;
}

pub(super) async fn phases(world: &World) -> Vec<String> {
    let list = berth(world, "backup list").await;
    list.lines().skip(1).map(|line| line.split_whitespace().nth(1).unwrap().to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_backups_are_marked_until_one_repairs_them() {
    let world = &World::up(1).await;
    world.add_idle_image().await;
    let vault = create_shared_pool(world, "vault", "backup-directory").await;
    create_shared_pool(world, "shared", "shared-directory").await;
    berth(world, "volume create data --image tiny --class shared").await;
    let back_up = async |name: &str| berth(world, &format!("backup create {name} --volume data")).await;
    let export = format!("backup export a {}/a.qcow2", world.lab().state_dir().display());
    let first_chunk = "$(find . -path '*/chunks/*' -type f | sort | head -n 1)";
    back_up("a").await;
    back_up("b").await;

    for (damage, reading, repair) in [
        ("echo rot >", &*export, "c"),
        ("rm ", "backup restore a", "d"),
        ("echo rot >", "volume create new --from-snapshot a", "e"),
    ] {
        shell(&vault, &format!("{damage}{first_chunk}"));
        assert_refused(world, reading, "BE-6040", "is damaged").await;
        assert!(phases(world).await.iter().all(|phase| phase == "Damaged"), "after {reading}");
        assert!(berth(world, "backup show b").await.contains("data: chunk "));
        assert_eq!(berth_json(world, "backup show b").await["status"]["ready"], false);
        back_up(repair).await;
        assert!(phases(world).await.iter().all(|phase| phase == "Ready"), "after {reading}");
    }
    berth(world, &export).await;

    // A backup notices lost manifests, which it cannot repair.
    shell(&vault, "rm series/*/backups/*");
    back_up("f").await;
    assert_eq!(phases(world).await, ["Damaged", "Damaged", "Damaged", "Damaged", "Damaged", "Ready"]);
    berth(world, "backup delete a").await;
}

/// Pool, host and method of a volume.
async fn place_of(world: &World, volume: &str) -> String {
    let status = &berth_json(world, &format!("volume show {volume}")).await["status"];
    format!("{} {} {}", status["pool"], status["host"], status["method"])
}

fn disk_files(dirs: &[PathBuf]) -> String {
    dirs.iter().map(|dir| shell(dir, "find . -name '*.qcow2' | sort")).collect()
}

pub(super) async fn restore_cluster(world: &World, backup: &Path) {
    world.controllers().iter().for_each(|member| world.stop(member));
    let (data, config) = (world.lab().data_dir("c1").unwrap(), world.lab().config_path("c1").unwrap());
    std::fs::remove_dir_all(data).unwrap();
    let script = format!("berth-controller restore --from '{}' --config '{}'", backup.display(), config.display());
    let restored = world.cli().run_script(Path::new("/"), &script).await;
    assert_eq!(restored.exit, Some(0), "{restored:#?}");
    world.start("c1");
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_cluster_adopts_moved_and_restored_disks() {
    let world = &World::up(2).await;
    world.add_idle_image().await;
    let shared = create_shared_pool(world, "shared", "shared-directory").await;
    create_shared_pool(world, "vault", "backup-directory").await;
    for volume in ["live", "carried", "free --class shared"] {
        berth(world, &format!("volume create {volume} --size 16MiB")).await;
    }
    create_vm(world, "stays", "--volume live").await;
    create_vm(world, "leaves", "--volume carried").await;
    create_vm(world, "unused", "--run-strategy halted").await;
    wait_for_output(world, "vm show unused -o json", r#""phase": "Stopped""#).await;
    berth(world, "backup create old --volume free").await;
    let backup = world.lab().state_dir().join("cluster.backup");
    berth(world, &format!("cluster backup {}", backup.display())).await;

    for line in [
        "backup restore old",
        "volume move free --class local",
        "volume move live --class shared",
        "snapshot create saved --volume vm/stays",
        "vm stop stays --force",
        "snapshot restore saved",
        "vm stop leaves --force",
        "vm move leaves",
        "vm start leaves",
        "vm move unused",
    ] {
        berth(world, line).await;
    }
    wait_until_no_job_runs(world).await;
    let mut places = Vec::new();
    for volume in ["free", "live", "carried", "vm/stays", "vm/leaves", "vm/unused"] {
        places.push((volume, place_of(world, volume).await));
    }
    let leaves = berth_json(world, "vm show leaves").await;
    let (host, uid) = (leaves["status"]["host"].as_str().unwrap(), leaves["metadata"]["uid"].as_str().unwrap());
    let qemu = world.host(host).vm_domain(uid);
    let dirs = [shared, world.host("h1").path("volumes"), world.host("h2").path("volumes")];
    let files = disk_files(&dirs);

    restore_cluster(world, &backup).await;
    wait_until("the cluster serves requests", DOMAIN_CHANGE_TIMEOUT, async || {
        world.api("c1").vm("leaves").await.map_err(|status| status.to_string())
    })
    .await;
    for (volume, before) in &places {
        wait_until(&format!("volume {volume} is at {before}"), DOMAIN_CHANGE_TIMEOUT, async || {
            let place = place_of(world, volume).await;
            if place == *before { Ok(()) } else { Err(place) }
        })
        .await;
    }
    // Both run in the backup.
    for vm in ["stays", "leaves"] {
        wait_for_output(world, &format!("vm show {vm} -o json"), r#""phase": "Running""#).await;
    }
    assert_eq!(berth_json(world, "vm show leaves").await["status"]["host"], host);
    assert!(qemu.is_running(), "the moved VM was restarted");
    assert_eq!(disk_files(&dirs), files, "no disk is created again or removed");
    berth(world, "snapshot create works --vm stays").await;
}
