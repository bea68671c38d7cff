//! `./x demo`: boots a real VM on a real cluster, shows how it runs, kills a controller and a host daemon, migrates the VM, and loses its host.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use berth_lab::Lab;
use serde_json::Value;

use crate::checkout;
use crate::lab::{self, berth};

const VM: &str = "demo";
/// The guest prints a line on its console at the first boot, which the demo waits for.
const USER_DATA: &str =
    "#cloud-config\nruncmd:\n  - echo hello from the guest, cpus $(nproc), hugepage-backed and pinned\n";

pub(crate) fn run() -> Result<()> {
    let started = Instant::now();
    let lab = lab::up(3, 2, &["tiny".to_owned()])?;
    create(&lab)?;
    listen(&lab)?;
    let proof = Proof::read(&lab)?;
    proof.show(&lab)?;
    kill_the_leader(&lab, &proof)?;
    kill_hostd(&lab, &proof)?;
    migrate(&lab, &proof)?;
    lose_the_host(&lab)?;
    title(&format!("Done in {:.0} s. The cluster keeps running; try", started.elapsed().as_secs_f64()));
    println!("  export BERTH_CONFIG={} PATH={}:$PATH", lab.admin_config_path().display(), lab::binaries().display());
    let console = lab.member("c1")?.api_address();
    println!("  berth web                    # logs you in to the web console at https://{console}");
    println!("  berth vm show {VM}            # spec, placement and state");
    println!("  berth vm console {VM}         # log in as root; Ctrl-] disconnects");
    println!("  berth host show {}           # threads, hugepages, why it does not use KVM", proof.host);
    println!("  berth vm create big --image tiny --cpus 2 --memory 1GiB --no-wait && berth vm show big");
    println!("  berth cluster status");
    println!("  ./x lab down               # stops and removes everything");
    Ok(())
}

fn title(text: &str) {
    println!("\n\u{1b}[1m{text}\u{1b}[0m");
}

/// Runs `berth` and shows the command and its output.
fn show(lab: &Lab, arguments: &[&str]) -> Result<()> {
    println!("$ berth {}", arguments.join(" "));
    checkout::run(berth(lab).args(arguments))
}

/// Runs `berth` and parses its JSON output.
fn ask(lab: &Lab, arguments: &[&str]) -> Result<Value> {
    let text = checkout::output(berth(lab).args(arguments).args(["--output", "json"]))?;
    serde_json::from_str(&text).with_context(|| format!("berth {} printed no valid JSON", arguments.join(" ")))
}

/// Asks `berth` until its JSON output fits.
fn wait_for(lab: &Lab, arguments: &[&str], failure: &str, fits: impl Fn(&Value) -> bool) -> Result<()> {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let answer = ask(lab, arguments)?;
        if fits(&answer) {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "{failure}: {answer}");
        std::thread::sleep(Duration::from_millis(200));
    }
}

fn wait_until_alive(lab: &Lab, host: &str) -> Result<()> {
    wait_for(lab, &["host", "show", host], "the host is not back", |host| host["status"]["liveness"] == "Alive")
}

fn create(lab: &Lab) -> Result<()> {
    title("1. An operator creates a VM with one command");
    let user_data = lab.state_dir().join("demo-user-data.yaml");
    std::fs::write(&user_data, USER_DATA)?;
    let user_data = user_data.display().to_string();
    let size = ["--cpus", "2", "--memory", "256MiB", "--performance", "high"];
    show(lab, &[&["vm", "create", VM, "--image", "tiny"][..], &size, &["--user-data", &user_data]].concat())
}

/// Connects while the guest boots, because a serial console shows only output that is printed while a client is connected.
fn listen(lab: &Lab) -> Result<()> {
    title("2. The serial console shows the guest's output");
    show(lab, &["vm", "console", VM, "--until", "hello from the guest", "--timeout", "180s"])?;
    println!();
    Ok(())
}

/// Where the VM runs, to check it against its spec.
struct Proof {
    vm: String,
    host: String,
    threads: Vec<u64>,
    pid: String,
}

impl Proof {
    fn read(lab: &Lab) -> Result<Self> {
        let vm = ask(lab, &["vm", "show", VM])?;
        let text = |pointer: &str| {
            vm.pointer(pointer)
                .and_then(Value::as_str)
                .map(str::to_owned)
                .with_context(|| format!("the VM has no {pointer}"))
        };
        let (uid, host) = (text("/metadata/uid")?, text("/status/host")?);
        let threads =
            vm.pointer("/status/placement/vcpus").and_then(Value::as_array).context("the VM has no placement")?;
        let threads = threads.iter().filter_map(Value::as_u64).collect();
        let pid = qemu_pid(lab, &host, &uid)?;
        Ok(Self { vm: uid, host, threads, pid })
    }

    fn domain(&self) -> String {
        format!("berth-{}", self.vm)
    }

    fn show(&self, lab: &Lab) -> Result<()> {
        title("3. The controller chose a host and CPU threads, and shows why");
        show(lab, &["vm", "show", VM])?;
        show(lab, &["host", "list"])?;

        title("4. libvirt reports that each vCPU is pinned to one thread");
        let pins = self.on_host(lab, &["virsh", "vcpupin", &self.domain()])?;
        print!("{pins}");
        for (vcpu, thread) in self.threads.iter().enumerate() {
            let pinned = pins.lines().any(|line| line.split_whitespace().eq([vcpu.to_string(), thread.to_string()]));
            ensure!(pinned, "libvirt does not pin vCPU {vcpu} to thread {thread}");
        }

        title("5. The kernel reports that QEMU's guest memory uses hugepages");
        let smaps = std::fs::read_to_string(format!("/proc/{}/smaps", self.pid)).context("QEMU has exited")?;
        let huge = hugepage_kib(&smaps);
        println!("QEMU {} maps {} MiB of hugetlb pages (Private_Hugetlb + Shared_Hugetlb)", self.pid, huge / 1024);
        ensure!(huge >= 256 * 1024, "QEMU uses only {huge} KiB of hugepages");

        title("6. QEMU reports a virtio-blk disk with one queue per vCPU");
        let queues = self.queues(lab)?;
        println!("QMP qom-get num-queues: {queues} (vCPUs: {})", self.threads.len());
        ensure!(queues == self.threads.len() as u64, "the disk has {queues} queues, not one per vCPU");
        Ok(())
    }

    fn on_host(&self, lab: &Lab, arguments: &[&str]) -> Result<String> {
        Ok(lab.exec_in(&self.host, arguments)?)
    }

    fn queues(&self, lab: &Lab) -> Result<u64> {
        let monitor = |command: &str| -> Result<Value> {
            let arguments = ["virsh", "qemu-monitor-command", &self.domain(), command];
            Ok(serde_json::from_str(&self.on_host(lab, &arguments)?)?)
        };
        let blocks = monitor(r#"{"execute":"query-block"}"#)?;
        let disk = blocks["return"].as_array().into_iter().flatten().filter_map(|block| block["qdev"].as_str());
        let disk = disk.into_iter().find(|path| path.contains("virtio")).context("QMP shows no virtio disk")?;
        let path = disk.trim_end_matches("/virtio-backend");
        let get = serde_json::json!({"execute": "qom-get", "arguments": {"path": path, "property": "num-queues"}});
        monitor(&get.to_string())?["return"].as_u64().context("QMP does not report num-queues")
    }
}

/// Sums the hugetlb pages, in KiB, in the text of `/proc/PID/smaps`.
fn hugepage_kib(smaps: &str) -> u64 {
    let fields = ["Private_Hugetlb:", "Shared_Hugetlb:"];
    let lines = smaps.lines().filter(|line| fields.iter().any(|field| line.starts_with(field)));
    lines.filter_map(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok()).sum()
}

fn qemu_pid(lab: &Lab, host: &str, vm: &str) -> Result<String> {
    let pid = lab.exec_in(host, &["cat", &format!("/run/libvirt/qemu/berth-{vm}.pid")])?;
    Ok(pid.trim().to_owned())
}

fn kill_the_leader(lab: &Lab, proof: &Proof) -> Result<()> {
    let status = ask(lab, &["cluster", "status"])?;
    let leader =
        status["leader"].as_str().filter(|name| !name.is_empty()).context("the cluster has no leader")?.to_owned();
    title(&format!("7. The leader {leader} is killed with kill -9; the cluster keeps working"));
    lab.kill9(&leader)?;
    let killed = Instant::now();
    show(lab, &["vm", "list"])?;
    println!("answered {:.1} s after the kill", killed.elapsed().as_secs_f64());
    show(lab, &["cluster", "status"])?;
    ensure!(qemu_pid(lab, &proof.host, &proof.vm)? == proof.pid, "the VM was restarted");
    lab.start(&leader)?;
    lab.wait_ready(&leader)?;
    Ok(())
}

fn kill_hostd(lab: &Lab, proof: &Proof) -> Result<()> {
    title(&format!("8. The daemon of {} is killed with kill -9; the VM keeps running and is adopted", proof.host));
    lab.kill9(&proof.host)?;
    ensure!(
        Command::new("kill").args(["-0", &proof.pid]).status()?.success(),
        "the VM stopped together with the daemon"
    );
    println!("QEMU {} keeps running without the daemon", proof.pid);
    lab.start(&proof.host)?;
    lab.wait_ready(&proof.host)?;
    wait_until_alive(lab, &proof.host)?;
    wait_for(lab, &["vm", "show", VM], "the VM was not adopted", |vm| vm["status"]["phase"] == "Running")?;
    ensure!(qemu_pid(lab, &proof.host, &proof.vm)? == proof.pid, "the VM was restarted");
    println!("adopted: the same QEMU {}", proof.pid);
    show(lab, &["vm", "list"])
}

fn migrate(lab: &Lab, before: &Proof) -> Result<()> {
    title("9. The VM migrates to the other host while it runs, with its disk, onto threads and hugepages there");
    show(lab, &["vm", "migrate", VM])?;
    let after = Proof::read(lab)?;
    ensure!(after.host != before.host, "the VM is still on {}", before.host);
    print!("{}", after.on_host(lab, &["virsh", "vcpupin", &after.domain()])?);
    show(lab, &["migration", "list"])
}

fn lose_the_host(lab: &Lab) -> Result<()> {
    title("10. The disk moves to a shared pool while the VM runs, and the VM is protected");
    show(
        lab,
        &["pool", "create", "shared", "--kind", "shared-directory", "--path", &lab.share_dir().to_string_lossy()],
    )?;
    show(lab, &["volume", "move", &format!("vm/{VM}"), "--class", "shared"])?;
    show(lab, &["ha", "enable", "--lease-time", "12s"])?;
    show(lab, &["vm", "update", VM, "--protection", "on"])?;
    let explain = ["ha", "explain", VM];
    wait_for(lab, &explain, "the VM would not come back", |explained| {
        explained["obstacle"].is_null() && explained["target"].is_string()
    })?;
    show(lab, &explain)?;

    let lost = Proof::read(lab)?.host;
    title(&format!("11. {lost} loses its power; the VM starts on the other host as soon as it cannot run twice"));
    let lost_at = Instant::now();
    lab.power_off(&lost)?;
    wait_for(lab, &["vm", "show", VM], "the VM did not come back", |vm| {
        vm["status"]["host"] != *lost && vm["status"]["phase"] == "Running"
    })?;
    println!("running again after {:.1} s", lost_at.elapsed().as_secs_f64());
    show(lab, &["vm", "console", VM, "--until", "hello from the guest", "--timeout", "180s"])?;
    println!();
    lab.power_on(&lost)?;
    wait_until_alive(lab, &lost)?;
    show(lab, &["host", "events", &lost])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hugepages_are_summed_over_all_maps() {
        let smaps = "Rss: 4 kB\nPrivate_Hugetlb:    2048 kB\nShared_Hugetlb: 0 kB\nPrivate_Hugetlb: 4096 kB\n";
        assert_eq!(hugepage_kib(smaps), 6144);
    }
}
