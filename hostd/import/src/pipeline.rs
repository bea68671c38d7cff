//! Stores a source while two threads hash and unpack it.
//!
//! Neither a hash nor a decompressor can be saved, so after a crash both are fed the stored bytes again.

use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender, TrySendError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use berth_model::image::Sha256Digest;
use bytes::{Buf as _, Bytes};

use crate::checksum::Hasher;
use crate::unpack::{Packing, Unpacker};
use crate::work_dir::{CONTAINER_DISK, DECOMPRESSED, MEMBERS, SparseFile, read_pieces};
use crate::{Checksum, Context, ImportError, Phase};

/// Pieces of up to 512 KiB that may wait for each thread: enough to keep it busy for several [`POLL_INTERVAL`]s.
const QUEUE_LENGTH: usize = 32;
/// One piece can expand to gigabytes, so the wait for a thread is interrupted to look for a cancellation.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Content {
    Disk,
    /// A tar archive that may have a file in `/disk`.
    Layer,
}

/// A complete source with the expected checksum.
pub(crate) struct Received {
    /// The uncompressed disk image. It does not exist for a layer without a disk.
    pub(crate) path: PathBuf,
    pub(crate) sha256: Sha256Digest,
    pub(crate) size: u64,
    /// The size before any unpacking, which limits the expansion.
    pub(crate) transferred: u64,
    pub(crate) packing: Packing,
}

pub(crate) struct Pipeline<'a> {
    content: Content,
    source_path: PathBuf,
    output_path: PathBuf,
    source: SparseFile<'a>,
    hasher: Worker<'a, Sha256Digest>,
    unpacker: Worker<'a, Packing>,
}

impl<'a> Pipeline<'a> {
    /// Opens or creates a file of the work directory, and processes what it already contains.
    pub(crate) fn open(
        Context { job, settings, dir }: Context<'a>,
        name: &str,
        content: Content,
        checksum: Option<&Checksum>,
    ) -> Result<Self, ImportError> {
        let output = match content {
            Content::Disk => DECOMPRESSED,
            Content::Layer => CONTAINER_DISK,
        };
        dir.remove(&[output, MEMBERS])?;
        let mut hasher = Hasher::new(checksum);
        let hasher = Worker::start(job.cancel, move |pieces, _| {
            for piece in pieces {
                hasher.update(&piece);
            }
            hasher.finish()
        })?;
        let (source_path, output_path, thread_settings) = (dir.path(name), dir.path(output), settings.clone());
        let unpacker = Worker::start(job.cancel, move |pieces, stop| {
            let input = PieceReader { pieces, current: Bytes::new() };
            Unpacker::new(&source_path, &output_path, &thread_settings, stop).unpack(input, content)
        })?;
        let source = SparseFile::open(&dir.path(name), settings)?;
        let length = source.length();
        let mut pipeline =
            Self { content, source_path: dir.path(name), output_path: dir.path(output), source, hasher, unpacker };
        read_pieces(&File::open(dir.path(name))?, 0, length, |piece, done| {
            pipeline.process(Bytes::copy_from_slice(piece))?;
            job.report(Phase::Unpacking, done, Some(length))
        })?;
        Ok(pipeline)
    }

    pub(crate) fn length(&self) -> u64 {
        self.source.length()
    }

    pub(crate) fn append(&mut self, piece: Bytes) -> Result<(), ImportError> {
        self.source.append(&piece)?;
        self.process(piece)
    }

    fn process(&mut self, piece: Bytes) -> Result<(), ImportError> {
        self.hasher.send(piece.clone())?;
        self.unpacker.send(piece)
    }

    pub(crate) fn finish(mut self) -> Result<Received, ImportError> {
        let (sha256, packing) = (self.hasher.finish()?, self.unpacker.finish()?);
        let size = self.length();
        let is_plain = self.content == Content::Disk && packing.is_plain();
        let path = if is_plain { self.source_path } else { self.output_path };
        Ok(Received { path, sha256, size, transferred: size, packing })
    }
}

/// A thread that consumes pieces. It may end before the last one. Dropping it stops the thread.
struct Worker<'a, T> {
    cancel: &'a AtomicBool,
    stop: Arc<AtomicBool>,
    sender: Option<SyncSender<Bytes>>,
    thread: Option<JoinHandle<Result<T, ImportError>>>,
    result: Option<T>,
}

impl<'a, T: Copy + Send + 'static> Worker<'a, T> {
    fn start(
        cancel: &'a AtomicBool,
        run: impl FnOnce(Receiver<Bytes>, &AtomicBool) -> Result<T, ImportError> + Send + 'static,
    ) -> io::Result<Self> {
        let (sender, receiver) = mpsc::sync_channel(QUEUE_LENGTH);
        let stop = Arc::new(AtomicBool::new(false));
        let thread_stop = Arc::clone(&stop);
        let thread = thread::Builder::new().name("import".to_owned()).spawn(move || run(receiver, &thread_stop))?;
        Ok(Self { cancel, stop, sender: Some(sender), thread: Some(thread), result: None })
    }

    fn send(&mut self, mut piece: Bytes) -> Result<(), ImportError> {
        while let Some(sender) = &self.sender {
            match sender.try_send(piece) {
                Ok(()) => break,
                Err(TrySendError::Disconnected(_)) => return self.finish().map(drop),
                Err(TrySendError::Full(returned)) => piece = returned,
            }
            self.pause()?;
        }
        Ok(())
    }

    fn finish(&mut self) -> Result<T, ImportError> {
        self.sender = None;
        while self.thread.as_ref().is_some_and(|thread| !thread.is_finished()) {
            self.pause()?;
        }
        if let Some(thread) = self.thread.take() {
            self.result = Some(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
        }
        Ok(self.result.expect("a pipeline is not used after an error"))
    }

    fn pause(&self) -> Result<(), ImportError> {
        thread::sleep(POLL_INTERVAL);
        if self.cancel.load(Ordering::Relaxed) { Err(ImportError::Cancelled) } else { Ok(()) }
    }
}

impl<T> Drop for Worker<'_, T> {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.sender = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join(); // the result of an abandoned source is irrelevant
        }
    }
}

struct PieceReader {
    pieces: Receiver<Bytes>,
    current: Bytes,
}

impl Read for PieceReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty() {
            let Ok(piece) = self.pieces.recv() else { return Ok(0) };
            self.current = piece;
        }
        let length = buffer.len().min(self.current.len());
        self.current.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}
