//! An emulated UEFI machine with two NUMA nodes and an empty disk.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::site::Site;
use crate::{TIMEOUT, command, wait_until};

/// The second serial port has a shell, which a real machine lacks. The rest is for slow emulation.
pub(crate) const KERNEL_OPTIONS: &str = "systemd.debug_shell=ttyS1 mitigations=off tsc=reliable init_on_alloc=0 norandmaps \
    systemd.default_device_timeout_sec=600";
const QEMU_ARGS: &str = "
    -nodefaults -display none -accel tcg,thread=multi -cpu max,la57=off -machine q35
    -drive if=pflash,format=raw,readonly=on,file=/usr/share/OVMF/OVMF_CODE_4M.fd
    -drive if=pflash,format=raw,file=firmware
    -drive if=none,id=disk,format=raw,file=disk,cache=unsafe,discard=unmap -device virtio-blk-pci,drive=disk
    -device virtio-rng-pci -serial stdio -serial unix:shell,server=on,wait=off -monitor unix:monitor,server=on,wait=off";

/// A process that is killed when it is dropped.
pub(crate) struct Process(pub(crate) Child);

impl Drop for Process {
    fn drop(&mut self) {
        // Both fail if it has ended.
        drop((self.0.kill(), self.0.wait()));
    }
}

pub(crate) struct Machine {
    directory: PathBuf,
    /// QEMU arguments of NICs and further disks.
    devices: String,
    pub(crate) gib_per_node: u32,
    qemu: Option<Process>,
    /// Length of the console's output that earlier calls have waited for.
    seen: usize,
}

impl Machine {
    pub(crate) fn new(site: &Site, name: &str, devices: &[&str]) -> Self {
        let directory = site.path(name);
        fs::create_dir(&directory).unwrap();
        fs::copy("/usr/share/OVMF/OVMF_VARS_4M.fd", directory.join("firmware")).unwrap();
        File::create(directory.join("disk")).unwrap().set_len(16 << 30).unwrap();
        Self { directory, devices: devices.join(" "), gib_per_node: 2, qemu: None, seen: 0 }
    }

    pub(crate) fn disk(&self) -> PathBuf {
        self.directory.join("disk")
    }

    /// How much of the disk was ever written.
    pub(crate) fn written_bytes(&self) -> u64 {
        fs::metadata(self.disk()).unwrap().blocks() * 512
    }

    pub(crate) fn power_off(&mut self) {
        (self.qemu, self.seen) = (None, 0);
    }

    /// Cuts the power if the machine runs, and switches it on, with a CPU on each NUMA node.
    pub(crate) fn power_cycle(&mut self) {
        self.power_cycle_with(|qemu| {
            qemu.args([
                "-smp",
                "2,sockets=2",
                "-numa",
                "cpu,node-id=0,socket-id=0",
                "-numa",
                "cpu,node-id=1,socket-id=1",
            ])
        });
    }

    /// The same with only one CPU, unless arguments add more. On a busy computer that is much faster, because emulated CPUs spin
    /// while they wait for each other.
    pub(crate) fn power_cycle_with(&mut self, add_arguments: impl FnOnce(&mut Command) -> &mut Command) {
        self.power_off();
        let (node, total) = (self.gib_per_node, 2 * self.gib_per_node);
        let memory = format!(
            "-m {total}G -object memory-backend-ram,id=near,size={node}G -numa node,nodeid=0,memdev=near \
             -object memory-backend-ram,id=far,size={node}G -numa node,nodeid=1,memdev=far"
        );
        let mut qemu = command("qemu-system-x86_64", &format!("{QEMU_ARGS} {memory} {}", self.devices));
        qemu.args(["-smbios", &format!("type=11,value=io.systemd.stub.kernel-cmdline-extra={KERNEL_OPTIONS}")]);
        let console = File::create(self.directory.join("console")).unwrap();
        add_arguments(&mut qemu).current_dir(&self.directory).stdin(Stdio::piped()).stdout(console);
        self.qemu = Some(Process(qemu.spawn().unwrap()));
    }

    fn console(&self) -> String {
        let bytes = fs::read(self.directory.join("console")).unwrap_or_default();
        bytes.into_iter().filter(u8::is_ascii).map(char::from).collect()
    }

    /// Waits until the console shows this text anew, and returns the output up to it.
    pub(crate) fn wait_for_console(&mut self, text: &str) -> String {
        let mut shown = None;
        wait_until(&format!("the console shows {text:?}"), || {
            let console = self.console();
            shown = console[self.seen..].split_once(text).map(|(before, _)| before.to_owned());
            let has_ended = self.qemu.as_mut().unwrap().0.try_wait().unwrap().is_some();
            let has_failed = has_ended || console[self.seen..].contains("Press Enter to try again");
            assert!(shown.is_some() || !has_failed, "the console will not show {text:?}");
            shown.is_some()
        });
        let shown = shown.unwrap();
        self.seen += shown.len() + text.len();
        shown
    }

    pub(crate) fn type_line(&mut self, line: &str) {
        writeln!(self.qemu.as_mut().unwrap().0.stdin.as_mut().unwrap(), "{line}").unwrap();
    }

    pub(crate) fn tell_qemu(&self, command: &str) {
        let path = self.directory.join("monitor");
        wait_until("QEMU listens", || UnixStream::connect(&path).is_ok());
        let mut monitor = UnixStream::connect(path).unwrap();
        writeln!(monitor, "{command}\ninfo status").unwrap();
        BufReader::new(monitor).lines().map(Result::unwrap).find(|line| line.contains("VM status")).unwrap();
    }

    /// Runs a command that must succeed.
    pub(crate) fn run_in_shell(&self, command: &str) {
        let mut shell = UnixStream::connect(self.directory.join("shell")).unwrap();
        shell.set_read_timeout(Some(TIMEOUT)).unwrap();
        // The quotes keep the echo of this line from looking like the answer.
        writeln!(shell, "{command}; echo exit''-status $?").unwrap();
        let mut lines = BufReader::new(shell).lines().map(Result::unwrap);
        let answer = lines.find(|line| line.contains("exit-status")).unwrap();
        assert!(answer.contains("exit-status 0"), "{command}: {answer}");
    }

    fn print_journal(&self) -> std::io::Result<()> {
        let mut shell = UnixStream::connect(self.directory.join("shell"))?;
        shell.set_read_timeout(Some(Duration::from_secs(10)))?;
        shell.write_all(b"journalctl --no-pager --lines 100 | cat\n")?;
        BufReader::new(shell).lines().try_for_each(|line| line.map(|line| println!("{line}")))
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            if std::env::var_os("BERTH_KEEP_MACHINES").is_some() {
                println!("the machines in {} keep running until this test is interrupted", self.directory.display());
                loop {
                    std::thread::park();
                }
            }
            println!("---- console and log of {}\n{}", self.directory.display(), self.console().replace('\u{1b}', ""));
            // Ends with an error when the machine falls silent.
            let _ = self.print_journal();
        }
    }
}
