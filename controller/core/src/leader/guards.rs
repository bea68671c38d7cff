//! The duty that keeps the orders of keepers up to date, and ends suspensions.

use std::collections::BTreeSet;

use berth_model::{HostUid, Millis};
use berth_state::failover::FailoverCommand;
use berth_state::table::uncounted;
use berth_state::{Body, Cluster};

use super::duty::{Duty, Step};
use crate::reconcile;

const PAUSE: Millis = Millis(200);
/// Interval of the looks while failover is suspended, and after a failed proposal.
const RETRY_INTERVAL: Millis = Millis::seconds(1);

#[derive(Default)]
pub(super) struct Guards {
    seen: Cluster,
    outdated: BTreeSet<HostUid>,
    pending_proposals: usize,
    has_timer: bool,
}

pub(super) enum Event {
    Proposed,
    RetryDue,
}

impl Duty for Guards {
    type Event = Event;

    fn look(&mut self, step: &mut Step<'_, Event>) {
        let view = step.view;
        self.outdated.extend(affected_hosts(&std::mem::replace(&mut self.seen, view.clone()), view));
        self.outdated.retain(|host| view.hosts.get(host).is_some_and(|host| view.is_guard_outdated(host)));
        debug_assert_eq!(
            self.outdated.len(),
            uncounted(|| view.hosts.values().filter(|host| view.is_guard_outdated(host)).count())
        );
        let mut bodies: Vec<Body> =
            self.outdated.iter().map(|&host| FailoverCommand::UpdateGuard { host }.into()).collect();
        let suspended_until = view.failover_suspended_until();
        if let Some(until) = suspended_until.filter(|until| *until <= step.services.wall_clock()) {
            bodies.push(FailoverCommand::EndSuspension { until }.into());
        }
        if (suspended_until.is_some() || !bodies.is_empty()) && !std::mem::replace(&mut self.has_timer, true) {
            step.after(RETRY_INTERVAL, Event::RetryDue);
        }
        while let Some(proposal) = reconcile::next_proposal(&mut bodies) {
            self.pending_proposals += 1;
            step.propose(proposal, |_| Event::Proposed);
        }
    }

    fn handle(&mut self, event: Event, step: &mut Step<'_, Event>) {
        match event {
            Event::Proposed => self.pending_proposals -= 1,
            Event::RetryDue => {
                self.has_timer = false;
                step.look_again();
            }
        }
    }

    fn is_busy(&self) -> bool {
        self.pending_proposals > 0
    }

    fn pause(&self, _: &Cluster) -> Millis {
        PAUSE
    }
}

/// The hosts whose guards may have become outdated between two states.
fn affected_hosts(before: &Cluster, view: &Cluster) -> Vec<HostUid> {
    let settings = |state: &Cluster| {
        let witnesses: Vec<_> = state.pools().map(|pool| (pool.meta.uid, pool.witness_place())).collect();
        (state.failover_settings(), state.is_failover_active(), state.awaits_reports(), witnesses)
    };
    if settings(before) != settings(view) {
        return view.hosts.keys().copied().collect();
    }
    let holders = view.volumes.versions_since(&before.volumes).filter_map(|volume| view.vms.get(&volume.holder?));
    let vms: Vec<_> =
        view.vms.versions_since(&before.vms).chain(holders).filter(|vm| vm.spec.mobility.protection.is_on()).collect();
    let of_vms = vms.iter().filter_map(|vm| view.active_migration(vm.uid()));
    let migrations = view.mobility.migrations.versions_since(&before.mobility.migrations).chain(of_vms);
    let mut hosts: Vec<_> = vms.iter().filter_map(|vm| Some(vm.assignment.as_ref()?.host)).collect();
    hosts.extend(
        migrations.flat_map(|migration| migration.target.iter().map(|target| target.host).chain([migration.source])),
    );
    hosts.extend(view.hosts.changes_since(&before.hosts).map(|(host, ..)| host));
    hosts.extend(view.storage.pools_on_hosts.changes_since(&before.storage.pools_on_hosts).map(|(host, ..)| host));
    hosts
}
