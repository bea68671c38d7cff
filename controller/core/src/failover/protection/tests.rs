//! The condition `Protected`, and the events by which watches see it change.

use std::fmt::Write as _;

use berth_model::failover::{Bmc, FailoverSettings};
use berth_model::storage::SecretRef;
use berth_model::testing::{host_uid, name, vm_spec, vm_uid};
use berth_model::{Bytes, Millis, VolumeUid};
use berth_state::failover::FailoverCommand;
use berth_state::storage::StorageCommand;
use berth_state::testing::World;
use berth_state::testing::failover::configure_failover;
use berth_state::testing::storage::{POOL_CAPACITY, move_volume};
use berth_state::{Body, Precondition};

use super::*;
use crate::status::derive_vm_status;
use crate::watch_cache::{WatchEventKind, build_events};

/// VM 1 runs on host 1, whose keeper guards it.
fn guarded(protection: Protection, pool: &str) -> World {
    let mut world = World::with_failover();
    world.add_protected_vm(1, protection, pool, 1);
    world.arm(1);
    world
}

fn shown(world: &World) -> Option<Condition> {
    let status = derive_vm_status(&world.cluster, world.current_vm(vm_uid(1)));
    status.conditions.into_iter().find(|condition| condition.kind == "Protected")
}

fn set_mode(world: &mut World, mode: FailoverMode) {
    world.apply_ok(configure_failover(FailoverSettings { mode, ..FailoverSettings::default() }));
}

fn set_run(world: &mut World, run: RunStrategy) {
    world.apply_ok(Body::SetRun { vm: vm_uid(1), run, expect: Precondition::default() });
}

/// Changes the state directly, because the command needs a sealed secret.
fn set_bmc(world: &mut World, check: BmcCheck) {
    let host = Arc::make_mut(world.cluster.hosts.get_mut(&host_uid(1)).unwrap());
    let secret = SecretRef { project: name("default"), name: name("bmc") };
    host.failover.bmc = Some(Bmc { url: "ipmi://bmc.example".into(), secret, fingerprint: None });
    host.failover.bmc_check = check;
}

fn suspend(world: &mut World, duration: Option<Millis>) {
    world.apply_ok(FailoverCommand::Suspend { duration }.into());
}

#[test]
fn vm_without_protection_has_no_condition() {
    let mut world = World::with_failover();
    let vm = world.add_protected_vm(1, Protection::Off, "nfs", 1);
    assert_eq!(shown(&world), None);
    assert_eq!(outlook(&world.cluster, world.current_vm(vm)), Err(NotProtected::NotRequested));
}

#[test]
fn condition_names_the_cause_and_a_remedy() {
    let mut text = String::new();
    let mut show = |mut world: World, change: &dyn Fn(&mut World)| {
        change(&mut world);
        let Condition { status, reason, message, .. } = shown(&world).unwrap();
        writeln!(text, "{status:?} {reason}: {message}").unwrap();
    };
    let on_nfs = || guarded(Protection::On, "nfs");
    show(on_nfs(), &|_| {});
    show(guarded(Protection::Disposable, "local"), &|_| {});
    show(on_nfs(), &|world| set_bmc(world, BmcCheck::Verified));
    show(on_nfs(), &|world| {
        world.report_keeper(1, KeeperStatus::Missing);
        set_bmc(world, BmcCheck::Verified);
    });
    show(on_nfs(), &|world| set_mode(world, FailoverMode::Off));
    show(on_nfs(), &|world| suspend(world, Some(Millis::seconds(3600))));
    show(guarded(Protection::On, "fast"), &|_| {});
    show(on_nfs(), &|world| world.note_pools(1, POOL_CAPACITY));
    show(on_nfs(), &|world| set_run(world, RunStrategy::Halted));
    show(on_nfs(), &|world| set_run(world, RunStrategy::Once));
    show(on_nfs(), &|world| set_run(world, RunStrategy::RerunOnFailure));
    show(on_nfs(), &|world| world.report_keeper(1, KeeperStatus::Missing));
    show(on_nfs(), &|world| world.report_keeper(1, KeeperStatus::Unable { reason: "it has no watchdog".into() }));
    show(on_nfs(), &|world| world.report_keeper(1, KeeperStatus::Idle));
    show(World::with_failover(), &|world| _ = world.add_protected_vm(1, Protection::On, "san", 1));
    show(World::with_failover(), &|world| {
        let mut spec = vm_spec(1, Bytes::mib(64));
        spec.mobility.protection = Protection::Disposable;
        world.add_vm(1, spec);
    });
    for state in [None, Some(ImageInPool::Failed { reason: "it is full".into() }), Some(ImageInPool::Unsupported)] {
        show(on_nfs(), &|world| world.note_image_in_nfs(state.clone()));
    }
    let mut bmc_only = on_nfs();
    set_mode(&mut bmc_only, FailoverMode::Bmc);
    bmc_only.arm(1);
    show(bmc_only.clone(), &|_| {});
    show(bmc_only, &|world| set_bmc(world, BmcCheck::Failed { reason: "bmc.example does not answer".into() }));
    let expected = "\
True Lease: it fails over when its host's lease ends
True Lease: it fails over when its host's lease ends
True LeaseOrBmc: it fails over when its host is switched off or its lease ends
True Bmc: it fails over when its host is switched off
False FailoverOff: failover is off in this cluster; an operator switches it on with 'berth ha enable'
False Suspended: failover is suspended until UNTIL; an operator ends that sooner with 'berth ha resume'
False LocalDisk: its volume vm/vm-1 is in the local pool fast; store it in a shared pool, by --class for a new disk or by \
'berth volume move', or choose the protection 'disposable' if it may be recreated
False NoDirectIo: its host has no direct I/O to pool nfs; mount the pool so that it allows direct I/O, or give the host a BMC
False Stopped: it is stopped or paused, and would stay so; it is protected again when it runs
False NotRestarted: its run strategy Once would not start it again; choose 'berth vm update --run-strategy always'
True Lease: it fails over when its host's lease ends
False NoKeeper: host h1 runs no keeper; start the keeper there, or give the host a BMC
False KeeperUnable: the keeper of host h1 cannot guard it: it has no watchdog; remove the cause on the host, or give it a BMC
False AwaitsKeeper: the keeper of host h1 has not confirmed that it guards it; this takes a few seconds; if it lasts, see \
'berth ha status'
False NoWitness: its pool san has no witness LUN; set one with 'berth pool update san --witness LUN'
False NotPlaced: it has no host yet; 'berth vm explain' shows what it waits for
False ImageNotInPool: its image tiny is not in pool nfs yet; it is being copied there
False ImageNotInPool: its image tiny is not in pool nfs yet; 'berth pool show nfs' shows why the copy fails
True Lease: it fails over when its host's lease ends, if another host has image tiny; upgrade a host, so that pool nfs gets it
False NoBmc: host h1 has no BMC; set one with 'berth host bmc set h1'
False BmcUnverified: the BMC of host h1 is not verified; 'berth host show h1' shows the last check
";
    assert_eq!(text, expected.replace("UNTIL", &World::new().now.plus(Millis::seconds(3600)).to_string()));
}

#[test]
fn watches_see_each_change_of_the_condition() {
    let mut world = guarded(Protection::On, "nfs");
    world.add_protected_vm(2, Protection::Off, "nfs", 1);
    let mut reasons_after = |change: &dyn Fn(&mut World)| {
        let from = world.changes.len();
        change(&mut world);
        let mut reasons = Vec::new();
        for event in build_events(&world.cluster, &world.changes[from..]) {
            let WatchEventKind::Modified(vm, status) = event.kind else { continue };
            assert_ne!(vm.uid(), vm_uid(2), "a VM without protection has no event");
            let condition = status.conditions.iter().find(|condition| condition.kind == "Protected");
            reasons.extend(condition.filter(|_| vm.uid() == vm_uid(1)).map(|condition| condition.reason.clone()));
        }
        reasons.dedup();
        reasons.join(" ")
    };
    assert_eq!(reasons_after(&|world| world.report_keeper(1, KeeperStatus::Missing)), "NoKeeper");
    assert_eq!(reasons_after(&|world| world.report_keeper(1, KeeperStatus::Idle)), "AwaitsKeeper");
    assert_eq!(reasons_after(&|world| world.arm(1)), "Lease");
    assert_eq!(reasons_after(&|world| suspend(world, Some(Millis::seconds(60)))), "Suspended");
    assert_eq!(reasons_after(&|world| suspend(world, None)), "Lease");
    assert_eq!(reasons_after(&|world| world.note_image_in_nfs(None)), "ImageNotInPool");
    assert_eq!(reasons_after(&|world| world.note_image_in_nfs(Some(ImageInPool::Stored))), "Lease");
    let other_order = |world: &mut World| {
        let lease = Millis::seconds(60);
        world.apply_ok(configure_failover(FailoverSettings { lease, ..world.cluster.failover_settings() }));
        world.arm(1);
    };
    assert_eq!(reasons_after(&other_order), "", "a new order that changes no outlook is no event");
    assert_eq!(reasons_after(&|world| _ = world.apply_ok(move_volume("move", VolumeUid(vm_uid(1).0), "fast"))), "");
    assert_eq!(reasons_after(&|world| world.finish_jobs(true)), "LocalDisk");
}

#[test]
fn watches_see_a_kept_disk_and_a_new_witness() {
    let expect = Precondition::default();
    let keep = StorageCommand::ProtectVolume { volume: VolumeUid(vm_uid(1).0), is_protected: true, expect };
    let witness = FailoverCommand::SetWitnessLun { pool: name("san"), device: Some("lun-2".into()), expect };
    for (pool, command, reason) in
        [("local", Body::from(keep), "NotDisposable"), ("san", witness.into(), "AwaitsKeeper")]
    {
        let mut world = World::with_failover();
        world.add_protected_vm(1, Protection::Disposable, pool, 1);
        let from = world.changes.len();
        world.apply_ok(command);
        assert_eq!(build_events(&world.cluster, &world.changes[from..]).len(), 1, "{reason}");
        assert_eq!(shown(&world).unwrap().reason, reason);
    }
}
