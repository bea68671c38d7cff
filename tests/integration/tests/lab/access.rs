//! Console, screen and guest agent of a VM, through real controllers, hosts and QEMU.

use std::time::Instant;

use berth_integration::request;
use berth_integration::{World, print_duration};
use berth_proto::v1;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};

use crate::{BOOT_TIMEOUT, DOMAIN_CHANGE_TIMEOUT};

/// How far the guest counts while a controller is killed.
const MAX_GUEST_COUNTER: u32 = 300;

#[tokio::test(flavor = "multi_thread")]
async fn console_survives_controller_and_daemon_crashes() {
    let world = World::up(1).await;
    world.add_tiny_image().await;
    let (cli, api) = (world.cli(), world.api("c2"));
    api.send_ok(request::create_vm("first")).await;
    api.wait_for_phase("first", v1::VmPhase::Running, DOMAIN_CHANGE_TIMEOUT).await;
    let boot = BOOT_TIMEOUT.as_secs().to_string();
    let console = |text: &'static str| {
        ["vm", "console", "first", "--input", "-", "--until", text, "--timeout", &boot].map(str::to_owned)
    };
    let until = async |text| cli.run_ok(&console(text).each_ref().map(String::as_str)).await;
    until("first login:").await;
    // A later connection shows the console output from the start.
    assert!(until("first login:").await.contains("tiny: first is up ("));

    // Wait for the shell: input during the login could be lost between getty and login.
    let mut login = cli.start(&console("~# ").each_ref().map(String::as_str));
    let mut typing = login.stdin.take().unwrap();
    typing.write_all(b"root\n").await.unwrap();
    assert!(login.wait().await.unwrap().success());

    // Kill the controller that serves the console while the guest prints numbers.
    let mut counting = cli.start(&console("all-counted").each_ref().map(String::as_str));
    let count = format!(
        "i=0; while [ $i -lt {MAX_GUEST_COUNTER} ]; do i=$((i+1)); echo at-$i-; usleep 10000; done; echo all-'counted'"
    );
    let mut typing = counting.stdin.take().unwrap();
    typing.write_all(format!("{count}\n").as_bytes()).await.unwrap();
    let mut lines = BufReader::new(counting.stdout.take().unwrap());
    let mut observed = String::new();
    while !observed.contains("at-30-") {
        assert!(lines.read_line(&mut observed).await.unwrap() > 0, "{observed}");
    }
    assert!(counting.try_wait().unwrap().is_none());
    let killed = Instant::now();
    world.kill9("c1");
    lines.read_to_string(&mut observed).await.unwrap();
    assert!(counting.wait().await.unwrap().success(), "{observed}");
    print_duration("console output continues after its controller was killed", killed.elapsed());
    let counted: Vec<u32> = observed.split("at-").filter_map(|rest| rest.split_once('-')?.0.parse().ok()).collect();
    assert_eq!(
        counted,
        (1..=MAX_GUEST_COUNTER).collect::<Vec<_>>(),
        "every number must appear once and in order: {observed}"
    );
    world.start("c1");

    // Kill the daemon: the guest keeps running, and its console log is kept.
    world.kill9("h1");
    world.start("h1");
    let log = cli.run_ok(&["vm", "console", "first", "--log"]).await;
    assert!(log.contains("tiny: first is up (") && log.contains("all-counted"), "{log}");
    api.wait_for_console_text("first", "#", DOMAIN_CHANGE_TIMEOUT).await;

    // Screenshot and VNC.
    let picture = cli.run_bytes(&["vm", "screenshot", "first", "-"]).await;
    assert!(picture.starts_with(b"\x89PNG"), "{} bytes", picture.len());
    let mut vnc = cli.start(&["vm", "vnc", "first"]);
    let mut address = String::new();
    BufReader::new(vnc.stdout.take().unwrap()).read_line(&mut address).await.unwrap();
    let mut client = tokio::net::TcpStream::connect(address.trim()).await.unwrap();
    let mut greeting = [0; 4];
    client.read_exact(&mut greeting).await.unwrap();
    assert_eq!(&greeting, b"RFB ");
    vnc.kill().await.unwrap();

    // A reboot by the guest works without an agent; agent commands fail.
    cli.run(&["vm", "agent", "first", "info"]).await.assert_failed(1, "BE-6021");
    cli.run(&["vm", "agent", "first", "exec", "--", "id"]).await.assert_failed(1, "BE-6021");
    cli.run_ok(&["vm", "reboot", "first"]).await;
    until(", boots: 2)").await;

    // Only the console log of a stopped VM is available.
    until("first login:").await;
    cli.run_ok(&["vm", "stop", "first"]).await;
    for way in [&["vm", "console", "first"][..], &["vm", "vnc", "first"], &["vm", "screenshot", "first", "-"]] {
        cli.run(way).await.assert_failed(1, "BE-6005");
    }
    let log = cli.run_ok(&["vm", "console", "first", "--log"]).await;
    assert!(log.contains("power button"), "{log}");
}
