//! Runs the [`Reconciler`] while this member leads: feeds it the state and the heartbeats, and proposes its commands.

mod rebalance;

use std::sync::Arc;
use std::time::Duration;

use berth_model::ClusterId;
use berth_state::Body;
use futures::{StreamExt as _, stream};
use ipnet::IpNet;

use crate::handle::Control;
use crate::reconcile::{self, HeartbeatCheck, Reconciler};
use rebalance::RebalanceTask;

/// Maximum number of the leader's own proposals that wait for their commit at the same time.
const MAX_PENDING_PROPOSALS: usize = 8;

/// Runs the control loop whenever this member is the leader; returns when consensus stops. `management` are the
/// subnets in which controllers and hosts reach each other.
pub async fn run(control: Control, cluster: ClusterId, management: Vec<IpNet>) {
    let mut leadership = control.consensus.leadership();
    loop {
        let lead = leadership.borrow_and_update().clone();
        if lead.is_leader {
            tracing::info!(term = lead.term.0, "this controller is now the leader");
            let reign = run_leadership(&control, cluster, management.clone());
            let over = leadership.wait_for(|now| !now.is_leader || now.term != lead.term);
            tokio::select! {
                // The state is no longer published: this member shuts down.
                () = reign => return,
                ended = over => if ended.is_err() { return },
            }
            tracing::info!(term = lead.term.0, "this controller is no longer the leader of this term");
        }
        if leadership.wait_for(|now| now.is_leader).await.is_err() {
            return;
        }
    }
}

async fn run_leadership(control: &Control, cluster: ClusterId, management: Vec<IpNet>) {
    while let Err(error) = control.consensus.read_barrier().await {
        tracing::debug!("the new leader cannot read the state yet: {error}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    control.last_heartbeats.drain();
    let mut reign = Reconciler::new(cluster, management, control.environment.uptime());
    let mut review = RebalanceTask::new();
    let mut views = control.state_readers.cluster.clone();
    let mut tick = tokio::time::interval(Duration::from_millis(reconcile::RECONCILE_INTERVAL.0));
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let ticked = tokio::select! {
            biased;
            _ = tick.tick() => true,
            changed = views.changed() => match changed {
                Ok(()) => false,
                Err(_) => return,
            },
            found = review.next_proposals(control) => {
                if let Some(body) = found {
                    propose(control, vec![body]).await;
                }
                continue;
            }
            // Some pending VMs have not been planned for yet.
            () = tokio::task::yield_now(), if reign.has_unplanned_vms() => false,
        };
        let view = Arc::clone(&views.borrow_and_update());
        let look = ticked.then(|| HeartbeatCheck {
            last_heartbeats: control.last_heartbeats.drain(),
            now: control.environment.uptime(),
        });
        if ticked {
            reign.set_controllers(control.controller_ips());
        }
        let began = std::time::Instant::now();
        let mut bodies = reign.reconcile(&view, look);
        control.planner_metrics.record_plan(began.elapsed());
        let parts = std::iter::from_fn(|| reconcile::next_proposal(&mut bodies));
        // Proposing the parts in parallel lets them share disk syncs; in sequence, each would wait for its own.
        let proposed = stream::iter(parts).map(|part| propose(control, part)).buffered(MAX_PENDING_PROPOSALS);
        // Without a majority each proposal would wait for its timeout, so the rest is dropped after the first
        // failure.
        if !proposed.all(std::future::ready).await {
            reign.retry_all();
            tick.reset();
        }
    }
}

/// Proposes commands of the leader. Returns whether they were committed.
async fn propose(control: &Control, bodies: Vec<Body>) -> bool {
    let wanted: Vec<_> = bodies.iter().map(|body| (body.name(), matches!(body, Body::Assign { .. }))).collect();
    match control.consensus.propose_as_leader(&reconcile::build_leader_batch(bodies, control.environment.now())).await {
        Ok(answers) => {
            for ((name, places), applied) in wanted.into_iter().zip(answers) {
                match applied.result {
                    Ok(_) if places => control.planner_metrics.record_placement(),
                    Ok(_) => {}
                    Err(rejection) => tracing::info!(
                        "the leader's command {name} was rejected, which is normal after a concurrent change: {rejection}"
                    ),
                }
            }
            true
        }
        Err(error) => {
            tracing::warn!("failed to propose the leader's commands: {error}");
            false
        }
    }
}

#[cfg(test)]
mod tests;
