//! A controller on two disks, which loses one after the other, and is updated between the two.

use std::fs::{self, File};

use crate::machine::Machine;
use crate::site::{OWN_ADDRESS, Site, nic};
use crate::{built, output, wait_until};

const ANSWERS: &str = "disk = '/dev/vda'\nmirror = '/dev/vdb'\nrole = 'controller'\nname = 'c1'\n\
    network.address = '10.0.0.1/24'\ncluster.files = 'cluster'\n";
/// A monitor of Ceph starts and commits on a data partition that the user of guests has filled.
const MONITOR_ON_FULL_PARTITION: [&str; 6] = [
    r"printf '[global]\nfsid=%s\nmon_host=10.0.0.1\n' $(uuidgen) > /etc/ceph/ceph.conf",
    r"printf 'auth_%s_required=none\n' cluster service client >> /etc/ceph/ceph.conf",
    "ceph-mon --mkfs --id a --setuser ceph --setgroup ceph",
    "runuser -u libvirt-qemu -- fallocate --length 1T /var/tmp/disk; df --output=pcent /var | grep 100",
    "systemctl start ceph-mon@a && head -c 60000 /dev/urandom | ceph config-key set key -i -",
    "rm /var/tmp/disk && systemctl stop ceph-mon@a",
];

#[test]
fn mirror_outlives_both_of_its_first_disks() {
    let site = Site::new();
    site.create_cluster_files("--name c1 --address 10.0.0.1");
    let devices = [
        &site.stick(ANSWERS),
        &site.empty_disk("second"),
        &site.empty_disk("third"),
        &nic(1),
        "-serial file:../serial",
    ];
    let mut machine = Machine::new(&site, "c1", &devices);
    machine.power_cycle_with(|qemu| qemu);
    machine.wait_for_console("Installed.");
    machine.power_cycle_with(|qemu| qemu);
    machine.wait_for_console("berth-controller  active");
    site.wait_for("appliance show c1", "complete on /dev/vda and /dev/vdb", 1);
    let assert_refused = |line: &str, reason: &str| {
        let refused = site.berth(line).output().unwrap();
        assert!(!refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains(reason), "{refused:?}");
    };
    fs::write(site.path("c1.toml"), format!("network.address = '{OWN_ADDRESS}/24'")).unwrap();
    assert_refused("appliance configure c1 --file c1.toml", "another machine has the address");

    machine.tell_qemu("drive_del disk");
    site.run_berth("project create written-on-one-disk");
    machine.wait_for_console("the system is only on /dev/vdb");
    assert_refused("appliance replace-disk c1 /dev/vdb --erase /dev/vdb", "needs another disk");
    site.run_berth("pool create array --kind block --device virtio-third --no-wait");
    assert_refused("appliance replace-disk c1 /dev/vdc --erase /dev/vdc", "belongs to a pool");
    site.run_berth("pool delete array");
    site.run_berth("appliance replace-disk c1 /dev/vdc");
    site.wait_for("appliance show c1", "complete on /dev/vdb and /dev/vdc", 1);

    // The first disk works again, and is out of date.
    machine.run_in_shell("until test ! -s /run/berth-mirror; do sleep 5; done");
    machine.power_cycle_with(|qemu| qemu);
    site.wait_for("appliance show c1", "complete on /dev/vdb and /dev/vdc", 1);
    output(site.berth("cluster update --yes").arg(built("berth-1.1.update")));
    fs::write(site.path("c1.toml"), "serial_port = 'ttyS2,57600'\nnetwork.address = '10.0.0.1/24'").unwrap();
    site.run_berth("appliance configure c1 --file c1.toml");
    machine
        .run_in_shell("until grep -qa ttyS2,57600 /dev/vdc1; do sleep 5; done; flock /run/berth-appliance.lock true");

    machine.power_off();
    // The stick is taken out.
    fs::write(site.path("stick"), [0; 512]).unwrap();
    let erase = |disk| File::create(disk).unwrap().set_len(16 << 30).unwrap();
    fs::rename(site.path("third"), site.path("pulled")).unwrap();
    erase(site.path("second"));
    erase(site.path("third"));
    machine.power_cycle_with(|qemu| qemu);
    machine.wait_for_console("This disk of the mirror is out of date");

    machine.power_off();
    erase(machine.disk());
    fs::rename(site.path("pulled"), site.path("third")).unwrap();
    machine.power_cycle_with(|qemu| qemu);
    site.wait_for("appliance show c1", "only on /dev/vdc", 1);
    site.wait_for("project list", "written-on-one-disk", 1);
    wait_until("the third serial port has the page", || {
        String::from_utf8_lossy(&fs::read(site.path("serial")).unwrap()).contains("Berth 1.1")
    });
    machine.run_in_shell("grep ttyS2 /proc/consoles");
    for command in MONITOR_ON_FULL_PARTITION {
        machine.run_in_shell(command);
    }
}
