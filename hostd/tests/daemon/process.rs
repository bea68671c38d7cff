//! Tests of the program `berth-hostd`.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use berth_model::ConditionStatus;
use berth_pki::Role;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::leader::Leader;
use crate::trust::TestAuthority;

const HOSTD_BINARY: &str = env!("CARGO_BIN_EXE_berth-hostd");

fn write_config(dir: &Path, trust: &TestAuthority, controller: &str, rest: &str) -> PathBuf {
    let tls = dir.join("tls");
    std::fs::create_dir_all(&tls).unwrap();
    trust.issue(Role::Host, "h1").save(&tls).unwrap();
    let path = dir.join("hostd.toml");
    let dir = dir.display();
    let text = format!(
        r#"
name = "h1"
data_dir = "{dir}/data"
listen = "127.0.0.1:0"
address = "127.0.0.1:7443"
controllers = ["{controller}"]
images_dir = "{dir}/images"
volumes_dir = "{dir}/volumes"
run_dir = "{dir}/run"
console_log_dir = "{dir}/consoles"
libvirt_uri = "qemu+unix:///system?socket={dir}/no-libvirt-here"
host_cores = 0
{rest}
[tls]
ca = "{dir}/tls/ca.pem"
cert = "{dir}/tls/cert.pem"
key = "{dir}/tls/key.pem"
[lab_slice]
cpus = "0"
memory = "512MiB"
"#
    );
    std::fs::File::create(&path).unwrap().write_all(text.as_bytes()).unwrap();
    path
}

fn run_hostd(arguments: &[&str]) -> Output {
    Command::new(HOSTD_BINARY).args(arguments).output().unwrap()
}

#[test]
fn invalid_configuration_exits_with_64() {
    let (dir, trust) = (tempfile::tempdir().unwrap(), TestAuthority::new());
    let path = write_config(dir.path(), &trust, "127.0.0.1:1", "hugepages_4m = 1");
    let found = run_hostd(&["--check-config", "--config", path.to_str().unwrap()]);
    let output = String::from_utf8(found.stderr).unwrap();
    assert_eq!(found.status.code(), Some(64));
    assert!(output.contains(path.to_str().unwrap()) && output.contains("unknown field `hugepages_4m`"), "{output}");
    let missing = run_hostd(&["--config", "/nonexistent/hostd.toml"]);
    assert_eq!(missing.status.code(), Some(64));
}

#[test]
fn check_config_accepts_valid_file() {
    let (dir, trust) = (tempfile::tempdir().unwrap(), TestAuthority::new());
    let path = write_config(dir.path(), &trust, "127.0.0.1:1", "");
    let found = run_hostd(&["--check-config", "--config", path.to_str().unwrap()]);
    assert_eq!(found.status.code(), Some(0));
    assert!(!dir.path().join("data").exists());
}

#[test]
fn preflight_prints_result() {
    let found = run_hostd(&["preflight"]);
    let output = String::from_utf8(found.stdout).unwrap();
    assert!(output.contains("KVM works on") || output.contains("KVM does not work on"), "{output}");
}

#[tokio::test]
async fn host_without_libvirt_reports_and_stops() {
    let (dir, trust) = (tempfile::tempdir().unwrap(), TestAuthority::new());
    let leader = Leader::start(&trust.credentials(Role::Controller, "c1"), vec![]).await;
    let path = write_config(dir.path(), &trust, &leader.address, "");
    let mut child = tokio::process::Command::new(HOSTD_BINARY)
        .args(["--config", path.to_str().unwrap(), "--log", "debug"])
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let received = leader
        .wait_until("the host reports that it cannot read its domains", |received| {
            received
                .reports
                .iter()
                .flat_map(|report| report.conditions.iter().flatten())
                .any(|condition| condition.kind == "DomainsSeen" && condition.status == ConditionStatus::False)
                && received.reports.iter().any(|report| report.inventory.is_some())
        })
        .await;
    assert!(received.reports.iter().all(|report| !report.full), "unknown is not absent");
    assert_eq!(received.hosts.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>(), ["h1"]);
    kill(Pid::from_raw(child.id().unwrap().try_into().unwrap()), Signal::SIGTERM).unwrap();
    let ended = tokio::time::timeout(Duration::from_secs(30), child.wait()).await.unwrap().unwrap();
    assert_eq!(ended.code(), Some(0));
}
