//! Boots an emulated machine with hardware that the machine of the tests may lack: two NUMA nodes, an IOMMU, and PCI
//! devices for passthrough.
//!
//! Such a test runs twice. Outside, it boots the image `metal` with plain QEMU and passes it this test program and
//! those that a lab runs. Inside, it does its work, and its output appears on the second serial port of the machine.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::machine::{self, GuestImage};

/// Environment variable that is set inside the machine.
const INSIDE_MACHINE_ENV_VAR: &str = "BERTH_METAL";
/// Mount point of the directory that is shared with the machine.
const SHARED_DIR: &str = "/given";
/// Last line of a test that passed.
const PASSED_LINE: &str = "run ended with 0";
/// Last line of a test that ends with a reset of the machine.
const AWAITING_RESET_LINE: &str = "waiting until the watchdog resets this machine";
/// The last line of a script that systemd ends.
const AWAITING_SHUTDOWN_LINE: &str = "waiting until this machine has shut down";
/// Seconds after which the machine is stopped, so that its output is shown: the test runner would end the test a little
/// later without any output.
const MACHINE_TIMEOUT_SECONDS: &str = "650";

/// QEMU arguments of the machine. A device behind its own bridge can have a NUMA node, or be hidden from the IOMMU.
const QEMU_ARGS: &str = "
    -nodefaults -display none -no-reboot -accel tcg,thread=multi -cpu max -machine q35 -smp 2,sockets=2 -m 6G
    -object memory-backend-ram,id=near,size=3G -numa node,nodeid=0,cpus=0,memdev=near
    -object memory-backend-ram,id=far,size=3G -numa node,nodeid=1,cpus=1,memdev=far
    -device intel-iommu,intremap=on,caching-mode=on
    -device virtio-blk-pci,drive=root
    -virtfs local,path=given,mount_tag=given,security_model=none,readonly=on
    -device pxb-pcie,id=node1,bus=pcie.0,bus_nr=64,numa_node=1
    -device pcie-root-port,id=port1,bus=node1,chassis=1 -device igb,bus=port1
    -device pcie-root-port,id=port2,bus=node1,chassis=2 -device nvme,serial=metal,drive=nvme,bus=port2
    -drive if=none,id=nvme,file=nvme,format=raw
    -device pxb-pcie,id=unseen,bus=pcie.0,bus_nr=128,bypass_iommu=on
    -device pcie-root-port,id=port3,bus=unseen,chassis=3 -device e1000e,bus=port3
    -device i6300esb,bus=pcie.0
    -serial file:console -serial stdio";

/// Addresses of the machine's PCI devices. It also has an NVMe disk on the second NUMA node, of the kind `1b36:0010`.
pub mod at {
    /// A NIC on the second NUMA node; it can create virtual functions of the kind `8086:10ca`.
    pub const NIC_PCI_ADDRESS: &str = "0000:41:00.0";
    /// Two devices of the chipset; a third one is in the same IOMMU group.
    pub const CHIPSET_PCI_ADDRESSES: [&str; 2] = ["0000:00:1f.2", "0000:00:1f.3"];
    /// A NIC that the IOMMU does not cover.
    pub const NIC_WITHOUT_IOMMU: &str = "0000:81:00.0";
}

/// Whether this program runs inside the machine. If not, boots the machine and runs the test of this name there.
///
/// # Panics
/// When the machine does not boot, or the test fails inside.
pub fn boot_machine_unless_inside(test: &str) -> bool {
    if std::env::var_os(INSIDE_MACHINE_ENV_VAR).is_some() {
        return true;
    }
    let scratch = tempfile::tempdir_in(machine::program_dir()).expect("the directory of the programs is writable");
    prepare_shared_dir(&scratch.path().join("given"), test);
    let mut machine = start_machine(scratch.path());
    let has_passed = passes(&mut machine, "metal");
    let console = fs::read(scratch.path().join("console")).unwrap_or_default();
    assert!(has_passed, "the test failed inside the machine; kernel messages:\n{}", String::from_utf8_lossy(&console));
    false
}

/// Prints the output of a machine until it ends, and returns whether its test has passed.
pub(crate) fn passes(machine: &mut Child, name: &str) -> bool {
    let output = BufReader::new(machine.stdout.take().expect("standard output is piped"));
    let mut last = String::new();
    for line in output.split(b'\n') {
        let line = line.expect("QEMU's output is readable");
        String::from_utf8_lossy(&line).trim_end().clone_into(&mut last);
        println!("{name}: {last}");
    }
    // A reset or a shutdown ends QEMU successfully, a timeout does not.
    let ended = machine.wait().expect("QEMU ends");
    last == PASSED_LINE || [AWAITING_RESET_LINE, AWAITING_SHUTDOWN_LINE].contains(&last.as_str()) && ended.success()
}

/// Ends a test inside the machine. It passes if the watchdog then resets the machine.
pub async fn wait_for_watchdog_reset() {
    println!("{AWAITING_RESET_LINE}");
    std::future::pending::<()>().await;
}

/// Prepares the shared directory: the programs, the image `probe` for guests, and the script to run.
fn prepare_shared_dir(given: &Path, test: &str) {
    fs::create_dir_all(given).expect("a new directory is writable");
    for name in ["berth", "berth-controller", "berth-hostd"] {
        fs::hard_link(machine::program_path(name), given.join(name)).expect("links stay on one file system");
    }
    let own = std::env::current_exe().expect("the path of this program is known");
    fs::hard_link(own, given.join("test")).expect("links stay on one file system");
    let probe = machine::image("probe");
    fs::copy(&probe.path, given.join("probe.qcow2")).expect("the image is readable");
    let probe = GuestImage { path: PathBuf::from(SHARED_DIR).join("probe.qcow2"), ..probe };
    let probe = serde_json::to_string(&probe).expect("it contains only texts and a number");
    let run = format!(
        "#!/bin/sh\nexport {INSIDE_MACHINE_ENV_VAR}=1 BERTH_IMAGE_PROBE='{probe}'\nexec {SHARED_DIR}/test --exact {test} --nocapture\n"
    );
    fs::write(given.join("run"), run).expect("a new directory is writable");
    fs::set_permissions(given.join("run"), fs::Permissions::from_mode(0o755)).expect("this process owns the file");
}

/// Starts the machine in a directory, and shares its subdirectory `given`.
fn start_machine(dir: &Path) -> Child {
    let nvme = fs::File::create(dir.join("nvme")).expect("a new directory is writable");
    nvme.set_len(1 << 20).expect("sparse files are supported");
    let root = format!("if=none,id=root,file={},snapshot=on,cache=unsafe", machine::image("metal").path.display());
    let mut qemu = Command::new("timeout");
    qemu.args(["--foreground", MACHINE_TIMEOUT_SECONDS, "qemu-system-x86_64"])
        .args(QEMU_ARGS.split_whitespace())
        .args(["-drive", &root]);
    qemu.current_dir(dir).stdin(Stdio::null()).stdout(Stdio::piped()).spawn().expect("QEMU is installed")
}
