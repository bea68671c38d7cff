//! The memory and the CPU threads of Ceph, which this host leaves out of its inventory.

use std::path::Path;

use anyhow::Result;
use berth_hoststorage::directory::Directory;
use berth_model::Bytes;
use berth_model::host::{Inventory, ThreadSet};
use berth_proto::v1;
use serde::{Deserialize, Serialize};

/// Ceph starts with the machine, so its share must be known before the leader sends an order.
const FILE: &str = "ceph.json";

#[derive(PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Booking {
    memory: Bytes,
    threads: ThreadSet,
}

impl Booking {
    /// The next order replaces a file that is damaged.
    pub(crate) fn load(data_dir: &Path) -> Self {
        std::fs::read(data_dir.join(FILE))
            .ok()
            .and_then(|bytes| serde_json::from_slice(&bytes).ok())
            .unwrap_or_default()
    }

    /// Returns whether the booking has changed.
    pub(crate) fn store(data_dir: &Path, order: &v1::HostCephOrder) -> Result<bool> {
        let Some(member) = order.member.as_ref().filter(|_| order.stage() != v1::CephStage::Checking) else {
            return Ok(false);
        };
        let threads = berth_proto::convert::parse_optional(&member.threads, "threads")?.unwrap_or_default();
        let booking = Self { memory: Bytes(member.memory_bytes), threads };
        if booking == Self::load(data_dir) {
            return Ok(false);
        }
        Directory::open(data_dir)?.write(FILE, &serde_json::to_vec(&booking)?)?;
        Ok(true)
    }

    pub(crate) fn subtract_from(&self, whole: &Inventory) -> Inventory {
        let nodes: Vec<_> = whole.memory.iter().map(|part| (part.node, part.ordinary)).collect();
        let threads = self.threads.iter().filter(|thread| whole.topology.thread(*thread).is_some());
        Inventory {
            memory: berth_hostsys::memory::ordinary_memory(&nodes, &[], self.memory),
            reserve: whole.reserve.iter().chain(threads).collect(),
            ..whole.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use berth_model::host::ThreadId;
    use berth_model::testing::MachineShape;

    use super::*;

    #[test]
    fn booking_survives_a_restart_and_shrinks_the_inventory() {
        let (dir, whole) = (tempfile::tempdir().unwrap(), MachineShape::with_cores(8).inventory());
        let member = v1::CephMember { memory_bytes: 1 << 20, threads: "7".into(), ..Default::default() };
        let order = |stage: v1::CephStage| v1::HostCephOrder {
            member: Some(member.clone()),
            stage: stage.into(),
            ..Default::default()
        };
        assert!(!Booking::store(dir.path(), &order(v1::CephStage::Checking)).unwrap());
        assert_eq!(Booking::load(dir.path()).subtract_from(&whole), whole);

        assert!(Booking::store(dir.path(), &order(v1::CephStage::Forming)).unwrap());
        assert!(!Booking::store(dir.path(), &order(v1::CephStage::Complete)).unwrap());
        let rest = Booking::load(dir.path()).subtract_from(&whole);
        assert_eq!(whole.memory[0].ordinary.0 - rest.memory[0].ordinary.0, 1 << 20);
        assert!(rest.reserve.contains(ThreadId(7)) && !whole.reserve.contains(ThreadId(7)));
    }
}
