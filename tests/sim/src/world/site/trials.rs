//! Truth: what a forecast promises happens if it is tried at once.

use berth_control::drain;
use berth_control::failover::forecast::{next_host, stranded_vms};
use berth_control::failover::protection::should_come_back;
use berth_model::failover::{FailoverTimes, FenceProof};
use berth_model::mobility::Evacuation;
use berth_model::{HostUid, Millis, Uid, VmUid};
use berth_state::storage::StorageCommand;
use berth_state::{Batch, Body, Change, Cluster, Command};

use super::Stage;
use crate::tally::EventGroup;
use crate::world::World;
use crate::world::client::start_drain;

const FORECAST_HOLDS: &str = "a failover does what its forecast says";

/// A host that was switched off right after `berth ha status` and `berth ha explain`.
#[derive(Debug)]
pub(super) struct Loss {
    host: usize,
    /// The VMs that were said to come back, and where.
    promised: Vec<(VmUid, HostUid)>,
    deadline: u64,
}

impl World {
    pub(super) fn begin_trial(&mut self, state: &Cluster) {
        let host = &state.hosts[&self.hosts[self.side_rng.index(self.hosts.len())].uid];
        let uid = Uid::from_bits(self.side_rng.next_u128());
        self.site.stage = Stage::Trial(host.uid(), uid, drain::plan(state, host, &[]));
        self.submit_command(start_drain(host.uid(), uid, Millis::seconds(600)));
    }

    /// Each VM has left or stayed as the dry run has said.
    pub(super) fn end_trial(&mut self, state: &Cluster) {
        let Stage::Trial(host, _, plan) = std::mem::replace(&mut self.site.stage, Stage::AfterTrial) else { return };
        self.checker.count_event(EventGroup::Other, "dry run tried");
        for planned in plan.vms {
            let Some(vm) = state.vms.get(&planned.vm) else { continue };
            let has_left = vm.assignment.as_ref().is_none_or(|assignment| assignment.host != host);
            let is_kept = match planned.evacuation {
                Some(Evacuation::LiveMigration | Evacuation::PausedCopy | Evacuation::ColdMove) => has_left,
                Some(Evacuation::Stop) => !state.needs_host(vm, host),
                Some(Evacuation::TellOwner) => true,
                None => !has_left,
            };
            if !is_kept {
                let details = format_args!("it said {planned:?}, and the drain is {:?}", state.drain_of(host));
                self.checker.record_violation("a drain does what its dry run says", details);
            }
        }
    }

    /// The host of the trial is still drained, so there is less room.
    pub(super) fn begin_loss(&mut self, state: &Cluster) {
        let (host, now) = (self.side_rng.index(self.hosts.len()), self.wall_clock_time());
        let (stranded, mut promised) = (stranded_vms(state, &[], now), Vec::new());
        for vm in state.vms_on(self.hosts[host].uid).filter(|vm| should_come_back(state, vm)) {
            let explained = next_host(state, vm, &[], now);
            if explained.is_ok() == stranded.iter().any(|(other, _)| other.uid() == vm.uid()) {
                let details = format_args!("status and explanation differ for {}: {explained:?}", vm.uid());
                self.checker.record_violation(FORECAST_HOLDS, details);
            }
            promised.extend(explained.map(|target| (vm.uid(), target)));
        }
        let worst_case = FailoverTimes { lease: state.failover_settings().lease }
            .worst_case_total(FenceProof::Lease, state.failover_settings().bmc_wait());
        self.site.stage = Stage::Loss(Loss { host, promised, deadline: self.now + worst_case.0 });
        self.lose_power(host);
    }

    /// A restored cluster may adopt a disk at any time, and its VM then changes hosts. No earlier forecast knows of that.
    pub(in crate::world) fn end_overtaken_trial(&mut self, batch: &Batch, changes: &[Change]) {
        let is_adoption = |command: &Command| match &command.body {
            Body::Storage(command) => matches!(**command, StorageCommand::AdoptDisks { .. }),
            _ => false,
        };
        if changes.is_empty() || !batch.commands.iter().any(is_adoption) {
            return;
        }
        match &mut self.site.stage {
            Stage::Trial(_, _, plan) => plan.vms.clear(),
            Stage::Loss(loss) => loss.promised.clear(),
            Stage::Night | Stage::Morning(_) | Stage::Rest | Stage::AfterTrial | Stage::Over => {}
        }
    }

    pub(super) fn follow_loss(&mut self, state: &Cluster) {
        let Stage::Loss(Loss { host, promised, deadline }) = &self.site.stage else { return };
        let host_of = |vm: &VmUid| Some(state.vms.get(vm)?.assignment.as_ref()?.host);
        match promised.iter().find(|(vm, target)| host_of(vm) != Some(*target)) {
            Some(_) if self.now < *deadline => {}
            Some((vm, target)) => {
                let details = format_args!("{vm} was promised to {target}, and is on {:?}", host_of(vm));
                self.checker.record_violation(FORECAST_HOLDS, details);
            }
            None => {
                if !promised.is_empty() {
                    self.checker.count_event(EventGroup::Other, "forecast of failover tried");
                }
                self.power_up(*host);
                self.site.stage = Stage::Over;
            }
        }
    }
}
