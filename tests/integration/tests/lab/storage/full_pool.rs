//! A file system that holds a pool and the images of its host becomes full.

use std::ops::Range;

use berth_integration::{World, tiny_image, wait_until};

use super::guest::Guest;
use super::{
    assert_refused, berth, berth_json, create_vm, file_names, try_berth, wait_for_output, wait_until_no_job_runs,
};
use crate::DOMAIN_CHANGE_TIMEOUT;

/// Waits until the leader knows that this many MiB are free in the pool.
async fn wait_for_free_space(world: &World, mebibytes: Range<u64>) {
    wait_until("the pool has the expected free space", DOMAIN_CHANGE_TIMEOUT, async || {
        let space = berth_json(world, "pool show small").await["status"].clone();
        if mebibytes.contains(&(space["freeBytes"].as_u64().unwrap() >> 20)) { Ok(()) } else { Err(space.to_string()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn guest_pauses_while_its_pool_is_full() {
    let world = &World::up(1).await;
    let dir = world.host("h1").path("");
    let on_host = |script: &str| {
        world.lab().exec_in("h1", &["sh", "-ec", &format!("cd {}; {script}", dir.display())]).unwrap().trim().to_owned()
    };
    // Leaves this many KiB free.
    let fill = |kib: u32| {
        on_host(&format!(
            "rm -f small/ballast; sync -f small; free=$(df --output=avail small | tail -n 1); \
                          fallocate -l $((free - {kib}))K small/ballast"
        ))
    };
    on_host(
        "truncate -s 400M small.img; mkfs.ext4 -q -m 0 small.img; mkdir small; mount -o loop small.img small; \
         mkdir small/pool small/images; mount --bind small/images images",
    );
    world.configure_hosts("images.min_free = '1MiB'");
    let upload = |name: &str, file: &std::path::Path| format!("image create {name} --file {}", file.display());
    berth(world, &upload("tiny", &tiny_image().path)).await;
    berth(world, &format!("pool create small --kind directory --path {}", dir.join("small/pool").display())).await;
    berth(world, "volume create data --size 256MiB --class small").await;
    berth(world, &format!("{} --volume data", create_vm("db", "h1"))).await;
    let db = Guest::log_in(world, "db").await;
    db.write_random("data").await;
    db.write_copies("data", 40).await;
    let other = dir.join("other.raw");
    std::fs::write(&other, [&[0; 510][..], &[0x55, 0xaa], &vec![1; (28 << 20) - 512]].concat()).unwrap();

    // There is space to begin, but not to finish. The guest is not harmed.
    fill(26 << 10);
    assert_refused(world, &upload("other", &other), "BE-6040", "space").await;
    wait_until_no_job_runs(world).await;
    fill(70 << 10);
    wait_for_free_space(world, 50..80).await;
    assert_refused(world, "snapshot create first --volume data --pool small", "BE-6040", "is full").await;
    try_berth(world, "snapshot show first").await.assert_failed(1, "BE-2002");
    wait_until_no_job_runs(world).await;
    assert_eq!(on_host("ls -A small/images | wc -l; ls small/pool | grep -vc '[.]used$'"), "1\n1");

    // New disks are refused before a guest is affected.
    fill(2 << 10);
    wait_for_free_space(world, 0..4).await;
    assert_refused(world, "volume create copy --from-volume data", "BE-2032", "keeps the last 5 %").await;
    berth(world, "volume create more --size 1MiB --class small").await;
    assert_refused(world, "vm disk attach db more", "BE-2031", "keeps the last 5 %").await;

    let make_space = async {
        wait_for_output(world, "vm show db", "pool small is full, so volume data cannot be written").await;
        assert!(berth(world, "vm list").await.contains("Paused"));
        on_host("rm small/ballast");
    };
    let checksum = db.write_random("data").await;
    tokio::join!(db.write_copies("data", 48), make_space);
    let last = format!("dd if={} bs=2M skip=47 count=1 2>/dev/null | md5sum", db.device("data").await);
    assert_eq!(db.run(&format!("echo 3 >/proc/sys/vm/drop_caches; {last}")).await, checksum);

    wait_for_output(world, "vm list", "Running").await;
    wait_for_free_space(world, 100..400).await;
    berth(world, "snapshot create first --volume data --pool small").await;
    berth(world, &upload("other", &other)).await;
    assert_eq!(file_names(&dir.join("volumes"), ".qcow2").len(), 1, "only the boot disk is in the built-in pool");
}
