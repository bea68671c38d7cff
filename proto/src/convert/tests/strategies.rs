//! Strategies for all values that are sent between hosts and controllers, whether they make sense or not.

use berth_model::failover::{FailoverReport, KeeperStatus};
use berth_model::host::{
    AcceleratorReport, CoreId, DeviceKind, HugepagePool, Inventory, NodeId, NodeMemory, Orphan, PciAddress, PciDevice,
    StoragePool, Thread, ThreadId, ThreadSet, Topology,
};
use berth_model::image::{ImageOnHost, ImageRef, Sha256Digest};
use berth_model::instancetype::PreferenceSpec;
use berth_model::network::{DnsConfig, HostNetwork, MacAddress, NetworkSpec, NicAddress};
use berth_model::placement::{
    Operator, PreferredHosts, Requirement, RuleStrength, Rules, Selector, Spread, TaintEffect, Toleration, TopologyKey,
    VmAffinity, WhenUnsatisfiable,
};
use berth_model::session::{
    Absent, DesiredEntry, DesiredNic, DesiredVm, Hello, PlacedVm, Present, ProtocolRange, Report, SeedData,
    ToController, ToHost, Trust, UserData, VmReport, Welcome,
};
use berth_model::vm::{
    Accelerator, AddressSource, CpuShape, DeviceDemand, DeviceKey, DnsPolicy, DomainState, Firmware, Guest, GuestDns,
    GuestOverrides, GuestSupport, GuestSystem, Machine, MachineSupport, NicSpec, NodePages, NumaPolicy, Observed,
    Performance, Power, Resources, RunEnd, RunStrategy, SeedFormat, SeenAddress, SmtPolicy, StopReason, Tuning,
};
use berth_model::volume::{Disk, DiskBus, IoLimits, VolumeSource, VolumeSpec};
use berth_model::{
    BootId, Bytes, ClusterId, Condition, ConditionStatus, Epoch, HostUid, Incarnation, Millis, Name, NetworkUid,
    PageSize, Revision, Stamp, Term, Timestamp, Uid, VmUid, VolumeUid,
};
use proptest::collection::{btree_map, btree_set, vec};
use proptest::option;
use proptest::prelude::*;

pub(super) fn uid() -> BoxedStrategy<Uid> {
    any::<u128>().prop_map(Uid::from_bits).boxed()
}

pub(super) fn name() -> BoxedStrategy<Name> {
    "[a-z]([a-z0-9-]{0,8}[a-z0-9])?".prop_map(|text| text.parse().unwrap()).boxed()
}

pub(super) fn text() -> BoxedStrategy<String> {
    ".{0,12}".boxed()
}

pub(super) fn bytes() -> BoxedStrategy<Bytes> {
    any::<u64>().prop_map(Bytes).boxed()
}

pub(super) fn timestamp() -> BoxedStrategy<Timestamp> {
    any::<u64>().prop_map(Timestamp::from_millis).boxed()
}

pub(super) fn stamp() -> BoxedStrategy<Stamp> {
    (any::<u64>(), any::<u64>())
        .prop_map(|(incarnation, epoch)| Stamp { incarnation: Incarnation(incarnation), epoch: Epoch(epoch) })
        .boxed()
}

pub(super) fn digest() -> BoxedStrategy<Sha256Digest> {
    any::<[u8; 32]>().prop_map(Sha256Digest).boxed()
}

pub(super) fn thread_set() -> BoxedStrategy<ThreadSet> {
    btree_set(0..=ThreadSet::MAX_THREAD_ID, 0..6).prop_map(|set| set.into_iter().map(ThreadId).collect()).boxed()
}

pub(super) fn page_size() -> BoxedStrategy<PageSize> {
    prop_oneof![Just(PageSize::Small), Just(PageSize::Huge2M), Just(PageSize::Huge1G)].boxed()
}

pub(super) fn accelerator() -> BoxedStrategy<Accelerator> {
    prop_oneof![Just(Accelerator::Kvm), Just(Accelerator::Tcg)].boxed()
}

pub(super) fn condition() -> BoxedStrategy<Condition> {
    let status = prop_oneof![Just(ConditionStatus::True), Just(ConditionStatus::False), Just(ConditionStatus::Unknown)];
    (text(), status, text(), text(), timestamp())
        .prop_map(|(kind, status, reason, message, since)| Condition { kind, status, reason, message, since })
        .boxed()
}

pub(super) fn inventory() -> BoxedStrategy<Inventory> {
    let topology =
        btree_map(any::<u32>(), (any::<u32>(), any::<u32>(), any::<u32>(), any::<u32>()), 0..5).prop_map(|threads| {
            Topology {
                threads: threads
                    .into_iter()
                    .map(|(id, (core, socket, node, cache))| Thread {
                        id: ThreadId(id),
                        core: CoreId(core),
                        socket,
                        node: NodeId(node),
                        cache,
                    })
                    .collect(),
            }
        });
    let memory = (any::<u32>(), bytes()).prop_map(|(node, ordinary)| NodeMemory { node: NodeId(node), ordinary });
    let pool = (any::<u32>(), page_size(), any::<u64>()).prop_map(|(node, page, total)| HugepagePool {
        node: NodeId(node),
        page,
        total,
    });
    let report = (accelerator(), option::of(text()), option::of(text()))
        .prop_map(|(accelerator, failed_step, detail)| AcceleratorReport { accelerator, failed_step, detail });
    let devices = btree_map(
        pci_address(),
        (pci_id(), option::of(any::<u32>()), option::of(any::<u32>()), option::of(pci_address())),
        0..3,
    );
    let devices = devices.prop_map(|devices| {
        let device = |(address, (kind, node, iommu_group, physical))| PciDevice {
            address,
            kind,
            node: Option::map(node, NodeId),
            iommu_group,
            physical,
        };
        devices.into_iter().map(device).collect()
    });
    let space = (bytes(), bytes()).prop_map(|(capacity, free)| StoragePool { capacity, free });
    (
        topology,
        thread_set(),
        vec(memory, 0..3),
        vec(pool, 0..3),
        (devices, space),
        report,
        (vec(text(), 0..3), guest_support()),
        any::<bool>(),
    )
        .prop_map(
            |(topology, reserve, memory, hugepages, (devices, pool), accelerator, (versions, guests), overlap)| {
                Inventory {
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
                    machines: MachineSupport::default(),
                    migration_address: None,
                }
            },
        )
        .boxed()
}

pub(super) fn pci_address() -> BoxedStrategy<PciAddress> {
    (any::<u32>(), any::<u8>(), 0..32_u8, 0..8_u8)
        .prop_map(|(domain, bus, device, function)| PciAddress { domain, bus, device, function, mediated: 0 })
        .boxed()
}

pub(super) fn pci_id() -> BoxedStrategy<DeviceKind> {
    any::<(u16, u16)>().prop_map(|(vendor, product)| DeviceKind { vendor, product, class: None }).boxed()
}

pub(super) fn device_demands() -> BoxedStrategy<Vec<DeviceDemand>> {
    vec((pci_id(), any::<u32>()).prop_map(|(kind, count)| DeviceDemand { kind, count }), 0..3).boxed()
}

pub(super) fn performance() -> BoxedStrategy<Performance> {
    prop::sample::select(Performance::ALL.as_slice()).boxed()
}

pub(super) fn preference_spec() -> BoxedStrategy<PreferenceSpec> {
    let smt = prop_oneof![Just(SmtPolicy::Siblings), Just(SmtPolicy::WholeCores), Just(SmtPolicy::Isolate)];
    let numa = prop_oneof![Just(NumaPolicy::Fewest), Just(NumaPolicy::Single)];
    let shape = prop_oneof![Just(CpuShape::Cores), Just(CpuShape::Sockets), Just(CpuShape::Host)];
    (
        option::of(shape),
        option::of(page_size()),
        option::of(smt),
        option::of(numa),
        option::of(any::<bool>()),
        option::of(any::<u32>()),
        option::of(any::<u32>()),
        option::of(any::<u64>().prop_map(Bytes)),
    )
        .prop_map(|(cpu_shape, pages, smt, numa, emulator, dedicated_iothreads, max_cpus, max_memory)| PreferenceSpec {
            protection: None,
            cpu_shape,
            pages,
            smt,
            numa,
            dedicated_emulator: emulator,
            dedicated_iothreads,
            guest: GuestOverrides::default(),
            max_cpus,
            max_memory,
        })
        .boxed()
}

fn guest_support() -> BoxedStrategy<GuestSupport> {
    any::<[bool; 3]>()
        .prop_map(|[uefi, secure_boot, tpm]| GuestSupport { uefi, secure_boot, tpm, virtiofs: false })
        .boxed()
}

pub(super) fn any_guest_overrides() -> BoxedStrategy<GuestOverrides> {
    let system = prop_oneof![Just(GuestSystem::Linux), Just(GuestSystem::Windows)];
    let firmware = prop_oneof![Just(Firmware::Bios), Just(Firmware::Uefi), Just(Firmware::SecureBoot)];
    let seed = prop_oneof![
        Just(SeedFormat::NoCloud),
        Just(SeedFormat::ConfigDrive),
        Just(SeedFormat::Ignition),
        Just(SeedFormat::Unattended)
    ];
    (option::of(system), option::of(firmware), option::of(any::<bool>()), option::of(seed))
        .prop_map(|(system, firmware, tpm, seed)| GuestOverrides { system, firmware, tpm, seed })
        .boxed()
}

fn image_ref() -> BoxedStrategy<ImageRef> {
    (name(), digest(), bytes()).prop_map(|(name, sha256, virtual_size)| ImageRef { name, sha256, virtual_size }).boxed()
}

pub(super) fn guest() -> BoxedStrategy<Guest> {
    (any_guest_overrides(), vec(image_ref(), 0..3)).prop_map(|(overrides, media)| overrides.resolve(media)).boxed()
}

pub(super) fn tuning() -> BoxedStrategy<Tuning> {
    (preference_spec(), performance())
        .prop_map(|(overrides, performance)| {
            let base = Tuning::of(performance);
            Tuning {
                pages: overrides.pages.unwrap_or(base.pages),
                smt: overrides.smt.unwrap_or(base.smt),
                numa: overrides.numa.unwrap_or(base.numa),
                dedicated_emulator: overrides.dedicated_emulator.unwrap_or(base.dedicated_emulator),
                dedicated_iothreads: overrides.dedicated_iothreads.unwrap_or(base.dedicated_iothreads),
                cpu_shape: overrides.cpu_shape.unwrap_or(base.cpu_shape),
                max_cpus: overrides.max_cpus.unwrap_or(base.max_cpus),
                max_memory: overrides.max_memory.unwrap_or(base.max_memory),
            }
        })
        .boxed()
}

pub(super) fn selector() -> BoxedStrategy<Selector> {
    let operator = prop_oneof![
        Just(Operator::In),
        Just(Operator::NotIn),
        Just(Operator::Exists),
        Just(Operator::DoesNotExist),
        Just(Operator::Gt),
        Just(Operator::Lt),
    ];
    let requirement = (text(), operator, btree_set(text(), 0..3)).prop_map(|(key, operator, values)| Requirement {
        key,
        operator,
        values,
    });
    vec(requirement, 0..3).prop_map(Selector).boxed()
}

pub(super) fn any_taint_effect() -> BoxedStrategy<TaintEffect> {
    prop_oneof![Just(TaintEffect::NoSchedule), Just(TaintEffect::PreferNoSchedule)].boxed()
}

pub(super) fn rules() -> BoxedStrategy<Rules> {
    let topology_key = || {
        prop_oneof![
            Just(TopologyKey::Host),
            Just(TopologyKey::Rack),
            Just(TopologyKey::Zone),
            text().prop_map(TopologyKey::Label)
        ]
    };
    let strength = prop_oneof![Just(RuleStrength::Required), any::<u32>().prop_map(RuleStrength::Preferred)];
    let toleration = (option::of(text()), option::of(text()), option::of(any_taint_effect()))
        .prop_map(|(key, value, effect)| Toleration { key, value, effect });
    let affinity = (any::<bool>(), strength, topology_key(), selector())
        .prop_map(|(anti, strength, topology_key, vms)| VmAffinity { anti, strength, topology_key, vms });
    let when = prop_oneof![Just(WhenUnsatisfiable::DoNotSchedule), Just(WhenUnsatisfiable::ScheduleAnyway)];
    let spread = (topology_key(), any::<u32>(), when, selector()).prop_map(
        |(topology_key, max_skew, when_unsatisfiable, vms)| Spread { topology_key, max_skew, when_unsatisfiable, vms },
    );
    (
        vec(selector(), 0..3),
        vec((any::<u32>(), selector()).prop_map(|(weight, hosts)| PreferredHosts { weight, hosts }), 0..3),
        option::of(name()),
        vec(toleration, 0..3),
        vec(affinity, 0..3),
        vec(spread, 0..3),
        any::<i32>(),
    )
        .prop_map(|(hosts, preferred_hosts, host_group, tolerations, affinity, spread, priority)| Rules {
            hosts,
            preferred_hosts,
            host_group,
            tolerations,
            affinity,
            spread,
            priority,
        })
        .boxed()
}

pub(super) fn observed() -> BoxedStrategy<Observed> {
    let state = prop_oneof![
        Just(DomainState::Starting),
        Just(DomainState::Running),
        Just(DomainState::Paused),
        Just(DomainState::Stopping),
        Just(DomainState::Panicked),
        prop_oneof![
            Just(StopReason::NeverStarted),
            Just(StopReason::GuestShutdown),
            Just(StopReason::Asked),
            Just(StopReason::Crashed),
            Just(StopReason::StartFailed),
            Just(StopReason::Unknown),
            Just(StopReason::Panicked),
        ]
        .prop_map(DomainState::Stopped),
    ];
    (
        (any::<u64>(), any::<u64>(), vec(uid().prop_map(VolumeUid), 0..3)),
        state,
        option::of(accelerator()),
        any::<u64>(),
        any::<u32>(),
        option::of((text(), text())),
        vec(text(), 0..3),
        timestamp(),
    )
        .prop_map(
            |((epoch, plug_count, plugged), state, accelerator, restart_count, failures, trouble, degraded, since)| {
                let nic = seen_address(failures).map(|observed| DeviceKey::Nic(observed.mac));
                Observed {
                    epoch: Epoch(epoch),
                    state,
                    accelerator,
                    restart_count,
                    reset_count: u64::from(failures),
                    plug_count,
                    plugged: plugged.into_iter().map(DeviceKey::Disk).chain(nic).collect(),
                    failures,
                    last_end: (failures > 7).then_some(RunEnd { reason: StopReason::Panicked, at: since }),
                    trouble,
                    addresses: degraded.iter().filter_map(|_| seen_address(failures)).collect(),
                    degraded,
                    since,
                    machine: None,
                    has_old_qemu: false,
                }
            },
        )
        .boxed()
}

pub(super) fn image_on_host() -> BoxedStrategy<ImageOnHost> {
    prop_oneof![
        bytes().prop_map(|virtual_size| ImageOnHost::Verified { virtual_size }),
        text().prop_map(|reason| ImageOnHost::Refused { reason }),
    ]
    .boxed()
}

pub(super) fn orphan() -> BoxedStrategy<Orphan> {
    let volumes = proptest::collection::vec(uid().prop_map(berth_model::VolumeUid), 0..3);
    (uid(), text(), any::<bool>(), volumes, proptest::option::of(uid()))
        .prop_map(|(vm, name, running, volumes, boot_file)| Orphan { vm: VmUid(vm), name, running, volumes, boot_file })
        .boxed()
}

pub(super) fn placed_vm() -> BoxedStrategy<PlacedVm> {
    let identity = (uid().prop_map(VmUid), name(), name(), any::<u32>(), bytes(), name());
    let settings = (performance(), tuning(), guest(), device_demands(), disks());
    let what = (digest(), bytes(), run_strategy(), resources(), any::<u64>(), vec(desired_nic(), 0..3), guest_dns());
    (identity, settings, what)
        .prop_map(
            |(
                (vm, project, name, cpus, memory, image_name),
                (performance, tuning, guest, devices, disks),
                (image, disk_size, run, resources, restart_count, nics, dns),
            )| PlacedVm {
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
                resources,
                restart_count,
                nics,
                dns,
                machine: Machine::default(),
            },
        )
        .boxed()
}

fn failover_report() -> BoxedStrategy<FailoverReport> {
    let keeper = prop_oneof![
        Just(KeeperStatus::Missing),
        Just(KeeperStatus::Idle),
        any::<String>().prop_map(|reason| KeeperStatus::Unable { reason }),
        any::<u64>().prop_map(|version| KeeperStatus::Armed { version: berth_model::Revision(version) }),
    ];
    (option::of(keeper), option::of(any::<String>()))
        .prop_map(|(keeper, machine_uuid)| FailoverReport { keeper, machine_uuid })
        .boxed()
}

pub(super) fn report() -> BoxedStrategy<Report> {
    let vm = prop_oneof![observed().prop_map(VmReport::Seen), stamp().prop_map(VmReport::Gone)];
    (
        any::<u64>(),
        any::<bool>(),
        option::of(inventory()),
        option::of(vec(condition(), 0..3)),
        vec((digest(), option::of(image_on_host())), 0..3),
        vec((uid().prop_map(VmUid), vm), 0..3),
        option::of(vec(orphan(), 0..3)),
        vec(placed_vm(), 0..3),
        option::of(failover_report()),
    )
        .prop_map(|(number, full, inventory, conditions, images, vms, orphans, orphan_placements, failover)| Report {
            failover,
            number,
            full,
            inventory,
            conditions,
            images,
            vms,
            orphans,
            orphan_placements,
            migrations: Vec::new(),
        })
        .boxed()
}

pub(super) fn hello() -> BoxedStrategy<Hello> {
    let ours = (option::of(uid().prop_map(ClusterId)), any::<u64>(), any::<u64>(), any::<u32>(), any::<u32>());
    let host = (uid(), name(), text(), text(), any::<u64>(), text());
    (ours, host)
        .prop_map(|((cluster, incarnation, term, oldest, newest), (host, name, address, boot, start, version))| Hello {
            cluster,
            incarnation: Incarnation(incarnation),
            term: Term(term),
            protocol: ProtocolRange { oldest, newest },
            host: HostUid(host),
            name,
            address,
            boot: BootId(boot),
            start,
            machine_uuid: (start % 2 == 0).then(|| version.clone()),
            version,
        })
        .boxed()
}

pub(super) fn to_controller() -> BoxedStrategy<ToController> {
    prop_oneof![
        hello().prop_map(ToController::Hello),
        any::<u64>().prop_map(|number| ToController::Heartbeat { number }),
        report().prop_map(|report| ToController::Report(Box::new(report))),
    ]
    .boxed()
}

fn mac() -> BoxedStrategy<MacAddress> {
    any::<[u8; 6]>().prop_map(MacAddress).boxed()
}

/// A random IPv4 or IPv6 address.
fn seen_address(seed: u32) -> Option<SeenAddress> {
    let [.., last] = seed.to_be_bytes();
    let (mac, v6) = (MacAddress([last; 6]), std::net::Ipv6Addr::from(u128::from(seed) << 64));
    let source = [AddressSource::Assigned, AddressSource::Neighbour, AddressSource::Agent][seed as usize % 3];
    (seed > 5).then_some(SeenAddress { mac, address: v6.into(), source })
}

pub(super) fn nic_spec() -> BoxedStrategy<NicSpec> {
    (name(), option::of(mac()), option::of(any::<std::net::Ipv4Addr>()))
        .prop_map(|(network, mac, v4)| NicSpec {
            network,
            mac,
            v4,
            prefixes: v4.map(|v4| ipnet::IpNet::V4(v4.into())).into_iter().collect(),
            options: berth_model::network::NicOptions::default(),
        })
        .boxed()
}

pub(super) fn guest_dns() -> BoxedStrategy<GuestDns> {
    let policy = prop_oneof![Just(DnsPolicy::Network), Just(DnsPolicy::Own)];
    (policy, vec(any::<std::net::IpAddr>(), 0..3), vec(text(), 0..3))
        .prop_map(|(policy, servers, search)| GuestDns { policy, servers, search })
        .boxed()
}

pub(super) fn network_spec() -> BoxedStrategy<NetworkSpec> {
    let dns = (vec(any::<std::net::IpAddr>(), 0..3), vec(text(), 0..3))
        .prop_map(|(upstreams, search)| DnsConfig { upstreams, search });
    (any::<u32>(), 0..=32_u8, any::<u128>(), 0..=128_u8, dns)
        .prop_map(|(v4, short, v6, long, dns)| NetworkSpec {
            v4: ipnet::Ipv4Net::new(v4.into(), short).unwrap(),
            v6: ipnet::Ipv6Net::new(v6.into(), long).unwrap(),
            dns,
            link: berth_model::network::Link { mtu: 1280 + u16::from(long), ..Default::default() },
        })
        .boxed()
}

pub(super) fn desired_nic() -> BoxedStrategy<DesiredNic> {
    let address =
        (mac(), any::<u32>(), any::<u128>()).prop_map(|(mac, v4, v6)| NicAddress { mac, v4: v4.into(), v6: v6.into() });
    let network = (uid(), any::<u32>(), name(), network_spec()).prop_map(|(uid, number, project, spec)| HostNetwork {
        uid: NetworkUid(uid),
        number,
        project,
        spec,
    });
    (any::<u32>(), address, network)
        .prop_map(|(index, address, network)| DesiredNic {
            index,
            address,
            network,
            options: berth_model::network::NicOptions::default(),
        })
        .boxed()
}

fn run_strategy() -> BoxedStrategy<RunStrategy> {
    proptest::sample::select(RunStrategy::ALL.to_vec()).boxed()
}

fn power() -> BoxedStrategy<Power> {
    (any::<[bool; 3]>(), any::<u64>(), any::<u64>())
        .prop_map(|([off, forced, paused], resume_count, reset_count)| Power {
            off,
            forced,
            paused,
            resume_count,
            reset_count,
        })
        .boxed()
}

pub(super) fn disks() -> BoxedStrategy<Vec<Disk>> {
    let image = (name(), digest(), bytes())
        .prop_map(|(name, sha256, virtual_size)| VolumeSource::Image(ImageRef { name, sha256, virtual_size }));
    let source = prop_oneof![Just(VolumeSource::Blank), image];
    let limits = (option::of(any::<u64>()), option::of(bytes()));
    let spec = (bytes(), source, limits).prop_map(|(size, source, (iops, bandwidth))| {
        let limits = IoLimits { iops, bandwidth };
        VolumeSpec { size, source, limits }
    });
    let bus = proptest::sample::select(DiskBus::ALL.to_vec());
    let disk = (uid(), name(), bus, any::<bool>(), spec).prop_map(|(volume, name, bus, read_only, spec)| Disk {
        serial: read_only.then(|| "S-1".to_owned()),
        volume: VolumeUid(volume),
        name,
        bus,
        read_only,
        spec,
    });
    vec(disk, 0..3).boxed()
}

pub(super) fn resources() -> BoxedStrategy<Resources> {
    let pages = (any::<u32>(), page_size(), any::<u64>()).prop_map(|(node, page, count)| NodePages {
        node: NodeId(node),
        page,
        count,
    });
    (
        vec(any::<u32>().prop_map(ThreadId), 0..4),
        (thread_set(), thread_set(), thread_set(), thread_set()),
        any::<u64>(),
        vec(pages, 0..3),
        bytes(),
        vec(pci_address(), 0..3),
    )
        .prop_map(|(vcpus, (dedicated, idle, emulator, iothread), shared_cpu, memory, overhead, devices)| Resources {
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

pub(super) fn desired_entry() -> BoxedStrategy<DesiredEntry> {
    let desired = (placed_vm(), stamp(), any::<u64>(), power(), any::<u64>()).prop_map(
        |(placed, stamp, grace, power, plug_count)| DesiredVm {
            placed,
            stamp,
            grace: Millis(grace),
            power,
            plug_count,
            migration: None,
        },
    );
    let data = || option::of(vec(any::<u8>(), 0..16).prop_map(UserData));
    let seed_data = (data(), data(), data()).prop_map(|(user_data, vendor_data, network_config)| SeedData {
        file_disks: Vec::from_iter(vendor_data.clone().map(|data| berth_model::session::FileDisk {
            label: "cfg".into(),
            serial: Some("s".into()),
            is_cd: true,
            files: [("f".into(), data)].into(),
        })),
        user_data,
        vendor_data,
        network_config,
    });
    let present = (uid(), desired, seed_data, super::host_storage::vm_storage())
        .prop_map(|(host, desired, seed_data, storage)| Present { host: HostUid(host), desired, seed_data, storage });
    prop_oneof![
        present.prop_map(|present| DesiredEntry::Present(Box::new(present))),
        (uid(), stamp(), any::<bool>()).prop_map(|(vm, stamp, with_disk)| DesiredEntry::Absent(Absent {
            vm: VmUid(vm),
            stamp,
            with_disk
        })),
    ]
    .boxed()
}

pub(super) fn to_host() -> BoxedStrategy<ToHost> {
    prop_oneof![
        option::of(text()).prop_map(|leader| ToHost::Redirect { leader }),
        (text(), text()).prop_map(|(code, message)| ToHost::Refuse { code, message }),
        (uid(), any::<u64>(), any::<u64>(), any::<u32>(), any::<u64>(), option::of(any::<u64>())).prop_map(
            |(cluster, incarnation, term, protocol, every, overrides)| ToHost::Welcome(Welcome {
                cluster: ClusterId(cluster),
                incarnation: Incarnation(incarnation),
                term: Term(term),
                protocol,
                heartbeat_every: Millis(every),
                overrides: overrides.map(Term),
            })
        ),
        (any::<u64>(), vec(desired_entry(), 0..3))
            .prop_map(|(revision, entries)| ToHost::DesiredSet { revision: Revision(revision), entries }),
        (any::<u64>(), vec(desired_entry(), 0..3), vec(uid().prop_map(VmUid), 0..3)).prop_map(
            |(revision, entries, forgotten)| ToHost::DesiredDelta { revision: Revision(revision), entries, forgotten }
        ),
        (any::<u64>(), any::<u64>())
            .prop_map(|(number, span)| ToHost::HeartbeatAck { number, may_start_for: Millis(span) }),
        any::<u64>().prop_map(|number| ToHost::ReportAck { number }),
        vec(text(), 0..4).prop_map(|addresses| ToHost::Controllers { addresses }),
        (text(), vec((text(), any::<u64>().prop_map(Revision)), 0..3))
            .prop_map(|(authorities, revoked)| ToHost::Trust(Trust { authorities, revoked })),
    ]
    .boxed()
}
