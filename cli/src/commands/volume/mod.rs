//! `berth volume`.

mod change;
mod create;
pub(super) mod read;

use crate::client::Channel;
use berth_proto::v1;
use berth_proto::v1::volume_service_client::VolumeServiceClient;

use super::request::command_in;
use super::{Session, WriteOptions, history};
use crate::args::volume::{Verb, VolumeWriteArgs};
use crate::client::MAX_RESPONSE_BYTES;
use crate::exit::ExitStatus;
use crate::failure::Failure;

pub(super) fn service_client(channel: Channel) -> VolumeServiceClient<Channel> {
    VolumeServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}

/// The command that shows a volume.
pub(super) fn check_command(project: &str, name: &str) -> String {
    command_in(project, &format!("volume show {name}"))
}

fn write_options(said: VolumeWriteArgs, project: &str, name: &str) -> WriteOptions {
    let VolumeWriteArgs { expected_uid, expected_revision, request_id } = said;
    WriteOptions::new(request_id.as_deref(), expected_uid, expected_revision, check_command(project, name))
}

pub(super) async fn run(session: Session<'_>, verb: Verb) -> Result<ExitStatus, Failure> {
    match verb {
        Verb::Create(create) => create::run(session, create).await,
        Verb::List { all_projects, boot_disks } => read::list(session, all_projects, boot_disks).await,
        Verb::Show { name, revision: None } => read::show(session, name).await,
        Verb::Show { name, revision: Some(revision) } => {
            history::show_at_revision(session, v1::ObjectKind::Volume, name, revision).await
        }
        Verb::Resize { name, size, writing } => {
            let asked = v1::UpdateVolumeRequest { size_bytes: Some(size.0), ..v1::UpdateVolumeRequest::default() };
            change::update(session, name, asked, writing).await
        }
        Verb::Limit { name, limits, writing } => {
            let asked = v1::UpdateVolumeRequest {
                iops_limit: limits.iops,
                bandwidth_limit_bytes: limits.bandwidth.map(|bytes| bytes.0),
                ..v1::UpdateVolumeRequest::default()
            };
            change::update(session, name, asked, writing).await
        }
        Verb::Move { name, class, host, writing, waiting } => {
            change::relocate(session, name, class, host, writing, waiting).await
        }
        Verb::Protect { name, writing } => change::protect(session, name, true, writing).await,
        Verb::Unprotect { name, writing } => change::protect(session, name, false, writing).await,
        Verb::Delete { name, writing } => change::delete(session, name, writing).await,
    }
}
