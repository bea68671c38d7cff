//! The copies of images in shared pools.

use std::fs;

use berth_model::Revision;
use berth_model::image::Sha256Digest;
use berth_model::storage::*;

use crate::fixture::*;
use crate::offline::NO_LIBVIRT;
use crate::trust::TestAuthority;

async fn run(host: &Host, pool: &PoolRef, work: PoolImageWork) -> Result<(), String> {
    match host.run(Work::PoolImages { pool: pool.clone(), work }).await {
        JobResult::Done => Ok(()),
        other => Err(format!("{other:?}")),
    }
}

const fn store(digest: Sha256Digest, revision: u64) -> PoolImageWork {
    PoolImageWork::Store { digest, revision: Revision(revision), from: None }
}

fn remove_all(revision: u64) -> PoolImageWork {
    PoolImageWork::RemoveOthers { keep: [].into(), revision: Revision(revision) }
}

/// Stores an image in a pool without disks, gets it back after each removal that must spare it, and removes it.
pub(crate) async fn check_copies(host: &Host, pool: &PoolRef, image: Sha256Digest) {
    let original = fs::read(host.image_path(image)).unwrap();
    let fetch = async || {
        let _ = fs::remove_file(host.image_path(image));
        run(host, pool, PoolImageWork::Fetch(image))
            .await
            .map(|()| fs::read(host.image_path(image)).unwrap() == original)
    };
    run(host, pool, store(image, 5)).await.unwrap();
    run(host, pool, remove_all(4)).await.unwrap();
    run(host, pool, PoolImageWork::RemoveOthers { keep: [image].into(), revision: Revision(6) }).await.unwrap();
    assert_eq!(fetch().await, Ok(true));

    fs::remove_file(host.image_path(image)).unwrap();
    for late in [store(image, 8), store(image, 6), remove_all(7)] {
        run(host, pool, late).await.unwrap();
    }
    assert_eq!(fetch().await, Ok(true), "a removal that arrives late spares what was claimed since");

    let unknown = host.fill(new_disk(pool, Some(image))).await;
    run(host, pool, remove_all(9)).await.unwrap();
    assert_eq!(fetch().await, Ok(true), "a restored cluster does not know every disk");

    assert_eq!(host.run(Work::Delete(unknown)).await, JobResult::Done);
    run(host, pool, remove_all(9)).await.unwrap();
    assert!(fetch().await.unwrap_err().contains("has no copy"));
    assert!(run(host, pool, store(image, 10)).await.unwrap_err().contains("no host that has the image"));
}

#[tokio::test]
async fn copy_stays_until_nothing_needs_it() {
    let host = Host::new(&TestAuthority::new(), "h1", NO_LIBVIRT);
    let (mount, image) = (host.mount("ext4", "128M"), host.import().await);
    let pool = PoolRef { kind: PoolKind::SharedDirectory { path: mount.path.clone() }, ..mount.pool.clone() };
    let in_pool = |script: &str| shell(&format!("cd {}; {script}", mount.path));

    in_pool("fallocate -l $(($(df --output=avail -B1 . | tail -1) - 4000000)) filler");
    assert!(run(&host, &pool, store(image, 1)).await.unwrap_err().contains("free some space"));
    in_pool("rm filler; sync -f .");
    run(&host, &pool, store(image, 1)).await.unwrap();
    // A copy that was cut off is replaced, and what a crash has left goes.
    in_pool(&format!("cd .berth-images-*; truncate -s 1M *; touch {image}.1.part-1"));
    run(&host, &pool, store(image, 2)).await.unwrap();
    assert_eq!(in_pool("cd .berth-images-*; stat -c '%n %a %s' *").trim(), format!("{image}.2 600 2097152"));
    in_pool("printf 'QFI\\373' > unknown.qcow2");
    assert!(run(&host, &pool, remove_all(3)).await.unwrap_err().contains("unknown.qcow2"), "it may need any image");
    in_pool("rm unknown.qcow2");

    check_copies(&host, &pool, image).await;
    assert_eq!(in_pool("ls -A | grep -v lost").trim(), format!(".berth-pool-{}", pool.uid));
}

#[tokio::test]
async fn damaged_copy_does_not_become_an_image() {
    let host = Host::new(&TestAuthority::new(), "h1", NO_LIBVIRT);
    let (path, image) = (host.root.path().display().to_string(), host.import().await);
    let pool = host.add_pool(PoolKind::SharedDirectory { path: path.clone() });
    run(&host, &pool, store(image, 1)).await.unwrap();
    shell(&format!("cd {path}/.berth-images-*; echo rot | dd of=$(ls) seek=9 conv=notrunc"));
    fs::remove_file(host.image_path(image)).unwrap();
    assert!(run(&host, &pool, PoolImageWork::Fetch(image)).await.unwrap_err().contains("another digest"));
    assert!(!host.image_path(image).exists());
}
