//! A machine that starts from the network, reads its answers from a web server, and joins a running cluster.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::PathBuf;

use crate::machine::{KERNEL_OPTIONS, Machine};
use crate::site::{OWN_ADDRESS, Site, nic};
use crate::{built, command, output};

/// Answers every request with the current content of the file. Returns the port.
fn serve(file: PathBuf) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for mut client in listener.incoming().map(Result::unwrap) {
            BufReader::new(&client).lines().map(Result::unwrap).find(String::is_empty);
            client.write_all(&[b"HTTP/1.0 200 OK\r\n\r\n", &fs::read(&file).unwrap()[..]].concat()).unwrap();
        }
    });
    port
}

/// Creates a token, with which a host of this name then joins.
fn token_used_by(site: &Site, host: &str, options: &str) -> String {
    let token = site.host_token(options);
    let join =
        format!("--config {host}.toml join --name {host} --token {token} --controller {OWN_ADDRESS}:7440 --tls-dir");
    output(site.program("berth-hostd", &join).arg(site.path(host)));
    token
}

#[test]
fn installer_refuses_bad_answers_then_joins_by_token() {
    let site = Site::new();
    let _controller = site.start_controller();
    let (used, for_rack) =
        (token_used_by(&site, "h1", "h1 --valid-for 2h"), token_used_by(&site, "h2", "--count 40 --valid-for 7d"));

    let answers = |settings: &str, token: &str| {
        format!(
            "\u{feff}{settings}\nrole = 'host'\n[network]\naddress = '10.0.0.1/24'\ninterface = '52:54:00:00:00:01'\n\
             [cluster]\ntoken = '{token}'\ncontrollers = ['{OWN_ADDRESS}:7440']\n"
        )
    };
    // In UTF-16, as PowerShell writes files.
    let publish = |text: String| {
        fs::write(site.path("answers"), text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
    };
    let [small, full] = [("small", 1 << 30), ("full", 16 << 30)].map(|(name, size)| {
        File::create(site.path(name)).unwrap().set_len(size).unwrap();
        format!("-drive if=none,id={name},format=raw,file=../{name} -device virtio-blk-pci,drive={name},serial={name}")
    });
    output(command("mke2fs", "-q -t ext4").arg(site.path("full")));
    // QEMU's own DHCP server; its address 10.0.2.2 leads to the web server.
    let dhcp = "-netdev user,id=dhcp,ipv6=off -device virtio-net-pci,netdev=dhcp,romfile=";
    let mut machine = Machine::new(&site, "h3", &[&small, &full, &nic(1), dhcp]);
    let disks = [machine.disk(), site.path("small"), site.path("full")];
    let modified = || disks.each_ref().map(|disk| fs::metadata(disk).unwrap().modified().unwrap());
    let before = modified();

    // QEMU takes the part of the boot loader.
    let files = built("berth-1.0.netboot");
    let script = fs::read_to_string(files.join("boot.ipxe")).unwrap();
    let options = script.lines().find_map(|line| line.strip_prefix("kernel linux ")).unwrap();
    let options = format!("{options} {KERNEL_OPTIONS} berth.answers=http://10.0.2.2:{}/", serve(site.path("answers")));
    publish(answers("dsk = 'auto'", &for_rack));
    machine.power_cycle_with(|qemu| {
        qemu.arg("-kernel")
            .arg(files.join("linux"))
            .arg("-initrd")
            .arg(files.join("initrd"))
            .args(["-append", &options])
    });
    let mut refuses_then_gets = |reason: &str, next: String| {
        let message = machine.wait_for_console("Press Enter to try again");
        assert!(message.contains("no disk was changed") && message.contains(reason), "{message}");
        println!("{}", message.rsplit("cannot install").next().unwrap());
        assert_eq!(modified(), before);
        publish(next);
        machine.type_line("");
    };
    refuses_then_gets("unknown field `dsk`", answers("disk = '/dev/sdz'", &for_rack));
    refuses_then_gets("there is no disk", answers("disk = '/dev/disk/by-id/virtio-small'", &for_rack));
    refuses_then_gets("is too small", answers("disk = '/dev/disk/by-id/virtio-full'", &for_rack));
    refuses_then_gets("contains ext4 data", answers("disk = '/dev/vda'\nname = 'h1'", &used));
    refuses_then_gets("token", answers("disk = '/dev/vda'", &for_rack));

    machine.wait_for_console("Name of this machine");
    machine.type_line("h3");
    machine.wait_for_console("Installed.");
    machine.power_cycle();
    machine.wait_for_console("berth-hostd       active");
    site.run_vm();
    machine.run_in_shell("systemctl is-active frr");
}
