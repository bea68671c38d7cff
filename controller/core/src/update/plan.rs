//! The order of a rollout: controllers one at a time with the leader last, then one host, then batches within a rack.

use std::collections::BTreeMap;

use berth_model::mobility::Evacuation;
use berth_model::update::{PlannedMachine, Release, UpdateMethod, check_version, has_reached};
use berth_model::{HostUid, Millis, Name};
use berth_planner::migration::{DurationEstimator, find_obstacle};
use berth_state::budgets::BudgetTally;
use berth_state::drains::permitted_evacuations;
use berth_state::{Cluster, Rejection};

use super::Survey;
use crate::admit::parse_name;
use crate::drain;
use crate::error::Error;

/// Assumed for the installation, restart and check of a server.
const UPDATE_DURATION: Millis = Millis::seconds(5 * 60);
/// More drains would only wait for the cluster's limit on migrations.
const MAX_DEFAULT_BATCH: usize = 20;
/// So many VMs are named in a warning.
const MAX_EXAMPLES: usize = 5;

/// What an operator wants to roll out; not validated.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RolloutTarget {
    /// Empty: the newest in the channel.
    pub version: String,
    /// Instead of a version: only run update commands.
    pub is_for_packages: bool,
    /// Names of the machines to update; if it is empty, all are.
    pub machines: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RolloutPlan {
    pub version: String,
    /// In their order, followed by those that are left out.
    pub machines: Vec<PlannedMachine>,
}

/// Fails if no machine would be updated. `survey` must cover all hosts.
pub fn plan(view: &Cluster, survey: &Survey, target: &RolloutTarget) -> Result<RolloutPlan, Error> {
    let refused = |reason| Error::from(Rejection::UpdateRefused { reason });
    let invalid = |problem| Error::invalid("BE-1160", problem);
    if !target.version.is_empty() {
        check_version(&target.version).map_err(invalid)?;
        if target.is_for_packages {
            return Err(invalid("a rollout has either a version or only packages".into()));
        }
    }
    if let Some(obstacle) = view.updates.start_obstacle() {
        return Err(refused(obstacle));
    }
    let release = if target.is_for_packages {
        None
    } else {
        Some(view.updates.offered_release(&target.version).map_err(refused)?)
    };
    if let Some(silent) = survey.controllers.iter().find(|controller| controller.system.is_none()) {
        return Err(refused(format!("controller {} does not respond, or is of release 0.2", silent.member.name)));
    }
    let mut machines = list_machines(view, survey, release)?;
    if !target.machines.is_empty() {
        let names = target.machines.iter().map(|name| parse_name("machine", name)).collect::<Result<Vec<_>, _>>()?;
        machines.retain(|machine| names.contains(&machine.name));
        if let Some(unknown) = names.iter().find(|name| machines.iter().all(|machine| machine.name != **name)) {
            return Err(invalid(format!("there is no machine {unknown}")));
        }
    }
    machines.retain(|machine| release.is_none_or(|release| !has_reached(&machine.previous_version, &release.version)));
    let (mut machines, left_out): (Vec<_>, Vec<_>) = machines.into_iter().partition(|one| one.obstacle.is_empty());
    let version = release.map_or_default(|release| release.version.clone());
    if machines.is_empty() {
        return Err(refused(match left_out.first() {
            Some(first) => format!("no machine can be updated; {}: {}", first.name, first.obstacle),
            None => format!("the machines have version {version} or a newer one"),
        }));
    }
    assign_batches(view, survey, &mut machines);
    machines.extend(left_out);
    Ok(RolloutPlan { version, machines })
}

fn list_machines(view: &Cluster, survey: &Survey, release: Option<&Release>) -> Result<Vec<PlannedMachine>, Error> {
    let describe = |name: Name, host: Option<HostUid>, controller: Option<Name>| {
        let system = survey.system(host, controller.as_ref());
        let obstacle = match system.as_ref().map(|system| system.method) {
            None => "it does not respond",
            Some(UpdateMethod::None) => "it has no update command /etc/berth-update, or its daemon is of release 0.2",
            Some(UpdateMethod::Image) if release.is_none_or(|release| release.file.is_none()) => {
                "it runs the system image, and this update has only packages"
            }
            Some(UpdateMethod::Image | UpdateMethod::Command) => "",
        };
        let system = system.unwrap_or_default();
        let previous_version = match host.filter(|_| check_version(&system.version).is_err()) {
            Some(host) => view.hosts[&host].inventory.release().to_owned(),
            None => system.version,
        };
        let (method, obstacle) = (system.method, obstacle.into());
        PlannedMachine { name, host, controller, method, previous_version, batch: 0, obstacle }
    };
    let mut machines = Vec::new();
    for host in view.hosts.values() {
        let controller =
            survey.controller_on(host).map(|one| parse_name("controller", &one.member.name)).transpose()?;
        machines.push(describe(host.meta.name.clone(), Some(host.uid()), controller));
    }
    for controller in &survey.controllers {
        let name = parse_name("controller", &controller.member.name)?;
        if machines.iter().all(|machine| machine.controller.as_ref() != Some(&name)) {
            machines.push(describe(name.clone(), None, Some(name)));
        }
    }
    machines.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(machines)
}

fn assign_batches(view: &Cluster, survey: &Survey, machines: &mut [PlannedMachine]) {
    let domain_of = |machine: &PlannedMachine| {
        machine.host.map(|host| &view.hosts[&host].spec).map(|spec| (&spec.zone, &spec.rack))
    };
    machines.sort_by_cached_key(|machine| {
        let controller = machine.controller.as_ref().and_then(|name| survey.controller(name));
        (controller.is_none(), controller.is_some_and(|one| one.is_leader), domain_of(machine))
    });
    let size = match view.updates.spec().batch_size {
        0 => (view.hosts.len() / 10).clamp(1, MAX_DEFAULT_BATCH),
        size => size as usize,
    };
    let controllers = machines.iter().filter(|machine| machine.controller.is_some()).count();
    let (single, others) = machines.split_at_mut((controllers + 1).min(machines.len()));
    let domains = others.chunk_by_mut(|a, b| domain_of(a) == domain_of(b));
    for (batch, number) in single.chunks_mut(1).chain(domains.flat_map(|hosts| hosts.chunks_mut(size))).zip(1..) {
        for machine in batch {
            machine.batch = number;
        }
    }
}

impl RolloutPlan {
    fn included(&self) -> impl Iterator<Item = &PlannedMachine> {
        self.machines.iter().filter(|machine| machine.obstacle.is_empty())
    }

    /// If every VM moves once, and nothing waits.
    pub fn duration(&self, view: &Cluster) -> Millis {
        let (estimator, limits) = (DurationEstimator::new(view), view.mobility_spec().limits);
        let mut moves_by_batch: BTreeMap<u32, Vec<u64>> = BTreeMap::new();
        for machine in self.included() {
            let vms = machine.host.into_iter().flat_map(|host| view.vms_that_need(host));
            moves_by_batch.entry(machine.batch).or_default().push(vms.map(|vm| estimator.duration(vm).0).sum());
        }
        let of_batch = |moves: &Vec<u64>| {
            let fullest_host = moves.iter().max().unwrap_or(&0) / u64::from(limits.per_host.max(1));
            let all_hosts = moves.iter().sum::<u64>() / u64::from(limits.per_cluster.max(1));
            fullest_host.max(all_hosts) + UPDATE_DURATION.0
        };
        Millis(moves_by_batch.values().map(of_batch).sum())
    }

    /// Visits all VMs, so callers run it on a thread of its own.
    pub fn warnings(&self, view: &Cluster, survey: &Survey) -> Vec<String> {
        let hosts = || self.included().filter_map(|machine| machine.host);
        let (mut budgets, mut staying, mut stopping) = (BudgetTally::new(view), BTreeMap::new(), BTreeMap::new());
        for vm in hosts().flat_map(|host| view.vms_that_need(host)) {
            let ways = permitted_evacuations(vm);
            let migrates_later =
                ways.contains(&Evacuation::TellOwner) && view.mobility_spec().migrate_external_after.is_some();
            let obstacle = if ways.contains(&Evacuation::LiveMigration) || migrates_later {
                find_obstacle(view, vm).filter(|obstacle| !obstacle.is_temporary).map(|obstacle| obstacle.reason)
            } else {
                Some("its eviction strategy allows no migration".into())
            };
            let may_stop = ways.contains(&Evacuation::ColdMove) || ways.contains(&Evacuation::Stop);
            match (budgets.objection(vm), obstacle) {
                (None, Some(reason)) if may_stop => stopping.insert(vm.uid(), reason),
                (Some(reason), _) | (None, Some(reason)) => staying.insert(vm.uid(), reason),
                (None, None) => None,
            };
        }
        // Searching targets for all VMs would take minutes in a large cluster.
        if let Some(fullest) = hosts().max_by_key(|host| view.vms_on(*host).count()) {
            let planned = drain::plan(view, &view.hosts[&fullest], &[]).vms.into_iter();
            staying.extend(planned.filter(|vm| vm.evacuation.is_none()).map(|vm| (vm.vm, vm.reason)));
        }
        let mut warnings = Vec::new();
        for (vms, fate) in [(staying, "would hold up the rollout"), (stopping, "will be shut down")] {
            for (vm, reason) in vms.iter().take(MAX_EXAMPLES) {
                let meta = &view.vms[vm].meta;
                warnings.push(format!("VM {}/{} {fate}: {reason}", meta.project, meta.name));
            }
            if vms.len() > MAX_EXAMPLES {
                warnings.push(format!("{} more VMs {fate}", vms.len() - MAX_EXAMPLES));
            }
        }
        let voters = survey.controllers.iter().filter(|controller| controller.has_vote).count();
        if voters < 3 && self.included().any(|machine| machine.controller.is_some()) {
            warnings
                .push("with fewer than three controllers, the cluster accepts no changes while one restarts".into());
        }
        warnings
    }
}
