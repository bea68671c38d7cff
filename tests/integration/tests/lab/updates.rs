//! Rollouts over machines with packages, and the renewal of VMs. The tests play systemd, which would start the updaters.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use berth_integration::{World, program_path, wait_until};
use serde_json::Value;

use crate::DOMAIN_CHANGE_TIMEOUT;
use crate::migration::wait_until_host_can_migrate;
use crate::storage::{berth, berth_json, try_berth, wait_for_output};

const UPDATE_COMMAND: &str = r#"
if [ -e "$MACHINE.fails" ]; then echo "E: no space left" >&2; exit 100; fi
echo "$MACHINE $1" >> log
"#;

async fn start_vm_on_h1(world: &World) {
    for host in world.hosts() {
        wait_until_host_can_migrate(world, &host).await;
    }
    world.add_idle_image().await;
    berth(world, "host cordon h2").await;
    berth(world, "vm create web --image tiny --cpus 1 --memory 128MiB --performance standard").await;
    berth(world, "host uncordon h2").await;
}

pub(crate) fn write_script(path: &Path, text: &str) {
    fs::write(path, format!("#!/bin/sh\n{text}")).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

/// The program of a machine, and the directory of its orders.
pub(crate) fn updater_of(world: &World, machine: &str) -> (&'static str, PathBuf) {
    let is_host = machine.starts_with('h');
    let (program, below) = if is_host { ("berth-hostd", "updates") } else { ("berth-controller", "beside/updates") };
    (program, world.lab().data_dir(machine).unwrap().join(below))
}

/// Waits for the order of a machine, and runs its updater, which finds no `systemctl` but the one in `dir`.
pub(crate) async fn run_updater(world: &World, dir: &Path, machine: &str) {
    let (program, orders) = updater_of(world, machine);
    wait_until(&format!("{machine} has an order"), DOMAIN_CHANGE_TIMEOUT, async || {
        if orders.join("order.json").exists() { Ok(()) } else { Err(berth(world, "update status").await) }
    })
    .await;
    assert!(!machine.starts_with('h') || world.host(machine).virsh(&["list", "--name"]).trim().is_empty());
    let mut updater = Command::new(program_path(program));
    updater.arg("run-update").arg(orders).arg("--reboot-flag").arg(dir.join("reboot-required")).current_dir(dir);
    updater.env("PATH", dir).env("BERTH_UPDATE_COMMAND", dir.join("update")).env("MACHINE", machine);
    assert!(updater.status().unwrap().success());
}

async fn rollout(world: &World) -> Value {
    berth_json(world, "update status --wait").await["rollout"].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn update_commands_run_on_drained_machines_and_go_back() {
    let (world, scratch) = (&World::up_with_liveness_percent(2, 20).await, tempfile::tempdir().unwrap());
    let (dir, command) = (scratch.path(), scratch.path().join("update"));
    write_script(&command, UPDATE_COMMAND);
    write_script(&dir.join("systemctl"), r#"[ "$1" != reboot ] || echo "$MACHINE reboots" >> log"#);
    start_vm_on_h1(world).await;
    for machine in ["c3", "h1"] {
        world.stop(machine);
        world.lab().start_with_env(machine, &[("BERTH_UPDATE_COMMAND", command.to_str().unwrap())]).unwrap();
        world.lab().wait_ready(machine).unwrap();
    }
    // At least one of the two is closed.
    let mut warnings = String::new();
    for day in ["Mon", "Thu"] {
        berth(world, &format!("update settings --window {day}")).await;
        warnings += &try_berth(world, "update start --packages --dry-run").await.err;
    }
    assert!(warnings.contains("waits for the maintenance window until"), "{warnings}");
    world.cli().run_ok(&["update", "settings", "--window", "any time"]).await;
    let plan = berth(world, "update start --packages --yes --no-wait").await;
    assert_eq!(plan.matches("it has no update command").count(), 3, "{plan}");
    try_berth(world, "update start --packages --yes").await.assert_failed(1, "BE-2160");
    run_updater(world, dir, "c3").await;

    fs::write(dir.join("h1.fails"), "").unwrap();
    run_updater(world, dir, "h1").await;
    let failed = try_berth(world, "update status --wait").await;
    failed.assert_failed(1, "BE-6160");
    assert!(failed.err.contains("E: no space left") && failed.err.contains("update resume"), "{}", failed.err);
    assert!(berth(world, "update status").await.contains("it stays cordoned"));

    fs::rename(dir.join("h1.fails"), dir.join("reboot-required")).unwrap();
    berth(world, "update rollback --yes --no-wait").await;
    run_updater(world, dir, "h1").await;
    wait_for_output(world, "update status", "h1: it restarts").await;
    for in_run in ["reboot-required", "berth-restarts"] {
        fs::remove_file(dir.join(in_run)).unwrap();
    }
    run_updater(world, dir, "c3").await;
    assert_eq!(rollout(world).await["state"], "Done");
    assert_eq!(fs::read_to_string(dir.join("log")).unwrap(), "c3 update\nh1 rollback\nh1 reboots\nc3 rollback\n");
    assert_ne!(berth_json(world, "host show h1").await["spec"]["cordoned"], true);
    assert_eq!(berth_json(world, "migration show web").await["status"]["state"], "Done");
}

mod soak {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn vm_leaves_a_qemu_that_was_replaced() {
        const QEMU: &str = "/usr/bin/qemu-system-x86_64";
        let world = &World::up(2).await;
        // Only the namespace of this host sees the copy.
        let copy = world.host("h1").path("qemu");
        fs::copy(QEMU, &copy).unwrap();
        world.lab().exec_in("h1", &["mount", "--bind", copy.to_str().unwrap(), QEMU]).unwrap();
        start_vm_on_h1(world).await;
        berth(world, "update settings --renew-vms no").await;
        assert!(!berth(world, "vm show web").await.contains("QemuOutdated"));

        fs::remove_file(copy).unwrap();
        wait_for_output(world, "vm show web", "QemuOutdated").await;
        assert!(berth(world, "update status").await.contains("is switched off"));
        berth(world, "update settings --renew-vms").await;
        wait_for_output(world, "migration list", "Done").await;
        assert_eq!(berth_json(world, "update status").await["outdatedVmCount"], 0);
    }
}
