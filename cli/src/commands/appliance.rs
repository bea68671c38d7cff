//! `berth appliance`.

use std::time::Duration;

use berth_proto::v1;
use berth_proto::v1::appliance_service_client::ApplianceServiceClient;
use berth_view::appliance::ApplianceView;
use tokio::time::{Instant, sleep};

use crate::args::appliance::ApplianceVerb;
use crate::client::{self, RequestKind};
use crate::commands::Session;
use crate::commands::request::send;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// For a machine to return after it has undone a change.
const RETURN_TIMEOUT: Duration = Duration::from_secs(180);

fn change_of(name: &str) -> RequestKind {
    RequestKind::Idempotent { check_command: format!("berth appliance show {name}") }
}

pub(super) async fn run(mut session: Session<'_>, verb: ApplianceVerb) -> Result<ExitStatus, Failure> {
    let (appliance, line) = match verb {
        ApplianceVerb::Show { name, settings } => return show(session, name, settings).await,
        ApplianceVerb::Configure { name, file, undo_after, no_confirm, dry_run } => {
            let settings = berth_text::read_file(&file)
                .map_err(|error| Failure::usage(format!("cannot read {}: {error}", file.display())))?;
            // Zero would mean the default.
            let undo_after_seconds = u32::try_from(undo_after.as_secs().max(1)).unwrap_or(u32::MAX);
            let id = client::request_id(None);
            let request = v1::ConfigureApplianceRequest {
                name: name.clone(),
                settings,
                undo_after_seconds,
                dry_run,
                trial_id: id.clone(),
            };
            let answer = send!(session, &change_of(&name), ApplianceServiceClient::new, configure_appliance, request)?;
            let trying = format!("{name} tries the settings, and undoes them after {undo_after_seconds} s unless");
            if dry_run {
                (answer, format!("{name} would try these settings"))
            } else if no_confirm {
                (answer, format!("{trying} you run 'berth appliance confirm {name}'"))
            } else {
                session.printer.print_note(&format!("{trying} this command reaches it"));
                confirm(&mut session, &name, id, undo_after + RETURN_TIMEOUT).await?
            }
        }
        ApplianceVerb::Confirm { name } => {
            let timeout = session.client.timeout();
            confirm(&mut session, &name, String::new(), timeout).await?
        }
        ApplianceVerb::ReplaceDisk { name, device, erase } => {
            let line = format!(
                "{device} is part of the mirror; 'berth appliance show {name}' tells when its copy is complete"
            );
            let request = v1::ReplaceSystemDiskRequest { name: name.clone(), device, erase: erase.unwrap_or_default() };
            (send!(session, &change_of(&name), ApplianceServiceClient::new, replace_system_disk, request)?, line)
        }
    };
    session.print(&ApplianceView::from(appliance), |_| format!("{line}\n"))?;
    Ok(ExitStatus::Ok)
}

async fn show(mut session: Session<'_>, name: String, only_settings: bool) -> Result<ExitStatus, Failure> {
    let request = v1::GetApplianceRequest { name };
    let view =
        ApplianceView::from(send!(session, &RequestKind::Read, ApplianceServiceClient::new, get_appliance, request)?);
    session.print(&view, |style| {
        if only_settings { view.settings.clone() } else { render::appliance::details(&view, style) }
    })?;
    Ok(ExitStatus::Ok)
}

fn is_silence(failure: &Failure) -> bool {
    matches!(failure.status(), ExitStatus::Unavailable | ExitStatus::OutcomeUnknown)
        || failure.code_text() == Some("BE-6032")
}

/// Tries until the machine has kept or undone its settings. Until then it is normal that nobody answers.
async fn confirm(
    session: &mut Session<'_>,
    name: &str,
    trial_id: String,
    timeout: Duration,
) -> Result<(v1::Appliance, String), Failure> {
    let deadline = Instant::now() + timeout;
    session.client = session.client.without_notes();
    loop {
        let request = v1::ConfirmApplianceRequest { name: name.to_owned(), trial_id: trial_id.clone() };
        match send!(session, &change_of(name), ApplianceServiceClient::new, confirm_appliance, request) {
            Ok(appliance) => match appliance.trial.clone().unwrap_or_default() {
                trial if trial.confirmed => return Ok((appliance, format!("{name} keeps the new settings"))),
                trial if trial.undone_because.is_empty() => {}
                trial => {
                    let message = format!("{name} has undone the change: {}", trial.undone_because);
                    return Err(Failure::failed(message).code("BE-6031"));
                }
            },
            Err(failure) if is_silence(&failure) && Instant::now() < deadline => {}
            Err(failure) => return Err(failure),
        }
        sleep(POLL_INTERVAL).await;
    }
}
