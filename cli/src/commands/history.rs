//! `berth history`, and `berth vm show --revision`.

use std::time::SystemTime;

use crate::client::Channel;
use crate::duration::to_millis;
use berth_proto::v1;
use berth_proto::v1::get_at_revision_response::Object;
use berth_proto::v1::history_service_client::HistoryServiceClient;
use berth_view::failover::FailoverSettingsView;
use berth_view::spec::Interval;
use berth_view::{
    AccountView, AuthorityView, ChangeView, HistoryView, HostView, ImageView, InstanceTypeView, JobView, NetworkView,
    PoolView, PreferenceView, ProjectView, RoleView, SecretView, SnapshotView, StorageClassView, TokenView, VmView,
    VolumeView,
};

use super::{Session, require_field};
use crate::args::history::{ChangeArgs, HistoryArgs, SingletonArgs};
use crate::client::{MAX_RESPONSE_BYTES, RequestKind};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

pub(super) fn service_client(channel: Channel) -> HistoryServiceClient<Channel> {
    HistoryServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}

pub(super) async fn list_object_changes(
    session: Session<'_>,
    kind: v1::ObjectKind,
    args: HistoryArgs,
) -> Result<ExitStatus, Failure> {
    let HistoryArgs { name, revision, limit } = args;
    match revision {
        Some(revision) => show_at_revision(session, kind, name, revision).await,
        None => {
            let request = v1::ListHistoryRequest {
                consistency: session.consistency(),
                kind: kind.into(),
                project: session.global.project.clone(),
                name,
                limit,
                ..v1::ListHistoryRequest::default()
            };
            print_changes(session, request).await
        }
    }
}

pub(super) async fn list(session: Session<'_>, changes: ChangeArgs) -> Result<ExitStatus, Failure> {
    list_of_kind(session, v1::ObjectKind::Unspecified, changes).await
}

pub(super) async fn list_of_kind(
    mut session: Session<'_>,
    kind: v1::ObjectKind,
    changes: ChangeArgs,
) -> Result<ExitStatus, Failure> {
    let ChangeArgs { since, until, older_than, by_accounts, actor, limit } = changes;
    super::machine_details::require_if(&mut session, by_accounts || older_than.is_some(), "this filter").await?;
    let consistency = session.consistency();
    let request = v1::ListHistoryRequest {
        consistency,
        kind: kind.into(),
        since_revision: since,
        until_revision: until,
        by_accounts,
        before_ms: older_than.map(time_before),
        actor,
        limit,
        ..v1::ListHistoryRequest::default()
    };
    print_changes(session, request).await
}

async fn print_changes(mut session: Session<'_>, request: v1::ListHistoryRequest) -> Result<ExitStatus, Failure> {
    let answer = session
        .client
        .call(&RequestKind::Read, request, |channel, request| async move {
            service_client(channel).list_history(request).await
        })
        .await?;
    let history = HistoryView::from(answer);
    if history.items.is_empty() {
        session
            .printer
            .print_note(&format!("no changes found; the history begins at revision {}", history.oldest_revision));
    }
    session.print(&history, |style| render::history::list(&history, style))?;
    Ok(ExitStatus::Ok)
}

/// The settings of failover are stored in one object with those of migrations.
pub(super) async fn show_failover_settings(
    mut session: Session<'_>,
    args: SingletonArgs,
) -> Result<ExitStatus, Failure> {
    let (kind, args) = (v1::ObjectKind::ClusterMobility, args.with_name("mobility"));
    let Some(revision) = args.revision else { return list_object_changes(session, kind, args).await };
    let answer = fetch_at_revision(&mut session, kind, args.name, revision).await?;
    let settings = FailoverSettingsView::from(require_field(answer.failover_settings, "settings of failover")?);
    session.print(&settings, |_| render::failover::settings(&settings))?;
    Ok(ExitStatus::Ok)
}

/// Returns an object as it was at a revision, and notes which changes began and ended this state.
async fn fetch_at_revision(
    session: &mut Session<'_>,
    kind: v1::ObjectKind,
    name: String,
    revision: u64,
) -> Result<v1::GetAtRevisionResponse, Failure> {
    let request = v1::GetAtRevisionRequest {
        consistency: session.consistency(),
        kind: kind.into(),
        project: session.global.project.clone(),
        name,
        at_revision: revision,
    };
    let answer = session
        .client
        .call(&RequestKind::Read, request, |channel, request| async move {
            service_client(channel).get_at_revision(request).await
        })
        .await?;
    let around = [("this state was created by", answer.by.clone()), ("it was replaced by", answer.ended.clone())];
    for (what, record) in around {
        if let Some(record) = record {
            let change = ChangeView::from(record);
            session.printer.print_note(&format!("{what} {}", render::history::change_line(&change)));
        }
    }
    Ok(answer)
}

pub(super) async fn show_at_revision(
    mut session: Session<'_>,
    kind: v1::ObjectKind,
    name: String,
    revision: u64,
) -> Result<ExitStatus, Failure> {
    let answer = fetch_at_revision(&mut session, kind, name, revision).await?;
    match require_field(answer.object, "object")? {
        Object::Vm(vm) => {
            let vm = VmView::from(vm);
            session.print(&vm, |style| render::vm::show(&vm, style))?;
        }
        Object::Host(host) => {
            let host = HostView::from(host);
            session.print(&host, |style| render::host::show(&host, style))?;
        }
        Object::Image(image) => {
            let image = ImageView::from(image);
            session.print(&image, |style| render::image::show(&image, style))?;
        }
        Object::InstanceType(stored) => {
            let stored = [InstanceTypeView::from(stored)];
            session.print(&stored, |style| render::instancetype::list(&stored, style))?;
        }
        Object::Network(stored) => {
            let stored = NetworkView::from(stored);
            session.print(&stored, |style| render::network::show(&stored, style))?;
        }
        Object::Volume(stored) => {
            let stored = VolumeView::from(stored);
            session.print(&stored, |style| render::volume::show(&stored, style))?;
        }
        Object::Pool(pool) => {
            let pool = PoolView::from(pool);
            session.print(&pool, |style| render::pool::show(&pool, style))?;
        }
        Object::Snapshot(snapshot) => {
            let snapshot = SnapshotView::from(snapshot);
            session.print(&snapshot, |style| render::snapshot::show(&snapshot, style))?;
        }
        Object::NetworkObject(object) => {
            let object = berth_view::network_object::NetworkObjectView::from(object);
            session.print(&object, |style| render::network_object::show(&object, style))?;
        }
        Object::Job(job) => {
            let job = JobView::from(job);
            session.print(&job, |style| render::job::show(&job, style))?;
        }
        Object::Migration(migration) => {
            let migration = berth_view::MigrationView::from(migration);
            session.print(&migration, |style| render::migration::show(&migration, style))?;
        }
        Object::MigrationPolicy(policy) => {
            let policy = berth_view::MigrationPolicyView::from(policy);
            session.print(&policy, |style| render::migration::policy(&policy, style))?;
        }
        Object::ClusterMobility(spec) => {
            let settings = berth_view::migration::MigrationSettingsView::from(spec);
            session.print(&settings, |_| render::migration::settings(&settings))?;
        }
        Object::UpdateSettings(settings) => {
            let settings = berth_view::update::UpdateSettingsView::from(settings);
            session.print(&settings, |_| render::update::settings(&settings))?;
        }
        Object::Rollout(rollout) => {
            let rollout = berth_view::update::RolloutView::from(rollout);
            session.print(&rollout, |style| render::update::rollout(&rollout, style))?;
        }
        Object::RolloutMachine(machine) => {
            let machine = berth_view::update::RolloutMachineView::from(machine);
            session.print(&machine, |style| render::update::machines([&machine], style))?;
        }
        Object::Drain(drain) => {
            let drain = berth_view::DrainView::from(drain);
            session.print(&drain, |style| render::drain::details(&drain, style).trim_start().to_owned())?;
        }
        Object::Ceph(ceph) => {
            let ceph = berth_view::ceph::CephView::from(ceph);
            session.print(&ceph, |style| render::ceph::status(&ceph, style))?;
        }
        Object::DisruptionBudget(budget) => {
            let budget = berth_view::BudgetView::from(budget);
            session.print(&budget, |style| render::drain::budget(&budget, style))?;
        }
        Object::GuestCluster(cluster) => {
            let cluster = berth_view::GuestClusterView::from(cluster);
            session.print(&cluster, |style| render::guest_cluster::show(&cluster, style))?;
        }
        Object::StorageClass(class) => {
            let class = StorageClassView::from(class);
            session.print(&class, |style| render::pool::classes(std::slice::from_ref(&class), style))?;
        }
        Object::Account(stored) => {
            let stored = [AccountView::from(stored)];
            session.print(&stored, |style| render::account::list(&stored, style))?;
        }
        Object::Role(stored) => {
            let stored = [RoleView::from(stored)];
            session.print(&stored, |_| render::account::roles(&stored))?;
        }
        Object::Token(stored) => {
            let stored = [TokenView::from(stored)];
            session.print(&stored, |style| render::account::tokens(&stored, style))?;
        }
        Object::Secret(stored) => {
            let stored = [SecretView::from(stored)];
            session.print(&stored, |style| render::secret::list(&stored, false, style))?;
        }
        Object::Authority(stored) => {
            let stored = AuthorityView::from(stored);
            session.print(&stored, |style| render::account::authority(&stored, style))?;
        }
        Object::Project(stored) => {
            let stored = ProjectView::from(stored);
            session.print(&stored, |style| render::project::show(&stored, style))?;
        }
        Object::Preference(stored) => {
            let stored = PreferenceView::from(stored);
            session.print(&stored, |style| render::preference::show(&stored, style))?;
        }
    }
    Ok(ExitStatus::Ok)
}

/// In milliseconds since 1970, by the clock of this machine.
pub(super) fn time_before(age: Interval) -> u64 {
    to_millis(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()).saturating_sub(age.0)
}
