//! `berth image create`.
//!
//! In release 0.1, `--file` only registered the digest of a file, which operators copied to the hosts before or afterwards.
//! So a file that hosts can use as it is keeps its digest, and is registered whenever an upload is needless or impossible.

use berth_model::image::ImageSpec;
use berth_proto::v1;

use super::file::ImageFile;
use super::{get, service_client, upload};
use crate::args::image::Create;
use crate::commands::request::{none_if_rejected, plain_write, qualified_secret, send};
use crate::commands::{Session, host, job, require_field};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;
use crate::view::{ImageView, JobView};

pub(in crate::commands) async fn run(
    mut session: Session<'_>,
    create: Create,
    file: Option<ImageFile>,
) -> Result<ExitStatus, Failure> {
    let session = &mut session;
    match (file, create.sha256.zip(create.size)) {
        (Some(file), _) => Box::pin(create_from_file(session, &create, &file)).await?,
        (None, Some((sha256, virtual_size))) => register(session, &create, ImageSpec { sha256, virtual_size }).await?,
        (None, None) => {
            let job = start_import(session, &create, None).await?;
            finish_import(session, &create, job).await?;
        }
    }
    Ok(ExitStatus::Ok)
}

async fn create_from_file(session: &mut Session<'_>, create: &Create, file: &ImageFile) -> Result<(), Failure> {
    if create.no_upload {
        let spec = file.spec().map_err(|failure| failure.hint("omit --no-upload, so that a host converts it"))?;
        return register(session, create, spec).await;
    }
    if let Ok(spec) = file.spec()
        && !needs_upload(session, &create.name, spec).await?
    {
        return register(session, create, spec).await;
    }
    let job = match (start_import(session, create, Some(file)).await, file.spec()) {
        (Ok(job), _) => job,
        (Err(failure), Ok(spec))
            if failure.status() == ExitStatus::Failed && failure.code_text() != Some("BE-2001") =>
        {
            register(session, create, spec).await?;
            session.printer.print_note(&format!("warning: the file was not uploaded: {failure}"));
            return Ok(());
        }
        (Err(failure), _) => return Err(failure),
    };
    Box::pin(upload::run(session, &job, file)).await?;
    finish_import(session, create, job).await
}

/// Whether a host could receive the file, and none has it.
async fn needs_upload(session: &mut Session<'_>, name: &str, spec: ImageSpec) -> Result<bool, Failure> {
    // A repeated command sends the same request as the first: it continues the upload, and may have the same request ID.
    if let Some(image) = none_if_rejected(get(session, name).await)? {
        return Ok(image.status.import.is_some());
    }
    let Some((hosts, _)) = none_if_rejected(host::list::fetch(session).await)? else { return Ok(true) };
    let alive: Vec<_> = hosts.iter().filter(|host| host.status.liveness == "Alive").collect();
    let (sha256, mut copies) = (spec.sha256.to_string(), alive.iter().flat_map(|host| &host.status.images));
    Ok(!alive.is_empty() && !copies.any(|copy| copy.sha256 == sha256 && copy.refused.is_none()))
}

async fn register(session: &mut Session<'_>, create: &Create, spec: ImageSpec) -> Result<(), Failure> {
    let (write, kind) = plain_write(create.request_id.as_deref(), format!("berth image show {}", create.name));
    let request = v1::CreateImageRequest {
        write,
        name: create.name.clone(),
        spec: Some(v1::ImageSpec { sha256: spec.sha256.to_string(), virtual_size_bytes: spec.virtual_size.0 }),
        ..v1::CreateImageRequest::default()
    };
    let answer = send!(session, &kind, service_client, create_image, request)?;
    let image = ImageView::from(require_field(answer.image, "image")?);
    if image.status.copies.is_empty() {
        session.printer.print_note(&format!(
            "no host has reported the image file yet; copy it to the image directory of a host, with the file name {}. \
             A host reports a new file after about 2 seconds, plus the time to verify its digest",
            image.spec.sha256
        ));
    }
    session.print(&image, |_| created_line(&image))
}

async fn start_import(
    session: &mut Session<'_>,
    create: &Create,
    file: Option<&ImageFile>,
) -> Result<JobView, Failure> {
    let (write, kind) = plain_write(create.request_id.as_deref(), format!("berth image show {}", create.name));
    let checksum = match file {
        Some(file) => format!("sha256:{}", file.sha256),
        None => create.checksum.as_ref().map(ToString::to_string).unwrap_or_default(),
    };
    let request = v1::ImportImageRequest {
        write,
        name: create.name.clone(),
        urls: create.urls.clone(),
        registry: create.registry.clone().unwrap_or_default(),
        upload_size_bytes: file.map_or(0, |file| file.size),
        checksum,
        secret: create
            .secret
            .clone()
            .map(|secret| qualified_secret(&session.global.project, secret))
            .unwrap_or_default(),
        ..v1::ImportImageRequest::default()
    };
    job::from_answer(send!(session, &kind, service_client, import_image, request)?)
}

async fn finish_import(session: &mut Session<'_>, create: &Create, job: JobView) -> Result<(), Failure> {
    let job = job::wait::finish(session, job, create.waiting).await?;
    if let Some(file) = job.status.received.as_ref().filter(|_| create.checksum.is_none() && !create.urls.is_empty()) {
        session.printer.print_note(&format!("no checksum was given; the downloaded file has sha256:{}", file.sha256));
    }
    let image = get(session, &create.name).await?;
    session.print(&image, |_| if job.is_running() { render::job::summary(&job) } else { created_line(&image) })
}

fn created_line(image: &ImageView) -> String {
    format!("created image {}: sha256 {}, size {}\n", image.metadata.name, image.spec.sha256, image.spec.virtual_size)
}
