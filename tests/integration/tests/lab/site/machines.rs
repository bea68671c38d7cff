//! What happens to the machines of a site: maintenance, rollouts and faults.

use std::path::Path;
use std::time::Duration;

use berth_integration::{World, wait_until};
use berth_rng::Rng;

use super::{MORNING_TIMEOUT, Site, pause, text};
use crate::storage::{berth, berth_json};
use crate::updates::{run_updater, updater_of};

/// The guests whose eviction strategies let the drains of a rollout interrupt them.
const RESTARTED_BY_DRAINS: &[&str] = &["batch", "files"];

pub(super) fn start_daemon(world: &World, scratch: &Path, host: &str) {
    let command = scratch.join("update");
    world.lab().start_with_env(host, &[("BERTH_UPDATE_COMMAND", command.to_str().unwrap())]).unwrap();
    world.lab().wait_ready(host).unwrap();
}

impl Site {
    /// Those that it runs, or whose load balancer it announces.
    async fn guests_of(&self, host: &str) -> Vec<String> {
        let objects = [self.list("vm").await, self.list("lb").await].concat();
        let own = objects.iter().filter(|object| object["status"]["host"] == host);
        own.map(|object| text(&object["metadata"]["name"]).to_owned()).collect()
    }

    async fn switch_off_and_on(&self, host: &str, rng: &mut Rng, seconds: std::ops::Range<u64>) {
        if !self.absent.borrow_mut().insert(host.into()) {
            return;
        }
        self.world.lab().power_off(host).unwrap();
        pause(rng, seconds).await;
        self.world.lab().power_on(host).unwrap();
        self.world.stop(host);
        start_daemon(&self.world, &self.scratch, host);
        self.absent.borrow_mut().remove(host);
    }

    async fn service(&self, host: &str, rng: &mut Rng) {
        if self.attempt(&format!("host drain {host} --deadline 3m --yes")).await.exit == Some(0) {
            let running = self.world.host(host).try_virsh(&["list", "--name"]).unwrap_or_default();
            // A VM that can start nowhere else ends the drain.
            let shown = berth_json(&self.world, &format!("host show {host}")).await;
            if shown["status"]["drain"]["status"]["state"] == "Done" {
                assert_eq!(running.trim(), "", "{host} is drained: {shown:#}");
                self.switch_off_and_on(host, rng, 5..30).await;
            }
        }
        self.attempt(&format!("host uncordon {host}")).await;
    }

    async fn stop_and_start_all(&self, rng: &mut Rng) {
        if self.attempt("cluster shutdown --guests-only --within 30s --yes").await.exit == Some(0) {
            pause(rng, 1..10).await;
            for host in self.world.hosts() {
                let running =
                    self.world.host(&host).try_virsh(&["list", "--name", "--state-running"]).unwrap_or_default();
                assert_eq!(running.trim(), "", "the cluster is shut down, also {host}");
            }
        }
        berth(&self.world, "cluster start").await;
    }

    async fn roll_out(&self) {
        let state = berth_json(&self.world, "update status").await["rollout"]["state"].take();
        let is_open = ["Running", "Paused", "Failed"].contains(&text(&state));
        self.attempt(if is_open { "update resume --no-wait" } else { "update start --packages --yes --no-wait" }).await;
    }

    pub(super) async fn maintain_hosts(&self, mut rng: Rng) {
        let hosts = self.world.hosts();
        while self.is_night() {
            let host = rng.pick(&hosts);
            match rng.within(0..12) {
                0..6 => {
                    let guests = self.guests_of(host).await;
                    self.journal.disturb(format!("drain of {host}"), guests, self.service(host, &mut rng)).await;
                }
                6 => {
                    self.attempt(&format!("host cordon {host}")).await;
                    pause(&mut rng, 10..40).await;
                    let shown = berth_json(&self.world, &format!("host show {host}")).await;
                    assert_eq!(shown["spec"]["cordoned"], true, "only the operator may uncordon {host}");
                    self.attempt(&format!("host uncordon {host}")).await;
                }
                7 => drop(self.attempt("host recall").await),
                8 => {
                    let guests = self.guests.iter().map(|guest| guest.name.to_owned()).collect();
                    self.journal
                        .disturb("shutdown of the cluster".into(), guests, self.stop_and_start_all(&mut rng))
                        .await;
                }
                _ => self.roll_out().await,
            }
            pause(&mut rng, 15..60).await;
        }
    }

    /// Plays systemd, which starts the updater of a machine that has an order.
    async fn execute_orders(&self) {
        for host in self.world.hosts() {
            if !self.absent.borrow().contains(&host) && updater_of(&self.world, &host).1.join("order.json").exists() {
                run_updater(&self.world, &self.scratch, &host).await;
            }
        }
        let rollout = berth_json(&self.world, "update status").await["rollout"].take();
        if rollout["state"] == "Running" {
            self.journal.note_rollout(RESTARTED_BY_DRAINS);
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
    }

    pub(super) async fn run_updaters(&self) {
        while self.is_night() {
            self.execute_orders().await;
        }
    }

    pub(super) async fn finish_rollout(&self) {
        wait_until("the rollout has ended", MORNING_TIMEOUT, async || {
            self.execute_orders().await;
            match berth_json(&self.world, "update status").await["rollout"]["state"].as_str() {
                None | Some("Done") => return Ok(()),
                Some("Running") => {}
                Some(_) => self.roll_out().await,
            }
            Err(berth(&self.world, "update status").await)
        })
        .await;
    }

    async fn kill_daemon(&self, host: &str, rng: &mut Rng) {
        if self.absent.borrow_mut().insert(host.into()) {
            self.world.kill9(host);
            pause(rng, 1..8).await;
            start_daemon(&self.world, &self.scratch, host);
            self.absent.borrow_mut().remove(host);
        }
    }

    async fn kill_guest(&self, name: &str) {
        let vm = berth_json(&self.world, &format!("vm show {name}")).await;
        let (host, uid) = (text(&vm["status"]["host"]), text(&vm["metadata"]["uid"]));
        if !host.is_empty() {
            // It may have stopped or left since.
            drop(self.world.host(host).try_virsh(&["destroy", &format!("berth-{uid}")]));
        }
    }

    pub(super) async fn cause_faults(&self, mut rng: Rng) {
        let (hosts, journal) = (self.world.hosts(), &self.journal);
        while self.is_night() {
            pause(&mut rng, 30..90).await;
            let (host, guest) = (rng.pick(&hosts), rng.pick(&self.guests).name);
            match rng.within(0..10) {
                0..4 => {
                    let (guests, death) = (self.guests_of(host).await, self.switch_off_and_on(host, &mut rng, 20..120));
                    journal.disturb(format!("death of {host}"), guests, death).await;
                }
                4..7 => journal.disturb(format!("crash of {guest}"), vec![guest.into()], self.kill_guest(guest)).await,
                7..9 => {
                    let kill = self.kill_daemon(host, &mut rng);
                    journal.disturb(format!("kill -9 of the daemon of {host}"), Vec::new(), kill).await;
                }
                _ => {
                    let leader = self.world.leader().await;
                    let kill = async {
                        self.world.kill9(&leader);
                        pause(&mut rng, 1..20).await;
                        self.world.start(&leader);
                    };
                    journal.disturb(format!("kill -9 of the leader {leader}"), Vec::new(), kill).await;
                }
            }
        }
    }
}
