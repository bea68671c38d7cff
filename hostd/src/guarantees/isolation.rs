//! Keeps the host's own work off dedicated threads, and reports what can still disturb them (invariant: Dedicated threads are
//! left alone).
//!
//! Under systemd, a [`helper`] does the moving, because the daemon's sandbox forbids that. Elsewhere the daemon moves itself
//! and its children. The condition comes from what the kernel shows afterwards.

pub mod helper;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use berth_host::agent::Input;
use berth_host::priority::weight_of_all_vms;
use berth_host::shared_cpus::ThreadSplit;
use berth_hostsys::{affinity, interrupts};
use berth_model::Condition;
use berth_model::host::{Host, ThreadSet};

use self::helper::{Applied, OTHER_UNITS, Order};
use super::run_blocking;
use crate::clock::now;
use crate::config::Config;
use crate::driver::Handle;
use crate::facts::condition;

/// Drivers and other programs move interrupts too.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

struct Isolation {
    config: Config,
    has_systemd: bool,
    /// Without systemd: where this process was moved.
    moved_to: Option<ThreadSet>,
    /// Those that the previous check found on dedicated threads.
    stray_interrupts: BTreeSet<u32>,
}

pub(super) async fn run(config: Config, handle: Handle) {
    let mut splits = handle.thread_split();
    if splits.wait_for(|split| !split.all.is_empty()).await.is_err() {
        return;
    }
    // With cgroup v1, systemd cannot confine a unit.
    let is_own_unit = |line: &str| line.starts_with("0::") && line.ends_with("/berth-hostd.service");
    let has_systemd = fs::read_to_string("/proc/self/cgroup").is_ok_and(|text| is_own_unit(text.trim()));
    let mut isolation = Isolation { config, has_systemd, moved_to: None, stray_interrupts: BTreeSet::new() };
    loop {
        let split = splits.borrow_and_update().clone();
        let found;
        (isolation, found) = run_blocking(isolation, move |isolation| isolation.check(&split)).await;
        handle.send(Input::Conditions(vec![found])).await;
        if let Ok(Err(_)) = tokio::time::timeout(CHECK_INTERVAL, splits.changed()).await {
            return;
        }
    }
}

impl Isolation {
    fn check(&mut self, split: &ThreadSplit) -> Condition {
        let order = Order {
            all: split.all.clone(),
            host_work: split.host_work.clone(),
            includes_others: self.config.isolate_threads,
            weight_of_vms: weight_of_all_vms(split),
        };
        let failure = self.apply(&order).err().map(|error| format!("{error:#}"));
        if let Some(error) = &failure {
            tracing::warn!(error, "cannot move the work of this host off dedicated threads; retrying");
        }
        let sources = self.find_disturbances(&split.dedicated, &order);
        let (reason, message) = if split.dedicated.is_empty() {
            ("NoDedicatedThreads", "no VM has dedicated threads".to_owned())
        } else if sources.is_empty() {
            ("Isolated", "no service, movable interrupt or work queue runs on dedicated threads".to_owned())
        } else {
            let remedy = failure.as_deref().unwrap_or_else(|| self.remedy(split));
            ("OtherWork", format!("dedicated threads are also used by {}: {remedy}", sources.join(", ")))
        };
        condition(Host::ISOLATION_CONDITION, sources.is_empty(), reason, message, now().wall)
    }

    fn apply(&mut self, order: &Order) -> Result<()> {
        if self.has_systemd {
            let is_applied = Applied::load(&self.config.run_dir).is_some_and(|applied| applied.order == *order);
            return if is_applied { Ok(()) } else { helper::ask(&self.config.run_dir, order) };
        }
        if *self.moved_to.as_ref().unwrap_or(&order.all) != order.host_work {
            affinity::move_own_processes(&order.host_work)?;
            self.moved_to = Some(order.host_work.clone());
        }
        Ok(())
    }

    fn find_disturbances(&mut self, dedicated: &ThreadSet, order: &Order) -> Vec<&'static str> {
        let root = Path::new("/");
        let fixed = Applied::load(&self.config.run_dir).map_or_default(|applied| applied.fixed_interrupts);
        let stray: BTreeSet<u32> = interrupts::arriving_on(root, dedicated).difference(&fixed).copied().collect();
        let mut has_interrupts = !stray.is_empty();
        if has_interrupts && self.has_systemd && order.includes_others && !order.host_work.overlaps(dedicated) {
            // A new one is no news, unless it is back after it was moved.
            has_interrupts = helper::ask(&self.config.run_dir, order).is_err() || !self.stray_interrupts.is_empty();
        }
        self.stray_interrupts = stray;
        let sources = [
            ("Berth's daemons", affinity::own_threads().is_ok_and(|own| own.overlaps(dedicated))),
            ("other services", OTHER_UNITS.iter().any(|unit| affinity::may_unit_use(root, unit, dedicated))),
            ("interrupts", has_interrupts),
            ("the kernel's work queues", interrupts::may_work_queues_use(root, dedicated)),
        ];
        sources.into_iter().filter(|(_, disturbs)| *disturbs).map(|(name, _)| name).collect()
    }

    fn remedy(&self, split: &ThreadSplit) -> &'static str {
        if split.host_work.overlaps(&split.dedicated) {
            "no other thread is left; raise host_cores in hostd.toml"
        } else if !self.has_systemd {
            "moving others needs berth-hostd.service and cgroup v2"
        } else if !self.config.isolate_threads {
            "set isolate_threads = true in hostd.toml"
        } else {
            "another program, such as irqbalance, moves them back; stop it"
        }
    }
}
