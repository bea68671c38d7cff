//! The functions of librados and librbd, as Ceph 16 declares them. Later versions keep them.

#![expect(unsafe_code, reason = "loads a C library")]

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::sync::OnceLock;

use libloading::Library;

use crate::{Error, Result};

pub(crate) type Handle = *mut c_void;
type Text = *const c_char;
type Extent = unsafe extern "C" fn(u64, usize, c_int, *mut c_void) -> c_int;
type Progress = unsafe extern "C" fn(u64, u64, *mut c_void) -> c_int;

#[repr(C)]
#[derive(Clone, Default)]
pub(crate) struct Watcher {
    pub(crate) address: Text,
    id: i64,
    cookie: u64,
}

#[repr(C)]
#[derive(Clone, Default)]
pub(crate) struct SnapshotInfo {
    pub(crate) id: u64,
    size: u64,
    pub(crate) name: Text,
}

#[repr(C)]
#[derive(Default)]
pub(crate) struct LinkedImage {
    pool_id: i64,
    pool_name: Text,
    pool_namespace: Text,
    pub(crate) id: Text,
    pub(crate) name: Text,
    is_in_trash: bool,
}

#[repr(C)]
#[derive(Default)]
pub(crate) struct SnapshotSpec {
    id: u64,
    namespace: c_int,
    name: Text,
}

macro_rules! functions {
    ($($name:ident($($argument:ty),*) $(-> $result:ty)?;)*) => {
        #[derive(Debug)]
        pub(crate) struct Functions {
            $(pub(crate) $name: unsafe extern "C" fn($($argument),*) $(-> $result)?,)*
            _library: Library,
        }

        fn load() -> std::result::Result<Functions, libloading::Error> {
            // SAFETY: the types are those of Ceph's headers, and the library stays loaded as long as the pointers exist. It
            // brings librados along.
            unsafe {
                let library = Library::new("librbd.so.1")?;
                Ok(Functions { $($name: *library.get(stringify!($name).as_bytes())?,)* _library: library })
            }
        }
    };
}

functions! {
    rados_create(*mut Handle, Text) -> c_int;
    rados_conf_read_file(Handle, Text) -> c_int;
    rados_connect(Handle) -> c_int;
    rados_shutdown(Handle);
    rados_ioctx_create(Handle, Text, *mut Handle) -> c_int;
    rados_ioctx_destroy(Handle);
    rados_set_pool_full_try(Handle);
    rados_mon_command(
        Handle, *const Text, usize, Text, usize, *mut *mut c_char, *mut usize, *mut *mut c_char, *mut usize
    ) -> c_int;
    rados_buffer_free(*mut c_char);
    rados_blocklist_add(Handle, Text, u32) -> c_int;
    rados_wait_for_latest_osdmap(Handle) -> c_int;
    rados_read(Handle, Text, *mut u8, usize, u64) -> c_int;
    rados_write(Handle, Text, *const u8, usize, u64) -> c_int;
    rados_write_full(Handle, Text, *const u8, usize) -> c_int;
    rados_remove(Handle, Text) -> c_int;
    rbd_list(Handle, *mut u8, *mut usize) -> c_int;
    rbd_create2(Handle, Text, u64, u64, *mut c_int) -> c_int;
    rbd_clone(Handle, Text, Text, Handle, Text, u64, *mut c_int) -> c_int;
    rbd_rename(Handle, Text, Text) -> c_int;
    rbd_remove(Handle, Text) -> c_int;
    rbd_open(Handle, Text, *mut Handle, Text) -> c_int;
    rbd_open_read_only(Handle, Text, *mut Handle, Text) -> c_int;
    rbd_open_by_id_read_only(Handle, Text, *mut Handle, Text) -> c_int;
    rbd_close(Handle) -> c_int;
    rbd_get_size(Handle, *mut u64) -> c_int;
    rbd_resize2(Handle, u64, bool, Progress, *mut c_void) -> c_int;
    rbd_read(Handle, u64, usize, *mut u8) -> isize;
    rbd_flatten_with_progress(Handle, Progress, *mut c_void) -> c_int;
    rbd_snap_set(Handle, Text) -> c_int;
    rbd_diff_iterate2(Handle, Text, u64, u64, u8, u8, Extent, *mut c_void) -> c_int;
    rbd_snap_create(Handle, Text) -> c_int;
    rbd_snap_remove(Handle, Text) -> c_int;
    rbd_snap_list(Handle, *mut SnapshotInfo, *mut c_int) -> c_int;
    rbd_snap_list_end(*mut SnapshotInfo);
    rbd_get_parent(Handle, *mut LinkedImage, *mut SnapshotSpec) -> c_int;
    rbd_linked_image_spec_cleanup(*mut LinkedImage);
    rbd_snap_spec_cleanup(*mut SnapshotSpec);
    rbd_list_children3(Handle, *mut LinkedImage, *mut usize) -> c_int;
    rbd_watchers_list(Handle, *mut Watcher, *mut usize) -> c_int;
    rbd_watchers_list_cleanup(*mut Watcher, usize);
    rbd_list_lockers(
        Handle, *mut c_int, *mut u8, *mut usize, *mut u8, *mut usize, *mut u8, *mut usize, *mut u8, *mut usize
    ) -> isize;
}

/// A failure is not remembered, because the library may be installed later.
pub(crate) fn functions() -> Result<&'static Functions> {
    static LOADED: OnceLock<Functions> = OnceLock::new();
    if let Some(loaded) = LOADED.get() {
        return Ok(loaded);
    }
    let loaded = load().map_err(|error| {
        Error::Unusable(format!("cannot load the library of Ceph 16 or later: {error}; install qemu-block-extra"))
    })?;
    Ok(LOADED.get_or_init(|| loaded))
}

pub(crate) fn c_text(text: &str) -> Result<CString> {
    CString::new(text).map_err(|_| Error::Unusable(format!("{text:?} is not a name in Ceph")))
}

/// # Safety
///
/// `text` must point to a C string.
pub(crate) unsafe fn copy_text(text: Text) -> String {
    // SAFETY: the caller's promise.
    unsafe { CStr::from_ptr(text) }.to_string_lossy().into_owned()
}
