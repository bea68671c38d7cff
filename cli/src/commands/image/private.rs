//! Images that belong to a project, such as those below the disks of imported VMs.

use berth_model::image::{Image, Sha256Digest};
use berth_proto::v1;
use berth_view::{ImageView, JobView};
use sha2::{Digest as _, Sha256};

use super::file::ImageFile;
use super::{create, get, service_client, upload};
use crate::args::common::JobWaitArgs;
use crate::commands::request::{none_if_not_found, plain_write, send};
use crate::commands::{Session, job};
use crate::failure::Failure;

/// Uploads what the cluster does not have of the file yet.
pub(in crate::commands) async fn ensure(session: &mut Session<'_>, file: &ImageFile) -> Result<ImageView, Failure> {
    let project = session.global.project.clone();
    let name = name_of(file, &project)?;
    if let Some(image) = none_if_not_found(get(session, &name).await)?.filter(|image| !image.spec.sha256.is_empty()) {
        return Ok(image);
    }
    let (write, kind) = plain_write(None, format!("berth image show {name}"));
    let request = v1::ImportImageRequest {
        write,
        name: name.clone(),
        upload_size_bytes: file.size,
        checksum: format!("sha256:{}", file.sha256),
        private_project: project,
        ..Default::default()
    };
    let job = job::from_answer(send!(session, &kind, service_client, import_image, request)?)?;
    check_import(session, &name, &job, Image::PRIVATE_BY_OPERATOR).await?;
    Box::pin(upload::run(session, &job, file)).await?;
    job::wait::finish(session, job, JobWaitArgs::default()).await?;
    get(session, &name).await
}

/// Discards an import that lacks this value of the label, because an earlier release has ignored fields of the request.
pub(in crate::commands) async fn check_import(
    session: &mut Session<'_>,
    name: &str,
    job: &JobView,
    value: &str,
) -> Result<(), Failure> {
    let problem = match job.metadata.labels.get(Image::PRIVATE_LABEL) {
        Some(actual) if actual == value => return Ok(()),
        Some(_) => "the controller would not keep the image",
        None => "the controller would show the disks to all projects",
    };
    create::delete(session, name).await?;
    Err(Failure::failed(problem).hint("upgrade the controllers"))
}

/// The same for a repeated command. Release 0.3 lets everybody use an image who knows its name, and hosts show the digests
/// of their files, so it also depends on some of the data.
fn name_of(file: &ImageFile, project: &str) -> Result<String, Failure> {
    let mut hash = Sha256::new().chain_update(file.sha256.0).chain_update(project);
    for quarter in 0..4 {
        hash.update(file.read_chunk(file.size / 4 * quarter)?);
    }
    Ok(format!("disk-{:.32}", Sha256Digest(hash.finalize().into()).to_string()))
}
