//! Disks in tar and zip archives.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::process::Command;

use berth_import::{ArchiveKind, Compression};
use berth_model::Bytes;
use tar::{EntryType, Header};

use crate::misleading::assert_refused;
use crate::{Host, cd, compress, disk, patch};

/// Not through the builder, which refuses bad names.
fn tar_header(name: &str, kind: EntryType, size: usize) -> Vec<u8> {
    let mut header = Header::new_ustar();
    patch(header.as_mut_bytes(), 0, name.as_bytes());
    header.set_entry_type(kind);
    header.set_size(size as u64);
    header.set_cksum();
    header.as_bytes().to_vec()
}

fn tar(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut archive = Vec::new();
    for (name, data) in files {
        archive.extend(tar_header(name, EntryType::Regular, data.len()));
        archive.extend(*data);
        archive.resize(archive.len().next_multiple_of(512), 0);
    }
    [archive, vec![0; 1024]].concat()
}

fn zip(files: &[(&str, &[u8])], mode: u32) -> Vec<u8> {
    let mut archive = rawzip::ZipArchiveWriter::new(Vec::new());
    for (name, data) in files {
        let file =
            archive.new_file(*name).unix_permissions(mode).compression_method(rawzip::CompressionMethod::DEFLATE);
        let (mut entry, config) = file.start().unwrap();
        let mut writer = config.wrap(flate2::write::DeflateEncoder::new(&mut entry, flate2::Compression::default()));
        writer.write_all(data).unwrap();
        let (encoder, descriptor) = writer.finish().unwrap();
        encoder.finish().unwrap();
        entry.finish(descriptor).unwrap();
    }
    archive.finish().unwrap()
}

const FILE: u32 = 0o100_644;
const LINK: u32 = 0o120_777;

#[test]
fn the_one_disk_is_found_among_other_files() {
    let (host, mut kernel) = (Host::new(), disk());
    patch(&mut kernel, 514, b"HdrS");
    let packed = compress(Compression::Gzip, &host.converted("vmdk -o subformat=streamOptimized"));
    let files: [(&str, &[u8]); 4] =
        [("README", b"hello"), ("seed.iso", &cd()), ("./a b/disk", &packed), ("vmlinuz", &kernel)];
    for (kind, archive) in [
        (ArchiveKind::Tar, tar(&files)),
        (ArchiveKind::Tar, compress(Compression::Gzip, &tar(&files))),
        (ArchiveKind::Zip, zip(&files, FILE)),
    ] {
        assert_eq!(host.assert_content(host.import(&archive), &disk()).archive, Some(kind));
        assert_refused(&host, &archive[..archive.len() - 5000], "truncated");
    }
    host.assert_content(host.upload(&tar(&files[..2])), &cd());
    assert_refused(&host, &tar(&files[..1]), "no disk image");
    assert_refused(&host, &tar(&[("a", &disk()), ("b", &disk())]), r#"several disks, such as "a" and "b""#);
}

#[test]
fn changed_data_in_an_archive_is_noticed() {
    let host = Host::new();
    for mut archive in [zip(&[("a", &disk())], FILE), compress(Compression::Gzip, &tar(&[("a", &disk())]))] {
        archive[70_000] ^= 1;
        assert_refused(&host, &archive, "damaged");
    }
}

#[test]
fn sparse_members_get_their_holes_back() {
    let host = Host::new();
    let file = File::create(host.path("sparse")).unwrap();
    for (offset, block) in
        (0..).step_by(4096).zip(disk().chunks(4096)).filter(|(_, block)| !berth_transfer::is_zero(block))
    {
        file.write_all_at(block, offset).unwrap();
    }
    for format in ["gnu", "pax"] {
        let archive =
            Command::new("tar").args(["-Sc", "-H", format, "-C", &host.path(""), "sparse"]).output().unwrap().stdout;
        assert!(archive.len() < disk().len());
        host.assert_content(host.upload(&archive), &disk());
    }
}

#[test]
fn split_vmdk_uses_only_extents_of_its_archive() {
    let host = Host::new();
    for (format, extent) in [("twoGbMaxExtentSparse", "converted-s001"), ("monolithicFlat", "converted-flat")] {
        let descriptor = String::from_utf8(host.converted(&format!("vmdk -o subformat={format}"))).unwrap();
        let (name, data) = (format!("vm/{extent}"), fs::read(host.path(extent)).unwrap());
        let pack = |descriptor: &str, data: &[u8]| tar(&[(&name, data), ("vm/disk.vmdk", descriptor.as_bytes())]);
        host.assert_content(host.upload(&pack(&descriptor, &data)), &disk());
        assert_refused(&host, &pack(&descriptor, &data[..data.len() - 512]), "truncated");
        assert_refused(&host, &pack(&descriptor.replace(extent, &host.path(extent)), &data), "leads outside");
        assert_refused(&host, &pack(&descriptor.replace(extent, "source"), b""), "lacks the extent");
    }
}

#[test]
fn outside_paths_and_links_are_refused() {
    let host = Host::new();
    for name in ["../escaped", "a/../../escaped", &host.path("escaped"), r"..\escaped", r"C:\escaped"] {
        assert_refused(&host, &tar(&[(name, &disk())]), "leads outside");
    }
    let mut renamed = zip(&[("xx/escaped", &disk())], FILE);
    let name = renamed.windows(3).rposition(|bytes| bytes == b"xx/").unwrap();
    patch(&mut renamed, name, b"..");
    assert_refused(&host, &renamed, "leads outside");
    assert!(!host.dir.path().join("escaped").exists());
    for kind in [EntryType::Symlink, EntryType::Link, EntryType::Block, EntryType::Fifo] {
        assert_refused(&host, &[tar_header("link", kind, 0), tar(&[("disk", &disk())])].concat(), "link or a device");
    }
    assert_refused(&host, &zip(&[("link", b"disk")], LINK), "link or a device");
    assert_refused(&host, &tar(&[("disk", &disk()), ("./disk", b"")]), "twice");
}

#[test]
fn contents_beyond_the_limits_are_refused() {
    let mut host = Host::new();
    (host.settings.max_size, host.settings.expansion_allowance) = (Bytes::mib(8), Bytes::mib(1));
    // The header alone must suffice.
    assert_refused(&host, &tar_header("disk", EntryType::Regular, 9 << 20), "limit of 8Mi");
    assert_refused(
        &host,
        &zip(&[("a", &vec![0; 5 << 20]), ("b", &vec![0; 5 << 20])], FILE),
        "files in the archive are larger",
    );
    assert_refused(&host, &zip(&[("ones", &vec![1; 7 << 20])], FILE), "expand");
    assert_refused(&host, &tar_header("a", EntryType::Directory, 0).repeat(4097), "4096 entries");
    assert_refused(&host, &[tar_header("a", EntryType::GNULongName, 1 << 30), vec![1; 5 << 20]].concat(), "too long");
    assert_refused(&host, &tar(&[("a", b"# Disk DescriptorFile\nRW 99999999999 ZERO")]), "limit of 8Mi");
}
