//! The duty with a clock that the tests control. A host answers after two seconds.

use std::sync::Mutex;
use std::time::Duration;

use berth_model::Bytes;
use berth_model::failover::Protection;
use berth_model::host::Liveness;
use berth_model::storage::{PoolKind, PoolSpec};
use berth_model::testing::{MachineShape, digest, empty_volume_spec, host_uid, name, vm_spec, vm_uid, volume_uid};
use berth_model::volume::{VolumeSource, VolumeSpec};
use berth_state::Precondition;
use berth_state::storage::{NewObject, VolumeContent};
use berth_state::testing::World;
use berth_state::testing::storage::{POOL_CAPACITY, finish_job, new_object};

use super::*;
use crate::leader::tests::ScriptedHosts;
use crate::leader::{self, AnyDuty};
use crate::testing::Member;

type Answer = Result<TaskStatus, CallError>;
const DONE: Answer = Ok(TaskStatus::Ended(JobResult::Done));

/// A leader with only this duty, and the work that hosts have got from it.
struct Test {
    member: Member,
    received: Arc<Mutex<Vec<PoolImageWork>>>,
}

impl Test {
    fn start(world: World, answer: impl Fn(&PoolImageWork) -> Answer + Send + Sync + 'static) -> Self {
        let (member, received) = (Member::of(world), Arc::new(Mutex::new(Vec::new())));
        let all = Arc::clone(&received);
        let hosts = ScriptedHosts::Tasks(Box::new(move |task| {
            let Work::PoolImages { work, .. } = &task.work else { panic!("{task:?}") };
            all.lock().unwrap().push(work.clone());
            answer(work)
        }));
        let duties = |_| vec![AnyDuty::new(PoolImages::default())];
        tokio::spawn(leader::run(member.cluster_handle.clone(), Arc::new(hosts), duties));
        Self { member, received }
    }

    /// The work of the next seconds, sorted.
    async fn work_within(&self, seconds: u64) -> Vec<&'static str> {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        let describe = |work| match work {
            PoolImageWork::Store { .. } => "store",
            PoolImageWork::Fetch(_) => "fetch",
            PoolImageWork::RemoveOthers { keep, .. } if keep.contains(&digest(1)) => "keep",
            PoolImageWork::RemoveOthers { .. } => "remove",
        };
        let mut work: Vec<_> = self.received.lock().unwrap().drain(..).map(describe).collect();
        work.sort_unstable();
        work
    }

    fn noted(&self) -> Option<ImageInPool> {
        self.member.committed_state().pool(&name("nfs")).unwrap().images.get(&digest(1)).cloned()
    }

    fn finish_jobs(&self) {
        for job in self.member.committed_state().running_jobs() {
            self.member.commit_through_other_member(finish_job(job, true));
        }
    }
}

/// Two hosts, and in the pool `nfs` a free volume on the image that both have.
fn world_with_overlay(version: u32) -> World {
    let mut world = World::with_version(version);
    let spec = PoolSpec {
        kind: PoolKind::SharedDirectory { path: "/mnt/nfs".into() },
        overcommit_percent: 100,
        preallocates: false,
        server: None,
    };
    world.apply_ok(StorageCommand::CreatePool { pool: new_object("nfs"), spec }.into());
    for number in [1, 2] {
        world.add_host(number, MachineShape::with_cores(8).inventory());
        world.note_pools(number, POOL_CAPACITY);
    }
    let source = VolumeSource::Image(vm_spec(1, Bytes::mib(64)).image);
    let (volume, spec) = (
        NewObject { uid: volume_uid(1).0, ..new_object("data") },
        VolumeSpec { source, ..empty_volume_spec(Bytes::gib(1)) },
    );
    let (class, content) = (Some(name("nfs")), VolumeContent::Spec);
    world.apply_ok(StorageCommand::CreateVolume { volume, spec, class, content }.into());
    world
}

fn delete_volume() -> Body {
    Body::DeleteVolume { volume: volume_uid(1), expect: Precondition::default() }
}

#[tokio::test(start_paused = true)]
async fn image_is_stored_and_goes_after_its_last_disk() {
    for version in [3, 4] {
        let test = Test::start(world_with_overlay(version), |_| DONE);
        assert_eq!(test.work_within(600).await, ["keep", "store"]);
        assert_eq!(test.noted(), (version == 4).then_some(ImageInPool::Stored));
        assert_eq!(test.work_within(3600).await, ["keep", "store"], "the copy is checked again");
        test.member.commit_through_other_member(delete_volume());
        assert_eq!(test.work_within(600).await, [""; 0], "the file of the disk still exists");
        test.finish_jobs();
        assert_eq!(test.work_within(600).await, ["remove"]);
        assert_eq!(test.noted(), None);
    }
}

#[tokio::test(start_paused = true)]
async fn image_that_no_host_has_is_fetched_from_the_pool() {
    for version in [3, 4] {
        let mut world = world_with_overlay(version);
        world.set_liveness(host_uid(1), Liveness::Lost);
        let images = vec![(digest(1), None)];
        let report = berth_model::session::Report { number: 2, images, ..Default::default() };
        world.apply_ok(berth_state::testing::report_host_command(2, report));
        let test = Test::start(world, |_| DONE);
        assert_eq!(test.work_within(10).await, ["fetch", "keep", "store"]);
    }
}

#[tokio::test(start_paused = true)]
async fn failure_is_noted_once_and_the_copy_is_repeated() {
    let attempts = Mutex::new(0);
    let test = Test::start(world_with_overlay(4), move |work| {
        let mut attempts = attempts.lock().unwrap();
        *attempts += u32::from(matches!(work, PoolImageWork::Store { .. }));
        if *attempts > 3 {
            DONE
        } else {
            Ok(TaskStatus::Ended(JobResult::Failed { message: format!("full {attempts}") }))
        }
    });
    test.work_within(30).await;
    assert_eq!(test.noted(), Some(ImageInPool::Failed { reason: "full 1".into() }));
    test.work_within(30).await;
    assert_eq!(test.noted(), Some(ImageInPool::Stored));
    assert_eq!(test.member.proposed_command_names(), ["NotePoolImages"; 2]);
}

#[tokio::test(start_paused = true)]
async fn image_is_stored_once_a_host_is_upgraded() {
    let is_upgraded = Arc::new(Mutex::new(false));
    let seen = Arc::clone(&is_upgraded);
    let test = Test::start(world_with_overlay(4), move |_| {
        if *seen.lock().unwrap() { DONE } else { Err(CallError::Unsupported("work is missing".into())) }
    });
    test.work_within(20).await;
    assert_eq!(test.noted(), Some(ImageInPool::Unsupported));
    *is_upgraded.lock().unwrap() = true;
    test.work_within(60).await;
    assert_eq!(test.noted(), Some(ImageInPool::Stored));
}

#[tokio::test(start_paused = true)]
async fn deleted_pool_is_emptied() {
    let test = Test::start(world_with_overlay(4), |_| DONE);
    test.work_within(60).await;
    test.member.commit_through_other_member(delete_volume());
    test.finish_jobs();
    let deletion = StorageCommand::DeletePool { name: name("nfs"), expect: Precondition::default() };
    test.member.commit_through_other_member(deletion.into());
    assert_eq!(test.work_within(7200).await, ["remove"]);
}

#[test]
fn pool_needs_images_of_disks_cds_and_snapshots() {
    let mut world = World::with_failover();
    let needs = |view: &Cluster| Vec::from_iter(view.pool_image_needs().remove(&name("nfs")).unwrap());
    world.add_protected_vm(2, Protection::Off, "fast", 1);
    assert_eq!(needs(&world.cluster), []);
    let vm = world.add_protected_vm(1, Protection::On, "nfs", 1);
    let with_cd = berth_state::testing::with_changed_vm(&world.cluster, vm, |vm| {
        vm.spec.guest.media = vec![berth_model::image::ImageRef { sha256: digest(2), ..vm.spec.image.clone() }];
    });
    assert_eq!(needs(&with_cd), [(digest(1), ImageNeed::InUse), (digest(2), ImageNeed::InUse)]);

    let boot_disk = berth_model::VolumeUid(vm_uid(1).0);
    let source = berth_state::storage::SnapshotSource::Volume(boot_disk);
    world.apply_ok(berth_state::testing::storage::create_snapshot("before", source, None));
    world.finish_jobs(true);
    world.apply_ok(berth_state::testing::storage::move_volume("away", boot_disk, "fast"));
    for _ in 0..2 {
        world.finish_jobs(true);
    }
    assert_eq!(needs(&world.cluster), [(digest(1), ImageNeed::AtRest)]);

    let (project, expect) = (berth_model::Name::default_project(), Precondition::default());
    world.apply_ok(StorageCommand::DeleteSnapshot { project, name: name("before"), expect }.into());
    assert_eq!(needs(&world.cluster), [(digest(1), ImageNeed::Ending)]);
    world.finish_jobs(true);
    assert_eq!(needs(&world.cluster), []);
    for host in 1..=3 {
        world.set_liveness(host_uid(host), Liveness::Lost);
    }
    assert_eq!(needs(&world.cluster), [(digest(1), ImageNeed::AtRest)], "the pool has the last copy");
}
