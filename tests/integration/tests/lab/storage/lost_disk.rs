//! A disk that disappears behind Berth's back.

use berth_integration::World;

use super::{berth, create_shared_pool, create_vm, shell, try_berth, wait_for_output};

#[tokio::test(flavor = "multi_thread")]
async fn emptied_pool_gets_no_new_disk_until_a_restore() {
    let world = World::up(2).await;
    world.add_idle_image().await;
    create_shared_pool(&world, "vault", "backup-directory").await;
    for line in [&create_vm("web", "h1"), "vm stop web --force", "backup create good --vm web"] {
        berth(&world, line).await;
    }
    shell(&world.host("h1").path("volumes"), "rm *.qcow2 *.used");

    berth(&world, "vm update web --on-hosts kubernetes.io/hostname").await;
    for line in ["backup create empty --vm web", "vm move web --host h2"] {
        let output = try_berth(&world, line).await;
        assert!(output.exit == Some(1) && output.err.contains("does not exist"), "{output:#?}");
    }
    berth(&world, "vm start web --no-wait").await;
    wait_for_output(&world, "vm show web", "does not exist").await;

    for line in ["vm stop web", "backup restore good --yes", "vm start web"] {
        berth(&world, line).await;
    }
}
