//! Checks and hashes an image file on this machine, so that a wrong one is rejected before it is uploaded.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use berth_model::Bytes;
use berth_model::image::{ImageSpec, Sha256Digest};
use berth_model::storage::Checksum;
use sha2::{Digest as _, Sha256, Sha512};

use crate::failure::Failure;
use crate::input;
use crate::printer::Printer;
use crate::progress::{Progress, Transfer};

/// The most that `UploadImage` accepts.
const CHUNK_BYTES: u64 = 1 << 20;
/// gzip, xz, zstd, and the skippable frame with which pzstd begins. Only the host looks inside such a file.
const COMPRESSION_MAGICS: [&[u8]; 4] = [b"\x1f\x8b", b"\xfd7zXZ\0", b"\x28\xb5\x2f\xfd", b"\x50\x2a\x4d\x18"];

#[derive(Debug)]
pub(in crate::commands) struct ImageFile {
    file: File,
    name: String,
    pub(super) size: u64,
    pub(super) sha256: Sha256Digest,
    /// The size of the disk, or why hosts cannot use the file without an import.
    virtual_size: Result<Bytes, Failure>,
}

impl ImageFile {
    pub(in crate::commands) fn read(
        path: &Path,
        checksum: Option<&Checksum>,
        printer: &mut Printer,
    ) -> Result<Self, Failure> {
        let name = path.display().to_string();
        let file = open_seekable(path).map_err(|error| read_failure(&name, &error))?;
        let size = file.metadata().map_err(|error| read_failure(&name, &error))?.len();
        let rejected = |error| Failure::failed(format!("hosts would reject the image {name}: {error}")).code("BE-6002");
        let virtual_size =
            berth_diskformat::read_image_header(&file).map(|header| header.virtual_size).map_err(rejected);
        let mut image = Self { file, name: name.clone(), size, sha256: Sha256Digest([0; 32]), virtual_size };
        let start = image.read_chunk(0)?;
        if image.virtual_size.is_err() && !COMPRESSION_MAGICS.iter().any(|magic| start.starts_with(magic)) {
            berth_diskformat::source::inspect(&image.file).map_err(rejected)?;
        }
        image.sha256 = image.hash(checksum, printer)?;
        Ok(image)
    }

    /// What to register if hosts get the file as it is.
    pub(super) fn spec(&self) -> Result<ImageSpec, Failure> {
        Ok(ImageSpec { sha256: self.sha256, virtual_size: self.virtual_size.clone()? })
    }

    pub(super) fn read_chunk(&self, offset: u64) -> Result<Vec<u8>, Failure> {
        let length = self.size.saturating_sub(offset).min(CHUNK_BYTES);
        let mut chunk = vec![0; usize::try_from(length).expect("a chunk fits into memory")];
        self.file.read_exact_at(&mut chunk, offset).map_err(|error| read_failure(&self.name, &error))?;
        Ok(chunk)
    }

    fn hash(&self, expected: Option<&Checksum>, printer: &mut Printer) -> Result<Sha256Digest, Failure> {
        let mut progress = printer.is_terminal().then(|| Progress::new(printer));
        let (mut transfer, mut offset) = (Transfer::new("computing the checksum"), 0);
        let (mut sha256, mut sha512) = (Sha256::new(), matches!(expected, Some(Checksum::Sha512(_))).then(Sha512::new));
        while offset < self.size {
            let chunk = self.read_chunk(offset)?;
            sha256.update(&chunk);
            if let Some(sha512) = &mut sha512 {
                sha512.update(&chunk);
            }
            offset += chunk.len() as u64;
            if let Some(progress) = &mut progress {
                progress.update_transfer(&self.name, &transfer.measure(offset, self.size));
            }
        }
        let digest = Sha256Digest(sha256.finalize().into());
        let found = match sha512 {
            Some(sha512) => Checksum::Sha512(
                sha512.finalize().iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat(),
            ),
            None => Checksum::Sha256(digest.to_string()),
        };
        match expected.filter(|expected| **expected != found) {
            Some(expected) => Err(Failure::failed(format!("{} has the checksum {found}, not {expected}", self.name))
                .code("BE-6002")
                .hint("download the file again, and check that the checksum is that of this file")),
            None => Ok(digest),
        }
    }
}

/// The file is read several times, so a pipe is copied to a temporary file.
fn open_seekable(path: &Path) -> io::Result<File> {
    use std::os::unix::fs::FileTypeExt as _;
    if path != Path::new("-") {
        let kind = path.metadata()?.file_type();
        if kind.is_file() {
            return File::open(path);
        }
        if !kind.is_fifo() {
            return Err(io::Error::other("it is neither a regular file nor a pipe"));
        }
    }
    let mut copy = tempfile::tempfile()?;
    io::copy(&mut input::open(path)?, &mut copy)?;
    Ok(copy)
}

fn read_failure(name: &str, error: &io::Error) -> Failure {
    if error.kind() == io::ErrorKind::UnexpectedEof {
        return Failure::failed(format!("the image {name} became shorter while it was read"));
    }
    Failure::failed(format!("cannot read the image {name}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raw_image_and_its_digest_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("disk.raw");
        let read = |checksum| ImageFile::read(&path, checksum, &mut Printer::to_memory().0);
        berth_diskformat::testing::create_raw_disk(&path, 8);
        let spec = read(None).unwrap().spec().unwrap();
        assert_eq!(spec.virtual_size.0, 8 * 512);
        assert_eq!(spec.sha256, Sha256Digest(Sha256::digest(std::fs::read(&path).unwrap()).into()));
        let (right, wrong) = (Checksum::Sha256(spec.sha256.to_string()), Checksum::Sha512("ab".repeat(64)));
        assert!(read(Some(&right)).is_ok());
        assert!(read(Some(&wrong)).unwrap_err().to_string().contains("has the checksum sha512:"));
        std::fs::write(&path, "<html>").unwrap();
        let failure = read(None).unwrap_err();
        assert!(failure.to_string().starts_with("hosts would reject the image"), "{failure}");
    }
}
