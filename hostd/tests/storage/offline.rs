//! Disks that no guest uses.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use berth_model::image::Sha256Digest;
use berth_model::storage::*;
use berth_model::{Bytes, Incarnation, Revision, VolumeUid};
use berth_pki::Role;
use berth_pki::ticket::{self, Right, Ticket};

use crate::fixture::*;
use crate::trust::TestAuthority;

pub(crate) const NO_LIBVIRT: &str = "test:///default";
pub(crate) const CONTENT: [&str; 3] = ["read -P 7 1M 1M", "read -P 1 2M 1M", "read -P 0 3M 27M"];

/// Takes a snapshot in a pool, restores it, damages it, and deletes it.
pub(crate) async fn check_snapshots(host: &Host, pool: &PoolRef, image: Sha256Digest, method: CopyMethod) {
    let volume = host.fill(new_disk(pool, Some(image))).await;
    host.io(&volume, &["write -P 1 2M 1M"]);
    let (snapshot, restored) = (new_disk(pool, Some(image)), new_disk(&local(), None));
    // The second task finds the target complete, as after a restart of the daemon.
    for _ in 0..2 {
        assert_eq!(
            host.copy(None, POINT_IN_TIME, CopyTask { is_snapshot: true, ..copy(&volume, &snapshot) }).await,
            Ok(method)
        );
        host.io(&volume, &["write -P 2 2M 1M"]);
    }
    host.copy(None, POINT_IN_TIME, copy(&snapshot, &restored)).await.unwrap();
    host.io(&restored, &CONTENT);
    host.io(&snapshot, &["write -P 3 2M 512"]);
    let error = host.copy(None, POINT_IN_TIME, copy(&snapshot, &new_disk(&local(), None))).await.unwrap_err();
    assert!(error.contains("is damaged"), "{error}");
    for disk in [volume, snapshot] {
        assert_eq!(host.run(Work::Delete(disk.clone())).await, JobResult::Done);
        assert!(!host.path(&disk).exists());
    }
}

#[tokio::test]
async fn snapshots_are_verified_on_each_file_system() {
    let host = Host::new(&TestAuthority::new(), "h1", NO_LIBVIRT);
    let image = host.import().await;
    for (file_system, method) in
        [("ext4", CopyMethod::FullCopy), ("xfs", CopyMethod::Reflink), ("btrfs", CopyMethod::Reflink)]
    {
        let mount = host.mount(file_system, "320M");
        check_snapshots(&host, &mount.pool, image, method).await;
        assert_eq!(shell(&format!("find {} -type f", mount.path)).lines().count(), 1, "only the marker is left");
        let (pool, value) = (mount.pool.clone(), new_id());
        for (proof, is_ready) in
            [(ShareProof::Expect(value), false), (ShareProof::Write(value), true), (ShareProof::Expect(value), true)]
        {
            let state =
                Arc::clone(&host.tasks).probe_pool(PoolProbe { proof: Some(proof), ..first_probe(&pool) }).await;
            assert_eq!(matches!(state, PoolOnHost::Ready { .. }), is_ready, "{state:?}");
        }
        drop(mount);
        let result = host.run(Work::Delete(new_disk(&pool, None))).await;
        assert!(format!("{result:?}").contains("has no marker"), "{result:?}");
    }
}

#[tokio::test]
async fn preallocated_disks_have_all_their_space() {
    let host = Host::new(&TestAuthority::new(), "h1", NO_LIBVIRT);
    let image = host.import().await;
    let mount = host.mount("xfs", "320M");
    let pool = PoolRef { preallocates: true, ..mount.pool.clone() };
    let stored_mib = |disk| (fs::metadata(host.path(disk)).unwrap().blocks() * 512) >> 20;
    check_snapshots(&host, &pool, image, CopyMethod::Reflink).await;

    let created = host.fill(new_disk(&pool, Some(image))).await;
    assert!(stored_mib(&created) >= 30);
    host.io(&created, &["write -P 1 2M 1M"]);
    let (cloned, thin, moved) =
        (new_disk(&pool, Some(image)), new_disk(&local(), Some(image)), new_disk(&pool, Some(image)));
    assert_eq!(host.copy(None, POINT_IN_TIME, copy(&created, &cloned)).await, Ok(CopyMethod::FullCopy));
    host.copy(None, POINT_IN_TIME, copy(&created, &thin)).await.unwrap();
    host.copy(None, CopyMode::Move, copy(&thin, &moved)).await.unwrap();
    for disk in [&cloned, &moved] {
        assert!(stored_mib(disk) >= 30);
        host.io(disk, &CONTENT);
        let findings = shell(&format!("qemu-img check {}", host.path(disk).display()));
        assert!(findings.contains("100.00% allocated"), "{findings}");
    }
    assert!(stored_mib(&thin) < 5);

    let mut large = new_disk(&pool, None);
    large.file.size = Bytes::gib(1);
    let error = host.copy(None, POINT_IN_TIME, CopyTask { source: None, ..copy(&large, &large) }).await.unwrap_err();
    assert!(error.contains("free"), "{error}");
}

#[tokio::test]
async fn moved_disk_is_not_created_again() {
    let host = Host::new(&TestAuthority::new(), "h1", NO_LIBVIRT);
    let mut source = new_disk(&local(), None);
    source.file.is_created_on_use = true;
    host.copy(None, CopyMode::Move, copy(&source, &new_disk(&local(), None))).await.unwrap();
    host.run(Work::Delete(source.clone())).await;
    let result = host.run(Work::Export(source)).await;
    assert!(format!("{result:?}").contains("was moved to"), "{result:?}");
}

#[tokio::test]
async fn host_reads_only_what_its_ticket_names() {
    let authority = TestAuthority::new();
    let [first, second] = ["h1", "h2"].map(|name| Host::new(&authority, name, NO_LIBVIRT));
    let (address, digest) = (first.serve().await, first.import().await);
    let peer = |right, vm_uid, holder: &str| {
        let expires_at_ms = berth_hostd::clock::now().wall.as_millis() + 50_000;
        let ticket = Ticket {
            vm_uid,
            epoch: 0,
            incarnation: 0,
            right,
            holder: holder.into(),
            nonce: ticket::fresh_nonce().unwrap(),
            expires_at_ms,
        };
        Peer {
            name: "h1".parse().unwrap(),
            address: address.clone(),
            ticket: ticket::sign(&authority.credentials(Role::Controller, "c1"), &ticket).unwrap(),
        }
    };
    for from in [
        peer(Right::ReadDisk, digest.to_string(), "h2"),
        peer(Right::ReadImage, "other".into(), "h2"),
        peer(Right::ReadImage, digest.to_string(), "h3"),
    ] {
        let result = second.run(Work::FetchImage { digest, from }).await;
        assert!(format!("{result:?}").contains("ticket rejected"), "{result:?}");
    }
    assert_eq!(
        second.run(Work::FetchImage { digest, from: peer(Right::ReadImage, digest.to_string(), "h2") }).await,
        JobResult::Done
    );

    let source = first.fill(new_disk(&local(), Some(digest))).await;
    first.io(&source, &["write -P 1 2M 1M"]);
    fs::write(first.path(&source).with_extension("firmware"), "state").unwrap();
    let targets = [Some(digest), None].map(|image| new_disk(&local(), image));
    for target in &targets {
        let from = Some(peer(Right::ReadDisk, format!("{}/{}", source.pool.uid, source.file.id), "h2"));
        second.copy(None, CopyMode::Move, CopyTask { from, ..copy(&source, target) }).await.unwrap();
    }
    first.run(Work::Delete(source)).await;
    for (host, is_used) in [(&first, false), (&second, true)] {
        assert_eq!(host.run(Work::RemoveImages(vec![digest])).await, JobResult::Done);
        assert_eq!(host.image_path(digest).exists(), is_used);
    }
    for target in &targets {
        second.io(target, &CONTENT);
        assert_eq!(fs::read(second.path(target).with_extension("firmware")).unwrap(), b"state");
    }
    let (id, exported) = (new_id(), new_disk(&local(), None));
    assert_eq!(second.run_as(id, Work::Export(targets[0].clone())).await, JobResult::Done);
    std::io::copy(&mut second.tasks.open_export(id).unwrap().0, &mut fs::File::create(first.path(&exported)).unwrap())
        .unwrap();
    first.io(&exported, &CONTENT);
}

#[tokio::test]
async fn disks_are_listed_by_owner_or_by_marker() {
    let host = Host::new(&TestAuthority::new(), "h1", NO_LIBVIRT);
    let list = || host.tasks.list_disks(&DiskSearch { pools: vec![local()], skipped: [].into() }).unwrap();
    let mut first = new_disk(&local(), Some(host.import().await));
    first.file.is_created_on_use = true;
    let (volume, second, third) =
        (VolumeUid(first.file.id), new_disk(&local(), first.file.image), new_disk(&local(), None));

    // As a controller of release 0.2 asks for it.
    host.copy(None, CopyMode::Move, copy(&first, &second)).await.unwrap();
    let [found] = &list().disks[..] else { panic!("{:?}", list()) };
    assert_eq!((found.volume, found.id, found.is_standalone, found.owner), (volume, second.file.id, false, None));

    let owner = Some(DiskOwner { volume, incarnation: Incarnation(1), revision: Revision(9) });
    host.copy(None, CopyMode::Move, CopyTask { owner, ..copy(&second, &third) }).await.unwrap();
    host.run(Work::Delete(second)).await;
    let [found] = &list().disks[..] else { panic!("{:?}", list()) };
    assert_eq!((found.volume, found.id, found.is_standalone, found.owner), (volume, third.file.id, true, owner));
    assert_eq!(list().completed[&local().name], [third.file.id].into());

    fs::remove_file(host.path(&third).with_extension("json")).unwrap();
    assert_eq!(list().disks, [], "without its record, the disk is incomplete");
}
