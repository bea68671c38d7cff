//! Tries new settings, and undoes them unless they are confirmed in time (decision 41).
//!
//! The old files are on the disk before the first one changes, so a machine that restarts meanwhile returns to them too.

use std::fs::{self, File};
use std::net::IpAddr;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use berth_proto::v1;
use berth_update::command;
use serde::{Deserialize, Serialize};

use crate::daemon_addresses::{self, HOST_CONFIG_IN_ETC};
use crate::settings::Settings;
use crate::system_files::{self, Files};
use crate::{boot_partition, network, setup};

const RECORD: &str = "/var/lib/berth-settings.json";
const DEFAULT_SECONDS: u32 = 120;
/// For the answer to leave before the network changes, and for the old network to be gone before a confirmation counts.
const SETTLING_TIME: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(PartialEq, Eq, Serialize, Deserialize)]
enum Stage {
    Ordered,
    Applied,
    Confirmed,
    /// Both with the reason.
    Undoing(String),
    Undone(String),
}

/// The last change.
#[derive(Serialize, Deserialize)]
struct Trial {
    id: String,
    seconds: u32,
    stage: Stage,
    before: Files,
    after: Files,
    /// Of a controller and of Ceph, whose loss a confirmation through the host daemon would not show.
    needed: Vec<IpAddr>,
}

impl Trial {
    fn load() -> Result<Option<Self>> {
        if !Path::new(RECORD).exists() {
            return Ok(None);
        }
        serde_json::from_slice(&fs::read(RECORD)?).with_context(|| format!("cannot read {RECORD}"))
    }

    fn load_open() -> Result<Option<Self>> {
        Ok(Self::load()?.filter(|trial| matches!(trial.stage, Stage::Ordered | Stage::Applied | Stage::Undoing(_))))
    }

    fn missing_address(&self) -> Result<Option<IpAddr>> {
        let own = own_addresses()?;
        Ok(self.needed.iter().copied().find(|address| !own.contains(address)))
    }

    fn save(&mut self, stage: Stage) -> Result<()> {
        self.stage = stage;
        Ok(berth_pki::write_private(Path::new(RECORD), &serde_json::to_vec(self)?)?)
    }
}

fn own_addresses() -> Result<Vec<IpAddr>> {
    Ok(network::addresses()?.iter().map(|(_, address)| address.addr()).collect())
}

/// Lets only one process change settings or disks, until the file is dropped.
pub(crate) fn lock() -> Result<File> {
    let file = File::create("/run/berth-appliance.lock")?;
    file.lock()?;
    Ok(file)
}

pub(crate) fn describe() -> Result<Option<v1::SettingsTrial>> {
    Ok(Trial::load()?.map(|Trial { id, stage, .. }| v1::SettingsTrial {
        id,
        applied: stage != Stage::Ordered,
        confirmed: stage == Stage::Confirmed,
        undone_because: if let Stage::Undone(reason) = stage { reason } else { String::new() },
    }))
}

pub(crate) fn begin(request: v1::ConfigureApplianceRequest) -> Result<()> {
    let seconds = if request.undo_after_seconds == 0 { DEFAULT_SECONDS } else { request.undo_after_seconds };
    ensure!((30..=3600).contains(&seconds), "the time for a confirmation must be from 30 s to an hour");
    let _lock = lock()?;
    if Trial::load()?.is_some_and(|last| last.id == request.trial_id) {
        return Ok(());
    }
    ensure!(Trial::load_open()?.is_none(), "another change is being tried; wait until it is confirmed or undone");
    let configs =
        [setup::CONTROLLER_CONFIG, "/etc/ceph/ceph.conf"].map(|path| fs::read_to_string(path).unwrap_or_default());
    let needed = daemon_addresses::named_in(&configs.join("\n"), own_addresses()?);
    let [before, after] = plan(&Settings::parse(request.settings.as_bytes())?, &needed)?;
    if request.dry_run {
        return Ok(());
    }
    let mut trial = Trial { id: request.trial_id, seconds, stage: Stage::Ordered, before, after, needed };
    trial.save(Stage::Ordered)?;
    let started = command::output("systemctl", &["restart", "--no-block", "berth-settings.service"]);
    started.map(drop).or_else(|error| trial.save(Stage::Undone(format!("{error:#}"))))
}

/// The files before and after the change.
fn plan(new: &Settings, needed: &[IpAddr]) -> Result<[Files; 2]> {
    let (etc, old) = (Path::new("/etc"), system_files::current_settings()?);
    let mut after = system_files::build(new, &network::interfaces(Path::new("/sys"))?)?;
    let mut before = system_files::read(etc)?;
    for address in new.all_networks().filter_map(|(_, network)| network.static_address()) {
        ensure!(!network::is_taken(address.addr())?, "another machine has the address {}", address.addr());
    }
    let lost = daemon_addresses::lost([&old, new], setup::own_address().ok());
    if let Some(address) = lost.iter().find(|address| needed.contains(address)) {
        bail!("a controller or Ceph uses {address} on this machine, so the settings must keep it");
    }
    if let Ok(current) = berth_text::read_file(&etc.join(HOST_CONFIG_IN_ETC)) {
        let changed = daemon_addresses::host_config(&current, [&old, new], &lost)?;
        if changed != current {
            before.insert(HOST_CONFIG_IN_ETC.into(), current);
            after.insert(HOST_CONFIG_IN_ETC.into(), changed);
        }
    }
    Ok([before, after])
}

pub(crate) fn confirm(id: &str) -> Result<()> {
    // One that had to wait for the change has come over the old network.
    let applied = Trial::load()?.filter(|trial| trial.stage == Stage::Applied).map(|trial| trial.id);
    let _lock = lock()?;
    let mut trial = Trial::load()?.context("no change waits for a confirmation")?;
    ensure!(id.is_empty() || id == trial.id, "another change was made meanwhile");
    if trial.stage == Stage::Applied && applied.as_ref() == Some(&trial.id) && trial.missing_address()?.is_none() {
        let settings = system_files::current_settings()?;
        boot_partition::set_serial_port(&boot_partition::mount_point()?, &settings)?;
        trial.save(Stage::Confirmed)?;
    }
    Ok(())
}

fn switch(from: &Files, files: &Files) -> Result<()> {
    system_files::replace(Path::new("/etc"), files)?;
    system_files::activate(from, files)?;
    if files.contains_key(HOST_CONFIG_IN_ETC) {
        command::output("systemctl", &["restart", "--no-block", "berth-hostd"])?;
    }
    Ok(())
}

/// `berth-appliance try-settings`, which systemd starts again if it fails.
pub fn run() -> Result<()> {
    sleep(SETTLING_TIME);
    let Some(id) = Trial::load_open()?.map(|trial| trial.id) else { return Ok(()) };
    let Err(failure) = apply().and_then(|()| wait_for_confirmation()) else { return Ok(()) };
    let _lock = lock()?;
    let Some(mut trial) = Trial::load_open()?.filter(|trial| trial.id == id) else { return Ok(()) };
    let reason = format!("{failure:#}");
    trial.save(Stage::Undoing(reason.clone()))?;
    switch(&trial.after, &trial.before)?;
    trial.save(Stage::Undone(reason))
}

fn apply() -> Result<()> {
    let _lock = lock()?;
    let Some(mut trial) = Trial::load_open()?.filter(|trial| trial.stage == Stage::Ordered) else { return Ok(()) };
    switch(&trial.before, &trial.after)?;
    sleep(SETTLING_TIME);
    trial.save(Stage::Applied)
}

fn wait_for_confirmation() -> Result<()> {
    let started = Instant::now();
    while let Some(trial) = Trial::load_open()? {
        if let Stage::Undoing(reason) = trial.stage {
            bail!(reason);
        }
        if started.elapsed().as_secs() >= trial.seconds.into() {
            if let Some(address) = trial.missing_address()? {
                bail!("it has lost {address}, which a controller or Ceph uses");
            }
            let finding = network::diagnose(&system_files::current_settings()?.network);
            bail!("no confirmation has arrived within {} s; {finding}", trial.seconds);
        }
        sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// `berth-appliance undo-settings`, before the network starts.
pub fn undo_after_restart() -> Result<()> {
    let Some(mut trial) = Trial::load_open()? else { return Ok(()) };
    system_files::replace(Path::new("/etc"), &trial.before)?;
    trial.save(Stage::Undone("the machine has restarted before a confirmation".into()))
}
