//! Commands about images, instance types and preferences, and the built-in objects.

use std::collections::BTreeMap;

use berth_model::image::{Image, ImageRef, ImageSpec};
use berth_model::instancetype::{self, InstanceType, InstanceTypeSpec, Preference, PreferenceSpec};
use berth_model::project::{Project, Quota};
use berth_model::{ImageUid, Meta, Name, Timestamp, Uid};

use crate::cluster::Cluster;
use crate::outcome::{Change, Outcome, Rejection};

/// Creates the built-in objects. Their UIDs are their names, the same in every cluster.
pub(super) fn create_built_ins(cluster: &mut Cluster, at: Timestamp, changes: &mut Vec<Change>) {
    for (name, spec) in instancetype::BUILT_IN_INSTANCE_TYPES {
        cluster.put_instance_type(changes, InstanceType { meta: built_in_meta(name, at), spec });
    }
    for (name, spec) in instancetype::BUILT_IN_PREFERENCES {
        cluster.put_preference(changes, Preference { meta: built_in_meta(name, at), spec });
    }
    let meta = built_in_meta(Name::default_project().as_str(), at);
    cluster.put_project(
        changes,
        Project {
            meta,
            quota: Quota::new(),
            default_protection: berth_model::failover::Protection::Off,
            first_revision: None,
        },
    );
}

fn built_in_meta(name: &str, at: Timestamp) -> Meta {
    let uid = name.parse().expect("a built-in name is short enough for a uid");
    let name = name.parse().expect("a built-in name is a DNS label");
    Meta::new(Name::default_project(), name, uid, at)
}

pub(super) fn create_instance_type(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    uid: Uid,
    name: &Name,
    spec: InstanceTypeSpec,
) -> Result<Outcome, Rejection> {
    if cluster.instance_types.contains_key(name) {
        return Err(Rejection::NameTaken { kind: "instance type".into(), name: name.to_string() });
    }
    let meta = Meta::new(Name::default_project(), name.clone(), uid, at);
    cluster.put_instance_type(changes, InstanceType { meta, spec });
    Ok(Outcome::Done)
}

pub(super) fn delete_instance_type(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    name: &Name,
) -> Result<Outcome, Rejection> {
    let (kind, named) = (|| "instance type".to_owned(), name.to_string());
    if !cluster.instance_types.contains_key(name) {
        return Err(Rejection::NotFound { kind: kind(), name: named });
    }
    if instancetype::BUILT_IN_INSTANCE_TYPES.iter().any(|(built_in, _)| *built_in == name.as_str()) {
        return Err(Rejection::BuiltIn { kind: kind(), name: named });
    }
    cluster.remove_instance_type(changes, name);
    Ok(Outcome::Done)
}

pub(super) fn create_preference(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    uid: Uid,
    name: &Name,
    spec: PreferenceSpec,
) -> Result<Outcome, Rejection> {
    if cluster.preferences.contains_key(name) {
        return Err(Rejection::NameTaken { kind: "preference".into(), name: name.to_string() });
    }
    let meta = Meta::new(Name::default_project(), name.clone(), uid, at);
    cluster.put_preference(changes, Preference { meta, spec });
    Ok(Outcome::Done)
}

pub(super) fn delete_preference(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    name: &Name,
) -> Result<Outcome, Rejection> {
    let (kind, named) = (|| "preference".to_owned(), name.to_string());
    if !cluster.preferences.contains_key(name) {
        return Err(Rejection::NotFound { kind: kind(), name: named });
    }
    if instancetype::BUILT_IN_PREFERENCES.iter().any(|(built_in, _)| *built_in == name.as_str()) {
        return Err(Rejection::BuiltIn { kind: kind(), name: named });
    }
    cluster.remove_preference(changes, name);
    Ok(Outcome::Done)
}

pub(super) fn create_image(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    uid: ImageUid,
    name: &Name,
    labels: &BTreeMap<String, String>,
    spec: ImageSpec,
) -> Result<Outcome, Rejection> {
    if cluster.images.contains_key(name) || cluster.import_of_image(name.as_str()).is_some_and(|job| job.is_running()) {
        return Err(Rejection::NameTaken { kind: "image".into(), name: name.to_string() });
    }
    let meta = Meta { labels: labels.clone(), ..Meta::new(Name::default_project(), name.clone(), uid.0, at) };
    super::storage::forget_import(cluster, changes, name);
    cluster.put_image(changes, Image { meta, spec });
    Ok(Outcome::Image(uid))
}

pub(super) fn delete_image(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    name: &Name,
) -> Result<Outcome, Rejection> {
    let Some(image) = cluster.images.get(name) else {
        if super::storage::forget_import(cluster, changes, name) {
            return Ok(Outcome::Done);
        }
        return Err(Rejection::NotFound { kind: "image".into(), name: name.to_string() });
    };
    let is_this_image = |used: &ImageRef| image.is_origin_of(used);
    if let Some(vm) = cluster.vms.values().find(|vm| vm.spec.images().any(is_this_image)) {
        return Err(Rejection::ImageInUse { name: name.clone(), vm: vm.meta.name.to_string() });
    }
    super::storage::forget_import(cluster, changes, name);
    cluster.remove_image(changes, name);
    Ok(Outcome::Done)
}
