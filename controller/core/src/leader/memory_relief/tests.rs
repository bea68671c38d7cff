//! No other duty runs, so migrations stay queued.

use std::time::Duration;

use berth_model::Bytes;
use berth_model::testing::{vm_spec, vm_uid};
use berth_model::vm::{Performance, Tuning, VmSpec};
use berth_planner::Budget;
use berth_state::mobility::MigrationCommand;
use berth_state::testing::{World, report_condition_command};

use super::*;
use crate::in_memory::SilentHosts;
use crate::leader::{self, AnyDuty};
use crate::testing::Member;

fn report_memory(world: &mut World, host: u32, failure: Option<&str>) {
    world.apply_ok(report_condition_command(host, Host::MEMORY_CONDITION, failure));
}

/// The first host has a large `standard` VM, a small `density` VM and a larger one.
fn lead(short_hosts: &[u32], reason: &str) -> Member {
    let mut world = World::with_migrating_hosts();
    for host in [2, 3] {
        report_memory(&mut world, host, Some(reason));
    }
    let sizes = [(Performance::Standard, 512), (Performance::Density, 128), (Performance::Density, 256)];
    for (number, (performance, mib)) in (1..).zip(sizes) {
        world.add_vm(number, VmSpec { performance, tuning: Tuning::of(performance), ..vm_spec(1, Bytes::mib(mib)) });
    }
    for body in berth_planner::plan(&world.cluster, &mut PlannerIndex::default(), None, Budget::default()).commands {
        world.apply_ok(body);
    }
    for number in 1..=3 {
        world.report_running(1, vm_uid(number.into()));
        report_memory(&mut world, number, short_hosts.contains(&number).then_some(reason));
    }
    let member = Member::of(world);
    tokio::spawn(leader::run(member.cluster_handle.clone(), Arc::new(SilentHosts), |_| {
        vec![AnyDuty::new(MemoryRelief::default())]
    }));
    member
}

async fn queued_after_a_minute(member: &Member) -> Vec<(VmUid, MigrationCause)> {
    tokio::time::sleep(Duration::from_mins(1)).await;
    member.committed_state().active_migrations().map(|migration| (migration.vm, migration.cause)).collect()
}

#[tokio::test(start_paused = true)]
async fn density_vms_leave_one_by_one_and_the_largest_first() {
    let member = lead(&[1], Host::SHORT_OF_MEMORY);
    for expected in [3, 2] {
        assert_eq!(queued_after_a_minute(&member).await, [(vm_uid(expected), MigrationCause::Memory)]);
        let migration = member.committed_state().active_migrations().next().unwrap().meta.uid;
        member.commit_through_other_member(MigrationCommand::Abort { migration, reason: "it failed".into() }.into());
    }
    assert_eq!(queued_after_a_minute(&member).await, [], "the standard VM stays");
}

#[tokio::test(start_paused = true)]
async fn no_vm_moves_to_a_host_that_is_short_too() {
    assert_eq!(queued_after_a_minute(&lead(&[1, 2, 3], Host::SHORT_OF_MEMORY)).await, []);
}

#[tokio::test(start_paused = true)]
async fn full_host_keeps_its_vms() {
    assert_eq!(queued_after_a_minute(&lead(&[1], "Full")).await, []);
}
