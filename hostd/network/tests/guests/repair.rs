//! Crashes of the daemon and changes by other programs: the next `ensure` restores the desired state without leftovers.

use std::process::Command;
use std::time::{Duration, Instant};

use berth_hostnet::{Error, ReconcileResult};

use crate::world::{Port, TestHost, network, nic, run_ip};

/// The network devices in this namespace, except loopback and uplink, and the tables of nftables.
fn list_devices_and_tables() -> (Vec<String>, String) {
    let links = Command::new("ip").args(["-o", "link"]).output().unwrap();
    let text = String::from_utf8(links.stdout).unwrap();
    let names = text.lines().filter_map(|line| Some(line.split(": ").nth(1)?.split('@').next()?.to_owned()));
    let mut names: Vec<String> = names.filter(|name| !["lo", "uplink"].contains(&name.as_str())).collect();
    names.sort();
    let tables = Command::new("nft").args(["list", "tables"]).output().unwrap();
    (names, String::from_utf8(tables.stdout).unwrap())
}

#[test]
fn restarted_daemon_keeps_running_nics_and_cleans_up() {
    let mut world = TestHost::new();
    let (running, idle, new) = (nic(1, 1), nic(2, 1), nic(1, 2));
    world.net.reconcile(&[network(1), network(2)], &[running.clone(), idle.clone()]).unwrap();
    let each_nic = Port::of(&running);
    // A bridge whose daemon died before it could set the alias.
    run_ip("link add berth9 address 02:be:00:00:00:09 type bridge");
    run_ip("link add storage type bridge");

    world.restart();
    let mut found = world.net.scan_nics().unwrap();
    found.sort_by_key(|nic| nic.vm);
    assert_eq!(found, [running.clone(), idle]);
    // One more NIC, before the daemon knows all other VMs: their NICs stay.
    world.net.ensure_nic(&network(1), &new).unwrap();
    let names = ["berth1", "berth2", "bt-vm-1-1.0", "bt-vm-1-2.0", "bt-vm-2-1.0", "storage"];
    assert_eq!(list_devices_and_tables().0, names);

    // The list lacks the running VM: its NIC and filter stay, and everything else is removed.
    let report = world.net.reconcile(&[], &[]).unwrap();
    assert_eq!(report, ReconcileResult { in_use_nics: vec![running.clone()] });
    assert_eq!(
        list_devices_and_tables(),
        (vec!["berth1".into(), "bt-vm-1-1.0".into(), "storage".into()], list_devices_and_tables().1)
    );
    assert_eq!(list_devices_and_tables().1, "table bridge berth\ntable inet berth\n");
    drop(each_nic);
    assert_eq!(world.net.reconcile(&[], &[]).unwrap(), ReconcileResult::default());
    assert_eq!(list_devices_and_tables(), (vec!["storage".into()], String::new()));
}

#[test]
fn ensure_repairs_external_changes_in_place() {
    let world = TestHost::new();
    let (networks, nics) = ([network(1)], [nic(1, 1), nic(1, 2)]);
    world.net.reconcile(&networks, &nics).unwrap();
    let indexes = || {
        let links = Command::new("ip").args(["-o", "link"]).output().unwrap();
        let text = String::from_utf8(links.stdout).unwrap();
        text.lines().map(|line| line.split(':').next().unwrap().to_owned()).collect::<Vec<_>>()
    };
    let before = indexes();
    Command::new("nft").args(["flush", "ruleset"]).status().unwrap();
    run_ip("addr del 10.1.0.1/16 dev berth1");
    run_ip("addr add 10.77.0.1/16 dev berth1");
    run_ip("link set bt-vm-1-1.0 nomaster");
    run_ip("link set berth1 down");
    world.net.reconcile(&networks, &nics).unwrap();
    assert_eq!(indexes(), before, "no device was recreated");
    assert_eq!(list_devices_and_tables().1, "table bridge berth\ntable inet berth\n");
    let addresses = Command::new("ip").args(["-o", "addr", "show", "dev", "berth1"]).output().unwrap();
    let addresses = String::from_utf8(addresses.stdout).unwrap();
    assert!(addresses.contains("10.1.0.1/16") && !addresses.contains("10.77."), "{addresses}");
    assert!(addresses.contains("fd00:0:0:1::1/64") && addresses.contains("fe80::1/64"), "{addresses}");
    // Both taps are ports again: a broadcast from one reaches the other.
    let (one, two) = (Port::of(&nics[0]), Port::of(&nics[1]));
    one.send(&crate::world::arp(one.mac, (one.mac, nics[0].address.v4), nics[1].address.v4, false));
    two.wait_for("an ARP broadcast", |frame| (frame[6..12] == one.mac.0).then_some(()));

    world.net.remove_nic(nics[0].vm, 0).unwrap();
    assert_eq!(list_devices_and_tables().0, ["berth1", "bt-vm-1-2.0"], "the NIC is removed although it is in use");
    world.net.remove_nic(nics[1].vm, 0).unwrap();
    world.net.remove_nic(nics[1].vm, 0).unwrap();
    assert_eq!(list_devices_and_tables(), (Vec::new(), String::new()));
}

#[test]
fn flushed_filter_is_reloaded() {
    let world = TestHost::new();
    world.net.reconcile(&[network(1)], &[nic(1, 1)]).unwrap();
    let before = list_kernel_rules();
    for _ in 0..2 {
        Command::new("nft").args(["flush", "ruleset"]).status().unwrap();
        let deadline = Instant::now() + Duration::from_secs(60);
        while list_kernel_rules() != before {
            assert!(Instant::now() < deadline, "the filter was not reloaded");
        }
    }
    world.net.reconcile(&[], &[]).unwrap();
    Command::new("nft").args(["flush", "ruleset"]).status().unwrap();
    assert_eq!(list_devices_and_tables(), (Vec::new(), String::new()), "without guests there is no filter");
}

#[test]
fn unchanged_rules_are_not_reloaded() {
    let world = TestHost::new();
    // Each table has a handle, which changes when the table is recreated.
    let tables = || Command::new("nft").args(["-j", "list", "tables"]).output().unwrap().stdout;
    let ensure = || world.net.reconcile(&[network(1)], &[nic(1, 1)]).unwrap();
    ensure();
    let before = tables();
    assert!(String::from_utf8_lossy(&before).contains("handle"), "{}", String::from_utf8_lossy(&before));
    ensure();
    assert_eq!(String::from_utf8_lossy(&before), String::from_utf8_lossy(&tables()), "the tables were recreated");
}

#[test]
fn foreign_device_is_untouched_and_reported() {
    let world = TestHost::new();
    run_ip("link add berth1 type bridge");
    let refused = world.net.reconcile(&[network(1)], &[nic(1, 1)]).unwrap_err();
    assert!(matches!(refused, Error::NameTaken { .. }), "{refused}");
    assert_eq!(list_devices_and_tables(), (vec!["berth1".into()], String::new()));
}

#[test]
fn multiqueue_tap_opens_once_per_queue() {
    let world = TestHost::new();
    let mut each_nic = nic(1, 1);
    world.net.reconcile(&[network(1)], &[each_nic.clone()]).unwrap();
    each_nic.queues = 3;
    world.net.reconcile(&[network(1)], &[each_nic.clone()]).unwrap();
    let queues: Vec<Port> = (0..3).map(|_| Port::of(&each_nic)).collect();
    drop(queues);
    drop(Port::of(&each_nic));
    assert_eq!(world.net.scan_nics().unwrap(), [each_nic]);
}

/// The sets and chains that the kernel has, without run-time changes and without their seal.
fn list_kernel_rules() -> Vec<String> {
    let list = Command::new("nft").args(["-s", "list", "ruleset"]).output().unwrap();
    let (mut blocks, mut block) = (Vec::new(), String::new());
    // Only the first and last lines of a table are not indented.
    for line in String::from_utf8(list.stdout).unwrap().lines().filter(|line| line.starts_with('\t')) {
        block.push_str(line);
        if line == "\t}" {
            blocks.push(std::mem::take(&mut block));
        }
    }
    blocks.retain(|block| !block.contains("chain seal-"));
    blocks.sort();
    blocks
}

#[test]
fn incremental_and_full_load_give_equal_rules() {
    let world = TestHost::new();
    for (number, place) in [(1, 1), (2, 1), (1, 2), (3, 1)] {
        world.net.ensure_nic(&network(number), &nic(number, place)).unwrap();
    }
    for (number, place) in [(2, 1), (1, 1)] {
        world.net.remove_nic(nic(number, place).vm, 0).unwrap();
    }
    let one_by_one = list_kernel_rules();
    Command::new("nft").args(["flush", "ruleset"]).status().unwrap();
    world.net.reconcile(&[network(1), network(3)], &[nic(1, 2), nic(3, 1)]).unwrap();
    assert_eq!(one_by_one, list_kernel_rules());
}
