//! The files of the console. They are read at run time, so a controller builds without Node.js.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::SystemTime;

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, Method, Response, StatusCode, header};
use http_body_util::Full;
use sha2::{Digest as _, Sha256};
use tonic::body::Body;

use super::empty_response;

/// Files in it have the hash of their content in their names.
const ASSETS: &str = "/assets/";
const PAGE: &str = "index.html";
/// Encodings and their extensions, the best first. The build compresses, so that no request costs the time for it.
const ENCODINGS: [(&str, &str); 2] = [("br", ".br"), ("gzip", ".gz")];
/// More than one version of the console has. Those of replaced versions are dropped at this number.
const MAX_CACHED_FILES: usize = 2048;

const HTML: &str = "text/html; charset=utf-8";
const MISSING_PAGE: &str = "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><title>Berth</title><main>\
    <h1>The web console is not installed</h1>\
    <p>This controller works, but it was installed without the files of its console.</p>\
    <p>The package <code>berth-controller</code> contains them. From the sources, run <code>./x web</code>, and copy \
    <code>web/dist</code> to <code>../share/berth/web</code> from the directory of the program, or name it as \
    <code>dir</code> in the section <code>[web]</code> of <code>controller.toml</code>.</p></main></html>";

fn content_type(path: &str) -> Option<&'static str> {
    Some(match path.rsplit_once('.')?.1 {
        "html" => HTML,
        "js" => "text/javascript; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "txt" => "text/plain; charset=utf-8",
        "svg" => "image/svg+xml",
        "png" => "image/png",
        "ico" => "image/x-icon",
        "woff2" => "font/woff2",
        _ => return None,
    })
}

/// Whether a path names a file of the console, not a view.
pub(super) fn is_file_path(path: &str) -> bool {
    path.starts_with(ASSETS) || path.rfind('/') == Some(0) && content_type(path).is_some()
}

/// Whether the path stays in its directory. Nothing is decoded, because no file of the console needs it.
fn is_plain(path: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    path.split('/').all(|part| !part.is_empty() && !part.starts_with('.') && part.bytes().all(is_allowed))
}

fn accepts(request: &Parts, encoding: &str) -> bool {
    let lists = request.headers.get_all(header::ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
    lists.flat_map(|list| list.split(',')).any(|entry| {
        let (name, weight) = entry.split_once(';').unwrap_or((entry, ""));
        let is_refused = weight.trim().strip_prefix("q=").and_then(|q| q.parse::<f32>().ok()).is_some_and(|q| q <= 0.0);
        name.trim().eq_ignore_ascii_case(encoding) && !is_refused
    })
}

#[derive(Clone)]
struct CachedFile {
    /// Time of the last change, and size.
    version: (SystemTime, u64),
    content: Bytes,
    tag: HeaderValue,
}

pub(super) struct Files {
    /// Where the console may be, in this order.
    dirs: Vec<PathBuf>,
    /// All responses share these bytes, so anonymous clients that read slowly use up no memory.
    cache: Mutex<HashMap<PathBuf, CachedFile>>,
}

impl Files {
    pub(super) fn new(configured: Option<PathBuf>) -> Self {
        let dirs = match configured.or_else(|| std::env::var_os("BERTH_WEB_DIR").map(PathBuf::from)) {
            Some(dir) => vec![dir],
            None => {
                let installed = std::env::current_exe().ok().map(|exe| exe.with_file_name("../share/berth/web"));
                // Whoever can write to the sources of a released program must not get into its sessions.
                let sources = cfg!(debug_assertions).then(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("../web/dist"));
                installed.into_iter().chain(sources).collect()
            }
        };
        Self { dirs, cache: Mutex::default() }
    }

    /// Responds with the page, or with the file that the request names.
    pub(super) async fn respond(&self, is_page: bool, request: Parts) -> Response<Body> {
        let name = if is_page { PAGE } else { request.uri.path().strip_prefix('/').unwrap_or_default() };
        let kind = content_type(name).filter(|_| is_plain(name));
        let found = if kind.is_some() { self.find(name, &request).await } else { None };
        let (Some(kind), Some((file, encoding))) = (kind, found) else {
            if !is_page {
                return empty_response(StatusCode::NOT_FOUND);
            }
            let mut response = with_content(&request, HTML, Bytes::from_static(MISSING_PAGE.as_bytes()));
            *response.status_mut() = StatusCode::NOT_FOUND;
            return response;
        };
        let mut response = if request.headers.get(header::IF_NONE_MATCH) == Some(&file.tag) {
            empty_response(StatusCode::NOT_MODIFIED)
        } else {
            with_content(&request, kind, file.content)
        };
        let caching = if request.uri.path().starts_with(ASSETS) { "max-age=31536000, immutable" } else { "no-cache" };
        let headers = response.headers_mut();
        headers.insert(header::ETAG, file.tag);
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static(caching));
        headers.insert(header::VARY, HeaderValue::from_static("accept-encoding"));
        headers.extend(encoding.map(|encoding| (header::CONTENT_ENCODING, HeaderValue::from_static(encoding))));
        response
    }

    /// The file in the best encoding that the client accepts.
    async fn find(&self, name: &str, request: &Parts) -> Option<(CachedFile, Option<&'static str>)> {
        for dir in &self.dirs {
            for (encoding, extension) in ENCODINGS {
                if accepts(request, encoding)
                    && let Some(file) = self.read(dir.join(format!("{name}{extension}"))).await
                {
                    return Some((file, Some(encoding)));
                }
            }
            if let Some(file) = self.read(dir.join(name)).await {
                return Some((file, None));
            }
        }
        None
    }

    async fn read(&self, path: PathBuf) -> Option<CachedFile> {
        let metadata = tokio::fs::metadata(&path).await.ok().filter(std::fs::Metadata::is_file)?;
        let version = (metadata.modified().ok()?, metadata.len());
        let cached = self.cache.lock().unwrap_or_else(PoisonError::into_inner).get(&path).cloned();
        if let Some(cached) = cached.filter(|cached| cached.version == version) {
            return Some(cached);
        }
        let read = tokio::fs::read(&path).await;
        let content = read.inspect_err(|error| tracing::warn!("cannot read {}: {error}", path.display())).ok()?;
        // From the content, so that all controllers behind one name agree.
        let hash = Sha256::digest(&content).iter().take(8).fold(0_u64, |hash, byte| hash << 8 | u64::from(*byte));
        let file = CachedFile { version, content: content.into(), tag: format!("\"{hash:016x}\"").try_into().ok()? };
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        if cache.len() >= MAX_CACHED_FILES {
            cache.clear();
        }
        cache.insert(path, file.clone());
        Some(file)
    }
}

fn with_content(request: &Parts, kind: &'static str, content: Bytes) -> Response<Body> {
    let length = HeaderValue::from(content.len());
    let body = if request.method == Method::HEAD { Body::empty() } else { Body::new(Full::new(content)) };
    let mut response = Response::new(body);
    response
        .headers_mut()
        .extend([(header::CONTENT_TYPE, HeaderValue::from_static(kind)), (header::CONTENT_LENGTH, length)]);
    response
}

#[cfg(test)]
mod tests {
    use http::Request;
    use http_body_util::BodyExt as _;

    use super::*;

    async fn get(files: &Files, path: &str, headers: &[(&str, &str)]) -> (u16, http::HeaderMap, String) {
        let request = headers.iter().fold(Request::get(path), |request, (name, value)| request.header(*name, *value));
        let response = files.respond(!is_file_path(path), request.body(()).unwrap().into_parts().0).await;
        let (parts, body) = response.into_parts();
        let body = String::from_utf8(body.collect().await.unwrap().to_bytes().into()).unwrap();
        (parts.status.as_u16(), parts.headers, body)
    }

    fn console(files: &[(&str, &str)]) -> (tempfile::TempDir, Files) {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("web/assets")).unwrap();
        for (name, content) in files {
            std::fs::write(dir.path().join("web").join(name), content).unwrap();
        }
        let files = Files::new(Some(dir.path().join("web")));
        (dir, files)
    }

    #[tokio::test]
    async fn asset_comes_in_the_best_accepted_encoding() {
        let (_dir, files) = console(&[("assets/a.js", "plain"), ("assets/a.js.br", "br"), ("assets/a.js.gz", "gzip")]);
        for (accepted, expected) in [("gzip, br", "br"), ("br;q=0, GZIP;q=0.5", "gzip"), ("brotli", "plain")] {
            let (_, headers, body) = get(&files, "/assets/a.js", &[("accept-encoding", accepted)]).await;
            assert_eq!(body, expected);
            assert_eq!(headers.get("content-encoding").map_or("plain", |value| value.to_str().unwrap()), expected);
            assert_eq!(headers["cache-control"], "max-age=31536000, immutable");
        }
    }

    #[tokio::test]
    async fn page_is_sent_again_only_after_a_change() {
        let (dir, files) = console(&[]);
        assert!(get(&files, "/vms", &[]).await.2.contains("./x web"), "it says how to get the console");
        std::fs::write(dir.path().join("web/index.html"), "old").unwrap();
        let (_, headers, _) = get(&files, "/vms", &[]).await;
        assert_eq!(headers["cache-control"], "no-cache");
        let known = [("if-none-match", headers["etag"].to_str().unwrap())];
        assert_eq!(get(&files, "/hosts", &known).await.0, 304);
        std::fs::write(dir.path().join("web/index.html"), "newer").unwrap();
        assert_eq!(get(&files, "/hosts", &known).await.2, "newer");
    }

    #[tokio::test]
    async fn no_file_outside_the_directory_is_served() {
        let (dir, files) = console(&[("../secret.txt", "secret"), (".hidden.txt", "secret"), ("index.html", "page")]);
        let absolute = format!("/assets/{}/secret.txt", dir.path().display());
        for path in
            ["/assets/../../secret.txt", "/assets/%2e%2e/%2e%2e/secret.txt", "/.hidden.txt", &absolute, "/assets/"]
        {
            assert_eq!(get(&files, path, &[]).await.0, 404, "{path}");
        }
    }
}
