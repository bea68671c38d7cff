//! What the operator of a site does with VMs and their disks.

use berth_rng::Rng;
use jiff::Timestamp;
use serde_json::Value;

use super::guests::Guest;
use super::{Site, created_at, has_word, pause, text};

/// A command that waits for a dead host must not hold up the night.
const WAIT: &str = "--wait-timeout 3m";

impl Site {
    /// Two operators work at once. Each stops only the guests of its own `parity`, so that it knows what a restore gives up.
    pub(super) async fn work_on_vms(&self, mut rng: Rng, parity: usize) {
        let own: Vec<&Guest> = self.guests.iter().skip(parity).step_by(2).collect();
        for number in 0.. {
            pause(&mut rng, 10..45).await;
            if !self.is_night() {
                return;
            }
            if rng.chance(35) {
                let guest = *rng.pick(&own);
                self.interrupt(guest, &mut rng).await;
            } else {
                let name = rng.pick(&self.guests).name;
                self.work_beside_guest(name, &format!("own{parity}-{number}"), &mut rng).await;
            }
        }
    }

    /// None of this may interrupt the guest. `prefix` makes new names.
    async fn work_beside_guest(&self, name: &str, prefix: &str, rng: &mut Rng) {
        let lines = match rng.within(0..17) {
            // It stays in the queue if the VM must share its host with another.
            0..3 => vec![format!("vm migrate {name} --wait-timeout 30s")],
            3..5 => vec![format!("backup create {prefix}-{name} --vm {name} {WAIT}")],
            5 => vec![
                format!("snapshot create {prefix} --vm {name} {WAIT}"),
                format!("snapshot clone {prefix} {prefix} --halted {WAIT}"),
                format!("vm delete {prefix} --yes {WAIT}"),
                format!("snapshot delete {prefix} --yes"),
            ],
            6 => vec![
                format!("volume create {prefix} --size 4MiB --class shared"),
                format!("vm disk attach {name} {prefix} {WAIT}"),
                format!("vm disk detach {name} {prefix} {WAIT}"),
                format!("volume delete {prefix}"),
            ],
            7 => vec![format!("volume resize {name} {}MiB", 16 + self.checked_backups.borrow().len() / 4)],
            8 => vec![format!("volume move files --class {} {WAIT}", rng.pick(&["local", "shared"]))],
            // These stay over migrations, moves and failovers, and go in any order.
            9..12 => {
                let (kept, memory) =
                    (format!("kept{}-{name}", rng.within(0..3)), if rng.chance(20) { " --with-memory" } else { "" });
                vec![
                    format!("snapshot delete {kept} --yes"),
                    format!("snapshot create {kept} --vm {name} {WAIT}{memory}"),
                ]
            }
            12 => vec![format!("volume resize vm/{name} {}MiB", 64 + self.checked_backups.borrow().len() / 4)],
            13 => vec!["backup restore-vms --all-vms --dry-run".into()],
            14..16 => return self.start_from_backup(name, prefix).await,
            _ => vec![format!("vm update {name} --label seen-by={prefix}")],
        };
        for line in lines {
            self.attempt(&line).await;
        }
    }

    /// The copy has a project of its own, so that neither load balancers nor the checks of backups take it for the guest.
    async fn start_from_backup(&self, guest: &str, name: &str) {
        let Some(backup) = self.newest(guest, "backup").await else { return };
        let backup = text(&backup["metadata"]["name"]);
        self.attempt(&format!("backup restore {backup} --instant --to-project trials --name {name} {WAIT}")).await;
        self.attempt(&format!("vm console {name} -p trials --until synced --timeout 1m")).await;
        self.attempt(&format!("vm delete {name} -p trials --yes {WAIT}")).await;
    }

    async fn newest(&self, guest: &str, kind: &str) -> Option<Value> {
        let is_good =
            |backup: &Value| has_word(text(&backup["metadata"]["name"]), guest) && backup["status"]["ready"] == true;
        self.list(kind).await.into_iter().filter(is_good).max_by_key(created_at)
    }

    async fn interrupt(&self, guest: &Guest, rng: &mut Rng) {
        let (name, force) = (guest.name, if rng.chance(50) { " --force" } else { "" });
        let action = *rng.pick(&["restart", "stop", "restore", "pause", "reset"]);
        let work = async {
            match action {
                "restart" => drop(self.attempt(&format!("vm restart {name} {WAIT}{force}")).await),
                "reset" => drop(self.attempt(&format!("vm reset {name}")).await),
                "pause" => {
                    self.attempt(&format!("vm pause {name} {WAIT}")).await;
                    pause(rng, 1..10).await;
                    self.resume(name, rng).await;
                }
                _ => {
                    let target = if rng.chance(30) { format!("--selector app={name}") } else { name.into() };
                    self.attempt(&format!("vm stop {target} {WAIT}{force}")).await;
                    if action == "restore" {
                        self.restore(guest, if rng.chance(50) { "backup" } else { "snapshot" }).await;
                    }
                    pause(rng, 0..30).await;
                    self.start(&target, rng).await;
                }
            }
        };
        self.journal.disturb(format!("{action} of {name}"), vec![name.into()], work).await;
    }

    /// It is refused while the cluster is shut down.
    async fn start(&self, target: &str, rng: &mut Rng) {
        while self.attempt(&format!("vm start {target} {WAIT}")).await.err.contains("berth cluster start") {
            pause(rng, 2..5).await;
        }
    }

    /// It is refused while the VM migrates.
    async fn resume(&self, name: &str, rng: &mut Rng) {
        while self.attempt(&format!("vm resume {name} {WAIT}")).await.err.contains("migrat") {
            pause(rng, 2..5).await;
        }
    }

    async fn restore(&self, guest: &Guest, kind: &str) {
        let Some(backup) = &self.newest(guest.name, kind).await else { return };
        // A guest that continued would number its records again, which the journal takes for a loss.
        let boot = if kind == "snapshot" { " --without-memory" } else { "" };
        let output =
            self.attempt(&format!("{kind} restore {} --yes {WAIT}{boot}", text(&backup["metadata"]["name"]))).await;
        // A job that was accepted may succeed after the command has given up.
        if output.error_code().is_none_or(|code| !code.starts_with("BE-2")) {
            guest.undo(created_at(backup)..Timestamp::now());
        }
    }
}
