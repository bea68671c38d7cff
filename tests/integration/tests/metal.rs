//! PCI passthrough on an emulated bare-metal host. Each test boots this host, so one test checks many things.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use berth_integration::metal::{self, at};
use berth_integration::{Api, World, image, print_duration, request, wait_until};
use berth_proto::v1;
use serde_json::Value;

/// Timeout for every step on an emulated machine, including the boot of a nested guest.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);

/// Device kinds of the NIC's virtual functions and of the disk.
const DEVICE_KINDS: [&str; 2] = ["8086:10ca", "1b36:0010"];

#[tokio::test(flavor = "multi_thread")]
async fn pci_devices_are_passed_through_and_returned() {
    if !metal::boot_machine_unless_inside("pci_devices_are_passed_through_and_returned") {
        return;
    }
    create_virtual_functions();
    let world = World::up_with_empty_machines(1, 0, 1).await;
    configure_host_devices(&world);
    let (cli, api, host) = (world.cli(), world.api("c1"), world.host("h1"));
    // A disk that the host uses for swap is not offered to VMs.
    run(&["mkswap", "/dev/nvme0n1"]);
    run(&["swapon", "/dev/nvme0n1"]);
    world.add_image(&image("probe")).await;
    let reason = unusable_devices_message(&cli.run_json(&["host", "show", "h1"]).await);
    assert!(reason.contains("is used by this host: its disk nvme0n1"), "{reason}");
    run(&["swapoff", "/dev/nvme0n1"]);
    world.stop("h1");
    world.start("h1");
    let started = Instant::now();
    wait_until("the disk is available for VMs", STEP_TIMEOUT, async || {
        let reason = unusable_devices_message(&cli.run_json(&["host", "show", "h1"]).await);
        if reason.contains("is used by this host") { Err(reason) } else { Ok(()) }
    })
    .await;

    // The host lists the devices that VMs can use, and why others cannot be used.
    let shown = cli.run_json(&["host", "show", "h1"]).await;
    assert_eq!(condition(&shown, "WatchdogArmed")["status"], "True", "{shown:#}");
    let nodes: Vec<_> = shown["status"]["threads"].as_array().unwrap().iter().map(|thread| &thread["node"]).collect();
    assert_eq!(nodes, [0, 1], "{shown:#}");
    let devices = shown["status"]["devices"].as_array().unwrap();
    let of = |kind: &str| devices.iter().filter(|device| device["kind"] == kind).count();
    assert_eq!((devices.len(), DEVICE_KINDS.map(of)), (3, [2, 1]), "{shown:#}");
    assert!(devices.iter().all(|device| device["node"] == 1 && device["iommuGroup"].is_u64()), "{shown:#}");
    let reason = unusable_devices_message(&shown);
    assert!(reason.contains(&format!("{} is in no IOMMU group", at::NIC_WITHOUT_IOMMU)), "{reason}");
    assert!(
        at::CHIPSET_PCI_ADDRESSES.iter().all(|device| reason.contains(&format!("{device} shares its IOMMU group"))),
        "{reason}"
    );

    // A VM gets a virtual function and the disk, and memory of their NUMA node.
    let before = drivers(devices);
    assert!(before.contains(&"nvme".to_owned()), "{before:?}");
    let id = api.send_ok(vm_with_devices("db", &DEVICE_KINDS)).await.vm.unwrap().meta.unwrap().uid;
    let (_, took) = api.wait_for_phase("db", v1::VmPhase::Running, STEP_TIMEOUT).await;
    print_duration("a VM with two devices is running", took);
    assert_eq!(device_users(&api).await, ["default/db"; 2]);
    assert_eq!(drivers(devices).iter().filter(|driver| *driver == "vfio-pci").count(), 2);
    let domain = format!("berth-{id}");
    let marked = host.virsh(&["metadata", &domain, "--uri", "https://berth.dev/domain/1"]);
    assert!(marked.contains("read-back=\"yes\"") && !marked.contains("differs"), "{marked}");
    let memory = host.virsh(&["numatune", &domain]);
    assert!(memory.contains("strict") && memory.lines().any(|line| line.ends_with(": 1")), "{memory}");
    let maps = fs::read_to_string(format!("/proc/{}/numa_maps", host.vm_domain(&id).pid)).unwrap();
    let huge: Vec<_> = maps.lines().filter(|line| line.contains(" huge ")).collect();
    assert!(huge.iter().any(|line| line.contains(" N1=")), "{maps}");
    assert!(huge.iter().all(|line| !line.contains(" N0=")), "{huge:#?}");

    for kind in DEVICE_KINDS {
        cli.run_ok(&["vm", "console", "db", "--until", kind, "--timeout", "180s"]).await;
    }

    // Another VM that needs the same disk waits.
    api.send_ok(vm_with_devices("late", &DEVICE_KINDS[1..])).await;
    api.wait_for_vm("late", "has a reason to wait", STEP_TIMEOUT, |vm| vm.is_some_and(|vm| vm.unplaced.is_some()))
        .await;
    let explained = cli.run_ok(&["vm", "explain", "late"]).await;
    assert!(explained.contains(DEVICE_KINDS[1]), "{explained}");
    cli.run_ok(&["vm", "delete", "late"]).await;

    // Deleting the VM returns the devices to the host with their previous drivers.
    cli.run_ok(&["vm", "delete", "db"]).await;
    wait_until("the devices are free and have their previous drivers", STEP_TIMEOUT, async || {
        let (holders, now) = (device_users(&api).await, drivers(devices));
        if holders.is_empty() && now == before { Ok(()) } else { Err(format!("used by {holders:?}; drivers: {now:?}")) }
    })
    .await;

    // The watchdog did not reset the machine although the test took longer than its timeout. It is disarmed when the
    // daemon stops normally, and resets the machine when the daemon is killed.
    assert!(started.elapsed() > WATCHDOG_TIMEOUT, "the test was faster than the timeout of the watchdog");
    assert_eq!(watchdog_state(), "active");
    world.stop("h1");
    assert_eq!(watchdog_state(), "inactive");
    world.start("h1");
    wait_until("the watchdog is armed", STEP_TIMEOUT, async || {
        let state = watchdog_state();
        if state == "active" { Ok(()) } else { Err(state) }
    })
    .await;
    world.kill9("h1");
    metal::wait_for_watchdog_reset().await;
}

/// Timeout of the watchdog.
const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(40);

/// State of the machine's watchdog, according to the kernel.
fn watchdog_state() -> String {
    fs::read_to_string("/sys/class/watchdog/watchdog0/state").unwrap().trim().to_owned()
}

/// The host's message about devices that VMs cannot use.
fn unusable_devices_message(host: &Value) -> String {
    condition(host, "PciDevicesReady")["message"].as_str().unwrap().to_owned()
}

fn condition<'a>(host: &'a Value, kind: &str) -> &'a Value {
    let conditions = host["status"]["conditions"].as_array().unwrap();
    conditions.iter().find(|condition| condition["type"] == kind).unwrap()
}

fn run(arguments: &[&str]) {
    let status = Command::new(arguments[0]).args(&arguments[1..]).status().unwrap();
    assert!(status.success(), "{arguments:?}: {status}");
}

/// A VM with one device of each kind. Its guest prints its PCI devices and ignores the power button.
fn vm_with_devices(name: &str, kinds: &[&str]) -> v1::CreateVmRequest {
    let mut request = request::create_vm(name);
    let spec = request.spec.as_mut().unwrap();
    "probe".clone_into(&mut spec.image);
    spec.grace_ms = Some(1000);
    spec.devices = kinds.iter().map(|kind| v1::DeviceDemand { kind: (*kind).to_owned(), count: 1 }).collect();
    request
}

/// Creates two virtual functions without a driver.
fn create_virtual_functions() {
    let nic = Path::new("/sys/bus/pci/devices").join(at::NIC_PCI_ADDRESS);
    fs::write(nic.join("sriov_drivers_autoprobe"), "0").unwrap();
    fs::write(nic.join("sriov_numvfs"), "2").unwrap();
}

/// Configures the lab's host to use the whole machine, with PCI devices for VMs and a watchdog, from its next start.
fn configure_host_devices(world: &World) {
    let path = world.lab().config_path("h1").unwrap();
    let config = fs::read_to_string(&path).unwrap();
    let (whole, _slice) = config.split_once("[lab_slice]").unwrap();
    let devices = [&DEVICE_KINDS[..], &at::CHIPSET_PCI_ADDRESSES, &[at::NIC_WITHOUT_IOMMU]].concat();
    let watchdog = format!("[watchdog]\ntimeout_seconds = {}\n", WATCHDOG_TIMEOUT.as_secs());
    fs::write(path, format!("pci_devices = {devices:?}\n{whole}\n{watchdog}")).unwrap();
}

/// Driver of each device; empty if it has none.
fn drivers(devices: &[Value]) -> Vec<String> {
    let driver = |device: &Value| {
        let dir = Path::new("/sys/bus/pci/devices").join(device["address"].as_str().unwrap());
        let driver = fs::read_link(dir.join("driver")).unwrap_or_default();
        driver.file_name().unwrap_or_default().to_string_lossy().into_owned()
    };
    devices.iter().map(driver).collect()
}

/// The VM that uses each booked device.
async fn device_users(api: &Api) -> Vec<String> {
    let booked = api.host("h1").await.unwrap().r#use.unwrap().devices;
    booked.into_iter().map(|device| device.called).collect()
}
