//! Simulates a guest cluster with three control-plane nodes: the real admission, state, planner and duty against a model of
//! kubeadm and etcd.
//!
//! It is apart from the other histories, whose hosts run no Kubernetes: here a host only starts and removes VMs, so a run is
//! short enough to put a fault at every step. A step is a change of the stored guest cluster.

pub(crate) mod kubeadm;
mod world;

use berth_model::guest_cluster::{GuestClusterPhase, NodeStage};
use berth_rng::Rng;

pub use kubeadm::NodeScript;
pub use world::{Fault, HOSTS, NEW_IMAGE, Simulation};

/// What the leader has to do while faults occur.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Work {
    Creation,
    /// The disk of a control-plane node and of a worker are destroyed.
    Replacement,
    Upgrade,
    /// To five control-plane nodes and one worker, and back.
    Scaling,
    /// The disks of the whole control plane are destroyed, and it is restored from a backup that lacks a worker.
    Restore,
}

impl Work {
    pub const ALL: [Self; 5] = [Self::Creation, Self::Replacement, Self::Upgrade, Self::Scaling, Self::Restore];
}

/// Returns the number of steps, or what went wrong. Each fault comes after the step of `work` with its number.
pub fn run(seed: u64, work: Work, faults: &[(usize, Fault)]) -> Result<usize, String> {
    run_in(&mut Simulation::new(seed), work, faults)
        .map_err(|problem| format!("seed {seed}, {work:?}, {faults:?}: {problem}"))
}

fn run_in(simulation: &mut Simulation, work: Work, faults: &[(usize, Fault)]) -> Result<usize, String> {
    simulation.create_with(3, if work == Work::Restore { 1 } else { 2 }, Simulation::with_backups)?;
    if work != Work::Creation {
        simulation.run_until_ready()?;
    }
    if work == Work::Restore {
        simulation.scale("workers", 2)?;
        simulation.run_until_ready()?;
    }
    simulation.schedule(faults);
    match work {
        Work::Creation => {}
        Work::Replacement => {
            let nodes = simulation.guest_cluster()?.nodes.clone();
            let broken = [true, false].map(|role| nodes.iter().find(|node| node.is_control_plane() == role));
            broken.into_iter().flatten().for_each(|node| simulation.destroy_disk(node.vm));
            simulation.run_until("the nodes are missed", |status| status.phase != GuestClusterPhase::Ready)?;
        }
        Work::Upgrade => simulation.upgrade(NEW_IMAGE)?,
        Work::Restore => {
            let nodes = simulation.guest_cluster()?.nodes.clone();
            nodes.iter().filter(|node| node.is_control_plane()).for_each(|node| simulation.destroy_disk(node.vm));
            let backup = simulation.last_backup()?;
            simulation.restore_etcd(&backup)?;
            // Fewer than three members do not survive the loss of one. They may have new data, so only the owner gives them up.
            if let Err(problem) = simulation.run_until_ready() {
                let status = simulation.status()?;
                let members = status
                    .nodes
                    .iter()
                    .filter(|node| node.pool.as_str() == "control-plane" && node.stage == NodeStage::Joined);
                if faults.is_empty()
                    || members.count() >= 3
                    || !status.message.contains("the API server does not answer")
                {
                    return Err(problem);
                }
                simulation.restore_etcd(&backup)?;
            }
        }
        Work::Scaling => {
            simulation.scale("control-plane", 5)?;
            simulation.scale("workers", 1)?;
            simulation.run_until_ready()?;
            simulation.scale("control-plane", 3)?;
            simulation.scale("workers", 2)?;
        }
    }
    simulation.run_until_ready()?;
    let steps = simulation.end_faults();
    simulation.run_until_ready()?;
    if work == Work::Restore {
        simulation.check_restored_guest()?;
    } else {
        simulation.check_guest()?;
    }
    if faults.is_empty() {
        let status = simulation.status()?;
        let members =
            status.nodes.iter().filter(|node| node.pool.as_str() == "control-plane" && node.stage == NodeStage::Joined);
        if members.map(|node| &node.host).collect::<std::collections::BTreeSet<_>>().len() != 3 {
            return Err(format!("two members of etcd share a host: {status:?}"));
        }
    }
    simulation.delete()?;
    Ok(steps)
}

/// All faults that the cluster must survive at any step of this work.
pub fn single_faults(work: Work) -> Vec<Fault> {
    let hosts = (1..=HOSTS).flat_map(|host| {
        [
            Fault::HostReturns(host, 20),
            Fault::HostReturns(host, 200),
            Fault::HostCutOff(host, 200),
            Fault::HostDies(host),
            Fault::HostWiped(host),
        ]
    });
    // One of three members is lost already.
    let is_survivable =
        |fault: &Fault| work != Work::Replacement || matches!(fault, Fault::HostReturns(..) | Fault::HostCutOff(..));
    hosts.filter(is_survivable).chain([Fault::LeaderChanges]).collect()
}

/// Runs `work` once for each step: with every fault, or with one that the seed chooses. Returns the number of runs.
pub fn run_each_step(seed: u64, work: Work, tries_all: bool) -> Result<usize, String> {
    let (faults, mut rng, mut runs) = (single_faults(work), Rng::new(seed), 0);
    for step in 0..run(seed, work, &[])? {
        for fault in if tries_all { faults.clone() } else { vec![*rng.pick(&faults)] } {
            run(seed, work, &[(step, fault)])?;
            runs += 1;
        }
    }
    Ok(runs)
}

/// Several faults that may overlap, and calls that fail. All hosts return.
pub fn run_random(seed: u64) -> Result<usize, String> {
    let mut rng = Rng::new(seed);
    let work = *rng.pick(&Work::ALL);
    let mut faults = vec![(0, Fault::CallsFail)];
    for _ in 0..rng.within(2..9) {
        let host = u32::try_from(rng.within(1..u64::from(HOSTS) + 1)).unwrap_or(1);
        let fault = if rng.chance(50) { Fault::LeaderChanges } else { Fault::HostReturns(host, rng.within(5..200)) };
        faults.push((rng.index(40), fault));
    }
    run(seed, work, &faults)
}

/// Every fault at every step, and then random histories. Returns the number of runs.
pub fn soak(first_seed: u64, histories: u64) -> Result<u64, String> {
    let mut runs = histories;
    for work in Work::ALL {
        runs += run_each_step(first_seed, work, true)? as u64;
    }
    (first_seed..first_seed + histories).try_for_each(|seed| run_random(seed).map(drop))?;
    Ok(runs)
}
