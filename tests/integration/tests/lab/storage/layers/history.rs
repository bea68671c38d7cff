//! Random operations on a VM and its snapshots, while a process is killed at their steps. `BERTH_FAULTS_SEED` repeats a run.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use berth_integration::{World, wait_until};
use berth_rng::Rng;

use super::subject::{DISKS, Subject};
use crate::DOMAIN_CHANGE_TIMEOUT;
use crate::storage::{berth, berth_json, create_shared_pool, file_names, try_berth, wait_until_no_job_runs};

/// A history with a victim goes on until it was killed at each of these.
const POINTS: [(&str, &[&str]); 6] = [
    ("layer", &["bitmaps set aside", "listed", "switched", "copying", "arriving"]),
    ("merge", &["names removed", "started", "copied", "paused", "switched", "listed"]),
    ("live copy", &["started", "paused", "captured"]),
    ("copy", &["begun", "written", "recorded"]),
    ("move", &["started", "paused", "switched", "recorded"]),
    ("backup", &["started", "written"]),
];
const MAX_STEPS: usize = 600;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Victim {
    Daemon,
    Leader,
    Qemu,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Operation {
    Snapshot,
    Backup,
    Grow,
    Migrate,
    Revert,
    Move,
    Delete,
    Copy,
    MoveVm,
    DeleteNewest,
}

/// A history begins with these, and then draws from them.
const OPERATIONS: [Operation; 16] = {
    use Operation::*;
    [
        Snapshot,
        Backup,
        Grow,
        Snapshot,
        Backup,
        DeleteNewest,
        Backup,
        Snapshot,
        Migrate,
        Snapshot,
        Revert,
        Move,
        Snapshot,
        Copy,
        MoveVm,
        Delete,
    ]
};

struct History<'a> {
    subject: Subject<'a>,
    victim: Option<Victim>,
    current: Cell<Option<Operation>>,
    /// Each point with the operations in which it has had a kill.
    kills: RefCell<BTreeSet<(String, Operation)>>,
}

pub(super) async fn run(victim: Option<Victim>, random_steps: usize) {
    let seed = std::env::var("BERTH_FAULTS_SEED").map_or(1, |seed| seed.parse().unwrap());
    println!("repeat with BERTH_FAULTS_SEED={seed}");
    let world = &World::up(2).await;
    for host in world.hosts() {
        fs::create_dir(world.host(&host).path("points")).unwrap();
        world.stop(&host);
        start_daemon(world, &host);
    }
    let history = std::cell::OnceCell::new();
    let steps = async {
        let shared = create_shared_pool(world, "shared", "shared-directory").await;
        create_shared_pool(world, "vault", "backup-directory").await;
        let subject = Subject::create(world, "local", seed).await;
        let history =
            history.get_or_init(|| History { subject, victim, current: Cell::default(), kills: RefCell::default() });
        Box::pin(history.take_steps(Rng::new(seed), OPERATIONS.len() + random_steps)).await;
        Box::pin(history.subject.end(&[shared])).await;
    };
    let points = async {
        loop {
            for host in world.hosts() {
                pass_points(world, &host, history.get()).await;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        () = Box::pin(steps) => {}
        () = Box::pin(points) => {}
    }
}

fn start_daemon(world: &World, host: &str) {
    world
        .lab()
        .start_with_env(host, &[("BERTH_WAIT_ONCE", world.host(host).path("points").to_str().unwrap())])
        .unwrap();
}

async fn pass_points(world: &World, host: &str, history: Option<&History<'_>>) {
    let dir = world.host(host).path("points");
    for point in file_names(&dir, "") {
        if dir.join(&point).metadata().is_ok_and(|file| file.len() == 0) {
            if let Some(history) = history {
                history.interfere(host, &point).await;
            }
            fs::write(dir.join(point), "continue").unwrap();
        }
    }
}

impl History<'_> {
    async fn take_steps(&self, mut rng: Rng, least: usize) {
        let world = self.subject.world;
        for number in 0.. {
            let spared = self.spared_points();
            if number >= least && spared.is_empty() {
                println!("figure: {number} operations, and {} kills of {:?}", self.kills.borrow().len(), self.victim);
                break;
            }
            assert!(number < MAX_STEPS, "no kill at {spared:?}");
            let operation = OPERATIONS.get(number).copied().unwrap_or_else(|| *rng.pick(&OPERATIONS));
            self.subject.scribble(&self.subject.host().await);
            let may_be_stopped =
                number >= OPERATIONS.len() && !matches!(operation, Operation::Grow | Operation::Migrate);
            let is_stopped =
                matches!(operation, Operation::Revert | Operation::MoveVm) || may_be_stopped && rng.chance(25);
            println!("step {number}: {operation:?}, stopped: {is_stopped}");
            if is_stopped {
                berth(world, "vm stop db --force").await;
            }
            self.open_points();
            let kills = self.kills.borrow().len();
            self.current.set(Some(operation));
            Box::pin(self.execute(operation, number, &mut rng)).await;
            wait_until_no_job_runs(world).await;
            self.current.set(None);
            // Not to wait for the delay after a crash.
            let has_crashed = self.victim == Some(Victim::Qemu) && self.kills.borrow().len() > kills;
            if has_crashed {
                berth(world, "vm stop db --force").await;
            }
            if is_stopped || has_crashed {
                berth(world, "vm start db").await;
            }
            wait_until("the guest runs", DOMAIN_CHANGE_TIMEOUT, async || {
                Some(self.subject.state_on(&self.subject.host().await))
                    .filter(|state| state != "running")
                    .map_or(Ok(()), Err)
            })
            .await;
        }
    }

    async fn execute(&self, operation: Operation, number: usize, rng: &mut Rng) {
        let (subject, world, disk) = (&self.subject, self.subject.world, rng.index(DISKS.len()));
        let snapshots: Vec<String> =
            subject.copies.borrow().keys().filter(|name| name.starts_with("layer")).cloned().collect();
        match (operation, rng.try_pick(&snapshots)) {
            (Operation::Snapshot, Some(name)) if snapshots.len() == 15 => subject.delete(name).await,
            (Operation::Snapshot, _) => {
                let output = subject.save("snapshot", &format!("layer-{number:03}"), "").await;
                assert!(!output.contains("full-copy"), "{output}");
            }
            (Operation::Backup, _) if self.victim == Some(Victim::Qemu) => {
                let name = format!("backup-{number}");
                let output = try_berth(world, &format!("backup create {name} --vm db")).await;
                assert!(output.exit == Some(0) || output.err.contains("gave way to a recovery"), "{output:#?}");
                subject
                    .copies
                    .borrow_mut()
                    .extend((output.exit == Some(0)).then(|| (name, subject.content.borrow().clone())));
            }
            (Operation::Backup, _) => {
                let output = subject.save("backup", &format!("backup-{number}"), "").await;
                let has_parent = self.victim.is_none() && (2..OPERATIONS.len()).contains(&number);
                assert!(!has_parent || output.contains("incremental"), "{output}");
            }
            (Operation::Copy, _) => drop(subject.save("snapshot", &format!("copy-{number}"), " --pool shared").await),
            (Operation::Grow, _) => subject.grow(disk, (1 << 20) + (number << 12)).await,
            (Operation::Migrate, _) => {
                let output = try_berth(world, "vm migrate db").await;
                assert!(output.exit == Some(0) || self.victim.is_some(), "{output:#?}");
            }
            (Operation::MoveVm, _) => drop(berth(world, "vm move db").await),
            (Operation::Move, _) => {
                let is_local =
                    berth_json(world, &format!("volume show {}", DISKS[disk])).await["status"]["pool"] == "local";
                berth(
                    world,
                    &format!("volume move {} --class {}", DISKS[disk], if is_local { "shared" } else { "local" }),
                )
                .await;
            }
            (Operation::Revert, Some(name)) => self.revert(name, rng.chance(40).then_some(disk)).await,
            (Operation::Delete, Some(name)) => subject.delete(name).await,
            (Operation::DeleteNewest, Some(_)) => subject.delete(snapshots.last().unwrap()).await,
            (Operation::Revert | Operation::Delete | Operation::DeleteNewest, None) => {}
        }
    }

    async fn revert(&self, name: &str, only: Option<usize>) {
        let option = only.map_or_default(|disk| format!(" --volume {}", DISKS[disk]));
        let output = berth(self.subject.world, &format!("snapshot restore {name} --yes{option}")).await;
        assert!(!output.contains("full-copy"), "the snapshot has not stayed with its disk: {output}");
        for (disk, content) in self.subject.content.borrow_mut().iter_mut().enumerate() {
            if only.is_none_or(|only| only == disk) {
                let saved = &self.subject.copies.borrow()[name][disk];
                content.fill(0);
                content[..saved.len()].copy_from_slice(saved);
            }
        }
    }

    /// Lets the daemons wait once more at each point.
    fn open_points(&self) {
        let world = self.subject.world;
        let files = world.hosts().into_iter().flat_map(|host| fs::read_dir(world.host(&host).path("points")).unwrap());
        for file in files.map(Result::unwrap).filter(|file| file.metadata().unwrap().len() > 0) {
            fs::remove_file(file.path()).unwrap();
        }
    }

    fn spared_points(&self) -> Vec<String> {
        let all = POINTS.iter().flat_map(|(job, steps)| steps.iter().map(move |step| format!("{job}: {step}")));
        all.filter(|point| self.victim.is_some() && self.kills.borrow().iter().all(|(killed, _)| killed != point))
            .collect()
    }

    async fn interfere(&self, host: &str, point: &str) {
        let (subject, world) = (&self.subject, self.subject.world);
        let Some(operation) = self.current.get().filter(|_| POINTS.iter().any(|(job, _)| point.starts_with(job)))
        else {
            return;
        };
        if ["merge: started", "merge: copied", "move: started"].contains(&point) && subject.state_on(host) == "running"
        {
            subject.scribble(host);
        }
        let kill = (point.to_owned(), operation);
        match self.victim.filter(|_| !self.kills.borrow().contains(&kill)) {
            Some(Victim::Daemon) => {
                world.kill9(host);
                start_daemon(world, host);
            }
            Some(Victim::Leader) => {
                let leader = world.leader().await;
                world.kill9(&leader);
                world.start(&leader);
            }
            Some(Victim::Qemu) if world.hosts().iter().any(|host| subject.kill_qemu(host)) => {}
            Some(Victim::Qemu) | None => return,
        }
        println!("killed at {point}");
        self.kills.borrow_mut().insert(kill);
    }
}
