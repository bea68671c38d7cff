//! Who may see, use and change the images of a project (invariant: Private images stay in their project).
//!
//! Such an image is data of its project like a volume, so the rights for volumes apply to it (decision 32).

use berth_model::access::Right;
use berth_model::image::{Image, ImageRef};
use berth_model::volume::VolumeSource;
use berth_model::{Actor, Meta, Name};

use crate::Cluster;

impl Cluster {
    /// From this cluster version on, members of a project manage its images, and it can keep them.
    pub const PROJECT_IMAGES_VERSION: u32 = 4;

    pub fn has_project_images(&self) -> bool {
        self.info.is_some_and(|info| info.version >= Self::PROJECT_IMAGES_VERSION)
    }

    /// The metadata of the image with this name, or else of its import.
    pub fn image_meta(&self, name: &str) -> Option<&Meta> {
        let image = self.images.get(name).map(|image| &image.meta);
        image.or_else(|| self.import_of_image(name).map(|job| &job.meta))
    }

    /// The project whose members have rights to an image or import. None for an image of the cluster, and for one that
    /// an earlier project with the same name has left.
    pub fn project_of_image<'a>(&self, meta: &'a Meta) -> Option<&'a Name> {
        let project = self.projects.get(Image::owner(meta)?)?;
        // A project takes its imports with it, and is not deleted while it keeps an image. So the age matters
        // only for the others.
        let is_own = Image::is_kept(&meta.labels)
            || self.storage.jobs.contains_key(&meta.uid)
            || self.has_existed_at(project, meta.moment());
        is_own.then_some(&meta.project)
    }

    /// Whether an actor may know of the image or import with this metadata.
    pub fn may_see_image(&self, actor: &Actor, meta: &Meta) -> bool {
        Image::owner(meta).is_none() || self.is_allowed(actor, Right::VolumeRead, self.project_of_image(meta))
    }

    /// Whether a project may make disks from an image. One that has a copy of another project's image has its data
    /// anyway, and needs the image to use that copy as a CD or to pass it on.
    pub fn may_use_image(&self, project: &Name, image: &Image) -> bool {
        let is_this = |used: &ImageRef| used.name == image.meta.name && used.sha256 == image.spec.sha256;
        Image::owner(&image.meta).is_none()
            || self.project_of_image(&image.meta) == Some(project)
            || self.images_used_in(project).any(is_this)
    }

    /// The images from which the disks and CDs of a project were made, with repetitions.
    pub(crate) fn images_used_in<'a>(&'a self, project: &'a Name) -> impl Iterator<Item = &'a ImageRef> {
        let of_volumes = self.volumes_by_name(Some(project), None).filter_map(|volume| match &volume.spec.source {
            VolumeSource::Image(image) => Some(image),
            VolumeSource::Blank => None,
        });
        of_volumes.chain(self.vms_by_name(Some(project), None).flat_map(|vm| vm.spec.images()))
    }

    /// The right with which an actor may change an image of this project: `own` there, or that for all images.
    pub fn right_to_change_image(&self, actor: &Actor, own: Right, project: Option<&Name>) -> (Right, Option<Name>) {
        match project.filter(|_| self.has_project_images() && !self.is_allowed(actor, Right::ImageUpdate, None)) {
            Some(project) => (own, Some(project.clone())),
            None => (Right::ImageUpdate, None),
        }
    }

    /// Like [`Self::right_to_change_image`], for the image or import with this name.
    pub(crate) fn right_to_change_named_image(&self, actor: &Actor, own: Right, name: &Name) -> (Right, Option<Name>) {
        let project = self.image_meta(name.as_str()).and_then(|meta| self.project_of_image(meta));
        self.right_to_change_image(actor, own, project)
    }
}
