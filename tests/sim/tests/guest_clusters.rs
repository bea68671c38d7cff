//! Guest clusters against a model of kubeadm and etcd. `./x soak sim` has every fault at every step, and other seeds.

use berth_control::admit::{CreateAccount, GrantRequest, Target};
use berth_model::Millis;
use berth_model::guest_cluster::{GuestClusterPhase, GuestClusterStatus, NodeRange, NodeStage};
use berth_model::testing::{host_uid, name};
use berth_sim::guest_cluster::{Fault, NEW_IMAGE, NodeScript, Simulation, Work, run, run_each_step, run_random};
use berth_state::testing::drain::start_drain;
use berth_state::{Body, HostPatch, Precondition};

fn expect<T>(result: Result<T, String>) -> T {
    result.unwrap_or_else(|problem| panic!("{problem}"))
}

fn ready(control_plane: u32, workers: u32) -> Simulation {
    let mut simulation = Simulation::new(1);
    expect(simulation.create(control_plane, workers));
    expect(simulation.run_until_ready());
    simulation
}

/// The control plane first.
fn names(simulation: &Simulation) -> Vec<String> {
    let nodes = expect(simulation.status()).nodes.into_iter().filter(|node| node.stage < NodeStage::Deleting);
    nodes.map(|node| node.name.to_string()).collect()
}

fn host_of(simulation: &Simulation, position: usize) -> u32 {
    let host = expect(simulation.status()).nodes[position].host.clone();
    host.and_then(|host| host.as_str()[1..].parse().ok()).expect("a ready node has a host")
}

fn is_updating(status: &GuestClusterStatus) -> bool {
    status.phase == GuestClusterPhase::Updating
}

#[test]
fn creation_survives_a_fault_at_each_step() {
    assert!(expect(run_each_step(1, Work::Creation, false)) > 10);
}

#[test]
fn replacement_survives_a_fault_at_each_step() {
    assert!(expect(run_each_step(1, Work::Replacement, false)) > 10);
}

#[test]
fn upgrade_survives_a_fault_at_each_step() {
    assert!(expect(run_each_step(1, Work::Upgrade, false)) > 25);
}

#[test]
fn restore_survives_a_fault_at_each_step() {
    assert!(expect(run_each_step(1, Work::Restore, false)) > 10);
}

#[test]
fn upgrade_waits_for_its_backup() {
    let mut simulation = Simulation::new(1);
    expect(simulation.create_with(1, 1, Simulation::with_backups));
    expect(simulation.run_until_ready());
    let before = names(&simulation);
    simulation.set_pool_full(true);
    expect(simulation.upgrade(NEW_IMAGE));
    expect(simulation.run_for(600));
    assert_eq!(expect(simulation.status()).message, "backups: the last one has failed: the pool is full");
    assert_eq!(names(&simulation), before);
    simulation.set_pool_full(false);
    expect(simulation.run_until_ready());
    assert!(expect(simulation.last_backup()).is_before_upgrade && simulation.backup_count() == 2);
    expect(simulation.run_for(2 * 3600));
    assert_eq!(simulation.backup_count(), 4);
}

/// Its backup has a holder that has been revoked since.
fn restoring_after_revocation() -> Simulation {
    let (mut simulation, prod) = (Simulation::new(1), Target::named("", "prod"));
    expect(simulation.create_with(1, 0, Simulation::with_backups));
    expect(simulation.ask(async |control, caller| control.add_kubeconfig_holder(caller, &prod).await));
    expect(simulation.run_until_ready());
    assert_eq!(simulation.holders_behind_balancer(), [1]);
    expect(simulation.ask(async |control, caller| control.revoke_guest_credentials(caller, &prod, None, false).await));
    expect(simulation.run_until_ready());
    expect(simulation.restore_etcd(&expect(simulation.last_backup())));
    simulation
}

/// Until an API server answers clients, which must have no holders then.
fn assert_returns_without_holders(simulation: &mut Simulation) {
    let deadline = simulation.elapsed() + 3600;
    expect(simulation.run_for(2));
    while simulation.holders_behind_balancer().is_empty() && simulation.elapsed() < deadline {
        expect(simulation.run_for(2));
    }
    assert_eq!(simulation.holders_behind_balancer(), [0]);
}

#[test]
fn revoked_kubeconfig_stays_revoked_during_a_restore() {
    let mut simulation = restoring_after_revocation();
    assert_returns_without_holders(&mut simulation);
    expect(simulation.run_until_ready());
    expect(simulation.check_guest());
}

#[test]
fn revocation_outlasts_the_loss_of_the_restored_node() {
    for fault in [Fault::HostDies, Fault::HostWiped] {
        let mut simulation = restoring_after_revocation();
        simulation.set_script(NodeScript { fails_late: true, ..NodeScript::default() });
        assert_returns_without_holders(&mut simulation);
        let newest = expect(simulation.status()).nodes.len() - 1;
        simulation.schedule(&[(0, fault(host_of(&simulation, newest)))]);
        assert_returns_without_holders(&mut simulation);
    }
}

#[test]
fn founder_without_its_disk_gets_no_clients() {
    let mut simulation = ready(1, 0);
    simulation.schedule(&[(0, Fault::HostWiped(host_of(&simulation, 0)))]);
    for _ in 0..300 {
        expect(simulation.run_for(2));
        assert!(simulation.holders_behind_balancer().is_empty(), "{:?}", simulation.status());
    }
    let status = expect(simulation.status());
    assert!(status.message.contains("berth kube restore") && !status.nodes[0].is_ready, "{status:?}");
}

#[test]
fn restore_is_refused_while_no_host_takes_its_node() {
    let mut simulation = Simulation::new(1);
    expect(simulation.create_with(1, 0, Simulation::with_backups));
    expect(simulation.run_until_ready());
    for host in (1..=5).map(host_uid) {
        let patch = Box::new(HostPatch { cordoned: Some(true), ..HostPatch::default() });
        expect(simulation.command(Body::UpdateHost { host, patch, expect: Precondition::default() }));
    }
    let refusal = simulation.restore_etcd(&expect(simulation.last_backup())).unwrap_err();
    assert!(refusal.contains("cannot get a node for the backup"), "{refusal}");
}

#[test]
fn kubeconfig_ends_with_the_account_of_its_holder() {
    let (mut simulation, prod) = (ready(1, 0), Target::named("", "prod"));
    for account in ["ada", "root"] {
        let grants = vec![GrantRequest { role: "cluster-admin".into(), project: String::new() }];
        let request = CreateAccount { name: account.into(), grants, ..CreateAccount::default() };
        expect(simulation.ask(async |control, caller| control.create_account(caller, &request).await));
    }
    expect(simulation.ask(async |control, caller| control.add_kubeconfig_holder(caller, &prod).await));
    let holders = |simulation: &mut Simulation| {
        expect(simulation.run_for(30));
        expect(simulation.check_guest());
        expect(simulation.guest_cluster()).requests.holders.len()
    };
    assert_eq!(holders(&mut simulation), 1);
    expect(simulation.command(Body::DeleteAccount { name: name("ada"), expect: Precondition::default() }));
    assert_eq!(holders(&mut simulation), 0);
}

#[test]
fn pool_of_backups_stays_while_a_guest_cluster_uses_it() {
    let mut simulation = Simulation::new(1);
    expect(simulation.create_with(1, 0, Simulation::with_backups));
    let deletion =
        berth_state::storage::StorageCommand::DeletePool { name: name("vault"), expect: Precondition::default() };
    assert!(simulation.command(deletion.into()).unwrap_err().contains("guest cluster prod"));
}

#[test]
fn addons_always_have_a_valid_token_while_it_rotates() {
    let (mut simulation, prod) = (ready(1, 0), Target::named("", "prod"));
    let first = simulation.addon_token();
    simulation.advance_wall_clock(Millis::seconds(31 * 86_400));
    for _ in 0..40 {
        expect(simulation.run_for(2));
        assert!(simulation.accepts_token(&simulation.addon_token()));
    }
    assert!(!simulation.accepts_token(&first));
    let second = simulation.addon_token();
    expect(
        simulation.ask(async |control, caller| control.revoke_guest_credentials(caller, &prod, Some(&[]), true).await),
    );
    assert!(!simulation.accepts_token(&second));
    expect(simulation.run_until_ready());
    assert!(simulation.accepts_token(&simulation.addon_token()));
}

#[test]
fn autoscaler_removes_the_node_that_it_names() {
    let (mut simulation, prod) = (Simulation::new(1), Target::named("", "prod"));
    expect(simulation.create_with(1, 0, |request| request.workers[0].range = Some(NodeRange { min: 1, max: 3 })));
    expect(simulation.run_until_ready());
    let resize = |simulation: &mut Simulation, change| {
        simulation.ask(async |control, _| control.resize_scaling_pool(&prod, "workers", change).await)
    };
    assert!(resize(&mut simulation, 3).unwrap_err().contains("from 1 to 3 nodes"));
    expect(resize(&mut simulation, 2));
    expect(simulation.run_until_ready());
    assert!(resize(&mut simulation, -1).unwrap_err().contains("more than 2 nodes already"));
    let mut nodes = names(&simulation);
    let unneeded = [nodes.remove(2)];
    for _ in 0..2 {
        expect(simulation.ask(async |control, _| control.remove_scaling_nodes(&prod, "workers", &unneeded).await));
    }
    expect(simulation.run_until_ready());
    assert_eq!(names(&simulation), nodes);
    let remove = |simulation: &mut Simulation, nodes: &[String]| {
        simulation.ask(async |control, _| control.remove_scaling_nodes(&prod, "workers", nodes).await).unwrap_err()
    };
    assert!(remove(&mut simulation, &nodes[..1]).contains("the pool has no node"));
    assert!(remove(&mut simulation, &nodes[1..]).contains("from 1 to 3 nodes"));
}

#[test]
fn all_work_survives_a_new_leader_after_each_step() {
    let faults: Vec<_> = (0..200).map(|step| (step, Fault::LeaderChanges)).collect();
    for work in Work::ALL {
        expect(run(1, work, &faults));
    }
}

#[test]
fn random_histories_converge() {
    for seed in 1..=12 {
        expect(run_random(seed));
    }
}

#[test]
fn image_without_kubeadm_is_named_within_a_minute() {
    let mut simulation = Simulation::new(1);
    expect(simulation.create(1, 1));
    expect(simulation.upgrade(Simulation::BROKEN_IMAGE));
    expect(simulation.run_until("it fails", |status| status.phase == GuestClusterPhase::Failed));
    let (status, nodes) = (expect(simulation.status()), names(&simulation));
    assert!(
        simulation.elapsed() < 60 && status.message.ends_with("cannot join: the image has no kubeadm"),
        "{status:?}"
    );
    assert!(status.nodes.iter().any(|node| node.console.ends_with("login:")), "{status:?}");

    expect(simulation.run_for(1500));
    assert_eq!(names(&simulation), nodes, "their successors would fail too");
    expect(simulation.upgrade(NEW_IMAGE));
    expect(simulation.run_until_ready());
    expect(simulation.check_guest());
}

#[test]
fn upgrade_to_a_broken_image_costs_no_node() {
    let mut simulation = ready(3, 2);
    let before = names(&simulation);
    expect(simulation.upgrade(Simulation::BROKEN_IMAGE));
    expect(simulation.run_until("it fails", |status| status.phase == GuestClusterPhase::Failed));
    expect(simulation.upgrade("kube-1"));
    expect(simulation.run_until_ready());
    assert_eq!(names(&simulation), before);
    expect(simulation.check_guest());
}

#[test]
fn single_control_plane_node_is_upgraded() {
    let mut simulation = Simulation::new(1);
    expect(simulation.create(1, 1));
    expect(simulation.run_until_ready());
    expect(simulation.upgrade(NEW_IMAGE));
    expect(simulation.run_until_ready());
    expect(simulation.check_guest());
}

#[test]
fn predecessor_stays_while_its_successor_fails() {
    let (today, of_0_3) = (NodeScript::default(), NodeScript { resets: true, ..NodeScript::default() });
    let (broken, scheduler) = (Simulation::IMAGE_WITHOUT_SCHEDULER, "its static pod kube-scheduler is not ready");
    for (script, image, reason) in [
        (today, broken, scheduler),
        (of_0_3, broken, scheduler),
        (NodeScript { ignores_scheduler: true, ..today }, broken, scheduler),
        (NodeScript { fails_late: true, ..today }, NEW_IMAGE, "it is at the step \"Registered\""),
        (NodeScript { fails_late: true, ..of_0_3 }, NEW_IMAGE, "it is at the step \"Registered\""),
        (NodeScript { fails_late: true, is_unheard: true, ..of_0_3 }, NEW_IMAGE, "its console does not show"),
    ] {
        let mut simulation = ready(1, 0);
        let before = names(&simulation);
        simulation.set_script(script);
        expect(simulation.upgrade(image));
        expect(simulation.run_until(reason, |status| status.nodes.iter().any(|node| node.message.contains(reason))));
        // Beyond the replacement of the first successor.
        expect(simulation.run_for(1500));
        let status = expect(simulation.status());
        let joined = status.nodes.iter().filter(|node| node.stage == NodeStage::Joined);
        assert_eq!(joined.map(|node| node.name.to_string()).collect::<Vec<_>>(), before, "{script:?}");

        simulation.set_script(NodeScript { resets: script.resets, ..today });
        expect(simulation.upgrade(NEW_IMAGE));
        expect(simulation.run_until_ready());
        expect(simulation.check_guest());
    }
}

#[test]
fn node_whose_console_is_lost_joins_later() {
    let mut simulation = Simulation::new(1);
    simulation.set_script(NodeScript { is_unheard: true, ..NodeScript::default() });
    expect(simulation.create(1, 1));
    expect(simulation.run_until_ready());
    assert!((330..600).contains(&simulation.elapsed()), "{}", simulation.elapsed());
    expect(simulation.check_guest());
}

#[test]
fn control_plane_is_replaced_before_certificates_expire() {
    let mut simulation = ready(3, 1);
    let before = names(&simulation);
    simulation.advance_wall_clock(Millis::seconds(269 * 86_400));
    expect(simulation.run_for(60));
    assert_eq!(names(&simulation), before);
    simulation.advance_wall_clock(Millis::seconds(86_400));
    expect(simulation.run_until("the renewal begins", is_updating));
    expect(simulation.run_until_ready());
    let kept: Vec<_> = names(&simulation).into_iter().filter(|name| before.contains(name)).collect();
    assert_eq!(kept, before[3..]);
}

#[test]
fn drain_of_a_host_replaces_nodes_that_cannot_move() {
    let mut simulation = ready(3, 2);
    let host = host_of(&simulation, 0);
    expect(simulation.command(start_drain(host)));
    expect(
        simulation.run_until("the node leaves", |status| status.nodes[0].message.contains("its host is drained, and")),
    );
    expect(simulation.run_until_ready());
    assert!((0..5).all(|position| host_of(&simulation, position) != host));
    expect(simulation.check_guest());
}

#[test]
fn node_whose_pods_stay_is_named_and_then_deleted() {
    let mut simulation = ready(1, 2);
    simulation.hold_pods();
    expect(simulation.scale("", 1));
    expect(
        simulation.run_until("the pod is named", |status| status.message.contains("pod shop/db may not be evicted")),
    );
    let since = simulation.elapsed();
    expect(simulation.run_until_ready());
    assert!(simulation.elapsed() - since > 100);
    expect(simulation.check_guest());
}

#[test]
fn nothing_is_replaced_while_etcd_has_no_majority() {
    let mut simulation = ready(3, 2);
    let before = names(&simulation);
    let faults = [0, 1].map(|position| (0, Fault::HostReturns(host_of(&simulation, position), 1500)));
    simulation.schedule(&faults);
    expect(simulation.run_for(1400));
    let status = expect(simulation.status());
    assert!(
        status.phase == GuestClusterPhase::Degraded && status.message.contains("API server does not answer"),
        "{status:?}"
    );
    expect(simulation.run_until_ready());
    assert_eq!(names(&simulation), before);
}

/// After a fault that leaves the nodes themselves intact.
fn assert_all_stay(simulation: &mut Simulation, end_fault: impl FnOnce(&mut Simulation)) {
    let before = names(simulation);
    expect(simulation.run_for(300));
    let status = expect(simulation.status());
    let joined = status.nodes.iter().filter(|node| node.stage == NodeStage::Joined).map(|node| node.name.to_string());
    assert_eq!((status.phase, joined.collect::<Vec<_>>()), (GuestClusterPhase::Degraded, before));
    end_fault(simulation);
    expect(simulation.run_until_ready());
    expect(simulation.check_guest());
}

#[test]
fn alarm_of_etcd_costs_no_member() {
    let mut simulation = ready(3, 2);
    simulation.set_alarm(true);
    assert_all_stay(&mut simulation, |simulation| simulation.set_alarm(false));
}

#[test]
fn hosts_that_reach_no_controller_keep_their_nodes() {
    for count in [1, 2] {
        let mut simulation = ready(3, 2);
        let cut = |position| (0, Fault::HostCutOff(host_of(&simulation, position), 400));
        let faults: Vec<_> = (0..count).map(cut).collect();
        simulation.schedule(&faults);
        assert_all_stay(&mut simulation, |_| {});
    }
}

#[test]
fn node_on_a_cut_off_host_is_still_drained() {
    expect(run(2002, Work::Upgrade, &[(12, Fault::HostCutOff(4, 200))]));
}

#[test]
fn workers_that_fail_together_stay() {
    let mut simulation = ready(3, 3);
    simulation.set_balancer_down(true);
    assert_all_stay(&mut simulation, |simulation| simulation.set_balancer_down(false));
}

#[test]
fn workers_that_are_all_broken_are_replaced() {
    let mut simulation = ready(1, 3);
    let before = names(&simulation);
    for node in &expect(simulation.guest_cluster()).nodes.clone()[1..] {
        simulation.destroy_disk(node.vm);
    }
    expect(simulation.run_for(60));
    expect(simulation.run_until_ready());
    expect(simulation.check_guest());
    assert_eq!(names(&simulation).iter().filter(|name| before.contains(name)).count(), 1);
}

#[test]
fn control_plane_is_spread_over_zones() {
    let mut simulation = Simulation::new(1);
    for (host, zone) in (1..).zip(["a", "a", "a", "b", "c"]) {
        let patch = Box::new(HostPatch { zone: Some(Some(name(zone))), ..HostPatch::default() });
        expect(simulation.command(Body::UpdateHost { host: host_uid(host), patch, expect: Precondition::default() }));
    }
    expect(simulation.create(3, 0));
    expect(simulation.run_until_ready());
    let hosts = [0, 1, 2].map(|position| host_of(&simulation, position));
    assert!(hosts.contains(&4) && hosts.contains(&5), "{hosts:?}");
}

#[test]
fn backup_from_the_creation_founds_no_second_cluster() {
    let mut simulation = Simulation::new(1);
    expect(simulation.create(3, 2));
    expect(
        simulation
            .run_until("all boot", |status| status.nodes.iter().filter_map(|node| node.host.as_ref()).count() == 5),
    );
    expect(simulation.run_for(3));
    let backup = simulation.backup();
    expect(simulation.run_until_ready());
    let before = names(&simulation);
    simulation.schedule(&[(0, Fault::HostCutOff(host_of(&simulation, 0), 300))]);
    expect(simulation.run_for(3));
    expect(simulation.restore(&backup));
    expect(simulation.run_until_ready());
    assert_eq!(names(&simulation), before);
    expect(simulation.check_guest());
}

#[test]
fn nodes_newer_than_a_backup_are_adopted_and_replaced() {
    let mut simulation = ready(3, 2);
    let (backup, identity) = (simulation.backup(), expect(simulation.guest_cluster()).observed.identity.clone());
    expect(simulation.upgrade(NEW_IMAGE));
    expect(simulation.run_until_ready());
    expect(simulation.restore(&backup));
    expect(simulation.run_for(300));
    assert_eq!(expect(simulation.status()).phase, GuestClusterPhase::Degraded);

    expect(simulation.adopt_orphans());
    expect(simulation.upgrade(NEW_IMAGE));
    expect(simulation.run_until_ready());
    expect(simulation.check_guest());
    assert_eq!(expect(simulation.guest_cluster()).observed.identity, identity);
    expect(simulation.delete());
}

#[test]
fn deleted_founder_that_returns_does_not_disturb_the_restore() {
    expect(run_random(7_000_708));
}

#[test]
fn worker_that_is_outdated_at_the_end_of_its_join_is_drained() {
    expect(run_random(7_006_707));
}

#[test]
fn new_leader_removes_the_old_nodes_of_a_restore() {
    expect(run_random(847_408_285));
}
