//! Converts a received source to qcow2, then checks, hashes and syncs the result.
//!
//! A qcow2 source is converted too: the result has no compressed clusters, snapshots or bitmaps, and its tables were
//! written on this host. Clusters are written in order, so the same source gives the same digest.
//!
//! Two sources stay as they are: a CD, and an upload that VMs can use directly. Users of `berth image create --file`
//! rely on the image having the digest of their file.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::os::unix::process::ExitStatusExt as _;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use berth_diskformat::source::{Blocks, SourceImage, inspect};
use berth_diskformat::{ImageFormat, read_image_header};
use berth_model::Bytes;
use serde_json::json;

use crate::checksum::Hasher;
use crate::pipeline::Received;
use crate::sandbox::{INPUT, OUTPUT, Sandbox};
use crate::work_dir::{DECOMPRESSED, EXTRACTED, MEMBERS, RESULT, SparseFile, read_pieces, reserve_reached};
use crate::{Context, ImportError, Imported, Phase, Source, SourceFormat, Step};

/// How often progress, free space and cancellation are checked, and the result is flushed.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The slowest conversion that does not time out, in bytes of input per second.
const MIN_RATE: u64 = 2 << 20;

pub(crate) fn convert(context: Context<'_>, received: &Received) -> Result<Imported, ImportError> {
    let Context { job, settings, dir } = context;
    dir.remove(&[MEMBERS])?;
    let input = File::open(&received.path)?;
    let source = inspect(&input)?;
    settings.check_size(source.virtual_size.0)?;
    let path = dir.path(RESULT);
    let is_plain_upload = matches!(job.source, Source::Upload { .. }) && received.packing.is_plain();
    let unchanged = read_image_header(&input).ok().filter(|_| is_plain_upload || source.format == SourceFormat::Iso);
    let format = if let Some(header) = &unchanged {
        fs::hard_link(&received.path, &path)?;
        header.format
    } else {
        File::create_new(&path)?;
        ImageFormat::Qcow2
    };
    let output = File::open(&path)?;
    let sha256 = std::thread::scope(|scope| {
        let (writing, written) = mpsc::sync_channel(0);
        let output = &output;
        let flusher = std::thread::Builder::new().spawn_scoped(scope, move || flush(output, &written))?;
        if unchanged.is_none() {
            run_converter(context, input, &source, output, received.transferred)?;
        }
        output.set_permissions(Permissions::from_mode(0o644))?;
        (job.reached)(Step::Converted);
        drop(writing);
        let mut hasher = Hasher::new(None);
        let is_source = unchanged.is_some() && received.packing.is_plain();
        if !is_source {
            let length = output.metadata()?.len();
            read_pieces(output, 0, length, |piece, done| {
                hasher.update(piece);
                job.report(Phase::Verifying, done, Some(length))
            })?;
        }
        flusher.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        if is_source { Ok(received.sha256) } else { hasher.finish() }
    })?;
    // The converter is not trusted either.
    let header = read_image_header(&output)?;
    if header.format != format || header.virtual_size.0.abs_diff(source.virtual_size.0) >= 512 {
        return Err(ImportError::Refused("its headers disagree about its size; export it again".to_owned()));
    }
    dir.remove(&[DECOMPRESSED, EXTRACTED])?;
    Ok(Imported {
        path,
        sha256,
        format,
        file_size: Bytes(output.metadata()?.len()),
        virtual_size: header.virtual_size,
        source_sha256: received.sha256,
        source_size: Bytes(received.size),
        source_format: source.format,
        archive: received.packing.archive,
        compression: received.packing.compression,
    })
}

/// Flushes the result while it is written, so that little is left when `written` is closed.
fn flush(output: &File, written: &Receiver<()>) -> io::Result<()> {
    while written.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        output.sync_data()?;
    }
    output.sync_all()
}

fn run_converter(
    context: Context<'_>,
    input: File,
    source: &SourceImage,
    output: &File,
    transferred: u64,
) -> Result<(), ImportError> {
    let Context { job, settings, dir } = context;
    let (input, format) = match &source.blocks {
        Some(blocks) => (extract(context, &input, blocks, source.virtual_size.0)?, SourceFormat::Raw),
        None => (input, source.format),
    };
    let metadata = input.metadata()?;
    let total = metadata.len().min(metadata.blocks() * 512);
    let timeout = settings.convert_timeout + Duration::from_secs(total / MIN_RATE);
    let (space, expansion) = (dir.usable_space(settings.reserve)?, settings.expansion_limit(transferred));
    let sandbox = Sandbox {
        user: &settings.user,
        input: &input,
        output,
        max_output_bytes: space.min(expansion),
        // Only a backstop for the timeout: QEMU decompresses on up to four threads.
        cpu_time: timeout.saturating_mul(8),
    };
    let mut process = sandbox
        .start(&["qemu-img", "convert", "-O", "qcow2", &input_name(format), OUTPUT])
        .map_err(|error| ImportError::Converter(format!("cannot start the sandbox of qemu-img: {error}")))?;
    let started = Instant::now();
    (job.reached)(Step::Converting);
    let (status, message) = loop {
        job.report(Phase::Converting, bytes_read(process.id()).unwrap_or(0).min(total), Some(total))?;
        dir.usable_space(settings.reserve)?;
        if started.elapsed() >= timeout {
            let reason = format!("qemu-img did not finish within {} s; check the host's load", timeout.as_secs());
            return Err(ImportError::Converter(reason));
        }
        if let Some(end) = process.wait(POLL_INTERVAL)? {
            break end;
        }
    };
    if status.success() {
        return Ok(());
    }
    Err(if status.signal() == Some(nix::libc::SIGXFSZ) || message.contains("File too large") {
        if space < expansion { reserve_reached(settings.reserve) } else { ImportError::expansion(transferred) }
    } else if message.contains("No space left") || message.contains("quota exceeded") {
        ImportError::disk_full()
    } else if status.signal().is_some() {
        ImportError::Converter(format!("qemu-img was killed ({message}); try again"))
    } else if status.code() == Some(1) && message.contains("qemu-img: ") {
        let message = message.replace(&input_name(format), "the source");
        ImportError::Refused(format!("it cannot be converted ({message}); export it again"))
    } else {
        ImportError::Converter(format!("{message}; check that qemu-utils is installed"))
    })
}

/// Names the driver, so that QEMU does not guess, and switches off backing files, whatever the header says.
fn input_name(format: SourceFormat) -> String {
    let mut options = match format {
        SourceFormat::Raw | SourceFormat::Iso => json!({"driver": "raw"}),
        SourceFormat::Qcow2 => json!({"driver": "qcow2", "backing": null}),
        SourceFormat::Vmdk => json!({"driver": "vmdk", "backing": null}),
        // The size from the geometry is rounded down, which would cut off the end of the disk.
        SourceFormat::Vhd => json!({"driver": "vpc", "force_size_calc": "current_size"}),
        SourceFormat::Vdi => json!({"driver": "vdi"}),
        SourceFormat::Vhdx => json!({"driver": "vhdx"}),
    };
    options["file"] = json!({"driver": "file", "filename": INPUT});
    format!("json:{options}")
}

/// Copies the blocks of a source into a raw file.
fn extract(context: Context<'_>, input: &File, blocks: &Blocks, size: u64) -> Result<File, ImportError> {
    let path = context.dir.path(EXTRACTED);
    let mut raw = SparseFile::open(&path, context.settings)?;
    for &(disk_offset, file_offset) in &blocks.offsets {
        raw.extend_to(disk_offset)?;
        read_pieces(input, file_offset, blocks.size.min(size - disk_offset), |piece, done| {
            raw.append(piece)?;
            context.job.report(Phase::Unpacking, disk_offset + done, Some(size))
        })?;
    }
    raw.extend_to(size)?;
    Ok(File::open(path)?)
}

/// The kernel's count serves as progress, because the converter's standard output carries its output file.
fn bytes_read(pid: u32) -> Option<u64> {
    let counters = fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
    counters.lines().find_map(|line| line.strip_prefix("rchar: "))?.parse().ok()
}
