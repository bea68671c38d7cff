//! Imports a disk image: downloads, verifies and unpacks it, and converts it to qcow2 in a sandbox.
//!
//! All functions block. A job's only state is its work directory, so [`import`] continues after a crash when it is
//! called again. The caller moves the result away, records it, and then removes the directory.

mod archive;
mod checksum;
mod compression;
mod convert;
mod download;
mod error;
mod pipeline;
mod registry;
mod sandbox;
mod secret;
mod unpack;
mod work_dir;

use std::fmt;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use berth_diskformat::ImageFormat;
pub use berth_diskformat::source::SourceFormat;
pub use berth_http::{AddressGuard, HttpError, HttpSettings};
pub use berth_interchange::archive::Kind as ArchiveKind;
use berth_model::Bytes;
use berth_model::image::Sha256Digest;
pub use berth_model::storage::Checksum;

pub use crate::compression::Compression;
pub use crate::error::ImportError;
use crate::pipeline::{Content, Pipeline};
use crate::work_dir::{SOURCE, SparseFile, WorkDir};

/// The configuration of a host.
#[derive(Clone, Debug)]
pub struct Settings {
    pub http: HttpSettings,
    pub guard: AddressGuard,
    /// The user of the converter if the daemon is root. If it does not exist, `nobody` is used.
    pub user: String,
    /// Limit of a source and of its virtual size.
    pub max_size: Bytes,
    /// Free space that imports leave to running VMs.
    pub reserve: Bytes,
    /// Data other than zeros may expand to this size plus 200 times the size of the source.
    pub expansion_allowance: Bytes,
    /// The converter gets this time, plus a second for each 2 MiB of its input.
    pub convert_timeout: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            http: HttpSettings::default(),
            guard: AddressGuard::default(),
            user: "berth-import".to_owned(),
            max_size: Bytes::gib(2048),
            reserve: Bytes::gib(1),
            expansion_allowance: Bytes::gib(1),
            convert_timeout: Duration::from_secs(600),
        }
    }
}

impl Settings {
    /// Real images compress less than 10 to 1 apart from zeros; gzip reaches 1,000 and zstd 30,000.
    fn expansion_limit(&self, source_size: u64) -> u64 {
        self.expansion_allowance.0.saturating_add(source_size.saturating_mul(200))
    }

    fn check_size(&self, size: u64) -> Result<(), ImportError> {
        if size > self.max_size.0 {
            return Err(ImportError::Refused(format!(
                "it is larger than the limit of {}; if that is intended, raise images.max_size in the host's \
                 configuration",
                self.max_size
            )));
        }
        Ok(())
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Source {
    /// A URL and then its mirrors.
    Url { urls: Vec<String> },
    /// A container disk: `[docker://|http://]registry/repository[:tag][@digest]`.
    Registry { reference: String },
    /// The file that [`append_upload`] wrote.
    Upload { size: u64 },
}

pub struct Job<'a> {
    pub source: Source,
    /// Of the file as it is published, before decompression; for a container disk, of the file in `/disk`.
    pub checksum: Option<Checksum>,
    /// Header lines for the origin of the first URL, or credentials for the registry.
    pub secret: Option<&'a [u8]>,
    /// Used by this job alone. It is created if it does not exist.
    pub work_dir: &'a Path,
    pub cancel: &'a AtomicBool,
    /// Called for every piece of data, so it must be cheap.
    pub progress: &'a dyn Fn(Progress),
    /// Lets tests crash the daemon between steps.
    pub reached: &'a dyn Fn(Step),
}

impl Job<'_> {
    /// Reports progress, and fails if the job is cancelled.
    fn report(&self, phase: Phase, done: u64, total: Option<u64>) -> Result<(), ImportError> {
        (self.progress)(Progress { phase, done, total });
        if self.cancel.load(Ordering::Relaxed) { Err(ImportError::Cancelled) } else { Ok(()) }
    }
}

impl fmt::Debug for Job<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Job").field("work_dir", &self.work_dir).finish_non_exhaustive()
    }
}

/// Progress within a phase, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Progress {
    pub phase: Phase,
    pub done: u64,
    /// `None` if the server states no length.
    pub total: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    Downloading,
    /// Data that is already in the work directory is hashed and decompressed.
    Unpacking,
    Converting,
    /// The result is hashed and synced.
    Verifying,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// The first bytes of a download are stored.
    Receiving,
    /// The source is complete and verified.
    Received,
    /// The converter is running.
    Converting,
    /// The result is written but not synced.
    Converted,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Imported {
    /// The synced result, in the work directory.
    pub path: PathBuf,
    pub sha256: Sha256Digest,
    /// Raw for a CD and for an uploaded raw disk, otherwise qcow2.
    pub format: ImageFormat,
    pub file_size: Bytes,
    pub virtual_size: Bytes,
    /// Of the same bytes as [`Job::checksum`].
    pub source_sha256: Sha256Digest,
    pub source_size: Bytes,
    pub source_format: SourceFormat,
    pub archive: Option<ArchiveKind>,
    /// Of the whole source.
    pub compression: Option<Compression>,
}

/// What every step needs.
#[derive(Clone, Copy)]
struct Context<'a> {
    job: &'a Job<'a>,
    settings: &'a Settings,
    dir: &'a WorkDir,
}

/// Runs a job. After a failure, the work directory has only what another attempt can continue from.
pub fn import(job: &Job<'_>, settings: &Settings) -> Result<Imported, ImportError> {
    let dir = WorkDir::lock(job.work_dir)?;
    dir.remove_outputs()?;
    run(Context { job, settings, dir: &dir }).inspect_err(|error| {
        let keeps_source = match error {
            ImportError::Checksum { .. } | ImportError::Refused(_) => false,
            // VMs need the space more urgently, but only the user can repeat an upload.
            ImportError::NoSpace { .. } => matches!(job.source, Source::Upload { .. }),
            ImportError::Cancelled
            | ImportError::Busy
            | ImportError::Source(_)
            | ImportError::Converter(_)
            | ImportError::UploadOffset { .. }
            | ImportError::UploadIncomplete { .. }
            | ImportError::Io(_) => true,
        };
        let _ = if keeps_source { dir.remove_outputs() } else { dir.clear() }; // the first error is the one to report
    })
}

fn run(context: Context<'_>) -> Result<Imported, ImportError> {
    let Context { job, dir, .. } = context;
    let read_stored = |name| Pipeline::open(context, name, Content::Disk, job.checksum.as_ref())?.finish();
    let received = match &job.source {
        Source::Url { urls } => download::from_mirrors(context, urls)?,
        Source::Registry { reference } => {
            let layer_size = registry::pull(context, reference)?;
            pipeline::Received { transferred: layer_size, ..read_stored(work_dir::CONTAINER_DISK)? }
        }
        Source::Upload { size } => match work_dir::length(&dir.path(SOURCE))? {
            length if length == *size => read_stored(SOURCE)?,
            length => return Err(ImportError::UploadIncomplete { length, size: *size }),
        },
    };
    (job.reached)(Step::Received);
    convert::convert(context, &received)
}

/// Whether a directory has data from which an import can continue.
pub fn can_resume(work_dir: &Path) -> bool {
    work_dir::is_current(work_dir).unwrap_or(false)
}

/// How many bytes of an upload have arrived.
pub fn upload_length(work_dir: &Path) -> Result<u64, ImportError> {
    Ok(if work_dir::is_current(work_dir)? { work_dir::length(&work_dir.join(SOURCE))? } else { 0 })
}

/// Appends to an upload and returns its new length. `offset` must be its present length.
pub fn append_upload(work_dir: &Path, offset: u64, data: &[u8], settings: &Settings) -> Result<u64, ImportError> {
    let dir = WorkDir::lock(work_dir)?;
    let mut file = SparseFile::open(&dir.path(SOURCE), settings)?;
    if offset != file.length() {
        return Err(ImportError::UploadOffset { offset, length: file.length() });
    }
    if !data.is_empty() && dir.path(SOURCE).metadata()?.nlink() > 1 {
        return Err(ImportError::Source("the upload is imported already; create another image".to_owned()));
    }
    file.append(data)?;
    Ok(file.length())
}
