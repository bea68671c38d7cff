//! What surrounds the machines of one test: a switch in a network namespace, and the operator's computer.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::process::Command;
use std::thread;

use berth_integration::{program_path, tiny_image};
use nix::sched::{CloneFlags, unshare};

use crate::machine::Process;
use crate::{built, command, output, partition_offset, wait_until};

/// Address of the operator's computer.
pub(crate) const OWN_ADDRESS: &str = "10.0.0.254";
/// Options of `berth-controller init` for three machines, and their answers.
pub(crate) const THREE_MEMBERS: &str = "--name m1 --address 10.0.0.1 --member m2=10.0.0.2 --member m3=10.0.0.3";
pub(crate) const THREE_ANSWERS: &str = r#"
disk = "auto"
role = "both"
cluster.files = "cluster"
machine."52:54:00:00:00:01" = { name = "m1", network.address = "10.0.0.1/24" }
machine."52:54:00:00:00:02" = { name = "m2", network.address = "10.0.0.2/24" }
machine."52:54:00:00:00:03" = { name = "m3", network.address = "10.0.0.3/24" }
"#;

pub(crate) struct Site {
    directory: tempfile::TempDir,
}

impl Site {
    /// Moves this thread, and all that it starts, to a network that leads nowhere else.
    pub(crate) fn new() -> Self {
        unshare(CloneFlags::CLONE_NEWNET).expect("this test creates a network namespace: run it as root");
        ip("link set lo up");
        ip("link add switch address 02:00:00:00:00:fe up type bridge");
        ip(&format!("address add {OWN_ADDRESS}/24 dev switch"));
        Self { directory: tempfile::Builder::new().prefix("berth-site-").tempdir_in("/var/tmp").unwrap() }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// QEMU arguments of a NIC whose port passes only frames with this VLAN tag. The tags are added and removed here,
    /// because not every kernel can do that.
    pub(crate) fn tagged_nic(&self, number: u8, vlan: u16) -> String {
        let [high, low] = vlan.to_be_bytes();
        let tag = [0x81, 0, high, low];
        let mut arguments = Vec::new();
        for (from, to) in [("tagged", "plain"), ("plain", "tagged")] {
            let (qemu, relay) = (self.path(from), self.path(&format!("{from}-relay")));
            let (socket, target) = (UnixDatagram::bind(&relay).unwrap(), self.path(to));
            thread::spawn(move || {
                let mut frame = [0; 2048];
                while let Ok(length) = socket.recv(&mut frame) {
                    let (addresses, rest) = frame[..length].split_at(12);
                    let rest = if to == "tagged" {
                        Some([&tag, rest].concat())
                    } else {
                        rest.strip_prefix(&tag).map(Vec::from)
                    };
                    if let Some(rest) = rest {
                        // Fails while the machine is off.
                        let _ = socket.send_to(&[addresses, &rest].concat(), &target);
                    }
                }
            });
            let (qemu, relay) = (qemu.display(), relay.display());
            arguments.push(format!(
                "-netdev dgram,id={from},local.type=unix,local.path={qemu},remote.type=unix,remote.path={relay}"
            ));
        }
        format!(
            "{} {} -netdev hubport,id=a,hubid=0,netdev=plain -netdev hubport,id=b,hubid=0,netdev=port{number} \
             -device virtio-net-pci,netdev=tagged,mac={},romfile=",
            arguments.join(" "),
            add_port(number),
            mac(number)
        )
    }

    /// Creates a cluster's files in the directory `cluster`.
    pub(crate) fn create_cluster_files(&self, members: &str) {
        output(&mut self.program("berth-controller", &format!("init --out cluster {members}")));
    }

    /// A cluster of one controller on the operator's computer, with the image `tiny`.
    pub(crate) fn start_controller(&self) -> Process {
        self.create_cluster_files(&format!("--name c1 --address {OWN_ADDRESS}"));
        let join = "join cluster/bundles/c1.bundle --authority cluster/authority --root c1 --data-dir c1/data";
        output(&mut self.program("berth-controller", join));
        let controller = Process(self.program("berth-controller", "--config c1/controller.toml").spawn().unwrap());
        output(self.berth("image create tiny --file").arg(&tiny_image().path));
        wait_until("the cluster issues tokens", || self.berth("host add h0").output().unwrap().status.success());
        controller
    }

    pub(crate) fn host_token(&self, options: &str) -> String {
        let created = output(&mut self.berth(&format!("host add {options} --output json")));
        serde_json::from_str::<serde_json::Value>(&created).unwrap()["token"].as_str().unwrap().to_owned()
    }

    /// QEMU arguments of a further disk.
    pub(crate) fn empty_disk(&self, name: &str) -> String {
        fs::File::create(self.path(name)).unwrap().set_len(16 << 30).unwrap();
        let options = "if=none,format=raw,cache=unsafe,discard=unmap,detect-zeroes=unmap";
        format!("-drive {options},id={name},file=../{name} -device virtio-blk-pci,drive={name},serial={name}")
    }

    /// QEMU arguments of a USB stick with version 1.0, these answers, and the cluster's files if there are any.
    pub(crate) fn stick(&self, answers: &str) -> String {
        self.stick_of_version("1.0", answers)
    }

    pub(crate) fn stick_of_version(&self, version: &str, answers: &str) -> String {
        let (stick, file) = (self.path("stick"), self.path("berth-install.toml"));
        output(Command::new("cp").arg(built(&format!("berth-{version}.img"))).arg(&stick));
        fs::write(&file, answers.replace('\n', "\r\n")).unwrap();
        let partition = format!("{}@@{}", stick.display(), partition_offset(&stick, "BERTH"));
        let files = [file, self.path("cluster")].into_iter().filter(|path| path.exists());
        output(command("mcopy", "-o -s -i").arg(partition).args(files).arg("::"));
        let drive = format!("if=none,id=stick,format=raw,snapshot=on,file={}", stick.display());
        format!("-drive {drive} -device qemu-xhci -device usb-storage,drive=stick")
    }

    /// A program of Berth on the operator's computer.
    pub(crate) fn program(&self, name: &str, arguments: &str) -> Command {
        let mut program = command(program_path(name), arguments);
        program.current_dir(self.directory.path()).env("BERTH_CONFIG", self.path("cluster/operator/config.yaml"));
        program
    }

    pub(crate) fn berth(&self, arguments: &str) -> Command {
        self.program("berth", &format!("--timeout 5m {arguments}"))
    }

    /// Runs a command that must succeed, and shows its progress.
    pub(crate) fn run_berth(&self, arguments: &str) {
        assert!(self.berth(arguments).status().unwrap().success(), "berth {arguments}");
    }

    /// Waits until the output of a command contains a text this many times.
    pub(crate) fn wait_for(&self, arguments: &str, expected: &str, count: usize) {
        wait_until(&format!("berth {arguments} shows {count} × {expected}"), || {
            String::from_utf8_lossy(&self.berth(arguments).output().unwrap().stdout).matches(expected).count() == count
        });
    }

    /// Creates the VM `web-1` and waits until it runs.
    pub(crate) fn run_vm(&self) {
        output(
            &mut self.berth(
                "vm create web-1 --image tiny --cpus 1 --memory 128MiB --performance standard --wait-timeout 10m",
            ),
        );
        self.wait_for("vm list", "Running", 1);
        output(&mut self.berth("pool create files --kind directory --path /srv"));
    }
}

fn ip(arguments: &str) {
    output(&mut command("ip", arguments));
}

fn mac(number: u8) -> String {
    format!("52:54:00:00:00:{number:02}")
}

/// Adds a port to the switch, and returns its arguments for QEMU.
fn add_port(number: u8) -> String {
    ip(&format!("tuntap add port{number} mode tap"));
    ip(&format!("link set port{number} master switch up"));
    format!("-netdev tap,id=port{number},ifname=port{number},script=no,downscript=no")
}

/// QEMU arguments of a NIC at a new port of the switch. Its MAC address ends with the number.
pub(crate) fn nic(number: u8) -> String {
    format!(
        "{} -device virtio-net-pci,netdev=port{number},mac={},romfile=,speed=1000,duplex=full",
        add_port(number),
        mac(number)
    )
}
