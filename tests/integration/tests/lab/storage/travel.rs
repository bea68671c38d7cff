//! Images reach every host by themselves, and disks move between VMs, pools and hosts with their data.

use berth_integration::{World, tiny_image};

use super::guest::Guest;
use super::{
    assert_refused, berth, berth_json, create_shared_pool, create_vm, file_names, shell, wait_for_output,
    wait_until_no_job_runs,
};
use crate::file_server::FileServer;

#[tokio::test(flavor = "multi_thread")]
async fn one_download_serves_all_hosts_and_volumes_travel() {
    let world = &World::up(2).await;
    let server = FileServer::start(world, std::fs::read(&tiny_image().path).unwrap()).await;
    let import = |name: &str| format!("image create {name} --url {}", server.url());

    world.configure_hosts(&format!("management = {}", server.subnets()));
    assert_refused(world, &import("tiny"), "BE-6040", "images.allowed_sources").await;
    assert_eq!(server.request_count(), 0);
    world.configure_hosts(&format!("images.allowed_sources = {}", server.subnets()));
    let wrong = format!("{} --checksum {}", import("tiny"), "0".repeat(64));
    assert_refused(world, &wrong, "BE-6040", &tiny_image().sha256).await;
    assert!(berth(world, "image show tiny").await.contains(&tiny_image().sha256));
    assert_refused(world, &create_vm("a", "h1"), "BE-1005", "has failed").await;

    server.is_stalled.send_replace(true);
    berth(world, &format!("{} --no-wait", import("tiny"))).await;
    wait_for_output(world, "image show tiny", "downloading").await;
    berth(world, &format!("{} --no-wait", import("twin"))).await;
    server.is_stalled.send_replace(false);
    wait_until_no_job_runs(world).await;
    assert_eq!(berth_json(world, "image show tiny").await["spec"], berth_json(world, "image show twin").await["spec"]);

    berth(world, &create_vm("a", "h1")).await;
    berth(world, &create_vm("b", "h2")).await;
    let (a, b) = (Guest::log_in(world, "a").await, Guest::log_in(world, "b").await);
    assert_eq!(server.request_count(), 2, "one download with the wrong checksum, and one for both images and hosts");

    // A volume in a shared pool passes from one host to the other.
    let shared = create_shared_pool(world, "shared", "shared-directory").await;
    berth(world, "volume create data --size 16MiB --class shared").await;
    berth(world, "vm disk attach a data").await;
    let checksum = a.write_random("data").await;
    berth(world, "vm disk detach a data").await;
    berth(world, "vm disk attach b data").await;
    assert_eq!(b.checksum("data").await, checksum);

    // In a local pool, it decides where its VM runs, until it is moved.
    berth(world, "volume move data --class local").await;
    assert_eq!(b.checksum("data").await, checksum);
    berth(world, "vm disk detach b data").await;
    assert_refused(world, "vm disk attach a data", "BE-2031", "is stored on host h2").await;
    berth(world, &format!("{} --volume data --no-wait", create_vm("waits", "h1"))).await;
    let explanation = berth(world, "vm explain waits").await;
    assert!(explanation.contains("does not have volume data, which is stored on host h2"), "{explanation}");
    berth(world, "vm delete waits").await;
    berth(world, "volume move data --host h1").await;
    berth(world, "vm disk attach a data").await;
    assert_eq!(a.checksum("data").await, checksum);

    wait_until_no_job_runs(world).await;
    assert_eq!(file_names(&shared, ".qcow2"), [""; 0]);
    world.assert_identical_lists().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn vm_is_restored_moved_and_cloned_with_its_data() {
    let world = &World::up(2).await;
    berth(world, &format!("image create tiny --file {}", tiny_image().path.display())).await;
    assert_eq!(berth_json(world, "image show tiny").await["spec"]["sha256"], *tiny_image().sha256);
    berth(world, "volume create data --size 16MiB").await;
    berth(world, "vm create web --image tiny --cpus 1 --memory 128MiB --performance standard --volume data").await;
    let first_host = berth_json(world, "vm show web").await["status"]["host"].clone();
    let web = Guest::log_in(world, "web").await;
    let checksum = web.write_random("data").await;
    web.run("echo saved >/data/note; sync").await;
    berth(world, "snapshot create saved --vm web").await;
    web.write_random("data").await;
    web.run("echo later >/data/note; sync").await;

    assert_refused(world, "snapshot restore saved", "BE-2014", "running").await;
    berth(world, "vm stop web --force").await;
    berth(world, "snapshot restore saved").await;
    berth(world, "vm move web").await;
    berth(world, "volume resize vm/web 1GiB").await;
    assert_ne!(berth_json(world, "vm show web").await["status"]["host"], first_host);

    // A clone does not depend on its source.
    berth(world, "vm clone web copy --halted").await;
    berth(world, "volume protect vm/web").await;
    berth(world, "vm delete web").await;
    assert_refused(world, "volume delete web-boot", "BE-2031", "protected").await;
    for line in ["volume unprotect web-boot", "volume delete web-boot", "volume delete data", "vm start copy"] {
        berth(world, line).await;
    }
    let copy = Guest::log_in(world, "copy").await;
    assert_eq!(copy.run("cat /data/note /sys/block/vda/size").await, "saved\n2097152");
    assert_eq!(copy.checksum("copy-data").await, checksum);

    // A snapshot outlives its VM.
    let dir = world.lab().state_dir();
    berth(world, &format!("snapshot export saved {}/export.qcow2 --volume data", dir.display())).await;
    let exported = shell(dir, "qemu-img convert -f qcow2 export.qcow2 export.raw; head -c 2M export.raw | md5sum");
    assert_eq!(exported.trim(), checksum);

    for line in ["snapshot delete saved", "vm delete copy", "volume delete copy-data"] {
        berth(world, line).await;
    }
    wait_until_no_job_runs(world).await;
    for host in ["h1", "h2"] {
        let files = file_names(&world.host(host).path("volumes"), "");
        assert!(files.iter().all(|file| file.contains(".moved")), "{host}: {files:?}");
    }
}
