//! Kills a process at each step of import, clone, snapshot, move, backup and restore, while a guest writes.
//!
//! The work is completed, or it fails and leaves nothing. Afterwards every copy has the right data.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use berth_integration::{World, tiny_image};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::guest::Guest;
use super::{berth, berth_json, create_shared_pool, create_vm, file_names, shell, try_berth, wait_until_no_job_runs};
use crate::file_server::FileServer;

/// All points that this test reaches, by the first part of their names.
const POINTS: [(&str, &[&str]); 6] = [
    ("backup", &["recorded", "restoring", "started", "writing", "written"]),
    ("copy", &["begun", "receiving", "recorded", "written"]),
    ("fetch", &["received", "receiving", "stored"]),
    ("import", &["converted", "converting", "received", "receiving", "recorded", "stored", "uploading"]),
    ("live copy", &["captured", "paused", "started"]),
    ("move", &["paused", "recorded", "started", "switched"]),
];
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The guest writes the number N as a line into sector N after this one.
const FIRST_SECTOR: u32 = 4096;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Victim {
    Daemon,
    Leader,
    /// The daemon's `qemu-img` and `qemu-nbd`.
    Converter,
}

/// Where the guest's volume begins and ends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    /// In the built-in pool, and then in a shared directory.
    Files,
    /// In Ceph, with a stay in the built-in pool.
    Ceph,
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_survive_daemon_crash_at_every_step() {
    run(Victim::Daemon, false, Place::Files).await;
}

/// These also kill at the steps that a job shares with an earlier one.
mod soak {
    use super::{Place, Victim, run};

    #[tokio::test(flavor = "multi_thread")]
    async fn jobs_in_ceph_survive_daemon_crash_at_every_step() {
        run(Victim::Daemon, true, Place::Ceph).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn jobs_in_ceph_survive_leader_crash_at_every_step() {
        run(Victim::Leader, true, Place::Ceph).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn jobs_in_ceph_survive_converter_crash() {
        run(Victim::Converter, true, Place::Ceph).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn each_job_survives_daemon_crash_at_every_step() {
        run(Victim::Daemon, true, Place::Files).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn each_job_survives_leader_crash_at_every_step() {
        run(Victim::Leader, true, Place::Files).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn each_job_survives_converter_crash_at_every_step() {
        run(Victim::Converter, true, Place::Files).await;
    }
}

struct Killer<'a> {
    world: &'a World,
    victim: Victim,
    /// Whether every command meets all points again.
    repeats_points: bool,
    /// The point of each kill.
    kills: RefCell<Vec<String>>,
}

async fn run(victim: Victim, repeats_points: bool, place: Place) {
    let world = &World::up(2).await;
    let server = FileServer::start(world, fs::read(&tiny_image().path).unwrap()).await;
    let killer = Killer { world, victim, repeats_points, kills: RefCell::default() };
    for host in world.hosts() {
        fs::create_dir(killer.points_dir(&host)).unwrap();
        world.stop(&host);
        killer.start_daemon(&host);
    }
    let url = server.url();
    tokio::select! {
        () = Box::pin(run_jobs(&killer, &url, place)) => {}
        () = killer.kill_at_points() => {}
    }
    let kills = killer.kills.into_inner();
    println!("figure: kills of the {victim:?}: {}", kills.len());
    let points: BTreeSet<_> = kills.into_iter().collect();
    if victim == Victim::Converter {
        let expected = ["backup: restoring", "backup: writing", "import: converting"];
        assert!(expected.iter().all(|point| points.contains(*point)), "{points:?}");
    } else {
        let all = POINTS.iter().flat_map(|(job, steps)| steps.iter().map(move |step| format!("{job}: {step}")));
        assert_eq!(points, all.collect());
    }
}

async fn run_jobs(killer: &Killer<'_>, url: &str, place: Place) {
    let (world, dir) = (killer.world, killer.world.lab().state_dir());
    let (shared, ceph, class) = match place {
        Place::Files => (Some(create_shared_pool(world, "shared", "shared-directory").await), None, "local"),
        Place::Ceph => (None, Some(super::ceph::create_pool(world).await), "shared"),
    };
    create_shared_pool(world, "vault", "backup-directory").await;
    killer.complete(&format!("image create tiny --url {url}"), "").await;
    let digest = async |image: &str| berth_json(world, &format!("image show {image}")).await["spec"]["sha256"].clone();
    // The upload yields the same file. On the host that still fetches it, that would make the remaining steps needless.
    for host in world.hosts() {
        world.wait_for_verified_image(&host, digest("tiny").await.as_str().unwrap()).await;
    }
    shell(dir, &format!("qemu-img convert -O vmdk {} tiny.vmdk", tiny_image().path.display()));
    killer.complete(&format!("image create upload --file {}/tiny.vmdk", dir.display()), "").await;
    assert_eq!(digest("tiny").await, digest("upload").await, "the same disk is converted to the same file");

    berth(world, &format!("volume create data --size 16MiB --class {class}")).await;
    berth(world, &format!("{} --volume data", create_vm("db", "h1"))).await;
    let db = Guest::log_in(world, "db").await;
    let (checksum, device) = (db.write_random("data").await, db.device("data").await);
    let write = format!("echo $n | dd of={device} seek=$((n+{FIRST_SECTOR})) conv=sync,fsync 2>/dev/null");
    db.run(&format!("(n=0; until [ -e stop ]; do {write} && n=$((n+1)); usleep 200000; done; echo $n >count) & :"))
        .await;

    killer.complete("volume create live-clone --from-volume data", "volume show live-clone").await;
    // With a pool, a snapshot is a copy. Layers have tests of their own.
    killer.complete(&format!("snapshot create live --volume data --pool {class}"), "snapshot show live").await;
    killer.complete("backup create full --volume data", "backup show full").await;
    killer.complete("backup create next --volume data", "backup show next").await;
    if place == Place::Ceph {
        killer.complete("volume move data --class local", "").await;
        killer.complete("volume move live-clone --class local --host h1", "").await;
    }
    killer.complete("volume move data --class shared", "").await;
    let written: usize = db.run("touch stop; wait; cat count").await.parse().unwrap();
    berth(world, "vm delete db").await;

    killer.complete("volume move live-clone --host h2", "").await;
    killer.complete("volume create clone --from-volume data", "volume show clone").await;
    killer.complete("backup create offline --volume clone", "backup show offline").await;
    killer
        .complete(&format!("volume create restored --from-snapshot next --class {class}"), "volume show restored")
        .await;
    for (volume, pool) in [("data", "shared"), ("live-clone", "local"), ("restored", class)] {
        killer.complete(&format!("snapshot create {volume} --volume {volume} --pool {pool}"), "").await;
    }
    for (name, is_final) in [
        ("data", true),
        ("offline", true),
        ("live-clone", false),
        ("live", false),
        ("full", false),
        ("restored", false),
    ] {
        killer.complete(&format!("snapshot export {name} {}/export.qcow2 --force", dir.display()), "").await;
        let found = shell(dir, "qemu-img convert -f qcow2 export.qcow2 raw; head -c 2M raw | md5sum");
        assert_eq!(found.trim(), checksum, "{name}");
        let numbers = shell(dir, &format!("dd if=raw skip={FIRST_SECTOR} status=none | tr -d '\\0'"));
        let count = numbers.lines().count();
        assert!(numbers.lines().map(|line| line.parse::<usize>().unwrap()).eq(0..count), "{name} has gaps: {numbers}");
        assert!(if is_final { count == written } else { count <= written }, "{name} has {count} of {written} writes");
    }

    // Four volumes and four snapshots are left, and nothing that was written in part.
    wait_until_no_job_runs(world).await;
    let pools = [world.host("h1").path("volumes"), world.host("h2").path("volumes")];
    let mut disks: Vec<_> = pools.iter().chain(&shared).flat_map(|pool| file_names(pool, ".qcow2")).collect();
    if let Some(ceph) = ceph {
        disks.extend(ceph.run("rbd ls vms").unwrap().lines().map(str::to_owned));
    }
    assert_eq!(disks.len(), 8, "{disks:?}");
    for host in world.hosts() {
        assert_eq!(file_names(&world.host(&host).path("images"), "").len(), 1, "{host}");
    }
}

impl Killer<'_> {
    fn points_dir(&self, host: &str) -> PathBuf {
        self.world.host(host).path("points")
    }

    fn start_daemon(&self, host: &str) {
        let dir = self.points_dir(host);
        self.world.lab().start_with_env(host, &[("BERTH_WAIT_ONCE", dir.to_str().unwrap())]).unwrap();
    }

    /// Runs a command until it succeeds. Only a killed converter may make it fail; then `show` must find nothing.
    async fn complete(&self, line: &str, show: &str) {
        for host in self.world.hosts().iter().filter(|_| self.repeats_points) {
            let files = fs::read_dir(self.points_dir(host)).unwrap().map(|entry| entry.unwrap().path());
            files.filter(|file| file.metadata().unwrap().len() > 0).for_each(|file| fs::remove_file(file).unwrap());
        }
        loop {
            let kills = self.kills.borrow().len();
            let output = try_berth(self.world, line).await;
            if output.exit == Some(0) {
                return;
            }
            assert!(self.victim == Victim::Converter && self.kills.borrow().len() > kills, "{output:#?}");
            output.assert_failed(1, "BE-6040");
            println!("{}", output.err.lines().find(|line| line.contains("BE-6040")).unwrap());
            if !show.is_empty() {
                try_berth(self.world, show).await.assert_failed(1, "BE-2002");
            }
        }
    }

    async fn kill_at_points(&self) {
        loop {
            for host in self.world.hosts() {
                for point in file_names(&self.points_dir(&host), "") {
                    let file = self.points_dir(&host).join(&point);
                    if file.metadata().is_ok_and(|metadata| metadata.len() == 0) {
                        if self.is_due(&point) && self.kill(&host).await {
                            self.kills.borrow_mut().push(point);
                        }
                        fs::write(file, "continue").unwrap();
                    }
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn is_due(&self, point: &str) -> bool {
        POINTS.iter().any(|(job, _)| point.starts_with(job))
            && (self.repeats_points || !self.kills.borrow().iter().any(|killed| killed == point))
    }

    /// Returns whether there was something to kill.
    async fn kill(&self, host: &str) -> bool {
        match self.victim {
            Victim::Daemon => {
                self.world.kill9(host);
                self.start_daemon(host);
                true
            }
            Victim::Leader => {
                let leader = self.world.leader().await;
                self.world.kill9(&leader);
                self.world.start(&leader);
                true
            }
            Victim::Converter => {
                let parent = format!("PPid:\t{}\n", self.world.lab().pid(host).unwrap().unwrap());
                let is_child = |pid: &i32| {
                    fs::read_to_string(format!("/proc/{pid}/status")).is_ok_and(|status| status.contains(&parent))
                };
                let pids = file_names("/proc".as_ref(), "").into_iter().filter_map(|name| name.parse().ok());
                let children = pids.filter(is_child).map(Pid::from_raw);
                children.filter(|child| kill(*child, Signal::SIGKILL).is_ok()).count() > 0
            }
        }
    }
}
