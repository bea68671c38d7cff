//! A connection to one pool of Ceph: its small objects, and commands for the monitors.

#![expect(unsafe_code, reason = "calls librados")]

use std::fmt;
use std::path::Path;
use std::ptr::{null, null_mut};
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;

use crate::library::{Functions, Handle, c_text, functions};
use crate::{Access, Errno, Error, Result, tolerate};

/// Ceph's default is an hour, but a machine may stay suspended for much longer.
const BLOCKLIST_SECONDS: u32 = 365 * 24 * 3600;

#[derive(Debug)]
pub struct Connection {
    pub(crate) library: &'static Functions,
    cluster: Handle,
    /// Null until it is connected.
    pub(crate) pool: Handle,
    access: Access,
    needs_renewal: AtomicBool,
}

// SAFETY: librados lets any thread use these handles.
unsafe impl Send for Connection {}
// SAFETY: it also lets several threads use them at once, as long as none changes their settings.
unsafe impl Sync for Connection {}

impl Connection {
    pub(crate) fn open(access: Access, config_file: &Path) -> Result<Self> {
        let (library, user, name) = (functions()?, c_text(&access.user)?, c_text(&access.pool)?);
        let (mut cluster, config_file) = (null_mut(), c_text(&config_file.to_string_lossy())?);
        // SAFETY: both pointers are valid during the call.
        if unsafe { (library.rados_create)(&raw mut cluster, user.as_ptr()) } < 0 {
            return Err(Error::Unusable("cannot create a client of Ceph".into()));
        }
        let mut connection = Self { library, cluster, pool: null_mut(), access, needs_renewal: AtomicBool::new(false) };
        // SAFETY: the handle was just created.
        let code = unsafe { (library.rados_conf_read_file)(cluster, config_file.as_ptr()) };
        connection.check(code, format_args!("reading the settings for Ceph"))?;
        // SAFETY: as above.
        let code = unsafe { (library.rados_connect)(cluster) };
        if code < 0 {
            return Err(connection.access.connect_error(Errno::from_raw(-code)));
        }
        // SAFETY: the handle is connected.
        let code = unsafe { (library.rados_ioctx_create)(cluster, name.as_ptr(), &raw mut connection.pool) };
        if tolerate(Errno::ENOENT, connection.check(code, format_args!("opening the Ceph pool")))?.is_none() {
            let name = &connection.access.pool;
            return Err(Error::Unusable(format!("Ceph has no pool {name}; create it with 'ceph osd pool create'")));
        }
        // With this, a full pool refuses writes at once, and still removes and overwrites.
        // SAFETY: the pool is open, and no other thread has it yet.
        unsafe { (library.rados_set_pool_full_try)(connection.pool) };
        Ok(connection)
    }

    pub const fn access(&self) -> &Access {
        &self.access
    }

    pub(crate) fn needs_renewal(&self) -> bool {
        self.needs_renewal.load(Ordering::Relaxed)
    }

    /// Turns what a call returns into a count or an error.
    pub(crate) fn check(&self, code: i32, action: fmt::Arguments<'_>) -> Result<usize> {
        usize::try_from(code).map_err(|_| {
            let errno = Errno::from_raw(-code);
            // A blocklisted client stays so, and rights are granted when a client connects.
            if matches!(errno, Errno::ESHUTDOWN | Errno::EPERM | Errno::EACCES) {
                self.needs_renewal.store(true, Ordering::Relaxed);
            }
            Error::Call { action: action.to_string(), errno }
        })
    }

    /// Up to `length` bytes of an object; `None` if it does not exist.
    pub fn read(&self, object: &str, offset: u64, length: usize) -> Result<Option<Vec<u8>>> {
        let (name, mut data) = (c_text(object)?, vec![0; length]);
        // SAFETY: the buffer has this length.
        let code = unsafe { (self.library.rados_read)(self.pool, name.as_ptr(), data.as_mut_ptr(), length, offset) };
        let count = tolerate(Errno::ENOENT, self.check(code, format_args!("reading the object {object}")))?;
        Ok(count.map(|count| data[..count].to_vec()))
    }

    /// Returns when all copies are written.
    pub fn write_at(&self, object: &str, offset: u64, data: &[u8]) -> Result<()> {
        let name = c_text(object)?;
        // SAFETY: the buffer has this length.
        let code = unsafe { (self.library.rados_write)(self.pool, name.as_ptr(), data.as_ptr(), data.len(), offset) };
        self.check(code, format_args!("writing the object {object}")).map(drop)
    }

    /// Creates or replaces an object in one step.
    pub fn write(&self, object: &str, data: &[u8]) -> Result<()> {
        let name = c_text(object)?;
        // SAFETY: the buffer has this length.
        let code = unsafe { (self.library.rados_write_full)(self.pool, name.as_ptr(), data.as_ptr(), data.len()) };
        self.check(code, format_args!("writing the object {object}")).map(drop)
    }

    /// A missing object is no error.
    pub fn remove(&self, object: &str) -> Result<()> {
        let name = c_text(object)?;
        // SAFETY: the pool is open.
        let code = unsafe { (self.library.rados_remove)(self.pool, name.as_ptr()) };
        tolerate(Errno::ENOENT, self.check(code, format_args!("removing the object {object}"))).map(drop)
    }

    /// Afterwards, no write of the client with this address comes after a request of this client or of a newer one.
    pub fn blocklist(&self, address: &str) -> Result<()> {
        let text = c_text(address)?;
        // SAFETY: the cluster is connected, and the text is only read.
        let code = unsafe { (self.library.rados_blocklist_add)(self.cluster, text.as_ptr(), BLOCKLIST_SECONDS) };
        self.check(code, format_args!("blocklisting the client {address}"))?;
        // SAFETY: the cluster is connected.
        let code = unsafe { (self.library.rados_wait_for_latest_osdmap)(self.cluster) };
        self.check(code, format_args!("reading the blocklist")).map(drop)
    }

    /// `command` must ask for JSON.
    pub fn ask_monitors(&self, command: &Value) -> Result<Value> {
        let text = c_text(&command.to_string())?;
        let (mut output, mut length) = (null_mut(), 0);
        // SAFETY: there is one command and no input. The library allocates `length` bytes of output or none, which are
        // freed after they were parsed.
        let (code, answer) = unsafe {
            let code = (self.library.rados_mon_command)(
                self.cluster,
                [text.as_ptr()].as_ptr(),
                1,
                null(),
                0,
                &raw mut output,
                &raw mut length,
                null_mut(),
                null_mut(),
            );
            let bytes = if output.is_null() { &[] } else { std::slice::from_raw_parts(output.cast::<u8>(), length) };
            let answer = serde_json::from_slice(bytes);
            (self.library.rados_buffer_free)(output);
            (code, answer)
        };
        // Only a new connection tells lost monitors from a key that they no longer accept.
        self.needs_renewal.fetch_or(code < 0, Ordering::Relaxed);
        self.check(code, format_args!("asking the monitors for {}", command["prefix"]))?;
        answer.map_err(|error| Error::Unusable(format!("the answer of Ceph's monitors is no JSON: {error}")))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // SAFETY: images borrow the connection, so none is open, and the handles are not used again.
        unsafe {
            if !self.pool.is_null() {
                (self.library.rados_ioctx_destroy)(self.pool);
            }
            (self.library.rados_shutdown)(self.cluster);
        }
    }
}
