//! `berth-appliance update`: installs a system version into the slot that is not in use.
//!
//! The boot loader tries a new version three times. A version that does not become healthy is left, and the machine
//! starts the one before again.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};

use crate::{command, file};

const PUBLIC_KEY: &str = "/usr/lib/berth/update-key.pub";
/// `/usr/lib/sysupdate.d` takes new versions from here.
const PARTS_DIR: &str = "/var/lib/berth-appliance/update";
const SYSUPDATE: &str = "/usr/lib/systemd/systemd-sysupdate";
/// How long the daemons may take to become ready after a start.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(300);
const HEALTH_INTERVAL: Duration = Duration::from_secs(2);
/// A daemon that ended so often since the start of the machine will not recover.
const MAX_RESTARTS: u32 = 10;
pub(crate) const CONTROLLER_CONFIG: &str = "/etc/berth/controller.toml";
/// The daemons, with the configuration that each has once it joined a cluster.
pub const DAEMONS: [(&str, &str); 3] = [
    ("berth-controller", CONTROLLER_CONFIG),
    ("berth-hostd", "/etc/berth/hostd.toml"),
    ("berth-keeper", "/etc/berth/hostd.toml"),
];

/// Install an update file into the slot that is not in use; the machine uses it from its next start
#[derive(Debug, clap::Args)]
pub struct Update {
    /// File that `./x image appliance` has made
    file: PathBuf,
    /// Restart the machine at once
    #[arg(long)]
    reboot: bool,
}

impl Update {
    pub(crate) fn without_restart(file: PathBuf) -> Self {
        Self { file, reboot: false }
    }

    /// Installs the update, and returns a message for the operator.
    pub fn run(&self) -> Result<String> {
        let version = self.install()?;
        if self.reboot {
            command::output("systemctl", &["reboot", "--no-block"])?;
            return Ok(format!("installed version {version}; this machine restarts\n"));
        }
        Ok(format!("installed version {version}; this machine uses it from its next start\n"))
    }

    /// Installs the update, and returns its version.
    pub(crate) fn install(&self) -> Result<String> {
        let key = trusted_key()?;
        let parts = Path::new(PARTS_DIR);
        if parts.exists() {
            fs::remove_dir_all(parts).context("cannot remove an earlier update")?;
        }
        fs::create_dir_all(parts).with_context(|| format!("cannot create {PARTS_DIR}"))?;
        let installed = file::unpack(&self.file, &key, parts).and_then(|version| {
            // The boot loader would never start an older one.
            let running = running_version()?;
            let is_newer = command::output("systemd-analyze", &["compare-versions", &version, "gt", &running]).is_ok();
            ensure!(is_newer, "version {version} is not newer than version {running}, which this machine runs");
            command::output(SYSUPDATE, &["update", &version])?;
            renew_tries(&version)?;
            Ok(version)
        });
        fs::remove_dir_all(parts).context("cannot remove the unpacked update")?;
        installed
    }
}

fn kernel_directory() -> Result<PathBuf> {
    Ok(Path::new(command::output("bootctl", &["--print-boot-path"])?.trim()).join("EFI/Linux"))
}

/// A version that has failed three times is still installed, and the boot loader would not try it again.
fn renew_tries(version: &str) -> Result<()> {
    let kernels = kernel_directory()?;
    let [failed, fresh] = ["0-3", "3-0"].map(|tries| kernels.join(format!("berth_{version}+{tries}.efi")));
    if failed.exists() {
        fs::rename(failed, fresh).context("cannot let the boot loader try this version again")?;
    }
    Ok(())
}

/// Lets the machine start the version in its other slot. The boot loader takes the newest kernel, so the running one is removed.
pub(crate) fn return_to(version: &str) -> Result<()> {
    let kernels = kernel_directory()?;
    let kernel = |version: &str| kernels.join(format!("berth_{version}.efi"));
    ensure!(kernel(version).exists(), "version {version} is no longer installed on this machine");
    fs::remove_file(kernel(&running_version()?)).context("cannot remove the running version")
}

/// The key that must have signed an update of this machine's image.
pub fn trusted_key() -> Result<String> {
    Ok(fs::read_to_string(PUBLIC_KEY).context("this machine does not run Berth's system image")?.trim().to_owned())
}

/// The version of the running system.
pub fn running_version() -> Result<String> {
    let release = fs::read_to_string("/usr/lib/os-release").context("cannot read the version of the system")?;
    let version = release.lines().find_map(|line| line.strip_prefix("IMAGE_VERSION="));
    Ok(version.context("this machine does not run Berth's system image")?.trim_matches('"').to_owned())
}

/// Checks a version that is tried for the first time: all daemons of this machine must become ready. Later starts pass
/// without a check, because a restart would not help.
pub fn check_health() -> Result<()> {
    let state = command::output("/usr/lib/systemd/systemd-bless-boot", &["status"])?;
    if state.trim() != "indeterminate" {
        return Ok(());
    }
    let deadline = Instant::now() + HEALTH_TIMEOUT;
    for (daemon, _) in DAEMONS.iter().filter(|(_, config)| Path::new(config).exists()) {
        loop {
            let state = command::output("systemctl", &["show", "--property=ActiveState,NRestarts", daemon])?;
            let field = |name: &str| state.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
            if field("ActiveState=") == "active" {
                break;
            }
            let restarts = field("NRestarts=").parse().unwrap_or(0);
            if restarts > MAX_RESTARTS || Instant::now() > deadline {
                bail!("{daemon} does not start with this version");
            }
            std::thread::sleep(HEALTH_INTERVAL);
        }
    }
    Ok(())
}
