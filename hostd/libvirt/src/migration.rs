//! Live migration: libvirt's five calls, each made by the host that it concerns (decision 19).
//!
//! | host | call | afterwards |
//! |---|---|---|
//! | source | [`LibvirtBackend::begin_migration`] | the domain cannot be changed |
//! | target | [`LibvirtBackend::prepare_migration`] | a paused QEMU waits, until its [`Incoming`] is dropped |
//! | source | [`Outgoing::perform`] | both copies of the guest are complete and paused |
//! | target | [`Incoming::finish`] | the domain is defined, and the guest runs |
//! | source | [`LibvirtBackend::confirm_migration`] | the domain is gone |
//!
//! The caller carries offer and cookies between the hosts, and the bytes between their [`MigrationSockets`]. Neither host
//! trusts the other: what it gets passes an allow-list before libvirt sees it.

mod allowed;
mod cookie;
pub(crate) mod departure;
mod owners;
mod patch;
mod saved;
mod source;
mod target;
#[cfg(test)]
mod tests;
mod wire;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use berth_host::backend::BackendError;
use berth_model::mobility::MigrationSettings;
use berth_model::network::MacAddress;
use berth_model::{Bytes, Uid, VmUid, VolumeUid};
use virt_sys as sys;

use crate::execute::LibvirtBackend;
use crate::metadata;

pub use source::{Outgoing, Performed};
pub use target::Incoming;

use allowed::Rejection;
use wire::{Parameter, Parameters};

/// For calls that do not copy. Libvirt itself waits up to 30 s for another job of the domain, and 45 s for QEMU to end.
const CALL_TIMEOUT: Duration = Duration::from_secs(90);

/// How a VM is migrated. Both hosts need the same.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MigrationOptions {
    /// The caller limits the bandwidth and acts on a stall. Compression must be off unless both hosts offer it.
    pub settings: MigrationSettings,
    /// The volumes that are copied; the boot disk has the UID of the VM.
    pub local_disks: Vec<VolumeUid>,
}

/// What the source says about its running domain.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Offer {
    pub xml: String,
    pub cookie: Vec<u8>,
}

impl Offer {
    /// The sizes that the guest sees; empty if no disk is copied. A qcow2 file on the target must have exactly that size.
    pub fn disk_sizes(&self) -> Result<BTreeMap<VolumeUid, Bytes>, BackendError> {
        let read = || Ok(patch::disk_sizes(&allowed::domain(&self.xml)?, &allowed::cookie(&self.cookie)?));
        read().map_err(|error: Rejection| rejected("reading the disks of a migrating VM", &error))
    }

    /// The queues that each NIC got when it was attached. Its tap device needs several queues exactly if it has.
    pub fn nic_queues(&self) -> Result<BTreeMap<MacAddress, u32>, BackendError> {
        let domain = allowed::domain(&self.xml);
        Ok(patch::nic_queues(&domain.map_err(|error| rejected("reading the NICs of a migrating VM", &error))?))
    }
}

/// The unix sockets of a migration. The source's QEMU connects to them, and the target's QEMU listens on them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MigrationSockets {
    /// The first connection is the main one, so the target must get them in the order in which the source made them.
    pub memory: PathBuf,
    /// One connection for each local disk.
    pub disks: PathBuf,
}

impl LibvirtBackend {
    /// Where the backup of a disk is served. Like those of migrations, it has a name that AppArmor lets this domain use.
    pub fn backup_socket(&self, vm: VmUid, disk: Uid) -> Result<PathBuf, BackendError> {
        let directory = SocketDirectory::of(self, vm)?;
        Ok(directory.path.with_file_name(directory.socket_name(disk.as_str())))
    }
}

/// The directory of a VM's [`MigrationSockets`].
#[derive(Debug)]
struct SocketDirectory {
    path: PathBuf,
    vm: VmUid,
}

impl SocketDirectory {
    /// Every QEMU can pass through the directories, and the sockets belong to one.
    const MODE: u32 = 0o711;

    fn of(backend: &LibvirtBackend, vm: VmUid) -> Result<Self, BackendError> {
        let daemon = wire::daemon_socket(&backend.options().uri)?;
        Ok(Self { path: daemon.with_file_name("berth").join(vm.to_string()), vm })
    }

    /// AppArmor lets a domain create sockets in its own directory, whose name is unknown before it starts, and under these
    /// names below `/run/libvirt`.
    fn socket_name(&self, purpose: &str) -> String {
        format!("{purpose}.tunnelmigrate.dest.{}", metadata::domain_name(self.vm))
    }

    fn sockets(&self) -> MigrationSockets {
        let path = |purpose| self.path.join(self.socket_name(purpose));
        MigrationSockets { memory: path("memory"), disks: path("disks") }
    }

    fn create_empty(&self) -> Result<(), BackendError> {
        self.remove()?;
        fs::create_dir_all(&self.path).map_err(|error| self.error(&error))?;
        for directory in self.path.ancestors().take(2) {
            fs::set_permissions(directory, fs::Permissions::from_mode(Self::MODE))
                .map_err(|error| self.error(&error))?;
        }
        Ok(())
    }

    fn remove(&self) -> Result<(), BackendError> {
        match fs::remove_dir_all(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(self.error(&error)),
            _ => Ok(()),
        }
    }

    fn error(&self, error: &io::Error) -> BackendError {
        failed(
            &format!("managing the sockets for the migration of VM {}", self.vm),
            format!("{}: {error}", self.path.display()),
        )
    }
}

/// How local disks are copied. Libvirt takes one choice for all.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum DiskCopy {
    /// Only what the guest has written, because the target has the same images.
    Incremental,
    Whole,
}

/// Flags and parameters that all calls of a migration share.
#[derive(Clone, Debug)]
struct Request {
    flags: u32,
    parameters: Parameters,
}

impl Request {
    /// `disks` has the names of the local disks in the domain.
    fn new(settings: &MigrationSettings, sockets: &MigrationSockets, disks: &[String], copy: DiskCopy) -> Self {
        let uri = |socket: &Path| Parameter::Text(format!("unix://{}", socket.display()));
        // Libvirt recognises only some shared file systems. Both hosts check for direct I/O instead.
        let mut flags = sys::VIR_MIGRATE_LIVE | sys::VIR_MIGRATE_CHANGE_PROTECTION | sys::VIR_MIGRATE_UNSAFE;
        let mut parameters = vec![("migrate_uri", uri(&sockets.memory))];
        if settings.auto_converge {
            flags |= sys::VIR_MIGRATE_AUTO_CONVERGE;
        }
        // QEMU compresses only parallel streams.
        if settings.streams > 1 || settings.compression {
            flags |= sys::VIR_MIGRATE_PARALLEL;
            let streams = settings.streams.clamp(1, MigrationSettings::MAX_STREAMS);
            parameters.push(("parallel.connections", Parameter::Number(streams)));
        }
        if settings.compression {
            flags |= sys::VIR_MIGRATE_COMPRESSED;
            parameters.push(("compression", Parameter::Text("zstd".into())));
        }
        if !disks.is_empty() {
            // With synchronous writes, the copy of a disk catches up with any guest.
            flags |= sys::VIR_MIGRATE_NON_SHARED_SYNCHRONOUS_WRITES;
            flags |= match copy {
                DiskCopy::Incremental => sys::VIR_MIGRATE_NON_SHARED_INC,
                DiskCopy::Whole => sys::VIR_MIGRATE_NON_SHARED_DISK,
            };
            parameters.push(("disks_uri", uri(&sockets.disks)));
            parameters.extend(disks.iter().map(|disk| ("migrate_disks", Parameter::Text(disk.clone()))));
        }
        Self { flags, parameters }
    }
}

fn failed(operation: &str, message: String) -> BackendError {
    BackendError::Failed { reason: "MigrationFailed", operation: operation.to_owned(), message }
}

fn rejected(operation: &str, rejection: &Rejection) -> BackendError {
    BackendError::Failed {
        reason: "MigrationRejected",
        operation: operation.to_owned(),
        message: rejection.to_string(),
    }
}
