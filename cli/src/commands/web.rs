//! `berth web`: links to the web console, and its sessions.
//!
//! The code of a link is created here; the cluster only gets its hash.

use std::process::{Command, Stdio};

use berth_pki::Token;
use berth_proto::v1;
use berth_proto::v1::session_service_client::SessionServiceClient;
use berth_view::{ListView, WebSessionView};
use serde::Serialize;

use super::{Session, WriteOptions};
use crate::args::Output;
use crate::args::web::{Noun, SessionVerb, Web};
use crate::client::{Channel, MAX_RESPONSE_BYTES, RequestKind};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

const LIST_COMMAND: &str = "berth web session list";

pub(super) fn service_client(channel: Channel) -> SessionServiceClient<Channel> {
    SessionServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}

#[derive(Serialize, Debug)]
struct LoginLink {
    url: String,
}

pub(super) async fn run(mut session: Session<'_>, Web { print, server, noun }: Web) -> Result<ExitStatus, Failure> {
    match noun {
        None => open(&mut session, print, server).await?,
        Some(_) if print || server.is_some() => {
            return Err(Failure::usage("--print and --server are for a link, not for sessions"));
        }
        Some(Noun::Session(SessionVerb::List)) => {
            let query = v1::ListSessionsRequest { consistency: session.consistency() };
            let call = |channel, query| async move { service_client(channel).list_sessions(query).await };
            let answer = session.client.call(&RequestKind::Read, query, call).await?;
            let sessions = answer.sessions.into_iter().map(WebSessionView::from).collect();
            let list = ListView::new("WebSession", answer.revision, sessions);
            session.print(&list, |style| render::account::sessions(&list.items, style))?;
        }
        Some(Noun::Session(SessionVerb::End { name })) => {
            let WriteOptions { write, request_kind } = WriteOptions::new(None, None, None, LIST_COMMAND.to_owned());
            let query = v1::EndSessionRequest { write: Some(write), name: name.clone() };
            let call = |channel, query| async move { service_client(channel).end_session(query).await };
            session.client.call(&request_kind, query, call).await?;
            session.print_text(&format!("ended session {name}\n"))?;
        }
    }
    Ok(ExitStatus::Ok)
}

async fn open(session: &mut Session<'_>, only_print: bool, server: Option<String>) -> Result<(), Failure> {
    let code = Token::generate("link", [0; 32]).map_err(|error| Failure::failed(error.to_string()))?;
    let WriteOptions { write, request_kind } = WriteOptions::new(None, None, None, "berth web".to_owned());
    let query = v1::CreateLoginLinkRequest { write: Some(write), hash: code.secret_hash().to_vec() };
    let call = |channel, query| async move { service_client(channel).create_login_link(query).await };
    let shared = session.client.call(&request_kind, query, call).await?.api_names.into_iter().next();
    let address = server.or(shared).unwrap_or_else(|| session.client.current_address().to_owned());
    // Browsers send the fragment to no server, so it is in no log of a proxy.
    let link = LoginLink { url: format!("https://{address}/login#code={}", code.reveal_secret()) };
    if !only_print && session.global.output == Output::Table {
        session.printer.print_note(if start_browser(&link.url) {
            "opening the console in your browser; if nothing appears, open this link within five minutes:"
        } else {
            "open this link in a browser; it is valid once, within five minutes:"
        });
    }
    session.print(&link, |_| format!("{}\n", link.url))
}

/// Starts the user's browser if there is a desktop, and does not wait for it.
fn start_browser(url: &str) -> bool {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    let has_desktop = variable("DISPLAY").or_else(|| variable("WAYLAND_DISPLAY")).is_some();
    let Some(program) = variable("BROWSER").or_else(|| has_desktop.then(|| "xdg-open".into())) else { return false };
    Command::new(program).arg(url).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().is_ok()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::testing::{answer, run};
    use super::*;

    #[tokio::test]
    async fn link_has_the_code_and_the_cluster_only_its_hash() {
        let api_names = vec!["berth.example.com:7440".to_owned()];
        let created = answer("CreateLoginLink", &v1::CreateLoginLinkResponse { api_names, ..Default::default() });
        let done = run("web --print", Path::new(""), vec![created.clone()]).await;
        let code = done.stdout.trim_end().strip_prefix("https://berth.example.com:7440/login#code=").unwrap();
        let hash = Token::with_secret("link", code, [0; 32]).unwrap().secret_hash();
        assert_eq!(done.request::<v1::CreateLoginLinkRequest>(0).hash, hash);
        let tunnelled = run("web --print --server https://localhost:8443/", Path::new(""), vec![created]).await;
        assert!(tunnelled.stdout.starts_with("https://localhost:8443/login#code=") && !tunnelled.stdout.contains(code));
    }
}
