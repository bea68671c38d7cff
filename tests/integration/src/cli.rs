//! Runs the command line as an operator does.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use serde_json::Value;
use tokio::io::AsyncWriteExt as _;
use tokio::process::{Child, Command};

use crate::machine;

/// Upper limit for every command. Commands that wait have their own, shorter timeouts. The test runner ends a test
/// after 960 s.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(600);

/// Runs `berth` with a configuration file.
#[derive(Clone, Debug)]
pub struct Cli {
    program: PathBuf,
    config: PathBuf,
}

impl Cli {
    pub fn new(config: impl Into<PathBuf>) -> Self {
        Self { program: machine::program_path("berth"), config: config.into() }
    }

    /// Uses `berth` of another release.
    pub const fn from_program(program: PathBuf, config: PathBuf) -> Self {
        Self { program, config }
    }

    /// Runs a command and waits until it ends.
    ///
    /// # Panics
    /// When it does not end.
    pub async fn run(&self, arguments: &[&str]) -> CommandOutput {
        wait_for_exit(self.command(arguments), format!("berth {}", arguments.join(" "))).await
    }

    /// Starts a command with piped standard input and output; it is killed when the value is dropped.
    ///
    /// # Panics
    /// When it cannot be started.
    pub fn start(&self, arguments: &[&str]) -> Child {
        let mut command = self.command(arguments);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        command.spawn().unwrap_or_else(|error| panic!("cannot start berth {arguments:?}: {error}"))
    }

    /// Starts a command with piped standard output and standard error, and without input.
    ///
    /// # Panics
    /// When it cannot be started.
    pub fn start_with_stderr(&self, arguments: &[&str]) -> Child {
        let mut command = self.command(arguments);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        command.spawn().unwrap_or_else(|error| panic!("cannot start berth {arguments:?}: {error}"))
    }

    /// Runs a script in which `berth` can be called, in this directory. The shell reads the script from standard input,
    /// as `ssh host bash -s` does, so a command that reads there takes lines of the script.
    ///
    /// # Panics
    /// When it does not end.
    pub async fn run_script(&self, directory: &Path, text: &str) -> CommandOutput {
        let programs = self.program.parent().expect("the program is in a directory").display();
        let mut command = Command::new("bash");
        command.arg("-s").env_clear().current_dir(directory);
        command.env("PATH", format!("{programs}:/usr/bin:/bin")).env("BERTH_CONFIG", &self.config);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut shell = command.spawn().expect("bash is installed");
        let mut input = shell.stdin.take().expect("it was piped");
        input.write_all(text.as_bytes()).await.expect("the shell reads the script");
        drop(input);
        collect_output(shell.wait_with_output(), text.to_owned()).await
    }

    /// Runs a command that must succeed, and returns its binary output.
    ///
    /// # Panics
    /// When it fails.
    pub async fn run_bytes(&self, arguments: &[&str]) -> Vec<u8> {
        let output = self.command(arguments).stdin(Stdio::null()).kill_on_drop(true).output();
        let output = tokio::time::timeout(COMMAND_TIMEOUT, output)
            .await
            .expect("the command ends in time")
            .expect("the command can be started");
        assert!(output.status.success(), "berth {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(arguments).env_clear().env("BERTH_CONFIG", &self.config).env("HOME", "/nonexistent");
        command
    }

    /// Runs a command that must succeed, and returns its output.
    ///
    /// # Panics
    /// When it fails.
    pub async fn run_ok(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments).await;
        assert_eq!(output.exit, Some(0), "{output:#?}");
        output.out
    }

    /// Runs a command that must succeed, and parses its JSON output.
    ///
    /// # Panics
    /// When it fails or does not print JSON.
    pub async fn run_json(&self, arguments: &[&str]) -> Value {
        let out = self.run_ok(&[arguments, &["--output", "json"]].concat()).await;
        serde_json::from_str(&out)
            .unwrap_or_else(|error| panic!("`berth {arguments:?}` did not print JSON: {error}\n{out}"))
    }
}

/// Runs `berth-controller` with these arguments.
///
/// # Panics
/// When it does not end.
pub async fn run_controller(arguments: &[&str]) -> CommandOutput {
    let mut command = Command::new(machine::program_path("berth-controller"));
    command.args(arguments).env_clear();
    wait_for_exit(command, format!("berth-controller {}", arguments.join(" "))).await
}

/// Runs `berth-hostd` with these arguments.
///
/// # Panics
/// When it does not end.
pub async fn run_hostd(arguments: &[&str]) -> CommandOutput {
    let mut command = Command::new(machine::program_path("berth-hostd"));
    command.args(arguments).env_clear();
    wait_for_exit(command, format!("berth-hostd {}", arguments.join(" "))).await
}

async fn wait_for_exit(mut command: Command, arguments: String) -> CommandOutput {
    collect_output(command.stdin(Stdio::null()).kill_on_drop(true).output(), arguments).await
}

async fn collect_output(running: impl Future<Output = io::Result<Output>>, words: String) -> CommandOutput {
    let output = tokio::time::timeout(COMMAND_TIMEOUT, running)
        .await
        .unwrap_or_else(|_| panic!("`{words}` did not end within {} s", COMMAND_TIMEOUT.as_secs()))
        .unwrap_or_else(|error| panic!("cannot run `{words}`: {error}"));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    CommandOutput {
        command_line: words,
        exit: output.status.code(),
        out: text(&output.stdout),
        err: text(&output.stderr),
    }
}

/// Output and exit code of a command.
#[derive(Clone, Debug)]
pub struct CommandOutput {
    /// The command line, with its arguments.
    pub command_line: String,
    /// Exit code, or none if a signal ended the command.
    pub exit: Option<i32>,
    pub out: String,
    pub err: String,
}

impl CommandOutput {
    /// Error code from `error[BE-NNNN]: …`.
    pub fn error_code(&self) -> Option<&str> {
        self.err.split_once("error[")?.1.split(']').next()
    }

    /// Checks that the command failed with this exit code, this error code and a message.
    ///
    /// # Panics
    /// When it did not.
    pub fn assert_failed(&self, exit: i32, code: &str) {
        assert_eq!((self.exit, self.error_code()), (Some(exit), Some(code)), "{self:#?}");
        assert_eq!(self.out, "", "a failed command prints nothing to standard output: {self:#?}");
        let message = self.err.split_once("]: ").map_or("", |(_, rest)| rest.lines().next().unwrap_or_default());
        assert!(message.len() > 10, "the error has no useful message: {self:#?}");
    }
}
