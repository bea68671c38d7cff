//! Thaws frozen guests after a time limit.
//!
//! A guest with frozen file systems cannot do useful work, and the client that froze it may be gone. So the end of a
//! freeze is stored before the freeze begins, and a restarted daemon still thaws the guest in time.

use std::collections::HashMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use berth_host::backend::{BackendError, NOT_RUNNING};
use berth_model::VmUid;
use tokio::task::{AbortHandle, spawn_blocking};

use super::guest::encode_command;
use crate::guests::GuestAccess;

/// Maximum duration of a freeze.
pub(super) const MAX_FREEZE_DURATION: Duration = Duration::from_secs(600);
/// Pause before a failed thaw is tried again.
const THAW_RETRY_DELAY: Duration = Duration::from_secs(5);
/// How long the agent may take to answer.
const AGENT_TIMEOUT: Duration = Duration::from_secs(10);

/// The scheduled thaws of frozen guests.
#[derive(Debug)]
pub(super) struct ThawTimers {
    /// Directory with one file per frozen VM, named by its UID. It contains the end of the freeze in milliseconds since
    /// the host booted.
    frozen_guests_dir: Option<PathBuf>,
    pending_thaws: Mutex<HashMap<VmUid, AbortHandle>>,
}

impl ThawTimers {
    /// Restores the scheduled thaws from disk. Must be called within a tokio runtime.
    pub(super) fn open(guests: &Arc<dyn GuestAccess>) -> Arc<Self> {
        let thaws = Arc::new(Self { frozen_guests_dir: guests.frozen_guests_dir(), pending_thaws: Mutex::default() });
        if let Some(dir) = &thaws.frozen_guests_dir
            && let Err(error) = thaws.restore_timers(dir, guests)
        {
            tracing::error!(
                %error,
                "cannot read which guests are frozen, so some may stay frozen; thaw them with \
                 'berth vm agent NAME thaw'"
            );
        }
        thaws
    }

    fn restore_timers(self: &Arc<Self>, dir: &Path, guests: &Arc<dyn GuestAccess>) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            let Some(vm) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
            // Without a readable time, the guest is thawed at once.
            let end = fs::read_to_string(entry.path()).ok().and_then(|text| text.trim().parse().ok());
            let end = end.map_or(Duration::ZERO, Duration::from_millis);
            let left = end.saturating_sub(berth_hostsys::time_since_boot()).min(MAX_FREEZE_DURATION);
            self.start_timer(vm, left, Arc::clone(guests));
        }
        Ok(())
    }

    /// Schedules the thaw of this VM after `span`, and replaces an earlier schedule. Must be called before the freeze.
    pub(super) fn schedule_thaw(
        self: &Arc<Self>,
        vm: VmUid,
        span: Duration,
        guests: &Arc<dyn GuestAccess>,
    ) -> io::Result<()> {
        if let Some(dir) = &self.frozen_guests_dir {
            let end = berth_hostsys::time_since_boot() + span;
            fs::write(dir.join(vm.to_string()), end.as_millis().to_string())?;
        }
        self.start_timer(vm, span, Arc::clone(guests));
        Ok(())
    }

    /// Cancels the scheduled thaw, because the guest was thawed or was never frozen.
    pub(super) fn cancel_thaw(&self, vm: VmUid) {
        if let Some(waiting) = self.pending_thaws.lock().unwrap_or_else(PoisonError::into_inner).remove(&vm) {
            waiting.abort();
        }
        self.remove_record(vm);
    }

    fn remove_record(&self, vm: VmUid) {
        let Some(dir) = &self.frozen_guests_dir else { return };
        match fs::remove_file(dir.join(vm.to_string())) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(vm.id = %vm, %error, "cannot delete the record that this VM must be thawed");
            }
            _ => {}
        }
    }

    fn start_timer(self: &Arc<Self>, vm: VmUid, span: Duration, guests: Arc<dyn GuestAccess>) {
        let thaws = Arc::clone(self);
        let waiting = tokio::spawn(async move {
            tokio::time::sleep(span).await;
            loop {
                let task_guests = Arc::clone(&guests);
                let thaw = move || {
                    task_guests.send_agent_command(
                        vm,
                        encode_command("guest-fsfreeze-thaw", serde_json::Value::Null),
                        AGENT_TIMEOUT,
                    )
                };
                match spawn_blocking(thaw).await {
                    Ok(Ok(_)) => {
                        tracing::warn!(vm.id = %vm, "the freeze reached its time limit; thawed the guest");
                        break;
                    }
                    // There is no guest that could be frozen.
                    Ok(Err(BackendError::Failed { reason: NOT_RUNNING | "ForeignDomain", .. })) => break,
                    Ok(Err(error)) => tracing::warn!(vm.id = %vm, %error, "cannot thaw the guest; retrying"),
                    Err(_) => {}
                }
                tokio::time::sleep(THAW_RETRY_DELAY).await;
            }
            thaws.remove_record(vm);
        });
        let before =
            self.pending_thaws.lock().unwrap_or_else(PoisonError::into_inner).insert(vm, waiting.abort_handle());
        if let Some(before) = before {
            before.abort();
        }
    }
}
