use std::fs;
use std::path::PathBuf;

use proptest::prelude::*;

use super::testing::{create_qcow2, create_raw_disk, open, run_qemu_img};
use super::*;

struct TestDir(tempfile::TempDir);

impl TestDir {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path_of(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// A qcow2 file with changed bytes.
    fn read_altered_image(&self, change: impl FnOnce(&mut Vec<u8>)) -> Result<Header, FormatError> {
        let path = self.path_of("altered");
        create_qcow2(&path, "16M", &[]);
        let mut bytes = fs::read(&path).unwrap();
        change(&mut bytes);
        fs::write(&path, bytes).unwrap();
        read_image_header(&open(&path))
    }
}

fn assert_refused(outcome: Result<Header, FormatError>, part: &str) {
    let error = outcome.unwrap_err();
    assert!(matches!(error, FormatError::Refused(_)) && error.to_string().contains(part), "{error}, not {part}");
}

#[test]
fn qemu_img_files_are_parsed() {
    let bench = TestDir::new();
    for options in [
        &[][..],
        &["-o", "compat=0.10"],
        &["-o", "cluster_size=2M"],
        &["-o", "extended_l2=on,cluster_size=128k"],
        &["-o", "compression_type=zstd"],
    ] {
        let path = bench.path_of("disk");
        create_qcow2(&path, "3G", options);
        let header = read_image_header(&open(&path)).unwrap();
        assert_eq!(
            header,
            Header { format: ImageFormat::Qcow2, virtual_size: Bytes::gib(3), backing: None },
            "{options:?}"
        );
        fs::remove_file(path).unwrap();
    }
    create_raw_disk(&bench.path_of("raw"), 8);
    let header = read_image_header(&open(&bench.path_of("raw"))).unwrap();
    assert_eq!(header, Header { format: ImageFormat::Raw, virtual_size: Bytes(4096), backing: None });
}

#[test]
fn images_that_reference_other_files_are_rejected() {
    let bench = TestDir::new();
    create_raw_disk(&bench.path_of("base"), 2048);
    let base = bench.path_of("base").to_str().unwrap().to_owned();
    create_qcow2(&bench.path_of("overlay"), "1M", &["-F", "raw", "-b", &base]);
    assert_refused(read_image_header(&open(&bench.path_of("overlay"))), "it has a backing file");
    let header = read_disk_header(&open(&bench.path_of("overlay"))).unwrap();
    assert_eq!(header.backing, Some(Backing { name: base.clone(), format: Some("raw".to_owned()) }));

    let json = format!(r#"json:{{"driver":"raw","file":{{"driver":"file","filename":"{base}"}}}}"#);
    create_qcow2(&bench.path_of("json"), "1M", &["-F", "raw", "-b", &json]);
    assert_refused(read_image_header(&open(&bench.path_of("json"))), "json: name");

    let data = format!("data_file={}", bench.path_of("data").display());
    create_qcow2(&bench.path_of("external"), "1M", &["-o", &data]);
    assert_refused(read_image_header(&open(&bench.path_of("external"))), "external data file");

    // The file name alone, without the feature bit that QEMU sets with it.
    let mut bytes = fs::read(bench.path_of("external")).unwrap();
    bytes[79] &= !(1 << 2);
    fs::write(bench.path_of("external"), bytes).unwrap();
    assert_refused(read_image_header(&open(&bench.path_of("external"))), "names an external data file");
}

#[test]
fn invalid_headers_are_rejected() {
    let bench = TestDir::new();
    bench.read_altered_image(|_| {}).expect("the unchanged image is valid");
    assert_refused(bench.read_altered_image(|bytes| bytes[7] = 1), "version 1");
    assert_refused(bench.read_altered_image(|bytes| bytes[23] = 40), "2^40");
    assert_refused(bench.read_altered_image(|bytes| bytes[24] = 0x7f), "bytes");
    assert_refused(bench.read_altered_image(|bytes| bytes[24..32].fill(0)), "0 bytes");
    assert_refused(bench.read_altered_image(|bytes| bytes[35] = 2), "encrypted");
    assert_refused(bench.read_altered_image(|bytes| bytes[79] |= 1), "not closed cleanly");
    assert_refused(bench.read_altered_image(|bytes| bytes[79] |= 2), "corrupt");
    assert_refused(bench.read_altered_image(|bytes| bytes[72] |= 0x80), "unknown incompatible");
    assert_refused(bench.read_altered_image(|bytes| bytes[100] = 0xff), "bytes long");
    assert_refused(bench.read_altered_image(|bytes| bytes[39] = 0), "first-level table");
    assert_refused(bench.read_altered_image(|bytes| bytes[40] = 1), "outside the file");
    assert_refused(bench.read_altered_image(|bytes| bytes[48] = 1), "reference counts");
    assert_refused(bench.read_altered_image(|bytes| bytes.truncate(70_000)), "outside the file");
    assert_refused(bench.read_altered_image(|bytes| bytes.truncate(60)), "truncated");
    assert_refused(bench.read_altered_image(|bytes| bytes[116..120].fill(0xff)), "beyond the first cluster");
}

#[test]
fn unsupported_formats_and_unbootable_files_are_rejected() {
    let bench = TestDir::new();
    for (format, part) in [("vmdk", "VMDK"), ("vdi", "VDI"), ("vpc", "VHD"), ("vhdx", "VHDX"), ("qed", "QED")] {
        let path = bench.path_of(format);
        run_qemu_img(&["create", "-q", "-f", format, path.to_str().unwrap(), "4M"]);
        assert_refused(read_image_header(&open(&path)), part);
    }
    fs::write(bench.path_of("page"), "<!DOCTYPE html><title>404</title>").unwrap();
    assert_refused(read_image_header(&open(&bench.path_of("page"))), "neither qcow2 nor a raw disk");
    fs::write(bench.path_of("empty"), "").unwrap();
    assert_refused(read_image_header(&open(&bench.path_of("empty"))), "neither qcow2 nor a raw disk");
    create_raw_disk(&bench.path_of("odd"), 3);
    fs::OpenOptions::new().write(true).open(bench.path_of("odd")).unwrap().set_len(1500).unwrap();
    assert_refused(read_image_header(&open(&bench.path_of("odd"))), "whole number of 512-byte sectors");
    // A boot sector does not hide another format's signature.
    create_raw_disk(&bench.path_of("hidden"), 2048);
    let mut bytes = fs::read(bench.path_of("hidden")).unwrap();
    bytes[..4].copy_from_slice(b"KDMV");
    fs::write(bench.path_of("hidden"), bytes).unwrap();
    assert_refused(read_image_header(&open(&bench.path_of("hidden"))), "VMDK");
}

proptest! {
    #[test]
    fn arbitrary_headers_never_panic(changes in proptest::collection::vec((0_usize..512, any::<u8>()), 0..12), cut in 0_usize..3000) {
        // A small valid header with random changes.
        let mut bytes = vec![0_u8; 3000];
        bytes[..4].copy_from_slice(QCOW_MAGIC);
        for (at, value) in [(7, 3), (23, 9), (30, 0x10), (39, 1), (46, 2), (54, 4), (59, 1), (103, 112)] {
            bytes[at] = value;
        }
        for (at, value) in changes {
            bytes[at] = value;
        }
        bytes.truncate(cut);
        let mut file = tempfile::tempfile().unwrap();
        std::io::Write::write_all(&mut file, &bytes).unwrap();
        let _ = read_disk_header(&file);
    }
}
