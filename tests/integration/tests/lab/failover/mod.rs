//! Failover with real keepers and QEMU. The protected VM `db` begins on h1, and writes numbered records to a shared volume.

mod outages;
mod soak;
mod writers;

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use berth_integration::{Domain, World, print_duration, wait_until};
use berth_lab::Ceph;
use serde_json::Value;

use crate::migration::wait_until_host_can_migrate;
use crate::storage::{berth, berth_json};
use crate::{BOOT_TIMEOUT, DOMAIN_CHANGE_TIMEOUT};
use writers::WriterWatch;

pub(crate) const RECORDS_SCRIPT: &str = include_str!("records.sh");

#[derive(Clone, Copy)]
struct Setup<'a> {
    /// Whether a host can be cut from the pool. QEMU's own lock then no longer keeps a second writer away.
    share: bool,
    is_in_ceph: bool,
    mode: &'a str,
    vm_options: &'a str,
    /// Further commands of the guest, at each boot.
    script: &'a str,
}

const BY_LEASE: Setup<'static> = Setup {
    share: true,
    is_in_ceph: false,
    mode: "lease",
    vm_options: "--memory 128MiB --class shared --protection on",
    script: "",
};

struct Scene {
    world: World,
    ceph: Option<Ceph>,
    vm: String,
    /// The QEMU on h1.
    first_qemu: Domain,
    writers: WriterWatch,
    /// Each `NUMBER BOOT`. They are collected early, because a host removes the log of a VM that has left.
    acknowledged: Vec<String>,
}

impl Scene {
    /// Returns when the guest writes.
    async fn start(Setup { share, is_in_ceph, mode, vm_options, script }: Setup<'_>) -> Self {
        let world = World::up_with_keepers(2, share).await;
        world.add_tiny_image().await;
        for host in world.hosts() {
            wait_until_host_can_migrate(&world, &host).await;
        }
        let (pool, user_data) = (world.lab().share_dir(), world.lab().state_dir().join("user-data"));
        fs::write(&user_data, RECORDS_SCRIPT.to_owned() + script).unwrap();
        let ceph = if is_in_ceph {
            Some(crate::storage::ceph::create_pool(&world).await)
        } else {
            berth(&world, &format!("pool create shared --kind shared-directory --path {}", pool.display())).await;
            None
        };
        berth(&world, &format!("ha enable --mode {mode} --lease-time 12s")).await;
        berth(&world, "volume create records --size 16MiB --class shared").await;
        berth(&world, "host cordon h2").await;
        let create = "vm create db --image tiny --cpus 1 --performance standard --volume records";
        berth(&world, &format!("{create} {vm_options} --user-data {}", user_data.display())).await;
        berth(&world, "host uncordon h2").await;
        let vm = crate::uid(&world.api("c1").vm("db").await.unwrap());
        let (first_qemu, writers) = (world.host("h1").vm_domain(&vm), WriterWatch::start(&world, &vm));
        let mut scene = Self { world, ceph, vm, first_qemu, writers, acknowledged: Vec::new() };
        scene.wait_for_records("h1").await;
        scene
    }

    /// Waits until the VM would come back with this proof, and returns the time that `berth ha explain` promises.
    async fn worst_case(&self, proof: &str) -> Duration {
        let (millis, _) = wait_until("the VM would fail over", DOMAIN_CHANGE_TIMEOUT, async || {
            let explained = berth_json(&self.world, "ha explain db").await;
            let is_possible =
                |case: &&Value| case["proof"] == proof && case["obstacle"].as_str().is_none_or(str::is_empty);
            let case = explained["worstCases"].as_array().unwrap().iter().find(is_possible);
            let total = case.filter(|_| explained["target"] == "h2").map(|case| case["totalMs"].as_u64().unwrap());
            total.ok_or_else(|| explained.to_string())
        })
        .await;
        Duration::from_millis(millis)
    }

    fn console(&self, host: &str) -> String {
        let dir = self.world.host(host).path("consoles").join(&self.vm);
        let mut files: Vec<_> = fs::read_dir(dir).into_iter().flatten().map(|file| file.unwrap().path()).collect();
        files.sort();
        let bytes: Vec<u8> = files.iter().flat_map(|file| fs::read(file).unwrap_or_default()).collect();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Returns the number of records that are acknowledged in the console log of a host.
    fn collect_records(&mut self, host: &str) -> usize {
        let console = self.console(host);
        // Other output may interrupt a line.
        let is_whole = |record: &&str| record.split_once(' ').is_some_and(|(_, boot)| boot.len() == 8);
        let records =
            console.lines().filter_map(|line| line.split_once("synced ")?.1.strip_suffix('.')).filter(is_whole);
        let count = records.clone().count();
        self.acknowledged.extend(records.map(str::to_owned));
        self.acknowledged.sort();
        self.acknowledged.dedup();
        count
    }

    async fn wait_for_records(&mut self, host: &str) {
        let before = self.collect_records(host);
        wait_until(&format!("the guest writes on {host}"), BOOT_TIMEOUT, async || {
            if self.collect_records(host) >= before + 3 { Ok(()) } else { Err(self.console(host)) }
        })
        .await;
    }

    /// Causes a fault, and checks that the VM has a new host within the limit, and that its guest then writes again.
    async fn expect_failover(&mut self, limit: Duration, fault: impl FnOnce(&World)) {
        let (began, api) = (Instant::now(), self.world.api("c1"));
        fault(&self.world);
        wait_until("the VM is placed on h2", 3 * limit, async || {
            let vm = api.vm("db").await.map_err(|status| status.to_string())?;
            let status = crate::status(&vm);
            if status.host_name == "h2" { Ok(()) } else { Err(format!("{status:?}")) }
        })
        .await;
        let took = began.elapsed();
        print_duration(&format!("VM placed again, of at most {} s", limit.as_secs()), took);
        assert!(took <= limit, "the failover took {took:?}, not at most {limit:?}");
        self.collect_records("h1");
        self.wait_for_records("h2").await;
        print_duration("guest writes again", began.elapsed());
    }

    async fn failover_of_h1(&self) -> Value {
        berth_json(&self.world, "host show h1").await["status"]["failover"].take()
    }

    /// Waits until the fence of h1 has ended, and checks that nothing of the VM is there by then.
    async fn expect_return(&mut self) {
        let ((), took) = wait_until("h1 is back", DOMAIN_CHANGE_TIMEOUT, async || {
            let failover = self.failover_of_h1().await;
            if failover["fence"].is_null() { Ok(()) } else { Err(failover.to_string()) }
        })
        .await;
        print_duration("fence of the returned host ended", took);
        assert_eq!(self.world.host("h1").domain_names(), [""; 0]);
        self.wait_for_records("h2").await;
    }

    async fn check_records(self, boots: usize) {
        self.check_volume(boots).await;
        self.writers.assert_one_at_a_time();
    }

    /// Checks that the volume has every acknowledged record, from this number of boots that wrote one after the other.
    async fn check_volume(&self, boots: usize) {
        let volume = berth_json(&self.world, "volume show records").await;
        let (pool, raw) = (self.world.lab().share_dir(), self.world.lab().state_dir().join("records.raw"));
        let uid = volume["metadata"]["uid"].as_str().unwrap();
        let (mut convert, disk) = match &self.ceph {
            Some(ceph) => (ceph.command("qemu-img"), format!("rbd:{}/berth-{uid}", Ceph::POOL).into()),
            None => (Command::new("qemu-img"), pool.join(format!("{uid}.qcow2"))),
        };
        assert!(convert.args(["convert", "-U", "-O", "raw"]).arg(disk).arg(&raw).status().unwrap().success());
        let raw = fs::read(raw).unwrap();
        let sectors = raw.chunks(512).map(|sector| str::from_utf8(sector).unwrap().trim_end_matches(['\0', '\n']));
        let stored: Vec<&str> = sectors.take_while(|record| !record.is_empty()).collect();
        for record in &self.acknowledged {
            assert!(stored.contains(&record.as_str()), "record {record} is lost: {stored:?}");
        }
        let mut writers: Vec<_> = stored.iter().map(|record| record.split_once(' ').unwrap().1).collect();
        writers.dedup();
        assert_eq!(writers.len(), boots, "{stored:?}");
        println!("figure: records acknowledged: {}, stored: {}", self.acknowledged.len(), stored.len());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn vm_of_dead_host_comes_back_with_all_its_records() {
    let mut scene = Scene::start(Setup { share: false, ..BY_LEASE }).await;
    let limit = scene.worst_case("Lease").await;
    scene.expect_failover(limit, |world| world.lab().power_off("h1").unwrap()).await;
    assert!(!scene.first_qemu.is_running());
    assert!(scene.console("h2").contains("boots: 2"), "the VM has another boot disk: {}", scene.console("h2"));
    assert_eq!(scene.failover_of_h1().await["fence"]["proof"], "Lease");

    scene.world.lab().power_on("h1").unwrap();
    scene.expect_return().await;
    scene.check_records(2).await;
}
