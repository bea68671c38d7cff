//! Extracts the one disk of a tar or zip archive.
//!
//! All members go into one file that is open before the first header is parsed. So the thread needs no access to any
//! path, and gives it up.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read};
use std::sync::Arc;

use berth_diskformat::source::{SIGNATURE_BYTES, identify};
use berth_interchange::archive::{read_tar, read_zip, sibling};
use berth_interchange::{Content, quoted, vmdk};

use crate::unpack::{Unpacker, fill};
use crate::work_dir::{MEMBERS, SparseFile};
use crate::{ArchiveKind, Compression, ImportError, SourceFormat, sandbox};

/// More than a VM has disks. Each is read into memory.
const MAX_DESCRIPTORS: usize = 64;

type Members = BTreeMap<String, Content>;

/// A member that may be the image.
enum Candidate {
    Disk,
    SplitDisk(vmdk::Descriptor),
    Cd,
}

pub(crate) fn extract_disk(
    unpacker: &Unpacker<'_>,
    kind: ArchiveKind,
    input: &mut dyn Read,
) -> Result<(), ImportError> {
    let (settings, members_path) = (unpacker.settings, unpacker.output.with_file_name(MEMBERS));
    let (source, mut output) = (File::open(unpacker.source)?, SparseFile::open(unpacker.output, settings)?);
    let (mut writer, reader) = (SparseFile::open(&members_path, settings)?, Arc::new(File::open(&members_path)?));
    sandbox::restrict_thread().map_err(|error| ImportError::Converter(format!("cannot enter the sandbox: {error}")))?;

    let mut members = Members::new();
    let mut store = |name: &str, data: &mut dyn Read| -> Result<(), ImportError> {
        let start = writer.length();
        let end = unpacker.append(&mut writer, data)?;
        Ok(members.entry(name.to_owned()).or_default().append_range(&reader, start, end - start)?)
    };
    match kind {
        ArchiveKind::Tar => read_tar(input, settings.max_size, &mut store)?,
        ArchiveKind::Zip => {
            // When the input ends, its file is complete.
            io::copy(input, &mut io::sink())?;
            read_zip(source, settings.max_size, &mut store)?;
        }
    }
    match choose(unpacker, &members)? {
        (name, Candidate::SplitDisk(descriptor)) => {
            let open = |file: &str| {
                let missing =
                    || berth_interchange::Error::Refused(format!("the archive lacks the extent {}", quoted(file)));
                members.get(&sibling(name, file)).cloned().ok_or_else(missing)
            };
            unpacker.append(&mut output, &mut descriptor.join(settings.max_size, &open)?.reader())?;
        }
        (name, Candidate::Disk | Candidate::Cd) => {
            unpacker.append(&mut output, &mut decompressed(&members[name])?)?;
        }
    }
    Ok(())
}

/// A CD counts only if there is no disk: appliances come with one for their configuration.
fn choose<'a>(unpacker: &Unpacker<'_>, members: &'a Members) -> Result<(&'a str, Candidate), ImportError> {
    let (mut candidates, mut extents, mut descriptors) = (Vec::new(), BTreeSet::new(), 0);
    for (name, member) in members {
        unpacker.check_stop()?;
        let Some(candidate) = classify(member)? else { continue };
        if let Candidate::SplitDisk(descriptor) = &candidate {
            extents
                .extend(descriptor.files().map(|file| sibling(name, file)).filter(|file| members.contains_key(file)));
            descriptors += 1;
            if descriptors > MAX_DESCRIPTORS {
                return Err(ImportError::Refused(format!("the archive has more than {MAX_DESCRIPTORS} disks")));
            }
        }
        candidates.push((name.as_str(), candidate));
    }
    candidates.retain(|(name, _)| !extents.contains(*name));
    let (cds, disks): (Vec<_>, Vec<_>) = candidates.into_iter().partition(|(_, found)| matches!(found, Candidate::Cd));
    let mut candidates = if disks.is_empty() { cds } else { disks };
    if let [(first, _), (second, _), ..] = &candidates[..] {
        return Err(ImportError::Refused(format!(
            "the archive has several disks, such as {} and {}; unpack one, or import a whole OVA with 'berth vm import'",
            quoted(first),
            quoted(second)
        )));
    }
    candidates.pop().ok_or_else(|| {
        ImportError::Refused("the archive has no disk image; check that this is the right file".to_owned())
    })
}

fn classify(member: &Content) -> Result<Option<Candidate>, ImportError> {
    let mut start = vec![0; SIGNATURE_BYTES];
    let start = fill(&mut decompressed(member)?, &mut start)?;
    if vmdk::is_descriptor(start) {
        return Ok(Some(Candidate::SplitDisk(vmdk::Descriptor::read(member)?)));
    }
    // A Linux kernel begins with a boot sector too.
    let is_kernel = start.get(514..518) == Some(b"HdrS");
    Ok(match identify(start) {
        Ok(SourceFormat::Iso) => Some(Candidate::Cd),
        Ok(_) if !is_kernel => Some(Candidate::Disk),
        Ok(_) | Err(_) => None,
    })
}

fn decompressed(member: &Content) -> Result<Box<dyn Read + '_>, ImportError> {
    Ok(match Compression::detect(&member.read_up_to(0, 6)?) {
        Some(compression) => compression.decoder(member.reader())?,
        None => Box::new(member.reader()),
    })
}
