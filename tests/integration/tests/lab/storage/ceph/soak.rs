//! What happens while Ceph fails, and after its repair.

use std::time::Duration;

use berth_integration::{World, wait_until};
use berth_lab::CephDaemon;

use super::{create_pool, start_guest, wait_until_ready};
use crate::storage::guest::Guest;
use crate::storage::{berth, berth_json, create_vm, try_berth};

/// Several times the limit for a request to Ceph.
const TIMEOUT: Duration = Duration::from_secs(180);

async fn expect(world: &World, line: &str, text: &str) {
    let ((), took) = wait_until(&format!("`berth {line}` prints {text:?}"), TIMEOUT, async || {
        let output = berth(world, line).await;
        if output.contains(text) { Ok(()) } else { Err(output) }
    })
    .await;
    println!("figure: {text:?} after {} s", took.as_secs());
}

async fn expect_failure(world: &World, line: &str, cause: &str) {
    let output = try_berth(world, line).await;
    assert!(output.exit != Some(0) && output.err.contains(cause), "{output:#?}");
}

/// Begins to write the last random data to a part of the volume that was never written.
async fn begin_write(db: &Guest<'_>, device: &str) {
    db.run(&format!("dd if=/tmp/data of={device} bs=1M seek=32 conv=fsync 2>/dev/null & :")).await;
}

async fn check_write(world: &World, db: &Guest<'_>, device: &str, checksum: &str) {
    expect(world, "vm show db --output json", r#""phase": "Running""#).await;
    let read = format!("dd if={device} bs=1M skip=32 count=2 2>/dev/null | md5sum");
    db.run("wait $!").await;
    assert_eq!(db.run(&format!("echo 3 >/proc/sys/vm/drop_caches; {read}")).await, checksum);
}

#[tokio::test(flavor = "multi_thread")]
async fn guest_is_paused_while_ceph_is_away() {
    let world = &World::up(1).await;
    world.add_tiny_image().await;
    let mut ceph = create_pool(world).await;
    let db = start_guest(world).await;
    db.write_random("data").await;

    ceph.kill(CephDaemon::Monitor);
    expect(world, "pool show shared", "monitors").await;
    expect_failure(world, "snapshot create lost --volume data", "monitors").await;
    let (checksum, device) = (db.write_random("data").await, db.device("data").await);
    ceph.kill(CephDaemon::Disk);
    begin_write(&db, &device).await;
    expect(world, "vm show db", "DiskError").await;
    world.stop("h1");
    world.start("h1");
    berth(world, &create_vm("local", "h1")).await;

    ceph.start(CephDaemon::Monitor).unwrap();
    ceph.start(CephDaemon::Disk).unwrap();
    check_write(world, &db, &device, &checksum).await;
    wait_until_ready(world).await;
    berth(world, "snapshot create back --volume data").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn guest_is_paused_while_ceph_is_full() {
    let world = &World::up(1).await;
    world.add_tiny_image().await;
    let ceph = create_pool(world).await;
    let db = start_guest(world).await;
    let (checksum, device) = (db.write_random("data").await, db.device("data").await);
    berth(world, "snapshot create spare --volume data").await;
    let images = ceph.run("rbd ls vms | wc -l").unwrap();

    ceph.run("ceph osd pool set-quota vms max_bytes 1M; until ceph osd dump | grep -q full_quota; do :; done").unwrap();
    begin_write(&db, &device).await;
    expect(world, "vm show db", "is full").await;
    expect_failure(world, "snapshot create more --volume data", "free").await;
    berth(world, "snapshot delete spare").await;
    ceph.run(&format!("until [ $(rbd ls vms | wc -l) -lt {} ]; do sleep 1; done", images.trim())).unwrap();

    ceph.run("ceph osd pool set-quota vms max_bytes 0").unwrap();
    check_write(world, &db, &device, &checksum).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_key_and_removed_image_are_named() {
    let world = &World::up(1).await;
    world.add_tiny_image().await;
    let ceph = create_pool(world).await;
    let db = start_guest(world).await;
    db.write_random("data").await;

    ceph.run("ceph-authtool --gen-print-key > wrong").unwrap();
    let set_key = |name| format!("secret update ceph --file {}", ceph.keyring().with_file_name(name).display());
    berth(world, &set_key("wrong")).await;
    expect(world, "pool show shared", "rejects the key").await;
    expect_failure(world, "snapshot create lost --volume data", "rejects the key").await;
    let checksum = db.write_random("data").await;
    berth(world, &set_key("berth.keyring")).await;
    wait_until_ready(world).await;

    super::create_shared_pool(world, "vault", "backup-directory").await;
    berth(world, "backup create good --volume data").await;
    berth(world, "vm stop db --force").await;
    let volume = berth_json(world, "volume show data").await;
    let image = format!("vms/berth-{}", volume["metadata"]["uid"].as_str().unwrap());
    // The backup has left a snapshot, from which the next one would be incremental.
    ceph.run(&format!("rbd snap purge {image} && rbd rm {image}")).unwrap();
    expect_failure(world, "snapshot create lost --volume data", "does not exist").await;
    berth(world, "vm start db --no-wait").await;
    expect(world, "vm show db", "does not exist").await;
    berth(world, "vm stop db --force").await;
    berth(world, "backup restore good").await;
    berth(world, "vm start db").await;
    assert_eq!(Guest::log_in(world, "db").await.checksum("data").await, checksum);
}
