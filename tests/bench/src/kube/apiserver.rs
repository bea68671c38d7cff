//! Starts kube-apiserver on a running etcd.
//!
//! Where it differs from a real installation, it has less to do: it is the only one, talks to etcd's leader, and has no
//! authorisation, no fair queueing and no encryption of stored objects.

use std::fs::File;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use super::client;
use crate::cluster::{Keys, free_ports};
use crate::wire;

/// Time limit until it is ready.
const READY: Duration = Duration::from_secs(120);

/// Its version, for the report.
pub(super) async fn version(program: &Path) -> Result<String> {
    let output = Command::new(program).arg("--version").output().await;
    let output = output.with_context(|| format!("cannot start {}", program.display()))?;
    Ok(format!("compared with: {}", String::from_utf8_lossy(&output.stdout).trim()))
}

/// Returns the process and its address when it is ready. Dropping the process ends it.
pub(super) async fn start(program: &Path, etcd: SocketAddr, dir: &Path, keys: &Keys) -> Result<(Child, SocketAddr)> {
    let (address, tls, log_path) = (free_ports(1)?[0], keys.member_folder(0), dir.join("apiserver.log"));
    let mut command = Command::new(program);
    command.args([
        format!("--etcd-servers=https://{etcd}"),
        format!("--bind-address={}", address.ip()),
        format!("--advertise-address={}", address.ip()),
        format!("--secure-port={}", address.port()),
    ]);
    command.args([
        "--authorization-mode=AlwaysAllow",
        "--enable-priority-and-fairness=false",
        "--service-account-issuer=https://localhost",
        "--service-cluster-ip-range=10.0.0.0/24",
        // It would refuse to publish a loopback address.
        "--endpoint-reconciler-type=none",
    ]);
    for (file, options) in [
        ("ca.pem", &["--etcd-cafile", "--client-ca-file"][..]),
        ("cert.pem", &["--etcd-certfile", "--tls-cert-file", "--service-account-key-file"]),
        ("key.pem", &["--etcd-keyfile", "--tls-private-key-file", "--service-account-signing-key-file"]),
    ] {
        for option in options {
            command.arg(option).arg(tls.join(file));
        }
    }
    let log = File::create(&log_path)?;
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).kill_on_drop(true);
    let mut child = command.spawn().with_context(|| format!("cannot start {}", program.display()))?;
    let deadline = Instant::now() + READY;
    loop {
        if let Some(status) = child.try_wait()? {
            bail!("kube-apiserver exited: {status}; see {}", log_path.display());
        }
        let channel = wire::channel(&address.to_string(), &keys.client);
        if let Ok(Ok(_)) = timeout(READY, client::open(&channel, "/readyz")).await {
            return Ok((child, address));
        }
        ensure!(Instant::now() < deadline, "kube-apiserver is not ready; see {}", log_path.display());
        sleep(Duration::from_millis(200)).await;
    }
}
