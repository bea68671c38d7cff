//! Ceph, the orders for its hosts, and their reports.

use berth_model::Bytes;
use berth_model::ceph::{
    Ceph, CephDisk, CephDiskState, CephHealth, CephMember, CephOrder, CephReport, CephSpec, CephStage, DiskProgress,
    HealthLevel,
};

use super::{ConvertError, each_to_text, parse_each, parse_field, parse_optional, text_or_empty};
use crate::v1;

/// Limits what a host can add to the replicated state.
const MAX_MESSAGE_CHARS: usize = 500;
const MAX_LINES: usize = 32;
const MAX_OSDS: usize = 4096;

impl From<&CephSpec> for v1::CephSpec {
    fn from(CephSpec { pool, failure_domain, network, disk_memory, replication_network }: &CephSpec) -> Self {
        Self {
            pool: pool.to_string(),
            failure_domain: failure_domain.name().into(),
            network: text_or_empty(*network),
            replication_network: text_or_empty(*replication_network),
            disk_memory_bytes: Some(disk_memory.0),
        }
    }
}

const fn stage_to_wire(stage: CephStage) -> v1::CephStage {
    match stage {
        CephStage::Checking => v1::CephStage::Checking,
        CephStage::Forming => v1::CephStage::Forming,
        CephStage::NeedsDisks => v1::CephStage::NeedsDisks,
        CephStage::Complete => v1::CephStage::Complete,
    }
}

fn member_to_wire(member: &CephMember, memory: Bytes) -> v1::CephMember {
    v1::CephMember {
        host: member.name.to_string(),
        domain: member.domain.to_string(),
        monitor: member.is_monitor,
        address: text_or_empty(member.address),
        memory_bytes: memory.0,
        threads: member.threads.to_string(),
        problem: member.problem.clone(),
    }
}

fn disk_to_wire(ceph: &Ceph, disk: &CephDisk) -> v1::CephDisk {
    let state = match disk.state {
        CephDiskState::Adding => v1::CephDiskState::Adding,
        CephDiskState::Added if disk.osd.is_some_and(|osd| ceph.health.osds_up.contains(&osd)) => v1::CephDiskState::Up,
        CephDiskState::Added => v1::CephDiskState::Down,
        CephDiskState::Removing => v1::CephDiskState::Removing,
        CephDiskState::Refused => v1::CephDiskState::Refused,
    };
    v1::CephDisk {
        uid: disk.uid.to_string(),
        host: text_or_empty(ceph.member(disk.host).map(|member| &member.name)),
        device: disk.device.clone(),
        state: state.into(),
        osd: disk.osd,
        size_bytes: disk.size.0,
        message: disk.message.clone(),
    }
}

impl From<&Ceph> for v1::Ceph {
    fn from(ceph: &Ceph) -> Self {
        let CephHealth { level, findings, quorum, osds_up, capacity, used } = ceph.health.clone();
        let level = match level {
            HealthLevel::Unknown => v1::CephHealthLevel::Unknown,
            HealthLevel::Ok => v1::CephHealthLevel::Ok,
            HealthLevel::Warning => v1::CephHealthLevel::Warning,
            HealthLevel::Error => v1::CephHealthLevel::Error,
        };
        let (capacity_bytes, used_bytes) = (capacity.0, used.0);
        Self {
            meta: Some((&ceph.meta).into()),
            spec: Some((&ceph.spec).into()),
            stage: stage_to_wire(ceph.stage).into(),
            health: Some(v1::CephHealth { level: level.into(), findings, quorum, osds_up, capacity_bytes, used_bytes }),
            members: ceph.members.iter().map(|member| member_to_wire(member, ceph.memory_of(member))).collect(),
            disks: ceph.disks.iter().map(|disk| disk_to_wire(ceph, disk)).collect(),
            missing_domains: u32::try_from(Ceph::COPIES.saturating_sub(ceph.domain_count())).unwrap_or_default(),
        }
    }
}

impl From<&CephOrder> for v1::HostCephOrder {
    fn from(order: &CephOrder) -> Self {
        let disks_in = |state| order.disks.iter().filter(move |disk| disk.state == state);
        let new_disk = |disk: &CephDisk| v1::HostCephNewDisk {
            uid: disk.uid.to_string(),
            device: disk.device.clone(),
            boot_id: disk.boot.to_string(),
            may_erase: disk.may_erase,
        };
        Self {
            fsid: order.fsid.to_string(),
            spec: Some((&order.spec).into()),
            stage: stage_to_wire(order.stage).into(),
            monitor_key: order.keys.monitor.0.clone(),
            admin_key: order.keys.admin.0.clone(),
            pool_key: order.keys.pool.0.clone(),
            monitors: order.monitors.iter().map(|(name, address)| (name.to_string(), address.to_string())).collect(),
            member: Some(member_to_wire(&order.member, order.memory)),
            host_address: order.host_address.clone(),
            allowed_threads: order.allowed_threads.to_string(),
            new_disks: disks_in(CephDiskState::Adding).map(new_disk).collect(),
            leaving_disks: disks_in(CephDiskState::Removing).map(|disk| disk.uid.to_string()).collect(),
            luns: order.luns.clone(),
            cluster_work: order.cluster_work.as_ref().map(|work| v1::HostCephClusterWork {
                creates_pool: work.creates_pool,
                waits_for_disks: work.waits_for_disks,
                retired_monitors: each_to_text(&work.retired_monitors),
                drains: work.drains.iter().map(|(drain, host)| (drain.to_string(), host.to_string())).collect(),
            }),
        }
    }
}

fn shortened(text: &str) -> String {
    text.chars().take(MAX_MESSAGE_CHARS).collect()
}

fn health_from_wire(wire: &v1::CephHealth) -> CephHealth {
    let lines = |lines: &[String]| lines.iter().take(MAX_LINES).map(|line| shortened(line)).collect();
    CephHealth {
        level: match wire.level() {
            v1::CephHealthLevel::Unspecified | v1::CephHealthLevel::Unknown => HealthLevel::Unknown,
            v1::CephHealthLevel::Ok => HealthLevel::Ok,
            v1::CephHealthLevel::Warning => HealthLevel::Warning,
            v1::CephHealthLevel::Error => HealthLevel::Error,
        },
        findings: lines(&wire.findings),
        quorum: lines(&wire.quorum),
        osds_up: wire.osds_up.iter().take(MAX_OSDS).copied().collect(),
        capacity: Bytes(wire.capacity_bytes),
        used: Bytes(wire.used_bytes),
    }
}

impl TryFrom<v1::HostCephReport> for CephReport {
    type Error = ConvertError;

    fn try_from(wire: v1::HostCephReport) -> Result<Self, ConvertError> {
        let added = wire.added_disks.iter().map(|(uid, disk)| {
            (uid, DiskProgress::Added { osd: disk.osd, device: shortened(&disk.device), size: Bytes(disk.size_bytes) })
        });
        let waiting = wire.waiting_disks.iter().map(|(uid, reason)| (uid, DiskProgress::Waits(shortened(reason))));
        let refused = wire.refused_disks.iter().map(|(uid, reason)| (uid, DiskProgress::Refused(shortened(reason))));
        let removed = wire.removed_disks.iter().map(|uid| (uid, DiskProgress::Removed));
        let mut disks = Vec::new();
        for (uid, progress) in added.chain(waiting).chain(refused).chain(removed).take(2 * Ceph::MAX_DISKS) {
            disks.push((parse_field(uid, "disks")?, progress));
        }
        let spared = wire.spared_drains.iter().map(|uid| (uid, None));
        let needed = wire.waiting_drains.iter().map(|(uid, reason)| (uid, Some(shortened(reason))));
        let mut objections = Vec::new();
        for (uid, objection) in spared.chain(needed).take(MAX_LINES) {
            objections.push((parse_field(uid, "drains")?, objection));
        }
        let mut forgotten_monitors = parse_each(&wire.forgotten_monitors, "forgotten_monitors")?;
        forgotten_monitors.truncate(Ceph::MAX_MONITORS);
        Ok(Self {
            address: parse_optional(&wire.address, "address")?,
            problem: shortened(&wire.problem),
            has_left: wire.has_left,
            disks,
            health: wire.health.as_ref().map(health_from_wire),
            has_created_pool: wire.has_created_pool,
            forgotten_monitors,
            objections,
        })
    }
}
