//! Writes small ISO 9660 images: a few directories and files, with Joliet and Rock Ridge names.
//!
//! Berth has its own writer because a seed must have the same bytes for the same input, and existing writers include the
//! current time. Here all times are fixed and nothing is random. The layout, in sectors of 2,048 bytes:
//!
//! ```text
//! 0-15    system area, empty
//! 16-18   primary volume descriptor, Joliet volume descriptor, terminator
//! 19-20   path tables (little-endian, big-endian)
//! 21-22   Joliet path tables (little-endian, big-endian)
//! 23-24   root directory, Joliet root directory
//! 25…     two sectors for each further directory, in the same order
//! then    the files, each starting at a sector of its own, and padding
//! ```
//!
//! References: ECMA-119; Joliet Specification 1995; SUSP and RRIP 1.10.

use std::iter;

pub(crate) const SECTOR: usize = 2048;

const PATH_TABLE_SECTOR: u32 = 19;
const JOLIET_PATH_TABLE_SECTOR: u32 = 21;
const ROOT_DIRECTORY_SECTOR: u32 = 23;

/// Empty sectors at the end, as many as mkisofs writes. busybox cannot read the label of a disk that ends within the 64 KiB
/// in which it searches for filesystems, and some drives read ahead.
const PADDING: u32 = 150;

/// A file in the image.
pub(crate) struct IsoFile<'a> {
    /// Path in the image, such as `a/b/name`. Each part has at most 62 characters: letters, digits, `-`, `_`, `.`.
    pub(crate) path: &'a str,
    pub(crate) bytes: &'a [u8],
}

/// A directory in the image.
struct IsoDirectory<'a> {
    /// Full path in the image; empty for the root.
    path: &'a str,
    /// Index of the parent directory; the root is its own parent.
    parent: usize,
}

impl IsoDirectory<'_> {
    fn name(&self) -> &str {
        last_component(self.path)
    }
}

/// The last part of a path.
fn last_component(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, name)| name)
}

/// The root and every directory that contains a file, ordered by depth, as ECMA-119 6.9.1 requires for path tables.
fn directories<'a>(files: &[IsoFile<'a>]) -> Vec<IsoDirectory<'a>> {
    let mut paths: Vec<&str> =
        files.iter().flat_map(|file| file.path.match_indices('/').map(|(at, _)| &file.path[..at])).collect();
    paths.push("");
    let depth = |path: &str| if path.is_empty() { 0 } else { 1 + path.matches('/').count() };
    paths.sort_unstable_by_key(|path| (depth(path), *path));
    paths.dedup();
    let parent = |path: &str| {
        let above = path.rsplit_once('/').map_or("", |(above, _)| above);
        paths.iter().position(|path| *path == above).expect("the parent of each directory is in the list")
    };
    paths.iter().map(|path| IsoDirectory { path, parent: parent(path) }).collect()
}

/// Creates the image. The files must be sorted by name.
pub(crate) fn build_image(label: &str, files: &[IsoFile<'_>]) -> Vec<u8> {
    let sectors_of = |file: &IsoFile<'_>| u32::try_from(file.bytes.len().div_ceil(SECTOR)).expect("files are small");
    let dirs = directories(files);
    let mut next = DirectoryTree::Plain.directory_sector(dirs.len());
    let placed: Vec<(&IsoFile<'_>, u32)> = files
        .iter()
        .map(|file| {
            let at = next;
            next += sectors_of(file);
            (file, at)
        })
        .collect();
    let total = next + PADDING;

    let mut image = vec![0_u8; total as usize * SECTOR];
    let mut put = |sector: u32, bytes: &[u8]| {
        let at = sector as usize * SECTOR;
        image[at..at + bytes.len()].copy_from_slice(bytes);
    };
    put(18, b"\xffCD001\x01");
    for (names, at, table) in
        [(DirectoryTree::Plain, 16, PATH_TABLE_SECTOR), (DirectoryTree::Joliet, 17, JOLIET_PATH_TABLE_SECTOR)]
    {
        let little = path_table(names, &dirs, u32::to_le_bytes, u16::to_le_bytes);
        put(at, &descriptor(names, label, total, u32::try_from(little.len()).expect("there are few directories")));
        put(table, &little);
        put(table + 1, &path_table(names, &dirs, u32::to_be_bytes, u16::to_be_bytes));
        for number in 0..dirs.len() {
            put(names.directory_sector(number), &directory_content(names, &dirs, number, &placed));
        }
    }
    for (file, at) in placed {
        put(at, file.bytes);
    }
    image
}

/// The two directory trees of an image.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DirectoryTree {
    /// Upper-case names, with Rock Ridge names in addition.
    Plain,
    /// The Joliet tree, with names in UCS-2.
    Joliet,
}

impl DirectoryTree {
    /// The sector of the directory with this index.
    fn directory_sector(self, number: usize) -> u32 {
        let of_tree = match self {
            Self::Plain => 0,
            Self::Joliet => 1,
        };
        ROOT_DIRECTORY_SECTOR + 2 * u32::try_from(number).expect("there are few directories") + of_tree
    }

    /// A name as it is stored in this tree's records.
    fn encode_name(self, name: &str, is_dir: bool) -> Vec<u8> {
        let version = if is_dir { "" } else { ";1" };
        match self {
            Self::Plain if is_dir => replace_disallowed_chars(name).into_bytes(),
            // `user-data` becomes `USER_DATA.;1`.
            Self::Plain => format!("{}.;1", replace_disallowed_chars(name)).into_bytes(),
            Self::Joliet => format!("{name}{version}").encode_utf16().flat_map(u16::to_be_bytes).collect(),
        }
    }
}

/// Replaces all characters that the plain tree does not allow.
fn replace_disallowed_chars(name: &str) -> String {
    name.chars().map(|c| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' }).collect()
}

/// A number in both byte orders, little-endian first (ECMA-119 7.3.3).
fn both_endian_u32(value: u32) -> [u8; 8] {
    let mut bytes = [0; 8];
    bytes[..4].copy_from_slice(&value.to_le_bytes());
    bytes[4..].copy_from_slice(&value.to_be_bytes());
    bytes
}

fn both_endian_u16(value: u16) -> [u8; 4] {
    let mut bytes = [0; 4];
    bytes[..2].copy_from_slice(&value.to_le_bytes());
    bytes[2..].copy_from_slice(&value.to_be_bytes());
    bytes
}

/// A text field of `length` bytes, padded with spaces.
fn text(names: DirectoryTree, value: &str, length: usize) -> Vec<u8> {
    let mut bytes = match names {
        DirectoryTree::Plain => value.bytes().chain(iter::repeat(b' ')).take(length).collect::<Vec<_>>(),
        DirectoryTree::Joliet => {
            let padded = value.encode_utf16().chain(iter::repeat(u16::from(b' '))).take(length / 2);
            padded.flat_map(u16::to_be_bytes).collect()
        }
    };
    bytes.resize(length, 0);
    bytes
}

/// Primary (ECMA-119 8.4) or supplementary (8.5) volume descriptor.
fn descriptor(names: DirectoryTree, label: &str, total: u32, table_bytes: u32) -> Vec<u8> {
    let (kind, table) = match names {
        DirectoryTree::Plain => (1, PATH_TABLE_SECTOR),
        DirectoryTree::Joliet => (2, JOLIET_PATH_TABLE_SECTOR),
    };
    let mut bytes = Vec::with_capacity(SECTOR);
    bytes.push(kind);
    bytes.extend(b"CD001\x01\0");
    bytes.extend(text(names, "", 32)); // system
    bytes.extend(text(names, label, 32));
    bytes.extend([0; 8]);
    bytes.extend(both_endian_u32(total));
    let mut escapes = [0; 32];
    if names == DirectoryTree::Joliet {
        escapes[..3].copy_from_slice(b"%/E"); // UCS-2, level 3
    }
    bytes.extend(escapes);
    bytes.extend(both_endian_u16(1)); // volumes in the set
    bytes.extend(both_endian_u16(1)); // number of this volume
    bytes.extend(both_endian_u16(2048));
    bytes.extend(both_endian_u32(table_bytes));
    bytes.extend(table.to_le_bytes());
    bytes.extend([0; 4]);
    bytes.extend((table + 1).to_be_bytes());
    bytes.extend([0; 4]);
    bytes.extend(record(names.directory_sector(0), 2048, true, b"\0", &[]));
    bytes.extend(text(names, "", 128)); // set
    for _ in 0..3 {
        bytes.extend(text(names, "", 128)); // publisher, preparer, application
    }
    for _ in 0..3 {
        bytes.extend(text(names, "", 37)); // copyright, abstract, bibliography
    }
    for _ in 0..4 {
        bytes.extend([b'0'; 16]); // no date
        bytes.push(0);
    }
    bytes.push(1); // version of the file structure
    bytes.resize(SECTOR, 0);
    bytes
}

/// A path table (ECMA-119 9.4), with numbers in one byte order.
fn path_table(
    names: DirectoryTree,
    dirs: &[IsoDirectory<'_>],
    long: fn(u32) -> [u8; 4],
    short: fn(u16) -> [u8; 2],
) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (number, dir) in dirs.iter().enumerate() {
        let identifier = if number == 0 { vec![0] } else { names.encode_name(dir.name(), true) };
        bytes.extend([u8::try_from(identifier.len()).expect("names are short"), 0]);
        bytes.extend(long(names.directory_sector(number)));
        bytes.extend(short(u16::try_from(dir.parent + 1).expect("there are few directories")));
        bytes.extend(&identifier);
        if identifier.len() % 2 == 1 {
            bytes.push(0);
        }
    }
    bytes
}

/// The content of one directory. Records may not cross sectors, and all records fit into one.
fn directory_content(
    names: DirectoryTree,
    dirs: &[IsoDirectory<'_>],
    number: usize,
    files: &[(&IsoFile<'_>, u32)],
) -> Vec<u8> {
    let this = &dirs[number];
    let ridge = |entries: &[Vec<u8>]| if names == DirectoryTree::Plain { entries.concat() } else { Vec::new() };
    let of_dir = || posix_attributes_entry(0o040_555, 2);
    let own = match number {
        0 => ridge(&[b"SP\x07\x01\xbe\xef\0".to_vec(), of_dir(), rock_ridge()]),
        _ => ridge(&[of_dir()]),
    };
    let mut bytes = record(names.directory_sector(number), 2048, true, b"\0", &own);
    bytes.extend(record(names.directory_sector(this.parent), 2048, true, b"\x01", &ridge(&[of_dir()])));
    for (at, child) in dirs.iter().enumerate().skip(1).filter(|(_, child)| child.parent == number) {
        let identifier = names.encode_name(child.name(), true);
        let system_use = ridge(&[of_dir(), name_entry(child.name())]);
        bytes.extend(record(names.directory_sector(at), 2048, true, &identifier, &system_use));
    }
    let is_in_directory = |file: &IsoFile<'_>| file.path.rsplit_once('/').map_or("", |(path, _)| path) == this.path;
    for (file, at) in files.iter().filter(|(file, _)| is_in_directory(file)) {
        let size = u32::try_from(file.bytes.len()).expect("files are small");
        let name = last_component(file.path);
        // User data may contain secrets, so only root may read it in the guest.
        let system_use = ridge(&[posix_attributes_entry(0o100_400, 1), name_entry(name)]);
        bytes.extend(record(*at, size, false, &names.encode_name(name, false), &system_use));
    }
    assert!(bytes.len() <= SECTOR, "the records of a directory fit into one sector");
    bytes.resize(SECTOR, 0);
    bytes
}

/// A directory record (ECMA-119 9.1).
fn record(at: u32, size: u32, is_dir: bool, identifier: &[u8], system_use: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0, 0];
    bytes.extend(both_endian_u32(at));
    bytes.extend(both_endian_u32(size));
    bytes.extend([80, 1, 1, 0, 0, 0, 0]); // always 1980-01-01
    bytes.push(if is_dir { 2 } else { 0 });
    bytes.extend([0, 0]);
    bytes.extend(both_endian_u16(1));
    bytes.push(u8::try_from(identifier.len()).expect("names are short"));
    bytes.extend(identifier);
    if bytes.len() % 2 == 1 {
        bytes.push(0);
    }
    bytes.extend(system_use);
    if bytes.len() % 2 == 1 {
        bytes.push(0);
    }
    bytes[0] = u8::try_from(bytes.len()).expect("records are short");
    bytes
}

/// Rock Ridge entry `PX`: POSIX attributes; everything belongs to root.
fn posix_attributes_entry(mode: u32, links: u32) -> Vec<u8> {
    let mut bytes = b"PX\x24\x01".to_vec();
    for value in [mode, links, 0, 0] {
        bytes.extend(both_endian_u32(value));
    }
    bytes
}

/// Rock Ridge entry `NM`: the file name.
fn name_entry(name: &str) -> Vec<u8> {
    let length = u8::try_from(5 + name.len()).expect("names are short");
    [b"NM", &[length, 1, 0][..], name.as_bytes()].concat()
}

/// SUSP entry `ER`, which declares Rock Ridge. Linux ignores Rock Ridge entries without it.
fn rock_ridge() -> Vec<u8> {
    const ID: &[u8] = b"RRIP_1991A";
    let length = u8::try_from(8 + ID.len()).expect("ten characters");
    let lengths = [length, 1, length - 8, 0, 0, 1];
    [b"ER", &lengths[..], ID].concat()
}

#[cfg(test)]
pub(crate) mod reading;
