//! VMs that start from their backups, volumes that backups leave out, and copies of pools.

use berth_model::storage::{CopySettings, Job, JobResult, PoolKind, PoolSpec, TaskStatus, Work};
use berth_model::vm::RunStrategy;
use berth_model::{VmUid, VolumeUid};
use berth_state::testing::storage::new_object;

use super::*;
use crate::backups::RestoreSelection;
use crate::leader::tests::{advance_time, run_leader_with_hosts};
use crate::storage::job_task;
use crate::testing::Member;

fn instant(class: &str) -> RestoreOptions {
    RestoreOptions { name: "new".into(), storage_class: class.into(), is_instant: true, ..RestoreOptions::default() }
}

fn current_world() -> (World, BackupDescription) {
    let mut world = World::with_pools();
    (1..=2).for_each(|number| world.set_release(number, "0.4.0"));
    with_backup(world)
}

/// A VM that is not placed yet, and the job that fills its disks.
fn world_with_stream() -> (World, VmUid, Job) {
    let (mut world, description) = current_world();
    restore(&mut world, &description, &instant("nfs")).unwrap();
    let only_job = |world: &World| Job::clone(world.cluster.running_jobs().next().unwrap());
    world.apply_ok(finish_job(&only_job(&world), true));
    let stream = only_job(&world);
    (world, stream.vm.unwrap(), stream)
}

#[tokio::test(start_paused = true)]
async fn stream_begins_again_after_a_cancellation_that_only_its_host_knows() {
    let (mut world, vm, stream) = world_with_stream();
    world.assign(vm, host_uid(1), world.free_threads(vm, host_uid(1)), 0);
    let (member, cancelled) = (Member::of(world), stream.task_id());
    run_leader_with_hosts(&member, move |task| {
        let failure = JobResult::Failed { message: "it was cancelled".into() };
        Ok(TaskStatus::Ended(if task.id == cancelled { failure } else { JobResult::Done }))
    });
    advance_time(60).await;
    assert_eq!(member.proposed_command_names(), ["FinishJob"]);
    assert_eq!(member.committed_state().running_jobs().count(), 0);
}

#[test]
fn stream_follows_its_vm_and_holds_disks_and_backup() {
    let (mut world, vm, stream) = world_with_stream();
    let task = |world: &World| job_task(&world.cluster, &stream, |_, _, _| None).map(|(host, work)| (host.uid(), work));
    assert_eq!(task(&world), None);
    for host in [host_uid(2), host_uid(1)] {
        world.assign(vm, host, world.free_threads(vm, host), 0);
        assert!(matches!(task(&world), Some((at, Work::Stream { disks, .. })) if at == host && disks.len() == 2));
        assert_eq!(world.cluster.vm_storage(world.current_vm(vm)).job, None, "its host would not start it");
        if host == host_uid(2) {
            world.set_liveness(host, Liveness::Lost);
            world.apply_ok(Body::ConfirmDead { host, expect: ANY });
        }
    }
    let finish = |result| StorageCommand::FinishJob { job: stream.meta.uid, host: host_uid(1), result }.into();
    world.apply_rejected(finish(JobResult::Failed { message: "the pool is away".into() }));
    world.apply_rejected(delete_backup());
    world.apply_rejected(delete_vm_command(vm));
    world.apply_rejected(create_snapshot("b", SnapshotSource::Vm(vm), Some("vault")));

    world.apply_ok(create_snapshot("c", SnapshotSource::Vm(vm_uid(1)), Some("vault")));
    assert!(job_task(&world.cluster, world.job("c"), |_, _, _| None).is_some(), "backups of the original wait");
    world.apply_ok(finish(JobResult::Done));
    world.apply_ok(delete_backup());
}

#[test]
fn plan_of_a_drain_expects_the_end_of_a_stream() {
    let (mut world, vm, stream) = world_with_stream();
    world.assign(vm, host_uid(2), world.free_threads(vm, host_uid(2)), 0);
    world.report_running(2, vm);
    let plan = crate::drain::plan(&world.cluster, &world.cluster.hosts[&host_uid(2)], &[]);
    assert!(!plan.vms[0].reason.contains("must end first"), "{plan:?}");
    assert!(plan.warnings.iter().any(|warning| warning.contains(&stream.description)), "{plan:?}");
}

#[test]
fn cancelled_stream_takes_only_a_stopped_vm_and_leaves_no_half_disk() {
    let (mut world, vm, stream) = world_with_stream();
    let cancel = || StorageCommand::CancelJob { job: stream.meta.uid }.into();
    assert!(world.apply_rejected(cancel()).to_string().contains("stop the VM first"));
    world.apply_ok(Body::SetRun { vm, run: RunStrategy::Halted, expect: ANY });
    world.apply_ok(cancel());
    assert!(stream.locked_volumes().all(|volume| world.cluster.volume(volume).is_none()));
    assert_eq!(world.cluster.running_jobs().filter_map(|job| job.deleted_file()).count(), 2);
    world.apply_ok(delete_backup());
}

#[test]
fn instant_restore_needs_files_a_current_host_and_a_good_backup() {
    let (mut world, description) = world_with_backup();
    let refusal = |world: &mut World, class| restore(world, &description, &instant(class)).unwrap_err().message;
    assert!(refusal(&mut world, "nfs").contains("upgrade berth-hostd"));
    assert!(refusal(&mut world, "san").contains("cannot read from a backup"));
    let backup = backups(&world).remove(0);
    damage(&mut world, &backup);
    assert!(refusal(&mut world, "nfs").contains("not damaged"));
}

#[test]
fn excluded_volume_is_in_snapshots_but_not_in_backups() {
    let (mut world, _) = world_with_backup();
    let exclude = |volume| BackupCommand::Exclude { volume, is_excluded: true, expect: ANY }.into();
    world.apply_rejected(exclude(VolumeUid(vm_uid(1).0)));
    world.apply_ok(exclude(volume_uid(7)));
    for (title, pool, disks) in [("b", Some("vault"), 1), ("s", None, 2)] {
        world.apply_ok(create_snapshot(title, SnapshotSource::Vm(vm_uid(1)), pool));
        assert_eq!(world.job(title).copies.len(), disks);
        world.finish_jobs(true);
    }
    let saved = decode(&describe(&world.cluster, &ReversingSeal, &backups(&world)[1])).unwrap();
    assert_eq!(saved.backup.facts.excluded.len(), 1);
}

#[test]
fn selection_takes_the_newest_good_backup_of_missing_vms() {
    let (mut world, _) = world_with_backup();
    for title in ["b", "c"] {
        world.pass_time(Millis::seconds(60));
        world.apply_ok(create_snapshot(title, SnapshotSource::Vm(vm_uid(1)), Some("vault")));
        world.finish_jobs(true);
    }
    let all = backups(&world);
    damage(&mut world, &all[2]);
    let chosen = |world: &World, before| -> String {
        let selection = RestoreSelection { before, ..RestoreSelection::default() };
        selection.newest_backups(&world.cluster).iter().map(|backup| backup.name.as_str()).collect()
    };
    assert_eq!(chosen(&world, None), "");
    world.set_liveness(host_uid(1), Liveness::Lost);
    world.apply_ok(Body::ConfirmDead { host: host_uid(1), expect: ANY });
    world.apply_ok(delete_vm_command(vm_uid(1)));
    assert_eq!([chosen(&world, None), chosen(&world, Some(all[1].meta.created_at))], ["b", "a"]);
}

#[test]
fn only_a_new_pool_becomes_a_copy_and_it_takes_no_backups() {
    let (mut world, _) = world_with_backup();
    let spec = PoolSpec {
        kind: PoolKind::BackupDirectory { path: "/mnt/far".into() },
        overcommit_percent: 100,
        preallocates: false,
        server: None,
    };
    world.apply_ok(StorageCommand::CreatePool { pool: new_object("far"), spec }.into());
    let follow = |pool, source| {
        let settings = Some(CopySettings { source: name(source), keeps_deleted: Millis(1000), bandwidth: None });
        BackupCommand::SetCopy { pool: name(pool), settings }.into()
    };
    for (pool, source) in [("vault", "far"), ("far", "far"), ("far", "nfs")] {
        world.apply_rejected(follow(pool, source));
    }
    world.apply_ok(follow("far", "vault"));
    let rejection = world.apply_rejected(create_snapshot("b", SnapshotSource::Vm(vm_uid(1)), Some("far")));
    assert!(rejection.to_string().contains("is a copy"), "{rejection}");
    world.apply_rejected(BackupCommand::DetachPool { pool: name("vault"), expect: ANY }.into());
}

#[test]
fn client_without_years_keeps_them() {
    let mut world = World::with_pools();
    for (yearly, keeps_years, expected) in [(5, false, 5), (0, true, 5), (0, false, 0)] {
        let retention = Retention { yearly, last: 1, ..Retention::default() };
        let put =
            vec![ScheduleRequest { name: "s".into(), saves_state: true, retention, keeps_years, ..Default::default() }];
        world.apply_ok(
            set_schedules(&world.cluster, "vault", &ScheduleChanges { put, remove: Vec::new() }).unwrap().unwrap(),
        );
        assert_eq!(
            world.cluster.pool(&name("vault")).unwrap().backups.schedules[&name("s")].retention.yearly,
            expected
        );
    }
}

#[test]
fn adopted_disk_ends_an_outdated_stream_and_gets_its_own() {
    let (mut world, _, stream) = world_with_stream();
    let (volume, backup) = stream.streamed_volumes()[0].clone();
    let disk = berth_state::storage::PresentDisk {
        volume,
        expect: ANY,
        pool: name("nfs"),
        host: None,
        id: new_object("later").uid,
        device: None,
        is_standalone: true,
        provenance: world.cluster.volumes[&volume].storage.provenance.clone(),
        tree: None,
        needed_backup: Some(backup.clone()),
    };
    world.apply_ok(StorageCommand::AdoptDisks { disks: vec![disk] }.into());
    assert_eq!(
        world.cluster.running_jobs().map(|job| job.streamed_volumes()).collect::<Vec<_>>(),
        [[(volume, backup)]]
    );
    world.apply_rejected(delete_backup());
}
