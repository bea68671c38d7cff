//! `berth token`, and the join tokens of machines and people.
//!
//! The secret is created here and shown once; the cluster only gets its hash.

use std::time::Duration;

use berth_pki::Token;
use berth_proto::v1;
use berth_proto::v1::create_token_request::Purpose;
use berth_proto::v1::credential_service_client::CredentialServiceClient;
use berth_view::{ListView, TokenView};
use serde::Serialize;

use super::{Session, WriteOptions, require_field};
use crate::args::Output;
use crate::args::token::{JoinTokenArgs, Verb};
use crate::client::{Channel, MAX_RESPONSE_BYTES, RequestKind};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;
use crate::settings::Settings;

pub(super) fn service_client(channel: Channel) -> CredentialServiceClient<Channel> {
    CredentialServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}

/// A new token, and the command that uses it.
#[derive(Serialize, Debug)]
#[serde(rename_all = "camelCase")]
struct NewToken {
    name: String,
    /// The secret; it cannot be shown again.
    token: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    command: String,
    /// For a person: what a browser opens instead of the command.
    #[serde(skip_serializing_if = "Option::is_none")]
    link: Option<String>,
}

/// Who may join with a token.
#[derive(Clone, Copy)]
pub(super) struct Joiner<'a> {
    pub(super) role: v1::IdentityRole,
    /// May be empty for hosts.
    pub(super) name: &'a str,
    /// Number of hosts that can join with the token.
    pub(super) count: u32,
}

impl<'a> Joiner<'a> {
    pub(super) const fn one(role: v1::IdentityRole, name: &'a str) -> Self {
        Self { role, name, count: 1 }
    }
}

/// A token to create. A generated name begins with `about`.
struct TokenRequest<'a> {
    name: Option<String>,
    about: &'a str,
    purpose: Purpose,
    hosts: u32,
    valid_for: Duration,
}

async fn create_token(session: &mut Session<'_>, request: TokenRequest<'_>) -> Result<Token, Failure> {
    let TokenRequest { name, about, purpose, hosts, valid_for } = request;
    let mut letters = uuid::Uuid::new_v4().simple().to_string();
    letters.truncate(6);
    let about: String = about.chars().take(50).collect();
    let name = name.unwrap_or_else(|| format!("{about}-{letters}"));
    let token = Token::generate(&name, Settings::load(&session.global)?.ca_fingerprint()?)
        .map_err(|error| Failure::failed(error.to_string()))?;
    let WriteOptions { write, request_kind } = WriteOptions::new(None, None, None, "berth token list".to_owned());
    let query = v1::CreateTokenRequest {
        write: Some(write),
        name,
        hash: token.secret_hash().to_vec(),
        lasting_seconds: valid_for.as_secs().max(1),
        purpose: Some(purpose),
        hosts,
        confirmation: String::new(),
    };
    let call = |channel, query| async move { service_client(channel).create_token(query).await };
    session.client.call(&request_kind, query, call).await?;
    Ok(token)
}

/// A join token that a controller passes to this host at once.
pub(super) async fn create_recall_token(session: &mut Session<'_>, host: &str) -> Result<Token, Failure> {
    let purpose = Purpose::Join(v1::IdentityRef { role: v1::IdentityRole::Host.into(), name: host.into() });
    let (about, valid_for) = (format!("recall-{host}"), Duration::from_secs(120));
    create_token(session, TokenRequest { name: None, about: &about, purpose, hosts: 1, valid_for }).await
}

/// Creates a join token, and prints the command that uses it.
pub(super) async fn create_join_token(
    mut session: Session<'_>,
    joiner: Joiner<'_>,
    join_token: JoinTokenArgs,
) -> Result<ExitStatus, Failure> {
    let new_token = new_join_token(&mut session, joiner, join_token).await?;
    session.print(&new_token, |_| format!("{}\n", new_token.command))?;
    if let Some(link) = new_token.link.filter(|_| session.global.output == Output::Table) {
        session.printer.print_note(&format!("or, instead of the command, open this link in a browser:\n{link}"));
    }
    Ok(ExitStatus::Ok)
}

/// Creates a join token for a registered controller, and prints the command. For JSON and YAML it is a note, because the
/// document follows later.
pub(super) async fn create_controller_token(
    session: &mut Session<'_>,
    name: &str,
    join_token: JoinTokenArgs,
) -> Result<(), Failure> {
    let new_token = new_join_token(session, Joiner::one(v1::IdentityRole::Controller, name), join_token).await?;
    if session.global.output == Output::Table {
        return session.printer.print_data(&format!("{}\n", new_token.command));
    }
    session.printer.print_note(&new_token.command);
    Ok(())
}

async fn new_join_token(
    session: &mut Session<'_>,
    Joiner { role, name, count }: Joiner<'_>,
    JoinTokenArgs { valid_for }: JoinTokenArgs,
) -> Result<NewToken, Failure> {
    let (what, program) = match role {
        v1::IdentityRole::Controller => ("controller", "berth-controller join"),
        v1::IdentityRole::Host => ("host", "berth-hostd join"),
        v1::IdentityRole::Operator | v1::IdentityRole::Unspecified => ("account", "berth login"),
    };
    let about = if name.is_empty() { what.to_owned() } else { format!("{what}-{name}") };
    let purpose = Purpose::Join(v1::IdentityRef { role: role.into(), name: name.to_owned() });
    let hosts = if count > 1 { count } else { 0 };
    let token = create_token(session, TokenRequest { name: None, about: &about, purpose, hosts, valid_for }).await?;
    let endpoints = Settings::load(&session.global)?.endpoints;
    let quoted: Vec<_> = endpoints.iter().map(|endpoint| berth_text::shell::quote(endpoint)).collect();
    let (option, separator) =
        if role == v1::IdentityRole::Operator { ("--endpoint", ",") } else { ("--controller", " --controller ") };
    let title = match role {
        v1::IdentityRole::Operator | v1::IdentityRole::Unspecified => String::new(),
        _ if name.is_empty() => " --name NAME".to_owned(),
        _ => format!(" --name {name}"),
    };
    let command = format!("{program}{title} --token {} {option} {}", *token.reveal(), quoted.join(separator));
    let instruction = match (role, name) {
        (v1::IdentityRole::Operator, name) => {
            format!("to log in as the account {name}, run this command")
        }
        (_, "") if count > 1 => {
            "run this command on each new host to join the cluster, with its name instead of NAME".to_owned()
        }
        (_, "") => "run this command on the new host to join the cluster, with its name instead of NAME".to_owned(),
        (_, name) => format!("run this command on {name} to join the cluster"),
    };
    let uses = if count > 1 { format!("by {count} hosts") } else { "once".to_owned() };
    session.printer.print_note(&format!(
        "{instruction}; its token is valid for {} and can be used {uses}:",
        describe_duration(valid_for)
    ));
    let server = endpoints.first().filter(|_| role == v1::IdentityRole::Operator);
    let link = server.map(|server| format!("https://{server}/login#code={}", token.reveal_secret()));
    Ok(NewToken { name: token.name.clone(), token: token.reveal().to_string(), command, link })
}

fn describe_duration(span: Duration) -> String {
    crate::duration::format_age(berth_model::Millis(u64::try_from(span.as_millis()).unwrap_or(u64::MAX)))
}

pub(super) async fn run(mut session: Session<'_>, verb: Verb) -> Result<ExitStatus, Failure> {
    match verb {
        Verb::List => {
            let query = v1::ListTokensRequest { consistency: session.consistency(), ..Default::default() };
            let call = |channel, query| async move { service_client(channel).list_tokens(query).await };
            let answer = session.client.call(&RequestKind::Read, query, call).await?;
            let tokens = answer.tokens.into_iter().map(TokenView::from).collect();
            let list = ListView::new("Token", answer.revision, tokens);
            session.print(&list, |style| render::account::tokens(&list.items, style))?;
        }
        Verb::Create { account, name, valid_for } => {
            let purpose = Purpose::Account(account.clone());
            let request = TokenRequest { name, about: &account, purpose, hosts: 0, valid_for };
            let token = create_token(&mut session, request).await?;
            session.printer.print_note(&format!(
                "this token authenticates as {account} for {}; save it, because it is not shown again, and use it with --token or BERTH_TOKEN",
                describe_duration(valid_for)
            ));
            let new_token = NewToken {
                name: token.name.clone(),
                token: token.reveal().to_string(),
                command: String::new(),
                link: None,
            };
            session.print(&new_token, |_| format!("{}\n", new_token.token))?;
        }
        Verb::Delete(object) => {
            let check = "berth token list".to_owned();
            let WriteOptions { write, request_kind } =
                WriteOptions::new(object.request_id.as_deref(), object.expected_uid, object.expected_revision, check);
            let query = v1::DeleteTokenRequest { write: Some(write), name: object.name.clone() };
            let call = |channel, query| async move { service_client(channel).delete_token(query).await };
            session.client.call(&request_kind, query, call).await?;
            if session.global.output == Output::Table {
                session.printer.print_data(&format!("deleted token {}\n", object.name))?;
            }
        }
    }
    Ok(ExitStatus::Ok)
}

/// Revokes all certificates of an identity.
pub(super) async fn revoke(mut session: Session<'_>, who: v1::IdentityRef) -> Result<ExitStatus, Failure> {
    let WriteOptions { write, request_kind } = WriteOptions::new(None, None, None, "berth history list".to_owned());
    let name = who.name.clone();
    let request = v1::EndCertificatesRequest { write: Some(write), who: Some(who) };
    let call = |channel, request| async move { service_client(channel).end_certificates(request).await };
    let answer = session.client.call(&request_kind, request, call).await?;
    require_field((answer.revision > 0).then_some(()), "revision")?;
    if session.global.output == Output::Table {
        session.printer.print_data(&format!("revoked all certificates and tokens of {name}\n"))?;
    }
    Ok(ExitStatus::Ok)
}
