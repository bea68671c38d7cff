//! VMs arrive from other systems, and leave as an OVA.

use berth_integration::{World, idle_image};

use super::{assert_refused, berth, berth_json, shell};

const DOMAIN: &str = "<domain><name>Old</name><memory unit='MiB'>64</memory><devices>
    <disk><driver type='qcow2'/><source file='boot.qcow2'/><target bus='ide'/></disk>
    <disk><driver type='raw'/><source file='data.raw'/><target bus='virtio'/><serial>DATA</serial></disk>
    <interface><source bridge='br0'/><mac address='00:50:56:00:00:01'/><model type='vmxnet3'/></interface>
</devices></domain>";

#[tokio::test(flavor = "multi_thread")]
async fn vm_keeps_its_disks_through_import_and_export() {
    let world = &World::up(1).await;
    let dir = world.lab().state_dir();
    let import = |file: &str| format!("vm import {} --performance density", dir.join(file).display());
    std::fs::write(dir.join("old.xml"), DOMAIN).unwrap();
    shell(dir, "head -c 100K /dev/urandom >data.raw; truncate -s 16M data.raw; echo damaged >boot.qcow2");
    assert_refused(world, &import("old.xml"), "BE-6040", "boot.qcow2").await;
    assert_refused(world, "volume show old-disk2", "BE-2002", "").await;

    shell(dir, &format!("qemu-img convert -O qcow2 {} boot.qcow2", idle_image().path.display()));
    berth(world, &import("old.xml")).await;
    let old = berth_json(world, "vm show old").await;
    let image = berth_json(world, &format!("image show {}", old["spec"]["image"].as_str().unwrap())).await;
    assert_eq!(image["metadata"]["labels"]["berth.dev/private"], "operator");
    berth(world, &format!("vm export old {}/old.ova", dir.display())).await;
    shell(dir, "tar -xf old.ova; qemu-img compare old-disk1.vmdk boot.qcow2; qemu-img compare old-disk2.vmdk data.raw");
    shell(dir, "sha256sum -c old.mf; grep -q 00:50:56:00:00:01 old.ovf");

    berth(world, &format!("{} --name new --new-macs", import("old.ova"))).await;
    assert_eq!(berth_json(world, "vm show new").await["spec"]["guest"], old["spec"]["guest"]);
    berth(world, "image create base-1.0 --from-volume vm/new").await;
    berth(world, "vm create third --image base-1.0 --cpus 1 --memory 64MiB --performance density").await;
    assert_eq!(berth_json(world, "snapshot list").await["items"], serde_json::json!([]));
}
