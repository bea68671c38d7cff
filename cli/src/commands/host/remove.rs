//! `berth host remove`.

use berth_proto::v1;

use super::super::{Session, WriteOptions};
use super::{service_client, update};
use crate::args::Output;
use crate::args::common::ObjectArgs;
use crate::exit::ExitStatus;
use crate::failure::Failure;

pub(in crate::commands) async fn run(
    mut session: Session<'_>,
    host: ObjectArgs,
    never_returns: bool,
) -> Result<ExitStatus, Failure> {
    let WriteOptions { write, request_kind } = update::write_options(&host);
    let request = v1::RemoveHostRequest { write: Some(write), name: host.name.clone(), never_returns };
    let answer =
        session
            .client
            .call(&request_kind, request, |channel, request| async move {
                service_client(channel).remove_host(request).await
            })
            .await?;
    for lost in &answer.lost {
        session.printer.print_warning(&format!("lost with host {}: {lost}", host.name));
    }
    if session.global.output == Output::Table {
        session.printer.print_data(&format!("removed host {}\n", host.name))?;
    }
    Ok(ExitStatus::Ok)
}
