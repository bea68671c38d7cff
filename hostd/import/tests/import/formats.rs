//! Images as people have them.

use std::fs::{self, File};

use berth_diskformat::testing::run_qemu_img;
use berth_diskformat::{ImageFormat, sector_size};
use berth_http::testing::{Server, respond};
use berth_import::{Compression, SourceFormat};

use crate::{COMPRESSIONS, Host, VHDX_PARAMETERS, assert_fails, cd, compress, disk, patch, sha256};

const VARIANTS: [(SourceFormat, &str); 15] = [
    (SourceFormat::Raw, "raw"),
    (SourceFormat::Qcow2, "qcow2 -o compat=0.10"),
    (SourceFormat::Qcow2, "qcow2 -o compat=1.1"),
    (SourceFormat::Qcow2, "qcow2 -c"),
    (SourceFormat::Qcow2, "qcow2 -c -o compression_type=zstd"),
    (SourceFormat::Qcow2, "qcow2 -o cluster_size=512"),
    (SourceFormat::Qcow2, "qcow2 -o extended_l2=on"),
    (SourceFormat::Qcow2, "qcow2 -o preallocation=metadata"),
    (SourceFormat::Vmdk, "vmdk"),
    (SourceFormat::Vmdk, "vmdk -o subformat=streamOptimized"),
    (SourceFormat::Vhd, "vpc -o force_size=on"),
    (SourceFormat::Vhd, "vpc -o force_size=on,subformat=fixed"),
    (SourceFormat::Vhdx, "vhdx -o block_size=1M"),
    (SourceFormat::Vdi, "vdi"),
    (SourceFormat::Vdi, "vdi -o static=on"),
];

#[test]
fn every_format_converts_unless_it_is_truncated() {
    let host = Host::new();
    for (format, arguments) in VARIANTS {
        println!("{arguments}");
        let file = host.converted(arguments);
        let image = host.assert_content(host.import(&file), &disk());
        assert_eq!((image.source_format, image.format, image.compression), (format, ImageFormat::Qcow2, None));
        assert_eq!((image.source_sha256, image.source_size.0), (sha256(&file), file.len() as u64));
        let data_end = file.chunks(512).rposition(|sector| !berth_transfer::is_zero(sector)).unwrap() * 512;
        for length in [data_end - 2048, data_end / 2] {
            assert_fails(host.import(&file[..length]), "truncated");
        }
    }
}

#[test]
fn compressed_sources_may_have_several_streams() {
    let host = Host::new();
    for file in [disk(), host.converted("qcow2"), host.converted("vpc -o force_size=on,subformat=fixed")] {
        for compression in COMPRESSIONS {
            let packed = [compress(compression, &file[..1000]), compress(compression, &file[1000..])].concat();
            let image = host.assert_content(host.import(&packed), &disk());
            assert_eq!((image.compression, image.source_sha256), (Some(compression), sha256(&packed)));
            assert_fails(host.import(&packed[..packed.len() - 3]), "truncated");
        }
    }
}

#[test]
fn data_behind_the_last_stream_is_ignored() {
    let host = Host::new();
    for compression in [Compression::Gzip, Compression::Bzip2] {
        host.assert_content(host.import(&[&compress(compression, &disk())[..], b"\0\0signature"].concat()), &disk());
    }
}

#[test]
fn usable_upload_keeps_its_digest() {
    let host = Host::new();
    for (format, is_kept) in [("raw", true), ("qcow2 -c", true), ("vpc -o force_size=on,subformat=fixed", false)] {
        let file = host.converted(format);
        assert_eq!(host.assert_content(host.upload(&file), &disk()).sha256 == sha256(&file), is_kept, "{format}");
        assert_fails(host.upload(&file[..file.len() - 4096]), "truncated");
    }
}

#[test]
fn cd_stays_raw() {
    let host = Host::new();
    for file in [cd(), compress(COMPRESSIONS[1], &cd())] {
        let image = host.assert_content(host.import(&file), &cd());
        assert_eq!((image.source_format, image.sha256), (SourceFormat::Iso, sha256(&cd())));
    }
    assert_fails(host.import(&cd()[..512 << 10]), "truncated");
}

#[test]
fn internal_snapshots_are_dropped() {
    let host = Host::new();
    let plain = host.import(&host.converted("qcow2")).unwrap();
    run_qemu_img(&["snapshot", "-c", "before", &host.path("converted")]);
    assert_eq!(host.import(&fs::read(host.path("converted")).unwrap()).unwrap().sha256, plain.sha256);
}

#[test]
fn vmdk_may_have_its_header_in_a_footer() {
    let host = Host::new();
    let mut file = host.converted("vmdk -o subformat=streamOptimized");
    let mut end = vec![0; 1536];
    (end[0], end[12]) = (1, 3);
    patch(&mut end, 512, &file[..512]);
    patch(&mut file, 56, &[0xff; 8]);
    assert_fails(host.import(&file), "footer is missing");
    host.assert_content(host.import(&[file, end].concat()), &disk());
}

#[test]
fn sector_size_follows_the_partition_table() {
    let host = Host::new();
    for sector in [512, 4096] {
        let mut disk = disk();
        disk[450] = 0xee;
        patch(&mut disk, sector, b"EFI PART");
        patch(&mut disk, sector + 72, &[2, 0, 0, 0, 0, 0, 0, 0, 128, 0, 0, 0, 128]);
        disk[2 * sector] = 1;
        patch(&mut disk, 2 * sector + 40, &((1 << 20) / sector - 1).to_le_bytes());
        let image = host.assert_content(host.import(&disk), &disk);
        assert_eq!(sector_size(&File::open(image.path).unwrap()).unwrap() as usize, sector);
        assert_fails(host.import(&disk[..disk.len() - sector]), "truncated");
    }
}

#[test]
fn vhdx_may_have_4096_byte_sectors() {
    let host = Host::new();
    let mut file = host.converted("vhdx -o block_size=1M");
    assert_eq!(file[VHDX_PARAMETERS + 32..][..4], 512_u32.to_le_bytes());
    patch(&mut file, VHDX_PARAMETERS + 32, &[4096_u32.to_le_bytes(); 2].concat());
    host.assert_content(host.import(&file), &disk());
}

#[test]
fn names_and_content_types_are_ignored() {
    let host = Host::new();
    for (name, format) in [("disk", "vmdk"), ("disk.img", "qcow2"), ("disk.qcow2", "raw"), ("disk.iso.gz", "raw")] {
        let file = host.converted(format);
        let server = Server::start(move |_, stream| respond(stream, 200, &["Content-Type: text/html"], &file));
        assert_eq!(host.download(&format!("{}/{name}", server.url)).unwrap().source_format.name(), format);
    }
}
