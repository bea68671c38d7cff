//! VMs that start from their backups, copies of pools, and single files.

mod soak;

use std::cell::Cell;
use std::fs;
use std::time::Duration;

use berth_integration::{World, wait_until};

use super::guest::Guest;
use super::{
    assert_refused, berth, berth_json, create_shared_pool, file_names, try_berth, wait_for_output,
    wait_until_no_job_runs,
};

const TIMEOUT: Duration = Duration::from_secs(180);
const SMALL_VM: &str = "--image tiny --cpus 1 --memory 128MiB --performance standard";

/// Lets daemons wait at one point of their work.
struct Brake<'a> {
    world: &'a World,
    point: Cell<&'static str>,
}

impl<'a> Brake<'a> {
    fn new(world: &'a World) -> Self {
        let brake = Self { world, point: Cell::new("stream: starting") };
        for host in world.hosts() {
            fs::create_dir(world.host(&host).path("points")).unwrap();
            brake.restart_daemon(&host);
        }
        brake
    }

    /// The new daemon waits at the point again.
    fn restart_daemon(&self, host: &str) {
        let dir = self.world.host(host).path("points");
        self.world.kill9(host);
        let _ = fs::remove_file(dir.join(self.point.get()));
        self.world.lab().start_with_env(host, &[("BERTH_WAIT_ONCE", dir.to_str().unwrap())]).unwrap();
    }

    async fn go_to(&self, host: &str, point: &'static str) {
        self.point.set(point);
        let file = self.world.host(host).path("points").join(point);
        wait_until(point, TIMEOUT, async || file.metadata().map_err(|error| error.to_string())).await;
    }

    async fn during(&self, work: impl Future<Output = ()>) {
        let pass_other_points = async {
            loop {
                for dir in self.world.hosts().iter().map(|host| self.world.host(host).path("points")) {
                    let others = file_names(&dir, "").into_iter().filter(|point| point != self.point.get());
                    for file in others.map(|point| dir.join(point)).filter(|file| file.metadata().unwrap().len() == 0) {
                        fs::write(file, "continue").unwrap();
                    }
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::select! {
            () = work => {}
            () = pass_other_points => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn vm_starts_at_once_from_the_copy_of_its_backup() {
    let world = &World::up(1).await;
    world.add_tiny_image().await;
    let brake = Brake::new(world);
    brake.during(Box::pin(start_from_copy(world, &brake))).await;
}

async fn start_from_copy(world: &World, brake: &Brake<'_>) {
    let vault = create_shared_pool(world, "vault", "backup-directory").await;
    for line in [
        "volume create data --size 16MiB",
        "volume create scratch --size 16MiB",
        "volume exclude scratch",
        &format!("vm create db {SMALL_VM} --volume data --volume scratch --label app=shop"),
    ] {
        berth(world, line).await;
    }
    let saved = Guest::log_in(world, "db").await.write_random("data").await;
    berth(world, "backup create nightly --vm db").await;
    let far = create_shared_pool(world, "far", "backup-directory --copy-of vault").await;
    berth(world, "vm delete db").await;
    wait_for_output(world, "pool show far --output json", "copyCompleteAt").await;

    fs::remove_dir_all(vault.join("series")).unwrap();
    berth(world, "pool update far --stop-copying").await;
    berth(world, "pool delete vault --keep-backups").await;
    let refused = try_berth(world, "backup restore-vms -l app=shop --dry-run").await;
    assert!(refused.exit == Some(1) && refused.out.contains("volume data still exists"), "{refused:#?}");
    berth(world, "volume delete data").await;
    assert!(berth(world, "backup restore-vms -l app=other --yes").await.contains("no selected VM"));
    let plan = berth_json(world, "backup restore-vms -l app=shop --dry-run").await["items"][0].take();
    assert!(plan["host"] == "h1" && plan["dataBytes"].as_u64() > Some(2 << 20) && plan["durationMs"] != 0, "{plan}");

    let restored = try_berth(world, "backup restore-vms -l app=shop --instant --yes").await;
    assert!(restored.exit == Some(0) && restored.err.contains("leaves out volume scratch"), "{restored:#?}");
    let db = Guest::log_in(world, "db").await;
    assert_eq!(db.checksum("data").await, saved);
    let delete_backup = format!("backup delete {}", plan["backup"].as_str().unwrap());
    assert_refused(world, &delete_backup, "BE-2033", "cancelling deletes the VM").await;
    db.run(&format!("echo new | dd of={} seek=3 conv=fsync 2>/dev/null", db.device("data").await)).await;
    let changed = db.checksum("data").await;
    assert_ne!(changed, saved);

    brake.point.set("none");
    wait_until_no_job_runs(world).await;
    berth(world, &delete_backup).await;
    wait_until_no_job_runs(world).await;
    assert_eq!(file_names(&far.join("series"), ""), [""; 0]);
    assert_eq!(db.checksum("data").await, changed);
}
