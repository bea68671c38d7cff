//! Reads and writes slots, for the keeper and for the hosts that witness it. Calls block for as long as the pool does.
//!
//! Every access goes past all caches. A block begins with eight letters that say what it is, the ID of its slot, and a
//! value; both numbers have 64 bits, in little-endian order. A block that begins otherwise counts as empty.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use berth_model::failover::{Slot, WitnessCall, WitnessPlace};
use berth_rbd::{Connection, Connections};
use nix::fcntl::{AtFlags, OFlag, openat};
use nix::sys::stat::{Mode, fstatat};

#[derive(Clone, Copy)]
enum Part {
    Counter,
    Revocation,
}

enum Store {
    /// With all slots of its pool.
    File(File),
    /// An object in Ceph, which holds a single slot.
    Object { connection: Arc<Connection>, name: String },
}

/// Direct I/O needs an aligned buffer.
#[repr(align(4096))]
struct Block([u8; Slot::BLOCK_SIZE]);

/// Raises the counter to `value`, which it has never had and is not 0. Returns whether the slot was revoked afterwards.
pub fn count(slot: &Slot, value: u64, ceph: &Connections) -> io::Result<bool> {
    let store = open(slot, ceph)?;
    write(&store, slot, Part::Counter, value)?;
    Ok(read(&store, slot, Part::Revocation)? != 0)
}

/// Returns the value of the counter; 0 if it was never raised.
pub fn witness(WitnessCall { slot, revokes }: &WitnessCall, ceph: &Connections) -> io::Result<u64> {
    let store = open(slot, ceph)?;
    if *revokes {
        write(&store, slot, Part::Revocation, 1)?;
    }
    read(&store, slot, Part::Counter)
}

/// Opened for each use, so that a pool that was mounted again is found again.
fn open(slot: &Slot, ceph: &Connections) -> io::Result<Store> {
    let flags = OFlag::O_RDWR | OFlag::O_DIRECT | OFlag::O_DSYNC | OFlag::O_CLOEXEC;
    match &slot.place {
        WitnessPlace::Ceph { pool } => {
            let (connection, marker) = (ceph.get(*pool).map_err(io::Error::other)?, format!("berth-pool-{pool}"));
            if connection.read(&marker, 0, 1).map_err(io::Error::other)?.is_none() {
                return Err(io::Error::other(format!("the Ceph pool has no marker {marker}")));
            }
            Ok(Store::Object { connection, name: format!("berth-witness-{pool}-{}", slot.index) })
        }
        WitnessPlace::Lun { device } => {
            Ok(Store::File(nix::fcntl::open(&Path::new("/dev/disk/by-id").join(device), flags, Mode::empty())?.into()))
        }
        WitnessPlace::Directory { path, pool } => {
            // A slot in an empty mount point would give a lease that nobody can revoke. Both files are looked up in the
            // same open directory, so that an unmount cannot come between them.
            let dir = File::open(path)?;
            let marker = format!(".berth-pool-{pool}");
            fstatat(&dir, marker.as_str(), AtFlags::empty())
                .map_err(|error| io::Error::other(format!("{path} has no marker {marker}: {}", error.desc())))?;
            let (flags, mode) = (flags | OFlag::O_CREAT | OFlag::O_NOFOLLOW, Mode::S_IRUSR | Mode::S_IWUSR);
            Ok(Store::File(openat(&dir, format!(".berth-witness-{pool}").as_str(), flags, mode)?.into()))
        }
    }
}

impl Part {
    fn header(self, slot: &Slot) -> Vec<u8> {
        let name = match self {
            Self::Counter => b"BERTHCNT",
            Self::Revocation => b"BERTHREV",
        };
        [*name, slot.id.0.to_le_bytes()].concat()
    }

    /// The revocation comes first, so that it does not enlarge the object, which a full pool would refuse.
    const fn offset_in_object(self) -> u64 {
        match self {
            Self::Revocation => 0,
            Self::Counter => Slot::BLOCK_SIZE as u64,
        }
    }

    fn offset(self, slot: &Slot) -> u64 {
        (2 * u64::from(slot.index) + self as u64) * Slot::BLOCK_SIZE as u64
    }
}

fn write(store: &Store, slot: &Slot, part: Part, value: u64) -> io::Result<()> {
    let (mut block, content) = (Block([0; Slot::BLOCK_SIZE]), [part.header(slot), value.to_le_bytes().into()].concat());
    block.0[..content.len()].copy_from_slice(&content);
    match store {
        Store::File(file) => file.write_all_at(&block.0, part.offset(slot)),
        Store::Object { connection, name } => {
            connection.write_at(name, part.offset_in_object(), &block.0).map_err(io::Error::other)
        }
    }
}

fn read(store: &Store, slot: &Slot, part: Part) -> io::Result<u64> {
    let mut block = Block([0; Slot::BLOCK_SIZE]);
    // The file ends after the last block that anybody has written.
    let length = match store {
        Store::File(file) => file.read_at(&mut block.0, part.offset(slot))?,
        Store::Object { connection, name } => {
            let data = connection.read(name, part.offset_in_object(), Slot::BLOCK_SIZE).map_err(io::Error::other)?;
            let data = data.unwrap_or_default();
            block.0[..data.len()].copy_from_slice(&data);
            data.len()
        }
    };
    if length != 0 && length != Slot::BLOCK_SIZE {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let value = block.0.strip_prefix(&part.header(slot)[..]).and_then(<[u8]>::first_chunk);
    Ok(value.map_or(0, |bytes| u64::from_le_bytes(*bytes)))
}

#[cfg(test)]
mod tests {
    use berth_model::Revision;

    use super::*;

    fn no_ceph() -> Connections {
        Connections::new("/nonexistent".into())
    }

    fn count(slot: &Slot, value: u64) -> io::Result<bool> {
        super::count(slot, value, &no_ceph())
    }

    fn slot_in(dir: &Path, index: u32, id: u64) -> Slot {
        let place = WitnessPlace::Directory { path: dir.to_str().unwrap().into(), pool: "p".parse().unwrap() };
        Slot { pool: "shared".parse().unwrap(), place, index, id: Revision(id) }
    }

    #[test]
    fn revocation_ends_only_its_own_slot() {
        let dir = tempfile::tempdir_in("/var/tmp").unwrap();
        std::fs::write(dir.path().join(".berth-pool-p"), "").unwrap();
        let [slot, neighbour, successor] = [(5, 1), (6, 1), (5, 2)].map(|(index, id)| slot_in(dir.path(), index, id));
        let read = |slot: &Slot, revokes| witness(&WitnessCall { slot: slot.clone(), revokes }, &no_ceph()).unwrap();
        assert_eq!(read(&slot, false), 0);
        assert!(!count(&slot, 41).unwrap());
        assert_eq!(read(&slot, true), 41);
        assert!(count(&slot, 42).unwrap());
        assert_eq!((read(&slot, false), read(&successor, false)), (42, 0));
        assert!(!count(&neighbour, 1).unwrap() && !count(&successor, 1).unwrap());
        let stored = std::fs::read(dir.path().join(".berth-witness-p")).unwrap();
        assert!(stored[11 * 4096..].starts_with(b"BERTHREV\x01\0\0\0\0\0\0\0\x01\0"));
    }

    #[test]
    fn empty_mount_point_gives_no_lease() {
        let dir = tempfile::tempdir_in("/var/tmp").unwrap();
        assert!(count(&slot_in(dir.path(), 0, 1), 1).unwrap_err().to_string().contains("has no marker"));
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
