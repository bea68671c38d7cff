//! Images that refer to files of the host or try to exhaust it.

use std::fs;

use berth_diskformat::testing::run_qemu_img;
use berth_import::{Compression, upload_length};
use berth_model::Bytes;

use crate::{COMPRESSIONS, Host, VHDX_PARAMETERS, assert_fails, compress, disk, patch};

#[track_caller]
pub(crate) fn assert_refused(host: &Host, file: &[u8], reason: &str) {
    assert!(assert_fails(host.upload(file), reason).starts_with("the image is refused"));
    assert_eq!(upload_length(&host.work_dir).unwrap(), 0);
    assert!(!host.work_dir.join("decompressed").exists() && !host.work_dir.join("members").exists());
}

fn create(host: &Host, arguments: &[&str], size: &str) -> Vec<u8> {
    run_qemu_img(&[&["create", "-q", "-f"], arguments, &[&host.path("created"), size]].concat());
    fs::read(host.path("created")).unwrap()
}

#[test]
fn qcow2_that_names_other_files_is_refused() {
    let host = Host::new();
    let private = host.path("private");
    fs::write(&private, disk()).unwrap();
    let json = format!(r#"json:{{"driver":"file","filename":"{private}"}}"#);
    let itself = host.work_dir.join("source").to_str().unwrap().to_owned();
    for (backing, reason) in [(&private, "backing file"), (&json, "json: name"), (&itself, "backing file")] {
        let file = create(&host, &["qcow2", "-u", "-F", "raw", "-b", backing], "1M");
        assert_refused(&host, &file, reason);
        assert_refused(&host, &compress(Compression::Zstd, &file), reason);
    }
    assert_refused(
        &host,
        &create(&host, &["qcow2", "-o", &format!("data_file={private}")], "1M"),
        "external data file",
    );
}

#[test]
fn vmdk_that_names_other_files_is_refused() {
    let host = Host::new();
    let mut sparse = host.converted("vmdk");
    assert_refused(&host, &create(&host, &["vmdk", "-F", "vmdk", "-b", &host.path("converted")], "1M"), "parent");
    let descriptor = create(&host, &["vmdk", "-o", "subformat=monolithicFlat"], "1M");
    assert_refused(&host, &descriptor, "other files");
    let mut embedded = sparse.clone();
    patch(&mut embedded, 512, &descriptor);
    assert_refused(&host, &embedded, "other files");
    patch(&mut sparse, 12, &[0; 8]);
    assert_refused(&host, &sparse, "other files");
}

#[test]
fn differencing_disks_are_refused() {
    let host = Host::new();
    for (format, offset, value) in [("vpc", 63, 4), ("vdi", 76, 4), ("vhdx -o block_size=1M", VHDX_PARAMETERS + 4, 2)] {
        let mut file = host.converted(format);
        file[offset] = value;
        assert_refused(&host, &file, "parent");
    }
}

#[test]
fn huge_virtual_size_is_refused() {
    let host = Host::new();
    assert_refused(&host, &create(&host, &["qcow2"], "100T"), "at most 64Ti");
    assert_refused(&host, &create(&host, &["qcow2"], "3T"), "limit of 2Ti");
    assert!(host.import(&create(&host, &["qcow2"], "2T")).unwrap().file_size < Bytes::mib(1));
}

#[test]
fn expanding_compression_is_refused() {
    let mut host = Host::new();
    (host.settings.max_size, host.settings.expansion_allowance) = (Bytes::mib(32), Bytes::mib(1));
    for compression in COMPRESSIONS {
        let boot_sector = compress(compression, &disk()[..512]);
        let [zeros, ones] = [0, 1].map(|byte| compress(compression, &vec![byte; 1 << 20]).repeat(40));
        assert_refused(&host, &zeros, "no known image format");
        assert_refused(&host, &[&boot_sector[..], &zeros].concat(), "limit of 32Mi");
        assert_refused(&host, &[&boot_sector[..], &ones].concat(), "expand");
        assert_refused(&host, &compress(compression, &boot_sector), "compressed by");
    }
    // A zstd frame that asks for a window of 2 GiB.
    assert_refused(&host, &[0x28, 0xb5, 0x2f, 0xfd, 0, 21 << 3, 1, 0, 0], "256 MiB of memory");
}

#[test]
fn expanding_clusters_are_refused() {
    let mut host = Host::new();
    host.settings.expansion_allowance = Bytes::mib(1);
    let (raw, qcow2) = (host.path("ones"), host.path("ones.qcow2"));
    fs::write(&raw, vec![1; 8 << 20]).unwrap();
    run_qemu_img(&["convert", "-c", "-f", "raw", "-O", "qcow2", &raw, &qcow2]);
    assert_refused(&host, &compress(Compression::Zstd, &fs::read(qcow2).unwrap()), "expand");
}

#[test]
fn other_files_are_refused_with_their_kind() {
    let host = Host::new();
    assert_refused(&host, b"", "empty");
    assert_refused(&host, b"7z\xbc\xaf", "7z archive");
    let mut damaged = host.converted("qcow2 -c");
    patch(&mut damaged, 5 << 16, &[0xff; 64]);
    assert_fails(host.import(&damaged), "cannot be converted");
}
