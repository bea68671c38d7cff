//! Hotplug of volumes, CPUs and memory in a running VM.

use std::time::{Duration, Instant};

use berth_integration::request::{self, MIB};
use berth_integration::{Api, Cli, Host, World, print_duration, wait_until};
use berth_proto::v1;

use crate::{BOOT_TIMEOUT, DOMAIN_CHANGE_TIMEOUT, uid};

/// Timeout until a busy guest notices a changed disk.
const DISK_CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// User data: prints changes of the guest's disks (serial number and sectors), CPUs and memory blocks on the console.
const DEVICE_MONITOR_USER_DATA: &str = r#"#!/bin/sh
{
old=
while :; do
    new=
    for disk in /sys/block/[vs]d*; do
        [ ! -e $disk/device/vpd_pg80 ] || serial=$(tail -c +5 $disk/device/vpd_pg80)
        [ ! -e $disk/serial ] || serial=$(cat $disk/serial)
        new="$new $serial:$(cat $disk/size)."
    done
    memory=$(ls -d /sys/devices/system/memory/memory[0-9]* | wc -l)
    new="$new cpus:$(cat /sys/devices/system/cpu/present). memory:$memory."
    for one in $new; do case "$old" in *" $one"*) ;; *) echo "has $one" ;; esac; done
    for one in $old; do case "$new" in *" $one"*) ;; *) echo "lost $one" ;; esac; done
    old=$new
    usleep 200000
done
} 2> /dev/null &
"#;

/// Number of volumes that are attached to a domain, counted by their aliases in its XML.
fn attached_volume_count(host: Host<'_>, domain: &str) -> usize {
    host.virsh(&["dumpxml", domain]).matches("alias name='ua-vol-").count()
}

/// Waits until the guest has printed this text.
async fn wait_for_console_text(cli: &Cli, what: impl AsRef<str>, timeout: Duration) {
    let timeout = format!("{}s", timeout.as_secs());
    cli.run_ok(&["vm", "console", "db", "--until", what.as_ref(), "--timeout", &timeout]).await;
}

async fn volumes(api: &Api) -> Vec<v1::Volume> {
    api.send_ok(v1::ListVolumesRequest::default()).await.volumes
}

#[tokio::test(flavor = "multi_thread")]
async fn guest_sees_hotplugged_volumes_cpus_and_memory() {
    let world = World::up(1).await;
    world.add_tiny_image().await;
    let (cli, api, host) = (world.cli(), world.api("c1"), world.host("h1"));
    let mut request = request::create_vm("db");
    let spec = request.spec.as_mut().unwrap();
    spec.user_data = Some(DEVICE_MONITOR_USER_DATA.into());
    spec.performance = v1::Performance::Standard.into();
    spec.memory_bytes = Some(384 * MIB);
    spec.tuning = Some(v1::Tuning { max_cpus: Some(2), max_memory_bytes: Some(512 * MIB), ..v1::Tuning::default() });
    let id = uid(&api.send_ok(request).await.vm.unwrap());
    let domain = format!("berth-{id}");

    // Attach, resize and limit a volume; the guest sees each change.
    cli.run_ok(&["volume", "create", "data", "--size", "64MiB"]).await;
    let volume = volumes(&api).await[0].meta.as_ref().unwrap().uid.clone();
    let sectors = |mebibytes: u64| mebibytes * MIB / 512;
    wait_for_console_text(&cli, format!("has {id}:"), BOOT_TIMEOUT).await;
    let started = Instant::now();
    cli.run_ok(&["vm", "disk", "attach", "db", "data"]).await;
    print_duration("a volume is attached", started.elapsed());
    wait_for_console_text(&cli, format!("has {volume}:{}.", sectors(64)), DISK_CHANGE_TIMEOUT).await;
    cli.run_ok(&["volume", "resize", "data", "96MiB"]).await;
    wait_for_console_text(&cli, format!("has {volume}:{}.", sectors(96)), DISK_CHANGE_TIMEOUT).await;
    cli.run_ok(&["volume", "limit", "data", "--iops", "500", "--bandwidth", "1MiB"]).await;
    wait_until("QEMU enforces the limits of the volume", DOMAIN_CHANGE_TIMEOUT, async || {
        let found = host.virsh(&["dumpxml", &domain]);
        let is_limited =
            ["<total_bytes_sec>1048576<", "<total_iops_sec>500<"].iter().all(|limit| found.contains(limit));
        if is_limited { Ok(()) } else { Err(found) }
    })
    .await;

    // Add CPUs and memory without restarting the guest.
    let qemu = host.vm_domain(&id);
    cli.run_ok(&["vm", "update", "db", "--cpus", "2", "--memory", "512MiB"]).await;
    wait_for_console_text(&cli, "has cpus:0-1.", DISK_CHANGE_TIMEOUT).await;
    wait_for_console_text(&cli, "has memory:4.", DISK_CHANGE_TIMEOUT).await;
    assert!(qemu.is_running());
    let booked = api.host("h1").await.unwrap().r#use.unwrap();
    assert_eq!(booked.shared_cpu_booked, 2000, "{booked:?}");
    cli.run(&["vm", "update", "db", "--cpus", "3"]).await.assert_failed(1, "BE-2003");

    // A volume that is in use cannot be attached elsewhere, deleted or shrunk. Invalid names and sizes are rejected
    // too.
    let mut other = request::create_vm("other");
    other.spec.as_mut().unwrap().run_strategy = v1::RunStrategy::Halted.into();
    api.send_ok(other).await;
    let before = api.last_requested_revision().await;
    cli.run(&["vm", "disk", "attach", "other", "data"]).await.assert_failed(1, "BE-2030");
    cli.run(&["volume", "delete", "data"]).await.assert_failed(1, "BE-2030");
    cli.run(&["volume", "resize", "data", "64MiB"]).await.assert_failed(1, "BE-2031");
    cli.run(&["vm", "disk", "attach", "db", "none"]).await.assert_failed(1, "BE-2002");
    cli.run(&["vm", "disk", "attach", "db", "../data"]).await.assert_failed(1, "BE-1001");
    cli.run(&["volume", "create", "../../etc", "--size", "1GiB"]).await.assert_failed(1, "BE-1001");
    cli.run(&["volume", "create", "vast", "--size", "60TiB"]).await.assert_failed(1, "BE-3005");
    assert_eq!(api.last_requested_revision().await, before, "a rejected request changed something");

    let started = Instant::now();
    cli.run_ok(&["vm", "disk", "detach", "db", "data"]).await;
    print_duration("a volume is detached after the guest released it", started.elapsed());
    wait_for_console_text(&cli, format!("lost {volume}:{}.", sectors(96)), DISK_CHANGE_TIMEOUT).await;
    assert_eq!(attached_volume_count(host, &domain), 0);
    assert_eq!(host.files_of(&volume).len(), 1, "detaching a volume must keep its file");

    // Attach another volume to the SCSI controller.
    cli.run_ok(&["volume", "create", "more", "--size", "1MiB"]).await;
    cli.run_ok(&["vm", "disk", "attach", "db", "more", "--bus", "scsi"]).await;
    let more = volumes(&api).await.into_iter().map(|volume| volume.meta.unwrap()).find(|meta| meta.name == "more");
    wait_for_console_text(&cli, format!("has {}:{}.", more.unwrap().uid, sectors(1)), DISK_CHANGE_TIMEOUT).await;

    // Deleting a VM keeps its volumes; deleting a volume removes its file.
    cli.run_ok(&["vm", "delete", "db"]).await;
    let all = volumes(&api).await;
    assert_eq!(all.len(), 2);
    assert!(all.iter().all(|volume| volume.phase() == v1::VolumePhase::Free && volume.vm.is_empty()), "{all:#?}");
    for volume in &all {
        let meta = volume.meta.clone().unwrap();
        assert_eq!(host.files_of(&meta.uid).len(), 1, "{volume:?}");
        api.send_ok(v1::DeleteVolumeRequest {
            write: request::write_metadata(),
            name: meta.name,
            ..Default::default()
        })
        .await;
    }
    wait_until("the files of the volumes are removed", DOMAIN_CHANGE_TIMEOUT, async || {
        let left: Vec<_> = all.iter().flat_map(|volume| host.files_of(&volume.meta.as_ref().unwrap().uid)).collect();
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    })
    .await;
    world.assert_identical_lists().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn devices_beyond_machine_limits_are_rejected() {
    let world = World::up(0).await;
    world.create_image_without_file().await;
    let (api, cli) = (world.api("c1"), world.cli());
    let names: Vec<String> = (0..53).map(|number| format!("v{number}")).collect();
    for name in &names {
        api.send_ok(request::create_volume(name, 1)).await;
    }
    let mut request = request::create_sized_vm("db", 1, 1024);
    let spec = request.spec.as_mut().unwrap();
    spec.run_strategy = v1::RunStrategy::Halted.into();
    spec.disks = names[..52].iter().map(|name| request::disk(name)).collect();
    api.send_ok(request).await;
    let before = api.last_requested_revision().await;
    cli.run(&["vm", "disk", "attach", "db", "v52"]).await.assert_failed(1, "BE-1017");
    assert_eq!(api.last_requested_revision().await, before, "a rejected request changed something");
    cli.run_ok(&["vm", "disk", "attach", "db", "v52", "--bus", "scsi", "--no-wait"]).await;

    // A guest with one CPU has 200 interrupt vectors, enough for 25 volumes and 20 NICs.
    let with_nics = |count: usize| {
        let mut request = request::create_sized_vm("one", 1, 1024);
        let spec = request.spec.as_mut().unwrap();
        spec.run_strategy = v1::RunStrategy::Halted.into();
        spec.nics = Some(v1::Nics { nics: vec![v1::NicSpec::default(); count] });
        request
    };
    api.send_ok(with_nics(20)).await;
    let mut free = names[..26].iter();
    cli.run_ok(&["vm", "delete", "db"]).await;
    for name in free.by_ref().take(25) {
        api.send_ok(request::attach_volume("one", name)).await;
    }
    let before = api.last_requested_revision().await;
    cli.run(&["vm", "nic", "attach", "one"]).await.assert_failed(1, "BE-1017");
    cli.run(&["vm", "disk", "attach", "one", free.next().unwrap()]).await.assert_failed(1, "BE-1017");
    assert_eq!(api.last_requested_revision().await, before, "a rejected request changed something");
}
