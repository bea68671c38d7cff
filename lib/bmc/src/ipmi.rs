//! IPMI 2.0 over LAN, through ipmitool.
//!
//! The libraries for Rust are young, and fencing must work with the oddities of twenty years of BMCs, which ipmitool knows.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::process::{Output, Stdio};

use berth_http::printable;
use berth_model::failover::{BmcReading, PowerAction};
use tokio::process::Command;

use crate::credentials::Credentials;
use crate::error::Error;
use crate::machine_uuid;

const MAX_USER_BYTES: usize = 16;
const MAX_PASSWORD_BYTES: usize = 20;
/// The two that sign and encrypt with sound algorithms, the better one first. ipmitool could ask the BMC for them, but many
/// ignore that question, which costs seconds.
const CIPHER_SUITES: &[&str] = &["17", "3"];
/// "Get System GUID", as bytes, because ipmitool would guess their order.
const GET_GUID: [&str; 3] = ["raw", "0x06", "0x37"];

pub(crate) struct Ipmi {
    program: PathBuf,
    host: String,
    port: u16,
    credentials: Credentials,
    /// Those with which no session has failed yet.
    cipher_suites: &'static [&'static str],
}

impl Ipmi {
    pub(crate) fn new(host: String, port: u16, credentials: Credentials) -> Result<Self, Error> {
        if credentials.user.len() > MAX_USER_BYTES || credentials.password.len() > MAX_PASSWORD_BYTES {
            return Err(Error::SecretTooLongForIpmi);
        }
        Ok(Self { program: "ipmitool".into(), host, port, credentials, cipher_suites: CIPHER_SUITES })
    }

    pub(crate) async fn read(&mut self) -> Result<BmcReading, Error> {
        let machine_uuids = match self.run(&GET_GUID).await {
            Ok(answer) => parse_guid(&answer).map_or_default(machine_uuid::from_ipmi),
            // The command is optional.
            Err(Error::Ipmitool(reason)) if reason.ends_with("Invalid command") => Vec::new(),
            Err(error) => return Err(error),
        };
        Ok(BmcReading { machine_uuids, is_off: self.power().await? == PowerAction::Off })
    }

    pub(crate) async fn switch(&mut self, action: PowerAction) -> Result<(), Error> {
        let word = match action {
            PowerAction::On => "on",
            PowerAction::Off => "off",
            PowerAction::Reset => "reset",
        };
        match self.run(&["chassis", "power", word]).await {
            Ok(_) => Ok(()),
            // Some BMCs refuse a request for the state that the machine is in.
            Err(Error::Ipmitool(_)) if self.power().await == Ok(action) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// The action that leads to the machine's state.
    async fn power(&mut self) -> Result<PowerAction, Error> {
        let status = self.run(&["chassis", "status"]).await?;
        let mut fields = status.lines().filter_map(|line| line.split_once(':'));
        match fields.find(|(name, _)| name.trim() == "System Power").map(|(_, value)| value.trim()) {
            Some("on") => Ok(PowerAction::On),
            Some("off") => Ok(PowerAction::Off),
            _ => Err(Error::Ipmitool("the status of the chassis has no power state".to_owned())),
        }
    }

    async fn run(&mut self, words: &[&str]) -> Result<String, Error> {
        while let [cipher_suite, others @ ..] = self.cipher_suites {
            let output = self.output(cipher_suite, words).await?;
            if output.status.success() {
                return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
            }
            match explain(&String::from_utf8_lossy(&output.stderr)) {
                Error::IpmiSession => self.cipher_suites = others,
                error => return Err(error),
            }
        }
        Err(Error::IpmiSession)
    }

    async fn output(&self, cipher_suite: &str, words: &[&str]) -> Result<Output, Error> {
        let mut command = Command::new(&self.program);
        command.args(["-I", "lanplus", "-C", cipher_suite, "-H", &self.host, "-p", &self.port.to_string()]);
        // The least privilege that may switch the power. The default would exclude accounts that have no more.
        command.args(["-U", &self.credentials.user, "-L", "OPERATOR"]);
        // A busy BMC takes seconds for a packet, and drops some. Only -v tells why a login fails.
        command.args(["-N", "3", "-R", "3", "-v"]);
        // Everybody can read the arguments of a process, but not its environment.
        command.arg("-E").env_clear().env("IPMITOOL_PASSWORD", &self.credentials.password);
        command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        // A call that has run out of time must not switch the machine later.
        command.args(words).stdin(Stdio::null()).kill_on_drop(true);
        command.output().await.map_err(|error| match error.kind() {
            ErrorKind::NotFound => Error::IpmitoolMissing,
            _ => Error::Ipmitool(error.to_string()),
        })
    }
}

fn parse_guid(answer: &str) -> Option<[u8; 16]> {
    let bytes: Option<Vec<u8>> = answer.split_whitespace().map(|byte| u8::from_str_radix(byte, 16).ok()).collect();
    bytes?.try_into().ok()
}

fn explain(messages: &str) -> Error {
    let has = |text| messages.contains(text);
    // Earlier lines are about optional commands with which ipmitool starts each session.
    let last = messages.lines().rfind(|line| !line.trim().is_empty()).unwrap_or("no message");
    if has("Address lookup for") {
        Error::Unreachable("cannot resolve the name".to_owned())
    } else if has("Get Auth Capabilities error") {
        Error::Silent
    } else if has("HMAC is invalid") || has("unauthorized name") || has("invalid integrity check value") {
        Error::Login
    } else if has("unauthorized role") || has("Set Session Privilege Level") || last.contains("Insufficient privilege")
    {
        Error::Rights
    } else if has("Unable to establish") {
        Error::IpmiSession
    } else {
        Error::Ipmitool(printable(last))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use tempfile::TempDir;

    use super::*;

    /// With a script in place of ipmitool. It logs its calls, and `cases` match its arguments.
    fn scripted(cases: &str) -> (Ipmi, TempDir) {
        let dir = TempDir::new().unwrap();
        let program = dir.path().join("ipmitool");
        let log = r#"echo "$IPMITOOL_PASSWORD|$*" >>"$0.log""#;
        fs::write(&program, format!("#!/bin/sh\n{log}\ncase \"$*\" in\n{cases}\nesac\n")).unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        let ipmi = Ipmi::new("127.0.0.1".into(), 623, Credentials::parse(b"root:hunter2").unwrap()).unwrap();
        (Ipmi { program, ..ipmi }, dir)
    }

    fn calls(dir: &TempDir) -> Vec<String> {
        fs::read_to_string(dir.path().join("ipmitool.log")).unwrap().lines().map(str::to_owned).collect()
    }

    #[tokio::test]
    async fn old_bmc_is_read_with_the_older_cipher_suite() {
        let (mut ipmi, dir) = scripted(
            "*'-C 17'*) echo 'Error: Unable to establish IPMI v2 / RMCP+ session' >&2; exit 1 ;;
             *0x37) echo ' 33 22 11 00 55 44 77 66 88 99 aa bb cc dd ee ff' ;;
             *'chassis status') printf 'System Power : on\nPower Restore Policy : always-off\n' ;;",
        );
        let reading = ipmi.read().await.unwrap();
        assert!(!reading.is_off);
        assert_eq!(reading.check_machine(Some("00112233-4455-6677-8899-aabbccddeeff")), Ok(()));
        assert_eq!(calls(&dir).len(), 3);
        for call in calls(&dir) {
            assert!(!call.strip_prefix("hunter2|").unwrap().contains("hunter2"), "{call}");
        }
    }

    #[tokio::test]
    async fn only_the_status_of_the_chassis_says_off() {
        let (mut ipmi, _dir) = scripted("*) echo 'Chassis Power Control: Down/Off' ;;");
        assert!(matches!(ipmi.read().await, Err(Error::Ipmitool(_))));
        let (mut ipmi, _dir) =
            scripted("*status) echo 'System Power : off' ;; *) echo 'Invalid command' >&2; exit 1 ;;");
        assert_eq!(ipmi.read().await, Ok(BmcReading { machine_uuids: Vec::new(), is_off: true }));
    }

    #[tokio::test]
    async fn refused_request_counts_if_the_state_is_reached() {
        let (mut ipmi, _dir) = scripted("*status) echo 'System Power : off' ;; *) echo 'not now' >&2; exit 1 ;;");
        assert_eq!(ipmi.switch(PowerAction::Off).await, Ok(()));
        for action in [PowerAction::On, PowerAction::Reset] {
            assert_eq!(ipmi.switch(action).await, Err(Error::Ipmitool("not now".into())));
        }
    }

    #[tokio::test]
    async fn wrong_password_is_tried_once() {
        let (mut ipmi, dir) =
            scripted("*) printf '> RAKP 2 HMAC is invalid\nError: Unable to establish IPMI v2\n' >&2; exit 1 ;;");
        assert_eq!(ipmi.switch(PowerAction::Off).await, Err(Error::Login));
        assert_eq!(calls(&dir).len(), 1);
    }

    #[tokio::test]
    async fn missing_ipmitool_and_long_password_are_named() {
        let (mut ipmi, dir) = scripted("");
        drop(dir);
        assert_eq!(ipmi.read().await, Err(Error::IpmitoolMissing));
        let long = Credentials::parse(b"root:123456789012345678901").unwrap();
        assert_eq!(Ipmi::new("127.0.0.1".into(), 623, long).err(), Some(Error::SecretTooLongForIpmi));
    }
}
