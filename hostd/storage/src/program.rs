//! Runs other programs.
//!
//! Output and errors are read by two threads, so that a program never blocks on a full pipe, and the caller can still
//! cancel one that prints nothing.

use std::ffi::OsStr;
use std::io::{self, BufRead as _, BufReader, Read as _};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(60);
/// How often the caller is asked whether a silent program may continue.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum length of an error message, in bytes.
const MESSAGE_LIMIT: u64 = 4096;

/// A program that ends together with the daemon, so that the next daemon finds no writer at work.
pub(crate) fn command(program: &str, arguments: impl IntoIterator<Item: AsRef<OsStr>>) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "--", program]).args(arguments).env("LC_ALL", "C");
    command
}

/// Returns the output of a program that takes a moment, or its error message.
pub(crate) fn output(command: &mut Command) -> Result<String, String> {
    let (started, mut output) = (Instant::now(), String::new());
    watch(command, |text| {
        output.push_str(text);
        if started.elapsed() > TIMEOUT {
            return Err(format!("it did not finish within {} s and was killed", TIMEOUT.as_secs()));
        }
        Ok(())
    })?;
    Ok(output)
}

/// Passes the output to `receive`, up to each carriage return, or an empty text from time to time. If that fails, the
/// program is killed.
pub(crate) fn watch(command: &mut Command, mut receive: impl FnMut(&str) -> Result<(), String>) -> Result<(), String> {
    let spawned = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child =
        spawned.map_err(|error| format!("cannot run {}: {error}; install it", command.get_program().display()))?;
    let (stdout, mut stderr) = child.stdout.take().zip(child.stderr.take()).expect("both are pipes");
    // Without a queue, because the pipe is one.
    let (sender, parts) = mpsc::sync_channel(0);
    thread::spawn(move || {
        BufReader::new(stdout).split(b'\r').map_while(Result::ok).try_for_each(|part| sender.send(part))
    });
    let message = thread::spawn(move || {
        let mut message = Vec::new();
        // Without a message, the exit status is reported.
        let _ = stderr.by_ref().take(MESSAGE_LIMIT).read_to_end(&mut message);
        let _ = io::copy(&mut stderr, &mut io::sink());
        String::from_utf8_lossy(&message).trim().to_owned()
    });
    loop {
        let part = match parts.recv_timeout(CHECK_INTERVAL) {
            Ok(part) => part,
            Err(RecvTimeoutError::Timeout) => Vec::new(),
            Err(RecvTimeoutError::Disconnected) => break,
        };
        if let Err(reason) = receive(&String::from_utf8_lossy(&part)) {
            let _ = child.kill(); // fails only if it has just exited
            let _ = child.wait();
            return Err(reason);
        }
    }
    let status = child.wait().map_err(|error| error.to_string())?;
    if status.success() {
        return Ok(());
    }
    Err(message.join().ok().filter(|message| !message.is_empty()).unwrap_or_else(|| status.to_string()))
}
