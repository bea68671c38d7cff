//! Commands about failover (decision 20).

mod fence;
mod guard;
mod hold;
mod settings;
mod shutdown;

use berth_model::HostUid;
use berth_model::failover::{BmcCheck, HostFailover};
use berth_model::host::Liveness;

pub(super) use guard::merge_report;
pub(super) use hold::hold_after_boot;
pub(super) use settings::check_no_slots;

use super::host_admin::find_host;
use crate::failover::FailoverCommand;
use crate::{Change, Cluster, Outcome, Precondition, Rejection};

pub(super) fn execute(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    command: &FailoverCommand,
) -> Result<Outcome, Rejection> {
    match command {
        FailoverCommand::Configure { settings, expect } => settings::configure(cluster, changes, *settings, *expect),
        FailoverCommand::Suspend { .. } if cluster.shutdown().is_some() => {
            Err(refused("the cluster shuts down, which suspends failover"))
        }
        FailoverCommand::Suspend { duration } => settings::suspend(cluster, changes, *duration),
        FailoverCommand::EndSuspension { until } if cluster.failover_suspended_until() == Some(*until) => {
            settings::suspend(cluster, changes, None)
        }
        FailoverCommand::EndSuspension { .. } => Err(Rejection::PlanOutdated),
        FailoverCommand::SetBmc { host, bmc, expect } => {
            if let Some(secret) = bmc.as_ref().map(|bmc| &bmc.secret)
                && cluster.secret(&secret.project, &secret.name).is_none()
            {
                return Err(Rejection::NotFound { kind: "secret".into(), name: secret.name.to_string() });
            }
            change_host(cluster, changes, *host, *expect, |failover, _| {
                (failover.bmc, failover.bmc_check) = (bmc.clone(), BmcCheck::Pending);
            })
        }
        FailoverCommand::SetWitnessLun { pool, device, expect } => {
            settings::set_witness_lun(cluster, changes, pool, device.as_ref(), *expect)
        }
        FailoverCommand::SetProjectDefault { project, protection, expect } => {
            settings::set_project_default(cluster, changes, project, *protection, *expect)
        }
        FailoverCommand::UpdateGuard { host } => guard::update(cluster, changes, *host),
        FailoverCommand::NoteBmc { host, bmc, check } => {
            change_host(cluster, changes, *host, Precondition::default(), |failover, _| {
                if failover.bmc.as_ref() == Some(bmc) {
                    failover.bmc_check = check.clone();
                }
            })
        }
        FailoverCommand::NoteDelay { host, delay } => {
            change_host(cluster, changes, *host, Precondition::default(), |failover, liveness| {
                failover.delay = (liveness != Liveness::Alive).then_some(*delay);
            })
        }
        FailoverCommand::NoteOtherMachine { host, machine } => {
            change_host(cluster, changes, *host, Precondition::default(), |failover, _| {
                failover.other_machine.clone_from(machine);
            })
        }
        FailoverCommand::NoteAwaitsPower { host, awaits_power } => {
            change_host(cluster, changes, *host, Precondition::default(), |failover, _| {
                failover.awaits_power = *awaits_power;
            })
        }
        FailoverCommand::NoteTurnedAway { host, reason } => {
            change_host(cluster, changes, *host, Precondition::default(), |failover, liveness| {
                failover.turned_away = reason.clone().filter(|_| liveness != Liveness::Alive);
            })
        }
        FailoverCommand::SetHold { vm, from, to } => hold::set(cluster, changes, *vm, *from, *to),
        FailoverCommand::ReleaseVm { vm } => hold::release(cluster, changes, *vm),
        FailoverCommand::BeginShutdown { within, is_for_guests_only } => {
            shutdown::begin(cluster, changes, *within, *is_for_guests_only)
        }
        FailoverCommand::NotePowerOff => shutdown::note_power_off(cluster, changes),
        FailoverCommand::EndShutdown { since } => shutdown::end(cluster, changes, *since),
        FailoverCommand::Fence { host } => fence::begin(cluster, changes, *host),
        FailoverCommand::CompleteFence { host, fence, proof } => {
            fence::complete(cluster, changes, *host, *fence, *proof)
        }
    }
}

fn change_host(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: HostUid,
    expect: Precondition,
    change: impl FnOnce(&mut HostFailover, Liveness),
) -> Result<Outcome, Rejection> {
    let mut host = find_host(cluster, uid, expect)?;
    let before = host.failover.clone();
    change(&mut host.failover, host.liveness);
    if host.failover != before {
        cluster.put_host(changes, host);
    }
    Ok(Outcome::Host(uid))
}

fn refused(reason: impl Into<String>) -> Rejection {
    Rejection::FailoverRefused { reason: reason.into() }
}
