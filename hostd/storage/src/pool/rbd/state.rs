//! Space and health of a pool, as the monitors tell them. Each change is a command of every host, so both change seldom.

use std::sync::atomic::{AtomicBool, Ordering};

use berth_model::Bytes;
use berth_model::host::StoragePool;
use serde_json::{Value, json};

use super::CephPool;
use crate::{StorageError, qemu_img};

/// Steps of about 1 %.
const CAPACITY_BITS: u32 = 7;

impl CephPool {
    /// The capacity is 0 while Ceph has no manager that counts.
    pub fn space(&self) -> Result<StoragePool, StorageError> {
        let usage = self.connection.ask_monitors(&json!({ "prefix": "df", "detail": "detail", "format": "json" }))?;
        Ok(parse_space(&usage, &self.access().pool))
    }

    pub(super) fn health(&self) -> Result<String, StorageError> {
        Ok(parse_health(&self.connection.ask_monitors(&json!({ "prefix": "health", "format": "json" }))?))
    }
}

fn parse_space(usage: &Value, pool: &str) -> StoragePool {
    let found = usage["pools"].as_array().into_iter().flatten().find(|found| found["name"] == pool);
    let number = |name: &str| found.and_then(|found| found["stats"][name].as_u64()).unwrap_or(0);
    let (stored, mut free) = (number("stored"), number("max_avail"));
    if number("quota_bytes") > 0 {
        free = free.min(number("quota_bytes").saturating_sub(stored));
    }
    if (1..=number("objects")).contains(&number("quota_objects")) {
        free = 0;
    }
    StoragePool { capacity: Bytes(stored.saturating_add(free)), free: Bytes(free) }
}

/// Ceph estimates the capacity anew with every write.
pub(super) fn rounded(StoragePool { capacity, free }: StoragePool) -> StoragePool {
    let Some(highest_bit) = capacity.0.checked_ilog2() else { return StoragePool::default() };
    let step = 1 << highest_bit.saturating_sub(CAPACITY_BITS);
    let capacity = Bytes(capacity.0 / step * step);
    StoragePool::with_rounded_free(capacity, free.min(capacity))
}

/// Only the names of the checks, because their texts have counts.
fn parse_health(health: &Value) -> String {
    let status = health["status"].as_str().unwrap_or_default();
    let checks = health["checks"].as_object().into_iter().flatten().filter(|(_, check)| check["muted"] != true);
    let mut names: Vec<_> = checks.map(|(name, _)| name.as_str()).collect();
    names.sort_unstable();
    if names.is_empty() { status.to_owned() } else { format!("{status}: {}", names.join(", ")) }
}

/// Distributions put it into a package of its own.
pub(super) fn check_qemu_driver() -> Result<(), StorageError> {
    static IS_INSTALLED: AtomicBool = AtomicBool::new(false);
    if !IS_INSTALLED.load(Ordering::Relaxed) {
        qemu_img::run("create", ["-f", "rbd", "-o", "help"]).map_err(|error| {
            StorageError::Pool(format!("QEMU has no driver for Ceph ({error}); install qemu-block-extra"))
        })?;
        IS_INSTALLED.store(true, Ordering::Relaxed);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn space(stats: &Value) -> StoragePool {
        let other = json!({ "name": "other", "stats": { "stored": 1, "max_avail": 1 } });
        parse_space(&json!({ "pools": [other, { "name": "vms", "stats": stats }] }), "vms")
    }

    #[test]
    fn quotas_limit_the_free_space() {
        for (bytes, objects, free) in [(0, 0, 70), (50, 0, 20), (20, 0, 0), (500, 4, 70), (0, 3, 0)] {
            let stats =
                json!({ "stored": 30, "objects": 3, "max_avail": 70, "quota_bytes": bytes, "quota_objects": objects });
            assert_eq!(space(&stats), StoragePool { capacity: Bytes(30 + free), free: Bytes(free) });
        }
        assert_eq!(rounded(parse_space(&json!({}), "vms")), StoragePool::default());
    }

    #[test]
    fn small_changes_of_the_estimate_are_not_reported() {
        let at = |stored: u64| rounded(space(&json!({ "stored": stored, "max_avail": 700_000_000_000_u64 })));
        assert_eq!(at(300_000_000_000), at(300_004_000_000));
    }

    #[test]
    fn health_names_the_checks_that_are_not_muted() {
        let checks = json!({ "PG_DEGRADED": {}, "MON_DISK_LOW": { "muted": true }, "OSD_DOWN": { "muted": false } });
        let health = parse_health(&json!({ "status": "HEALTH_WARN", "checks": checks }));
        assert_eq!(health, "HEALTH_WARN: OSD_DOWN, PG_DEGRADED");
        assert_eq!(parse_health(&json!({ "status": "HEALTH_OK", "checks": {} })), "HEALTH_OK");
    }
}
