//! Disks in a real Ceph that no guest uses.

use std::net::Ipv4Addr;
use std::sync::Arc;

use berth_lab::Ceph;
use berth_model::session::UserData;
use berth_model::storage::*;
use berth_model::{Incarnation, Revision, VolumeUid};

use crate::fixture::*;
use crate::offline::{CONTENT, NO_LIBVIRT};
use crate::trust::TestAuthority;

fn pool_in(ceph: &Ceph, name: &str) -> PoolRef {
    let secret = SecretRef { project: "default".parse().unwrap(), name: "key".parse().unwrap() };
    let pool = RbdPool { monitors: vec![ceph.monitor().to_string()], pool: name.into(), user: "berth".into(), secret };
    PoolRef { uid: new_id(), name: "test".parse().unwrap(), kind: PoolKind::Rbd(pool), preallocates: false }
}

/// Asks again while the probe is still at work, as the leader does.
async fn probe(host: &Host, probe: PoolProbe, keyring: &str) -> String {
    let probe = PoolProbe { secret: Some(UserData(keyring.into())), ..probe };
    let started = std::time::Instant::now();
    loop {
        let state = format!("{:?}", Arc::clone(&host.tasks).probe_pool(probe.clone()).await);
        if !state.contains("pool test does not answer") || started.elapsed().as_secs() > 30 {
            return state;
        }
    }
}

fn io(ceph: &Ceph, disk: &DiskLocation, commands: &[&str]) {
    ceph.run(&format!("qemu-io -f raw -t none -c '{}' rbd:vms/berth-{}", commands.join("' -c '"), disk.file.id))
        .unwrap();
}

#[tokio::test]
async fn copies_are_clones_and_leave_nothing_behind() {
    let host = Host::new(&TestAuthority::new(), "h1", NO_LIBVIRT);
    let ceph = Ceph::up(&host.root.path().join("ceph"), Ipv4Addr::LOCALHOST).unwrap();
    let (pool, keyring) = (pool_in(&ceph, Ceph::POOL), std::fs::read_to_string(ceph.keyring()).unwrap());
    for (request, keyring, expected) in [
        (first_probe(&pool), "password", "has no key of client.berth"),
        (first_probe(&pool), &ceph.run("ceph-authtool --gen-print-key").unwrap(), "rejects the key"),
        (first_probe(&pool_in(&ceph, "other")), &keyring, "has no pool other"),
        (PoolProbe::of(pool.clone()), &keyring, "has no marker"),
        (first_probe(&pool), &keyring, "HEALTH_"),
    ] {
        let state = probe(&host, request, keyring).await;
        assert!(state.contains(expected), "{state}");
    }

    let digest = host.import().await;
    let image = Some(digest);
    let (mut volume, sibling) = tokio::join!(host.fill(new_disk(&pool, image)), host.fill(new_disk(&pool, image)));
    assert_eq!(ceph.run("rbd ls vms").unwrap().lines().count(), 3, "the image is stored once");
    io(&ceph, &volume, &["write -P 1 2M 1M"]);
    let owner = Some(DiskOwner { volume: VolumeUid(new_id()), incarnation: Incarnation(1), revision: Revision(9) });
    for is_flattened in [false, true] {
        let (snapshot, restored) = (new_disk(&pool, None), new_disk(&pool, None));
        let task = CopyTask { is_snapshot: true, ..copy(&volume, &snapshot) };
        assert_eq!(host.copy(None, POINT_IN_TIME, task).await, Ok(CopyMethod::Reflink));
        // Neither changes what the snapshot has.
        io(&ceph, &volume, &["write -P 2 2M 1M"]);
        io(&ceph, &snapshot, &["write -P 3 2M 512"]);
        assert_eq!(host.run(Work::Delete(volume)).await, JobResult::Done);
        let (task, outside) = (CopyTask { owner, ..copy(&snapshot, &restored) }, new_disk(&local(), None));
        assert_eq!(host.copy(None, POINT_IN_TIME, task).await, Ok(CopyMethod::Reflink));
        host.copy(None, POINT_IN_TIME, copy(&snapshot, &outside)).await.unwrap();
        host.io(&outside, &CONTENT);

        ceph.run(&format!("rbd snap rm vms/berth-{}@sealed", snapshot.file.id)).unwrap();
        let error = host.copy(None, POINT_IN_TIME, copy(&snapshot, &new_disk(&local(), None))).await.unwrap_err();
        assert!(error.contains("is damaged"), "{error}");
        assert_eq!(host.run(Work::Delete(snapshot)).await, JobResult::Done);
        io(&ceph, &restored, &CONTENT);
        let info = ceph.run(&format!("rbd info vms/berth-{}", restored.file.id)).unwrap();
        assert_eq!(!info.contains("parent:"), is_flattened, "{info}");
        volume = restored;
    }

    let found = host.tasks.list_disks(&DiskSearch { pools: vec![pool.clone()], skipped: [].into() }).unwrap().disks;
    assert_eq!(found.iter().map(|disk| (disk.id, disk.owner)).collect::<Vec<_>>(), [(volume.file.id, owner)]);
    for disk in [volume, sibling] {
        assert_eq!(host.run(Work::Delete(disk)).await, JobResult::Done);
    }
    crate::pool_images::check_copies(&host, &pool, digest).await;
    let left = ceph.run("rbd ls vms; rbd trash ls --all vms; rados -p vms ls | grep -e berth -e header").unwrap();
    assert_eq!(left.trim(), format!("berth-pool-{}", pool.uid));
}
