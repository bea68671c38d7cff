//! `berth image delete`.

use berth_proto::v1;

use super::super::{Session, WriteOptions};
use super::service_client;
use crate::args::Output;
use crate::exit::ExitStatus;
use crate::failure::Failure;

pub(in crate::commands) async fn run(
    mut session: Session<'_>,
    name: String,
    request_id: Option<String>,
) -> Result<ExitStatus, Failure> {
    let WriteOptions { write, request_kind } =
        WriteOptions::new(request_id.as_deref(), None, None, format!("berth image show {name}"));
    let request = v1::DeleteImageRequest { write: Some(write), name: name.clone() };
    session
        .client
        .call(
            &request_kind,
            request,
            |channel, request| async move { service_client(channel).delete_image(request).await },
        )
        .await?;
    if session.global.output == Output::Table {
        session
            .printer
            .print_data(&format!("deleted image {name}; hosts keep its file until they need the space\n"))?;
    }
    Ok(ExitStatus::Ok)
}
