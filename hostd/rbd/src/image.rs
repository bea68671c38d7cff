//! RBD images, their snapshots and their clients.

#![expect(unsafe_code, reason = "calls librbd")]

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{c_char, c_int, c_void};
use std::ops::Range;
use std::ptr::{null, null_mut};

use crate::library::{Handle, LinkedImage, SnapshotInfo, SnapshotSpec, Watcher, c_text, copy_text};
use crate::{Connection, Errno, Error, Result, tolerate};

const LAYERING: u64 = 1;
const EXCLUSIVE_LOCK: u64 = 4;
const DEEP_FLATTEN: u64 = 32;
/// No object map: a request that times out could leave it wrong, and data would then read as zeros.
const FEATURES: u64 = LAYERING | EXCLUSIVE_LOCK | DEEP_FLATTEN;
/// Watchers or snapshots of one image. Berth's have a few, and a thousand hosts may watch one that they fill.
const MAX_ENTRIES: u16 = 4096;
/// What a progress function returns to end the work.
const ABORT: c_int = -(Errno::ECANCELED as c_int);

type Open = unsafe extern "C" fn(Handle, *const c_char, *mut Handle, *const c_char) -> c_int;
type Reporter<'a> = &'a (dyn Fn(u64, u64) -> bool + Sync);

/// An RBD image that this process has open.
#[derive(Debug)]
pub struct Image<'a> {
    connection: &'a Connection,
    handle: Handle,
    name: String,
}

/// The image that another was cloned from. It may be in the trash, where only its ID finds it.
#[derive(Debug)]
pub struct Parent {
    id: String,
    pub name: String,
}

impl Connection {
    pub fn image_names(&self) -> Result<Vec<String>> {
        let mut size = 1 << 16;
        loop {
            let mut names = vec![0; size];
            // SAFETY: the buffer has this size.
            let code = unsafe { (self.library.rbd_list)(self.pool, names.as_mut_ptr(), &raw mut size) };
            if tolerate(Errno::ERANGE, self.check(code, format_args!("listing the RBD images")))?.is_some() {
                let names = names.split(|byte| *byte == 0).filter(|name| !name.is_empty());
                return Ok(names.map(|name| String::from_utf8_lossy(name).into_owned()).collect());
            }
            size *= 2;
        }
    }

    pub fn create_image(&self, name: &str, size: u64) -> Result<()> {
        let (text, mut order) = (c_text(name)?, 0);
        // SAFETY: the pool is open, and the pointers are valid during the call.
        let code = unsafe { (self.library.rbd_create2)(self.pool, text.as_ptr(), size, FEATURES, &raw mut order) };
        self.check(code, format_args!("creating the RBD image {name}")).map(drop)
    }

    pub fn clone_image(&self, source: &str, snapshot: &str, target: &str) -> Result<()> {
        let (from, at, to, mut order) = (c_text(source)?, c_text(snapshot)?, c_text(target)?, 0);
        let (pool, clone) = (self.pool, self.library.rbd_clone);
        // SAFETY: the pool is open, and the pointers are valid during the call.
        let code = unsafe { clone(pool, from.as_ptr(), at.as_ptr(), pool, to.as_ptr(), FEATURES, &raw mut order) };
        self.check(code, format_args!("cloning the RBD image {source}")).map(drop)
    }

    pub fn rename_image(&self, name: &str, new_name: &str) -> Result<()> {
        let (from, to) = (c_text(name)?, c_text(new_name)?);
        // SAFETY: the pool is open, and the pointers are valid during the call.
        let code = unsafe { (self.library.rbd_rename)(self.pool, from.as_ptr(), to.as_ptr()) };
        self.check(code, format_args!("renaming the RBD image {name}")).map(drop)
    }

    /// Removes an image with its snapshots. One that has clones stays in the trash until the last of them is removed. A missing
    /// image is no error.
    pub fn remove_image(&self, name: &str) -> Result<()> {
        let snapshots = tolerate(Errno::ENOENT, self.inspect_image(name).and_then(|image| image.snapshots()))?;
        for snapshot in snapshots.unwrap_or_default().keys() {
            self.open_image(name)?.remove_snapshot(snapshot)?;
        }
        let text = c_text(name)?;
        // SAFETY: the pool is open, and the pointer is valid during the call.
        let code = unsafe { (self.library.rbd_remove)(self.pool, text.as_ptr()) };
        let removed = tolerate(Errno::ENOENT, self.check(code, format_args!("removing the RBD image {name}")))?;
        // Ceph 16 also calls an image missing if it cannot move it to the trash.
        if removed.is_none() && tolerate(Errno::ENOENT, self.inspect_image(name))?.is_some() {
            return Err(Error::Unusable(format!(
                "Ceph does not remove the RBD image {name}; check whether it is full"
            )));
        }
        Ok(())
    }

    /// Every removal needs the object of the trash, which a full pool could not create.
    pub fn create_trash(&self) -> Result<()> {
        self.write_at("rbd_trash", 0, &[])
    }

    /// For changes. This client is one of its watchers meanwhile.
    pub fn open_image(&self, name: &str) -> Result<Image<'_>> {
        self.open_with(self.library.rbd_open, name)
    }

    /// For reading, without becoming a watcher.
    pub fn inspect_image(&self, name: &str) -> Result<Image<'_>> {
        self.open_with(self.library.rbd_open_read_only, name)
    }

    fn open_with(&self, open: Open, name: &str) -> Result<Image<'_>> {
        let (text, mut handle) = (c_text(name)?, null_mut());
        // SAFETY: the pool is open, and a null snapshot means the image itself.
        let code = unsafe { open(self.pool, text.as_ptr(), &raw mut handle, null()) };
        self.check(code, format_args!("opening the RBD image {name}"))?;
        Ok(Image { connection: self, handle, name: name.to_owned() })
    }
}

impl Image<'_> {
    fn check(&self, code: c_int, action: &str) -> Result<usize> {
        self.connection.check(code, format_args!("{action} the RBD image {}", self.name))
    }

    pub fn size(&self) -> Result<u64> {
        let mut size = 0;
        // SAFETY: the image is open.
        let code = unsafe { (self.connection.library.rbd_get_size)(self.handle, &raw mut size) };
        self.check(code, "reading the size of").map(|_| size)
    }

    /// Fails rather than shrink it.
    pub fn grow(&self, size: u64) -> Result<()> {
        let (mut reporter, resize): (Reporter<'_>, _) = (&|_, _| true, self.connection.library.rbd_resize2);
        // SAFETY: the image is open, and the reporter outlives the call.
        let code = unsafe { resize(self.handle, size, false, report, (&raw mut reporter).cast()) };
        self.check(code, "enlarging").map(drop)
    }

    /// Copies all data of its parents into it. `reporter` gets done and total parts, and returns whether to go on.
    pub fn flatten(&self, mut reporter: Reporter<'_>) -> Result<()> {
        let flatten = self.connection.library.rbd_flatten_with_progress;
        // SAFETY: the image is open, and the reporter outlives the call.
        let code = unsafe { flatten(self.handle, report, (&raw mut reporter).cast()) };
        self.check(code, "flattening").map(drop)
    }

    pub fn read_start(&self, length: u16) -> Result<Vec<u8>> {
        let mut data = vec![0; length.into()];
        // SAFETY: the buffer has this length.
        let code = unsafe { (self.connection.library.rbd_read)(self.handle, 0, data.len(), data.as_mut_ptr()) };
        data.truncate(self.check(code.try_into().expect("it is an error code or at most the length"), "reading")?);
        Ok(data)
    }

    pub fn create_snapshot(&self, name: &str) -> Result<()> {
        let text = c_text(name)?;
        // SAFETY: the image is open.
        let code = unsafe { (self.connection.library.rbd_snap_create)(self.handle, text.as_ptr()) };
        self.check(code, "taking a snapshot of").map(drop)
    }

    /// Its data stays for as long as it has clones. A missing snapshot is no error.
    pub fn remove_snapshot(&self, name: &str) -> Result<()> {
        let text = c_text(name)?;
        // SAFETY: the image is open.
        let code = unsafe { (self.connection.library.rbd_snap_remove)(self.handle, text.as_ptr()) };
        tolerate(Errno::ENOENT, self.check(code, "removing a snapshot of")).map(drop)
    }

    /// The ID of each, by name. No ID is used twice in a pool.
    pub fn snapshots(&self) -> Result<BTreeMap<String, u64>> {
        let library = self.connection.library;
        let (mut list, mut room) = (vec![SnapshotInfo::default(); MAX_ENTRIES.into()], MAX_ENTRIES.into());
        // SAFETY: the list has this room. The library fills `count` entries and ends them with an empty one.
        unsafe {
            let code = (library.rbd_snap_list)(self.handle, list.as_mut_ptr(), &raw mut room);
            let count = self.check(code, "listing the snapshots of")?;
            let snapshots = list[..count].iter().map(|snapshot| (copy_text(snapshot.name), snapshot.id)).collect();
            (library.rbd_snap_list_end)(list.as_mut_ptr());
            Ok(snapshots)
        }
    }

    /// From now on it is read as of this snapshot.
    pub fn select_snapshot(&self, name: &str) -> Result<()> {
        let text = c_text(name)?;
        // SAFETY: the image is open.
        let code = unsafe { (self.connection.library.rbd_snap_set)(self.handle, text.as_ptr()) };
        self.check(code, "opening a snapshot of").map(drop)
    }

    /// What was written or discarded within `part` since a snapshot, in whole MiB.
    pub fn changes_since(&self, snapshot: &str, part: Range<u64>) -> Result<Vec<Range<u64>>> {
        let (text, mut changes, compare) = (c_text(snapshot)?, Vec::new(), self.connection.library.rbd_diff_iterate2);
        let (length, list) = (part.end - part.start, (&raw mut changes).cast());
        // SAFETY: the image is open, and the list outlives the call.
        let code = unsafe { compare(self.handle, text.as_ptr(), part.start, length, 1, 0, add_change, list) };
        self.check(code, "comparing snapshots of").map(|_| changes)
    }

    /// Its parent first, and the image at the bottom last.
    pub fn ancestors(&self) -> Result<Vec<Parent>> {
        let (connection, mut ancestors, mut next) = (self.connection, Vec::new(), self.parent()?);
        while let Some(parent) = next {
            next = connection.open_with(connection.library.rbd_open_by_id_read_only, &parent.id)?.parent()?;
            ancestors.push(parent);
        }
        Ok(ancestors)
    }

    fn parent(&self) -> Result<Option<Parent>> {
        let (library, mut image, mut snapshot) =
            (self.connection.library, LinkedImage::default(), SnapshotSpec::default());
        // SAFETY: on success the library fills both values, whose texts are copied before they are freed.
        unsafe {
            let code = (library.rbd_get_parent)(self.handle, &raw mut image, &raw mut snapshot);
            if tolerate(Errno::ENOENT, self.check(code, "finding the parent of"))?.is_none() {
                return Ok(None);
            }
            let parent = Parent { id: copy_text(image.id), name: copy_text(image.name) };
            (library.rbd_linked_image_spec_cleanup)(&raw mut image);
            (library.rbd_snap_spec_cleanup)(&raw mut snapshot);
            Ok(Some(parent))
        }
    }

    pub fn has_clones(&self) -> Result<bool> {
        let (mut unused, mut room) = (LinkedImage::default(), 0);
        // SAFETY: without room, the library fills nothing, and fails if there is a clone.
        let code = unsafe { (self.connection.library.rbd_list_children3)(self.handle, &raw mut unused, &raw mut room) };
        Ok(tolerate(Errno::ERANGE, self.check(code, "listing the clones of"))?.is_none())
    }

    /// Addresses of the clients that have it open. Ceph forgets one that is silent for 30 s.
    pub fn watchers(&self) -> Result<BTreeSet<String>> {
        let library = self.connection.library;
        let (mut list, mut count) = (vec![Watcher::default(); MAX_ENTRIES.into()], MAX_ENTRIES.into());
        // SAFETY: the list has this room. The library fills `count` entries, which are copied before they are freed.
        unsafe {
            let code = (library.rbd_watchers_list)(self.handle, list.as_mut_ptr(), &raw mut count);
            self.check(code, "listing the clients of")?;
            let addresses = list[..count].iter().map(|watcher| copy_text(watcher.address)).collect();
            (library.rbd_watchers_list_cleanup)(list.as_mut_ptr(), count);
            Ok(addresses)
        }
    }

    /// Address of the client that wrote last, unless it has closed the image.
    pub fn lock_owner(&self) -> Result<Option<String>> {
        const TEXT_BYTES: usize = 4096;
        let [mut tag, mut clients, mut cookies, mut addresses] = [[0; TEXT_BYTES]; 4];
        let [mut tag_size, mut clients_size, mut cookies_size, mut addresses_size] = [TEXT_BYTES; 4];
        let mut is_exclusive = 0;
        // SAFETY: the image is open, and each buffer has the size that follows it.
        let code = unsafe {
            (self.connection.library.rbd_list_lockers)(
                self.handle,
                &raw mut is_exclusive,
                tag.as_mut_ptr(),
                &raw mut tag_size,
                clients.as_mut_ptr(),
                &raw mut clients_size,
                cookies.as_mut_ptr(),
                &raw mut cookies_size,
                addresses.as_mut_ptr(),
                &raw mut addresses_size,
            )
        };
        let count =
            self.check(code.try_into().expect("it is an error code or a small count"), "reading the lock of")?;
        let first = addresses.split(|byte| *byte == 0).next().filter(|_| count > 0);
        Ok(first.map(|address| String::from_utf8_lossy(address).into_owned()))
    }
}

impl Drop for Image<'_> {
    fn drop(&mut self) {
        // SAFETY: the image is open, and is not used again. It has no writes to lose.
        unsafe { (self.connection.library.rbd_close)(self.handle) };
    }
}

unsafe extern "C" fn report(done: u64, total: u64, reporter: *mut c_void) -> c_int {
    // SAFETY: both callers pass a pointer to a `Reporter`, which any thread may call.
    let reporter = unsafe { *reporter.cast::<Reporter<'_>>() };
    if reporter(done, total) { 0 } else { ABORT }
}

unsafe extern "C" fn add_change(offset: u64, length: usize, _exists: c_int, changes: *mut c_void) -> c_int {
    /// Keeps the list short for a guest that writes small blocks.
    const UNIT: u64 = 1 << 20;
    // SAFETY: the caller passes a pointer to this type, and the library makes one call at a time.
    let changes = unsafe { &mut *changes.cast::<Vec<Range<u64>>>() };
    let (start, end) = (offset - offset % UNIT, (offset + length as u64).next_multiple_of(UNIT));
    match changes.last_mut().filter(|last| (last.start..=last.end).contains(&start)) {
        Some(last) => last.end = last.end.max(end),
        None => changes.push(start..end),
    }
    0
}
