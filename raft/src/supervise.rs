//! Keeps a member running across disk failures: reports the failure, tests whether the disk works again, and reopens
//! the member.
//!
//! After a failed write, the content of the disk is unknown. So the Raft core stops immediately, and the next opening
//! reads what is really on the disk. Two errors are permanent because reopening cannot fix them: a state machine that
//! does not know an entry, and a data directory that is rejected.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;

use crate::error::OpenError;
use crate::handle::Handle;
use crate::local::LocalMember;
use crate::machine::{DynStateMachine, StateMachine};
use crate::net::service::Service;
use crate::open::{EngineWrapper, open_into_slot};
use crate::options::Options;
use crate::slot::MemberSlot;
use crate::status::ServiceState;
use crate::store::files;
use crate::store::log::run_blocking_io;

/// First and longest pause between two tests of the disk.
const PROBE_BACKOFF_RANGE: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(5));

/// Size of the test file that is written and synced.
const PROBE_BYTES: usize = 1024 * 1024;

/// Like [`open`](crate::open()), but the handle and service survive failures of the store. After a failure the
/// [`Status`](crate::Status) is [`ServiceState::Failed`] and every call is rejected with the reason. When the disk works
/// again, the member is reopened with a new state machine from `make_machine`.
///
/// # Errors
/// See [`OpenError`]. Errors of the first opening are returned and not retried.
pub async fn open_supervised<M, F>(options: Options, make_machine: F) -> Result<(Handle, Service), OpenError>
where
    M: StateMachine,
    F: Fn() -> M + Send + Sync + 'static,
{
    open_supervised_with(options, Box::new(move || Box::new(make_machine())), Box::new(|engine| engine)).await
}

/// Creates a new state machine for each opening.
type MakeStateMachine = Box<dyn Fn() -> Box<dyn DynStateMachine> + Send + Sync>;

fn open_supervised_with(
    options: Options,
    make_machine: MakeStateMachine,
    wrap: EngineWrapper,
) -> BoxFuture<'static, Result<(Handle, Service), OpenError>> {
    let opening = async move {
        let slot = MemberSlot::new();
        open_into_slot(&slot, &options, make_machine(), &wrap).await?;
        let handle = Handle::new(Arc::clone(&slot));
        berth_telemetry::tasks::spawn(
            "reopening of the log",
            reopen_after_failures(Arc::clone(&slot), options, make_machine, wrap),
        );
        Ok((handle, Service { slot }))
    };
    opening.boxed()
}

/// Runs until the member is shut down or fails permanently.
async fn reopen_after_failures(
    slot: Arc<MemberSlot>,
    options: Options,
    make_machine: MakeStateMachine,
    wrap: EngineWrapper,
) {
    loop {
        let local = slot.local_member();
        tokio::select! {
            () = slot.wait_until_closed() => {
                // The member may have been reopened at this moment.
                local.close().await;
                return;
            }
            () = wait_for_failure(&local) => {}
        }
        let ServiceState::Failed(reason) = local.state(&local.metrics()) else { return };
        tracing::error!(reason, "the replicated log failed on this member");
        slot.record_failure(reason);
        // Remaining users of the old member get errors; closing it releases the directory.
        local.close().await;
        if local.is_unrecoverable() {
            tracing::error!(
                "the state machine failed, so the replicated log is not reopened before a restart; if this version \
                 cannot read a log entry, install the version of the other members first"
            );
            return;
        }
        drop(local);
        if !reopen(&slot, &options, &make_machine, &wrap).await {
            return;
        }
    }
}

/// Returns when the Raft core has ended.
async fn wait_for_failure(local: &LocalMember) {
    let mut metrics = local.raft.metrics();
    while metrics.borrow_watched().running_state.is_ok() {
        if metrics.changed().await.is_err() {
            local.mark_ended();
            return;
        }
    }
}

/// Retries until the member is open; returns `false` if that is impossible.
async fn reopen(
    slot: &Arc<MemberSlot>,
    options: &Options,
    make_machine: &MakeStateMachine,
    wrap: &EngineWrapper,
) -> bool {
    let mut pause = PROBE_BACKOFF_RANGE.0;
    loop {
        tokio::select! {
            () = slot.wait_until_closed() => return false,
            () = tokio::time::sleep(pause) => {}
        }
        pause = (pause * 2).min(PROBE_BACKOFF_RANGE.1);
        let directory = options.data_dir.clone();
        let needed = options.min_free_bytes;
        if let Err(error) = run_blocking_io(move || probe_disk(&directory, needed)).await {
            slot.record_failure(format!("cannot use the disk of {}: {error}", options.data_dir.display()));
            continue;
        }
        match open_into_slot(slot, options, make_machine(), wrap).await {
            Ok(()) => {
                slot.metrics_recorder.reopen_count.fetch_add(1, Ordering::Relaxed);
                tracing::info!("reopened the replicated log");
                return true;
            }
            // Locks and disk errors can disappear; the content of the directory does not change by itself.
            Err(error @ (OpenError::Io { .. } | OpenError::InUse { .. } | OpenError::StartFailed { .. })) => {
                tracing::warn!(%error, "could not reopen the replicated log; retrying");
                slot.record_failure(error.to_string());
            }
            Err(error) => {
                tracing::error!(%error, "cannot reopen the replicated log; this member is out of service");
                slot.record_failure(error.to_string());
                return false;
            }
        }
    }
}

/// Tests whether the disk has free space and can store data. Blocks.
fn probe_disk(directory: &Path, needed: u64) -> io::Result<()> {
    let free = files::free_bytes(directory)?;
    if free < needed {
        let message = format!("{free} bytes are free, but {needed} bytes are required; free up disk space");
        return Err(io::Error::new(io::ErrorKind::StorageFull, message));
    }
    // Unfinished snapshots have the same suffix, so the next opening removes this file if a crash leaves it.
    let path = directory.join("snapshots").join("probe.new");
    let written = files::create(&path).and_then(|mut file| {
        file.write_all(&vec![0x5a; PROBE_BYTES])?;
        file.sync_all()
    });
    let removed = fs::remove_file(&path);
    written.and(removed)
}

#[cfg(test)]
mod tests;
