//! `berth-appliance install`: writes the running system to a disk, with the answers for its first start.
//!
//! Everything is checked before anything is written: the answers, the disk, and whether the cluster takes the machine.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};
use berth_pki::Bundle;
use berth_update::command;
use serde::Deserialize;

use crate::answers::{Answers, MachineRole, Membership};
use crate::console::{Consoles, Dialogue};
use crate::disks::{self, DATA_LABEL, Device};
use crate::network::{self, Interface};
use crate::setup::{ANSWERS_FILE, SETUP_DIR};
use crate::system_files::{self, Files};
use crate::{boot_partition, mirror, questions};

/// The answer file, in the partition BERTH of the medium or of a second one.
const ANSWER_FILE: &str = "berth-install.toml";
const ANSWER_PARTITIONS: [&str; 2] = ["/dev/disk/by-label/BERTH", "/dev/disk/by-partlabel/BERTH"];
const MEDIUM_ESP: &str = "/dev/disk/by-partlabel/berth-installer-esp";
const WORK_DIR: &str = "/run/berth-installer";
/// For the first answer of a time server.
const CLOCK_SECONDS: &str = "20";
/// Directory of the data partition with the machine's own files for `/etc`.
const ETC_DIR: &str = "lib/etc/upper";

/// Installs, and repeats that after a failure as soon as somebody presses Enter.
pub fn run() -> Result<()> {
    let mut consoles = Consoles::open()?;
    consoles.print(&format!("\n\nBerth {} installer\n", env!("CARGO_PKG_VERSION")));
    loop {
        match install(&mut consoles) {
            Ok(()) => return Ok(()),
            Err(error) => {
                consoles.print(&format!("\ncannot install: {error:#}\nPress Enter to try again.\n"));
                consoles.read_line()?;
            }
        }
    }
}

/// An installation whose answers and disk have passed all checks.
struct Plan {
    answers: Answers,
    disk: Device,
    second_disk: Option<Device>,
    files: Files,
    /// Directory with the files of a new cluster.
    cluster_files: Option<PathBuf>,
}

impl Plan {
    fn disk_paths(&self) -> Vec<String> {
        [&self.disk].into_iter().chain(&self.second_disk).map(|disk| disk.path.clone()).collect()
    }
}

fn install(dialogue: &mut Consoles) -> Result<()> {
    let plan = prepare(dialogue).context("no disk was changed")?;
    dialogue.print(&format!("Installing on {}. This takes some minutes.\n", plan.disk_paths().join(" and ")));
    write(&plan).with_context(|| format!("{} is incomplete and must be installed again", plan.disk.path))?;
    if let Err(error) = boot_partition::set_boot_entries(&plan.disk_paths()) {
        dialogue.print(&format!("Choose this disk in the firmware's boot menu: {error:#}\n"));
    }
    dialogue.print("Installed. Remove the installation medium; this machine restarts.\n");
    command::output("systemctl", &["reboot", "--no-block"]).map(drop)
}

fn prepare(dialogue: &mut Consoles) -> Result<Plan> {
    // Undoes an earlier try.
    use_files(&Files::new())?;
    mirror::stop()?;
    // Disks and network interfaces appear some time after the start.
    command::output("udevadm", &["settle"])?;
    let (file, dir) = read_answers()?;
    let interfaces = network::interfaces(Path::new("/sys"))?;
    let macs: Vec<_> = interfaces.iter().map(|interface| interface.mac).collect();
    let mut answers = match &file {
        Some((name, bytes)) => Answers::parse(bytes, &macs).with_context(|| format!("error in {name}"))?,
        None => Answers::default(),
    };
    if answers.serial_port.is_some() {
        dialogue.add_serial_port(&answers.settings());
    }
    let disks = disks::list()?;
    // What the file says is checked before anybody has to answer questions.
    if let Some(desired) = &answers.disk {
        disks::choose(&disks, desired)?.check(answers.erase.unwrap_or_default())?;
    }
    questions::complete(&mut answers, &disks, &interfaces, dialogue)?;
    answers.check()?;
    let disk = disks::choose(&disks, answers.disk.as_deref().unwrap_or_default())?.clone();
    disk.check(answers.erase.unwrap_or_default())?;
    let second_disk = answers.mirror.as_ref().map(|path| disks::choose(&disks, path).cloned()).transpose()?;
    if let Some(second) = &second_disk {
        mirror::check_pair(&disk, second)?;
        second.check(answers.erase.unwrap_or_default())?;
    }
    let files = system_files::build(&answers.settings(), &interfaces)?;
    let cluster_files = match answers.cluster.membership() {
        Some(Membership::Files(files)) => {
            let dir = dir.context("cluster.files needs an answer file on a medium")?.join(files);
            check_cluster_files(&dir, &answers)?;
            Some(dir)
        }
        Some(Membership::Token { token, controllers }) => {
            connect(&answers, &files, &interfaces)?;
            check_token(&answers, token, controllers, dialogue)?;
            None
        }
        Some(Membership::New) => None,
        None => bail!("the answers name no cluster"),
    };
    Ok(Plan { answers, disk, second_disk, files, cluster_files })
}

/// An answer file: where it comes from, and its content.
type AnswerFile = (String, Vec<u8>);

/// The answer file that the kernel's command line names, or the one on a medium. Also returns the medium's directory.
fn read_answers() -> Result<(Option<AnswerFile>, Option<PathBuf>)> {
    let command_line = fs::read_to_string("/proc/cmdline").context("cannot read the kernel's command line")?;
    if let Some(source) = command_line.split_whitespace().find_map(|word| word.strip_prefix("berth.answers=")) {
        command::output("/usr/lib/systemd/systemd-networkd-wait-online", &["--any", "--timeout=60"])
            .context("this machine got no address")?;
        let options = ["--fail", "--silent", "--show-error", "--location", "--max-time", "60", "--max-filesize", "10M"];
        let bytes = command::output_bytes(Command::new("curl").args(options).args(["--", source]))
            .with_context(|| format!("cannot read {source}"))?;
        return Ok((Some((source.to_owned(), bytes)), None));
    }
    let mount = Path::new(WORK_DIR).join("answers");
    for partition in ANSWER_PARTITIONS.iter().filter(|partition| Path::new(partition).exists()) {
        fs::create_dir_all(&mount)?;
        let is_mounted = fs::read_to_string("/proc/mounts")?.contains(&*mount.to_string_lossy());
        if !is_mounted {
            // FAT has no permissions, but keys must not be readable for everybody. Other file systems do not know this option.
            let try_mount =
                |options| command::output("mount", &["--options", options, partition, &mount.to_string_lossy()]);
            try_mount("ro,umask=0077").or_else(|_| try_mount("ro"))?;
        }
        let file = mount.join(ANSWER_FILE);
        if file.exists() {
            let bytes = berth_text::read_bytes(&file).with_context(|| format!("cannot read {ANSWER_FILE}"))?;
            return Ok((Some((ANSWER_FILE.to_owned(), bytes)), Some(mount)));
        }
        command::output("umount", &[&*mount.to_string_lossy()])?;
    }
    Ok((None, None))
}

/// Checks that the files of the new cluster include this machine.
fn check_cluster_files(dir: &Path, answers: &Answers) -> Result<()> {
    let (role, name) =
        (answers.role.unwrap_or(MachineRole::Host), answers.name.as_ref().map_or("", |name| name.as_str()));
    if role.is_controller() {
        let bundle = dir.join("bundles").join(format!("{name}.bundle"));
        Bundle::load(&bundle).with_context(|| {
            format!("the cluster was not created with a controller named {name}: cannot read {}", bundle.display())
        })?;
    }
    let config = dir.join("operator/config.yaml");
    ensure!(config.exists(), "{} is missing; copy the whole directory", config.display());
    Ok(())
}

/// Connects the installer to the network as the installed system will be.
fn connect(answers: &Answers, files: &Files, interfaces: &[Interface]) -> Result<()> {
    ensure!(!interfaces.is_empty(), "this machine has no network interface");
    use_files(files)?;
    command::output("/usr/lib/systemd/systemd-networkd-wait-online", &["--any", "--timeout=60"])
        .with_context(|| format!("this machine got no connection; {}", network::diagnose(&answers.network)))?;
    if answers.time_servers.is_some() {
        // The check of the token tells whether the clock is good enough without them.
        _ = command::output("timeout", &[CLOCK_SECONDS, "/usr/lib/systemd/systemd-time-wait-sync"]);
    }
    Ok(())
}

fn use_files(files: &Files) -> Result<()> {
    system_files::activate(&system_files::replace(Path::new("/run"), files)?, files)
}

#[derive(Deserialize)]
struct Preflight {
    findings: Vec<Finding>,
}

#[derive(Deserialize)]
struct Finding {
    check: String,
    verdict: String,
    found: String,
}

/// Asks the cluster whether this machine may join, which does not use up the token.
fn check_token(answers: &Answers, token: &str, controllers: &[String], dialogue: &mut dyn Dialogue) -> Result<()> {
    let role = if answers.role.is_some_and(MachineRole::is_host) { "host" } else { "controller" };
    let name = answers.name.as_ref().map_or("", |name| name.as_str());
    let output = Command::new("berth")
        .args(["preflight", "--output", "json", "--role", role, "--name", name, "--data-dir", WORK_DIR])
        .env("BERTH_TOKEN", token)
        .env("BERTH_ENDPOINT", controllers.join(","))
        .output()
        .context("cannot run berth preflight")?;
    let Preflight { findings } = serde_json::from_slice(&output.stdout)
        .with_context(|| format!("berth preflight failed: {}", String::from_utf8_lossy(&output.stderr).trim()))?;
    for Finding { check, verdict, found } in findings {
        match (&*check, &*verdict) {
            ("controllers", "failed") => bail!("{found}; {}", network::diagnose(&answers.network)),
            ("token" | "clocks", "failed") => bail!("{found}"),
            // The disk of the installer is memory.
            (_, "passed") | ("disk-space" | "disk-sync", _) => {}
            _ => dialogue.print(&format!("{verdict}: {check}: {found}\n")),
        }
    }
    Ok(())
}

fn write(plan: &Plan) -> Result<()> {
    let esp = Path::new("/run/esp");
    if !esp.join("EFI").exists() {
        fs::create_dir_all(esp)?;
        // systemd has mounted it already, unless the machine was started from the network.
        match command::output("bootctl", &["--print-esp-path"]) {
            Ok(mounted) => command::output("mount", &["--bind", mounted.trim(), "/run/esp"])?,
            Err(_) => command::output("mount", &["--read-only", MEDIUM_ESP, "/run/esp"])?,
        };
    }
    let (disk, data_number) = if let Some(second) = &plan.second_disk {
        mirror::create([&plan.disk, second])?;
        disks::write_partitions(mirror::DEVICE, "install", &["--exclude-partitions=esp"])?;
        (mirror::DEVICE, 5)
    } else {
        disks::write_partitions(&plan.disk.path, "install", &[])?;
        (&*plan.disk.path, 6)
    };
    disks::with_mounted(&disks::partition(disk, data_number), |data| write_settings(&data.join(ETC_DIR), plan))?;
    for path in plan.disk_paths() {
        boot_partition::copy(esp, &path, |copy| boot_partition::set_serial_port(copy, &plan.answers.settings()))?;
    }
    // From now on, the disks count as installed.
    disks::set_label(disk, data_number, DATA_LABEL)?;
    if plan.second_disk.is_some() {
        mirror::stop()?;
        plan.disk_paths().iter().try_for_each(|path| disks::set_label(path, 2, mirror::HALF_LABEL))?;
    }
    command::output("sync", &[]).map(drop)
}

/// Writes the machine's own files in `/etc`, and what its first start needs.
fn write_settings(etc: &Path, plan: &Plan) -> Result<()> {
    let Plan { answers, files, cluster_files, .. } = plan;
    fs::create_dir_all(etc)?;
    let name = answers.name.as_ref().map_or("", |name| name.as_str());
    fs::write(etc.join("hostname"), format!("{name}\n"))?;
    system_files::replace(etc, files)?;
    let keys = answers.authorized_keys()?;
    if !keys.is_empty() {
        fs::create_dir_all(etc.join("ssh"))?;
        fs::write(etc.join("ssh/authorized_keys"), keys.join("\n") + "\n")?;
    }
    let setup = etc.join(SETUP_DIR.trim_start_matches("/etc/"));
    fs::create_dir_all(&setup)?;
    fs::set_permissions(&setup, fs::Permissions::from_mode(0o700))?;
    fs::write(setup.join(ANSWERS_FILE), toml::to_string(answers)?)?;
    if let Some(files) = cluster_files {
        copy_cluster_files(files, &setup, name)?;
    }
    Ok(())
}

/// Copies what this machine needs of the cluster's files. Only the first controller gets the certificate authority.
fn copy_cluster_files(from: &Path, to: &Path, name: &str) -> Result<()> {
    let copy = |what: &str| {
        let (from, to) = (from.join(what), to.to_string_lossy());
        command::output("cp", &["--recursive", "--no-preserve=ownership", "--", &from.to_string_lossy(), &to])
    };
    copy("operator")?;
    let bundle = format!("bundles/{name}.bundle");
    if from.join(&bundle).exists() {
        copy(&bundle)?;
        let bundle = Bundle::load(&from.join(&bundle))?;
        if bundle.initial_members.first().is_some_and(|first| first.name == name) {
            copy("authority")?;
        }
    }
    Ok(())
}
