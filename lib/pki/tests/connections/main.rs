//! TLS connections over loopback: which clients are accepted or rejected, and what each side reports.

#![expect(clippy::unwrap_used, reason = "a step that fails here fails its test")]

mod anonymous;
mod rotation;

use std::io::{self, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use berth_pki::{
    AcceptLimits, Accepted, AllowedRoles, Authority, ConnectionProblem, Credentials, ExpectedPeer, Identity, Incoming,
    IssuedCertificate, PeerRefusal, Role, Trust, Validity, accept, anonymous_client_config, connect,
    find_connection_problem,
};
use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio_rustls::TlsConnector;
use tokio_stream::StreamExt;

/// Far longer than anything here takes; a test that reaches it has failed.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);

fn authority(cluster: &str) -> Authority {
    Authority::generate(cluster, Validity::for_days(SystemTime::now(), 10)).unwrap()
}

fn issue(authority: &Authority, role: Role, name: &str) -> IssuedCertificate {
    let identity = Identity::new(authority.cluster(), role, name).unwrap();
    authority.issue(&identity, &[], Validity::for_days(SystemTime::now(), 1)).unwrap()
}

fn credentials(authority: &Authority, role: Role, name: &str) -> Credentials {
    Credentials::from_issued(&issue(authority, role, name)).unwrap()
}

/// Serves as controller `c1` of `authority`.
async fn serve(authority: &Authority, allow: AllowedRoles, limits: AcceptLimits) -> (Incoming, SocketAddr) {
    serve_with(&credentials(authority, Role::Controller, "c1"), allow, limits).await
}

async fn serve_with(credentials: &Credentials, allow: AllowedRoles, limits: AcceptLimits) -> (Incoming, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (accept(listener, credentials.acceptor_config(allow), limits), address)
}

async fn next_connection(incoming: &mut Incoming) -> Accepted {
    incoming.next().await.unwrap().unwrap()
}

fn expect_controller() -> ExpectedPeer {
    ExpectedPeer::any(Role::Controller)
}

/// Why a client with this configuration fails.
async fn connection_problem(address: SocketAddr, config: Arc<ClientConfig>) -> ConnectionProblem {
    connect(&address.to_string(), config, TEST_TIMEOUT).await.unwrap_err().problem
}

/// A client that trusts every server: for attacks that our own client would not make.
fn config_trusting_any_server(
    issued: Option<&IssuedCertificate>,
    versions: &[&'static rustls::SupportedProtocolVersion],
) -> Arc<ClientConfig> {
    let provider = berth_pki::crypto_provider();
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(versions)
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(TrustAnyServer));
    let mut config = match issued {
        Some(issued) => builder
            .with_client_auth_cert(
                vec![CertificateDer::from_pem_slice(issued.cert_pem.as_bytes()).unwrap()],
                PrivateKeyDer::from_pem_slice(issued.key_pem.as_bytes()).unwrap(),
            )
            .unwrap(),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Arc::new(config)
}

#[derive(Debug)]
struct TrustAnyServer;

impl rustls::client::danger::ServerCertVerifier for TrustAnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<rustls::client::danger::ServerCertVerified, rustls::Error> {
        Ok(rustls::client::danger::ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &rustls::DigitallySignedStruct,
    ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
        Ok(rustls::client::danger::HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &rustls::DigitallySignedStruct,
    ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
        Ok(rustls::client::danger::HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
        berth_pki::crypto_provider().signature_verification_algorithms.supported_schemes()
    }
}

const TLS13: &[&rustls::SupportedProtocolVersion] = &[&rustls::version::TLS13];

/// The log of this thread, line by line, while the guard exists.
fn capture_log() -> (mpsc::UnboundedReceiver<String>, tracing::subscriber::DefaultGuard) {
    #[derive(Clone)]
    struct Lines(mpsc::UnboundedSender<String>);
    impl Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let _ = self.0.send(String::from_utf8_lossy(bytes).into_owned());
            Ok(bytes.len())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let (sender, lines) = mpsc::unbounded_channel();
    let subscriber = tracing_subscriber::fmt()
        .with_ansi(false)
        .with_env_filter("berth_pki=debug")
        .with_writer(move || Lines(sender.clone()))
        .finish();
    (lines, tracing::subscriber::set_default(subscriber))
}

/// Reads the log until a line contains all of these texts.
async fn wait_for_log_line(lines: &mut mpsc::UnboundedReceiver<String>, words: &[&str]) {
    let mut received = String::new();
    let found = async {
        loop {
            let line = lines.recv().await.unwrap();
            if words.iter().all(|word| line.contains(word)) {
                return;
            }
            received.push_str(&line);
        }
    };
    let in_time = tokio::time::timeout(TEST_TIMEOUT, found).await;
    assert!(in_time.is_ok(), "no line with {words:?} in:\n{received}");
}

/// Checks that the server still accepts a valid client.
async fn assert_still_serves(incoming: &mut Incoming, address: SocketAddr, authority: &Authority) {
    let client = credentials(authority, Role::Controller, "c2").client_config(expect_controller());
    connect(&address.to_string(), client, TEST_TIMEOUT).await.unwrap();
    assert_eq!(next_connection(incoming).await.peer.name(), "c2");
}

#[tokio::test]
async fn peers_of_one_cluster_see_each_others_identity() {
    let lab = authority("lab");
    let (mut incoming, address) = serve(&lab, AllowedRoles::only([Role::Host]), AcceptLimits::default()).await;
    let host = credentials(&lab, Role::Host, "h1");
    for expect in [expect_controller(), ExpectedPeer::with_name(Role::Controller, "c1")] {
        let mut client = connect(&address.to_string(), host.client_config(expect), TEST_TIMEOUT).await.unwrap();
        let mut server = next_connection(&mut incoming).await;
        assert_eq!(server.peer.to_string(), "berth://lab/host/h1");
        assert_eq!(server.peer_addr, client.get_ref().0.local_addr().unwrap());
        let (_, tls) = client.get_ref();
        assert_eq!(tls.protocol_version(), Some(rustls::ProtocolVersion::TLSv1_3));
        assert_eq!(tls.alpn_protocol(), Some(&b"h2"[..]));
        let received = Identity::from_certificate(&tls.peer_certificates().unwrap()[0]).unwrap();
        assert_eq!(received.to_string(), "berth://lab/controller/c1");

        client.write_all(b"ping").await.unwrap();
        client.flush().await.unwrap();
        let mut bytes = [0; 4];
        server.read_exact(&mut bytes).await.unwrap();
        assert_eq!(&bytes, b"ping");
        server.write_all(b"pong").await.unwrap();
        server.shutdown().await.unwrap();
        let mut rest = Vec::new();
        client.read_to_end(&mut rest).await.unwrap();
        assert_eq!(rest, b"pong");
    }
}

#[tokio::test]
async fn early_server_data_is_not_lost() {
    let lab = authority("lab");
    let (mut incoming, address) = serve(&lab, AllowedRoles::AnyRole, AcceptLimits::default()).await;
    let config = credentials(&lab, Role::Host, "h1").client_config(expect_controller());
    let server_task = tokio::spawn(async move {
        let mut server = next_connection(&mut incoming).await;
        server.write_all(&[7; 10_000]).await.unwrap();
        server.shutdown().await.unwrap();
        // Keeps the connection open until the client closes it.
        let _ = server.read(&mut [0]).await;
    });
    let mut client = connect(&address.to_string(), config, TEST_TIMEOUT).await.unwrap();
    let mut all = Vec::new();
    client.read_to_end(&mut all).await.unwrap();
    assert_eq!(all, [7; 10_000]);
    drop(client);
    server_task.await.unwrap();
}

#[tokio::test]
async fn client_without_certificate_is_rejected_with_reason() {
    let (mut lines, _guard) = capture_log();
    let lab = authority("lab");
    let (mut incoming, address) = serve(&lab, AllowedRoles::AnyRole, AcceptLimits::default()).await;
    let trust = Trust::from_pem("lab", lab.cert_pem().as_bytes()).unwrap();
    let found = connection_problem(address, anonymous_client_config(trust, expect_controller())).await;
    assert_eq!(found, ConnectionProblem::NoCertificate);
    assert!(found.is_credentials_problem());
    assert!(found.to_string().contains("requires a client certificate"), "{found}");
    wait_for_log_line(&mut lines, &["handshake failed", "127.0.0.1", "peer sent no certificates"]).await;
    assert_still_serves(&mut incoming, address, &lab).await;
}

#[tokio::test]
async fn certificate_of_another_ca_is_rejected() {
    let (mut lines, _guard) = capture_log();
    let (lab, twin) = (authority("lab"), authority("lab"));
    let (mut incoming, address) = serve(&lab, AllowedRoles::AnyRole, AcceptLimits::default()).await;
    let intruder = issue(&twin, Role::Operator, "eve");

    // Our own client checks the server first.
    let honest = Credentials::from_issued(&intruder).unwrap().client_config(expect_controller());
    assert_eq!(connection_problem(address, honest).await, ConnectionProblem::ServerCaUnknown);
    wait_for_log_line(&mut lines, &["handshake failed", "received fatal alert", "UnknownCA"]).await;

    // The server rejects a client that trusts both CAs.
    let both = format!("{}{}", lab.cert_pem(), twin.cert_pem());
    let both = Credentials::from_pem(both.as_bytes(), intruder.cert_pem.as_bytes(), intruder.key_pem.as_bytes());
    let found = connection_problem(address, both.unwrap().client_config(expect_controller())).await;
    assert_eq!(found, ConnectionProblem::CertificateCaUnknown);
    wait_for_log_line(&mut lines, &["client certificate refused", "127.0.0.1", "not issued by this cluster's CA"])
        .await;
    assert_still_serves(&mut incoming, address, &lab).await;
}

#[tokio::test]
async fn client_and_server_reject_another_cluster() {
    let (mut lines, _guard) = capture_log();
    let (lab, other) = (authority("lab"), authority("other"));
    let (mut incoming, address) = serve(&lab, AllowedRoles::AnyRole, AcceptLimits::default()).await;
    let outsider = issue(&other, Role::Operator, "eve");

    let honest = Credentials::from_issued(&outsider).unwrap().client_config(expect_controller());
    assert_eq!(connection_problem(address, honest).await, ConnectionProblem::ServerCaUnknown);
    assert_eq!(
        connection_problem(address, config_trusting_any_server(Some(&outsider), TLS13)).await,
        ConnectionProblem::CertificateCaUnknown
    );

    // One CA issued certificates for two clusters, as after a careless copy: the cluster ID decides.
    let elsewhere = issue_for_foreign_cluster(&lab, "other", Role::Operator);
    let honest = Credentials::from_issued(&elsewhere).unwrap().client_config(expect_controller());
    let found = connection_problem(address, honest).await;
    let ConnectionProblem::UnexpectedServer(PeerRefusal::OtherCluster { expected, presented }) = found else {
        panic!("{found:?}");
    };
    assert_eq!((expected.as_str(), presented.to_string().as_str()), ("other", "berth://lab/controller/c1"));
    assert_eq!(
        connection_problem(address, config_trusting_any_server(Some(&elsewhere), TLS13)).await,
        ConnectionProblem::CertificateWrongCluster
    );
    wait_for_log_line(
        &mut lines,
        &["client certificate refused", "berth://other/operator/x", "this is cluster \"lab\""],
    )
    .await;
    assert_still_serves(&mut incoming, address, &lab).await;
}

/// A certificate of cluster `cluster`, signed by the CA of another cluster; `Authority` would refuse to issue it.
fn issue_for_foreign_cluster(lab: &Authority, cluster: &str, role: Role) -> IssuedCertificate {
    use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, Issuer, KeyPair, SanType};
    let pem = lab.to_pem();
    let issuer = Issuer::from_ca_cert_pem(&pem.cert_pem, KeyPair::from_pem(&pem.key_pem).unwrap()).unwrap();
    let identity = Identity::new(cluster, role, "x").unwrap();
    let mut params = CertificateParams::default();
    params.subject_alt_names = vec![SanType::URI(identity.to_string().try_into().unwrap())];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    let key = KeyPair::generate().unwrap();
    let cert_pem = params.signed_by(&key, &issuer).unwrap().pem();
    IssuedCertificate { identity, ca_pem: pem.cert_pem, cert_pem, key_pem: key.serialize_pem().into() }
}

#[tokio::test]
async fn disallowed_role_is_rejected_in_the_handshake() {
    let (mut lines, _guard) = capture_log();
    let lab = authority("lab");
    let (mut incoming, address) = serve(&lab, AllowedRoles::only([Role::Controller]), AcceptLimits::default()).await;
    for role in [Role::Host, Role::Operator, Role::Scraper] {
        let client = credentials(&lab, role, "x1").client_config(expect_controller());
        let found = connection_problem(address, client).await;
        assert_eq!(found, ConnectionProblem::RoleRefused);
        assert!(found.to_string().contains("another role"), "{found}");
        let uri = format!("berth://lab/{role}/x1");
        wait_for_log_line(&mut lines, &["client certificate refused", &uri, "expected controller"]).await;
    }
    assert_still_serves(&mut incoming, address, &lab).await;
}

#[tokio::test]
async fn client_rejects_server_with_another_role_or_name() {
    let (mut lines, _guard) = capture_log();
    let lab = authority("lab");
    let (_incoming, address) =
        serve_with(&credentials(&lab, Role::Host, "h1"), AllowedRoles::AnyRole, AcceptLimits::default()).await;
    let client = credentials(&lab, Role::Controller, "c1");
    let found = connection_problem(address, client.client_config(expect_controller())).await;
    assert!(matches!(&found, ConnectionProblem::UnexpectedServer(PeerRefusal::WrongRole { .. })), "{found:?}");
    assert!(found.to_string().contains("berth://lab/host/h1 has the role host"), "{found}");
    wait_for_log_line(&mut lines, &["handshake failed", "received fatal alert"]).await;
    let found = connection_problem(address, client.client_config(ExpectedPeer::with_name(Role::Host, "h2"))).await;
    assert!(matches!(&found, ConnectionProblem::UnexpectedServer(PeerRefusal::WrongName { .. })), "{found:?}");
    assert!(!found.is_credentials_problem());
}

#[tokio::test]
async fn client_certificate_cannot_be_used_by_a_server() {
    let lab = authority("lab");
    let (_incoming, address) =
        serve_with(&credentials(&lab, Role::Operator, "eve"), AllowedRoles::AnyRole, AcceptLimits::default()).await;
    let client = credentials(&lab, Role::Host, "h1");
    let found = connection_problem(address, client.client_config(ExpectedPeer::any(Role::Operator))).await;
    assert!(matches!(&found, ConnectionProblem::ServerCertificateInvalid(_)), "{found:?}");
}

#[tokio::test]
async fn expired_certificate_is_rejected() {
    let lab = authority("lab");
    let (mut incoming, address) = serve(&lab, AllowedRoles::AnyRole, AcceptLimits::default()).await;
    let identity = Identity::new("lab", Role::Operator, "late").unwrap();
    let hour = Duration::from_secs(3600);
    let expired = Validity::for_duration(SystemTime::now() - 2 * hour, hour);
    let expired = lab.issue(&identity, &[], expired).unwrap();
    assert_eq!(
        connection_problem(address, config_trusting_any_server(Some(&expired), TLS13)).await,
        ConnectionProblem::CertificateExpired
    );
    let message = Credentials::from_issued(&expired).unwrap_err().to_string();
    assert!(message.contains("berth://lab/operator/late") && message.contains("expired"), "{message}");
    assert_still_serves(&mut incoming, address, &lab).await;
}

#[tokio::test]
async fn tls_1_2_and_plain_text_are_rejected() {
    let (mut lines, _guard) = capture_log();
    let lab = authority("lab");
    let (mut incoming, address) = serve(&lab, AllowedRoles::AnyRole, AcceptLimits::default()).await;
    let old = config_trusting_any_server(Some(&issue(&lab, Role::Operator, "old")), &[&rustls::version::TLS12]);
    let found = connection_problem(address, old).await;
    assert!(matches!(&found, ConnectionProblem::Tls(reason) if reason.contains("ProtocolVersion")), "{found:?}");

    let mut plain = TcpStream::connect(address).await.unwrap();
    plain.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    wait_for_log_line(&mut lines, &["handshake failed", "corrupt message"]).await;
    assert_still_serves(&mut incoming, address, &lab).await;

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let client = credentials(&lab, Role::Operator, "o").client_config(expect_controller());
    let (found, ()) = tokio::join!(connection_problem(address, client), async {
        let (mut tcp, _) = listener.accept().await.unwrap();
        tcp.write_all(b"SSH-2.0-OpenSSH_9.2\r\n").await.unwrap();
        let _ = tcp.read_to_end(&mut Vec::new()).await;
    });
    assert_eq!(found, ConnectionProblem::NotTls);
}

#[tokio::test]
async fn stalled_handshakes_do_not_block_others() {
    let lab = authority("lab");
    let (mut incoming, address) = serve(
        &lab,
        AllowedRoles::AnyRole,
        AcceptLimits { handshake_timeout: TEST_TIMEOUT, max_handshakes: 20, ..AcceptLimits::default() },
    )
    .await;
    let mut stalled = Vec::new();
    for _ in 0..9 {
        let mut tcp = TcpStream::connect(address).await.unwrap();
        // The header of a record whose body never arrives.
        tcp.write_all(&[0x16, 3, 1, 2, 0]).await.unwrap();
        stalled.push(tcp);
    }
    for _ in 0..5 {
        assert_still_serves(&mut incoming, address, &lab).await;
    }
}

#[tokio::test]
async fn silent_connections_of_one_address_do_not_block_others() {
    let lab = authority("lab");
    let (mut incoming, address) = serve(
        &lab,
        AllowedRoles::AnyRole,
        AcceptLimits { handshake_timeout: TEST_TIMEOUT * 2, max_handshakes: 4, ..AcceptLimits::default() },
    )
    .await;
    let from_elsewhere = || async {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
        socket.connect(address).await.unwrap()
    };
    let mut silent = Vec::new();
    for _ in 0..200 {
        silent.push(from_elsewhere().await);
    }
    // The last connections exceeded the queue.
    assert_eq!(silent.pop().unwrap().read(&mut [0]).await.unwrap(), 0, "the connection must be closed");
    for _ in 0..5 {
        assert_still_serves(&mut incoming, address, &lab).await;
    }
}

#[tokio::test]
async fn stalled_handshake_ends_at_its_deadline() {
    let (mut lines, _guard) = capture_log();
    let lab = authority("lab");
    let limits =
        AcceptLimits { handshake_timeout: Duration::from_secs(2), max_handshakes: 1, ..AcceptLimits::default() };
    let (mut incoming, address) = serve(&lab, AllowedRoles::AnyRole, limits).await;
    let mut stalled = TcpStream::connect(address).await.unwrap();
    wait_for_log_line(&mut lines, &["not finished within 2 s"]).await;
    assert_eq!(stalled.read(&mut [0]).await.unwrap(), 0, "closed");
    assert_still_serves(&mut incoming, address, &lab).await;
}

#[tokio::test]
async fn many_concurrent_clients_are_accepted() {
    let lab = authority("lab");
    let (mut incoming, address) =
        serve(&lab, AllowedRoles::AnyRole, AcceptLimits { max_handshakes: 8, ..AcceptLimits::default() }).await;
    let config = credentials(&lab, Role::Operator, "o").client_config(expect_controller());
    let clients: Vec<_> = (0..30)
        .map(|_| {
            let config = config.clone();
            tokio::spawn(async move { connect(&address.to_string(), config, TEST_TIMEOUT).await.map(drop) })
        })
        .collect();
    for _ in 0..30 {
        next_connection(&mut incoming).await;
    }
    for client in clients {
        client.await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn dropped_stream_closes_port_and_keeps_connections() {
    let lab = authority("lab");
    let (mut incoming, address) = serve(&lab, AllowedRoles::AnyRole, AcceptLimits::default()).await;
    let config = credentials(&lab, Role::Operator, "o").client_config(expect_controller());
    let mut client = connect(&address.to_string(), config.clone(), TEST_TIMEOUT).await.unwrap();
    let mut server = next_connection(&mut incoming).await;
    drop(incoming);
    // The accepting task ends at its next poll; until then the kernel may still accept a connection and drop it.
    while !matches!(connection_problem(address, config.clone()).await, ConnectionProblem::Refused) {
        tokio::task::yield_now().await;
    }
    client.write_all(b"x").await.unwrap();
    client.flush().await.unwrap();
    assert_eq!(server.read_u8().await.unwrap(), b'x');
}

#[tokio::test]
async fn connect_errors_are_distinguished() {
    let lab = authority("lab");
    let config = || credentials(&lab, Role::Operator, "o").client_config(expect_controller());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();

    let silent = connect(&address.to_string(), config(), Duration::from_millis(200)).await.unwrap_err();
    assert_eq!(silent.problem, ConnectionProblem::TimedOut);
    assert!(silent.to_string().starts_with(&format!("cannot connect to {address}: no answer in time")), "{silent}");
    assert_eq!(io::Error::from(silent).kind(), io::ErrorKind::TimedOut);
    drop(listener.accept().await.unwrap());

    let (found, ()) = tokio::join!(connection_problem(address, config()), async {
        drop(listener.accept().await.unwrap());
    });
    assert_eq!(found, ConnectionProblem::Closed);

    drop(listener);
    assert_eq!(connection_problem(address, config()).await, ConnectionProblem::Refused);
    let unknown = connect("no-such-host.invalid:1", config(), TEST_TIMEOUT).await.unwrap_err();
    assert!(matches!(unknown.problem, ConnectionProblem::Unreachable(_)), "{unknown:?}");
    let error = connect("no port", config(), TEST_TIMEOUT).await.unwrap_err();
    assert!(matches!(error.problem, ConnectionProblem::Unreachable(_)), "{error:?}");
}

#[tokio::test]
async fn explain_finds_rejection_in_wrapped_errors() {
    #[derive(Debug, thiserror::Error)]
    #[error("transport error")]
    struct Transport(#[source] Box<dyn std::error::Error + Send + Sync>);

    let lab = authority("lab");
    let (_incoming, address) = serve(&lab, AllowedRoles::only([Role::Controller]), AcceptLimits::default()).await;
    let config = credentials(&lab, Role::Host, "h1").client_config(expect_controller());

    // A client that does not wait: its handshake succeeds, and the rejection arrives with the first read.
    let tcp = TcpStream::connect(address).await.unwrap();
    let name = ServerName::try_from("ignored").unwrap();
    let mut tls = TlsConnector::from(config.clone()).connect(name, tcp).await.unwrap();
    let _ = tls.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await;
    let error = tls.read(&mut [0; 100]).await.unwrap_err();
    assert_eq!(find_connection_problem(&error), Some(ConnectionProblem::RoleRefused));
    let wrapped = Transport(Box::new(Transport(Box::new(error))));
    assert_eq!(find_connection_problem(&wrapped), Some(ConnectionProblem::RoleRefused));

    let error = connect(&address.to_string(), config, TEST_TIMEOUT).await.unwrap_err();
    assert_eq!(
        find_connection_problem(&Transport(Box::new(io::Error::from(error)))),
        Some(ConnectionProblem::RoleRefused)
    );
    assert_eq!(find_connection_problem(&"x".parse::<u8>().unwrap_err()), None);
}

#[tokio::test]
async fn tls_sessions_are_never_resumed() {
    let lab = authority("lab");
    let (mut incoming, address) = serve(&lab, AllowedRoles::AnyRole, AcceptLimits::default()).await;
    // This configuration stores tickets and would resume sessions.
    let config = config_trusting_any_server(Some(&issue(&lab, Role::Operator, "o")), TLS13);
    for _ in 0..3 {
        let client = connect(&address.to_string(), config.clone(), TEST_TIMEOUT).await.unwrap();
        assert_eq!(client.get_ref().1.handshake_kind(), Some(rustls::HandshakeKind::Full));
        next_connection(&mut incoming).await;
    }
}
