//! The other ways to lose a host, and the faults that must stop nothing.

use std::time::{Duration, Instant};

use berth_bmc::emulator::{CREDENTIALS, Emulator, Protocol};
use berth_integration::{World, program_path, wait_until};
use serde_json::Value;

use super::{BY_LEASE, Scene, Setup};
use crate::DOMAIN_CHANGE_TIMEOUT;
use crate::storage::{berth, berth_json};

/// What a test waits beyond the worst case, to see that nothing happens.
const MARGIN: Duration = Duration::from_secs(10);
/// The emulated BMCs need up to 2 s to switch, and one slow answer before and after.
const BMC_TIME: Duration = Duration::from_secs(5);

const IN_CEPH: Setup<'static> = Setup { share: false, is_in_ceph: true, ..BY_LEASE };

impl Scene {
    /// Checks for longer than a failover takes that h1 is neither reset nor loses its QEMU.
    async fn expect_calm(&self, worst_case: Duration) {
        let began = Instant::now();
        wait_until("the time of a failover is over", 2 * (worst_case + MARGIN), async || {
            assert!(self.world.lab().has_power("h1").unwrap(), "h1 was reset after {:?}", began.elapsed());
            assert!(self.first_qemu.is_running(), "the VM was stopped after {:?}", began.elapsed());
            if began.elapsed() > worst_case + MARGIN { Ok(()) } else { Err("it is not".into()) }
        })
        .await;
    }

    /// Checks that the VM is still on h1, writes, and is protected.
    async fn expect_recovery(&mut self) {
        self.worst_case("Lease").await;
        self.wait_for_records("h1").await;
        assert!(self.first_qemu.is_running());
    }
}

fn cut_from_controllers_and_pool(world: &World) {
    world.lab().disconnect("h1").unwrap();
    world.lab().pause("h1-share").unwrap();
}

fn power_off(world: &World) {
    world.lab().power_off("h1").unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn frozen_host_is_reset_before_its_vm_starts() {
    let mut scene = Scene::start(BY_LEASE).await;
    let limit = scene.worst_case("Lease").await;
    scene.expect_failover(limit, |world| world.lab().freeze("h1").unwrap()).await;
    assert!(!scene.world.lab().has_power("h1").unwrap());
    scene.world.lab().power_on("h1").unwrap();
    scene.expect_return().await;
    scene.check_records(2).await;
}

/// As in a machine that was suspended, the watchdog stands still too, and QEMU may be the first to wake.
#[tokio::test(flavor = "multi_thread")]
async fn woken_host_writes_nothing_in_ceph() {
    let mut scene = Scene::start(IN_CEPH).await;
    // Its client holds no lock, so Ceph itself would not shut it out.
    berth(&scene.world, "volume create unwritten --size 16MiB --class shared").await;
    berth(&scene.world, "vm disk attach db unwritten").await;
    let ceph = |scene: &Scene, script| scene.ceph.as_ref().unwrap().run(script).unwrap();
    let clients =
        ceph(&scene, "for image in $(rbd ls vms); do rbd status vms/$image; done | grep -o '[0-9.]*:0/[0-9]*'");
    assert_eq!(clients.lines().count(), 3);
    let (limit, stopped) = (scene.worst_case("Lease").await, ["h1-watchdog", "h1-keeper", "h1"]);
    let suspend = |world: &World| {
        world.lab().pause(stopped[0]).unwrap();
        world.lab().freeze("h1").unwrap();
    };
    scene.expect_failover(limit, suspend).await;
    let blocked = ceph(&scene, "ceph osd blocklist ls");
    assert!(clients.lines().all(|client| blocked.contains(client)), "{clients} are not all in {blocked}");

    for process in stopped {
        scene.world.kill9(process);
    }
    scene.world.lab().wake("h1").unwrap();
    wait_until("the old guest has tried to write", DOMAIN_CHANGE_TIMEOUT, async || {
        let state = scene.world.host("h1").virsh(&["domstate", "--reason", &format!("berth-{}", scene.vm)]);
        if state.contains("I/O error") { Ok(()) } else { Err(state) }
    })
    .await;
    scene.wait_for_records("h2").await;
    scene.check_volume(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn host_keeps_its_vm_by_its_slot_in_ceph() {
    let mut scene = Scene::start(IN_CEPH).await;
    let limit = scene.worst_case("Lease").await;
    scene.world.kill9("h1");
    scene.expect_calm(limit).await;
    assert_eq!(scene.failover_of_h1().await["delay"], "StillCounting");
    scene.world.start("h1");
    scene.expect_recovery().await;
    scene.check_records(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn host_keeps_its_vm_with_controllers_or_pool_alone() {
    let mut scene = Scene::start(BY_LEASE).await;
    let limit = scene.worst_case("Lease").await;

    scene.world.lab().disconnect("h1").unwrap();
    scene.expect_calm(limit).await;
    scene.wait_for_records("h1").await;
    let failover = scene.failover_of_h1().await;
    assert!(failover["fence"].is_null() && failover["delay"] == "StillCounting", "{failover}");
    scene.world.lab().reconnect("h1").unwrap();
    crate::storage::wait_for_output(&scene.world, "host show h1 --output json", r#""liveness": "Alive""#).await;
    scene.expect_recovery().await;

    scene.world.lab().pause("h1-share").unwrap();
    scene.expect_calm(limit).await;
    scene.world.lab().resume("h1-share").unwrap();
    scene.expect_recovery().await;

    for controller in scene.world.controllers() {
        scene.world.kill9(&controller);
    }
    scene.expect_calm(limit).await;
    scene.wait_for_records("h1").await;
    for controller in scene.world.controllers() {
        scene.world.start(&controller);
    }
    scene.expect_calm(limit).await;
    scene.expect_recovery().await;
    scene.check_records(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn isolated_host_stops_its_vm_while_its_pool_fails() {
    let mut scene = Scene::start(BY_LEASE).await;
    let limit = scene.worst_case("Lease").await;
    let fault = |world: &World| {
        world.lab().disconnect("h1").unwrap();
        world.kill9("h1-share");
    };
    scene.expect_failover(limit, fault).await;
    let lab = scene.world.lab();
    assert!(lab.has_power("h1").unwrap(), "h1 was reset although its QEMU has ended");
    lab.exec_in("h1", &["umount", "--lazy", lab.share_dir().to_str().unwrap()]).unwrap();
    scene.world.start("h1-share");
    lab.reconnect("h1").unwrap();
    scene.expect_return().await;
    scene.check_records(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn isolated_host_stops_its_vm_while_its_pool_hangs() {
    let mut scene = Scene::start(BY_LEASE).await;
    let limit = scene.worst_case("Lease").await;
    scene.expect_failover(limit, cut_from_controllers_and_pool).await;
    let lab = scene.world.lab();
    lab.reconnect("h1").unwrap();
    // A QEMU cannot end if the share had begun to serve its write. Then the watchdog has reset the host.
    let was_reset = !lab.has_power("h1").unwrap();
    println!("figure: h1 was reset: {was_reset}");
    if was_reset { lab.power_on("h1") } else { lab.resume("h1-share") }.unwrap();
    scene.expect_return().await;
    scene.check_records(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restarts_reset_nothing_but_a_dead_keeper_does() {
    let mut scene = Scene::start(BY_LEASE).await;
    let limit = scene.worst_case("Lease").await;
    scene.world.stop("h1");
    scene.expect_calm(limit).await;
    scene.world.start("h1");
    for end in [World::stop, World::kill9] {
        for process in ["h1-keeper", "h1"] {
            end(&scene.world, process);
            scene.world.start(process);
        }
    }
    scene.expect_calm(limit).await;
    scene.expect_recovery().await;

    // The host dies only when its watchdog expires.
    let watchdog = Duration::from_secs(3);
    scene.expect_failover(watchdog + limit, |world| world.kill9("h1-keeper")).await;
    assert!(!scene.world.lab().has_power("h1").unwrap());
    scene.check_records(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_stops_while_failover_is_suspended() {
    let mut scene = Scene::start(BY_LEASE).await;
    let limit = scene.worst_case("Lease").await;
    berth(&scene.world, "ha suspend --for 1h").await;
    cut_from_controllers_and_pool(&scene.world);
    scene.expect_calm(limit).await;
    assert_eq!(scene.failover_of_h1().await["fence"], Value::Null);
    scene.world.lab().resume("h1-share").unwrap();
    scene.world.lab().reconnect("h1").unwrap();

    berth(&scene.world, "ha resume").await;
    scene.expect_recovery().await;
    scene.expect_failover(limit, power_off).await;
    scene.check_records(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn uefi_variables_and_tpm_state_survive() {
    fail_over_with_firmware(BY_LEASE).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn uefi_variables_and_tpm_state_survive_in_ceph() {
    fail_over_with_firmware(IN_CEPH).await;
}

async fn fail_over_with_firmware(setup: Setup<'_>) {
    let vm_options = "--memory 256MiB --class shared --protection on --firmware uefi --tpm";
    let mut scene = Scene::start(Setup { vm_options, script: include_str!("firmware.sh"), ..setup }).await;
    let limit = scene.worst_case("Lease").await;
    assert!(scene.console("h1").contains("the TPM answers 00000000"), "{}", scene.console("h1"));
    let before = boot_counter_versions(&scene, "h1");
    scene.expect_failover(limit, power_off).await;
    assert!(scene.console("h2").contains("the TPM answers 0000014c"), "{}", scene.console("h2"));
    assert!(boot_counter_versions(&scene, "h2") > before, "the firmware began with new variables");
    scene.check_records(2).await;
}

/// At each boot, the firmware appends a new version of its variable `MTC` to its store.
fn boot_counter_versions(scene: &Scene, host: &str) -> usize {
    let xml = scene.world.host(host).virsh(&["dumpxml", &format!("berth-{}", scene.vm)]);
    let path = xml.split_once("</nvram>").unwrap().0.rsplit_once('>').unwrap().1;
    let store = std::fs::read(path).unwrap();
    store.windows(8).filter(|name| name == b"M\0T\0C\0\0\0").count()
}

#[tokio::test(flavor = "multi_thread")]
async fn disposable_disk_is_new_and_the_volume_is_kept() {
    let mut scene = Scene::start(Setup { vm_options: "--memory 128MiB --protection disposable", ..BY_LEASE }).await;
    let limit = scene.worst_case("Lease").await;
    scene.expect_failover(limit, power_off).await;
    assert!(scene.console("h2").contains("boots: 1"), "{}", scene.console("h2"));
    scene.world.lab().power_on("h1").unwrap();
    scene.expect_return().await;
    let volumes = scene.world.host("h1").path("volumes");
    wait_until("h1 has removed the old boot disk", DOMAIN_CHANGE_TIMEOUT, async || {
        let disks = crate::storage::file_names(&volumes, ".qcow2");
        if disks.is_empty() { Ok(()) } else { Err(disks.join(", ")) }
    })
    .await;
    scene.check_records(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn host_is_fenced_by_redfish() {
    fence_by_bmc(Protocol::Redfish, "bmc").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn host_is_fenced_by_ipmi_before_its_lease_ends() {
    fence_by_bmc(Protocol::Ipmi, "lease").await;
}

async fn fence_by_bmc(protocol: Protocol, mode: &str) {
    let mut scene = Scene::start(Setup { mode, ..BY_LEASE }).await;
    let _emulator = add_bmc(&scene.world, protocol).await;
    let limit = scene.worst_case("Bmc").await;
    scene.expect_failover(limit + BMC_TIME, cut_from_controllers_and_pool).await;
    assert!(!scene.world.lab().has_power("h1").unwrap());
    assert_eq!(scene.failover_of_h1().await["fence"]["proof"], "Bmc");
    assert_eq!(berth_json(&scene.world, "host power h1").await["power"], "Off");

    scene.world.lab().reconnect("h1").unwrap();
    berth(&scene.world, "host power h1 on").await;
    // The Redfish emulator switches only while it is asked.
    crate::storage::wait_for_output(&scene.world, "host power h1 --output json", r#""On""#).await;
    scene.expect_return().await;
    scene.check_records(2).await;
}

/// Gives h1 a BMC that really switches it. The BMC listens at this machine's address in the lab, until the value is dropped.
async fn add_bmc(world: &World, protocol: Protocol) -> Emulator {
    let lab = world.lab();
    let power = format!("{} --state-dir {} power h1", program_path("berth-lab").display(), lab.state_dir().display());
    // A BMC does not wait until its machine has booted.
    let hook = format!("if [ $1 = off ]; then {power} off; else {power} on & fi");
    let machine = lab.member("h1").unwrap().machine_uuid();
    let emulator = Emulator::start(protocol, &lab.machine_address().to_string(), &machine, &hook).await;
    let secret = lab.state_dir().join("bmc-login");
    std::fs::write(&secret, CREDENTIALS).unwrap();
    berth(world, &format!("secret create bmc --file {}", secret.display())).await;
    let fingerprint = emulator.fingerprint.as_ref().map_or_default(|digest| format!(" --fingerprint {digest}"));
    berth(world, &format!("host bmc set h1 --url {} --secret bmc{fingerprint}", emulator.url)).await;
    emulator
}
