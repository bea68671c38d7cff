//! Downloads a file, with redirects, retries, resumption and mirrors.
//!
//! A download resumes only if parts of two versions cannot be joined unnoticed: the server's validator is unchanged,
//! or a checksum will be compared at the end.

use std::fs;

use berth_http::blocking::{Client, Response};
use berth_http::{HttpError, redacted};
use berth_interchange::checksums;
use berth_model::image::Sha256Digest;
use bytes::Bytes;
use http::header::{ACCEPT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, ETAG, IF_RANGE, LAST_MODIFIED, LOCATION, RANGE};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use serde::{Deserialize, Serialize};
use url::{Origin, Url};

use crate::checksum::Hasher;
use crate::pipeline::{Content, Pipeline, Received};
use crate::work_dir::{self, DOWNLOAD_STATE, SOURCE};
use crate::{Checksum, Context, ImportError, Phase, Step, secret};

const MAX_REDIRECTS: usize = 10;
/// Failures in a row after which a server is given up. With the default delay they span at least 15 s.
const MAX_FAILURES: u32 = 5;
/// An attempt that gets this much further than all before it ends a row of failures.
const MIN_PROGRESS_BYTES: u64 = 64 << 10;

/// Headers that only one origin may see.
pub(crate) struct PrivateHeaders {
    pub(crate) origin: Origin,
    pub(crate) headers: HeaderMap,
}

/// Describes the stored part of a download.
#[derive(Serialize, Deserialize)]
struct State {
    /// A digest, because the URL may contain a password.
    url_sha256: Sha256Digest,
    validator: Option<String>,
    /// The announced length, or the final one.
    total: Option<u64>,
}

/// Why an attempt failed.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error(transparent)]
    Local(#[from] ImportError),
}

/// Tries the URLs in turn, until one delivers an acceptable image.
pub(crate) fn from_mirrors(context: Context<'_>, urls: &[String]) -> Result<Received, ImportError> {
    let Context { job, settings, dir } = context;
    let urls: Result<Vec<Url>, _> = urls.iter().map(|url| url.parse()).collect();
    let mut urls = urls.map_err(|error| ImportError::Source(format!("the URL is invalid: {error}")))?;
    let origin = urls.first().ok_or_else(|| ImportError::Source("the image has no URL".to_owned()))?.origin();
    let private = PrivateHeaders { origin, headers: job.secret.map(secret::headers).transpose()?.unwrap_or_default() };
    let client = Client::new(&settings.http, Some(&settings.guard), job.cancel)?;
    let (checksum, is_trusted) = match &job.checksum {
        Some(Checksum::File(list)) => {
            (Some(look_up_checksum(&client, list, &urls[0], &private)?), list.starts_with("https:"))
        }
        given => (given.clone(), true),
    };
    let is_verified = is_trusted && checksum.as_ref().is_some_and(Checksum::is_strong);
    urls.sort_by_cached_key(|url| !is_started(context, url));
    let mut failures = Vec::new();
    for url in &urls {
        let request = |headers| get(&client, url, &headers, &private, is_verified);
        let result = download(context, &client, url, Content::Disk, checksum.as_ref(), &request);
        // A mirror may serve an error page or half a file, while the next one has the image.
        let result = result.and_then(|received| {
            if urls.len() > 1 {
                berth_diskformat::source::inspect(&fs::File::open(&received.path)?)?;
            }
            Ok(received)
        });
        match result {
            Err(ImportError::Source(reason)) => failures.push(format!("{}: {reason}", redacted(url))),
            Err(error @ (ImportError::Checksum { .. } | ImportError::Refused(_))) if urls.len() > 1 => {
                dir.clear()?;
                failures.push(format!("{}: {error}", redacted(url)));
            }
            result => return result,
        }
    }
    Err(ImportError::Source(format!("cannot download {}", failures.join("; nor "))))
}

/// Reads the checksum of `image` from the checksum file at the URL `list`.
fn look_up_checksum(
    client: &Client<'_>,
    list: &str,
    image: &Url,
    private: &PrivateHeaders,
) -> Result<Checksum, ImportError> {
    let list = list
        .parse()
        .map_err(|error| ImportError::Source(format!("the URL of the checksum file is invalid: {error}")))?;
    let unusable =
        |reason: String| ImportError::Source(format!("cannot use the checksum file {}: {reason}", redacted(&list)));
    let fetched = with_retries(client, || {
        let response = get(client, &list, &HeaderMap::new(), private, false)?;
        if response.status() == StatusCode::OK {
            response.bytes(checksums::MAX_FILE_BYTES)
        } else {
            Err(status_error(&response))
        }
    });
    let bytes = fetched.map_err(|error| match error.into() {
        ImportError::Source(reason) => unusable(reason),
        error => error,
    })?;
    checksums::List::parse(&bytes)
        .and_then(|list| list.require(image.as_str()))
        .map_err(|error| unusable(error.to_string()))
}

/// For requests whose answers are too small to resume.
pub(crate) fn with_retries<T>(client: &Client<'_>, attempt: impl Fn() -> Result<T, HttpError>) -> Result<T, HttpError> {
    for failures in 1..MAX_FAILURES {
        match attempt() {
            Err(HttpError::Transient(_)) => client.back_off(failures)?,
            result => return result,
        }
    }
    attempt()
}

/// Sends a GET request and follows redirects. They may leave HTTPS only if the content `is_verified` by a checksum.
pub(crate) fn get<'a>(
    client: &'a Client<'a>,
    url: &Url,
    headers: &HeaderMap,
    private: &PrivateHeaders,
    is_verified: bool,
) -> Result<Response<'a>, HttpError> {
    let mut url = url.clone();
    for redirects in 0..=MAX_REDIRECTS {
        let mut headers = headers.clone();
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        if url.origin() == private.origin {
            headers.extend(private.headers.clone());
        }
        let response = client.send(Method::GET, &url, headers, Bytes::new()).map_err(|error| match error {
            HttpError::Permanent(reason) if redirects > 0 => {
                HttpError::Permanent(format!("it redirects to {}, but {reason}", redacted(&url)))
            }
            error => error,
        })?;
        if !matches!(response.status().as_u16(), 301..=303 | 307 | 308) {
            return Ok(response);
        }
        let Some(next) = response.header(LOCATION).and_then(|location| url.join(location).ok()) else {
            return Err(HttpError::Permanent("it redirects to an invalid location; check the URL".to_owned()));
        };
        if url.scheme() == "https" && next.scheme() == "http" && !is_verified {
            let reason = format!(
                "it redirects to the unencrypted {}; give a checksum, SHA-256 or longer, to allow that",
                redacted(&next)
            );
            return Err(HttpError::Permanent(reason));
        }
        url = next;
    }
    Err(HttpError::Permanent(format!("it redirects more than {MAX_REDIRECTS} times; check the URL")))
}

/// The error for an unexpected status.
pub(crate) fn status_error(response: &Response<'_>) -> HttpError {
    let answer = format!("the server answered {}", response.status());
    if response.is_transient_failure() {
        return HttpError::Transient(answer);
    }
    let remedy = match response.status().as_u16() {
        401 | 403 => "give valid credentials in a secret",
        407 => "check the proxy's credentials in the host's configuration",
        _ => "check the address",
    };
    HttpError::Permanent(format!("{answer}; {remedy}"))
}

/// Downloads one URL into the work directory. `request` sends a request for it with further headers.
pub(crate) fn download<'a>(
    context: Context<'_>,
    client: &Client<'_>,
    url: &Url,
    kind: Content,
    checksum: Option<&Checksum>,
    request: &dyn Fn(HeaderMap) -> Result<Response<'a>, HttpError>,
) -> Result<Received, ImportError> {
    let mut download = Download { context, url, kind, checksum, stored: None };
    if let Some(state) = load_state(context, url) {
        download.stored = Some((state, Pipeline::open(context, SOURCE, kind, checksum)?));
    }
    let (mut failures, mut furthest) = (0, 0);
    loop {
        let reason = match download.attempt(request) {
            Ok(()) => return download.stored.expect("a successful attempt stores the file").1.finish(),
            Err(Failure::Http(HttpError::Transient(reason))) => reason,
            Err(Failure::Http(error)) => return Err(error.into()),
            Err(Failure::Local(error)) => return Err(error),
        };
        let (length, total) = download.stored.as_ref().map_or((0, None), |(state, file)| (file.length(), state.total));
        if length >= furthest + MIN_PROGRESS_BYTES {
            (failures, furthest) = (0, length);
        }
        failures += 1;
        if failures == MAX_FAILURES {
            let position = total.map_or_default(|total| format!(" after {length} of {total} bytes"));
            return Err(HttpError::Transient(format!("{reason}{position}, in {MAX_FAILURES} attempts")).into());
        }
        client.back_off(failures)?;
    }
}

/// Whether the work directory has a part of this URL.
fn is_started(context: Context<'_>, url: &Url) -> bool {
    load_state(context, url).is_some()
}

/// A state that is unreadable, for example after a crash while it was written, only costs a new download.
fn load_state(context: Context<'_>, url: &Url) -> Option<State> {
    let state: State = serde_json::from_slice(&fs::read(context.dir.path(DOWNLOAD_STATE)).ok()?).ok()?;
    let length = work_dir::length(&context.dir.path(SOURCE)).ok()?;
    (length > 0 && state.url_sha256 == Hasher::digest(url.as_str().as_bytes(), None).ok()?).then_some(state)
}

fn save_state(context: Context<'_>, state: &State) -> Result<(), ImportError> {
    Ok(fs::write(context.dir.path(DOWNLOAD_STATE), serde_json::to_vec(state).expect("the state is valid JSON"))?)
}

struct Download<'a> {
    context: Context<'a>,
    url: &'a Url,
    kind: Content,
    checksum: Option<&'a Checksum>,
    stored: Option<(State, Pipeline<'a>)>,
}

impl Download<'_> {
    fn attempt<'a>(&mut self, request: &dyn Fn(HeaderMap) -> Result<Response<'a>, HttpError>) -> Result<(), Failure> {
        if self.stored.as_ref().is_some_and(|(state, file)| state.total == Some(file.length())) {
            return Ok(());
        }
        let mut response = request(self.range_headers())?;
        let is_partial = response.status() == StatusCode::PARTIAL_CONTENT;
        if !(is_partial && self.accept_range(&response)) {
            if is_partial || response.status() == StatusCode::RANGE_NOT_SATISFIABLE {
                response = request(HeaderMap::new())?;
            }
            if response.status() != StatusCode::OK {
                return Err(status_error(&response).into());
            }
            self.restart(&response)?;
        }
        let job = self.context.job;
        let (state, file) = self.stored.as_mut().expect("the download was resumed or restarted");
        while let Some(piece) = response.chunk()? {
            let offset = file.length();
            if state.total.is_some_and(|total| offset + piece.len() as u64 > total) {
                return Err(HttpError::Transient("the server sent more than it announced".to_owned()).into());
            }
            file.append(piece)?;
            if offset == 0 {
                (job.reached)(Step::Receiving);
            }
            job.report(Phase::Downloading, file.length(), state.total)?;
        }
        match state.total {
            Some(total) if total == file.length() => Ok(()),
            Some(_) => Err(HttpError::Transient("the response ended early".to_owned()).into()),
            None => {
                state.total = Some(file.length());
                Ok(save_state(self.context, state)?)
            }
        }
    }

    fn range_headers(&self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        if let Some((state, file)) = &self.stored {
            let validator = state.validator.as_deref().and_then(|validator| HeaderValue::try_from(validator).ok());
            if validator.is_some() || self.checksum.is_some() {
                headers.insert(RANGE, format!("bytes={}-", file.length()).try_into().expect("the range is ASCII"));
                headers.extend(validator.map(|validator| (IF_RANGE, validator)));
            }
        }
        headers
    }

    /// Whether a partial response continues the stored bytes. Some servers ignore `If-Range`.
    fn accept_range(&mut self, response: &Response<'_>) -> bool {
        let Some(((state, file), (start, total))) = self.stored.as_mut().zip(content_range(response)) else {
            return false;
        };
        start == file.length()
            && validator(response).is_none_or(|validator| Some(validator) == state.validator.as_deref())
            && *state.total.get_or_insert(total) == total
    }

    fn restart(&mut self, response: &Response<'_>) -> Result<(), ImportError> {
        self.stored = None;
        self.context.dir.clear()?;
        let state = State {
            url_sha256: Hasher::digest(self.url.as_str().as_bytes(), None)?,
            validator: validator(response).map(str::to_owned),
            total: response.header(CONTENT_LENGTH).and_then(|length| length.parse().ok()),
        };
        self.context.settings.check_size(state.total.unwrap_or(0))?;
        save_state(self.context, &state)?;
        self.stored = Some((state, Pipeline::open(self.context, SOURCE, self.kind, self.checksum)?));
        Ok(())
    }
}

/// A weak entity tag does not promise the same bytes.
fn validator<'a>(response: &'a Response<'_>) -> Option<&'a str> {
    response.header(ETAG).filter(|tag| !tag.starts_with("W/")).or_else(|| response.header(LAST_MODIFIED))
}

/// The first byte of a partial response, and the length of the whole file.
fn content_range(response: &Response<'_>) -> Option<(u64, u64)> {
    let (range, total) = response.header(CONTENT_RANGE)?.strip_prefix("bytes ")?.split_once('/')?;
    range.split_once('-')?.0.parse().ok().zip(total.parse().ok())
}
