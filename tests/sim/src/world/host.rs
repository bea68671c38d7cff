//! A host: the real agent with its real ledger, on a simulated machine with a simulated disk.

mod steps;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::history::Scope;
use berth_host::agent::{Agent, Identity, Input, KeeperEvent, Output};
use berth_host::backend::{BackendError, ObservedDomain};
use berth_host::clock::{BootTime, Now};
use berth_host::ledger::Ledger;
use berth_host::migration::MigrationEvent;
use berth_host::session::{ConnectionId, Options};
use berth_host::step::Step;
use berth_model::condition::{Condition, ConditionStatus};
use berth_model::failover::KeeperStatus;
use berth_model::image::{ImageOnHost, Sha256Digest};
use berth_model::session::ToHost;
use berth_model::testing::{IMAGE_SIZE, MachineShape as Shape, digest};
use berth_model::{BootId, HostUid, Name, NetworkUid, Uid, VmUid};
use berth_simhost::SimMachine;

use super::directories::Programmed;
use super::failover::{HostTrouble, KeeperProcess, machine_uuid};
use super::ledger::{complete_records_len, encode_records, read_ledger};
use super::migration::HostMigrations;
use super::network::SimConnectionId;
use super::storage::SimTask;
use super::{Event, MEMBER_COUNT, World, member, specs};
use crate::bugs::InjectedBug;
use crate::tally::EventGroup;

/// An event on a host.
#[derive(Debug)]
pub(crate) enum HostEvent {
    /// The agent asked to be woken at this time; only the latest request counts.
    Wake(u64),
    /// A write of the ledger is synced.
    Persisted,
    /// A step is complete.
    StepEnds(VmUid),
    /// A scan is complete. If it shows an older state, this is its result.
    Scanned(u64, Option<Result<Vec<ObservedDomain>, BackendError>>),
    /// The host has checked what is left of a VM.
    LeftoversChecked(VmUid),
    /// libvirt reports an event.
    DomainEvent,
    /// The tap devices match the daemon's last request.
    TapsSynced,
    /// The images are verified.
    ImagesVerified,
    /// The task with this ID makes its next attempt, or completes its copies.
    TaskContinues(Uid),
    /// A call for this task has waited long enough for its end.
    TaskAnswerDue(Uid),
    /// The transfer of this VM for this migration has its next round.
    TransferContinues(VmUid, Uid),
    /// The keeper has answered, or has died.
    Keeper(KeeperEvent),
    /// The other host of a migration has sent something, or closed its connection.
    FromPeer { peer: usize, vm: VmUid, migration: Uid, event: MigrationEvent },
}

/// Number of concurrent steps, as in the real daemon.
const MAX_CONCURRENT_STEPS: usize = 4;

/// Size of the ledger file, in bytes, above which it is compacted.
const COMPACTION_THRESHOLD: usize = 64 << 10;

pub(super) fn address_of(number: usize) -> std::net::IpAddr {
    let [high, low] = [number / 250, number % 250 + 1].map(|part| u8::try_from(part).expect("it is at most 250"));
    [10, 1, high, low].into()
}

/// A write in progress.
#[derive(Debug)]
struct LedgerWrite {
    number: u64,
    bytes: Vec<u8>,
}

/// A step that the agent requested.
#[derive(Debug)]
struct PendingStep {
    step: Step,
    /// Deadline to start the step.
    start_deadline: Option<BootTime>,
    /// When the host received the lease that permits it.
    lease_sent_at: u64,
}

#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) name: Name,
    /// Current UID, as stored in its data.
    pub(crate) uid: HostUid,
    address: String,
    pub(crate) hardware: Shape,
    pub(crate) machine: SimMachine,
    /// Whether it has power.
    pub(crate) is_on: bool,
    /// Whether it is a second host with the name of another.
    pub(crate) is_duplicate: bool,
    pub(super) boots: u64,
    pub(super) booted_at: u64,
    /// Number of starts of the daemon.
    pub(crate) daemon_start_count: u64,
    pub(crate) agent: Option<Agent>,
    /// Contents of the ledger file, which survive the daemon.
    pub(crate) ledger: Vec<u8>,
    ledger_write: Option<LedgerWrite>,
    last_wake_request: u64,
    pub(crate) connections: BTreeMap<ConnectionId, SimConnectionId>,
    running_steps: BTreeMap<VmUid, PendingStep>,
    waiting_steps: VecDeque<PendingStep>,
    /// Number of starts of each VM.
    start_counts: BTreeMap<VmUid, u64>,
    /// Guests that are shutting down on request.
    shutting_down: BTreeSet<VmUid>,
    /// The VMs whose guests are here, running or paused. A copy for a migration does not count.
    pub(super) guests: BTreeSet<VmUid>,
    pub(super) migrations: HostMigrations,
    pub(super) tasks: BTreeMap<Uid, SimTask>,
    /// Those beside the one that every host has.
    pub(super) rare_images: BTreeSet<Sha256Digest>,
    pub(super) directories: BTreeMap<NetworkUid, Programmed>,
    pub(super) keeper: KeeperProcess,
    pub(super) trouble: HostTrouble,
    pub(crate) uplink_faults: u32,
    pub(crate) downlink_faults: u32,
    pub(crate) peer_link_faults: u32,
    pub(crate) slow_network_faults: u32,
    pub(crate) slow_disk_faults: u32,
    pub(crate) lost_event_faults: u32,
    pub(crate) failing_step_faults: u32,
    pub(crate) ignored_shutdown_faults: u32,
    /// Number of active faults that keep libvirt down.
    pub(crate) libvirt_down_faults: u32,
    /// Whether it has less capacity than before.
    pub(crate) has_reduced_capacity: bool,
}

impl World {
    /// Installs a new host.
    pub(crate) fn add_host(&mut self, shape: Shape) -> usize {
        let number = self.hosts.len();
        let name: Name = format!("h{}", number + 1).parse().expect("the name is valid");
        self.install_host(name, shape, false)
    }

    pub(super) fn install_host(&mut self, name: Name, shape: Shape, is_duplicate: bool) -> usize {
        let number = self.hosts.len();
        let uid = HostUid(Uid::from_bits(self.rng.next_u128()));
        self.hosts.push(Host {
            name,
            uid,
            address: format!("{}:7443", address_of(number)),
            machine: SimMachine::new(specs::inventory(shape, self.settings.scope)),
            hardware: shape,
            is_on: true,
            is_duplicate,
            boots: 0,
            booted_at: self.now,
            daemon_start_count: 0,
            agent: None,
            ledger: Vec::new(),
            ledger_write: None,
            last_wake_request: 0,
            connections: BTreeMap::new(),
            running_steps: BTreeMap::new(),
            waiting_steps: VecDeque::new(),
            start_counts: BTreeMap::new(),
            shutting_down: BTreeSet::new(),
            guests: BTreeSet::new(),
            migrations: HostMigrations::default(),
            tasks: BTreeMap::new(),
            rare_images: BTreeSet::new(),
            directories: BTreeMap::new(),
            keeper: KeeperProcess::default(),
            trouble: HostTrouble::default(),
            uplink_faults: 0,
            downlink_faults: 0,
            peer_link_faults: 0,
            slow_network_faults: 0,
            slow_disk_faults: 0,
            lost_event_faults: 0,
            failing_step_faults: 0,
            ignored_shutdown_faults: 0,
            libvirt_down_faults: 0,
            has_reduced_capacity: false,
        });
        self.host_by_uid.insert(uid, number);
        self.start_keeper(number);
        let pause = self.rng.within(1..500);
        self.schedule_after(pause, Event::DaemonStarts { host: number, boots: 0 });
        number
    }

    pub(super) fn clocks(&self, host: usize) -> Now {
        let boot = BootTime::from_millis(self.now - self.hosts[host].booted_at);
        Now { boot, wall: self.wall_clock_time() }
    }

    /// Starts the daemon, unless the host was rebooted since or the daemon runs already.
    pub(super) fn daemon_starts(&mut self, number: usize, boots: u64) {
        let now = self.clocks(number);
        let (daemon_start, entropy) = (self.rng.next_u64(), self.rng.next_u64());
        let host = &mut self.hosts[number];
        if !host.is_on || host.boots != boots || host.agent.is_some() {
            return;
        }
        host.daemon_start_count += 1;
        let mut ledger = match read_ledger(&host.ledger) {
            Some(ledger) => {
                // As in the real daemon, an incomplete record at the end is removed, and a large file is compacted.
                if host.ledger.len() > COMPACTION_THRESHOLD {
                    host.ledger = encode_records(ledger.snapshot());
                }
                ledger
            }
            None => Ledger::new(host.uid),
        };
        ledger.recall_arrivals(|vm| host.migrations.last_arrivals.get(&vm).copied());
        let identity = Identity {
            name: host.name.clone(),
            address: host.address.clone(),
            boot_id: BootId(format!("boot-{}", host.boots)),
            start_id: daemon_start,
            version: "simulated".into(),
            machine_uuid: self.settings.failover.is_some().then(|| machine_uuid(number)),
        };
        let forgets = host.boots > 0 && self.settings.failover.as_ref().is_some_and(|setup| setup.forgets_controllers);
        let addresses = (0..MEMBER_COUNT).map(member::api_address).collect();
        let options = Options::new(if forgets { vec![member::SILENT_ADDRESS.into()] } else { addresses });
        let ledger_for_bug = (self.settings.injected_bug == Some(InjectedBug::StartFromLedger)).then(|| ledger.clone());
        // A daemon that was killed has not finished the shutdown of its machine, and the next one does not know of it.
        self.site.leaving_hosts.remove(&number);
        host.agent = Some(Agent::new(identity, ledger, options, now, entropy));
        let inventory = host.machine.inventory().clone();
        let current = host.daemon_start_count;
        self.checker.record_event(format_args!("daemon of host {number} starts, boot {boots}"));
        if self.settings.failover.is_some() {
            self.feed_agent(number, Input::Tick);
            self.reset_keeper_link(number);
        }
        self.feed_agent(number, Input::Inventory(Box::new(inventory)));
        let condition = Condition {
            kind: "DataDirectory".into(),
            status: ConditionStatus::True,
            reason: "Synced".into(),
            message: String::new(),
            since: now.wall,
        };
        self.feed_agent(number, Input::Conditions(vec![condition]));
        if self.settings.failover.is_none() {
            self.feed_agent(
                number,
                Input::Keeper(KeeperEvent::Status { order_number: 0, status: KeeperStatus::Missing }),
            );
        }
        let pause = self.rng.within(20..1500);
        self.schedule_after(
            pause,
            Event::Host { host: number, daemon_start: current, event: HostEvent::ImagesVerified },
        );
        if let Some(ledger) = ledger_for_bug {
            self.start_vms_from_ledger(number, &ledger);
        }
    }

    /// The injected bug: starts the VMs in the ledger without a session.
    fn start_vms_from_ledger(&mut self, number: usize, ledger: &Ledger) {
        for step in super::bugs::unleased_start_steps(ledger, &self.hosts[number].machine, self.clocks(number)) {
            self.start_or_queue_step(number, step, None);
        }
    }

    /// Kills the daemon. Each of its pending operations may or may not have taken effect.
    pub(super) fn kill_daemon(&mut self, number: usize) {
        let host = &mut self.hosts[number];
        if host.agent.take().is_none() {
            return;
        }
        host.waiting_steps.clear();
        let (write, running) = (host.ledger_write.take(), std::mem::take(&mut host.running_steps));
        if let Some(LedgerWrite { bytes, .. }) = write {
            // A torn write leaves its first bytes; the disk may also have written all of it.
            let kept = if self.rng.chance(40) { bytes.len() } else { self.rng.index(bytes.len() + 1) };
            self.hosts[number].ledger.extend(&bytes[..kept]);
            if kept < bytes.len() {
                self.checker.count_event(EventGroup::Other, "torn write");
            }
        }
        for task in running.into_values() {
            if self.rng.chance(50) {
                self.execute_step_without_result(number, &task);
            }
        }
        // The store removes the incomplete record when it is opened again.
        let host = &mut self.hosts[number];
        let complete_len = complete_records_len(&host.ledger);
        host.ledger.truncate(complete_len);
        self.checker.record_event(format_args!("daemon of host {number} is killed"));
        self.reset_keeper_link(number);
        self.forget_tasks(number);
        self.interrupt_migrations(number);
        let open: Vec<_> = self.hosts[number].connections.keys().copied().collect();
        for connection in open {
            self.close_host_end(number, connection);
        }
    }

    /// Cuts the power of a host.
    pub(super) fn lose_power(&mut self, number: usize) {
        // At a site, updates, shutdowns and faults do not know of each other.
        if self.settings.scope == Scope::Site && !self.hosts[number].is_on {
            return;
        }
        self.drop_host_connections(number);
        self.kill_daemon(number);
        // Only now, because the last steps of a daemon take effect when it is killed.
        self.site.leaving_hosts.remove(&number);
        self.end_boot_of_keeper(number);
        let host = &mut self.hosts[number];
        host.is_on = false;
        host.shutting_down.clear();
        let all: Vec<_> = host.machine.domains().keys().copied().collect();
        let active: Vec<_> = all.into_iter().filter(|vm| host.machine.is_active(*vm)).collect();
        host.machine.lose_power();
        host.directories.clear();
        self.checker.clear_clean_shutdowns(Some(number));
        for vm in active {
            self.track_guest(number, vm);
            self.close_released_disks(number, vm);
        }
        self.checker.record_event(format_args!("host {number} loses power"));
    }

    /// Restores the power of a host.
    pub(super) fn power_up(&mut self, number: usize) {
        if self.settings.scope == Scope::Site && self.hosts[number].is_on {
            return;
        }
        let now = self.now;
        let host = &mut self.hosts[number];
        host.is_on = true;
        host.boots += 1;
        host.booted_at = now;
        let (boots, libvirt_faults) = (host.boots, host.libvirt_down_faults);
        host.machine.set_reachable(libvirt_faults == 0);
        let pause = self.rng.within(100..4000);
        self.schedule_after(pause, Event::DaemonStarts { host: number, boots });
        self.checker.record_event(format_args!("host {number} has power again"));
        self.start_keeper(number);
    }

    /// Schedules a start of the daemon.
    pub(super) fn start_daemon_soon(&mut self, number: usize) {
        let boots = self.hosts[number].boots;
        let pause = self.rng.within(20..4000);
        self.schedule_after(pause, Event::DaemonStarts { host: number, boots });
    }

    /// Passes an input to the agent, unless the daemon was restarted since.
    pub(super) fn feed_agent_if_current(&mut self, number: usize, daemon_start: u64, input: Input) {
        if self.hosts[number].daemon_start_count == daemon_start && self.hosts[number].agent.is_some() {
            self.feed_agent(number, input);
        }
    }

    pub(super) fn give_image(&mut self, number: usize, image: Sha256Digest) {
        if image != digest(1) && self.hosts[number].rare_images.insert(image) {
            self.checker.count_event(EventGroup::Storage, "image arrived");
            self.schedule_on_host(number, 0, HostEvent::ImagesVerified);
        }
    }

    pub(super) fn feed_agent(&mut self, number: usize, input: Input) {
        // These draw no number, so that they leave the kept seeds as they are.
        let is_for_keeper = matches!(input, Input::Keeper(_) | Input::Received(_, ToHost::Keeper(_)));
        let (now, entropy) = (self.clocks(number), if is_for_keeper { self.now } else { self.rng.next_u64() });
        let Some(agent) = &mut self.hosts[number].agent else { return };
        let outputs = agent.handle(input, now, entropy);
        for output in outputs {
            self.execute_output(number, output);
        }
    }

    fn execute_output(&mut self, number: usize, output: Output) {
        let daemon_start = self.hosts[number].daemon_start_count;
        match output {
            Output::Connect { connection, address } => self.connect(number, connection, &address),
            Output::Send { connection, message } => self.send_to_controller(number, connection, message),
            Output::Close { connection } => self.close_host_end(number, connection),
            Output::Persist { number: write, records } => {
                let bytes = encode_records(records);
                let disk = self.settings.disk_latency.clone();
                let mut pause = self.random_between(&disk);
                if self.hosts[number].slow_disk_faults > 0 {
                    pause += self.rng.within(100..3000);
                }
                if self.hosts[number].ledger_write.replace(LedgerWrite { number: write, bytes }).is_some() {
                    self.checker.record_violation(
                        "one ledger write at a time",
                        format_args!("host {number} started a second write"),
                    );
                }
                self.schedule_after(pause, Event::Host { host: number, daemon_start, event: HostEvent::Persisted });
            }
            Output::Execute { step, start_deadline } => self.start_or_queue_step(number, step, start_deadline),
            Output::Scan { number: scan } => {
                let pause = self.rng.within(1..60);
                let early_result = self.settings.is_thorough && self.rng.chance(50);
                let scanned = early_result.then(|| self.hosts[number].machine.scan());
                self.schedule_after(
                    pause,
                    Event::Host { host: number, daemon_start, event: HostEvent::Scanned(scan, scanned) },
                );
            }
            Output::CheckLeftovers { vm } => {
                let pause = self.rng.within(1..60);
                self.schedule_after(
                    pause,
                    Event::Host { host: number, daemon_start, event: HostEvent::LeftoversChecked(vm) },
                );
            }
            Output::WakeAt(moment) => {
                let host = &mut self.hosts[number];
                host.last_wake_request += 1;
                let (wake, at) = (host.last_wake_request, host.booted_at.saturating_add(moment.as_millis()));
                self.schedule_at(at, Event::Host { host: number, daemon_start, event: HostEvent::Wake(wake) });
            }
            Output::SyncTaps(changes) => {
                self.hosts[number].machine.update_expected_nics(changes);
                let pause = self.rng.within(1..300);
                self.schedule_after(pause, Event::Host { host: number, daemon_start, event: HostEvent::TapsSynced });
            }
            Output::AnswerPromise { migration, is_given } => self.answer_promise(number, migration, is_given),
            Output::OrderKeeper { number: order_number, order } => self.order_keeper(number, order_number, order),
            Output::RenewLease(at) => self.renew_lease(number, at),
            Output::VmsShutDown => self.end_shutdown(number),
            Output::SaveControllers { .. } | Output::SetTrust(_) | Output::Log(_) => {}
        }
    }

    pub(super) fn handle_host_event(&mut self, number: usize, daemon_start: u64, event: HostEvent) {
        let host = &mut self.hosts[number];
        if host.daemon_start_count != daemon_start || host.agent.is_none() {
            return;
        }
        match event {
            HostEvent::Wake(wake) => {
                if host.last_wake_request == wake {
                    self.feed_agent(number, Input::Tick);
                }
            }
            HostEvent::Persisted => {
                if let Some(LedgerWrite { number: write, bytes }) = host.ledger_write.take() {
                    host.ledger.extend(bytes);
                    self.feed_agent(number, Input::Persisted(write));
                }
            }
            HostEvent::StepEnds(vm) => self.step_ends(number, vm),
            HostEvent::Scanned(scan, early_result) => {
                let mut scanned = early_result.unwrap_or_else(|| host.machine.scan());
                if self.settings.injected_bug == Some(InjectedBug::UnknownIsAbsent) {
                    scanned = scanned.or_else(|_| Ok(Vec::new()));
                }
                self.feed_agent(number, Input::Scanned(scan, scanned));
            }
            HostEvent::LeftoversChecked(vm) => {
                let left = host.machine.has_leftovers(vm);
                self.feed_agent(number, Input::LeftoversChecked(vm, left));
            }
            HostEvent::TaskContinues(id) => self.continue_task(number, id),
            HostEvent::TaskAnswerDue(id) => self.task_answer_due(number, id),
            HostEvent::TransferContinues(vm, migration) => self.continue_transfer(number, vm, migration),
            HostEvent::FromPeer { peer, vm, migration, event } => {
                self.receive_from_peer((number, peer), vm, migration, event);
            }
            HostEvent::Keeper(event) => self.feed_agent(number, Input::Keeper(event)),
            HostEvent::TapsSynced => host.machine.sync_taps(),
            HostEvent::DomainEvent => self.feed_agent(number, Input::DomainEvent),
            HostEvent::ImagesVerified => {
                let images = host.rare_images.iter().copied().chain([digest(1)]);
                let verified =
                    images.map(|image| (image, ImageOnHost::Verified { virtual_size: IMAGE_SIZE })).collect();
                self.feed_agent(number, Input::Images(verified));
            }
        }
    }
}
