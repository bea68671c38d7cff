//! A value on a device that hosts share without a lock, in two slots with checksums.
//!
//! A host may freeze at any moment, and complete one write much later. So a writer stores its value three times, in
//! alternating slots and with rising numbers, and stops as soon as it sees another. Whichever slot a late write hits, the
//! other one has the value of the last writer that succeeded, with a higher number.

use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::unix::fs::FileExt as _;

use sha2::{Digest as _, Sha256};

/// Of direct I/O.
const ALIGNMENT: usize = 4096;
/// A slot has the digest of its name, that of the rest, its number, its writer, a length, and the content.
const CHECKED_FROM: usize = 64;
const HEADER_BYTES: usize = 88;
/// In place of a length.
const REMOVED: u64 = u64::MAX;
/// A reader may meet a writer in both slots.
const MAX_READS: usize = 3;

pub(super) trait Device {
    fn read(&self, offset: usize, length: usize) -> io::Result<Vec<u8>>;
    /// Returns when the data is stored.
    fn write(&self, offset: usize, data: &[u8]) -> io::Result<()>;
}

impl Device for File {
    fn read(&self, offset: usize, length: usize) -> io::Result<Vec<u8>> {
        with_aligned_buffer(length, |buffer| {
            self.read_exact_at(buffer, offset as u64).map(|()| buffer[..length].to_vec())
        })
    }

    fn write(&self, offset: usize, data: &[u8]) -> io::Result<()> {
        with_aligned_buffer(data.len(), |buffer| {
            buffer[..data.len()].copy_from_slice(data);
            self.write_all_at(buffer, offset as u64)?;
            self.sync_data()
        })
    }
}

fn with_aligned_buffer<T>(length: usize, work: impl FnOnce(&mut [u8]) -> T) -> T {
    let length = length.next_multiple_of(ALIGNMENT);
    let mut buffer = vec![0_u8; length + ALIGNMENT];
    let start = buffer.as_ptr().align_offset(ALIGNMENT);
    work(&mut buffer[start..start + length])
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Version {
    /// 0 if nothing was ever written.
    pub(crate) number: u64,
    writer: u64,
    pub(crate) content: Option<Vec<u8>>,
}

pub(super) struct Slots<'a> {
    pub(super) device: &'a dyn Device,
    /// What the extents held before has another.
    pub(super) name: &'a str,
    pub(super) offset: usize,
    pub(super) slot_bytes: usize,
}

impl Slots<'_> {
    pub(super) fn read(&self) -> io::Result<Version> {
        for _ in 0..MAX_READS {
            match [self.read_slot(0)?, self.read_slot(1)?] {
                [Some(even), Some(odd)] => return Ok(if even.number > odd.number { even } else { odd }),
                // The very first write goes to the odd slot.
                [Some(even), None] => return Ok(even),
                [None, Some(odd)] if odd.number > 0 => return Ok(odd),
                [None, _] => {}
            }
        }
        Err(io::Error::other(format!("both copies of {} are damaged", self.name)))
    }

    /// Fails if another host has written since version `last`. The content may then be stored or not.
    pub(super) fn replace(&self, last: u64, content: Option<&[u8]>) -> io::Result<()> {
        let writer = RandomState::new().hash_one(last);
        let own = |step: u64| Version { number: last + step, writer, content: content.map(<[u8]>::to_vec) };
        let require = |is_alone: bool| {
            if is_alone { Ok(()) } else { Err(io::Error::other(format!("another host is changing {}", self.name))) }
        };
        require(self.read()?.number == last)?;
        self.write_slot(&own(1))?;
        require(self.read()? == own(1))?;
        self.write_slot(&own(2))?;
        require(self.read_slot(last + 1)? == Some(own(1)))?;
        self.write_slot(&own(3))
    }

    fn position(&self, number: u64) -> usize {
        self.offset + usize::from(number % 2 == 1) * self.slot_bytes
    }

    /// `None` if it is damaged.
    fn read_slot(&self, number: u64) -> io::Result<Option<Version>> {
        let header = self.device.read(self.position(number), HEADER_BYTES)?;
        if !header.starts_with(&Sha256::digest(self.name)) {
            return Ok(Some(Version::default()));
        }
        let [stored_number, writer, length] =
            [0, 1, 2].map(|field| u64::from_le_bytes(header[CHECKED_FROM..].as_chunks().0[field]));
        let content_bytes = if length == REMOVED { 0 } else { usize::try_from(length).unwrap_or(usize::MAX) };
        if content_bytes > self.slot_bytes - HEADER_BYTES {
            return Ok(None);
        }
        let slot = self.device.read(self.position(number), HEADER_BYTES + content_bytes)?;
        let is_whole =
            header[..CHECKED_FROM].ends_with(&Sha256::digest(&slot[CHECKED_FROM..])) && slot.starts_with(&header);
        let content = (length != REMOVED).then(|| slot[HEADER_BYTES..].to_vec());
        Ok(is_whole.then_some(Version { number: stored_number, writer, content }))
    }

    fn write_slot(&self, Version { number, writer, content }: &Version) -> io::Result<()> {
        let length = content.as_ref().map_or(REMOVED, |content| content.len() as u64);
        let mut checked = [*number, *writer, length].map(u64::to_le_bytes).concat();
        checked.extend_from_slice(content.as_deref().unwrap_or_default());
        let slot = [&Sha256::digest(self.name)[..], &Sha256::digest(&checked), &checked].concat();
        if slot.len() > self.slot_bytes {
            return Err(io::Error::other(format!(
                "{} has more than {} bytes",
                self.name,
                self.slot_bytes - HEADER_BYTES
            )));
        }
        self.device.write(self.position(*number), &slot)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Calls `event` with the data of one write, right before that.
    struct Interrupted<'a> {
        file: &'a File,
        writes_before: Cell<i32>,
        event: &'a dyn Fn(usize, &[u8]) -> io::Result<()>,
    }

    impl Device for Interrupted<'_> {
        fn read(&self, offset: usize, length: usize) -> io::Result<Vec<u8>> {
            self.file.read(offset, length)
        }

        fn write(&self, offset: usize, data: &[u8]) -> io::Result<()> {
            if self.writes_before.replace(self.writes_before.get() - 1) == 0 {
                (self.event)(offset, data)?;
            }
            self.file.write(offset, data)
        }
    }

    fn slots(device: &dyn Device) -> Slots<'_> {
        Slots { device, name: "a.list", offset: 0, slot_bytes: ALIGNMENT }
    }

    fn store(device: &dyn Device, content: &str) -> io::Result<()> {
        slots(device).replace(slots(device).read()?.number, Some(content.as_bytes()))
    }

    fn content(file: &File) -> String {
        String::from_utf8(slots(file).read().unwrap().content.unwrap_or_default()).unwrap()
    }

    fn device_with(earlier_values: usize) -> File {
        let file = tempfile::tempfile().unwrap();
        file.write(0, &[7; 2 * ALIGNMENT]).unwrap();
        (0..earlier_values).for_each(|_| store(&file, "old").unwrap());
        file
    }

    fn cases() -> impl Iterator<Item = (usize, i32)> {
        (0..3).flat_map(|earlier| (0..3).map(move |writes| (earlier, writes)))
    }

    #[test]
    fn host_that_wakes_before_any_write_replaces_nothing() {
        for ((earlier, writes), later) in cases().flat_map(|case| [(case, 1), (case, 2)]) {
            let file = &device_with(earlier);
            let event = &|_, _: &[u8]| (0..later).try_for_each(|_| store(file, "new"));
            let late = store(&Interrupted { file, writes_before: writes.into(), event }, "late");
            assert_eq!(content(file), "new", "{earlier} {writes} {later}");
            assert_eq!(late.is_ok(), writes == 2, "only then has it won before the other began");
        }
    }

    #[test]
    fn torn_write_leaves_the_old_or_the_new_value() {
        for (earlier, writes) in cases() {
            let file = &device_with(earlier);
            let before = content(file);
            let event = &|offset, data: &[u8]| {
                file.write(offset, &data[..data.len() - 1]).and_then(|()| Err(io::Error::other("power cut")))
            };
            store(&Interrupted { file, writes_before: writes.into(), event }, "new").unwrap_err();
            assert_eq!(content(file), if writes == 0 { &before } else { "new" });
            store(file, "next").unwrap();
            assert_eq!(content(file), "next");
        }
    }

    #[test]
    fn damage_is_an_error_and_values_of_other_names_are_invisible() {
        let file = &device_with(1);
        assert_eq!(Slots { name: "b.list", ..slots(file) }.read().unwrap(), Version::default());
        store(file, &"x".repeat(ALIGNMENT)).unwrap_err();
        for offset in [HEADER_BYTES, ALIGNMENT + HEADER_BYTES] {
            assert_eq!(content(file), "old");
            file.write_all_at(b"?", offset as u64).unwrap();
        }
        slots(file).read().unwrap_err();
    }
}
