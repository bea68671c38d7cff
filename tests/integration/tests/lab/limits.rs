//! Attaches the maximum number of devices to a running VM, and detaches them again.

use std::collections::BTreeSet;
use std::time::Duration;

use berth_integration::request::{self, write_metadata};
use berth_integration::{Api, World, print_duration, wait_until};
use berth_proto::v1;

use crate::{BOOT_TIMEOUT, DOMAIN_CHANGE_TIMEOUT, uid};

/// Number of volumes that every VM can have, whatever else it has.
const VOLUME_COUNT: usize = 24;
/// Number of NICs that fit together with these volumes.
const NIC_COUNT: usize = 28;
/// Timeout for attaching or detaching all devices.
const ALL_DEVICES_TIMEOUT: Duration = Duration::from_secs(180);

/// User data: prints the number of disks and NICs on the console whenever it changes.
const DEVICE_COUNTER_USER_DATA: &str = r#"#!/bin/sh
{
old=
while :; do
    new="$(ls /sys/block | grep -c ^vd) disks and $(ls /sys/class/net | grep -c ^eth) nics"
    [ "$new" = "$old" ] || echo "it has $new."
    old=$new
    usleep 200000
done
} 2> /dev/null &
"#;

/// Waits until the VM's host has made all requested device changes, and returns the time it took.
async fn wait_for_device_changes(api: &Api, volumes: usize, nics: usize) -> Duration {
    let count = api.vm("full").await.unwrap().plug_count;
    let is_done = |vm: Option<&v1::Vm>| {
        let observed = vm.and_then(|vm| vm.observed.as_ref());
        let has = observed
            .map(|observed| (observed.plug_count >= count, observed.plugged.len(), observed.plugged_nics.len()));
        has == Some((true, volumes, nics))
    };
    api.wait_for_vm("full", &format!("has {volumes} volumes and {nics} NICs"), ALL_DEVICES_TIMEOUT, is_done).await.1
}

#[tokio::test(flavor = "multi_thread")]
async fn maximum_devices_are_hotplugged_despite_daemon_crashes() {
    let world = World::up(1).await;
    world.add_tiny_image().await;
    let (cli, api, host) = (world.cli(), world.api("c1"), world.host("h1"));
    let mut request = request::create_sized_vm("full", 2, 896);
    let spec = request.spec.as_mut().unwrap();
    spec.performance = v1::Performance::Standard.into();
    spec.user_data = Some(DEVICE_COUNTER_USER_DATA.into());
    let id = uid(&api.send_ok(request).await.vm.unwrap());
    let sees = async |volumes: usize, nics: usize, timeout: Duration| {
        // The guest also has its root disk and its seed.
        let (line, timeout) =
            (format!("it has {} disks and {nics} nics.", volumes + 2), format!("{}s", timeout.as_secs()));
        cli.run_ok(&["vm", "console", "full", "--until", &line, "--timeout", &timeout]).await;
    };
    sees(0, 1, BOOT_TIMEOUT).await;
    let qemu = host.vm_domain(&id);
    let links = || world.lab().exec_in("h1", &["ip", "-brief", "link"]).unwrap().lines().count();
    let links_before = links();
    let domain = format!("berth-{id}");
    let plugged = || host.virsh(&["dumpxml", &domain]).matches("alias name='ua-").count();
    let plugged_before = plugged();

    let names: Vec<String> = (0..VOLUME_COUNT).map(|number| format!("v{number}")).collect();
    for name in &names {
        api.send_ok(request::create_volume(name, 1)).await;
        api.send_ok(request::attach_volume("full", name)).await;
    }
    let attach_nic =
        || v1::AttachNicRequest { write: write_metadata(), name: "full".into(), ..v1::AttachNicRequest::default() };
    for _ in 1..NIC_COUNT {
        api.send_ok(attach_nic()).await;
    }
    wait_until("some devices are attached", DOMAIN_CHANGE_TIMEOUT, async || {
        if plugged() > plugged_before + 2 { Ok(()) } else { Err("too few devices are attached".into()) }
    })
    .await;
    world.kill9("h1");
    println!("figure: {} devices were attached when the daemon was killed", plugged() - plugged_before);
    world.start("h1");
    print_duration(
        "24 volumes and 27 NICs are attached, although the daemon was killed",
        wait_for_device_changes(&api, VOLUME_COUNT, NIC_COUNT).await,
    );
    sees(VOLUME_COUNT, NIC_COUNT, ALL_DEVICES_TIMEOUT).await;

    let before = api.last_requested_revision().await;
    cli.run(&["vm", "nic", "attach", "full"]).await.assert_failed(1, "BE-1040");
    assert_eq!(api.last_requested_revision().await, before, "a rejected request changed something");

    for name in &names {
        api.send_ok(request::detach_volume("full", name)).await;
    }
    let nics = api.vm("full").await.unwrap().nics;
    let macs: BTreeSet<String> = nics[1..].iter().map(|nic| nic.address.clone().unwrap().mac).collect();
    for mac in macs {
        let name = "full".to_owned();
        api.send_ok(v1::DetachNicRequest { write: write_metadata(), name, mac, ..v1::DetachNicRequest::default() })
            .await;
    }
    let full = plugged();
    wait_until("some devices are detached", DOMAIN_CHANGE_TIMEOUT, async || {
        if plugged() < full - 2 { Ok(()) } else { Err("too many devices are attached".into()) }
    })
    .await;
    world.kill9("h1");
    println!("figure: {} devices were still attached when the daemon was killed", plugged() - plugged_before);
    world.start("h1");
    print_duration(
        "all devices are detached, although the daemon was killed",
        wait_for_device_changes(&api, 0, 1).await,
    );
    sees(0, 1, ALL_DEVICES_TIMEOUT).await;
    assert!(qemu.is_running(), "the VM was restarted");
    wait_until("the tap devices are removed", DOMAIN_CHANGE_TIMEOUT, async || {
        let now = links();
        if now == links_before { Ok(()) } else { Err(format!("{now} links, {links_before} before")) }
    })
    .await;
}
