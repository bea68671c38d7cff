//! The client for jobs, which run on threads of their own and are cancelled by a flag.
//!
//! The blocking client of reqwest cannot be interrupted, so a cancelled job would wait for a silent server. This one
//! drives the asynchronous client on a runtime of its own, and watches the flag meanwhile.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::header::{DATE, RETRY_AFTER};
use http::{HeaderMap, Method};
use tokio::runtime::Runtime;
use tokio::time::sleep;
use url::Url;

use crate::error::HttpError;
use crate::guard::AddressGuard;
use crate::route::Route;
use crate::settings::HttpSettings;
use crate::{client, response, retry};

/// How soon a cancellation is noticed.
const CANCEL_INTERVAL: Duration = Duration::from_millis(50);

/// A client for one thread. It keeps its connection to the last server open.
pub struct Client<'a> {
    inner: client::Client,
    cancel: &'a AtomicBool,
    /// Dropped after a failure, so that the next attempt resolves the name again.
    last_route: RefCell<Option<Route>>,
    /// The pause that the last response has asked for.
    retry_after: Cell<Duration>,
    /// `None` only while the client is dropped.
    runtime: Option<Runtime>,
}

/// A response whose body has not been read. Status and headers are those of [`crate::Response`].
#[derive(Debug)]
pub struct Response<'a> {
    client: &'a Client<'a>,
    inner: response::Response,
}

impl<'a> Client<'a> {
    /// Without a guard, all addresses are allowed.
    pub fn new(
        settings: &HttpSettings,
        guard: Option<&AddressGuard>,
        cancel: &'a AtomicBool,
    ) -> Result<Self, HttpError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| HttpError::transient("cannot start the HTTP client", &error))?;
        let inner = client::Client::new(settings.clone(), guard.cloned());
        Ok(Self { inner, cancel, last_route: RefCell::default(), retry_after: Cell::default(), runtime: Some(runtime) })
    }

    /// Sends one request. A user and password in the URL are sent as basic authorization.
    pub fn send(&self, method: Method, url: &Url, headers: HeaderMap, body: Bytes) -> Result<Response<'_>, HttpError> {
        self.retry_after.take();
        let route = match self.last_route.take() {
            Some(route) if route.leads_to(url) && self.inner.may_reuse(&route) => route,
            _ => self.wait(self.inner.route_to(url))??,
        };
        let inner = self.wait(route.send(method, url, headers, body))??;
        self.last_route.replace(Some(route));
        if let Some(value) = inner.header(RETRY_AFTER).filter(|_| inner.is_transient_failure()) {
            self.retry_after.set(retry::requested_pause(value, inner.header(DATE)));
        }
        Ok(Response { client: self, inner })
    }

    /// Pauses before the next attempt, after this number of failures in a row. Honours `Retry-After`.
    pub fn back_off(&self, failures: u32) -> Result<(), HttpError> {
        self.last_route.take();
        let delay = retry::pause(self.inner.settings().retry_delay, failures, self.retry_after.take());
        self.wait(async { sleep(delay).await })
    }

    fn wait<T>(&self, future: impl Future<Output = T>) -> Result<T, HttpError> {
        let cancelled = async {
            while !self.cancel.load(Ordering::Relaxed) {
                sleep(CANCEL_INTERVAL).await;
            }
        };
        self.runtime.as_ref().expect("the client is not dropped").block_on(async {
            tokio::select! {
                biased;
                () = cancelled => Err(HttpError::Cancelled),
                output = future => Ok(output),
            }
        })
    }
}

impl Drop for Client<'_> {
    fn drop(&mut self) {
        // A plain drop would wait for a DNS lookup that hangs.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl fmt::Debug for Client<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("settings", self.inner.settings()).finish_non_exhaustive()
    }
}

impl Response<'_> {
    /// The next part of the body; `None` at its end.
    pub fn chunk(&mut self) -> Result<Option<Bytes>, HttpError> {
        self.client.wait(self.inner.chunk())?
    }

    /// The whole body, which may have at most `limit` bytes.
    pub fn bytes(self, limit: usize) -> Result<Vec<u8>, HttpError> {
        self.client.wait(self.inner.bytes(limit))?
    }
}

impl Deref for Response<'_> {
    type Target = response::Response;

    fn deref(&self) -> &Self::Target {
        &self.inner
    }
}
