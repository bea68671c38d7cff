//! Changes to pools, storage classes, snapshots and jobs, and the requests that start jobs.

use berth_model::access::Right;
use berth_model::{Meta, Name, Uid};
use berth_state::storage::StorageCommand;
use berth_state::{Body, Cluster, Precondition};

use super::RequiredRight::{AnyRole, ClusterWide, InProject};
use super::{Answer, Caller, Control, all_or_none};
use crate::admit::{self, Target};
use crate::error::Error;
use crate::reader::Reader;

/// The name of a pool or class. Apply checks that it exists.
fn checked_name<'a>(kind: &str, target: &Target, find: impl Fn(&Name) -> Option<&'a Meta>) -> Result<Name, Error> {
    let name = admit::parse_name(kind, &target.name)?;
    find(&name).map_or(Ok(()), |meta| target.check_uid(kind, meta))?;
    Ok(name)
}

pub(super) fn pool_name(view: &Cluster, target: &Target) -> Result<Name, Error> {
    checked_name("pool", target, |name| view.pool(name).map(|pool| &pool.meta))
}

fn class_name(view: &Cluster, target: &Target) -> Result<Name, Error> {
    checked_name("storage class", target, |name| view.storage.classes.get(name).map(|class| &class.meta))
}

impl Control {
    /// An empty `witness_lun` means none.
    pub async fn create_pool(
        &self,
        caller: &Caller,
        request: &admit::CreatePool,
        witness_lun: &str,
        backups: &admit::BackupPoolRequest,
    ) -> Result<Answer, Error> {
        let random = self.environment.random();
        self.propose_change(caller, ClusterWide(Right::ClusterUpdate), |view| {
            let mut steps = vec![admit::create_pool(view, request, random)?];
            if !witness_lun.is_empty() {
                steps.push(admit::set_witness_lun(&request.name, witness_lun, Precondition::default())?);
            }
            steps.extend(admit::set_up_backup_pool(view, &request.name, backups)?);
            admit::check_pool_key(view, &*self.seal, &backups.key)?;
            all_or_none(view, &caller.actor, steps)
        })
        .await
    }

    /// An empty `witness_lun` removes the witness, and none keeps it.
    pub async fn update_pool(
        &self,
        caller: &Caller,
        target: &Target,
        changes: admit::PoolChanges<'_>,
        schedules: &admit::ScheduleChanges,
    ) -> Result<Answer, Error> {
        let admit::PoolChanges { overcommit_percent, add_devices, witness_lun, monitors, takes_over, copy } = changes;
        let uid = Uid::from_bits(self.environment.random());
        self.propose_change(caller, ClusterWide(Right::ClusterUpdate), |view| {
            let name = pool_name(view, target)?;
            // The update checks the revision, and may add the LUN.
            let mut steps = vec![admit::update_pool(target, overcommit_percent, add_devices)?];
            if let Some(device) = witness_lun {
                steps.push(admit::set_witness_lun(&target.name, device, Precondition::default())?);
            }
            if !monitors.is_empty() {
                steps.push(admit::set_monitors(&target.name, monitors)?);
            }
            steps.extend(copy.map(|copy| admit::set_copy(&target.name, copy)).transpose()?);
            if takes_over {
                if overcommit_percent.is_some() || !add_devices.is_empty() || steps.len() > 1 {
                    return Err(Error::invalid("BE-1060", "take_over can be combined only with changes of schedules"));
                }
                steps = admit::take_over_pool(view, &name, target.precondition(), uid)?;
            }
            steps.extend(admit::set_schedules(view, &target.name, schedules)?);
            all_or_none(view, &caller.actor, steps)
        })
        .await
    }

    pub async fn create_storage_class(
        &self,
        caller: &Caller,
        request: &admit::CreateStorageClass,
    ) -> Result<Answer, Error> {
        let random = self.environment.random();
        self.propose_change(caller, ClusterWide(Right::CatalogUpdate), |_| admit::create_storage_class(request, random))
            .await
    }

    pub async fn set_default_storage_class(
        &self,
        caller: &Caller,
        target: &Target,
        is_default: bool,
    ) -> Result<Answer, Error> {
        self.propose_change(caller, ClusterWide(Right::CatalogUpdate), |view| {
            let name = class_name(view, target)?;
            Ok(StorageCommand::SetDefaultClass { name, is_default, expect: target.precondition() }.into())
        })
        .await
    }

    pub async fn delete_storage_class(&self, caller: &Caller, target: &Target) -> Result<Answer, Error> {
        self.propose_change(caller, ClusterWide(Right::CatalogUpdate), |view| {
            Ok(StorageCommand::DeleteClass { name: class_name(view, target)?, expect: target.precondition() }.into())
        })
        .await
    }

    /// Starts an import, which creates the image when it succeeds.
    pub async fn import_image(&self, caller: &Caller, request: &admit::ImportImage) -> Result<Answer, Error> {
        let random = self.environment.random();
        self.propose_job(caller, AnyRole, |view| {
            admit::authorise_import(view, &caller.actor, request)?;
            admit::import_image(view, request, random)
        })
        .await
    }

    /// An empty `class` keeps the pool, an empty `host` the host.
    pub async fn move_volume(
        &self,
        caller: &Caller,
        target: &Target,
        class: &str,
        host: &str,
    ) -> Result<Answer, Error> {
        let random = self.environment.random();
        self.propose_job(caller, InProject(Right::VolumeUpdate, &target.project), |view| {
            admit::move_volume(view, target, class, host, random)
        })
        .await
    }

    pub async fn protect_volume(&self, caller: &Caller, target: &Target, is_protected: bool) -> Result<Answer, Error> {
        self.propose_change(caller, InProject(Right::VolumeUpdate, &target.project), |view| {
            let volume = admit::find_volume(view, target)?.uid();
            Ok(StorageCommand::ProtectVolume { volume, is_protected, expect: target.precondition() }.into())
        })
        .await
    }

    pub async fn clone_vm(&self, caller: &Caller, request: &admit::CloneVm) -> Result<Answer, Error> {
        let random = self.environment.random();
        self.propose_job(caller, InProject(Right::VmCreate, &request.project), |view| {
            admit::clone_vm(view, request, random, &*self.seal)
        })
        .await
    }

    /// An empty `host` means the best other one.
    pub async fn move_vm(&self, caller: &Caller, target: &Target, host: &str) -> Result<Answer, Error> {
        let random = self.environment.random();
        self.change_stopped_vm(caller, target, |view| admit::move_vm(view, target, host, random)).await
    }

    pub async fn create_snapshot(&self, caller: &Caller, request: &admit::CreateSnapshot) -> Result<Answer, Error> {
        let random = self.environment.random();
        self.propose_job(caller, InProject(Right::VolumeCreate, &request.project), |view| {
            admit::create_snapshot(view, request, random)
        })
        .await
    }

    pub async fn restore_snapshot(
        &self,
        caller: &Caller,
        target: &Target,
        volumes: &[String],
        takes_memory: bool,
    ) -> Result<Answer, Error> {
        let job = Uid::from_bits(self.environment.random());
        self.propose_job(caller, InProject(Right::VolumeUpdate, &target.project), |view| {
            admit::restore_snapshot(view, target, volumes, takes_memory, job)
        })
        .await
    }

    pub async fn delete_snapshot(&self, caller: &Caller, target: &Target) -> Result<Answer, Error> {
        self.propose_change(caller, InProject(Right::VolumeDelete, &target.project), |view| {
            let snapshot = admit::find_snapshot(view, target)?;
            admit::check_not_withheld(view, snapshot.backup_pool())?;
            let Meta { project, name, .. } = snapshot.meta.clone();
            Ok(StorageCommand::DeleteSnapshot { project, name, expect: target.precondition() }.into())
        })
        .await
    }

    /// Apply checks the right, which depends on the kind of job.
    pub async fn cancel_job(&self, caller: &Caller, target: &Target) -> Result<Answer, Error> {
        self.propose_change(caller, AnyRole, |view| {
            let reader = Reader::of(caller.actor.clone(), view.clone().into());
            let (_, job) = reader.find_job(&target.project, &target.name)?;
            Ok(StorageCommand::CancelJob { job: job.meta.uid }.into())
        })
        .await
    }

    /// Proposes a command that needs a host for its job. The leader is given a moment to check hosts that have just
    /// joined.
    pub(super) async fn propose_job(
        &self,
        caller: &Caller,
        right: super::RequiredRight<'_>,
        admit: impl Fn(&Cluster) -> Result<Body, Error>,
    ) -> Result<Answer, Error> {
        let mut states = self.state_changes();
        let is_checked = |view: &Cluster| {
            let mut alive = view.hosts.values().filter(|host| host.liveness == berth_model::host::Liveness::Alive);
            !view.has_storage_jobs() || alive.all(|host| view.runs_tasks(host))
        };
        drop(tokio::time::timeout(FIRST_PROBE_TIMEOUT, states.wait_for(|view| is_checked(view))).await);
        self.propose_change(caller, right, admit).await
    }
}

/// The leader checks a new host at once, which takes a fraction of this.
const FIRST_PROBE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);
