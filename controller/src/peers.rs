//! gRPC connections to other controllers and to hosts, with mutual TLS.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use berth_pki::{ConnectError, Credentials, ExpectedPeer, Role};
use http::Uri;
use hyper_util::rt::TokioIo;
use tonic::transport::{Channel, Endpoint};
use tower::Service;

type BoxedIo = Box<dyn berth_raft::ByteStream>;

/// Timeout for opening a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Opens connections with this member's certificate. Cheap to clone.
#[derive(Clone)]
pub(crate) struct PeerConnector {
    pub(crate) credentials: Credentials,
    /// Connections to controllers, by address. A broken one is opened again when it is used.
    controller_channels: Arc<Mutex<BTreeMap<String, Channel>>>,
}

impl PeerConnector {
    pub(crate) fn new(credentials: Credentials) -> Self {
        Self { credentials, controller_channels: Arc::default() }
    }

    /// A connection to the API of another controller.
    pub(crate) fn controller_channel(&self, address: &str) -> Channel {
        let mut controllers = self.controller_channels.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(channel) = controllers.get(address) {
            return channel.clone();
        }
        let dialer = tls_connector(&self.credentials, address, ExpectedPeer::any(Role::Controller));
        let channel = default_endpoint().connect_with_connector_lazy(dialer);
        controllers.insert(address.to_owned(), channel.clone());
        channel
    }

    /// Removes the connections to controllers that have none of these addresses.
    pub(crate) fn retain_controllers(&self, addresses: &[&str]) {
        let mut controllers = self.controller_channels.lock().unwrap_or_else(PoisonError::into_inner);
        controllers.retain(|address, _| addresses.contains(&address.as_str()));
    }

    /// Connects to the daemon of the host with this name.
    pub(crate) async fn connect_host(&self, address: &str, name: &str) -> Result<Channel, tonic::transport::Error> {
        self.connect(address, ExpectedPeer::with_name(Role::Host, name)).await
    }

    pub(crate) async fn connect(&self, address: &str, peer: ExpectedPeer) -> Result<Channel, tonic::transport::Error> {
        default_endpoint().connect_with_connector(tls_connector(&self.credentials, address, peer)).await
    }
}

/// Opens TLS connections, and checks the identity of the server.
fn tls_connector(
    credentials: &Credentials,
    address: &str,
    expect: ExpectedPeer,
) -> impl Service<Uri, Response = TokioIo<BoxedIo>, Error = ConnectError, Future = impl Send + use<>> + Send + 'static + use<>
{
    let (config, address) = (credentials.client_config(expect), address.to_owned());
    tower::service_fn(move |_: Uri| {
        let (config, address) = (config.clone(), address.clone());
        async move {
            let stream = berth_pki::connect(&address, config, CONNECT_TIMEOUT).await?;
            Ok(TokioIo::new(Box::new(stream) as BoxedIo))
        }
    })
}

/// Settings that all connections share.
fn default_endpoint() -> Endpoint {
    // The library requires a URL; the dialer does TLS and checks identities.
    Endpoint::from_static("http://peer.berth")
        .http2_keep_alive_interval(Duration::from_secs(5))
        .keep_alive_timeout(Duration::from_secs(5))
        .keep_alive_while_idle(true)
}
