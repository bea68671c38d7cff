//! What one member does for the whole of Ceph: reads its health, creates the pool, and asks whether it can spare a host.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use berth_model::ceph::Ceph;
use berth_proto::v1;
use serde::Deserialize;

use super::osd;
use super::system::{ceph, ceph_json, run};

/// The parts of `ceph status` that are the same from Ceph 16 on.
#[derive(Deserialize)]
struct Status {
    health: Health,
    quorum_names: Vec<String>,
    monmap: Monitors,
    pgmap: Space,
}

#[derive(Deserialize)]
struct Health {
    status: String,
    checks: BTreeMap<String, Check>,
}

#[derive(Deserialize)]
struct Check {
    summary: Summary,
    muted: bool,
}

#[derive(Deserialize)]
struct Summary {
    message: String,
}

#[derive(Deserialize)]
struct Monitors {
    num_mons: usize,
}

#[derive(Deserialize)]
struct Space {
    bytes_total: u64,
    bytes_used: u64,
}

/// Of `ceph osd tree`.
#[derive(Deserialize)]
struct Tree {
    nodes: Vec<Node>,
}

#[derive(Deserialize)]
struct Node {
    name: String,
    #[serde(default)]
    children: Vec<i64>,
}

impl Status {
    fn to_health(&self, osds_up: Vec<u32>) -> v1::CephHealth {
        let level = match self.health.status.as_str() {
            "HEALTH_OK" => v1::CephHealthLevel::Ok,
            "HEALTH_WARN" => v1::CephHealthLevel::Warning,
            _ => v1::CephHealthLevel::Error,
        };
        let checks = self.health.checks.iter().filter(|(_, check)| !check.muted);
        // Each change is written to the controllers' log.
        let step = (self.pgmap.bytes_total / 100).max(1);
        v1::CephHealth {
            level: level.into(),
            findings: checks.map(|(code, check)| format!("{code}: {}", check.summary.message)).collect(),
            quorum: self.quorum_names.clone(),
            osds_up,
            capacity_bytes: self.pgmap.bytes_total,
            used_bytes: self.pgmap.bytes_used / step * step,
        }
    }

    fn check_quorum_without(&self, host: &str) -> Result<()> {
        let (left, all) = (self.quorum_names.iter().filter(|name| *name != host).count(), self.monmap.num_mons);
        ensure!(left * 2 > all, "only {left} of {all} monitors would be left");
        Ok(())
    }
}

pub(super) fn execute(
    order: &v1::HostCephOrder,
    work: &v1::HostCephClusterWork,
    report: &mut v1::HostCephReport,
) -> Result<()> {
    let mut status: Status = ceph_json(&["status"]).context("the monitors do not answer")?;
    if follow_shutdown(&status, work.waits_for_disks)? {
        status = ceph_json(&["status"])?;
    }
    let osds_up = osd::all()?.into_iter().filter(|osd| osd.up != 0).map(|osd| osd.id).collect();
    report.health = Some(status.to_health(osds_up));
    for name in &work.retired_monitors {
        ceph(&["mon", "remove", name])?;
        ceph(&["auth", "rm", &format!("mgr.{name}")])?;
        report.forgotten_monitors.push(name.clone());
    }
    if work.creates_pool {
        create_pool(order.spec.as_ref().map_or("host", |spec| &spec.failure_domain))
            .context("cannot create the pool")?;
        report.has_created_pool = true;
    }
    for (drain, host) in &work.drains {
        match status.check_quorum_without(host).and_then(|()| check_disks_may_stop(host)) {
            Ok(()) => {
                report.spared_drains.push(drain.clone());
                break;
            }
            Err(reason) => drop(report.waiting_drains.insert(drain.clone(), format!("{reason:#}"))),
        }
    }
    Ok(())
}

/// Sets the flag `noout` for a shutdown, and removes it afterwards. Returns whether it has changed.
fn follow_shutdown(status: &Status, waits_for_disks: bool) -> Result<bool> {
    /// Exists while the flag is Berth's, and not an operator's.
    const KEY: &str = "berth/noout";
    let has_flag =
        status.health.checks.get("OSDMAP_FLAGS").is_some_and(|check| check.summary.message.contains("noout"));
    if waits_for_disks && !has_flag {
        ceph(&["config-key", "set", KEY, "shutdown"])?;
        ceph(&["osd", "set", "noout"])?;
    } else if !waits_for_disks && has_flag && ceph(&["config-key", "exists", KEY]).is_ok() {
        ceph(&["osd", "unset", "noout"])?;
        ceph(&["config-key", "rm", KEY])?;
    } else {
        return Ok(false);
    }
    Ok(true)
}

/// Each of these commands succeeds if its work is done already. Three copies make Ceph require two for a write.
fn create_pool(failure_domain: &str) -> Result<()> {
    let (name, copies) = (Ceph::NAME_IN_CEPH, Ceph::COPIES.to_string());
    ceph(&["osd", "crush", "rule", "create-replicated", name, "default", failure_domain])?;
    // Enough placement groups for the first three disks. With `bulk`, their number follows the disks instead of the data.
    ceph(&["osd", "pool", "create", name, "128", "128", "replicated", name, "--size", &copies, "--bulk"])?;
    // This writes to the pool, and so proves that it works.
    run("rbd", &["pool", "init", name]).map(drop)
}

/// Asks Ceph which disks the host has, so that those count too which were added with Ceph's own tools.
fn check_disks_may_stop(host: &str) -> Result<()> {
    let tree: Tree = ceph_json(&["osd", "tree"])?;
    let of_host = tree.nodes.iter().filter(|node| node.name == host).flat_map(|node| &node.children);
    let ids: Vec<String> = of_host.map(ToString::to_string).collect();
    if ids.is_empty() {
        return Ok(());
    }
    let arguments: Vec<&str> = ["osd", "ok-to-stop"].into_iter().chain(ids.iter().map(String::as_str)).collect();
    ceph(&arguments).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE_MONITOR_DOWN: &str = r#"{
        "health": {"status": "HEALTH_WARN", "checks": {
            "MON_DOWN": {"severity": "HEALTH_WARN", "summary": {"message": "1/3 mons down", "count": 1}, "muted": false},
            "MON_DISK_LOW": {"severity": "HEALTH_WARN", "summary": {"message": "low", "count": 1}, "muted": true}}},
        "quorum_names": ["h1", "h2"], "monmap": {"num_mons": 3}, "pgmap": {"bytes_total": 1000, "bytes_used": 129}}"#;

    #[test]
    fn health_omits_muted_checks_and_rounds_the_space() {
        let health = serde_json::from_str::<Status>(ONE_MONITOR_DOWN).unwrap().to_health(Vec::new());
        assert_eq!(health.findings, ["MON_DOWN: 1/3 mons down"]);
        assert_eq!((health.level(), health.used_bytes), (v1::CephHealthLevel::Warning, 120));
    }

    #[test]
    fn last_majority_of_monitors_is_not_spared() {
        let status: Status = serde_json::from_str(ONE_MONITOR_DOWN).unwrap();
        assert_eq!(["h1", "h3", "h4"].map(|host| status.check_quorum_without(host).is_ok()), [false, true, true]);
    }
}
