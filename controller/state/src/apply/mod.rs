//! [`apply`], the only function that changes the replicated state.

mod account;
mod budget;
mod catalog;
mod ceph;
mod cordon;
mod credential;
mod drain;
mod failover;
mod guest_cluster;
mod hardware;
mod host;
mod host_admin;
mod hotplug;
mod kube;
mod labels;
mod login;
mod migration;
mod network;
mod network_object;
mod nic_options;
mod notifications;
mod orphan;
mod power;
mod prefix;
mod project;
mod resize;
mod sealing;
mod secret;
mod settings;
mod storage;
mod table_cache;
mod time;
mod update;
mod vm;
mod volume;
mod web_session;

pub use network::{AUTO_SUBNET_POOL, preview_network, preview_nics};
pub use network_object::preview_address;
pub(crate) use power::current_observation;
pub use power::{is_confirmed_down, stays_down};

use berth_model::{Revision, Timestamp};

use crate::access::{self, AccessGuard};
use crate::cluster::{Cluster, ClusterInfo};
use crate::command::{Batch, Body, Command};
use crate::outcome::{Change, CommandAnswer, Outcome, Rejection};
use crate::projects::QuotaGuard;
use crate::requests::{IdempotencyCache, Lookup};
use crate::{digest, history};

/// Applies one log entry. Returns an answer for each command, in order, and all changed objects.
pub fn apply(cluster: &mut Cluster, batch: &Batch) -> (Vec<CommandAnswer>, Vec<Change>) {
    let before = cluster.revision;
    cluster.last_entry_time = cluster.last_entry_time.max(batch.proposed_at);
    let mut changes = Vec::new();
    let answers =
        batch.commands.iter().map(|command| apply_command(cluster, command, batch.proposed_at, &mut changes)).collect();
    digest::store_checkpoint(cluster, before);
    (answers, changes)
}

fn apply_command(
    cluster: &mut Cluster,
    command: &Command,
    proposed: Timestamp,
    changes: &mut Vec<Change>,
) -> CommandAnswer {
    let at = cluster.last_entry_time;
    let Some((id, body)) = command.request else {
        let result = execute(cluster, command, at, changes);
        return CommandAnswer { revision: cluster.revision, result };
    };
    match cluster.idempotency_cache.look_up(id, &body, &command.actor, proposed, at) {
        Lookup::AlreadyExecuted(answer) => answer,
        Lookup::Rejected(rejection) => CommandAnswer { revision: cluster.revision, result: Err(rejection) },
        Lookup::New => {
            let result = execute(cluster, command, at, changes);
            let answer = CommandAnswer { revision: cluster.revision, result };
            // These rejections depend on the cluster or the caller, not on the request. The same request can succeed
            // later.
            if let Err(
                Rejection::NotBootstrapped | Rejection::NeedsClusterVersion { .. } | Rejection::PermissionDenied { .. },
            ) = &answer.result
            {
                return answer;
            }
            cluster.idempotency_cache.insert(id, command.actor.clone(), body, answer.clone(), at);
            let (certain_time, newest_id) = (cluster.certain_time(), newest_valid_id(cluster));
            cluster.idempotency_cache.evict(certain_time, IdempotencyCache::MAX_ANSWERS, newest_id);
            answer
        }
    }
}

/// The latest time that a request ID may carry; see [`IdempotencyCache::evict`].
fn newest_valid_id(cluster: &Cluster) -> Timestamp {
    cluster.last_entry_time.plus(IdempotencyCache::MAX_CLOCK_AHEAD)
}

/// Executes one command and records its changes, unless the caller lacks a right or the project would exceed its quota.
fn execute(
    cluster: &mut Cluster,
    command: &Command,
    at: Timestamp,
    changes: &mut Vec<Change>,
) -> Result<Outcome, Rejection> {
    check_required_version(cluster, &command.body)?;
    access::authorise_command(cluster, &command.actor, &command.body)?;
    credential::check_author_has_access(cluster, command, at)?;
    sealing::check_sealing_key(cluster, &command.body)?;
    guest_cluster::check_parts(cluster, command)?;
    storage::check_import_limits(cluster, command)?;
    let access_guard = AccessGuard::before_command(cluster, command);
    let quota_guard = QuotaGuard::before_command(cluster, &command.body)?;
    let first = changes.len();
    let outcome = dispatch(cluster, command, at, changes);
    // The steps of a transaction have recorded their own changes.
    if !matches!(command.body, Body::Transaction { .. }) {
        history::update_derived_state(cluster, command, at, &changes[first..]);
    }
    let permitted =
        access_guard.map_or(Ok(()), |guard| guard.undo_if_denied(cluster, &command.actor, &changes[first..]));
    if let Err(refusal) = permitted.and_then(|()| {
        quota_guard.map_or(Ok(()), |quota_guard| quota_guard.undo_if_exceeded(cluster, &changes[first..]))
    }) {
        changes.truncate(first);
        return Err(refusal);
    }
    outcome
}

/// Executes all steps, or undoes those before the first that is rejected.
fn execute_steps(
    cluster: &mut Cluster,
    steps: &[Command],
    at: Timestamp,
    changes: &mut Vec<Change>,
) -> Result<Outcome, Rejection> {
    let (before, first) = ((steps.len() > 1).then(|| cluster.clone()), changes.len());
    for step in steps {
        if let Err(rejection) = execute(cluster, step, at, changes) {
            if let Some(before) = before {
                *cluster = before;
                changes.truncate(first);
            }
            return Err(rejection);
        }
    }
    Ok(Outcome::Done)
}

/// Rejects a command that needs a higher cluster version. Also called before a command is proposed, because members of
/// an older release halt at an entry that they cannot read.
pub fn check_required_version(cluster: &Cluster, body: &Body) -> Result<(), Rejection> {
    let (required, current) = (body.required_cluster_version(), cluster.info.map_or(0, |info| info.version));
    match cluster.info {
        _ if required <= current => Ok(()),
        None => Err(Rejection::NotBootstrapped),
        Some(_) => Err(Rejection::NeedsClusterVersion {
            command: body.name().into(),
            required_version: required,
            current_version: current,
        }),
    }
}

fn dispatch(
    cluster: &mut Cluster,
    command: &Command,
    at: Timestamp,
    changes: &mut Vec<Change>,
) -> Result<Outcome, Rejection> {
    match &command.body {
        Body::Bootstrap { cluster: id, version } => {
            if cluster.info.is_some() {
                return Err(Rejection::AlreadyBootstrapped);
            }
            cluster.info = Some(ClusterInfo {
                id: *id,
                incarnation: berth_model::Incarnation::default(),
                version: *version,
                created_at: at,
            });
            if cluster.checks_time() {
                cluster.time = crate::time::TimeRecord::confirmed(at);
            }
            catalog::create_built_ins(cluster, at, changes);
            Ok(Outcome::Done)
        }
        Body::CreateVm { uid, project, name, labels, annotations, spec } => {
            vm::create(cluster, changes, at, &vm::NewVm { uid: *uid, project, name, labels, annotations, spec })
        }
        Body::Ceph(command) => ceph::execute(cluster, changes, command),
        Body::Login(command) => login::execute(cluster, changes, command),
        Body::Settings(command) => settings::execute(cluster, changes, command),
        Body::SetNotes { vm, notes, expect } => vm::set_notes(cluster, changes, *vm, notes, *expect),
        Body::Drain(command) => drain::execute(cluster, changes, command),
        Body::Failover(command) => failover::execute(cluster, changes, command),
        Body::GuestCluster(command) => guest_cluster::execute(cluster, changes, command),
        Body::Update(command) => update::execute(cluster, changes, command),
        Body::Storage(command) => storage::execute(cluster, changes, command),
        Body::Kube(command) => kube::execute(cluster, changes, command),
        Body::Network(command) => network_object::execute(cluster, changes, at, command),
        Body::Migration(command) => migration::execute(cluster, changes, command),
        Body::SetVmMobility { vm, mobility, machine, expect } => {
            migration::set_vm_mobility(cluster, changes, *vm, (*mobility, machine), *expect)
        }
        Body::Transaction { steps } => execute_steps(cluster, steps, at, changes),
        Body::SetRun { vm, run, expect } => power::set_run_strategy(cluster, changes, *vm, *run, *expect),
        Body::RestartVm { vm, force, expect } => power::restart(cluster, changes, *vm, *force, *expect),
        Body::StartVm { vm, expect } => power::start(cluster, changes, *vm, *expect),
        Body::StopVm { vm, force, expect } => power::stop(cluster, changes, *vm, *force, *expect),
        Body::ResetVm { vm, expect } => power::reset(cluster, changes, *vm, *expect),
        Body::PauseVm { vm, expect } => power::pause(cluster, changes, *vm, *expect),
        Body::ResumeVm { vm, expect } => power::resume(cluster, changes, *vm, *expect),
        Body::CreateVolume { uid, project, name, labels, annotations, spec } => {
            let new = volume::NewVolume { uid: *uid, project, name, labels, annotations, spec };
            volume::create(cluster, changes, at, &new)
        }
        Body::UpdateVolume { volume, size, limits, expect } => {
            volume::update(cluster, changes, *volume, *size, *limits, *expect)
        }
        Body::DeleteVolume { volume, expect } => volume::delete(cluster, changes, *volume, *expect),
        Body::AttachDisk { vm, volume, bus, read_only, serial, expect } => {
            let request =
                volume::DiskRequest { volume: *volume, bus: *bus, read_only: *read_only, serial: serial.as_ref() };
            volume::attach(cluster, changes, *vm, request, *expect)
        }
        Body::DetachDisk { vm, volume, expect } => volume::detach(cluster, changes, *vm, *volume, *expect),
        Body::AttachNic { vm, nic, expect } => network::attach_nic(cluster, changes, at, *vm, nic, *expect),
        Body::DetachNic { vm, mac, expect } => network::detach_nic(cluster, changes, *vm, *mac, *expect),
        Body::DeleteVm { vm, expect } => vm::delete(cluster, changes, at, *vm, *expect),
        Body::CreateImage { uid, name, labels, spec } => {
            catalog::create_image(cluster, changes, at, *uid, name, labels, *spec)
        }
        Body::DeleteImage { name } => catalog::delete_image(cluster, changes, name),
        Body::ReportHost { facts, report } => host::apply_report(cluster, changes, at, facts, report)
            .inspect(|_| drain::follow_shutdown(cluster, changes, facts.uid)),
        Body::SetLiveness { host, liveness } => host::set_liveness(cluster, changes, at, *host, *liveness),
        Body::Assign { vm, generation, host, resources } => {
            vm::assign(cluster, changes, at, *vm, *generation, *host, resources)
        }
        Body::NoteUnplaced { vm, checked_host_count, refusals } => {
            vm::store_unplaced_reasons(cluster, changes, at, *vm, *checked_host_count, refusals)
        }
        Body::NoteHoldings { host, orphan_placements } => {
            orphan::store_orphan_placements(cluster, *host, orphan_placements)
        }
        Body::AdoptOrphan { host, vm, expect } => orphan::adopt(cluster, changes, at, *host, *vm, *expect),
        Body::RemoveOrphan { host, vm, expect } => orphan::remove(cluster, changes, at, *host, *vm, *expect),
        Body::SetSpec { vm, spec, expect } => vm::set_spec(cluster, changes, at, *vm, spec, *expect),
        Body::ResizeVm { vm, spec, resources, expect } => {
            resize::resize(cluster, changes, at, *vm, (spec, resources), *expect)
        }
        Body::RenameVm { vm, name, expect } => vm::rename(cluster, changes, *vm, name, *expect),
        Body::UpdateHost { host, patch, expect } => host_admin::update(cluster, changes, *host, patch, *expect)
            .inspect(|_| drain::keep_cordon_of_shutdown(cluster, changes, *host)),
        Body::ConfirmDead { host, expect } => host_admin::confirm_dead(cluster, changes, *host, *expect),
        Body::RemoveHost { host, never_returns, expect } => {
            host_admin::remove(cluster, changes, at, *host, *never_returns, *expect)
        }
        Body::NoteProposals { moves } => {
            host_admin::store_proposals(cluster, at, moves);
            Ok(Outcome::Done)
        }
        Body::CreateInstanceType { uid, name, spec } => {
            catalog::create_instance_type(cluster, changes, at, *uid, name, *spec)
        }
        Body::DeleteInstanceType { name } => catalog::delete_instance_type(cluster, changes, name),
        Body::CreatePreference { uid, name, spec } => {
            catalog::create_preference(cluster, changes, at, *uid, name, *spec)
        }
        Body::DeletePreference { name } => catalog::delete_preference(cluster, changes, name),
        Body::CreateNetwork { network } => network::create(cluster, changes, at, network),
        Body::UpdateNetwork { network, labels, dns, expect } => {
            network::update(cluster, changes, *network, labels, dns.as_ref(), *expect)
        }
        Body::DeleteNetwork { network, expect } => network::delete(cluster, changes, *network, *expect),
        Body::CreateProject { uid, name, labels, quota } => {
            project::create(cluster, changes, at, *uid, name, labels, quota)
        }
        Body::UpdateProject { name, quota, labels, expect } => {
            project::update(cluster, changes, name, quota, labels, *expect)
        }
        Body::DeleteProject { name, expect } => project::delete(cluster, changes, name, *expect),
        Body::CreateAccount { uid, name, labels, grants } => {
            let new = account::NewAccount { uid: *uid, name, labels, grants };
            account::create(cluster, changes, at, &command.actor, &new)
        }
        Body::UpdateAccount { name, add_grants, remove_grants, expect } => {
            account::update(cluster, changes, name, add_grants, remove_grants, *expect)
        }
        Body::DeleteAccount { name, expect } => account::delete(cluster, changes, at, name, *expect),
        Body::CreateRole { uid, name, rights } => account::create_role(cluster, changes, at, *uid, name, rights),
        Body::UpdateRole { name, rights, expect } => account::update_role(cluster, changes, name, rights, *expect),
        Body::DeleteRole { name, expect } => account::delete_role(cluster, changes, name, *expect),
        Body::CreateSecret { uid, project, name, labels, size, data } => {
            let new = secret::NewSecret { uid: *uid, project, name, labels, size: *size, data };
            secret::create(cluster, changes, at, &new)
        }
        Body::UpdateSecret { uid, project, name, size, data, expect } => {
            secret::update(cluster, changes, (project, name), *uid, (*size, data), *expect)
        }
        Body::DeleteSecret { project, name, expect } => secret::delete(cluster, changes, project, name, *expect),
        Body::KeepAuthority { issuer } => Ok(credential::store_authority(cluster, changes, at, issuer)),
        Body::ReplaceAuthority { issuer, former } => {
            credential::replace_authority(cluster, changes, at, issuer, former)
        }
        Body::RetireAuthority => credential::retire_authority(cluster, changes, at),
        Body::ReplaceSealingKey { id, wrapped_key } => {
            sealing::replace_sealing_key(cluster, changes, at, id, wrapped_key)
        }
        Body::Reseal { values } => Ok(sealing::store_resealed_values(cluster, changes, at, values)),
        Body::ForgetSealingKey => sealing::clear_wrapped_key(cluster, changes, at),
        Body::EndCertificates { subject } if cluster.accounts.is_empty() && *subject == command.actor => {
            Err(Rejection::LastAdmin { name: subject.name.clone() })
        }
        Body::EndCertificates { subject } => credential::revoke_identity(cluster, changes, at, subject),
        Body::CreateToken { uid, name, secret_hash, expires_at, purpose } => {
            let new = credential::NewToken { uid: *uid, name, hash: *secret_hash, expires_at: *expires_at, purpose };
            credential::create_token(cluster, changes, at, &new)
        }
        Body::DeleteToken { name, expect } => credential::delete_token(cluster, changes, name, *expect),
        Body::OpenSession { session } => web_session::open(cluster, changes, at, &command.actor, session),
        Body::Join { token, secret_hash, public_key_hash } => {
            credential::redeem_join_token(cluster, changes, at, &command.actor, (token, secret_hash), public_key_hash)
        }
        Body::NoteAccesses { member, head } => {
            credential::store_access_log_head(cluster, member.as_str(), *head);
            Ok(Outcome::Done)
        }
        Body::CheckTime { now, is_steady } => Ok(time::check(cluster, changes, *now, *is_steady)),
        Body::ReserveSubnets { subnets } => Ok(network::set_reserved_subnets(cluster, subnets)),
        Body::RaiseClusterVersion { version } => {
            update::check_version_may_rise(cluster)?;
            raise_version(cluster, *version);
            drain::let_go_of_used_hosts(cluster, changes);
            Ok(Outcome::Done)
        }
        Body::SetLabels { vm, set, remove, expect } => vm::set_labels(cluster, changes, *vm, set, remove, *expect),
    }
}

/// Raises the cluster version, from the next command on.
fn raise_version(cluster: &mut Cluster, to: u32) {
    if let Some(info) = cluster.info.as_mut().filter(|info| info.version < to) {
        info.version = to;
    }
}

/// Number of requests of one kind to a VM: the count of the state, or that of its host, which is higher after a restore
/// from an older backup.
///
/// A faulty host could report the highest number that exists, and the VM would accept no more requests on any host. So
/// its count is limited to what is possible: nobody loses four billion requests between a backup and its restore.
fn latest_request_count(stored: u64, reported: u64) -> u64 {
    stored.max(reported.min(stored.saturating_add(1 << 32)))
}

/// Rejects the command if the object does not have the expected revision.
fn check_revision(
    kind: &str,
    name: &impl std::fmt::Display,
    actual: Revision,
    expect: crate::command::Precondition,
) -> Result<(), Rejection> {
    match expect.revision {
        Some(expected) if expected != actual => {
            Err(Rejection::RevisionMismatch { kind: kind.into(), name: name.to_string(), expected, actual })
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
