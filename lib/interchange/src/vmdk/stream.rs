//! Writes a stream-optimised VMDK, the format of disks in an OVA.
//!
//! The same disk always gives the same bytes, so that an interrupted upload of them can continue.

use std::io::{BufWriter, Write};

use flate2::Compression;
use flate2::write::ZlibEncoder;

use super::{MAGIC, SECTOR, STREAM_FLAGS, TABLE_ENTRIES};
use crate::{Content, Result, refused};

const GRAIN: u64 = 64 << 10;
/// In the first header, instead of the place of the directory.
const SEE_FOOTER: u64 = u64::MAX;
/// Header and descriptor take the space of one grain.
const DESCRIPTOR_SECTORS: u64 = 20;

/// What follows a marker.
#[derive(Clone, Copy)]
enum Marker {
    End = 0,
    Table = 1,
    Directory = 2,
    Footer = 3,
}

/// `progress` gets the number of bytes of the disk that are done.
pub fn write_stream(disk: &Content, output: &mut dyn Write, progress: &mut dyn FnMut(u64)) -> Result<()> {
    let capacity = disk.size().div_ceil(SECTOR);
    let zeros = vec![0; usize::try_from(GRAIN).expect("a grain fits into memory")];
    let mut output = Sectors { output: BufWriter::new(output), count: 0 };
    let mut start = [header(capacity, SEE_FOOTER), descriptor(capacity).into_bytes()].concat();
    start.resize(zeros.len(), 0);
    output.write(&start)?;
    let (mut directory, span) = (Vec::new(), GRAIN * TABLE_ENTRIES);
    for table_start in (0..disk.size().div_ceil(span)).map(|index| index * span) {
        let mut table = Vec::new();
        for offset in (0..TABLE_ENTRIES).map(|index| table_start + index * GRAIN) {
            let grain = if disk.has_data(offset, GRAIN) { disk.read_up_to(offset, GRAIN)? } else { Vec::new() };
            table.push(if zeros.starts_with(&grain) { 0 } else { output.write_grain(offset, &grain)? });
        }
        let is_empty = table.iter().all(|sector| *sector == 0);
        directory.push(if is_empty { 0 } else { output.write_marked(Marker::Table, &table_bytes(&table))? });
        progress(table_start);
    }
    let directory = output.write_marked(Marker::Directory, &table_bytes(&directory))?;
    output.write_marked(Marker::Footer, &header(capacity, directory.into()))?;
    output.write_marked(Marker::End, &[])?;
    Ok(output.output.flush()?)
}

fn table_bytes(sectors: &[u32]) -> Vec<u8> {
    sectors.iter().flat_map(|sector| sector.to_le_bytes()).collect()
}

fn header(capacity: u64, directory: u64) -> Vec<u8> {
    const VERSION: u64 = 3;
    const HAS_LINE_END_TEST: u64 = 1;
    const DEFLATE: u8 = 1;
    // Each value with its length in bytes.
    let fields = [
        (VERSION, 4),
        (STREAM_FLAGS | HAS_LINE_END_TEST, 4),
        (capacity, 8),
        (GRAIN / SECTOR, 8),
        (1, 8), // the descriptor follows
        (DESCRIPTOR_SECTORS, 8),
        (TABLE_ENTRIES, 4),
        (0, 8), // no second directory
        (directory, 8),
        (GRAIN / SECTOR, 8), // the first grain
        (0, 1),              // closed cleanly
    ];
    let mut header = MAGIC.to_vec();
    for (value, length) in fields {
        header.extend(&value.to_le_bytes()[..length]);
    }
    header.extend(b"\n \r\n");
    header.push(DEFLATE);
    header.resize(512, 0);
    header
}

fn descriptor(capacity: u64) -> String {
    let cylinders = (capacity / (255 * 63)).clamp(1, 65535);
    format!(
        r#"# Disk DescriptorFile
version=1
CID=fffffffe
parentCID=ffffffff
createType="streamOptimized"

# Extent description
RW {capacity} SPARSE "disk.vmdk"

# The Disk Data Base
#DDB

ddb.virtualHWVersion = "4"
ddb.adapterType = "lsilogic"
ddb.geometry.cylinders = "{cylinders}"
ddb.geometry.heads = "255"
ddb.geometry.sectors = "63"
"#
    )
}

/// Writes whole sectors. Each function returns the sector at which its data begins.
struct Sectors<'a> {
    output: BufWriter<&'a mut dyn Write>,
    count: usize,
}

impl Sectors<'_> {
    fn write(&mut self, data: &[u8]) -> Result<u32> {
        let first =
            u32::try_from(self.count).map_err(|_| refused("a VMDK cannot hold more than 2 TiB of compressed data"))?;
        self.output.write_all(data)?;
        self.output.write_all(&[0; 512][..data.len().next_multiple_of(512) - data.len()])?;
        self.count += data.len().div_ceil(512);
        Ok(first)
    }

    fn write_grain(&mut self, offset: u64, grain: &[u8]) -> Result<u32> {
        let mut encoder = ZlibEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(grain)?;
        encoder.write_all(&vec![0; usize::try_from(GRAIN).expect("a grain fits into memory") - grain.len()])?;
        let compressed = encoder.finish()?;
        let length = u32::try_from(compressed.len()).expect("a grain is small");
        self.write(&[&(offset / SECTOR).to_le_bytes()[..], &length.to_le_bytes(), &compressed].concat())
    }

    fn write_marked(&mut self, marker: Marker, data: &[u8]) -> Result<u32> {
        let sectors = (data.len() as u64).div_ceil(SECTOR);
        self.write(&[&sectors.to_le_bytes()[..], &[0; 4], &(marker as u32).to_le_bytes()].concat())?;
        self.write(data)
    }
}
