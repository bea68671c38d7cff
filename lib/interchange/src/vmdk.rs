//! The VMDK files that the converter of a host does not handle: those of several files, and those that Berth writes.

mod split;
mod stream;

pub use self::split::{Descriptor, is_descriptor};
pub use self::stream::write_stream;

const MAGIC: &[u8] = b"KDMV";
const SECTOR: u64 = 512;
/// Of a grain table. The header could name another number, but no program writes one.
const TABLE_ENTRIES: u64 = 512;
/// Flags of a stream: its grains are compressed, and have markers.
const STREAM_FLAGS: u64 = 3 << 16;
