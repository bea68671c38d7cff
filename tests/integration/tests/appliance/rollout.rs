//! Three machines go from release 0.2 to version 1.0 by its file, and to 1.1 through a channel, under a running guest.

use std::io::Read as _;
use std::net::{TcpStream, UdpSocket};
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;
use std::{fs, thread};

use berth_http::testing::{Server, respond};
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};
use serde_json::Value;

use crate::machine::Machine;
use crate::site::{OWN_ADDRESS, Site, THREE_ANSWERS, THREE_MEMBERS, nic};
use crate::{built, command, output, wait_until};

const GUEST_ADDRESS: &str = "10.0.0.100";
const USER_DATA: &str = "#!/bin/sh\nwhile true; do nc -l -p 7 -e cat /proc/sys/kernel/random/boot_id; done &\n";
/// Pings in a row, one a second. A switch takes seconds under two layers of emulation, and a restart minutes.
const MAX_LOST_PINGS: usize = 30;

fn install_release(site: &Site) -> [Machine; 3] {
    let released = std::env::var("BERTH_RELEASED").expect("`./x soak appliance` sets it");
    let init = &format!("init --out cluster {THREE_MEMBERS}");
    output(command(Path::new(&released).join("berth-controller"), init).current_dir(site.path("")));
    let stick = site.stick_of_version("0.2", THREE_ANSWERS);
    let mut machines = [1, 2, 3].map(|number| Machine::new(site, &format!("m{number}"), &[&stick, &nic(number)]));
    for machine in &mut machines {
        machine.power_cycle_with(|qemu| qemu);
    }
    for machine in &mut machines {
        machine.wait_for_console("Installed.");
        machine.wait_for_console("berth-hostd       active");
    }
    site.wait_for("host list", "Alive", 3);
    machines
}

fn start_guest(site: &Site) {
    fs::write(site.path("user-data"), USER_DATA).unwrap();
    let options = "--cpus 1 --memory 128MiB --performance standard";
    site.run_berth(&format!("vm create web --image tiny {options} --user-data user-data --wait-timeout 15m"));
    site.run_berth(&format!("address pool create outside --range {GUEST_ADDRESS}/32"));
    site.run_berth("address attach web");
}

fn boot_id() -> String {
    let mut id = String::new();
    wait_until("the guest tells its boot ID", || {
        TcpStream::connect((GUEST_ADDRESS, 7))
            .and_then(|mut guest| guest.read_to_string(&mut id))
            .is_ok_and(|read| read > 0)
    });
    id
}

pub(crate) fn publish(site: &Site, version: &str) {
    let mut publish = site.program("berth-appliance", "publish source --update-key");
    output(publish.arg(built("key")).arg(built(&format!("berth-{version}.update"))));
    let source = site.path("source");
    let server = Server::start_at(OWN_ADDRESS, move |request, stream| {
        respond(stream, 200, &[], &fs::read(source.join(request.target.trim_start_matches('/'))).unwrap());
    });
    site.run_berth(&format!("update settings --source {} --channel beta", server.url));
}

/// Pings the guest once a second, and sends for each ping whether it was answered.
fn start_pings() -> mpsc::Receiver<bool> {
    const ECHO_REQUEST: [u8; 8] = [8, 0, 0xf7, 0xff, 0, 0, 0, 0];
    const IP_HEADER_BYTES: usize = 20;
    let raw = socket(AddressFamily::Inet, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::Icmp).unwrap();
    let (socket, (sender, receiver)) = (UdpSocket::from(raw), mpsc::channel());
    socket.connect((GUEST_ADDRESS, 0)).unwrap();
    socket.set_nonblocking(true).unwrap();
    thread::spawn(move || {
        loop {
            // It fails while no host announces the address.
            drop(socket.send(&ECHO_REQUEST));
            thread::sleep(Duration::from_secs(1));
            let (mut packet, mut is_answered) = ([0xff; 64], false);
            while socket.recv(&mut packet).is_ok() {
                is_answered |= packet[IP_HEADER_BYTES] == 0;
            }
            if sender.send(is_answered).is_err() {
                return;
            }
        }
    });
    receiver
}

fn assert_answered(pings: &mpsc::Receiver<bool>) {
    let pings: Vec<bool> = pings.try_iter().collect();
    let gaps = || pings.split(|is_answered| *is_answered).map(<[bool]>::len);
    let (lost, longest_gap) = (gaps().sum::<usize>(), gaps().max().unwrap());
    println!("figure: {lost} of {} pings lost, at most {longest_gap} in a row", pings.len());
    assert!(longest_gap <= MAX_LOST_PINGS);
}

#[test]
fn cluster_of_the_last_release_is_updated_under_its_guest() {
    let site = &Site::new();
    let _machines = install_release(site);
    assert!(site.berth("cluster update --yes").arg(built("berth-1.0.update")).status().unwrap().success());
    wait_until("the version is raised", || site.berth("cluster raise-version --to 3").status().unwrap().success());
    start_guest(site);
    let first_boot = boot_id();

    let pings = start_pings();
    publish(site, "1.1");
    site.run_berth("update start --yes");
    site.wait_for("host list --output json", "berth-system 1.1", 3);
    assert_eq!(boot_id(), first_boot);
    assert_answered(&pings);

    publish(site, "1.2");
    assert_eq!(site.berth("update start --yes").status().unwrap().code(), Some(1));
    let status: Value = serde_json::from_str(&output(&mut site.berth("update status --output json"))).unwrap();
    let rollout = &status["rollout"];
    assert!(rollout["message"].as_str().unwrap().contains("has returned to version 1.1"), "{rollout}");
    let stages = [0, 1, 2].map(|position| rollout["machines"][position]["stage"].as_str().unwrap());
    assert_eq!(stages, ["Failed", "Pending", "Pending"]);
    site.wait_for("host list --output json", "berth-system 1.1", 3);
    assert_eq!(boot_id(), first_boot);
    assert_answered(&pings);
}
