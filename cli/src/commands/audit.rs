//! `berth audit`.

use berth_proto::v1;
use berth_view::spec::Interval;
use berth_view::{AccessView, AuditSettingsView, ChainView, ChangeView};

use super::history::{self, service_client};
use super::machine_details::require_if;
use super::request::{plain_write, send};
use super::{Session, receiver};
use crate::args::history::AuditVerb;
use crate::client::RequestKind;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

/// Changes per request during an export.
const PAGE_SIZE: u32 = 1000;

pub(super) async fn run(session: Session<'_>, verb: AuditVerb) -> Result<ExitStatus, Failure> {
    match verb {
        AuditVerb::List(changes) => history::list(session, changes).await,
        AuditVerb::Verify { since } => verify(session, since).await,
        AuditVerb::Accesses { limit } => list_accesses(session, limit).await,
        AuditVerb::Export { since, by_accounts } => export(session, since, by_accounts).await,
        AuditVerb::Settings { retention } => settings(session, retention).await,
    }
}

async fn settings(mut session: Session<'_>, retention: Option<Interval>) -> Result<ExitStatus, Failure> {
    let answer = match retention {
        Some(retention) => {
            let (write, kind) = plain_write(None, "berth audit settings".into());
            let request = v1::ConfigureAuditRequest { write, retention_ms: retention.0, confirmation: String::new() };
            send!(session, &kind, receiver::service_client, configure_audit, request)?
        }
        None => receiver::settings(&mut session).await?,
    };
    let view = AuditSettingsView::from(answer);
    session.print(&view, |_| render::history::audit_settings(&view))?;
    Ok(ExitStatus::Ok)
}

async fn request_verification(
    session: &mut Session<'_>,
    at_revision: Option<u64>,
) -> Result<v1::VerifyHistoryResponse, Failure> {
    let request = v1::VerifyHistoryRequest { consistency: session.consistency(), at_revision };
    let call = |channel, request| async move { service_client(channel).verify_history(request).await };
    session.client.call(&RequestKind::Read, request, call).await
}

async fn verify(mut session: Session<'_>, since: Option<(u64, String)>) -> Result<ExitStatus, Failure> {
    if let Some((revision, link)) = &since {
        let earlier = request_verification(&mut session, Some(*revision)).await?;
        if earlier.link != *link {
            let what = format!(
                "the history has another hash at revision {revision}: it was rewritten after the hash was printed, or the \
                 hash is from another cluster"
            );
            let hint = "check that the hash is from this cluster; if it is, save the data of all controllers, and find out who had access to them";
            return Err(Failure::failed(what).code("BE-5037").hint(hint));
        }
    }
    let chain = ChainView::from(request_verification(&mut session, None).await?);
    session.print(&chain, |_| render::history::chain(&chain))?;
    let logs = request_accesses(&mut session, 1).await?;
    let altered = logs.into_iter().find(|log| !log.problem.is_empty());
    let Some(v1::MemberAccesses { member, problem, .. }) = altered else { return Ok(ExitStatus::Ok) };
    let what = format!("the access log of {member} cannot be verified: {problem}");
    Err(Failure::failed(what)
        .code("BE-5037")
        .hint("if the controller does not respond, start it and repeat the command; otherwise check its disk for errors; if there are none, save its data and find out who had access to it"))
}

async fn request_accesses(session: &mut Session<'_>, limit: u32) -> Result<Vec<v1::MemberAccesses>, Failure> {
    let request = v1::ListAccessesRequest { consistency: session.consistency(), limit };
    let call = |channel, request| async move { service_client(channel).list_accesses(request).await };
    Ok(session.client.call(&RequestKind::Read, request, call).await?.members)
}

async fn list_accesses(mut session: Session<'_>, limit: u32) -> Result<ExitStatus, Failure> {
    let mut all = Vec::new();
    for v1::MemberAccesses { member, entries, problem, count: _ } in request_accesses(&mut session, limit).await? {
        if !problem.is_empty() {
            session.printer.print_note(&format!("{member}: {problem}"));
        }
        all.extend(entries.into_iter().map(|entry| AccessView::new(&member, entry)));
    }
    all.sort_by_key(|access| std::cmp::Reverse(access.at));
    session.print(&all, |style| render::history::accesses(&all, style))?;
    Ok(ExitStatus::Ok)
}

/// Pages are read newest first but printed oldest first, so all of them are kept in memory until the oldest has arrived.
async fn export(mut session: Session<'_>, since: Option<u64>, by_accounts: bool) -> Result<ExitStatus, Failure> {
    require_if(&mut session, by_accounts, "--by-accounts").await?;
    let mut pages = Vec::new();
    let mut until = None;
    loop {
        let request = v1::ListHistoryRequest {
            consistency: session.consistency(),
            since_revision: since,
            until_revision: until,
            limit: PAGE_SIZE,
            by_accounts,
            ..v1::ListHistoryRequest::default()
        };
        let call = |channel, request| async move { service_client(channel).list_history(request).await };
        let answer = session.client.call(&RequestKind::Read, request, call).await?;
        until = answer.records.last().map(|record| record.revision.saturating_sub(1));
        pages.push(answer.records);
        if !answer.more || until.is_none() {
            break;
        }
    }
    for record in pages.into_iter().rev().flat_map(|page| page.into_iter().rev()) {
        let line = serde_json::to_string(&ChangeView::from(record));
        let line = line.map_err(|error| Failure::failed(format!("cannot print this as JSON: {error}")))?;
        session.printer.print_data(&(line + "\n"))?;
    }
    Ok(ExitStatus::Ok)
}
