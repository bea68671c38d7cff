//! `berth cluster member replace`.

use berth_proto::v1;
use berth_view::cluster::MemberView;

use super::super::super::confirm::confirm;
use super::super::super::{Session, require_field};
use super::add::{deliver_keys, wait_until_voter};
use super::new_member::NewMember;
use super::{fetch_status, find_member, membership_change_kind, service_client, update_config_endpoints};
use crate::args::cluster::Replace;
use crate::exit::ExitStatus;
use crate::failure::Failure;

/// Registers the new member, and waits until the leader has replaced the dead one with it.
pub(super) async fn run(mut session: Session<'_>, replace: Replace) -> Result<ExitStatus, Failure> {
    let Replace { dead, with, new_member, no_wait, yes } = replace;
    let status = fetch_status(&mut session, v1::Consistency::Linearizable).await?;
    if dead == with {
        return Err(Failure::usage(format!(
            "the new member cannot have the name {dead} while the old one is still a member"
        ))
        .hint("choose another name; names of removed members can be used again"));
    }
    let prepared = NewMember::new(&with, &new_member, &status)?;
    // If an earlier run of this command was interrupted, the old member may already be gone.
    if status.members.iter().all(|member| member.name != dead)
        && find_member(&status, &with).is_ok_and(|member| member.voter)
    {
        session.printer.print_note(&format!("there is no member {dead}, and {with} is already a voter: nothing to do"));
        return Ok(ExitStatus::Ok);
    }
    let dead_member = find_member(&status, &dead)?;
    let alive = if dead_member.reachable { ", although it still responds," } else { "" };
    let what = format!(
        "{dead} (ID {}) will be removed from the cluster permanently{alive} and replaced with {with} at {}",
        dead_member.id, new_member.address
    );
    confirm(&mut session, &what, yes).await?;
    let request = v1::ReplaceMemberRequest { dead: dead_member.id, with: Some(prepared.request()) };
    let answer = session
        .client
        .call(&membership_change_kind(), request, |channel, request| async move {
            service_client(channel).replace_member(request).await
        })
        .await?;
    let member = require_field(answer.member, "member")?;
    deliver_keys(&mut session, &prepared, &member).await?;
    let member = if no_wait { member } else { wait_until_voter(&mut session, &with, new_member.waiting).await? };
    let member = MemberView::from(member);
    session.print(&member, |_| {
        if no_wait {
            format!("{with} replaces {dead} as soon as it has caught up\n")
        } else {
            format!("{with} is now a voter, and {dead} was removed\n")
        }
    })?;
    update_config_endpoints(&mut session).await;
    Ok(ExitStatus::Ok)
}
