//! Tests of the targets of migrations, and of what migrations mean for other placements.

use std::collections::BTreeMap;

use berth_model::host::{Inventory, Liveness};
use berth_model::mobility::{
    ClusterMobilitySpec, MigrationFigures, MigrationOverrides, MigrationReport, MigrationStage, MigrationState,
};
use berth_model::placement::{RuleStrength, Rules, Selector, TopologyKey, VmAffinity};
use berth_model::session::{Report, VmReport};
use berth_model::testing::{MachineShape, host_uid, name, vm_spec, volume_uid};
use berth_model::vm::{Accelerator, CpuModel, Machine, Observed, VmSpec};
use berth_model::volume::DiskBus;
use berth_model::{Bytes, Condition, ConditionStatus, HostUid, Millis, VmUid};
use berth_state::mobility::MigrationCommand;
use berth_state::storage::VolumeContent;
use berth_state::testing::migration::{migrating_inventory, running, running_machine};
use berth_state::testing::storage::{POOL_CAPACITY, create_volume_in};
use berth_state::testing::{World, report_host_command};
use berth_state::{Body, HostPatch, Precondition};

use super::{host_of, patch_host, plan_and_apply};
use crate::migration::{DurationEstimator, MovePlanner, NoTarget, Outlook, find_obstacle, forecast};
use crate::{CpuUse, Improvement, MeasuredLoad, PlannerIndex, find_moves_with_load, find_rebalancing_moves};

fn small_spec(cpus: u32) -> VmSpec {
    vm_spec(cpus, Bytes::mib(128))
}

fn verdicts(world: &World, vm: VmUid) -> Vec<Option<String>> {
    forecast(&world.cluster, world.current_vm(vm), None).hosts.into_iter().map(|host| host.refusal).collect()
}

fn plan_in_turn(planner: &mut MovePlanner<'_>, world: &World, vms: &[VmUid]) -> Vec<Result<HostUid, Outlook>> {
    let plan = |vm| planner.plan_live(&world.cluster.vms[vm], None);
    vms.iter().map(plan).map(|result| result.map(|planned| planned.host).map_err(|failed| failed.outlook)).collect()
}

fn plan_one(world: &World, vm: VmUid) -> Result<HostUid, NoTarget> {
    let mut index = PlannerIndex::default();
    MovePlanner::new(&world.cluster, &mut index).plan_live(&world.cluster.vms[&vm], None).map(|planned| planned.host)
}

fn cordon(world: &mut World, host: u32, is_cordoned: bool) {
    patch_host(world, host, HostPatch { cordoned: Some(is_cordoned), ..HostPatch::default() });
}

/// Why a host that differs from the source in this way refuses a guest with this CPU.
fn hardware_refusal(cpu: CpuModel, change: impl FnOnce(&mut Inventory)) -> Option<String> {
    let mut source = migrating_inventory();
    source.versions.push("Linux 6.12.38+deb13-amd64".into());
    source.machines.cpu_features = vec!["avx2".into(), "avx512f".into(), "pku".into()];
    let mut target = source.clone();
    change(&mut target);
    let mut world = World::new();
    world.add_host(1, source);
    world.add_host(2, target);
    let vm = world.add_running_vm(1, small_spec(1), 1);
    let observed = Observed { machine: Some(Machine { cpu, ..running_machine() }), ..running(world.current_vm(vm)) };
    let vms = vec![(vm, VmReport::Seen(observed))];
    world.apply_ok(report_host_command(1, Report { number: 3, vms, ..Report::default() }));
    let refusal = verdicts(&world, vm).remove(0);
    assert_eq!(plan_one(&world, vm).err().map(|failed| failed.outlook), refusal.as_ref().map(|_| Outlook::Never));
    refusal
}

#[test]
fn target_must_offer_what_the_guest_sees() {
    let refusal = |change: fn(&mut Inventory)| hardware_refusal(running_machine().cpu, change).unwrap_or_default();
    assert_eq!(refusal(|_| {}), "");
    assert_eq!(
        refusal(|host| host.machines.machine_types.clear()),
        "needs a newer release of berth-hostd to migrate VMs"
    );
    assert_eq!(refusal(|host| host.accelerator.accelerator = Accelerator::Tcg), "uses TCG, but the guest runs on KVM");
    assert_eq!(
        refusal(|host| {
            host.machines.machine_types = vec!["pc-q35-6.2".into()];
            host.versions[1] = "QEMU 6.2.0".into();
        }),
        "does not offer the machine type pc-q35-7.2: it has QEMU 6.2.0, the VM's host has QEMU 10.0.2"
    );
    assert_eq!(
        refusal(|host| {
            host.machines.cpu_models = vec!["Haswell".into()];
            host.machines.cpu_features.truncate(1);
        }),
        "does not offer the CPU model Cascadelake-Server: its CPU lacks avx512f, pku"
    );
    let other_cpu_and_kernel = |host: &mut Inventory| {
        host.machines.cpu_features.push("sha-ni".into());
        host.versions[2] = "Linux 6.1.0".into();
    };
    assert_eq!(refusal(other_cpu_and_kernel), "", "a named model hides both");
}

#[test]
fn cpu_of_the_host_needs_the_same_cpu_and_no_older_kernel() {
    let refusal = |change: fn(&mut Inventory)| hardware_refusal(CpuModel::Host, change).unwrap_or_default();
    assert!(refusal(|host| host.machines.cpu_features.truncate(2)).ends_with("; it lacks pku"));
    assert!(refusal(|host| host.machines.cpu_features.push("sha-ni".into())).ends_with("; it adds sha-ni"));
    assert!(refusal(|host| host.machines.host_cpu = "AMD EPYC".into()).contains("it is AMD EPYC, not Intel"));
    assert!(refusal(|host| host.versions[2] = "Linux 6.9.40".into()).starts_with("has Linux 6.9, but"));
    assert_eq!(refusal(|host| host.versions[2] = "Linux 6.12.1".into()), "");
    assert_eq!(refusal(|host| host.versions[2] = "Linux 7.0.0".into()), "");
}

#[test]
fn new_vm_is_placed_only_where_its_machine_is_offered() {
    let mut world = World::new();
    world.add_host(1, MachineShape::with_cores(8).inventory());
    world.add_host(2, migrating_inventory());
    let machines = [
        running_machine(),
        Machine::default(),
        Machine { cpu: CpuModel::Host, ..running_machine() },
        Machine { machine_type: None, ..running_machine() },
    ];
    let add = |(number, machine)| world.add_vm(number, VmSpec { machine, ..small_spec(1) });
    let vms: Vec<_> = (1..).zip(machines).map(add).collect();
    plan_and_apply(&mut world);
    assert_eq!(vms.iter().map(|vm| host_of(&world, *vm)).collect::<Vec<_>>(), [2, 1, 2, 2].map(host_uid));
}

#[test]
fn obstacles_tell_whether_waiting_helps() {
    let mut world = World::with_migrating_hosts();
    let (vm, pending) = (world.add_running_vm(1, small_spec(1), 1), world.add_vm(2, small_spec(1)));
    let is_temporary = |world: &World, vm| Some(find_obstacle(&world.cluster, world.current_vm(vm))?.is_temporary);
    assert_eq!((is_temporary(&world, vm), is_temporary(&world, pending)), (None, Some(false)));
    world.set_liveness(host_uid(1), Liveness::Suspect);
    assert_eq!(is_temporary(&world, vm), Some(true));
    let found = forecast(&world.cluster, world.current_vm(vm), None);
    assert!(found.obstacle.is_some() && found.target.is_none() && found.hosts.is_empty(), "{found:?}");
}

#[test]
fn target_needs_pools_with_room_for_all_planned_disks() {
    let mut world = World::with_migrating_hosts();
    let vms = [1, 2, 3].map(|number| world.add_running_vm(number, small_spec(1), 1));
    for (number, vm) in (1..).zip(vms) {
        world.apply_ok(create_volume_in(number, "fast", VolumeContent::Spec));
        world.finish_jobs(true);
        let (volume, expect) = (volume_uid(number.into()), Precondition::default());
        world.apply_ok(Body::AttachDisk { vm, volume, bus: DiskBus::Virtio, read_only: false, serial: None, expect });
        world.report_running(1, vm);
    }
    world.note_pools(3, Bytes(0));
    let found = forecast(&world.cluster, world.current_vm(vms[0]), None);
    assert_eq!((found.disks, found.target), (Bytes::gib(2), Some((host_uid(2), name("h2")))));
    assert!(found.hosts[1].refusal.as_ref().unwrap().contains("free in pool fast"), "{:?}", found.hosts);

    let mut small_disk = migrating_inventory();
    (small_disk.pool.capacity, small_disk.pool.free) = (Bytes::gib(1), Bytes::gib(1));
    let room = world.cluster.pool(&name("local")).unwrap().spec.bookable(Bytes::gib(1));
    let mut world = World::new();
    world.add_host(1, migrating_inventory());
    world.add_host(2, small_disk);
    let vms = [1, 2].map(|number| world.add_running_vm(number, VmSpec { disk_size: room, ..small_spec(1) }, 1));
    let mut index = PlannerIndex::default();
    let targets = plan_in_turn(&mut MovePlanner::new(&world.cluster, &mut index), &world, &vms);
    assert_eq!(targets, [Ok(host_uid(2)), Err(Outlook::Later)]);
}

#[test]
fn vm_with_a_nic_avoids_hosts_with_broken_networks() {
    let mut world = World::with_migrating_hosts();
    let nics = vec![berth_model::vm::NicSpec::in_default_network()];
    let with_nic = world.add_running_vm(1, VmSpec { nics, ..small_spec(1) }, 1);
    let without = world.add_running_vm(2, small_spec(1), 1);
    let (kind, reason, message) = ("NetworksReady".into(), "NftMissing".into(), "nft is missing".into());
    let broken = Condition { kind, status: ConditionStatus::False, reason, message, since: world.now };
    world.apply_ok(report_host_command(2, Report { number: 2, conditions: Some(vec![broken]), ..Report::default() }));
    assert_eq!(verdicts(&world, with_nic), [Some("has a problem with its networks: nft is missing".into()), None]);
    assert_eq!(verdicts(&world, without), [None, None]);
}

/// A running VM with the label `app=web`, which no other such VM may be near.
fn add_lonely_vm(world: &mut World, number: u32, host: Option<u32>) -> VmUid {
    let set = BTreeMap::from([("app".to_owned(), "web".to_owned())]);
    let (strength, vms) = (RuleStrength::Required, Selector::from_labels(&set));
    let affinity = vec![VmAffinity { anti: true, strength, topology_key: TopologyKey::Host, vms }];
    let spec = VmSpec { rules: Rules { affinity, ..Rules::default() }, ..small_spec(1) };
    let vm = match host {
        Some(host) => world.add_running_vm(number, spec, host),
        None => world.add_vm(number, spec),
    };
    world.apply_ok(Body::SetLabels { vm, set, remove: Vec::new(), expect: Precondition::default() });
    vm
}

#[test]
fn rules_count_a_migrating_vm_on_both_hosts() {
    let mut world = World::with_migrating_hosts();
    cordon(&mut world, 3, true);
    let (vm, pending) = (add_lonely_vm(&mut world, 1, Some(1)), add_lonely_vm(&mut world, 2, None));
    let mut index = PlannerIndex::default();
    let mut open_hosts = |world: &World| {
        let explanation = crate::explain(&world.cluster, &mut index, world.current_vm(pending));
        assert_eq!(index.check_against_rebuild(), [""; 0]);
        assert_eq!(
            crate::explain(&world.cluster, &mut PlannerIndex::default(), world.current_vm(pending)),
            explanation
        );
        explanation.hosts.iter().filter(|(_, fit)| fit.is_ok()).map(|(host, _)| host.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(open_hosts(&world), ["h2"]);
    world.migrate(vm, (1, 2), MigrationState::Booked);
    for (host, stage) in [(2, MigrationStage::Ready), (1, MigrationStage::Sending), (1, MigrationStage::Sent)] {
        assert_eq!(open_hosts(&world), [""; 0]);
        world.report_stage(host, vm, stage);
    }
    assert_eq!(open_hosts(&world), [""; 0], "the switch can still be undone");
    world.report_stage(2, vm, MigrationStage::Arrived);
    assert_eq!(open_hosts(&world), ["h1"]);
}

#[test]
fn host_is_free_for_rules_only_after_its_vm_has_left() {
    let mut world = World::with_migrating_hosts();
    let vms = [1, 2].map(|number| add_lonely_vm(&mut world, number, Some(number)));
    let mut index = PlannerIndex::default();
    let in_sequence = plan_in_turn(&mut MovePlanner::new(&world.cluster, &mut index), &world, &vms);
    assert_eq!(in_sequence, [Ok(host_uid(3)), Ok(host_uid(1))]);
    let at_once = plan_in_turn(&mut MovePlanner::within_limits(&world.cluster, &mut index), &world, &vms);
    assert_eq!(at_once, [Ok(host_uid(3)), Err(Outlook::Later)]);
    assert_eq!(index.check_against_rebuild(), [""; 0]);
}

#[test]
fn limits_count_leaving_and_arriving_migrations() {
    let mut world = World::with_migrating_hosts();
    let vms = [(1, 1), (2, 1), (3, 1), (4, 2)].map(|(number, host)| world.add_running_vm(number, small_spec(1), host));
    cordon(&mut world, 1, true);
    cordon(&mut world, 2, true);
    world.migrate(vms[0], (1, 3), MigrationState::Copying);
    let mut index = PlannerIndex::default();
    let targets = plan_in_turn(&mut MovePlanner::within_limits(&world.cluster, &mut index), &world, &vms[1..]);
    assert_eq!(targets, [Ok(host_uid(3)), Err(Outlook::AfterOthers), Err(Outlook::AfterOthers)]);
}

#[test]
fn host_that_is_too_small_never_fits_and_a_full_one_later() {
    let mut world = World::new();
    world.add_host(1, migrating_inventory());
    let vm = world.add_running_vm(1, small_spec(6), 1);
    assert_eq!(plan_one(&world, vm).unwrap_err().reason, "the cluster has no other host");
    world
        .add_host(2, Inventory { machines: migrating_inventory().machines, ..MachineShape::with_cores(4).inventory() });
    assert_eq!(plan_one(&world, vm).unwrap_err().outlook, Outlook::Never);
    world.add_host(3, migrating_inventory());
    world.add_running_vm(2, small_spec(3), 3);
    let reason = "no host can take it: h3 has 5 free CPU threads of 8, the VM needs 6; h2 has 4 free CPU threads of 4, the \
                  VM needs 6";
    assert_eq!(plan_one(&world, vm), Err(NoTarget { reason: reason.into(), outlook: Outlook::Later }));
}

#[test]
fn cold_move_needs_no_host_that_can_migrate() {
    let mut world = World::with_pools();
    let vm = world.add_running_vm(1, small_spec(1), 1);
    assert_eq!(plan_one(&world, vm).unwrap_err().outlook, Outlook::Never);
    let mut index = PlannerIndex::default();
    let planned = MovePlanner::new(&world.cluster, &mut index).plan_cold(&world.cluster.vms[&vm], None);
    assert_eq!(planned.unwrap().host, host_uid(2));
}

#[test]
fn duration_follows_measured_rate_and_limit() {
    let mut world = World::with_migrating_hosts();
    let vm = world.add_running_vm(1, VmSpec { disk_size: Bytes::mib(872), ..small_spec(1) }, 1);
    let seconds = |world: &World| DurationEstimator::new(&world.cluster).duration(world.current_vm(vm)).0 / 1000;
    let limit_to = |world: &mut World, mib| {
        let defaults = MigrationOverrides { bandwidth: Some(Bytes::mib(mib)), ..MigrationOverrides::default() };
        let spec = ClusterMobilitySpec { defaults, ..ClusterMobilitySpec::default() };
        world.apply_ok(MigrationCommand::SetClusterMobility { spec, expect: Precondition::default() }.into());
    };
    assert_eq!(seconds(&world), 2 + 10);
    limit_to(&mut world, 500);
    assert_eq!(seconds(&world), 2 + 2);
    limit_to(&mut world, 0);
    let migration = world.migrate(vm, (1, 2), MigrationState::Copying);
    let figures =
        MigrationFigures { elapsed: Millis(2000), memory_sent: Bytes::mib(500), ..MigrationFigures::default() };
    let migrations = vec![MigrationReport { migration, vm, stage: MigrationStage::Sent, figures }];
    world.apply_ok(report_host_command(1, Report { number: 2, migrations, ..Report::default() }));
    world.report_stage(2, vm, MigrationStage::Arrived);
    assert_eq!(seconds(&world), 2 + 4);
    limit_to(&mut world, 50);
    assert_eq!(seconds(&world), 2 + 20);
}

fn let_vms_rest(world: &mut World) {
    world.now = world.now.plus(crate::MIN_PLACEMENT_AGE);
    world.note_pools(1, POOL_CAPACITY);
}

fn proposed_moves(world: &World) -> Vec<(VmUid, HostUid)> {
    let moves = find_rebalancing_moves(&world.cluster, &mut PlannerIndex::default(), 100);
    moves.into_iter().map(|found| (found.vm, found.to)).collect()
}

#[test]
fn proposals_respect_hardware_and_recent_migrations() {
    let mut world = World::with_migrating_hosts();
    world.add_host(2, MachineShape::with_cores(8).inventory());
    let vms = [1, 2].map(|number| world.add_running_vm(number, small_spec(3), 1));
    let_vms_rest(&mut world);
    assert_eq!(proposed_moves(&world), [(vms[0], host_uid(3))]);
    let migration = world.queue_migration(vms[0]);
    world.apply_ok(MigrationCommand::Abort { migration, reason: "it was cancelled".into() }.into());
    assert_eq!(proposed_moves(&world), [(vms[1], host_uid(3))]);
}

#[test]
fn busy_host_loses_its_most_active_vm_that_fits_elsewhere() {
    let mut world = World::with_migrating_hosts();
    let vms: Vec<VmUid> =
        (0..9).map(|number| world.add_running_vm(number + 1, small_spec(2), number / 3 + 1)).collect();
    let_vms_rest(&mut world);
    let moves_with = |elsewhere: [u64; 2], is_busy: bool| {
        let by_vm = [(vms[0], 1000), (vms[1], 2000), (vms[2], 1500)].into();
        let idle = |total| CpuUse { capacity: 8000, total, by_vm: BTreeMap::new() };
        let hosts = (1..).map(host_uid).zip([CpuUse { by_vm, ..idle(7200) }, idle(elsewhere[0]), idle(elsewhere[1])]);
        let busy_hosts = is_busy.then(|| host_uid(1)).into_iter().collect();
        let load = MeasuredLoad { busy_percent: 80, hosts: hosts.collect(), busy_hosts };
        let moves = find_moves_with_load(&world.cluster, &mut PlannerIndex::default(), load, 100);
        moves.into_iter().map(|found| (found.vm, found.to, found.improvement)).collect::<Vec<_>>()
    };
    let relief = |after| Improvement::MeasuredLoad { before: 90, after };
    assert_eq!(moves_with([5000, 0], true), [(vms[1], host_uid(3), relief(25))]);
    assert_eq!(moves_with([4000, 5000], true), [(vms[2], host_uid(2), relief(68))]);
    assert_eq!(moves_with([5000, 5000], true), []);
    assert_eq!(moves_with([0, 0], false), []);
}
