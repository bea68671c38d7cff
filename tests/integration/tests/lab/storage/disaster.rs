//! Backups after the loss of their VM, their host or their cluster.

mod soak;

use std::path::Path;

use berth_integration::World;

use super::{berth, berth_json, shell, try_berth};

async fn backup_names(world: &World) -> Vec<String> {
    let list = berth_json(world, "backup list -A").await;
    list["items"].as_array().unwrap().iter().map(|item| item["metadata"]["name"].as_str().unwrap().into()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn pool_of_release_0_2_is_read_and_taken_over() {
    let world = &World::up(1).await;
    // This waits for the host. Before its first report, `pool create` has no host to wait for, and lists no backups.
    world.add_idle_image().await;
    let (dir, released) = (world.lab().state_dir(), Path::new(env!("CARGO_MANIFEST_DIR")).join("../released/0.2"));
    shell(dir, &format!("cp -r '{}/data/pools/vault' vault; cp -r vault original", released.display()));
    let create = format!("pool create vault --kind backup-directory --path {}/vault", dir.display());

    berth(world, &format!("{create} --read-only")).await;
    let [first, second] = <[String; 2]>::try_from(backup_names(world).await).unwrap();
    berth(world, &format!("backup restore {first} --project lost-and-found --to-project default --name data")).await;
    berth(world, &format!("backup verify {second} --project lost-and-found")).await;
    assert!(
        try_berth(world, &format!("backup delete {first} --project lost-and-found")).await.err.contains("is read-only")
    );
    berth(world, "pool delete vault").await;
    shell(dir, "diff -r vault original");
    assert!(backup_names(world).await.is_empty());

    berth(world, &format!("{create} --take-over")).await;
    berth(world, "backup create again --volume data").await;
    berth(world, &format!("backup extract {0}/vault again {0}/disk", dir.display())).await;
    assert_eq!(shell(dir, "head -n 1 disk"), "data of release 0.2\n");
}
