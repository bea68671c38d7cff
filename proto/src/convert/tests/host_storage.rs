//! Round trips of what controllers and hosts exchange about storage.

use berth_model::host::StoragePool;
use berth_model::image::{ImageSpec, Sha256Digest};
use berth_model::session::UserData;
use berth_model::storage::*;
use berth_model::storage::{CopyOptions, GroupChange, GroupWork, InTree, PoolServer};
use berth_model::{BootId, Bytes, HostUid, Incarnation, Millis, Revision, Uid, VmUid, VolumeUid};
use proptest::prelude::*;

use crate::v1;

const DIGEST: Sha256Digest = Sha256Digest([7; 32]);

/// One disk in each kind of pool.
fn locations() -> Vec<DiskLocation> {
    let secret = SecretRef { project: "ops".parse().unwrap(), name: "keys".parse().unwrap() };
    let kinds = [
        PoolKind::Local,
        PoolKind::Directory { path: "/a".into() },
        PoolKind::SharedDirectory { path: "/b".into() },
        PoolKind::LvmThin { volume_group: "group".into(), thin_pool: "thin".into() },
        PoolKind::Block { devices: vec!["wwn-1".into()] },
        PoolKind::BackupDirectory { path: "/c".into() },
        PoolKind::Rbd(berth_model::storage::RbdPool {
            monitors: vec!["mon".into()],
            pool: "vms".into(),
            user: "berth".into(),
            secret: secret.clone(),
        }),
        PoolKind::S3 { url: "https://s3.example/b".into(), region: "north".into(), secret },
        PoolKind::SharedLvm { devices: vec!["wwn-2".into()] },
    ];
    let file = DiskFile {
        pool: "fast".parse().unwrap(),
        host: Some(HostUid(Uid::from_bits(1))),
        id: Uid::from_bits(2),
        device: Some("wwn-1".into()),
        series: Some(VolumeUid(Uid::from_bits(3))),
        size: Bytes(4096),
        image: Some(DIGEST),
        is_created_on_use: true,
        layers: Some(InTree::snapshot("tree".parse().unwrap())),
    };
    let pools = kinds.map(|kind| PoolRef {
        uid: Uid::from_bits(4),
        name: file.pool.clone(),
        preallocates: kind.has_overlays(),
        kind,
    });
    pools.map(|pool| DiskLocation { pool, file: file.clone() }).into()
}

pub(super) fn vm_storage() -> impl Strategy<Value = VmStorage> {
    let uid = || any::<u128>().prop_map(Uid::from_bits);
    let locations = prop::collection::btree_map(uid().prop_map(VolumeUid), prop::sample::select(locations()), 0..3);
    (locations, prop::option::of(uid())).prop_map(|(locations, job)| VmStorage { locations, job })
}

fn work_in_group() -> impl Iterator<Item = Work> {
    let ([job, tree, name], size, up_to) = ([1, 2, 3].map(Uid::from_bits), Bytes(4), Revision(5));
    let turns = [
        GroupChange::AddLun("wwn-3".into()),
        GroupChange::Create { job, tree, name, layer: Some(up_to), size },
        GroupChange::Grow { tree, size },
        GroupChange::Retire { tree, names: vec![name], before: up_to },
        GroupChange::Remove(up_to),
    ]
    .map(|change| GroupWork::Turn { number: Revision(6), change: Some(change), may_create_group: true });
    let unmappings = [false, true].map(|are_erased| GroupWork::Unmap { up_to, are_erased });
    let all = turns.into_iter().chain(unmappings).chain([GroupWork::Erase { up_to }]);
    all.map(|work| Work::Group { pool: locations().pop().unwrap().pool, boot: BootId("boot".into()), work })
}

#[test]
fn tasks_round_trip() {
    let (disks, vm) = (locations(), VmUid(Uid::from_bits(5)));
    let from = Peer { name: "h2".parse().unwrap(), address: "h2:7443".into(), ticket: vec![1] };
    let copy = CopyTask {
        source: Some(disks[0].clone()),
        source_volume: Some(VolumeUid(vm.0)),
        from: Some(from.clone()),
        target: disks[1].clone(),
        parent: Some(Uid::from_bits(6)),
        is_snapshot: true,
        owner: Some(owner()),
        replaced: Some(Uid::from_bits(8)),
        backup: BackupOptions { is_full: true, other_parents: vec![Uid::from_bits(9)], bandwidth: Some(Bytes(3)) },
        options: CopyOptions::default(),
        revision: Revision(7),
    };
    let sources = [
        ImageSource::Urls(vec!["a".into()]),
        ImageSource::Registry("b".into()),
        ImageSource::Upload { size: Bytes(9) },
    ];
    let imports = sources.map(|source| Work::Import {
        source,
        checksum: Some(Checksum::Sha256(DIGEST.to_string())),
        management_subnets: vec!["10.0.0.0/8".parse().unwrap()],
    });
    let copies = [CopyMode::Move, CopyMode::PointInTime { freeze: Millis(0) }].map(|mode| Work::Copy {
        vm: Some(vm),
        mode,
        copies: vec![copy.clone()],
    });
    let revision = Revision(8);
    let in_pool = [
        PoolImageWork::Store { digest: DIGEST, revision, from: Some(from.clone()) },
        PoolImageWork::Fetch(DIGEST),
        PoolImageWork::RemoveOthers { keep: [DIGEST].into(), revision },
    ]
    .map(|work| Work::PoolImages { pool: disks[2].pool.clone(), work });
    let others = [
        Work::FetchImage { digest: DIGEST, from },
        Work::RemoveImages(vec![DIGEST]),
        Work::SaveFirmware { vm, disk: disks[2].clone() },
        Work::Delete(disks[3].clone()),
        Work::Export(disks[6].clone()),
        Work::Verify { disks: vec![disks[6].clone()], bandwidth: Some(Bytes(3)) },
    ];
    for work in imports.into_iter().chain(copies).chain(in_pool).chain(work_in_group()).chain(others) {
        let task = Task {
            id: Uid::from_bits(7),
            work,
            secret: Some(UserData(vec![2])),
            access: encrypted(),
            is_cancelled: true,
        };
        assert_eq!(Task::try_from(v1::HostTask::from(&task)), Ok(task));
    }
}

#[test]
fn task_statuses_round_trip() {
    let disk =
        CopiedDisk { provenance: Provenance { method: CopyMethod::Incremental, reason: "a".into() }, stored: Bytes(1) };
    let copied =
        [SnapshotConsistency::Offline, SnapshotConsistency::Frozen, SnapshotConsistency::Crash { reason: "b".into() }]
            .map(|consistency| JobResult::Copied { disks: vec![disk.clone()], consistency });
    let image = ImportedImage {
        spec: ImageSpec { sha256: DIGEST, virtual_size: Bytes(2) },
        source_sha256: Sha256Digest([8; 32]),
        source_size: Bytes(3),
        source_format: "raw".into(),
    };
    let others = [JobResult::Done, JobResult::Imported(image), JobResult::Failed { message: "c".into() }];
    let progress = Progress { phase: "d".into(), done: Bytes(4), total: Some(Bytes(5)), bytes_per_second: 6 };
    for status in copied.into_iter().chain(others).map(TaskStatus::Ended).chain([TaskStatus::Running(progress)]) {
        assert_eq!(TaskStatus::try_from(v1::HostTaskStatus::from(&status)), Ok(status));
    }
}

#[test]
fn pool_probes_and_states_round_trip() {
    let value = Uid::from_bits(1);
    for (disk, proof) in
        locations().into_iter().zip([None, Some(ShareProof::Write(value)), Some(ShareProof::Expect(value))])
    {
        let probe = PoolProbe {
            pool: disk.pool,
            may_initialise: true,
            access: encrypted(),
            proof,
            secret: Some(UserData(vec![1])),
            server: if proof.is_some() {
                PoolServer::nfs("nas:/a", "vers=4")
            } else {
                PoolServer::iscsi(&["san".into()], "iqn.a")
            }
            .ok(),
        };
        assert_eq!(PoolProbe::try_from(v1::HostPoolProbe::from(&probe)), Ok(probe));
    }
    let ready = PoolOnHost::Ready {
        space: StoragePool { capacity: Bytes(2), free: Bytes(1) },
        capabilities: PoolCapabilities {
            locks: berth_model::storage::LockRelease::AfterLease,
            file_system: "xfs".into(),
            reflink: true,
            thin: false,
            direct_io: true,
            health: "HEALTH_OK".into(),
        },
        devices: vec![("wwn-1".into(), Bytes(3))],
    };
    for state in [ready, PoolOnHost::Unavailable { reason: "a".into() }] {
        assert_eq!(PoolOnHost::try_from(v1::HostPoolState::from(&state)), Ok(state));
    }
}

fn owner() -> DiskOwner {
    DiskOwner { volume: VolumeUid(Uid::from_bits(1)), incarnation: Incarnation(2), revision: Revision(3) }
}

#[test]
fn searches_and_listings_round_trip() {
    let (pool, id) = (locations().remove(0).pool, Uid::from_bits(4));
    let search = DiskSearch { pools: vec![pool.clone()], skipped: [pool.name.clone()].into() };
    assert_eq!(DiskSearch::try_from(v1::HostDiskSearch::from(&search)), Ok(search));
    let disk = FoundDisk {
        volume: owner().volume,
        pool: pool.name.clone(),
        id,
        device: Some("lun".into()),
        is_standalone: true,
        provenance: Some(Provenance { method: CopyMethod::Reflink, reason: "a".into() }),
        owner: Some(owner()),
        tree: None,
        needed_backup: None,
    };
    let listing =
        DiskListing { disks: vec![disk], completed: [(pool.name, [id].into())].into(), open: ["b".into()].into() };
    assert_eq!(DiskListing::try_from(v1::HostDiskListing::from(&listing)), Ok(listing));
}

fn encrypted() -> BackupAccess {
    BackupAccess { access: PoolAccess::TakeOver, key: Some(UserData(vec![4])), era: 5 }
}

#[test]
fn release_0_2_initialises_no_encrypted_pool() {
    let plain = PoolProbe { may_initialise: true, ..PoolProbe::of(locations()[6].pool.clone()) };
    assert!(v1::HostPoolProbe::from(&plain).may_initialise);
    assert!(!v1::HostPoolProbe::from(&PoolProbe { access: encrypted(), ..plain }).may_initialise);
}

#[test]
fn earlier_hosts_find_no_disk_with_layers() {
    let mut location = locations().remove(0);
    location.file.is_created_on_use = true;
    let seen = DiskLocation::try_from(v1::HostDiskLocation { layered: None, ..(&location).into() }).unwrap().file;
    assert!(seen.id != location.file.id && !seen.is_created_on_use);
}
