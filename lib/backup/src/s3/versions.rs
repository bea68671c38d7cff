//! Frees the space of deleted objects in a bucket that keeps versions.

use bytes::Bytes;
use rusty_s3::Method;

use super::{Bucket, KEPT_VERSIONS, child_text, is_plain_path, parse_xml};
use crate::BackupError;
use crate::repository::{Store, in_parallel_with};

/// Each by its key and its ID.
#[derive(Default)]
struct Hidden {
    versions: Vec<(String, String)>,
    markers: Vec<(String, String)>,
}

impl Bucket<'_> {
    /// A failure is no error, because the owner may want the versions to stay. The pool shows it.
    pub(super) fn free_hidden_versions(&self, prefix: &str) {
        let note = match self.remove_hidden(prefix) {
            Ok(()) => None,
            Err(BackupError::Cancelled) => return,
            Err(error) => Some(format!("the bucket keeps versions of what is deleted ({error})").into_bytes()),
        };
        if self.get(KEPT_VERSIONS).is_ok_and(|noted| noted != note) {
            // The next deletion tries again.
            let _ = note.map_or_else(|| self.delete(KEPT_VERSIONS), |note| self.put(KEPT_VERSIONS, note));
        }
    }

    fn remove_hidden(&self, prefix: &str) -> Result<(), BackupError> {
        let Hidden { versions, markers } = self.list_hidden(prefix)?;
        let Self { url, region, credentials, http, cancel, .. } = self;
        let connect = || Bucket::new(url.as_str(), region, credentials, http, cancel);
        // Without its marker, a version that is left would be the object again.
        for all in [versions, markers] {
            in_parallel_with(&all, cancel, connect, |bucket, (key, id)| {
                bucket.request(Method::Delete, &bucket.object_url(key), &[("versionId", id)], &Bytes::new()).map(drop)
            })?;
        }
        Ok(())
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
