//! Conversions of a host's inventory.

use berth_model::Bytes;
use berth_model::host::{
    AcceleratorReport, CoreId, HugepagePool, Inventory, NodeId, NodeMemory, PciDevice, StoragePool, Thread, ThreadId,
    Topology,
};

use super::mobility::unless_default;
use super::{ConvertError, convert_each, convert_required, each_to_wire, enums, parse_field};
use crate::v1;

impl From<&Inventory> for v1::Inventory {
    fn from(inventory: &Inventory) -> Self {
        let Inventory {
            topology,
            reserve,
            memory,
            hugepages,
            devices,
            pool,
            accelerator,
            guests,
            versions,
            overlap,
            machines,
            migration_address,
        } = inventory;
        let StoragePool { capacity, free } = pool;
        Self {
            topology: Some(topology.into()),
            reserve: reserve.to_string(),
            memory: each_to_wire(memory),
            hugepages: each_to_wire(hugepages),
            accelerator: Some(accelerator.into()),
            guests: Some(guests.into()),
            versions: versions.clone(),
            overlap: *overlap,
            devices: each_to_wire(devices),
            pool: Some(v1::Pool { capacity_bytes: capacity.0, free_bytes: free.0 }),
            machines: unless_default(machines),
            migration_address: migration_address.clone(),
        }
    }
}

impl TryFrom<v1::Inventory> for Inventory {
    type Error = ConvertError;

    fn try_from(wire: v1::Inventory) -> Result<Self, ConvertError> {
        let v1::Inventory {
            topology,
            reserve,
            memory,
            hugepages,
            accelerator,
            guests,
            versions,
            overlap,
            devices,
            pool,
            machines,
            migration_address,
        } = wire;
        let v1::Pool { capacity_bytes, free_bytes } = pool.unwrap_or_default();
        let devices: Vec<PciDevice> = convert_each(devices, "devices")?;
        // The model searches devices by address, so their order is checked here once.
        if let Some(at) = devices.windows(2).position(|pair| pair[0].address >= pair[1].address) {
            return Err(ConvertError::new(format!("devices[{}].address", at + 1), "is not in ascending order"));
        }
        Ok(Self {
            topology: convert_required(topology, "topology")?,
            reserve: parse_field(&reserve, "reserve")?,
            memory: convert_each(memory, "memory")?,
            hugepages: convert_each(hugepages, "hugepages")?,
            devices,
            pool: StoragePool { capacity: Bytes(capacity_bytes), free: Bytes(free_bytes) },
            accelerator: convert_required(accelerator, "accelerator")?,
            guests: guests.map_or_default(Into::into),
            versions,
            overlap,
            machines: machines.map_or_default(Into::into),
            migration_address,
        })
    }
}

impl From<&Topology> for v1::Topology {
    fn from(topology: &Topology) -> Self {
        let Topology { threads } = topology;
        Self { threads: each_to_wire(threads) }
    }
}

impl TryFrom<v1::Topology> for Topology {
    type Error = ConvertError;

    /// The model searches threads by number, so their order is checked here once.
    fn try_from(wire: v1::Topology) -> Result<Self, ConvertError> {
        let v1::Topology { threads } = wire;
        let threads: Vec<Thread> = convert_each(threads, "threads")?;
        if let Some(at) = threads.windows(2).position(|pair| pair[0].id >= pair[1].id) {
            return Err(ConvertError::new(format!("threads[{}].id", at + 1), "is not in ascending order"));
        }
        Ok(Self { threads })
    }
}

impl From<&Thread> for v1::Thread {
    fn from(thread: &Thread) -> Self {
        let Thread { id, core, socket, node, cache } = thread;
        Self { id: id.0, core: core.0, socket: *socket, node: node.0, cache: *cache }
    }
}

impl TryFrom<v1::Thread> for Thread {
    type Error = ConvertError;

    fn try_from(wire: v1::Thread) -> Result<Self, ConvertError> {
        let v1::Thread { id, core, socket, node, cache } = wire;
        Ok(Self { id: ThreadId(id), core: CoreId(core), socket, node: NodeId(node), cache })
    }
}

impl From<&NodeMemory> for v1::NodeMemory {
    fn from(memory: &NodeMemory) -> Self {
        let NodeMemory { node, ordinary } = memory;
        Self { node: node.0, ordinary_bytes: ordinary.0 }
    }
}

impl TryFrom<v1::NodeMemory> for NodeMemory {
    type Error = ConvertError;

    fn try_from(wire: v1::NodeMemory) -> Result<Self, ConvertError> {
        let v1::NodeMemory { node, ordinary_bytes } = wire;
        Ok(Self { node: NodeId(node), ordinary: Bytes(ordinary_bytes) })
    }
}

impl From<&HugepagePool> for v1::HugepagePool {
    fn from(pool: &HugepagePool) -> Self {
        let HugepagePool { node, page, total } = pool;
        Self { node: node.0, page: v1::PageSize::from(*page).into(), total: *total }
    }
}

impl TryFrom<v1::HugepagePool> for HugepagePool {
    type Error = ConvertError;

    fn try_from(wire: v1::HugepagePool) -> Result<Self, ConvertError> {
        let v1::HugepagePool { node, page, total } = wire;
        Ok(Self { node: NodeId(node), page: enums::page_size(page, "page")?, total })
    }
}

impl From<&AcceleratorReport> for v1::AcceleratorReport {
    fn from(report: &AcceleratorReport) -> Self {
        let AcceleratorReport { accelerator, failed_step, detail } = report;
        Self {
            accelerator: v1::Accelerator::from(*accelerator).into(),
            failed_step: failed_step.clone(),
            detail: detail.clone(),
        }
    }
}

impl TryFrom<v1::AcceleratorReport> for AcceleratorReport {
    type Error = ConvertError;

    fn try_from(wire: v1::AcceleratorReport) -> Result<Self, ConvertError> {
        let v1::AcceleratorReport { accelerator, failed_step, detail } = wire;
        Ok(Self { accelerator: enums::accelerator(accelerator, "accelerator")?, failed_step, detail })
    }
}
