//! Who may ask for a change of an image (invariant: Private images stay in their project).
//!
//! `apply` checks the rights too, but its rejections name the project of the image. Here, an image that the caller may
//! not see gets the same answer as one that does not exist.

use berth_model::access::Right;
use berth_model::image::{Image, Sha256Digest};
use berth_model::{Actor, Meta, Name};
use berth_state::history::{ChangeRecord, ObjectKind, Query, StoredObject, list_changes};
use berth_state::{Body, Cluster, Rejection};

use super::fields::{parse_image_name, parse_project};
use super::import::ImportImage;
use crate::error::{Error, ErrorKind};

/// The Kubernetes API trusts that images with these names have what it has imported.
const RESERVED_PREFIXES: [&str; 2] = ["import-", "upload-"];

/// Checks `own` in the project of an existing image or import, or else the right for all images.
pub(crate) fn authorise_image_change(
    view: &Cluster,
    actor: &Actor,
    own: Right,
    meta: Option<&Meta>,
) -> Result<(), Error> {
    let project = meta.filter(|meta| view.may_see_image(actor, meta)).and_then(|meta| view.project_of_image(meta));
    let (right, project) = view.right_to_change_image(actor, own, project);
    Ok(view.authorise(actor, right, project.as_ref())?)
}

/// Comes before any other check of the request, because those tell what exists.
pub(crate) fn authorise_import(view: &Cluster, actor: &Actor, request: &ImportImage) -> Result<(), Error> {
    let (name, holder) = (&request.name, view.image_meta(&request.name));
    if request.is_refresh {
        authorise_image_change(view, actor, Right::VolumeUpdate, holder)?;
        return match holder {
            Some(meta) if !view.may_see_image(actor, meta) => {
                Err(Rejection::NotFound { kind: "image".into(), name: name.clone() }.into())
            }
            _ => Ok(()),
        };
    }
    let owner = (!request.private_project.is_empty()).then(|| parse_project(&request.private_project)).transpose()?;
    let changes_all = view.is_allowed(actor, Right::ImageUpdate, None);
    if !changes_all {
        authorise_member(view, actor, owner.as_ref(), request)?;
    }
    // A new import replaces a failed one, and continues one that runs.
    let is_running = view.import_of_image(name).is_some_and(|job| job.is_running());
    let is_taken = view.images.contains_key(name.as_str()) || is_running || !changes_all;
    if is_taken && holder.is_some_and(|meta| Image::owner(meta) != owner.as_ref()) {
        return Err(Error::from(Rejection::NameTaken { kind: "image".into(), name: name.clone() })
            .hint("the images of the cluster and of all projects need different names; choose another one"));
    }
    Ok(())
}

/// For a caller who has rights only in projects.
fn authorise_member(view: &Cluster, actor: &Actor, owner: Option<&Name>, request: &ImportImage) -> Result<(), Error> {
    let Some(project) = owner else {
        return view.authorise(actor, Right::ImageUpdate, None).map_err(|denied| {
            Error::from(denied).hint("for an image that only your project can use, add --private or spec.private")
        });
    };
    view.authorise(actor, Right::VolumeCreate, Some(project))?;
    super::import::check_project_images(view, "ImportImage without the right image.update")?;
    if !request.secret.is_empty() {
        let (of_secret, _) = request.secret.split_once('/').unwrap_or_default();
        view.authorise(actor, Right::SecretUse, Some(&parse_project(of_secret)?))?;
    }
    match RESERVED_PREFIXES.iter().find(|prefix| request.name.starts_with(**prefix)) {
        Some(prefix) => Err(Error::invalid("BE-1001", format!("image names that begin with {prefix:?} are reserved"))
            .hint("choose another name")),
        None => Ok(()),
    }
}

/// A name for the digest of a private image would give its data to all projects.
pub(crate) fn authorise_digest(view: &Cluster, actor: &Actor, digest: &str) -> Result<(), Error> {
    let Ok(digest) = digest.parse::<Sha256Digest>() else { return Ok(()) };
    let may_copy = |meta: &Meta| {
        Image::owner(meta).is_none() || view.is_allowed(actor, Right::VolumeUse, view.project_of_image(meta))
    };
    let mut named = view.images.values().filter(|image| image.spec.sha256 == digest).peekable();
    let is_allowed = if named.peek().is_some() {
        named.any(|image| may_copy(&image.meta))
    } else {
        // Hosts keep the file of a deleted image until they need the space.
        view.is_allowed(actor, Right::VolumeUse, None) || !was_private(view, digest)
    };
    if is_allowed {
        return Ok(());
    }
    let message =
        format!("{actor} may not register this file: it needs the right volume.use in the project that has it");
    Err(Error::new(ErrorKind::Denied, "BE-4005", message).hint("upload the file with 'berth image create --file'"))
}

/// Whether the history has the deletion of a private image with this digest.
fn was_private(view: &Cluster, digest: Sha256Digest) -> bool {
    let of_images = Query { kind: Some(ObjectKind::Image), ..Query::default() };
    let (changes, _) = list_changes(view, &of_images, usize::MAX).unwrap_or_default();
    changes.iter().filter_map(ChangeRecord::deleted_object).any(|deleted| {
        matches!(deleted, StoredObject::Image(image) if image.spec.sha256 == digest && Image::owner(&image.meta).is_some())
    })
}

pub(crate) fn delete_image(view: &Cluster, actor: &Actor, name: &str) -> Result<Body, Error> {
    authorise_image_change(view, actor, Right::VolumeDelete, view.image_meta(name))?;
    let name = parse_image_name(name)?;
    if view.image_meta(name.as_str()).is_none() {
        return Err(Error::new(ErrorKind::NotFound, "BE-2002", format!("there is no image {name:?}"))
            .hint("'berth image list' shows the existing ones"));
    }
    // `apply` names the first VM that uses the image, in whichever project.
    let image = view.images.get(&name);
    let user =
        image.and_then(|image| view.vms.values().find(|vm| vm.spec.images().any(|used| image.is_origin_of(used))));
    if user.is_some_and(|vm| !view.is_allowed(actor, Right::VmRead, Some(&vm.meta.project))) {
        let message = format!("image {name:?} is used by a VM that {actor} may not see");
        return Err(Error::new(ErrorKind::Precondition, "BE-2009", message)
            .hint("keep the image, or ask an administrator of the cluster which VMs use it"));
    }
    Ok(Body::DeleteImage { name })
}
