//! Controllers for tests, with real TLS and gRPC on free ports. Tests define their answers.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use berth_pki::{AcceptLimits, Accepted, AllowedRoles, Authority, Credentials, Identity, Role, Validity};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_stream::{Stream, StreamExt};
use tonic::body::Body;
use tonic::codegen::http;
use tonic::service::Routes;
use tonic::transport::server::{Connected, Server};

use super::{Authentication, Client, Dialer};

/// An accepted connection with the trait that tonic needs.
struct AcceptedConnection(Accepted);

impl Connected for AcceptedConnection {
    type ConnectInfo = ();
    fn connect_info(&self) {}
}

impl AsyncRead for AcceptedConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl AsyncWrite for AcceptedConnection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<std::io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

/// A new certificate authority.
pub(crate) fn new_authority() -> Authority {
    Authority::generate("lab", Validity::for_days(SystemTime::now(), 1)).unwrap()
}

pub(crate) fn issue_credentials(authority: &Authority, role: Role, name: &str) -> Credentials {
    let identity = Identity::new("lab", role, name).unwrap();
    Credentials::from_issued(&authority.issue(&identity, &[], Validity::for_days(SystemTime::now(), 1)).unwrap())
        .unwrap()
}

/// Starts a controller and returns its address.
pub(crate) async fn start_controller(authority: &Authority, services: Routes) -> String {
    let (address, incoming) = listen(authority).await;
    tokio::spawn(Server::builder().add_routes(services).serve_with_incoming(incoming));
    address
}

/// Starts a controller that answers every call with `service`, whatever the method, and returns its address.
pub(crate) async fn start_catch_all<S>(authority: &Authority, service: impl FnOnce(&str) -> S) -> String
where
    S: tower::Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>
        + Clone
        + Send
        + Sync
        + 'static,
    S::Future: Send,
{
    let (address, incoming) = listen(authority).await;
    let service = service(&address);
    let layer = tower::layer::layer_fn(move |_: Routes| service.clone());
    tokio::spawn(Server::builder().layer(layer).add_routes(Routes::default()).serve_with_incoming(incoming));
    address
}

async fn listen(
    authority: &Authority,
) -> (String, impl Stream<Item = std::io::Result<AcceptedConnection>> + Send + 'static) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let tls_config =
        issue_credentials(authority, Role::Controller, "c1").acceptor_config(AllowedRoles::only([Role::Operator]));
    (
        address,
        berth_pki::accept(listener, tls_config, AcceptLimits::default())
            .map(|accepted| accepted.map(AcceptedConnection)),
    )
}

/// An address on which nothing listens.
pub(crate) async fn unused_address() -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    listener.local_addr().unwrap().to_string()
}

pub(crate) fn new_client(credentials: Credentials, endpoints: &[&str], timeout: Duration) -> Client {
    Client {
        endpoints: endpoints.iter().map(|endpoint| (*endpoint).to_owned()).collect(),
        dialer: Dialer::new(Authentication::Certificate(Box::new(credentials))),
        timeout,
        current_endpoint: 0,
        channel: None,
        print_note: |_| {},
    }
}

/// A client with a valid certificate and a long timeout.
pub(crate) fn operator_client(authority: &Authority, endpoints: &[&str]) -> Client {
    new_client(issue_credentials(authority, Role::Operator, "o"), endpoints, Duration::from_secs(30))
}
