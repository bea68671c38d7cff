//! While this controller leads: sends hosts the directories of their networks, and commits what they report.
//!
//! Nothing here must be remembered. A new leader builds the directories from the state, and a host that has the right
//! ones gets nothing.

mod streams;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use berth_control::network::{self, Directories, HostReport, HostReports};
use berth_control::{Consistency, Control};
use berth_model::{Millis, Name, NetworkUid};
use berth_proto::v1;
use tokio::sync::{Notify, mpsc};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use streams::Streams;

/// Changes within this time are sent together.
const SEND_INTERVAL: Duration = Duration::from_secs(1);
/// Each message costs the leader about 0.1 ms. With more than 500 hosts in a network that keeps changing, it sends less
/// often than once a second.
const PAUSE_PER_MESSAGE: Duration = Duration::from_millis(2);
/// Minimum pause between two rounds. It is longer after a long round.
const BATCH_DELAY: Duration = Duration::from_millis(50);
const LEADERSHIP_INTERVAL: Duration = Duration::from_millis(200);

/// What the streams of hosts have brought since the last round. Each host has at most one entry of a kind.
#[derive(Debug, Default)]
struct Inbox {
    opened: BTreeMap<Name, NewStream>,
    reports: HostReports,
}

#[derive(Debug)]
pub(crate) struct NewStream {
    /// The digests of the directories that the host has.
    pub(crate) digests: BTreeMap<NetworkUid, u64>,
    pub(crate) updates: mpsc::Sender<ScheduledUpdates>,
}

/// A message, and the time before which it is not sent.
pub(crate) type ScheduledUpdates = (v1::DirectoryUpdates, Instant);

/// Connects the streams of hosts to [`run`]. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct DirectoryHub(Arc<(Mutex<Inbox>, Notify)>);

impl DirectoryHub {
    /// The stream replaces an earlier one of the host.
    pub(crate) fn open(&self, host: Name, stream: NewStream) {
        self.inbox().opened.insert(host, stream);
    }

    pub(crate) fn report(&self, host: Name, report: HostReport) {
        self.inbox().reports.insert(host, report);
        self.0.1.notify_one();
    }

    fn inbox(&self) -> MutexGuard<'_, Inbox> {
        self.0.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs until it is aborted.
pub(crate) async fn run(control: Control, hub: DirectoryHub) {
    loop {
        let term = control.leadership().term;
        // A directory from an older state would take entries away from hosts.
        if control.leadership().is_leader && control.view(Consistency::Linearizable).await.is_ok() {
            lead(&control, &hub, || control.leadership().is_leader && control.leadership().term == term).await;
        }
        if !control.leadership().is_leader {
            *hub.inbox() = Inbox::default();
        }
        sleep(LEADERSHIP_INTERVAL).await;
    }
}

async fn lead(control: &Control, hub: &DirectoryHub, is_leading: impl Fn() -> bool) {
    let (mut streams, mut reports, elected) = (Streams::default(), HostReports::new(), Instant::now());
    let (mut states, mut next_send, mut may_have_changed) = (control.state_changes(), elected, true);
    // This visits all VMs, just when all hosts connect.
    let first_view = Arc::clone(&states.borrow());
    let build = move || {
        let mut directories = Directories::default();
        directories.update(&first_view, &HostReports::new());
        directories
    };
    let mut directories = spawn_blocking(build).await.expect("building directories does not panic");
    while is_leading() {
        let began = Instant::now();
        let inbox = std::mem::take(&mut *hub.inbox());
        may_have_changed |= !inbox.reports.is_empty() || states.has_changed().unwrap_or_default();
        let reporters: Vec<_> = inbox.reports.keys().cloned().collect();
        reports.extend(inbox.reports);
        let view = Arc::clone(&states.borrow_and_update());
        if may_have_changed && began >= next_send {
            let changes = directories.update(&view, &reports);
            let messages = streams.send_changes(&directories, &changes);
            if messages > 0 {
                next_send = began + SEND_INTERVAL.max(PAUSE_PER_MESSAGE * messages);
            }
            may_have_changed = false;
        }
        for (host, stream) in inbox.opened {
            streams.open(host, stream, &directories);
        }
        for host in streams.take_ended().iter().chain(&reporters).filter(|host| !streams.is_open(host)) {
            reports.remove(host);
        }
        let led_for = Millis::seconds(elected.elapsed().as_secs());
        let commands = network::decide(&view, &directories, &reports, led_for, &control.controller_ips());
        let busy = began.elapsed();
        if let Err(error) = control.propose_as_leader(commands).await {
            tracing::debug!(%error, "cannot commit what hosts report about networks; retrying");
            may_have_changed = true;
        }
        sleep((busy * 10).clamp(BATCH_DELAY, SEND_INTERVAL)).await;
        // This waits on a copy, so that the next round still sees the change.
        let mut waiting = states.clone();
        let woken = async {
            tokio::select! {
                _ = waiting.changed() => {}
                () = hub.0.1.notified() => {}
                () = sleep_until(next_send), if may_have_changed => {}
            }
        };
        drop(timeout(SEND_INTERVAL, woken).await);
    }
}
