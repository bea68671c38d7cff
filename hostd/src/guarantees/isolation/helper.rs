//! The command `berth-hostd isolate`, which confines units, interrupts and work queues as the daemon has ordered.
//!
//! Order and result are files in the runtime directory. They last as long as the settings: until the machine restarts.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use berth_hoststorage::directory::Directory;
use berth_hostsys::interrupts;
use berth_model::host::ThreadSet;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::config::Config;

const HELPER_UNIT: &str = "berth-isolate.service";
const ORDER_FILE: &str = "isolation-order.json";
const APPLIED_FILE: &str = "isolation.json";
/// Berth's daemons, and libvirt's, which work for them.
const OWN_UNITS: [&str; 6] = [
    "berth-hostd.service",
    "berth-keeper.service",
    "berth-controller.service",
    "berth-ceph.service",
    "libvirtd.service",
    "virtqemud.service",
];
/// All processes but those of VMs, which are in `machine.slice`.
pub(super) const OTHER_UNITS: [&str; 3] = ["system.slice", "user.slice", "init.scope"];

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Order {
    pub(super) all: ThreadSet,
    pub(super) host_work: ThreadSet,
    /// Whether other services, interrupts and work queues are confined too.
    pub(super) includes_others: bool,
    pub(super) weight_of_vms: u64,
}

impl Order {
    fn threads_of_others(&self) -> &ThreadSet {
        if self.includes_others { &self.host_work } else { &self.all }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Applied {
    pub(super) order: Order,
    /// Those that the kernel binds to threads, such as the queues of an NVMe disk. Each arrives only for requests that were
    /// made on its threads.
    pub(super) fixed_interrupts: BTreeSet<u32>,
}

impl Applied {
    pub(super) fn load(run_dir: &Path) -> Option<Self> {
        read(run_dir, APPLIED_FILE).ok()
    }
}

/// Has the helper execute an order, and waits for it.
pub(super) fn ask(run_dir: &Path, order: &Order) -> Result<()> {
    Directory::open(run_dir)?.write(ORDER_FILE, &serde_json::to_vec(order)?)?;
    systemctl(&["restart", HELPER_UNIT]).map(drop)
}

/// Executes the last order. What an operator has set stays until an order has something to confine.
pub fn run(config: &Path) -> Result<()> {
    let run_dir = Config::load(config)?.run_dir;
    let order: Order = read(&run_dir, ORDER_FILE)?;
    let previous = Applied::load(&run_dir).map(|applied| applied.order);
    if previous.as_ref().map_or(&order.all, |previous| &previous.host_work) != &order.host_work {
        confine(&loaded(&OWN_UNITS)?, &order.host_work)?;
    }
    let others = order.threads_of_others();
    let others_before = previous.as_ref().map_or(&order.all, Order::threads_of_others);
    let mut fixed_interrupts = BTreeSet::new();
    if *others != order.all || *others_before != order.all {
        confine(&OTHER_UNITS, others)?;
        fixed_interrupts = interrupts::confine(Path::new("/"), others, others_before)?;
    }
    if previous.is_none_or(|previous| previous.weight_of_vms != order.weight_of_vms) {
        systemctl(&["set-property", "--runtime", "machine.slice", &format!("CPUWeight={}", order.weight_of_vms)])?;
    }
    Ok(Directory::open(&run_dir)?.write(APPLIED_FILE, &serde_json::to_vec(&Applied { order, fixed_interrupts })?)?)
}

fn confine(units: &[&str], threads: &ThreadSet) -> Result<()> {
    let property = format!("AllowedCPUs={threads}");
    units.iter().try_for_each(|unit| systemctl(&["set-property", "--runtime", unit, &property]).map(drop))
}

/// Those of the units that are installed and not masked.
fn loaded<'a>(units: &[&'a str]) -> Result<Vec<&'a str>> {
    let states = systemctl(&[&["show", "--value", "--property=LoadState"], units].concat())?;
    let pairs = units.iter().zip(states.split_whitespace());
    Ok(pairs.filter(|(_, state)| *state == "loaded").map(|(unit, _)| *unit).collect())
}

fn systemctl(arguments: &[&str]) -> Result<String> {
    let output = Command::new("systemctl").args(arguments).stdin(Stdio::null()).output();
    let output = output.context("cannot run systemctl")?;
    let message = String::from_utf8_lossy(&output.stderr).split_whitespace().collect::<Vec<_>>().join(" ");
    ensure!(output.status.success(), "'systemctl {}' failed: {message}", arguments.join(" "));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn read<T: DeserializeOwned>(run_dir: &Path, name: &str) -> Result<T> {
    let path = run_dir.join(name);
    let bytes = std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(serde_json::from_slice(&bytes)?)
}
