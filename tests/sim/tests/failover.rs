//! The cases of failover that the manual lists, each in a simulated cluster with one protected VM on each host.

use std::ops::Range;

use berth_model::Millis;
use berth_model::failover::{FailoverMode, FailoverSettings};
use berth_sim::scenario::FaultKind::{
    AllControllersCrash, CertificateExpired, FollowerCrash, HostDisconnected, HostFrozen, KeeperKilled, LeaderCrash,
    LeaderFrozen, LeaderStranded, PoolCut, PoolHung, PowerCut, Reinstalled,
};
use berth_sim::scenario::{BmcKind, FaultKind, Scenario};
use berth_sim::tally::EventGroup;

/// Longer than the worst case of the default lease, in seconds.
const LONG: Range<u64> = 0..90;

/// What has happened in a history.
#[derive(PartialEq, Eq, Debug, Default)]
struct Effects {
    /// Starts of guests beyond the first one of each VM.
    restarts: u64,
    kills: u64,
    resets: u64,
    power_offs: u64,
    evictions: u64,
}

fn cluster(hosts: usize, faults: &[(FaultKind, usize, Range<u64>)]) -> Scenario {
    let settings = FailoverSettings { mode: FailoverMode::Lease, ..FailoverSettings::default() };
    Scenario {
        hosts,
        settings,
        bmc: None,
        faults: faults.to_vec(),
        is_timed: false,
        has_start_order: false,
        shuts_down: false,
        forgets_controllers: false,
    }
}

fn timed(faults: &[(FaultKind, usize, Range<u64>)]) -> Scenario {
    Scenario { is_timed: true, ..cluster(3, faults) }
}

fn with_bmcs_only(mut scenario: Scenario, bmc: BmcKind) -> Scenario {
    (scenario.settings.mode, scenario.bmc) = (FailoverMode::Bmc, Some(bmc));
    scenario
}

fn run(scenario: &Scenario) -> Effects {
    let outcome = scenario.run(1);
    assert_eq!(outcome.failure, None);
    let count = |name| outcome.event_counts.get(EventGroup::Failover, name);
    assert_eq!(count("failover in time"), u64::from(scenario.is_timed));
    Effects {
        restarts: outcome.event_counts.get(EventGroup::Other, "guest started") - scenario.hosts as u64,
        kills: count("VM killed"),
        resets: count("host reset"),
        power_offs: count("host switched off"),
        evictions: count("VM evicted"),
    }
}

fn one_failover() -> Effects {
    Effects { restarts: 1, evictions: 1, ..Effects::default() }
}

#[test]
fn hour_without_controllers_stops_no_vm() {
    assert_eq!(run(&cluster(3, &[(AllControllersCrash, 0, 0..3600)])), Effects::default());
}

#[test]
fn hosts_cut_from_the_controllers_keep_their_vms() {
    for cut_hosts in [1, 3] {
        let faults: Vec<_> = (0..cut_hosts).map(|host| (HostDisconnected, host, LONG)).collect();
        assert_eq!(run(&cluster(3, &faults)), Effects::default());
    }
}

#[test]
fn lost_pool_kills_nothing_while_the_leader_answers() {
    assert_eq!(run(&cluster(3, &[0, 1, 2].map(|host| (PoolHung, host, LONG)))), Effects::default());
}

#[test]
fn one_of_three_hosts_with_controllers_fails_over() {
    assert_eq!(run(&timed(&[(PowerCut, 0, LONG), (FollowerCrash, 0, LONG)])), one_failover());
    // The election comes on top of the worst case.
    assert_eq!(run(&cluster(3, &[(PowerCut, 0, LONG), (LeaderCrash, 0, LONG)])), one_failover());
}

#[test]
fn last_of_three_hosts_with_controllers_keeps_its_vm() {
    let faults = [(PowerCut, 0, LONG), (FollowerCrash, 0, LONG), (PowerCut, 1, LONG), (LeaderCrash, 0, LONG)];
    assert_eq!(run(&cluster(3, &faults)), Effects { restarts: 2, ..Effects::default() });
}

#[test]
fn two_hosts_fail_over_only_with_a_third_controller() {
    let loss = [(PowerCut, 0, 1..90), (LeaderCrash, 0, 1..90)];
    assert_eq!(run(&cluster(2, &loss)), one_failover());
    let without_third = [&[(FollowerCrash, 0, LONG)], &loss[..]].concat();
    assert_eq!(run(&cluster(2, &without_third)), Effects { restarts: 1, ..Effects::default() });
}

#[test]
fn host_without_leader_and_pool_kills_its_vm() {
    let scenario = timed(&[(HostDisconnected, 0, LONG), (PoolCut, 0, LONG)]);
    assert_eq!(run(&scenario), Effects { kills: 1, ..one_failover() });
}

#[test]
fn host_is_reset_if_its_vm_does_not_die() {
    let scenario = timed(&[(HostDisconnected, 0, LONG), (PoolHung, 0, LONG)]);
    assert_eq!(run(&scenario), Effects { resets: 1, ..one_failover() });
}

#[test]
fn replaced_leader_does_not_restart_a_killed_vm() {
    let scenario = cluster(3, &[(LeaderStranded, 0, LONG), (PoolCut, 0, LONG)]);
    assert_eq!(run(&scenario), Effects { kills: 1, ..one_failover() });
}

#[test]
fn restart_of_the_keeper_resets_nothing() {
    assert_eq!(run(&cluster(3, &[(KeeperKilled, 0, 0..2)])), Effects::default());
}

#[test]
fn bmc_switches_a_frozen_host_off() {
    let scenario = with_bmcs_only(timed(&[(HostFrozen, 0, LONG)]), BmcKind::Honest);
    assert_eq!(run(&scenario), Effects { power_offs: 1, ..one_failover() });
}

#[test]
fn new_leader_completes_a_fence_by_bmc() {
    let scenario = cluster(3, &[(HostFrozen, 0, LONG), (LeaderCrash, 0, 12..20)]);
    assert_eq!(run(&with_bmcs_only(scenario, BmcKind::Slow)), Effects { power_offs: 1, ..one_failover() });
}

#[test]
fn mode_with_bmcs_stops_nothing_without_a_working_bmc() {
    for bmc in [BmcKind::Silent, BmcKind::Deaf, BmcKind::Foreign] {
        let scenario = cluster(3, &[(HostDisconnected, 0, LONG), (PoolCut, 0, LONG)]);
        assert_eq!(run(&with_bmcs_only(scenario, bmc)), Effects::default(), "{bmc:?}");
    }
}

#[test]
fn silent_bmc_falls_back_to_the_lease() {
    assert_eq!(run(&Scenario { bmc: Some(BmcKind::Silent), ..timed(&[(PowerCut, 0, LONG)]) }), one_failover());
}

fn count(scenario: &Scenario, event: &'static str) -> u64 {
    scenario.run(1).event_counts.get(EventGroup::Failover, event)
}

#[test]
fn bmc_waits_as_long_as_a_raised_lease() {
    for (outage, expected) in [(0..100, Effects::default()), (0..200, Effects { power_offs: 1, ..one_failover() })] {
        let faults = [(HostDisconnected, 0, outage.clone()), (PoolCut, 0, outage)];
        let mut scenario = with_bmcs_only(cluster(3, &faults), BmcKind::Honest);
        scenario.settings.lease = Millis::seconds(120);
        assert_eq!(run(&scenario), expected);
    }
}

#[test]
fn machine_that_is_off_is_not_waited_for() {
    let mut scenario = with_bmcs_only(cluster(3, &[(PowerCut, 0, 0..30)]), BmcKind::Honest);
    scenario.settings.lease = Millis::seconds(300);
    assert_eq!(run(&scenario), one_failover());
}

#[test]
fn pool_that_returns_within_the_lease_saves_the_vm() {
    assert_eq!(run(&cluster(3, &[(HostDisconnected, 0, LONG), (PoolCut, 0, 0..20)])), Effects::default());
}

#[test]
fn last_of_many_silent_hosts_gets_the_boot_time() {
    for (boot_time, power_offs) in [(120, 0), (40, 1)] {
        let faults = [(HostFrozen, 0, LONG), (PowerCut, 1, 0..10), (PowerCut, 2, 0..10)];
        let with_controllers = [&faults[..], &[(AllControllersCrash, 0, 0..10)]].concat();
        for faults in [&faults[..], &with_controllers] {
            let mut scenario = with_bmcs_only(cluster(3, faults), BmcKind::Honest);
            scenario.settings.outages.boot_time = Some(Millis::seconds(boot_time));
            assert_eq!(run(&scenario).power_offs, power_offs, "{boot_time} s, {faults:?}");
        }
    }
}

#[test]
fn fenced_host_is_switched_on_if_the_operator_wants() {
    for (fault, powers_on, expected) in [(HostFrozen, false, 0), (HostFrozen, true, 1), (PowerCut, true, 0)] {
        let mut scenario = with_bmcs_only(cluster(3, &[(fault, 0, LONG)]), BmcKind::Honest);
        scenario.settings.outages.powers_on = powers_on;
        assert_eq!(count(&scenario, "host switched on"), expected, "{fault:?}");
    }
}

#[test]
fn only_a_host_that_loses_its_pool_alone_gives_up() {
    for (hosts, outage, wait, expected) in
        [(1, 90, Some(30), 1), (1, 25, Some(30), 0), (3, 90, Some(30), 0), (1, 90, None, 0)]
    {
        let mut scenario = cluster(3, &(0..hosts).map(|host| (PoolCut, host, 0..outage)).collect::<Vec<_>>());
        scenario.settings.outages.pool_wait = wait.map(Millis::seconds);
        assert_eq!(run(&scenario), Effects { restarts: expected, ..Effects::default() });
        assert_eq!(count(&scenario, "VM given up"), expected);
    }
}

#[test]
fn host_that_is_last_to_get_its_pool_back_has_five_minutes() {
    for (own_outage, expected) in [(300, 0), (420, 1)] {
        let mut scenario = cluster(3, &[(PoolCut, 0, 0..60), (PoolCut, 1, 0..60), (PoolCut, 2, 0..own_outage)]);
        scenario.settings.outages.pool_wait = Some(Millis::seconds(30));
        assert_eq!(run(&scenario), Effects { restarts: expected, ..Effects::default() }, "{own_outage} s");
    }
}

#[test]
fn qemu_that_cannot_end_keeps_its_vm() {
    let mut scenario = Scenario { has_start_order: true, ..cluster(3, &[(PoolHung, 0, LONG)]) };
    scenario.settings.outages.pool_wait = Some(Millis::seconds(10));
    let outcome = scenario.run(1);
    assert_eq!(outcome.failure, None);
    assert!(outcome.guest_changes[3..].iter().all(|(at, ..)| *at > LONG.end * 1000), "{:?}", outcome.guest_changes);
}

#[test]
fn host_that_knows_no_controller_comes_back() {
    let scenario = Scenario { forgets_controllers: true, ..cluster(3, &[(PowerCut, 0, 0..5)]) };
    assert_eq!(run(&scenario), Effects { restarts: 1, ..Effects::default() });
}

#[test]
fn host_with_an_expired_certificate_is_named_and_keeps_its_vm() {
    let scenario = cluster(3, &[(CertificateExpired, 0, LONG)]);
    assert_eq!(run(&scenario), Effects::default());
    assert_eq!(count(&scenario, "host turned away"), 1);
}

#[test]
fn reinstalled_host_returns_before_and_after_its_failover() {
    for (outage, evictions) in [(0..20, 0), (LONG, 1)] {
        let scenario = cluster(3, &[(Reinstalled, 0, outage)]);
        assert_eq!(run(&scenario), Effects { restarts: 1, evictions, ..Effects::default() });
        assert_eq!(count(&scenario, "host reinstalled"), 1);
    }
}

#[test]
fn lost_leader_and_stalled_pool_kill_no_guest() {
    let stall = [0, 1, 2].map(|host| (PoolCut, host, 0..25));
    let mut scenario = cluster(3, &[&stall[..], &[(LeaderFrozen, 0, 0..40)]].concat());
    scenario.settings.lease = *FailoverSettings::LEASES.start();
    for seed in 0..20 {
        let outcome = scenario.run(seed);
        assert_eq!((outcome.failure, outcome.event_counts.get(EventGroup::Failover, "VM killed")), (None, 0), "{seed}");
    }
}

#[test]
fn guests_stop_and_return_in_their_order() {
    for (shuts_down, slow_host) in
        [false, true].into_iter().flat_map(|shuts_down| (0..3).map(move |host| (shuts_down, host)))
    {
        let cuts = (0..3).map(|host| (PowerCut, host, 30..if host == slow_host { 60 } else { 40 }));
        let faults: Vec<_> = cuts.chain([(AllControllersCrash, 0, 30..40)]).collect();
        let outcome = Scenario { has_start_order: true, shuts_down, ..cluster(3, &faults) }.run(1);
        assert_eq!(outcome.failure, None);
        let (starts, stops): (Vec<_>, Vec<_>) =
            outcome.guest_changes[3..].iter().copied().partition(|(_, is_start, _)| *is_start);
        let ranks = |changes: &[(u64, bool, u32)]| changes.iter().map(|(.., rank)| *rank).collect::<Vec<_>>();
        assert!(!shuts_down || ranks(&stops) == [2, 1, 0], "{stops:?}");
        assert_eq!(ranks(&starts), [0, 1, 2]);
        assert!(starts.windows(2).all(|pair| pair[1].0 >= pair[0].0 + 3000), "{starts:?}");
    }
}
