//! Three machines from one stick, each with another kind of network connection.

use crate::machine::Machine;
use crate::site::{Site, THREE_MEMBERS, nic};

const ANSWERS: &str = r#"
disk = "auto"
role = "Both"
cluster.files = "cluster"

[machine."52:54:00:00:00:01"]
name = "m1"
network.address = "10.0.0.1/24"

[machine."52-54-00-00-00-02"]
name = "m2"
network.address = "10.0.0.2/24"
network.bond = ["52:54:00:00:00:02", "52:54:00:00:00:12"]

[machine."5254.0000.0003"]
name = "m3"
network.address = "10.0.0.3/24"
network.vlan = 42
"#;

#[test]
fn three_machines_from_one_stick_run_a_vm() {
    let site = Site::new();
    site.create_cluster_files(THREE_MEMBERS);
    let stick = site.stick(ANSWERS);
    let mut machines = [
        Machine::new(&site, "m1", &[&stick, &nic(1)]),
        Machine::new(&site, "m2", &[&stick, &nic(2), &nic(12)]),
        Machine::new(&site, "m3", &[&stick, &site.tagged_nic(3, 42)]),
    ];
    for machine in &mut machines {
        machine.power_cycle_with(|qemu| qemu);
        machine.wait_for_console("Installed.");
        machine.power_off();
    }
    for machine in &mut machines {
        machine.power_cycle_with(|qemu| qemu);
    }
    for machine in &mut machines {
        machine.wait_for_console("berth-hostd       active");
        machine.wait_for_console("berth-keeper      active");
    }
    site.wait_for("host list", "Alive", 3);
    site.wait_for("cluster status --output json", r#""reachable": true"#, 3);
    site.run_vm();
}
