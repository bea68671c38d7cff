//! Imitates faults that operations at the same time once had.

use std::sync::Arc;

use berth_model::mobility::{Drain, DrainState};
use berth_state::apply::apply;
use berth_state::drains::DrainCommand;
use berth_state::storage::StorageCommand;
use berth_state::{Batch, Body, Change, Cluster, CommandAnswer};

use crate::bugs::InjectedBug;

/// None if the bug is another, or does not concern this entry.
pub(in crate::world) fn apply_with_bug(
    bug: InjectedBug,
    cluster: &mut Cluster,
    batch: &Batch,
) -> Option<(Vec<CommandAnswer>, Vec<Change>)> {
    match bug {
        InjectedBug::DrainIgnoresJobs => {
            let applied = apply(cluster, batch);
            for (&host, drain) in &cluster.drains.clone() {
                if drain.state == DrainState::Running && drain.remaining.is_empty() {
                    let done =
                        Drain { state: DrainState::Done, state_since: cluster.last_entry_time, ..Drain::clone(drain) };
                    cluster.drains.insert(host, Arc::new(done));
                }
            }
            Some(applied)
        }
        InjectedBug::RestartInPlace => {
            batch
                .commands
                .iter()
                .find(|command| matches!(command.body, Body::StartVm { .. } | Body::RestartVm { .. }))?;
            let drains = std::mem::take(&mut cluster.drains);
            let applied = apply(cluster, batch);
            cluster.drains = drains;
            Some(applied)
        }
        _ => {
            let mut altered = batch.clone();
            let count =
                altered.commands.iter_mut().filter_map(|command| alter(bug, cluster, &mut command.body)).count();
            (count > 0).then(|| apply(cluster, &altered))
        }
    }
}

fn alter(bug: InjectedBug, cluster: &Cluster, body: &mut Body) -> Option<()> {
    let unknown = berth_model::Uid::from_bits(0);
    match body {
        Body::Storage(command) => match (bug, &mut **command) {
            (InjectedBug::BackupKeepsGuestDown, StorageCommand::GiveWay { job, to }) if to == "recovery" => {
                *job = unknown;
            }
            (InjectedBug::BackupHoldsUpDrain, StorageCommand::GiveWay { job, to }) if to == "drain" => *job = unknown,
            _ => return None,
        },
        Body::Drain(command) => match (bug, &mut **command) {
            (InjectedBug::TiedVmsStay, DrainCommand::Evacuate { vm, .. })
                if super::checks::is_tied(cluster.vms.get(vm)?) =>
            {
                vm.0 = unknown;
            }
            (InjectedBug::StoppedVmStays, DrainCommand::MoveStopped { vm, target, .. })
                if cluster.awaited_cold_move(cluster.vms.get(vm)?).is_none() =>
            {
                *target = Err("it is stopped".into());
            }
            _ => return None,
        },
        _ => return None,
    }
    Some(())
}
