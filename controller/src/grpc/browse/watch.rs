//! The stream of `WatchChanges`.

use std::pin::Pin;
use std::time::Duration;

use berth_control::browse::{ChangeWatch, Changes};
use berth_proto::status::to_status;
use berth_proto::v1;
use futures::Stream;
use tokio::time::{Instant, sleep_until};
use tonic::{Code, Status};

use crate::grpc::history::kind_to_wire;
use crate::grpc::{ServiceContext, error};

pub(in crate::grpc) type ChangeStream = Pin<Box<dyn Stream<Item = Result<v1::WatchChangesEvent, Status>> + Send>>;

/// Least time between two looks at the changes. Each event makes a client read again, and people see no difference.
const MIN_PAUSE: Duration = Duration::from_millis(500);
/// After this silence an empty event is sent, so that clients and proxies can tell a quiet cluster from a dead connection.
const MAX_PAUSE: Duration = Duration::from_secs(15);

struct Watcher {
    context: ServiceContext,
    changes: ChangeWatch,
    next_look: Instant,
}

/// An event is made only when the client takes it, so a slow client gets fewer events and occupies no memory.
pub(super) fn stream(context: ServiceContext, changes: ChangeWatch) -> ChangeStream {
    let watcher = Watcher { context, changes, next_look: Instant::now() };
    Box::pin(futures::stream::unfold(Some(watcher), |watcher| async move {
        let mut watcher = watcher?;
        let event = watcher.next_event().await;
        let rest = event.is_ok().then_some(watcher);
        Some((event, rest))
    }))
}

impl Watcher {
    async fn next_event(&mut self) -> Result<v1::WatchChangesEvent, Status> {
        let latest = Instant::now() + MAX_PAUSE;
        loop {
            sleep_until(self.next_look).await;
            self.next_look = Instant::now() + MIN_PAUSE;
            let reason = self.context.health.borrow_and_update().clone();
            if let Some(reason) = reason {
                let message = format!("this controller does not take part in the cluster at present: {reason}");
                return Err(unavailable("BE-5003", message));
            }
            let changes = self.changes.take().map_err(error::status)?;
            if !changes.is_empty() || Instant::now() >= latest {
                let Changes { revision, kinds, is_everything } = changes;
                let kinds = kinds.into_iter().map(|kind| kind_to_wire(kind).into()).collect();
                return Ok(v1::WatchChangesEvent { revision: revision.0, kinds, everything: is_everything });
            }
            tokio::select! {
                () = self.context.shutdown.cancelled() => {
                    return Err(unavailable("BE-5001", "this controller is shutting down".into()));
                }
                () = self.changes.changed() => {}
                Ok(()) = self.context.health.changed() => {}
                () = sleep_until(latest) => {}
            }
        }
    }
}

fn unavailable(code: &'static str, message: String) -> Status {
    to_status(Code::Unavailable, code, message, Some("start the watch again, on another controller"))
}
