//! `berth account`, `berth role` and `berth auth`.

use crate::client::Channel;
use berth_proto::v1;
use berth_proto::v1::account_service_client::AccountServiceClient;
use berth_view::{AccountView, ListView, RoleView, WhoAmIView};

use super::request::{plain_write, send};
use super::token::Joiner;
use super::{Session, WriteOptions, require_field};
use crate::args::Output;
use crate::args::account::{AuthVerb, Grant, RoleVerb, Verb};
use crate::args::common::{ObjectArgs, SelectorArgs};
use crate::client::{MAX_RESPONSE_BYTES, RequestKind};
use crate::commands::labels::retain_selected;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

pub(super) fn service_client(channel: Channel) -> AccountServiceClient<Channel> {
    AccountServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}

fn to_wire_grants(grants: Vec<Grant>) -> Vec<v1::Grant> {
    grants.into_iter().map(|Grant { role, project }| v1::Grant { role, project }).collect()
}

fn write_options(object: ObjectArgs, check: &str) -> (String, WriteOptions) {
    let ObjectArgs { name, expected_uid, expected_revision, request_id } = object;
    let options = WriteOptions::new(request_id.as_deref(), expected_uid, expected_revision, check.to_owned());
    (name, options)
}

const ACCOUNT_CHECK_COMMAND: &str = "berth account list";
const ROLE_CHECK_COMMAND: &str = "berth role list";

pub(super) async fn run(mut session: Session<'_>, verb: Verb) -> Result<ExitStatus, Failure> {
    let answer = match verb {
        Verb::List(filter) => return list(session, filter).await,
        Verb::Create { name, roles, labels, request_id } => {
            let WriteOptions { write, request_kind } =
                WriteOptions::new(request_id.as_deref(), None, None, ACCOUNT_CHECK_COMMAND.to_owned());
            let (labels, grants) = (labels.into_iter().collect(), to_wire_grants(roles));
            let request = v1::CreateAccountRequest { write: Some(write), name, labels, grants };
            let call = |channel, request| async move { service_client(channel).create_account(request).await };
            session.client.call(&request_kind, request, call).await?
        }
        Verb::Update { object, give, take } => {
            let (name, WriteOptions { write, request_kind }) = write_options(object, ACCOUNT_CHECK_COMMAND);
            let (give, take) = (to_wire_grants(give), to_wire_grants(take));
            let request = v1::UpdateAccountRequest { write: Some(write), name, give, take };
            let call = |channel, request| async move { service_client(channel).update_account(request).await };
            session.client.call(&request_kind, request, call).await?
        }
        Verb::RemoveLogin { name, password: _, passkey } => {
            // To the API, it would mean the caller's.
            if name.is_empty() {
                return Err(Failure::usage("the name of the account is empty"));
            }
            let what = passkey.as_ref().map_or_else(|| "password".to_owned(), |passkey| format!("passkey {passkey:?}"));
            let (write, kind) = plain_write(None, ACCOUNT_CHECK_COMMAND.into());
            let (account, passkey) = (name.clone(), passkey.unwrap_or_default());
            let request = v1::RemoveLoginRequest { write, confirmation: String::new(), account, passkey };
            send!(session, &kind, super::web::service_client, remove_login, request)?;
            return print_deleted(&mut session, &format!("removed the {what} of account {name}\n"));
        }
        Verb::Invite { name, join_token } => {
            return super::token::create_join_token(
                session,
                Joiner::one(v1::IdentityRole::Operator, &name),
                join_token,
            )
            .await;
        }
        Verb::Delete(object) => {
            let (name, WriteOptions { write, request_kind }) = write_options(object, ACCOUNT_CHECK_COMMAND);
            let request = v1::DeleteAccountRequest { write: Some(write), name: name.clone() };
            let call = |channel, request| async move { service_client(channel).delete_account(request).await };
            session.client.call(&request_kind, request, call).await?;
            return print_deleted(&mut session, &format!("deleted account {name}\n"));
        }
    };
    let views = [AccountView::from(require_field(answer.account, "account")?)];
    session.print(&views, |style| render::account::list(&views, style))?;
    Ok(ExitStatus::Ok)
}

fn print_deleted(session: &mut Session<'_>, sentence: &str) -> Result<ExitStatus, Failure> {
    if session.global.output == Output::Table {
        session.printer.print_data(sentence)?;
    }
    Ok(ExitStatus::Ok)
}

async fn list(mut session: Session<'_>, filter: SelectorArgs) -> Result<ExitStatus, Failure> {
    let request = v1::ListAccountsRequest { consistency: session.consistency(), ..Default::default() };
    let call = |channel, request| async move { service_client(channel).list_accounts(request).await };
    let answer = session.client.call(&RequestKind::Read, request, call).await?;
    let mut views: Vec<_> = answer.accounts.into_iter().map(AccountView::from).collect();
    if views.is_empty() {
        session.printer.print_note("there are no accounts: every operator certificate grants all rights");
    }
    retain_selected(&mut session, &filter, &mut views, |object| &object.metadata)?;
    let list = ListView::new("Account", answer.revision, views);
    session.print(&list, |style| render::account::list(&list.items, style))?;
    Ok(ExitStatus::Ok)
}

pub(super) async fn run_role(mut session: Session<'_>, verb: RoleVerb) -> Result<ExitStatus, Failure> {
    let answer = match verb {
        RoleVerb::List => {
            let request = v1::ListRolesRequest { consistency: session.consistency() };
            let call = |channel, request| async move { service_client(channel).list_roles(request).await };
            let answer = session.client.call(&RequestKind::Read, request, call).await?;
            let views = answer.roles.into_iter().map(RoleView::from).collect();
            let mut list = ListView::new("Role", answer.revision, views);
            // A built-in role has no project, and a manifest may not have an empty one.
            for role in list.items.iter_mut().filter(|role| role.built_in && session.global.output == Output::Yaml) {
                role.metadata.project = "default".into();
            }
            session.print(&list, |_| render::account::roles(&list.items))?;
            return Ok(ExitStatus::Ok);
        }
        RoleVerb::Create { name, rights, request_id } => {
            let WriteOptions { write, request_kind } =
                WriteOptions::new(request_id.as_deref(), None, None, ROLE_CHECK_COMMAND.to_owned());
            let request = v1::CreateRoleRequest { write: Some(write), name, rights };
            let call = |channel, request| async move { service_client(channel).create_role(request).await };
            session.client.call(&request_kind, request, call).await?
        }
        RoleVerb::Update { object, rights } => {
            let (name, WriteOptions { write, request_kind }) = write_options(object, ROLE_CHECK_COMMAND);
            let request = v1::UpdateRoleRequest { write: Some(write), name, rights };
            let call = |channel, request| async move { service_client(channel).update_role(request).await };
            session.client.call(&request_kind, request, call).await?
        }
        RoleVerb::Delete(object) => {
            let (name, WriteOptions { write, request_kind }) = write_options(object, ROLE_CHECK_COMMAND);
            let request = v1::DeleteRoleRequest { write: Some(write), name: name.clone() };
            let call = |channel, request| async move { service_client(channel).delete_role(request).await };
            session.client.call(&request_kind, request, call).await?;
            return print_deleted(&mut session, &format!("deleted role {name}\n"));
        }
    };
    let views = [RoleView::from(require_field(answer.role, "role")?)];
    session.print(&views, |_| render::account::roles(&views))?;
    Ok(ExitStatus::Ok)
}

/// Prints the caller's identity and roles, or whether it has a right.
pub(super) async fn run_auth(mut session: Session<'_>, verb: AuthVerb) -> Result<ExitStatus, Failure> {
    let (right, project) = match &verb {
        AuthVerb::WhoAmI | AuthVerb::Renew | AuthVerb::Revoke { .. } => (String::new(), String::new()),
        AuthVerb::CanI { right, everywhere: true } => (right.clone(), String::new()),
        AuthVerb::CanI { right, everywhere: false } => (right.clone(), session.global.project.clone()),
    };
    let request = v1::WhoAmIRequest { consistency: session.consistency(), right, project };
    let call = |channel, request| async move { service_client(channel).who_am_i(request).await };
    let answer = session.client.call(&RequestKind::Read, request, call).await?;
    let views = WhoAmIView::from(answer);
    if let AuthVerb::CanI { .. } = verb {
        session.print(&views.allowed, |_| if views.allowed { "yes\n".into() } else { "no\n".into() })?;
        return Ok(if views.allowed { ExitStatus::Ok } else { ExitStatus::Denied });
    }
    session.print(&views, |_| render::account::whoami(&views))?;
    Ok(ExitStatus::Ok)
}
