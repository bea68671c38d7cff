//! Anonymous clients: those that join a cluster, and those that only pretend to.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use berth_pki::{
    AcceptLimits, AcceptedAny, Authority, ConnectionProblem, Incoming, Role, accept_any, connect, pinned_client_config,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_stream::StreamExt;

use crate::{
    TEST_TIMEOUT, TLS13, authority, config_trusting_any_server, connection_problem, credentials, expect_controller,
    issue,
};

async fn serve_with_anonymous(authority: &Authority, limits: AcceptLimits) -> (Incoming<AcceptedAny>, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (
        accept_any(listener, credentials(authority, Role::Controller, "c1").acceptor_config_with_anonymous(), limits),
        address,
    )
}

#[tokio::test]
async fn anonymous_client_is_limited_until_authorised() {
    let lab = authority("lab");
    let limits = AcceptLimits { max_anonymous: 1, ..AcceptLimits::default() };
    let (mut incoming, address) = serve_with_anonymous(&lab, limits).await;
    let pinned = pinned_client_config(lab.fingerprint());
    let dial = || async { connect(&address.to_string(), pinned.clone(), TEST_TIMEOUT).await.unwrap() };
    let mut next = async || incoming.next().await.unwrap().unwrap();

    // Too much data.
    let mut client = dial().await;
    let mut anonymous = next().await;
    let sending = tokio::spawn(async move { client.write_all(&vec![0; 200_000]).await });
    let mut got = Vec::new();
    let refused = anonymous.io.read_to_end(&mut got).await.unwrap_err();
    assert_eq!(refused.kind(), io::ErrorKind::QuotaExceeded, "{refused}");
    assert!(got.len() <= 80_000, "{}", got.len());
    drop(anonymous);
    let _ = sending.await;

    // The slot is free again; an authorised client leaves its slot to the next one and stays connected.
    let mut first = dial().await;
    let mut authorised = next().await;
    authorised.peer.as_ref().unwrap_err().authorise();
    first.write_all(&vec![1; 100_000]).await.unwrap();
    authorised.io.read_exact(&mut vec![0; 100_000]).await.unwrap();
    let _second = dial().await;
    let _other = next().await;
    first.write_all(b"x").await.unwrap();
    authorised.io.read_exact(&mut [0]).await.unwrap();

    // A certificate is checked as usual.
    let (intruder, host) = (issue(&authority("lab"), Role::Operator, "eve"), credentials(&lab, Role::Host, "h1"));
    assert_eq!(
        connection_problem(address, config_trusting_any_server(Some(&intruder), TLS13)).await,
        ConnectionProblem::CertificateCaUnknown
    );
    connect(&address.to_string(), host.client_config(expect_controller()), TEST_TIMEOUT).await.unwrap();
    assert_eq!(next().await.peer.unwrap().name(), "h1");
}

#[tokio::test]
async fn silent_anonymous_client_is_disconnected() {
    let lab = authority("lab");
    let (mut incoming, address) = serve_with_anonymous(
        &lab,
        AcceptLimits { anonymous_timeout: Duration::from_millis(50), ..AcceptLimits::default() },
    )
    .await;
    let _client = connect(&address.to_string(), pinned_client_config(lab.fingerprint()), TEST_TIMEOUT).await.unwrap();
    let mut anonymous = incoming.next().await.unwrap().unwrap();
    let refused = anonymous.io.read(&mut [0]).await.unwrap_err();
    assert_eq!(refused.kind(), io::ErrorKind::TimedOut, "{refused}");
}

#[tokio::test]
async fn pinned_client_trusts_only_the_pinned_ca() {
    let (lab, twin) = (authority("lab"), authority("lab"));
    let (mut incoming, address) = serve_with_anonymous(&lab, AcceptLimits::default()).await;
    connect(&address.to_string(), pinned_client_config(lab.fingerprint()), TEST_TIMEOUT).await.unwrap();
    incoming.next().await.unwrap().unwrap();
    assert_eq!(
        connection_problem(address, pinned_client_config(twin.fingerprint())).await,
        ConnectionProblem::ServerCaUnknown
    );
}

#[tokio::test]
async fn first_bytes_decide_the_protocol_without_alpn() {
    let lab = authority("lab");
    let (mut incoming, address) = serve_with_anonymous(&lab, AcceptLimits::default()).await;
    let mut config = rustls::ClientConfig::clone(&pinned_client_config(lab.fingerprint()));
    config.alpn_protocols.clear();
    let config = std::sync::Arc::new(config);
    for (first, is_http2) in [(*b"PRI * HTTP/2.0", true), (*b"GET / HTTP/1.1", false)] {
        let mut client = connect(&address.to_string(), config.clone(), TEST_TIMEOUT).await.unwrap();
        client.write_all(&first).await.unwrap();
        let mut server = incoming.next().await.unwrap().unwrap().io;
        assert_eq!(server.uses_http2().await.unwrap(), is_http2);
        let mut read = [0; 14];
        server.read_exact(&mut read).await.unwrap();
        assert_eq!(read, first);
    }
}
