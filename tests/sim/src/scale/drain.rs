//! Drains many hosts of a large cluster at once, and measures that.

use std::time::Instant;

use berth_model::mobility::DrainState;
use berth_model::{HostUid, Millis, Uid};

use super::{CONVERGENCE_CHECK_INTERVAL, Metric, metric};
use crate::tally::EventGroup;
use crate::world::{Event, Operation, World, start_drain};

/// Far more than the drains need, so that one which expires shows a bug.
const DEADLINE: Millis = Millis::seconds(4 * 3600);
/// Time without a finished migration after which the drains count as stuck, in milliseconds of virtual time.
const PROGRESS_TIMEOUT: u64 = 300_000;

/// Returns when the hosts are empty and the cluster has converged, or an invariant is violated. Counts its events in `steps`.
#[expect(clippy::cast_precision_loss, reason = "metrics for display; none comes near 2^52")]
pub(super) fn run(world: &mut World, host_count: usize, steps: &mut u64) -> Vec<Metric> {
    // The VMs of the first host may run nowhere else.
    let hosts: Vec<HostUid> = world.hosts.iter().skip(1).take(host_count).map(|host| host.uid).collect();
    let vms_on_hosts =
        |world: &World| hosts.iter().map(|host| world.latest_state().vms_on(*host).count()).sum::<usize>();
    let count = |world: &World, name| world.checker.event_counts.get(EventGroup::Migration, name);
    let (started, began_at, commands_before, vms) =
        (Instant::now(), world.now, world.log.commands, vms_on_hosts(world));
    let running_before = world.checker.running_vm_count();
    for host in &hosts {
        let uid = Uid::from_bits(world.rng.next_u128());
        world.submit(Operation::RawCommand(start_drain(*host, uid, DEADLINE)));
    }
    let (mut last_progress, mut max_at_once) = ((0, began_at), 0);
    while world.checker.violation.is_none() {
        let is_check = world.is_convergence_check_next();
        world.advance();
        *steps += 1;
        if !is_check {
            continue;
        }
        world.schedule_after(CONVERGENCE_CHECK_INTERVAL, Event::CheckConvergence);
        let state = world.latest_state();
        max_at_once = max_at_once.max(state.migrations_under_way().count());
        let is_done = |host: &HostUid| state.drain_of(*host).is_some_and(|drain| drain.state == DrainState::Done);
        if hosts.iter().all(is_done) && world.unconverged_reason().is_none() {
            break;
        }
        if count(world, "Done") != last_progress.0 {
            last_progress = (count(world, "Done"), world.now);
        } else if world.now > last_progress.1 + PROGRESS_TIMEOUT {
            let reason = world.unconverged_reason().unwrap_or_default();
            world.checker.record_violation("the cluster converges", format_args!("the drains are stuck: {reason}"));
        }
    }
    let (left, running) = (vms_on_hosts(world), world.checker.running_vm_count());
    if left > 0 || running != running_before {
        let details = format_args!("{left} VMs are left on the hosts, and {running} of {running_before} run");
        world.checker.record_violation("a drain moves every VM", details);
    }
    let commands = (world.log.commands - commands_before) as f64;
    vec![
        metric("drain_vms", vms as f64, "VMs", "higher"),
        metric("drain_virtual", (world.now - began_at) as f64 / 1000.0, "s", "lower"),
        metric("drain_wall", started.elapsed().as_secs_f64(), "s", "lower"),
        metric("drain_migrations", count(world, "Done") as f64, "migrations", "lower"),
        metric("drain_aborted", count(world, "Aborted") as f64, "migrations", "lower"),
        metric("drain_max_at_once", max_at_once as f64, "migrations", "higher"),
        metric("drain_commands_per_vm", commands / vms.max(1) as f64, "commands", "lower"),
    ]
}
