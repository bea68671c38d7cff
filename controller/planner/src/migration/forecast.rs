//! Answers whether, where and how fast one VM can migrate.

use std::sync::Arc;

use berth_model::HostUid;
use berth_model::mobility::{MigrationForecast, MigrationState, TargetVerdict};
use berth_model::vm::Vm;
use berth_state::Cluster;
use berth_state::claims::{Operation, Verdict, decide};

use super::duration::{DurationEstimator, local_disk_bytes};
use super::{Departure, PlannedDisks, obstacle};
use crate::choose::{PreparedVm, evaluate_host};
use crate::index::PlannerIndex;

/// Evaluates the host `to`, or all other hosts; none if the VM has an obstacle. Limits only delay a migration, and are
/// ignored.
pub fn forecast(view: &Cluster, vm: &Vm, to: Option<HostUid>) -> MigrationForecast {
    let is_migrating = view.active_migration(vm.uid()).is_some_and(|one| one.state != MigrationState::Queued);
    let mut forecast = MigrationForecast {
        obstacle: match view.claim_against(vm.uid(), Operation::Migration) {
            _ if is_migrating => Some("it is migrating already".into()),
            Some(claim) if decide(claim.operation, Operation::Migration) == Verdict::TakeOver => {
                view.migration_obstacle(vm)
            }
            _ => obstacle(view, vm),
        },
        target: None,
        hosts: Vec::new(),
        memory: vm.spec.memory,
        disks: local_disk_bytes(view, vm),
        duration: DurationEstimator::new(view).duration(vm),
    };
    let Some(source) = vm.assignment.as_ref().map(|assignment| assignment.host) else { return forecast };
    if forecast.obstacle.is_some() {
        return forecast;
    }
    let (mut index, planned_disks) = (PlannerIndex::new(view), PlannedDisks::default());
    if let Some(row) = index.row(source) {
        index.try_uncounting(&Arc::new(vm.clone()), row);
    }
    let mut prepared = PreparedVm::of_leaving(&mut index, vm);
    prepared.departure = Departure::live(view, vm, &planned_disks);
    let mut candidates = Vec::new();
    for row in &index.rows_by_name {
        let (host, name) = (index.rows[*row].host.uid(), &index.rows[*row].host.meta.name);
        if to.map_or(host == source, |requested| host != requested) {
            continue;
        }
        let verdict = evaluate_host(&index, vm, &prepared, *row);
        let refusal = verdict.as_ref().err().map(ToString::to_string);
        forecast.hosts.push(TargetVerdict { host, name: name.clone(), refusal });
        candidates.extend(verdict.map(|(_, candidate)| (candidate, host)));
    }
    forecast.target = candidates.into_iter().min().map(|(candidate, host)| (host, candidate.name));
    forecast
}
