//! A pool in a real Ceph.

mod soak;

use berth_integration::World;
use berth_lab::Ceph;

use super::guest::Guest;
use super::{berth, berth_json, create_shared_pool, shell, wait_for_output, wait_until_no_job_runs};
use crate::migration::wait_until_host_can_migrate;

/// Starts a Ceph, and gives the cluster the pool `shared` in it.
pub(crate) async fn create_pool(world: &World) -> Ceph {
    let ceph = Ceph::up(&world.lab().state_dir().join("ceph"), world.lab().machine_address()).unwrap();
    for host in world.hosts() {
        wait_until_host_can_migrate(world, &host).await;
    }
    berth(world, &format!("secret create ceph --file {}", ceph.keyring().display())).await;
    let place = format!("--ceph-pool {} --monitor {}", Ceph::POOL, ceph.monitor());
    berth(world, &format!("pool create shared --kind rbd {place} --secret ceph --no-wait")).await;
    wait_until_ready(world).await;
    ceph
}

async fn wait_until_ready(world: &World) {
    wait_for_output(world, "pool show shared --output json", &format!(r#""readyHosts": {}"#, world.hosts().len()))
        .await;
}

/// The VM `db` with the volume `data`, all in Ceph.
///
/// Add the image `tiny` before the pool: that restarts the daemons, which then cannot use the pool for a moment.
async fn start_guest(world: &World) -> Guest<'_> {
    berth(world, "volume create data --size 64MiB --class shared").await;
    berth(world, "vm create db --image tiny --cpus 1 --memory 128MiB --performance standard --class shared").await;
    let guest = Guest::log_in(world, "db").await;
    berth(world, "vm disk attach db data").await;
    guest
}

#[tokio::test(flavor = "multi_thread")]
async fn guest_keeps_its_data_through_every_job() {
    let world = &World::up(2).await;
    world.add_tiny_image().await;
    let ceph = create_pool(world).await;
    create_shared_pool(world, "vault", "backup-directory").await;
    let outside = create_shared_pool(world, "outside", "shared-directory").await;
    let db = start_guest(world).await;
    assert!(berth(world, "pool show shared").await.contains("HEALTH_"));
    super::assert_refused(world, "secret delete ceph", "BE-2032", "has the key of pool shared").await;
    let shown = berth(world, "vm show db --output json").await;
    assert!(!shown.contains("QEMU has no disk") && !shown.contains("of disk vd"), "{shown}");

    let first = db.write_random("data").await;
    berth(world, "snapshot create first --volume data").await;
    berth(world, "backup create full --volume data").await;
    let second = db.write_random("data").await;
    berth(world, "backup create second --volume data").await;
    for (line, method) in [("snapshot show first", "reflink"), ("backup show second", "incremental")] {
        let shown = berth(world, line).await;
        assert!(shown.contains(method), "{shown}");
    }

    berth(world, "volume limit data --iops 5000").await;
    berth(world, "volume resize data 128MiB").await;
    let size_file = db.device("data").await.replace("/dev", "/sys/block") + "/size";
    db.run(&format!("until grep -q 262144 {size_file}; do usleep 50000; done")).await;
    let last = db.write_random("data").await;
    berth(world, "volume move data --class outside").await;
    let used_mib: u32 = shell(&outside, "du -sm . | cut -f 1").trim().parse().unwrap();
    assert!(used_mib < 32, "the move has filled {used_mib} MiB");
    berth(world, "volume move data --class shared").await;

    let host = async || berth_json(world, "vm show db").await["status"]["host"].take();
    let (source, images) = (host().await, ceph.run("rbd ls vms").unwrap());
    berth(world, "vm migrate db").await;
    assert_ne!(host().await, source);
    assert!(ceph.run("rbd ls vms").unwrap().lines().all(|image| images.contains(image)), "a disk was copied");
    assert_eq!(db.checksum("data").await, last);
    db.write_random("data").await;
    for (name, checksum) in [("first", first), ("second", second)] {
        berth(world, &format!("volume create {name} --from-snapshot {name} --class shared")).await;
        berth(world, &format!("vm disk attach db {name}")).await;
        assert_eq!(db.checksum(name).await, checksum, "{name}");
    }

    for object in
        ["vm delete db", "snapshot delete first", "volume delete data", "volume delete first", "volume delete second"]
    {
        berth(world, object).await;
    }
    wait_until_no_job_runs(world).await;
    assert_eq!(ceph.run("rbd ls vms; rbd trash ls --all vms").unwrap(), "");
}
