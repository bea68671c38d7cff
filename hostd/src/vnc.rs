//! Sockets of the VMs' graphical consoles.
//!
//! Each VM's QEMU creates its socket in a directory that only its user and root can enter. A guest that has taken over
//! its QEMU could replace the socket with a link to another one. The daemon runs as root and can connect to any socket,
//! so it checks the file first.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{DirBuilderExt as _, FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use berth_model::VmUid;
use nix::fcntl::OFlag;
use tokio::net::UnixStream;

/// Directory that contains a subdirectory for each VM.
#[derive(Clone, Debug)]
pub struct VncSockets(pub PathBuf);

impl VncSockets {
    /// Creates the directory for a VM's socket and returns its path. The caller must give it to the user of the VM's
    /// QEMU.
    pub fn create_vm_dir(&self, vm: VmUid) -> io::Result<PathBuf> {
        let dir = self.vm_dir(vm);
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        Ok(dir)
    }

    pub fn socket(&self, vm: VmUid) -> PathBuf {
        self.vm_dir(vm).join("vnc.sock")
    }

    /// Deletes the directory of a VM. A QEMU that was killed leaves its socket there.
    pub fn remove(&self, vm: VmUid) -> io::Result<()> {
        match fs::remove_dir_all(self.vm_dir(vm)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    fn vm_dir(&self, vm: VmUid) -> PathBuf {
        self.0.join(vm.to_string())
    }
}

/// Connects to a socket if it belongs to the owner of its directory. Does not follow a symbolic link.
pub async fn connect(socket: &Path) -> io::Result<UnixStream> {
    let flags = (OFlag::O_PATH | OFlag::O_NOFOLLOW).bits();
    let found = OpenOptions::new().read(true).custom_flags(flags).open(socket)?;
    let (what, dir) = (found.metadata()?, fs::symlink_metadata(socket.parent().unwrap_or(socket))?);
    if !what.file_type().is_socket() || what.uid() != dir.uid() {
        return Err(io::Error::other(format!("{} is not the socket that this VM's QEMU created", socket.display())));
    }
    UnixStream::connect(format!("/proc/self/fd/{}", found.as_raw_fd())).await
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{chown, symlink};
    use std::os::unix::net::UnixListener;

    use super::*;

    #[tokio::test]
    async fn foreign_vnc_socket_is_rejected() {
        let root = tempfile::tempdir().unwrap();
        let screens = VncSockets(root.path().join("vnc"));
        let vm: VmUid = "vm1".parse().unwrap();
        let dir = screens.create_vm_dir(vm).unwrap();
        let path = screens.socket(vm);
        assert_eq!(connect(&path).await.unwrap_err().kind(), io::ErrorKind::NotFound);
        let listener = UnixListener::bind(&path).unwrap();
        connect(&path).await.unwrap();
        drop(listener);

        let other = root.path().join("libvirt-sock");
        let _listener = UnixListener::bind(&other).unwrap();
        fs::remove_file(&path).unwrap();
        symlink(&other, &path).unwrap();
        let refused = connect(&path).await.unwrap_err().to_string();
        assert!(refused.contains("not the socket that this VM's QEMU created"), "{refused}");
        fs::remove_file(&path).unwrap();
        fs::hard_link(&other, &path).unwrap();
        chown(&dir, Some(2_100_000_000), None).unwrap();
        connect(&path).await.unwrap_err();

        screens.remove(vm).unwrap();
        screens.remove(vm).unwrap();
        assert!(!path.exists() && other.exists());
    }
}
