//! Several hosts on simulated machines in one process.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Stdio;

use berth_model::vm::RunStrategy;
use berth_pki::Role;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::process::{Child, Command};

use crate::driver::{entry_on, image, is_vm_running, vm};
use crate::leader::Leader;
use crate::trust::TestAuthority;

fn start_fleet(dir: &Path, trust: &TestAuthority, controller: &str, hosts: usize) -> Child {
    for number in 1..=hosts {
        let name = format!("sim-{number:04}");
        let tls = dir.join("tls").join(&name);
        std::fs::create_dir_all(&tls).unwrap();
        trust.issue(Role::Host, &name).save(&tls).unwrap();
    }
    let config = dir.join("fleet.toml");
    let shown = dir.display();
    let text = format!(
        r#"
name = "{{name}}"
data_dir = "{shown}/data/{{name}}"
listen = "127.0.0.1:0"
controllers = ["{controller}"]
[tls]
ca = "{shown}/tls/{{name}}/ca.pem"
cert = "{shown}/tls/{{name}}/cert.pem"
key = "{shown}/tls/{{name}}/key.pem"
"#
    );
    std::fs::write(&config, text).unwrap();
    Command::new(env!("CARGO_BIN_EXE_berth-hostd"))
        .arg("--config")
        .arg(config)
        .args(["--backend", "sim", "--fleet", &hosts.to_string(), "--boot-ms", "1"])
        .args(["--image", &format!("{}:64MiB", image())])
        .arg("--told")
        .arg(dir.join("told"))
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap()
}

async fn stop_fleet(mut child: Child) {
    kill(Pid::from_raw(child.id().unwrap().try_into().unwrap()), Signal::SIGTERM).unwrap();
    let ended = tokio::time::timeout(std::time::Duration::from_secs(30), child.wait()).await.unwrap().unwrap();
    assert_eq!(ended.code(), Some(0));
}

#[tokio::test]
async fn simulated_hosts_have_separate_identities() {
    let (dir, trust) = (tempfile::tempdir().unwrap(), TestAuthority::new());
    let leader = Leader::start(&trust.credentials(Role::Controller, "c1"), vec![]).await;
    let child = start_fleet(dir.path(), &trust, &leader.address, 3);
    let received = leader
        .wait_until("three hosts sent an inventory", |received| {
            received.hosts.len() == 3
                && received.reports.iter().filter(|report| report.inventory.is_some()).count() >= 3
        })
        .await;
    let names: BTreeSet<_> = received.hosts.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!(names, BTreeSet::from(["sim-0001", "sim-0002", "sim-0003"]));
    assert_eq!(received.hosts.iter().map(|(_, host)| host).collect::<BTreeSet<_>>().len(), 3);
    stop_fleet(child).await;
    assert!(dir.path().join("data/sim-0003/ledger").exists());
    // After a restart, the hosts have the same identities.
    let child = start_fleet(dir.path(), &trust, &leader.address, 3);
    let again = |received: &crate::leader::ReceivedMessages| {
        received.reports.iter().filter(|report| report.full).count() >= 6 && received.hosts.len() == 3
    };
    leader.wait_until("the same three hosts reconnected", again).await;
    stop_fleet(child).await;
}

#[tokio::test]
async fn simulated_host_runs_vm_and_logs_ledger_syncs() {
    let (dir, trust) = (tempfile::tempdir().unwrap(), TestAuthority::new());
    let leader = Leader::start(&trust.credentials(Role::Controller, "c1"), vec![]).await;
    let before = berth_hostsys::time_since_boot().as_nanos();
    let child = start_fleet(dir.path(), &trust, &leader.address, 1);
    let received =
        leader.wait_until("its first full report", |received| received.reports.iter().any(|report| report.full)).await;
    leader.set_desired_entry(entry_on(received.hello.unwrap().host, 1, RunStrategy::Always)).await;
    leader.wait_until("VM 1 runs", |received| is_vm_running(received, vm(1))).await;
    stop_fleet(child).await;
    let reported = std::fs::read_to_string(dir.path().join("told")).unwrap();
    let (at, subject) = reported.trim_end().split_once(' ').unwrap();
    assert_eq!(subject, vm(1).to_string());
    assert!((before..berth_hostsys::time_since_boot().as_nanos()).contains(&at.parse().unwrap()), "{reported}");
}
