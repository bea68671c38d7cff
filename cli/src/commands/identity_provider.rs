//! `berth sso`.

use berth_proto::v1;

use super::Session;
use super::receiver::{service_client, settings};
use super::request::{plain_write, qualify_secret, send};
use crate::args::sso::{SingleSignOnSpec, Verb};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::manifest::{Kind, SETTINGS_NAME, document};
use crate::{input, render};

pub(super) async fn run(mut session: Session<'_>, verb: Verb) -> Result<ExitStatus, Failure> {
    let answer = match verb {
        Verb::Set { mut spec, ca_file } => {
            spec.ca = ca_file.as_deref().map(input::read_certificates).transpose()?;
            configure(&mut session, Some(*spec), false).await?
        }
        Verb::Show => settings(&mut session).await?,
        Verb::Remove => {
            remove(&mut session).await?;
            session.print_text("removed the identity provider; its accounts stay\n")?;
            return Ok(ExitStatus::Ok);
        }
    };
    let spec = SingleSignOnSpec::from(answer.single_sign_on.ok_or_else(not_set)?);
    session.print(&document(Kind::SingleSignOn, SETTINGS_NAME, &spec), |_| render::account::single_sign_on(&spec))?;
    Ok(ExitStatus::Ok)
}

fn not_set() -> Failure {
    Failure::failed("the settings of the cluster have no identity provider")
        .code("BE-2002")
        .hint("set one with 'berth sso set'; one in controller.toml is not managed here")
}

pub(super) async fn remove(session: &mut Session<'_>) -> Result<(), Failure> {
    session.require_fresh_reads();
    settings(session).await?.single_sign_on.ok_or_else(not_set)?;
    configure(session, None, false).await.map(drop)
}

pub(super) async fn configure(
    session: &mut Session<'_>,
    mut spec: Option<SingleSignOnSpec>,
    dry_run: bool,
) -> Result<v1::SettingsAnswer, Failure> {
    if let Some(spec) = &mut spec {
        qualify_secret(&session.global.project, &mut spec.client_secret);
        qualify_secret(&session.global.project, &mut spec.device_client_secret);
    }
    let (write, kind) = plain_write(None, "berth sso show".into());
    let request =
        v1::ConfigureSingleSignOnRequest { write, spec: spec.map(Into::into), dry_run, confirmation: String::new() };
    let answer = send!(session, &kind, service_client, configure_single_sign_on, request)?;
    session.print_warnings(&answer.warnings);
    Ok(answer)
}
