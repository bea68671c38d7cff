//! Boots an emulated server with systemd and runs a script on it.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::machine::{self, GuestImage};
use crate::metal::passes;

/// QEMU arguments of the server. The CPU model `max` has AMD's virtualisation, so KVM works in it. Two of its CPUs can be
/// dedicated to a VM; with a single thread for all of them, KVM's guests would hang. Its two NVMe disks
/// could be passed through; that in slot 10 has a file system named `home`.
const QEMU_ARGS: &str = "
    -nodefaults -display none -no-reboot -accel tcg,thread=multi -cpu max,la57=off -smp 3 -machine q35 -m 4G
    -device intel-iommu -device virtio-rng-pci -device virtio-blk-pci,drive=root,bootindex=0
    -drive if=none,id=home,file=home,format=raw -device nvme,serial=home,drive=home,addr=10
    -drive if=none,id=spare,file=null-co://,file.read-zeroes=on,format=raw -device nvme,serial=spare,drive=spare,addr=11
    -netdev user,id=net,restrict=on -device virtio-net-pci,netdev=net
    -virtfs local,path=given,mount_tag=given,security_model=none,readonly=on
    -serial file:console -serial stdio";
/// Seconds after which the server is stopped, so that its output is shown. Long runs set `BERTH_SERVER_SECONDS`.
const TIMEOUT_SECONDS: &str = "1500";
/// For NICs whose cable leads to no DHCP server.
const NO_WAIT_FOR_DHCP: &str = "type=11,value=io.systemd.credential:\
    systemd.unit-dropin.systemd-networkd-wait-online.service=[Service]\nExecStart=\nExecStart=true";

/// Boots this image and runs a shell script there, with these files in its directory `/given`.
///
/// # Panics
/// When the server does not boot, or the script fails.
pub fn run_on_server(image: &str, script: &str, files: &[PathBuf]) {
    boot_and_run(&machine::image(image), script, files, |qemu| qemu);
}

/// Like [`run_on_server`] with two NUMA nodes of 3 GiB and two threads in each core. The first node has the threads 0 to 3,
/// the second 4 and 5, and a hugepage of 1 GiB.
///
/// # Panics
/// When the server does not boot, or the script fails.
pub fn run_on_numa_server(image: &str, script: &str, files: &[PathBuf]) {
    /// Linux finds the siblings of an AMD CPU only through `topoext`, which QEMU emulates but does not offer, and only
    /// from Zen's family on.
    const NODES: &str = "-smp 6,sockets=3,cores=1,threads=2 -m 6G
        -cpu max,la57=off,family=23,model=1,topoext=on,x-force-features=on
        -object memory-backend-ram,id=first,size=3G -numa node,memdev=first,cpus=0-3
        -object memory-backend-ram,id=second,size=3G -numa node,memdev=second,cpus=4-5";
    boot_and_run(&machine::image(image), script, files, |qemu| qemu.args(NODES.split_whitespace()));
}

/// Like [`run_on_server`] with an SR-IOV card, `52:54:00:00:02:01`. A cable connects it to the NIC `…:02`.
///
/// # Panics
/// When the server does not boot, or the script fails.
pub fn run_on_sriov_server(image: &str, script: &str, files: &[PathBuf]) {
    // QEMU 10.0 maps the registers of a virtual function only below 4 GiB. With more memory, the firmware puts them above.
    const CARD: &str = "-m 2560M -global intel-iommu.caching-mode=on
        -device pcie-root-port,id=port1,chassis=1,pref32-reserve=8M
        -netdev hubport,id=card,hubid=0 -device igb,bus=port1,netdev=card,mac=52:54:00:00:02:01
        -netdev hubport,id=outside,hubid=0 -device virtio-net-pci,netdev=outside,mac=52:54:00:00:02:02";
    boot_and_run(&machine::image(image), script, files, |qemu| {
        qemu.args(CARD.split_whitespace()).args(["-smbios", NO_WAIT_FOR_DHCP])
    });
}

/// Like [`run_on_server`] with a cable between the NICs `52:54:00:00:02:01` and `…:02`, so that the script can play the LAN.
///
/// # Panics
/// When the server does not boot, or the script fails.
pub fn run_on_server_in_lan(image: &str, script: &str, files: &[PathBuf]) {
    const NICS: &str = "-netdev hubport,id=own,hubid=0 -device virtio-net-pci,netdev=own,mac=52:54:00:00:02:01
        -netdev hubport,id=outside,hubid=0 -device virtio-net-pci,netdev=outside,mac=52:54:00:00:02:02";
    boot_and_run(&machine::image(image), script, files, |qemu| {
        qemu.args(NICS.split_whitespace()).args(["-smbios", NO_WAIT_FOR_DHCP])
    });
}

/// Like [`run_on_server`] for two servers at once. A cable connects them at their NICs `52:54:00:00:01:01` and `…:02`.
/// Each has a watchdog of the kind `i6300esb`, and the directory with the 9p tag `shared` that both can write to.
///
/// # Panics
/// When a server does not boot, or its script fails.
pub fn run_on_two_servers(image: &str, scripts: [&str; 2], files: &[PathBuf]) {
    let (image, cable) = (machine::image(image), tempfile::tempdir().expect("the temporary directory is writable"));
    std::thread::scope(|scope| {
        for (own, other, script) in [(1, 2, scripts[0]), (2, 1, scripts[1])] {
            let end =
                |side: &str, number: u8| format!("{side}.type=unix,{side}.path={}/{number}", cable.path().display());
            let link = format!("dgram,id=link,{},{}", end("local", own), end("remote", other));
            let nic = format!("virtio-net-pci,netdev=link,mac=52:54:00:00:01:0{own}");
            let shared = format!("local,path={},mount_tag=shared,security_model=none", cable.path().display());
            let image = GuestImage { name: format!("{}/{own}", image.name), ..image.clone() };
            scope.spawn(move || {
                boot_and_run(&image, script, files, |qemu| {
                    qemu.args([
                        "-netdev",
                        &link,
                        "-device",
                        &nic,
                        "-device",
                        "i6300esb",
                        "-virtfs",
                        &shared,
                        "-smbios",
                        NO_WAIT_FOR_DHCP,
                    ])
                });
            });
        }
    });
}

/// Like [`run_on_two_servers`] for three, with the switch in the first. Each has more memory and two empty SCSI disks.
/// Their clocks run at a fifth of the real speed.
///
/// # Panics
/// When a server does not boot, or its script fails.
pub fn run_on_three_servers(image: &str, scripts: [&str; 3], files: &[PathBuf]) {
    const DISK_BYTES: u64 = 10 << 30;
    /// At full speed, the timers of three idle servers with Ceph fill two real CPUs.
    const SLOW_CLOCK: &str = "+0 x0.2";
    let (image, scratch) = (machine::image(image), tempfile::tempdir().expect("the temporary directory is writable"));
    let dir = scratch.path().display();
    fs::create_dir(scratch.path().join("shared")).expect("a new directory is writable");
    std::thread::scope(|scope| {
        for (own, script) in (1..).zip(scripts) {
            // Emulated CPUs spin while they wait for each other, so there are as few as the checks allow.
            let cpus = if own == 1 { 2 } else { 1 };
            let mut options = vec![format!(
                "-smp {cpus} -m 8G -device i6300esb -device virtio-scsi-pci
                -netdev hubport,id=link,hubid=0 -device virtio-net-pci,netdev=link,mac=52:54:00:00:01:0{own}
                -virtfs local,path={dir}/shared,mount_tag=shared,security_model=none"
            )];
            for other in if own == 1 { 2..=3 } else { 1..=1 } {
                options.push(format!(
                    "-netdev dgram,id=cable{other},local.type=unix,local.path={dir}/{own}{other},\
                    remote.type=unix,remote.path={dir}/{other}{own}
                    -netdev hubport,id=port{other},hubid=0,netdev=cable{other}"
                ));
            }
            for disk in ["a", "b"] {
                let path = format!("{dir}/{own}{disk}");
                fs::File::create(&path).and_then(|file| file.set_len(DISK_BYTES)).expect("a new directory is writable");
                options.push(format!(
                    "-drive if=none,id={disk},file={path},format=raw,cache=unsafe -device scsi-hd,drive={disk}"
                ));
            }
            let image = GuestImage { name: format!("{}/{own}", image.name), ..image.clone() };
            scope.spawn(move || {
                boot_and_run(&image, script, files, |qemu| {
                    qemu.args(options.join(" ").split_whitespace()).args(["-smbios", NO_WAIT_FOR_DHCP]);
                    qemu.env("LD_PRELOAD", machine::faketime_library()).env("FAKETIME", SLOW_CLOCK)
                });
            });
        }
    });
}

fn boot_and_run(image: &GuestImage, script: &str, files: &[PathBuf], adapt: impl FnOnce(&mut Command) -> &mut Command) {
    let scratch = tempfile::tempdir_in(machine::program_dir()).expect("the directory of the programs is writable");
    let given = scratch.path().join("given");
    fs::create_dir(&given).expect("a new directory is writable");
    for file in files {
        let name = file.file_name().expect("a file has a name");
        fs::copy(file, given.join(name)).unwrap_or_else(|error| panic!("cannot copy {}: {error}", file.display()));
    }
    fs::write(given.join("run"), script).expect("a new directory is writable");
    fs::set_permissions(given.join("run"), fs::Permissions::from_mode(0o755)).expect("this process owns the file");
    let formatted =
        Command::new("mke2fs").args(["-q", "-t", "ext4", "-L", "home", "home", "16M"]).current_dir(&scratch).status();
    assert!(formatted.expect("mke2fs is installed").success());
    let root = format!("if=none,id=root,file={},snapshot=on,cache=unsafe", image.path.display());
    let mut qemu = Command::new("timeout");
    let timeout = std::env::var("BERTH_SERVER_SECONDS").unwrap_or_else(|_| TIMEOUT_SECONDS.to_owned());
    qemu.args(["--foreground", &timeout, "qemu-system-x86_64"])
        .args(QEMU_ARGS.split_whitespace())
        .args(["-drive", &root])
        // QEMU spends much of its time in a large hash table, which this puts into hugepages.
        .env("GLIBC_TUNABLES", "glibc.malloc.hugetlb=1")
        .current_dir(scratch.path())
        .stdin(Stdio::null())
        .stdout(Stdio::piped());
    let mut server = adapt(&mut qemu).spawn().expect("QEMU is installed");
    let has_passed = passes(&mut server, &image.name);
    let console = fs::read(scratch.path().join("console")).unwrap_or_default();
    assert!(has_passed, "the script failed; console of the server:\n{}", String::from_utf8_lossy(&console));
}
