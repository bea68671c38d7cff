//! `berth host recall`.

use std::collections::BTreeMap;
use std::time::Duration;

use berth_proto::v1;
use berth_view::host::HostView;
use tokio::time::Instant;

use crate::client::RequestKind;
use crate::commands::Session;
use crate::commands::failover::service_client;
use crate::commands::request::send;
use crate::commands::token::create_recall_token;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render::failover::outcomes;

/// A fenced host first removes what is left of its VMs.
const RETURN_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(in crate::commands) async fn run(mut session: Session<'_>, mut names: Vec<String>) -> Result<ExitStatus, Failure> {
    let session = &mut session;
    session.require_fresh_reads();
    if names.is_empty() {
        names = absent_hosts(session).await?;
    }
    let mut problems = BTreeMap::new();
    for host in names {
        let mut answer = recall(session, &host, String::new()).await?;
        if answer.needs_token {
            let token = create_recall_token(session, &host).await?;
            answer = recall(session, &host, token.reveal().to_string()).await?;
        }
        problems.insert(host, answer.problem);
    }
    let started = Instant::now();
    loop {
        let mut awaited = absent_hosts(session).await?;
        awaited.retain(|host| problems.get(host).is_some_and(String::is_empty));
        if awaited.is_empty() || started.elapsed() > RETURN_TIMEOUT {
            problems.extend(
                awaited.into_iter().map(|host| (host, "it answers, but has no session; see 'berth host show'".into())),
            );
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let text = if problems.is_empty() {
        "all hosts are alive\n".into()
    } else {
        outcomes(&problems, "is back", "is not back")
    };
    if !problems.values().all(String::is_empty) {
        text.lines().for_each(|line| session.printer.print_note(line));
        return Err(Failure::failed("not all hosts are back"));
    }
    session.print(&problems, |_| text.clone())?;
    Ok(ExitStatus::Ok)
}

async fn absent_hosts(session: &mut Session<'_>) -> Result<Vec<String>, Failure> {
    let (hosts, _) = super::list::fetch(session).await?;
    let is_absent = |host: &HostView| host.status.liveness != "Alive";
    Ok(hosts.into_iter().filter(is_absent).map(|host| host.metadata.name).collect())
}

async fn recall(session: &mut Session<'_>, host: &str, join_token: String) -> Result<v1::RecallHostAnswer, Failure> {
    let request = v1::RecallHostRequest { host: host.into(), join_token };
    send!(session, &RequestKind::Read, service_client, recall_host, request)
}
