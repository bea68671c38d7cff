//! Backups in a mock of an S3 store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use berth_backup::{Credentials, HttpSettings, Location, Repository};
use berth_http::testing::{Request, Server, respond};
use md5::{Digest as _, Md5};

use crate::{assert_fails, check_life_cycle, check_repair};

fn repository(url: String) -> Repository {
    let http = HttpSettings { retry_delay: Duration::ZERO, ..HttpSettings::default() };
    let credentials = Credentials::parse(b"access:secret").unwrap();
    Repository::new(Location::S3 { url, region: String::new(), credentials, http }, "pool".parse().unwrap())
}

/// Fails the first request of each method and path, and lists one object per page.
#[derive(Default)]
struct Store {
    objects: BTreeMap<String, Vec<u8>>,
    requested: BTreeSet<String>,
    /// Whether the host name has the bucket.
    is_virtual: bool,
    denied_method: &'static str,
}

impl Store {
    fn answer(&mut self, request: &Request) -> (u16, Vec<u8>) {
        let (path, query) = request.target.split_once('?').unwrap();
        let query: BTreeMap<_, _> = url::form_urlencoded::parse(query.as_bytes()).into_owned().collect();
        assert!(query["X-Amz-Credential"].starts_with("access/") && query["X-Amz-Signature"].len() == 64);
        if self.requested.insert(format!("{} {path}", request.method)) {
            return (503, Vec::new());
        }
        let key = path.strip_prefix(if self.is_virtual { "/" } else { "/bucket/" }).filter(|key| !key.is_empty());
        match (request.method.as_str(), key) {
            (method, _) if method == self.denied_method => (403, error("AccessDenied")),
            ("PUT", Some(key)) => {
                assert_eq!(request.headers["content-md5"], BASE64_STANDARD.encode(Md5::digest(&request.body)));
                self.objects.insert(key.to_owned(), request.body.clone());
                (200, Vec::new())
            }
            ("DELETE", Some(key)) => {
                self.objects.remove(key);
                (204, Vec::new())
            }
            (_, Some(key)) => {
                self.objects.get(key).map_or_else(|| (404, error("NoSuchKey")), |data| (200, data.clone()))
            }
            (_, None) => {
                let is_next =
                    |key: &&String| key.starts_with(&query["prefix"]) && Some(*key) > query.get("continuation-token");
                let page = match self.objects.keys().find(is_next) {
                    Some(key) if query.contains_key("delimiter") => {
                        let (name, _) = key[query["prefix"].len()..].split_once('/').unwrap();
                        format!(
                            "<IsTruncated>false</IsTruncated><CommonPrefixes><Prefix>{}{name}/</Prefix></CommonPrefixes>",
                            query["prefix"]
                        )
                    }
                    Some(key) => format!(
                        "<IsTruncated>true</IsTruncated><Contents><Key>{key}</Key></Contents>\
                         <NextContinuationToken>{key}</NextContinuationToken>"
                    ),
                    None => "<IsTruncated>false</IsTruncated>".to_owned(),
                };
                (200, format!(r#"<ListBucketResult xmlns="urn:s3">{page}</ListBucketResult>"#).into_bytes())
            }
        }
    }
}

fn error(code: &str) -> Vec<u8> {
    format!("<Error><Code>{code}</Code></Error>").into_bytes()
}

fn serve(store: Store) -> (Server, Arc<Mutex<Store>>) {
    let store = Arc::new(Mutex::new(store));
    let shared = Arc::clone(&store);
    let server = Server::start(move |request, stream| {
        let (status, body) = shared.lock().unwrap().answer(request);
        respond(stream, status, &[], &body);
    });
    (server, store)
}

#[test]
fn bucket_may_be_in_the_host_name() {
    for prefix in ["", "a/b/"] {
        let (server, store) = serve(Store { is_virtual: true, ..Store::default() });
        repository(format!("{}/{prefix}", server.url.replace("127.0.0.1", "localhost"))).write_marker().unwrap();
        assert!(store.lock().unwrap().objects.keys().eq([&format!("{prefix}berth-backup-pool")]));
    }
}

#[test]
fn pool_without_the_right_to_delete_is_not_claimed() {
    let (server, _) = serve(Store { denied_method: "DELETE", ..Store::default() });
    let repository = repository(format!("{}/bucket", server.url));
    assert_fails(repository.write_marker(), "(AccessDenied) to DELETE");
    assert_fails(repository.check_marker(), "has no file");
}

#[test]
fn unreliable_store_keeps_incremental_backups() {
    let (server, store) = serve(Store::default());
    let repository = repository(format!("{}/bucket/a/b/", server.url));
    repository.write_marker().unwrap();
    check_life_cycle(&repository, &|| {
        store.lock().unwrap().objects.keys().filter(|key| key.contains("chunks")).count()
    });
    check_repair(&repository, &|| {
        for (_, data) in store.lock().unwrap().objects.iter_mut().filter(|(key, _)| key.contains("chunks")) {
            *data = b"rot".to_vec();
        }
    });
    assert!(store.lock().unwrap().objects.keys().eq(["a/b/berth-backup-pool"]));
}

#[test]
fn errors_of_the_store_are_explained() {
    for (status, code, expected) in [
        (403, "SignatureDoesNotMatch", "check the keys"),
        (400, "ExpiredToken", "has expired"),
        (404, "NoSuchBucket", "create the bucket"),
        (301, "PermanentRedirect", "region"),
        (403, "QuotaExceeded", "is full"),
        (503, "SlowDown", "in 5 attempts"),
    ] {
        let server = Server::start(move |_, stream| respond(stream, status, &[], &error(code)));
        assert_fails(repository(format!("{}/bucket", server.url)).write_marker(), expected);
        assert_fails(repository(server.url).write_marker(), "SERVER/BUCKET");
    }
}
