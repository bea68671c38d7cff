//! `berth delete`: deletes the objects of manifests.
//!
//! Like `berth apply`, it goes on after a failure, so that the same command can be repeated.

use std::time::Duration;

use berth_proto::v1;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::apply::{network_object_kind, project_of, title};
use super::confirm::{can_ask, confirm};
use super::request::{none_if_not_found, plain_write, send};
use super::{
    Session, account, host, identity_provider, image, instancetype, kube, migration, network, network_object, pool,
    preference, project, receiver, secret, vm, volume,
};
use crate::args::{Delete, Output};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::manifest::{Kind, Object};

/// Short beside the time that a guest needs to shut down.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Serialize, Clone, Copy, PartialEq, Eq, Debug)]
#[serde(rename_all = "lowercase")]
enum Outcome {
    Deleted,
    Absent,
    Failed,
}

/// One object in the output.
#[derive(Serialize, Clone, Debug)]
pub(super) struct DeletedObject {
    pub(super) kind: Kind,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) project: String,
    pub(super) name: String,
    #[serde(skip)]
    expected_uid: Option<String>,
    outcome: Outcome,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) error: Option<String>,
}

impl DeletedObject {
    pub(super) fn new(kind: Kind, project: &str, name: &str, expected_uid: Option<String>) -> Self {
        Self { kind, project: project.into(), name: name.into(), expected_uid, outcome: Outcome::Deleted, error: None }
    }

    pub(super) fn title(&self) -> String {
        title(self.kind.name(), &self.project, &self.name)
    }
}

/// `objects` are in the order in which they would be created.
pub(super) async fn run(mut session: Session<'_>, args: Delete, objects: Vec<Object>) -> Result<ExitStatus, Failure> {
    let mut entries = Vec::new();
    for object in &objects {
        let project = if object.is_in_project() { project_of(object, &session.global.project) } else { "" };
        let entry = DeletedObject::new(object.kind(), project, object.metadata().name.as_str(), None);
        if entry.kind.is_permanent() {
            session
                .printer
                .print_warning(&format!("{} stays: manifests do not delete hosts or settings", entry.title()));
        } else {
            entries.push(entry);
        }
    }
    if can_ask() && !entries.is_empty() {
        let titles: Vec<_> = entries.iter().rev().map(DeletedObject::title).collect();
        confirm(&mut session, &format!("this deletes {}, with their data", titles.join(", ")), args.yes).await?;
    }
    let (results, status) = delete_all(&mut session, entries, args.wait_timeout).await?;
    if session.global.output != Output::Table {
        session.print(&results, |_| String::new())?;
    }
    let [deleted, absent, failed] = [Outcome::Deleted, Outcome::Absent, Outcome::Failed]
        .map(|outcome| results.iter().filter(|entry| entry.outcome == outcome).count());
    session.printer.print_note(&format!("{deleted} deleted, {absent} absent, {failed} failed"));
    Ok(status)
}

/// Deletes from the last to the first.
pub(super) async fn delete_all(
    session: &mut Session<'_>,
    mut objects: Vec<DeletedObject>,
    wait_timeout: Duration,
) -> Result<(Vec<DeletedObject>, ExitStatus), Failure> {
    objects.reverse();
    session.require_fresh_reads();
    let (mut results, mut status) = (Vec::new(), ExitStatus::Ok);
    // All objects of a kind are deleted before any is awaited, so that guests shut down at the same time.
    for same_kind in objects.chunk_by(|one, next| one.kind == next.kind) {
        let mut started = Vec::new();
        for entry in same_kind.iter().cloned() {
            let result = match check_vms_deleted(&entry, &results) {
                Ok(()) => none_if_not_found(Box::pin(request_deletion(session, &entry)).await),
                Err(failure) => Err(failure),
            };
            let is_unavailable = result.as_ref().is_err_and(|failure| failure.status() == ExitStatus::Unavailable);
            started.push((entry, result));
            // Without a controller, all others would fail too, each after the whole timeout.
            if is_unavailable {
                status = ExitStatus::Unavailable;
                break;
            }
        }
        let deadline = Instant::now() + wait_timeout;
        for (mut entry, mut result) in started {
            if matches!(result, Ok(Some(()))) && status != ExitStatus::Unavailable {
                result = Box::pin(wait_until_gone(session, &entry, deadline)).await.map(Some);
            }
            record(session, &mut entry, result)?;
            results.push(entry);
        }
        if status == ExitStatus::Unavailable {
            break;
        }
    }
    let has_failed = status == ExitStatus::Ok && results.iter().any(|entry| entry.outcome == Outcome::Failed);
    Ok((results, if has_failed { ExitStatus::Failed } else { status }))
}

/// Stores and prints the result for one object; `None` means that it did not exist.
fn record(
    session: &mut Session<'_>,
    entry: &mut DeletedObject,
    result: Result<Option<()>, Failure>,
) -> Result<(), Failure> {
    let (outcome, word) = match result {
        Ok(Some(())) => (Outcome::Deleted, "deleted"),
        Ok(None) => (Outcome::Absent, "absent"),
        Err(failure) => {
            entry.error = Some(failure.to_string());
            session.printer.print_failure(&failure.note(format!("this is about {}", entry.title())));
            (Outcome::Failed, "failed")
        }
    };
    entry.outcome = outcome;
    session.print_text(&format!("{word} {}\n", entry.title()))
}

/// A VM that is left must not run without the restrictions that its manifests have for it.
fn check_vms_deleted(entry: &DeletedObject, earlier: &[DeletedObject]) -> Result<(), Failure> {
    let is_left = |other: &&DeletedObject| {
        other.outcome == Outcome::Failed && other.kind == Kind::VirtualMachine && other.project == entry.project
    };
    match earlier.iter().find(is_left).filter(|_| entry.kind == Kind::NetworkPolicy) {
        Some(vm) => Err(Failure::failed(format!("{} is kept, because {} is not deleted", entry.title(), vm.title()))
            .hint("repeat the command when that VM can be deleted")),
        None => Ok(()),
    }
}

async fn request_deletion(session: &mut Session<'_>, entry: &DeletedObject) -> Result<(), Failure> {
    let (project, name) = (entry.project.clone(), entry.name.clone());
    let (mut write, request_kind) = plain_write(None, "berth history list".into());
    write.get_or_insert_default().expected_uid.clone_from(&entry.expected_uid);
    macro_rules! delete {
        ($service:path, $method:ident, $request:expr) => {
            send!(session, &request_kind, $service, $method, $request).map(drop)
        };
    }
    match entry.kind {
        Kind::Host | Kind::FailoverSettings | Kind::MigrationSettings | Kind::UpdateSettings | Kind::AuditSettings => {
            unreachable!("permanent kinds are left out")
        }
        Kind::Receiver => receiver::delete(session, name).await,
        Kind::SingleSignOn => identity_provider::remove(session).await,
        Kind::Project => {
            delete!(project::service_client, delete_project, v1::DeleteProjectRequest { write, name })
        }
        Kind::Role => delete!(account::service_client, delete_role, v1::DeleteRoleRequest { write, name }),
        Kind::Account => {
            delete!(account::service_client, delete_account, v1::DeleteAccountRequest { write, name })
        }
        Kind::InstanceType => {
            delete!(instancetype::service_client, delete_instance_type, v1::DeleteInstanceTypeRequest { write, name })
        }
        Kind::Preference => {
            delete!(preference::service_client, delete_preference, v1::DeletePreferenceRequest { write, name })
        }
        Kind::Secret => {
            delete!(secret::service_client, delete_secret, v1::DeleteSecretRequest { write, project, name })
        }
        Kind::Pool => {
            delete!(pool::service_client, delete_pool, v1::DeletePoolRequest { write, name, keep_backups: false })
        }
        Kind::StorageClass => {
            delete!(pool::service_client, delete_storage_class, v1::DeleteStorageClassRequest { write, name })
        }
        Kind::Image => {
            // Its name may stand for an image of the cluster, or of another project.
            if !project.is_empty() && image::get(session, &name).await?.owner() != Some(project.as_str()) {
                return Err(Failure::failed(format!("project {project} has no image {name}")).code("BE-2002"));
            }
            delete!(image::service_client, delete_image, v1::DeleteImageRequest { write, name })
        }
        Kind::Network => {
            delete!(network::service_client, delete_network, v1::DeleteNetworkRequest { write, project, name })
        }
        Kind::Volume => {
            delete!(volume::service_client, delete_volume, v1::DeleteVolumeRequest { write, project, name })
        }
        Kind::VirtualMachine => {
            delete!(vm::service_client, delete_vm, v1::DeleteVmRequest { write, project, name })
        }
        Kind::MigrationPolicy => {
            let request = v1::DeleteMigrationPolicyRequest { write, name };
            delete!(migration::service_client, delete_migration_policy, request)
        }
        Kind::GuestCluster => {
            delete!(kube::service_client, delete_guest_cluster, v1::DeleteGuestClusterRequest { write, project, name })
        }
        Kind::DisruptionBudget => {
            let request = v1::DeleteDisruptionBudgetRequest { write, project, name };
            delete!(host::drain::service_client, delete_disruption_budget, request)
        }
        Kind::BgpPeer | Kind::AddressPool | Kind::NetworkPolicy | Kind::LoadBalancer | Kind::ExternalAddress => {
            let kind = network_object_kind(entry.kind).unwrap_or_default().into();
            let request = v1::DeleteNetworkObjectRequest { write, kind, project, name };
            delete!(network_object::service_client, delete_network_object, request)
        }
    }
}

/// VMs, volumes and guest clusters exist until hosts have removed them, and until then keep others from being deleted.
async fn wait_until_gone(session: &mut Session<'_>, entry: &DeletedObject, deadline: Instant) -> Result<(), Failure> {
    session.global.project.clone_from(&entry.project);
    loop {
        let exists = match entry.kind {
            Kind::VirtualMachine => none_if_not_found(vm::get(session, entry.name.clone()).await)?.is_some(),
            Kind::Volume => none_if_not_found(volume::read::get(session, entry.name.clone()).await)?.is_some(),
            Kind::GuestCluster => none_if_not_found(kube::get(session, &entry.name).await)?.is_some(),
            _ => false,
        };
        if !exists {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(Failure::failed(format!("{} is still being deleted", entry.title()))
                .hint("repeat the command to wait longer; 'berth host list' shows whether its host is alive"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_stays_while_a_vm_of_its_project_is_left() {
        let entry = |kind, project: &str, outcome| DeletedObject {
            kind,
            project: project.into(),
            name: "a".into(),
            expected_uid: None,
            outcome,
            error: None,
        };
        let earlier = [
            entry(Kind::VirtualMachine, "shop", Outcome::Failed),
            entry(Kind::VirtualMachine, "bank", Outcome::Deleted),
        ];
        let is_deleted = |kind, project| check_vms_deleted(&entry(kind, project, Outcome::Deleted), &earlier).is_ok();
        assert!(!is_deleted(Kind::NetworkPolicy, "shop"));
        assert!(is_deleted(Kind::NetworkPolicy, "bank"));
        assert!(is_deleted(Kind::LoadBalancer, "shop"));
    }
}
