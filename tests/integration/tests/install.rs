//! Installs the Debian packages on the reference servers, with the commands of the manual as they are printed.
//!
//! The servers are emulated, but have what real ones have: systemd, KVM, vhost-net, AppArmor, and a user for each VM. Every
//! feature that touches libvirt, files or devices of a host has a step in one of the scripts in `server/`.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::process::Command;

use berth_integration::server::{
    run_on_numa_server, run_on_server, run_on_server_in_lan, run_on_sriov_server, run_on_three_servers,
    run_on_two_servers,
};
use berth_integration::{checkout, documented_commands, packages, released_program_dir};

const PREPARATION: &str = concat!(include_str!("server/common.sh"), include_str!("server/checks.sh"));
/// The main job of a host, without waiting for a guest.
const HIGH_TEMPLATE: &str = include_str!("server/high.sh");

/// What must be true after the commands.
const QUICK_CHECKS: &str = r#"
for unit in berth-controller berth-hostd berth-keeper; do
    systemctl is-active $unit
    systemctl is-enabled $unit
done
# The keeper works within the restrictions of its unit, and the daemon reaches it.
expect 'restarts of the keeper' 0 "$(systemctl show --value --property NRestarts berth-keeper)"
expect 'the keeper' Idle "$(berth host show h1 --output json | jq --raw-output .status.failover.keeper)"
[ "$(virsh list --name | grep -c berth-)" = 1 ]
remove_vm web-1
"#;

/// What takes minutes under emulation.
const SLOW_CHECKS: &str = r#"
# Of two disks, the one with /home is not offered, although the unit hides /home from the daemon.
mount LABEL=home /home
sed -i '1i pci_devices = ["1b36:0010"]' /etc/berth/hostd.toml
systemctl restart berth-hostd
wait_until sh -c 'berth host show h1 --output json | grep "0000:00:10.0 is used by this host"'
[ "$(berth host show h1 --output json | grep -o '"0000:00:1.\.0"')" = '"0000:00:11.0"' ]
# Prometheus accepts the certificates of controllers and hosts.
prometheus --config.file=/given/prometheus.yml --storage.tsdb.path=prometheus > prometheus.log 2>&1 &
# The guest gets its address from the host's DHCP server, and resolves names with the host's DNS server.
cat > look.sh <<'SCRIPT'
#!/bin/sh
nslookup web-2 > /dev/ttyS0 2>&1
SCRIPT
berth vm create web-2 --image tiny --cpus 1 --memory 256MiB --performance standard --user-data look.sh
# The sealing key can be replaced under the unit's restrictions.
before=$(sha256sum < /etc/berth/sealing.key)
berth authority reseal
wait_until sh -c "[ \"\$(sha256sum < /etc/berth/sealing.key)\" != '$before' ]"
wait_until sh -c '[ "$(promtool query instant http://127.0.0.1:9090 up | grep -c "=> 1 ")" = 2 ]'
wait_until grep -rqs "eth0 has 10.128.0." /var/log/berth/consoles
wait_until grep -rqs "^Name:.*web-2" /var/log/berth/consoles
# The same QEMU runs after the packages were replaced, and after the host daemon was removed.
qemu=$(cat /run/libvirt/qemu/berth-*.pid)
keeper=$(systemctl show --value --property MainPID berth-keeper)
dpkg --install ./berth-controller_*.deb ./berth-hostd_*.deb
kill -0 "$keeper"
grep pci_devices /etc/berth/hostd.toml
wait_until berth vm label web-2 upgraded=yes
apt-get remove --yes berth-hostd
[ ! -e "/proc/$keeper" ]
kill -0 "$qemu"
"#;

/// Prepares a thin pool and a LUN, for which the manual's commands then change the unit.
const STORAGE_PREPARATION: &str = r#"
truncate -s 1G lvm.img
vgcreate group "$(losetup --find --show lvm.img)"
lvcreate --type thin-pool --size 800M --name thin group
modprobe scsi_debug dev_size_mb=96
wait_until sh -c 'ls /dev/disk/by-id/wwn-0x3*'
mkdir /srv/files /srv/vault
"#;

/// The converter, LVM, LUNs and backups work within the restrictions of the unit.
const STORAGE_CHECKS: &str = r"
{ head -c 512 /dev/zero; head -c 8M /dev/urandom; } > disk.raw
printf '\x55\xaa' | dd of=disk.raw bs=1 seek=510 conv=notrunc
qemu-img convert -O vmdk disk.raw disk.vmdk
tar -czf disk.tar.gz disk.vmdk
wait_until sh -c 'berth pool show local --output json | grep fileSystem'
berth image create disk --file disk.tar.gz
berth pool create files --kind directory --path /srv/files
berth pool create vault --kind backup-directory --path /srv/vault
berth pool create thin --kind lvm-thin --thin-pool group/thin
berth pool create san --kind block --device /dev/disk/by-id/wwn-0x3*
berth volume create data --image disk --class san
berth volume move data --class thin
berth vm create db --image tiny --cpus 1 --memory 128MiB --performance standard --class thin --volume data
berth snapshot create live --vm db | grep 'reflink'
berth volume move data --class files
berth backup create saved --volume data
berth volume create restored --from-backup saved --class san
cmp --bytes 8M disk.raw /dev/disk/by-id/wwn-0x3*
berth vm disk attach db restored
berth vm delete db
berth snapshot delete live
wait_until sh -c '! lvs | grep berth-'
";

/// The five commands of the manual. The token in the `join` command is replaced by the one that the command before printed.
fn first_cluster() -> Vec<String> {
    let commands = documented_commands("install.md", "The first cluster");
    assert_eq!(commands.len(), 5, "{commands:?}");
    let run = |command: &String| {
        let arguments = command
            .split(' ')
            .map(|word| if word.starts_with("berth.") { "$(grep -o 'berth\\.host[^ ]*' output)" } else { word });
        let command_line = arguments.collect::<Vec<_>>().join(" ");
        format!("echo $SECONDS s: '{command}'\n{command_line} | tee next-output\nmv next-output output\n")
    };
    commands.iter().map(run).collect()
}

/// The configuration for Prometheus that the manual shows, for the server's address and without alerts.
fn documented_prometheus_config() -> String {
    let page = std::fs::read_to_string(checkout().join("docs/operations/metrics.md")).unwrap();
    let (_, config) = page.split_once("```yaml\n").unwrap();
    let lines = config.split("```").next().unwrap().lines().filter(|line| !line.starts_with("rule_files"));
    let local = lines.map(|line| match line.split_once("targets: ") {
        Some((indent, addresses)) => {
            let port = if addresses.contains(":7442") { 7442 } else { 7443 };
            format!("{indent}targets: [\"10.0.0.1:{port}\"]\n")
        }
        None => format!("{line}\n"),
    });
    local.collect()
}

/// The commands of the manual that let the host daemon use thin pools and LUNs.
fn allow_block_devices() -> String {
    documented_commands("pools.md", "Thin pools and LUNs").join("\n") + "\n"
}

fn use_every_feature_on(image: &str) {
    let script = [
        PREPARATION,
        &first_cluster()[..4].concat(),
        &allow_block_devices(),
        HIGH_TEMPLATE,
        include_str!("server/templates.sh"),
        include_str!("server/tpm.sh"),
        include_str!("server/hardware.sh"),
        include_str!("server/lose-interrupt.sh"),
        include_str!("server/running.sh"),
        include_str!("server/network.sh"),
        include_str!("server/pools.sh"),
        include_str!("server/import.sh"),
        include_str!("server/uefi.sh"),
    ];
    run_on_server(image, &script.concat(), &packages());
}

/// The host joins with the daemon of the last release. A script replaces it by `new-hostd` under running VMs.
fn first_cluster_with_released_daemon() -> String {
    const EXCHANGE: &str = "mv /usr/bin/berth-hostd new-hostd\ninstall /given/berth-hostd /usr/bin\n";
    let commands = first_cluster();
    [&commands[0], EXCHANGE, &commands[1..4].concat()].concat()
}

fn packages_and_released_daemon() -> Vec<PathBuf> {
    [packages(), vec![released_program_dir().join("berth-hostd")]].concat()
}

fn check_guarantees_on(image: &str) {
    let script = [PREPARATION, &first_cluster_with_released_daemon(), include_str!("server/guarantees.sh")];
    run_on_numa_server(image, &script.concat(), &packages_and_released_daemon());
}

fn install_on(image: &str) {
    let scratch = tempfile::tempdir().unwrap();
    let prometheus = scratch.path().join("prometheus.yml");
    std::fs::write(&prometheus, documented_prometheus_config()).unwrap();
    let script = [PREPARATION, &first_cluster().concat(), QUICK_CHECKS, SLOW_CHECKS].concat();
    run_on_server(image, &script, &[packages(), vec![prometheus]].concat());
}

fn packages_and_records_script() -> Vec<PathBuf> {
    [packages(), vec![checkout().join("tests/integration/tests/lab/failover/records.sh")]].concat()
}

/// Runs a script on each of two servers that share a directory.
fn run_on_pair(first: &str, second: &str, files: &[PathBuf]) {
    let start = |number: u8| format!("{PREPARATION}number={number}\n{}", include_str!("server/pair.sh"));
    let scripts = [start(1) + first, start(2) + second];
    run_on_two_servers("server-13", [&scripts[0], &scripts[1]], files);
}

/// The start of the script of one of several servers, whose names begin with this prefix.
fn start_with_commands(prefix: &str, number: u8) -> String {
    format!("{PREPARATION}number={number} name={prefix}{number}\n{}", include_str!("server/trio.sh"))
}

/// All commands of the tutorial, as lines of a script for its first server.
fn tutorial_commands() -> String {
    let page = std::fs::read_to_string(checkout().join("docs/operations/tutorial.md")).unwrap();
    let blocks = page.split("```console\n").skip(1).map(|block| block.split_once("```").unwrap().0);
    let mut script = String::new();
    for line in blocks.flat_map(str::lines) {
        let (server, command) = line.split_once("# ").unwrap();
        writeln!(script, "as_printed {server} '{}'", command.replace('\'', r"'\''")).unwrap();
    }
    script
}

#[test]
fn tutorial_leads_to_protected_vm_and_backup() {
    let first = [
        &start_with_commands("s", 1),
        include_str!("server/tutorial.sh"),
        &tutorial_commands(),
        "check_what_the_tutorial_promises\n",
    ];
    let other = |number| start_with_commands("s", number) + "execute_commands\n";
    run_on_three_servers("server-13", [&first.concat(), &other(2), &other(3)], &packages());
}

#[test]
fn five_commands_start_a_vm_under_systemd() {
    let script = [PREPARATION, &first_cluster().concat(), QUICK_CHECKS, HIGH_TEMPLATE].concat();
    run_on_server("server-13", &script, &packages());
}

#[test]
fn guest_sends_through_a_virtual_function() {
    let checks = [include_str!("server/lose-interrupt.sh"), include_str!("server/sriov.sh")];
    let script = [PREPARATION, &first_cluster()[..4].concat(), &checks.concat()].concat();
    run_on_sriov_server("server-13", &script, &packages());
}

#[test]
fn guests_join_the_lan_of_their_host() {
    let script = [PREPARATION, &first_cluster()[..4].concat(), include_str!("server/lan.sh")].concat();
    run_on_server_in_lan("server-13", &script, &packages());
}

#[test]
fn every_feature_works_on_server_13() {
    use_every_feature_on("server-13");
}

#[test]
fn every_feature_works_on_server_12() {
    use_every_feature_on("server-12");
}

#[test]
fn templates_keep_their_word_on_server_13() {
    check_guarantees_on("server-13");
}

#[test]
fn templates_keep_their_word_on_server_12() {
    check_guarantees_on("server-12");
}

#[test]
fn guests_migrate_between_two_servers() {
    let first = first_cluster_with_released_daemon() + include_str!("server/migration.sh");
    run_on_pair(&first, include_str!("server/second-host.sh"), &packages_and_released_daemon());
}

#[test]
fn hung_server_is_reset_before_its_vm_starts_elsewhere() {
    let files = packages_and_records_script();
    let first = first_cluster()[..4].concat() + include_str!("server/failover.sh");
    run_on_pair(&first, include_str!("server/hanging-host.sh"), &files);
}

/// `BERTH_THIN_GIB` is the size of the volume that migrates to its end. Under emulation, each GiB takes 20 s.
#[test]
fn two_servers_outlast_outages_of_nfs() {
    let files = packages_and_records_script();
    let thin_gib = std::env::var("BERTH_THIN_GIB").unwrap_or_else(|_| "10".into());
    let pools = allow_block_devices() + include_str!("server/outage-pools.sh");
    let first =
        format!("{}thin_gib={thin_gib}\n{pools}{}", first_cluster()[..4].concat(), include_str!("server/outages.sh"));
    let second = format!("apt install ./berth-hostd_*.deb\n{pools}{}", include_str!("server/outage-host.sh"));
    run_on_pair(&first, &second, &files);
}

#[test]
fn two_servers_share_a_lun() {
    let start = |number: u8| start_with_commands("h", number) + include_str!("server/san-host.sh");
    let first = [
        &start(1),
        &first_cluster()[..4].concat(),
        &allow_block_devices(),
        include_str!("server/san-checks.sh"),
        include_str!("server/san.sh"),
    ];
    let second = [&start(2), "apt install ./berth-hostd_*.deb\n", &allow_block_devices(), "execute_commands\nhang\n"];
    run_on_two_servers("server-13", [&first.concat(), &second.concat()], &packages());
}

#[test]
fn backups_are_read_under_systemd() {
    let script = [PREPARATION, &first_cluster()[..4].concat(), include_str!("server/readers.sh")].concat();
    run_on_server("server-13", &script, &packages());
}

#[test]
fn vm_on_ceph_survives_its_server() {
    let start = |number: u8| start_with_commands("h", number) + include_str!("server/ceph-host.sh");
    let function = |name, section| format!("{name}() {{\n{}\n}}\n", documented_commands("ceph.md", section).join("\n"));
    let first = [
        start(1),
        first_cluster()[..4].concat(),
        function("set_up_ceph", "Setting up"),
        function("create_protected_vm", "A protected VM"),
        include_str!("server/ceph.sh").into(),
    ];
    let other = |number| start(number) + "apt install ./berth-hostd_*.deb\nexecute_commands\n";
    let files = packages_and_records_script();
    run_on_three_servers("server-13", [&first.concat(), &other(2), &other(3)], &files);
}

#[test]
fn pool_in_ceph_works_under_systemd() {
    let script = [PREPARATION, &first_cluster()[..4].concat(), include_str!("server/rbd.sh")].concat();
    run_on_server("server-13", &script, &packages());
}

#[test]
fn pools_and_imports_work_under_systemd() {
    let script =
        [PREPARATION, &first_cluster()[..4].concat(), STORAGE_PREPARATION, &allow_block_devices(), STORAGE_CHECKS]
            .concat();
    run_on_server("server-13", &script, &packages());
}

#[test]
fn lintian_finds_no_errors() {
    assert!(
        Command::new("lintian")
            .args(["--allow-root", "--fail-on", "error"])
            .args(packages())
            .status()
            .unwrap()
            .success()
    );
}

#[test]
fn documented_commands_install_cluster_on_debian_13() {
    install_on("server-13");
}

#[test]
fn documented_commands_install_cluster_on_debian_12() {
    install_on("server-12");
}
