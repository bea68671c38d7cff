//! The target's part of a migration.
//!
//! Until Finish, the domain is transient, and libvirt ends it with the connection that prepared it.

use std::collections::BTreeMap;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, lchown};
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use berth_host::backend::BackendError;
use berth_host::step::DomainSpec;
use berth_model::vm::Machine;
use berth_model::{Bytes, VmUid, VolumeUid};
use virt_sys as sys;

use super::cookie::Cookie;
use super::owners::DiskOwners;
use super::patch::{self, Booking, Patched};
use super::wire::{Client, Parameter};
use super::{MigrationOptions, MigrationSockets, Offer, Request, SocketDirectory, failed, rejected};
use crate::capabilities::Capabilities;
use crate::execute::{LibvirtBackend, START_TIMEOUT, TpmStatePolicy};
use crate::xml::disk::DiskKind;
use crate::xml::{self, VmFiles};
use crate::{live_xml, metadata};

/// A QEMU that receives a guest. Dropping it ends that QEMU.
#[derive(Debug)]
pub struct Incoming {
    backend: LibvirtBackend,
    client: Client,
    request: Request,
    directory: SocketDirectory,
    sockets: MigrationSockets,
    /// Answers the queries for the domain's XML.
    _xml: Arc<str>,
}

impl LibvirtBackend {
    /// Starts a paused QEMU for the offered guest, if that is the VM of `spec`. Its files must exist as for a start: local
    /// disks new and empty, and the seed as a copy of the source's. Returns the cookie for [`super::Outgoing::perform`].
    pub fn prepare_migration(
        &self,
        spec: &DomainSpec,
        files: &VmFiles,
        capabilities: &Capabilities,
        offer: &Offer,
        options: &MigrationOptions,
    ) -> Result<(Incoming, Vec<u8>), BackendError> {
        let (cluster, vm) = (self.options().cluster, spec.metadata.vm);
        let what = format!("receiving VM {} ({vm})", spec.metadata.name);
        // The guest keeps its machine, whatever the VM is to get at its next start.
        let spec = &DomainSpec { machine: Machine::default(), ..spec.clone() };
        let (own, _) = xml::domain(spec, files, capabilities).map_err(|error| failed(&what, error.to_string()))?;
        let local_disks = &options.local_disks;
        let slices = slices(spec, files, local_disks, &offer.disk_sizes()?).map_err(|error| failed(&what, error))?;
        let booking = Booking { spec, domain: &own, capabilities, local_disks, slices };
        let Patched { domain, copied_disks, copy } =
            patch::patch(&offer.xml, &booking).map_err(|error| rejected(&what, &error))?;
        let domain = domain.render().map_err(|error| failed(&what, error.to_string()))?;
        let cookie = Cookie::read(&offer.cookie).map_err(|error| rejected(&what, &error))?;

        if self.live_domain(vm)?.is_some() {
            return Err(failed(&what, "it already has a running domain on this host".to_owned()));
        }
        // Libvirt would keep the definition of an earlier placement.
        self.undefine(vm, TpmStatePolicy::Keep)?;
        let directory = SocketDirectory::of(self, vm)?;
        let sockets = directory.sockets();
        directory.create_empty()?;
        if let Some(user) = files.qemu_user.or(capabilities.qemu_user) {
            lchown(&directory.path, Some(user.uid), None).map_err(|error| directory.error(&error))?;
        }
        let request = Request::new(&options.settings, &sockets, &copied_disks, copy);
        let xml = Arc::from(domain.as_str());
        live_xml::announce_incoming(metadata::domain_uuid(cluster, vm), &xml);
        let mut with_domain = request.clone();
        with_domain.parameters.push(("destination_xml", Parameter::Text(domain)));
        let mut client = Client::connect(&self.options().uri, &what)?;
        let mut prepare =
            |cookie: &Cookie| client.prepare(&with_domain, &cookie.for_libvirt(cluster, vm), START_TIMEOUT);
        let answer = prepare(&cookie).or_else(|error| match cookie.with_own_topology_flags(&error.to_string()) {
            Some(adapted) => prepare(&adapted),
            None => Err(error),
        })?;
        take_back(&directory.path).map_err(|error| directory.error(&error))?;
        let answer = Cookie::read(&answer).map_err(|error| rejected(&what, &error))?.into_answer(copy);
        Ok((Incoming { backend: self.clone(), client, request, directory, sockets, _xml: xml }, answer))
    }

    /// Ends the QEMU that receives the VM, if there is one. A domain that has arrived or was started here is left alone.
    /// Call it before you drop the [`Incoming`], so that shared disks keep their owner on every file system.
    pub fn discard_migration(&self, vm: VmUid) -> Result<(), BackendError> {
        let owners = DiskOwners::present(self.live_domain(vm)?.map_or_default(|live| live.disks));
        self.run_on_domain(vm, "MigrationFailed", "discarding the incoming copy of", |domain| {
            if domain.is_persistent()? { Ok(()) } else { domain.destroy() }
        })?;
        owners.restore();
        SocketDirectory::of(self, vm)?.remove()
    }
}

impl Incoming {
    /// Where the caller must connect.
    pub const fn sockets(&self) -> &MigrationSockets {
        &self.sockets
    }

    /// Defines the domain, and then continues the guest unless `is_paused`. Libvirt does both in one call, so no guest runs
    /// without a definition. `cookie` is from [`super::Performed`].
    pub fn finish(mut self, cookie: &[u8], is_paused: bool) -> Result<(), BackendError> {
        let vm = self.directory.vm;
        let cookie = Cookie::read(cookie).map_err(|error| rejected(&format!("receiving VM {vm}"), &error))?;
        self.request.flags |= sys::VIR_MIGRATE_PERSIST_DEST;
        if is_paused {
            self.request.flags |= sys::VIR_MIGRATE_PAUSED;
        }
        self.request.parameters.push(("destination_name", Parameter::Text(metadata::domain_name(vm))));
        let cookie = cookie.for_libvirt(self.backend.options().cluster, vm);
        self.backend.continue_guest(vm, || self.client.finish(&self.request, &cookie))?;
        if let Err(error) = self.directory.remove() {
            tracing::warn!(vm.id = %vm, %error, "the sockets of the finished migration are left behind");
        }
        Ok(())
    }
}

/// Takes the directory from QEMU, which has made its sockets and read nothing from the source yet. Otherwise a QEMU that
/// the source has taken over could lead the daemon's next connection to another socket.
fn take_back(directory: &Path) -> io::Result<()> {
    let owner = fs::metadata(directory.join(".."))?.uid();
    lchown(directory, Some(owner), None)
}

/// QEMU copies a disk only to one of the same size, and LVM rounds sizes up.
fn slices(
    spec: &DomainSpec,
    files: &VmFiles,
    local_disks: &[VolumeUid],
    sizes: &BTreeMap<VolumeUid, Bytes>,
) -> Result<BTreeMap<VolumeUid, Bytes>, String> {
    let boot_disk = (VolumeUid(spec.metadata.vm.0), &files.disk, &files.disk_kind);
    let volumes = spec.disks().zip(&files.volumes).map(|(disk, file)| (disk.volume, &file.path, &file.kind));
    let mut slices = BTreeMap::new();
    for (volume, path, kind) in volumes.chain([boot_disk]) {
        let Some(size) = sizes.get(&volume).filter(|_| *kind == DiskKind::RawDevice && local_disks.contains(&volume))
        else {
            continue;
        };
        if device_size(path).map_err(|error| format!("{}: {error}", path.display()))? > *size {
            slices.insert(volume, *size);
        }
    }
    Ok(slices)
}

/// Asks sysfs, because the daemon's unit may not allow it to open the device.
fn device_size(path: &Path) -> io::Result<Bytes> {
    /// Sysfs counts in these, whatever sectors the device has.
    const SECTOR_BYTES: u64 = 512;
    if !fs::metadata(path)?.file_type().is_block_device() {
        return Err(io::Error::other("it is no block device"));
    }
    let device = fs::canonicalize(path)?;
    let size = Path::new("/sys/class/block").join(device.file_name().unwrap_or_default()).join("size");
    let sectors: u64 = fs::read_to_string(size)?.trim().parse().map_err(io::Error::other)?;
    Ok(Bytes(sectors * SECTOR_BYTES))
}
