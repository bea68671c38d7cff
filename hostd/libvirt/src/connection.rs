//! Connections to libvirt. Each has one purpose, is opened when needed and reopened when lost, and its calls have a time
//! limit.
//!
//! libvirtd processes at most five calls per connection at the same time (`max_client_requests`), so operations, scans,
//! events and guest access use separate connections. Every call runs on its own thread and is abandoned after its time
//! limit, so that a libvirtd that hangs blocks a few threads but not the daemon. The number of running calls is limited.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Once, PoisonError, mpsc};
use std::thread;
use std::time::Duration;

use berth_host::backend::BackendError;
use virt::connect::Connect;
use virt::error::{Error, ErrorDomain, ErrorNumber};

/// Maximum number of running calls on a connection; further calls fail. The daemon never makes that many, so only hanging
/// calls can reach the limit.
const MAX_PENDING_CALLS: usize = 32;
/// A further call gets a new connection, because all of these may hang.
const CALLS_PER_CONNECTION: usize = 5;

/// Seconds between keepalive messages, and how many may stay unanswered. A dead libvirtd is detected within 20 s.
const KEEPALIVE_INTERVAL_AND_COUNT: (i32, u32) = (5, 3);

/// Starts libvirt's event loop for this process, and stops libvirt from printing errors itself. Must be called before a
/// connection is opened.
pub(crate) fn init_libvirt() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        virt::error::clear_error_callback();
        if let Err(error) = virt::event::event_register_default_impl() {
            tracing::error!(%error, "cannot register libvirt's event loop; only scans will notice changes of VMs");
            return;
        }
        let run = || loop {
            if let Err(error) = virt::event::event_run_default_impl() {
                tracing::error!(%error, "libvirt's event loop reported an error");
                thread::sleep(Duration::from_millis(100)); // limits the load if every iteration fails
            }
        };
        thread::Builder::new()
            .name("libvirt-events".to_owned())
            .spawn(run)
            .expect("a thread can be started at start-up");
    });
}

/// An open connection, which closes when it is dropped.
#[derive(Debug)]
pub(crate) struct Connection(Connect);

impl Connection {
    /// Opens a connection. Blocks while libvirtd hangs.
    pub(crate) fn open(uri: &str) -> Result<Self, Error> {
        init_libvirt();
        let connect = Connect::open(Some(uri))?;
        let connection = Self(connect);
        if let Err(error) = connection.set_keep_alive(KEEPALIVE_INTERVAL_AND_COUNT.0, KEEPALIVE_INTERVAL_AND_COUNT.1) {
            tracing::debug!(%error, uri, "this connection has no keepalive"); // not supported by drivers inside the process
        }
        Ok(connection)
    }
}

impl std::ops::Deref for Connection {
    type Target = Connect;

    fn deref(&self) -> &Connect {
        &self.0
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Err(error) = self.0.close() {
            tracing::debug!(%error, "cannot close a libvirt connection");
        }
    }
}

/// A connection that is opened by its first call.
#[derive(Clone, Debug)]
pub(crate) struct LazyConnection {
    shared: Arc<SharedConnection>,
}

#[derive(Debug)]
struct SharedConnection {
    uri: String,
    purpose: &'static str,
    connection: Mutex<Option<Arc<Connection>>>,
    pending_calls: AtomicUsize,
}

impl LazyConnection {
    pub(crate) fn new(uri: &str, purpose: &'static str) -> Self {
        let shared = Mutex::new(None);
        Self {
            shared: Arc::new(SharedConnection {
                uri: uri.to_owned(),
                purpose,
                connection: shared,
                pending_calls: AtomicUsize::new(0),
            }),
        }
    }

    /// Runs `work` with the connection, for at most `limit`.
    ///
    /// After the limit, returns [`BackendError::Unreachable`]. Then it is unknown whether the work took effect. The next
    /// call opens a new connection.
    pub(crate) fn call<T: Send + 'static>(
        &self,
        limit: Duration,
        work: impl FnOnce(&Arc<Connection>) -> Result<T, BackendError> + Send + 'static,
    ) -> Result<T, BackendError> {
        let Some(place) = CallGuard::try_acquire(&self.shared) else {
            return Err(self.shared.unreachable_error(format!("{MAX_PENDING_CALLS} earlier calls still hang")));
        };
        let (answer, answered) = mpsc::sync_channel(1);
        let run = move || {
            let shared = Arc::clone(&place.0);
            let outcome = shared.connection().and_then(|connection| {
                let outcome = work(&connection);
                if !connection.is_alive().unwrap_or(false) {
                    shared.drop_connection();
                }
                outcome
            });
            drop(place);
            let _ = answer.send(outcome); // fails if the caller has given up
        };
        thread::Builder::new()
            .name(format!("libvirt-{}", self.shared.purpose))
            .spawn(run)
            .map_err(|error| self.shared.unreachable_error(format!("cannot start a thread for the call: {error}")))?;
        match answered.recv_timeout(limit) {
            Ok(outcome) => outcome,
            Err(mpsc::RecvTimeoutError::Timeout) => {
                self.shared.drop_connection();
                Err(self.shared.unreachable_error(format!("the call took longer than {} s", limit.as_secs())))
            }
            Err(mpsc::RecvTimeoutError::Disconnected) => {
                Err(self.shared.unreachable_error("the call panicked; see the log".to_owned()))
            }
        }
    }

    /// Converts a libvirt error. Closes the connection if it was lost.
    pub(crate) fn backend_error(&self, reason: &'static str, what: &str, error: &Error) -> BackendError {
        if is_connection_loss(error) {
            self.shared.drop_connection();
            return self.shared.unreachable_error(truncated(error.message()));
        }
        BackendError::Failed { reason, operation: what.to_owned(), message: truncated(error.message()) }
    }
}

/// Counts a running call until it is dropped.
struct CallGuard(Arc<SharedConnection>);

impl CallGuard {
    fn try_acquire(shared: &Arc<SharedConnection>) -> Option<Self> {
        let before = shared.pending_calls.fetch_add(1, Ordering::Relaxed);
        let place = Self(Arc::clone(shared));
        (before < MAX_PENDING_CALLS).then_some(place)
    }
}

impl Drop for CallGuard {
    fn drop(&mut self) {
        self.0.pending_calls.fetch_sub(1, Ordering::Relaxed);
    }
}

impl SharedConnection {
    fn connection(&self) -> Result<Arc<Connection>, BackendError> {
        let mut shared = self.connection.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(connection) = shared.as_ref()
            && Arc::strong_count(connection) <= CALLS_PER_CONNECTION
            && connection.is_alive().unwrap_or(false)
        {
            return Ok(Arc::clone(connection));
        }
        *shared = None;
        let opened = Connection::open(&self.uri).map_err(|error| self.unreachable_error(truncated(error.message())))?;
        let connection = Arc::new(opened);
        *shared = Some(Arc::clone(&connection));
        Ok(connection)
    }

    /// Makes the next call open a new connection. Does not wait for the lock: whoever holds it is already opening one.
    fn drop_connection(&self) {
        if let Ok(mut shared) = self.connection.try_lock() {
            *shared = None;
        }
    }

    fn unreachable_error(&self, reason: String) -> BackendError {
        BackendError::Unreachable { target: format!("libvirt at {}", self.uri), message: reason }
    }
}

/// Whether the error means that the connection was lost, and not that libvirt rejected a call.
pub(crate) fn is_connection_loss(error: &Error) -> bool {
    matches!(error.code(), ErrorNumber::NoConnect | ErrorNumber::InvalidConn | ErrorNumber::Rpc)
        || (error.domain() == ErrorDomain::Rpc
            && matches!(error.code(), ErrorNumber::InternalError | ErrorNumber::SystemError))
}

/// Limits the length of an error message, because libvirt may include all output of QEMU.
pub(crate) fn truncated(text: &str) -> String {
    const MAX_CHARS: usize = 2000;
    if text.chars().count() <= MAX_CHARS {
        return text.trim_end().to_owned();
    }
    let mut kept: String = text.chars().take(MAX_CHARS).collect();
    kept.push('…');
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hanging_calls_time_out_and_are_limited() {
        let link = LazyConnection::new("test:///default", "test");
        let (release, released) = mpsc::channel::<()>();
        let gate = Arc::new(Mutex::new(released));
        for _ in 0..MAX_PENDING_CALLS {
            let gate = Arc::clone(&gate);
            let outcome = link.call(Duration::from_millis(1), move |_| {
                let _ = gate.lock().unwrap().recv();
                Ok(())
            });
            assert!(matches!(outcome, Err(BackendError::Unreachable { .. })));
        }
        let refused = link.call(Duration::from_secs(60), |_| Ok(())).unwrap_err();
        assert!(refused.to_string().contains("still hang"), "{refused}");
        drop(release);
        while link.shared.pending_calls.load(Ordering::Relaxed) > 0 {
            thread::yield_now();
        }
        link.call(Duration::from_secs(60), |_| Ok(())).expect("the hanging calls have ended");
    }

    #[test]
    fn missing_libvirt_is_reported_as_unreachable() {
        let link = LazyConnection::new("qemu:///system?socket=/nonexistent/libvirt-sock", "test");
        let error = link.call(Duration::from_secs(60), |_| Ok(())).unwrap_err();
        assert!(matches!(error, BackendError::Unreachable { .. }), "{error}");
        assert!(error.to_string().starts_with("no answer from libvirt at qemu:///system?socket=/nonexistent/"));
    }
}
