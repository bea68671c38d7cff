//! A client for the part of the NBD protocol that backups need: structured replies and block status.
//!
//! The server may be the QEMU of a guest, so every length that it sends is checked.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use berth_http::printable;
use berth_model::vm::VmSpec;
use berth_transfer::is_zero;
use bytes::{Buf as _, BufMut as _};

use crate::manifest::Layout;
use crate::{BackupError, Export};

/// Long enough for a flush on a busy disk.
const TIMEOUT: Duration = Duration::from_secs(300);
const MAX_REQUEST_BYTES: usize = 4 << 20;
/// QEMU describes up to a million extents in one reply.
const MAX_REPLY_BYTES: u32 = 16 << 20;
const STATUS_REQUEST_BYTES: u64 = 1 << 30;
/// On a kept connection, each reply must fit into the socket's buffer of 208 KiB. If this process is killed, nobody reads
/// it, and QEMU would stop its guest for ever while it waits to send the rest.
const MAX_KEPT_REQUEST_BYTES: usize = 128 << 10;
/// With extents of 4 KiB, the reply has 64 KiB.
const KEPT_STATUS_REQUEST_BYTES: u64 = 32 << 20;
/// The smallest run of zeros that a restore leaves unallocated: a qcow2 cluster.
pub(crate) const HOLE_BYTES: usize = 64 << 10;

pub(crate) const GREETING: &[u8] = b"NBDMAGICIHAVEOPT";
const FIXED_NEWSTYLE: u32 = 1;
pub(crate) const REQUEST_MAGIC: u32 = 0x2560_9513;
const ALLOCATION_CONTEXT: &str = "base:allocation";
const STATE_ZERO: u32 = 2;
const STATE_DIRTY: u32 = 1;

pub(crate) mod option {
    pub(crate) const MAGIC: &[u8] = b"IHAVEOPT";
    pub(crate) const GO: u32 = 7;
    pub(crate) const STRUCTURED_REPLY: u32 = 8;
    pub(crate) const SET_META_CONTEXT: u32 = 10;
    pub(crate) const REPLY_MAGIC: u64 = 0x0003_e889_0455_65a9;
    pub(crate) const ACK: u32 = 1;
    pub(crate) const INFO: u32 = 3;
    pub(crate) const UNSUPPORTED: u32 = FIRST_ERROR + 1;
    pub(crate) const FIRST_ERROR: u32 = 1 << 31;
    pub(crate) const INFO_EXPORT: u16 = 0;
}

pub(crate) mod command {
    pub(crate) const READ: u16 = 0;
    pub(crate) const WRITE: u16 = 1;
    pub(crate) const DISCONNECT: u16 = 2;
    pub(crate) const FLUSH: u16 = 3;
    pub(crate) const WRITE_ZEROES: u16 = 6;
    pub(crate) const BLOCK_STATUS: u16 = 7;
}

pub(crate) mod reply {
    pub(crate) const SIMPLE_MAGIC: u32 = 0x6744_6698;
    pub(crate) const STRUCTURED_MAGIC: u32 = 0x668e_33ef;
    pub(crate) const FLAG_DONE: u16 = 1;
    pub(crate) const NONE: u16 = 0;
    pub(crate) const DATA: u16 = 1;
    pub(crate) const HOLE: u16 = 2;
    pub(crate) const BLOCK_STATUS: u16 = 5;
    pub(crate) const FIRST_ERROR: u16 = 1 << 15;
}

#[derive(Clone, Copy, Default)]
pub(crate) struct ChunkStatus {
    /// False if the whole chunk is known to read as zeros.
    pub(crate) has_data: bool,
    pub(crate) is_dirty: bool,
}

pub(crate) struct Disk {
    stream: UnixStream,
    size: u64,
    /// The server's IDs of the two metadata contexts.
    allocation: Option<u32>,
    bitmap: Option<u32>,
    /// Identifies the request in progress.
    cookie: u64,
    /// Whether only the server may end the connection.
    is_kept: bool,
}

impl Disk {
    pub(crate) fn connect(export: &Export, bitmap: Option<&str>) -> Result<Self, BackupError> {
        let stream = UnixStream::connect(&export.socket)
            .map_err(|error| BackupError::Disk(format!("cannot connect to {}: {error}", export.socket.display())))?;
        if let Some(keeper) = &export.keeper {
            keeper.keep(&stream).map_err(BackupError::Disk)?;
        }
        let is_kept = export.keeper.is_some();
        let mut disk = Self { stream, size: 0, allocation: None, bitmap: None, cookie: 0, is_kept };
        disk.negotiate(&export.name, bitmap).map_err(|error| disk_error(&error))?;
        Ok(disk)
    }

    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    pub(crate) fn has_bitmap(&self) -> bool {
        self.bitmap.is_some()
    }

    /// The status of every chunk of the disk.
    pub(crate) fn status(&mut self, layout: Layout, cancel: &AtomicBool) -> Result<Vec<ChunkStatus>, BackupError> {
        let mut chunks = vec![ChunkStatus::default(); layout.count()];
        let (allocation, bitmap) = (self.allocation, self.bitmap);
        let request_bytes = if self.is_kept { KEPT_STATUS_REQUEST_BYTES } else { STATUS_REQUEST_BYTES };
        let mut offset = 0;
        while offset < layout.size {
            if cancel.load(Ordering::Relaxed) {
                return Err(BackupError::Cancelled);
            }
            // Each context may describe a different part of the requested range.
            let (mut allocation_end, mut bitmap_end) = (offset, if bitmap.is_some() { offset } else { layout.size });
            let length = request_bytes.min(layout.size - offset);
            self.request(command::BLOCK_STATUS, offset, length, &[], &mut |kind, mut payload| {
                let context = Some(payload.try_get_u32()?);
                require(kind == reply::BLOCK_STATUS && (context == allocation || context == bitmap))?;
                let end = if context == allocation { &mut allocation_end } else { &mut bitmap_end };
                require(*end == offset)?;
                while !payload.is_empty() && *end < layout.size {
                    let (start, length, state) = (*end, payload.try_get_u32()?, payload.try_get_u32()?);
                    require(length > 0)?;
                    *end = layout.size.min(start + u64::from(length));
                    for chunk in &mut chunks[layout.index(start)..=layout.index(*end - 1)] {
                        chunk.has_data |= context == allocation && state & STATE_ZERO == 0;
                        chunk.is_dirty |= context == bitmap && state & STATE_DIRTY != 0;
                    }
                }
                require(*end > offset)
            })?;
            let end = allocation_end.min(bitmap_end);
            require(end > offset).map_err(|error| disk_error(&error))?;
            offset = end;
        }
        Ok(chunks)
    }

    pub(crate) fn read(&mut self, offset: u64, length: usize) -> Result<Vec<u8>, BackupError> {
        let mut data = vec![0; length];
        let request_bytes = if self.is_kept { MAX_KEPT_REQUEST_BYTES } else { MAX_REQUEST_BYTES };
        for (offset, part) in (offset..).step_by(request_bytes).zip(data.chunks_mut(request_bytes)) {
            let mut missing = part.len();
            self.request(command::READ, offset, part.len() as u64, &[], &mut |kind, mut payload| {
                let start = usize::try_from(payload.try_get_u64()?.wrapping_sub(offset)).unwrap_or(usize::MAX);
                require(matches!(kind, reply::DATA | reply::HOLE))?;
                let length = if kind == reply::HOLE { payload.try_get_u32()? as usize } else { payload.len() };
                require((1..=missing).contains(&length) && start <= part.len() - length)?;
                missing -= length;
                if kind == reply::DATA {
                    part[start..start + length].copy_from_slice(payload);
                }
                Ok(())
            })?;
            require(missing == 0).map_err(|error| disk_error(&error))?;
        }
        Ok(data)
    }

    /// Zeros are written only if the range `has_data`, so that a thin disk stays thin.
    pub(crate) fn write(&mut self, mut offset: u64, data: &[u8], has_data: bool) -> Result<(), BackupError> {
        for mut rest in data.chunks(MAX_REQUEST_BYTES) {
            while let Some(is_hole) = rest.chunks(HOLE_BYTES).next().map(is_zero) {
                let length =
                    rest.chunks(HOLE_BYTES).take_while(|block| is_zero(block) == is_hole).map(<[u8]>::len).sum();
                if !is_hole {
                    self.request(command::WRITE, offset, length as u64, &rest[..length], &mut |_, _| require(false))?;
                } else if has_data {
                    self.write_zeros(offset, length)?;
                }
                offset += length as u64;
                rest = &rest[length..];
            }
        }
        Ok(())
    }

    pub(crate) fn write_zeros(&mut self, offset: u64, length: usize) -> Result<(), BackupError> {
        self.request(command::WRITE_ZEROES, offset, length as u64, &[], &mut |_, _| require(false))
    }

    pub(crate) fn flush(&mut self) -> Result<(), BackupError> {
        self.request(command::FLUSH, 0, 0, &[], &mut |_, _| require(false))
    }

    fn negotiate(&mut self, name: &str, bitmap: Option<&str>) -> io::Result<()> {
        self.stream.set_read_timeout(Some(TIMEOUT))?;
        self.stream.set_write_timeout(Some(TIMEOUT))?;
        require(self.receive(18)?.starts_with(GREETING))?;
        self.stream.write_all(&FIXED_NEWSTYLE.to_be_bytes())?;
        self.option(option::STRUCTURED_REPLY, &[])?;
        let bitmap = bitmap.map(|name| format!("qemu:dirty-bitmap:{name}"));
        let mut query = with_length(name.as_bytes());
        query.put_u32(1 + u32::from(bitmap.is_some()));
        for context in [ALLOCATION_CONTEXT].into_iter().chain(bitmap.as_deref()) {
            query.extend(with_length(context.as_bytes()));
        }
        for answer in self.option(option::SET_META_CONTEXT, &query)? {
            let mut answer = &answer[..];
            let id = answer.try_get_u32()?;
            if answer == ALLOCATION_CONTEXT.as_bytes() {
                self.allocation = Some(id);
            } else if bitmap.as_ref().is_some_and(|bitmap| answer == bitmap.as_bytes()) {
                self.bitmap = Some(id);
            }
        }
        let mut query = with_length(name.as_bytes());
        query.put_u16(0);
        for answer in self.option(option::GO, &query)? {
            let mut answer = &answer[..];
            if answer.try_get_u16()? == option::INFO_EXPORT {
                self.size = answer.try_get_u64()?;
            }
        }
        require(self.allocation.is_some() && (1..=VmSpec::MAX_DISK_SIZE.0).contains(&self.size))
    }

    /// Sends an option and returns the answers before its acknowledgement.
    fn option(&mut self, option: u32, data: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        /// There are four kinds of information, and two contexts.
        const MAX_ANSWERS: usize = 8;
        self.stream.write_all(&[option::MAGIC, &option.to_be_bytes(), &with_length(data)].concat())?;
        let mut answers = Vec::new();
        loop {
            let mut header = &self.receive(20)?[..];
            require(
                header.get_u64() == option::REPLY_MAGIC && header.get_u32() == option && answers.len() < MAX_ANSWERS,
            )?;
            match (header.get_u32(), self.receive(header.get_u32())?) {
                (option::ACK, _) => return Ok(answers),
                (option::FIRST_ERROR.., text) => {
                    let reason = printable(&String::from_utf8_lossy(&text));
                    return Err(io::Error::other(format!("QEMU refuses the export: {reason}")));
                }
                (_, answer) => answers.push(answer),
            }
        }
    }

    /// `consume` gets the type and payload of each part of the reply.
    fn request(
        &mut self,
        command: u16,
        offset: u64,
        length: u64,
        data: &[u8],
        consume: &mut dyn FnMut(u16, &[u8]) -> io::Result<()>,
    ) -> Result<(), BackupError> {
        self.send(command, offset, length, data)
            .and_then(|()| self.receive_reply(consume))
            .map_err(|error| disk_error(&error))
    }

    fn send(&mut self, command: u16, offset: u64, length: u64, data: &[u8]) -> io::Result<()> {
        self.cookie += 1;
        let mut header = Vec::new();
        header.put_u32(REQUEST_MAGIC);
        header.put_u16(0);
        header.put_u16(command);
        header.put_u64(self.cookie);
        header.put_u64(offset);
        header.put_u32(u32::try_from(length).expect("requests cover at most 1 GiB"));
        self.stream.write_all(&header)?;
        self.stream.write_all(data)
    }

    fn receive_reply(&mut self, consume: &mut dyn FnMut(u16, &[u8]) -> io::Result<()>) -> io::Result<()> {
        loop {
            let mut header = &self.receive(16)?[..];
            let (magic, flags, kind) = (header.get_u32(), header.get_u16(), header.get_u16());
            require(matches!(magic, reply::SIMPLE_MAGIC | reply::STRUCTURED_MAGIC) && header.get_u64() == self.cookie)?;
            // A simple reply has an error number in place of flags and type. NBD's numbers are those of Linux.
            if magic == reply::SIMPLE_MAGIC {
                return if (flags, kind) == (0, 0) { Ok(()) } else { Err(io::Error::from_raw_os_error(kind.into())) };
            }
            let length = self.receive(4)?.as_slice().get_u32();
            let mut payload = &self.receive(length)?[..];
            let is_last = flags & reply::FLAG_DONE != 0;
            match kind {
                reply::NONE => require(is_last)?,
                reply::FIRST_ERROR.. => return Err(io::Error::from_raw_os_error(payload.try_get_i32()?)),
                _ => consume(kind, payload)?,
            }
            if is_last {
                return Ok(());
            }
        }
    }

    fn receive(&mut self, length: u32) -> io::Result<Vec<u8>> {
        require(length <= MAX_REPLY_BYTES)?;
        let mut bytes = vec![0; length as usize];
        self.stream.read_exact(&mut bytes)?;
        Ok(bytes)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if self.is_kept {
            return;
        }
        // This only spares the server a warning, so it must not wait.
        let _ = self.stream.set_nonblocking(true).and_then(|()| self.send(command::DISCONNECT, 0, 0, &[]));
    }
}

pub(crate) fn with_length(data: &[u8]) -> Vec<u8> {
    [&u32::try_from(data.len()).expect("names are short").to_be_bytes(), data].concat()
}

fn require(is_valid: bool) -> io::Result<()> {
    if is_valid { Ok(()) } else { Err(io::Error::other("QEMU sent an invalid NBD reply")) }
}

fn disk_error(error: &io::Error) -> BackupError {
    match error.kind() {
        io::ErrorKind::StorageFull => BackupError::NoSpace("the pool of the disk".to_owned()),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset => BackupError::Disk(
            "QEMU closed the connection; check whether the VM stopped or its disk has read errors".to_owned(),
        ),
        io::ErrorKind::WouldBlock => {
            BackupError::Disk(format!("QEMU did not answer for {} s; check the disk's pool", TIMEOUT.as_secs()))
        }
        _ => BackupError::Disk(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The length in the first request that `call` sends on a kept connection. The server answers nothing.
    fn first_request_bytes(call: impl FnOnce(&mut Disk)) -> u32 {
        let (stream, mut server) = UnixStream::pair().unwrap();
        server.shutdown(std::net::Shutdown::Write).unwrap();
        call(&mut Disk { stream, size: 1 << 30, allocation: Some(1), bitmap: None, cookie: 0, is_kept: true });
        let mut header = [0; 28];
        server.read_exact(&mut header).unwrap();
        (&header[24..]).get_u32()
    }

    #[test]
    fn replies_on_a_kept_connection_fit_into_the_socket() {
        // Linux's default is 208 KiB, of which it uses some for its own records.
        const BUFFER_BYTES: u32 = 160 << 10;
        assert!(first_request_bytes(|disk| drop(disk.read(0, 4 << 20))) <= BUFFER_BYTES);
        let range = first_request_bytes(|disk| drop(disk.status(Layout::new(1 << 30), &AtomicBool::new(false))));
        let (smallest_extent, bytes_per_extent) = (4096, 8);
        assert!(range / smallest_extent * bytes_per_extent <= BUFFER_BYTES);
    }
}
