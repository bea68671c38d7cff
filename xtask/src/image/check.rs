//! Boots an image with plain QEMU, without KVM, and runs the checks of its recipe.
//!
//! Uses neither libvirt nor Berth: if a VM does not boot, this shows whether the image or Berth is the cause.
//! The guest gets a seed with a host name and one command, is shut down with the power button, and booted a second time.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde::Deserialize;

use super::Image;
use crate::checkout;

const HOSTNAME: &str = "checkpoint-host";

/// Minimum time limit for each step of a boot.
const GIVE_UP: Duration = Duration::from_secs(120);

/// What a recipe expects of a boot: the section `[check]`.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct BootCheck {
    /// Memory of the guest, MiB.
    memory_mib: u32,
    /// Number of CPUs of the guest, and of queues of its disk.
    cpus: u32,
    /// Seconds from the start of QEMU until the console has shown the login prompt and all texts below, without the
    /// time in which QEMU waited for a CPU. A slower boot is reported but does not fail the check.
    up_within_s: u64,
    /// Seconds from the power button until QEMU exits, measured in the same way.
    off_within_s: u64,
    /// Texts that the console must show on every boot; `{hostname}`, `{cpus}` and `{boot}` stand for the host name in the
    /// seed, the number of CPUs and the number of the boot.
    console: Vec<String>,
    /// Texts that the console must show on the first boot only.
    #[serde(default)]
    first_boot: Vec<String>,
    /// Whether the QEMU guest agent answers.
    #[serde(default)]
    agent: bool,
}

/// Boots twice, because the first shutdown may have damaged the disk.
pub(super) fn boot(image: &Image, expected: &BootCheck) -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let disk = scratch.path().join("overlay.qcow2");
    checkout::output(
        Command::new("qemu-img").args(["create", "-q", "-f", "qcow2", "-F", "qcow2", "-b"]).arg(&image.path).arg(&disk),
    )?;
    let seed = scratch.path().join("seed.img");
    make_seed(&seed)?;
    for boot in 1..=2 {
        let mut guest = Guest::start(scratch.path(), &disk, &seed, expected)?;
        let outcome = guest.follow(boot, expected);
        if let Err(error) = outcome {
            return Err(error
                .context(format!("boot {boot} of {} failed the check; its console:\n{}", image.name, guest.console)));
        }
    }
    Ok(())
}

/// Creates a NoCloud seed on a FAT file system.
fn make_seed(path: &Path) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let meta = dir.path().join("meta-data");
    let user = dir.path().join("user-data");
    std::fs::write(&meta, format!("instance-id: check-1\nlocal-hostname: {HOSTNAME}\n"))?;
    // The shell computes the number, so that it appears only if the command ran, not if its text is printed.
    std::fs::write(
        &user,
        "#cloud-config\nruncmd:\n  - [ sh, -c, \"echo seed-command-ran-$((40 + 2)) > /dev/console\" ]\n",
    )?;
    checkout::output(Command::new("mformat").args(["-C", "-f", "1440", "-v", "cidata", "-i"]).arg(path).arg("::"))?;
    checkout::output(Command::new("mcopy").arg("-i").arg(path).args([&meta, &user]).arg("::"))?;
    Ok(())
}

/// Time after which a step that should take `within_s` seconds is aborted.
fn patience(within_s: u64) -> Duration {
    GIVE_UP.max(Duration::from_secs(2 * within_s))
}

/// A running QEMU; killed when dropped.
struct Guest {
    child: Child,
    started: Instant,
    control: PathBuf,
    agent: PathBuf,
    bytes: Receiver<Vec<u8>>,
    console: String,
}

impl Guest {
    fn start(dir: &Path, disk: &Path, seed: &Path, expected: &BootCheck) -> Result<Self> {
        let (control, agent) = (dir.join("qmp"), dir.join("agent"));
        for left_over in [&control, &agent] {
            let _ = std::fs::remove_file(left_over);
        }
        let mut child = Command::new("qemu-system-x86_64")
            .args([
                "-machine",
                "q35",
                "-accel",
                "tcg,thread=multi",
                "-cpu",
                "max",
                "-nodefaults",
                "-display",
                "none",
                "-serial",
                "stdio",
            ])
            .args(["-m", &expected.memory_mib.to_string(), "-smp", &expected.cpus.to_string()])
            .args(["-qmp", &format!("unix:{},server=on,wait=off", control.display())])
            .args(["-drive", &format!("if=none,id=disk,format=qcow2,cache=unsafe,file={}", disk.display())])
            .args(["-device", &format!("virtio-blk-pci,drive=disk,num-queues={}", expected.cpus)])
            .args(["-drive", &format!("if=none,id=seed,format=raw,readonly=on,file={}", seed.display())])
            .args(["-device", "virtio-blk-pci,drive=seed", "-device", "virtio-rng-pci"])
            .args(["-chardev", &format!("socket,id=agent,server=on,wait=off,path={}", agent.display())])
            .args([
                "-device",
                "virtio-serial-pci",
                "-device",
                "virtserialport,chardev=agent,name=org.qemu.guest_agent.0",
            ])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .context("cannot start qemu-system-x86_64")?;
        let mut serial = child.stdout.take().expect("standard output is piped");
        let (sender, bytes) = mpsc::channel();
        thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(count) = serial.read(&mut buffer) {
                // The receiver is closed, or the guest is off.
                if count == 0 || sender.send(buffer[..count].to_vec()).is_err() {
                    break;
                }
            }
        });
        Ok(Self { child, started: Instant::now(), control, agent, bytes, console: String::new() })
    }

    /// Checks one boot, from power on to power off.
    fn follow(&mut self, boot: u32, expected: &BootCheck) -> Result<()> {
        let deadline = self.started + patience(expected.up_within_s);
        let prompt = format!("{HOSTNAME} login:");
        let only_now = expected.first_boot.iter().filter(|_| boot == 1);
        let texts = expected.console.iter().chain(only_now).map(|text| {
            text.replace("{hostname}", HOSTNAME)
                .replace("{cpus}", &expected.cpus.to_string())
                .replace("{boot}", &boot.to_string())
        });
        for text in texts.chain([prompt]) {
            self.wait_for(&text, deadline).with_context(|| format!("the console did not show {text:?}"))?;
        }
        let (up, kept_waiting) = (self.started.elapsed(), self.kept_waiting());
        if expected.agent {
            self.ping_agent()?;
        }
        self.press_power_button()?;
        let pressed = Instant::now();
        let off_by = pressed + patience(expected.off_within_s);
        while let Ok(bytes) = self.bytes.recv_timeout(off_by.saturating_duration_since(Instant::now())) {
            self.console.push_str(&String::from_utf8_lossy(&bytes));
        }
        if Instant::now() >= off_by {
            bail!("the guest is still running {} s after the power button was pressed", pressed.elapsed().as_secs());
        }
        let status = self.child.wait()?;
        if !status.success() {
            bail!("QEMU exited with {status}");
        }
        let off = pressed.elapsed();
        eprintln!(
            "check: boot {boot}: up after {:.1} s ({:.1} s waiting for a CPU), off {:.1} s after the power button",
            up.as_secs_f64(),
            kept_waiting.as_secs_f64(),
            off.as_secs_f64()
        );
        for (took, timeout, what) in
            [(up.saturating_sub(kept_waiting), expected.up_within_s, "boot"), (off, expected.off_within_s, "shut down")]
        {
            if took > Duration::from_secs(timeout) {
                eprintln!("check: boot {boot}: slow: it should {what} within {timeout} s");
            }
        }
        Ok(())
    }

    fn wait_for(&mut self, text: &str, deadline: Instant) -> Result<()> {
        while !self.console.contains(text) {
            let left = deadline.saturating_duration_since(Instant::now());
            let bytes = self
                .bytes
                .recv_timeout(left)
                .context("the guest exited, or printed nothing more before the time limit")?;
            self.console.push_str(&String::from_utf8_lossy(&bytes));
        }
        Ok(())
    }

    /// Pings the guest agent over virtio-serial; it must answer with an empty object.
    fn ping_agent(&self) -> Result<()> {
        let mut stream = UnixStream::connect(&self.agent).context("cannot connect to the guest agent's socket")?;
        stream.set_read_timeout(Some(Duration::from_secs(30)))?;
        writeln!(stream, "{{\"execute\":\"guest-ping\"}}")?;
        let mut answer = String::new();
        BufReader::new(stream).read_line(&mut answer).context("the guest agent does not answer")?;
        if answer.trim() != "{\"return\": {}}" {
            bail!("unexpected answer of the guest agent to a ping: {answer:?}");
        }
        Ok(())
    }

    /// How long QEMU's busiest thread was ready to run but had no CPU. Without this time, results are comparable on a busy
    /// machine. Zero if the kernel does not count it.
    fn kept_waiting(&self) -> Duration {
        let tasks = format!("/proc/{}/task", self.child.id());
        let waits = std::fs::read_dir(tasks).into_iter().flatten().filter_map(|task| {
            let text = std::fs::read_to_string(task.ok()?.path().join("schedstat")).ok()?;
            text.split_whitespace().nth(1)?.parse().ok()
        });
        Duration::from_nanos(waits.max().unwrap_or(0))
    }

    fn press_power_button(&self) -> Result<()> {
        let stream = UnixStream::connect(&self.control).context("cannot connect to QEMU's QMP socket")?;
        let mut answers = BufReader::new(stream.try_clone()?).lines();
        let mut stream = stream;
        answers.next().context("QEMU closed its QMP socket without a greeting")??;
        for command in ["qmp_capabilities", "system_powerdown"] {
            writeln!(stream, "{{\"execute\":\"{command}\"}}")?;
            answers.next().with_context(|| format!("no answer to {command}"))??;
        }
        Ok(())
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        // Kills a guest that failed the check; no effect if it is off already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
