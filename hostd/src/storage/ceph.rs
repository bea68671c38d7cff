//! What pools in Ceph need beyond other pools: their keys, and a note of which QEMU has each disk open.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use berth_host::backend::BackendError;
use berth_host::history::{DiskFault, DiskFaultCause};
use berth_hoststorage::StorageError;
use berth_hoststorage::disk::Disk;
use berth_hoststorage::pool::rbd::{CephPool, Claim, disk_of_image};
use berth_libvirt::block::LiveDisk;
use berth_libvirt::{CephSource, DiskKind};
use berth_model::storage::{CopyTask, PoolKind, PoolProbe, PoolRef, RbdPool};
use berth_model::{Bytes, Stamp, Uid, VmUid, VolumeUid};
use berth_rbd::{Access, Connections};
use tokio::task::spawn_blocking;

use super::outcome::{Result, TaskError, failure};
use super::tasks::Tasks;
use super::{HostStorage, POLL_INTERVAL, lock};

const HOST_NAME_FILE: &str = "/proc/sys/kernel/hostname";
const NOTE_INTERVAL: Duration = Duration::from_secs(1);
/// After a boot, the order to start a VM may come before the first probe. A round of probes takes up to this long.
const KEY_TIMEOUT: Duration = Duration::from_secs(30);

/// A disk in Ceph that a QEMU has open.
#[derive(Clone, Copy, Debug)]
pub(super) struct OpenDisk {
    volume: VolumeUid,
    pool: Uid,
    id: Uid,
}

/// Notes the clients that a step could not note, or that an earlier daemon may not have.
pub(crate) async fn note_remaining_clients(storage: Arc<HostStorage>) {
    loop {
        tokio::time::sleep(NOTE_INTERVAL).await;
        let running = lock(&storage.running_placements).clone();
        lock(&storage.noted_vms).retain(|vm, placement| running.get(vm) == Some(placement));
        lock(&storage.ceph_disks).retain(|vm, _| running.contains_key(vm));
        if !storage.pools.ceph_connections().is_used() {
            continue;
        }
        for (vm, placement) in running {
            if !lock(&storage.noted_vms).contains_key(&vm) {
                let storage = Arc::clone(&storage);
                let _ = spawn_blocking(move || storage.note_ceph_clients(vm, placement)).await;
            }
        }
    }
}

impl Tasks {
    pub(crate) fn ceph_connections(&self) -> &Connections {
        self.storage.pools.ceph_connections()
    }
}

impl HostStorage {
    pub(super) fn store_ceph_access(&self, probe: &PoolProbe) -> Result<()> {
        let PoolKind::Rbd(RbdPool { monitors, pool, user, secret }) = probe.pool.kind.clone() else { return Ok(()) };
        let text = probe.secret.as_ref().map_or_default(|data| berth_text::decode_lossy(&data.0));
        let key =
            berth_rbd::parse_key(&text, &user).map_err(|problem| failure!("the secret {} {problem}", secret.name))?;
        let stored = self.pools.ceph_connections().store(probe.pool.uid, &Access { monitors, pool, user, key });
        Ok(stored.map_err(StorageError::from)?)
    }

    pub(super) fn wait_for_ceph_access(&self, pool: &PoolRef) {
        let (started, connections) = (Instant::now(), self.pools.ceph_connections());
        while matches!(pool.kind, PoolKind::Rbd(_))
            && !connections.knows(pool.uid)
            && started.elapsed() < KEY_TIMEOUT
            && self.daemon.check().is_ok()
        {
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Also gives libvirt the key.
    pub(super) fn ceph_source(&self, uid: Uid, pool: &CephPool) -> Result<CephSource, StorageError> {
        let Access { monitors, user, key, pool: _ } = pool.access();
        let key = BASE64.decode(key).map_err(|_| StorageError::Pool("the key for Ceph is not in Base64".into()))?;
        self.libvirt.set_ceph_key(uid, key).map_err(StorageError::Hypervisor)?;
        Ok(CephSource::new(uid, monitors, user, self.pools.ceph_connections().settings_file()))
    }

    /// Shuts earlier clients out of a disk that exists. Does nothing in other pools.
    pub(super) fn take_over(&self, vm: VmUid, placement: Stamp, disk: &Disk) -> Result<(), StorageError> {
        let Some(pool) = disk.pool.as_ceph() else { return Ok(()) };
        // A step may be repeated after it has taken effect.
        if self.live_disks(vm).map_err(StorageError::Hypervisor)?.iter().any(|open| open.path == disk.path) {
            return Ok(());
        }
        pool.take_over(disk.location.file.id, &claim(vm, placement)?)
    }

    /// Call this after a QEMU may have opened a disk. A failure is repeated in the background.
    pub(crate) fn note_ceph_clients(&self, vm: VmUid, placement: Stamp) {
        if !self.pools.ceph_connections().is_used() {
            return;
        }
        // Before the work, so that a disk which is opened meanwhile causes another turn.
        lock(&self.noted_vms).insert(vm, placement);
        let result = self.try_note_clients(vm, placement);
        if !matches!(result, Ok(true)) {
            tracing::debug!(vm.id = %vm, ?result, "cannot note the clients of its disks in Ceph yet");
            lock(&self.noted_vms).remove(&vm);
        }
    }

    fn try_note_clients(&self, vm: VmUid, placement: Stamp) -> Result<bool> {
        let mut is_complete = true;
        for OpenDisk { pool, id, .. } in self.read_ceph_disks(vm)? {
            is_complete &=
                !self.has_just_failed_probe(pool) && self.pools.ceph(pool)?.note_clients(id, &claim(vm, placement)?)?;
        }
        Ok(is_complete)
    }

    fn read_ceph_disks(&self, vm: VmUid) -> Result<Vec<OpenDisk>, BackendError> {
        let disks: Vec<_> = self.live_disks(vm)?.iter().filter_map(place_in_ceph).collect();
        lock(&self.ceph_disks).insert(vm, disks.clone());
        Ok(disks)
    }

    /// The guests whose QEMU must not be asked about its disks. It would read from Ceph for the answer, and meanwhile libvirt
    /// lets every scan of the host wait.
    pub(crate) fn vms_waiting_for_ceph(&self) -> Vec<VmUid> {
        let (guests, paused) = (lock(&self.ceph_disks).clone(), lock(&self.paused_vms).clone());
        let waits = |vm, disk: &OpenDisk| paused.contains(vm) || self.has_just_failed_probe(disk.pool);
        guests.iter().filter(|(vm, disks)| disks.iter().any(|disk| waits(*vm, disk))).map(|(vm, _)| *vm).collect()
    }

    /// What is wrong with Ceph for a guest that a failed request has paused. It does not ask QEMU, for the same reason, and
    /// because QEMU cannot tell a full pool from a lost one.
    pub(super) fn find_ceph_fault(&self, vm: VmUid) -> Option<DiskFault> {
        if !self.pools.ceph_connections().is_used() || !self.libvirt.is_paused_by_disk(vm).ok()? {
            return None;
        }
        self.read_ceph_disks(vm).ok()?.into_iter().find_map(|OpenDisk { volume, pool, id }| {
            let is_lost =
                self.has_just_failed_probe(pool) || self.pools.ceph(pool).and_then(|pool| pool.read_start(id)).is_err();
            let cause = if is_lost {
                DiskFaultCause::IoError
            } else {
                self.is_ceph_full(pool).then_some(DiskFaultCause::NoSpace)?
            };
            Some(DiskFault { volume, cause, may_retry: false })
        })
    }

    fn live_disks(&self, vm: VmUid) -> Result<Vec<LiveDisk>, BackendError> {
        Ok(self.libvirt.live_domain(vm)?.map_or_default(|live| live.disks))
    }

    fn is_ceph_full(&self, pool: Uid) -> bool {
        let space = self.pools.ceph(pool).and_then(|pool| pool.space());
        space.is_ok_and(|space| space.capacity > Bytes(0) && space.free == Bytes(0))
    }

    /// To QEMU and its tools, a full pool looks like one that does not answer.
    pub(super) fn name_full_pool(&self, error: TaskError, copies: &[CopyTask]) -> TaskError {
        let TaskError::Failed(message) = &error else { return error };
        let is_full = |pool: &&PoolRef| matches!(pool.kind, PoolKind::Rbd(_)) && self.is_ceph_full(pool.uid);
        match copies.iter().map(|copy| &copy.target.pool).find(is_full) {
            Some(pool) => failure!("pool {} is full: {message}", pool.name),
            None => error,
        }
    }
}

fn place_in_ceph(disk: &LiveDisk) -> Option<OpenDisk> {
    let DiskKind::Rbd(source) = &disk.kind else { return None };
    Some(OpenDisk { volume: disk.volume?, pool: source.pool, id: disk_of_image(disk.path.file_name()?.to_str()?)? })
}

fn claim(vm: VmUid, placement: Stamp) -> Result<Claim, StorageError> {
    let boot = berth_hostsys::boot_id(Path::new("/")).map_err(|error| StorageError::Pool(error.to_string()))?;
    // Hosts in containers share a boot ID.
    let name = std::fs::read_to_string(HOST_NAME_FILE).map_err(StorageError::io("reading", HOST_NAME_FILE))?;
    Ok(Claim { vm, placement, boot: format!("{} {boot}", name.trim()) })
}
