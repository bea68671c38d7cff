//! What a VM waits for before it gets its disks: their locations, their images, and the end of a storage job.

use berth_model::image::{ImageOnHost, Sha256Digest};
use berth_model::session::DesiredVm;
use berth_model::storage::{DiskLocation, Pool, VmStorage};
use berth_model::vm::Observed;
use berth_model::volume::{Disk, VolumeSource};
use berth_model::{Name, VmUid, VolumeUid};

use super::{HostPlan, VmContext};
use crate::backend::{ObservedDomain, QemuState};
use crate::device::{Device, ObservedDevice};
use crate::history::{DiskFault, DiskFaultCause};
use crate::step::{DiskLocations, Step};

/// Reason and message of a note.
type Blocker = (&'static str, String);

impl VmContext<'_> {
    /// The locations of a VM's disks, if a step may open them now. `action` says what waits otherwise.
    pub(super) fn disk_locations(&self, vm: VmUid, action: &str) -> Result<&DiskLocations, Blocker> {
        match self.desired.storage.get(&vm) {
            None => Err(("AwaitsPermission", format!("{action} once a controller has sent where its disks are"))),
            // No job has the UID of a VM: the leader holds the VM back in this way.
            Some(VmStorage { job: Some(job), .. }) if *job == vm.0 => Err((
                "AwaitsPermission",
                format!(
                    "{action} when the leader allows it: in its turn, or, after a restore of the cluster, when all hosts have \
                     reported and no other guest has its volumes; see 'berth host list' and 'berth host orphans'"
                ),
            )),
            Some(VmStorage { job: Some(job), .. }) => {
                Err((Observed::JOB_REASON, format!("{action} when storage job {job} has ended")))
            }
            Some(VmStorage { locations, job: None }) => Ok(locations),
        }
    }

    /// Removes the disks that must stay as they are from both lists. Returns the locations of the others.
    pub(super) fn postpone_disk_changes(
        &self,
        vm: VmUid,
        desired: &mut Vec<Device>,
        attached: &mut Vec<ObservedDevice>,
        plan: &mut HostPlan,
    ) -> Option<&DiskLocations> {
        match self.disk_locations(vm, "its volumes will be attached and detached") {
            Ok(locations) => {
                desired.retain(|device| {
                    let Device::Disk(disk) = device else { return true };
                    let is_new = !attached.contains(&device.as_observed());
                    let error = is_new.then(|| self.volume_image_error(disk, locations)).flatten();
                    let Some((reason, message)) = error else { return true };
                    plan.add_note(vm, reason, message);
                    false
                });
                Some(locations)
            }
            Err((reason, message)) => {
                let disks = desired.extract_if(.., |device| device.key().volume().is_some());
                let mut disks: Vec<_> = disks.map(|device| device.as_observed()).collect();
                disks.sort_unstable();
                let attached: Vec<_> = attached.extract_if(.., |device| device.key().volume().is_some()).collect();
                if disks != attached {
                    plan.add_note(vm, reason, message);
                }
                None
            }
        }
    }

    /// The next change of a CD whose image this host has. A drive keeps its old CD until then.
    pub(super) fn next_cd_change(
        &self,
        desired_vm: &DesiredVm,
        observed: &ObservedDomain,
        plan: &mut HostPlan,
    ) -> Option<Step> {
        let vm = desired_vm.placed.vm;
        let drives = desired_vm.placed.guest.drives().into_iter().zip(&observed.cds).enumerate();
        let mut changed = drives.filter(|(_, (desired, found))| desired.map(|image| image.sha256) != **found);
        changed.find_map(|(drive, (image, _))| {
            if let Some((reason, message)) = image.and_then(|image| self.image_error(image.name.as_str(), image.sha256))
            {
                plan.add_note(vm, reason, message);
                return None;
            }
            Some(Step::ChangeCd { vm, drive, image: image.cloned() })
        })
    }

    /// Each would keep one of libvirt's few threads from the other VMs.
    pub(super) fn drop_steps_that_would_hang(&self, plan: &mut HostPlan) {
        if self.observed_domain.is_some_and(|observed| observed.qemu == QemuState::Hangs) {
            plan.steps.retain(|step| matches!(step, Step::Shutdown(_) | Step::ForceOff(_)));
        }
    }

    pub(super) fn describe_disk_fault(&self, desired_vm: &DesiredVm, fault: DiskFault) -> Blocker {
        let volume = fault.volume;
        let location =
            self.desired.storage.get(&desired_vm.placed.vm).and_then(|storage| storage.locations.get(&volume));
        let pool = location.map_or_else(|| &Pool::local().meta.name, |location| &location.pool.name);
        let disk = desired_vm.placed.disks.iter().find(|disk| disk.volume == volume);
        let disk = disk.map_or_else(|| "its boot disk".to_owned(), |disk| format!("volume {}", disk.name));
        match fault.cause {
            DiskFaultCause::NoSpace => (
                "PoolFull",
                format!(
                    "pool {pool} is full, so {disk} cannot be written; the VM resumes by itself when there is free space"
                ),
            ),
            DiskFaultCause::IoError => (
                "DiskError",
                format!(
                    "{disk} in pool {pool} has an I/O error; check the storage and the host's connection to it; the VM \
                     resumes by itself when the disk works again"
                ),
            ),
            DiskFaultCause::LostLocks => (
                "DiskError",
                format!(
                    "its host has lost its NFS locks on {disk} in pool {pool}, and cannot safely take them again; the \
                     host's log says why; if this lasts, make sure that nothing else uses the disk, and restart the VM by force"
                ),
            ),
        }
    }

    pub(super) fn find_image_error(&self, desired_vm: &DesiredVm, locations: &DiskLocations) -> Option<Blocker> {
        let vm = &desired_vm.placed;
        self.disk_image_error(locations.get(&VolumeUid(vm.vm.0)), vm.guest.boot_image((&vm.image_name, vm.image)))
            .or_else(|| vm.guest.media.iter().find_map(|image| self.image_error(image.name.as_str(), image.sha256)))
            .or_else(|| vm.disks.iter().find_map(|disk| self.volume_image_error(disk, locations)))
    }

    fn volume_image_error(&self, disk: &Disk, locations: &DiskLocations) -> Option<Blocker> {
        let original = match &disk.spec.source {
            VolumeSource::Blank => None,
            VolumeSource::Image(image) => Some((&image.name, image.sha256)),
        };
        self.disk_image_error(locations.get(&disk.volume), original)
    }

    /// `original` is the image that the disk was created from. Its location says whether it still needs one.
    fn disk_image_error(
        &self,
        location: Option<&DiskLocation>,
        original: Option<(&Name, Sha256Digest)>,
    ) -> Option<Blocker> {
        let digest = match location {
            Some(DiskLocation { pool, file }) => {
                file.image.filter(|_| pool.kind.has_overlays() || file.is_created_on_use)?
            }
            None => original?.1,
        };
        match original {
            Some((name, original)) if original == digest => self.image_error(name.as_str(), digest),
            _ => self.image_error(&digest.to_string(), digest),
        }
    }

    fn image_error(&self, name: &str, digest: Sha256Digest) -> Option<Blocker> {
        match self.observed.images.map(|images| images.get(&digest)) {
            None => Some(("ImagesUnknown", "the host has not scanned its images_dir yet".into())),
            Some(None) => Some((
                "ImageMissing",
                format!(
                    "image {name} is not on this host yet; it is fetched from another host; if none has it, import it again or \
                     copy the file {digest} to images_dir"
                ),
            )),
            Some(Some(ImageOnHost::Refused { reason })) => {
                Some(("ImageRefused", format!("image {name}, file {digest}: {reason}")))
            }
            Some(Some(ImageOnHost::Verified { .. })) => None,
        }
    }
}
