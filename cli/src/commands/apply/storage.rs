//! Creates and updates pools, storage classes and images. It waits for them, because later objects need them.

use berth_model::Bytes;
use berth_model::image::Image;
use berth_model::storage::Checksum;
use berth_model::storage::RbdPool;
use berth_proto::v1;
use berth_view::pool::PoolSpecView;
use berth_view::spec::{ByteAmount, ScheduleSpec};
use serde_json::json;

use super::difference::{Difference, differences};
use super::dry_run::change;
use super::objects::{to_json, unchanged_or_error};
use super::{Change, Options};
use crate::commands::request::{none_if_not_found, plain_write, qualified_secret};
use crate::commands::{Session, image, job, machine_details, migration, pool, storageclass};
use crate::failure::Failure;
use crate::manifest::{ImageManifest, ImageSpec, Metadata, PoolManifest, StorageClassManifest};

pub(super) async fn apply_pool(
    session: &mut Session<'_>,
    options: &mut Options,
    manifest: PoolManifest,
) -> Result<Change, Failure> {
    let (name, mut spec) = (manifest.metadata.name.to_string(), manifest.spec);
    // The same form as the cluster stores, so that an unchanged manifest has no differences.
    spec.secret = spec.secret.map(|secret| qualified_secret(&session.global.project, secret));
    spec.key = spec.key.map(|key| qualified_secret(&session.global.project, key));
    spec.access = spec.access.map(|access| access.to_ascii_lowercase());
    if let Some(schedules) = &mut spec.schedules {
        schedules.iter_mut().for_each(ScheduleSpec::normalise);
        schedules.sort_by(|one, other| one.name.cmp(&other.name));
        let has_zone = schedules.iter().any(|schedule| schedule.time_zone.is_some());
        machine_details::require_if(session, has_zone, "timeZone").await?;
        machine_details::require_if(session, schedules.iter().any(|schedule| schedule.keep_yearly > 0), "keepYearly")
            .await?;
    }
    for location in [&mut spec.path, &mut spec.url].into_iter().flatten() {
        location.truncate(location.trim_end_matches('/').len());
    }
    spec.thin_pool = spec.thin_pool.map(|pool| pool.trim_start_matches("/dev/").to_owned());
    for device in spec.devices.iter_mut().chain(&mut spec.witness) {
        *device = device.trim_start_matches("/dev/disk/by-id/").to_owned();
    }
    spec.devices.sort();
    spec.devices.dedup();
    // The cluster explains an invalid monitor.
    spec.monitors = RbdPool::parse_monitors(&spec.monitors).unwrap_or(spec.monitors);
    spec.ceph_user = spec.ceph_user.map(|user| user.trim_start_matches("client.").to_owned());
    machine_details::require_if(session, spec.copy.is_some(), "copy").await?;
    spec.normalise_server();
    machine_details::require_if(session, spec.has_server(), "nfs or portals").await?;
    if spec.has_newer_settings() {
        migration::require_support(session).await?;
    }
    let (write, kind) = plain_write(None, pool::check_command(&name));
    let Some(current) = none_if_not_found(pool::get(session, &name).await)? else {
        let spec =
            spec.to_wire(true).map_err(|reason| Failure::failed(format!("Pool {name}: {reason}")).code("BE-1007"))?;
        let preallocate = spec.preallocate;
        let request = v1::CreatePoolRequest { write, name: name.clone(), spec: Some(spec) };
        if let Some(answer) =
            change!(session, options, &kind, pool::service_client, create_pool as CreatePool, request)?
        {
            session.print_warnings(&answer.warnings);
            pool::check_preallocation(preallocate, &answer)?;
            pool::wait_until_checked(session, &name, options.wait_timeout).await?;
        }
        return Ok(Change::Created);
    };
    // Output leaves out the default, which a manifest may name.
    let compared = PoolSpecView { preallocate: Some(current.spec.preallocate.is_some()), ..current.spec.clone() };
    let changes = differences("spec", &to_json(&spec)?, &to_json(&compared)?);
    let keeps_devices = current.spec.devices.iter().all(|device| spec.devices.contains(device));
    let is_mutable = |field: &str| {
        [
            "spec.overcommitPercent",
            "spec.witness",
            "spec.schedules",
            "spec.monitors",
            "spec.copy.keepDeleted",
            "spec.copy.bandwidth",
        ]
        .contains(&field)
            || field == "spec.devices" && keeps_devices
    };
    reject_immutable("Pool", &name, &changes, is_mutable)?;
    if changes.is_empty() {
        return Ok(Change::Unchanged);
    }
    let witness_lun = spec.witness.filter(|_| changes.iter().any(|change| change.field == "spec.witness"));
    let schedules = spec.schedules.filter(|_| changes.iter().any(|change| change.field == "spec.schedules"));
    let is_removed = |name: &String| schedules.as_ref().is_some_and(|kept| kept.iter().all(|kept| kept.name != *name));
    let existing = current.spec.schedules.into_iter().flatten().map(|schedule| schedule.name);
    let request = v1::UpdatePoolRequest {
        write,
        name,
        overcommit_percent: spec.overcommit_percent,
        add_devices: spec.devices,
        monitors: spec.monitors,
        witness_lun,
        remove_schedules: existing.filter(is_removed).collect(),
        put_schedules: schedules.into_iter().flatten().map(Into::into).collect(),
        take_over: false,
        copy: spec.copy.map(|copy| copy.or(current.spec.copy.as_ref()).into()),
    };
    if let Some(answer) = change!(session, options, &kind, pool::service_client, update_pool as UpdatePool, request)? {
        session.print_warnings(&answer.warnings);
    }
    Ok(Change::Updated(changes))
}

pub(super) async fn apply_class(
    session: &mut Session<'_>,
    options: &mut Options,
    manifest: StorageClassManifest,
) -> Result<Change, Failure> {
    let (name, spec) = (manifest.metadata.name.to_string(), manifest.spec);
    let (write, kind) = plain_write(None, storageclass::CHECK_COMMAND.into());
    if let Some(current) =
        storageclass::fetch(session).await?.items.into_iter().find(|class| class.metadata.name == name)
    {
        let changes = differences("spec", &to_json(&spec)?, &to_json(&current.spec)?);
        if changes.is_empty() && (!current.status.implicit || manifest.status.implicit) {
            return Ok(Change::Unchanged);
        }
        if !current.status.implicit {
            reject_immutable("StorageClass", &name, &changes, |field| field == "spec.default")?;
            let request = v1::UpdateStorageClassRequest { write, name, is_default: spec.default == Some(true) };
            change!(
                session,
                options,
                &kind,
                pool::service_client,
                update_storage_class as UpdateStorageClass,
                request
            )?;
            return Ok(Change::Updated(changes));
        }
    }
    let request = v1::CreateStorageClassRequest { write, name, spec: Some(spec.into()) };
    change!(session, options, &kind, pool::service_client, create_storage_class as CreateStorageClass, request)?;
    Ok(Change::Created)
}

fn reject_immutable(
    kind: &str,
    name: &str,
    changes: &[Difference],
    is_mutable: impl Fn(&str) -> bool,
) -> Result<(), Failure> {
    let immutable: Vec<_> = changes.iter().filter(|change| !is_mutable(&change.field)).cloned().collect();
    unchanged_or_error(kind, name, &immutable).map(drop)
}

/// An import that runs is awaited, and one that has failed is repeated.
pub(super) async fn apply_image(
    session: &mut Session<'_>,
    options: &mut Options,
    manifest: ImageManifest,
) -> Result<Change, Failure> {
    let Metadata { name, labels, annotations, .. } = manifest.metadata;
    let name = name.to_string();
    let invalid = |reason: &str| Failure::failed(format!("Image {name}: {reason}")).code("BE-1007");
    manifest.spec.check().map_err(invalid)?;
    let ImageSpec { sha256, virtual_size, url, mirrors, registry, checksum, secret, is_private } = manifest.spec;
    let checksum =
        checksum.map(|text| text.parse::<Checksum>()).transpose().map_err(|error| invalid(&error.to_string()))?;
    let current = none_if_not_found(image::get(session, &name).await)?.filter(|image| !image.spec.sha256.is_empty());
    let owner = is_private.then(|| session.global.project.clone());
    // Release 0.3 exported a private image with its label only.
    let is_labelled = !is_private && labels.contains_key(Image::PRIVATE_LABEL);
    if let Some(other) = current.as_ref().filter(|image| image.owner() != owner.as_deref() && !is_labelled) {
        let holder = other.owner().map_or_else(|| "the cluster".to_owned(), |project| format!("project {project}"));
        return Err(Failure::failed(format!("Image {name}: an image of {holder} has this name"))
            .code("BE-2001")
            .hint("choose another name, or correct spec.private and metadata.project"));
    }
    let (write, kind) = plain_write(None, format!("berth image show {name}"));
    if let Some((sha256, size @ ByteAmount(Bytes(virtual_size_bytes)))) = sha256.zip(virtual_size) {
        if let Some(current) = current {
            let desired = json!({ "sha256": sha256, "virtualSize": size });
            return unchanged_or_error("Image", &name, &differences("spec", &desired, &to_json(&current.spec)?));
        }
        if is_private {
            return Err(invalid("a private image needs url or registry, because a digest proves no right to a file"));
        }
        let spec = Some(v1::ImageSpec { sha256, virtual_size_bytes });
        let request = v1::CreateImageRequest { write, name, labels, annotations, spec };
        change!(session, options, &kind, image::service_client, create_image as CreateImage, request)?;
        return Ok(Change::Created);
    }
    if !annotations.is_empty() {
        return Err(invalid("an imported image cannot have annotations; use labels"));
    }
    if let Some(current) = current {
        let import = current.status.import.as_deref();
        // The cluster does not show the query of a URL, which may be a credential.
        let address = url.as_deref().and_then(|url| url.trim().split('?').next()).map(|url| url.replace(' ', "%20"));
        let source = address.as_deref().or_else(|| Some(registry.as_deref()?.trim().trim_start_matches("docker://")));
        let field = if url.is_some() { "spec.url" } else { "spec.registry" };
        let mut changes = differences(field, &json!(source), &json!(import.map(|job| &job.spec.source)));
        let received =
            import.and_then(|job| job.status.received.as_ref()).map(|file| format!("sha256:{}", file.sha256));
        let checksum = checksum.as_ref().map(Checksum::redacted);
        if checksum.is_some() && checksum != received {
            changes.extend(differences(
                "spec.checksum",
                &json!(checksum),
                &json!(import.map(|job| &job.spec.checksum)),
            ));
        }
        return unchanged_or_error("Image", &name, &changes);
    }
    let request = v1::ImportImageRequest {
        write,
        name: name.clone(),
        labels,
        urls: url.into_iter().chain(mirrors).collect(),
        registry: registry.unwrap_or_default(),
        upload_size_bytes: 0,
        refresh: false,
        private_project: owner.unwrap_or_default(),
        keep: is_private,
        checksum: checksum.map_or_default(|checksum| checksum.to_string()),
        secret: secret.map_or_default(|secret| qualified_secret(&session.global.project, secret)),
    };
    if let Some(answer) = change!(session, options, &kind, image::service_client, import_image as ImportImage, request)?
    {
        let job = job::from_answer(answer)?;
        if is_private {
            image::private::check_import(session, &name, &job, Image::PRIVATE_KEPT).await?;
        }
        job::wait::finish(session, job, options.job_waiting).await?;
    }
    Ok(Change::Created)
}
