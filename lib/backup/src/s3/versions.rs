//! Frees the space of deleted objects in a bucket that keeps versions.

use std::collections::BTreeMap;

use bytes::Bytes;
use rusty_s3::Method;

use super::{Bucket, KEPT_VERSIONS, child_text, is_plain_path, parse_xml};
use crate::BackupError;
use crate::repository::{Purpose, Store, in_parallel_with};

/// So long an operator can bring back what somebody else has deleted.
const GRACE_DAYS: i64 = 30;

/// Each by its key and its ID.
#[derive(Default)]
struct Hidden {
    versions: Vec<(String, String)>,
    markers: Vec<(String, String)>,
    /// In seconds, by the clock of the server.
    deleted_at: BTreeMap<String, i64>,
}

impl Hidden {
    /// Returns a deleted object that may be needed. It may be the manifest that uses any chunk.
    fn spare_needed(&mut self, purpose_of: &dyn Fn(&str) -> Purpose) -> Option<String> {
        let now = self.deleted_at.values().copied().max().unwrap_or_default();
        let is_old = |key: &str| self.deleted_at.get(key).is_some_and(|at| now - at > GRACE_DAYS * 86_400);
        let missed = self.deleted_at.keys().find(|key| purpose_of(key) == Purpose::MayBeNeeded && !is_old(key));
        for list in [&mut self.versions, &mut self.markers] {
            list.retain(|(key, _)| match purpose_of(key) {
                Purpose::Deleted => true,
                Purpose::Unused if missed.is_none() => true,
                Purpose::Unused | Purpose::MayBeNeeded => is_old(key),
            });
        }
        missed.cloned()
    }
}

impl Bucket<'_> {
    /// A failure is no error, because the owner may want the versions to stay. The pool shows it.
    pub(super) fn free_hidden_versions(&self, prefix: &str, purpose_of: &dyn Fn(&str) -> Purpose) {
        let note = match self.remove_hidden(prefix, purpose_of) {
            Ok(None) => None,
            Ok(Some(key)) => Some(
                format!("the bucket keeps versions for {GRACE_DAYS} days, because {key} was deleted otherwise")
                    .into_bytes(),
            ),
            Err(BackupError::Cancelled) => return,
            Err(error) => Some(format!("the bucket keeps versions of what is deleted ({error})").into_bytes()),
        };
        if self.get(KEPT_VERSIONS).is_ok_and(|noted| noted != note) {
            // The next deletion tries again.
            let _ = note.map_or_else(|| self.delete(KEPT_VERSIONS), |note| self.put(KEPT_VERSIONS, note));
        }
    }

    /// Returns an object for whose sake some are left.
    fn remove_hidden(&self, prefix: &str, purpose_of: &dyn Fn(&str) -> Purpose) -> Result<Option<String>, BackupError> {
        let mut hidden = self.list_hidden(prefix)?;
        let missed = hidden.spare_needed(purpose_of);
        let Hidden { versions, markers, .. } = hidden;
        let Self { url, region, credentials, http, cancel, .. } = self;
        let connect = || Bucket::new(url.as_str(), region, credentials, http, cancel);
        // Without its marker, a version that is left would be the object again.
        for all in [versions, markers] {
            in_parallel_with(&all, cancel, connect, |bucket, (key, id)| {
                bucket.request(Method::Delete, &bucket.object_url(key), &[("versionId", id)], &Bytes::new()).map(drop)
            })?;
        }
        Ok(missed)
    }

    fn list_hidden(&self, prefix: &str) -> Result<Hidden, BackupError> {
        if self.is_in_host.get().is_none() {
            self.directories(prefix)?;
        }
        let invalid = || self.error("its list of versions is invalid");
        let (url, base) = self.bucket_and_base(self.is_in_host.get().unwrap_or_default());
        let (full_prefix, mut hidden) = (format!("{base}{prefix}"), Hidden::default());
        let mut after = [None::<String>, None];
        loop {
            let [key, id] = after.each_ref().map(Option::as_deref);
            let query = [
                ("key-marker", key),
                ("prefix", Some(&full_prefix)),
                ("version-id-marker", id),
                ("versions", Some("")),
            ];
            let query: Vec<_> = query.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
            let body = self.request(Method::Get, &url, &query, &Bytes::new())?.ok_or_else(invalid)?;
            let document = parse_xml(&body).ok_or_else(invalid)?;
            let root = document.root_element();
            for entry in root.children() {
                let list = match (entry.tag_name().name(), child_text(entry, "IsLatest")) {
                    ("DeleteMarker", _) => &mut hidden.markers,
                    ("Version", Some("false")) => &mut hidden.versions,
                    ("Version", None) | ("Contents", _) => return Err(invalid()),
                    _ => continue,
                };
                let key = child_text(entry, "Key").filter(|key| key.starts_with(&full_prefix)).ok_or_else(invalid)?;
                let id = child_text(entry, "VersionId").ok_or_else(invalid)?;
                list.extend(is_plain_path(key).then(|| (key[base.len()..].to_owned(), id.to_owned())));
                if is_plain_path(key) && child_text(entry, "IsLatest") == Some("true") {
                    let time = child_text(entry, "LastModified").and_then(|text| text.parse::<jiff::Timestamp>().ok());
                    hidden.deleted_at.insert(key[base.len()..].to_owned(), time.ok_or_else(invalid)?.as_second());
                }
            }
            let next = ["NextKeyMarker", "NextVersionIdMarker"].map(|name| child_text(root, name).map(str::to_owned));
            match child_text(root, "IsTruncated") {
                Some("false") => return Ok(hidden),
                Some("true") if next[0].is_some() && next != after => after = next,
                _ => return Err(invalid()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_that_somebody_else_has_hidden_keeps_its_versions_for_a_month() {
        let purpose_of = |key: &str| match key {
            "own" => Purpose::Deleted,
            "chunk" => Purpose::Unused,
            _ => Purpose::MayBeNeeded,
        };
        for (days, removed) in [(30, "own"), (31, "own chunk hidden")] {
            let mut hidden = Hidden {
                versions: ["own", "chunk", "hidden", "overwritten"].map(|key| (key.to_owned(), String::new())).into(),
                markers: Vec::new(),
                deleted_at: [("own", days), ("chunk", days), ("hidden", 0)]
                    .map(|(key, day)| (key.to_owned(), day * 86_400))
                    .into(),
            };
            assert_eq!(hidden.spare_needed(&purpose_of).is_some(), days == 30);
            assert_eq!(hidden.versions.into_iter().map(|(key, _)| key).collect::<Vec<_>>().join(" "), removed);
        }
    }
}
