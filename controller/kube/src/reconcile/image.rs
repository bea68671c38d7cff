//! Images for DataVolumes and container disks: one download for each source and project.
//!
//! The leader imports them, so that a VM with a container disk needs no right for volumes. They belong to the project.

use std::collections::BTreeSet;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use berth_control::Draft;
use berth_control::admit::{self, CreateSecret, ImportImage, Target};
use berth_model::image::Image;
use berth_model::kube::KubeObject;
use berth_model::storage::{Job, JobResult};
use berth_model::{Actor, Meta, Millis, Name, Uid};
use berth_state::storage::StorageCommand;
use berth_state::{Body, Cluster};
use ring::digest::{SHA256, digest};

use super::secret::SecretData;
use super::{Blocked, Step};
use crate::show::volume::{IMPORT_FAILED, IMPORTING};
use crate::translate::volume::{Download, ImageSource};

/// Pause after a failed import.
const RETRY_DELAY: Millis = Millis::seconds(60);
/// An unused image stays this long after its import, for the VMs that will follow.
const MIN_LIFETIME: Millis = Millis::seconds(3600);
/// No quota counts these images, so their number is limited.
const MAX_IN_PROJECT: usize = 64;
const MAX_RUNNING_IN_PROJECT: usize = 4;

/// Whether it exists only for the disks that are made from it.
fn is_temporary(meta: &Meta) -> bool {
    Image::owner(meta).is_some() && !Image::is_kept(&meta.labels)
}

/// The imports of temporary images, whether they run or have ended, with the names of the images.
fn imports(view: &Cluster) -> impl Iterator<Item = (&Name, &Job)> {
    let all = view.imported_image_names().filter_map(|name| Some((name, &**view.import_of_image(name.as_str())?)));
    all.filter(|(_, job)| is_temporary(&job.meta))
}

/// For the name of a private image, which must not reveal the credentials of its download.
pub(super) fn unguessable(draft: &Draft, identity: &str) -> Uid {
    let identity = digest(&SHA256, identity.as_bytes());
    let hash = draft.seal().keyed_hash(identity.as_ref().try_into().expect("SHA-256 has 32 bytes"));
    Uid::from_bits(hash.iter().take(16).fold(0, |bits, byte| bits << 8 | u128::from(*byte)))
}

/// Returns the name of the image, or starts its import.
pub(super) fn ensure(draft: &mut Draft, user: &KubeObject, source: &ImageSource) -> Step<String> {
    let download = match source {
        ImageSource::Cluster(name) => {
            let view = draft.view();
            if view.images.get(name.as_str()).is_some_and(|image| view.may_use_image(&user.meta.project, image)) {
                return Ok(name.clone());
            }
            return Err(Blocked::Waiting(IMPORT_FAILED, format!("the cluster has no image {name:?}")));
        }
        ImageSource::Download(download) => download,
    };
    let (view, project, credentials) = (draft.view(), &user.meta.project, credentials(draft, user, download)?);
    let ImportImage { urls, registry, checksum, .. } = &download.request;
    let project_uid = view.projects.get(project).map(|project| project.meta.uid);
    let identity = format!("{project_uid:?} {urls:?} {registry:?} {checksum:?} {credentials:?}");
    let name = format!("import-{}", unguessable(draft, &identity));
    if view.images.contains_key(name.as_str()) {
        return Ok(name);
    }
    let importing =
        || Blocked::Waiting(IMPORTING, format!("it is being downloaded; 'berth image show {name}' shows the progress"));
    let previous = view.import_of_image(&name);
    match previous.map(|job| &job.end) {
        Some(None) => return Err(importing()),
        Some(Some((at, JobResult::Failed { message }))) if draft.now().distance(*at) < RETRY_DELAY => {
            return Err(Blocked::Waiting(
                IMPORT_FAILED,
                format!("the import failed, and will be tried again: {message}"),
            ));
        }
        _ => {}
    }
    check_limits(view, project, previous.is_none()).map_err(|(reason, message)| Blocked::Waiting(reason, message))?;
    start(draft, project, &name, download, credentials)?;
    Err(importing())
}

/// Whether a project may start another import; otherwise the reason and the message of the obstacle.
pub(super) fn check_limits(view: &Cluster, project: &Name, is_new: bool) -> Result<(), (&'static str, String)> {
    let is_limited = |job: &Job| Image::is_by_leader(&job.meta.labels);
    let own: Vec<_> = imports(view).filter(|(_, job)| job.meta.project == *project && is_limited(job)).collect();
    if own.iter().filter(|(_, job)| job.is_running()).count() >= MAX_RUNNING_IN_PROJECT {
        return Err((IMPORTING, "it waits for other downloads or uploads of the project".into()));
    }
    if is_new && own.len() >= MAX_IN_PROJECT {
        let message = format!("the project has {MAX_IN_PROJECT} private images; unused ones are removed after an hour");
        return Err((IMPORT_FAILED, message));
    }
    Ok(())
}

/// What the host must send to the server, in the form of an import's secret; may be empty.
fn credentials(draft: &Draft, user: &KubeObject, download: &Download) -> Step<Vec<u8>> {
    let mut lines = download.headers.clone();
    if !download.secret.is_empty() {
        let secret = SecretData::open(draft, user, &download.secret)?;
        if let Some(configuration) = secret.get(&[".dockerconfigjson"]).filter(|_| download.request.urls.is_empty()) {
            return Ok(configuration);
        }
        let missing =
            || Blocked::Waiting(IMPORT_FAILED, "its Secret must have the keys accessKeyId and secretKey".into());
        let (name, password) = secret.get(&["accessKeyId"]).zip(secret.get(&["secretKey"])).ok_or_else(missing)?;
        lines.push(format!("Authorization: Basic {}", BASE64_STANDARD.encode([name, password].join(&b':'))));
    }
    Ok(lines.join("\n").into_bytes())
}

fn start(draft: &mut Draft, project: &Name, name: &str, download: &Download, credentials: Vec<u8>) -> Step {
    let labels =
        std::collections::BTreeMap::from([(Image::PRIVATE_LABEL.to_owned(), Image::PRIVATE_BY_LEADER.to_owned())]);
    let mut request = ImportImage { name: name.to_owned(), labels: labels.clone(), ..download.request.clone() };
    if !credentials.is_empty() {
        request.secret = format!("{project}/{name}");
        if admit::find_secret(draft.view(), &Target::named(project.as_str(), name)).is_err() {
            let secret =
                CreateSecret { project: project.to_string(), name: name.to_owned(), labels, data: credentials };
            draft.push(&Actor::leader(), admit::create_secret(draft.view(), &secret, draft.random(), draft.seal())?)?;
        }
    }
    let mut body = admit::import_image(draft.view(), &request, draft.random())?;
    if let Body::Storage(command) = &mut body
        && let StorageCommand::ImportImage { image, .. } = &mut **command
    {
        image.project = project.clone();
    }
    Ok(draft.push(&Actor::leader(), body)?)
}

/// Removes the credentials of imports that have ended, and private images that nothing uses.
pub(super) fn clean_up(draft: &mut Draft) {
    let (view, now) = (draft.view().clone(), draft.now());
    let is_running = |name: &Name| view.import_of_image(name.as_str()).is_some_and(|job| job.is_running());
    let secrets = view.secrets.values().filter(|secret| is_temporary(&secret.meta) && !is_running(&secret.meta.name));
    let secrets = secrets.filter(|secret| secret.meta.name.as_str().starts_with("import-")).filter_map(|secret| {
        admit::delete_secret(&view, &Target::named(secret.meta.project.as_str(), secret.meta.name.as_str())).ok()
    });
    let used = std::cell::LazyCell::new(|| view.used_images(None));
    let is_old = |name: &&Name| {
        view.import_of_image(name.as_str())
            .is_none_or(|job| job.end.as_ref().is_some_and(|(at, _)| now.since(*at) >= MIN_LIFETIME))
    };
    // An image loses its import only with its project. One of the default project without an import was registered by an
    // operator, perhaps before the label had a meaning (invariant: Later rules delete nothing earlier).
    let images = view.images.values().map(|image| &image.meta);
    let images = images.filter(|meta| is_temporary(meta) && meta.project != Name::default_project());
    let images = images.map(|meta| &meta.name);
    let names: BTreeSet<_> = images.chain(imports(&view).map(|(name, _)| name)).filter(is_old).collect();
    let unused =
        names.into_iter().filter(|name| view.images.get(*name).is_none_or(|image| !used.contains(&image.spec.sha256)));
    for body in secrets.chain(unused.map(|name| Body::DeleteImage { name: name.clone() })) {
        // The spec of a VM may still name an image that its disk no longer needs. Then it stays.
        drop(draft.push(&Actor::leader(), body));
    }
}
