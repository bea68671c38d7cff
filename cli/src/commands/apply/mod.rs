//! `berth apply`: creates the objects of manifests, and updates those that differ.
//!
//! It goes on after a failure, so that the same command can be repeated until everything is as in the manifests.

mod difference;
pub(super) mod dry_run;
mod guest_cluster;
mod host;
mod mobility;
mod network_objects;
mod objects;
mod prune;
mod settings;
mod storage;
mod vm;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::pin::Pin;
use std::time::Duration;

use berth_proto::v1;
use berth_view::MetaView;
use serde::Serialize;

use self::difference::Difference;
use self::dry_run::Plan;
use super::delete::{self, DeletedObject};
use super::request::send;
use super::vm::create::creation_goal;
use super::{Session, account, network_object};
use crate::args::common::JobWaitArgs;
use crate::args::{Apply, Output};
use crate::client::RequestKind;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::field_names;
use crate::manifest::{self, Kind, Manifests, Object};
use crate::wait::{self, Target};

/// What was done with one object.
#[derive(Debug)]
pub(super) enum Change {
    Created,
    Updated(Vec<Difference>),
    Unchanged,
}

#[derive(Serialize, Clone, Copy, PartialEq, Eq, Debug)]
#[serde(rename_all = "lowercase")]
enum Outcome {
    Created,
    Updated,
    Unchanged,
    Deleted,
    Failed,
}

/// One object in the output.
#[derive(Serialize, Debug)]
struct AppliedObject {
    kind: &'static str,
    #[serde(skip_serializing_if = "String::is_empty")]
    project: String,
    name: String,
    outcome: Outcome,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    changes: Vec<Difference>,
    /// For a VM in a dry run: the host that it would get.
    #[serde(skip_serializing_if = "Option::is_none")]
    host: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

impl AppliedObject {
    fn new(object: &Object, project: &str) -> Self {
        Self {
            kind: object.kind().name(),
            project: if object.is_in_project() { project.to_owned() } else { String::new() },
            name: object.metadata().name.to_string(),
            outcome: Outcome::Unchanged,
            changes: Vec::new(),
            host: None,
            error: None,
        }
    }

    fn pruned(DeletedObject { kind, project, name, error, .. }: DeletedObject) -> Self {
        let outcome = if error.is_some() { Outcome::Failed } else { Outcome::Deleted };
        Self { kind: kind.name(), project, name, outcome, changes: Vec::new(), host: None, error }
    }

    fn diff(&self) -> String {
        match self.outcome {
            Outcome::Unchanged => String::new(),
            Outcome::Updated => format!(
                "would update {}\n{}",
                self.title(),
                self.changes.iter().map(Difference::lines).collect::<String>()
            ),
            Outcome::Created | Outcome::Deleted | Outcome::Failed => self.line(true),
        }
    }

    fn title(&self) -> String {
        title(self.kind, &self.project, &self.name)
    }

    fn line(&self, is_dry: bool) -> String {
        let done = match (self.outcome, is_dry) {
            (Outcome::Created, false) => "created",
            (Outcome::Created, true) => "would create",
            (Outcome::Updated, false) => "updated",
            (Outcome::Updated, true) => "would update",
            (Outcome::Deleted, false) => "deleted",
            (Outcome::Deleted, true) => "would delete",
            (Outcome::Unchanged, _) => "unchanged",
            (Outcome::Failed, _) => "failed",
        };
        let changes: Vec<_> = self.changes.iter().map(ToString::to_string).collect();
        let changes = if changes.is_empty() { String::new() } else { format!(" ({})", changes.join(", ")) };
        let host = self.host.as_ref().map_or_default(|host| format!(" on {host}"));
        format!("{done} {}{host}{changes}\n", self.title())
    }
}

/// An object in messages; `project` is empty if it belongs to none.
pub(super) fn title(kind: &str, project: &str, name: &str) -> String {
    if project.is_empty() { format!("{kind} {name}") } else { format!("{kind} {project}/{name}") }
}

/// How changes are made.
#[derive(Debug, Default)]
pub(super) struct Options {
    /// In a dry run, it collects the requests instead of sending them.
    pub(super) dry_run: Option<Plan>,
    /// Whether a running VM may be restarted for a change that needs it.
    pub(super) restart: bool,
    pub(super) wait_timeout: Duration,
    pub(super) job_waiting: JobWaitArgs,
    /// By project. The API can only list secrets, which once for each would take quadratic time.
    pub(super) secret_names: BTreeMap<String, BTreeSet<String>>,
}

/// Reads the manifests. Fails before anything is sent if one of them is wrong.
pub(super) fn read_manifests(files: &[PathBuf], project: &str) -> Result<Manifests, Failure> {
    let mut manifests = manifest::read_all(files)?;
    // An export names its secrets, and another file may have their data.
    let title_of = |object: &Object| AppliedObject::new(object, project_of(object, project)).title();
    let lacks_data = |object: &Object| matches!(object, Object::Secret(secret) if secret.data.is_none() && secret.binary_data.is_none());
    let complete: BTreeSet<_> = manifests.objects.iter().filter(|object| !lacks_data(object)).map(title_of).collect();
    manifests.objects.retain(|object| !lacks_data(object) || !complete.contains(&title_of(object)));
    let mut known = BTreeSet::new();
    for object in &manifests.objects {
        let title = title_of(object);
        if !known.insert(title.clone()) {
            return Err(Failure::failed(format!("the manifests contain {title} twice"))
                .code("BE-1007")
                .hint("remove one of the two"));
        }
    }
    let needs_source = |object: &Object| matches!(object, Object::Pool(pool) if pool.spec.copy.is_some());
    manifests.objects.sort_by_key(|object| (object.kind(), needs_source(object)));
    Ok(manifests)
}

pub(super) const fn network_object_kind(kind: Kind) -> Option<v1::NetworkObjectKind> {
    match kind {
        Kind::AddressPool => Some(v1::NetworkObjectKind::AddressPool),
        Kind::BgpPeer => Some(v1::NetworkObjectKind::BgpPeer),
        Kind::NetworkPolicy => Some(v1::NetworkObjectKind::Policy),
        Kind::LoadBalancer => Some(v1::NetworkObjectKind::LoadBalancer),
        Kind::ExternalAddress => Some(v1::NetworkObjectKind::ExternalAddress),
        _ => None,
    }
}

pub(super) fn project_of<'a>(object: &'a Object, project: &'a str) -> &'a str {
    object.metadata().project.as_ref().map_or(project, |own| own.as_str())
}

async fn caller(session: &mut Session<'_>) -> Result<v1::WhoAmIResponse, Failure> {
    send!(session, &RequestKind::Read, account::service_client, who_am_i, v1::WhoAmIRequest::default())
}

fn account_of(caller: &v1::WhoAmIResponse) -> &str {
    caller.actor.rsplit('/').next().unwrap_or_default()
}

/// The first account of a cluster must be the caller's.
async fn put_first_account_first(session: &mut Session<'_>, objects: &mut [Object]) -> Result<(), Failure> {
    if objects.iter().filter(|object| object.kind() == Kind::Account).count() > 1 {
        let caller = caller(session).await?;
        if !caller.accounts_decide {
            objects.sort_by_key(|object| {
                (
                    object.kind(),
                    object.kind() == Kind::Account && object.metadata().name.as_str() != account_of(&caller),
                )
            });
        }
    }
    Ok(())
}

pub(super) async fn run(
    mut session: Session<'_>,
    apply: Apply,
    mut objects: Vec<Object>,
) -> Result<ExitStatus, Failure> {
    let mut surplus = Box::pin(prune::choose(&mut session, &apply, &objects)).await?;
    put_first_account_first(&mut session, &mut objects).await?;
    let Apply { files: _, dry_run, diff, prune: _, all_projects: _, yes: _, restart, wait, wait_timeout, job_timeout } =
        apply;
    let dry_run = dry_run || diff;
    let default_project = session.global.project.clone();
    let (mut results, mut plans, mut created) = (Vec::new(), Vec::new(), Vec::new());
    let (mut worst, mut programmed) = (ExitStatus::Ok, Vec::new());
    let job_waiting = JobWaitArgs { wait_timeout: job_timeout, ..JobWaitArgs::default() };
    let mut options = Options { restart, wait_timeout, job_waiting, ..Options::default() };
    let mut failed_policies = FailedPolicies::default();
    for object in objects {
        let project = project_of(&object, &default_project).to_owned();
        let mut applied = AppliedObject::new(&object, &project);
        let network_kind = network_object_kind(object.kind());
        session.global.project = project;
        options.dry_run = dry_run.then(Plan::default);
        let applying = async {
            failed_policies.check(&applied)?;
            apply_object(&mut session, &mut options, object).await
        };
        let result = tokio::select! {
            // A wait for a job has the better message.
            biased;
            result = Box::pin(applying) => result,
            _ = tokio::signal::ctrl_c() => Err(Failure::new(ExitStatus::Interrupted, "interrupted; repeat the command to continue")),
        };
        plans.extend(options.dry_run.take());
        if let Some(kind) = network_kind.filter(|_| result.is_ok()) {
            programmed.push((kind, applied.project.clone(), applied.name.clone()));
        }
        match result {
            Ok(Change::Created) => {
                applied.outcome = Outcome::Created;
                if applied.kind == "VirtualMachine" {
                    created.push((applied.project.clone(), applied.name.clone()));
                }
            }
            Ok(Change::Updated(changes)) => (applied.outcome, applied.changes) = (Outcome::Updated, changes),
            Ok(Change::Unchanged) => {}
            Err(failure) if failure.status() == ExitStatus::Interrupted => return Err(failure),
            Err(failure) => {
                let failure = field_names::as_in_manifest(failure);
                session.printer.print_failure(&failure.clone().note(format!("this is about {}", applied.title())));
                (applied.outcome, applied.error) = (Outcome::Failed, Some(failure.to_string()));
                worst = ExitStatus::Failed;
                failed_policies.note(&applied);
                // Without a controller, all others would fail too, each after the whole timeout.
                if failure.status() == ExitStatus::Unavailable {
                    worst = ExitStatus::Unavailable;
                    results.push(applied);
                    break;
                }
            }
        }
        if !dry_run && session.global.output == Output::Table {
            session.printer.print_data(&applied.line(false))?;
        }
        results.push(applied);
    }
    if dry_run && worst != ExitStatus::Unavailable {
        Box::pin(dry_run::check(&mut session, &mut results, &plans)).await?;
        if results.iter().any(|applied| applied.outcome == Outcome::Failed) {
            worst = ExitStatus::Failed;
        }
    }
    if worst != ExitStatus::Ok && !surplus.is_empty() {
        session.printer.print_warning("nothing is pruned, because not all manifests can be applied");
        surplus.clear();
    }
    if dry_run {
        results.extend(surplus.drain(..).rev().map(AppliedObject::pruned));
    }
    if surplus.is_empty() {
        print_results(&mut session, dry_run, diff, &results)?;
    }
    if wait && !dry_run {
        // An older state would show an earlier spec as ready.
        session.require_fresh_reads();
        for (project, name) in created {
            session.global.project = project;
            wait_until_running(&mut session, name, wait_timeout).await?;
        }
        for (kind, project, name) in programmed {
            session.global.project = project;
            let object = network_object::get(&mut session, kind, &name).await?;
            network_object::wait_until_ready(&mut session, kind, object, "applied", wait_timeout).await?;
        }
        for applied in results.iter().filter(|applied| applied.kind == "GuestCluster" && applied.error.is_none()) {
            session.global.project.clone_from(&applied.project);
            let cluster = super::kube::get(&mut session, &applied.name).await?;
            Box::pin(super::kube::until_ready(&mut session, cluster, Some(wait_timeout))).await?;
        }
    }
    // After the wait, so that the old objects stay unless the new ones work.
    if !surplus.is_empty() {
        let deleting = Box::pin(delete::delete_all(&mut session, surplus, wait_timeout));
        let (deleted, status) = tokio::select! {
            result = deleting => result?,
            _ = tokio::signal::ctrl_c() => return Ok(ExitStatus::Interrupted),
        };
        results.extend(deleted.into_iter().map(AppliedObject::pruned));
        print_results(&mut session, dry_run, diff, &results)?;
        return Ok(status);
    }
    Ok(worst)
}

/// The first one of each project.
#[derive(Default)]
struct FailedPolicies(BTreeMap<String, String>);

impl FailedPolicies {
    fn note(&mut self, object: &AppliedObject) {
        if object.outcome == Outcome::Failed && object.kind == "NetworkPolicy" {
            self.0.entry(object.project.clone()).or_insert_with(|| object.title());
        }
    }

    /// A VM must not run without the restrictions that its manifests have for it.
    fn check(&self, object: &AppliedObject) -> Result<(), Failure> {
        match self.0.get(&object.project).filter(|_| object.kind == "VirtualMachine") {
            Some(policy) => {
                Err(Failure::failed(format!("{} is left as it is, because {policy} failed", object.title()))
                    .hint("correct the policy, and repeat the command"))
            }
            None => Ok(()),
        }
    }
}

/// Also used by `berth edit`. As an async function, it would keep room for all kinds on the stack, which overflows in tests.
pub(super) fn apply_object<'a>(
    session: &'a mut Session<'_>,
    options: &'a mut Options,
    object: Object,
) -> Pin<Box<dyn Future<Output = Result<Change, Failure>> + 'a>> {
    match object {
        Object::Project(manifest) => Box::pin(objects::apply_project(session, options, *manifest)),
        Object::Role(manifest) => Box::pin(objects::apply_role(session, options, *manifest)),
        Object::Account(manifest) => Box::pin(objects::apply_account(session, options, *manifest)),
        Object::InstanceType(manifest) => Box::pin(objects::apply_instance_type(session, options, *manifest)),
        Object::Preference(manifest) => Box::pin(objects::apply_preference(session, options, *manifest)),
        Object::Host(manifest) => Box::pin(host::apply(session, options, *manifest)),
        Object::FailoverSettings(manifest) => Box::pin(settings::apply_failover(session, options, *manifest)),
        Object::MigrationSettings(manifest) => Box::pin(settings::apply_migration(session, options, *manifest)),
        Object::UpdateSettings(manifest) => Box::pin(settings::apply_updates(session, options, *manifest)),
        Object::AuditSettings(manifest) => Box::pin(settings::apply_audit(session, options, *manifest)),
        Object::Receiver(manifest) => Box::pin(settings::apply_receiver(session, options, *manifest)),
        Object::SingleSignOn(manifest) => Box::pin(settings::apply_single_sign_on(session, options, *manifest)),
        Object::Pool(manifest) => Box::pin(storage::apply_pool(session, options, *manifest)),
        Object::StorageClass(manifest) => Box::pin(storage::apply_class(session, options, *manifest)),
        Object::Image(manifest) => Box::pin(storage::apply_image(session, options, *manifest)),
        Object::Network(manifest) => Box::pin(objects::apply_network(session, options, *manifest)),
        Object::BgpPeer(manifest) => {
            Box::pin(network_objects::apply(session, options, manifest.metadata, manifest.spec))
        }
        Object::AddressPool(manifest) => {
            Box::pin(network_objects::apply(session, options, manifest.metadata, manifest.spec))
        }
        Object::NetworkPolicy(manifest) => {
            Box::pin(network_objects::apply(session, options, manifest.metadata, manifest.spec))
        }
        Object::LoadBalancer(manifest) => {
            Box::pin(network_objects::apply(session, options, manifest.metadata, manifest.spec))
        }
        Object::ExternalAddress(manifest) => {
            Box::pin(network_objects::apply(session, options, manifest.metadata, manifest.spec))
        }
        Object::MigrationPolicy(manifest) => Box::pin(mobility::apply_policy(session, options, *manifest)),
        Object::DisruptionBudget(manifest) => Box::pin(mobility::apply_budget(session, options, *manifest)),
        Object::GuestCluster(manifest) => Box::pin(guest_cluster::apply(session, options, *manifest)),
        Object::Secret(manifest) => Box::pin(objects::apply_secret(session, options, *manifest)),
        Object::Volume(manifest) => Box::pin(objects::apply_volume(session, options, *manifest)),
        Object::VirtualMachine(manifest) => Box::pin(vm::apply(session, options, *manifest)),
    }
}

fn print_results(
    session: &mut Session<'_>,
    is_dry_run: bool,
    is_diff: bool,
    results: &[AppliedObject],
) -> Result<(), Failure> {
    if is_dry_run || session.global.output != Output::Table {
        let text = |applied: &AppliedObject| if is_diff { applied.diff() } else { applied.line(is_dry_run) };
        session.print(&results, |_| results.iter().map(text).collect())?;
    }
    let (created, updated) = if is_dry_run { ("to create", "to update") } else { ("created", "updated") };
    let count = |outcome| results.iter().filter(|applied| applied.outcome == outcome).count();
    let deleted = match count(Outcome::Deleted) {
        0 => String::new(),
        count if is_dry_run => format!("{count} to delete, "),
        count => format!("{count} deleted, "),
    };
    session.printer.print_note(&format!(
        "{}{} {created}, {} {updated}, {deleted}{} unchanged, {} failed",
        if is_dry_run { "dry run: " } else { "" },
        count(Outcome::Created),
        count(Outcome::Updated),
        count(Outcome::Unchanged),
        count(Outcome::Failed)
    ));
    Ok(())
}

async fn wait_until_running(session: &mut Session<'_>, name: String, timeout: Duration) -> Result<(), Failure> {
    let vm = super::vm::get(session, name).await?;
    let goal = creation_goal(&vm);
    let MetaView { project, name, uid, revision, .. } = vm.metadata;
    let target = Target { project, name, uid, revision };
    wait::wait(&mut session.client, session.printer, &target, goal, timeout).await.map(drop)
}
