use std::collections::BTreeMap;

use berth_model::Bytes;
use berth_model::image::ImageOnHost;
use berth_model::session::{Absent, DesiredEntry};
use berth_model::storage::VmStorage;
use berth_model::testing::{empty_volume_spec, volume_uid};
use berth_model::vm::{DomainState, StopReason};
use berth_model::volume::{Disk, DiskBus};

use super::*;
use crate::device::Device;
use crate::history::StepKind;
use crate::history::{DiskFault, DiskFaultCause};
use crate::hotplug::{HotplugState, RepeatedRequest};
use crate::ledger::Ledger;
use crate::shared_cpus::CpuAffinity;
use crate::testing::{
    SHARED_CPU_VM, absent_entry, always_entry, cluster, desired_vm, halted_entry, host, images, inventory,
    now_at_millis, observed_domain, present_entry, restarted_entry, running_domain, stopped_domain, threads, vm,
};

/// A host in a good state, which the tests then change.
struct Host {
    entries: BTreeMap<VmUid, LedgerEntry>,
    orphaned: BTreeMap<VmUid, DesiredVm>,
    storage: BTreeMap<VmUid, VmStorage>,
    start_lease: StartLease,
    scan: Option<Scan>,
    images: Option<BTreeMap<Sha256Digest, ImageOnHost>>,
    journals: BTreeMap<VmUid, VmJournal>,
    progress: BTreeMap<VmUid, VmProgress>,
    now: u64,
}

impl Host {
    fn new(entries: &[DesiredEntry], domains: Vec<ObservedDomain>) -> Self {
        let mut ledger = Ledger::new(host());
        ledger.accept_desired_set(entries);
        Self {
            entries: ledger.entries().clone(),
            orphaned: BTreeMap::new(),
            storage: ledger.entries().keys().map(|vm| (*vm, VmStorage::default())).collect(),
            start_lease: StartLease { expires_at: Some(BootTime::from_millis(100_000)), desired_set_confirmed: true },
            scan: Some(Scan::new(10, Some(cluster()), domains)),
            images: Some(images()),
            journals: BTreeMap::new(),
            progress: BTreeMap::new(),
            now: 50_000,
        }
    }

    fn with_progress(mut self, progress: VmProgress) -> Self {
        self.progress.insert(vm(1), progress);
        self
    }

    fn plan(&self) -> HostPlan {
        let desired = HostDesired {
            cluster: Some(cluster()),
            entries: &self.entries,
            orphaned: &self.orphaned,
            storage: &self.storage,
            seed_data: &BTreeMap::new(),
            start_lease: self.start_lease,
            host_shuts_down: false,
        };
        let observed =
            HostObserved { scan: self.scan.as_ref(), images: self.images.as_ref(), inventory: Some(&inventory()) };
        plan(
            &desired,
            &observed,
            &History { journals: &self.journals, migrations: &BTreeMap::new(), progress: &self.progress },
            now_at_millis(self.now),
        )
    }

    fn step_names(&self) -> Vec<&'static str> {
        self.plan().steps.iter().map(Step::name).collect()
    }

    fn note_reason(&self) -> Option<&'static str> {
        self.plan().notes.first().map(|note| note.reason)
    }
}

fn progress_after_shutdown_request(first: u64, last: u64) -> VmProgress {
    let (first, last) = (BootTime::from_millis(first), BootTime::from_millis(last));
    VmProgress { shutdown_request: Some(RepeatedRequest { first, last }), ..VmProgress::default() }
}

#[test]
fn desired_vm_is_prepared_then_started() {
    let host = Host::new(&[always_entry(1, 5)], vec![]);
    let plan = host.plan();
    let [Step::Prepare(domain)] = &plan.steps[..] else { panic!("{plan:?}") };
    let prepared = VmProgress { prepared_domain: Some(domain.clone()), ..VmProgress::default() };
    assert_eq!(host.with_progress(prepared).plan().steps, [Step::Start(domain.clone())]);
}

#[test]
fn changed_spec_is_prepared_again() {
    let first = Host::new(&[always_entry(1, 5)], vec![]).plan();
    let [Step::Prepare(domain)] = &first.steps[..] else { panic!("{first:?}") };
    let prepared = VmProgress { prepared_domain: Some(domain.clone()), ..VmProgress::default() };
    assert_eq!(Host::new(&[restarted_entry(1, 5, 1)], vec![]).with_progress(prepared).step_names(), ["prepare"]);
}

#[test]
fn start_and_restart_need_a_valid_lease() {
    let permissions = [
        StartLease { expires_at: None, desired_set_confirmed: true },
        StartLease { expires_at: Some(BootTime::from_millis(50_000)), desired_set_confirmed: true },
        StartLease { expires_at: Some(BootTime::from_millis(100_000)), desired_set_confirmed: false },
    ];
    for permission in permissions {
        let down = Host { start_lease: permission, ..Host::new(&[always_entry(1, 5)], vec![stopped_domain(1, 5)]) };
        assert_eq!((down.step_names(), down.note_reason()), (vec![], Some("AwaitsPermission")));
        let up = Host { start_lease: permission, ..Host::new(&[restarted_entry(1, 5, 1)], vec![running_domain(1, 5)]) };
        assert_eq!(
            (up.step_names(), up.note_reason()),
            (vec![], Some("AwaitsPermission")),
            "a restart without a lease would leave the VM stopped"
        );
        let halt = Host { start_lease: permission, ..Host::new(&[halted_entry(1, 5)], vec![running_domain(1, 5)]) };
        assert_eq!(halt.step_names(), ["shutdown"], "stopping needs no lease");
    }
}

#[test]
fn nic_on_the_tap_of_another_position_is_attached_anew() {
    let nic = desired_vm(1, 5).placed.nics.remove(0);
    let host = |index| {
        let domain = ObservedDomain { tap_indexes: [(nic.address.mac, index)].into(), ..running_domain(1, 5) };
        Host::new(&[always_entry(1, 5)], vec![domain])
    };
    assert_eq!(host(nic.index).plan().steps, []);
    let device = berth_model::vm::DeviceKey::Nic(nic.address.mac);
    assert_eq!(host(nic.index + 1).plan().steps, [Step::Unplug { vm: vm(1), device }]);
    let start_lease = StartLease { expires_at: None, desired_set_confirmed: false };
    assert_eq!(Host { start_lease, ..host(nic.index + 1) }.plan().steps, [], "the ledger may be an older copy");
}

#[test]
fn domain_without_entry_is_only_an_orphan() {
    let host = Host::new(&[], vec![running_domain(1, 5), stopped_domain(2, 5)]);
    assert_eq!(host.plan(), HostPlan::default());
    let desired = HostDesired {
        cluster: Some(cluster()),
        entries: &host.entries,
        orphaned: &host.orphaned,
        storage: &host.storage,
        seed_data: &BTreeMap::new(),
        start_lease: host.start_lease,
        host_shuts_down: false,
    };
    assert_eq!(find_orphans(&desired, host.scan.as_ref().unwrap()), [vm(1), vm(2)].into());
}

#[test]
fn vm_with_unknown_state_gets_no_steps() {
    let without_scan = Host { scan: None, ..Host::new(&[always_entry(1, 5), absent_entry(2, 5)], vec![]) };
    assert_eq!(without_scan.step_names(), Vec::<&str>::new());
    let stale = VmProgress { last_stale_scan: 10, ..VmProgress::default() };
    assert_eq!(
        Host::new(&[absent_entry(1, 5)], vec![running_domain(1, 5)]).with_progress(stale).step_names(),
        Vec::<&str>::new()
    );
    let busy = VmProgress { step_in_progress: Some(StepKind::Starting), ..VmProgress::default() };
    assert_eq!(
        Host::new(&[absent_entry(1, 5)], vec![running_domain(1, 5)]).with_progress(busy).step_names(),
        Vec::<&str>::new()
    );
}

#[test]
fn domain_of_newer_placement_is_untouched_and_noted() {
    for entry in [always_entry(1, 5), halted_entry(1, 5), absent_entry(1, 5), restarted_entry(1, 5, 9)] {
        for domain in [running_domain(1, 6), stopped_domain(1, 6)] {
            let host = Host::new(std::slice::from_ref(&entry), vec![domain]);
            assert_eq!((host.step_names(), host.note_reason()), (vec![], Some("NewerDomain")), "{entry:?}");
        }
    }
}

#[test]
fn domain_of_older_placement_keeps_running() {
    assert_eq!(Host::new(&[always_entry(1, 9)], vec![running_domain(1, 5)]).plan(), HostPlan::default());
}

#[test]
fn shutdown_is_retried_then_forced_after_grace() {
    let host = |progress| Host::new(&[halted_entry(1, 5)], vec![running_domain(1, 5)]).with_progress(progress);
    assert_eq!(host(VmProgress::default()).step_names(), ["shutdown"]);
    let waiting = host(progress_after_shutdown_request(45_000, 45_000));
    assert_eq!((waiting.step_names(), waiting.plan().wake_at), (vec![], Some(BootTime::from_millis(55_000))));
    assert_eq!(host(progress_after_shutdown_request(35_000, 40_000)).step_names(), ["shutdown"]);
    assert_eq!(host(progress_after_shutdown_request(20_000, 45_000)).step_names(), ["force-off"]);
    let last = host(progress_after_shutdown_request(20_001, 45_000));
    assert_eq!((last.step_names(), last.plan().wake_at), (vec![], Some(BootTime::from_millis(50_001))));
}

#[test]
fn restart_count_in_domain_metadata_ends_restart() {
    let mut restarted_domain = running_domain(1, 5);
    restarted_domain.metadata.restart_count = 2;
    assert_eq!(Host::new(&[restarted_entry(1, 5, 2)], vec![restarted_domain.clone()]).step_names(), Vec::<&str>::new());
    assert_eq!(Host::new(&[restarted_entry(1, 5, 3)], vec![restarted_domain]).step_names(), ["shutdown"]);
    assert_eq!(Host::new(&[restarted_entry(1, 5, 3)], vec![stopped_domain(1, 5)]).step_names(), ["prepare"]);
}

#[test]
fn removal_completes_after_leftover_check() {
    let host = |domains, progress| Host::new(&[absent_entry(1, 5)], domains).with_progress(progress);
    let removed = |left| VmProgress {
        removed_stamp: Some(crate::testing::stamp(5)),
        has_leftovers: left,
        ..VmProgress::default()
    };
    assert_eq!(host(vec![running_domain(1, 5)], VmProgress::default()).step_names(), ["force-off"]);
    assert_eq!(
        host(vec![observed_domain(1, 5, DomainState::Paused)], VmProgress::default()).step_names(),
        ["force-off"]
    );
    assert_eq!(host(vec![stopped_domain(1, 5)], VmProgress::default()).step_names(), ["remove"]);
    assert_eq!(host(vec![], VmProgress::default()).step_names(), ["remove"], "a disk may exist without a domain");
    assert_eq!(
        host(vec![stopped_domain(1, 5)], removed(Some(false))).step_names(),
        ["remove"],
        "the domain exists again"
    );
    let check_plan = host(vec![], removed(None)).plan();
    assert_eq!((check_plan.leftover_checks, check_plan.removed_vms), (vec![vm(1)], vec![]));
    assert_eq!(host(vec![], removed(Some(true))).step_names(), ["remove"]);
    assert_eq!(host(vec![], removed(Some(false))).plan().removed_vms, [vm(1)]);
}

#[test]
fn kept_disk_needs_no_leftover_check() {
    let stays = DesiredEntry::Absent(Absent { vm: vm(1), stamp: crate::testing::stamp(5), with_disk: false });
    let removed = VmProgress { removed_stamp: Some(crate::testing::stamp(5)), ..VmProgress::default() };
    let plan = Host::new(&[stays], vec![]).with_progress(removed).plan();
    assert_eq!((plan.leftover_checks, plan.removed_vms), (vec![], vec![vm(1)]));
}

#[test]
fn removed_vm_is_rechecked_only_if_it_reappears() {
    let mut host = Host::new(&[absent_entry(1, 5)], vec![]);
    host.journals.insert(vm(1), VmJournal { gone_stamp: Some(crate::testing::stamp(5)), ..VmJournal::default() });
    assert_eq!(host.plan(), HostPlan::default());
    host.scan = Some(Scan::new(11, Some(cluster()), vec![running_domain(1, 5)]));
    assert_eq!(host.step_names(), ["force-off"]);
}

#[test]
fn start_waits_for_backoff() {
    let mut host =
        Host::new(&[always_entry(1, 5)], vec![observed_domain(1, 5, DomainState::Stopped(StopReason::Crashed))]);
    let next_try = Some(BootTime::from_millis(50_500));
    host.journals.insert(vm(1), VmJournal { next_try, ..VmJournal::default() });
    assert_eq!((host.step_names(), host.plan().wake_at), (vec![], next_try));
    host.now = 50_500;
    assert_eq!(host.step_names(), ["prepare"]);
}

#[test]
fn unusable_image_blocks_start() {
    let refused = [(crate::testing::image(), ImageOnHost::Refused { reason: "another digest".into() })];
    for (images, reason) in
        [(None, "ImagesUnknown"), (Some(BTreeMap::new()), "ImageMissing"), (Some(refused.into()), "ImageRefused")]
    {
        let host = Host { images, ..Host::new(&[always_entry(1, 5)], vec![]) };
        assert_eq!((host.step_names(), host.note_reason()), (vec![], Some(reason)));
    }
}

/// The shared-CPU VM, running, with its virtual CPUs on these threads.
fn shared_cpu_domain(vcpus: &str) -> ObservedDomain {
    let affinity =
        CpuAffinity { vcpus: Some(threads(vcpus)), emulator: threads(vcpus), iothreads: Some(threads(vcpus)) };
    ObservedDomain { affinity: Some(affinity), ..running_domain(SHARED_CPU_VM, 5) }
}

fn repin_targets(host: &Host) -> Vec<String> {
    let repin = |step: &Step| match step {
        Step::Repin { vm: moved, affinity } if *moved == vm(SHARED_CPU_VM) => {
            affinity.vcpus.as_ref().map(ToString::to_string)
        }
        _ => None,
    };
    host.plan().steps.iter().filter_map(repin).collect()
}

#[test]
fn shared_cpu_vm_is_moved_off_pinned_threads() {
    let alone = Host::new(&[always_entry(SHARED_CPU_VM, 5)], vec![shared_cpu_domain("1-3")]);
    assert_eq!(alone.plan(), HostPlan::default());
    let with_neighbour = Host::new(
        &[always_entry(SHARED_CPU_VM, 5), always_entry(3, 6)],
        vec![shared_cpu_domain("1-3"), running_domain(3, 6)],
    );
    assert_eq!(repin_targets(&with_neighbour), ["1-2"]);
    let down = Host::new(&[always_entry(SHARED_CPU_VM, 5), halted_entry(3, 6)], vec![shared_cpu_domain("1-3")]);
    assert_eq!(repin_targets(&down), ["1-2"], "a stopped VM may start at any time");
    let left = Host::new(&[always_entry(SHARED_CPU_VM, 5)], vec![shared_cpu_domain("1-2")]);
    assert_eq!(repin_targets(&left), ["1-3"]);
    let mut orphaned =
        Host::new(&[always_entry(SHARED_CPU_VM, 5)], vec![shared_cpu_domain("1-3"), running_domain(3, 6)]);
    let Some(LedgerEntry::Present(desired_vm)) = Host::new(&[always_entry(3, 6)], vec![]).entries.remove(&vm(3)) else {
        panic!()
    };
    orphaned.orphaned.insert(vm(3), *desired_vm);
    assert_eq!(repin_targets(&orphaned), ["1-2"], "an orphan keeps its threads");
    let restored = ObservedDomain { pinned_threads: "1".parse().unwrap(), ..running_domain(3, 6) };
    let entries = [always_entry(SHARED_CPU_VM, 5), always_entry(3, 6)];
    let restored = Host::new(&entries, vec![shared_cpu_domain("1-3"), restored]);
    assert_eq!(repin_targets(&restored), ["2"], "a VM runs on other threads than the restored state says");
}

#[test]
fn shared_cpu_vm_starts_off_pinned_threads() {
    let plan = Host::new(&[always_entry(SHARED_CPU_VM, 5), always_entry(3, 6)], vec![running_domain(3, 6)]).plan();
    let [Step::Prepare(domain)] = &plan.steps[..] else { panic!("{plan:?}") };
    assert_eq!(domain.affinity.vcpus, Some(threads("1-2")));
    let pinned = Host::new(&[always_entry(1, 5)], vec![]).plan();
    let [Step::Prepare(domain)] = &pinned.steps[..] else { panic!("{pinned:?}") };
    assert_eq!(domain.affinity.vcpus, None);
}

#[test]
fn qemu_threads_on_the_reserve_are_moved_without_a_restart() {
    for (number, vcpus, expected) in [(1, None, "0,2-3"), (SHARED_CPU_VM, Some(threads("1-3")), "1-3")] {
        let on_reserve = CpuAffinity { vcpus: vcpus.clone(), emulator: threads("0"), iothreads: Some(threads("0")) };
        let domain = ObservedDomain { affinity: Some(on_reserve), ..running_domain(number, 5) };
        let affinity = CpuAffinity { vcpus, emulator: threads(expected), iothreads: Some(threads(expected)) };
        let plan = Host::new(&[always_entry(number, 5)], vec![domain]).plan();
        assert_eq!(plan.steps, [Step::Repin { vm: vm(number), affinity }]);
    }
}

#[test]
fn unverified_vm_is_read_back() {
    let unread = |number, epoch| ObservedDomain { is_verified: false, ..running_domain(number, epoch) };
    assert_eq!(Host::new(&[always_entry(1, 5)], vec![unread(1, 5)]).step_names(), ["read-back"]);
    assert_eq!(Host::new(&[halted_entry(1, 5)], vec![unread(1, 5)]).step_names(), ["shutdown"]);
    assert_eq!(Host::new(&[restarted_entry(1, 5, 1)], vec![unread(1, 5)]).step_names(), ["shutdown"]);
}

#[test]
fn vm_with_too_few_resources_grows() {
    let mut larger = desired_vm(SHARED_CPU_VM, 5);
    (larger.placed.cpus, larger.placed.memory) = (2, Bytes::mib(384));
    let plan = Host::new(&[present_entry(larger)], vec![shared_cpu_domain("1-3")]).plan();
    let grow = Step::Grow { vm: crate::testing::vm(SHARED_CPU_VM), cpus: 2, memory: Bytes::mib(384) };
    assert_eq!(plan.steps, [grow]);
}

#[test]
fn cd_is_changed_when_its_image_is_on_the_host() {
    use berth_model::image::ImageRef;
    let present = ImageRef { sha256: desired_vm(1, 5).placed.image, ..ImageRef::none() };
    let host = |desired: Option<&ImageRef>, found: Option<&ImageRef>| {
        let mut vm = desired_vm(1, 5);
        vm.placed.guest = vm.placed.guest.with_drives(vec![None, desired.cloned()]);
        let cds = vec![None, found.map(|image| image.sha256)];
        Host::new(&[present_entry(vm)], vec![ObservedDomain { cds, ..running_domain(1, 5) }])
    };
    let change = |image| [Step::ChangeCd { vm: vm(1), drive: 1, image }];
    assert_eq!(host(Some(&present), None).plan().steps, change(Some(present.clone())));
    assert_eq!(host(None, Some(&present)).plan().steps, change(None));
    assert_eq!(host(Some(&present), Some(&present)).plan().steps, []);
    let waiting = host(Some(&ImageRef::none()), Some(&present));
    assert_eq!((waiting.step_names(), waiting.note_reason()), (vec![], Some("ImageMissing")));
}

/// The ledger may come from an older copy, and the addresses of its NICs may belong to other VMs by now.
#[test]
fn devices_are_attached_only_after_a_controller_confirmed_them() {
    let without_devices = ObservedDomain { devices: vec![], ..running_domain(1, 5) };
    let mut host = Host::new(&[always_entry(1, 5)], vec![without_devices]);
    assert_eq!(host.step_names(), ["plug"]);
    host.start_lease.desired_set_confirmed = false;
    assert_eq!((host.step_names(), host.note_reason()), (vec![], Some("AwaitsPermission")));
}

#[test]
fn volume_in_use_by_another_domain_is_not_attached() {
    let (volume, name) = (volume_uid(1), "data".parse().unwrap());
    let disk = Disk {
        volume,
        name,
        bus: DiskBus::Virtio,
        read_only: false,
        serial: None,
        spec: empty_volume_spec(Bytes::gib(1)),
    };
    let mut successor = desired_vm(1, 5);
    successor.placed.disks = vec![disk.clone()];
    let entries = [present_entry(successor), always_entry(3, 5)];
    let device = Device::Disk(disk);
    let mut has_it = running_domain(3, 5);
    has_it.devices.insert(0, device.as_observed());
    for (domain, step) in [(running_domain(1, 5), "plug"), (stopped_domain(1, 5), "prepare")] {
        let waits = Host::new(&entries, vec![domain.clone(), has_it.clone()]);
        assert_eq!((waits.step_names(), waits.note_reason()), (vec!["unplug"], Some("DeviceInUse")));
        let mut free = Host::new(&entries, vec![domain, running_domain(3, 5)]);
        assert_eq!(free.step_names(), [step]);
        // The other VM may have the volume already: no scan was made since the step that attaches it.
        let plugging = HotplugState { attaching: [device.key()].into(), ..HotplugState::default() };
        free.progress.insert(vm(3), VmProgress { hotplug: plugging, last_stale_scan: 10, ..VmProgress::default() });
        assert_eq!((free.step_names(), free.note_reason()), (vec![], Some("DeviceInUse")));
    }
}

#[test]
fn stopping_vm_is_not_repinned() {
    let host = Host::new(
        &[halted_entry(SHARED_CPU_VM, 5), always_entry(3, 6)],
        vec![shared_cpu_domain("1-3"), running_domain(3, 6)],
    );
    assert_eq!(host.step_names(), ["shutdown"]);
}

#[test]
fn domain_spec_matches_placement() {
    let plan = Host::new(&[always_entry(1, 5)], vec![]).plan();
    let [Step::Prepare(domain)] = &plan.steps[..] else { panic!("{plan:?}") };
    let placed = desired_vm(1, 5).placed;
    assert_eq!(domain.resources, placed.resources);
    assert_eq!((domain.cpus, domain.memory, domain.page_size), (1, placed.memory, placed.tuning.pages));
    assert_eq!(domain.metadata, crate::testing::domain_metadata(1, 5));
}

#[test]
fn disks_are_opened_only_when_located_and_without_job() {
    let mut with_volume = desired_vm(1, 5);
    let (name, spec) = ("data".parse().unwrap(), empty_volume_spec(Bytes::gib(1)));
    with_volume.placed.disks =
        vec![Disk { volume: volume_uid(1), name, bus: DiskBus::Virtio, read_only: false, serial: None, spec }];
    for (entry, domain, step) in [
        (always_entry(1, 5), stopped_domain(1, 5), "prepare"),
        (restarted_entry(1, 5, 1), running_domain(1, 5), "shutdown"),
        (present_entry(with_volume), running_domain(1, 5), "plug"),
    ] {
        let mut host = Host::new(&[entry], vec![domain]);
        assert_eq!(host.step_names(), [step]);
        host.storage.get_mut(&vm(1)).unwrap().job = Some("job".parse().unwrap());
        assert_eq!((host.step_names(), host.note_reason()), (vec![], Some("StorageJob")), "{step}");
        host.storage.get_mut(&vm(1)).unwrap().job = Some(vm(1).0);
        assert_eq!((host.step_names(), host.note_reason()), (vec![], Some("AwaitsPermission")), "{step}");
        host.storage.clear();
        assert_eq!((host.step_names(), host.note_reason()), (vec![], Some("AwaitsPermission")), "{step}");
    }
}

#[test]
fn guest_resumes_when_its_disk_works_again() {
    for (cause, reason) in [
        (DiskFaultCause::NoSpace, "PoolFull"),
        (DiskFaultCause::IoError, "DiskError"),
        (DiskFaultCause::LostLocks, "DiskError"),
    ] {
        let host = |may_retry, is_pause_requested| {
            let mut desired = desired_vm(1, 5);
            desired.power.paused = is_pause_requested;
            let disk_fault = Some(DiskFault { volume: volume_uid(1), cause, may_retry });
            Host::new(&[present_entry(desired)], vec![observed_domain(1, 5, DomainState::Paused)])
                .with_progress(VmProgress { disk_fault, ..VmProgress::default() })
        };
        assert_eq!((host(false, false).step_names(), host(false, false).note_reason()), (vec![], Some(reason)));
        assert_eq!(host(true, false).step_names(), ["resume"]);
        assert_eq!(host(true, true).plan().steps, []);
    }
}

#[test]
fn disk_fault_is_reported_after_a_failed_resume() {
    let disk_fault = Some(DiskFault { volume: volume_uid(1), cause: DiskFaultCause::LostLocks, may_retry: true });
    let next_try = Some(BootTime::from_millis(50_500));
    let host = Host::new(&[always_entry(1, 5)], vec![observed_domain(1, 5, DomainState::Paused)])
        .with_progress(VmProgress { next_try, disk_fault, ..VmProgress::default() });
    assert_eq!((host.step_names(), host.note_reason()), (vec![], Some("DiskError")));
}

#[test]
fn removed_vm_leaves_the_file_that_another_domain_boots_from() {
    for (boot_file, with_disk) in [(None, true), (Some(vm(1).0), false)] {
        let mut other = stopped_domain(2, 5);
        other.metadata.boot_file = boot_file;
        let plan = Host::new(&[absent_entry(1, 5)], vec![stopped_domain(1, 5), other]).plan();
        assert_eq!(plan.steps, [Step::Remove { vm: vm(1), with_disk }]);
    }
}
