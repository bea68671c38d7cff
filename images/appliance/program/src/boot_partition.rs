//! The partitions from which the firmware starts. In a mirror, one is mounted, and the other is kept as its copy.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use berth_update::appliance::MIRROR_PROBLEM_FILE;
use berth_update::command;

use crate::settings::Settings;
use crate::{disks, mirror, system_files, trial};

/// In a mirror. Otherwise systemd finds and mounts the partition.
const MOUNT_POINT: &str = "/efi";
const SERIAL_PORT_FILE: &str = "loader/addons/serial-port.addon.efi";
const INTERVAL: Duration = Duration::from_secs(10);

pub(crate) fn mount_point() -> Result<PathBuf> {
    Ok(command::output("bootctl", &["--print-esp-path"])?.trim().into())
}

/// The kernel uses only the first serial port of its command line, so the image's own line has none.
pub(crate) fn set_serial_port(partition: &Path, settings: &Settings) -> Result<()> {
    let ((port, speed), path) = (settings.serial_port_and_speed()?, partition.join(SERIAL_PORT_FILE));
    let addon = fs::read(format!("/usr/lib/berth/serial-ports/{port},{speed}")).context("the image lacks this port")?;
    if fs::read(&path).ok().as_ref() != Some(&addon) {
        fs::create_dir_all(partition.join("loader/addons"))?;
        fs::write(&path, addon)?;
        command::run(Command::new("sync").arg("--file-system").arg(path))?;
    }
    Ok(())
}

/// Makes the boot partition of a disk a copy of a directory. Old kernels go last, so that one is there at every moment.
pub(crate) fn copy(from: &Path, disk: &str, finish: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    // A failing disk may list fewer files without an error.
    let has_kernel = fs::read_dir(from.join("EFI/Linux")).is_ok_and(|mut kernels| kernels.next().is_some());
    ensure!(has_kernel && from.join("EFI/BOOT/BOOTX64.EFI").exists(), "the boot partition in use is damaged");
    let options = ["--recursive", "--checksum", "--fsync", "--delete-after"];
    let omitted = [
        "--exclude=random-seed",
        "--exclude=install.addon.efi",
        "--filter=hide .*",
        "--include=/EFI",
        "--include=/loader",
        "--exclude=/*",
    ];
    // It also fails when it has mended something.
    _ = command::output("fsck.fat", &["-a", &disks::partition(disk, 1)]);
    disks::with_mounted(&disks::partition(disk, 1), |to| {
        command::run(Command::new("rsync").args(options).args(omitted).arg(from.join(".")).arg(to))?;
        finish(to)
    })
}

/// Makes the firmware start from these disks, in this order, even if the medium or a failed disk is still there.
pub(crate) fn set_boot_entries(disks: &[String]) -> Result<()> {
    for disk in disks.iter().rev() {
        let uuid = disks::partition_uuid(disk, 1)?;
        let before = command::output("efibootmgr", &[])?;
        let loader = r"\EFI\BOOT\BOOTX64.EFI";
        command::output(
            "efibootmgr",
            &["--create", "--disk", disk, "--part", "1", "--label", "Berth", "--loader", loader],
        )?;
        let replaced = before.lines().filter(|line| line.contains(" Berth") && line.contains(&uuid));
        for number in replaced.filter_map(|line| line.strip_prefix("Boot")?.get(..4)) {
            command::output("efibootmgr", &["--delete-bootnum", "--bootnum", number])?;
        }
    }
    Ok(())
}

/// Mounts the partition of a disk that is up to date, and returns those disks with that one first.
pub(crate) fn mount_current(mut complete: Vec<String>) -> Result<Vec<String>> {
    let mounts = fs::read_to_string("/proc/mounts")?;
    let mounted = mounts.lines().find_map(|line| Some(line.split_once(&format!(" {MOUNT_POINT} "))?.0));
    // The boot loader has counted this start in its own partition.
    let started_from = fs::read_to_string("/run/berth-started-from").unwrap_or_default();
    complete.sort_by_key(|disk| disks::partition(disk, 1) != mounted.unwrap_or_else(|| started_from.trim()));
    let partition = disks::partition(complete.first().context("the mirror has no disk")?, 1);
    if mounted != Some(&partition) {
        if mounted.is_some() {
            command::output("umount", &["--lazy", MOUNT_POINT])?;
        }
        command::output("mount", &["--options", "umask=0077", &partition, MOUNT_POINT])?;
    }
    Ok(complete)
}

/// `berth-appliance prepare-boot`, at each start.
pub fn prepare() -> Result<()> {
    if let Some(state) = mirror::state()? {
        mount_current(state.complete)?;
    }
    set_serial_port(&mount_point()?, &system_files::current_settings()?)
}

/// What the last round has found and copied.
#[derive(Default)]
struct Copied {
    listing: String,
    disks: Vec<String>,
    /// The disks that the firmware knows to be up to date.
    noted: Vec<String>,
}

impl Copied {
    fn note(&mut self, complete: &[String]) -> Result<()> {
        if self.noted != complete {
            mirror::note_in_firmware(complete)?;
            self.noted = complete.to_vec();
        }
        Ok(())
    }

    fn update(&mut self, complete: &[String]) -> Result<()> {
        let are_same = complete.len() == self.disks.len() && complete.iter().all(|disk| self.disks.contains(disk));
        let disks = mount_current(complete.to_vec())?;
        let listing = command::output("find", &[MOUNT_POINT, "-type", "f", "-printf", "%p %s %T@\n"])?;
        for disk in disks[1..].iter().filter(|_| listing != self.listing || !are_same) {
            copy(Path::new(MOUNT_POINT), disk, |_| Ok(()))
                .with_context(|| format!("{disk} cannot start the system"))?;
        }
        // A complete mirror has its entries at the start, and an operator may have given them another order.
        if !are_same && (disks.len() == 1 || !self.disks.is_empty()) {
            // Firmware that refuses this still finds the loader at its usual path.
            _ = set_boot_entries(&disks);
        }
        (self.listing, self.disks) = (listing, disks);
        Ok(())
    }
}

/// `berth-appliance keep-mirror`, which systemd starts again if it fails.
pub fn keep_mirror() -> Result<()> {
    let mut copied = Copied::default();
    loop {
        let lock = trial::lock()?;
        let Some(state) = mirror::state()? else { return Ok(()) };
        // The note is first, because it guards data. Firmware that refuses it must not keep the rest from being done.
        let failures =
            [copied.note(&state.complete), copied.update(&state.complete)].into_iter().filter_map(Result::err);
        let mut problems = vec![state.problem()];
        problems.extend(failures.map(|error| format!("{error:#}")));
        problems.retain(|problem| !problem.is_empty());
        berth_update::file::replace(Path::new(MIRROR_PROBLEM_FILE), problems.join("; ").as_bytes())?;
        drop(lock);
        std::thread::sleep(INTERVAL);
    }
}
