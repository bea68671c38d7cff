//! Jobs, imports, pools, volumes and snapshots.

use berth_proto::v1;
use berth_view::{ImageView, PoolView, SnapshotView};
use insta::assert_snapshot;

use super::{meta, style};
use crate::render::{image, job, pool, snapshot, volume};

fn reflink() -> v1::Provenance {
    v1::Provenance { method: "reflink".into(), reason: "same file system".into() }
}

fn download(done_bytes: u64, total_bytes: Option<u64>, bytes_per_second: u64) -> v1::JobProgress {
    v1::JobProgress { phase: "downloading".into(), done_bytes, total_bytes, bytes_per_second }
}

#[test]
fn running_import_shows_source_and_speed() {
    let import = v1::Job {
        meta: Some(meta("j1", "j1")),
        phase: v1::JobPhase::Running.into(),
        host: "h1".into(),
        progress: Some(download(256 << 20, Some(1 << 30), 32 << 20)),
        image_import: Some(v1::ImportDetails { source: "https://files.example/a.img".into(), ..Default::default() }),
        ..Default::default()
    };
    let view =
        ImageView::from(v1::Image { meta: Some(meta("tiny", "j1")), import_job: Some(import), ..Default::default() });
    assert_snapshot!(image::show(&view, style()), @r"
    Name:  tiny
    Uid:   j1

    Import
      Phase:     Running
      Host:      h1
      Source:    https://files.example/a.img
      Checksum:  none was given
      Progress:  downloading, 25% of 1.0GiB, 32.0MiB/s, 24s left
      Started:   2026-11-21T09:14:42.000Z (3m ago)
    ");
    assert_snapshot!(image::list(&[view], style()), @r"
    NAME  SIZE  SHA256  HOSTS        AGE
    tiny  -     -       (importing)  3m
    ");
}

#[test]
fn progress_ignores_an_unknown_or_wrong_total() {
    assert_eq!(job::progress(&download(0, Some(0), 0).into()), "downloading");
    for total in [None, Some(1)] {
        assert_eq!(job::progress(&download(4096, total, 100).into()), "downloading, 4KiB, 100B/s");
    }
}

#[test]
fn pool_shows_why_a_host_cannot_use_it() {
    let space = Some(v1::PoolSpace { capacity_bytes: 4 << 30, free_bytes: 3 << 30, booked_bytes: 8 << 30 });
    let (kind, location) = ("shared-directory".into(), "/mnt/nfs".into());
    let (file_system, capabilities) = ("nfs".into(), vec!["shared".into(), "thin".into()]);
    let view = PoolView::from(v1::StoragePool {
        meta: Some(meta("nfs", "p1")),
        spec: Some(v1::StoragePoolSpec { kind, location, overcommit_percent: 400, ..Default::default() }),
        shared: true,
        ready_hosts: 1,
        space,
        hosts: vec![
            v1::PoolHost { host: "h1".into(), ready: true, space, file_system, capabilities, ..Default::default() },
            v1::PoolHost { host: "h2".into(), reason: "it is not mounted".into(), ..Default::default() },
        ],
        ..Default::default()
    });
    assert_snapshot!(pool::show(&view, style()), @r"
    Name:        nfs
    Uid:         p1
    Kind:        shared-directory
    Location:    /mnt/nfs
    Shared:      yes
    Capacity:    4.0GiB
    Free:        3.0GiB
    Booked:      8.0GiB
    Overcommit:  400%
    Revision:    42

    Hosts that can use it
      HOST  CAPACITY  FREE    BOOKED  FILE SYSTEM  CAPABILITIES
      h1    4.0GiB    3.0GiB  8.0GiB  nfs          shared, thin

    Hosts that cannot
      h2: it is not mounted
    ");
}

#[test]
fn boot_disk_is_listed_by_the_name_of_its_vm() {
    let disk = v1::Volume {
        meta: Some(meta("boot-v1", "v1")),
        spec: Some(v1::VolumeSpec { size_bytes: 1 << 30, image: "tiny".into(), ..Default::default() }),
        vm: "web".into(),
        phase: v1::VolumePhase::Held.into(),
        pool: "nfs".into(),
        boot_disk: true,
        provenance: Some(reflink()),
        ..Default::default()
    };
    assert_snapshot!(volume::list(&[disk.into()], false, style()), @r"
    NAME    SIZE  SOURCE  PHASE  VM   HOST  AGE  POOL  CLASS  METHOD   JOB
    vm/web  1GiB  tiny    Held   web  -     3m   nfs   -      reflink  -
    ");
}

#[test]
fn snapshot_shows_consistency_and_method() {
    let disk = v1::SnapshotDisk {
        volume: "data".into(),
        size_bytes: 1 << 30,
        stored_bytes: 3 << 20,
        pool: "fast".into(),
        host: "h1".into(),
        provenance: Some(reflink()),
        damage: String::new(),
    };
    let view = SnapshotView::from(v1::Snapshot {
        meta: Some(meta("monday", "s1")),
        disks: vec![disk],
        ready: true,
        consistency: "crash".into(),
        consistency_reason: "the guest has no agent".into(),
        expires_at_ms: Some(1_800_000_000_000),
        ..Default::default()
    });
    assert_snapshot!(snapshot::show(&view, style()), @r"
    Name:         monday
    Project:      default
    Uid:          s1
    Kind:         snapshot
    Source:       volume data
    Phase:        Ready
    Consistency:  crash (as after a power cut: the guest has no agent)
    Created:      2026-11-21T09:14:42.000Z (3m ago)
    Expires:      2027-01-15T08:00:00.000Z, because its VM is deleted
    Revision:     42

    Disks
      VOLUME  SIZE  STORED  POOL  HOST  METHOD
      data    1GiB  3.0MiB  fast  h1    reflink (same file system)
    ");
}
