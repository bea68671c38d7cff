//! `berth snapshot export`. The file gets its final name only when it is complete and its checksum is correct.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use berth_model::image::Sha256Digest;
use berth_proto::v1;
use serde::Serialize;
use sha2::{Digest as _, Sha256};
use tempfile::NamedTempFile;

use super::{get, service_client};
use crate::args::snapshot::Export;
use crate::client::{self, Attempt, AttemptError, Client};
use crate::commands::Session;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::progress::{Progress, Transfer};
use crate::render::data_size;

/// A stream without progress or data for this long is opened again.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Serialize, Debug)]
pub(in crate::commands) struct ExportView {
    pub(in crate::commands) file: String,
    pub(in crate::commands) bytes: u64,
    sha256: String,
}

#[derive(Clone, Copy)]
pub(in crate::commands) enum Part<'a> {
    /// Empty for the only one.
    Disk(&'a str),
    /// In the file systems of a backup.
    Path(&'a [u8]),
}

/// The part of the file that has arrived.
struct Download<'a> {
    file: &'a File,
    /// The final name, for messages.
    path: &'a Path,
    received: u64,
    hash: Sha256,
    /// SHA-256 of the whole file; empty before the first data.
    expected: String,
}

pub(super) async fn run(session: &mut Session<'_>, args: Export) -> Result<(), Failure> {
    let Export { name, file: path, volume, force } = args;
    check_target(&path, force)?;
    // The download waits for controllers without a limit, which is only right if there are any.
    get(session, &name).await?;
    let view = save(session, &name, Part::Disk(volume.as_deref().unwrap_or_default()), &path, force).await?;
    session.print(&view, |_| format!("wrote {}: qcow2, {}, sha256 {}\n", view.file, data_size(view.bytes), view.sha256))
}

pub(in crate::commands) async fn save(
    session: &mut Session<'_>,
    name: &str,
    part: Part<'_>,
    path: &Path,
    force: bool,
) -> Result<ExportView, Failure> {
    let partial = create_partial(path)?;
    let view = tokio::select! {
        result = download(session, name, part, partial.as_file(), path) => result?,
        _ = tokio::signal::ctrl_c() => return Err(Failure::new(ExitStatus::Interrupted, "interrupted; no file was written")),
    };
    persist(partial, path, force).map(|()| view)
}

/// A file beside `path` that is removed unless it is passed to [`persist`].
pub(in crate::commands) fn create_partial(path: &Path) -> Result<NamedTempFile, Failure> {
    let created = tempfile::Builder::new().prefix("berth-export-").suffix(".partial").tempfile_in(directory_of(path));
    created.map_err(|error| write_failure(path, &error))
}

pub(in crate::commands) fn persist(partial: NamedTempFile, path: &Path, force: bool) -> Result<(), Failure> {
    let failed = |error| write_failure(path, &error);
    partial.as_file().sync_all().map_err(failed)?;
    let renamed = if force { partial.persist(path) } else { partial.persist_noclobber(path) };
    renamed.map_err(|error| failed(error.error))?;
    File::open(directory_of(path)).and_then(|dir| dir.sync_all()).map_err(failed)
}

pub(in crate::commands) fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."))
}

/// Writes a part of a snapshot into an empty file, and verifies it. `path` is for messages.
pub(super) async fn download(
    session: &mut Session<'_>,
    name: &str,
    part: Part<'_>,
    file: &File,
    path: &Path,
) -> Result<ExportView, Failure> {
    let request = v1::ExportSnapshotRequest {
        consistency: session.consistency(),
        project: session.global.project.clone(),
        name: name.into(),
        volume: if let Part::Disk(volume) = part { volume.into() } else { String::new() },
        path: if let Part::Path(path) = part { path.into() } else { Vec::new() },
        export_id: client::request_id(None),
        offset: 0,
    };
    let mut download = Download::new(file, path);
    download.receive(&mut session.client, &mut Progress::new(session.printer), &request).await?;
    download.verify()
}

pub(in crate::commands) fn check_target(path: &Path, force: bool) -> Result<(), Failure> {
    let name = path.display();
    match path.symlink_metadata() {
        Ok(found) if !found.is_file() => {
            Err(Failure::usage(format!("{name} exists and is not a regular file")).hint("name a new file"))
        }
        Ok(_) if !force => {
            Err(Failure::usage(format!("{name} already exists"))
                .hint("choose another name, or replace it with --force"))
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound || name.to_string().ends_with('/') => {
            Err(write_failure(path, &error))
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

pub(in crate::commands) fn write_failure(path: &Path, error: &io::Error) -> Failure {
    Failure::failed(format!("cannot write {}: {error}", path.display()))
}

impl<'a> Download<'a> {
    fn new(file: &'a File, path: &'a Path) -> Self {
        Self { file, path, received: 0, hash: Sha256::new(), expected: String::new() }
    }

    /// Opens streams until the whole file has arrived.
    async fn receive(
        &mut self,
        client: &mut Client,
        progress: &mut Progress<'_>,
        request: &v1::ExportSnapshotRequest,
    ) -> Result<(), Failure> {
        let subject = format!("export {}", request.name);
        loop {
            let request = v1::ExportSnapshotRequest { offset: self.received, ..request.clone() };
            let call = |channel, request| async move { service_client(channel).export_snapshot(request).await };
            let mut stream = match client.try_call(request, call).await? {
                Attempt::Answered(stream) => stream,
                Attempt::Retry(message) => {
                    progress.update_once(&message);
                    continue;
                }
            };
            let mut transfer = Transfer::new("downloading");
            let error = loop {
                let chunk = match tokio::time::timeout(CHUNK_TIMEOUT, stream.message()).await {
                    Ok(Ok(Some(chunk))) => chunk,
                    Ok(Ok(None)) => break AttemptError::closed_without_reason(),
                    Ok(Err(status)) => break AttemptError::from_status(&status),
                    Err(_) => break AttemptError::Timeout,
                };
                if chunk.sha256.is_empty() {
                    if let Some(state) = chunk.progress {
                        progress.update_transfer(&subject, &state.into());
                    }
                    continue;
                }
                // A host that has lost the prepared file writes a new one, whose bytes may be in another order.
                if self.received > 0 && chunk.sha256 != self.expected {
                    *self = Self::new(self.file, self.path);
                    self.file.set_len(0).map_err(|error| write_failure(self.path, &error))?;
                    break AttemptError::closed_by_server("the host has prepared a new file".into());
                }
                self.file.write_all_at(&chunk.data, self.received).map_err(|error| write_failure(self.path, &error))?;
                self.hash.update(&chunk.data);
                self.received += chunk.data.len() as u64;
                self.expected = chunk.sha256;
                if self.received >= chunk.size_bytes {
                    // The end of the stream lets the host remove its file.
                    let _ = tokio::time::timeout(client::ATTEMPT_TIMEOUT, stream.message()).await;
                    return Ok(());
                }
                progress.update_transfer(&subject, &transfer.measure(self.received, chunk.size_bytes));
            };
            progress.update_once(&client.prepare_retry(&error).await?);
        }
    }

    fn verify(self) -> Result<ExportView, Failure> {
        let sha256 = Sha256Digest(self.hash.finalize().into()).to_string();
        if sha256 != self.expected {
            let message =
                format!("the download has the SHA-256 {sha256} instead of {}; no file was written", self.expected);
            return Err(Failure::failed(message).code("BE-6040").hint("repeat the command"));
        }
        Ok(ExportView { file: self.path.display().to_string(), bytes: self.received, sha256 })
    }
}
