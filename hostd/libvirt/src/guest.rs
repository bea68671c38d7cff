//! One-time requests to running guests: agent commands, restart, screenshot.
//!
//! They use their own connection, so a guest agent that hangs does not delay operations. This module neither trusts nor
//! interprets the answers, because the guest writes them.

use std::time::Duration;

use berth_host::backend::{BackendError, NOT_RUNNING};
use berth_model::VmUid;
use virt::domain::Domain;
use virt::error::{Error, ErrorNumber};
use virt::stream::Stream;
use virt_sys as sys;

use crate::connection::{Connection, LazyConnection};
use crate::execute::{LibvirtBackend, find_domain};

/// Time that a call may take in addition to the agent's time limit.
const AGENT_CALL_MARGIN: Duration = Duration::from_secs(10);

/// QEMU needs a few milliseconds for a screenshot.
const GUEST_REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum size of a screenshot in bytes: enough for an 8K screen.
const MAX_SCREENSHOT_BYTES: usize = 128 << 20;

impl LibvirtBackend {
    /// Sends a command to the guest agent and returns its answer, which can be any text.
    ///
    /// Reasons of failure: `AgentSilent`: there is no agent or it does not respond; nothing was executed. `AgentLate`: it
    /// received the command but did not answer in time, so the result is unknown. `AgentRefused`: it rejected the
    /// command. `NotRunning`: the VM is not running.
    pub fn send_agent_command(&self, vm: VmUid, command: String, within: Duration) -> Result<String, BackendError> {
        let seconds = i32::try_from(within.as_secs().max(1)).unwrap_or(i32::MAX);
        self.run_on_guest(vm, "asking the guest agent of", within + AGENT_CALL_MARGIN, move |_, domain| {
            domain.qemu_agent_command(&command, seconds, 0)
        })
    }

    /// Asks the guest to restart, through the agent if there is one, otherwise by the power button.
    pub fn reboot_guest(&self, vm: VmUid) -> Result<(), BackendError> {
        self.run_on_guest(vm, "restarting the guest of", GUEST_REQUEST_TIMEOUT, |_, domain| {
            domain.reboot(sys::VIR_DOMAIN_REBOOT_DEFAULT)
        })
    }

    /// Screenshot of the guest's first screen, as a PNG file, or as a PPM file from older libvirt versions.
    pub fn take_screenshot(&self, vm: VmUid) -> Result<Vec<u8>, BackendError> {
        self.run_on_guest(vm, "taking a screenshot of", GUEST_REQUEST_TIMEOUT, |connection, domain| {
            let stream = Stream::new(connection, 0)?;
            domain.screenshot(&stream, 0, 0)?;
            let (mut screenshot, mut piece) = (Vec::new(), vec![0; 64 << 10]);
            loop {
                match stream.recv(&mut piece)? {
                    0 => break,
                    count if screenshot.len() + count <= MAX_SCREENSHOT_BYTES => {
                        screenshot.extend_from_slice(&piece[..count]);
                    }
                    // A truncated image is useless. The caller reports an empty one as invalid.
                    _ => return stream.abort().map(|()| Vec::new()),
                }
            }
            stream.finish()?;
            Ok(screenshot)
        })
    }

    fn run_on_guest<T: Send + 'static>(
        &self,
        vm: VmUid,
        verb: &str,
        limit: Duration,
        act: impl FnOnce(&Connection, &Domain) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, BackendError> {
        let (link, cluster, what) = (self.guest_connection(), self.options().cluster, format!("{verb} VM {vm}"));
        self.guest_connection().call(limit, move |connection| {
            let not_running = || BackendError::Failed {
                reason: NOT_RUNNING,
                operation: what.clone(),
                message: "it is not running".to_owned(),
            };
            let found = find_domain(connection, &link, cluster, vm, &what)?.ok_or_else(not_running)?;
            match act(connection, &found.domain) {
                Ok(done) => Ok(done),
                Err(error) if error.code() == ErrorNumber::OperationInvalid => {
                    Err(if matches!(found.domain.is_active(), Ok(false)) {
                        not_running()
                    } else {
                        guest_call_error(&link, &what, &error)
                    })
                }
                Err(error) => Err(guest_call_error(&link, &what, &error)),
            }
        })
    }
}

fn guest_call_error(link: &LazyConnection, what: &str, error: &Error) -> BackendError {
    let reason = match error.code() {
        // The agent disconnected after it received the command.
        ErrorNumber::AgentUnresponsive if error.message().contains("disappeared") => "AgentLate",
        ErrorNumber::AgentUnresponsive | ErrorNumber::AgentUnsynced | ErrorNumber::ArgumentUnsupported => "AgentSilent",
        ErrorNumber::AgentCommandTimeout => "AgentLate",
        ErrorNumber::AgentCommandFailed => "AgentRefused",
        _ => "GuestFailed",
    };
    link.backend_error(reason, what, error)
}
