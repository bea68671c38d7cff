//! Random histories of jobs and dying hosts: the invariants hold, no file is forgotten, and snapshots of the state are
//! complete.

use std::collections::{BTreeMap, BTreeSet};

use berth_model::host::Liveness;
use berth_model::session::{Report, VmReport};
use berth_model::storage::DiskFile;
use berth_model::testing::{host_uid, name, vm_spec, vm_uid, volume_uid};
use berth_model::vm::{DomainState, RunStrategy, StopReason, VmSpec};
use berth_model::volume::DiskBus;
use berth_model::{Bytes, Name, Stamp, Uid, VolumeUid};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::storage::{BootContent, BootDisk, NewObject, RestoredParts, SnapshotSource, StorageCommand, VolumeContent};
use crate::testing::storage::{create_snapshot, create_volume_in, finish_job, move_volume, new_object};
use crate::testing::{World, delete_vm_command, report_host_command};
use crate::{Body, Cluster, Precondition, record};

const ANY: Precondition = Precondition { revision: None };
const POOLS: [&str; 4] = ["local", "fast", "nfs", "san"];

pub(super) fn pick<T>(items: impl IntoIterator<Item = T>, number: usize) -> Option<T> {
    let mut items: Vec<_> = items.into_iter().collect();
    number.checked_rem(items.len()).map(|index| items.swap_remove(index))
}

/// The command of this kind for the objects that `a` and `b` select. `serial` is unique in the history.
pub(super) fn command(world: &World, serial: u32, kind: u8, a: usize, b: usize) -> Option<Body> {
    let (cluster, object_name) = (&world.cluster, format!("n{serial}"));
    let (vm, volume) = (pick(cluster.vms.values(), a), pick(cluster.volumes.keys().copied(), b));
    let any_disk = pick(cluster.volumes.keys().copied().chain(cluster.vms.keys().map(|vm| VolumeUid(vm.0))), a);
    let (snapshot, running) = (pick(cluster.storage.snapshots.values(), a), pick(cluster.running_jobs(), a));
    let (pool, number) = (POOLS[b % POOLS.len()], if b.is_multiple_of(2) { 1 } else { 2 });
    let (host, job, project) = (host_uid(number.into()), new_object(&object_name).uid, Name::default_project());
    let create_vm = |content| {
        let spec = Box::new(VmSpec { run: RunStrategy::Halted, ..vm_spec(1, Bytes::mib(64)) });
        let boot = BootDisk { content, class: (b < 128).then(|| name(pool)), is_retained: a.is_multiple_of(3) };
        let vm = NewObject { uid: vm_uid((1000 + serial).into()).0, ..new_object(&object_name) };
        StorageCommand::CreateVm { vm, spec, boot }.into()
    };
    Some(match kind {
        0 | 1 => create_vm(BootContent::Image),
        2 => create_vm(BootContent::Vm(vm?.uid())),
        3 => create_vm(BootContent::Snapshot(snapshot?.name.clone())),
        4 => create_vm(BootContent::Volume(volume?)),
        5 | 6 => create_volume_in(serial, pool, VolumeContent::Spec),
        7 => create_volume_in(serial, pool, VolumeContent::Volume(any_disk?)),
        8..=10 => {
            let vm = vm?.uid();
            world.assign_command(vm, host, world.resources_on_host(vm, host, [2 + serial % 6], 0))
        }
        11 | 12 => Body::AttachDisk {
            vm: vm?.uid(),
            volume: volume?,
            bus: DiskBus::Virtio,
            read_only: false,
            serial: None,
            expect: ANY,
        },
        13 => Body::DetachDisk { vm: vm?.uid(), volume: vm?.spec.disks.first()?.volume, expect: ANY },
        14 => delete_vm_command(vm?.uid()),
        15 => Body::DeleteVolume { volume: volume?, expect: ANY },
        16 | 17 => move_volume(&object_name, any_disk?, pool),
        18 => StorageCommand::MoveVolume { job, volume: any_disk?, class: None, host: Some(host), expect: ANY }.into(),
        19 | 20 => StorageCommand::MoveVm { job, vm: vm?.uid(), host, expect: ANY }.into(),
        21 => create_snapshot(&object_name, SnapshotSource::Vm(vm?.uid()), (b < 128).then_some("vault")),
        22 => create_snapshot(&object_name, SnapshotSource::Volume(any_disk?), (b < 128).then_some(pool)),
        23 => StorageCommand::RestoreSnapshot {
            job,
            project,
            name: snapshot?.name.clone(),
            expect: ANY,
            parts: RestoredParts::Disks,
        }
        .into(),
        24 => StorageCommand::DeleteSnapshot { project, name: snapshot?.name.clone(), expect: ANY }.into(),
        25 => StorageCommand::ProtectVolume { volume: any_disk?, is_protected: b < 128, expect: ANY }.into(),
        26 => Body::UpdateVolume {
            volume: volume_uid(b as u128 % 9),
            size: Some(Bytes::gib(2)),
            limits: None,
            expect: ANY,
        },
        27 => StorageCommand::CancelJob { job: running.filter(|job| !job.copies.is_empty())?.meta.uid }.into(),
        28 => Body::SetLiveness { host, liveness: if a < 64 { Liveness::Lost } else { Liveness::Alive } },
        29 => Body::ConfirmDead { host, expect: ANY },
        30..=33 => host_report(cluster, number),
        _ => finish_job(running?, b >= 64 || running?.copies.is_empty()),
    })
}

/// A host has done all that it should: its VMs are stopped, and deleted and evicted ones are gone.
fn host_report(cluster: &Cluster, number: u32) -> Body {
    let host = &cluster.hosts[&host_uid(number.into())];
    let placed = cluster.vms_on(host.uid()).map(|vm| {
        let epoch = vm.assignment.as_ref().unwrap().epoch;
        let mut observed = berth_model::testing::observed(epoch, DomainState::Stopped(StopReason::NeverStarted));
        observed.plug_count = vm.plug_count;
        let gone = VmReport::Gone(Stamp { epoch, ..Stamp::default() });
        (vm.uid(), if vm.meta.is_deleting() { gone } else { VmReport::Seen(observed) })
    });
    let evicted = host.evictions.iter().map(|eviction| (eviction.vm, VmReport::Gone(eviction.stamp)));
    report_host_command(number, Report { number: 2, vms: placed.chain(evicted).collect(), ..Report::default() })
}

/// The files that only a job removes: all but those that a host creates by itself in the built-in pool.
fn job_files(cluster: &Cluster) -> BTreeMap<Uid, DiskFile> {
    let files = cluster.all_files().filter(|file| file.pool.as_str() != "local" || !file.is_created_on_use);
    files.map(|file| (file.id, file)).collect()
}

/// Returns the names of the commands that succeeded.
fn check_history(steps: &[(u8, usize, usize)]) -> BTreeSet<&'static str> {
    let (mut world, mut succeeded) = (World::with_pools(), BTreeSet::new());
    for (serial, (kind, a, b)) in (1..).zip(steps) {
        let Some(body) = command(&world, serial, *kind, *a, *b) else { continue };
        let before = world.cluster.clone();
        if world.apply(body.clone()).is_err() {
            assert!(world.cluster == before, "{body:?} was rejected, but changed something");
            continue;
        }
        succeeded.insert(body.name());
        let is_removed = |file: &DiskFile| {
            let mut removals = before.running_jobs().filter(|job| job.copies.is_empty());
            body.name() == "FinishJob" && removals.any(|job| job.files().any(|removed| removed.id == file.id))
        };
        let remaining = job_files(&world.cluster);
        for file in job_files(&before).values() {
            assert!(remaining.contains_key(&file.id) || is_removed(file), "{body:?} forgot {file:?}");
        }
    }
    assert!(record::decode_snapshot(&record::encode_snapshot(&world.cluster).unwrap()).unwrap() == world.cluster);
    succeeded
}

fn histories() -> impl Strategy<Value = Vec<(u8, usize, usize)>> {
    vec((0..42_u8, 0..256_usize, 0..256_usize), 1..150)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, ..ProptestConfig::default() })]

    #[test]
    fn no_file_is_forgotten_or_removed_in_use(steps in histories()) {
        check_history(&steps);
    }
}

/// Without this test, the property could hold only because most commands are rejected.
#[test]
fn histories_contain_every_kind_of_job() {
    use proptest::strategy::ValueTree as _;
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let names: BTreeSet<_> =
        (0..40).flat_map(|_| check_history(&histories().new_tree(&mut runner).unwrap().current())).collect();
    for name in ["MoveVm", "MoveVolume", "RestoreSnapshot", "DeleteSnapshot", "CancelJob", "ConfirmDead"] {
        assert!(names.contains(name), "{name} never succeeded");
    }
}
