//! `berth image create`.
//!
//! In release 0.1, `--file` only registered the digest of a file, which operators copied to the hosts before or afterwards.
//! So a file that hosts can use as it is keeps its digest, and is registered whenever an upload is needless or impossible.
//! The same command uploads the file of such an image later.

use std::time::Duration;

use berth_interchange::checksums;
use berth_interchange::package::DiskData;
use berth_model::Name;
use berth_model::image::{Image, ImageSpec};
use berth_model::storage::Checksum;
use berth_proto::v1;
use berth_view::{ImageView, JobView};
use tokio::time::{Instant, sleep};

use super::file::ImageFile;
use super::{get, private, service_client, upload};
use crate::args::common::JobWaitArgs;
use crate::args::image::Create;
use crate::commands::disk_files::{file_failure, interruptible, scratch_dir};
use crate::commands::request::{none_if_not_found, none_if_rejected, plain_write, qualified_secret, send};
use crate::commands::snapshot::temporary::TemporarySnapshot;
use crate::commands::{Session, host, job, require_field};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::printer::Printer;
use crate::{input, render};

/// A host that has just joined reports within this time.
const FIRST_HOST_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// What the hosts that are alive have of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum FileOnHosts {
    Present,
    Missing,
    NoHostAlive,
}

/// Reads the files that the arguments name, before anything is sent.
pub(in crate::commands) async fn read_files(
    create: &mut Create,
    printer: &mut Printer,
) -> Result<Option<ImageFile>, Failure> {
    if let Some(path) = &create.checksum_file {
        let source = create.urls.first().cloned().or_else(|| Some(create.file.as_ref()?.display().to_string()));
        let look_up = || {
            checksums::List::parse(&input::read_limited(path, checksums::MAX_FILE_BYTES as u64)?)?
                .require(&source.unwrap_or_default())
        };
        let subject = format!("cannot use the checksum file {}", path.display());
        create.checksum = Some(look_up().map_err(|error| file_failure(&subject, &error))?);
    }
    match (&create.file, &create.checksum) {
        (None, _) => Ok(None),
        (Some(_), Some(Checksum::File(_))) => Err(Failure::usage("the URL of a checksum file needs --url")
            .hint("download it, and give it to --checksum-file")),
        (Some(path), checksum) => ImageFile::read(path, checksum.as_ref(), printer).await.map(Some),
    }
}

pub(in crate::commands) async fn run(
    mut session: Session<'_>,
    create: Create,
    file: Option<ImageFile>,
) -> Result<ExitStatus, Failure> {
    let session = &mut session;
    if let Some(volume) = &create.from_volume {
        Box::pin(create_from_volume(session, &create, volume)).await?;
        return Ok(ExitStatus::Ok);
    }
    match (file, create.sha256.zip(create.size)) {
        (Some(file), _) => Box::pin(create_from_file(session, &create, &file)).await?,
        (None, Some((sha256, virtual_size))) => register(session, &create, ImageSpec { sha256, virtual_size }).await?,
        (None, None) => {
            let job = start_import(session, &create, &create.name, None).await?;
            finish_import(session, &create, job).await?;
        }
    }
    Ok(ExitStatus::Ok)
}

async fn create_from_volume(session: &mut Session<'_>, create: &Create, volume: &str) -> Result<(), Failure> {
    // Before the long download.
    let name = Name::with_dots(&create.name).map_err(|reason| {
        Failure::failed(format!("image name {:?} is not a valid name: {reason}", create.name)).code("BE-1001")
    })?;
    let is_taken =
        |image: ImageView| !image.spec.sha256.is_empty() || image.status.import.is_some_and(|job| job.is_running());
    if none_if_not_found(get(session, name.as_str()).await)?.is_some_and(is_taken) {
        return Err(Failure::failed(format!("the image {name} or its import exists already"))
            .code("BE-2001")
            .hint("delete it, or choose another name"));
    }
    let snapshot = TemporarySnapshot::with_new_name();
    let file = interruptible(Box::pin(async {
        snapshot.create(session, "", volume).await?;
        let image = snapshot.download(session, "", &scratch_dir()).await?;
        ImageFile::of_disk(session.printer, volume, DiskData::Image(image)).await
    }))
    .await;
    snapshot.delete(session).await;
    let file = file?;
    let job = start_import(session, create, name.as_str(), Some(&file)).await?;
    if let Err(failure) = interruptible(Box::pin(upload::run(session, &job, &file))).await {
        // Without the temporary file, it can never continue.
        delete(session, name.as_str()).await?;
        return Err(failure);
    }
    finish_import(session, create, job).await
}

async fn create_from_file(session: &mut Session<'_>, create: &Create, file: &ImageFile) -> Result<(), Failure> {
    if create.no_upload {
        let spec = file.spec().map_err(|failure| failure.hint("omit --no-upload, so that a host converts it"))?;
        return register(session, create, spec).await;
    }
    if let Ok(spec) = file.spec() {
        match none_if_rejected(get(session, &create.name).await)? {
            // A digest proves no right to a file, so a private image is never only registered.
            image if create.is_private => {
                let project = Some(session.global.project.as_str());
                let same =
                    image.filter(|image| image.owner() == project && image.spec.sha256 == spec.sha256.to_string());
                if same.is_some() && find_file(session, create, spec, same.as_ref()).await? == FileOnHosts::Missing {
                    return Box::pin(supply_file(session, create, file, spec)).await;
                }
            }
            Some(image) if image.spec.sha256 == spec.sha256.to_string() => {
                match find_file(session, create, spec, Some(&image)).await? {
                    FileOnHosts::Missing => return Box::pin(supply_file(session, create, file, spec)).await,
                    FileOnHosts::NoHostAlive => warn_of_no_host(session),
                    FileOnHosts::Present => {}
                }
                // A repeated command sends the same request as the first, because it may have the same request ID.
                if image.status.import.is_none() {
                    return register(session, create, spec).await;
                }
            }
            Some(image) if image.status.import.is_none() => return register(session, create, spec).await,
            Some(_) => {}
            None => match find_file(session, create, spec, None).await? {
                FileOnHosts::Missing => {}
                FileOnHosts::Present => match register(session, create, spec).await {
                    // The hosts may have the file for a private image.
                    Err(failure) if failure.status() == ExitStatus::Denied => {}
                    registered => return registered,
                },
                FileOnHosts::NoHostAlive => {
                    warn_of_no_host(session);
                    return register(session, create, spec).await;
                }
            },
        }
    }
    let job = match (start_import(session, create, &create.name, Some(file)).await, file.spec()) {
        (Ok(job), _) => job,
        (Err(failure), Ok(spec))
            if !create.is_private
                && failure.status() == ExitStatus::Failed
                && failure.code_text() != Some("BE-2001") =>
        {
            register(session, create, spec).await?;
            session
                .printer
                .print_warning(&format!("the file was not uploaded: {failure}; repeat the command to upload it"));
            return Ok(());
        }
        (Err(failure), _) => return Err(failure),
    };
    Box::pin(upload::run(session, &job, file)).await?;
    finish_import(session, create, job).await
}

fn warn_of_no_host(session: &mut Session<'_>) {
    session.printer.print_warning(
        "the file was not uploaded, because no host is alive; VMs with this image wait until you repeat the command",
    );
}

/// Waits a moment if no host is alive. `image` is the one that has this file, if it exists.
async fn find_file(
    session: &mut Session<'_>,
    create: &Create,
    spec: ImageSpec,
    image: Option<&ImageView>,
) -> Result<FileOnHosts, Failure> {
    let presence = |is_present| if is_present { FileOnHosts::Present } else { FileOnHosts::Missing };
    let limit = create.waiting.wait_timeout.map_or(FIRST_HOST_TIMEOUT, |given| given.min(FIRST_HOST_TIMEOUT));
    let (sha256, started) = (spec.sha256.to_string(), Instant::now());
    loop {
        let Some((hosts, _)) = none_if_rejected(host::list::fetch(session).await)? else {
            let mut copies = image.iter().flat_map(|image| &image.status.copies);
            return Ok(presence(copies.any(|copy| copy.refused.is_none())));
        };
        let alive: Vec<_> = hosts.iter().filter(|host| host.status.liveness == "Alive").collect();
        if !alive.is_empty() {
            let mut copies = alive.iter().flat_map(|host| &host.status.images);
            return Ok(presence(copies.any(|copy| copy.sha256 == sha256 && copy.refused.is_none())));
        }
        if create.waiting.no_wait || started.elapsed() >= limit {
            return Ok(FileOnHosts::NoHostAlive);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Uploads the file of an image that exists. An import needs a free name, so it gets one for its duration; hosts store
/// files by their digest, and keep this one for the image.
async fn supply_file(
    session: &mut Session<'_>,
    create: &Create,
    file: &ImageFile,
    spec: ImageSpec,
) -> Result<(), Failure> {
    let name = format!("{}-{:.32}", if create.is_private { "file" } else { "upload" }, spec.sha256.to_string());
    // An interrupted command may have left a finished one, whose file is gone.
    if none_if_not_found(get(session, &name).await)?.is_some_and(|image| !image.spec.sha256.is_empty()) {
        delete(session, &name).await?;
    }
    let not_uploaded =
        |failure: Failure| failure.note(format!("image {} exists, but no host has its file", create.name));
    let job = start_import(session, create, &name, Some(file)).await.map_err(not_uploaded)?;
    Box::pin(upload::run(session, &job, file)).await?;
    // Also with `--no-wait`, because the name must be removed afterwards.
    job::wait::finish(session, job, JobWaitArgs { no_wait: false, ..create.waiting }).await.map_err(not_uploaded)?;
    delete(session, &name).await?;
    let image = get(session, &create.name).await?;
    session.print(&image, |_| format!("uploaded the file of image {}\n", create.name))
}

pub(super) async fn delete(session: &mut Session<'_>, name: &str) -> Result<(), Failure> {
    let (write, kind) = plain_write(None, format!("berth image show {name}"));
    let request = v1::DeleteImageRequest { write, name: name.to_owned() };
    none_if_not_found(send!(session, &kind, service_client, delete_image, request)).map(drop)
}

async fn register(session: &mut Session<'_>, create: &Create, spec: ImageSpec) -> Result<(), Failure> {
    let (write, kind) = plain_write(create.request_id.as_deref(), format!("berth image show {}", create.name));
    let request = v1::CreateImageRequest {
        write,
        name: create.name.clone(),
        spec: Some(v1::ImageSpec { sha256: spec.sha256.to_string(), virtual_size_bytes: spec.virtual_size.0 }),
        labels: create.labels.iter().cloned().collect(),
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
    name: &str,
    file: Option<&ImageFile>,
) -> Result<JobView, Failure> {
    // The user's request ID belongs to the request that creates the image.
    let request_id = create.request_id.as_deref().filter(|_| name == create.name);
    let (write, kind) = plain_write(request_id, format!("berth image show {name}"));
    let checksum = match file {
        Some(file) => format!("sha256:{}", file.sha256),
        None => create.checksum.as_ref().map_or_default(ToString::to_string),
    };
    // The second name for the file of an image must not count against the quota.
    let keep = create.is_private && name == create.name;
    let request = v1::ImportImageRequest {
        write,
        name: name.to_owned(),
        urls: create.urls.clone(),
        registry: create.registry.clone().unwrap_or_default(),
        upload_size_bytes: file.map_or(0, |file| file.size),
        checksum,
        secret: create.secret.clone().map_or_default(|secret| qualified_secret(&session.global.project, secret)),
        labels: create.labels.iter().cloned().collect(),
        refresh: false,
        private_project: if create.is_private { session.global.project.clone() } else { String::new() },
        keep,
    };
    let job = job::from_answer(send!(session, &kind, service_client, import_image, request)?)?;
    if keep {
        private::check_import(session, name, &job, Image::PRIVATE_KEPT).await?;
    }
    Ok(job)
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
