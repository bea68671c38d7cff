//! Calls programs of the machine.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use crate::error::{Error, IoContext as _, Result};
use crate::process::LAB_NUMBER_VARIABLE;

/// All programs that the lab calls, besides its [`Binaries`](crate::Binaries).
const REQUIRED_PROGRAMS: [&str; 8] = ["ip", "nsenter", "unshare", "setsid", "mount", "hostname", "sleep", "virsh"];

/// Fails with the names of all missing programs.
pub(crate) fn check_installed() -> Result<()> {
    let missing: Vec<_> = REQUIRED_PROGRAMS.into_iter().filter(|name| find_program(name).is_none()).collect();
    if missing.is_empty() { Ok(()) } else { Err(Error::MissingPrograms(missing.join(", "))) }
}

/// Searches a program in `$PATH` and in the directories for system programs.
pub(crate) fn find_program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .chain(["/usr/sbin", "/sbin", "/usr/bin", "/bin"].map(PathBuf::from))
        .map(|dir| dir.join(name))
        .find(|candidate| candidate.is_file())
}

/// `$PATH` for the processes of the lab.
pub(crate) fn search_path() -> String {
    let ours = std::env::var("PATH").unwrap_or_default();
    format!("{ours}:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
}

/// Runs a command; if it fails, the error contains its standard error.
pub(crate) fn run(command: &mut Command) -> Result<Output> {
    let output = command.stdin(Stdio::null()).output().with_io_context("run", command.get_program())?;
    if output.status.success() { Ok(output) } else { Err(command_error(command, &output)) }
}

/// Runs several `ip` commands for lab `number` in one process, in a network namespace or in the current one.
///
/// The process has the lab's variable, so that it is found by the clean-up: if its caller were killed, it would
/// continue to create links and namespaces.
pub(crate) fn run_ip_commands(number: u8, namespace: Option<&str>, lines: &[String]) -> Result<()> {
    let mut command = Command::new(find_program("ip").unwrap_or_else(|| PathBuf::from("ip")));
    if let Some(namespace) = namespace {
        command.args(["-netns", namespace]);
    }
    command.env(LAB_NUMBER_VARIABLE, number.to_string());
    command.args(["-batch", "-"]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().with_io_context("run", "ip")?;
    let text = lines.join("\n") + "\n";
    // A batch is much smaller than a pipe's 64 KiB, so this cannot block. If the child has already ended, its own error
    // message is more useful than that of the write.
    let written = child.stdin.take().map(|mut stdin| stdin.write_all(text.as_bytes()));
    let output = child.wait_with_output().with_io_context("wait for", "ip")?;
    if !output.status.success() {
        return Err(command_error(&command, &output));
    }
    written.transpose().with_io_context("write to", "ip").map(|_| ())
}

fn command_error(command: &Command, output: &Output) -> Error {
    let words: Vec<_> = std::iter::once(command.get_program())
        .chain(command.get_args())
        .map(|word| word.to_string_lossy().into_owned())
        .collect();
    let text = String::from_utf8_lossy(&output.stderr);
    Error::CommandFailed { command: words.join(" "), output: format!("{}: {}", output.status, text.trim()) }
}

/// The last lines of a file; empty if it does not exist.
pub(crate) fn tail(path: &Path, lines: usize) -> String {
    let text = std::fs::read(path).map_or_default(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    let all: Vec<_> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}
