//! Sends a file to the host of an import. The host says where to continue, so an upload resumes after any interruption.

use berth_proto::v1;
use berth_view::JobView;

use super::file::ImageFile;
use super::service_client;
use crate::client::{Attempt, Client};
use crate::commands::Session;
use crate::commands::job::wait::poll;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::progress::{Progress, Transfer};

/// Returns when the host has the whole file, or the job has ended.
pub(super) async fn run(session: &mut Session<'_>, job: &JobView, file: &ImageFile) -> Result<(), Failure> {
    let mut progress = Progress::new(session.printer);
    tokio::select! {
        result = send_chunks(&mut session.client, &mut progress, job, file) => result,
        _ = tokio::signal::ctrl_c() => Err(Failure::new(ExitStatus::Interrupted, "the upload was interrupted")
            .hint("repeat the command to continue it, or discard it with 'berth image delete'")),
    }
}

async fn send_chunks(
    client: &mut Client,
    progress: &mut Progress<'_>,
    job: &JobView,
    file: &ImageFile,
) -> Result<(), Failure> {
    let mut transfer = Transfer::new("uploading");
    // None while it is unknown how much the host has.
    let mut offset = None;
    loop {
        let data = offset.map(|offset| file.read_chunk(offset)).transpose()?.unwrap_or_default();
        let request =
            v1::UploadImageRequest { job: job.metadata.uid.clone(), offset: offset.unwrap_or_default(), data };
        let call = |channel, request| async move { service_client(channel).upload_image(request).await };
        let problem = match client.try_call(request, call).await {
            Ok(Attempt::Answered(v1::UploadImageResponse { received_bytes })) => {
                if received_bytes >= file.size {
                    return Ok(());
                }
                offset = Some(received_bytes);
                progress.update_transfer(&job.spec.description, &transfer.measure(received_bytes, file.size));
                continue;
            }
            Ok(Attempt::Retry(message)) => Ok(message),
            Err(failure) => Err(failure),
        };
        // A job that has failed knows the better reason.
        if matches!(poll(client, job, 0).await?, Attempt::Answered(job) if !job.is_running()) {
            return Ok(());
        }
        progress.update_once(&problem?);
        (offset, transfer) = (None, Transfer::new("uploading"));
    }
}
