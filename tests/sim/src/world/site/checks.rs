//! Progress at a site: nothing waits longer than a stated time without an excuse. The excuses are written here, and do not use
//! the table of claims.

use berth_host::agent::Agent;
use berth_model::host::Liveness;
use berth_model::mobility::{Drain, DrainState, MigrationCause, MigrationState};
use berth_model::network::NetworkObject;
use berth_model::storage::{Job, JobAction};
use berth_model::vm::{RunStrategy, Vm};
use berth_model::{HostUid, Uid, VolumeUid};
use berth_state::Cluster;

use crate::plan::site::TIED_LABEL;
use crate::world::World;

/// An invariant, and for how many milliseconds it may seem broken.
#[derive(Clone, Copy)]
struct Limit(&'static str, u64);

const GUEST_RUNS: Limit = Limit("a guest that could run is down for at most 20 s", 20_000);
const BACKUP_YIELDS: Limit = Limit("a scheduled backup holds up no drain", 10_000);
const DRAIN_ENDS: Limit = Limit("a drain moves every VM that can leave", 45_000);
const CEPH_ANSWERS: Limit = Limit("a drain ends when Ceph can spare its host", 45_000);
const CEPH_SPARES_ONE: Limit = Limit("Ceph spares one host at a time", 0);
const ADDRESS_LEAVES: Limit = Limit("a drained host announces no address", 3000);
const ADDRESS_WORKS: Limit = Limit("a load balancer is without a working host for at most 20 s", 20_000);
const NOTHING_RUNS: Limit = Limit("nothing runs on a drained host", 0);
const NO_JOB_LEFT: Limit = Limit("a drain leaves no job", 0);
const STOPPED_VMS_LEAVE: Limit = Limit("stopped VMs with shared disks leave", 0);

/// By then, the leader knows the pools of all hosts again, in milliseconds.
pub(super) const CALM_TIME: u64 = 15_000;

struct Wait {
    limit: Limit,
    object: Uid,
    details: String,
}

fn is_scheduled(state: &Cluster, job: &Job) -> bool {
    state.snapshot_of_job(job).is_some_and(|backup| backup.schedule().is_some()) && job.action != JobAction::Restore
}

pub(super) fn is_tied(vm: &Vm) -> bool {
    vm.meta.labels.contains_key(TIED_LABEL)
}

fn has_local_disk(state: &Cluster, vm: &Vm) -> bool {
    state.disk_files_of(vm).any(|(_, file)| file.host.is_some())
}

impl World {
    pub(super) fn check_site(&mut self, state: &Cluster) {
        self.count_meetings_on_hosts(state, None);
        if !self.active_faults.is_empty() || self.log.leader.is_none() || self.log.leader != self.site.last_trouble.1 {
            self.site.last_trouble = (self.now, self.log.leader);
        }
        let earlier = std::mem::take(&mut self.site.undisturbed_drains);
        let is_calm = self.site.last_trouble.0 + CALM_TIME < self.now
            && self.site.leaving_hosts.is_empty()
            && self.has_room(state);
        let is_new = |drain: &Drain| {
            self.site.calm_hosts.contains(&drain.host) && self.wall_clock_time().since(drain.meta.created_at).0 <= 1000
        };
        let calm = state.drains.values().filter(|drain| is_calm && self.works(state, drain.host));
        self.site.undisturbed_drains = calm
            .filter(|drain| is_new(drain) || earlier.contains(&drain.meta.uid))
            .map(|drain| drain.meta.uid)
            .collect();
        self.site.calm_hosts = state.hosts.keys().copied().filter(|host| is_calm && self.works(state, *host)).collect();
        let needs_consent = |drain: &Drain| drain.state == DrainState::Running && state.ceph_depends_on(drain.host);
        let asking = state.drains.values().filter(|drain| needs_consent(drain));
        self.site.drains_with_ceph.extend(asking.map(|drain| drain.meta.uid));
        let mut waits = Vec::new();
        // A restored state knows neither what runs nor what was drained.
        if self.restored_at == 0 {
            waits.extend(state.drains.values().flat_map(|drain| self.faults_of_drained_host(state, drain)));
        }
        if self.restored_at == 0 && self.site.last_trouble.0 < self.now {
            waits.extend(state.vms.values().filter_map(|vm| self.wait_of_guest(state, vm)));
            waits.extend(state.drains.values().flat_map(|drain| self.waits_of_drain(state, drain)));
            waits.extend(state.drains.values().filter_map(|drain| self.wait_for_ceph(state, drain)));
            waits.extend(state.network_objects.values().filter_map(|object| self.wait_of_balancer(state, object)));
        }
        let earlier = std::mem::take(&mut self.site.waits);
        for Wait { limit: Limit(invariant, limit), object, details } in waits {
            let since = earlier.get(&(invariant, object)).copied().unwrap_or(self.now);
            self.site.waits.insert((invariant, object), since);
            if self.now - since >= limit {
                self.checker.record_violation(invariant, format_args!("{object}: {details}"));
            }
        }
    }

    fn works(&self, state: &Cluster, uid: HostUid) -> bool {
        let number = self.host_by_uid[&uid];
        self.hosts[number].agent.as_ref().is_some_and(Agent::has_session)
            && !self.site.leaving_hosts.contains(&number)
            && state.hosts.get(&uid).is_some_and(|host| {
                host.liveness == Liveness::Alive && state.pools().all(|pool| state.pool_space(pool, host).is_ok())
            })
    }

    fn takes_vms(&self, state: &Cluster, uid: HostUid) -> bool {
        self.works(state, uid) && !state.hosts[&uid].spec.cordoned
    }

    fn has_room(&self, state: &Cluster) -> bool {
        state.hosts.keys().any(|host| self.takes_vms(state, *host))
    }

    /// Something outside the VM's own host that it has to wait for.
    fn is_held_elsewhere(&self, state: &Cluster, vm: &Vm) -> bool {
        let job = state.job_of_volume(VolumeUid(vm.meta.uid));
        let hosts_of_job = job.and_then(|job| job.host);
        let target = state
            .active_migration(vm.uid())
            .into_iter()
            .flat_map(|migration| migration.target.iter().map(|target| target.host).chain([migration.source]));
        let earlier = state
            .hosts
            .values()
            .filter(|host| host.liveness == Liveness::Alive && state.has_unconfirmed_eviction(host.uid(), vm.uid()));
        let has_source = |image| state.image_sources(image).any(|source| self.works(state, source.uid()));
        job.is_some_and(|job| !is_scheduled(state, job) && job.action != JobAction::MoveVm)
            || !has_source(vm.spec.image.sha256)
            || hosts_of_job
                .into_iter()
                .chain(target)
                .chain(earlier.map(|host| host.uid()))
                .any(|host| !self.works(state, host))
    }

    /// The host of the VM that this one must be with.
    fn host_of_companion(state: &Cluster, vm: &Vm) -> Option<HostUid> {
        let is_companion = |other: &Vm| other.uid() != vm.uid() && is_tied(vm) && is_tied(other);
        state.vms.values().find(|other| is_companion(other))?.assignment.as_ref().map(|assignment| assignment.host)
    }

    fn wait_of_guest(&self, state: &Cluster, vm: &Vm) -> Option<Wait> {
        let is_down = vm.spec.run == RunStrategy::Always
            && !vm.meta.is_deleting()
            && self.hosts.iter().all(|host| !host.machine.is_active(vm.uid()));
        let could_run = match &vm.assignment {
            Some(assignment) => {
                self.works(state, assignment.host)
                    && !state.updates.machines.values().any(|machine| {
                        machine.plan.host == Some(assignment.host)
                            && machine.stage == berth_model::update::MachineStage::Updating
                    })
            }
            None => {
                let disk = state.volumes.get(&VolumeUid(vm.meta.uid));
                let bound = disk.and_then(|disk| disk.host).into_iter().chain(Self::host_of_companion(state, vm));
                self.has_room(state) && bound.into_iter().all(|host| self.takes_vms(state, host))
            }
        };
        // The delay after crashes doubles with each.
        let keeps_crashing = vm.observed.as_ref().is_some_and(|observed| observed.failures > 3);
        (is_down && could_run && !keeps_crashing && !self.is_held_elsewhere(state, vm)).then(|| {
            let details = format!("{:?}", berth_control::status::derive_vm_status(state, vm).message);
            Wait { limit: GUEST_RUNS, object: vm.meta.uid, details }
        })
    }

    fn waits_of_drain(&self, state: &Cluster, drain: &Drain) -> Vec<Wait> {
        if drain.state != DrainState::Running || drain.is_partial || !self.works(state, drain.host) {
            return Vec::new();
        }
        // A call that a fault or a reboot has lost must time out first.
        let booted_at = self.hosts[self.host_by_uid[&drain.host]].booted_at;
        let is_calm = self.site.last_trouble.0.max(booted_at) + CALM_TIME < self.now;
        let backups =
            state.running_jobs().filter(|job| is_calm && job.host == Some(drain.host) && is_scheduled(state, job));
        let mut waits: Vec<_> = backups
            .map(|job| Wait { limit: BACKUP_YIELDS, object: job.meta.uid, details: job.description.clone() })
            .collect();
        let is_excused = |vm: &Vm| {
            let companion = Self::host_of_companion(state, vm).filter(|host| *host != drain.host);
            let migration = state.active_migration(vm.uid());
            // The copy of a busy guest takes long.
            let is_copied = migration.is_some_and(|migration| migration.state == MigrationState::Copying);
            // A request goes before a drain, and waits 5 minutes for the host that it names.
            let request =
                migration.filter(|one| one.state == MigrationState::Queued && one.cause == MigrationCause::Request);
            let named_host = request.and_then(|request| request.requested_host);
            is_copied
                || named_host.is_some_and(|host| !self.takes_vms(state, host))
                || self.is_held_elsewhere(state, vm)
                || companion.is_some_and(|host| !self.takes_vms(state, host))
                || vm.observed.as_ref().is_some_and(|observed| observed.failures > 3)
        };
        let entries: Vec<_> =
            drain.remaining.iter().filter_map(|entry| Some((entry, state.vms.get(&entry.vm)?))).collect();
        let has_tried_enough = entries.iter().any(|(entry, _)| entry.last_failure.is_some());
        // One VM that waits for a reason holds up the stopped ones, and its companion.
        if self.has_room(state) && !has_tried_enough && !entries.iter().any(|(_, vm)| is_excused(vm)) {
            waits.extend(entries.iter().map(|(entry, _)| Wait {
                limit: DRAIN_ENDS,
                object: entry.vm.0,
                details: format!("{entry:?}, {:?}", state.active_migration(entry.vm).map(|one| &one.message)),
            }));
        }
        waits
    }

    fn wait_for_ceph(&self, state: &Cluster, drain: &Drain) -> Option<Wait> {
        let mut others = state.ceph.as_ref()?.members.iter().filter(|member| member.host != drain.host);
        let wait = |limit| Wait { limit, object: drain.meta.uid, details: format!("{drain:?}") };
        if state.is_drained(drain.host) && self.site.drains_with_ceph.contains(&drain.meta.uid) {
            let has_consent = |other: &Drain| self.site.drains_with_ceph.contains(&other.meta.uid);
            let is_spared =
                |host| state.is_drained(host) && state.drain_of(host).is_some_and(|other| has_consent(other));
            return others.any(|member| is_spared(member.host)).then(|| wait(CEPH_SPARES_ONE));
        }
        let could_end = drain.state == DrainState::Running
            && drain.remaining.is_empty()
            && drain.waits_for.contains("Ceph")
            && self.missing_member_of_ceph(&drain.meta.name).is_none()
            && others.all(|member| self.works(state, member.host) && !state.is_drained(member.host));
        could_end.then(|| wait(CEPH_ANSWERS))
    }

    fn wait_of_balancer(&self, state: &Cluster, object: &NetworkObject) -> Option<Wait> {
        let announcer = object.assignment.as_ref().filter(|_| self.has_room(state))?.host;
        let limit = match announcer {
            Some(host) if state.is_drained(host) => ADDRESS_LEAVES,
            Some(host) if self.hosts[self.host_by_uid[&host]].is_on => return None,
            Some(_) | None => ADDRESS_WORKS,
        };
        Some(Wait { limit, object: object.meta.uid, details: format!("{:?}", object.assignment) })
    }

    fn faults_of_drained_host(&self, state: &Cluster, drain: &Drain) -> Vec<Wait> {
        if !state.is_drained(drain.host) {
            return Vec::new();
        }
        let machine = &self.hosts[self.host_by_uid[&drain.host]].machine;
        let is_alive = state.hosts[&drain.host].liveness == Liveness::Alive;
        let fault = |limit, object| Wait { limit, object, details: format!("{drain:?}") };
        let guests = state.vms_on(drain.host).filter(|vm| machine.is_active(vm.uid()));
        let is_left = |job: &Job| {
            let was_host_alive = is_alive && state.hosts[&drain.host].liveness_since < drain.state_since;
            was_host_alive
                && job.host == Some(drain.host)
                && !job.copies.is_empty()
                && job.meta.created_at < drain.state_since
        };
        let was_undisturbed = self.site.undisturbed_drains.contains(&drain.meta.uid);
        let should_have_left = |vm: &Vm| was_undisturbed && !is_tied(vm) && !has_local_disk(state, vm);
        let jobs = state.running_jobs().filter(|job| is_left(job)).map(|job| fault(NO_JOB_LEFT, job.meta.uid));
        let stopped =
            state.vms_on(drain.host).filter(|vm| should_have_left(vm)).map(|vm| fault(STOPPED_VMS_LEAVE, vm.meta.uid));
        guests.map(|vm| fault(NOTHING_RUNS, vm.meta.uid)).chain(jobs).chain(stopped).collect()
    }
}
