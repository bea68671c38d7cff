//! A host with a bond, a bridge, a spare port and one without a cable, whose network is then changed through the API.

use std::fs;
use std::net::UdpSocket;

use crate::machine::Machine;
use crate::site::{OWN_ADDRESS, Site, nic};
use crate::{TIMEOUT, command, output};

/// QEMU's own DHCP server offers 10.0.2.15 to the first.
const SPARE_PORTS: &str = "-netdev user,id=spare,ipv6=off,restrict=on -device virtio-net-pci,netdev=spare,romfile= \
    -netdev hubport,id=unplugged,hubid=1 -device virtio-net-pci,netdev=unplugged,romfile=,mac=52:54:00:00:00:09";
const SETTINGS: &str = "
time_servers = ['10.0.0.254']
networks.fast = { address = '10.1.0.1/24', interface = '52:54:00:00:00:09', vlan = 8, mtu = 9000, migration = true }
network.address = '10.0.0.1/24'
network.gateway = '10.0.0.254'
network.bond = ['52:54:00:00:00:01', '52:54:00:00:00:02']
network.bridge = 'br0'
";

fn start(machine: &mut Machine) {
    machine.power_cycle_with(|qemu| qemu);
    machine.tell_qemu("set_link unplugged off");
}

fn guest_answers() {
    crate::wait_until("the guest answers in the LAN", || {
        command("ping", "-c1 -W1 10.0.0.50").output().unwrap().status.success()
    });
}

#[test]
fn network_changes_and_bad_changes_are_undone() {
    let site = Site::new();
    let _controller = site.start_controller();
    let answers = format!(
        "disk = '/dev/vda'\nmirror = '/dev/vdb'\nrole = 'host'\ncluster = {{ token = '{}', controllers = ['{OWN_ADDRESS}:7440'] }}{SETTINGS}",
        site.host_token("h1 --valid-for 2h")
    );
    let mut machine =
        Machine::new(&site, "h1", &[&site.stick(&answers), &site.empty_disk("second"), &nic(1), &nic(2), SPARE_PORTS]);
    start(&mut machine);
    // The first try fails when its bond exists already.
    for (name, outcome) in [("h2", "Press Enter to try again"), ("h1", "Installed.")] {
        machine.wait_for_console("Name of this machine");
        machine.type_line(name);
        machine.wait_for_console(outcome);
        machine.type_line("");
    }
    start(&mut machine);
    let time_server = UdpSocket::bind((OWN_ADDRESS, 123)).unwrap();
    time_server.set_read_timeout(Some(TIMEOUT)).unwrap();
    time_server.recv(&mut [0; 48]).unwrap();
    site.wait_for("host show h1 --output json", "10.1.0.1:7443", 1);
    site.wait_for("host show h1", "the system is on two disks", 1);
    // A port that delays the start makes the unit fail that waits for it.
    machine.run_in_shell("systemctl is-system-running --wait && ip link show vlan-fast | grep 'mtu 9000'");
    machine.run_in_shell("vtysh -c 'show daemons' | grep 'bgpd.*bfdd'");
    site.wait_for("host show h1 --output json", "VersionsSupported", 1);
    site.wait_for("appliance show h1", "no cable", 1);
    let shown = output(&mut site.berth("appliance show h1"));
    assert!(shown.contains("10.0.0.1/24 on br0") && !shown.contains("10.0.2."), "{shown}");
    let original = output(&mut site.berth("appliance show h1 --settings"));
    site.run_berth(
        "network create lan --interface br0 --subnet 10.0.0.0/24 --range 10.0.0.50-10.0.0.50 --gateway 10.0.0.254",
    );
    site.run_berth(
        "vm create web --image tiny --cpus 1 --memory 128MiB --performance standard --network lan --wait-timeout 10m",
    );
    guest_answers();

    let configure = |settings: &str, options: &str| {
        fs::write(site.path("h1.toml"), settings).unwrap();
        site.program("berth", &format!("appliance configure h1 --file h1.toml {options}"))
    };
    let refused = configure(&format!("{SETTINGS}network.vlan = 5"), "--undo-after 30s").output().unwrap();
    let message = String::from_utf8_lossy(&refused.stderr);
    assert!(message.contains("has undone the change") && message.contains("answers in VLAN 5"), "{message}");

    let lacp = "network.bond_mode = '802.3ad'\nnetwork.lacp_rate = 'fast'\nnetwork.hash_policy = 'layer3+4'";
    output(&mut configure(&format!("{SETTINGS}{lacp}"), "--undo-after 1h --no-confirm"));
    site.wait_for("appliance show h1 --output json", r#""applied": true"#, 1);
    machine.run_in_shell(
        "grep -c 'LACP rate: fast\\|Policy: layer3+4\\|Slave Interface' /proc/net/bonding/bond0 | grep -x 4",
    );
    assert!(!configure(SETTINGS, "").status().unwrap().success(), "one change at a time");
    start(&mut machine);
    site.wait_for("appliance show h1", "has restarted before a confirmation", 1);
    site.wait_for("appliance show h1 --settings", &original, 1);
    guest_answers();

    output(&mut configure(
        "[network]\naddress = '10.0.0.7/24'\ninterface = '52:54:00:00:00:02'\nbridge = 'br0'",
        "--undo-after 5m",
    ));
    site.wait_for("host show h1 --output json", "10.0.0.7:7443", 1);
    machine.run_in_shell("(ip address; ip route) | grep -c 'bond0\\|vlan-\\|10.0.0.1/\\|via 10.0.0.254' | grep -x 0");
    guest_answers();
}
