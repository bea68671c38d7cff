//! `berth cluster member`.

mod add;
mod new_member;
mod remove;
mod replace;

use berth_proto::v1;
use berth_proto::v1::cluster_service_client::ClusterServiceClient;
use berth_text::terminal::single_line;
use berth_view::ListView;
use berth_view::cluster::MemberView;

use super::super::{Session, require_field};
use super::{fetch_status, find_member, membership_change_kind};
use crate::args::cluster::MemberVerb;
use crate::client::MAX_RESPONSE_BYTES;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::managed_config::ManagedConfig;
use crate::render;
use crate::settings;

pub(super) async fn run(session: Session<'_>, verb: MemberVerb) -> Result<ExitStatus, Failure> {
    match verb {
        MemberVerb::List => list(session).await,
        MemberVerb::Add(add) => add::run(session, add).await,
        MemberVerb::Promote { name, waiting } => add::promote(session, &name, waiting).await,
        MemberVerb::Update { name, address, domain } => update(session, &name, address, domain).await,
        MemberVerb::Remove(remove) => remove::run(session, remove).await,
        MemberVerb::Replace(replace) => replace::run(session, replace).await,
    }
}

fn service_client(channel: crate::client::Channel) -> ClusterServiceClient<crate::client::Channel> {
    ClusterServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}

async fn list(mut session: Session<'_>) -> Result<ExitStatus, Failure> {
    let consistency = v1::Consistency::try_from(session.consistency()).unwrap_or_default();
    let status = fetch_status(&mut session, consistency).await?;
    let members: Vec<MemberView> = status.members.into_iter().map(Into::into).collect();
    let listed = ListView::new("Member", status.revision, members);
    session.print(&listed, |style| render::cluster::members(&listed.items, style))?;
    Ok(ExitStatus::Ok)
}

async fn update(
    mut session: Session<'_>,
    name: &str,
    address: Option<String>,
    domain: Option<String>,
) -> Result<ExitStatus, Failure> {
    let status = fetch_status(&mut session, v1::Consistency::Linearizable).await?;
    let id = find_member(&status, name)?.id;
    let moved = address.map(|address| new_member::build_member_config(id, name, &address, "")).transpose()?;
    let (api_address, raft_address) = moved.map_or_default(|config| (config.api, config.raft));
    let request = v1::UpdateMemberRequest { id, api_address, raft_address, domain };
    let answer = session
        .client
        .call(&membership_change_kind(), request, |channel, request| async move {
            service_client(channel).update_member(request).await
        })
        .await?;
    let member = MemberView::from(require_field(answer.member, "member")?);
    session.print(&member, |_| {
        let domain = single_line(if member.domain.is_empty() { "none" } else { &member.domain });
        format!("updated member {name}: address {}, failure domain {domain}\n", member.api_address)
    })?;
    update_config_endpoints(&mut session).await;
    Ok(ExitStatus::Ok)
}

/// Updates the controller addresses in the configuration file, if `berth` manages this file.
async fn update_config_endpoints(session: &mut Session<'_>) {
    let Ok(path) = settings::config_path(&session.global) else { return };
    let Ok(status) = fetch_status(session, v1::Consistency::Linearizable).await else { return };
    let voters = status.members.into_iter().filter(|member| member.voter).map(|member| member.api_address).collect();
    let Ok(Some(mut contexts)) = ManagedConfig::open(&path) else { return };
    if !contexts.update_endpoints(session.global.cluster.as_deref(), voters) {
        return;
    }
    session.printer.print_note(&match contexts.save() {
        Ok(()) => format!("updated the controller addresses in {}", path.display()),
        Err(failure) => format!("could not update the controller addresses in {}: {failure}", path.display()),
    });
}
