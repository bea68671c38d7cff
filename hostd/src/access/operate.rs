//! One-time operations on guests. Each is tried once within its time limit; the answer is its result, or that the result
//! is unknown.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use berth_host::backend::{BackendError, NOT_RUNNING};
use berth_model::VmUid;
use berth_pki::ticket::Right;
use berth_proto::status::to_status;
use berth_proto::v1;
use berth_proto::v1::operate_response::Result as Done;
use berth_proto::v1::operation::Operation;
use serde_json::{Value, json};
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::{MAX_INPUT_BYTES, ThawTimers, guest, thaw};
use crate::guests::GuestAccess;

/// Default time limit of an operation.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time limit of an operation.
const MAX_TIMEOUT: Duration = Duration::from_secs(600);
/// How long the agent may take for one answer. The state of a running program is queried repeatedly.
const AGENT_TIMEOUT: Duration = Duration::from_secs(10);
/// First and longest pause between two queries for the state of a running program.
const EXEC_POLL_INTERVALS: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));
/// Default duration of a freeze.
const DEFAULT_FREEZE_DURATION: Duration = Duration::from_secs(60);

/// The ticket right that an operation needs.
pub(super) fn required_ticket_right(operation: &Operation) -> Right {
    match operation {
        Operation::Info(_)
        | Operation::Freeze(_)
        | Operation::Thaw(_)
        | Operation::Reboot(_)
        | Operation::SetTime(_) => Right::Agent,
        Operation::Exec(_) => Right::Exec,
        Operation::Screenshot(_) => Right::Screenshot,
    }
}

/// Name of an operation for logs and messages.
pub(super) fn name(operation: &Operation) -> &'static str {
    match operation {
        Operation::Info(_) => "getting information from the guest",
        Operation::Freeze(_) => "freezing the guest's file systems",
        Operation::Thaw(_) => "thawing the guest's file systems",
        Operation::Exec(_) => "running a program in the guest",
        Operation::Reboot(_) => "restarting the guest",
        Operation::SetTime(_) => "setting the guest's clock",
        Operation::Screenshot(_) => "taking a screenshot",
    }
}

/// Executes one operation on a guest.
pub(super) struct OperationExecutor {
    guests: Arc<dyn GuestAccess>,
    thaw_timers: Arc<ThawTimers>,
    vm: VmUid,
    deadline: Instant,
}

impl OperationExecutor {
    pub(super) fn new(guests: &Arc<dyn GuestAccess>, thaws: &Arc<ThawTimers>, vm: VmUid, within: Duration) -> Self {
        let within = if within.is_zero() { DEFAULT_TIMEOUT } else { within.min(MAX_TIMEOUT) };
        Self { guests: Arc::clone(guests), thaw_timers: Arc::clone(thaws), vm, deadline: Instant::now() + within }
    }

    pub(super) async fn operate(&self, operation: Operation) -> Result<v1::OperateResponse, Status> {
        let done = match operation {
            Operation::Info(v1::GetGuestInfo {}) => Done::Info(self.info().await?),
            Operation::Freeze(v1::FreezeGuest { thaw_after_ms }) => {
                Done::Filesystems(self.freeze(thaw_after_ms).await?)
            }
            Operation::Thaw(v1::ThawGuest {}) => {
                let count = self.send_agent_command("guest-fsfreeze-thaw", Value::Null).await?;
                self.thaw_timers.cancel_thaw(self.vm);
                Done::Filesystems(to_filesystem_count(&count))
            }
            Operation::Exec(exec) => Done::Executed(self.exec(&exec).await?),
            Operation::Reboot(v1::RebootGuest {}) => {
                let vm = self.vm;
                self.run_blocking(move |guests| guests.reboot_guest(vm)).await?;
                Done::Told(v1::GuestTold {})
            }
            Operation::SetTime(v1::SetGuestTime {}) => {
                let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
                let nanoseconds = i64::try_from(now.as_nanos()).unwrap_or(i64::MAX);
                self.send_agent_command("guest-set-time", json!({ "time": nanoseconds })).await?;
                Done::Told(v1::GuestTold {})
            }
            Operation::Screenshot(v1::TakeScreenshot {}) => {
                let vm = self.vm;
                let png = self.run_blocking(move |guests| screenshot_to_png(vm, &guests.screenshot(vm)?)).await?;
                Done::Screenshot(v1::Screenshot { png })
            }
        };
        Ok(v1::OperateResponse { result: Some(done) })
    }

    /// Queries one fact after another. Some agents do not support all commands, and few commands are answered while file
    /// systems are frozen.
    async fn info(&self) -> Result<v1::GuestInfo, Status> {
        let agent = self.send_agent_command("guest-info", Value::Null).await?;
        let status = self.query_optional("guest-fsfreeze-status").await;
        let hostname = self.query_optional("guest-get-host-name").await;
        let (os, kernel) = guest::parse_os_info(&self.query_optional("guest-get-osinfo").await);
        Ok(v1::GuestInfo {
            agent_version: guest::text_field(&agent, "version"),
            hostname: guest::text_field(&hostname, "host-name"),
            os,
            kernel,
            interfaces: guest::parse_interfaces(&self.query_optional("guest-network-get-interfaces").await),
            filesystems: guest::parse_filesystems(&self.query_optional("guest-get-fsinfo").await),
            users: guest::parse_users(&self.query_optional("guest-get-users").await),
            frozen: status == "frozen",
        })
    }

    async fn freeze(&self, thaw_after_ms: u64) -> Result<v1::GuestFilesystems, Status> {
        let span = if thaw_after_ms == 0 {
            DEFAULT_FREEZE_DURATION
        } else {
            Duration::from_millis(thaw_after_ms).min(thaw::MAX_FREEZE_DURATION)
        };
        self.thaw_timers.schedule_thaw(self.vm, span, &self.guests).map_err(|error| {
            let message = format!("the guest was not frozen: cannot store when to thaw it: {error}");
            to_status(Code::Unavailable, "BE-6022", message, None)
        })?;
        let count = self.send_agent_command("guest-fsfreeze-freeze", Value::Null).await;
        // If the result is unknown, the guest may be frozen, so the scheduled thaw remains.
        if count.as_ref().is_err_and(|refused| refused.code() != Code::Unknown) {
            self.thaw_timers.cancel_thaw(self.vm);
        }
        count.map(|count| to_filesystem_count(&count))
    }

    async fn exec(&self, exec: &v1::ExecInGuest) -> Result<v1::GuestExecuted, Status> {
        if exec.path.is_empty() {
            return Err(super::missing_field_error("operation.exec.path"));
        }
        if exec.input.len() > MAX_INPUT_BYTES {
            let message = "a program in a guest takes at most 64 KiB of input";
            return Err(to_status(
                Code::InvalidArgument,
                "BE-1009",
                message,
                Some("for larger input, use 'berth vm ssh'"),
            ));
        }
        let started = self.send_agent_command("guest-exec", guest::exec_arguments(exec)).await?;
        let Some(process) = started["pid"].as_i64() else {
            return Err(unknown_outcome_error("the guest agent returned no process ID; the program may be running"));
        };
        let mut pause = EXEC_POLL_INTERVALS.0;
        loop {
            let status = self.send_agent_command("guest-exec-status", json!({ "pid": process })).await;
            let status = status
                .map_err(|error| unknown_outcome_error(&format!("the program was started; {}", error.message())))?;
            if let Some(ended) = guest::parse_exec_status(&status) {
                return Ok(ended);
            }
            if Instant::now() + pause >= self.deadline {
                return Err(unknown_outcome_error(
                    "the program was started but did not end in time; it may still be running",
                ));
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(EXEC_POLL_INTERVALS.1);
        }
    }

    /// The agent's answer, or null if it fails.
    async fn query_optional(&self, name: &str) -> Value {
        self.send_agent_command(name, Value::Null).await.unwrap_or_default()
    }

    async fn send_agent_command(&self, name: &str, arguments: Value) -> Result<Value, Status> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(to_status(Code::DeadlineExceeded, "BE-6021", "the guest agent did not answer in time", None));
        }
        let (vm, command) = (self.vm, guest::encode_command(name, arguments));
        let answer =
            self.run_blocking(move |guests| guests.send_agent_command(vm, command, left.min(AGENT_TIMEOUT))).await?;
        Ok(guest::return_value(&answer))
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn GuestAccess) -> Result<T, BackendError> + Send + 'static,
    ) -> Result<T, Status> {
        let guests = Arc::clone(&self.guests);
        let done = spawn_blocking(move || work(&*guests)).await;
        done.map_err(|_| to_status(Code::Internal, "BE-9001", "the operation panicked", None))?
            .map_err(|error| convert_backend_error(&error))
    }
}

fn to_filesystem_count(count: &Value) -> v1::GuestFilesystems {
    v1::GuestFilesystems { count: count.as_u64().and_then(|count| u32::try_from(count).ok()).unwrap_or_default() }
}

fn unknown_outcome_error(message: &str) -> Status {
    to_status(Code::Unknown, "BE-6023", message, Some("check the guest before you try again"))
}

fn convert_backend_error(error: &BackendError) -> Status {
    let message = error.to_string();
    match error {
        BackendError::Unreachable { .. } | BackendError::Failed { reason: "AgentLate", .. } => {
            unknown_outcome_error(&message)
        }
        BackendError::Failed { reason: "AgentSilent", .. } => {
            let hint = "install qemu-guest-agent in the guest; if the guest is still booting, try again later";
            to_status(Code::Unavailable, "BE-6021", message, Some(hint))
        }
        BackendError::Failed { reason: NOT_RUNNING, .. } => to_status(
            Code::FailedPrecondition,
            "BE-6005",
            message,
            Some("check the state of the VM with 'berth vm show'"),
        ),
        BackendError::Failed { .. } => to_status(Code::FailedPrecondition, "BE-6022", message, None),
    }
}

/// First bytes of every PNG file.
const PNG_SIGNATURE: &[u8] = b"\x89PNG\r\n\x1a\n";

/// Converts a screenshot to PNG. Newer libvirt versions return PNG, older ones PPM: `P6`, width, height, 255, and three
/// bytes for each pixel.
pub fn screenshot_to_png(vm: VmUid, ppm: &[u8]) -> Result<Vec<u8>, BackendError> {
    if ppm.starts_with(PNG_SIGNATURE) {
        return Ok(ppm.to_vec());
    }
    let unexpected = |reason: String| BackendError::Failed {
        reason: "GuestFailed",
        operation: format!("taking a screenshot of VM {vm}"),
        message: reason,
    };
    let no_image = || unexpected("QEMU returned no valid image".to_owned());
    let mut rest = ppm;
    let mut word = || {
        let end = rest.iter().position(u8::is_ascii_whitespace)?;
        let (word, behind) = rest.split_at(end);
        rest = &behind[1..];
        std::str::from_utf8(word).ok()
    };
    let header = [word(), word(), word(), word()];
    let [Some("P6"), Some(width), Some(height), Some("255")] = header else { return Err(no_image()) };
    let size = width.parse::<u32>().ok().zip(height.parse::<u32>().ok());
    let (width, height) = size.filter(|(width, height)| *width > 0 && *height > 0).ok_or_else(no_image)?;
    if rest.len() as u128 != u128::from(width) * u128::from(height) * 3 {
        return Err(no_image());
    }
    let mut file = Vec::new();
    let mut encoder = png::Encoder::new(&mut file, width, height);
    encoder.set_color(png::ColorType::Rgb);
    encoder.set_depth(png::BitDepth::Eight);
    let written = encoder.write_header().and_then(|mut writer| {
        writer.write_image_data(rest)?;
        writer.finish()
    });
    written.map_err(|error| unexpected(error.to_string()))?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn screenshot_is_converted_to_png() {
        let vm = "vm1".parse().unwrap();
        let points = [255, 0, 0, 0, 255, 0];
        let file = screenshot_to_png(vm, &[b"P6\n2 1\n255\n", &points[..]].concat()).unwrap();
        assert_eq!(screenshot_to_png(vm, &file).unwrap(), file, "a PNG is not changed");
        let mut reader = png::Decoder::new(std::io::Cursor::new(file)).read_info().unwrap();
        let mut shown = vec![0; reader.output_buffer_size().unwrap()];
        let info = reader.next_frame(&mut shown).unwrap();
        assert_eq!((info.width, info.height, &shown[..]), (2, 1, &points[..]));
        for invalid in [
            &b""[..],
            b"P6\n2 1\n255\n",
            b"P6\n0 0\n255\n",
            b"P6\n4294967295 4294967295\n255\n123",
            b"P5\n2 1\n255\n123456",
        ] {
            screenshot_to_png(vm, invalid).unwrap_err();
        }
    }
}
