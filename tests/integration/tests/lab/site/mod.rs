//! A night at a site, for `./x soak site`: an operator uses commands at random, while schedules, rollouts and failovers run.
//!
//! The seed determines each sequence of actions, but not how they meet. A new feature adds its commands to `operator.rs`.

mod guests;
mod journal;
mod machines;
mod operator;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use berth_integration::{CommandOutput, World, wait_until};
use berth_rng::Rng;
use jiff::Timestamp;
use serde_json::Value;

use crate::BOOT_TIMEOUT;
use crate::failover::RECORDS_SCRIPT;
use crate::migration::wait_until_host_can_migrate;
use crate::networks::services::outside_address;
use crate::storage::{berth, berth_json, create_shared_pool, file_names, try_berth, wait_until_no_job_runs};
use crate::updates::write_script;
use guests::Guest;
use journal::Journal;

/// Name, storage class and further options. Each has a volume and a load balancer of its name.
const GUESTS: [(&str, &str, &str); 5] = [
    ("db", "shared", "--protection on --label berth.dev/start-order=1 --label berth.dev/start-delay=5s"),
    ("app", "shared", "--protection on --label pair=1 --near host:pair=1"),
    ("cache", "shared", "--protection on --label pair=1 --near host:pair=1"),
    ("files", "local", "--eviction migrate-or-restart"),
    ("batch", "shared", "--protection off --eviction restart --label berth.dev/start-order=2"),
];
/// For what is left to do when the night is over, such as a whole rollout.
const MORNING_TIMEOUT: Duration = Duration::from_secs(600);

struct Site {
    world: World,
    guests: Vec<Guest>,
    journal: Journal,
    vault: PathBuf,
    /// Has the scripts of the updaters.
    scratch: PathBuf,
    /// The machines that are off, or without their daemon.
    absent: RefCell<BTreeSet<String>>,
    checked_backups: RefCell<BTreeSet<String>>,
    ends_at: Instant,
}

fn number_from(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().unwrap())
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The name of a guest is so short that it also occurs in random suffixes and UIDs.
fn has_word(text: &str, word: &str) -> bool {
    text.split(|character: char| !character.is_alphanumeric()).any(|part| part == word)
}

async fn pause(rng: &mut Rng, seconds: std::ops::Range<u64>) {
    tokio::time::sleep(Duration::from_secs(rng.within(seconds))).await;
}

impl Site {
    async fn open(minutes: u64) -> Self {
        let world = World::up_with_keepers(4, false).await;
        world.add_tiny_image().await;
        let scratch = world.lab().state_dir().join("scratch");
        std::fs::create_dir(&scratch).unwrap();
        for script in ["update", "systemctl"] {
            write_script(&scratch.join(script), "");
        }
        for host in world.hosts() {
            world.stop(&host);
            machines::start_daemon(&world, &scratch, &host);
            wait_until_host_can_migrate(&world, &host).await;
        }
        berth(
            &world,
            &format!("pool create shared --kind shared-directory --path {}", world.lab().share_dir().display()),
        )
        .await;
        let vault = create_shared_pool(&world, "vault", "backup-directory").await;
        let far = scratch.join("far");
        std::fs::create_dir(&far).unwrap();
        berth(
            &world,
            &format!(
                "pool create far --kind backup-directory --path {} --copy-of vault --keep-deleted 1m",
                far.display()
            ),
        )
        .await;
        berth(&world, "project create trials").await;
        berth(&world, "ha enable --mode lease --lease-time 20s --pool-wait 30s").await;
        let [first, last] = [200, 209].map(|last| outside_address(&world, last));
        berth(&world, &format!("address pool create outside --range {first}-{last}")).await;
        let user_data = scratch.join("user-data");
        // With the usual pause, five emulated guests keep a whole core busy.
        let script = format!("#!/bin/sh\npause=1200000\n{RECORDS_SCRIPT}nc -ll -p 80 -e cat /run/last-record &\n");
        std::fs::write(&user_data, script).unwrap();
        let mut guests = Vec::new();
        for (name, class, options) in GUESTS {
            berth(&world, &format!("volume create {name} --size 16MiB --class {class}")).await;
            let machine = format!("--image tiny --cpus 1 --memory 128MiB --performance density --class {class}");
            let rest = format!("--volume {name} --label app={name} --user-data {} {options}", user_data.display());
            berth(&world, &format!("vm create {name} {machine} {rest}")).await;
            let balancer = berth_json(&world, &format!("lb create {name} --port 80 --select app={name}")).await;
            guests.push(Guest::watch(&world, name, text(&balancer["status"]["address"]).parse().unwrap()));
        }
        let mut site = Self {
            world,
            guests,
            journal: Journal::new(),
            vault,
            scratch,
            absent: RefCell::default(),
            checked_backups: RefCell::default(),
            ends_at: Instant::now(),
        };
        site.wait_until_all_write().await;
        // So slow that most other operations meet a backup or a verification.
        let schedule = "--all-vms --every 2m --keep-last 3 --verify-every 1d --bandwidth 1MiB";
        berth(&site.world, &format!("backup schedule create often {schedule}")).await;
        site.ends_at = Instant::now() + Duration::from_secs(60 * minutes);
        site
    }

    fn is_night(&self) -> bool {
        Instant::now() < self.ends_at
    }

    /// Runs a command that may be refused or fail, but only with a reason.
    async fn attempt(&self, line: &str) -> CommandOutput {
        let output = try_berth(&self.world, line).await;
        self.journal.note_command(line, &output);
        let has_reason = output.exit == Some(1) && output.err.contains("error") && !output.err.contains("BE-9");
        assert!(output.exit == Some(0) || has_reason, "{output:#?}");
        output
    }

    async fn list(&self, kind: &str) -> Vec<Value> {
        berth_json(&self.world, &format!("{kind} list")).await["items"].as_array().unwrap().clone()
    }

    async fn wait_until_all_write(&self) {
        let since = Timestamp::now();
        for guest in &self.guests {
            wait_until(&format!("{} writes", guest.name), BOOT_TIMEOUT, async || {
                if guest.has_written_since(since) {
                    return Ok(());
                }
                tokio::time::sleep(Duration::from_secs(1)).await;
                Err(berth(&self.world, &format!("vm show {}", guest.name)).await)
            })
            .await;
        }
    }

    /// Reads each new backup, without the cluster, before retention removes it.
    async fn check_new_backups(&self) {
        for backup in self.list("backup").await.iter().filter(|backup| backup["status"]["ready"] == true) {
            let name = text(&backup["metadata"]["name"]);
            let file = self.scratch.join(name);
            if !self.checked_backups.borrow_mut().insert(text(&backup["metadata"]["uid"]).to_owned()) {
                continue;
            }
            let guest = self.guests.iter().find(|guest| has_word(name, guest.name)).unwrap();
            let (vault, volume) = (self.vault.display(), guest.name);
            let extract = format!("backup extract {vault} {name} {} --volume {volume}", file.display());
            let output = try_berth(&self.world, &extract).await;
            if output.exit == Some(0) {
                guest.assert_records(name, &std::fs::read(&file).unwrap(), created_at(backup));
                std::fs::remove_file(&file).unwrap();
            } else {
                let is_removed = self.list("backup").await.iter().all(|other| other["metadata"]["name"] != name);
                assert!(is_removed, "{output:#?}");
            }
        }
    }

    async fn watch_backups(&self) {
        while self.is_night() {
            self.check_new_backups().await;
            tokio::time::sleep(Duration::from_secs(15)).await;
        }
    }

    /// Without further commands, every guest runs again and gets its backup.
    async fn check_morning(&self) {
        let (world, since) = (&self.world, Timestamp::now());
        self.finish_rollout().await;
        for host in self.list("host").await {
            assert_ne!(host["spec"]["cordoned"], true, "{host:#}");
        }
        self.wait_until_all_write().await;
        for guest in &self.guests {
            let is_new = |backup: &Value| {
                has_word(text(&backup["metadata"]["name"]), guest.name)
                    && backup["status"]["ready"] == true
                    && created_at(backup) > since
            };
            wait_until(&format!("the schedule has saved {}", guest.name), MORNING_TIMEOUT, async || {
                if self.list("backup").await.iter().any(is_new) {
                    return Ok(());
                }
                tokio::time::sleep(Duration::from_secs(3)).await;
                Err(berth(world, "backup status").await + &berth(world, "job list").await)
            })
            .await;
        }
        self.check_new_backups().await;
    }

    async fn check_second_site(&self) {
        let (far, file) = (self.scratch.join("far"), self.scratch.join("copied"));
        for guest @ Guest { name, .. } in &self.guests {
            let extract = format!("backup extract {} last-{name} {} --volume {name}", far.display(), file.display());
            wait_until(&format!("the second site has {name}"), MORNING_TIMEOUT, async || {
                let output = try_berth(&self.world, &extract).await;
                if output.exit == Some(0) { Ok(()) } else { Err(output.err) }
            })
            .await;
            guest.assert_records("the copy", &std::fs::read(&file).unwrap(), Timestamp::now());
            std::fs::remove_file(&file).unwrap();
        }
    }

    /// Checks the last records, and that the deletion of everything leaves nothing.
    async fn close(&self) {
        let world = &self.world;
        berth(world, "backup schedule delete often").await;
        for Guest { name, .. } in &self.guests {
            berth(world, &format!("vm stop {name} --force")).await;
            berth(world, &format!("backup create last-{name} --vm {name}")).await;
        }
        self.check_new_backups().await;
        self.check_second_site().await;
        for kind in ["vm", "volume"] {
            for object in berth_json(world, &format!("{kind} list -p trials")).await["items"].as_array().unwrap() {
                let confirmation = if kind == "vm" { " --yes" } else { "" };
                berth(world, &format!("{kind} delete {} -p trials{confirmation}", text(&object["metadata"]["name"])))
                    .await;
            }
        }
        for kind in ["lb", "vm", "volume", "snapshot", "backup"] {
            for object in self.list(kind).await {
                let confirmation = if ["lb", "volume"].contains(&kind) { "" } else { " --yes" };
                berth(world, &format!("{kind} delete {}{confirmation}", text(&object["metadata"]["name"]))).await;
            }
        }
        wait_until_no_job_runs(world).await;
        wait_until("nothing is left", BOOT_TIMEOUT, async || {
            let mut left = file_names(&world.lab().share_dir(), ".qcow2");
            for host in world.hosts() {
                left.extend(world.host(&host).domain_names());
                left.extend(file_names(&world.host(&host).path("volumes"), ".qcow2"));
            }
            if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
        })
        .await;
        let inspected = berth_json(world, &format!("backup inspect {}", self.vault.display())).await;
        assert!(self.guests.iter().all(|guest| !has_word(&inspected.to_string(), guest.name)), "{inspected:#}");
        world.assert_identical_lists().await;
    }
}

fn created_at(object: &Value) -> Timestamp {
    text(&object["metadata"]["createdAt"]).parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn guests_and_backups_keep_their_records_all_night() {
    let seed = number_from("BERTH_SITE_SEED", 1);
    let site = Site::open(number_from("BERTH_SITE_MINUTES", 30)).await;
    let (began_at, rng) = (Timestamp::now(), |purpose| Rng::for_purpose(seed, purpose));
    tokio::join!(
        site.maintain_hosts(rng(0)),
        site.cause_faults(rng(1)),
        site.work_on_vms(rng(2), 0),
        site.work_on_vms(rng(3), 1),
        site.run_updaters(),
        site.watch_backups(),
    );
    site.check_morning().await;
    let ended_at = Timestamp::now();
    site.close().await;
    println!("figure: seed {seed}: {} backups have their records", site.checked_backups.borrow().len());
    site.journal.report(&site.guests, began_at..ended_at);
}
