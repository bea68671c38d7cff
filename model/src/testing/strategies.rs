//! Proptest strategies for everything that hosts and clients can send, valid or not.
//!
//! UIDs and names come from small pools, so that random commands often concern the same objects. All strategies are
//! boxed: with deeply nested types, every test that used them took minutes to compile.

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use super::{digest, empty_volume_spec, host_uid, image_ref, name, vm_uid, volume_uid};
use crate::host::{
    AcceleratorReport, CoreId, DeviceKind, HugepagePool, Inventory, Liveness, NodeId, NodeMemory, Orphan, PciAddress,
    PciDevice, StoragePool, Thread, ThreadId, ThreadSet, Topology,
};
use crate::image::ImageOnHost;
use crate::mobility::VmMobility;
use crate::network::MacAddress;
use crate::placement::Rules;
use crate::session::{Report, VmReport};
use crate::vm::{
    Accelerator, CpuShape, DeviceKey, DomainState, Firmware, Guest, GuestDns, GuestSupport, Machine, MachineSupport,
    NicSpec, NodePages, NumaPolicy, Observed, Performance, Resources, RunEnd, RunStrategy, SmtPolicy, StopReason,
    Tuning, VmSpec,
};
use crate::volume::{Disk, DiskBus, VolumeSpec};
use crate::{
    Bytes, Condition, ConditionStatus, Epoch, HostUid, Incarnation, Name, PageSize, Sealed, Stamp, Timestamp, VmUid,
    VolumeUid,
};

/// Number of different VMs, hosts and names.
pub const DISTINCT_OBJECTS: u8 = 5;

pub fn vm_uids() -> BoxedStrategy<VmUid> {
    (0..DISTINCT_OBJECTS).prop_map(|number| vm_uid(u128::from(number))).boxed()
}

pub fn host_uids() -> BoxedStrategy<HostUid> {
    (0..DISTINCT_OBJECTS).prop_map(|number| host_uid(u128::from(number))).boxed()
}

pub fn volume_uids() -> BoxedStrategy<VolumeUid> {
    (0..DISTINCT_OBJECTS).prop_map(|number| volume_uid(u128::from(number))).boxed()
}

pub fn volume_specs() -> BoxedStrategy<VolumeSpec> {
    memory_amounts().prop_map(empty_volume_spec).boxed()
}

/// A volume in the spec of a VM. The volume itself may be different.
pub fn disks() -> BoxedStrategy<Disk> {
    let buses = prop_oneof![Just(DiskBus::Virtio), Just(DiskBus::Scsi)];
    (volume_uids(), names(), buses, any::<bool>(), volume_specs())
        .prop_map(|(volume, name, bus, read_only, spec)| Disk { volume, name, bus, read_only, spec, serial: None })
        .boxed()
}

pub fn names() -> BoxedStrategy<Name> {
    (0..DISTINCT_OBJECTS).prop_map(|number| name(&format!("n{number}"))).boxed()
}

/// Mostly small counts, and the largest ones.
pub fn counts() -> BoxedStrategy<u64> {
    prop_oneof![4 => 0..400_u64, 1 => Just(u64::MAX), 1 => Just(u64::MAX / 2 + 1)].boxed()
}

/// Amounts of memory, including absurd ones.
pub fn memory_amounts() -> BoxedStrategy<Bytes> {
    prop_oneof![4 => (0..600_u64).prop_map(Bytes::mib), 1 => counts().prop_map(Bytes)].boxed()
}

/// Times near those of the tests, and the earliest and latest ones.
pub fn timestamps() -> BoxedStrategy<Timestamp> {
    let near = super::NOW.as_millis();
    prop_oneof![
        8 => (near..near + 100_000_000).prop_map(Timestamp::from_millis),
        1 => Just(Timestamp::from_millis(0)),
        1 => Just(Timestamp::from_millis(u64::MAX)),
    ]
    .boxed()
}

fn texts() -> BoxedStrategy<String> {
    "[a-zß ]{0,12}".boxed()
}

fn page_sizes() -> BoxedStrategy<PageSize> {
    prop_oneof![3 => Just(PageSize::Huge2M), 1 => Just(PageSize::Small), 1 => Just(PageSize::Huge1G)].boxed()
}

fn node_ids() -> BoxedStrategy<NodeId> {
    (0..3_u32).prop_map(NodeId).boxed()
}

fn thread_ids() -> BoxedStrategy<ThreadId> {
    (0..10_u32).prop_map(ThreadId).boxed()
}

fn thread_sets() -> BoxedStrategy<ThreadSet> {
    vec(thread_ids(), 0..4).prop_map(|ids| ids.into_iter().collect()).boxed()
}

fn pci_addresses() -> BoxedStrategy<PciAddress> {
    (0..4_u8).prop_map(|device| PciAddress { domain: 0, bus: 1, device, function: 0, mediated: 0 }).boxed()
}

fn pci_devices() -> BoxedStrategy<PciDevice> {
    let group = option::of(0..3_u32);
    (pci_addresses(), option::of(node_ids()), group, option::of(pci_addresses()))
        .prop_map(|(address, node, iommu_group, physical)| {
            let kind = DeviceKind { vendor: 0x1af4, product: 0x1041, class: None };
            PciDevice { address, kind, node, iommu_group, physical }
        })
        .boxed()
}

/// A template, and tuning that may not match it.
pub fn tunings() -> BoxedStrategy<(Performance, Tuning)> {
    let smt = prop_oneof![
        3 => Just(SmtPolicy::Siblings),
        1 => Just(SmtPolicy::WholeCores),
        1 => Just(SmtPolicy::Isolate)
    ];
    let numa = prop_oneof![3 => Just(NumaPolicy::Fewest), 1 => Just(NumaPolicy::Single)];
    let shape = prop_oneof![Just(CpuShape::Cores), Just(CpuShape::Sockets)];
    let performance =
        prop_oneof![3 => Just(Performance::High), 1 => Just(Performance::Standard), 1 => Just(Performance::Density)];
    (performance, page_sizes(), smt, numa, any::<bool>(), 0..3_u32, shape)
        .prop_map(|(performance, pages, smt, numa, dedicated_emulator, dedicated_iothreads, cpu_shape)| {
            (
                performance,
                Tuning {
                    pages,
                    smt,
                    numa,
                    dedicated_emulator,
                    dedicated_iothreads,
                    cpu_shape,
                    ..Tuning::of(performance)
                },
            )
        })
        .boxed()
}

fn accelerators() -> BoxedStrategy<Accelerator> {
    prop_oneof![Just(Accelerator::Kvm), Just(Accelerator::Tcg)].boxed()
}

pub fn livenesses() -> BoxedStrategy<Liveness> {
    prop_oneof![Just(Liveness::Alive), Just(Liveness::Suspect), Just(Liveness::Lost)].boxed()
}

pub fn run_strategies() -> BoxedStrategy<RunStrategy> {
    proptest::sample::select(RunStrategy::ALL.to_vec()).boxed()
}

pub fn domain_states() -> BoxedStrategy<DomainState> {
    use StopReason::{Asked, Crashed, GuestShutdown, NeverStarted, Panicked, StartFailed, Unknown};
    let reasons = prop_oneof![
        Just(NeverStarted),
        Just(GuestShutdown),
        Just(Asked),
        Just(Panicked),
        Just(Crashed),
        Just(StartFailed),
        Just(Unknown)
    ];
    prop_oneof![
        Just(DomainState::Starting),
        Just(DomainState::Running),
        Just(DomainState::Paused),
        Just(DomainState::Stopping),
        reasons.prop_map(DomainState::Stopped),
    ]
    .boxed()
}

/// Threads come in any order, and some more than once.
pub fn inventories() -> BoxedStrategy<Inventory> {
    let thread = (thread_ids(), 0..5_u32, 0..2_u32, node_ids()).prop_map(|(id, core, socket, node)| Thread {
        id,
        core: CoreId(core),
        socket,
        node,
        cache: socket,
    });
    let memory = (node_ids(), memory_amounts()).prop_map(|(node, ordinary)| NodeMemory { node, ordinary });
    let pool = (node_ids(), page_sizes(), counts()).prop_map(|(node, page, total)| HugepagePool { node, page, total });
    let accelerator = (accelerators(), option::of(texts()), option::of(texts()))
        .prop_map(|(accelerator, failed_step, detail)| AcceleratorReport { accelerator, failed_step, detail });
    (
        vec(thread, 0..12),
        thread_sets(),
        vec(memory, 0..4),
        vec(pool, 0..5),
        (vec(pci_devices(), 0..4), memory_amounts()),
        accelerator,
        (vec(texts(), 0..2), guest_supports()),
        any::<bool>(),
    )
        .prop_map(
            |(threads, reserve, memory, hugepages, (devices, pool_space), accelerator, (versions, guests), overlap)| {
                Inventory {
                    topology: Topology { threads },
                    reserve,
                    memory,
                    hugepages,
                    devices,
                    pool: StoragePool::with_rounded_free(pool_space, pool_space),
                    accelerator,
                    guests,
                    versions,
                    overlap,
                    machines: MachineSupport::default(),
                    migration_address: None,
                }
            },
        )
        .boxed()
}

fn guest_supports() -> BoxedStrategy<GuestSupport> {
    any::<[bool; 3]>()
        .prop_map(|[uefi, secure_boot, tpm]| GuestSupport { uefi, secure_boot, tpm, virtiofs: false })
        .boxed()
}

fn guests() -> BoxedStrategy<Guest> {
    let firmware = prop_oneof![4 => Just(Firmware::Bios), 1 => Just(Firmware::Uefi), 1 => Just(Firmware::SecureBoot)];
    let tpm = prop_oneof![4 => Just(false), 1 => Just(true)];
    let media = prop_oneof![4 => Just(Vec::new()), 1 => Just(vec![image_ref()])];
    (firmware, tpm, media)
        .prop_map(|(firmware, tpm, media)| Guest { firmware, tpm, media, ..Guest::defaults() })
        .boxed()
}

/// A few MAC addresses, including a multicast one.
pub fn macs() -> BoxedStrategy<MacAddress> {
    prop_oneof![9 => (0..4_u8).prop_map(|last| MacAddress([0x52, 0x54, 0, 0, 0, last])), 1 => Just(MacAddress([1; 6]))]
        .boxed()
}

/// NICs, mostly in the default network, and some in networks that may not exist.
pub fn nic_specs() -> BoxedStrategy<Vec<NicSpec>> {
    let network = prop_oneof![3 => Just(Name::default_network()), 1 => names()];
    let one = (network, option::weighted(0.2, macs())).prop_map(|(network, mac)| NicSpec {
        network,
        mac,
        v4: None,
        prefixes: Vec::new(),
        options: crate::network::NicOptions::default(),
    });
    vec(one, 0..3).boxed()
}

/// Specs of VMs, including some that admission would reject.
pub fn vm_specs() -> BoxedStrategy<VmSpec> {
    let sealed = (texts(), vec(any::<u8>(), 0..4), vec(any::<u8>(), 0..8))
        .prop_map(|(key_id, nonce, ciphertext)| Box::new(Sealed { key_id, nonce, ciphertext }));
    let cpus = prop_oneof![8 => 0..5_u32, 1 => Just(u32::MAX)];
    // Most of these volumes do not exist.
    let disks = (memory_amounts(), prop_oneof![3 => Just(Vec::new()), 1 => vec(disks(), 1..3)]);
    (
        option::of(names()),
        cpus,
        memory_amounts(),
        tunings(),
        disks,
        (run_strategies(), guests()),
        option::of(sealed),
        nic_specs(),
    )
        .prop_map(
            |(
                instance_type,
                cpus,
                memory,
                (performance, tuning),
                (disk_size, disks),
                (run, guest),
                user_data,
                nics,
            )| VmSpec {
                instance_type,
                cpus,
                memory,
                preference: None,
                performance,
                tuning,
                guest,
                devices: Vec::new(),
                nics,
                dns: GuestDns::default(),
                rules: Rules::default(),
                image: image_ref(),
                disk_size,
                disks,
                run,
                grace: VmSpec::DEFAULT_GRACE_PERIOD,
                user_data,
                machine: Machine::default(),
                mobility: VmMobility::default(),
            },
        )
        .boxed()
}

/// Resources of VMs, including some that no planner would choose.
pub fn resources() -> BoxedStrategy<Resources> {
    let part = (node_ids(), page_sizes(), counts()).prop_map(|(node, page, count)| NodePages { node, page, count });
    (
        vec(thread_ids(), 0..5),
        (thread_sets(), thread_sets()),
        thread_sets(),
        thread_sets(),
        counts(),
        vec(part, 0..4),
        memory_amounts(),
        vec(pci_addresses(), 0..2),
    )
        .prop_map(|(vcpus, (dedicated, idle), emulator, iothread, shared_cpu, memory, overhead, devices)| Resources {
            vcpus,
            dedicated,
            idle,
            emulator,
            iothread,
            shared_cpu,
            memory,
            overhead,
            devices,
        })
        .boxed()
}

pub fn observations() -> BoxedStrategy<Observed> {
    (
        0..40_u64,
        domain_states(),
        option::of(accelerators()),
        (0..3_u64, vec(volume_uids().prop_map(DeviceKey::Disk), 0..2)),
        0..3_u32,
        option::of((texts(), texts())),
        vec(texts(), 0..2),
        timestamps(),
    )
        .prop_map(|(epoch, state, accelerator, (restart_count, plugged), failures, trouble, degraded, since)| {
            Observed {
                epoch: Epoch(epoch),
                state,
                accelerator,
                restart_count,
                reset_count: restart_count / 2,
                plug_count: restart_count,
                plugged,
                failures,
                last_end: (failures > 1).then_some(RunEnd { reason: StopReason::Crashed, at: since }),
                trouble,
                degraded,
                addresses: Vec::new(),
                since,
                machine: None,
                has_old_qemu: false,
            }
        })
        .boxed()
}

fn conditions() -> BoxedStrategy<Condition> {
    use ConditionStatus::{False, True, Unknown};
    let statuses = prop_oneof![Just(True), Just(False), Just(Unknown)];
    (prop_oneof![Just("A"), Just("B")], statuses, texts(), timestamps())
        .prop_map(|(kind, status, message, since)| Condition {
            kind: kind.into(),
            status,
            reason: "Reason".into(),
            message,
            since,
        })
        .boxed()
}

pub fn reports() -> BoxedStrategy<Report> {
    let found = prop_oneof![
        memory_amounts().prop_map(|virtual_size| ImageOnHost::Verified { virtual_size }),
        texts().prop_map(|reason| ImageOnHost::Refused { reason }),
    ];
    let observed = observations().prop_map(VmReport::Seen);
    let gone = (0..3_u64, 0..40_u64).prop_map(|(incarnation, epoch)| {
        VmReport::Gone(Stamp { incarnation: Incarnation(incarnation), epoch: Epoch(epoch) })
    });
    let orphan = (vm_uids(), texts(), any::<bool>())
        .prop_map(|(vm, object_name, running)| Orphan::new(vm, object_name, running));
    (
        0..5_u64,
        any::<bool>(),
        option::of(inventories()),
        option::of(vec(conditions(), 0..3)),
        vec(((0..3_u8).prop_map(digest), option::of(found)), 0..3),
        vec((vm_uids(), prop_oneof![observed, gone]), 0..4),
        option::of(vec(orphan, 0..2)),
    )
        .prop_map(|(number, full, inventory, conditions, images, vms, orphans)| Report {
            number,
            full,
            inventory,
            conditions,
            images,
            vms,
            orphans,
            orphan_placements: Vec::new(),
            migrations: Vec::new(),
            failover: None,
        })
        .boxed()
}
