//! `berth receiver`.

use berth_model::Timestamp;
use berth_proto::v1;
use berth_proto::v1::settings_service_client::SettingsServiceClient;
use berth_view::ListView;
use serde_json::{Value, json};

use super::request::{plain_write, qualify_secret, send};
use super::{Session, require_field};
use crate::args::receiver::{ReceiverSpec, Verb};
use crate::client::{Channel, RequestKind};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::manifest::{Kind, document};
use crate::{input, render};

const CHECK_COMMAND: &str = "berth receiver list";

pub(super) fn service_client(channel: Channel) -> SettingsServiceClient<Channel> {
    SettingsServiceClient::new(channel)
}

pub(super) async fn run(mut session: Session<'_>, verb: Verb) -> Result<ExitStatus, Failure> {
    match verb {
        Verb::Set { name, mut spec, ca_file } => {
            spec.ca = ca_file.as_deref().map(input::read_certificates).transpose()?;
            let answer = put(&mut session, &name, *spec, false).await?;
            let receiver = require_field(answer.receivers.iter().find(|one| one.name == name), "receiver")?;
            session.print(&view(receiver), |_| format!("receiver {name} is set\n"))?;
            session.printer.print_note(&format!("try it with 'berth receiver test {name}'"));
        }
        Verb::List => {
            let v1::SettingsAnswer { receivers, revision, .. } = settings(&mut session).await?;
            if receivers.is_empty() {
                session.printer.print_note("there are no receivers, so no messages about problems are sent");
            }
            let list = ListView::new("Receiver", revision, receivers.iter().map(view).collect());
            session.print(&list, |style| render::problem::receivers(&receivers, style))?;
        }
        Verb::Test { name } => {
            // This finds a controller for the one attempt: a slow server must not get a message from each.
            settings(&mut session).await?;
            let call = |channel, request| async move { service_client(channel).test_receiver(request).await };
            let request = v1::TestReceiverRequest { name: name.clone() };
            session.client.call_once(request, call, "check whether the message has arrived".into()).await?;
            session.print_text(&format!("receiver {name} has accepted a test message\n"))?;
        }
        Verb::Delete { name } => {
            delete(&mut session, name.clone()).await?;
            session.print_text(&format!("deleted receiver {name}\n"))?;
        }
    }
    Ok(ExitStatus::Ok)
}

/// The receivers and the identity provider.
pub(super) async fn settings(session: &mut Session<'_>) -> Result<v1::SettingsAnswer, Failure> {
    let request = v1::GetSettingsRequest { consistency: session.consistency() };
    send!(session, &RequestKind::Read, service_client, get_settings, request)
}

pub(super) async fn put(
    session: &mut Session<'_>,
    name: &str,
    mut spec: ReceiverSpec,
    dry_run: bool,
) -> Result<v1::SettingsAnswer, Failure> {
    qualify_secret(&session.global.project, &mut spec.secret);
    let (write, kind) = plain_write(None, CHECK_COMMAND.into());
    let request = v1::PutReceiverRequest { write, name: name.into(), spec: Some(spec.into()), dry_run };
    let answer = send!(session, &kind, service_client, put_receiver, request)?;
    session.print_warnings(&answer.warnings);
    Ok(answer)
}

pub(super) async fn delete(session: &mut Session<'_>, name: String) -> Result<(), Failure> {
    let (write, kind) = plain_write(None, CHECK_COMMAND.into());
    send!(session, &kind, service_client, delete_receiver, v1::DeleteReceiverRequest { write, name }).map(drop)
}

pub(super) fn view(receiver: &v1::Receiver) -> Value {
    let v1::Receiver { name, spec, delivered_at_ms, failure, waiting } = receiver;
    let mut view = document(Kind::Receiver, name, &ReceiverSpec::from(spec.clone().unwrap_or_default()));
    let delivered_at = (*delivered_at_ms > 0).then(|| Timestamp::from_millis(*delivered_at_ms).to_string());
    view["status"] = json!({ "deliveredAt": delivered_at, "failure": failure, "waiting": waiting });
    view
}
