//! Container disks from a registry that requires a token and keeps its layers on another server.

use berth_http::testing::{Server, respond};
use berth_import::{Compression, ImportError, Imported, Job, Source};
use serde_json::json;

use crate::{Host, assert_fails, cd, compress, disk, serve, sha256};

fn layer(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (name, data) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(data.len() as u64);
        builder.append_data(&mut header, name, *data).unwrap();
    }
    builder.into_inner().unwrap()
}

fn digest(data: &[u8]) -> String {
    format!("sha256:{}", sha256(data))
}

/// Returns the reference. `suffix` is appended to each layer after its digest was computed.
fn registry(layers: Vec<Vec<u8>>, suffix: &'static [u8]) -> String {
    let descriptors: Vec<_> = layers.iter().map(|layer| json!({"digest": digest(layer)})).collect();
    let manifest = json!({"layers": descriptors}).to_string().into_bytes();
    let index = json!({"manifests": [
        {"digest": digest(b""), "platform": {"os": "linux", "architecture": "arm64"}},
        {"digest": digest(&manifest), "platform": {"os": "linux", "architecture": "amd64"}},
    ]});
    let storage = Server::start(move |request, stream| {
        assert_eq!(request.header("authorization"), None);
        let layer = layers.iter().find(|layer| request.target.ends_with(&digest(layer))).unwrap();
        serve(request, stream, &[layer, suffix].concat(), 100_000);
    });
    let server =
        Server::start(move |request, stream| match (request.target.as_str(), request.header("authorization")) {
            ("/token?service=test&scope=repository%3Aos%2Fdisk%3Apull", Some("Basic YTpi")) => {
                respond(stream, 200, &[], br#"{"token": "t"}"#);
            }
            ("/v2/os/disk/manifests/13", Some("Bearer t")) => respond(stream, 200, &[], index.to_string().as_bytes()),
            (path, Some("Bearer t")) if path.contains("/manifests/") => respond(stream, 200, &[], &manifest),
            (path, Some("Bearer t")) => respond(stream, 307, &[&format!("Location: {}{path}", storage.url)], b""),
            _ => respond(stream, 401, &[r#"WWW-Authenticate: Bearer realm="/token",service="test""#], b""),
        });
    format!("{}/os/disk:13", server.url)
}

fn pull(host: &Host, reference: String, secret: &str) -> Result<Imported, ImportError> {
    host.run(&Job { secret: Some(secret.as_bytes()), ..host.job(Source::Registry { reference }) })
}

#[test]
fn topmost_disk_is_imported() {
    let host = Host::new();
    let file = compress(Compression::Xz, &host.converted("qcow2"));
    let plain = layer(&[("disk/.wh.old", b""), ("other", &disk()), ("./disk/new", &file)]);
    for middle in [compress(Compression::Gzip, &plain), compress(Compression::Zstd, &plain), plain] {
        let reference = registry(vec![layer(&[("disk/old", &cd())]), middle, layer(&[("etc/disk/a", b"a")])], b"");
        assert_eq!(host.assert_content(pull(&host, reference, "a:b\n"), &disk()).source_sha256, sha256(&file));
    }
}

#[test]
fn credentials_and_digests_are_checked() {
    let (host, layers) = (Host::new(), vec![layer(&[("disk/a", &disk())])]);
    let reference = registry(layers.clone(), b"");
    assert_fails(pull(&host, format!("{reference}@{}", digest(b"")), "a:b"), "sent data with the digest");
    assert!(!assert_fails(pull(&host, reference, "a:hunter2"), "401 Unauthorized").contains("hunter2"));
    assert_fails(pull(&host, registry(layers, b"x"), "a:b"), "sent data with the digest");
}

#[test]
fn layer_must_have_exactly_one_complete_disk() {
    for (layer, reason) in [
        (layer(&[("bin/sh", b"a")]), "no file in /disk"),
        (layer(&[("disk/a", b"a"), ("disk/b", b"b")]), "several files"),
        (layer(&[("disk/a", &disk())])[..4096].to_vec(), "truncated"),
        (compress(Compression::Zstd, &layer(&[(&"a".repeat(2 << 20), b"")])), "header is too long"),
    ] {
        assert_fails(pull(&Host::new(), registry(vec![layer], b""), "a:b"), reason);
    }
}
