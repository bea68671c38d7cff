//! Tries the restores of many VMs on a copy of the state, with the same admission and planner as the real ones.

use std::collections::BTreeMap;

use berth_model::access::Right;
use berth_model::placement::Selector;
use berth_model::storage::{BackupAction, JobAction, Snapshot};
use berth_model::vm::StartOrder;
use berth_model::{Bytes, Millis, Name, Uid};
use berth_planner::{Budget, PlacementResult, PlannerIndex};
use berth_state::storage::{PackedSnapshot, StorageCommand};
use berth_state::{Cluster, Rejection};

use super::Control;
use super::dry_run::assumed_copy;
use crate::admit::{Restore, Target, try_out};
use crate::backups::{Original, PlannedRestore, RestoreSelection};
use crate::error::Error;
use crate::ports::Hosts;
use crate::reader::Reader;

/// The largest descriptions of so many fit into one answer.
const BACKUPS_PER_CALL: usize = 32;
/// Each is tried against the whole cluster.
const MAX_VMS: usize = 1000;

impl Control {
    /// In the start order; VMs without one come last.
    pub async fn plan_restores(
        &self,
        hosts: &dyn Hosts,
        reader: &Reader,
        selection: &RestoreSelection,
    ) -> Result<Vec<PlannedRestore>, Error> {
        let (_, readable) = reader.authorise_list(Right::VolumeUse, selection.project.as_ref())?;
        let (view, creatable) = reader.authorise_list(Right::VmCreate, selection.project.as_ref())?;
        let selector: Selector =
            selection.selector.parse().map_err(|reason| Error::invalid("BE-1007", format!("selector: {reason}")))?;
        if let Some(name) = selection.pool.as_ref().filter(|name| view.pool(name).is_none()) {
            return Err(Rejection::NotFound { kind: "pool".into(), name: name.to_string() }.into());
        }
        let mut backups = selection.newest_backups(view);
        backups.retain(|backup| readable.contains(backup.project()) && creatable.contains(backup.project()));
        backups.sort_by_key(|backup| backup.backup_pool());
        let (mut chosen, by_pool) =
            (Vec::new(), backups.chunk_by(|one, other| one.backup_pool() == other.backup_pool()));
        for part in by_pool.flat_map(|same| same.chunks(BACKUPS_PER_CALL)).collect::<Vec<_>>() {
            chosen.extend(self.read_selected(hosts, view, part, &selector).await?);
            if chosen.len() > MAX_VMS {
                return Err(Error::invalid("BE-1007", format!("more than {MAX_VMS} VMs are selected"))
                    .hint("restore them by project or by label"));
            }
        }
        chosen.sort_by_key(|(planned, _)| planned.order.map_or(u64::MAX, |order| order.rank.into()));
        let mut trial = Cluster::clone(view);
        for (planned, original) in &mut chosen {
            planned.place =
                self.try_restore(&mut trial, &planned.backup, original, selection).map_err(|error| error.message);
            tokio::task::yield_now().await;
        }
        Ok(chosen.into_iter().map(|(planned, _)| planned).collect())
    }

    /// The backups are in one pool, which alone knows the labels of their VMs.
    async fn read_selected(
        &self,
        hosts: &dyn Hosts,
        view: &Cluster,
        backups: &[&PackedSnapshot],
        selector: &Selector,
    ) -> Result<Vec<(PlannedRestore, Original)>, Error> {
        let pool = backups[0].backup_pool().expect("only backups are selected");
        let disks = backups.iter().filter_map(|backup| backup.backup_ids().next()).collect();
        let found = self.ask_pool(hosts, view, pool, BackupAction::Read { disks, with_seed: false }).await?.found;
        let mut originals: BTreeMap<_, _> = found
            .iter()
            .filter_map(|found| Some((found.id, Original::of(found.description.as_ref()?).ok()?)))
            .collect();
        let mut chosen = Vec::new();
        for &backup in backups {
            let original = backup.backup_ids().next().and_then(|id| originals.remove(&id)).unwrap_or_default();
            let labels = original.vm.as_ref().map_or_default(|vm| vm.object.labels.clone());
            if selector.matches(&labels) {
                let order = StartOrder::of(&labels).ok().flatten();
                chosen.push((
                    PlannedRestore {
                        backup: backup.unpack(),
                        order,
                        data: Bytes(0),
                        duration: Millis(0),
                        place: Ok(None),
                    },
                    original,
                ));
            }
        }
        let disks = chosen.iter().flat_map(|(planned, _)| planned.backup.backup_ids()).collect();
        // An estimate that fails must not keep anybody from restoring.
        let measured = self.ask_pool(hosts, view, pool, BackupAction::Measure(disks)).await.unwrap_or_default();
        let mut sizes = measured.data_bytes.into_iter();
        for (planned, _) in &mut chosen {
            planned.data = Bytes(sizes.by_ref().take(planned.backup.disks.len()).fold(0, u64::saturating_add));
            let millis = planned.data.0.saturating_mul(1000).checked_div(measured.bytes_per_second);
            planned.duration = Millis(millis.map_or(0, |millis| millis.max(1)));
        }
        Ok(chosen)
    }

    /// Returns the host of the VM. If it does not fit, `trial` stays as it is.
    fn try_restore(
        &self,
        trial: &mut Cluster,
        backup: &Snapshot,
        original: &Original,
        selection: &RestoreSelection,
    ) -> Result<Option<Name>, Error> {
        let target = Target::named(backup.meta.project.as_str(), backup.meta.name.as_str());
        let fresh_uid = || Uid::from_bits(self.environment.random());
        let (command, _) =
            Restore::new(trial, &target, &selection.options)?.recreate(original, self.seal(), &fresh_uid)?;
        let begun = try_out(trial, command)?;
        let job = begun.running_jobs().max_by_key(|job| job.meta.revision).expect("a restore starts a job");
        let (&JobAction::Fill { new_vm }, Some(host)) = (&job.action, job.host) else {
            unreachable!("a host creates the VM")
        };
        let mut after =
            try_out(&begun, StorageCommand::FinishJob { job: job.meta.uid, host, result: assumed_copy(job) }.into())?;
        let plan = berth_planner::plan(&after, &mut PlannerIndex::default(), None, Budget { max_vms: MAX_VMS });
        let host = match plan.results.iter().find(|(vm, _)| Some(*vm) == new_vm) {
            None => None,
            Some((_, PlacementResult::Placed { host, .. })) => Some(after.hosts[host].meta.name.clone()),
            Some((_, PlacementResult::Refused(refused))) => {
                let writer = &after.hosts[&host].meta.name;
                let best = refused.refusals.iter().min_by_key(|(name, _)| name != writer);
                let example = best.map_or_default(|(name, refusal)| format!("; {name}: {refusal}"));
                return Err(Rejection::StorageRefused { reason: format!("no host can run it{example}") }.into());
            }
        };
        for command in plan.commands {
            after = try_out(&after, command)?;
        }
        *trial = after;
        Ok(host)
    }
}
