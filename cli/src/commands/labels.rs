//! Selectors of lists, and changes of labels.

use std::collections::BTreeMap;

use berth_model::placement::Selector;
use berth_view::MetaView;

use super::Session;
use crate::args::Output;
use crate::args::common::{LabelChange, SelectorArgs};
use crate::failure::Failure;

/// The selector as the API takes it. `*` selects everything, as in policies.
pub(super) fn selector_text(filter: &SelectorArgs) -> &str {
    if filter.selector.trim() == "*" { "" } else { &filter.selector }
}

/// Keeps the objects that match the selector. The API can filter only lists of VMs.
pub(super) fn retain_selected<T>(
    session: &mut Session<'_>,
    filter: &SelectorArgs,
    objects: &mut Vec<T>,
    metadata: impl Fn(&T) -> &MetaView,
) -> Result<(), Failure> {
    let text = selector_text(filter);
    let selector: Selector = text.parse().map_err(|error| {
        Failure::failed(format!("label selector {text:?}: {error}"))
            .code("BE-1013")
            .hint("write terms such as app=web, tier!=db, zone in (a,b), gpu, !old, joined by commas")
    })?;
    let had_objects = !objects.is_empty();
    objects.retain(|object| selector.matches(&metadata(object).labels));
    if had_objects && objects.is_empty() {
        note_no_match(session, text);
    }
    Ok(())
}

pub(super) fn note_no_match(session: &mut Session<'_>, selector: &str) {
    if session.global.output == Output::Table {
        session.printer.print_note(&format!("nothing matches the selector {selector:?}"));
    }
}

/// Splits the changes into labels to set and to remove; each key may occur once.
pub(super) fn split_changes(changes: Vec<LabelChange>) -> Result<(BTreeMap<String, String>, Vec<String>), Failure> {
    let (mut set, mut remove) = (BTreeMap::new(), Vec::new());
    for change in changes {
        let (LabelChange::Set(key, _) | LabelChange::Remove(key)) = &change;
        if set.contains_key(key) || remove.contains(key) {
            return Err(
                Failure::usage(format!("the label {key:?} is given twice")).hint("set or remove each label only once")
            );
        }
        match change {
            LabelChange::Set(key, value) => drop(set.insert(key, value)),
            LabelChange::Remove(key) => remove.push(key),
        }
    }
    Ok((set, remove))
}
