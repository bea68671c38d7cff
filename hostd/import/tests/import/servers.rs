//! Servers that misbehave, redirects, mirrors, proxies and TLS.

use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use berth_http::testing::{Request, Server, respond};
use berth_import::{Compression, Job, Source};
use rustls::pki_types::PrivatePkcs8KeyDer;

use crate::{Host, assert_fails, compress, disk, serve, sha256};

fn good_server() -> Server {
    Server::start(|request, stream| serve(request, stream, &disk(), usize::MAX))
}

fn redirect_to(url: &str) -> Server {
    let location = format!("Location: {url}");
    Server::start(move |_, stream| respond(stream, 302, &[&location], b""))
}

/// Returns when the client closes the connection.
fn stall(mut stream: &TcpStream) {
    let _ = stream.read(&mut [0]);
}

/// Checks the message of a fault, and that a retry succeeds when the server has recovered.
fn check_fault(mut host: Host, expected: &str, fault: fn(&Request, &TcpStream)) {
    let is_faulty = Arc::new(AtomicBool::new(true));
    let flag = Arc::clone(&is_faulty);
    let server = Server::start(move |request, stream| {
        if flag.load(Ordering::SeqCst) { fault(request, stream) } else { serve(request, stream, &disk(), usize::MAX) }
    });
    let url = format!("{}/disk?key=hunter2", server.url.replace("//", "//user:hunter2@"));
    assert!(!assert_fails(host.download(&url), expected).contains("hunter2"));
    is_faulty.store(false, Ordering::SeqCst);
    host.settings.http.stall_timeout = Duration::from_secs(60);
    host.assert_content(host.download(&url), &disk());
}

#[test]
fn faults_are_explained_and_a_retry_succeeds() {
    let check = |expected, fault| check_fault(Host::new(), expected, fault);
    check("no valid response", |_, _| ());
    check("after 5000 of 1048576 bytes", |request, stream| serve(request, stream, &disk(), 1000));
    check("after 1048576 of 2000000 bytes", |_, stream| respond(stream, 200, &["Content-Length: 2000000"], &disk()));
    check("truncated", |_, stream| respond(stream, 200, &["Content-Length: 524288"], &disk()));
    check("truncated", |_, mut stream| drop(stream.write_all(&[b"HTTP/1.0 200 OK\r\n\r\n", &disk()[..4096]].concat())));
    check("limit of 2Ti", |_, stream| respond(stream, 200, &["Content-Length: 9000000000000"], b""));
    check("web page", |_, stream| respond(stream, 200, &["Content-Type: application/octet-stream"], b"\n<html>"));
    check("404 Not Found", |_, stream| respond(stream, 404, &[], b""));
    check("503 Service Unavailable, in 5 attempts", |_, stream| respond(stream, 503, &[], b""));
    check("more than 10 times", |_, stream| respond(stream, 302, &["Location: /again"], b""));
    check("file: is not supported", |_, stream| respond(stream, 302, &["Location: file:///no/such/file"], b""));
}

#[test]
fn stalled_server_times_out() {
    let mut host = Host::new();
    host.settings.http.stall_timeout = Duration::from_millis(50);
    check_fault(host, "sent nothing for 0.05 s", |request, stream| {
        if request.number % 2 == 0 {
            serve(request, stream, &disk(), 1000);
        }
        stall(stream);
    });
}

#[test]
fn cancellation_ends_a_stalled_download() {
    let host = Arc::new(Host::new());
    let weak = Arc::downgrade(&host);
    let server = Server::start(move |_, stream| {
        weak.upgrade().unwrap().cancel.store(true, Ordering::SeqCst);
        stall(stream);
    });
    assert_fails(host.download(&server.url), "cancelled");
}

#[test]
fn dropped_connections_resume() {
    for file in [disk(), compress(Compression::Xz, &disk())] {
        let (host, digest, parts) = (Host::new(), sha256(&file), file.len().div_ceil(70_000));
        let server = Server::start(move |request, stream| serve(request, stream, &file, 70_000));
        assert_eq!(host.assert_content(host.download(&server.url), &disk()).source_sha256, digest);
        assert_eq!(server.requests().len(), parts);
    }
}

#[test]
fn changed_file_is_downloaded_from_the_start() {
    for honours_if_range in [true, false] {
        let server = Server::start(move |request, stream| {
            let mut request = request.clone();
            request.headers.retain(|name, _| honours_if_range || name != "if-range");
            let (file, limit) = if request.number == 0 { (crate::cd(), 70_000) } else { (disk(), usize::MAX) };
            serve(&request, stream, &file, limit);
        });
        assert_eq!(Host::new().download(&server.url).unwrap().source_sha256, sha256(&disk()));
    }
}

#[test]
fn wrong_checksum_shows_the_right_one() {
    let server = good_server();
    for algorithm in [&ring::digest::SHA256, &ring::digest::SHA512] {
        let host = Host::new();
        let [right, wrong] = [disk(), Vec::new()].map(|data| format!("{:?}", ring::digest::digest(algorithm, &data)));
        let run = |checksum: &str| host.run(&Job { checksum: checksum.parse().ok(), ..host.url_job(&server.url) });
        assert_fails(run(&wrong), &format!("{right}, not {wrong}").to_lowercase());
        assert_eq!(run(&right).unwrap().source_sha256, sha256(&disk()));
    }
}

#[test]
fn guarded_address_is_never_connected() {
    let mut host = Host::new();
    let inside = Server::start_at("127.0.0.2", |_, stream| respond(stream, 200, &[], &disk()));
    let spellings = ["127.0.0.2", "[::ffff:127.0.0.2]", "2130706434"].map(|name| inside.url.replace("127.0.0.2", name));
    for url in spellings {
        assert_fails(host.download(&url), "is a loopback address");
        assert_fails(host.download(&redirect_to(&url).url), "is a loopback address");
    }
    let proxy = good_server();
    host.settings.http.proxy = Some(proxy.url.clone());
    assert_fails(host.download(&inside.url), "is a loopback address");
    host.settings.http.proxy = None;
    host.settings.guard.allowed.clear();
    assert_fails(host.download(&proxy.url.replace("127.0.0.1", "localhost")), "is a loopback address");
    assert!(inside.requests().is_empty() && proxy.requests().is_empty());
}

#[test]
fn mirrors_and_redirects_get_no_secret() {
    let (host, mirror) = (Host::new(), good_server());
    let broken = Server::start(|_, stream| respond(stream, 200, &[], b"<html>"));
    let origin = redirect_to(&broken.url);
    let job = host.job(Source::Url { urls: vec![origin.url.clone(), mirror.url.clone()] });
    host.assert_content(host.run(&Job { secret: Some(b"X-Key: hunter2\r\n"), ..job }), &disk());
    assert_eq!(origin.requests()[0].header("x-key"), Some("hunter2"));
    assert_eq!([broken.requests()[0].header("x-key"), mirror.requests()[0].header("x-key")], [None, None]);
}

#[test]
fn proxy_forwards_http_unless_excluded() {
    let (mut host, proxy, origin) = (Host::new(), good_server(), good_server());
    host.settings.http.proxy = Some(proxy.url.replace("//", "//a:%62@"));
    host.download(&format!("{}/a", origin.url)).unwrap();
    host.settings.http.no_proxy.push("127.0.0.0/8".to_owned());
    host.download(&format!("{}/b", origin.url)).unwrap();
    let ([forwarded], [direct]) = (&proxy.requests()[..], &origin.requests()[..]) else { panic!("{proxy:?}") };
    assert_eq!(forwarded.target, format!("{}/a", origin.url));
    assert_eq!(forwarded.header("proxy-authorization"), Some("Basic YTpi"));
    assert_eq!((direct.target.as_str(), direct.header("proxy-authorization")), ("/b", None));
}

/// Returns the URL and the authority's certificate. The server redirects to the query of a request, if it has one.
fn tls_server() -> (String, String) {
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let authority = rcgen::CertifiedIssuer::self_signed(params, rcgen::KeyPair::generate().unwrap()).unwrap();
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap().signed_by(&key, &authority);
    let config = rustls::ServerConfig::builder_with_provider(berth_http::crypto_provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.unwrap().into()], PrivatePkcs8KeyDer::from(key.serialize_der()).into());
    let (config, listener) = (Arc::new(config.unwrap()), TcpListener::bind("127.0.0.1:0").unwrap());
    let url = format!("https://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let connection = rustls::ServerConnection::new(Arc::clone(&config)).unwrap();
            let mut stream = rustls::StreamOwned::new(connection, stream.unwrap());
            let Some(request) = Request::read(&mut stream) else { continue };
            match request.target.split_once('?') {
                Some((_, location)) => respond(&mut stream, 302, &[&format!("Location: {location}")], b""),
                None => respond(&mut stream, 200, &[], &disk()),
            }
        }
    });
    (url, authority.pem())
}

#[test]
fn https_needs_a_trusted_authority() {
    let (mut host, (url, authority)) = (Host::new(), tls_server());
    assert_fails(host.download(&url), "is not trusted");
    std::fs::write(host.path("ca.pem"), format!("\u{feff}{}", authority.replace('\n', "\r\n"))).unwrap();
    host.settings.http.ca_files = vec![host.path("ca.pem").into()];
    host.assert_content(host.download(&url), &disk());
    let downgrade = host.url_job(&format!("{url}/?{}", good_server().url));
    assert_fails(host.run(&downgrade), "unencrypted");
    host.run(&Job { checksum: sha256(&disk()).to_string().parse().ok(), ..downgrade }).unwrap();
}

#[test]
fn proxy_tunnels_https() {
    let (mut host, (url, authority)) = (Host::new(), tls_server());
    let proxy = Server::start(|request, mut client| {
        if (request.method.as_str(), request.header("proxy-authorization")) != ("CONNECT", Some("Basic YTpi")) {
            return respond(client, 407, &[], b"");
        }
        let mut server = &TcpStream::connect(&request.target).unwrap();
        client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
        std::thread::scope(|scope| {
            scope.spawn(move || io::copy(&mut client, &mut server));
            scope.spawn(move || io::copy(&mut server, &mut client));
        });
    });
    host.settings.http.ca_pem = Some(authority);
    host.settings.http.proxy = Some(proxy.url.clone());
    assert_fails(host.download(&url), "the proxy answered 407");
    host.settings.http.proxy = Some(proxy.url.replace("//", "//a:b@"));
    host.assert_content(host.download(&url), &disk());
}

#[test]
fn checksum_is_looked_up_in_a_checksum_file() {
    let sums = format!("{}  other.img\nSHA256 (disk.img) = {}\n", sha256(b""), sha256(&disk()));
    let list = Server::start(move |_, stream| respond(stream, 200, &[], sums.as_bytes()));
    let (host, files) = (Host::new(), Server::start(|_, stream| respond(stream, 200, &[], &disk())));
    let run = |name: &str| {
        let job = host.url_job(&format!("{}/{name}", files.url));
        host.run(&Job { checksum: list.url.parse().ok(), secret: Some(b"Authorization: key"), ..job })
    };
    run("disk.img").unwrap();
    assert_fails(run("other.img"), "has the checksum");
    assert_fails(run("third.img"), "none of its 2 checksums");
    assert!(list.requests().iter().all(|request| request.header("authorization").is_none()));
}

#[test]
fn busy_server_gets_the_pause_that_it_asks_for() {
    let first_request = std::sync::OnceLock::new();
    let server = Server::start(move |_, stream| {
        if first_request.get_or_init(std::time::Instant::now).elapsed().as_secs() == 0 {
            respond(stream, 429, &["Retry-After: 1"], b"");
        } else {
            respond(stream, 200, &[], &disk());
        }
    });
    Host::new().download(&server.url).unwrap();
    assert_eq!(server.requests().len(), 2);
}
