//! The cluster at a glance, and what needs attention.

use berth_model::access::Right;
use berth_model::ceph::HealthLevel;
use berth_model::guest_cluster::GuestClusterPhase;
use berth_model::host::Liveness;
use berth_model::mobility::DrainState;
use berth_model::project::{Project, QuotaResource};
use berth_model::storage::{Job, JobAction, JobResult, PoolKind, PoolOnHost};
use berth_model::{Meta, Millis, Name};
use berth_state::Cluster;
use berth_state::history::ObjectKind;
use berth_state::storage::PackedSnapshot;

use super::Index;
use super::hosts::{Bookings, HostRow};
use super::vms::{PhaseCounts, VmProblem};
use crate::reader::Reader;
use crate::storage::OF_WRITER;
use crate::{guest_cluster, status};

/// Objects that are named for each reason.
const MAX_FINDINGS: usize = 5;
/// How long a failed job is shown: one that failed at night is still there in the morning.
const RECENT: Millis = Millis(24 * 3600 * 1000);
/// A pool or a quota is nearly full from this percentage on.
const NEARLY_FULL: u128 = 90;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Summary {
    pub phases: PhaseCounts,
    /// None for a caller who may not read hosts.
    pub hosts: Option<HostSummary>,
    /// The critical ones first.
    pub attention: Vec<Attention>,
    pub running_jobs: usize,
    pub active_migrations: usize,
    pub active_drains: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HostSummary {
    pub total: usize,
    pub alive: usize,
    pub cordoned: usize,
    /// Of the hosts that are alive.
    pub bookings: Bookings,
}

/// Objects of one kind that need attention for the same reason.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Attention {
    pub kind: ObjectKind,
    pub reason: &'static str,
    /// Something is down, or data is at risk.
    pub is_critical: bool,
    pub title: String,
    pub count: usize,
    /// By project and name, VMs by name.
    pub first: Vec<Finding>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Finding {
    /// None for an object of the cluster.
    pub project: Option<Name>,
    pub name: Name,
    pub message: String,
}

impl Finding {
    pub(super) fn in_project(meta: &Meta, message: String) -> Self {
        Self { project: Some(meta.project.clone()), name: meta.name.clone(), message }
    }

    fn in_cluster(meta: &Meta, message: String) -> Self {
        Self { project: None, name: meta.name.clone(), message }
    }
}

#[derive(Clone, Copy)]
enum Reason {
    Vm(VmProblem),
    HostSilent,
    HostImpaired,
    DrainExpired,
    CephUnwell,
    PoolUnavailable,
    PoolNearlyFull,
    FailoverSuspended,
    BackupDamaged,
    GuestClusterUnwell,
    JobFailed,
    QuotaNearlyUsed,
}

impl Reason {
    fn attention(self, count: usize, first: Vec<Finding>) -> Attention {
        use ObjectKind as Kind;
        let (kind, reason, is_critical, [one, several]) = match self {
            Self::Vm(VmProblem::Failing) => (Kind::Vm, "VmFailing", true, ["VM is failing", "VMs are failing"]),
            Self::Vm(VmProblem::HostSilent) => {
                (Kind::Vm, "VmUnknown", true, ["VM is on a silent host", "VMs are on silent hosts"])
            }
            Self::Vm(VmProblem::PausedByError) => {
                (Kind::Vm, "VmPaused", true, ["VM was paused by an error", "VMs were paused by errors"])
            }
            Self::Vm(VmProblem::NoHostFits) => {
                (Kind::Vm, "NoHostFits", false, ["VM finds no host", "VMs find no host"])
            }
            Self::HostSilent => {
                (Kind::Host, "HostSilent", true, ["host sends no heartbeats", "hosts send no heartbeats"])
            }
            Self::HostImpaired => (Kind::Host, "HostImpaired", false, ["host has a problem", "hosts have problems"]),
            Self::DrainExpired => {
                (Kind::Drain, "DrainExpired", false, ["drain has left VMs behind", "drains have left VMs behind"])
            }
            Self::CephUnwell => (Kind::Ceph, "CephUnwell", false, ["Ceph is not healthy"; 2]),
            Self::PoolUnavailable => {
                (Kind::Pool, "PoolUnavailable", false, ["pool is unusable on a host", "pools are unusable on hosts"])
            }
            Self::PoolNearlyFull => {
                (Kind::Pool, "PoolNearlyFull", true, ["pool is nearly full", "pools are nearly full"])
            }
            Self::FailoverSuspended => {
                (Kind::ClusterMobility, "FailoverSuspended", false, ["Failover is suspended"; 2])
            }
            Self::BackupDamaged => {
                (Kind::Snapshot, "BackupDamaged", true, ["backup is damaged", "backups are damaged"])
            }
            Self::GuestClusterUnwell => (
                Kind::GuestCluster,
                "GuestClusterUnwell",
                true,
                ["guest cluster is not healthy", "guest clusters are not healthy"],
            ),
            Self::JobFailed => {
                (Kind::Job, "JobFailed", false, ["job has failed in the last day", "jobs have failed in the last day"])
            }
            Self::QuotaNearlyUsed => (
                Kind::Project,
                "QuotaNearlyUsed",
                false,
                ["project is near its quota", "projects are near their quotas"],
            ),
        };
        let title = match count {
            _ if matches!(kind, Kind::ClusterMobility | Kind::Ceph) => one.to_owned(),
            1 => format!("1 {one}"),
            _ => format!("{count} {several}"),
        };
        Attention { kind, reason, is_critical, title, count, first }
    }

    fn of_all(self, findings: impl IntoIterator<Item = Finding>) -> Attention {
        let mut findings: Vec<Finding> = findings.into_iter().collect();
        let count = findings.len();
        findings.sort_unstable();
        findings.truncate(MAX_FINDINGS);
        self.attention(count, findings)
    }
}

pub(super) fn summarise(index: &Index, reader: &Reader, project: Option<&Name>) -> Summary {
    let view = &*index.view;
    let shows = |right, name: &Name| project.is_none_or(|project| project == name) && reader.allows(right, Some(name));
    let shows_job = |job: &Job| match job.action {
        JobAction::Import { .. } if view.project_of_image(&job.meta).is_none() => {
            reader.allows(Right::ImageUpdate, None) && reader.may_see_image(&job.meta)
        }
        _ => shows(Right::VolumeRead, &job.meta.project),
    };
    let vms = index.vms.readable(reader, project);
    let of_vms = VmProblem::ALL.map(|problem| {
        let (first, count) = index.vms.with_problem(&vms, problem, MAX_FINDINGS);
        let first = first.iter().map(|vm| Finding::in_project(&vm.meta, status::derive_vm_status(view, vm).message));
        Reason::Vm(problem).attention(count, first.collect())
    });
    let reads_hosts = reader.allows(Right::HostRead, None);
    let mut attention = if reads_hosts { of_infrastructure(index) } else { Vec::new() };
    attention.extend(of_vms);

    let clusters = view.guest_clusters.values().filter(|cluster| shows(Right::VmRead, &cluster.meta.project));
    attention.push(Reason::GuestClusterUnwell.of_all(clusters.filter_map(|cluster| {
        let status = guest_cluster::status(view, cluster, false);
        matches!(status.phase, GuestClusterPhase::Degraded | GuestClusterPhase::Failed)
            .then(|| Finding::in_project(&cluster.meta, status.message))
    })));
    let damaged = view.damaged_backups().map(PackedSnapshot::unpack).filter_map(|backup| {
        let damage = backup.damage.values().next().filter(|_| shows(Right::VolumeRead, &backup.meta.project))?;
        Some(Finding::in_project(&backup.meta, damage.clone()))
    });
    attention.push(Reason::BackupDamaged.of_all(damaged));
    let failed = view.storage.jobs.values().filter_map(|job| match &job.end {
        Some((at, JobResult::Failed { message }))
            if !job.is_cancelled && view.last_entry_time.distance(*at) < RECENT && shows_job(job) =>
        {
            Some(Finding::in_project(&job.meta, format!("{}: {message}", job.description)))
        }
        _ => None,
    });
    attention.push(Reason::JobFailed.of_all(failed));
    let projects = view.projects.values().filter(|project| shows(Right::ProjectRead, &project.meta.name));
    attention.push(Reason::QuotaNearlyUsed.of_all(projects.filter_map(|project| of_quota(view, project))));
    attention.retain(|attention| attention.count > 0);
    attention.sort_by_key(|attention| !attention.is_critical);

    Summary {
        phases: index.vms.count_phases(&vms),
        hosts: reads_hosts.then(|| index.hosts.all().fold(HostSummary::default(), count_host)),
        attention,
        running_jobs: view.running_jobs().filter(|job| shows_job(job)).count(),
        active_migrations: view.active_migrations().filter(|one| shows(Right::VmRead, &one.meta.project)).count(),
        active_drains: index.hosts.all().filter(|row| reads_hosts && row.is_draining).count(),
    }
}

pub(crate) fn of_quota(view: &Cluster, project: &Project) -> Option<Finding> {
    let describe = |(resource, limit): (&QuotaResource, &u64)| {
        let used = view.amount_used(&project.meta.name, *resource);
        let [used_text, limit_text] = [used, *limit].map(|amount| resource.format_amount(amount));
        is_nearly_full(used, *limit).then(|| format!("{resource}: {used_text} of {limit_text} are used"))
    };
    project.quota.iter().find_map(describe).map(|message| Finding::in_cluster(&project.meta, message))
}

fn count_host(sum: HostSummary, row: &HostRow) -> HostSummary {
    let is_alive = row.host.liveness == Liveness::Alive;
    HostSummary {
        total: sum.total + 1,
        alive: sum.alive + usize::from(is_alive),
        cordoned: sum.cordoned + usize::from(row.host.spec.cordoned),
        bookings: if is_alive { sum.bookings.plus(row.bookings) } else { sum.bookings },
    }
}

/// What only those who may read hosts learn.
fn of_infrastructure(index: &Index) -> Vec<Attention> {
    let view = &*index.view;
    let hosts = |is_alive: bool| {
        let rows = index.hosts.all().filter(move |row| (row.host.liveness == Liveness::Alive) == is_alive);
        rows.filter_map(|row| Some(Finding::in_cluster(&row.host.meta, row.problem.clone()?)))
    };
    let expired = view.drains.values().filter_map(|drain| {
        let is_cordoned = view.hosts.get(&drain.host)?.spec.cordoned;
        let left = view.vms_that_need(drain.host);
        let left =
            (drain.state == DrainState::Expired && is_cordoned).then(|| left.count()).filter(|left| *left > 0)?;
        Some(Finding::in_cluster(
            &drain.meta,
            format!("its deadline has passed; VMs that are still on the host: {left}"),
        ))
    });
    let suspension = view.failover_suspended_until().zip(view.mobility.settings.as_ref());
    let suspension = suspension
        .map(|(until, settings)| Finding::in_cluster(&settings.meta, format!("no VM fails over until {until}")));
    let ceph = crate::ceph::status(view).filter(|ceph| ceph.health.level != HealthLevel::Ok).map(|ceph| {
        let message = ceph.health.findings.first().map_or("its monitors do not answer", String::as_str);
        Finding::in_cluster(&ceph.meta, message.into())
    });
    let (unavailable, full) = of_pools(view);
    vec![
        Reason::HostSilent.of_all(hosts(false)),
        Reason::HostImpaired.of_all(hosts(true)),
        Reason::PoolNearlyFull.of_all(full),
        Reason::PoolUnavailable.of_all(unavailable),
        Reason::CephUnwell.of_all(ceph),
        Reason::DrainExpired.of_all(expired),
        Reason::FailoverSuspended.of_all(suspension),
    ]
}

/// The shared pools that a host cannot use, and the pools that are nearly full, each with one such host.
pub(crate) fn of_pools(view: &Cluster) -> (Vec<Finding>, Vec<Finding>) {
    let (mut unavailable, mut full) = (Vec::new(), Vec::new());
    let alive = || view.hosts.values().filter(|host| host.liveness == Liveness::Alive);
    for pool in view.pools() {
        let kind = &pool.spec.kind;
        // Other pools need not exist on every host.
        unavailable.extend(alive().filter(|_| kind.is_shared()).find_map(|host| {
            let PoolOnHost::Unavailable { reason } = view.pool_on_host(pool, host.uid())? else { return None };
            // A host that was not asked has the reason of the one that was.
            let cause = if reason.starts_with(OF_WRITER) {
                reason.clone()
            } else {
                format!("host {}: {reason}", host.meta.name)
            };
            Some(Finding::in_cluster(&pool.meta, cause))
        }));
        // LUNs are handed out whole, so using all of them endangers none.
        full.extend(alive().filter(|_| !matches!(kind, PoolKind::Block { .. })).find_map(|host| {
            let space = view.pool_space(pool, host).ok()?;
            is_nearly_full(space.capacity.0.saturating_sub(space.free.0), space.capacity.0).then(|| {
                let percent = u128::from(space.free.0) * 100 / u128::from(space.capacity.0);
                Finding::in_cluster(&pool.meta, format!("{percent} % are free on host {}", host.meta.name))
            })
        }));
    }
    (unavailable, full)
}

fn is_nearly_full(used: u64, limit: u64) -> bool {
    limit > 0 && u128::from(used) * 100 >= u128::from(limit) * NEARLY_FULL
}
