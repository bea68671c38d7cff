//! Claims: which operations are under way on a VM, a volume or a host, and what that means for a further one (decision 36).
//!
//! They are derived from the stored jobs, migrations, drains and rollouts, so none can be left behind.

mod table;

use berth_model::host::{CordonOwner, Host, Liveness};
use berth_model::mobility::{Drain, DrainState, Migration, MigrationCause, MigrationState};
use berth_model::storage::{Job, JobAction};
use berth_model::update::MachineStage;
use berth_model::vm::{DomainState, StopReason, Vm};
use berth_model::{HostUid, VmUid, VolumeUid};

pub use table::{Operation, Verdict, decide};

use crate::apply::stays_down;
use crate::storage::{BackupCommand, StorageCommand};
use crate::{Body, Cluster, Rejection};

#[derive(Clone, Copy, Debug)]
pub struct Claim<'a> {
    pub operation: Operation,
    pub owner: Owner<'a>,
}

/// The object that a claim is derived from.
#[derive(Clone, Copy, Debug)]
pub enum Owner<'a> {
    Job(&'a Job),
    Migration(&'a Migration),
    Host(&'a Host),
    Vm(&'a Vm),
}

impl Claim<'_> {
    /// What others wait for, as a clause about the claimed object. Stored rejections have it.
    pub fn reason(&self) -> String {
        match (self.owner, self.operation) {
            (Owner::Job(job), _) => format!("it waits for job {} ({})", job.meta.uid, job.description),
            (Owner::Migration(migration), _) => format!("its migration {} has not ended", migration.meta.uid),
            (Owner::Host(host), Operation::Failover) => format!("host {} is being fenced", host.meta.name),
            (Owner::Host(host), Operation::Rollout) => format!("host {} is being updated", host.meta.name),
            (Owner::Host(host), _) => format!("host {} is drained", host.meta.name),
            (Owner::Vm(_), Operation::Deletion) => "it is being deleted".into(),
            (Owner::Vm(_), _) => "it is starting".into(),
        }
    }

    /// Whether `wanted` cannot begin now. A job that is taken over holds its disks until its host has stopped it.
    pub fn holds_up(&self, wanted: Operation) -> bool {
        match decide(self.operation, wanted) {
            Verdict::Allow => false,
            Verdict::Wait | Verdict::Refuse => true,
            Verdict::TakeOver => matches!(self.owner, Owner::Job(_)),
        }
    }

    /// The answer to a command that cannot wait.
    fn rejection(&self, wanted: Operation) -> Option<Rejection> {
        if !self.holds_up(wanted) || decide(self.operation, wanted) == Verdict::Wait {
            return None;
        }
        Some(match self.owner {
            Owner::Job(job) => Rejection::JobRunning { job: job.meta.uid, description: job.description.clone() },
            Owner::Migration(migration) => {
                Rejection::VmMigrating { name: migration.vm_name.to_string(), migration: migration.meta.uid }
            }
            Owner::Host(_) => Rejection::StorageRefused { reason: self.reason() },
            // Commands check this when they look the VM up, and some of them go on.
            Owner::Vm(_) => return None,
        })
    }
}

/// Rejects a command that one of these claims does not let begin.
pub(crate) fn check<'a>(claims: impl IntoIterator<Item = Claim<'a>>, wanted: Operation) -> Result<(), Rejection> {
    claims.into_iter().find_map(|claim| claim.rejection(wanted)).map_or(Ok(()), Err)
}

impl Cluster {
    /// Whether the cluster version has owners of cordons, jobs that give way, and drains that leave nothing to do.
    pub fn has_claims(&self) -> bool {
        self.info.is_some_and(|info| info.version >= 4)
    }

    /// A boot disk has the claims of all jobs on disks of its VM.
    pub fn claim_on_volume(&self, volume: VolumeUid) -> Option<Claim<'_>> {
        self.job_of_volume(volume).map(|job| self.claim_of_job(job))
    }

    /// Includes those that it has through its host.
    pub fn claims_on_vm(&self, uid: VmUid) -> impl Iterator<Item = Claim<'_>> {
        let vm = self.vms.get(&uid).map(AsRef::as_ref);
        let migration = self.active_migration(uid).map(|migration| {
            let operation = match migration.state {
                MigrationState::Queued => self.operation_of_request(migration.cause),
                _ => Operation::Migration,
            };
            Claim { operation, owner: Owner::Migration(migration) }
        });
        let own = vm.and_then(|vm| Some(Claim { operation: operation_of_vm(vm)?, owner: Owner::Vm(vm) }));
        let host = vm.and_then(|vm| self.hosts.get(&vm.assignment.as_ref()?.host));
        let of_host = host.into_iter().flat_map(move |host| {
            // Evictions of single VMs leave the other guests alone.
            let drain = self.drain_holding(host.uid());
            let is_stopped = drain.is_some() && vm.is_some_and(stays_down);
            let is_evicted =
                drain.is_none_or(|drain| drain.is_partial) && (is_stopped || self.is_being_evicted(host.uid(), uid));
            let eviction = is_evicted.then_some(Claim { operation: Operation::Drain, owner: Owner::Host(host) });
            self.claims_on_host(host).chain(eviction)
        });
        self.claim_on_volume(VolumeUid(uid.0)).into_iter().chain(migration).chain(own).chain(of_host)
    }

    /// Those that concern the whole machine. See also [`Self::jobs_on_host`].
    pub fn claims_on_host<'a>(&'a self, host: &'a Host) -> impl Iterator<Item = Claim<'a>> {
        let is_fenced = host.failover.fence.is_some_and(|fence| fence.proof.is_none());
        let is_updated = host.spec.cordoned_by.contains(&CordonOwner::Rollout)
            && (self.updates.machines.values())
                .any(|machine| machine.plan.host == Some(host.uid()) && machine.stage == MachineStage::Updating);
        let is_known_to_hold = |drain: &Drain| self.has_claims() || drain.state == DrainState::Running;
        let is_drained =
            self.drain_holding(host.uid()).is_some_and(|drain| !drain.is_partial && is_known_to_hold(drain));
        [(is_fenced, Operation::Failover), (is_updated, Operation::Rollout), (is_drained, Operation::Drain)]
            .into_iter()
            .filter_map(move |(is_held, operation)| is_held.then_some(Claim { operation, owner: Owner::Host(host) }))
    }

    /// The jobs that switching a host off would interrupt. The removal of a file is simply repeated.
    pub fn jobs_on_host(&self, host: HostUid) -> impl Iterator<Item = Claim<'_>> {
        let is_alive = self.hosts.get(&host).is_some_and(|host| host.liveness == Liveness::Alive);
        let jobs = self.running_jobs().filter(move |job| {
            is_alive && !matches!(job.action, JobAction::Delete { .. }) && hosts_of(job).any(|used| used == host)
        });
        jobs.map(|job| self.claim_of_job(job))
    }

    /// The first claim on a VM that does not let `wanted` begin now.
    pub fn claim_against(&self, vm: VmUid, wanted: Operation) -> Option<Claim<'_>> {
        self.claims_on_vm(vm).find(|claim| claim.holds_up(wanted))
    }

    pub fn claim_of_job<'a>(&'a self, job: &'a Job) -> Claim<'a> {
        let is_scheduled = || self.snapshot_of_job(job).is_some_and(|backup| backup.schedule().is_some());
        let operation = match job.action {
            JobAction::Snapshot { .. } | JobAction::Verify if is_scheduled() => Operation::ScheduledBackup,
            JobAction::Merge { .. } => Operation::ScheduledBackup,
            JobAction::Snapshot { .. } if job.writes_backup() => Operation::Backup,
            _ => Operation::Job,
        };
        Claim { operation, owner: Owner::Job(job) }
    }

    pub fn operation_of_request(&self, cause: MigrationCause) -> Operation {
        // Below that version, a host that is short of memory has this cause too.
        match cause {
            MigrationCause::Rebalance | MigrationCause::Renewal if self.has_claims() => Operation::Rebalancing,
            _ => Operation::MigrationRequest,
        }
    }

    /// The commands that end the jobs which are in the way of a stronger claim.
    pub fn take_overs(&self) -> impl Iterator<Item = Body> {
        self.running_jobs()
            .filter(|job| !job.is_cancelled && !matches!(job.action, JobAction::Delete { .. }))
            .filter_map(|job| {
                if self.holds_up_reader(job) {
                    return self.take_over(job, Operation::Job);
                }
                let of_vm = job.vm.into_iter().flat_map(|vm| self.claims_on_vm(vm));
                let of_host = job.host.and_then(|host| self.hosts.get(&host)).into_iter();
                let mut others = of_vm.chain(of_host.flat_map(|host| self.claims_on_host(host)));
                others.find_map(|other| match other.operation {
                    Operation::MigrationRequest => self.take_over(job, Operation::Migration),
                    // The fence ends the job when it has its proof. Before that, the host may return.
                    Operation::Failover => None,
                    _ if matches!(other.owner, Owner::Job(_)) => None,
                    wanted => self.take_over(job, wanted),
                })
            })
    }

    /// The command that ends a job for `wanted`, if the table says so.
    pub fn take_over(&self, job: &Job, wanted: Operation) -> Option<Body> {
        let gives_way = decide(self.claim_of_job(job).operation, wanted) == Verdict::TakeOver;
        (gives_way && job.is_running() && !job.is_cancelled).then(|| {
            let job = job.meta.uid;
            if self.has_claims() {
                StorageCommand::GiveWay { job, to: wanted.name().into() }.into()
            } else {
                StorageCommand::CancelJob { job }.into()
            }
        })
    }
}

impl Body {
    /// What a command is, if a job can be in its way.
    pub fn operation(&self) -> Option<Operation> {
        match self {
            Self::DeleteVm { .. } | Self::DeleteVolume { .. } => Some(Operation::Deletion),
            Self::AttachDisk { .. }
            | Self::DetachDisk { .. }
            | Self::UpdateVolume { .. }
            | Self::SetSpec { .. }
            | Self::ResizeVm { .. } => Some(Operation::DiskChange),
            Self::Storage(command) => match &**command {
                StorageCommand::CreateVolume { .. }
                | StorageCommand::CreateVm { .. }
                | StorageCommand::MoveVolume { .. }
                | StorageCommand::MoveVm { .. }
                | StorageCommand::CreateSnapshot { .. }
                | StorageCommand::RestoreSnapshot { .. } => Some(Operation::Job),
                StorageCommand::DeleteSnapshot { .. } => Some(Operation::Deletion),
                StorageCommand::Backup(command) => match &**command {
                    BackupCommand::Create { facts, .. } if facts.schedule.is_some() => Some(Operation::ScheduledBackup),
                    BackupCommand::Create { .. } => Some(Operation::Backup),
                    BackupCommand::RestoreDisks { .. } => Some(Operation::Job),
                    _ => None,
                },
                _ => None,
            },
            Self::Transaction { steps } => steps.iter().find_map(|step| step.body.operation()),
            _ => None,
        }
    }
}

fn hosts_of(job: &Job) -> impl Iterator<Item = HostUid> {
    job.host.into_iter().chain(job.vm_host).chain(job.files().filter_map(|file| file.host))
}

/// What a VM itself waits for.
fn operation_of_vm(vm: &Vm) -> Option<Operation> {
    if vm.meta.is_deleting() {
        return Some(Operation::Deletion);
    }
    let placement = vm.assignment.as_ref().filter(|_| !vm.power.paused && !vm.power.off && !stays_down(vm))?;
    let observed = vm.observed.as_ref().filter(|observed| observed.epoch == placement.epoch);
    let Some(observed) = observed.filter(|observed| observed.restart_count >= vm.restart_count) else {
        return Some(Operation::Start);
    };
    // A job may begin after the host has prepared the domain, and before it starts it.
    let state = match observed.state {
        DomainState::Starting if observed.waits_for_job() => {
            DomainState::Stopped(observed.last_end.as_ref().map_or(StopReason::NeverStarted, |end| end.reason))
        }
        state => state,
    };
    match state {
        DomainState::Running | DomainState::Paused | DomainState::Starting | DomainState::Stopping => None,
        // Otherwise nobody could back up a guest that crashes at every start.
        _ if observed.failures > 1 => Some(Operation::Start),
        DomainState::Stopped(StopReason::NeverStarted | StopReason::Asked | StopReason::StartFailed) => {
            Some(Operation::Start)
        }
        DomainState::Stopped(_) | DomainState::Panicked => Some(Operation::Recovery),
    }
}
