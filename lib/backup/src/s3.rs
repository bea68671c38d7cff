//! Objects in an S3-compatible store, signed with Signature Version 4.
//!
//! Each request is a plain read, write or deletion of one key, so it can be repeated after any transient failure.

mod versions;

use std::cell::Cell;
use std::sync::atomic::AtomicBool;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use berth_http::blocking::Client;
use berth_http::{HttpError, HttpSettings, printable, redacted};
use berth_model::Timestamp;
use bytes::Bytes;
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, StatusCode};
use md5::{Digest as _, Md5};
use roxmltree::{Document, Node};
use rusty_s3::Method;
use url::Url;

use crate::repository::{MAX_OBJECT_BYTES, Purpose, Store};
use crate::{BackupError, Credentials};

/// With the default delay they span 15 s.
const MAX_ATTEMPTS: u32 = 5;
const CONTENT_MD5: &str = "content-md5";
/// As much as S3 tolerates between two clocks.
const SIGNATURE_SECONDS: u64 = 900;

/// Exists while deletions free no space, and says why.
pub(crate) const KEPT_VERSIONS: &str = "notes/kept-versions";

pub(crate) struct Bucket<'a> {
    client: Client<'a>,
    url: Url,
    /// Of the URL, without its first slash. Empty, or ends with a slash.
    path: String,
    /// Whether the host name has the bucket; none until that is known.
    is_in_host: Cell<Option<bool>>,
    /// Whether the answer to a deletion has shown that the object was only hidden.
    keeps_versions: Cell<bool>,
    region: &'a str,
    credentials: &'a Credentials,
    http: &'a HttpSettings,
    cancel: &'a AtomicBool,
}

impl<'a> Bucket<'a> {
    pub(crate) fn new(
        url: &str,
        region: &'a str,
        credentials: &'a Credentials,
        http: &'a HttpSettings,
        cancel: &'a AtomicBool,
    ) -> Result<Self, BackupError> {
        let (url, path) = split_url(url).ok_or_else(|| {
            BackupError::Invalid(
                "the store's URL must be https://SERVER/BUCKET[/PREFIX] or https://BUCKET.SERVER[/PREFIX], with only \
                 letters, digits and ._-/ in its path"
                    .to_owned(),
            )
        })?;
        // No guard: only administrators create pools, and their store is often in the management network.
        let client = Client::new(http, None, cancel).map_err(|error| BackupError::Store(error.to_string()))?;
        // An IP address names no bucket.
        let is_in_host = Cell::new((path.is_empty() || url.domain().is_none()).then_some(path.is_empty()));
        Ok(Self {
            client,
            url,
            path,
            is_in_host,
            keeps_versions: Cell::new(false),
            http,
            cancel,
            region: if region.is_empty() { "us-east-1" } else { region },
            credentials,
        })
    }

    fn object_url(&self, key: &str) -> Url {
        let mut url = self.url.clone();
        url.set_path(&format!("/{}{key}", self.path));
        url
    }

    /// Returns the response's body; `None` if the object does not exist. `query` is sorted by name.
    fn request(
        &self,
        method: Method,
        url: &Url,
        query: &[(&str, &str)],
        body: &Bytes,
    ) -> Result<Option<Vec<u8>>, BackupError> {
        let mut result = self.attempt(method, url, query, body);
        for failures in 1..MAX_ATTEMPTS {
            if matches!(result, Err(HttpError::Transient(_))) {
                result = self.client.back_off(failures).and_then(|()| self.attempt(method, url, query, body));
            }
        }
        let (status, body) = result.map_err(|error| match error {
            HttpError::Cancelled => BackupError::Cancelled,
            HttpError::Transient(reason) => {
                self.error(&format!("{reason}, in {MAX_ATTEMPTS} attempts; check the server"))
            }
            HttpError::Permanent(reason) => self.error(&reason),
        })?;
        if status.is_success() {
            return Ok(Some(body));
        }
        let code = error_code(&body);
        let remedy = match (status.as_u16(), code.as_str()) {
            (404, "NoSuchKey" | "NoSuchVersion") => return Ok(None),
            (507, _) | (_, "QuotaExceeded" | "XMinioAdminBucketQuotaExceeded") => {
                return Err(BackupError::NoSpace(format!("the store {}", redacted(&self.url))));
            }
            (_, "NoSuchBucket") => "create the bucket first",
            (_, "ExpiredToken" | "TokenRefreshRequired") => {
                "the session token in the secret has expired; store new keys with 'berth secret update'"
            }
            (_, "InvalidToken" | "InvalidTokenId") => "the session token in the secret is invalid or has expired",
            (401 | 403, _) => "check the keys in the secret, their rights, and the host's clock",
            _ => "check the pool's URL and region",
        };
        let action = if matches!(method, Method::Get) && !query.is_empty() { "a listing" } else { method.to_str() };
        Err(self.error(&format!("the server answered {status} ({code}) to {action}; {remedy}")))
    }

    fn attempt(
        &self,
        method: Method,
        url: &Url,
        query: &[(&str, &str)],
        body: &Bytes,
    ) -> Result<(StatusCode, Vec<u8>), HttpError> {
        let Credentials { access_key, secret_key, session_token } = self.credentials;
        // A bucket with Object Lock takes no upload without a checksum, and every store knows this one.
        let checksum = matches!(method, Method::Put).then(|| BASE64_STANDARD.encode(Md5::digest(body)));
        let signed = rusty_s3::signing::sign(
            &jiff::Timestamp::now(),
            method,
            url.clone(),
            access_key,
            secret_key,
            session_token.as_deref(),
            self.region,
            SIGNATURE_SECONDS,
            query.iter().copied(),
            checksum.iter().map(|checksum| (CONTENT_MD5, checksum.as_str())),
        );
        let mut headers = HeaderMap::new();
        if let Some(checksum) = checksum {
            headers.insert(CONTENT_MD5, checksum.parse().expect("Base64 is valid in a header"));
            // S3 demands it also for an empty object.
            headers.insert(CONTENT_LENGTH, body.len().into());
        }
        let is_deletion = matches!(method, Method::Delete);
        let method = method.to_str().parse().expect("S3 uses standard methods");
        let response = self.client.send(method, &signed, headers, body.clone())?;
        if is_deletion
            && ["x-amz-delete-marker", "x-amz-version-id"]
                .into_iter()
                .filter_map(|name| response.header(name))
                .any(|value| !matches!(value, "false" | "null" | ""))
        {
            self.keeps_versions.set(true);
        }
        let (status, is_transient) = (response.status(), response.is_transient_failure());
        let body = response.bytes(MAX_OBJECT_BYTES)?;
        if is_transient
            || (status == StatusCode::BAD_REQUEST && matches!(&*error_code(&body), "RequestTimeout" | "BadDigest"))
        {
            return Err(HttpError::Transient(format!("the server answered {status}")));
        }
        Ok((status, body))
    }

    fn error(&self, reason: &str) -> BackupError {
        BackupError::Store(format!("cannot use the store {}: {reason}", redacted(&self.url)))
    }
}

impl Store for Bucket<'_> {
    fn get(&self, key: &str) -> Result<Option<Vec<u8>>, BackupError> {
        self.request(Method::Get, &self.object_url(key), &[], &Bytes::new())
    }

    fn put(&self, key: &str, data: Vec<u8>) -> Result<(), BackupError> {
        let response = self.request(Method::Put, &self.object_url(key), &[], &data.into())?;
        response.map(drop).ok_or_else(|| self.error("the server did not store an object; check the pool's URL"))
    }

    fn delete(&self, key: &str) -> Result<(), BackupError> {
        self.request(Method::Delete, &self.object_url(key), &[], &Bytes::new()).map(drop)
    }

    fn list(&self, prefix: &str, visit: &mut dyn FnMut(&str)) -> Result<(), BackupError> {
        self.list_entries(prefix, Entries::Objects, &mut |key, _| {
            if is_plain_path(key) {
                visit(key);
            }
        })
    }

    fn directories(&self, prefix: &str) -> Result<Vec<String>, BackupError> {
        let mut names = Vec::new();
        self.list_entries(prefix, Entries::Directories, &mut |key, _| {
            names.push(key[prefix.len()..].trim_end_matches('/').to_owned());
        })?;
        Ok(names)
    }

    fn written_at(&self, key: &str) -> Result<Timestamp, BackupError> {
        let mut time = None;
        self.list_entries(key, Entries::Objects, &mut |found, object| {
            if found == key {
                time = child_text(object, "LastModified").and_then(|text| text.parse::<jiff::Timestamp>().ok());
            }
        })?;
        Ok(Timestamp::from_millis(time.and_then(|time| time.as_millisecond().try_into().ok()).unwrap_or_default()))
    }

    fn prune(&self, prefix: &str, purpose_of: &dyn Fn(&str) -> Purpose) {
        if self.keeps_versions.get() {
            self.free_hidden_versions(prefix, purpose_of);
        }
    }
}

#[derive(Clone, Copy)]
enum Entries {
    Objects,
    Directories,
}

impl Bucket<'_> {
    /// A URL does not tell whether the bucket is the start of its path or of its host name. Objects have the same address
    /// either way, and a server answers only the right one of the two requests with a list of objects.
    fn list_entries(
        &self,
        prefix: &str,
        entries: Entries,
        visit: &mut dyn FnMut(&str, Node<'_, '_>),
    ) -> Result<(), BackupError> {
        if let Some(is_in_host) = self.is_in_host.get() {
            return self.list_pages(is_in_host, prefix, entries, visit);
        }
        match self.list_pages(false, prefix, entries, visit) {
            Err(error @ BackupError::Store(_)) if self.is_in_host.get().is_none() => {
                self.list_pages(true, prefix, entries, visit).map_err(|_| error)
            }
            result => result,
        }
    }

    /// The address of the bucket, and what it has before each of our keys.
    fn bucket_and_base(&self, is_in_host: bool) -> (Url, &str) {
        let (bucket, base) = self.path.split_once('/').filter(|_| !is_in_host).unwrap_or(("", &self.path));
        let mut url = self.url.clone();
        url.set_path(bucket);
        (url, base)
    }

    /// Anything unexpected is an error: after an incomplete list of manifests, chunks in use would be deleted.
    fn list_pages(
        &self,
        is_in_host: bool,
        prefix: &str,
        entries: Entries,
        visit: &mut dyn FnMut(&str, Node<'_, '_>),
    ) -> Result<(), BackupError> {
        let invalid = || self.error("its list of objects is invalid; check that it supports ListObjectsV2");
        let (url, base) = self.bucket_and_base(is_in_host);
        let full_prefix = format!("{base}{prefix}");
        let (delimiter, element, name) = match entries {
            Entries::Objects => (None, "Contents", "Key"),
            Entries::Directories => (Some(("delimiter", "/")), "CommonPrefixes", "Prefix"),
        };
        let mut token: Option<String> = None;
        loop {
            let mut query = Vec::from_iter(token.as_deref().map(|token| ("continuation-token", token)));
            query.extend(delimiter);
            query.extend([("list-type", "2"), ("prefix", &full_prefix)]);
            let body = self.request(Method::Get, &url, &query, &Bytes::new())?.ok_or_else(invalid)?;
            let document = parse_xml(&body).ok_or_else(invalid)?;
            let root = document.root_element();
            let is_truncated = child_text(root, "IsTruncated").ok_or_else(invalid)?;
            self.is_in_host.set(Some(is_in_host));
            for entry in root.children().filter(|node| node.has_tag_name(element)) {
                let key = child_text(entry, name).filter(|key| key.starts_with(&full_prefix)).ok_or_else(invalid)?;
                visit(&key[base.len()..], entry);
            }
            match (is_truncated, child_text(root, "NextContinuationToken")) {
                ("false", _) => return Ok(()),
                ("true", Some(next)) if token.as_deref() != Some(next) => token = Some(next.to_owned()),
                _ => return Err(invalid()),
            }
        }
    }
}

/// The URL, and its path as the start of those of objects.
fn split_url(text: &str) -> Option<(Url, String)> {
    let url = Url::parse(text).ok()?;
    let path = url.path().trim_matches('/');
    let is_valid = matches!(url.scheme(), "http" | "https")
        && !url.authority().contains('@')
        && url.query().is_none()
        && (is_plain_path(path) || path.is_empty() && url.domain().is_some());
    let path = if path.is_empty() { String::new() } else { format!("{path}/") };
    is_valid.then_some((url, path))
}

/// Whether a path is the same in a key, a URL and a signature. Berth writes no other keys.
fn is_plain_path(path: &str) -> bool {
    path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-/".contains(&byte))
        && !path.split('/').any(|part| matches!(part, "" | "." | ".."))
}

fn parse_xml(body: &[u8]) -> Option<Document<'_>> {
    Document::parse(str::from_utf8(body).ok()?).ok()
}

fn child_text<'a>(node: Node<'a, '_>, name: &str) -> Option<&'a str> {
    node.children().find(|child| child.has_tag_name(name))?.text()
}

/// Only the code of an error is shown; the rest may repeat the access key and the signature.
fn error_code(body: &[u8]) -> String {
    let code = parse_xml(body).and_then(|document| child_text(document.root_element(), "Code").map(printable));
    code.unwrap_or_else(|| "no S3 error code".to_owned())
}
