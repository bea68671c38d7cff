//! The life of one machine: installation, first start and updates, each with a power cut.

use std::fs::{self, File};
use std::net::TcpStream;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::machine::{Machine, Process};
use crate::site::{Site, nic};
use crate::{browser, built, output, partition_offset, wait_until};

const ANSWERS: &str =
    "disk = 'auto'\nrole = 'both'\nname = 'm1'\nnetwork.address = '10.0.0.1/24'\ncluster.new = true\n";

fn update(site: &Site, file: &Path) -> Command {
    let mut command = site.berth("cluster update --yes");
    command.arg(file);
    command
}

fn assert_update_fails(site: &Site, file: &Path, reason: &str) {
    let output = update(site, file).output().unwrap();
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && message.contains(reason), "{message}");
}

/// An update file whose only part is the text `kernel`.
fn small_update(site: &Site, version: &str, key: &Path) -> PathBuf {
    fs::write(site.path(&format!("berth_{version}.efi")), "kernel").unwrap();
    let file = site.path(&format!("{version}.update"));
    let mut create = site.program("berth-appliance", &format!("create-update berth_{version}.efi --key"));
    output(create.arg(key).arg("--out").arg(&file));
    file
}

fn refuses_bad_updates(site: &Site, machine: &mut Machine) {
    let damaged = small_update(site, "2.0", &built("key"));
    let mut bytes = fs::read(&damaged).unwrap();
    let part = bytes.windows(6).position(|bytes| bytes == b"kernel").unwrap();
    bytes[part] ^= 1;
    fs::write(&damaged, bytes).unwrap();
    for (file, reason) in [
        (damaged, "is damaged"),
        (small_update(site, "2.1", &site.path("other-key")), "is not signed with the key that this machine trusts"),
        (small_update(site, "0.9", &built("key")), "is not newer than version 1.0"),
    ] {
        assert_update_fails(site, &file, reason);
        machine.wait_for_console(reason);
    }
}

#[test]
fn machine_survives_power_cuts_and_bad_updates() {
    let site = Site::new();
    let mut machine = Machine::new(&site, "m1", &[&site.stick(ANSWERS), &nic(1)]);
    machine.power_cycle();
    machine.wait_for_console("Installing on /dev/vda");
    wait_until("the system is being copied", || machine.written_bytes() > 50 << 20);
    machine.power_cycle();
    machine.wait_for_console("Installed.");

    machine.wait_for_console("joining");
    wait_until("the controller runs", || TcpStream::connect("10.0.0.1:7440").is_ok());
    machine.power_cycle();
    machine.wait_for_console("in a browser");
    browser::link_admits_an_administrator(&site, machine.wait_for_console("or with").trim());
    machine.wait_for_console("berth login");
    output(&mut site.berth(&format!("login {}", machine.wait_for_console("\n"))));
    site.wait_for("host list", "Alive", 1);

    assert!(TcpStream::connect("10.0.0.1:22").is_err(), "SSH was not asked for");

    let (disk, spare_slot) = (File::open(machine.disk()).unwrap(), partition_offset(&machine.disk(), "_empty"));
    let is_spare_slot_written = || {
        let mut start = [0; 4096];
        disk.read_exact_at(&mut start, spare_slot).unwrap();
        start != [0; 4096]
    };
    refuses_bad_updates(&site, &mut machine);
    assert!(!is_spare_slot_written());

    let mut interrupted = Process(update(&site, &built("berth-1.1.update")).spawn().unwrap());
    wait_until("the update is being written", || {
        assert_eq!(interrupted.0.try_wait().unwrap(), None);
        is_spare_slot_written()
    });
    machine.power_cycle();
    drop(interrupted);
    machine.wait_for_console("Berth 1.0");
    machine.wait_for_console("berth-hostd       active");

    site.run_vm();
    output(&mut update(&site, &built("berth-1.1.update")));
    machine.wait_for_console("Berth 1.1");
    site.wait_for("vm list", "Running", 1);
    assert_update_fails(&site, &built("berth-1.2.update"), "returned to version 1.1");
    site.wait_for("vm list", "Running", 1);
}
