//! Random histories in which hosts report any stage at any time, among jobs, changes of VMs and dying hosts.

use std::collections::BTreeSet;

use berth_model::mobility::Migration;
use berth_model::{Incarnation, Stamp, Uid};
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::apply::tests::storage_histories::{self, pick};
use crate::record;
use crate::restore::start_next_incarnation;
use crate::testing::migration::{request_migration, running};
use crate::testing::storage::POOL_CAPACITY;

/// Kinds of steps from this number on are those of the histories of jobs.
const FIRST_STORAGE_STEP: u8 = 130;

fn host_number(host: berth_model::HostUid) -> Option<u32> {
    (1..=3).find(|number| host_uid((*number).into()) == host)
}

/// The report that a migration waits for. `outcome` selects one of those that can follow the switch.
fn next_report(migration: &Migration, outcome: usize) -> Option<Body> {
    let (source, target) = (host_number(migration.source)?, host_number(migration.target.as_ref()?.host)?);
    let (host, stage) = match migration.state {
        Booked => (target, Ready),
        Prepared => (source, Sending),
        Copying => (source, Sent),
        Switched => pick([(target, Arrived), (target, lost()), (target, refused()), (source, stayed())], outcome)?,
        Aborting => (source, stayed()),
        Queued | Done | Aborted => return None,
    };
    Some(stage_report(host, migration, stage))
}

/// A host runs its VMs, and has removed those that are deleted or evicted.
fn host_report(world: &World, number: u32) -> Body {
    let (host, incarnation) = (&world.cluster.hosts[&host_uid(number.into())], world.cluster.info.unwrap().incarnation);
    let placed = world.cluster.vms_on(host.uid()).map(|vm| {
        let observed = running(vm);
        let gone = VmReport::Gone(Stamp { incarnation, epoch: observed.epoch });
        (vm.uid(), if vm.meta.is_deleting() { gone } else { VmReport::Seen(observed) })
    });
    let evicted = host.evictions.iter().map(|eviction| (eviction.vm, VmReport::Gone(eviction.stamp)));
    report_host_command(number, Report { vms: placed.chain(evicted).collect(), ..full_report(migrating_inventory()) })
}

fn command(world: &World, serial: u32, kind: u8, a: usize, b: usize) -> Option<Body> {
    let cluster = &world.cluster;
    let (vm, active) = (pick(cluster.vms.keys().copied(), a), pick(cluster.active_migrations(), a));
    let host = pick(1..=3_u32, b)?;
    let stage = pick([Sending, Sent, stayed(), Ready, refused(), Arrived, lost()], b / 3)?;
    Some(match kind {
        0..12 => request_migration(Uid::from_bits(serial.into()), vm?),
        12..40 => world.book_command(active?.vm, host),
        40..80 => next_report(active?, b)?,
        80..100 => stage_report(host, active?, stage),
        100..102 => cancel(world, active?.vm),
        102..104 => Body::RestartVm { vm: vm?, force: false, expect: ANY },
        104..106 => {
            MigrationCommand::Forget { migrations: cluster.mobility.migrations.keys().copied().collect() }.into()
        }
        106..FIRST_STORAGE_STEP => host_report(world, host),
        _ => storage_histories::command(world, serial + 10, kind - FIRST_STORAGE_STEP, a, b)?,
    })
}

/// Returns the changes of state that occurred.
fn check_history(steps: &[(u8, usize, usize)]) -> BTreeSet<(MigrationState, MigrationState)> {
    let (mut world, _) = running_vm();
    world.add_running_vm(2, vm_spec(1, Bytes::mib(64)), 2);
    let mut transitions = BTreeSet::new();
    for (serial, (kind, a, b)) in (1..).zip(steps) {
        let before = world.cluster.clone();
        match (kind, a) {
            (0, 0..32) => {
                world.cluster = start_next_incarnation(&before, world.now, 0, Incarnation(0));
                for number in 1..=3 {
                    world.apply_ok(host_report(&world, number));
                    world.note_pools(number, POOL_CAPACITY);
                }
                continue;
            }
            (1, _) => world.confirm_dead(pick(1..=3, *b).unwrap()),
            _ => {
                let Some(body) = command(&world, serial, *kind, *a, *b) else { continue };
                let is_accepted = world.apply(body.clone()).is_ok();
                assert!(is_accepted || world.cluster == before, "{body:?} was rejected, but changed something");
            }
        }
        for old in before.active_migrations() {
            let new = &world.cluster.mobility.migrations[&old.meta.uid];
            transitions.insert((old.state, new.state));
            assert_no_file_is_forgotten(&world, new);
        }
    }
    assert!(record::decode_snapshot(&record::encode_snapshot(&world.cluster).unwrap()).unwrap() == world.cluster);
    transitions
}

/// When the outcome is decided, each copy that lost has a job. Only beside a dead host are both copies kept.
fn assert_no_file_is_forgotten(world: &World, migration: &Migration) {
    if migration.is_source_outdated || migration.state.is_under_way() {
        return;
    }
    for disk in &migration.disks {
        let loser = if migration.state == Done { &disk.source } else { &disk.target };
        let is_removal = |change: &crate::Change| {
            matches!(&change.object, crate::ObjectVersions::Job { after: Some(job), .. }
                if job.action == JobAction::Delete { file: loser.clone() })
        };
        assert!(world.changes.iter().any(is_removal), "{loser:?} of {migration:?} is forgotten");
    }
}

fn histories() -> impl Strategy<Value = Vec<(u8, usize, usize)>> {
    vec((0..FIRST_STORAGE_STEP + 42, 0..256_usize, 0..256_usize), 1..200)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, ..ProptestConfig::default() })]

    #[test]
    fn invariants_hold_with_migrations(steps in histories()) {
        check_history(&steps);
    }
}

/// Without this test, the property could hold only because few migrations get far.
#[test]
fn histories_contain_every_transition() {
    use proptest::strategy::ValueTree as _;
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let seen: BTreeSet<_> =
        (0..25).flat_map(|_| check_history(&histories().new_tree(&mut runner).unwrap().current())).collect();
    for transition in
        [(Copying, Aborting), (Switched, Done), (Switched, Aborting), (Switched, Aborted), (Aborting, Aborted)]
    {
        assert!(seen.contains(&transition), "{transition:?} never occurred");
    }
}
