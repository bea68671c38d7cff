//! Kills a process or cuts the link at each step of a migration.
//!
//! The guest never runs twice, its disk has its data afterwards, and the host that lost it has nothing left.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use berth_integration::{World, wait_until};
use serde_json::{Value, json};

use super::{SMALL_VM, host_of, other_host, start_world, wait_until_host_is_empty};
use crate::DOMAIN_CHANGE_TIMEOUT;
use crate::storage::{berth, berth_json, file_names};

const VM: &str = "web";
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Enough for a daemon's wait for a silent link, and a start of the VM after a crash.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Side {
    Source,
    Target,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Victim {
    Daemon(Side),
    Libvirtd(Side),
    Qemu(Side),
    Leader,
    /// Between the two hosts.
    Link,
}

/// The points in their order, with the host that reaches them.
const POINTS: [(&str, Side); 8] = [
    ("migration-prepare", Side::Target),
    ("migration: begun", Side::Source),
    ("migration: copying", Side::Source),
    ("migration: performed", Side::Source),
    ("migration: received", Side::Target),
    ("migration: about to finish", Side::Target),
    ("migration-finish", Side::Target),
    ("migration-release", Side::Source),
];
const PERFORMED: usize = 3;
/// From this point on, a target that fails may have begun to finish, which crashes the guest.
const RECEIVED: usize = 4;
const ABOUT_TO_FINISH: usize = 5;

#[tokio::test(flavor = "multi_thread")]
async fn migration_survives_daemon_crash_at_every_step() {
    run(&[Victim::Daemon(Side::Source), Victim::Daemon(Side::Target)]).await;
}

mod soak {
    use super::{Side, Victim, pass_other_points, restore_older_ledger, run, start_world_with_points};

    #[tokio::test(flavor = "multi_thread")]
    async fn migration_survives_daemon_with_an_older_ledger() {
        let world = &start_world_with_points().await;
        tokio::select! {
            () = Box::pin(restore_older_ledger(world)) => {}
            () = pass_other_points(world) => {}
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn migration_survives_libvirtd_crash_at_every_step() {
        run(&[Victim::Libvirtd(Side::Source), Victim::Libvirtd(Side::Target)]).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn migration_survives_qemu_crash_at_every_step() {
        run(&[Victim::Qemu(Side::Source), Victim::Qemu(Side::Target)]).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn migration_survives_lost_leader_or_link_at_every_step() {
        run(&[Victim::Leader, Victim::Link]).await;
    }
}

async fn start_world_with_points() -> World {
    let world = start_world().await;
    world.add_idle_image().await;
    for host in world.hosts() {
        fs::create_dir(points_dir(&world, &host)).unwrap();
        world.stop(&host);
        start_daemon(&world, &host);
    }
    world
}

/// The guest writes on the target, which then loses the domain and gets its ledger from before the switch.
async fn restore_older_ledger(world: &World) {
    berth(world, &format!("vm create {VM} {SMALL_VM}")).await;
    let domain = format!("berth-{}", crate::uid(&world.api("c1").vm(VM).await.unwrap()));
    let source = host_of(world, VM).await;
    let target = other_host(&source);
    let (begun, finished) = ("migration: begun", "migration-finish");
    fs::write(stop_file(world, &source, begun), "").unwrap();
    fs::write(stop_file(world, target, finished), "").unwrap();
    berth(world, &format!("vm migrate {VM} --no-wait")).await;
    wait_for_point(world, &source, begun).await;
    let ledger = world.host(target).path("data/ledger");
    let older = fs::read(&ledger).unwrap();
    fs::remove_file(stop_file(world, &source, begun)).unwrap();
    wait_for_point(world, target, finished).await;
    fill_disk(world, target, VM, 1, "1M").await;

    world.kill9(target);
    world.host(target).virsh(&["destroy", &domain]);
    world.host(target).virsh(&["undefine", &domain]);
    fs::write(ledger, older).unwrap();
    world.start(target);
    assert_eq!(wait_for_end(world).await["state"], "Done");
    wait_until("the VM runs", SETTLE_TIMEOUT, async || running_since(world).await).await;
    wait_until_host_is_empty(world, &source).await;
    assert_disk_has(world, target, 1);
}

async fn run(victims: &[Victim]) {
    let world = &start_world_with_points().await;
    let cases = async {
        berth(world, &format!("vm create {VM} {SMALL_VM}")).await;
        let uid = crate::uid(&world.api("c1").vm(VM).await.unwrap());
        let all = async {
            let cases = victims.iter().flat_map(|victim| (0..POINTS.len()).map(move |point| (*victim, point)));
            for (pattern, (victim, point)) in (1..).zip(cases) {
                let source = host_of(world, VM).await;
                Box::pin(Case { world, uid: &uid, source, victim, point }.run(pattern)).await;
            }
        };
        tokio::select! {
            () = all => {}
            () = assert_never_runs_twice(world, &uid) => {}
        }
    };
    tokio::select! {
        () = Box::pin(cases) => {}
        () = pass_other_points(world) => {}
    }
}

/// One migration with one fault.
struct Case<'a> {
    world: &'a World,
    uid: &'a str,
    source: String,
    victim: Victim,
    /// The step at which the fault strikes, as an index into [`POINTS`].
    point: usize,
}

impl Case<'_> {
    fn host(&self, side: Side) -> &str {
        if side == Side::Source { &self.source } else { other_host(&self.source) }
    }

    async fn run(&self, pattern: u8) {
        let (world, (point, side)) = (self.world, POINTS[self.point]);
        println!("{:?} at {point:?}", self.victim);
        fill_disk(world, &self.source, VM, pattern, "1M").await;
        let started_at = running_since(world).await.unwrap();
        let (stop, point_file) =
            (stop_file(world, self.host(side), point), points_dir(world, self.host(side)).join(point));
        fs::write(&stop, "").unwrap();
        let _ = fs::remove_file(&point_file);
        berth(world, &format!("vm migrate {VM} --no-wait")).await;
        wait_for_point(world, self.host(side), point).await;
        let killed = self.strike().await;
        fs::remove_file(stop).unwrap();
        // Not after the restart, which blocks: QEMU would wait for the relay, and then give the new libvirtd an answer for the old one.
        fs::write(&point_file, "continue").unwrap();
        if let Some(process) = killed {
            self.restart(&process);
        }

        let status = wait_for_end(world).await;
        println!("  {}: {}", status["state"], status["message"]);
        world.lab().heal().unwrap();
        let host = self.host(if status["state"] == "Done" { Side::Target } else { Side::Source });
        assert_eq!(host_of(world, VM).await, host);
        wait_until_host_is_empty(world, other_host(host)).await;
        let (since, _) = wait_until("the VM runs", SETTLE_TIMEOUT, async || {
            let since = running_since(world).await?;
            if runs_on(world, host, self.uid) { Ok(since) } else { Err("not in libvirt".to_owned()) }
        })
        .await;
        assert!(since == started_at || self.may_crash_guest(), "the guest was restarted");
        assert_disk_has(world, host, pattern);
    }

    /// Returns the process that must be started again.
    async fn strike(&self) -> Option<String> {
        let world = self.world;
        let process = match self.victim {
            Victim::Daemon(side) => self.host(side).to_owned(),
            Victim::Libvirtd(side) => format!("{}-libvirtd", self.host(side)),
            Victim::Leader => world.leader().await,
            Victim::Qemu(side) => {
                world.host(self.host(side)).running_domain(&format!("berth-{}", self.uid))?.kill9();
                return None;
            }
            Victim::Link => {
                world.lab().partition_one_way("h1", "h2").unwrap();
                world.lab().partition_one_way("h2", "h1").unwrap();
                return None;
            }
        };
        world.kill9(&process);
        Some(process)
    }

    fn restart(&self, process: &str) {
        if matches!(self.victim, Victim::Daemon(_)) {
            start_daemon(self.world, process);
        } else {
            self.world.start(process);
        }
    }

    const fn may_crash_guest(&self) -> bool {
        match self.victim {
            Victim::Qemu(Side::Source) => self.point < PERFORMED,
            // Libvirt notices its end only some milliseconds later, perhaps after the target has accepted the guest.
            Victim::Qemu(Side::Target) => self.point >= PERFORMED,
            Victim::Libvirtd(Side::Target) => self.point >= RECEIVED && self.point <= ABOUT_TO_FINISH,
            Victim::Daemon(Side::Target) => self.point == ABOUT_TO_FINISH,
            Victim::Daemon(Side::Source) | Victim::Libvirtd(Side::Source) | Victim::Leader | Victim::Link => false,
        }
    }
}

async fn wait_for_point(world: &World, host: &str, point: &str) {
    wait_until(&format!("the migration is at {point:?}"), DOMAIN_CHANGE_TIMEOUT, async || {
        points_dir(world, host).join(point).metadata().map(drop).map_err(|error| error.to_string())
    })
    .await;
}

/// Returns the status of the migration.
async fn wait_for_end(world: &World) -> Value {
    let (status, _) = wait_until("the migration has ended", SETTLE_TIMEOUT, async || {
        let status = berth_json(world, &format!("migration show {VM}")).await["status"].take();
        if status["state"] == "Done" || status["state"] == "Aborted" { Ok(status) } else { Err(status.to_string()) }
    })
    .await;
    status
}

fn points_dir(world: &World, host: &str) -> PathBuf {
    world.host(host).path("points")
}

/// While it exists, the daemon stays at this point.
fn stop_file(world: &World, host: &str, point: &str) -> PathBuf {
    world.host(host).path(&format!("stop at {point}"))
}

fn start_daemon(world: &World, host: &str) {
    world.lab().start_with_env(host, &[("BERTH_WAIT_ONCE", points_dir(world, host).to_str().unwrap())]).unwrap();
}

async fn pass_other_points(world: &World) {
    loop {
        for host in world.hosts() {
            for point in file_names(&points_dir(world, &host), "") {
                let file = points_dir(world, &host).join(&point);
                if file.metadata().is_ok_and(|metadata| metadata.len() == 0)
                    && !stop_file(world, &host, &point).exists()
                {
                    fs::write(file, "continue").unwrap();
                }
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// From libvirt's files, which are there also while libvirtd is not.
fn runs_on(world: &World, host: &str, uid: &str) -> bool {
    let status = fs::read_to_string(world.host(host).path(&format!("run/libvirt/qemu/berth-{uid}.xml")));
    status.is_ok_and(|status| status.contains("<domstatus state='running'"))
        && world.host(host).running_domain(&format!("berth-{uid}")).is_some()
}

async fn assert_never_runs_twice(world: &World, uid: &str) {
    loop {
        // The first host again, because the guest may have moved between two looks.
        assert!(!["h1", "h2", "h1"].iter().all(|host| runs_on(world, host, uid)), "the guest runs on both hosts");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// When the guest began to run, if it runs.
async fn running_since(world: &World) -> Result<String, String> {
    let status = berth_json(world, &format!("vm show {VM}")).await["status"].take();
    if status["phase"] == "Running" { Ok(status["observed"]["since"].to_string()) } else { Err(status.to_string()) }
}

/// Has QEMU write this byte to the boot disk of a VM, after its first MiB, as its guest would.
pub(super) async fn fill_disk(world: &World, host: &str, vm: &str, pattern: u8, size: &str) {
    let domain =
        format!("berth-{}", berth_json(world, &format!("vm show {vm}")).await["metadata"]["uid"].as_str().unwrap());
    for command in [format!("write -P {pattern} 1M {size}"), "flush".to_owned()] {
        let line = format!("qemu-io -d /machine/peripheral/virtio-disk0/virtio-backend \"{command}\"");
        assert_eq!(world.host(host).qmp(&domain, "human-monitor-command", &json!({ "command-line": line })), "");
    }
}

fn assert_disk_has(world: &World, host: &str, pattern: u8) {
    let volumes = world.host(host).path("volumes");
    let [disk] = &file_names(&volumes, ".qcow2")[..] else { panic!("{:?}", file_names(&volumes, "")) };
    let mut read = Command::new("qemu-io");
    read.args(["--force-share", "--read-only", "-c", &format!("read -P {pattern} 1M 1M")]).arg(volumes.join(disk));
    let output = read.output().unwrap();
    assert!(output.status.success(), "{output:?}");
}
