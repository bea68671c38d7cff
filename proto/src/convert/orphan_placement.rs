//! Conversions of what hosts remember about their orphans.

use berth_model::Bytes;
use berth_model::host::{NodeId, ThreadId};
use berth_model::session::PlacedVm;
use berth_model::vm::{NodePages, Resources};

use super::mobility::unless_default;
use super::{ConvertError, convert_each, convert_required, each_to_wire, enums, parse_each, parse_field};
use crate::v1;

impl From<&PlacedVm> for v1::Holding {
    fn from(placement: &PlacedVm) -> Self {
        let PlacedVm {
            vm,
            project,
            name,
            cpus,
            memory,
            performance,
            tuning,
            guest,
            devices,
            image_name,
            image,
            disk_size,
            disks,
            run,
            resources:
                Resources {
                    vcpus,
                    dedicated,
                    idle,
                    emulator,
                    iothread,
                    shared_cpu,
                    memory: pages,
                    overhead,
                    devices: given_devices,
                },
            restart_count,
            nics,
            dns,
            machine,
        } = placement;
        Self {
            vm: vm.to_string(),
            project: project.to_string(),
            name: name.to_string(),
            cpus: *cpus,
            memory_bytes: memory.0,
            image: image_name.to_string(),
            image_sha256: image.to_string(),
            disk_size_bytes: disk_size.0,
            run_strategy: v1::RunStrategy::from(*run).into(),
            restart_count: *restart_count,
            vcpus: vcpus.iter().map(|thread| thread.0).collect(),
            emulator: emulator.to_string(),
            iothread: iothread.to_string(),
            memory: pages
                .iter()
                .map(|NodePages { node, page, count }| v1::HeldPages {
                    node: node.0,
                    page: v1::PageSize::from(*page).into(),
                    count: *count,
                })
                .collect(),
            overhead_bytes: overhead.0,
            performance: v1::Performance::from(*performance).into(),
            tuning: Some(tuning.into()),
            guest: Some(guest.into()),
            devices: each_to_wire(devices),
            dedicated: dedicated.to_string(),
            idle: idle.to_string(),
            shared_cpu: *shared_cpu,
            given_devices: given_devices.iter().map(ToString::to_string).collect(),
            cards: each_to_wire(nics),
            dns: Some(dns.into()),
            disks: each_to_wire(disks),
            machine: unless_default(machine),
        }
    }
}

impl TryFrom<v1::Holding> for PlacedVm {
    type Error = ConvertError;

    fn try_from(wire: v1::Holding) -> Result<Self, ConvertError> {
        let v1::Holding {
            vm,
            project,
            name,
            cpus,
            memory_bytes,
            image,
            image_sha256,
            disk_size_bytes,
            run_strategy,
            restart_count,
            vcpus,
            emulator,
            iothread,
            memory,
            overhead_bytes,
            performance,
            tuning,
            guest,
            devices,
            dedicated,
            idle,
            shared_cpu,
            given_devices,
            cards,
            dns,
            disks,
            machine,
        } = wire;
        Ok(Self {
            vm: parse_field(&vm, "vm")?,
            project: parse_field(&project, "project")?,
            name: parse_field(&name, "name")?,
            cpus,
            memory: Bytes(memory_bytes),
            performance: enums::exact_performance(performance, "performance")?,
            tuning: convert_required(tuning, "tuning")?,
            guest: convert_required(guest, "guest")?,
            devices: convert_each(devices, "devices")?,
            image_name: super::parse_image_name(&image, "image")?,
            image: parse_field(&image_sha256, "image_sha256")?,
            disk_size: Bytes(disk_size_bytes),
            disks: convert_each(disks, "disks")?,
            run: enums::exact_run_strategy(run_strategy, "run_strategy")?,
            resources: Resources {
                vcpus: vcpus.into_iter().map(ThreadId).collect(),
                dedicated: parse_field(&dedicated, "dedicated")?,
                idle: parse_field(&idle, "idle")?,
                emulator: parse_field(&emulator, "emulator")?,
                iothread: parse_field(&iothread, "iothread")?,
                shared_cpu,
                memory: convert_each::<v1::HeldPages, NodePages>(memory, "memory")?,
                overhead: Bytes(overhead_bytes),
                devices: parse_each(&given_devices, "given_devices")?,
            },
            restart_count,
            nics: convert_each(cards, "cards")?,
            dns: convert_required(dns, "dns")?,
            machine: machine.map_or_default(Into::into),
        })
    }
}

impl TryFrom<v1::HeldPages> for NodePages {
    type Error = ConvertError;

    fn try_from(wire: v1::HeldPages) -> Result<Self, ConvertError> {
        let v1::HeldPages { node, page, count } = wire;
        Ok(Self { node: NodeId(node), page: enums::page_size(page, "page")?, count })
    }
}
