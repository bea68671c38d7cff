//! Run strategies, pause, reset and forced stop of VMs, on real libvirt and QEMU.

use std::time::{Duration, Instant};

use berth_integration::request;
use berth_integration::{World, error_code, print_duration};
use berth_proto::v1;

use crate::{BOOT_TIMEOUT, DOMAIN_CHANGE_TIMEOUT, condition, status, uid, wait_until_booted};

/// A VM with this run strategy. If `does` is not empty, its guest runs this command after booting.
fn vm(name: &str, run: v1::RunStrategy, does: &str) -> v1::CreateVmRequest {
    let mut request = request::create_vm(name);
    let spec = request.spec.as_mut().unwrap();
    spec.run_strategy = run.into();
    if !does.is_empty() {
        spec.user_data = Some(format!("#cloud-config\nruncmd:\n  - {does}\n").into_bytes());
    }
    request
}

fn last_stop_reason(vm: &v1::Vm) -> Option<v1::StopReason> {
    vm.observed.as_ref()?.last_end.map(|ended| ended.reason())
}

#[tokio::test(flavor = "multi_thread")]
async fn run_strategy_controls_restarts() {
    let world = World::up(2).await;
    world.add_tiny_image().await;
    let (cli, api) = (world.cli(), world.api("c1"));
    api.send_ok(vm("always", v1::RunStrategy::Always, "")).await;
    api.send_ok(vm("rerun", v1::RunStrategy::RerunOnFailure, "poweroff")).await;
    api.send_ok(vm("manual", v1::RunStrategy::Manual, "")).await;

    // A VM with the strategy Manual waits for a start request, and each request starts it once.
    let (waits, _) = api.wait_for_phase("manual", v1::VmPhase::Stopped, DOMAIN_CHANGE_TIMEOUT).await;
    assert!(status(&waits).message.contains("Manual"), "{waits:#?}");
    cli.run_ok(&["vm", "start", "manual"]).await;
    let manual = api.vm("manual").await.unwrap();
    world.host(&status(&manual).host_name).vm_domain(&uid(&manual)).kill9();
    let (over, _) = api.wait_for_phase("manual", v1::VmPhase::Stopped, DOMAIN_CHANGE_TIMEOUT).await;
    assert!(status(&over).message.contains("ended or was killed"), "{over:#?}");
    assert_eq!(last_stop_reason(&over), Some(v1::StopReason::Crashed));
    cli.run(&["vm", "restart", "manual"]).await.assert_failed(1, "BE-2014");
    cli.run(&["vm", "pause", "manual"]).await.assert_failed(1, "BE-2014");

    // With the strategy Always, a VM is restarted after its QEMU process was killed, and its status shows the reason.
    let (first, _) = api.wait_for_phase("always", v1::VmPhase::Running, DOMAIN_CHANGE_TIMEOUT).await;
    let (id, on) = (uid(&first), status(&first).host_name.clone());
    let host = world.host(&on);
    let qemu = host.vm_domain(&id);
    let killed = Instant::now();
    qemu.kill9();
    let again = |vm: Option<&v1::Vm>| {
        vm.is_some_and(|vm| {
            status(vm).phase() == v1::VmPhase::Running && last_stop_reason(vm) == Some(v1::StopReason::Crashed)
        })
    };
    let (again, _) = api
        .wait_for_vm("always", "is running again after its QEMU process was killed", DOMAIN_CHANGE_TIMEOUT, again)
        .await;
    print_duration("a VM is running again after its QEMU process was killed", killed.elapsed());
    let again = again.unwrap();
    assert_ne!(host.vm_domain(&id).pid, qemu.pid);
    let output = condition(&status(&again).conditions, "LastRunEndedWell");
    assert_eq!((output.status(), output.reason.as_str()), (v1::ConditionStatus::False, "Crashed"), "{output:?}");
    assert_eq!(again.observed.as_ref().unwrap().failures, 1);

    // A VM stays paused when the daemon is restarted. A reset keeps the QEMU process.
    wait_until_booted(&world, "always").await;
    let qemu = host.vm_domain(&id);
    cli.run_ok(&["vm", "pause", "always"]).await;
    world.kill9(&on);
    world.start(&on);
    let (paused, _) = api.wait_for_phase("always", v1::VmPhase::Paused, DOMAIN_CHANGE_TIMEOUT).await;
    let domain = format!("berth-{id}");
    assert_eq!(host.virsh(&["domstate", &domain]).trim(), "paused");
    assert!(paused.power.unwrap().paused);
    assert_eq!(error_code(&api.send(request::start_vm("always")).await.unwrap_err()), "BE-2014");
    cli.run_ok(&["vm", "resume", "always"]).await;
    assert_eq!(host.virsh(&["domstate", &domain]).trim(), "running");
    cli.run_ok(&["vm", "reset", "always"]).await;
    api.wait_for_console_text("always", "always is up", BOOT_TIMEOUT).await;
    assert_eq!(host.vm_domain(&id), qemu, "a reset keeps the QEMU process");

    // With the strategy RerunOnFailure, a VM that shut itself down stays stopped until it is started.
    let (finished, _) = api.wait_for_phase("rerun", v1::VmPhase::Stopped, BOOT_TIMEOUT).await;
    assert!(status(&finished).message.contains("shut itself down"), "{finished:#?}");
    cli.run_ok(&["vm", "start", "rerun"]).await;
    assert_eq!(api.vm("rerun").await.unwrap().spec.unwrap().run_strategy(), v1::RunStrategy::RerunOnFailure);
    api.wait_for_console_text("rerun", ", boots: 2)", BOOT_TIMEOUT).await;

    // A guest that ignores the power button is killed after its grace period, and with --force immediately.
    let mut deaf = vm("deaf", v1::RunStrategy::Always, "echo exit > /etc/acpi/PWRF/00000080");
    deaf.spec.as_mut().unwrap().grace_ms = Some(4000);
    api.send_ok(deaf).await;
    api.wait_for_console_text("deaf", "user-data finished (exit 0)", BOOT_TIMEOUT).await;
    let started = Instant::now();
    let stopped = cli.run_ok(&["vm", "stop", "deaf"]).await;
    assert!(stopped.contains("powered off"), "{stopped}");
    let took = started.elapsed();
    print_duration("stop of a guest that ignores the power button, with a grace period of 4 s", took);
    assert!(took >= Duration::from_secs(4), "{took:?}");
    let off = api.vm("deaf").await.unwrap();
    assert!(status(&off).message.contains("powered off"), "{off:#?}");
    let events = cli.run_ok(&["vm", "events", "deaf"]).await;
    assert!(events.contains("powered off"), "{events}");
    cli.run_ok(&["vm", "start", "deaf"]).await;
    cli.run_ok(&["vm", "stop", "deaf", "--force"]).await;
    assert_eq!(api.vm("deaf").await.unwrap().spec.unwrap().run_strategy(), v1::RunStrategy::Halted);
    world.assert_identical_lists().await;
}
