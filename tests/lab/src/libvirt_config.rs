//! The private libvirtd of a host: its configuration, and a cache that shortens its first start by eight seconds.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::error::{IoContext as _, Result};

/// Directories below a host's directory, and the paths that they are mounted over.
pub(crate) const BIND_MOUNTS: [(&str, &str); 5] = [
    ("run", "/run"),
    ("lib-libvirt", "/var/lib/libvirt"),
    ("log", "/var/log"),
    ("etc-libvirt", "/etc/libvirt"),
    ("cache", "/var/cache"),
];

/// Where hugetlbfs is mounted on a host.
pub(crate) const HUGEPAGES_MOUNT: &str = "/run/hugepages";

/// Content of libvirtd.conf of a host. Each host has its own UUID: libvirt refuses to migrate a VM to "itself".
pub(crate) fn libvirtd_conf(uuid: &str) -> String {
    format!(
        "host_uuid = \"{uuid}\"\n\
         auth_unix_ro = \"none\"\n\
         auth_unix_rw = \"none\"\n\
         unix_sock_group = \"root\"\n\
         log_outputs = \"3:stderr\"\n"
    )
}

/// Content of qemu.conf of every host.
///
/// The host has no virtlogd, no security driver and no cgroup of its own. Mount namespaces are off, because a mount
/// namespace of each QEMU would hide it from the other processes of the host.
pub(crate) fn qemu_conf() -> String {
    format!(
        "user = \"root\"\n\
         group = \"root\"\n\
         dynamic_ownership = 0\n\
         remember_owner = 0\n\
         security_driver = \"none\"\n\
         namespaces = [ ]\n\
         cgroup_controllers = [ ]\n\
         stdio_handler = \"file\"\n\
         hugetlbfs_mount = [ \"{HUGEPAGES_MOUNT}\" ]\n"
    )
}

/// Where libvirt caches the capabilities of each QEMU binary, below the directory that is mounted over `/var/cache`.
const CAPABILITIES_CACHE_DIR: &str = "libvirt/qemu/capabilities";

/// Where the cache is kept between labs: `${BERTH_CACHE:-$HOME/.cache/berth}/libvirt-cache`.
fn persistent_cache_dir() -> Option<PathBuf> {
    let set = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let cache = set("BERTH_CACHE").or_else(|| Some(set("HOME")?.join(".cache/berth")))?;
    Some(cache.join("libvirt-cache"))
}

/// Copies the kept cache to a host; returns whether there was one. libvirt itself checks whether it is still valid.
pub(crate) fn load_cache(cache: &Path) -> Result<bool> {
    persistent_cache_dir().map_or(Ok(false), |kept| copy_changed_files(&kept, &cache.join(CAPABILITIES_CACHE_DIR)))
}

/// Copies the cache of one host to another.
pub(crate) fn copy_host_cache(from: &Path, to: &Path) -> Result<()> {
    copy_changed_files(&from.join(CAPABILITIES_CACHE_DIR), &to.join(CAPABILITIES_CACHE_DIR)).map(drop)
}

/// Keeps the cache of a host for later labs.
pub(crate) fn store_cache(cache: &Path) -> Result<()> {
    persistent_cache_dir()
        .map_or(Ok(()), |kept| copy_changed_files(&cache.join(CAPABILITIES_CACHE_DIR), &kept).map(drop))
}

/// Copies the files that differ; returns whether there are any. Each file is replaced in one step, because other labs
/// may do the same at the same time.
fn copy_changed_files(from: &Path, to: &Path) -> Result<bool> {
    let entries = match fs::read_dir(from) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(error).with_io_context("read", from),
    };
    let mut any = false;
    for entry in entries {
        let entry = entry.with_io_context("read", from)?;
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        if source.extension().is_none_or(|extension| extension != "xml") {
            continue;
        }
        any = true;
        let bytes = fs::read(&source).with_io_context("read", &source)?;
        if fs::read(&target).is_ok_and(|existing| existing == bytes) {
            continue;
        }
        fs::create_dir_all(to).with_io_context("create", to)?;
        let fresh = target.with_extension(format!("{}.new", std::process::id()));
        fs::write(&fresh, &bytes).with_io_context("write", &fresh)?;
        fs::rename(&fresh, &target).with_io_context("write", &target)?;
    }
    Ok(any)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_skips_partial_files_and_missing_caches() {
        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (dir.path().join("from"), dir.path().join("to"));
        assert!(!copy_changed_files(&from, &to).unwrap());
        fs::create_dir(&from).unwrap();
        fs::write(from.join("a.xml"), "found").unwrap();
        fs::write(from.join("a.1.new"), "half").unwrap();
        assert!(copy_changed_files(&from, &to).unwrap());
        assert_eq!(fs::read_to_string(to.join("a.xml")).unwrap(), "found");
        assert_eq!(fs::read_dir(&to).unwrap().count(), 1);
    }
}
