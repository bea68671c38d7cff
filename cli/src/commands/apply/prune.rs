//! `berth apply --prune`: finds the objects that `berth export` would print and the manifests lack.
//!
//! They are chosen and confirmed before anything is applied, and deleted by their UIDs, so nothing goes that was not shown.

use std::collections::BTreeSet;

use super::{AppliedObject, account_of, caller, project_of};
use crate::args::Apply;
use crate::commands::Session;
use crate::commands::confirm::confirm;
use crate::commands::delete::DeletedObject;
use crate::commands::export::inventory;
use crate::failure::Failure;
use crate::manifest::{self, Kind, Object};

/// In the order in which they would be created.
pub(super) async fn choose(
    session: &mut Session<'_>,
    args: &Apply,
    objects: &[Object],
) -> Result<Vec<DeletedObject>, Failure> {
    if args.prune.is_empty() {
        return Ok(Vec::new());
    }
    if args.all_projects == session.global.is_project_given {
        return Err(Failure::usage("--prune needs exactly one scope")
            .hint("use either --project NAME, which BERTH_PROJECT also sets, or --all-projects"));
    }
    let default_project = session.global.project.clone();
    let project = (!args.all_projects).then_some(default_project.as_str());
    let mut kinds = BTreeSet::new();
    for named in &args.prune {
        let in_scope: Vec<_> = named.0.iter().filter(|kind| args.all_projects || kind.can_be_in_project()).collect();
        if in_scope.is_empty() {
            return Err(Failure::usage("--prune names a kind that belongs to no project")
                .hint("use --all-projects instead of --project"));
        }
        kinds.extend(in_scope);
    }
    manifest::require_all_read(&args.files)?;
    let declared: Vec<_> =
        objects.iter().map(|object| AppliedObject::new(object, project_of(object, &default_project))).collect();
    let is_in_scope = |object: &AppliedObject| {
        project.is_none_or(|name| object.project == name || object.kind == "Project" && object.name == name)
    };
    if !declared.iter().any(is_in_scope) {
        return Err(Failure::failed(
            "the manifests have no object in the scope of --prune, so it would delete everything there",
        )
        .hint("check the files and the project; 'berth delete' deletes the objects of manifests"));
    }
    let mut kept: BTreeSet<_> = declared.iter().map(AppliedObject::title).collect();
    if kinds.contains(&Kind::Account) {
        kept.insert(super::title("Account", "", account_of(&caller(session).await?)));
    }
    // Their names are unique in the cluster, and a manifest may mark a private one only by its label.
    let images: BTreeSet<_> =
        declared.iter().filter(|object| object.kind == "Image").map(|object| object.name.as_str()).collect();
    session.require_fresh_reads();
    let mut surplus = Vec::new();
    for found in inventory::read(session, &kinds, project).await? {
        let entry = DeletedObject::new(found.kind, found.project(), found.name(), found.uid());
        if !(found.is_automatic()
            || kept.contains(&entry.title())
            || found.kind == Kind::Image && images.contains(found.name()))
        {
            surplus.push(entry);
        }
    }
    if !(surplus.is_empty() || args.dry_run || args.diff) {
        for entry in surplus.iter().rev() {
            let loss = if entry.kind.has_data() { ", with its data" } else { "" };
            session.printer.print_prompt(&format!("to delete: {}{loss}", entry.title()));
        }
        confirm(session, "--prune deletes the objects above", args.yes).await?;
    }
    Ok(surplus)
}
