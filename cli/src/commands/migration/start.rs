//! `berth vm migrate`.

use berth_proto::v1;
use berth_view::migration::ForecastView;

use super::{from_answer, service_client, wait};
use crate::args::Output;
use crate::args::migration::Migrate;
use crate::client::RequestKind;
use crate::commands::request::{command_in, object_write, send};
use crate::commands::{Session, require_field};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

pub(in crate::commands) async fn run(mut session: Session<'_>, args: Migrate) -> Result<ExitStatus, Failure> {
    let Migrate { object, to, paused, priority, dry_run, waiting } = args;
    let project = session.global.project.clone();
    let (write, kind) = object_write(&object, command_in(&project, &format!("migration list --vm {}", object.name)));
    let method = if paused { v1::MigrationMethod::Paused } else { v1::MigrationMethod::Live };
    let (name, host) = (object.name.clone(), to.unwrap_or_default());
    let request = v1::MigrateVmRequest { write, project, name, host, method: method.into(), priority, dry_run };
    if dry_run {
        let answer = send!(session, &RequestKind::Read, service_client, migrate_vm, request)?;
        let forecast = ForecastView::new(object.name, require_field(answer.forecast, "forecast")?);
        session.print(&forecast, |style| render::migration::forecast(&forecast, style))?;
        return Ok(if forecast.can_migrate { ExitStatus::Ok } else { ExitStatus::Failed });
    }
    let migration = from_answer(send!(session, &kind, service_client, migrate_vm, request)?)?;
    let migration = wait::until_ended(&mut session, migration, waiting).await?;
    let outcome = wait::check_outcome(&migration);
    // Programs get the migration also if it has failed; for people, the error says it all.
    if outcome.is_ok() || session.global.output != Output::Table {
        session.print(&migration, |_| render::migration::summary(&migration))?;
    }
    outcome.map(|()| ExitStatus::Ok)
}
