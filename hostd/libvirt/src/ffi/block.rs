//! libvirt's functions for mirrors and backups.

use std::ffi::{CStr, CString, c_int};
use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::ptr;

use virt::domain::Domain;
use virt::error::Error;
use virt_sys as sys;

fn c_string(text: &str) -> CString {
    CString::new(text).expect("XML and the names in it contain no zero byte")
}

fn check(result: c_int) -> Result<(), Error> {
    if result < 0 { Err(Error::last_error()) } else { Ok(()) }
}

pub(crate) fn start_copy(domain: &Domain, disk: &str, target_xml: &str, flags: u32) -> Result<(), Error> {
    let (disk, xml) = (c_string(disk), c_string(target_xml));
    // SAFETY: both strings are valid during the call, and there are no parameters.
    check(unsafe { sys::virDomainBlockCopy(domain.as_ptr(), disk.as_ptr(), xml.as_ptr(), ptr::null_mut(), 0, flags) })
}

/// Starts to merge a file of a disk into the one below it; `None` is the top.
pub(crate) fn start_commit(domain: &Domain, disk: &str, upper: Option<&str>) -> Result<(), Error> {
    let (disk, upper) = (c_string(disk), upper.map(c_string));
    let (upper, active) =
        upper.as_ref().map_or((ptr::null(), sys::VIR_DOMAIN_BLOCK_COMMIT_ACTIVE), |path| (path.as_ptr(), 0));
    let flags = active | sys::VIR_DOMAIN_BLOCK_COMMIT_SHALLOW;
    // SAFETY: the strings are valid during the call; with these flags, null stands for the file below.
    check(unsafe { sys::virDomainBlockCommit(domain.as_ptr(), disk.as_ptr(), ptr::null(), upper, 0, flags) })
}

/// Ends the job of a disk, and waits for that.
pub(crate) fn end_job(domain: &Domain, disk: &str, flags: u32) -> Result<(), Error> {
    let disk = c_string(disk);
    // SAFETY: the string is valid during the call.
    check(unsafe { sys::virDomainBlockJobAbort(domain.as_ptr(), disk.as_ptr(), flags) })
}

/// Done and total bytes of the job of a disk; `None` if it has none.
pub(crate) fn job_progress(domain: &Domain, disk: &str) -> Result<Option<(u64, u64)>, Error> {
    let disk = c_string(disk);
    let mut info = sys::virDomainBlockJobInfo { type_: 0, bandwidth: 0, cur: 0, end: 0 };
    // SAFETY: the string is valid during the call, and libvirt fills the structure.
    let found = unsafe { sys::virDomainGetBlockJobInfo(domain.as_ptr(), disk.as_ptr(), &raw mut info, 0) };
    check(found).map(|()| (found > 0).then_some((info.cur, info.end)))
}

pub(crate) fn begin_backup(domain: &Domain, xml: &str) -> Result<(), Error> {
    let xml = c_string(xml);
    // SAFETY: the string is valid during the call; null means that no checkpoint is created.
    check(unsafe { sys::virDomainBackupBegin(domain.as_ptr(), xml.as_ptr(), ptr::null(), 0) })
}

pub(crate) fn has_backup(domain: &Domain) -> Result<bool, Error> {
    // SAFETY: the domain is valid.
    let xml = unsafe { sys::virDomainBackupGetXMLDesc(domain.as_ptr(), 0) };
    if xml.is_null() {
        let error = Error::last_error();
        return if error.code() == virt::error::ErrorNumber::NoDomainBackup { Ok(false) } else { Err(error) };
    }
    // SAFETY: the text came from libvirt's malloc and is freed once.
    unsafe { super::free(xml.cast()) };
    Ok(true)
}

/// Asks for the end of the job of a whole domain, such as a backup.
pub(crate) fn abort_domain_job(domain: &Domain) -> Result<(), Error> {
    // SAFETY: the domain is valid.
    check(unsafe { sys::virDomainAbortJob(domain.as_ptr()) })
}

/// Sends a command to QEMU's monitor together with a file descriptor, and returns the answer.
pub(crate) fn monitor_command_with_file(domain: &Domain, command: &str, file: BorrowedFd<'_>) -> Result<String, Error> {
    let (command, mut file, mut answer) = (c_string(command), file.as_raw_fd(), ptr::null_mut());
    let (no_count, no_files) = (ptr::null_mut(), ptr::null_mut());
    // SAFETY: the string and the one descriptor are valid during the call, and null asks for no descriptors in return.
    check(unsafe {
        sys::virDomainQemuMonitorCommandWithFiles(
            domain.as_ptr(),
            command.as_ptr(),
            1,
            &raw mut file,
            no_count,
            no_files,
            &raw mut answer,
            0,
        )
    })?;
    // SAFETY: after a success, the answer is a text that ends with a zero byte.
    let text = unsafe { CStr::from_ptr(answer) }.to_string_lossy().into_owned();
    // SAFETY: the text came from libvirt's malloc and is freed once.
    unsafe { super::free(answer.cast()) };
    Ok(text)
}

pub(crate) fn start_pull(domain: &Domain, disk: &str) -> Result<(), Error> {
    let disk = c_string(disk);
    // SAFETY: the string is valid during the call.
    check(unsafe { sys::virDomainBlockPull(domain.as_ptr(), disk.as_ptr(), 0, 0) })
}
