//! `berth history`, and `berth vm show --revision`.

use crate::client::Channel;
use berth_proto::v1;
use berth_proto::v1::get_at_revision_response::Object;
use berth_proto::v1::history_service_client::HistoryServiceClient;

use super::{Session, require_field};
use crate::args::{ChangeArgs, HistoryArgs};
use crate::client::{MAX_RESPONSE_BYTES, RequestKind};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;
use crate::view::{
    AccountView, AuthorityView, ChangeView, HistoryView, HostView, ImageView, InstanceTypeView, JobView, NetworkView,
    PoolView, PreferenceView, ProjectView, RoleView, SecretView, SnapshotView, StorageClassView, TokenView, VmView,
    VolumeView,
};

pub(super) fn service_client(channel: Channel) -> HistoryServiceClient<Channel> {
    HistoryServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}

pub(super) async fn list_object_changes(
    session: Session<'_>,
    kind: v1::ObjectKind,
    past: HistoryArgs,
) -> Result<ExitStatus, Failure> {
    let HistoryArgs { name, revision, limit } = past;
    match revision {
        Some(revision) => show_at_revision(session, kind, name, revision).await,
        None => {
            let question = v1::ListHistoryRequest {
                consistency: session.consistency(),
                kind: kind.into(),
                project: session.global.project.clone(),
                name,
                limit,
                ..v1::ListHistoryRequest::default()
            };
            print_changes(session, question).await
        }
    }
}

pub(super) async fn list(session: Session<'_>, changes: ChangeArgs) -> Result<ExitStatus, Failure> {
    let ChangeArgs { since, actor, limit } = changes;
    let consistency = session.consistency();
    let question = v1::ListHistoryRequest {
        consistency,
        since_revision: since,
        actor,
        limit,
        ..v1::ListHistoryRequest::default()
    };
    print_changes(session, question).await
}

async fn print_changes(mut session: Session<'_>, question: v1::ListHistoryRequest) -> Result<ExitStatus, Failure> {
    let answer = session
        .client
        .call(&RequestKind::Read, question, |channel, question| async move {
            service_client(channel).list_history(question).await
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

/// Prints an object as it was at a revision, and which changes began and ended this state.
pub(super) async fn show_at_revision(
    mut session: Session<'_>,
    kind: v1::ObjectKind,
    name: String,
    revision: u64,
) -> Result<ExitStatus, Failure> {
    let question = v1::GetAtRevisionRequest {
        consistency: session.consistency(),
        kind: kind.into(),
        project: session.global.project.clone(),
        name,
        at_revision: revision,
    };
    let answer = session
        .client
        .call(&RequestKind::Read, question, |channel, question| async move {
            service_client(channel).get_at_revision(question).await
        })
        .await?;
    let around = [("this state was created by", answer.by), ("it was replaced by", answer.ended)];
    for (what, record) in around {
        if let Some(record) = record {
            let change = ChangeView::from(record);
            session.printer.print_note(&format!("{what} {}", render::history::change_line(&change)));
        }
    }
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
        Object::InstanceType(held) => {
            let held = [InstanceTypeView::from(held)];
            session.print(&held, |style| render::instancetype::list(&held, style))?;
        }
        Object::Network(held) => {
            let held = NetworkView::from(held);
            session.print(&held, |style| render::network::show(&held, style))?;
        }
        Object::Volume(held) => {
            let held = VolumeView::from(held);
            session.print(&held, |style| render::volume::show(&held, style))?;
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
            let object = crate::view::network_object::NetworkObjectView::from(object);
            session.print(&object, |style| render::network_object::show(&object, style))?;
        }
        Object::Job(job) => {
            let job = JobView::from(job);
            session.print(&job, |style| render::job::show(&job, style))?;
        }
        Object::StorageClass(class) => {
            let class = StorageClassView::from(class);
            session.print(&class, |style| render::pool::classes(std::slice::from_ref(&class), style))?;
        }
        Object::Account(held) => {
            let held = [AccountView::from(held)];
            session.print(&held, |style| render::account::list(&held, style))?;
        }
        Object::Role(held) => {
            let held = [RoleView::from(held)];
            session.print(&held, |_| render::account::roles(&held))?;
        }
        Object::Token(held) => {
            let held = [TokenView::from(held)];
            session.print(&held, |style| render::account::tokens(&held, style))?;
        }
        Object::Secret(held) => {
            let held = [SecretView::from(held)];
            session.print(&held, |style| render::secret::list(&held, false, style))?;
        }
        Object::Authority(held) => {
            let held = AuthorityView::from(held);
            session.print(&held, |style| render::account::authority(&held, style))?;
        }
        Object::Project(held) => {
            let held = ProjectView::from(held);
            session.print(&held, |style| render::project::show(&held, style))?;
        }
        Object::Preference(held) => {
            let held = PreferenceView::from(held);
            session.print(&held, |style| render::preference::show(&held, style))?;
        }
    }
    Ok(ExitStatus::Ok)
}
