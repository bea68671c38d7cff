//! The loop of the keeper. Whatever may block, a pool or the daemon, has a thread of its own.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, SyncSender};
use std::thread;
use std::time::Duration;

use berth_host::clock::BootTime;
use berth_host::keeper::{Keeper, KeeperAction};
use berth_model::Millis;
use berth_model::failover::{FailoverTimes, KeeperStatus, Slot};
use berth_rbd::Connections;
use nix::sys::signal::{SigSet, Signal};

use crate::protocol::{FromKeeper, ToKeeper, encode_line, socket_path};
use crate::watchdog::Watchdog;
use crate::{qemu, slots};

const FEED_INTERVAL: Duration = Duration::from_millis(250);
/// Without a lease: shorter than a QEMU needs to start, so that a start which has hung until now runs no guest.
const KILL_INTERVAL: Duration = Duration::from_millis(50);
/// Each failed attempt to arm a watchdog leaves a line in the kernel's log.
const ARM_RETRY_DELAY: Millis = Millis::seconds(5);
/// A first count that takes longer is reported as a problem.
const FIRST_COUNT_TIMEOUT: Millis = Millis::seconds(10);
/// A few threads send one event each and then wait.
const EVENT_QUEUE_LENGTH: usize = 64;

#[derive(Clone, Debug)]
pub struct Options {
    /// For socket and state. It must be in memory, so that it ends with the boot.
    pub dir: PathBuf,
    /// Where the daemon keeps the keys for Ceph.
    pub ceph_dir: PathBuf,
    pub watchdog: PathBuf,
}

enum Event {
    Connected(UnixStream),
    Message(ToKeeper),
    Disconnected,
    Counted { slot: Slot, began_at: BootTime, is_revoked: io::Result<bool> },
    Stop,
}

/// The thread that raises one counter. It ends when this value is dropped.
struct Counter {
    /// Time between two raises of the counter, in milliseconds.
    interval: Arc<AtomicU64>,
    started_at: BootTime,
    /// None before the first result.
    last_result: Option<Result<(), String>>,
}

struct Daemon {
    stream: UnixStream,
    order_number: u64,
    last_sent: Option<FromKeeper>,
}

struct Process {
    keeper: Keeper,
    /// As it is in `state_file`.
    stored: Keeper,
    state_file: PathBuf,
    ceph_dir: PathBuf,
    watchdog: Watchdog,
    /// Why the watchdog has failed at the last attempt, and when that was.
    watchdog_problem: Option<(String, BootTime)>,
    is_fed: bool,
    counters: BTreeMap<Slot, Counter>,
    daemon: Option<Daemon>,
    events: SyncSender<Event>,
    last_action: KeeperAction,
}

/// Runs until SIGTERM or SIGINT. Must be called before the process has other threads. `ready` is called when the daemon
/// can connect.
pub fn run(options: Options, ready: impl FnOnce()) -> io::Result<()> {
    let Options { dir, ceph_dir, watchdog } = options;
    // QEMU must be able to enter the directories above.
    DirBuilder::new().recursive(true).mode(0o711).create(dir.parent().unwrap_or(&dir))?;
    DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
    let lock = File::create(dir.join("lock"))?;
    lock.try_lock().map_err(|_| io::Error::other(format!("another keeper uses {}", dir.display())))?;
    let state_file = dir.join("state.json");
    let keeper: Keeper = match fs::read(&state_file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Keeper::default(),
        json => serde_json::from_slice(&json?)?,
    };
    let (events, receiver) = mpsc::sync_channel(EVENT_QUEUE_LENGTH);
    let signals = SigSet::from_iter([Signal::SIGTERM, Signal::SIGINT]);
    signals.thread_block()?;
    let stop = events.clone();
    thread::spawn(move || signals.wait().is_ok() && stop.send(Event::Stop).is_ok());
    // Under another name first, so that the daemon never finds the socket missing.
    let new_socket = dir.join("socket.new");
    let _ = fs::remove_file(&new_socket);
    let (listener, messages) = (UnixListener::bind(&new_socket)?, events.clone());
    fs::rename(new_socket, socket_path(&dir))?;
    thread::spawn(move || serve(&listener, &messages));
    let mut process = Process {
        stored: keeper.clone(),
        keeper,
        state_file,
        ceph_dir,
        watchdog: Watchdog::new(watchdog),
        watchdog_problem: None,
        is_fed: false,
        counters: BTreeMap::new(),
        daemon: None,
        events,
        last_action: KeeperAction::Rest,
    };
    ready();
    loop {
        let pause = process.act()?;
        match receiver.recv_timeout(pause) {
            Ok(Event::Stop) => return process.stop(),
            Ok(event) => process.handle(event),
            Err(_) => {}
        }
    }
}

fn now() -> BootTime {
    BootTime::from_millis(u64::try_from(berth_hostsys::time_since_boot().as_millis()).unwrap_or(u64::MAX))
}

/// Serves one daemon after the other.
fn serve(listener: &UnixListener, events: &SyncSender<Event>) -> Option<()> {
    for stream in listener.incoming().flatten() {
        let Ok(writer) = stream.try_clone() else { continue };
        events.send(Event::Connected(writer)).ok()?;
        for message in BufReader::new(stream).lines().map_while(|line| serde_json::from_str(&line.ok()?).ok()) {
            events.send(Event::Message(message)).ok()?;
        }
        events.send(Event::Disconnected).ok()?;
    }
    None
}

impl Process {
    fn handle(&mut self, event: Event) {
        match event {
            Event::Connected(stream) => {
                let has_timeout = stream.set_write_timeout(Some(KILL_INTERVAL)).is_ok();
                self.daemon = has_timeout.then_some(Daemon { stream, order_number: 0, last_sent: None });
            }
            Event::Message(ToKeeper { order_number, order, proof_at }) => {
                if let Some(daemon) = self.daemon.as_mut().filter(|_| order_number > 0) {
                    daemon.order_number = order_number;
                    self.keeper.set_order(order);
                }
                if let Some(at) = proof_at {
                    self.keeper.record_proof(BootTime::from_millis(at));
                }
            }
            Event::Disconnected | Event::Stop => self.daemon = None,
            Event::Counted { slot, began_at, is_revoked } => {
                let result = match is_revoked {
                    Ok(false) => Ok(()),
                    Ok(true) => Err(format!("the leader has revoked its slot in pool {}", slot.pool)),
                    Err(error) => Err(format!("it cannot write to pool {} with direct I/O: {error}", slot.pool)),
                };
                if result.is_ok() {
                    self.keeper.record_count(&slot, began_at);
                }
                if let Some(counter) = self.counters.get_mut(&slot) {
                    if let Some(problem) =
                        result.as_ref().err().filter(|_| counter.last_result.as_ref() != Some(&result))
                    {
                        tracing::warn!("a slot gives the keeper no lease: {problem}");
                    }
                    counter.last_result = Some(result.clone());
                }
            }
        }
    }

    /// Returns how long it may wait for the next event.
    fn act(&mut self) -> io::Result<Duration> {
        let now = now();
        let action = self.keeper.action(now);
        match action {
            KeeperAction::Rest => {}
            KeeperAction::Arm(timeout) => self.arm(timeout, now),
            KeeperAction::Feed => self.feed(),
            KeeperAction::KillVms => {
                if self.keeper.order().is_some_and(|order| qemu::kill_all(&order.vms).is_ok_and(|left| left == 0)) {
                    self.feed();
                }
            }
            KeeperAction::Disarm => self.disarm(now),
        }
        self.log_change(action);
        self.update_counters(now);
        self.store()?;
        self.answer(now);
        Ok(if action == KeeperAction::KillVms { KILL_INTERVAL } else { FEED_INTERVAL })
    }

    fn may_retry(&self, now: BootTime) -> bool {
        self.watchdog_problem.as_ref().is_none_or(|(_, at)| now >= at.plus(ARM_RETRY_DELAY))
    }

    fn arm(&mut self, timeout: Millis, now: BootTime) {
        if self.may_retry(now) {
            self.watchdog_problem = self.watchdog.feed(timeout).err().map(|problem| (problem, now));
            if self.watchdog_problem.is_none() {
                self.keeper.watchdog_armed(timeout);
            }
        }
        // If only the change of its timeout has failed, the watchdog goes on as it was.
        self.feed();
    }

    fn feed(&mut self) {
        let Some(timeout) = self.keeper.watchdog() else { return };
        let result = self.watchdog.feed(timeout);
        self.is_fed = result.is_ok();
        if let Err(problem) = result {
            self.watchdog_problem = Some((problem, now()));
        }
    }

    fn disarm(&mut self, now: BootTime) {
        let Some(timeout) = self.keeper.watchdog() else { return };
        self.watchdog_problem = self.watchdog.disarm(timeout).err().map(|problem| (problem, now));
        if self.watchdog_problem.is_none() {
            self.keeper.watchdog_disarmed();
        }
    }

    /// After the action, because the log may block.
    fn log_change(&mut self, action: KeeperAction) {
        match (std::mem::replace(&mut self.last_action, action), action) {
            (before, _) if before == action => {}
            (_, KeeperAction::KillVms) => {
                tracing::error!(
                    "the lease has expired: this host reaches neither leader nor pool; killing its protected VMs"
                );
            }
            (_, KeeperAction::Feed) => tracing::info!("the keeper has a lease, and feeds the watchdog"),
            (_, KeeperAction::Disarm) => tracing::info!("the keeper disarms the watchdog"),
            (_, KeeperAction::Rest | KeeperAction::Arm(_)) => {}
        }
    }

    fn update_counters(&mut self, now: BootTime) {
        let Some(order) = self.keeper.order() else { return self.counters.clear() };
        let interval = FailoverTimes { lease: order.lease }.count_interval();
        self.counters.retain(|slot, _| order.slots.contains(slot));
        for slot in &order.slots {
            let start = || {
                start_counter(slot.clone(), Connections::new(self.ceph_dir.clone()), interval, self.events.clone(), now)
            };
            self.counters.entry(slot.clone()).or_insert_with(start).interval.store(interval.0, Ordering::Relaxed);
        }
    }

    fn store(&mut self) -> io::Result<()> {
        if self.stored != self.keeper {
            let new_file = self.state_file.with_extension("new");
            fs::write(&new_file, encode_line(&self.keeper))?;
            fs::rename(new_file, &self.state_file)?;
            self.stored = self.keeper.clone();
        }
        Ok(())
    }

    fn status(&self, now: BootTime) -> KeeperStatus {
        let of_watchdog = self.watchdog_problem.as_ref().map(|(problem, _)| problem.clone());
        if let Some(reason) = of_watchdog.clone().filter(|_| self.keeper.watchdog().is_some() && !self.is_fed) {
            return KeeperStatus::Unable { reason };
        }
        let of_counter = |(slot, counter): (&Slot, &Counter)| match &counter.last_result {
            Some(result) => result.clone().err(),
            None if now.since(counter.started_at) < FIRST_COUNT_TIMEOUT => None,
            None => Some(format!("pool {} does not answer", slot.pool)),
        };
        self.keeper.status(of_watchdog.or_else(|| self.counters.iter().find_map(of_counter)).as_deref())
    }

    fn answer(&mut self, now: BootTime) {
        let status = self.status(now);
        let Some(daemon) = &mut self.daemon else { return };
        let answer = FromKeeper { order_number: daemon.order_number, status };
        if daemon.last_sent.as_ref() != Some(&answer) && daemon.stream.write_all(&encode_line(&answer)).is_err() {
            // The daemon connects again.
            let _ = daemon.stream.shutdown(std::net::Shutdown::Both);
        }
        daemon.last_sent = Some(answer);
    }

    /// The leader still relies on this keeper, so the watchdog stops only if no protected VM runs or can start.
    fn stop(&mut self) -> io::Result<()> {
        let (Some(order), Some(_)) = (self.keeper.order(), self.keeper.watchdog()) else { return Ok(()) };
        if self.daemon.is_some() || !qemu::find("/proc".as_ref(), &order.vms)?.is_empty() {
            tracing::warn!(
                "the watchdog resets this host unless the keeper starts again at once; suspend failover first"
            );
            return Ok(());
        }
        self.disarm(now());
        self.store()
    }
}

fn start_counter(
    slot: Slot,
    ceph: Connections,
    interval: Millis,
    events: SyncSender<Event>,
    started_at: BootTime,
) -> Counter {
    let interval = Arc::new(AtomicU64::new(interval.0));
    let shared = Arc::downgrade(&interval);
    thread::spawn(move || {
        while let Some(interval) = shared.upgrade().map(|interval| Millis(interval.load(Ordering::Relaxed))) {
            let began_at = now();
            // The clock gives a value that no earlier keeper of this boot has used.
            let is_revoked = slots::count(&slot, began_at.as_millis(), &ceph);
            if events.send(Event::Counted { slot: slot.clone(), began_at, is_revoked }).is_err() {
                return;
            }
            thread::sleep(Duration::from_millis(began_at.plus(interval).since(now()).0));
        }
    });
    Counter { interval, started_at, last_result: None }
}
