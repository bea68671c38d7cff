//! Port forwarding from the operator's machine, which can reach the guest only through the cluster.

use std::process::Stdio;

use berth_integration::{Cli, World};
use berth_proto::v1;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::process::Child;

use crate::{BOOT_TIMEOUT, DOMAIN_CHANGE_TIMEOUT};

/// More bytes than all buffers on the way can hold, but few for an emulated guest.
const LARGE_TRANSFER_BYTES: usize = 4 << 20;

/// Starts a web server, a server that returns the SHA-256 of what it receives, and one that prints what SSH clients
/// send.
const SERVERS_USER_DATA: &str = "#!/bin/sh
mkdir /www
seq 1 600000 > /www/numbers
httpd -p 8080 -h /www
nc -ll -p 8081 -e sha256sum &
nc -ll -p 22 -e sh -c 'echo SSH-2.0-test; read who; echo \"$who\" > /dev/console' &
echo ports: open
";

#[tokio::test(flavor = "multi_thread")]
async fn port_forwarding_works_through_any_controller() {
    let world = World::up(1).await;
    world.add_tiny_image().await;
    let (api, cli) = (world.api("c2"), world.cli());
    let boot = format!("{}s", BOOT_TIMEOUT.as_secs());
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("seed"), SERVERS_USER_DATA).unwrap();
    let create = "berth vm create web --image tiny --cpus 1 --memory 128MiB --user-data seed --wait-for ssh";
    let script = format!("{create} --wait-timeout {boot} && echo | berth vm port-forward web --stdio 22");
    let created = cli.run_script(directory.path(), &script).await;
    assert!(created.out.contains("SSH-2.0-test"), "{created:#?}");
    cli.run_ok(&["vm", "console", "web", "--until", "ports: open", "--timeout", &boot]).await;

    let (_forward, [web, sums]) = forward(&cli, ["0:8080", "0:8081"]).await;
    let numbers = (1..=600_000).map(|number: u32| number.to_string()).collect::<Vec<_>>().join("\n") + "\n";
    assert!(download_large_file(&web).await.ends_with(&numbers), "a large file arrives completely");
    // The guest answers only after the client has closed its side of the connection.
    assert_eq!(upload_large_payload(&sums).await, sha256sum(&large_payload()).await);

    // Kill the controller that served these connections; new ones use another controller.
    world.kill9("c1");
    assert!(download_large_file(&web).await.ends_with(&numbers));
    assert_eq!(upload_large_payload(&sums).await, sha256sum(&large_payload()).await);
    world.start("c1");

    // SSH reaches the port of the guest, where a server only prints what it receives.
    let ssh = cli.run(&["vm", "ssh", "root@web", "--", "true"]).await;
    assert_eq!(ssh.exit, Some(255), "{ssh:#?}");
    cli.run_ok(&["vm", "console", "web", "--until", "SSH-2.0-OpenSSH", "--timeout", "30s"]).await;

    // Errors have specific codes.
    cli.run(&["vm", "port-forward", "web", "--stdio", "9"]).await.assert_failed(1, "BE-6024");
    cli.run_ok(&["vm", "pause", "web"]).await;
    cli.run(&["vm", "port-forward", "web", "--stdio", "8080"]).await.assert_failed(1, "BE-6005");
    cli.run_ok(&["vm", "resume", "web"]).await;
    cli.run_ok(&["vm", "stop", "web"]).await;
    api.wait_for_phase("web", v1::VmPhase::Stopped, DOMAIN_CHANGE_TIMEOUT).await;
    for way in [&["vm", "port-forward", "web", "--stdio", "8080"][..], &["vm", "port-forward", "web", "0:8080"]] {
        cli.run(way).await.assert_failed(1, "BE-6005");
    }
    cli.run(&["vm", "ssh", "root@web"]).await.assert_failed(1, "BE-6005");
}

/// Forwards local ports to the guest, and returns their addresses.
async fn forward<const COUNT: usize>(cli: &Cli, ports: [&str; COUNT]) -> (Child, [String; COUNT]) {
    let mut forward = cli.start(&[&["vm", "port-forward", "web"][..], &ports].concat());
    let mut lines = BufReader::new(forward.stdout.take().unwrap()).lines();
    let mut addresses = ports.map(str::to_owned);
    for address in &mut addresses {
        let line = lines.next_line().await.unwrap().expect("it prints a line for each port");
        line.split(' ').next().unwrap().clone_into(address);
    }
    (forward, addresses)
}

/// Reads the large file from the web server.
async fn download_large_file(address: &str) -> String {
    let mut connection = TcpStream::connect(address).await.unwrap();
    connection.write_all(b"GET /numbers HTTP/1.0\r\n\r\n").await.unwrap();
    let mut answer = String::new();
    connection.read_to_string(&mut answer).await.unwrap();
    answer
}

/// Sends a lot of data to the guest and returns the SHA-256 that the guest calculated.
async fn upload_large_payload(address: &str) -> String {
    let mut connection = TcpStream::connect(address).await.unwrap();
    connection.write_all(&large_payload()).await.unwrap();
    connection.shutdown().await.unwrap();
    let mut answer = String::new();
    connection.read_to_string(&mut answer).await.unwrap();
    answer
}

async fn sha256sum(bytes: &[u8]) -> String {
    let mut sum = tokio::process::Command::new("sha256sum");
    let mut sum = sum.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    sum.stdin.take().unwrap().write_all(bytes).await.unwrap();
    String::from_utf8(sum.wait_with_output().await.unwrap().stdout).unwrap()
}

fn large_payload() -> Vec<u8> {
    (0..=250).cycle().take(LARGE_TRANSFER_BYTES).collect()
}
