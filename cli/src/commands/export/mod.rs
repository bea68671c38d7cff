//! `berth export`: what users have declared, as manifests. The same objects give the same text, for version control.

pub(super) mod inventory;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use berth_model::Meta;
use berth_model::image::Image;
use berth_proto::v1;
use serde_json::{Value, json};

use self::inventory::Found;
use super::Session;
use super::edit::keep_editable_fields;
use super::request::send;
use crate::args::Output;
use crate::client::RequestKind;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::manifest::{Kind, MAX_MANIFEST_BYTES};
use crate::render;

pub(super) async fn run(mut session: Session<'_>, named: Vec<Kind>) -> Result<ExitStatus, Failure> {
    if session.global.output == Output::Json {
        return Err(Failure::usage("this command prints only YAML").hint("use --output yaml"));
    }
    let project = session.global.is_project_given.then(|| session.global.project.clone());
    let is_in_scope = |kind: &Kind| project.is_none() || kind.can_be_in_project();
    if let Some(kind) = named.iter().find(|kind| !is_in_scope(kind)) {
        return Err(
            Failure::usage(format!("the kind {} belongs to no project", kind.name())).hint("leave out --project")
        );
    }
    let kinds: BTreeSet<_> =
        if named.is_empty() { Kind::ALL } else { &named }.iter().copied().filter(is_in_scope).collect();
    if let Some(name) = project.clone() {
        session.printer.print_note(&format!("exporting only the objects in project {name}"));
        // The export of a misspelt project would be empty.
        let request = v1::GetProjectRequest { consistency: session.consistency(), name };
        send!(session, &RequestKind::Read, super::project::service_client, get_project, request)?;
    }
    let found = inventory::read(&mut session, &kinds, project.as_deref()).await?;
    let images = found.iter().filter(|one| one.kind == Kind::Image).map(|one| one.name().to_owned());
    let images = (project.is_none() && kinds.contains(&Kind::Image)).then(|| images.collect());
    let (mut text, mut warnings) = (String::new(), BTreeMap::<_, Vec<_>>::new());
    for one in found {
        text.push_str("---\n");
        for remark in remarks(&one, images.as_ref()) {
            let _ = writeln!(text, "# {remark}");
            warnings.entry(remark).or_default().push(super::apply::title(one.kind.name(), one.project(), one.name()));
        }
        text.push_str(&render::output(Output::Yaml, &to_manifest(one), String::new)?);
    }
    // All at once, because a part of an export would prune the rest.
    session.printer.print_data(&text)?;
    for (remark, titles) in warnings {
        session.printer.print_warning(&format!("{}: {remark}", render::failover::first_names(&titles)));
    }
    if text.len() as u64 > MAX_MANIFEST_BYTES {
        session
            .printer
            .print_warning("a manifest may have 4 MiB; export parts with --project and --kind, or split it at '---'");
    }
    Ok(ExitStatus::Ok)
}

/// What the manifest lacks, or should not be published with. `images` are the names of all exported ones, if known.
fn remarks(Found { kind, view }: &Found, images: Option<&BTreeSet<String>>) -> Vec<&'static str> {
    let spec = &view["spec"];
    let has_items = |list: &Value| list.as_array().is_some_and(|items| !items.is_empty());
    let lacks_image = images.zip(spec["image"].as_str()).is_some_and(|(known, name)| !known.contains(name));
    let is_webhook = *kind == Kind::Receiver && spec["url"].as_str().is_some_and(|url| url.starts_with("http"));
    let has_password =
        ["proxy", "source"].iter().any(|field| spec[field].as_str().is_some_and(|url| url.contains(['@', '?'])));
    let remarks = [
        (*kind == Kind::Secret, "the data is not exported"),
        (view["status"]["hasUserData"] == true, "the user data is not exported"),
        (
            *kind == Kind::Image && image_source(view).is_none(),
            "the file is not exported; upload it to another cluster first",
        ),
        (lacks_image, "the image is not exported; another cluster needs a backup or an import"),
        (
            has_items(&spec["addons"]) || has_items(&spec["kubeadm"]["files"]),
            "the texts of add-ons and files are not exported",
        ),
        (is_webhook || has_password, "the URL may contain a secret"),
    ];
    remarks.into_iter().filter_map(|(holds, remark)| holds.then_some(remark)).collect()
}

/// The spec that imports an image again; none for a file that was uploaded or registered.
fn image_source(view: &Value) -> Option<Value> {
    let import = &view["status"]["import"]["spec"];
    let source = import["source"].as_str().filter(|source| !source.starts_with("upload of "))?;
    let field = if source.contains("://") { "url" } else { "registry" };
    let mut spec = json!({ field: source, "checksum": import["checksum"], "private": view["spec"]["private"] });
    spec.as_object_mut()?.retain(|_, value| !value.is_null());
    Some(spec)
}

fn to_manifest(found: Found) -> Value {
    let is_in_project = !found.project().is_empty();
    let Found { kind, mut view } = found;
    if let Some(spec) = image_source(&view) {
        view["spec"] = spec;
    }
    let mut manifest = keep_editable_fields(view);
    let mut remove = |pointer: &str, key: &str| manifest.pointer_mut(pointer)?.as_object_mut()?.remove(key);
    remove("", "size");
    remove("/spec", "imageSha256");
    remove("/metadata/annotations", Meta::RESTORED_ANNOTATION);
    if kind == Kind::Image {
        remove("/metadata/labels", Image::PRIVATE_LABEL);
    }
    if !is_in_project {
        remove("/metadata", "project");
    }
    if let Some(metadata) = manifest["metadata"].as_object_mut() {
        metadata.retain(|_, value| *value != json!({}));
    }
    let pools = manifest.pointer_mut("/spec/workers").and_then(Value::as_array_mut).into_iter().flatten();
    for pool in pools.filter(|pool| pool["max"].as_u64() > Some(0)).filter_map(Value::as_object_mut) {
        // The autoscaler sets it.
        pool.remove("count");
    }
    manifest
}
