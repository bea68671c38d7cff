//! Lifecycle events of domains, which tell the daemon when to scan.
//!
//! An event identifies a VM only by the name of its domain and is only a hint; the state comes from a scan. Events are
//! lost while libvirtd is not running, so every new connection begins with [`LibvirtEvent::Connected`], after which all domains
//! must be scanned.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use berth_model::VmUid;
use virt_sys as sys;

use crate::connection::{Connection, init_libvirt};
use crate::ffi;
use crate::metadata;

/// Pause between attempts to connect.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// How often an idle connection is checked, because libvirt drivers that run inside the process do not report its end.
const ALIVE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Kind of a lifecycle event.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum LifecycleEvent {
    /// The domain was defined, undefined or changed.
    DefinitionChanged,
    /// The domain started to run.
    Started,
    /// The domain was paused or resumed.
    PausedOrResumed,
    /// The guest is shutting down or has shut down; QEMU is still running.
    Shutdown,
    Stopped,
    /// The guest released a device, which is now detached.
    Unplugged,
    /// The domain crashed, or the event is unknown to this version.
    Other,
}

/// A notification about domains.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum LibvirtEvent {
    /// Events arrive from now on. Earlier ones may be lost, so scan all domains.
    Connected,
    /// The connection was lost. The subscription reconnects by itself.
    Disconnected,
    /// Something happened to a domain with a name like ours.
    Domain {
        /// The VM, according to the domain's name.
        vm: VmUid,
        lifecycle: LifecycleEvent,
    },
}

/// A running subscription. It ends when it is dropped; one more event may still arrive.
#[derive(Debug)]
pub struct EventSubscription {
    message_tx: mpsc::Sender<WatcherMessage>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum WatcherMessage {
    Stop,
    /// The connection with this number was closed.
    Closed(u64),
}

impl EventSubscription {
    /// Calls `handler` for each event, on separate threads, until the subscription is dropped. Never fails: if libvirt is
    /// not available, it keeps trying to connect.
    ///
    /// The handler must return quickly and must not call libvirt, because it blocks all events of the process.
    pub fn start(uri: &str, handler: impl Fn(LibvirtEvent) + Send + Sync + 'static) -> Self {
        init_libvirt();
        let (signals, received) = mpsc::channel();
        let watcher = Watcher {
            uri: uri.to_owned(),
            handler: Arc::new(handler),
            message_tx: signals.clone(),
            message_rx: received,
        };
        let run = move || {
            let _guard = berth_telemetry::tasks::ExitOnPanic::new("events of libvirt");
            watcher.run();
        };
        if let Err(error) = thread::Builder::new().name("libvirt-watch".to_owned()).spawn(run) {
            tracing::error!(%error, "cannot start the thread for libvirt events; only scans will notice changes");
        }
        Self { message_tx: signals }
    }
}

impl Drop for EventSubscription {
    fn drop(&mut self) {
        let _ = self.message_tx.send(WatcherMessage::Stop); // fails if its thread has ended
    }
}

struct Watcher<H> {
    uri: String,
    handler: Arc<H>,
    message_tx: mpsc::Sender<WatcherMessage>,
    message_rx: mpsc::Receiver<WatcherMessage>,
}

impl<H: Fn(LibvirtEvent) + Send + Sync + 'static> Watcher<H> {
    fn run(self) {
        let mut is_logged = false;
        for number in 0_u64.. {
            match SubscribedConnection::open(&self.uri, number, &self.handler, &self.message_tx) {
                Ok(subscription) => {
                    is_logged = false;
                    (self.handler)(LibvirtEvent::Connected);
                    if self.wait_until_closed(&subscription, number) == WatcherMessage::Stop {
                        return;
                    }
                    tracing::warn!(uri = self.uri, "lost the connection to libvirt; events may be missed");
                    (self.handler)(LibvirtEvent::Disconnected);
                }
                // Logged as a warning once, then at debug level until the next success.
                Err(error) if is_logged => tracing::debug!(uri = self.uri, %error, "libvirt is still unreachable"),
                Err(error) => {
                    is_logged = true;
                    tracing::warn!(uri = self.uri, %error, "cannot connect to libvirt for events; retrying");
                }
            }
            let pause_ends = Instant::now() + RECONNECT_DELAY;
            while let Some(left) = pause_ends.checked_duration_since(Instant::now()) {
                match self.message_rx.recv_timeout(left) {
                    Ok(WatcherMessage::Stop) | Err(RecvTimeoutError::Disconnected) => return,
                    Ok(WatcherMessage::Closed(_)) | Err(RecvTimeoutError::Timeout) => {}
                }
            }
        }
    }

    /// Waits until this connection is closed or the subscription is dropped.
    fn wait_until_closed(&self, subscription: &SubscribedConnection, number: u64) -> WatcherMessage {
        loop {
            match self.message_rx.recv_timeout(ALIVE_CHECK_INTERVAL) {
                Ok(WatcherMessage::Stop) | Err(RecvTimeoutError::Disconnected) => return WatcherMessage::Stop,
                Ok(WatcherMessage::Closed(closed_number)) if closed_number == number => {
                    return WatcherMessage::Closed(number);
                }
                Ok(WatcherMessage::Closed(_)) => {} // a late signal of an earlier connection
                Err(RecvTimeoutError::Timeout) => {
                    if !subscription.connection.is_alive().unwrap_or(false) {
                        return WatcherMessage::Closed(number);
                    }
                }
            }
        }
    }
}

/// A connection with its callbacks.
struct SubscribedConnection {
    connection: Connection,
    lifecycle_callback_id: i32,
    removal_callback_id: i32,
    has_close_handler: bool,
}

impl SubscribedConnection {
    fn open<H: Fn(LibvirtEvent) + Send + Sync + 'static>(
        uri: &str,
        number: u64,
        handler: &Arc<H>,
        signals: &mpsc::Sender<WatcherMessage>,
    ) -> Result<Self, virt::error::Error> {
        let connection = Connection::open(uri)?;
        let (handler, unplugged) = (Arc::clone(handler), Arc::clone(handler));
        let on_event = move |raw: ffi::RawEvent| {
            if let Some(vm) = metadata::vm_of_name(&raw.domain_name) {
                let what = to_lifecycle_event(raw.event);
                tracing::debug!(vm.id = %vm, ?what, detail = raw.detail, "libvirt event");
                handler(LibvirtEvent::Domain { vm, lifecycle: what });
            }
        };
        let lifecycle = ffi::register_lifecycle(&connection, Box::new(on_event))?;
        let removed = move |domain_name: String| {
            if let Some(vm) = metadata::vm_of_name(&domain_name) {
                unplugged(LibvirtEvent::Domain { vm, lifecycle: LifecycleEvent::Unplugged });
            }
        };
        let removal = ffi::register_device_removal(&connection, Box::new(removed))?;
        let signals = signals.clone();
        let closed = move |_reason| {
            let _ = signals.send(WatcherMessage::Closed(number)); // fails if the subscription has ended
        };
        let has_close = ffi::register_close(&connection, Box::new(closed)).is_ok();
        Ok(Self {
            connection,
            lifecycle_callback_id: lifecycle,
            removal_callback_id: removal,
            has_close_handler: has_close,
        })
    }
}

impl Drop for SubscribedConnection {
    fn drop(&mut self) {
        for subscription in [self.lifecycle_callback_id, self.removal_callback_id] {
            if let Err(error) = ffi::deregister(&self.connection, subscription) {
                tracing::debug!(%error, "cannot end an event subscription"); // it ended with its connection
            }
        }
        if self.has_close_handler {
            ffi::deregister_close(&self.connection);
        }
    }
}

fn to_lifecycle_event(event: u32) -> LifecycleEvent {
    match event {
        sys::VIR_DOMAIN_EVENT_DEFINED | sys::VIR_DOMAIN_EVENT_UNDEFINED => LifecycleEvent::DefinitionChanged,
        sys::VIR_DOMAIN_EVENT_STARTED => LifecycleEvent::Started,
        sys::VIR_DOMAIN_EVENT_SUSPENDED | sys::VIR_DOMAIN_EVENT_RESUMED | sys::VIR_DOMAIN_EVENT_PMSUSPENDED => {
            LifecycleEvent::PausedOrResumed
        }
        sys::VIR_DOMAIN_EVENT_SHUTDOWN => LifecycleEvent::Shutdown,
        sys::VIR_DOMAIN_EVENT_STOPPED => LifecycleEvent::Stopped,
        _ => LifecycleEvent::Other,
    }
}
