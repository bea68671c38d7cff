//! Offers a disk of a backup over NBD, only for reading.
//!
//! The client may be the QEMU of a guest, so every length that it sends is checked. Chunks are verified as in a restore.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, mpsc};

use bytes::{Buf, BufMut};

use crate::damage::ChunkLoader;
use crate::manifest::Manifest;
use crate::nbd::{Disk, GREETING, REQUEST_MAGIC, command, option, reply, with_length};
use crate::repository::{NEVER_CANCELLED, Store, load_manifest, lock};
use crate::{BackupError, BackupId, Export, Repository};

/// A booting guest comes back to the same chunks many times.
const CACHE_BYTES: u64 = 128 << 20;
/// More than [`CHUNKS_AHEAD`], so that a guest does not wait behind the filling of its disk.
const THREADS: usize = 8;
const CHUNKS_AHEAD: usize = 4;
/// The limit that the protocol advises.
const MAX_READ_BYTES: u32 = 32 << 20;
const MAX_OPTION_BYTES: u32 = 64 << 10;
const FIXED_NEWSTYLE: u16 = 1;
const HAS_FLAGS_AND_READ_ONLY: u16 = 0b11;
const IO_ERROR: u32 = 5;

/// Empty until a thread has loaded the chunk, and locked meanwhile.
type Slot = Arc<Mutex<Vec<u8>>>;

#[derive(Debug)]
pub struct ServedBackup {
    repository: Repository,
    manifest: Manifest,
    /// By index, the most recently used last.
    cache: Mutex<VecDeque<(usize, Slot)>>,
}

struct Request {
    /// None if it only loads a chunk in advance.
    cookie: Option<u64>,
    offset: u64,
    length: u32,
}

impl ServedBackup {
    pub fn open(repository: Repository, id: BackupId) -> Result<Self, BackupError> {
        let (manifest, _) = load_manifest(&*repository.open(&NEVER_CANCELLED)?, id)?;
        Ok(Self { repository, manifest, cache: Mutex::default() })
    }

    /// Writes zeros to an overlay wherever the backup has no data, so that those parts need not be read to fill it.
    pub fn mark_empty_parts(&self, overlay: &Export) -> Result<(), BackupError> {
        const STEP: usize = 1 << 30;
        let (mut disk, layout, mut start) = (Disk::connect(overlay, None)?, self.manifest.layout, 0);
        for end in self.manifest.chunks.iter().map(|(index, _)| layout.offset(*index)).chain([layout.size]) {
            for offset in (start..end).step_by(STEP) {
                disk.write_zeros(offset, usize::try_from(end - offset).unwrap_or(STEP).min(STEP))?;
            }
            start = end + layout.chunk_size;
        }
        disk.flush()
    }

    /// Returns when the client has gone.
    pub fn serve(&self, client: &UnixStream) -> io::Result<()> {
        self.negotiate(client)?;
        let (sender, receiver) = mpsc::sync_channel(THREADS);
        let (receiver, writer) = (Mutex::new(receiver), Mutex::new(client));
        std::thread::scope(|scope| {
            for _ in 0..THREADS {
                scope.spawn(|| self.answer_requests(&receiver, &writer));
            }
            let result = self.receive_requests(client, &sender);
            drop(sender);
            result
        })
    }

    fn negotiate(&self, mut client: &UnixStream) -> io::Result<()> {
        client.write_all(&[GREETING, &FIXED_NEWSTYLE.to_be_bytes()].concat())?;
        let _client_flags = receive(client, 4)?;
        loop {
            let header = receive(client, 16)?;
            let mut header = header.strip_prefix(option::MAGIC).ok_or(io::ErrorKind::InvalidData)?;
            let asked = header.get_u32();
            receive(client, header.get_u32())?;
            let mut answer = |kind: u32, data: &[u8]| {
                let magic = option::REPLY_MAGIC.to_be_bytes();
                client.write_all(&[&magic[..], &asked.to_be_bytes(), &kind.to_be_bytes(), &with_length(data)].concat())
            };
            if asked == option::GO {
                let mut export = option::INFO_EXPORT.to_be_bytes().to_vec();
                export.put_u64(self.manifest.layout.size);
                export.put_u16(HAS_FLAGS_AND_READ_ONLY);
                answer(option::INFO, &export)?;
                return answer(option::ACK, &[]);
            }
            answer(option::UNSUPPORTED, &[])?;
        }
    }

    fn receive_requests(&self, client: &UnixStream, queue: &mpsc::SyncSender<Request>) -> io::Result<()> {
        let Manifest { layout, chunks, .. } = &self.manifest;
        let mut last_end = None;
        loop {
            let mut header = &receive(client, 28)?[..];
            let (magic, _flags, kind) = (header.get_u32(), header.get_u16(), header.get_u16());
            let (cookie, offset, length) = (header.get_u64(), header.get_u64(), header.get_u32());
            let end = offset.saturating_add(length.into());
            if kind == command::DISCONNECT {
                return Ok(());
            }
            if magic != REQUEST_MAGIC || kind != command::READ || length > MAX_READ_BYTES || end > layout.size {
                return Err(io::ErrorKind::InvalidData.into());
            }
            queue.send(Request { cookie: Some(cookie), offset, length }).map_err(io::Error::other)?;
            if last_end.replace(end) == Some(offset) && layout.index(end) > layout.index(offset) {
                let next = chunks.partition_point(|(index, _)| *index < layout.index(end));
                for (index, _) in chunks[next..].iter().take(CHUNKS_AHEAD).filter(|(index, _)| !self.is_cached(*index))
                {
                    let _ = queue.try_send(Request { cookie: None, offset: layout.offset(*index), length: 1 }); // only saves time
                }
            }
        }
    }

    fn answer_requests(&self, queue: &Mutex<mpsc::Receiver<Request>>, client: &Mutex<&UnixStream>) {
        let store = self.repository.connect(&NEVER_CANCELLED);
        for request in std::iter::from_fn(|| lock(queue).recv().ok()) {
            let data = store.as_ref().ok().and_then(|store| self.read(&**store, &request).ok());
            let Some(cookie) = request.cookie else { continue };
            let mut header = reply::SIMPLE_MAGIC.to_be_bytes().to_vec();
            header.put_u32(if data.is_some() { 0 } else { IO_ERROR });
            header.put_u64(cookie);
            let mut client = lock(client);
            // The thread that receives notices a client that has gone.
            let _ = client.write_all(&header).and_then(|()| client.write_all(&data.unwrap_or_default()));
        }
    }

    fn read(&self, store: &dyn Store, request: &Request) -> Result<Vec<u8>, BackupError> {
        let (layout, length) = (self.manifest.layout, request.length as usize);
        let mut data = Vec::with_capacity(length);
        while data.len() < length {
            let offset = request.offset + data.len() as u64;
            let index = layout.index(offset);
            let start = usize::try_from(offset % layout.chunk_size).expect("a chunk has at most 64 MiB");
            let count = (length - data.len()).min(layout.length(index) - start);
            let Some(digest) = self.manifest.chunk(index) else {
                data.resize(data.len() + count, 0);
                continue;
            };
            let slot = self.slot(index);
            let mut chunk = lock(&slot);
            if chunk.is_empty() {
                let loader = ChunkLoader::new(&self.repository);
                *chunk = loader.load(store, self.manifest.series, digest, layout.length(index))?;
                loader.check()?;
            }
            data.extend_from_slice(&chunk[start..start + count]);
        }
        Ok(data)
    }

    fn is_cached(&self, index: usize) -> bool {
        lock(&self.cache).iter().any(|(cached, _)| *cached == index)
    }

    fn slot(&self, index: usize) -> Slot {
        let mut cache = lock(&self.cache);
        let position = cache.iter().position(|(cached, _)| *cached == index);
        let (_, slot) = position.and_then(|position| cache.remove(position)).unwrap_or_default();
        cache.push_back((index, Arc::clone(&slot)));
        if cache.len() > THREADS && cache.len() as u64 * self.manifest.layout.chunk_size > CACHE_BYTES {
            cache.pop_front();
        }
        slot
    }
}

fn receive(mut client: &UnixStream, length: u32) -> io::Result<Vec<u8>> {
    if length > MAX_OPTION_BYTES {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut bytes = vec![0; length as usize];
    client.read_exact(&mut bytes).map(|()| bytes)
}
