//! Starts the BMCs of other projects for tests, with `tests/bmc/emulate`: sushy-tools for Redfish, and ipmi_sim for IPMI.

use std::fs::{self, File};
use std::process::Stdio;
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};

use crate::{read, settings};

/// Content of the secret that every emulator accepts.
pub const CREDENTIALS: &str = "operator:hunter2";
const START_LIMIT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
pub enum Protocol {
    /// The power changes with the first request that arrives 1 to 2 s after the order.
    Redfish,
    /// The power changes at once.
    Ipmi,
}

/// A running BMC; dropping the value stops it.
#[derive(Debug)]
pub struct Emulator {
    pub url: String,
    pub fingerprint: Option<String>,
    process: Child,
    _dir: TempDir,
}

impl Emulator {
    /// Returns when the BMC answers on a free port of this IPv4 address. Its machine is on.
    ///
    /// `hook` is a shell command that gets `off` or `on` as `$1`, and for a reset one after the other. The BMC shows the new
    /// state only after the hook has succeeded.
    pub async fn start(protocol: Protocol, address: &str, machine_uuid: &str, hook: &str) -> Self {
        let dir = TempDir::new().expect("the directory for temporary files is writable");
        let log = dir.path().join("log");
        let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/bmc/emulate"));
        command.arg(format!("{protocol:?}").to_lowercase()).arg(dir.path());
        command.args([address, machine_uuid, CREDENTIALS, hook]).stdin(Stdio::null()).stdout(Stdio::piped());
        command.stderr(File::create(&log).expect("the directory is writable")).kill_on_drop(true);
        let mut process = command.spawn().expect("python3 is installed");

        let mut lines = BufReader::new(process.stdout.take().expect("the output is a pipe")).lines();
        let messages = || fs::read_to_string(&log).unwrap_or_default();
        let Ok(Some(line)) = lines.next_line().await else { panic!("the emulator has ended: {}", messages()) };
        let announced: Value = serde_json::from_str(&line).expect("the emulator prints JSON");
        let url = announced["url"].as_str().expect("the emulator prints its URL").to_owned();
        let fingerprint = announced["fingerprint"].as_str().map(str::to_owned);

        let started = Instant::now();
        while let Err(error) = read(&settings(&url, fingerprint.as_deref()), CREDENTIALS.as_bytes()).await {
            assert!(started.elapsed() < START_LIMIT, "{error}: {}", messages());
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Self { url, fingerprint, process, _dir: dir }
    }

    /// For a BMC that hangs: send this process `SIGSTOP`.
    pub fn process_id(&self) -> u32 {
        self.process.id().expect("nobody waits for the process")
    }
}
