//! Tests of the decisions about tasks, probes and images.

use std::sync::Arc;

use berth_model::host::{Liveness, StoragePool};
use berth_model::image::ImageOnHost;
use berth_model::session::Report;
use berth_model::storage::{ImageImport, ImageSource, PoolOnHost, ShareProof, Work};
use berth_model::testing::{IMAGE_SIZE, MachineShape, digest, full_report, host_uid, name, vm_spec, volume_uid};
use berth_model::{Bytes, Name};
use berth_state::storage::{SnapshotSource, StorageCommand, VolumeContent};
use berth_state::testing::storage::{create_snapshot, create_volume_in, new_object};
use berth_state::testing::{World, report_host_command};
use berth_state::{Body, Precondition};

use super::{MissingImages, ProbeRound, job_task, removable_images};

/// A host reports that it has, or no longer has, the image with this number.
fn report_image(world: &mut World, host: u32, image: u8, has_it: bool) {
    let images = vec![(digest(image), has_it.then_some(ImageOnHost::Verified { virtual_size: IMAGE_SIZE }))];
    world.apply_ok(report_host_command(host, Report { number: 2, images, ..Report::default() }));
}

fn report_little_space(world: &mut World, host: u32) {
    let mut inventory = MachineShape::with_cores(8).inventory();
    inventory.pool = StoragePool::with_rounded_free(Bytes::gib(100), Bytes::gib(10));
    world.apply_ok(report_host_command(host, full_report(inventory)));
}

#[test]
fn host_fetches_image_of_its_vm_until_it_has_it() {
    let (mut world, mut missing) = (World::with_pools(), MissingImages::default());
    let mut update = |world: &World| Vec::from_iter(missing.update(&Arc::new(world.cluster.clone())));
    let vm = world.add_vm(1, vm_spec(1, Bytes::mib(64)));
    world.assign(vm, host_uid(2), [2], 0);
    assert_eq!(update(&world), []);
    report_image(&mut world, 2, 1, false);
    for _ in 0..2 {
        assert_eq!(update(&world), [(host_uid(2), digest(1))]);
    }
    report_image(&mut world, 2, 1, true);
    assert_eq!(update(&world), []);
}

#[test]
fn used_and_last_copies_of_an_image_stay() {
    let mut world = World::with_pools();
    let removable =
        |world: &World| [1, 2].map(|host| removable_images(&world.cluster, &world.cluster.hosts[&host_uid(host)]));
    report_image(&mut world, 1, 9, true);
    assert_eq!(removable(&world), [vec![], vec![]], "both have space");
    report_little_space(&mut world, 1);
    report_image(&mut world, 1, 9, true);
    assert_eq!(removable(&world), [vec![digest(1), digest(9)], vec![]]);
    report_image(&mut world, 1, 9, false);

    let mut alone = world.clone();
    alone.set_liveness(host_uid(2), Liveness::Lost);
    assert_eq!(removable(&alone), [vec![], vec![]]);
    let mut in_use = world.clone();
    let vm = in_use.add_vm(1, vm_spec(1, Bytes::mib(64)));
    in_use.assign(vm, host_uid(1), [2], 0);
    assert_eq!(removable(&in_use), [vec![], vec![]]);
    report_little_space(&mut world, 2);
    assert_eq!(removable(&world).concat(), [digest(1)], "only one of two full hosts removes it");
}

#[test]
fn shared_directory_must_show_the_value_just_written() {
    let (world, mut round) = (World::with_pools(), ProbeRound::default());
    let (view, value) = (&world.cluster, new_object("value").uid);
    let pool = view.pool(&name("nfs")).unwrap();
    let [writer, reader] = round.writers(view, pool)[..] else { panic!("both hosts have the pool") };
    assert!(!ProbeRound::write_probe(pool, value).may_initialise, "an empty mount point must not become the pool");
    assert!(round.record_write(pool, writer, value, view.pool_on_host(pool, writer.uid()).unwrap()));
    let probe = round.probe(view, pool, reader).unwrap();
    assert_eq!((probe.proof, probe.may_initialise), (Some(ShareProof::Expect(value)), false));

    round.advance();
    assert!(!round.record_write(pool, writer, value, &PoolOnHost::Unavailable { reason: "it hangs".into() }));
    assert_eq!(round.probe(view, pool, reader), Err(PoolOnHost::Unavailable { reason: "on host h1: it hangs".into() }));
}

#[test]
fn another_host_writes_when_all_proven_ones_are_dead() {
    for pool in ["nfs", "vault"] {
        let (mut world, mut round) = (World::with_pools(), ProbeRound::default());
        let pool = &world.cluster.pool(&name(pool)).unwrap().clone();
        let note = |world: &mut World, state| {
            world.apply_ok(StorageCommand::NotePools { host: host_uid(2), pools: vec![(pool.meta.uid, state)] }.into());
        };
        let (first, second) = (world.cluster.hosts[&host_uid(1)].clone(), world.cluster.hosts[&host_uid(2)].clone());
        round.record_write(pool, &first, pool.meta.uid, world.cluster.pool_on_host(pool, first.uid()).unwrap());
        round.advance();
        let writers =
            |world: &World| round.writers(&world.cluster, pool).iter().map(|host| host.uid()).collect::<Vec<_>>();
        note(&mut world, PoolOnHost::Unavailable { reason: "it is not mounted".into() });
        world.add_running_vm(1, vm_spec(1, Bytes::mib(64)), 1);
        world.set_liveness(host_uid(1), Liveness::Lost);
        assert_eq!(writers(&world), [], "its VMs may still use the original");
        assert!(format!("{:?}", round.probe(&world.cluster, pool, &second)).contains("berth host confirm-dead"));
        world.apply_ok(Body::ConfirmDead { host: host_uid(1), expect: Precondition::default() });
        assert_eq!(writers(&world), [host_uid(2)]);

        note(&mut world, PoolOnHost::Unavailable { reason: format!("it {}", ShareProof::MISMATCH) });
        let state = round.probe(&world.cluster, pool, &second).unwrap_err();
        assert!(format!("{state:?}").contains("berth host remove"));
        note(&mut world, state);
        assert_eq!(writers(&world), [], "it is known to have a copy");
    }
}

#[test]
fn import_may_not_reach_other_hosts() {
    let mut world = World::with_pools();
    let request = ImageImport { source: ImageSource::Urls(vec!["http://a".into()]), checksum: None, secret: None };
    world.apply_ok(StorageCommand::ImportImage { image: new_object("new"), request, is_refresh: false }.into());
    let Some((_, Work::Import { management_subnets, .. })) = job_task(&world.cluster, world.job("new"), |_, _, _| None)
    else {
        panic!("the import has no task")
    };
    assert!(management_subnets.contains(&"10.0.0.2/32".parse().unwrap()), "{management_subnets:?}");
}

#[test]
fn backup_waits_for_removal_in_its_series() {
    let mut world = World::with_pools();
    world.apply_ok(create_volume_in(1, "nfs", VolumeContent::Spec));
    let back_up = |snapshot| create_snapshot(snapshot, SnapshotSource::Volume(volume_uid(1)), Some("vault"));
    for snapshot in ["first", "second"] {
        world.apply_ok(back_up(snapshot));
        world.finish_jobs(true);
    }
    let (project, expect) = (Name::default_project(), Precondition::default());
    world.apply_ok(StorageCommand::DeleteSnapshot { project, name: name("second"), expect }.into());
    let removal = berth_state::testing::storage::finish_job(world.cluster.running_jobs().next().unwrap(), true);
    world.apply_ok(back_up("third"));
    assert!(job_task(&world.cluster, world.job("third"), |_, _, _| None).is_none());
    world.apply_ok(removal);
    let Some((_, Work::Copy { copies, .. })) = job_task(&world.cluster, world.job("third"), |_, _, _| None) else {
        panic!("the backup has no task")
    };
    assert_eq!(copies[0].parent, Some(world.job("first").copies[0].target.id));
}

#[test]
fn imported_image_is_copied_off_cordoned_hosts() {
    use berth_model::image::ImageSpec;
    use berth_model::storage::{ImportedImage, JobResult};

    let mut world = World::with_migrating_hosts();
    let request = ImageImport { source: ImageSource::Upload { size: IMAGE_SIZE }, checksum: None, secret: None };
    world.apply_ok(StorageCommand::ImportImage { image: new_object("new"), request, is_refresh: false }.into());
    let result = JobResult::Imported(ImportedImage {
        spec: ImageSpec { sha256: digest(9), virtual_size: IMAGE_SIZE },
        source_sha256: digest(9),
        source_size: IMAGE_SIZE,
        source_format: "raw".into(),
    });
    let (job, host) = (world.job("new").meta.uid, world.job("new").host.unwrap());
    world.apply_ok(StorageCommand::FinishJob { job, host, result }.into());
    for host in [1, 2] {
        report_image(&mut world, host, 9, true);
    }
    for (host, expected) in [(1, vec![]), (2, vec![(host_uid(3), digest(9))])] {
        let patch = Box::new(berth_state::HostPatch { cordoned: Some(true), ..Default::default() });
        world.apply_ok(berth_state::Body::UpdateHost { host: host_uid(host), patch, expect: Precondition::default() });
        assert_eq!(Vec::from_iter(MissingImages::default().update(&Arc::new(world.cluster.clone()))), expected);
    }
}
