//! Simulates a cluster with many hosts and VMs, with the same checks as in a history.
//!
//! Clients create 1,000 VMs per second, and the run ends when all of them run. The state is audited only once per virtual minute
//! and at the end, because audits of a large state take long.

mod drain;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use berth_control::admit::HostTarget;
use berth_model::Bytes;
use berth_rng::Rng;
use berth_state::HostBookings;
use berth_state::invariants::check_invariants;
use serde::Serialize;

use crate::history::Scope;
use crate::plan::{Fault, FaultKind};
use crate::tally::EventGroup;
use crate::world::{Clients, Event, Operation, Settings, World, specs};

/// Faults in a large simulation. The comments are the help of `--faults`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Faults {
    /// Inject no faults
    None,
    /// One fault every second or two, only of kinds from which the cluster recovers by itself
    Default,
}

#[derive(Clone, Copy, Debug)]
pub struct ScaleArgs {
    pub hosts: usize,
    pub vms: usize,
    /// Seed of all random decisions.
    pub seed: u64,
    pub faults: Faults,
    /// Number of hosts that are drained at once when all VMs run.
    pub drained_hosts: usize,
}

/// One metric, in the format of `./x bench`.
#[derive(Clone, Debug, Serialize)]
pub struct Metric {
    bench: &'static str,
    #[serde(rename = "metric")]
    name: String,
    value: f64,
    unit: &'static str,
    better: &'static str,
}

impl fmt::Display for Metric {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<28}{:>18.1} {}", self.name, self.value, self.unit)
    }
}

/// Result of the simulation.
#[derive(Clone, Debug)]
pub struct Report {
    pub metrics: Vec<Metric>,
    /// Reason of the failure, if it failed.
    pub failure: Option<String>,
}

/// Number of VMs that clients create per second of virtual time.
const CREATED_VMS_PER_SECOND: u64 = 1000;
/// Time limit until all VMs run, after the last request and the last fault, in milliseconds of virtual time.
const CONVERGENCE_TIMEOUT: u64 = 900_000;
/// Interval of the audits, in milliseconds of virtual time.
const INVARIANT_CHECK_INTERVAL: u64 = 60_000;
const CONVERGENCE_CHECK_INTERVAL: u64 = 1000;

/// Runs a large simulation. Calls `progress` from time to time with the number of running VMs and the virtual time in seconds.
pub fn run(args: ScaleArgs, mut progress: impl FnMut(usize, u64)) -> Result<Report> {
    let started = Instant::now();
    let ScaleArgs { hosts, vms, seed, faults, drained_hosts } = args;
    ensure!(drained_hosts == 0 || drained_hosts + 1 < hosts, "--drain {drained_hosts} leaves no host for the VMs");
    let mut rng = Rng::new(seed);
    let settings = Settings {
        machines: vec![specs::large_machine(); hosts],
        network_latency: 1..5,
        commit_latency: 2..6,
        disk_latency: 1..5,
        scope: if drained_hosts == 0 { Scope::Vms } else { Scope::Migrations },
        injected_bug: None,
        is_verbose: false,
        is_thorough: false,
        needs_files: false,
        aimed_faults_end_at: 0,
        failover: None,
    };
    let requests_end_at = 2000 + vms as u64 * 1000 / CREATED_VMS_PER_SECOND;
    let faults = match faults {
        Faults::None => Vec::new(),
        Faults::Default => default_faults(&mut rng, requests_end_at + 30_000),
    };
    let faults_end_at =
        faults.iter().map(|fault| fault.starts_at + fault.duration).max().unwrap_or(0).max(requests_end_at);
    let mut world =
        World::new(settings, (rng.fork(), Rng::for_purpose(seed, 1)), Clients::new(rng.fork(), vms), faults);
    // The slowest operation is the start of a guest (50 to 1500 ms), so the first hosts are ready before the first VM is created.
    world.schedule_at(CONVERGENCE_CHECK_INTERVAL, Event::CheckConvergence);
    let (mut requested_vms, mut next_audit, mut steps) = (0_usize, INVARIANT_CHECK_INTERVAL, 0_u64);
    let mut has_converged = false;
    while world.checker.violation.is_none() && !has_converged {
        let is_check = world.is_convergence_check_next();
        if !world.advance() {
            break;
        }
        steps += 1;
        if !is_check {
            continue;
        }
        world.schedule_after(CONVERGENCE_CHECK_INTERVAL, Event::CheckConvergence);
        if world.now == CONVERGENCE_CHECK_INTERVAL {
            world.submit(Operation::create_vm_image());
            world.submit(Operation::create_large_network());
            for number in 0..hosts {
                let target = HostTarget { name: format!("h{}", number + 1), ..HostTarget::default() };
                world.submit(Operation::UpdateHost(target, Box::new(specs::large_host_labels(number))));
            }
        }
        let due =
            usize::try_from(world.now.saturating_sub(2000) * CREATED_VMS_PER_SECOND / 1000).unwrap_or(vms).min(vms);
        while requested_vms < due {
            let request = specs::large_vm(&mut rng, requested_vms);
            // Distribute the requests over the second.
            world.submit_later(rng.within(0..CONVERGENCE_CHECK_INTERVAL), Operation::CreateVm(Box::new(request)));
            requested_vms += 1;
        }
        progress(world.checker.running_vm_count(), world.now / 1000);
        if world.now >= next_audit {
            next_audit += INVARIANT_CHECK_INTERVAL;
            check_cluster_state(&mut world);
        }
        if world.now > faults_end_at && requested_vms == vms && world.checker.running_vm_count() == vms {
            world.are_faults_over = true;
            has_converged = world.unconverged_reason().is_none();
        }
        if world.now > faults_end_at + CONVERGENCE_TIMEOUT {
            let reason = world.unconverged_reason().unwrap_or_default();
            let running = world.checker.running_vm_count();
            world
                .checker
                .record_violation("the cluster converges", format_args!("{running} of {vms} VMs run; {reason}"));
        }
    }
    let drain_metrics =
        if has_converged && drained_hosts > 0 { drain::run(&mut world, drained_hosts, &mut steps) } else { Vec::new() };
    check_cluster_state(&mut world);
    let took = started.elapsed().as_secs_f64();
    let mut metrics = simulation_metrics(&world, steps, took)?;
    metrics.extend(workload_metrics(&world));
    metrics.extend(drain_metrics);
    Ok(Report { metrics, failure: world.checker.violation.take() })
}

fn check_cluster_state(world: &mut World) {
    let broken = check_invariants(world.latest_state());
    if !broken.is_empty() {
        world.checker.record_violation("the audit finds no error", format_args!("{}", broken.join("; ")));
    }
}

fn default_faults(rng: &mut Rng, until: u64) -> Vec<Fault> {
    let kinds: Vec<_> = FaultKind::ALL.into_iter().filter(|(kind, _)| kind.heals_by_itself()).collect();
    let (mut faults, mut at) = (Vec::new(), 4000);
    while at < until {
        let kind = rng.pick_weighted(&kinds);
        faults.push(Fault {
            starts_at: at,
            duration: kind.draw_duration(rng),
            kind,
            target_selector: rng.next_u64(),
            aim: None,
        });
        at += rng.within(200..2500);
    }
    faults
}

fn metric(name: impl Into<String>, value: f64, unit: &'static str, better: &'static str) -> Metric {
    Metric { bench: "sim", name: name.into(), value, unit, better }
}

#[expect(clippy::cast_precision_loss, reason = "metrics for display; none comes near 2^52")]
fn simulation_metrics(world: &World, steps: u64, took: f64) -> Result<Vec<Metric>> {
    let state = world.latest_state();
    let vms = state.vms.len().max(1) as f64;
    Ok(vec![
        metric("hosts", state.hosts.len() as f64, "hosts", "higher"),
        metric("vms", state.vms.len() as f64, "VMs", "higher"),
        metric("vms_running", world.checker.running_vm_count() as f64, "VMs", "higher"),
        metric("wall", took, "s", "lower"),
        metric("virtual", world.now as f64 / 1000.0, "s", "lower"),
        metric("events_per_s", steps as f64 / took, "1/s", "higher"),
        metric("commands_per_vm", world.log.commands as f64 / vms, "commands", "lower"),
        metric("log_bytes_per_vm", world.log.bytes as f64 / vms, "bytes", "lower"),
        metric("faults", world.checker.event_counts.sum(EventGroup::Fault) as f64, "faults", "higher"),
        metric("peak_memory", peak_memory()? as f64, "bytes", "lower"),
    ])
}

/// Metrics about the kinds of VMs and the utilisation of the hosts.
#[expect(clippy::cast_precision_loss, reason = "metrics for display; none comes near 2^52")]
fn workload_metrics(world: &World) -> Vec<Metric> {
    let state = world.latest_state();
    let mut kinds: BTreeMap<String, usize> = BTreeMap::new();
    let (mut max_vms, mut with_rules) = (0, 0_usize);
    for vm in state.vms.values() {
        *kinds.entry(specs::vm_kind_name(&vm.spec)).or_default() += 1;
        with_rules += usize::from(!vm.spec.rules.is_empty());
    }
    let (mut cpu, mut cpu_free, mut memory, mut memory_free) = (0_u64, 0_u64, Bytes(0), Bytes(0));
    let empty = Arc::new(HostBookings::default());
    for host in state.hosts.values() {
        let inventory = &host.inventory;
        let bookings = state.bookings(host.uid()).unwrap_or(&empty);
        max_vms = max_vms.max(bookings.vm_count());
        cpu += empty.free_shared_cpu(inventory);
        cpu_free += bookings.free_shared_cpu(inventory);
        memory = memory.saturating_add(empty.free_ordinary_memory(inventory));
        memory_free = memory_free.saturating_add(bookings.free_ordinary_memory(inventory));
        for pool in &inventory.hugepages {
            let page = pool.page.bytes().0;
            memory = memory.saturating_add(Bytes(pool.total * page));
            let free = bookings.free_pages(inventory, pool.node, pool.page) * page;
            memory_free = memory_free.saturating_add(Bytes(free));
        }
    }
    let share = |part: f64, whole: f64| 100.0 * part / whole.max(1.0);
    let all = state.vms.len() as f64;
    let mut metrics = vec![
        metric("memory_booked", 100.0 - share(memory_free.0 as f64, memory.0 as f64), "%", "higher"),
        metric("cpu_booked", 100.0 - share(cpu_free as f64, cpu as f64), "%", "higher"),
        metric("vms_on_the_fullest_host", max_vms as f64, "VMs", "higher"),
        metric("vms_with_rules", share(with_rules as f64, all), "%", "higher"),
    ];
    metrics.extend(
        kinds.into_iter().map(|(kind, count)| metric(format!("mix_{kind}"), share(count as f64, all), "%", "higher")),
    );
    metrics
}

/// Peak memory of this process, in bytes.
fn peak_memory() -> Result<u64> {
    let status = std::fs::read_to_string("/proc/self/status").context("cannot read /proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).context("no VmHWM in /proc/self/status")?;
    let kilobytes: u64 = line.trim().trim_end_matches("kB").trim().parse().context("VmHWM is not a number of kB")?;
    Ok(kilobytes * 1024)
}
