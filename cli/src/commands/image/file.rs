//! Checks and hashes an image file on this machine, so that a wrong one is rejected before it is uploaded.

use std::fmt::Display;
use std::fs::File;
use std::io;
use std::path::Path;

use berth_interchange::checksums::Hasher;
use berth_interchange::package::{DiskData, open_disk};
use berth_interchange::{Content, archive, vmdk};
use berth_model::Bytes;
use berth_model::image::{ImageSpec, Sha256Digest};
use berth_model::storage::Checksum;

use crate::commands::disk_files::{in_background, pack, scratch_dir};
use crate::failure::Failure;
use crate::input;
use crate::printer::Printer;
use crate::progress::{Progress, Transfer};

/// The most that `UploadImage` accepts.
const CHUNK_BYTES: u64 = 1 << 20;
const HASHING: &str = "computing the checksum";
/// bzip2, gzip, xz, zstd, and the skippable frame with which pzstd begins. Only the host looks inside such a file.
const COMPRESSION_MAGICS: [&[u8]; 5] = [b"BZh", b"\x1f\x8b", b"\xfd7zXZ\0", b"\x28\xb5\x2f\xfd", b"\x50\x2a\x4d\x18"];

#[derive(Debug)]
pub(in crate::commands) struct ImageFile {
    content: Content,
    name: String,
    pub(super) size: u64,
    pub(super) sha256: Sha256Digest,
    /// The size of the disk, or why hosts cannot use the file without an import.
    virtual_size: Result<Bytes, Failure>,
}

impl ImageFile {
    pub(super) async fn read(path: &Path, checksum: Option<&Checksum>, printer: &mut Printer) -> Result<Self, Failure> {
        let name = path.display().to_string();
        let open = || -> berth_interchange::Result<_> {
            let file = open_seekable(path)?;
            let content = Content::of_file(file.try_clone()?)?;
            Ok((file, content.read_up_to(0, 512)?, content))
        };
        let (file, start, content) = open().map_err(|error| read_failure(&name, &error))?;
        let rejected = |error: &dyn Display| {
            Failure::failed(format!("hosts would reject the image {name}: {error}")).code("BE-6002")
        };
        if vmdk::is_descriptor(&start) && path.is_file() {
            if checksum.is_some() {
                return Err(Failure::usage(format!(
                    "{name} has its data in other files, which the checksum would not cover"
                )));
            }
            let disk = open_disk(path).map_err(|error| rejected(&error))?;
            return Self::of_disk(printer, &name, disk).await;
        }
        let virtual_size = berth_diskformat::read_image_header(&file)
            .map(|header| header.virtual_size)
            .map_err(|error| rejected(&error));
        let is_packed =
            COMPRESSION_MAGICS.iter().any(|magic| start.starts_with(magic)) || archive::Kind::detect(&start).is_some();
        if virtual_size.is_err() && !is_packed {
            berth_diskformat::source::inspect(&file).map_err(|error| rejected(&error))?;
        }
        let sha256 = hash(&name, &content, checksum, printer)?;
        Ok(Self { size: content.size(), content, name, sha256, virtual_size })
    }

    /// A raw disk is packed: a host would guess its format from what the guest has written, and its zeros need no upload.
    pub(in crate::commands) async fn of_disk(
        printer: &mut Printer,
        name: &str,
        data: DiskData,
    ) -> Result<Self, Failure> {
        let content = match data {
            DiskData::Image(file) => file,
            DiskData::Raw(disk) => pack(printer, name, disk, &scratch_dir()).await?,
        };
        let (copy, size) = (content.clone(), content.size());
        let (sha256, _) =
            in_background(printer, (name, HASHING), size, move |progress| Hasher::new(None).read(&copy, progress))
                .await?;
        let virtual_size = Err(Failure::failed(format!("hosts cannot use the image {name} as it is")).code("BE-6002"));
        Ok(Self { content, name: name.to_owned(), size, sha256, virtual_size })
    }

    /// What to register if hosts get the file as it is.
    pub(super) fn spec(&self) -> Result<ImageSpec, Failure> {
        Ok(ImageSpec { sha256: self.sha256, virtual_size: self.virtual_size.clone()? })
    }

    pub(super) fn read_chunk(&self, offset: u64) -> Result<Vec<u8>, Failure> {
        self.content.read_up_to(offset, CHUNK_BYTES).map_err(|error| read_failure(&self.name, &error))
    }
}

fn hash(
    name: &str,
    content: &Content,
    expected: Option<&Checksum>,
    printer: &mut Printer,
) -> Result<Sha256Digest, Failure> {
    let (mut progress, mut transfer) = (printer.is_terminal().then(|| Progress::new(printer)), Transfer::new(HASHING));
    let mut show = |done| {
        if let Some(progress) = &mut progress {
            progress.update_transfer(name, &transfer.measure(done, content.size()));
        }
    };
    let (digest, found) = Hasher::new(expected).read(content, &mut show).map_err(|error| read_failure(name, &error))?;
    match expected.filter(|expected| **expected != found) {
        Some(expected) => Err(Failure::failed(format!("{name} has the checksum {found}, not {expected}"))
            .code("BE-6002")
            .hint("download the file again, and check that the checksum is that of this file")),
        None => Ok(digest),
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

fn read_failure(name: &str, error: &berth_interchange::Error) -> Failure {
    if matches!(error, berth_interchange::Error::Io(error) if error.kind() == io::ErrorKind::UnexpectedEof) {
        return Failure::failed(format!("the image {name} became shorter while it was read"));
    }
    Failure::failed(format!("cannot read the image {name}: {error}"))
}

#[cfg(test)]
mod tests {
    use sha2::{Digest as _, Sha256};

    use super::*;

    #[test]
    fn raw_image_and_its_digest_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("disk.raw");
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let read = |checksum| runtime.block_on(ImageFile::read(&path, checksum, &mut Printer::to_memory().0));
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
