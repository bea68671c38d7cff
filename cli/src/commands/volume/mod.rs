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

fn write_options(write_args: VolumeWriteArgs, project: &str, name: &str) -> WriteOptions {
    let VolumeWriteArgs { expected_uid, expected_revision, request_id } = write_args;
    WriteOptions::new(request_id.as_deref(), expected_uid, expected_revision, check_command(project, name))
}

pub(super) async fn run(session: Session<'_>, verb: Verb) -> Result<ExitStatus, Failure> {
    match verb {
        Verb::Create(create) => create::run(session, create).await,
        Verb::List { list, boot_disks } => read::list(session, list, boot_disks).await,
        Verb::Show { name, revision: None } => read::show(session, name).await,
        Verb::Show { name, revision: Some(revision) } => {
            history::show_at_revision(session, v1::ObjectKind::Volume, name, revision).await
        }
        Verb::Resize { name, size, write_args } => {
            let changes = v1::UpdateVolumeRequest { size_bytes: Some(size.0), ..v1::UpdateVolumeRequest::default() };
            change::update(session, name, changes, write_args).await
        }
        Verb::Limit { name, limits, write_args } => {
            let changes = v1::UpdateVolumeRequest {
                iops_limit: limits.iops,
                bandwidth_limit_bytes: limits.bandwidth.map(|bytes| bytes.0),
                ..v1::UpdateVolumeRequest::default()
            };
            change::update(session, name, changes, write_args).await
        }
        Verb::Move { name, class, host, write_args, waiting } => {
            change::relocate(session, name, class, host, write_args, waiting).await
        }
        Verb::Protect { name, write_args } => change::protect(session, name, true, write_args).await,
        Verb::Unprotect { name, write_args } => change::protect(session, name, false, write_args).await,
        Verb::Exclude { name, write_args } => change::update(session, name, exclusion(true), write_args).await,
        Verb::Include { name, write_args } => change::update(session, name, exclusion(false), write_args).await,
        Verb::Delete { name, write_args } => change::delete(session, name, write_args).await,
    }
}

fn exclusion(is_excluded: bool) -> v1::UpdateVolumeRequest {
    v1::UpdateVolumeRequest { exclude_from_backups: Some(is_excluded), ..Default::default() }
}
