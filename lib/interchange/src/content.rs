//! Bytes that are spread over files: a member of an archive, the chunks of a file, or the disk in an image.

use std::fs::File;
use std::io::{self, Read, Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use crate::{Result, refused};

/// Takes 128 MiB of memory, and is enough for 256 GiB in grains of which no two are adjacent.
const MAX_PARTS: usize = 1 << 22;

/// Ranges of files, with zeros between them.
#[derive(Clone, Debug, Default)]
pub struct Content {
    size: u64,
    /// In ascending order; none is empty.
    parts: Vec<Part>,
}

#[derive(Clone, Debug)]
struct Part {
    start: u64,
    end: u64,
    file: Arc<File>,
    file_offset: u64,
}

impl Content {
    /// A whole file or block device.
    pub fn of_file(mut file: File) -> Result<Self> {
        let size = file.seek(SeekFrom::End(0))?;
        let mut content = Self::default();
        content.append_range(&Arc::new(file), 0, size)?;
        Ok(content)
    }

    pub const fn size(&self) -> u64 {
        self.size
    }

    pub fn append_zeros(&mut self, length: u64) -> Result<()> {
        self.size = self.size.checked_add(length).ok_or_else(|| refused("it is damaged: its size is impossible"))?;
        Ok(())
    }

    pub fn append_range(&mut self, file: &Arc<File>, file_offset: u64, length: u64) -> Result<()> {
        let start = self.size;
        self.append_zeros(length)?;
        if let Some(last) = self.parts.last_mut()
            && last.end == start
            && Arc::ptr_eq(&last.file, file)
            && last.file_offset + (last.end - last.start) == file_offset
        {
            last.end = self.size;
        } else if self.parts.len() == MAX_PARTS {
            return Err(refused(format!("it has more than {MAX_PARTS} fragments; convert it with qemu-img first")));
        } else if length > 0 {
            self.parts.push(Part { start, end: self.size, file: Arc::clone(file), file_offset });
        }
        Ok(())
    }

    /// Appends a range of another content.
    pub fn append(&mut self, other: &Self, offset: u64, length: u64) -> Result<()> {
        let (mut position, end) = (offset, other.end_of(offset, length)?);
        for part in other.parts_between(offset, end) {
            let start = part.start.max(offset);
            self.append_zeros(start - position)?;
            position = part.end.min(end);
            self.append_range(&part.file, part.file_offset + (start - part.start), position - start)?;
        }
        self.append_zeros(end - position)
    }

    /// If not, the range has only zeros.
    pub fn has_data(&self, offset: u64, length: u64) -> bool {
        self.parts_between(offset, offset.saturating_add(length)).next().is_some()
    }

    /// Reads exactly `length` bytes. The caller limits that number.
    pub fn read(&self, offset: u64, length: u64) -> Result<Vec<u8>> {
        let end = self.end_of(offset, length)?;
        let index = |position: u64| usize::try_from(position - offset).expect("the caller limits the length");
        let mut bytes = vec![0; index(end)];
        for part in self.parts_between(offset, end) {
            let start = part.start.max(offset);
            let target = &mut bytes[index(start)..index(part.end.min(end))];
            part.file.read_exact_at(target, part.file_offset + (start - part.start))?;
        }
        Ok(bytes)
    }

    /// Reads fewer bytes at the end.
    pub fn read_up_to(&self, offset: u64, length: u64) -> Result<Vec<u8>> {
        self.read(offset, length.min(self.size.saturating_sub(offset)))
    }

    pub fn reader(&self) -> impl Read {
        Reader { content: self, position: 0 }
    }

    fn end_of(&self, offset: u64, length: u64) -> Result<u64> {
        let end = offset.checked_add(length).filter(|end| *end <= self.size);
        end.ok_or_else(|| refused(format!("it is truncated after {} bytes; get a complete copy", self.size)))
    }

    fn parts_between(&self, start: u64, end: u64) -> impl Iterator<Item = &Part> {
        let first = self.parts.partition_point(|part| part.end <= start);
        self.parts[first..].iter().take_while(move |part| part.start < end)
    }
}

struct Reader<'a> {
    content: &'a Content,
    position: u64,
}

impl Read for Reader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.content.read_up_to(self.position, buffer.len() as u64).map_err(io::Error::other)?;
        buffer[..bytes.len()].copy_from_slice(&bytes);
        self.position += bytes.len() as u64;
        Ok(bytes.len())
    }
}
