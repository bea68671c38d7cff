//! Keeps the zeros of a migrating disk out of a new thin volume, which reads as zeros anyway.
//!
//! The source's QEMU first zeroes the whole target, and then sends the empty parts once more. A thin volume allocates space for
//! both, and the first takes so long that the migration seems cut off. So this reads the requests of NBD on their way to QEMU, and
//! leaves out the zeros for places that nothing was written to. Each request stays one request, so the replies pass unread.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Mutex;

use berth_host::step::DomainSpec;
use berth_model::VolumeUid;
use berth_model::storage::PoolKind;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};

use super::lock;

/// The first half of the magic number of an option, and those of the two forms of a request.
const OPTION: u32 = 0x4948_4156;
const COMPACT_REQUEST: u32 = 0x2560_9513;
const EXTENDED_REQUEST: u32 = 0x21e4_1c71;
/// The options that select a disk.
const OPTION_EXPORT_NAME: u32 = 1;
const OPTION_GO: u32 = 7;
const WRITE: u16 = 1;
const TRIM: u16 = 4;
const WRITE_ZEROES: u16 = 6;
const FLAG_PAYLOAD: u16 = 1 << 5;
/// QEMU's own limit.
const MAX_PAYLOAD_BYTES: u64 = 32 << 20;
/// The smallest unit that a thin pool allocates.
const CHUNK_BYTES: usize = 64 << 10;

/// The thin volumes of one migration.
#[derive(Debug)]
pub(super) struct ThinTargets {
    boot_disk: VolumeUid,
    /// Shared by all connections to a disk.
    written: BTreeMap<VolumeUid, Mutex<Written>>,
}

/// One bit for each chunk, by the number of its word.
#[derive(Debug, Default)]
struct Written(BTreeMap<u64, u64>);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Header {
    magic: u32,
    flags: u16,
    command: u16,
    cookie: u64,
    offset: u64,
    length: u64,
}

impl ThinTargets {
    pub(super) fn of(spec: &DomainSpec, local_disks: &[VolumeUid]) -> Option<Self> {
        let is_thin = |volume: &&VolumeUid| {
            spec.locations.get(volume).is_some_and(|location| matches!(location.pool.kind, PoolKind::LvmThin { .. }))
        };
        let written: BTreeMap<_, _> =
            local_disks.iter().filter(is_thin).map(|volume| (*volume, Mutex::default())).collect();
        (!written.is_empty()).then_some(Self { boot_disk: VolumeUid(spec.metadata.vm.0), written })
    }

    /// Libvirt names an export after the alias of its disk.
    fn select(&self, export: &[u8]) -> Option<&Mutex<Written>> {
        match String::from_utf8_lossy(export).split_once("ua-vol-") {
            Some((_, rest)) => {
                self.written.iter().find(|(volume, _)| rest.starts_with(volume.0.as_str())).map(|(_, written)| written)
            }
            None => self.written.get(&self.boot_disk),
        }
    }

    pub(super) async fn relay(
        &self,
        source: impl AsyncRead + Unpin,
        mut qemu: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let (mut source, mut payload, mut written) = (BufReader::new(source), Vec::new(), None);
        let client_flags = source.read_u32().await?;
        qemu.write_u32(client_flags).await?;
        loop {
            match source.read_u32().await {
                Ok(OPTION) => {
                    let words = [OPTION, source.read_u32().await?, source.read_u32().await?, source.read_u32().await?];
                    let [_, _, option, length] = words;
                    read_payload(&mut source, length.into(), &mut payload).await?;
                    if matches!(option, OPTION_EXPORT_NAME | OPTION_GO) {
                        written = self.select(&payload);
                    }
                    qemu.write_all(&[words.map(u32::to_be_bytes).as_flattened(), &payload].concat()).await?;
                }
                Ok(magic @ (COMPACT_REQUEST | EXTENDED_REQUEST)) => {
                    let header = Header::read(magic, &mut source).await?;
                    let has_payload = header.command == WRITE || header.flags & FLAG_PAYLOAD != 0;
                    read_payload(&mut source, if has_payload { header.length } else { 0 }, &mut payload).await?;
                    let (header, data) =
                        written.map_or((header, &payload[..]), |written| lock(written).reduce(header, &payload));
                    qemu.write_all(&header.to_bytes()).await?;
                    qemu.write_all(data).await?;
                }
                Ok(magic) => return Err(io::Error::other(format!("{magic:#x} begins no message of NBD"))),
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return qemu.shutdown().await,
                Err(error) => return Err(error),
            }
        }
    }
}

async fn read_payload(source: &mut (impl AsyncRead + Unpin), length: u64, payload: &mut Vec<u8>) -> io::Result<()> {
    payload.clear();
    if source.take(length.min(MAX_PAYLOAD_BYTES)).read_to_end(payload).await? as u64 == length {
        return Ok(());
    }
    Err(io::Error::other("a request of NBD is too long, or was cut off"))
}

impl Header {
    async fn read(magic: u32, source: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let (flags, command) = (source.read_u16().await?, source.read_u16().await?);
        let (cookie, offset) = (source.read_u64().await?, source.read_u64().await?);
        let length = if magic == EXTENDED_REQUEST { source.read_u64().await? } else { source.read_u32().await?.into() };
        offset.checked_add(length).ok_or_else(|| io::Error::other("a request of NBD ends beyond every disk"))?;
        Ok(Self { magic, flags, command, cookie, offset, length })
    }

    fn to_bytes(self) -> Vec<u8> {
        let Self { magic, flags, command, cookie, offset, length } = self;
        let length = &length.to_be_bytes()[if magic == EXTENDED_REQUEST { 0 } else { 4 }..];
        [
            &magic.to_be_bytes()[..],
            &flags.to_be_bytes(),
            &command.to_be_bytes(),
            &cookie.to_be_bytes(),
            &offset.to_be_bytes(),
            length,
        ]
        .concat()
    }
}

fn chunks_of(offset: u64, length: u64) -> Range<u64> {
    offset / CHUNK_BYTES as u64..(offset + length).div_ceil(CHUNK_BYTES as u64)
}

impl Written {
    /// The smallest request with the same effect.
    fn reduce<'a>(&mut self, header: Header, payload: &'a [u8]) -> (Header, &'a [u8]) {
        static ZEROS: [u8; CHUNK_BYTES] = [0; CHUNK_BYTES];
        let nothing = (Header { flags: 0, command: TRIM, length: 0, ..header }, &payload[..0]);
        if header.command != WRITE {
            let is_needless = header.command == WRITE_ZEROES && !self.touches(header.offset, header.length);
            return if is_needless { nothing } else { (header, payload) };
        }
        let pieces = payload.chunks(CHUNK_BYTES).enumerate().map(|(number, piece)| (number * CHUNK_BYTES, piece));
        let mut needed = pieces.filter(|(start, piece)| {
            **piece != ZEROS[..piece.len()] || self.touches(header.offset + *start as u64, piece.len() as u64)
        });
        let Some(first) = needed.next() else { return nothing };
        let (last_start, last) = needed.next_back().unwrap_or(first);
        let data = &payload[first.0..last_start + last.len()];
        let header = Header { offset: header.offset + first.0 as u64, length: data.len() as u64, ..header };
        for chunk in chunks_of(header.offset, header.length) {
            *self.0.entry(chunk / 64).or_default() |= 1 << (chunk % 64);
        }
        (header, data)
    }

    fn touches(&self, offset: u64, length: u64) -> bool {
        let chunks = chunks_of(offset, length);
        let mut words = self.0.range(chunks.start / 64..=chunks.end / 64);
        words.any(|(number, bits)| (0..64).any(|bit| bits & 1 << bit != 0 && chunks.contains(&(number * 64 + bit))))
    }
}

#[cfg(test)]
mod tests {
    use berth_rng::Rng;

    use super::*;

    const SECTOR: usize = 4096;
    const SIZE: usize = 200 * CHUNK_BYTES;

    fn request(command: u16, offset: usize, length: usize) -> Header {
        Header { magic: EXTENDED_REQUEST, flags: 0, command, cookie: 7, offset: offset as u64, length: length as u64 }
    }

    fn execute(disk: &mut [u8], (header, data): (Header, &[u8])) {
        let place = &mut disk[header.offset.try_into().unwrap()..][..header.length.try_into().unwrap()];
        if header.command == WRITE { place.copy_from_slice(data) } else { place.fill(0) }
    }

    #[test]
    fn reduced_requests_give_the_same_disk() {
        for seed in 0..10 {
            let (mut rng, mut written) = (Rng::new(seed), Written::default());
            let (mut plain, mut thin) = (vec![0; SIZE], vec![0; SIZE]);
            for _ in 0..150 {
                let length = SECTOR * (1 + rng.index(80));
                let header =
                    request(*rng.pick(&[WRITE, WRITE_ZEROES]), SECTOR * rng.index((SIZE - length) / SECTOR), length);
                let mut data = vec![0; length];
                for _ in 0..rng.index(3) {
                    data[rng.index(length)] = 1;
                }
                execute(&mut plain, (header, &data));
                execute(&mut thin, written.reduce(header, &data));
            }
            assert!(plain == thin, "seed {seed}");
        }
    }

    #[tokio::test]
    async fn zeros_reach_only_a_disk_that_is_not_thin() {
        let [boot_disk, other] = [1, 2].map(|bits| VolumeUid(berth_model::Uid::from_bits(bits)));
        let targets = ThinTargets { boot_disk, written: [(boot_disk, Mutex::default())].into() };
        let zeroing = request(WRITE_ZEROES, 0, 500 << 30);
        for (export, expected) in
            [("drive-virtio-disk0".into(), request(TRIM, 0, 0)), (format!("drive-ua-vol-{other}"), zeroing)]
        {
            let length = u32::try_from(export.len()).unwrap().to_be_bytes();
            let greeting = [&b"\0\0\0\x01IHAVEOPT\0\0\0\x01"[..], &length, export.as_bytes()].concat();
            let mut received = Vec::new();
            targets.relay(&[greeting.clone(), zeroing.to_bytes()].concat()[..], &mut received).await.unwrap();
            assert_eq!(received, [greeting, expected.to_bytes()].concat());
        }
    }
}
