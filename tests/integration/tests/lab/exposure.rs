//! What an attacker finds with access to the network or to the disks.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use berth_integration::{World, request, wait_until};
use futures::StreamExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::DOMAIN_CHANGE_TIMEOUT;

/// Timeout for a connection attempt; a closed port of this machine rejects it faster.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns all open TCP ports of an address.
async fn open_ports(address: IpAddr) -> Vec<u16> {
    let connect = |port: u16| async move {
        let answered = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(SocketAddr::new(address, port))).await;
        matches!(answered, Ok(Ok(_))).then_some(port)
    };
    let mut open: Vec<u16> = futures::stream::iter(1..=u16::MAX)
        .map(connect)
        .buffer_unordered(200)
        .filter_map(async |port| port)
        .collect()
        .await;
    open.sort_unstable();
    open
}

#[tokio::test(flavor = "multi_thread")]
async fn only_documented_ports_are_open_and_require_tls() {
    let world = World::up(1).await;
    for (member, published) in [("c1", &[7440, 7441, 7442][..]), ("h1", &[7443])] {
        let address = world.lab().member(member).unwrap().api_address().ip();
        assert_eq!(open_ports(address).await, published, "{member}");
        for port in published {
            let mut plain = TcpStream::connect(SocketAddr::new(address, *port)).await.unwrap();
            plain.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
            let mut answer = Vec::new();
            let _ = tokio::time::timeout(CONNECT_TIMEOUT, plain.read_to_end(&mut answer)).await;
            // The port of the web console tells browsers to use TLS, and nothing else.
            let is_hint = *port == 7440
                && answer.starts_with(b"HTTP/1.0 400 ")
                && answer.ends_with(b"\r\n\r\nThis port speaks only TLS. Put https:// before the address.\n");
            assert!(
                is_hint || answer.first().is_none_or(|first| *first == 0x15),
                "{member}:{port} answered a request without TLS: {answer:?}"
            );
        }
    }
}

/// Collects all files below a directory, except keys, which are protected by their mode, and images, which are public.
/// Skips `run` too: it is in memory, and contains the user data that guests read from a disk.
fn collect_files(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).unwrap().flatten() {
        let (path, name) = (entry.path(), entry.file_name());
        if path.is_dir() && name != "tls" && name != "images" && name != "run" {
            collect_files(&path, found);
        } else if path.is_file() && name != "sealing.key" {
            found.push(path);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn files_of_running_cluster_contain_no_secrets() {
    let world = World::up(1).await;
    world.add_idle_image().await;
    let (cli, api) = (world.cli(), world.api("c1"));
    let planted = "xq7Zp-planted-secret-9Kd2";
    let dir = tempfile::tempdir().unwrap();
    let plain = dir.path().join("plain");
    std::fs::write(&plain, format!("#cloud-config\n# {planted}\n")).unwrap();
    cli.run_ok(&["secret", "create", "seed", "--from-file", &plain.display().to_string()]).await;
    let mut request = request::create_sized_vm("web", 1, 64);
    request.spec.as_mut().unwrap().user_data_secret = "seed".to_owned();
    api.send_ok(request).await;
    wait_until("the VM is running", DOMAIN_CHANGE_TIMEOUT, async || {
        let vm = api.vm("web").await.map_err(|status| status.to_string())?;
        let phase = crate::status(&vm).phase();
        if phase == berth_proto::v1::VmPhase::Running { Ok(()) } else { Err(format!("{phase:?}")) }
    })
    .await;
    let invitation = cli.run_ok(&["host", "add"]).await;
    let secret = invitation.split("--token ").nth(1).unwrap().split('.').nth(2).unwrap().to_owned();
    let backup = dir.path().join("backup");
    cli.run_ok(&["cluster", "backup", &backup.display().to_string()]).await;

    let mut found = vec![backup];
    for member in ["c1", "c2", "c3", "h1"] {
        collect_files(&world.lab().member_dir(member).unwrap(), &mut found);
        found.push(world.lab().log_path(member).unwrap());
    }
    assert!(found.len() > 10, "{found:?}");
    for path in found {
        let Ok(bytes) = std::fs::read(&path) else { continue };
        for plain in [planted, &secret, "PRIVATE KEY"] {
            let is_present = bytes.windows(plain.len()).any(|window| window == plain.as_bytes());
            assert!(!is_present, "{} contains {plain:?}", path.display());
        }
    }
}
