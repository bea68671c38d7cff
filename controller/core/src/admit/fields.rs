//! Names and labels, which requests for all kinds of objects have.

use std::collections::BTreeMap;

use berth_model::{Meta, Name};
use berth_state::Cluster;

use crate::error::Error;

pub fn parse_name(field: &str, text: &str) -> Result<Name, Error> {
    text.parse().map_err(|reason| {
        let shown: String = text.chars().take(80).collect();
        Error::invalid("BE-1001", format!("{field} {shown:?} is not a valid name: {reason}"))
            .hint("use 1 to 63 characters of a-z, 0-9 and '-', with a letter or digit at both ends, such as web-1")
    })
}

pub fn parse_image_name(text: &str) -> Result<Name, Error> {
    Name::with_dots(text).map_err(|reason| {
        Error::invalid("BE-1001", format!("image name {:?} is not a valid name: {reason}", truncated(text)))
            .hint("use 1 to 63 characters of a-z, 0-9, '-' and '.', with a letter or digit at both ends, such as ubuntu-24.04")
    })
}

pub fn parse_volume_name(field: &str, text: &str) -> Result<Name, Error> {
    Name::subdomain(text).map_err(|reason| {
        Error::invalid("BE-1001", format!("{field} {:?} is not a valid name: {reason}", truncated(text))).hint(
            "use 1 to 253 characters of a-z, 0-9, '-' and '.', with a letter or digit at both ends, such as data-1",
        )
    })
}

/// Like [`parse_volume_name`], for a volume that is to be created.
pub(super) fn parse_new_volume_name(view: &Cluster, text: &str) -> Result<Name, Error> {
    let name = parse_volume_name("volume name", text)?;
    if view.has_volumes_like_claims() {
        return Ok(name);
    }
    parse_name("volume name", text).map_err(|error| error.hint("dots and longer names need cluster version 4"))
}

/// Parses the name of a project; empty means the default project.
pub fn parse_project(text: &str) -> Result<Name, Error> {
    if text.is_empty() { Ok(Name::default_project()) } else { parse_name("project", text) }
}

/// Checks labels or annotations: the rules of Kubernetes, and a maximum number that keeps an object small in the log.
pub(super) fn check_labels(field: &str, map: &BTreeMap<String, String>, value_limit: usize) -> Result<(), Error> {
    let refuse = |reason: String, hint: &str| Err(Error::invalid("BE-1013", format!("{field}: {reason}")).hint(hint));
    if map.len() > Meta::MAX_LABELS {
        let reason = format!("{} are given, at most {} are allowed", map.len(), Meta::MAX_LABELS);
        return refuse(reason, "remove those that are not needed");
    }
    for (key, value) in map {
        let shown = truncated(key);
        if !is_label_key(key) {
            return refuse(
                format!("{shown:?} is not a valid key"),
                "keys are [prefix/]name with at most 63 letters, digits, '-', '_' and '.' in the name, and a letter or \
                 digit at both ends",
            );
        }
        if value.len() > value_limit {
            let reason = format!("the value of {shown:?} has {} bytes, at most {value_limit} are allowed", value.len());
            return refuse(reason, "shorten the value");
        }
        if field == "labels" && !(value.is_empty() || is_label_word(value, value_limit)) {
            return refuse(
                format!("the value of {shown:?} is not a valid label value"),
                "values have only letters, digits, '-', '_' and '.', with a letter or digit at both ends",
            );
        }
    }
    Ok(())
}

/// Shortens user input for error messages.
pub(crate) fn truncated(text: &str) -> String {
    text.chars().take(80).collect()
}

/// Whether the text is a valid label value: letters and digits, with `-`, `_` and `.` between them.
pub fn is_label_word(text: &str, limit: usize) -> bool {
    !text.is_empty()
        && text.len() <= limit
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.ends_with(|c: char| c.is_ascii_alphanumeric())
}

/// Whether the text is a valid key: `[prefix/]name`.
pub fn is_label_key(key: &str) -> bool {
    let (prefix, base) = key.split_once('/').map_or((None, key), |(prefix, base)| (Some(prefix), base));
    is_label_word(base, 63) && prefix.is_none_or(|prefix| is_label_word(prefix, 253))
}

/// Validates labels to set and keys to remove. `command` is the one of the command line that shows the object.
pub(super) fn check_label_changes(
    command: &str,
    set: &BTreeMap<String, String>,
    remove: &[String],
) -> Result<(), Error> {
    check_labels("labels", set, 63)?;
    if remove.len() > Meta::MAX_LABELS {
        let message = format!("labels: {} keys to remove, at most {} are allowed", remove.len(), Meta::MAX_LABELS);
        return Err(Error::invalid("BE-1013", message).hint("remove them in several requests"));
    }
    if let Some(key) = remove.iter().find(|key| !is_label_key(key)) {
        return Err(Error::invalid("BE-1013", format!("labels: {:?} is not a valid key", truncated(key)))
            .hint(format!("'berth {command} show' shows the current labels")));
    }
    if let Some(key) = remove.iter().find(|key| set.contains_key(*key)) {
        return Err(Error::invalid("BE-1013", format!("labels: {key:?} is both set and removed"))
            .hint("request only one of the two"));
    }
    Ok(())
}

pub(super) fn check_start_order(labels: &BTreeMap<String, String>) -> Result<(), Error> {
    berth_model::vm::StartOrder::of(labels).map(drop).map_err(|reason| Error::invalid("BE-1007", reason))
}
