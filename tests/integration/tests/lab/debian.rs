//! Boots a complete Debian once, which takes a minute, and checks everything that needs a real system in the guest.

use std::process::Command;
use std::time::{Duration, Instant};

use berth_integration::{Cli, Domain, World, image, print_duration, wait_until};

use crate::{DOMAIN_CHANGE_TIMEOUT, uid};

/// Timeout from the start of the VM until cloud-init has finished, under emulation, together with others on two busy
/// cores.
const CLOUD_INIT_TIMEOUT: &str = "580s";

/// Only one type of host key: generating the others takes the guest 15 seconds.
const USER_DATA: &str = "#cloud-config
ssh_genkeytypes: [ed25519]
ssh_authorized_keys: [KEY]
write_files:
  - path: /etc/motd
    content: made by its user data
runcmd:
  - [sh, -c, 'echo $((40 + 2)) > /root/answer']
";
const VENDOR_DATA: &str = "#cloud-config
bootcmd:
  - echo vendor > /run/vendor
";
/// A netplan file. The guest has a second address besides the one from DHCP.
const NETWORK_CONFIG: &str = "network:
  version: 2
  ethernets:
    eno1:
      dhcp4: true
      addresses: [192.0.2.9/32]
";

#[tokio::test(flavor = "multi_thread")]
async fn debian_guest_applies_user_data_and_runs_agent() {
    let world = World::up(1).await;
    world.add_image(&image("debian")).await;
    let cli = world.cli();
    let dir = tempfile::tempdir().unwrap();
    let [user_data, vendor_data, network_config, key] = ["user-data", "vendor-data", "network-config", "key"]
        .map(|name| dir.path().join(name).to_str().unwrap().to_owned());
    let made = Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f", &key]).status().unwrap();
    assert!(made.success());
    let public = std::fs::read_to_string(format!("{key}.pub")).unwrap();
    std::fs::write(&user_data, USER_DATA.replace("KEY", public.trim())).unwrap();
    std::fs::write(&vendor_data, VENDOR_DATA).unwrap();
    std::fs::write(&network_config, NETWORK_CONFIG).unwrap();
    let requested_at = Instant::now();
    // One CPU: QEMU's translator loses guests with several while drivers find their devices; see images/tiny/README.md.
    let size = ["--performance", "density", "--cpus", "1", "--memory", "768MiB", "--max-memory", "896MiB"];
    let seed = ["--user-data", &user_data, "--vendor-data", &vendor_data, "--network-config", &network_config];
    let size = [&size[..], &seed, &["--wait-for", "agent", "--wait-timeout", CLOUD_INIT_TIMEOUT]].concat();
    cli.run_ok(&[&["vm", "create", "deb", "--image", "debian"][..], &size].concat()).await;
    cli.run_ok(&["vm", "console", "deb", "--until", " finished at ", "--timeout", CLOUD_INIT_TIMEOUT]).await;
    print_duration("cloud-init has finished", requested_at.elapsed());

    let started = Instant::now();
    check_cloud_init(&cli).await;
    check_guest_agent(&cli).await;
    check_file_system_freeze(&cli).await;
    check_volume_by_uid(&cli).await;
    check_frozen_snapshots(&cli, &world).await;
    let id = uid(&world.api("c1").vm("deb").await.unwrap());
    check_memory_return(&cli, &world.host("h1").vm_domain(&id)).await;
    let arguments = ["vm", "ssh", "debian@deb", "--identity", &key, "--", "hostname; sudo id -u"];
    assert_eq!(cli.run_ok(&arguments).await, "deb\n0\n");
    print_duration("checks in the guest", started.elapsed());
}

/// Runs a program in the guest that must succeed.
async fn exec(cli: &Cli, command: &[&str]) -> String {
    cli.run_ok(&[&["vm", "agent", "deb", "exec", "--"][..], command].concat()).await
}

async fn check_cloud_init(cli: &Cli) {
    assert_eq!(exec(cli, &["cloud-init", "status", "--wait"]).await.trim(), "status: done");
    assert_eq!(exec(cli, &["cat", "/etc/hostname", "/root/answer"]).await, "deb\n42\n");
    assert_eq!(exec(cli, &["cat", "/etc/motd"]).await.trim(), "made by its user data");
    assert_eq!(exec(cli, &["cat", "/run/vendor"]).await, "vendor\n");
    let addresses = exec(cli, &["ip", "-4", "-brief", "address", "show", "scope", "global"]).await;
    assert!(addresses.contains("192.0.2.9/32"), "the address of the network configuration: {addresses}");
}

async fn check_guest_agent(cli: &Cli) {
    let info = cli.run_json(&["vm", "agent", "deb", "info"]).await;
    assert_eq!((info["hostname"].as_str(), info["frozen"].as_bool()), (Some("deb"), Some(false)), "{info:#}");
    assert!(info["os"].as_str().unwrap().starts_with("Debian GNU/Linux 12"), "{info:#}");
    assert!(info["filesystems"].as_array().unwrap().iter().any(|system| system["mountpoint"] == "/"), "{info:#}");
    let shown = cli.run_ok(&["vm", "show", "deb"]).await;
    assert!(shown.contains("Debian GNU/Linux 12"), "{shown}");

    // Exit code and output of a program are the same as in the guest.
    let failed = cli.run(&["vm", "agent", "deb", "exec", "--", "sh", "-c", "echo out; echo err >&2; exit 7"]).await;
    assert_eq!((failed.exit, failed.out.as_str(), failed.err.as_str()), (Some(7), "out\n", "err\n"), "{failed:#?}");
    cli.run(&["vm", "agent", "deb", "exec", "--", "/no/such/program"]).await.assert_failed(1, "BE-6022");
    // A program that is still running is not reported as failed.
    let late = ["vm", "agent", "deb", "exec", "--within", "1s", "--", "sleep", "5"];
    cli.run(&late).await.assert_failed(5, "BE-6023");
    cli.run_ok(&["vm", "agent", "deb", "set-time"]).await;
}

/// The guest measures how long it could not write, because the host thaws it automatically.
async fn check_file_system_freeze(cli: &Cli) {
    let ticks = "while :; do cut -d' ' -f1 /proc/uptime >> /var/ticks; sleep 0.05; done";
    exec(cli, &["sh", "-c", &format!("setsid sh -c \"{ticks}\" > /dev/null 2>&1 < /dev/null &")]).await;
    exec(cli, &["sh", "-c", "until [ -s /var/ticks ]; do sleep 0.05; done"]).await;
    cli.run_ok(&["vm", "agent", "deb", "freeze", "--thaw-after", "3s"]).await;
    assert_eq!(cli.run_json(&["vm", "agent", "deb", "info"]).await["frozen"], true);
    cli.run(&["vm", "agent", "deb", "exec", "--", "id"]).await.assert_failed(1, "BE-6022");
    let thawed = || async { cli.run_json(&["vm", "agent", "deb", "info"]).await["frozen"] == false };
    berth_integration::wait_until("the host has thawed the guest", Duration::from_secs(30), async || {
        if thawed().await { Ok(()) } else { Err("it is still frozen".to_owned()) }
    })
    .await;
    let written = exec(
        cli,
        &[
            "sh",
            "-c",
            "n=$(wc -l < /var/ticks); until [ $(wc -l < /var/ticks) -gt $n ]; do sleep 0.05; done; cat /var/ticks",
        ],
    )
    .await;
    let ticks: Vec<f64> = written.lines().filter_map(|line| line.parse().ok()).collect();
    let longest = ticks.windows(2).map(|pair| pair[1] - pair[0]).fold(0.0, f64::max);
    assert!(longest > 2.0, "the longest pause between two writes was {longest} s");
    cli.run_ok(&["vm", "agent", "deb", "freeze"]).await;
    cli.run_ok(&["vm", "agent", "deb", "thaw"]).await;
    assert_eq!(cli.run_json(&["vm", "agent", "deb", "info"]).await["frozen"], false);
}

/// Snapshots and backups freeze the guest, and so contain what it has not flushed yet.
async fn check_frozen_snapshots(cli: &Cli, world: &World) {
    let dir = world.lab().state_dir().join("vault");
    std::fs::create_dir(&dir).unwrap();
    cli.run_ok(&["pool", "create", "vault", "--kind", "backup-directory", "--path", dir.to_str().unwrap()]).await;
    cli.run_ok(&["vm", "disk", "attach", "deb", "data"]).await;
    exec(cli, &["sh", "-c", "until mount /dev/disk/by-label/data /mnt; do sleep 0.1; done"]).await;
    for kind in ["snapshot", "backup"] {
        exec(cli, &["sh", "-c", &format!("echo {kind} > /mnt/note")]).await;
        let saved = cli.run_json(&[kind, "create", kind, "--volume", "data", "--freeze", "60s"]).await;
        assert_eq!(saved["status"]["consistency"], "frozen", "{saved:#}");
        assert_eq!(cli.run_json(&["vm", "agent", "deb", "info"]).await["frozen"], false);
        let read = format!(
            "berth {kind} export {kind} {kind} >&2; qemu-img convert {kind} raw; /sbin/debugfs -R 'cat note' raw"
        );
        assert_eq!(cli.run_script(world.lab().state_dir(), &read).await.out, format!("{kind}\n"));
    }
}

/// The guest finds a volume by its UID.
async fn check_volume_by_uid(cli: &Cli) {
    cli.run_ok(&["volume", "create", "data", "--size", "64MiB"]).await;
    let volume = cli.run_json(&["volume", "show", "data"]).await["metadata"]["uid"].as_str().unwrap().to_owned();
    let known = format!("/dev/disk/by-id/virtio-{volume}");
    cli.run_ok(&["vm", "disk", "attach", "deb", "data"]).await;
    let sees = format!(
        "until [ -b {known} ]; do sleep 0.1; done; mkfs.ext4 -q -L data {known}; blkid -o value -s TYPE {known}"
    );
    assert_eq!(exec(cli, &["sh", "-c", &sees]).await, "ext4\n");
    cli.run_ok(&["vm", "disk", "detach", "deb", "data"]).await;
    exec(cli, &["sh", "-c", &format!("while [ -e {known} ]; do sleep 0.1; done")]).await;
}

/// Adds memory to the guest, and checks that memory which its programs free returns to the host.
async fn check_memory_return(cli: &Cli, qemu: &Domain) {
    let total = async || exec(cli, &["sed", "-n", "s/^MemTotal: *\\([0-9]*\\) kB/\\1/p", "/proc/meminfo"]).await;
    let before: u64 = total().await.trim().parse().unwrap();
    cli.run_ok(&["vm", "update", "deb", "--memory", "896MiB"]).await;
    let online = "cd /sys/devices/system/memory; until [ $(ls -d memory[0-9]* | wc -l) -ge 7 ]; do sleep 0.1; done; \
                  for state in memory*/state; do grep -qx online $state || echo online > $state; done";
    exec(cli, &["sh", "-c", online]).await;
    let after: u64 = total().await.trim().parse().unwrap();
    assert!(after >= before + (100 << 10), "{before} KiB, then {after}");

    exec(cli, &["dd", "if=/dev/zero", "of=/dev/shm/much", "bs=1M", "count=300"]).await;
    let full = qemu.resident_kib();
    exec(cli, &["rm", "/dev/shm/much"]).await;
    wait_until("freed memory has returned to the host", DOMAIN_CHANGE_TIMEOUT, async || {
        let now = qemu.resident_kib();
        if now + (200 << 10) < full { Ok(()) } else { Err(format!("QEMU still uses {now} of {full} KiB")) }
    })
    .await;
}
