//! Replacement and revocation of certificates and CAs while connections are open: peers with valid certificates stay
//! connected, all others are disconnected.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use berth_pki::{
    AcceptLimits, AllowedRoles, Authority, CertificateRequest, ConnectionProblem, Credentials, Identity,
    IssuedCertificate, PeerRefusal, Revocations, Role, ServerCertificate, Validity, accept_any, connect,
    pinned_client_config,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_stream::StreamExt;

use crate::{
    TEST_TIMEOUT, TLS13, assert_still_serves, authority, config_trusting_any_server, connection_problem, credentials,
    expect_controller, issue, next_connection, serve, serve_with,
};

fn save_and_load(dir: &Path, issued: &IssuedCertificate) -> Credentials {
    issued.save(dir).unwrap();
    Credentials::load(dir).unwrap()
}

#[tokio::test]
async fn reload_replaces_certificate_and_keeps_connections() {
    let (server_dir, client_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let old = authority("lab");
    let server = save_and_load(server_dir.path(), &issue(&old, Role::Controller, "c1"));
    let client = save_and_load(client_dir.path(), &issue(&old, Role::Host, "h1"));
    let (mut incoming, address) = serve_with(&server, AllowedRoles::AnyRole, AcceptLimits::default()).await;
    let config = client.client_config(expect_controller());
    let (address, own) = (address.to_string(), |tls: &tokio_rustls::client::TlsStream<TcpStream>| {
        tls.get_ref().1.peer_certificates().unwrap()[0].clone().into_owned()
    });

    let mut first = connect(&address, config.clone(), TEST_TIMEOUT).await.unwrap();
    let mut first_server = next_connection(&mut incoming).await;
    assert!(!server.reload().unwrap(), "nothing was replaced");

    // A new certificate of the same CA.
    issue(&old, Role::Controller, "c1").save(server_dir.path()).unwrap();
    assert!(server.reload().unwrap());
    let second = connect(&address, config.clone(), TEST_TIMEOUT).await.unwrap();
    assert_ne!(own(&first), own(&second));

    first.write_all(b"x").await.unwrap();
    first.flush().await.unwrap();
    assert_eq!(first_server.read_u8().await.unwrap(), b'x', "the first connection must stay open");
}

#[tokio::test]
async fn ca_can_be_replaced_in_any_order() {
    let (server_dir, client_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let old = authority("lab");
    let server = save_and_load(server_dir.path(), &issue(&old, Role::Controller, "c1"));
    let client = save_and_load(client_dir.path(), &issue(&old, Role::Host, "h1"));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let mut incoming = accept_any(listener, server.acceptor_config_with_anonymous(), AcceptLimits::default());
    let days = Validity::for_days(SystemTime::now(), 5);
    let (new, between) = old.create_successor(days).unwrap();
    let both = format!("{}{}", new.cert_pem(), old.cert_pem());
    let renewed = |role, name| {
        let mut issued = issue(&new, role, name);
        issued.ca_pem.clone_from(&both);
        issued.cert_pem.extend([&between, old.cert_pem()]);
        issued
    };

    // Peers that trust only the old CA accept certificates of the new one, and their own certificates remain valid.
    let config = client.client_config(expect_controller());
    let mut before = connect(&address, config.clone(), TEST_TIMEOUT).await.unwrap();
    let mut its_server = incoming.next().await.unwrap().unwrap();
    let shows_new = || {
        berth_pki::server_certificate_issued_by(new.cert_pem(), &address, &server, expect_controller(), TEST_TIMEOUT)
    };
    assert!(server.set_trusted_cas(&both).unwrap() && !server.set_trusted_cas(&both).unwrap());
    assert!(server.needs_renewal(SystemTime::now()) && !shows_new().await.unwrap());
    server.renew(&renewed(Role::Controller, "c1")).unwrap();
    assert!(!server.needs_renewal(SystemTime::now()) && shows_new().await.unwrap());
    connect(&address, config.clone(), TEST_TIMEOUT).await.unwrap();
    connect(&address, pinned_client_config(old.fingerprint()), TEST_TIMEOUT).await.unwrap();
    connect(&address, pinned_client_config(new.fingerprint()), TEST_TIMEOUT).await.unwrap();
    before.write_all(b"x").await.unwrap();
    assert_eq!(its_server.io.read_u8().await.unwrap(), b'x');

    // A peer can remove the old CA only after it has a new certificate; then certificates of the old CA are rejected.
    assert!(client.set_trusted_cas(new.cert_pem()).is_err());
    client.renew(&renewed(Role::Host, "h1")).unwrap();
    assert!(client.set_trusted_cas(new.cert_pem()).unwrap() && server.set_trusted_cas(new.cert_pem()).unwrap());
    connect(&address, config, TEST_TIMEOUT).await.unwrap();
    let left_behind = config_trusting_any_server(Some(&issue(&old, Role::Host, "h1")), TLS13);
    let found = connect(&address, left_behind, TEST_TIMEOUT).await.unwrap_err().problem;
    assert_eq!(found, ConnectionProblem::CertificateCaUnknown);
    before.write_all(b"x").await.unwrap();
    assert_eq!(its_server.io.read_u8().await.unwrap_err().kind(), io::ErrorKind::PermissionDenied);
    connect(&address, pinned_client_config(old.fingerprint()), TEST_TIMEOUT)
        .await
        .expect("a token with the hash of the old CA is still valid");
}

#[tokio::test]
async fn failed_reload_keeps_old_credentials() {
    let dir = tempfile::tempdir().unwrap();
    let (lab, other) = (authority("lab"), authority("lab"));
    let good = issue(&lab, Role::Controller, "c1");
    let server = save_and_load(dir.path(), &good);
    let (mut incoming, address) = serve_with(&server, AllowedRoles::AnyRole, AcceptLimits::default()).await;
    let refused = |what: &str| {
        let message = server.reload().unwrap_err().to_string();
        assert!(message.contains(what), "{message}");
        good.save(dir.path()).unwrap();
    };
    issue(&lab, Role::Controller, "c2").save(dir.path()).unwrap();
    refused("berth://lab/controller/c2");
    std::fs::write(dir.path().join("ca.pem"), other.cert_pem()).unwrap();
    refused("not issued by this cluster's CA");
    std::fs::write(dir.path().join("key.pem"), issue(&lab, Role::Controller, "c1").key_pem.as_bytes()).unwrap();
    refused("the key does not belong to the certificate");
    std::fs::write(dir.path().join("cert.pem"), "nonsense").unwrap();
    refused("cert.pem has no line that starts with -----BEGIN");
    std::fs::remove_file(dir.path().join("key.pem")).unwrap();
    refused("key.pem");
    {
        use std::os::unix::fs::PermissionsExt;
        let open = std::fs::Permissions::from_mode(0o644);
        std::fs::set_permissions(dir.path().join("key.pem"), open).unwrap();
    }
    refused("chmod 600");
    assert!(!server.reload().unwrap());
    assert_still_serves(&mut incoming, address, &lab).await;
}

/// Requests a certificate as a joining machine does; it is issued in this epoch.
fn request_certificate(
    authority: &Authority,
    role: Role,
    name: &str,
    epoch: u64,
    validity: Validity,
) -> IssuedCertificate {
    let (request, identity) = (CertificateRequest::generate().unwrap(), Identity::new("lab", role, name).unwrap());
    let cert_pem = authority.issue_for_request(request.der(), &identity, &[], validity, epoch).unwrap();
    request.into_issued(authority.cert_pem().to_owned(), cert_pem).unwrap()
}

#[tokio::test]
async fn revocation_closes_connections_and_rejects_new_ones() {
    let lab = authority("lab");
    let server = credentials(&lab, Role::Controller, "c1");
    let (mut incoming, address) = serve_with(&server, AllowedRoles::AnyRole, AcceptLimits::default()).await;
    let days = Validity::for_days(SystemTime::now(), 1);
    let host = |epoch| Credentials::from_issued(&request_certificate(&lab, Role::Host, "h1", epoch, days)).unwrap();
    let (old, new) = (host(7).client_config(expect_controller()), host(8).client_config(expect_controller()));
    let mut client = connect(&address.to_string(), old.clone(), TEST_TIMEOUT).await.unwrap();
    let mut accepted = next_connection(&mut incoming).await;

    server.add_revocations(&Revocations::from([((Role::Host, "h1".to_owned()), 8)]));
    server.add_revocations(&Revocations::from([((Role::Host, "h1".to_owned()), 2)]));
    client.write_all(b"I am still here").await.unwrap();
    let refused = accepted.read(&mut [0; 64]).await.unwrap_err();
    assert_eq!(refused.kind(), io::ErrorKind::PermissionDenied, "{refused}");
    assert!(accepted.write_all(b"take this").await.is_err());
    assert_eq!(connection_problem(address, old).await, ConnectionProblem::CertificateRevoked);
    connect(&address.to_string(), new, TEST_TIMEOUT).await.unwrap();
    next_connection(&mut incoming).await;
    assert_still_serves(&mut incoming, address, &lab).await;

    // Revocations survive a reload, and apply to servers as well as clients.
    let ended = credentials(&lab, Role::Host, "h2");
    ended.add_revocations(&Revocations::from([((Role::Controller, "c1".to_owned()), 1)]));
    let found = connection_problem(address, ended.client_config(expect_controller())).await;
    assert!(matches!(&found, ConnectionProblem::UnexpectedServer(PeerRefusal::Revoked { .. })), "{found:?}");
}

#[tokio::test]
async fn server_of_removed_ca_fails_check_on_open_connection() {
    let dir = tempfile::tempdir().unwrap();
    let old = authority("lab");
    let (new, _) = old.create_successor(Validity::for_days(SystemTime::now(), 5)).unwrap();
    let client = save_and_load(dir.path(), &issue(&old, Role::Host, "h1"));
    let (_incoming, address) = serve(&old, AllowedRoles::AnyRole, AcceptLimits::default()).await;
    let stream = connect(&address.to_string(), client.client_config(expect_controller()), TEST_TIMEOUT).await.unwrap();
    let mut server = ServerCertificate::from_stream(&stream, &client);
    server.check().unwrap();
    client.set_trusted_cas(&format!("{}{}", new.cert_pem(), old.cert_pem())).unwrap();
    server.check().unwrap();
    client.renew(&issue(&new, Role::Host, "h1")).unwrap();
    client.set_trusted_cas(new.cert_pem()).unwrap();
    let refused = server.check().unwrap_err().to_string();
    assert!(refused.contains("not issued by this cluster's CA"), "{refused}");
}

#[tokio::test]
async fn connection_ends_when_its_certificate_expires() {
    let lab = authority("lab");
    let (mut incoming, address) = serve(&lab, AllowedRoles::AnyRole, AcceptLimits::default()).await;
    let short = Validity::for_duration(SystemTime::now(), Duration::from_secs(2));
    let host = Credentials::from_issued(&request_certificate(&lab, Role::Host, "h1", 1, short)).unwrap();
    let mut client =
        connect(&address.to_string(), host.client_config(expect_controller()), TEST_TIMEOUT).await.unwrap();
    let mut accepted = next_connection(&mut incoming).await;
    let until_refused = async {
        loop {
            client.write_all(b"x").await.unwrap();
            client.flush().await.unwrap();
            if let Err(refused) = accepted.read(&mut [0]).await {
                return refused;
            }
        }
    };
    let refused = tokio::time::timeout(TEST_TIMEOUT, until_refused).await.unwrap();
    assert!(refused.to_string().contains("expired"), "{refused}");
}

#[test]
fn interrupted_renewal_leaves_matching_files() {
    let (lab, dir) = (authority("lab"), tempfile::tempdir().unwrap());
    issue(&lab, Role::Host, "h1").save(dir.path()).unwrap();
    let credentials = Credentials::load(dir.path()).unwrap();
    assert!(!credentials.needs_renewal(SystemTime::now()));
    assert!(credentials.needs_renewal(SystemTime::now() + Duration::from_hours(20)));
    let read = |name: &str| std::fs::read(dir.path().join(name)).unwrap();
    let (old_key, old_certificate) = (read("key.pem"), read("cert.pem"));
    credentials.renew(&issue(&lab, Role::Host, "h1")).unwrap();
    let (new_key, new_certificate) = (read("key.pem"), read("cert.pem"));
    assert!(old_key != new_key && old_certificate != new_certificate);
    assert!(!dir.path().join("key.pem.next").exists());

    let next = dir.path().join("key.pem.next");
    for (certificate, key) in [(&old_certificate, &old_key), (&new_certificate, &old_key), (&new_certificate, &new_key)]
    {
        berth_pki::write_private(&next, &new_key).unwrap();
        berth_pki::write_private(&dir.path().join("key.pem"), key).unwrap();
        std::fs::write(dir.path().join("cert.pem"), certificate).unwrap();
        Credentials::load(dir.path()).unwrap();
    }
    std::fs::remove_file(&next).unwrap();
    std::fs::write(dir.path().join("cert.pem"), &old_certificate).unwrap();
    assert!(Credentials::load(dir.path()).unwrap_err().to_string().contains("does not belong"));
    // Credentials of another identity are rejected.
    assert!(credentials.renew(&issue(&lab, Role::Host, "h2")).is_err());
}

#[test]
fn concurrent_load_and_renew_see_matching_files() {
    let (lab, dir) = (authority("lab"), tempfile::tempdir().unwrap());
    let credentials = save_and_load(dir.path(), &issue(&lab, Role::Operator, "bo"));
    let over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let reading = scope.spawn(|| {
            let mut reads = 0;
            while !over.load(Ordering::Relaxed) {
                Credentials::load(dir.path()).unwrap();
                reads += 1;
            }
            reads
        });
        // Two programs that renew at the same time take turns.
        let renewing = || {
            for _ in 0..100 {
                credentials.renew(&issue(&lab, Role::Operator, "bo")).unwrap();
            }
        };
        let other = scope.spawn(renewing);
        renewing();
        other.join().unwrap();
        over.store(true, Ordering::Relaxed);
        assert!(reading.join().unwrap() > 0);
    });
}
