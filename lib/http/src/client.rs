//! Decides how a server is reached: directly or through the proxy, at which addresses, and trusting whom.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method};
use rustls::RootCertStore;
use rustls::client::danger::ServerCertVerifier;
use rustls_pki_types::{CertificateDer, ServerName};
use tokio::net::lookup_host;
use tokio::time::timeout;
use url::Url;

use crate::error::HttpError;
use crate::guard::AddressGuard;
use crate::response::{Response, unless_stalled};
use crate::route::{Route, RouteOptions, Trust};
use crate::settings::HttpSettings;
use crate::text::{host_name, printable};

/// How long the guard waits for DNS before it leaves a name to the proxy.
const GUARD_LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// An asynchronous client. It keeps no connections, so it suits rare requests.
#[derive(Clone, Debug)]
pub struct Client {
    settings: HttpSettings,
    guard: Option<AddressGuard>,
    /// Loaded for the first HTTPS request, because the system has more than a hundred.
    authorities: OnceLock<Arc<RootCertStore>>,
    /// Where users configure their own authority, for the message about an untrusted certificate.
    ca_setting: &'static str,
    /// Takes the place of the authorities.
    verifier: Option<Arc<dyn ServerCertVerifier>>,
}

impl Client {
    /// A client for a host's downloads and backups. Without a guard, all addresses are allowed.
    pub(crate) fn new(settings: HttpSettings, guard: Option<AddressGuard>) -> Self {
        let ca_setting = "images.ca_file in the host's configuration";
        Self { settings, guard, authorities: OnceLock::new(), ca_setting, verifier: None }
    }

    /// A client without guard, for an address that an administrator has configured.
    pub fn through(proxy: Option<String>, ca_setting: &'static str) -> Self {
        Self { ca_setting, ..Self::new(HttpSettings { proxy, ..HttpSettings::default() }, None) }
    }

    /// A client without proxy and guard that leaves the check of certificates to `verifier`, and their explanation to the caller.
    pub fn verifying(verifier: Arc<dyn ServerCertVerifier>) -> Self {
        Self { verifier: Some(verifier), ..Self::new(HttpSettings::default(), None) }
    }

    /// A client without proxy and guard that trusts only these authorities; `None` if none of them can be parsed.
    /// `ca_setting` tells users where they come from.
    pub fn trusting(certificates: Vec<CertificateDer<'static>>, ca_setting: &'static str) -> Option<Self> {
        let mut roots = RootCertStore::empty();
        // A system may have some certificates that rustls cannot parse; the others are used.
        roots.add_parsable_certificates(certificates);
        if roots.is_empty() {
            return None;
        }
        Some(Self { authorities: Arc::new(roots).into(), ca_setting, ..Self::new(HttpSettings::default(), None) })
    }

    /// Sends one request. A user and password in the URL are sent as basic authorization.
    pub async fn send(
        &self,
        method: Method,
        url: &Url,
        headers: HeaderMap,
        body: Bytes,
    ) -> Result<Response, HttpError> {
        self.route_to(url).await?.send(method, url, headers, body).await
    }

    pub(crate) const fn settings(&self) -> &HttpSettings {
        &self.settings
    }

    /// Whether a route may serve further requests. A proxy resolves the name for each connection, so the guard must too.
    pub(crate) const fn may_reuse(&self, route: &Route) -> bool {
        self.guard.is_none() || !route.has_proxy()
    }

    pub(crate) async fn route_to(&self, url: &Url) -> Result<Route, HttpError> {
        check_url(url)?;
        let (proxy, stall_timeout) = (self.settings.proxy_for(url)?, self.settings.stall_timeout);
        let addresses = unless_stalled(stall_timeout, self.first_hop(url, proxy.as_ref())).await??;
        let needs_tls = proxy.iter().chain([url]).any(|url| url.scheme() == "https");
        let trust = match &self.verifier {
            Some(verifier) => Trust::Verifier(Arc::clone(verifier)),
            None if needs_tls => Trust::Authorities(self.authorities()?),
            None => Trust::Authorities(Arc::new(RootCertStore::empty())),
        };
        Route::new(url, RouteOptions { proxy, addresses, trust, ca_setting: self.ca_setting, stall_timeout })
    }

    /// The addresses to connect to: those of the proxy, or else those of the server that the guard permits.
    async fn first_hop(&self, url: &Url, proxy: Option<&Url>) -> Result<Vec<SocketAddr>, HttpError> {
        let Some(proxy) = proxy else {
            let addresses = resolve(url).await?;
            return match &self.guard {
                Some(guard) => guard.permitted(&addresses),
                None => Ok(addresses),
            };
        };
        // The proxy resolves the name again and may choose any of its addresses, so all must be permitted. A name that
        // only the proxy can resolve is left to the proxy's own rules.
        if let Some(guard) = &self.guard
            && let Ok(Ok(addresses)) = timeout(GUARD_LOOKUP_TIMEOUT, resolve(url)).await
        {
            addresses.iter().try_for_each(|address| guard.check(address.ip()))?;
        }
        resolve(proxy).await.map_err(|error| HttpError::transient("the proxy is unreachable", &error))
    }

    fn authorities(&self) -> Result<Arc<RootCertStore>, HttpError> {
        if let Some(loaded) = self.authorities.get() {
            return Ok(Arc::clone(loaded));
        }
        let loaded = Arc::new(self.settings.authorities()?);
        Ok(Arc::clone(self.authorities.get_or_init(|| loaded)))
    }
}

fn check_url(url: &Url) -> Result<(), HttpError> {
    let problem = match url.scheme() {
        "http" => return Ok(()),
        "https" if ServerName::try_from(host_name(url)).is_ok() => return Ok(()),
        "https" => format!("{} is not a valid host name", printable(host_name(url))),
        scheme => format!("the scheme {}: is not supported; use http or https", printable(scheme)),
    };
    Err(HttpError::Permanent(problem))
}

/// A literal address resolves to itself, so the guard sees it too. reqwest would connect to it without asking a resolver.
async fn resolve(url: &Url) -> Result<Vec<SocketAddr>, HttpError> {
    let host = host_name(url);
    match lookup_host((host, url.port_or_known_default().unwrap_or_default())).await {
        Ok(addresses) => Ok(addresses.collect()),
        Err(error) => Err(HttpError::transient(&format!("cannot resolve {}", printable(host)), &error)),
    }
}
