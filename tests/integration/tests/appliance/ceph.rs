//! Ceph on three machines with the system image. One loses its power, and then all are updated.

use std::fs::File;

use crate::machine::Machine;
use crate::rollout::publish;
use crate::site::{Site, THREE_ANSWERS, THREE_MEMBERS, nic};

/// Ceph measures each new disk, and a manager loads all modules, also those that are off. Either takes emulated CPUs many minutes.
const SHORTCUTS: &str = "cp -a /usr/share/ceph/mgr /var/mgr && cd /var/mgr \
    && rm -r alerts influx insights localpool mirroring nfs osd_* prometheus restful selftest snap_schedule stats \
    telegraf test_* zabbix && python3 -m compileall -q -l . \
    && echo 'CEPH_ARGS=\"--osd-mclock-skip-benchmark=true --mgr-module-path=/var/mgr\"' >> /etc/default/ceph";

fn start_installation(site: &Site, stick: &str, number: u8) -> Machine {
    let disk = "-drive if=none,id=data,format=raw,file=data,cache=unsafe -device virtio-blk-pci,drive=data";
    let mut machine = Machine::new(site, &format!("m{number}"), &[stick, &nic(number), disk]);
    File::create(machine.disk().with_file_name("data")).unwrap().set_len(10 << 30).unwrap();
    machine.gib_per_node = 4;
    machine.power_cycle_with(|qemu| qemu);
    machine
}

#[test]
fn ceph_survives_a_power_cut_and_a_rollout() {
    let site = &Site::new();
    site.create_cluster_files(THREE_MEMBERS);
    let mut answers = THREE_ANSWERS.replace("auto", "/dev/vda");
    for number in 1..=3 {
        let further = format!("{number}/24\", networks.copies = {{ vlan = 8, address = '10.1.0.{number}/24' }}");
        answers = answers.replace(&format!("{number}/24\""), &further);
    }
    let stick = site.stick(&answers);
    let mut machines = [1, 2, 3].map(|number| start_installation(site, &stick, number));
    for machine in &mut machines {
        machine.wait_for_console("berth-hostd       active");
        machine.run_in_shell(SHORTCUTS);
    }
    site.wait_for("host list", "Alive", 3);
    site.run_berth("ceph init m1 m2 m3 --disk-memory 1280MiB --replication-network 10.1.0.0/24");
    for waiting in ["--no-wait", "--wait"] {
        for host in ["m1", "m2", "m3"] {
            site.run_berth(&format!("ceph add-disk {host} /dev/vdb {waiting}"));
        }
    }
    let options = "--cpus 1 --memory 128MiB --performance standard --class ceph --tpm";
    site.run_berth(&format!("vm create db --image tiny {options} --wait-timeout 15m"));
    machines[0].run_in_shell("ceph osd dump | grep -c 'pg_num 128 .*bulk\\|v2:10.0.0.*v2:10.1.0' | grep -x 4");

    site.run_berth("host drain m3");
    machines[2].power_cycle_with(|qemu| qemu);
    machines[2].wait_for_console("berth-hostd       active");
    site.run_berth("host uncordon m3");
    site.wait_for("host list", "Alive", 3);

    // Each drain is done only when the monitors and disks of the other machines work again.
    publish(site, "1.1");
    site.run_berth("update start --yes");
    site.wait_for("host list --output json", "berth-system 1.1", 3);
    site.wait_for("ceph status --output json", r#""state": "Up""#, 3);
    site.wait_for("vm list", "Running", 1);
}
