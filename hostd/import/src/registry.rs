//! Pulls a container disk from an OCI registry: the file in `/disk` of the topmost layer that has one.
//!
//! Layers are tried from the top, so those below the disk are never downloaded. They are downloaded like any URL, with
//! their digest as the checksum, so they resume and pass the address guard too.

use std::cell::RefCell;

use berth_http::blocking::{Client, Response};
use berth_http::{HttpError, printable};
use http::header::{ACCEPT, AUTHORIZATION, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderValue, StatusCode};
use serde::Deserialize;
use url::Url;

use crate::checksum::{Hasher, parse_digest};
use crate::download::{PrivateHeaders, download, get, status_error, with_retries};
use crate::pipeline::Content;
use crate::{Checksum, Context, ImportError, secret};

const MANIFEST_TYPES: &str = "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.docker.distribution.manifest.v2+json";
/// Registries have the same limit for manifests.
const MAX_JSON_BYTES: usize = 4 << 20;
/// An index may list further indexes.
const MAX_INDEX_DEPTH: usize = 4;
/// Container runtimes have about the same limit.
const MAX_LAYERS: usize = 128;
/// The registry of references that name none.
const DOCKER_HUB: &str = "registry-1.docker.io";

#[derive(Debug)]
struct Reference {
    host: String,
    repository: String,
    /// `scheme://host/v2/repository/`.
    base: Url,
    tag: String,
    digest: Option<Checksum>,
}

/// An index or an image manifest.
#[derive(Deserialize)]
struct Manifest {
    manifests: Option<Vec<Descriptor>>,
    layers: Option<Vec<Descriptor>>,
}

#[derive(Deserialize)]
struct Descriptor {
    digest: String,
    platform: Option<Platform>,
}

#[derive(Deserialize)]
struct Platform {
    os: String,
    architecture: String,
}

#[derive(Deserialize)]
struct TokenResponse {
    token: Option<String>,
    access_token: Option<String>,
}

struct Registry<'a> {
    client: &'a Client<'a>,
    reference: Reference,
    credentials: Option<HeaderValue>,
    /// The answer to the last challenge.
    authorization: RefCell<Option<HeaderValue>>,
}

/// Extracts the disk into the work directory, and returns the size of its layer.
pub(crate) fn pull(context: Context<'_>, reference: &str) -> Result<u64, ImportError> {
    let Context { job, settings, dir } = context;
    let name = printable(reference);
    let reference = Reference::parse(reference).ok_or_else(|| {
        ImportError::Source("the container image is invalid; write it as REGISTRY/REPOSITORY[:TAG][@DIGEST]".to_owned())
    })?;
    let credentials = job.secret.map(|secret| secret::registry_authorization(secret, &reference.host)).transpose()?;
    let client = Client::new(&settings.http, Some(&settings.guard), job.cancel)?;
    match (Registry { client: &client, reference, credentials, authorization: RefCell::default() }).pull(context) {
        Err(ImportError::Source(reason)) => Err(ImportError::Source(format!("cannot pull {name}: {reason}"))),
        Err(ImportError::Checksum { expected, actual }) => {
            dir.clear()?;
            Err(ImportError::Source(format!(
                "cannot pull {name}: the registry sent data with the digest {actual} for {expected}; push the image again"
            )))
        }
        result => result,
    }
}

impl<'a> Registry<'a> {
    fn pull(&self, context: Context<'_>) -> Result<u64, ImportError> {
        for digest in self.layers()?.iter().rev() {
            let url = self.reference.url("blobs", &digest.to_string());
            let request = |headers| self.get(&url, &headers, true);
            let layer = download(context, self.client, &url, Content::Layer, Some(digest), &request)?;
            if layer.path.try_exists()? {
                return Ok(layer.size);
            }
        }
        Err(ImportError::Refused("it has no file in /disk; use a container disk, not an ordinary image".to_owned()))
    }

    /// The digests of the layers for linux/amd64, from the bottom up.
    fn layers(&self) -> Result<Vec<Checksum>, ImportError> {
        let invalid =
            || ImportError::Source("the response is not a valid manifest; check the registry's address".to_owned());
        let mut digest = self.reference.digest.clone();
        for _ in 0..MAX_INDEX_DEPTH {
            let name = digest.as_ref().map_or_else(|| self.reference.tag.clone(), ToString::to_string);
            let body = self.manifest(&name)?;
            Hasher::digest(&body, digest.as_ref())?;
            let manifest: Manifest = serde_json::from_slice(&body).map_err(|_| invalid())?;
            if let Some(layers) = manifest.layers.filter(|layers| layers.len() <= MAX_LAYERS) {
                return layers.iter().map(|layer| parse_digest(&layer.digest)).collect();
            }
            let entry = manifest.manifests.ok_or_else(invalid)?.into_iter().find(|entry| {
                entry
                    .platform
                    .as_ref()
                    .is_none_or(|platform| platform.os == "linux" && platform.architecture == "amd64")
            });
            let missing = || ImportError::Source("it is not built for linux/amd64; choose another tag".to_owned());
            digest = Some(parse_digest(&entry.ok_or_else(missing)?.digest)?);
        }
        Err(invalid())
    }

    fn manifest(&self, name: &str) -> Result<Vec<u8>, HttpError> {
        let headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(MANIFEST_TYPES))]);
        let attempt = || self.get(&self.reference.url("manifests", name), &headers, false).and_then(json_body);
        with_retries(self.client, attempt)
    }

    /// Any request may be challenged, because tokens expire within minutes.
    fn get(&self, url: &Url, headers: &HeaderMap, is_verified: bool) -> Result<Response<'a>, HttpError> {
        let send = || get(self.client, url, headers, &private(url, self.authorization.borrow().clone()), is_verified);
        let response = send()?;
        // The target of a redirect must not decide where the credentials go.
        if response.status() != StatusCode::UNAUTHORIZED || *response.origin() != url.origin() {
            return Ok(response);
        }
        let authorization = match response.header(WWW_AUTHENTICATE).and_then(|challenge| challenge.split_once(' ')) {
            Some((scheme, parameters)) if scheme.eq_ignore_ascii_case("bearer") => Some(self.token(parameters)?),
            _ => self.credentials.clone(),
        };
        self.authorization.replace(authorization);
        send()
    }

    fn token(&self, challenge: &str) -> Result<HeaderValue, HttpError> {
        let failed = |reason| HttpError::Permanent(format!("the token service {reason}; check the registry's setup"));
        let realm = parameter(challenge, "realm").and_then(|realm| self.reference.base.join(realm).ok());
        let mut url = realm.ok_or_else(|| failed("has no valid address"))?;
        if self.reference.base.scheme() == "https" && url.scheme() != "https" {
            return Err(failed("does not use HTTPS"));
        }
        url.query_pairs_mut()
            .extend_pairs(parameter(challenge, "service").map(|service| ("service", service)))
            .append_pair("scope", &format!("repository:{}:pull", self.reference.repository));
        let response = get(self.client, &url, &HeaderMap::new(), &private(&url, self.credentials.clone()), false)?;
        serde_json::from_slice::<TokenResponse>(&json_body(response)?)
            .ok()
            .and_then(|response| response.token.filter(|token| !token.is_empty()).or(response.access_token))
            .and_then(|token| format!("Bearer {token}").try_into().ok())
            .ok_or_else(|| failed("sent no token"))
    }
}

fn private(url: &Url, authorization: Option<HeaderValue>) -> PrivateHeaders {
    let headers = authorization.map(|value| (AUTHORIZATION, value)).into_iter().collect();
    PrivateHeaders { origin: url.origin(), headers }
}

fn json_body(response: Response<'_>) -> Result<Vec<u8>, HttpError> {
    if response.status() == StatusCode::OK { response.bytes(MAX_JSON_BYTES) } else { Err(status_error(&response)) }
}

/// The value of `name="value"` in a challenge.
fn parameter<'a>(challenge: &'a str, name: &str) -> Option<&'a str> {
    let mut is_quoted = false;
    let parameters = challenge.split(|character| {
        is_quoted ^= character == '"';
        character == ',' && !is_quoted
    });
    parameters
        .filter_map(|parameter| parameter.split_once('='))
        .find_map(|(key, value)| key.trim().eq_ignore_ascii_case(name).then(|| value.trim().trim_matches('"')))
}

pub(crate) fn canonical_host(host: &str) -> &str {
    if matches!(host, "docker.io" | "index.docker.io") { DOCKER_HUB } else { host }
}

impl Reference {
    fn parse(text: &str) -> Option<Self> {
        let (scheme, text) = match text.split_once("://") {
            None => ("https", text),
            Some(("docker" | "oci" | "https", rest)) => ("https", rest),
            Some(("http", rest)) => ("http", rest),
            Some(_) => return None,
        };
        let (text, digest) = match text.split_once('@') {
            Some((name, digest)) => (name, Some(parse_digest(digest).ok()?)),
            None => (text, None),
        };
        let (host, path) = match text.split_once('/') {
            Some((host, path)) if host.contains(['.', ':']) || host == "localhost" => (canonical_host(host), path),
            _ => (DOCKER_HUB, text),
        };
        let (repository, tag) = path.split_once(':').unwrap_or((path, "latest"));
        let is_name = |name: &str| {
            name.starts_with(|first| first != '.')
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
        };
        if !repository.split('/').all(is_name) || !is_name(tag) || host.contains(['?', '#', '\\']) {
            return None;
        }
        let namespace = if host == DOCKER_HUB && !repository.contains('/') { "library/" } else { "" };
        let repository = format!("{namespace}{repository}");
        let base = format!("{scheme}://{host}/v2/{repository}/").parse().ok()?;
        Some(Self { host: host.to_owned(), repository, base, tag: tag.to_owned(), digest })
    }

    fn url(&self, kind: &str, name: &str) -> Url {
        self.base.join(&format!("{kind}/{name}")).expect("tags and digests are valid in a path")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_get_default_registry_and_tag() {
        let url = |text| Reference::parse(text).map(|reference| reference.url("manifests", &reference.tag).to_string());
        assert_eq!(url("docker://r.example/a/b:1.2").unwrap(), "https://r.example/v2/a/b/manifests/1.2");
        assert_eq!(url("http://[fd00::1]:5000/a").unwrap(), "http://[fd00::1]:5000/v2/a/manifests/latest");
        assert_eq!(url("disk:13").unwrap(), format!("https://{DOCKER_HUB}/v2/library/disk/manifests/13"));
        for text in ["", "r.example/", "r.example/../a", "r.example/a:b?c", "r.example/a@sha256:1", "ftp://r.example/a"]
        {
            assert_eq!(url(text), None, "{text}");
        }
    }

    #[test]
    fn challenge_values_may_contain_commas() {
        let challenge = r#"scope="a:pull,realm=x", Realm="https://r.example/t?a=b",service=r"#;
        assert_eq!(parameter(challenge, "realm"), Some("https://r.example/t?a=b"));
        assert_eq!(parameter(challenge, "service"), Some("r"));
    }
}
