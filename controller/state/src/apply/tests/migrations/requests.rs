//! What is checked when a migration is requested and booked, and what it prevents meanwhile.

use berth_model::access::Right;
use berth_model::host::Liveness;
use berth_model::mobility::{ClusterMobilitySpec, MigrationCause, MigrationLimits, MigrationMethod};
use berth_model::testing::MachineShape;
use berth_model::vm::{Machine, NicSpec, Resources, VmSpec};
use berth_model::{Actor, HostUid, Uid};

use super::*;
use crate::testing::migration::{request_migration, running_machine};
use crate::testing::storage::move_volume;
use crate::testing::{create_project_command, create_vm_command, delete_vm_command};
use crate::{HostPatch, Rejection};

fn request(vm: VmUid, to: Option<HostUid>, priority: Option<i32>, cause: MigrationCause) -> Body {
    MigrationCommand::Request { uid: Uid::from_bits(1), vm, to, method: MigrationMethod::Live, cause, priority }.into()
}

#[test]
fn migration_needs_cluster_version_3() {
    let mut world = World::with_version(2);
    world.add_host(1, MachineShape::with_cores(8).inventory());
    let vm = world.add_vm(1, vm_spec(1, Bytes::mib(64)));
    let rejection = world.apply_rejected(request_migration(Uid::from_bits(1), vm));
    assert!(matches!(rejection, Rejection::NeedsClusterVersion { required_version: 3, .. }));
}

#[test]
fn migration_of_unfit_vm_is_rejected() {
    let (mut world, vm) = running_vm();
    let to = |host| request(vm, Some(host_uid(host)), None, MigrationCause::Request);
    assert_rejected(&mut world, to(1), "already runs on host h1");
    assert_rejected(&mut world, to(9), "there is no host");

    let mut queued = world.clone();
    queued.queue_migration(vm);
    assert_rejected(&mut queued, to(2), "is being migrated");

    let mut stopping = world.clone();
    stopping.apply_ok(Body::StopVm { vm, force: false, expect: ANY });
    assert_rejected(&mut stopping, to(2), "not running");

    let mut downgraded = world.clone();
    downgraded.add_host(1, MachineShape::with_cores(8).inventory());
    downgraded.report_vm_state(1, vm, DomainState::Running);
    assert_rejected(&mut downgraded, to(2), "cannot migrate");

    world.apply_ok(create_volume_in(3, "fast", VolumeContent::Spec));
    world.apply_ok(Body::AttachDisk {
        vm,
        volume: volume_uid(3),
        bus: DiskBus::Virtio,
        read_only: true,
        serial: None,
        expect: ANY,
    });
    assert_rejected(&mut world, to(2), "read-only");
}

#[test]
fn book_rechecks_what_changed_since_the_plan() {
    let (world, vm) = migrating_vm(Queued);
    let (book, target) = (world.book_command(vm, 2), host_uid(2));
    let assert_refused_after = |reason: &str, change: &dyn Fn(&mut World)| {
        let mut world = world.clone();
        change(&mut world);
        assert_rejected(&mut world, book.clone(), reason);
    };
    let apply = |body: Body| move |world: &mut World| _ = world.apply_ok(body.clone());
    let patch = Box::new(HostPatch { cordoned: Some(true), ..HostPatch::default() });
    assert_refused_after("cordoned", &apply(Body::UpdateHost { host: target, patch, expect: ANY }));
    assert_refused_after("no heartbeats", &|world| world.set_liveness(target, Liveness::Suspect));
    assert_refused_after("h1 sends no heartbeats", &|world| world.set_liveness(host_uid(1), Liveness::Suspect));
    assert_refused_after("belongs to VM", &|world| _ = world.add_running_vm(2, vm_spec(1, Bytes::mib(64)), 2));
    assert_refused_after("pool fast", &|world| world.note_pools(2, Bytes::mib(1)));
    assert_refused_after("job", &apply(create_snapshot("first", SnapshotSource::Vm(vm), None)));
    assert_refused_after("detached", &apply(Body::DetachDisk { vm, volume: volume_uid(1), expect: ANY }));
    assert_refused_after("outdated", &apply(cancel(&world, vm)));
    assert_refused_after("outdated", &apply(book.clone()));
    let mut older = migrating_inventory();
    older.machines.machine_types = vec!["pc-q35-6.0".into()];
    assert_refused_after("pc-q35-7.2", &apply(report_host_command(2, full_report(older))));
}

#[test]
fn book_needs_requested_host_and_fitting_resources() {
    let (mut world, vm) = running_vm();
    world.apply_ok(request(vm, Some(host_uid(3)), None, MigrationCause::Request));
    let (elsewhere, migration) = (world.book_command(vm, 2), Uid::from_bits(1));
    assert_eq!(world.apply_rejected(elsewhere), Rejection::PlanOutdated);
    let resources = Resources::default();
    let empty = MigrationCommand::Book { migration, host: host_uid(3), resources, file_ids_from: migration };
    assert_eq!(world.apply_rejected(empty.into()), Rejection::PlanOutdated);
    world.confirm_dead(3);
    assert_eq!(world.migration(vm).state, Aborted);
}

#[test]
fn limits_count_migrations_under_way() {
    let mut world = World::with_migrating_hosts();
    let spec = ClusterMobilitySpec { limits: MigrationLimits { per_cluster: 2, per_host: 1 }, ..Default::default() };
    world.apply_ok(MigrationCommand::SetClusterMobility { spec, expect: ANY }.into());
    let [first, second, third, fourth] =
        [(1, 1), (2, 1), (3, 3), (4, 2)].map(|(vm, host)| world.add_running_vm(vm, vm_spec(1, Bytes::mib(64)), host));
    world.migrate(first, (1, 2), Switched);
    for (vm, host, reason) in [(second, 3, "outgoing"), (third, 2, "incoming")] {
        world.queue_migration(vm);
        let book = world.book_command(vm, host);
        assert_rejected(&mut world, book, reason);
    }
    world.migrate(fourth, (2, 3), Booked);
    let book = world.book_command(third, 1);
    assert_rejected(&mut world, book, "the cluster has reached");
    world.report_stage(2, first, Arrived);
    world.apply_ok(world.book_command(third, 1));
}

#[test]
fn migration_under_way_freezes_vm_and_volumes() {
    let (mut world, vm) = running_vm();
    world.apply_ok(create_volume_in(3, "nfs", VolumeContent::Spec));
    let spec = VmSpec { machine: running_machine(), ..world.current_vm(vm).spec.clone() };
    let changes = [
        Body::SetVmMobility { vm, mobility: spec.mobility, machine: running_machine(), expect: ANY },
        Body::SetSpec { vm, spec: Box::new(spec), expect: ANY },
        attach(vm, 3),
        Body::DetachDisk { vm, volume: volume_uid(1), expect: ANY },
        Body::AttachNic { vm, nic: NicSpec::in_default_network(), expect: ANY },
        Body::UpdateVolume { volume: volume_uid(2), size: Some(Bytes::gib(2)), limits: None, expect: ANY },
        Body::PauseVm { vm, expect: ANY },
        Body::ResetVm { vm, expect: ANY },
        create_snapshot("during", SnapshotSource::Volume(volume_uid(2)), None),
        create_volume_in(4, "nfs", VolumeContent::Volume(volume_uid(1))),
        move_volume("move", VolumeUid(vm.0), "nfs"),
    ];
    for state in [Queued, Booked, Switched, Done] {
        let mut world = world.clone();
        let migration = world.migrate(vm, (1, 2), state);
        for change in &changes {
            let rejection = world.clone().apply(change.clone()).err();
            let expected = state.is_under_way().then(|| Rejection::VmMigrating { name: "vm-1".into(), migration });
            assert_eq!(rejection, expected, "{change:?} in {state}");
        }
        world.apply_ok(Body::SetLabels { vm, set: [("a".into(), "b".into())].into(), remove: Vec::new(), expect: ANY });
        let mut mobility = world.current_vm(vm).spec.mobility;
        mobility.migration.compression = Some(true);
        world.apply_ok(Body::SetVmMobility { vm, mobility, machine: Machine::default(), expect: ANY });
        assert_eq!(world.migration(vm).state, state);
    }
}

#[test]
fn choosing_host_or_priority_needs_host_update() {
    let (mut world, vm) = running_vm();
    let rights = |world: &World, body: Body| {
        let Body::Migration(command) = body else { panic!("not about a migration") };
        let rights = command.required_rights(&world.cluster).unwrap();
        rights.into_iter().map(|(right, _)| right).collect::<Vec<_>>()
    };
    let both = [Right::VmUpdate, Right::HostUpdate];
    assert_eq!(rights(&world, request(vm, None, None, MigrationCause::Request)), [Right::VmUpdate]);
    assert_eq!(rights(&world, request(vm, Some(host_uid(2)), None, MigrationCause::Request)), both);
    assert_eq!(rights(&world, request(vm, None, Some(900), MigrationCause::Request)), both);
    world.apply_ok(request(vm, None, None, MigrationCause::Drain));
    assert_eq!(rights(&world, cancel(&world, vm)), both);
    let operator: Actor = berth_model::testing::operator_actor();
    let booking = crate::may_ask(&world.cluster, &operator, &world.book_command(vm, 2));
    assert!(matches!(booking, Err(Rejection::InternalCommand { .. })));
}

#[test]
fn deleted_project_takes_its_migrations_along() {
    let mut world = World::with_migrating_hosts();
    world.apply_ok(create_project_command("shop", []));
    let mut create = create_vm_command(1, vm_spec(1, Bytes::mib(64)));
    let Body::CreateVm { uid: vm, project, .. } = &mut create else { panic!("not a new VM") };
    *project = name("shop");
    let vm = *vm;
    world.apply_ok(create);
    world.assign(vm, host_uid(1), [2], 0);
    world.report_running(1, vm);
    world.queue_migration(vm);
    world.apply_ok(delete_vm_command(vm));
    world.confirm_dead(1);
    assert_eq!(world.cluster.mobility.migrations.len(), 1);
    world.apply_ok(Body::DeleteProject { name: name("shop"), expect: ANY });
    assert!(world.cluster.mobility.migrations.is_empty());
}
