//! Talks to a guestfish, whose own small VM reads the file systems of a backup (invariant: No host mounts a guest's disk).
//!
//! All that it sends comes from a guest, so it has a limit, and an answer ends only with a random mark.

use std::fmt::Write as _;
use std::io::{ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use berth_hoststorage::monitor::Monitor;
use berth_text::terminal::single_line;

use super::outcome::{Result, failure, require};
use crate::random::random;

/// The first start builds the VM, and an emulated one takes minutes.
const MAX_SILENCE: Duration = Duration::from_secs(600);
/// The names in a directory of a million files.
const MAX_ANSWER_BYTES: usize = 64 << 20;
/// guestfish would take the rest of a longer line for another command.
const MAX_LINE_BYTES: usize = 8000;
/// Held back, because the message of a failure is the last that guestfish writes.
const TAIL_BYTES: usize = 2048;

/// It has ended after any error of these methods.
#[derive(Debug)]
pub(super) struct Guestfish {
    connection: UnixStream,
    mark: String,
}

impl Guestfish {
    pub(super) fn new(connection: UnixStream) -> Result<Self> {
        connection.set_read_timeout(Some(Duration::from_secs(1)))?;
        Ok(Self { connection, mark: format!("end-{:x}{:x}", random(), random()) })
    }

    /// Passes the output of a command to `consume`.
    pub(super) fn run(
        &mut self,
        command: &str,
        monitor: &Monitor,
        consume: &mut dyn FnMut(&[u8]) -> Result<()>,
    ) -> Result<()> {
        require!(command.len() < MAX_LINE_BYTES, "the path is too long; download a directory above it");
        // If it has ended, its last words are still to be read.
        let _ = self.connection.write_all(format!("{command}\necho {}\n", self.mark).as_bytes());
        let (end, mut pending, mut heard_at) = (format!("{}\n", self.mark), Vec::new(), Instant::now());
        let mut buffer = vec![0; 64 << 10];
        loop {
            monitor.check()?;
            match self.connection.read(&mut buffer) {
                Ok(count @ 1..) => pending.extend_from_slice(&buffer[..count]),
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
                    require!(heard_at.elapsed() < MAX_SILENCE, "libguestfs does not answer");
                    continue;
                }
                Ok(0) | Err(_) => {
                    return Err(failure!("{}", error_in(&pending).unwrap_or_else(|| "libguestfs has ended".into())));
                }
            }
            if let Some(rest) = pending.strip_suffix(end.as_bytes()) {
                return consume(rest);
            }
            consume(pending.drain(..pending.len().saturating_sub(TAIL_BYTES)).as_slice())?;
            heard_at = Instant::now();
        }
    }

    pub(super) fn bytes(&mut self, command: &str, monitor: &Monitor) -> Result<Vec<u8>> {
        let mut answer = Vec::new();
        self.run(command, monitor, &mut |part| {
            answer.extend_from_slice(part);
            require!(answer.len() <= MAX_ANSWER_BYTES, "the directory is too large to be listed");
            Ok(())
        })?;
        Ok(answer)
    }

    /// For a command that may fail without ending guestfish. The inner error is its message.
    pub(super) fn ask(&mut self, command: &str, monitor: &Monitor) -> Result<Result<String, String>> {
        let answer = self.bytes(&format!("-{command}"), monitor)?;
        Ok(error_in(&answer).map_or_else(|| Ok(String::from_utf8_lossy(&answer).trim_end().to_owned()), Err))
    }
}

fn error_in(output: &[u8]) -> Option<String> {
    Some(single_line(String::from_utf8_lossy(output).split_once("libguestfs: error: ")?.1.trim()))
}

/// An argument that stays one, whatever it contains.
pub(super) fn quoted(text: &[u8]) -> String {
    let mut quoted = String::from('"');
    for &byte in text {
        if byte.is_ascii_alphanumeric() || b"/._-".contains(&byte) {
            quoted.push(byte.into());
        } else {
            write!(quoted, "\\x{byte:02x}").expect("a string takes any text");
        }
    }
    quoted + "\""
}

#[cfg(test)]
mod tests {
    use std::net::Shutdown;

    use super::*;

    #[test]
    fn names_stay_arguments() {
        assert_eq!(quoted(b"/a\" |sh\n!\xff"), r#""/a\x22\x20\x7csh\x0a\x21\xff""#);
    }

    #[test]
    fn output_without_its_mark_is_a_failure() {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        let (mut guestfish, monitor) = (Guestfish::new(ours).unwrap(), Monitor::default());
        let content = "libguestfs: error: in a file\nend-0\n".repeat(1000);
        writeln!(theirs, "{content}{}", guestfish.mark).unwrap();
        assert_eq!(guestfish.bytes("download", &monitor).unwrap(), content.as_bytes());

        writeln!(theirs, "half of a file libguestfs: error: Input/output error").unwrap();
        theirs.shutdown(Shutdown::Write).unwrap();
        assert_eq!(guestfish.bytes("download", &monitor).unwrap_err().to_string(), "Input/output error");
    }
}
