//! Serial consoles of the VMs on this host. All output is recorded, even if no client is connected.
//!
//! QEMU connects to a socket of the daemon before its guest runs, and reconnects when the daemon was restarted. The
//! daemon always reads, so a guest never waits for clients. It keeps the last 64 KiB of each console in memory and writes
//! all output to rotated files. Clients read from memory, each at its own speed; one client at a time may write.
//!
//! A host has hundreds of consoles, so each uses only two file descriptors, a small task, and memory for the output that
//! it really has.

mod log;
mod scrollback;

use std::collections::{BTreeSet, HashMap};
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, lchown};
use std::os::unix::net::UnixListener as StdListener;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use berth_model::VmUid;
use tokio::io::Interest;
use tokio::net::{UnixListener, UnixStream};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;

use log::Logs;
use scrollback::{MAX_SCROLLBACK_BYTES, Scrollback};

/// Number of input messages that are queued for a guest that does not read: enough to paste a text.
const INPUT_QUEUE_LENGTH: usize = 4;
/// Pause after a failed `accept`, which fails only if the system lacks a resource.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Where consoles are stored.
#[derive(Clone, Debug)]
pub struct Options {
    /// Directory of the sockets that QEMU connects to.
    pub sockets_dir: PathBuf,
    /// Directory of the console logs.
    pub logs_dir: PathBuf,
    /// Maximum size of the log of each VM, in bytes.
    pub log_size: u64,
}

/// The serial consoles of one host.
#[derive(Debug)]
pub struct Consoles {
    options: Options,
    runtime: Handle,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    consoles: Mutex<HashMap<VmUid, (Arc<Console>, AbortHandle)>>,
    logs: Mutex<Logs>,
    pending_logs: Arc<PendingLogs>,
}

/// VMs with output that is not in their logs yet; `None` when the thread that writes logs must end.
#[derive(Debug)]
struct PendingLogs {
    vms: Mutex<Option<BTreeSet<VmUid>>>,
    changed: Condvar,
}

/// The serial console of one VM.
#[derive(Debug)]
pub struct Console {
    vm: VmUid,
    state: Mutex<State>,
    state_sender: watch::Sender<ConsoleState>,
    writer: watch::Sender<Option<Writer>>,
    lock_counter: AtomicU64,
    input_sender: mpsc::Sender<Vec<u8>>,
    pending_logs: Arc<PendingLogs>,
}

#[derive(Debug)]
struct State {
    scrollback: Scrollback,
    /// Position up to which the output was written to the log.
    logged_position: u64,
    /// Position at which the current or last run of the VM began.
    run_start: u64,
    /// Whether the next connection comes from a QEMU that was already running before the daemon restarted.
    continues_run: bool,
}

/// State of a console.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConsoleState {
    /// Position after the last byte.
    pub end: u64,
    /// Whether QEMU is connected, which means that the VM is running.
    pub is_running: bool,
}

/// The client that may write to a console.
#[derive(Clone, Debug)]
pub struct Writer {
    /// Name of the user, for messages.
    pub actor: String,
    pub since: Instant,
    session: Vec<u8>,
    lock_number: u64,
}

/// Permission to write to a console, until it is dropped or another session takes over.
#[derive(Debug)]
pub struct WriteLock {
    console: Arc<Console>,
    lock_number: u64,
}

impl Consoles {
    /// Opens the consoles of this host, and listens again for VMs that were running when the daemon stopped. Must be
    /// called within a tokio runtime, which then runs the consoles.
    pub fn open(options: Options) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o711).create(&options.sockets_dir)?;
        fs::set_permissions(&options.sockets_dir, Permissions::from_mode(0o711))?;
        let logs = Mutex::new(Logs::open(&options.logs_dir, options.log_size)?);
        let unwritten = Arc::new(PendingLogs { vms: Mutex::new(Some(BTreeSet::new())), changed: Condvar::new() });
        let shared = Arc::new(Shared { consoles: Mutex::default(), logs, pending_logs: unwritten });
        let writing = Arc::clone(&shared);
        std::thread::Builder::new().name("console-logs".into()).spawn(move || writing.write_logs())?;
        let consoles = Self { runtime: Handle::current(), options, shared };
        for entry in fs::read_dir(&consoles.options.sockets_dir)? {
            let name = entry?.file_name();
            let vm = name.to_str().and_then(|name| name.strip_suffix(".sock")).and_then(|vm| vm.parse().ok());
            if let Some(vm) = vm
                && let Err(error) = consoles.listen(vm, true)
            {
                tracing::error!(
                    vm.id = %vm, %error,
                    "cannot open the console socket; the VM has no console until its next start"
                );
            }
        }
        Ok(consoles)
    }

    /// Listens on the console socket of a VM. Returns its path, to which QEMU must connect when it starts.
    pub fn prepare(&self, vm: VmUid) -> io::Result<PathBuf> {
        self.listen(vm, false)
    }

    fn listen(&self, vm: VmUid, continues: bool) -> io::Result<PathBuf> {
        let path = self.socket_path(vm);
        let mut consoles = lock(&self.shared.consoles);
        if let Some((console, _)) = consoles.get(&vm) {
            lock(&console.state).continues_run = continues;
            return Ok(path);
        }
        let listener = listen(&path)?;
        let scrollback = log::restore_scrollback(&self.options.logs_dir, vm).unwrap_or_else(|error| {
            tracing::warn!(vm.id = %vm, %error, "cannot restore earlier console output from the log");
            Scrollback::default()
        });
        let (console, client_input) = Console::new(vm, scrollback, continues, Arc::clone(&self.shared.pending_logs));
        let console = Arc::new(console);
        let _inside = self.runtime.enter();
        let listener = UnixListener::from_std(listener)?;
        let task = self.runtime.spawn(Arc::clone(&console).serve(listener, client_input));
        consoles.insert(vm, (console, task.abort_handle()));
        Ok(path)
    }

    /// The console of a VM that was started on this host.
    pub fn of(&self, vm: VmUid) -> Option<Arc<Console>> {
        lock(&self.shared.consoles).get(&vm).map(|(console, _)| Arc::clone(console))
    }

    /// Deletes the socket and the log of a removed VM.
    pub fn remove(&self, vm: VmUid) -> io::Result<()> {
        if let Some((_, task)) = lock(&self.shared.consoles).remove(&vm) {
            task.abort();
        }
        lock(&self.shared.logs).remove(vm)?;
        match fs::remove_file(self.socket_path(vm)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    fn socket_path(&self, vm: VmUid) -> PathBuf {
        self.options.sockets_dir.join(format!("{vm}.sock"))
    }
}

impl Drop for Consoles {
    fn drop(&mut self) {
        for (_, task) in lock(&self.shared.consoles).values() {
            task.abort();
        }
        *lock(&self.shared.pending_logs.vms) = None;
        self.shared.pending_logs.changed.notify_all();
    }
}

impl Shared {
    /// Writes logs until the consoles are dropped. If the disk hangs, only this thread waits, and no guest.
    fn write_logs(&self) {
        let _guard = berth_telemetry::tasks::ExitOnPanic::new("console logs");
        let mut fails = false;
        while let Some(vm) = self.pending_logs.wait_for_next() {
            // Locked before the lookup of the console, so that a deleted log is not created again.
            let mut logs = lock(&self.logs);
            let console = lock(&self.consoles).get(&vm).map(|(console, _)| Arc::clone(console));
            let Some((position, bytes)) = console.map(|console| console.take_unlogged_output()) else { continue };
            let outcome = logs.append(vm, position, &bytes);
            drop(logs);
            match outcome {
                Ok(()) => fails = false,
                Err(error) if !fails => {
                    fails = true;
                    tracing::error!(vm.id = %vm, %error, "cannot write console logs; new output is missing there");
                }
                Err(_) => {}
            }
        }
    }
}

impl PendingLogs {
    fn add(&self, vm: VmUid) {
        if let Some(vms) = &mut *lock(&self.vms)
            && vms.insert(vm)
        {
            self.changed.notify_one();
        }
    }

    fn wait_for_next(&self) -> Option<VmUid> {
        let mut vms = lock(&self.vms);
        loop {
            if let Some(vm) = vms.as_mut()?.pop_first() {
                return Some(vm);
            }
            vms = self.changed.wait(vms).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

impl Console {
    fn new(
        vm: VmUid,
        scrollback: Scrollback,
        continues: bool,
        unwritten: Arc<PendingLogs>,
    ) -> (Self, mpsc::Receiver<Vec<u8>>) {
        let (typing, client_input) = mpsc::channel(INPUT_QUEUE_LENGTH);
        let end = scrollback.end();
        let console = Self {
            vm,
            // A VM that is still running may have started long ago, so all recorded output may belong to its run.
            state: Mutex::new(State {
                run_start: scrollback.oldest_position(),
                logged_position: end,
                scrollback,
                continues_run: continues,
            }),
            state_sender: watch::Sender::new(ConsoleState { end, is_running: false }),
            writer: watch::Sender::new(None),
            lock_counter: AtomicU64::new(0),
            input_sender: typing,
            pending_logs: unwritten,
        };
        (console, client_input)
    }

    /// Position at which the current or last run began, or the oldest recorded position if that is later.
    pub fn run_start(&self) -> u64 {
        let state = lock(&self.state);
        state.run_start.max(state.scrollback.oldest_position())
    }

    /// Position of the oldest recorded byte.
    pub fn oldest_position(&self) -> u64 {
        lock(&self.state).scrollback.oldest_position()
    }

    /// Up to `max` bytes from `position`, and the position of the first of them. It is later than `position` if older
    /// output was discarded.
    pub fn read(&self, position: u64, max: usize) -> (u64, Vec<u8>) {
        lock(&self.state).scrollback.read(position, max)
    }

    /// Notifies about changes of the console's state.
    pub fn watch(&self) -> watch::Receiver<ConsoleState> {
        self.state_sender.subscribe()
    }

    /// Gives `session` permission to write. Fails with the current writer if that is another session and `take_over` is
    /// false.
    pub fn lock_for_writing(
        self: &Arc<Self>,
        session: &[u8],
        actor: &str,
        take_over: bool,
    ) -> Result<WriteLock, Writer> {
        let number = self.lock_counter.fetch_add(1, Ordering::Relaxed) + 1;
        let mut refused = None;
        self.writer.send_if_modified(|holder| {
            let is_own = |mutex: &Writer| !session.is_empty() && mutex.session == session;
            refused = holder.clone().filter(|mutex| !take_over && !is_own(mutex));
            if refused.is_none() {
                let session = session.to_vec();
                *holder = Some(Writer { actor: actor.to_owned(), since: Instant::now(), session, lock_number: number });
            }
            refused.is_none()
        });
        match refused {
            Some(holder) => Err(holder),
            None => Ok(WriteLock { console: Arc::clone(self), lock_number: number }),
        }
    }

    fn take_unlogged_output(&self) -> (u64, Vec<u8>) {
        let mut state = lock(&self.state);
        let (from, bytes) = state.scrollback.read(state.logged_position, MAX_SCROLLBACK_BYTES);
        state.logged_position = from + bytes.len() as u64;
        (from, bytes)
    }

    /// Serves the connections of one QEMU after another.
    async fn serve(self: Arc<Self>, listener: UnixListener, mut client_input: mpsc::Receiver<Vec<u8>>) {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => {
                    // Discard input that was typed for an earlier run.
                    while client_input.try_recv().is_ok() {}
                    self.mark_run_started();
                    if let Err(error) = self.forward_data(&stream, &mut client_input).await {
                        tracing::debug!(vm.id = %self.vm, %error, "the console connection failed");
                    }
                    self.state_sender.send_modify(|state| state.is_running = false);
                }
                Err(error) => {
                    tracing::error!(vm.id = %self.vm, %error, "cannot accept QEMU's connection to the console; retrying");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    fn mark_run_started(&self) {
        let mut state = lock(&self.state);
        if !std::mem::take(&mut state.continues_run) {
            state.run_start = state.scrollback.end();
        }
        drop(state);
        self.state_sender.send_modify(|state| state.is_running = true);
    }

    /// Transfers data in both directions until QEMU ends.
    async fn forward_data(&self, stream: &UnixStream, client_input: &mut mpsc::Receiver<Vec<u8>>) -> io::Result<()> {
        let mut input: Vec<u8> = Vec::new();
        loop {
            let interest = if input.is_empty() { Interest::READABLE } else { Interest::READABLE | Interest::WRITABLE };
            tokio::select! {
                ready = stream.ready(interest) => {
                    let ready = ready?;
                    if ready.is_readable() && self.read_output(stream)? {
                        return Ok(());
                    }
                    if ready.is_writable() && !input.is_empty() {
                        match stream.try_write(&input) {
                            Ok(count) => drop(input.drain(..count)),
                            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                            Err(error) => return Err(error),
                        }
                    }
                }
                piece = client_input.recv(), if input.is_empty() => input = piece.unwrap_or_default(),
            }
        }
    }

    /// Reads the guest's output; returns true at its end. The buffer is on the stack, so that an idle console uses no
    /// memory for it.
    fn read_output(&self, stream: &UnixStream) -> io::Result<bool> {
        let mut buffer = [0; 8 << 10];
        match stream.try_read(&mut buffer) {
            Ok(0) => Ok(true),
            Ok(count) => {
                let end = {
                    let mut state = lock(&self.state);
                    state.scrollback.push(&buffer[..count]);
                    state.scrollback.end()
                };
                self.state_sender.send_modify(|state| state.end = end);
                self.pending_logs.add(self.vm);
                Ok(false)
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
            Err(error) => Err(error),
        }
    }
}

impl WriteLock {
    /// Sends input to the guest, and waits while its queue is full. Returns false if another session has taken over.
    pub async fn write(&self, data: Vec<u8>) -> bool {
        let holds = self.console.writer.borrow().as_ref().is_some_and(|holder| holder.lock_number == self.lock_number);
        // The receiving task lives as long as the console.
        holds && self.console.input_sender.send(data).await.is_ok()
    }

    /// Waits until another session takes over, and returns the name of its user.
    pub async fn wait_for_takeover(&self) -> String {
        let mut holder = self.console.writer.subscribe();
        let is_other =
            |writer: &Option<Writer>| writer.as_ref().is_none_or(|writer| writer.lock_number != self.lock_number);
        let writer = holder.wait_for(is_other).await;
        let by = writer
            .map(|writer| writer.as_ref().map_or_else(|| "another session".to_owned(), |writer| writer.actor.clone()));
        match by {
            Ok(by) => by,
            Err(_) => std::future::pending().await,
        }
    }
}

impl Drop for WriteLock {
    fn drop(&mut self) {
        self.console.writer.send_if_modified(|holder| {
            let is_own = holder.as_ref().is_some_and(|writer| writer.lock_number == self.lock_number);
            if is_own {
                *holder = None;
            }
            is_own
        });
    }
}

/// Creates the listening socket at `path` again. It keeps the owner of the previous socket, because the VM's QEMU may be
/// waiting to reconnect.
fn listen(path: &Path) -> io::Result<StdListener> {
    let before = match fs::symlink_metadata(path) {
        Ok(found) => {
            fs::remove_file(path)?;
            Some((found.uid(), found.gid()))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(error),
    };
    let listener = StdListener::bind(path)?;
    listener.set_nonblocking(true)?;
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    if let Some((user, group)) = before {
        lchown(path, Some(user), Some(group))?;
    }
    Ok(listener)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
