//! `berth kube`.

mod change;
pub(super) mod files;
#[cfg(test)]
mod tests;
mod upkeep;
mod wait;

use std::path::Path;
use std::time::Duration;

use berth_model::Timestamp;
use berth_proto::v1;
use berth_proto::v1::guest_cluster_service_client::GuestClusterServiceClient;
use berth_view::{GuestClusterView, ListView};

use super::confirm::confirm;
use super::labels::retain_selected;
use super::request::{command_in, object_write, send};
use super::{Session, require_field};
use crate::args::Output;
use crate::args::common::{FollowArgs, ListArgs, ObjectArgs};
use crate::args::kube::Verb;
use crate::client::{Channel, MAX_RESPONSE_BYTES, RequestKind};
use crate::duration::to_millis;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

pub(super) use change::check_control_plane;
pub(super) use wait::until_ready;

pub(super) fn service_client(channel: Channel) -> GuestClusterServiceClient<Channel> {
    GuestClusterServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}

pub(super) fn check_command(project: &str, name: &str) -> String {
    command_in(project, &format!("kube show {name}"))
}

pub(super) async fn run(mut session: Session<'_>, verb: Verb) -> Result<ExitStatus, Failure> {
    match verb {
        Verb::Create(create) => Box::pin(change::create(&mut session, *create)).await?,
        Verb::List(args) => list(&mut session, args).await?,
        Verb::Show { name } => {
            let cluster = get(&mut session, &name).await?;
            session.print(&cluster, |style| render::guest_cluster::show(&cluster, style))?;
        }
        Verb::Kubeconfig { name, file, valid_for } => {
            write_kubeconfig(&mut session, &name, file.as_deref(), valid_for).await?;
        }
        Verb::Scale { object, workers, pool, control_plane, waiting } => {
            let pool = control_plane.map_or(pool, |_| Some(berth_model::guest_cluster::NodePool::CONTROL_PLANE.into()));
            let count = workers.or(control_plane).expect("the parser requires one of the two");
            Box::pin(change::scale(&mut session, object, (pool.unwrap_or_default(), count), waiting)).await?;
        }
        Verb::Upgrade { object, image, waiting } => {
            Box::pin(change::upgrade(&mut session, object, image, waiting)).await?;
        }
        Verb::Update(update) => Box::pin(change::update(&mut session, *update)).await?,
        Verb::Backup { object, waiting } => Box::pin(upkeep::back_up(&mut session, object, waiting)).await?,
        Verb::Backups { name, pool } => upkeep::list_backups(&mut session, &name, &pool.unwrap_or_default()).await?,
        Verb::Restore(restore) => Box::pin(upkeep::restore(&mut session, restore)).await?,
        Verb::Revoke(revoke) => Box::pin(upkeep::revoke(&mut session, revoke)).await?,
        Verb::Wait { name, wait_timeout } => {
            session.require_fresh_reads();
            let cluster = get(&mut session, &name).await?;
            let cluster = Box::pin(until_ready(&mut session, cluster, wait_timeout)).await?;
            session.print(&cluster, |_| format!("guest cluster {name} is ready\n"))?;
        }
        Verb::Delete { object, yes, waiting } => Box::pin(delete(&mut session, object, yes, waiting)).await?,
    }
    Ok(ExitStatus::Ok)
}

pub(super) async fn get(session: &mut Session<'_>, name: &str) -> Result<GuestClusterView, Failure> {
    let (consistency, project) = (session.consistency(), session.global.project.clone());
    let request = v1::GetGuestClusterRequest { consistency, project, name: name.into() };
    from_answer(send!(session, &RequestKind::Read, service_client, get_guest_cluster, request)?)
}

pub(super) fn from_answer(answer: v1::GuestClusterAnswer) -> Result<GuestClusterView, Failure> {
    require_field(answer.cluster, "guest cluster").map(GuestClusterView::from)
}

async fn list(session: &mut Session<'_>, ListArgs { all_projects, filter }: ListArgs) -> Result<(), Failure> {
    let project = if all_projects { String::new() } else { session.global.project.clone() };
    let (mut clusters, mut page_token) = (Vec::new(), String::new());
    let revision = loop {
        let (consistency, project) = (session.consistency(), project.clone());
        let request = v1::ListGuestClustersRequest { consistency, project, page_size: 0, page_token };
        let answer = send!(session, &RequestKind::Read, service_client, list_guest_clusters, request)?;
        clusters.extend(answer.clusters.into_iter().map(GuestClusterView::from));
        page_token = answer.next_page_token;
        if page_token.is_empty() {
            break answer.revision;
        }
    };
    if clusters.is_empty() && session.global.output == Output::Table {
        let place = if all_projects { "any project".into() } else { format!("project {project}") };
        session.printer.print_note(&format!("there are no guest clusters in {place}"));
    }
    retain_selected(session, &filter, &mut clusters, |cluster| &cluster.metadata)?;
    let list = ListView::new("GuestCluster", revision, clusters);
    session.print(&list, |style| render::guest_cluster::list(&list.items, all_projects, style))
}

/// Without a file, it is printed.
async fn write_kubeconfig(
    session: &mut Session<'_>,
    name: &str,
    file: Option<&Path>,
    valid_for: Option<Duration>,
) -> Result<(), Failure> {
    let project = session.global.project.clone();
    let request = v1::GetKubeconfigRequest { project, name: name.into(), valid_for_ms: valid_for.map(to_millis) };
    let answer = send!(session, &RequestKind::Read, service_client, get_kubeconfig, request)?;
    let mut text = answer.kubeconfig;
    if session.global.output == Output::Json {
        let source = crate::manifest::yaml::Source::file("kubeconfig");
        let value: serde_json::Value = crate::manifest::yaml::parse_one(source, &text)?;
        text = render::output(Output::Json, &value, String::new)?;
    }
    let Some(path) = file else { return session.printer.print_data(&text) };
    berth_pki::write_private(path, text.as_bytes()).map_err(|error| Failure::failed(error.to_string()))?;
    let expiry = Timestamp::from_millis(answer.expires_at_ms);
    session.printer.print_note(&format!("wrote {}; its certificate is valid until {expiry}", path.display()));
    Ok(())
}

async fn delete(session: &mut Session<'_>, object: ObjectArgs, yes: bool, waiting: FollowArgs) -> Result<(), Failure> {
    session.require_fresh_reads();
    let (project, name) = (session.global.project.clone(), object.name.clone());
    let (mut write, kind) = object_write(&object, check_command(&project, &name));
    if !yes {
        let cluster = get(session, &name).await?;
        let nodes = render::drain::vm_count(cluster.nodes().len());
        let lost = format!(
            "this deletes guest cluster {name} with its {nodes}, its load balancers, and the data in all its volumes"
        );
        confirm(session, &lost, yes).await?;
        // Another cluster may get the name while the question is open.
        write.get_or_insert_default().expected_uid.get_or_insert(cluster.metadata.uid);
    }
    let request = v1::DeleteGuestClusterRequest { write, project, name: name.clone() };
    let answer = send!(session, &kind, service_client, delete_guest_cluster, request)?;
    match answer.cluster.map(GuestClusterView::from) {
        Some(cluster) if waiting.no_wait => {
            return session.print(&cluster, |_| format!("deleting guest cluster {name}\n"));
        }
        Some(cluster) => wait::until_gone(session, cluster, waiting.wait_timeout).await?,
        None => {}
    }
    session.print_text(&format!("deleted guest cluster {name}\n"))
}
