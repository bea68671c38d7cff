//! Zip archives. Their directory is at the end, so they need a complete file.

use std::fs::File;
use std::io::Read;

use berth_model::Bytes;
use rawzip::{CompressionMethod, MAX_CENTRAL_DIRECTORY_RECORD_SIZE, ZipArchive};

use super::{EntryKind, Rules, Visitor, damaged, visit_file};
use crate::{Error, Result, refused};

pub fn read_zip<E: From<Error>>(file: File, max_size: Bytes, visit: Visitor<'_, E>) -> Result<(), E> {
    let mut unclaimed = file.metadata().map_err(Error::from)?.len();
    let mut buffer = vec![0; MAX_CENTRAL_DIRECTORY_RECORD_SIZE];
    let archive = ZipArchive::from_file(file, &mut buffer).map_err(damaged)?;
    let (mut entries, mut rules, mut files) = (archive.entries(&mut buffer), Rules::new(max_size), Vec::new());
    while let Some(entry) = entries.next_entry().map_err(damaged)? {
        if entry.flags().is_encrypted() {
            return Err(refused("the archive has a password; unpack it first").into());
        }
        // Files that share their data let a small archive take hours.
        unclaimed = unclaimed.checked_sub(entry.compressed_size_hint()).ok_or_else(|| damaged("its files overlap"))?;
        let kind = match (entry.mode().is_symlink(), entry.is_dir()) {
            (true, _) => EntryKind::Special,
            (false, true) => EntryKind::Ignored,
            (false, false) => EntryKind::File,
        };
        if let Some(name) = rules.check(entry.file_path().as_bytes(), kind, entry.uncompressed_size_hint())? {
            files.push((name, entry.compression_method(), entry.wayfinder()));
        }
    }
    for (name, method, place) in files {
        let entry = archive.get_entry(place).map_err(damaged)?;
        let data: Box<dyn Read> = match method {
            CompressionMethod::STORE => Box::new(entry.reader()),
            CompressionMethod::DEFLATE => Box::new(flate2::read::DeflateDecoder::new(entry.reader())),
            // Windows uses it for large files.
            CompressionMethod::DEFLATE64 => Box::new(deflate64::Deflate64Decoder::new(entry.reader())),
            _ => return Err(refused(format!("the archive uses the compression {method}; unpack it first")).into()),
        };
        visit_file(&name, place.uncompressed_size_hint(), &mut entry.verifying_reader(data), visit)?;
    }
    Ok(())
}
