//! Connects the NBD client of backups to a disk that the QEMU of a running guest exports.

use std::fmt;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use berth_backup::{ConnectionKeeper, Export};
use berth_libvirt::backup::BackupExport;
use berth_model::VmUid;

use super::HostStorage;

pub(super) fn for_client(storage: &Arc<HostStorage>, vm: VmUid, export: &BackupExport) -> Export {
    let keeper = |name| Box::new(QemuKeeper { storage: Arc::clone(storage), vm, name }) as Box<dyn ConnectionKeeper>;
    Export { socket: export.socket.clone(), name: export.name.clone(), keeper: export.kept_as.clone().map(keeper) }
}

/// QEMU itself keeps the connection, because no other process lives exactly as long as the VM.
struct QemuKeeper {
    storage: Arc<HostStorage>,
    vm: VmUid,
    name: String,
}

impl ConnectionKeeper for QemuKeeper {
    fn keep(&self, connection: &UnixStream) -> Result<(), String> {
        let copy = connection.try_clone().map_err(|error| format!("cannot copy the connection: {error}"))?;
        self.storage.libvirt.keep_connection(self.vm, &self.name, copy.into()).map_err(|error| error.to_string())
    }
}

impl fmt::Debug for QemuKeeper {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "QEMU of VM {}", self.vm)
    }
}
