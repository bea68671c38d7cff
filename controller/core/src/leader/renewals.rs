//! The duty that migrates VMs which run on an old QEMU. It never gives a VM up, but tries it less and less often.

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_model::host::Host;
use berth_model::mobility::MigrationCause;
use berth_model::vm::Vm;
use berth_model::{Millis, VmUid};
use berth_planner::PlannerIndex;
use berth_planner::migration::MovePlanner;
use berth_state::Cluster;
use berth_state::table::Subset;
use berth_state::updates::UpdateCommand;

use super::duty::{Duty, Step};
use crate::update::RenewalCheck;

const INTERVAL: Millis = Millis::seconds(5);
const FIRST_RETRY: Millis = Millis::seconds(60);
/// Each attempt slows the guest down.
const LAST_RETRY: Millis = Millis::seconds(6 * 3600);

#[derive(Default)]
pub(super) struct Renewals {
    /// When each VM was last tried, and the pause after that.
    attempts: BTreeMap<VmUid, (Millis, Millis)>,
    outdated: Subset<VmUid, Arc<Vm>>,
    has_timer: bool,
}

pub(super) enum Event {
    Tick,
    Proposed,
}

impl Duty for Renewals {
    type Event = Event;

    const RESTS_IN_SHUTDOWN: bool = true;

    fn look(&mut self, step: &mut Step<'_, Event>) {
        let (view, now) = (step.view, step.now);
        self.attempts.retain(|vm, _| view.vms.get(vm).is_some_and(|vm| vm.has_old_qemu()));
        let outdated = self.outdated.update(&view.vms, |vm| vm.has_old_qemu());
        let mut outdated: Vec<_> = outdated.values().collect();
        if outdated.is_empty() {
            return;
        }
        if !std::mem::replace(&mut self.has_timer, true) {
            step.after(INTERVAL, Event::Tick);
        }
        let mut check = RenewalCheck::new(view, step.services.wall_clock());
        let running = view.active_migrations().filter(|migration| migration.cause == MigrationCause::Renewal).count();
        // The other half stays free for drains and users.
        let free = (view.mobility_spec().limits.per_cluster.div_ceil(2) as usize).saturating_sub(running);
        if check.hold.is_some() {
            return;
        }
        outdated.retain(|vm| self.attempts.get(&vm.uid()).is_none_or(|(at, pause)| now.0 >= at.0 + pause.0));
        outdated.sort_by_cached_key(|vm| self.attempts.get(&vm.uid()).copied());
        let (mut index, mut commands) = (PlannerIndex::default(), Vec::new());
        for vm in outdated {
            if commands.len() == free {
                break;
            }
            if check.obstacle(vm).is_some() {
                continue;
            }
            let mut targets: Vec<_> = check.targets(vm).map(Host::uid).collect();
            // The queue finds the best host, but knows nothing of versions. If none fits, it stores the reason.
            let mut to = None;
            if targets.len() + 1 < view.hosts.len() {
                targets.sort_by_cached_key(|host| view.vms_on(*host).count());
                let mut planner = MovePlanner::new(view, &mut index);
                let fitting = targets.iter().find(|host| planner.plan_live(vm, Some(**host)).is_ok());
                to = fitting.or_else(|| targets.first()).copied();
            }
            let pause = self.attempts.get(&vm.uid()).map_or(FIRST_RETRY, |(_, pause)| Millis(2 * pause.0));
            self.attempts.insert(vm.uid(), (now, pause.min(LAST_RETRY)));
            check.budgets.disturb(vm);
            commands.push(UpdateCommand::RenewVm { vm: vm.uid(), migration: step.fresh_uid(), to }.into());
        }
        if !commands.is_empty() {
            step.propose(commands, |_| Event::Proposed);
        }
    }

    fn handle(&mut self, event: Event, step: &mut Step<'_, Event>) {
        if matches!(event, Event::Tick) {
            self.has_timer = false;
            step.look_again();
        }
    }

    fn pause(&self, _view: &Cluster) -> Millis {
        INTERVAL
    }
}
