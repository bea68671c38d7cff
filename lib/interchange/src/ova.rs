//! Writes an OVA: a tar archive with the descriptor first, then the disks, then their checksums.

use std::fmt::Write as _;
use std::io::{self, BufReader, BufWriter, Read, Write};

use tar::{Builder, EntryType, Header};

use crate::checksums::Hasher;
use crate::machine::Machine;
use crate::{Content, Result, ovf};

const BUFFER_BYTES: usize = 1 << 20;

/// `files` has the stream-optimised VMDK of each disk. `time` is in seconds since 1970.
pub fn write(machine: &Machine, files: &[Content], time: u64, output: &mut dyn Write) -> Result<()> {
    let mut archive = Builder::new(BufWriter::with_capacity(BUFFER_BYTES, output));
    let mut append = |name: &str, size: u64, data: &mut dyn Read| {
        let mut header = Header::new_ustar();
        header.set_entry_type(EntryType::Regular);
        header.set_size(size);
        header.set_mode(0o644);
        header.set_mtime(time);
        header.set_uid(0);
        header.set_gid(0);
        let mut data = Hashing { data, hasher: Hasher::new(None) };
        archive.append_data(&mut header, name, BufReader::with_capacity(BUFFER_BYTES, &mut data))?;
        io::Result::Ok(data.hasher.finish().0)
    };
    let descriptor = ovf::write(machine, &files.iter().map(Content::size).collect::<Vec<_>>());
    let name = format!("{}.ovf", machine.name);
    let digest = append(&name, descriptor.len() as u64, &mut descriptor.as_bytes())?;
    let mut manifest = format!("SHA256({name})= {digest}\n");
    for (disk, file) in machine.disks.iter().zip(files) {
        let name = disk.file.as_deref().unwrap_or_default();
        let digest = append(name, file.size(), &mut file.reader())?;
        writeln!(manifest, "SHA256({name})= {digest}").expect("writing to a string cannot fail");
    }
    append(&format!("{}.mf", machine.name), manifest.len() as u64, &mut manifest.as_bytes())?;
    Ok(archive.into_inner()?.flush()?)
}

struct Hashing<'a> {
    data: &'a mut dyn Read,
    hasher: Hasher,
}

impl Read for Hashing<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.data.read(buffer)?;
        self.hasher.update(&buffer[..length]);
        Ok(length)
    }
}
